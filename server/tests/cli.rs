//! Tests the version, help, configuration, completions and manual pages that the command line prints.

use std::process::Command;

fn run_cli(arguments: &[&str]) -> (bool, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_marigraph")).args(arguments).output().expect("the binary can be run");
    let text = String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    (output.status.success(), text)
}

#[test]
fn version_help_and_configuration_are_printed() {
    let (fine, version) = run_cli(&["--version"]);
    assert!(fine && version.contains(env!("CARGO_PKG_VERSION")), "{version}");
    let (fine, help) = run_cli(&["serve", "--help"]);
    assert!(fine && ["--data-dir", "--pg-listen", "--set"].iter().all(|flag| help.contains(flag)), "{help}");
    let (fine, config) = run_cli(&["config", "--set", "flush_rows=1234"]);
    assert!(fine && config.contains("1234") && config.contains('#'), "{config}");
}

#[test]
fn packages_get_completions_and_manual_pages() {
    for (shell, expected) in [("bash", "complete -F"), ("zsh", "#compdef marigraph"), ("fish", "complete -c marigraph")]
    {
        let (fine, script) = run_cli(&["completions", shell]);
        assert!(fine && script.contains(expected) && script.contains("pg-listen"), "{shell}: {script}");
    }
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let (fine, text) = run_cli(&["man", "--out", folder.path().to_str().expect("it is text")]);
    assert!(fine, "{text}");
    for page in ["marigraph.1", "marigraph-serve.1", "marigraph-cert-dnode.1"] {
        let page = std::fs::read_to_string(folder.path().join(page)).expect("the page is written");
        assert!(page.contains(".SH SYNOPSIS"), "{page}");
    }
    let (fine, text) = run_cli(&["man", "--out", "/dev/null/pages"]);
    assert!(!fine && text.contains("/dev/null/pages"), "{text}");
}
