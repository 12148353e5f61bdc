//! The backup commands that work directly on an object store, without a server.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use archive::{Archive, EncryptionKey, ListedBackup, RetentionPolicy, format_time_ms};
use clap::Args;
use cluster::world::{Clock, SystemClock};
use model::{Error, Result, SqlState, fail};
use tokio::signal::unix::{SignalKind, signal};

use super::{CommandOutput, progress_bar};

/// The object store that a command works on, and its encryption key.
#[derive(Debug, Args)]
pub(crate) struct StoreArgs {
    /// The object store: file:///folder, or an s3://, gs:// or az:// URL with credentials such as AWS_ACCESS_KEY_ID in
    /// the environment.
    url: String,
    /// The encryption key file (backup_key_file) that the backups were written with.
    #[arg(long, value_name = "FILE", env = "MARIGRAPH_BACKUP_KEY_FILE")]
    key_file: Option<PathBuf>,
}

fn format_megabytes(bytes: Option<u64>) -> String {
    bytes.map(|bytes| format!("{:.1}", bytes as f64 / 1e6)).unwrap_or_default()
}

impl StoreArgs {
    fn open_store(&self) -> Result<Archive> {
        let key = self.key_file.as_deref().map(EncryptionKey::read).transpose()?;
        Archive::open(&self.url, None, key.map(Arc::new))
    }

    /// Closes a root of cold storage and deletes the garbage that is due, or lists the roots.
    pub(super) async fn release(&self, root: Option<u64>) -> Result<CommandOutput> {
        const DELAY_MS: i64 = 86_400_000;
        let archive = self.open_store()?;
        let now_ms = SystemClock.now_ms();
        if let Some(root) = root {
            archive.close_root(root, now_ms, DELAY_MS).await?;
            archive.delete_cold_garbage(archive::DeletionTime::trusted(now_ms)).await?;
        }
        let describe = |root: &archive::RootRecord| {
            let state = if root.is_closed { "released" } else { "in use" };
            format!("{:016x}  {state:<8}  {}  {}", root.id, format_time_ms(root.time_ms), root.owner)
        };
        let roots = archive.read_roots(root).await?;
        let mut absent = archive.list_cold_runs().await?.list_roots();
        absent.retain(|id| root.is_none() && roots.iter().all(|known| known.id != *id));
        let absent = absent.iter().map(|id| format!("{id:016x}  absent    its runs were copied here, or it was lost"));
        Ok(CommandOutput { lines: roots.iter().map(describe).chain(absent).collect(), damaged: false })
    }

    /// Opens the object store and lists its backups. A store without backups is an error, because its URL is most
    /// likely wrong.
    pub(super) async fn open(&self) -> Result<(Archive, Vec<ListedBackup>)> {
        let archive = self.open_store()?;
        let found = archive.list_backups(Vec::new()).await?;
        if found.is_empty() {
            fail!(UndefinedObject, "there is no backup in {}", archive.url());
        }
        Ok((archive, found))
    }

    /// Returns the backups in the object store, formatted as a table.
    pub(super) async fn list(&self) -> Result<CommandOutput> {
        let (archive, found) = self.open().await?;
        let damaged =
            found.iter().filter_map(ListedBackup::error).any(|error| error.state() == SqlState::DataCorrupted);
        let line = |[id, time, until, size, new, what]: [String; 6]| {
            format!("{id:<25}{time:<28}{until:<26}{size:>10}{new:>10}  {what}")
        };
        let mut lines = vec![line(["id", "time", "log until", "MB", "new MB", "databases"].map(str::to_owned))];
        let statuses = archive.statuses(found, None).await;
        let clusters: BTreeSet<u64> = statuses.iter().filter_map(|status| status.cluster).collect();
        for status in statuses {
            let [time, until] = [status.time_ms, status.until_ms].map(|ms| ms.map(format_time_ms).unwrap_or_default());
            lines.push(match status.bytes {
                Some(_) => {
                    let mut databases = status.databases.join(", ");
                    if !status.dropped.is_empty() {
                        databases = format!("{databases} (dropped: {})", status.dropped.join(", "));
                    }
                    if let Some(cluster) = status.cluster.filter(|_| clusters.len() > 1) {
                        databases = format!("{databases} (cluster {cluster:016x})");
                    }
                    line([
                        status.id,
                        time,
                        until,
                        format_megabytes(status.bytes),
                        format_megabytes(status.new_bytes),
                        databases,
                    ])
                }
                None => format!("{:<25}{}", status.id, status.state),
            });
        }
        Ok(CommandOutput { lines, damaged })
    }

    /// Checks all complete backups, or the one with `id`, and returns a line for each missing or damaged object.
    /// Without `read`, only sizes are compared.
    pub(super) async fn verify(&self, id: Option<&str>, read: bool) -> Result<CommandOutput> {
        let (archive, mut found) = self.open().await?;
        found.retain(|backup| backup.manifest.is_some() && id.is_none_or(|id| backup.id == id));
        if found.is_empty() {
            fail!(UndefinedObject, "no matching complete backup found in {}", archive.url());
        }
        let faults = || found.iter().filter_map(ListedBackup::error);
        if let Some(closed) = faults().find(|error| error.state() != SqlState::DataCorrupted) {
            return Err(closed.clone());
        }
        let complete = found.iter().filter_map(ListedBackup::complete).collect::<Vec<_>>();
        let bar = progress_bar();
        let progress = |done_bytes, total_bytes| {
            bar.set_length(total_bytes);
            bar.set_position(done_bytes);
        };
        let mut lines = archive.verify(&complete, read, progress).await?;
        lines.extend(faults().map(ToString::to_string));
        let wrong = lines.len();
        let how = if read { "read" } else { "checked" };
        lines.push(format!("backups {how}: {}; objects missing or damaged: {wrong}", found.len()));
        Ok(CommandOutput { lines, damaged: wrong > 0 })
    }

    /// Deletes the backups that `retention` does not keep. With `dry_run`, only lists them.
    pub(super) async fn delete(&self, retention: RetentionPolicy, dry_run: bool) -> Result<CommandOutput> {
        let archive = self.open().await?.0;
        let now_ms = SystemClock.now_ms();
        let ((ids, bytes), deleted, freed) = if dry_run {
            (archive.preview_delete(retention, now_ms).await?, "would delete", "would be freed")
        } else {
            (archive.delete_until(retention, now_ms, stop_signal()?).await?, "deleted", "were freed")
        };
        let lines = ids.iter().map(|id| format!("{deleted} {id}"));
        Ok(CommandOutput {
            lines: lines.chain([format!("{} MB {freed}", format_megabytes(Some(bytes)))]).collect(),
            damaged: false,
        })
    }
}

/// Catches SIGINT and SIGTERM, and returns a future that completes at the first of them.
fn stop_signal() -> Result<impl Future<Output = ()>> {
    let catch = |kind| signal(kind).map_err(Error::internal);
    let mut interrupt = catch(SignalKind::interrupt())?;
    let mut terminate = catch(SignalKind::terminate())?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    })
}
