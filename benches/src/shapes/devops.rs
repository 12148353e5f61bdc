//! The devops shape of the Time Series Benchmark Suite, in which hosts report nine measurements every ten seconds, and
//! cpu-only, which has only the first. Values are clamped random walks and counters. Rows arrive in time order, with
//! all hosts for each timestamp.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::data::{Cell, Column, ColumnType, RowSource, Rows, START_MS, STEP_MS, Series, Table, sample_normal};

/// The fields of the cpu measurement, which the fifteen queries read.
pub(crate) const GAUGES: [&str; 10] = [
    "usage_user",
    "usage_system",
    "usage_idle",
    "usage_nice",
    "usage_iowait",
    "usage_irq",
    "usage_softirq",
    "usage_steal",
    "usage_guest",
    "usage_guest_nice",
];

const TAGS: [&str; 10] = [
    "hostname",
    "region",
    "datacenter",
    "rack",
    "os",
    "arch",
    "team",
    "service",
    "service_version",
    "service_environment",
];

const REGIONS: [(&str, &str); 9] = [
    ("us-east-1", "abce"),
    ("us-west-1", "ab"),
    ("us-west-2", "abc"),
    ("eu-west-1", "abc"),
    ("eu-central-1", "ab"),
    ("ap-southeast-1", "ab"),
    ("ap-southeast-2", "ab"),
    ("ap-northeast-1", "ac"),
    ("sa-east-1", "abc"),
];

/// The way in which a value changes from one timestamp to the next.
#[derive(Clone, Copy)]
enum ValueModel {
    /// A random walk with normally distributed steps: (standard deviation, minimum, maximum).
    Clamped(f64, f64, f64),
    /// A counter that grows by steps around this mean.
    Counter(f64),
    /// A constant, drawn at random up to this maximum.
    Constant(f64),
}

use ValueModel::{Clamped, Constant, Counter};

/// A measurement: its name, its additional tags and its fields. Each field is an integer or a double.
struct Measurement {
    name: &'static str,
    tags: &'static [&'static str],
    fields: &'static [(&'static str, ColumnType, ValueModel)],
}

const fn counter(name: &'static str, mean: f64) -> (&'static str, ColumnType, ValueModel) {
    (name, ColumnType::Bigint, Counter(mean))
}

const fn gauge(name: &'static str, most: f64, step: f64) -> (&'static str, ColumnType, ValueModel) {
    (name, ColumnType::Bigint, Clamped(step, 0.0, most))
}

const fn percent(name: &'static str) -> (&'static str, ColumnType, ValueModel) {
    (name, ColumnType::Double, Clamped(1.0, 0.0, 100.0))
}

const fn fixed(name: &'static str, most: f64) -> (&'static str, ColumnType, ValueModel) {
    (name, ColumnType::Bigint, Constant(most))
}

const GIB: f64 = 1_073_741_824.0;

/// The nine measurements, starting with cpu. `postgresl` is the suite's own spelling.
const MEASUREMENTS: [Measurement; 9] = [
    Measurement {
        name: "cpu",
        tags: &[],
        fields: &[
            gauge(GAUGES[0], 100.0, 1.0),
            gauge(GAUGES[1], 100.0, 1.0),
            gauge(GAUGES[2], 100.0, 1.0),
            gauge(GAUGES[3], 100.0, 1.0),
            gauge(GAUGES[4], 100.0, 1.0),
            gauge(GAUGES[5], 100.0, 1.0),
            gauge(GAUGES[6], 100.0, 1.0),
            gauge(GAUGES[7], 100.0, 1.0),
            gauge(GAUGES[8], 100.0, 1.0),
            gauge(GAUGES[9], 100.0, 1.0),
        ],
    },
    Measurement {
        name: "diskio",
        tags: &["serial"],
        fields: &[
            counter("reads", 50.0),
            counter("writes", 50.0),
            counter("read_bytes", 100.0),
            counter("write_bytes", 100.0),
            counter("read_time", 5.0),
            counter("write_time", 5.0),
            counter("io_time", 5.0),
        ],
    },
    Measurement {
        name: "disk",
        tags: &["path", "fstype"],
        fields: &[
            fixed("total", 1024.0 * GIB),
            gauge("free", 1024.0 * GIB, 1_048_576.0),
            gauge("used", 1024.0 * GIB, 1_048_576.0),
            gauge("used_percent", 100.0, 0.1),
            fixed("inodes_total", 268_435_456.0),
            gauge("inodes_free", 268_435_456.0, 64.0),
            gauge("inodes_used", 268_435_456.0, 64.0),
        ],
    },
    Measurement {
        name: "kernel",
        tags: &[],
        fields: &[
            fixed("boot_time", 240.0),
            counter("interrupts", 5.0),
            counter("context_switches", 5.0),
            counter("processes_forked", 5.0),
            counter("disk_pages_in", 5.0),
            counter("disk_pages_out", 5.0),
        ],
    },
    Measurement {
        name: "mem",
        tags: &[],
        fields: &[
            fixed("total", 16.0 * GIB),
            gauge("available", 16.0 * GIB, 16_777_216.0),
            gauge("used", 16.0 * GIB, 16_777_216.0),
            gauge("free", 16.0 * GIB, 16_777_216.0),
            gauge("cached", 16.0 * GIB, 16_777_216.0),
            gauge("buffered", 16.0 * GIB, 16_777_216.0),
            percent("used_percent"),
            percent("available_percent"),
            percent("buffered_percent"),
        ],
    },
    Measurement {
        name: "net",
        tags: &["interface"],
        fields: &[
            counter("bytes_sent", 50.0),
            counter("bytes_recv", 50.0),
            counter("packets_sent", 50.0),
            counter("packets_recv", 50.0),
            counter("err_in", 5.0),
            counter("err_out", 5.0),
            counter("drop_in", 5.0),
            counter("drop_out", 5.0),
        ],
    },
    Measurement {
        name: "nginx",
        tags: &["port", "server"],
        fields: &[
            counter("accepts", 5.0),
            gauge("active", 100.0, 5.0),
            counter("handled", 5.0),
            gauge("reading", 100.0, 5.0),
            counter("requests", 5.0),
            gauge("waiting", 100.0, 5.0),
            gauge("writing", 100.0, 5.0),
        ],
    },
    Measurement {
        name: "postgresl",
        tags: &[],
        fields: &[
            gauge("numbackends", 1000.0, 5.0),
            gauge("xact_commit", 1000.0, 5.0),
            gauge("xact_rollback", 1000.0, 5.0),
            gauge("blks_read", 1000.0, 5.0),
            gauge("blks_hit", 1000.0, 5.0),
            gauge("tup_returned", 1000.0, 5.0),
            gauge("tup_fetched", 1000.0, 5.0),
            gauge("tup_inserted", 1000.0, 5.0),
            gauge("tup_updated", 1000.0, 5.0),
            gauge("tup_deleted", 1000.0, 5.0),
            gauge("conflicts", 1000.0, 5.0),
            gauge("temp_files", 1000.0, 5.0),
            gauge("temp_bytes", 1_048_576.0, 1024.0),
            gauge("deadlocks", 1000.0, 5.0),
            gauge("blk_read_time", 1000.0, 5.0),
            gauge("blk_write_time", 1000.0, 5.0),
        ],
    },
    Measurement {
        name: "redis",
        tags: &["port", "server"],
        fields: &[
            counter("uptime_in_seconds", 10.0),
            counter("total_connections_received", 5.0),
            counter("expired_keys", 50.0),
            counter("evicted_keys", 50.0),
            counter("keyspace_hits", 50.0),
            counter("keyspace_misses", 50.0),
            gauge("instantaneous_ops_per_sec", 1000.0, 1.0),
            gauge("instantaneous_input_kbps", 1000.0, 1.0),
            gauge("instantaneous_output_kbps", 1000.0, 1.0),
            gauge("connected_clients", 10_000.0, 50.0),
            gauge("used_memory", 16.0 * GIB, 52_428_800.0),
            gauge("used_memory_rss", 16.0 * GIB, 52_428_800.0),
            gauge("used_memory_peak", 16.0 * GIB, 52_428_800.0),
            gauge("used_memory_lua", 16.0 * GIB, 52_428_800.0),
            gauge("rdb_changes_since_last_save", 10_000.0, 50.0),
            counter("sync_full", 5.0),
            counter("sync_partial_ok", 5.0),
            counter("sync_partial_err", 5.0),
            counter("pubsub_channels", 5.0),
            counter("pubsub_patterns", 5.0),
            counter("latest_fork_usec", 5.0),
            counter("connected_slaves", 5.0),
            counter("master_repl_offset", 5.0),
            counter("repl_backlog_active", 5.0),
            counter("repl_backlog_size", 5.0),
            counter("repl_backlog_histlen", 5.0),
            counter("mem_fragmentation_ratio", 5.0),
            counter("used_cpu_sys", 5.0),
            counter("used_cpu_user", 5.0),
            counter("used_cpu_sys_children", 5.0),
            counter("used_cpu_user_children", 5.0),
        ],
    },
];

/// A generator of hosts, with their tags and the current values of their fields.
pub(crate) struct Hosts {
    tables: Vec<Table>,
    /// For each table, the current field values of all hosts, host by host.
    values: Vec<Vec<f64>>,
    random: StdRng,
    next_ms: i64,
}

impl Hosts {
    /// Creates hosts that report only cpu. Their child tables are named after the hosts.
    pub(crate) fn cpu_only(hosts: usize) -> Self {
        Self::new(hosts, &MEASUREMENTS[..1])
    }

    /// Creates hosts that report all nine measurements.
    pub(crate) fn devops(hosts: usize) -> Self {
        Self::new(hosts, &MEASUREMENTS)
    }

    fn new(hosts: usize, measurements: &[Measurement]) -> Self {
        let mut random = StdRng::seed_from_u64(123);
        let series: Vec<Series> = (0..hosts).map(|host| tags(&mut random, host)).collect();
        let tables = measurements.iter().map(|measurement| table(&mut random, measurement, &series)).collect();
        let mut values = Vec::new();
        for measurement in measurements {
            let fields = measurement.fields.iter().cycle().take(hosts * measurement.fields.len());
            let starts = fields.map(|(_, _, walk)| match walk {
                Clamped(_, least, most) => random.random_range(*least..*most),
                Counter(_) => 0.0,
                Constant(most) => random.random_range(0.0..*most).floor(),
            });
            values.push(starts.collect());
        }
        Self { tables, values, random, next_ms: START_MS }
    }
}

fn tags(random: &mut StdRng, host: usize) -> Series {
    let (region, zones) = REGIONS[random.random_range(0..REGIONS.len())];
    let zone = zones.as_bytes()[random.random_range(0..zones.len())] as char;
    let mut one_of = |choices: &[&str]| choices[random.random_range(0..choices.len())].to_owned();
    let os = one_of(&["Ubuntu16.10", "Ubuntu16.04LTS", "Ubuntu15.10"]);
    let arch = one_of(&["x64", "x86"]);
    let team = one_of(&["SF", "NYC", "LON", "CHI"]);
    let environment = one_of(&["production", "staging", "test"]);
    let mut number = |below: u32| random.random_range(0..below).to_string();
    let rack = number(100);
    let service = number(20);
    let version = number(2);
    let name = format!("host_{host}");
    let datacenter = format!("{region}{zone}");
    let tags = vec![name.clone(), region.into(), datacenter, rack, os, arch, team, service, version, environment];
    Series { name, tags }
}

fn table(random: &mut StdRng, measurement: &Measurement, hosts: &[Series]) -> Table {
    let columns: Vec<Column> = measurement.fields.iter().map(|(name, kind, _)| (*name, *kind)).collect();
    let all = TAGS.iter().chain(measurement.tags);
    let mut series = hosts.to_vec();
    for one in &mut series {
        one.tags.extend(measurement.tags.iter().map(|tag| match *tag {
            "path" => "/dev/sda1".to_owned(),
            "fstype" => ["ext3", "ext4", "btrfs"][random.random_range(0..3)].to_owned(),
            "interface" => "eth0".to_owned(),
            "server" => format!("nginx_{}", random.random_range(0..100_000)),
            "port" => random.random_range(1_024..65_536).to_string(),
            _ => format!("{:03}-{:03}", random.random_range(0..1_000), random.random_range(0..1_000)),
        }));
    }
    Table {
        name: measurement.name,
        prefix: if measurement.name == "cpu" { "" } else { prefix(measurement.name) },
        key: "hostname",
        columns,
        tags: all.map(|tag| (*tag, ColumnType::Text)).collect(),
        series,
        has_tags_table: false,
    }
}

/// Returns the prefix of a measurement's child tables, such as `mem_`. Each host has one child table per measurement.
fn prefix(measurement: &str) -> &'static str {
    match measurement {
        "diskio" => "diskio_",
        "disk" => "disk_",
        "kernel" => "kernel_",
        "mem" => "mem_",
        "net" => "net_",
        "nginx" => "nginx_",
        "postgresl" => "postgresl_",
        _ => "redis_",
    }
}

impl RowSource for Hosts {
    fn tables(&self) -> &[Table] {
        &self.tables
    }

    fn next(&mut self, ticks: usize) -> Vec<Rows> {
        let mut all = Vec::new();
        for (n, (measurement, values)) in MEASUREMENTS.iter().zip(&mut self.values).enumerate() {
            let fields = measurement.fields;
            let mut rows = Rows::new(n, fields.len());
            let mut cells = vec![Cell::Null; fields.len()];
            for tick in 0..ticks {
                for (host, values) in values.chunks_mut(fields.len()).enumerate() {
                    for ((value, (_, kind, walk)), cell) in values.iter_mut().zip(fields).zip(&mut cells) {
                        *value = step(&mut self.random, *value, *walk);
                        *cell = if *kind == ColumnType::Double {
                            Cell::Number(*value)
                        } else {
                            Cell::Integer(*value as i64)
                        };
                    }
                    rows.push(host, self.next_ms + tick as i64 * STEP_MS, &cells);
                }
            }
            all.push(rows);
        }
        self.next_ms += ticks as i64 * STEP_MS;
        all
    }
}

fn step(random: &mut StdRng, value: f64, walk: ValueModel) -> f64 {
    match walk {
        Clamped(step, least, most) => (value + step * sample_normal(random)).clamp(least, most),
        Counter(mean) => value + (mean + sample_normal(random)).max(0.0),
        Constant(_) => value,
    }
}
