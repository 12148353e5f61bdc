//! Tests that careful operators lose nothing: by test copies, rehearsals, wrong clocks, lost objects or new addresses.

mod addresses;
mod clocks;
mod cold;
mod copies;
mod missed_rows;
mod restored;
mod successors;

use std::path::Path;
use std::process::Command;

use tests::fixtures::site::Site;
use tests::fixtures::statements::{notices, query_lines, run, run_each, wait_for_row};
use tests::{Options, Server, column, sqlstate, wait_for, wait_until};
use tokio_postgres::Client;

const VALUES: &str = "SELECT string_agg(v::text, ' ' ORDER BY v) FROM d.t";
const ARCHIVE: &str = "ALTER CLUSTER WAL_ARCHIVE '$/store' ARCHIVE_INTERVAL 1";
const REMOTE: &str = "ALTER DATABASE d WAL_REMOTE '$/store'";
const BACKUP: &str = "BACKUP CLUSTER TO '$/store'";
const CLAIM: &str = "ALTER CLUSTER CLAIM STORE";

/// A server with a session. In its statements and settings, `$` is the URL of the site's folder.
struct Host {
    server: Server,
    client: Client,
    url: String,
}

fn locate(site: &Site) -> String {
    format!("file://{}", site.path("").display()).trim_end_matches('/').to_owned()
}

/// All hosts have one endpoint, because a new address alone would stop a copy, and hide the rules under test.
fn configure(site: &Site, settings: &[&str]) -> Options {
    let options = Options::default().set(&site.share_endpoint());
    let options = options.set(&format!("backup_dir={}", site.path("").display()));
    settings.iter().fold(options, |options, setting| options.set(&setting.replace('$', &locate(site))))
}

fn copy_folder(site: &Site, from: &str, to: &str) {
    assert!(Command::new("cp").arg("-aT").args([site.path(from), site.path(to)]).status().unwrap().success());
}

fn list_files(folder: &Path) -> Vec<String> {
    let found = Command::new("find").arg(folder).args(["-type", "f"]).output().unwrap().stdout;
    let mut files: Vec<String> = String::from_utf8(found).unwrap().lines().map(str::to_owned).collect();
    files.sort();
    files
}

impl Host {
    async fn start(site: &Site, name: &str, settings: &[&str]) -> Self {
        Self::start_with(site, name, &configure(site, settings)).await
    }

    async fn start_with(site: &Site, name: &str, options: &Options) -> Self {
        let server = Server::start(&site.path(name), options).await;
        Self { client: server.connect("postgres").await, server, url: locate(site) }
    }

    /// Creates `d.t` with the value 1, and runs `protection`.
    async fn fill(self, protection: &str) -> Self {
        self.run(
            "CREATE DATABASE d VGROUPS 1; CREATE STABLE d.m (ts TIMESTAMP, v INT) TAGS (k INT); \
             CREATE TABLE d.t USING d.m TAGS (1)",
        )
        .await;
        self.insert(1).await;
        self.run(protection).await;
        if protection == ARCHIVE {
            wait_for_row(&self.client, "SHOW WAL ARCHIVE", "|archiving|").await;
        }
        self
    }

    async fn production(site: &Site, protection: &str) -> Self {
        Self::start(site, "production", &[]).await.fill(protection).await
    }

    async fn standby(site: &Site, name: &str, settings: &[&str]) -> Self {
        let standby = Self::start(site, name, settings).await;
        standby.run(&format!("RESTORE CLUSTER FROM '$/store' FOLLOW; {ARCHIVE}")).await;
        standby
    }

    async fn run(&self, statements: &str) {
        run_each(&self.client, &statements.replace('$', &self.url)).await;
    }

    async fn fail(&self, statement: &str) -> String {
        sqlstate(&self.client, &statement.replace('$', &self.url)).await
    }

    fn read_notices(&self, statement: &str) -> String {
        notices(&self.server, &statement.replace('$', &self.url))
    }

    async fn insert(&self, value: i32) {
        self.run(&format!("INSERT INTO d.t VALUES (now - {value}h, {value})")).await;
    }

    async fn await_values(&self, values: &str) {
        wait_for(&self.client, VALUES, values).await;
    }

    async fn await_alert(&self, text: &str) {
        wait_for_row(&self.client, "SHOW ALERTS", text).await;
    }

    async fn await_transactions(&self) {
        wait_for(&self.client, "SELECT count(*) FROM information_schema.ins_transactions", 0).await;
    }

    async fn stop(mut self) {
        assert!(self.server.stop().await.success());
    }
}

/// Asserts the values that a new cluster restores by default.
async fn assert_restored(site: &Site, store: &str, values: &str) {
    let new = Host::start(site, "restored", &[]).await;
    new.run(&format!("RESTORE CLUSTER FROM '$/{store}'")).await;
    assert_eq!(column(&new.client, VALUES).await, [values]);
}
