//! Measures the memory and the pauses of a server whose series have eight text tags, two of them unique.

use std::time::{Duration, Instant};

use tests::MemorySampler;

use crate::arguments::Arguments;
use crate::report::{Report, format_count};
use crate::servers::{BenchSubject, DATABASE, MarigraphServer};

const SCHEMA: &str = "CREATE STABLE requests (ts timestamp, v int) TAGS (id varchar(40), pod varchar(40), host \
    varchar(40), region varchar(40), service varchar(40), path varchar(40), method varchar(40), status varchar(40)); \
    CREATE STABLE probes (ts timestamp, v int) TAGS (id int)";
/// Writes to enough tables to reach every vgroup.
const PROBE: &str = "INSERT INTO probes (tbname, ts, v, id) SELECT 'p' || g, now(), 1, g FROM generate_series(1, 32) g";
const RUNNING_OPERATIONS: &str = "SELECT count(*) FROM information_schema.ins_transactions";

const BATCH_SERIES: usize = 5000;
const GENERATIONS: usize = 10;

/// Runs the steps with the largest number of series, and prints a row for each.
pub(super) async fn run(arguments: &Arguments, report: &mut Report) {
    let series = *arguments.series.iter().max().expect("there is a number of series");
    let mut server = MarigraphServer::start(arguments, &arguments.database_options()).await;
    let mut steps = Steps::connect(&server).await;
    let mut rows = Vec::new();
    steps.subject.run(&format!("{SCHEMA}; {PROBE}")).await;
    rows.push(steps.measure("create the series", create_series(0, series)).await);

    rows.push(steps.restart("restart", &mut server).await);

    let lookup = |number| format!("SELECT last(v) FROM requests WHERE pod = 'pod-{number}'");
    let vgroup = format!("SELECT min(vgroup_id) FROM information_schema.ins_vgroups WHERE db_name = '{DATABASE}'");
    for (name, sql) in [
        ("look up a tag, uncached", lookup(1)),
        ("look up a tag, cached", lookup(series / 2)),
        ("group by a tag", "SELECT region, avg(v) FROM requests GROUP BY region".to_owned()),
        ("group by table", "SELECT sum(v) FROM (SELECT last(v) v FROM requests GROUP BY tbname) x".to_owned()),
        ("SPLIT VGROUP", format!("SPLIT VGROUP {}", steps.subject.query_number(&vgroup).await)),
    ] {
        rows.push(steps.measure(name, [sql]).await);
    }
    assert_eq!(steps.subject.query_number("SELECT count(*) FROM requests").await as usize, series);

    steps.subject.run(&format!("ALTER DATABASE {DATABASE} MAX_TABLES 1")).await;
    let start = Instant::now();
    assert_eq!(tests::sqlstate(steps.subject.client(), &insert(series + 1, series + BATCH_SERIES)).await, "53400");
    rows.push(steps.format_row("refuse 5,000 new series", start.elapsed(), None));
    rows.push(steps.measure("DROP STABLE", ["DROP STABLE requests".to_owned()]).await);
    rows.extend(measure_generations(arguments, series.div_ceil(GENERATIONS)).await);
    report.line(&format!("{} series with eight text tags.\n", format_count(series as f64)));
    report.table(&["step", "ms", "longest other write, ms", "peak RssAnon, MiB"], &rows);
}

/// Replaces all series again and again. They are dropped by name, because DROP_EMPTY_TABLES waits for KEEP.
async fn measure_generations(arguments: &Arguments, series: usize) -> Vec<Vec<String>> {
    let mut server = MarigraphServer::start(arguments, &arguments.database_options()).await;
    let mut steps = Steps::connect(&server).await;
    let mut rows = Vec::new();
    steps.subject.run(&format!("{SCHEMA}; {PROBE}")).await;
    for generation in 1..=GENERATIONS {
        let old = tests::column(steps.subject.client(), "SELECT tbname FROM requests").await;
        let drops = old.chunks(BATCH_SERIES).map(|names| format!("DROP TABLE {}", names.join(", ")));
        let name = format!("generation {generation} of {} series", format_count(series as f64));
        let row = steps.measure(&name, drops.chain(create_series(generation * series, series))).await;
        if generation == 1 || generation == GENERATIONS {
            rows.extend([row, steps.restart("restart after it", &mut server).await]);
        }
    }
    rows
}

fn create_series(after: usize, count: usize) -> impl Iterator<Item = String> {
    let batch = move |done| insert(after + done + 1, after + count.min(done + BATCH_SERIES));
    (0..count).step_by(BATCH_SERIES).map(batch).chain([format!("FLUSH DATABASE {DATABASE}")])
}

fn insert(first: usize, last: usize) -> String {
    format!(
        "INSERT INTO requests (tbname, ts, v, id, pod, host, region, service, path, method, status) \
         SELECT 't_' || md5(g::text), now(), 1, md5((-g)::text), 'pod-' || g, 'host-' || g % 5000, 'region-' || g % 9, \
         'service-' || g % 70, '/api/v1/items/' || g % 900, 'GET', '200' FROM generate_series({first}, {last}) g"
    )
}

/// The connections to one run of the server, and the watch on its memory.
struct Steps {
    subject: BenchSubject,
    memory: MemorySampler,
}

impl Steps {
    async fn connect(server: &MarigraphServer) -> Self {
        Self { memory: MemorySampler::start(server.server.pid()), subject: server.connect("Marigraph", 2).await }
    }

    async fn restart(&mut self, name: &str, server: &mut MarigraphServer) -> Vec<String> {
        server.server.stop().await;
        let start = Instant::now();
        server.restart().await;
        *self = Self::connect(server).await;
        self.subject.run(PROBE).await;
        self.format_row(name, start.elapsed(), None)
    }

    /// Runs statements while a second connection writes to another super table.
    async fn measure(&self, name: &str, statements: impl IntoIterator<Item = String>) -> Vec<String> {
        let start = Instant::now();
        let elapsed = std::sync::OnceLock::new();
        let is_split = name.starts_with("SPLIT");
        let work = async {
            for sql in statements {
                self.subject.run(&sql).await;
            }
            // SPLIT VGROUP only starts the split.
            while is_split && self.subject.query_number(RUNNING_OPERATIONS).await as u64 > 0 {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            *elapsed.get_or_init(|| start.elapsed())
        };
        let probe = async {
            let mut longest = Duration::ZERO;
            while elapsed.get().is_none() {
                tokio::time::sleep(Duration::from_millis(20)).await;
                let start = Instant::now();
                self.subject.connections[1].batch_execute(PROBE).await.expect("other writes continue");
                longest = longest.max(start.elapsed());
            }
            longest
        };
        let (elapsed, longest) = tokio::join!(work, probe);
        self.format_row(name, elapsed, Some(longest))
    }

    fn format_row(&self, name: &str, elapsed: Duration, longest: Option<Duration>) -> Vec<String> {
        let format_ms = |time: Duration| format_count(time.as_secs_f64() * 1000.0);
        let peak = format_count((self.memory.take_peak() >> 20) as f64);
        vec![name.to_owned(), format_ms(elapsed), longest.map(format_ms).unwrap_or_default(), peak]
    }
}
