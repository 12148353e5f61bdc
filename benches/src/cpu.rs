//! Measures a server's CPU time and disk usage. CPU time includes child processes, which PostgreSQL uses.

/// Clock ticks in a second, as Linux counts CPU time for user space.
const TICKS_PER_SECOND: f64 = 100.0;

/// Returns the number of cores, which is also the number of threads that each engine gets.
pub(crate) fn count_cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Returns the CPU seconds, in user and kernel mode, used by a process and its running or reaped children.
pub(crate) fn seconds(pid: u32) -> f64 {
    // A child that ends during a reading can be missed, or counted twice.
    let mut readings = [pid; 3].map(read_seconds);
    readings.sort_by(f64::total_cmp);
    readings[1]
}

/// Returns the CPU milliseconds of one call of `work`, which is repeated for `runs` tenths of a second.
pub(crate) async fn measure_ms(pid: u32, runs: usize, mut work: impl AsyncFnMut()) -> f64 {
    work().await;
    let before = seconds(pid);
    let started = std::time::Instant::now();
    let mut count = 0.0;
    while started.elapsed().as_millis() < 100 * runs as u128 {
        work().await;
        count += 1.0;
    }
    (seconds(pid) - before) * 1e3 / count
}

fn read_seconds(pid: u32) -> f64 {
    let processes = std::fs::read_dir("/proc").expect("Linux has /proc").flatten();
    let own_and_children = processes.filter_map(|entry| {
        let process_id: u32 = entry.file_name().to_str()?.parse().ok()?;
        let stat = std::fs::read_to_string(entry.path().join("stat")).ok()?;
        // The name, in parentheses, may hold spaces.
        let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
        let parent: u32 = fields.get(1)?.parse().ok()?;
        let ticks = |i: usize| fields.get(i).and_then(|field| field.parse::<f64>().ok()).unwrap_or(0.0);
        // The children that have ended are counted only in ticks.
        (process_id == pid || parent == pid)
            .then(|| Some(read_cpu_clock(process_id)? + (ticks(13) + ticks(14)) / TICKS_PER_SECOND))?
    });
    own_and_children.sum()
}

/// Returns the CPU seconds of all threads of a process, to the nanosecond, or `None` if it has ended.
#[expect(unsafe_code, reason = "the standard library has no CPU clocks")]
fn read_cpu_clock(pid: u32) -> Option<f64> {
    let pid = pid.try_into().ok()?;
    let mut clock = 0;
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: Each call only writes to the local variable that it is given.
    let is_read =
        unsafe { libc::clock_getcpuclockid(pid, &mut clock) == 0 && libc::clock_gettime(clock, &mut time) == 0 };
    is_read.then_some(time.tv_sec as f64 + time.tv_nsec as f64 / 1e9)
}

/// Returns the total size of all files in a directory, recursively.
pub(crate) fn folder_bytes(folder: &std::path::Path) -> u64 {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    entries
        .map(|entry| match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => folder_bytes(&entry.path()),
            Ok(metadata) => metadata.len(),
            Err(_) => 0,
        })
        .sum()
}
