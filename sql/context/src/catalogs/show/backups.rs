//! SHOW BACKUPS and SHOW WAL ARCHIVE, which report the points in time that can be restored.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use datafusion::arrow::array::{
    ArrayRef, Float64Array, Int64Array, RecordBatch, StringArray, TimestampMillisecondArray,
};
use model::plane::{Command, Reply};
use model::recovery::backup::{BackupCommand, BackupStatus};
use model::recovery::{ArchiveHealth, ArchiveState, Standby};
use model::{DataPlane, DataType, Error, Precision, Result};
use tokio::time::{Instant, timeout_at};

/// The timeout for the object store requests of SHOW WAL ARCHIVE. It is short, because operators need the statement
/// most when an object store hangs.
const OBJECT_STORE_TIMEOUT: Duration = Duration::from_secs(2);

const BASE_BACKUPS_MISSING: &str = "the base backups are missing from the object store; a new one will be made";

async fn list_backups(plane: &dyn DataPlane, url: &str) -> Result<Vec<BackupStatus>> {
    match plane.admin(Command::Recovery(BackupCommand::List(url.to_owned()))).await? {
        Reply::Backups(backups) => Ok(backups),
        other => Err(Error::internal(format!("unexpected reply to a request to list backups: {other:?}"))),
    }
}

/// Returns the result of SHOW BACKUPS: one row for each backup in the object store at `url`.
pub async fn show_backups(plane: &dyn DataPlane, url: &str) -> Result<RecordBatch> {
    let backups = list_backups(plane, url).await?;
    build_batch([
        ("id", text_column(&backups, |backup| backup.id.clone())),
        ("databases", text_column(&backups, |backup| backup.databases.join(", "))),
        ("time", timestamp_column(&backups, |backup| backup.time_ms)),
        ("log_until", timestamp_column(&backups, |backup| backup.until_ms)),
        ("bytes", bigint_column(&backups, |backup| backup.bytes)),
        ("new_bytes", bigint_column(&backups, |backup| backup.new_bytes)),
        ("state", text_column(&backups, |backup| backup.state.clone())),
        ("dropped", text_column(&backups, |backup| backup.dropped.join(", "))),
        ("cluster", text_column(&backups, |backup| backup.cluster.map(|id| format!("{id:016x}")).unwrap_or_default())),
    ])
}

/// One row of SHOW WAL ARCHIVE: a time range of one database's archive, with a state that tells whether it can be
/// restored.
#[derive(Clone, Copy, Default)]
struct ArchiveRow<'a> {
    database: &'a str,
    url: &'a str,
    state: &'a str,
    since_ms: Option<i64>,
    until_ms: Option<i64>,
    lag_ms: Option<i64>,
    reason: &'a str,
}

/// Returns the result of SHOW WAL ARCHIVE. For each archived database, it has one row per gap, a period that cannot be
/// restored. Another row shows the restorable period since the last gap. On a standby, the result has one row for each
/// database that the standby follows.
pub async fn show_wal_archive(plane: &dyn DataPlane, now_ms: i64) -> Result<RecordBatch> {
    let catalog = plane.catalog();
    let mut stores = BTreeMap::new();
    let mut rows = Vec::new();
    let deadline = Instant::now() + OBJECT_STORE_TIMEOUT;
    for (name, database) in &catalog.databases {
        let Some(archive) = catalog.recovery.archives.get(&database.id) else { continue };

        // Only the object store knows which base backups were deleted. If it is unreachable, only the newest is certain
        // to exist.
        if !stores.contains_key(&archive.url) && !matches!(archive.health, ArchiveHealth::Failing(_)) {
            let listed = timeout_at(deadline, list_backups(plane, &archive.url)).await;
            stores.insert(&archive.url, listed.ok().and_then(Result::ok));
        }
        let listed = stores.get(&archive.url).and_then(Option::as_ref);
        let base_backups =
            || listed.into_iter().flatten().filter(|backup| backup.timelines.contains(&archive.timeline));
        let oldest = |(first, newest)| {
            base_backups().filter_map(|backup| backup.time_ms).filter(|ms| *ms >= first).min().unwrap_or(newest)
        };

        rows.extend(archive_rows(name, archive, archive.bases_ms.map(oldest), now_ms));
        // The server also detects this within a minute, and makes a new base backup.
        let has_lost_base = listed.is_some() && base_backups().next().is_none();
        if let Some(last) = rows.last_mut().filter(|last| has_lost_base && last.state == "archiving") {
            *last =
                ArchiveRow { state: "failing", since_ms: None, until_ms: None, reason: BASE_BACKUPS_MISSING, ..*last };
        }

        if let Some(last) = rows.last_mut().filter(|_| catalog.remote_wals.contains_key(&database.id)) {
            // With a remote WAL, every acknowledged write is already in the object store.
            last.lag_ms = Some(0);
            if last.state == "archiving" {
                (last.state, last.until_ms) = ("remote", Some(now_ms));
            }
        }
    }

    rows.extend(catalog.recovery.standby.iter().flat_map(|standby| standby_rows(standby, now_ms)));
    // The mnode group cannot record in the catalog that it has no leader.
    let leaderless = plane.no_leader_error().map(|why| why.to_string());
    if let Some(why) = &leaderless {
        rows.iter_mut().filter(|row| row.state != "gap").for_each(|row| (row.state, row.reason) = ("failing", why));
    }
    let setting = catalog.archival.cluster.as_ref();
    rows.extend(setting.map(|setting| ArchiveRow {
        database: "*",
        url: &setting.url,
        state: "cluster",
        ..ArchiveRow::default()
    }));

    let lags: Float64Array = rows.iter().map(|row| row.lag_ms.map(|ms| ms as f64 / 1e3)).collect();
    build_batch([
        ("db_name", text_column(&rows, |row| row.database.to_owned())),
        ("url", text_column(&rows, |row| row.url.to_owned())),
        ("state", text_column(&rows, |row| row.state.to_owned())),
        ("since", timestamp_column(&rows, |row| row.since_ms)),
        ("until", timestamp_column(&rows, |row| row.until_ms)),
        ("lag_seconds", Arc::new(lags)),
        ("reason", text_column(&rows, |row| row.reason.to_owned())),
    ])
}

fn archive_rows<'a>(
    database: &'a str,
    archive: &'a ArchiveState,
    since_ms: Option<i64>,
    now_ms: i64,
) -> Vec<ArchiveRow<'a>> {
    let span = ArchiveRow { database, url: &archive.url, state: "gap", ..ArchiveRow::default() };
    let gaps = archive.gaps.iter().map(|gap| ArchiveRow {
        since_ms: Some(gap.from_ms),
        until_ms: gap.to_ms,
        reason: &gap.reason,
        ..span
    });
    let (state, reason) = match (&archive.health, since_ms) {
        (ArchiveHealth::Failing(why), _) => ("failing", why.as_str()),
        (_, None) => ("no base yet", "see SHOW TRANSACTIONS for the progress of the first base backup"),
        _ => ("archiving", ""),
    };
    let until_ms = archive.bases_ms.map(|(_, newest_ms)| newest_ms.max(now_ms - archive.lag_ms(now_ms)));
    gaps.chain([ArchiveRow { state, since_ms, until_ms, lag_ms: Some(archive.lag_ms(now_ms)), reason, ..span }])
        .collect()
}

fn standby_rows(standby: &Standby, now_ms: i64) -> impl Iterator<Item = ArchiveRow<'_>> {
    let (state, reason) = standby.error.as_deref().map_or(("following", ""), |why| ("failing", why));
    let span = ArchiveRow { url: &standby.options.url, state, reason, ..ArchiveRow::default() };
    let databases = standby.databases.iter().map(move |(database, progress)| ArchiveRow {
        database,
        until_ms: Some(progress.until_ms),
        lag_ms: Some(progress.lag_ms(now_ms)),
        ..span
    });
    // A standby may be stuck before it has any database.
    databases.chain((standby.databases.is_empty() && standby.error.is_some()).then_some(span))
}

/// Builds a text column with one value for each of `rows`.
pub(crate) fn text_column<T>(rows: &[T], value_of: impl Fn(&T) -> String) -> ArrayRef {
    Arc::new(StringArray::from_iter_values(rows.iter().map(value_of)))
}

/// Builds a nullable bigint column with one value for each of `rows`.
pub(crate) fn bigint_column<T>(rows: &[T], value_of: impl Fn(&T) -> Option<u64>) -> ArrayRef {
    Arc::new(rows.iter().map(|row| i64::try_from(value_of(row)?).ok()).collect::<Int64Array>())
}

/// Builds a nullable timestamp column, in milliseconds, with one value for each of `rows`.
pub(crate) fn timestamp_column<T>(rows: &[T], value_of: impl Fn(&T) -> Option<i64>) -> ArrayRef {
    let times: TimestampMillisecondArray = rows.iter().map(value_of).collect();
    Arc::new(times.with_data_type(DataType::Timestamp.arrow(Precision::Milli)))
}

/// Builds a record batch from named, nullable columns.
pub(crate) fn build_batch<const N: usize>(columns: [(&str, ArrayRef); N]) -> Result<RecordBatch> {
    RecordBatch::try_from_iter_with_nullable(columns.map(|(name, values)| (name, values, true)))
        .map_err(Error::internal)
}
