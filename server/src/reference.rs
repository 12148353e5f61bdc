//! Generates `docs/reference.md`, which lists every setting, command, metric, alert and error code. A test checks
//! that the page is current, and `WRITE=1 make test` regenerates it.

use std::fmt::Write as _;

use clap::CommandFactory as _;
use model::error::sqlstate::Retry;
use model::{AlertKind, SqlState};
use sql_context::settings::SETTINGS;

use crate::{config, http, prometheus};

const PAGE_HEADER: &str = "\
# Reference

This page lists all settings, commands, metrics, alerts and error codes. It is generated from the source, so do not
edit it.
The [glossary](glossary.md) explains the terms, and [SQL statements](sql.md#database-options)
lists the options of databases.

## Settings of a server

A server reads its settings from a configuration file (`--config`), from environment variables (`MARIGRAPH_DATA_DIR`)
and from flags (`--set data_dir=…`). Flags override the environment, and the environment overrides the file.
`marigraph config` prints the effective values as a configuration file.

| setting | default | description |
|---|---|---|
";

/// The description of the session settings that are only listed by name.
const NO_EFFECT: &str = "Accepted, without effect.";

/// Escapes text for a cell of a Markdown table.
fn escape_cell(text: &str) -> String {
    text.trim().replace('|', "\\|")
}

/// Appends a row of a table for each subcommand of `command`, whose whole name is `path`.
fn list_commands(command: &clap::Command, path: &str, rows: &mut Vec<String>) {
    for subcommand in command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set()) {
        let path = format!("{path} {}", subcommand.get_name());
        let about = subcommand.get_long_about().or(subcommand.get_about()).map(ToString::to_string).unwrap_or_default();
        let about = about.split_whitespace().collect::<Vec<_>>().join(" ");
        let options = subcommand.get_arguments().filter(|argument| !argument.is_hide_set());
        let options: Vec<_> = options.filter_map(|option| Some(format!("`--{}`", option.get_long()?))).collect();
        rows.push(format!("| `{path}` | {}. | {} |", escape_cell(about.trim_end_matches('.')), options.join(" ")));
        list_commands(subcommand, &path, rows);
    }
}

fn render_page() -> String {
    let mut page = PAGE_HEADER.to_owned();
    let mut line = |text: std::fmt::Arguments<'_>| writeln!(page, "{text}").expect("writing to a string cannot fail");
    for (name, default, what) in config::setting_descriptions() {
        line(format_args!("| `{name}` | {} | {} |", escape_cell(&default), escape_cell(&what)));
    }

    line(format_args!(
        "\n## Settings of a session\n\n\
         Change these with `SET name = value`, or with `options=-cname=value` in the connection string. \
         Those that only describe\nthe server, such as `server_version`, cannot be changed. \
         \"Turn off to compare\" marks an optimization\nthat you can turn off to check its results or its speed.\n\n\
         | setting | default | description |\n|---|---|---|"
    ));
    let (ignored, effective): (Vec<_>, Vec<_>) = SETTINGS.iter().partition(|setting| setting.description == NO_EFFECT);
    for setting in effective {
        let default = if setting.default.is_empty() { String::new() } else { format!("`{}`", setting.default) };
        line(format_args!("| `{}` | {default} | {} |", setting.name, escape_cell(setting.description)));
    }
    let mut ignored: Vec<String> = ignored.iter().map(|setting| format!("`{}`", setting.name)).collect();
    ignored.sort_unstable();
    line(format_args!("\nThese settings are accepted, but have no effect: {}.", ignored.join(", ")));

    let mut commands = Vec::new();
    list_commands(&crate::cli::Cli::command(), "marigraph", &mut commands);
    line(format_args!(
        "\n## Command line\n\n\
         `marigraph COMMAND --help` describes the options. Note that `marigraph backup restore` restores a backup, \
         whereas\n`marigraph restore` repairs a cluster that has lost its quorum.\n\n\
         | command | description | options |\n|---|---|---|\n{}",
        commands.join("\n")
    ));

    line(format_args!(
        "\n## Metrics\n\n\
         Each server exports these Prometheus metrics for monitoring at `/metrics` on its `http_listen` address.\n\n\
         | metric | description |\n|---|---|"
    ));
    let mut metrics: Vec<_> = prometheus::metric_descriptions().chain(http::gauge_descriptions()).collect();
    metrics.sort_unstable();
    for (name, what) in metrics {
        line(format_args!("| `{name}` | {} |", escape_cell(what)));
    }

    line(format_args!(
        "\n## Alerts\n\n\
         [`SHOW ALERTS`](monitoring.md#alerts) lists these.\n\n\
         | alert | meaning | remedy |\n|---|---|---|"
    ));
    for kind in AlertKind::ALL {
        let (meaning, remedy) = kind.meaning_and_remedy();
        line(format_args!("| `{}` | {meaning} | {remedy} |", kind.name()));
    }

    line(format_args!(
        "\n## Error codes\n\n\
         Every error has a SQLSTATE code. The last column shows whether a client should retry the statement.\n\n\
         | SQLSTATE | meaning | retry |\n|---|---|---|"
    ));
    let mut states = SqlState::ALL.to_vec();
    states.sort_unstable_by_key(|state| state.code());
    for state in states {
        let again = match state.retry() {
            Retry::Never => "no",
            Retry::Later => "later",
            Retry::Unknown => "[**only if a repetition is harmless**](guarantees.md#when-to-retry)",
        };
        line(format_args!("| {} | {} | {again} |", state.code(), escape_cell(state.meaning())));
    }
    page
}

#[test]
fn reference_page_is_current() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference.md");
    if std::env::var_os("WRITE").is_some() {
        std::fs::write(path, render_page()).expect("the page can be written");
    }
    let written = std::fs::read_to_string(path).expect("the page is there");
    assert!(written == render_page(), "docs/reference.md is out of date: regenerate it with WRITE=1 make test");
}
