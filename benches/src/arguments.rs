//! The command line, which selects the benchmark mode and the amount of data.

use std::path::PathBuf;

use crate::data::IngestForm;
use crate::shapes::Shape;

/// A benchmark mode. [`HELP`] describes each of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    Suite,
    Ingest,
    Disorder,
    Cardinality,
    Recovery,
    Live,
    History,
    Latest,
    Year,
    Size,
    Answers,
    Scan,
    Points,
    Latency,
    Large,
    Dnodes,
    Idle,
    Split,
    Memory,
    Plain,
    Composite,
    Hypertables,
    Keys,
    Archive,
    Walks,
    Small,
    Tpch,
    Dashboards,
    Selective,
    Functions,
    Lines,
    Streams,
}

const MODES: [(&str, Mode); 32] = [
    ("suite", Mode::Suite),
    ("ingest", Mode::Ingest),
    ("disorder", Mode::Disorder),
    ("cardinality", Mode::Cardinality),
    ("recovery", Mode::Recovery),
    ("live", Mode::Live),
    ("history", Mode::History),
    ("latest", Mode::Latest),
    ("year", Mode::Year),
    ("size", Mode::Size),
    ("answers", Mode::Answers),
    ("scan", Mode::Scan),
    ("points", Mode::Points),
    ("latency", Mode::Latency),
    ("large", Mode::Large),
    ("dnodes", Mode::Dnodes),
    ("idle", Mode::Idle),
    ("split", Mode::Split),
    ("memory", Mode::Memory),
    ("plain", Mode::Plain),
    ("composite", Mode::Composite),
    ("hypertables", Mode::Hypertables),
    ("keys", Mode::Keys),
    ("archive", Mode::Archive),
    ("walks", Mode::Walks),
    ("small", Mode::Small),
    ("tpch", Mode::Tpch),
    ("dashboards", Mode::Dashboards),
    ("selective", Mode::Selective),
    ("functions", Mode::Functions),
    ("lines", Mode::Lines),
    ("streams", Mode::Streams),
];

const HELP: &str = "\
bench [MODE] [OPTIONS]

  suite         loads a shape in each form, then runs its queries, next to the peers (the default)
  ingest        forms × clients × WAL policies, the policies in turns in one run, next to PostgreSQL
  archive       ingest without a WAL archive, with one, and with an encrypted one, in turns
  disorder      the same rows with 0, 5 and 30 % of them late, in turns
  cardinality   the same number of rows over 1,000, 100,000 and 1,000,000 series, in turns
  recovery      kill -9 after a load without a flush: time until ready, log replayed per second
  live          remote write and panels next to VictoriaMetrics, the latest rows before a flush, and a refreshed panel
  history       last values, short ranges and whole scans while more and more days are stored
  latest        each way to query the latest row of each device, next to last_row
  year          a billion rows with 2 GiB: load, restart after kill -9, queries next to DuckDB, backup and restore
  size          bytes per row after a flush, after compaction, next to PostgreSQL
  answers       shuffled load with updates and deletes; compares results value by value, in every state and with every
                setting
  scan          rows per second that one core aggregates, and the time of one series-hour, next to the peers
  points        single-host queries per second and per CPU second, with each protocol, and their planning time
  latency       latency of 1000-row batches during compaction, without and with COMPACT DATABASE, and write
                amplification
  large         the longest write while a vnode grows to 10 GiB and during COMPACT, and the cost of deleting millions of
                rows
  idle          CPU of --vgroups idle vgroups with one and three replicas; a write and a failover after a pause of
                --seconds
  split         the longest write and read while a vgroup with three replicas and --series tables is split
  dnodes        queries over three dnodes that share the data, and large ones over three and six: results, CPU time and
                bytes
  memory        peak memory of the process during queries over much more data than fits, with 256 and 512 MiB
  plain         time range queries on a plain table that was filled in time order, next to a series with the same rows
  hypertables   size, load and retention next to a super table, a long history, and the IoT queries
  composite     inserts and scans with ten rows for each timestamp, next to a table without a composite key
  keys          lookups by key and inserts in a small and a large plain table
  small         CPU time of lookups, writes and an application's statements by pgbench, next to PostgreSQL
  lines         line protocol over HTTP next to VictoriaMetrics and InfluxDB
  tpch          the 22 queries of TPC-H next to PostgreSQL and DuckDB, with answers compared
  dashboards    the same for the queries of Grafana, BI tools and analysts, on super tables and hypertables
  selective     joins, pages and writes that need few rows, next to PostgreSQL and on a tenth of the history
  functions     lists the scalar functions and casts that take more than 500 ns a row
  streams       what a stream costs ingest, its delay, a late row, and memory while it fills --days of history
  walks         window functions, DIFF and joins by time on one core with 256 MiB, next to DuckDB

  --shape S        cpu, devops, iot or meters (cpu)
  --hosts N        hosts, trucks or meters that report (4000; answers 100)
  --hours N        hours of data, a row of each every ten seconds (1; scan 3, latency 2, memory and walks 12)
  --days N         year: days of data, a row of each host every two minutes; streams: of 1 % of the hosts (365)
  --clients N,…    concurrent connections that load or query (1; ingest 1,4,50; points 1,8; latency 4; year 2)
  --batch N        rows of an INSERT, of a COPY, or between two Syncs (INSERT and prepared 1000, COPY 10000; year 40000)
  --form F,…       insert, prepared, csv, binary: only these; queries of the suite need binary (all; latency
                   insert,binary)
  --vgroups N      vgroups of the database (2)
  --wal OPTIONS    WAL options of the database where one policy is measured (WAL_LEVEL 1)
  --options TEXT   more options of the database (answers CACHEMODEL 'both', else none)
  --set KEY=VALUE  a setting of our server; may be repeated
  --series N,…     cardinality and split: how many series (1000,100000,1000000)
  --rows N         rows per run, in the modes whose data has no shape (4000000; small 1000000)
  --scale F        tpch: the scale factor (0.5); large: a factor for the sizes of the vnodes (1)
  --replicas N,…   large: the replicas of the vgroup, each on its own dnode (1,3)
  --zone NAME      dashboards: the time zone; the data has a clock change in Europe/Berlin (UTC)
  --late N,…       disorder: percentage of late rows (0,5,30)
  --steps N,…      history and latest: days (1,12,168)
  --instances N    instances of each query, each with different hosts and times (10)
  --seconds N      scan and points: how long each query is repeated (2)
  --executions N   small: how often each script runs in a turn (3000)
  --only TEXT      small: only the scripts whose \"workload, name\" contains this; may be repeated
  --instructions   small: count our instructions with valgrind instead; the profiles are in target/callgrind
  --against FILE   suite, points and cardinality: next to this other build of the server instead of PostgreSQL; small,
                   tpch and dashboards: next to both
  --no-peer        without PostgreSQL
  --embedded       suite, scan, walks, tpch, dashboards, year and answers on DuckDB, suite, scan and dashboards on
                   ClickHouse (chdb) too, where Python has them
  --debian         suite on VictoriaMetrics and InfluxDB too, as scripts/bench-peers fetches them
  --report FILE    appends the report to this file
  --wait           suite: leave the server running at the end, to look at it";

/// The parsed command line.
#[derive(Debug)]
pub(crate) struct Arguments {
    pub(crate) mode: Mode,
    pub(crate) shape: Shape,
    pub(crate) hosts: usize,
    pub(crate) hours: i64,
    pub(crate) days: usize,
    pub(crate) clients: Vec<usize>,
    pub(crate) batch: Option<usize>,
    pub(crate) forms: Vec<IngestForm>,
    pub(crate) vgroups: usize,
    pub(crate) wal: String,
    pub(crate) options: String,
    pub(crate) settings: Vec<String>,
    pub(crate) series: Vec<usize>,
    pub(crate) rows: usize,
    pub(crate) late: Vec<usize>,
    pub(crate) steps: Vec<i64>,
    pub(crate) instances: usize,
    pub(crate) seconds: usize,
    pub(crate) executions: usize,
    pub(crate) only: Vec<String>,
    pub(crate) instructions: bool,
    pub(crate) scale: f64,
    pub(crate) replicas: Vec<usize>,
    pub(crate) zone: String,
    pub(crate) against: Option<PathBuf>,
    pub(crate) peer: bool,
    pub(crate) embedded: bool,
    pub(crate) debian: bool,
    pub(crate) report: Option<PathBuf>,
    pub(crate) wait: bool,
}

impl Arguments {
    fn defaults_for(mode: Mode) -> Self {
        Self {
            mode,
            shape: Shape::Cpu,
            hosts: if mode == Mode::Answers { 100 } else { 4_000 },
            hours: match mode {
                Mode::Scan => 3,
                Mode::Latency => 2,
                Mode::Memory | Mode::Walks => 12,
                _ => 1,
            },
            days: 365,
            clients: match mode {
                Mode::Ingest => vec![1, 4, 50],
                Mode::Points => vec![1, 8],
                Mode::Latency => vec![4],
                Mode::Year => vec![2],
                _ => vec![1],
            },
            // Small batches, so that the slowest one percent is more than a few of them.
            batch: (mode == Mode::Latency).then_some(1_000),
            forms: if mode == Mode::Latency {
                vec![IngestForm::Insert, IngestForm::CopyBinary]
            } else {
                IngestForm::ALL.to_vec()
            },
            vgroups: 2,
            wal: "WAL_LEVEL 1".to_owned(),
            // Also compare results that come from the cache of newest values.
            options: if mode == Mode::Answers { "CACHEMODEL 'both'".to_owned() } else { String::new() },
            settings: Vec::new(),
            series: vec![1_000, 100_000, 1_000_000],
            rows: if mode == Mode::Small { 1_000_000 } else { 4_000_000 },
            late: vec![0, 5, 30],
            steps: vec![1, 12, 168],
            instances: 10,
            seconds: 2,
            executions: 3_000,
            only: Vec::new(),
            instructions: false,
            scale: if mode == Mode::Large { 1.0 } else { 0.5 },
            replicas: vec![1, 3],
            zone: "UTC".to_owned(),
            against: None,
            peer: true,
            embedded: false,
            debian: false,
            report: None,
            wait: false,
        }
    }

    /// Parses the command line.
    ///
    /// # Errors
    ///
    /// A message that describes the problem, followed by the help text.
    pub(crate) fn parse(given: impl Iterator<Item = String>) -> Result<Self, String> {
        let mut given = given.peekable();
        let mode = match given.next_if(|word| !word.starts_with('-')) {
            None => Mode::Suite,
            Some(word) => match MODES.iter().find(|(name, _)| *name == word) {
                Some((_, mode)) => *mode,
                None => return Err(format!("{word}: no such mode\n\n{HELP}")),
            },
        };
        let mut arguments = Self::defaults_for(mode);
        while let Some(flag) = given.next() {
            arguments.parse_flag(&flag, &mut given).map_err(|problem| format!("{problem}\n\n{HELP}"))?;
        }
        Ok(arguments)
    }

    fn parse_flag(&mut self, flag: &str, given: &mut impl Iterator<Item = String>) -> Result<(), String> {
        let mut value = || given.next().ok_or_else(|| format!("{flag} needs a value"));
        match flag {
            "--shape" => self.shape = parse_choice(&Shape::ALL, &value()?)?,
            "--hosts" => self.hosts = parse_positive(&value()?)?,
            "--hours" => self.hours = parse_hours(&value()?)?,
            "--days" => self.days = parse_positive(&value()?)?,
            "--clients" => self.clients = parse_list(&value()?, parse_positive)?,
            "--batch" => self.batch = Some(parse_positive(&value()?)?),
            "--form" => self.forms = parse_list(&value()?, |word| parse_choice(&FORMS, word))?,
            "--vgroups" => self.vgroups = parse_positive(&value()?)?,
            "--wal" => self.wal = value()?,
            "--options" => self.options = value()?,
            "--set" => self.settings.push(value()?),
            "--series" => self.series = parse_list(&value()?, parse_positive)?,
            "--replicas" => self.replicas = parse_list(&value()?, parse_positive)?,
            "--rows" => self.rows = parse_positive(&value()?)?,
            "--late" => self.late = parse_list(&value()?, parse_percent)?,
            "--steps" => self.steps = parse_list(&value()?, |days| Ok(parse_positive(days)? as i64))?,
            "--instances" => self.instances = parse_positive(&value()?)?,
            "--seconds" => self.seconds = parse_positive(&value()?)?,
            "--executions" => self.executions = parse_positive(&value()?)?,
            "--only" => self.only.push(value()?),
            "--instructions" => self.instructions = true,
            "--scale" => {
                self.scale = value()?
                    .parse()
                    .ok()
                    .filter(|scale| (0.01..=100.0).contains(scale))
                    .ok_or("--scale must be from 0.01 to 100")?
            }
            "--zone" => self.zone = value()?,
            "--report" => self.report = Some(PathBuf::from(value()?)),
            "--against" => self.against = Some(resolve_binary(&value()?)?),
            "--no-peer" => self.peer = false,
            "--embedded" => self.embedded = true,
            "--debian" => self.debian = true,
            "--wait" => self.wait = true,
            _ => return Err(format!("{flag}: no such option")),
        }
        Ok(())
    }

    /// Returns the number of rows per statement for `form`.
    pub(crate) fn batch_rows(&self, form: IngestForm) -> usize {
        self.batch.unwrap_or(form.batch_rows())
    }

    /// Returns the number of timestamps at which each series reports.
    pub(crate) fn ticks(&self) -> usize {
        self.hours as usize * 360
    }

    /// Returns the options of our database, for modes that measure a single WAL policy.
    pub(crate) fn database_options(&self) -> String {
        format!("{} {}", self.wal, self.options)
    }
}

/// Returns the absolute path of a program, so that it can be run from any directory.
fn resolve_binary(word: &str) -> Result<PathBuf, String> {
    std::fs::canonicalize(word).map_err(|error| format!("{word}: {error}"))
}

const FORMS: [(&str, IngestForm); 4] = [
    ("insert", IngestForm::Insert),
    ("prepared", IngestForm::Prepared),
    ("csv", IngestForm::CopyCsv),
    ("binary", IngestForm::CopyBinary),
];

fn parse_choice<T: Copy>(choices: &[(&str, T)], word: &str) -> Result<T, String> {
    let found = choices.iter().find(|(name, _)| *name == word).map(|(_, choice)| *choice);
    found.ok_or_else(|| {
        let names: Vec<&str> = choices.iter().map(|(name, _)| *name).collect();
        format!("{word}: expected one of {}", names.join(", "))
    })
}

/// Parses a number above 0.
fn parse_positive(word: &str) -> Result<usize, String> {
    match word.replace('_', "").parse() {
        Ok(number) if number > 0 => Ok(number),
        _ => Err(format!("{word} is not a number above 0")),
    }
}

fn parse_percent(word: &str) -> Result<usize, String> {
    match word.parse() {
        Ok(percent) if percent <= 90 => Ok(percent),
        _ => Err(format!("{word} is not between 0 and 90 per cent")),
    }
}

/// Parses a number of hours, up to 28 days. The modes `history` and `year` measure longer periods.
fn parse_hours(word: &str) -> Result<i64, String> {
    match word.parse() {
        Ok(hours) if (1..=24 * 28).contains(&hours) => Ok(hours),
        _ => Err(format!("{word} is not between 1 and 672 hours")),
    }
}

fn parse_list<T>(words: &str, each: impl Fn(&str) -> Result<T, String>) -> Result<Vec<T>, String> {
    words.split(',').map(|word| each(word.trim())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Arguments, String> {
        Arguments::parse(line.split_whitespace().map(str::to_owned))
    }

    #[test]
    fn a_mode_comes_first_and_has_its_own_defaults() {
        assert_eq!(parse("").unwrap().mode, Mode::Suite);
        let ingest = parse("ingest --hosts 10 --form csv,binary").unwrap();
        assert_eq!((ingest.mode, ingest.hosts, ingest.clients), (Mode::Ingest, 10, vec![1, 4, 50]));
        assert_eq!(ingest.forms, [IngestForm::CopyCsv, IngestForm::CopyBinary]);
    }

    #[test]
    fn invalid_arguments_are_reported() {
        for line in [
            "speed",
            "--hosts",
            "--hosts x",
            "--hosts 0",
            "--late 95",
            "--form tsv",
            "--fast",
            "--against /nowhere/marigraph",
            "--hours 700",
        ] {
            assert!(parse(line).unwrap_err().contains("bench [MODE]"), "{line}");
        }
    }
}
