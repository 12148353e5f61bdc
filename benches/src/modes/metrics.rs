//! Sends the same Prometheus samples to our server and to VictoriaMetrics, and compares CPU time and size.

use super::live::{START_SECONDS, format_ratio};
use crate::arguments::Arguments;
use crate::cpu;
use crate::http::{HttpClient, percent_encode};
use crate::line_protocol_peers::{HttpPeer, ok_or_report};
use crate::report::Report;
use crate::servers::{DATABASE, MarigraphServer};

const SCRAPE_SECONDS: usize = 15;
const REQUEST_SAMPLES: usize = 2000;

/// The name, the SQL, the PromQL and the step in seconds of each panel.
const PANELS: [(&str, &str, &str, usize); 3] = [
    (
        "a panel of 100 devices, ms",
        "SELECT _wstart, max(_value) FROM m0 WHERE site = 'site1' INTERVAL(1m)",
        "max(max_over_time(m0{site='site1'}[1m]))",
        60,
    ),
    (
        "rate, ms",
        "SELECT _wstart, job, rate(_value) FROM m0 PARTITION BY job INTERVAL(5m)",
        "sum by (job) (rate(m0[5m]))",
        300,
    ),
    ("increase, ms", "SELECT _wstart, increase(_value) FROM m0 INTERVAL(1m)", "sum(increase(m0[1m]))", 60),
];

/// Each series gets one sample in each round. Half of them are constant, and the others are counters.
#[derive(Clone, Copy)]
struct Scrapes {
    series: usize,
    names: usize,
    rounds: usize,
}

pub(super) async fn run(arguments: &Arguments, report: &mut Report) {
    let series = arguments.hosts;
    let few = arguments.hosts.div_ceil(20);
    for scrapes in [
        Scrapes { series, names: 1, rounds: 40 },
        Scrapes { series: series * 5, names: 300, rounds: 40 },
        Scrapes { series: few, names: 1, rounds: few * 3 },
    ] {
        let Some(peer) = ok_or_report(HttpPeer::start_victoria().await, "victoria-metrics", report) else { return };
        let title = format!("{} series of {} names, {} rounds", scrapes.series, scrapes.names, scrapes.rounds);
        report.table(&[&title, "ours", "VictoriaMetrics", "ratio"], &compare(scrapes, &peer, arguments).await);
    }
}

async fn compare(scrapes: Scrapes, peer: &HttpPeer, arguments: &Arguments) -> Vec<Vec<String>> {
    let server = MarigraphServer::start(arguments, &arguments.database_options()).await;
    let ours = server.connect("ours", 1).await;
    let http = HttpClient::new(server.server.http_port);
    ours.run(&format!("CREATE USER collector PASSWORD 'benchmark'; ALTER DATABASE {DATABASE} OWNER TO collector"))
        .await;
    let ask_peer = async |target: &str| drop(peer.http.request("GET", target, b"").await.expect("the peer answers"));
    let pids = [ours.pid, peer.child.id()];
    let target = format!("/api/v1/write?db={DATABASE}&u=collector&p=benchmark");

    let mut before = [0.0; 2];
    for round in 0..=scrapes.rounds {
        for first in (0..scrapes.series).step_by(REQUEST_SAMPLES) {
            let body = scrapes.encode_request(round, first);
            for client in [&http, &peer.http] {
                client.request("POST", &target, &body).await.expect("the samples are stored");
            }
        }
        // The first round creates the series, and does not count.
        if round == 0 {
            ours.flush_and_compact().await;
            ask_peer("/internal/force_flush").await;
            before = pids.map(cpu::seconds);
        }
    }
    ask_peer("/internal/force_flush").await;
    let mut used = [0, 1].map(|at| cpu::seconds(pids[at]) - before[at]);

    let mut rows = Vec::new();
    let end = START_SECONDS + scrapes.rounds * SCRAPE_SECONDS;
    for (name, sql, promql, step) in PANELS.iter().filter(|_| scrapes.names == 1) {
        let target = format!(
            "/api/v1/query_range?nocache=1&start={START_SECONDS}&end={end}&step={step}&query={}",
            percent_encode(promql)
        );
        let our_cpu_ms = cpu::measure_ms(pids[0], arguments.instances, async || ours.run(sql).await).await;
        rows.push(format_ratio(
            name,
            our_cpu_ms,
            cpu::measure_ms(pids[1], arguments.instances, async || ask_peer(&target).await).await,
        ));
    }

    // Add the CPU time of our final flush, but not that of the queries above.
    used[0] -= cpu::seconds(ours.pid);
    ours.run(&format!("FLUSH DATABASE {DATABASE}")).await;
    used[0] += cpu::seconds(ours.pid);
    let samples = (scrapes.series * scrapes.rounds) as f64;
    rows.push(format_ratio("remote write, µs a sample", used[0] * 1e6 / samples, used[1] * 1e6 / samples));

    ours.flush_and_compact().await;
    peer.compact_victoria().await;
    rows.push(format_ratio(
        "bytes a sample",
        server.data_bytes() as f64 / samples,
        cpu::folder_bytes(peer.folder.path()) as f64 / samples,
    ));

    // Each request of a device without a collector has one line.
    let target = format!("/write?db={DATABASE}&u=collector&p=benchmark");
    let mut costs_us = [0.0; 2];
    for ((client, pid), cost_us) in [&http, &peer.http].into_iter().zip(pids).zip(&mut costs_us) {
        let send = async || drop(client.request("POST", &target, b"door,id=7 v=1").await.expect("the line is stored"));
        *cost_us = 1e3 * cpu::measure_ms(pid, arguments.instances, send).await;
    }
    rows.push(format_ratio("a request of one line, µs", costs_us[0], costs_us[1]));
    rows
}

impl Scrapes {
    fn encode_request(self, round: usize, first: usize) -> Vec<u8> {
        let mut request = Vec::new();
        for series in first..self.series.min(first + REQUEST_SAMPLES) {
            let device = series / self.names;
            let mut message = Vec::new();
            for (name, prefix, number) in [
                ("__name__", "m", series % self.names),
                ("instance", "device", device),
                ("job", "job", device % 7),
                ("site", "site", device % (self.series / 100).max(2)),
            ] {
                let mut label = Vec::new();
                put_field(&mut label, 1, name.as_bytes());
                put_field(&mut label, 2, format!("{prefix}{number}").as_bytes());
                put_field(&mut message, 1, &label);
            }
            let value = if series % 2 == 0 {
                series
            } else {
                round * 100 + tests::grammar::random_below(&mut ((series * 100_003 + round) as u64), 100)
            };
            let mut sample = [&[1 << 3 | 1][..], &(value as f64).to_le_bytes(), &[2 << 3]].concat();
            put_varint(&mut sample, (START_SECONDS + round * SCRAPE_SECONDS) * 1000);
            put_field(&mut message, 2, &sample);
            put_field(&mut request, 1, &message);
        }
        snap::raw::Encoder::new().compress_vec(&request).expect("the request is small")
    }
}

fn put_field(message: &mut Vec<u8>, number: u8, bytes: &[u8]) {
    message.push(number << 3 | 2);
    put_varint(message, bytes.len());
    message.extend_from_slice(bytes);
}

fn put_varint(message: &mut Vec<u8>, mut value: usize) {
    while value >= 0x80 {
        message.push(value as u8 | 0x80);
        value >>= 7;
    }
    message.push(value as u8);
}
