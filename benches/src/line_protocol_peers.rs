//! Loads the same line protocol over HTTP into Marigraph and into the Debian builds of VictoriaMetrics and InfluxDB 1.
//! InfluxDB also runs the queries of the cpu shape, in InfluxQL.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::arguments::Arguments;
use crate::cpu;
use crate::data::{Dialect, HOUR_MS, START_MS, STEP_ROWS, format_time, line_protocol, step_ticks};
use crate::http::{HttpClient, percent_encode};
use crate::load::LoadStats;
use crate::queries::{QueryComparison, QueryTiming};
use crate::report::{Report, format_count};
use crate::results::QueryResult;
use crate::servers::{DATABASE, MarigraphServer};
use crate::suites::{DataExtent, SuiteQuery};

/// The number of lines per request.
const BATCH: usize = 10_000;
/// The longest time that a peer may take to start.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// A running peer server, which is killed on drop.
pub(crate) struct HttpPeer {
    name: &'static str,
    pub(crate) child: Child,
    pub(crate) folder: TempDir,
    pub(crate) http: HttpClient,
}

impl Drop for HttpPeer {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Loads all three and adds InfluxDB's query timings to `lines`. Returns the names of the peers that ran queries.
pub(crate) async fn run(
    lines: &mut [QueryComparison],
    questions: &[SuiteQuery],
    arguments: &Arguments,
    report: &mut Report,
) -> Vec<String> {
    let (ours, bytes) = load_marigraph(arguments, report).await;
    let mut rows = vec![report_row("Marigraph", bytes, &ours, &ours)];
    if let Some(mut peer) = ok_or_report(HttpPeer::start_victoria().await, "victoria-metrics", report) {
        let load = peer.load(arguments).await;
        peer.compact_victoria().await;
        let counted = peer.count_values(arguments).await;
        rows.push(report_row(peer.name, cpu::folder_bytes(peer.folder.path()), &load, &ours));
        report.line(&format!("VictoriaMetrics has {counted} values of the first field, of {} rows.\n", load.rows));
    }
    let mut names = Vec::new();
    if let Some(mut peer) = ok_or_report(HttpPeer::start_influx().await, "influxdb", report) {
        peer.request_or_panic("POST", "/query?q=CREATE%20DATABASE%20bench", b"").await;
        let load = peer.load(arguments).await;
        rows.push(report_row(peer.name, cpu::folder_bytes(peer.folder.path()), &load, &ours));
        let extent = DataExtent { series: arguments.hosts, hours: arguments.hours };
        for question in questions {
            let texts = question.instances(arguments.instances + 1, extent, Dialect::Influx);
            let run = match texts {
                Some(texts) => Some(peer.time_query(question.name, &texts).await),
                None => None,
            };
            let line = lines.iter_mut().find(|line| line.name == question.name);
            line.expect("Marigraph ran every query").peers.push(run);
        }
        names.push(peer.name.to_owned());
    }
    report.table(&["line protocol", "rows/s", "rows/CPU s", "ratio", "bytes/row"], &rows);
    names
}

fn report_row(name: &str, bytes: u64, load: &LoadStats, ours: &LoadStats) -> Vec<String> {
    let ratio = ours.cpu_rate() / load.cpu_rate();
    let bytes = bytes as f64 / load.rows.max(1) as f64;
    vec![
        name.to_owned(),
        format_count(load.rate()),
        format_count(load.cpu_rate()),
        format!("{ratio:.1}"),
        format!("{bytes:.1}"),
    ]
}

/// Loads a new server as a user with a password. Returns the figures, which include a final flush, and the stored
/// bytes.
async fn load_marigraph(arguments: &Arguments, report: &mut Report) -> (LoadStats, u64) {
    let ours = MarigraphServer::start(arguments, "WAL_LEVEL 1").await;
    let client = ours.server.connect(DATABASE).await;
    let pid = ours.server.pid();
    let setup = format!("CREATE USER collector PASSWORD 'benchmark'; ALTER DATABASE {DATABASE} OWNER TO collector");
    client.batch_execute(&setup).await.expect("the user can be created");
    let http = HttpClient::new(ours.server.http_port);
    let mut load = load_lines(&http, pid, "&u=collector&p=benchmark", arguments).await;
    let before = cpu::seconds(pid);
    client.batch_execute(&format!("FLUSH DATABASE {DATABASE}")).await.expect("the database can be flushed");
    load.cpu_seconds += cpu::seconds(pid) - before;
    let count = format!("SELECT count(*) FROM {}", arguments.shape.source(1).tables()[0].name);
    let counted = ::tests::column(&client, &count).await.concat();
    report.line(&format!("Marigraph has {counted} rows in the first table, of {} rows.\n", load.rows));
    (load, ours.data_bytes())
}

/// Loads all rows, in requests of several thousand lines. The elapsed time excludes the generation of the lines. The
/// CPU time includes all that the server does meanwhile, and in the two seconds after the load.
async fn load_lines(http: &HttpClient, pid: u32, credentials: &str, arguments: &Arguments) -> LoadStats {
    let mut source = arguments.shape.source(arguments.hosts);
    let target = format!("/write?db=bench&precision=ms{credentials}");
    let step = step_ticks(&*source, STEP_ROWS);
    let mut left = arguments.ticks();
    let mut load = LoadStats::default();
    let before = cpu::seconds(pid);
    while left > 0 {
        let mut batches = source.next(step.min(left));
        left -= step.min(left);
        if left == 0 {
            batches.extend(source.drain_late_rows());
        }
        for rows in batches {
            let all = (0..rows.len()).collect::<Vec<_>>();
            let table = &source.tables()[rows.table];
            let bodies: Vec<_> = all.chunks(BATCH).map(|some| line_protocol(table, &rows.pick(some))).collect();
            let start = Instant::now();
            for body in bodies {
                http.request("POST", &target, &body).await.unwrap_or_else(|why| panic!("{why}"));
            }
            load.rows += rows.len();
            load.seconds += start.elapsed().as_secs_f64();
        }
    }
    tokio::time::sleep(Duration::from_secs(2)).await;
    LoadStats { cpu_seconds: cpu::seconds(pid) - before, ..load }
}

/// Returns the peer if it started, and otherwise reports why it did not.
pub(crate) fn ok_or_report(peer: Result<HttpPeer, String>, package: &str, report: &mut Report) -> Option<HttpPeer> {
    peer.map_err(|why| {
        report.line(&format!("{package} is not measured: {why} (`scripts/bench-peers` fetches {package}).\n"))
    })
    .ok()
}

/// Finds a program on the PATH, or where `scripts/bench-peers` unpacks it.
fn find_program(name: &str) -> Result<PathBuf, String> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders = std::env::split_paths(&path).chain([::tests::root().join("target/peers/usr/bin")]);
    let found = folders.map(|folder| folder.join(name)).find(|file| file.is_file());
    found.ok_or_else(|| format!("{name} was not found"))
}

impl HttpPeer {
    pub(crate) async fn start_victoria() -> Result<Self, String> {
        let folder = tempfile::tempdir().map_err(|fault| fault.to_string())?;
        let port = ::tests::free_port();
        let mut command = Command::new(find_program("victoria-metrics")?);
        command
            .arg(format!("-storageDataPath={}", folder.path().display()))
            .arg(format!("-httpListenAddr=127.0.0.1:{port}"))
            .args([
                "-retentionPeriod=100y",
                "-search.maxSamplesPerQuery=100000000000",
                "-search.maxUniqueTimeseries=10000000",
            ]);
        Self::start("VictoriaMetrics", command, folder, port, "/health").await
    }

    async fn start_influx() -> Result<Self, String> {
        let folder = tempfile::tempdir().map_err(|fault| fault.to_string())?;
        let port = ::tests::free_port();
        let rpc = ::tests::free_port();
        let config = folder.path().join("influxdb.conf");
        std::fs::write(&config, influx_config(folder.path(), port, rpc)).map_err(|fault| fault.to_string())?;
        let mut command = Command::new(find_program("influxd")?);
        command.arg("run").arg("-config").arg(&config);
        Self::start("InfluxDB 1", command, folder, port, "/ping").await
    }

    async fn start(
        name: &'static str,
        mut command: Command,
        folder: TempDir,
        port: u16,
        health: &str,
    ) -> Result<Self, String> {
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        let mut child = child.map_err(|fault| fault.to_string())?;
        let started = Instant::now();
        loop {
            let http = HttpClient::new(port);
            if http.request("GET", health, b"").await.is_ok() {
                return Ok(Self { name, child, folder, http });
            }
            if let Ok(Some(status)) = child.try_wait() {
                return Err(format!("{name} exited with {status}"));
            }
            if started.elapsed() > START_TIMEOUT {
                let _ = child.kill();
                let _ = child.wait();
                return Err(format!("{name} did not start in time"));
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    async fn request_or_panic(&mut self, method: &str, target: &str, body: &[u8]) -> Vec<u8> {
        self.http.request(method, target, body).await.unwrap_or_else(|why| panic!("{}: {why}", self.name))
    }

    /// Flushes and merges the data of VictoriaMetrics. It merges in the background, so this waits until it is idle.
    pub(crate) async fn compact_victoria(&self) {
        for target in ["/internal/force_flush", "/internal/force_merge"] {
            self.http.request("GET", target, b"").await.unwrap_or_else(|why| panic!("{}: {why}", self.name));
        }
        loop {
            let before = cpu::seconds(self.child.id());
            tokio::time::sleep(Duration::from_secs(2)).await;
            if cpu::seconds(self.child.id()) - before < 0.2 {
                return;
            }
        }
    }

    async fn load(&mut self, arguments: &Arguments) -> LoadStats {
        load_lines(&self.http, self.child.id(), "", arguments).await
    }

    /// Queries VictoriaMetrics for the number of values that it stores for the first field of the first table.
    async fn count_values(&mut self, arguments: &Arguments) -> String {
        let source = arguments.shape.source(1);
        let table = &source.tables()[0];
        let query = format!("sum(count_over_time({}_{}[{}h]))", table.name, table.columns[0].0, arguments.hours);
        let end = (START_MS + arguments.hours * HOUR_MS) / 1_000 - 1;
        let target = format!("/api/v1/query?nocache=1&time={end}&query={}", percent_encode(&query));
        let body = self.request_or_panic("GET", &target, b"").await;
        let text = String::from_utf8_lossy(&body).into_owned();
        // {"status":"success","data":{"resultType":"vector","result":[{"metric":{},"value":[1451610000,"36000"]}]}}
        text.rsplit('"').nth(1).unwrap_or("no").to_owned()
    }

    /// Times the instances of one cpu query, in InfluxQL.
    async fn time_query(&mut self, name: &str, texts: &[String]) -> QueryTiming {
        let mut times = Vec::new();
        let mut rows = 0;
        let mut sum = 0.0;
        let mut first = QueryResult::default();
        for (instance, sql) in texts.iter().enumerate() {
            let target = format!("/query?db=bench&epoch=ms&q={}", percent_encode(sql));
            let start = Instant::now();
            let body = self.request_or_panic("GET", &target, b"").await;
            let elapsed = start.elapsed().as_secs_f64() * 1e3;
            let lines = normalize_influx_csv(name, &String::from_utf8_lossy(&body));
            if instance == 0 {
                first = QueryResult::from_lines(lines.iter().map(String::as_str));
                continue;
            }
            times.push(elapsed);
            rows += lines.len();
            sum += lines
                .iter()
                .flat_map(|line| line.split('\t'))
                .filter_map(|value| value.parse::<f64>().ok())
                .sum::<f64>();
        }
        QueryTiming::new(times, rows, sum, first)
    }
}

/// Rearranges InfluxDB's CSV lines (`name,tags,time,values…`) into the column and row order of the other engines.
fn normalize_influx_csv(question: &str, text: &str) -> Vec<String> {
    let mut lines = Vec::new();
    for line in text.lines().filter(|line| line.starts_with("cpu,")) {
        let values: Vec<&str> = line.split(',').collect();
        let time = values[2].parse().map_or_else(|_| values[2].to_owned(), format_time);
        let host = values[1].trim_start_matches("hostname=");
        let rest = values[3..].join("\t");
        lines.push(match question {
            "double-groupby-1" | "double-groupby-5" | "double-groupby-all" => format!("{time}\t{host}\t{rest}"),
            "lastpoint" => format!("{host}\t{time}\t{rest}"),
            "high-cpu-1" | "high-cpu-all" => format!("{}\t{time}\t{}", values[3], values[4..].join("\t")),
            _ => format!("{time}\t{rest}"),
        });
    }
    if question.starts_with("double-groupby") {
        lines.sort();
    }
    lines
}

/// Returns an InfluxDB configuration that keeps all files in one directory, and disables telemetry and limits.
fn influx_config(folder: &Path, port: u16, rpc: u16) -> String {
    let at = folder.display();
    format!(
        "reporting-disabled = true\nbind-address = \"127.0.0.1:{rpc}\"\n\
         [meta]\ndir = \"{at}/meta\"\n\
         [data]\ndir = \"{at}/data\"\nwal-dir = \"{at}/wal\"\nindex-version = \"tsi1\"\n\
         query-log-enabled = false\nmax-series-per-database = 0\nmax-values-per-tag = 0\n\
         [monitor]\nstore-enabled = false\n\
         [http]\nbind-address = \"127.0.0.1:{port}\"\nlog-enabled = false\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn influx_csv_is_normalized_to_match_other_engines() {
        let csv = "name,tags,time,mean\ncpu,hostname=host_1,1451606400000,2.5\ncpu,hostname=host_0,1451606400000,7\n";
        let expected = ["2016-01-01 00:00:00+00\thost_0\t7", "2016-01-01 00:00:00+00\thost_1\t2.5"];
        assert_eq!(normalize_influx_csv("double-groupby-1", csv), expected);
        assert_eq!(normalize_influx_csv("lastpoint", csv)[0], "host_1\t2016-01-01 00:00:00+00\t2.5");
        let rows = "name,tags,time,hostname,usage_user\ncpu,,1451606410000,host_3,91\n";
        assert_eq!(normalize_influx_csv("high-cpu-1", rows), ["host_3\t2016-01-01 00:00:10+00\t91"]);
    }
}
