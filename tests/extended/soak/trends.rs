//! Samples the resources of the dnodes and the latencies of their clients.

use std::path::Path;
use std::time::{Duration, Instant};

use tests::fixtures::http::metric;
use tests::fixtures::site::Site;
use tests::{MemorySampler, Server};

use super::workload::{CLIENTS, Workload};

const PERIODS: usize = 15;
const MIB: f64 = 1_048_576.0;
/// The resources of a dnode that must level off. They rise and fall with flushes, so each period's minimum counts.
const LEVELS: [&str; 3] = ["other MiB", "files", "threads"];
/// The parts of the live memory that fill up to their limits. The rest is the "other" memory.
const CACHES: [&str; 3] = ["block_cache", "headers", "log"];
/// The most that one of them may grow from the second third of a run to the last.
const GROWTH_MAX: f64 = 1.15;

/// The figures of each period, for the dnode that uses the most.
#[derive(Default)]
pub(super) struct Trends {
    levels: Vec<[f64; 3]>,
    peak_mib: f64,
}

fn find_max<T>(items: &[T], measure: impl Fn(&T) -> f64) -> f64 {
    items.iter().map(measure).fold(0.0, f64::max)
}

/// Returns the disk space of a folder whose files come and go.
fn measure_disk_mib(path: &Path) -> f64 {
    use std::os::unix::fs::MetadataExt;
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| measure_disk_mib(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0.0, |file| file.blocks() as f64 * 512.0 / MIB),
    }
}

fn measure_caches_mib(server: &Server) -> f64 {
    CACHES.iter().map(|part| metric(server, &format!("marigraph_memory_bytes{{part=\"{part}\"}}")) / MIB).sum()
}

async fn measure_levels(servers: &[Server], end: Instant) -> [f64; 3] {
    let mut least = [f64::MAX; 3];
    loop {
        let now = [
            find_max(servers, |server| metric(server, "marigraph_allocated_bytes") / MIB - measure_caches_mib(server)),
            find_max(servers, |server| server.count_proc_entries("fd") as f64),
            find_max(servers, |server| server.count_proc_entries("task") as f64),
        ];
        least = std::array::from_fn(|at| least[at].min(now[at]));
        tokio::time::sleep_until(end.min(Instant::now() + Duration::from_secs(2)).into()).await;
        if Instant::now() >= end {
            return least;
        }
    }
}

impl Trends {
    /// Prints a line for each period of the run.
    pub(super) async fn record(servers: &[Server], site: &Site, workload: &Workload<'_>, duration: Duration) -> Self {
        let samplers: Vec<_> = servers.iter().map(|server| MemorySampler::start(server.pid())).collect();
        let headings = ["minute", "peak MiB", "cache MiB"].into_iter().chain(LEVELS).chain(["disk MiB", "store MiB"]);
        println!(
            "Resources are those of the largest dnode. Clients have the median and 99th percentile of a step, in ms."
        );
        println!("{}", String::from_iter(headings.chain(CLIENTS).map(|heading| format!("{heading:>11}"))));
        let start = Instant::now();
        let mut trends = Self::default();
        for period in 1..=PERIODS {
            let levels = measure_levels(servers, start + duration.mul_f64(period as f64 / PERIODS as f64)).await;
            let peak_mib = find_max(&samplers, |sampler| sampler.take_peak() as f64 / MIB);
            let disks =
                [find_max(servers, |server| measure_disk_mib(&server.data)), measure_disk_mib(&site.path("store"))];
            let figures = [start.elapsed().as_secs_f64() / 60.0, peak_mib, find_max(servers, measure_caches_mib)]
                .into_iter()
                .chain(levels)
                .chain(disks);
            let latencies =
                CLIENTS.map(|client| format!("{:>11}", format_percentiles(workload.take_latencies(client))));
            println!("{}{}", String::from_iter(figures.map(|figure| format!("{figure:11.1}"))), latencies.concat());
            trends.levels.push(levels);
            trends.peak_mib = trends.peak_mib.max(peak_mib);
        }
        trends
    }

    pub(super) fn check_memory_bound(&self, budget_mib: u64) {
        assert!(self.peak_mib <= budget_mib as f64 * 1.2, "a dnode has used {} MiB", self.peak_mib);
    }

    pub(super) fn check_growth(&self) {
        for (at, name) in LEVELS.into_iter().enumerate() {
            let thirds = self.levels.chunks(PERIODS / 3);
            let sums: Vec<f64> = thirds.map(|third| third.iter().map(|levels| levels[at]).sum()).collect();
            let growth = sums[2] / sums[1];
            println!("{name}: the last third has {growth:.2} times as much as the second");
            assert!(growth <= GROWTH_MAX, "{name}: still growing");
        }
    }
}

fn format_percentiles(mut times: Vec<Duration>) -> String {
    times.sort();
    let format = |percent: usize| {
        times.get(times.len() * percent / 100).map_or("-".to_owned(), |time| time.as_millis().to_string())
    };
    [50, 99].map(format).join("/")
}
