//! Runs each drill of `scripts/drill` at a small size: three dnodes, a real S3 server, psycopg and pgjdbc.

use std::process::Command;

use tests::root;

fn run_drill(name: &str) {
    run_script("scripts/drill", &[name, "--small"]);
}

fn run_script(path: &str, args: &[&str]) {
    let mut drill = Command::new(root().join("target/venv/bin/python3"));
    let output = drill.arg(root().join(path)).args(args).env("BINARY", tests::binary()).output();
    let output = output.expect("scripts/setup test has made the environment");
    assert!(
        output.status.success(),
        "{}\nBefore that:\n{}",
        String::from_utf8_lossy(&output.stderr),
        String::from_utf8_lossy(&output.stdout)
    );
}

macro_rules! drills {
    ($($name:ident),*) => {
        const DRILLS: &[&str] = &[$(stringify!($name)),*];
        $(
            #[test]
            fn $name() {
                run_drill(stringify!($name));
            }
        )*
    };
}

drills!(backup, faults, time, drop, standby, active, remote, regions, stateless, kafka, rehearsal, healing);

/// `make test-long` runs the full size, which needs an optimized server.
fn choose_size() -> &'static [&'static str] {
    if std::env::var_os("SERVER_BINARY").is_some() && tests::scaled(100) == 100 { &[] } else { &["--small"] }
}

#[test]
fn large_vnodes() {
    run_script("scripts/drill", &[&["healing"], choose_size()].concat());
}

#[test]
fn half_broken_networks() {
    run_script("scripts/partitions.py", choose_size());
}

#[test]
fn failover() {
    run_script("scripts/failover.py", &["--rounds=1", "--seconds=1"]);
}

#[test]
fn published_figures_match_the_stored_results() {
    run_script("benches/page/write_page.py", &["--check"]);
}

/// `make test-upgrade` runs the same with another release.
#[test]
fn rolling_upgrade() {
    run_script("scripts/upgrade.py", &[tests::binary().to_str().unwrap(), "--small"]);
}

#[test]
fn every_drill_has_a_test() {
    let mut drill = Command::new(root().join("target/venv/bin/python3"));
    let help = drill.arg(root().join("scripts/drill")).arg("--help").output().expect("Python runs").stdout;
    let help = String::from_utf8_lossy(&help);
    assert!(help.contains(&format!("{{{},all}}", DRILLS.join(","))), "{help}");
}
