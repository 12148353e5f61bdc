//! `marigraph backup`, `standby` and `replica`. What changes a cluster becomes a statement for a server (`remote.rs`); the rest needs
//! the store alone (`store.rs`), since the cluster may be gone.

mod ddl;
mod remote;
mod replica;
mod store;
mod verify;

use std::fmt::Write;
use std::process::ExitCode;

use archive::Kept;
use clap::{Args, Subcommand};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use model::{Error, Result, SqlState};

use crate::{CANNOT_START, say};
use remote::Server;
pub(crate) use replica::Replica;
use store::Store;

pub(crate) const EXIT_CODES: &str = "Exit codes: 0 done, 1 something is damaged, 2 refused or failed, 3 the outcome is not known (see SHOW TRANSACTIONS).";
const DAMAGED: u8 = 1;
const UNKNOWN: u8 = 3;

#[derive(Debug, Subcommand)]
pub(crate) enum Backup {
    /// Have a server make a backup. Only what the store lacks is uploaded; writers go on.
    Create(Create),
    /// List the backups of a store, the oldest first. Needs no server.
    List(Store),
    /// List the archived DDL of a store, each statement with the time to restore to. Needs no server.
    Ddl(ddl::Ddl),
    /// Check that all is there that backups and archived logs need. Needs no server.
    Verify {
        #[command(flatten)]
        store: Store,
        /// Only this backup, and the log behind it.
        #[arg(long)]
        id: Option<String>,
        /// Read everything and compare checksums, not only sizes.
        #[arg(long)]
        read: bool,
    },
    /// Delete old backups, and the pieces and log that only they need. Needs no server.
    Delete {
        #[command(flatten)]
        store: Store,
        /// So many of the newest stay, of each database.
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        keep: u32,
        /// And all that it takes to restore any time of so many days.
        #[arg(long, value_name = "DAYS", default_value_t = 0)]
        keep_days: u32,
        /// Only say what would be deleted. Nothing is written to the store.
        #[arg(long)]
        dry_run: bool,
    },
    /// Have a server bring back a table, a database, or all of them.
    Restore(Restore),
}

#[derive(Debug, Args)]
pub(crate) struct Create {
    /// The store: s3://bucket/prefix, or file:///folder below the server's backup_dir. Left out: that folder.
    url: Option<String>,
    /// This database; may be repeated. Left out: the cluster.
    #[arg(long, short)]
    database: Vec<String>,
    /// Upload everything anew, which mends damaged pieces.
    #[arg(long)]
    full: bool,
    /// Take users along though the server has no backup_key_file. Who reads the store can then log in as any of them.
    #[arg(long)]
    plain_users: bool,
    /// Start over in a store that the cluster has written to before, and that was emptied or whose key is lost.
    #[arg(long)]
    new_store: bool,
    #[command(flatten)]
    server: Server,
}

#[derive(Debug, Args)]
pub(crate) struct Restore {
    /// The store. Left out: the server's backup_dir.
    url: Option<String>,
    /// This database. Left out: the cluster.
    #[arg(long, short)]
    database: Option<String>,
    /// Only this table of the database.
    #[arg(long, short, requires = "database")]
    table: Option<String>,
    /// Put the table into this database, and not into its own.
    #[arg(long, value_name = "DATABASE", requires = "table")]
    into: Option<String>,
    /// From the backups of this cluster, if the store has those of several.
    #[arg(long, value_name = "ID")]
    cluster: Option<String>,
    /// Under this name, beside the database or table that exists.
    #[arg(long = "as", requires = "database")]
    name: Option<String>,
    /// As it was then, such as "2026-03-01 12:00:00+01"; UTC without an offset. Left out: the last that the store has.
    #[arg(long)]
    time: Option<String>,
    /// From this backup.
    #[arg(long)]
    id: Option<String>,
    /// With so many replicas, and not as many as there were.
    #[arg(long, value_name = "N")]
    replica: Option<u8>,
    /// With this KEEP.
    #[arg(long, value_name = "DAYS")]
    keep_days: Option<u32>,
    /// Leave out what is damaged in the store, and say what that is.
    #[arg(long)]
    skip_damaged: bool,
    /// Make the cluster, which must be empty, a standby that goes on with each new cut.
    #[arg(long, conflicts_with_all = ["database", "time", "id", "skip_damaged"])]
    follow: bool,
    #[command(flatten)]
    server: Server,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Standby {
    /// Take the last that the store has, stop following, and take writes. This does not stop the old cluster.
    Promote {
        /// Go on with what the standby has, without asking the store.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        server: Server,
    },
}

/// What a command prints, and whether it has found damage.
pub(crate) struct Answer {
    lines: Vec<String>,
    damaged: bool,
}

impl Backup {
    pub(crate) async fn answer(self) -> Result<Answer> {
        match self {
            Self::Create(create) => create.server.run(&create.statement(), "backup").await,
            Self::List(store) => store.list().await,
            Self::Ddl(ddl) => ddl.list().await,
            Self::Verify { store, id, read } => store.verify(id.as_deref(), read).await,
            Self::Delete { store, keep, keep_days, dry_run } => {
                store.delete(Kept { newest: keep as usize, days: keep_days }, dry_run).await
            }
            Self::Restore(restore) => restore.server.run(&restore.statement(), "restore").await,
        }
    }
}

impl Standby {
    pub(crate) async fn answer(self) -> Result<Answer> {
        let Self::Promote { force, server } = self;
        server.run(if force { "PROMOTE STANDBY FORCE" } else { "PROMOTE STANDBY" }, "restore").await
    }
}

fn name(text: &str) -> String {
    format!("\"{}\"", text.replace('"', "\"\""))
}

fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

fn subject(databases: &[String]) -> String {
    let names: Vec<String> = databases.iter().map(|database| name(database)).collect();
    if names.is_empty() { "CLUSTER".to_owned() } else { format!("DATABASE {}", names.join(", ")) }
}

impl Create {
    fn statement(&self) -> String {
        let (subject, url) = (subject(&self.database), literal(self.url.as_deref().unwrap_or_default()));
        let users = if self.plain_users { "plain" } else { "encrypted" };
        let new_store = if self.new_store { ", NEW_STORE" } else { "" };
        format!("BACKUP {subject} TO {url} WITH (FULL = {}, USERS = '{users}'{new_store})", self.full)
    }
}

impl Restore {
    fn statement(&self) -> String {
        let (subject, new_name) = match (&self.database, &self.table) {
            (Some(database), Some(table)) => {
                let (into, new) = (self.into.as_ref().unwrap_or(database), self.name.as_ref().unwrap_or(table));
                (format!("TABLE {}.{}", name(database), name(table)), Some(format!("{}.{}", name(into), name(new))))
            }
            _ => (subject(self.database.as_slice()), self.name.as_deref().map(name)),
        };
        let url = literal(self.url.as_deref().unwrap_or_default());
        let clauses = [
            new_name.map(|new| format!(" AS {new}")),
            self.time.as_ref().map(|time| format!(" TO TIMESTAMP {}", literal(time))),
            self.follow.then(|| " FOLLOW".to_owned()),
            Some(format!(" WITH (DAMAGED = '{}'", if self.skip_damaged { "skip" } else { "fail" })),
            self.id.as_ref().map(|id| format!(", BACKUP = {}", literal(id))),
            self.cluster.as_ref().map(|cluster| format!(", CLUSTER = {}", literal(cluster))),
            self.replica.map(|replica| format!(", REPLICA = {replica}")),
            self.keep_days.map(|days| format!(", KEEP = {days}")),
        ];
        // The user or the database may have a time zone of their own.
        let zone = if self.time.is_some() { "SET TimeZone = 'UTC'; " } else { "" };
        format!("{zone}RESTORE {subject} FROM {url}{})", clauses.into_iter().flatten().collect::<String>())
    }
}

/// On a terminal's stderr, until it is dropped.
fn progress_bar() -> ProgressBar {
    let style = ProgressStyle::with_template("{bar:30} {percent:>3} % {bytes} of {total_bytes} {wide_msg}");
    ProgressBar::no_length().with_style(style.expect("the template is right")).with_finish(ProgressFinish::AndClear)
}

/// Runs a command to its end, and says what came of it.
pub(crate) fn run(command: impl Future<Output = Result<Answer>>) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    match runtime.map_err(Error::internal).and_then(|runtime| runtime.block_on(command)) {
        Ok(Answer { lines, damaged }) => {
            match say::output(&lines.into_iter().map(|line| line + "\n").collect::<String>()) {
                ExitCode::SUCCESS if damaged => ExitCode::from(DAMAGED),
                code => code,
            }
        }
        Err(error) => {
            let mut text = format!("{error} ({})", error.state().code());
            for line in error.fields().detail.iter().chain(&error.fields().hint) {
                let _ = write!(text, "\n{line}");
            }
            say::trouble(text);
            ExitCode::from(match error.state() {
                SqlState::DataCorrupted => DAMAGED,
                SqlState::StatementCompletionUnknown | SqlState::AdminShutdown => UNKNOWN,
                _ => CANNOT_START,
            })
        }
    }
}
