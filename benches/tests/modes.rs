//! Runs every mode of `bench` on very little data, and checks that it finishes, that the engines agree and that the
//! report is written.
//!
//! The figures are meaningless at this size, so only their presence is checked.

use std::path::Path;
use std::process::Command;

// This dependency exists only to enable features: see `Cargo.toml`.
use marigraph as _;

/// Runs `bench` with these arguments and returns its report.
fn bench(words: &str) -> String {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let report = folder.path().join("report.md");
    let output = Command::new(env!("CARGO_BIN_EXE_bench"))
        .args(words.split_whitespace())
        .arg("--report")
        .arg(&report)
        .output()
        .expect("the binary can be run");
    let said = format!("{}\n{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "bench {words}: {}\n{said}", output.status);
    read_report(&report)
}

fn read_report(report: &Path) -> String {
    std::fs::read_to_string(report).expect("the report is written")
}

#[test]
fn suite_loads_every_form_and_matches_postgres() {
    let report = bench("suite --hosts 8 --instances 2 --clients 2");
    for expected in
        ["COPY binary", "prepared INSERT, batched", "groupby-orderby-limit", "All engines gave the same answers"]
    {
        assert!(report.contains(expected), "{expected} in\n{report}");
    }
}

#[test]
fn iot_suite_matches_postgres() {
    let report = bench("suite --shape iot --hosts 12 --hours 5 --instances 2 --form binary");
    for expected in ["breakdown-frequency", "All engines gave the same answers"] {
        assert!(report.contains(expected), "{expected} in\n{report}");
    }
}

#[test]
fn results_stay_correct_after_shuffled_load_with_updates_and_deletes() {
    let report = bench("answers --hosts 6 --hours 1 --instances 1");
    assert!(report.contains("killed and restarted"), "{report}");
}

/// Runs `bench` with each set of arguments, and checks that the report contains the paired text.
fn assert_modes_finish(modes: &[(&str, &str)]) {
    for (words, expected) in modes {
        let report = bench(words);
        assert!(report.contains(expected), "{words}: {expected} in\n{report}");
    }
}

#[test]
fn load_modes_finish() {
    assert_modes_finish(&[
        ("ingest --hosts 4 --clients 1,3 --form prepared,csv --no-peer", "3000 ms vs. level 1"),
        ("archive --hosts 4 --form binary", "encrypted"),
        ("disorder --hosts 4 --form binary", "30 %"),
        ("cardinality --series 4,40 --rows 400 --form csv", "tables created/s"),
        ("recovery --hosts 4 --form binary", "s per GiB"),
        ("live --hosts 200 --rows 50000 --instances 1", "refresh"),
        ("history --hosts 3 --steps 1,40 --instances 1", "silent device"),
        ("latest --hosts 3 --steps 2 --instances 1", "NOT EXISTS"),
        ("year --hosts 9 --days 12 --instances 1", "No row was lost"),
        ("size --hosts 4 --shape devops --no-peer --form csv", "Before compaction"),
        ("size --hosts 4 --shape meters --no-peer --form insert", "after COMPACT"),
    ]);
}

#[test]
fn query_modes_finish() {
    assert_modes_finish(&[
        ("scan --hosts 4 --hours 1 --seconds 1 --form binary", "series-hour, rows"),
        ("points --hosts 4 --seconds 1 --clients 1,3 --form binary", "with a cached plan"),
        ("latency --hosts 40 --form insert,binary --batch 100", "in a loop"),
        ("idle --vgroups 3 --seconds 1", "kill -9 to write"),
        ("split --series 100 --seconds 1", "longest write"),
        ("dnodes --hosts 30 --rows 3000 --instances 1", "on 6 dnodes"),
        ("walks --hosts 4 --hours 1 --form binary", "WINDOW JOIN"),
        ("plain --rows 5000 --instances 2", "plain / series"),
        ("composite --rows 5000 --instances 1", "simple / composite"),
        (
            "small --hosts 10 --rows 300 --executions 2 --only prepared --only ORM --only pages --only replicas,",
            "three replicas",
        ),
        ("lines --hosts 4 --hours 1", "Marigraph has 1440 rows in the first table, of 1440"),
        ("tpch --scale 0.01 --instances 1", "All engines gave the same answers"),
        ("dashboards --rows 5000 --instances 1", "All engines gave the same answers"),
        ("dashboards --rows 5000 --instances 1 --zone Europe/Berlin", "All engines gave the same answers"),
        ("hypertables --rows 2000 --hosts 4 --hours 1 --instances 1", "All engines gave the same answers"),
        ("functions --rows 10", "a_numeric::float8"),
        ("streams --hosts 10 --days 2 --form binary --instances 1", "one late row"),
        ("selective --rows 50000 --instances 1", "All engines gave the same answers"),
        ("keys --rows 2000 --instances 1", "large / small"),
        ("memory --hosts 30 --hours 1 --form binary", "join with itself"),
    ]);
}

#[test]
fn another_build_can_replace_postgres_as_peer() {
    let server = tests::binary();
    for (mode, expected) in
        [("suite --hosts 8 --instances 2", "1.05 times"), ("points --hosts 4 --seconds 1 --clients 1", "ratio of CPU")]
    {
        let report = bench(&format!("{mode} --form binary --against {}", server.display()));
        assert!(report.contains("the other build") && report.contains(expected), "{mode}: {expected} in\n{report}");
    }
}

/// Returns the command lines of the processes that contain `text`.
fn find_processes(text: &str) -> Vec<String> {
    let all = std::fs::read_dir("/proc").expect("Linux has /proc").flatten();
    let lines = all.filter_map(|entry| std::fs::read_to_string(entry.path().join("cmdline")).ok());
    lines.filter(|line| line.contains(text)).map(|line| line.replace('\0', " ")).collect()
}

#[tokio::test]
async fn run_interrupted_by_signal_cleans_up() {
    use std::os::unix::fs::PermissionsExt;
    use std::time::Duration;
    for signal in ["INT", "TERM"] {
        let folder = tempfile::tempdir().expect("a temporary folder can be made");
        let place = folder.path().to_str().expect("it is text").to_owned();
        // PostgreSQL runs as another user.
        std::fs::set_permissions(&place, std::fs::Permissions::from_mode(0o777)).expect("it is ours");
        let mut bench = Command::new(env!("CARGO_BIN_EXE_bench"))
            .args("suite --hosts 2000 --hours 24 --form insert".split_whitespace())
            .env("TMPDIR", &place)
            .stdout(std::process::Stdio::null())
            .stderr(std::process::Stdio::null())
            .spawn()
            .expect("the binary can be run");
        tests::wait_until("PostgreSQL starts", async || {
            find_processes(&place).iter().any(|line| line.contains("postgres"))
        })
        .await;
        // Any moment must do for the signal. This one is likely to fall into the load.
        tokio::time::sleep(Duration::from_secs(1)).await;
        let done = Command::new("kill").args([&format!("-{signal}"), &bench.id().to_string()]).status();
        assert!(done.expect("kill can be run").success());
        let status = bench.wait().expect("a child can be waited for");
        assert_eq!(status.code(), Some(130), "{signal}: {status}");
        let left: Vec<_> = std::fs::read_dir(&place).expect("it is ours").flatten().map(|entry| entry.path()).collect();
        assert!(left.is_empty(), "{signal}: {left:?}");
        assert_eq!(find_processes(&place), Vec::<String>::new(), "{signal}");
    }
}
