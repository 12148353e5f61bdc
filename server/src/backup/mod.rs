//! `marigraph backup`, `standby` and `replica`. A command that changes a cluster is sent to a server as an SQL
//! statement. The other commands need only the object store, because the cluster may no longer exist.

mod ddl;
mod remote;
mod replica;
mod store;
mod verify;

use std::fmt::Write;
use std::process::ExitCode;

use archive::RetentionPolicy;
use clap::{Args, Subcommand};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use model::quote::{double_quote, quote_literal};
use model::{Error, Result, SqlState};

use crate::{EXIT_CANNOT_START, EXIT_OUTCOME_UNKNOWN, stdio};
use remote::ServerArgs;
pub(crate) use replica::ReplicaSubcommand;
use store::StoreArgs;

pub(crate) const EXIT_CODES: &str =
    "Exit codes: 0 success, 1 damage found, 2 rejected or failed, 3 outcome unknown (see SHOW TRANSACTIONS).";
const EXIT_DAMAGED: u8 = 1;

/// The subcommands of `marigraph backup`.
#[derive(Debug, Subcommand)]
pub(crate) enum BackupSubcommand {
    /// Create an online backup through a server. It is incremental: only data that the object store lacks is uploaded.
    /// Writes are not blocked.
    Create(CreateArgs),
    /// List the backups in an object store, oldest first. Needs no server.
    List(StoreArgs),
    /// List the archived DDL statements in an object store, each with the time to restore to in order to undo it. Needs
    /// no server.
    Ddl(ddl::DdlArgs),
    /// Check that an object store has all objects that its backups and WAL archives need. Needs no server.
    Verify {
        #[command(flatten)]
        store: StoreArgs,
        /// Check only this backup and the WAL archived after it.
        #[arg(long)]
        id: Option<String>,
        /// Read everything and compare checksums, not only sizes.
        #[arg(long)]
        read: bool,
    },
    /// Apply a retention policy: delete old backups, and the data and archived WAL that only they need. Needs no
    /// server.
    Delete {
        #[command(flatten)]
        store: StoreArgs,
        /// Keep this many of the newest backups of each database.
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        keep: u32,
        /// Also keep everything needed to restore to any point in time within this many days.
        #[arg(long, value_name = "DAYS", default_value_t = 0)]
        keep_days: u32,
        /// Only print what would be deleted, without changing the object store.
        #[arg(long)]
        dry_run: bool,
    },
    /// Restore a table, a database or the whole cluster through a server, optionally to a point in time.
    Restore(RestoreArgs),
    /// Lets the cold data of a cluster that is gone for good be deleted after a day. Without ROOT, lists the roots.
    Release {
        #[command(flatten)]
        store: StoreArgs,
        /// The root that protects the cold data of one database.
        #[arg(value_parser = |text: &str| u64::from_str_radix(text, 16))]
        root: Option<u64>,
    },
}

/// The arguments of `marigraph backup create`.
#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// The object store: an s3://, gs:// or az:// URL, or file:///folder inside the server's backup_dir. Defaults to
    /// backup_dir.
    url: Option<String>,
    /// The database to back up. May be repeated. Defaults to the whole cluster.
    #[arg(long, short)]
    database: Vec<String>,
    /// Make a full backup: upload everything again, which repairs damaged objects.
    #[arg(long)]
    full: bool,
    /// Include users although the server has no backup_key_file. Anyone who can read the object store can then log in
    /// as any of them.
    #[arg(long)]
    plain_users: bool,
    /// Start over in an object store that the cluster has used before, but that was emptied or whose encryption key is
    /// lost.
    #[arg(long)]
    new_store: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// The arguments of `marigraph backup restore`.
#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// The object store to restore from. Defaults to the server's backup_dir.
    url: Option<String>,
    /// The database to restore. Defaults to the whole cluster.
    #[arg(long, short)]
    database: Option<String>,
    /// Restore only this table of the database.
    #[arg(long, short, requires = "database")]
    table: Option<String>,
    /// Restore the table into this database instead of its original one.
    #[arg(long, value_name = "DATABASE", requires = "table")]
    into: Option<String>,
    /// Use the backups of this cluster, if the object store has backups of several clusters.
    #[arg(long, value_name = "ID")]
    cluster: Option<String>,
    /// Restore under this name, and leave the existing database or table in place.
    #[arg(long = "as", requires = "database")]
    name: Option<String>,
    /// The point in time to restore to, such as "2026-03-01 12:00:00+01". A time without an offset is UTC. Defaults to
    /// the latest available time.
    #[arg(long)]
    time: Option<String>,
    /// The id of the backup to restore from.
    #[arg(long)]
    id: Option<String>,
    /// The number of replicas of the restored database. Defaults to the original number.
    #[arg(long, value_name = "N")]
    replica: Option<u8>,
    /// The retention period (KEEP) of the restored database. Defaults to the original one.
    #[arg(long, value_name = "DAYS")]
    keep_days: Option<u32>,
    /// Skip data that is damaged in the object store, and report what was skipped.
    #[arg(long)]
    skip_damaged: bool,
    /// Downloads the rows that are in cold storage, instead of using them where they are.
    #[arg(long, conflicts_with = "table")]
    download_cold: bool,
    /// Make the cluster a standby that continuously replays the WAL archive. The cluster must be empty.
    #[arg(long, conflicts_with_all = ["database", "time", "id", "skip_damaged"])]
    follow: bool,
    #[command(flatten)]
    server: ServerArgs,
}

/// The subcommands of `marigraph standby`.
#[derive(Debug, Subcommand)]
pub(crate) enum StandbySubcommand {
    /// Fail over to the standby: replay the rest of the WAL archive, stop following, and accept writes. This does not
    /// stop the old primary.
    Promote {
        /// Promote with the data replayed so far, without contacting the object store.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        server: ServerArgs,
    },
}

/// The result of a command: the lines to print, and whether it found damaged or differing data.
pub(crate) struct CommandOutput {
    pub(crate) lines: Vec<String>,
    pub(crate) damaged: bool,
}

impl BackupSubcommand {
    /// Runs a `marigraph backup` subcommand, and returns its output.
    pub(crate) async fn execute(self) -> Result<CommandOutput> {
        match self {
            Self::Create(create) => create.server.execute_with_progress(&create.statement(), "backup").await,
            Self::Release { store, root } => store.release(root).await,
            Self::List(store) => store.list().await,
            Self::Ddl(ddl) => ddl.list().await,
            Self::Verify { store, id, read } => store.verify(id.as_deref(), read).await,
            Self::Delete { store, keep, keep_days, dry_run } => {
                store.delete(RetentionPolicy { newest: keep as usize, days: keep_days }, dry_run).await
            }
            Self::Restore(restore) => restore.server.execute_with_progress(&restore.statement(), "restore").await,
        }
    }
}

impl StandbySubcommand {
    /// Runs a `marigraph standby` subcommand, and returns its output.
    pub(crate) async fn execute(self) -> Result<CommandOutput> {
        let Self::Promote { force, server } = self;
        server.execute_with_progress(if force { "PROMOTE STANDBY FORCE" } else { "PROMOTE STANDBY" }, "restore").await
    }
}

fn scope_clause(databases: &[String]) -> String {
    let names: Vec<String> = databases.iter().map(|database| double_quote(database)).collect();
    if names.is_empty() { "CLUSTER".to_owned() } else { format!("DATABASE {}", names.join(", ")) }
}

impl CreateArgs {
    fn statement(&self) -> String {
        let subject = scope_clause(&self.database);
        let url = quote_literal(self.url.as_deref().unwrap_or_default());
        let users = if self.plain_users { "plain" } else { "encrypted" };
        let new_store = if self.new_store { ", NEW_STORE" } else { "" };
        format!("BACKUP {subject} TO {url} WITH (FULL = {}, USERS = '{users}'{new_store})", self.full)
    }
}

impl RestoreArgs {
    fn statement(&self) -> String {
        let (subject, new_name) = match (&self.database, &self.table) {
            (Some(database), Some(table)) => {
                let into = self.into.as_ref().unwrap_or(database);
                let new = self.name.as_ref().unwrap_or(table);
                (
                    format!("TABLE {}.{}", double_quote(database), double_quote(table)),
                    Some(format!("{}.{}", double_quote(into), double_quote(new))),
                )
            }
            _ => (scope_clause(self.database.as_slice()), self.name.as_deref().map(double_quote)),
        };
        let url = quote_literal(self.url.as_deref().unwrap_or_default());
        let clauses = [
            new_name.map(|new| format!(" AS {new}")),
            self.time.as_ref().map(|time| format!(" TO TIMESTAMP {}", quote_literal(time))),
            self.follow.then(|| " FOLLOW".to_owned()),
            Some(format!(" WITH (DAMAGED = '{}'", if self.skip_damaged { "skip" } else { "fail" })),
            self.id.as_ref().map(|id| format!(", BACKUP = {}", quote_literal(id))),
            self.cluster.as_ref().map(|cluster| format!(", CLUSTER = {}", quote_literal(cluster))),
            self.download_cold.then(|| ", COLD = 'download'".to_owned()),
            self.replica.map(|replica| format!(", REPLICA = {replica}")),
            self.keep_days.map(|days| format!(", KEEP = {days}")),
        ];
        // The user or the database may have a different default time zone.
        let zone = if self.time.is_some() { "SET TimeZone = 'UTC'; " } else { "" };
        format!("{zone}RESTORE {subject} FROM {url}{})", clauses.into_iter().flatten().collect::<String>())
    }
}

/// Creates a progress bar that is shown on stderr, if that is a terminal, until it is dropped.
pub(crate) fn progress_bar() -> ProgressBar {
    let style = ProgressStyle::with_template("{bar:30} {percent:>3} % {bytes} of {total_bytes} {wide_msg}");
    ProgressBar::no_length()
        .with_style(style.expect("the progress bar template is valid"))
        .with_finish(ProgressFinish::AndClear)
}

/// Runs a command to completion, prints its output or error, and returns the exit code.
pub(crate) fn run(command: impl Future<Output = Result<CommandOutput>>) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    match runtime.map_err(Error::internal).and_then(|runtime| runtime.block_on(command)) {
        Ok(CommandOutput { lines, damaged }) => {
            match stdio::print_output(&lines.into_iter().map(|line| line + "\n").collect::<String>()) {
                ExitCode::SUCCESS if damaged => ExitCode::from(EXIT_DAMAGED),
                code => code,
            }
        }
        Err(error) => {
            let mut text = format!("{error} ({})", error.state().code());
            for line in error.fields().detail.iter().chain(&error.fields().hint) {
                let _ = write!(text, "\n{line}");
            }
            stdio::print_error(text);
            ExitCode::from(match error.state() {
                SqlState::DataCorrupted => EXIT_DAMAGED,
                SqlState::StatementCompletionUnknown | SqlState::AdminShutdown => EXIT_OUTCOME_UNKNOWN,
                _ => EXIT_CANNOT_START,
            })
        }
    }
}
