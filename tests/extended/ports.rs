//! Tests that the Python scripts and the Rust tests never get the same port.

use std::collections::BTreeSet;
use std::process::Command;

use tests::{free_port, root};

#[test]
fn scripts_and_tests_get_different_ports() {
    let mut ports: BTreeSet<u16> = (0..2000).map(|_| free_port()).collect();
    let script = "from three_dnodes import PORTS\nfor _ in range(1000): print(next(PORTS))";
    let mut python = Command::new(root().join("target/venv/bin/python3"));
    let output = python.args(["-B", "-c", script]).current_dir(root().join("scripts")).output();
    let printed = String::from_utf8(output.expect("scripts/setup test has made the environment").stdout);
    ports.extend(printed.expect("text").lines().map(|port| port.parse::<u16>().expect("a port")));
    assert_eq!(ports.len(), 3000);
}
