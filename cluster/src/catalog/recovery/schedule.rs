//! Backup schedules and the state of their runs. The leader of the mnode group runs them (`backup/schedule.rs`).

use model::catalog::CatalogOutcome;
use model::recovery::schedule::{Schedule, ScheduleChange};
use model::{Catalog, Result, error, fail};

use super::begin_backup;
use crate::catalog::limits;

/// The maximum number of backup schedules in a cluster.
const SCHEDULES_MAX: usize = 64;

/// Creates or drops a backup schedule, or advances its status and optionally starts its backup.
pub(super) fn apply(catalog: &mut Catalog, change: &ScheduleChange, stamp_ms: i64) -> Result<CatalogOutcome> {
    match change {
        ScheduleChange::Create { name, if_not_exists: true, .. } if catalog.backup_schedules.contains_key(name) => {
            return Ok(CatalogOutcome::Existed);
        }
        ScheduleChange::Create { name, schedule, .. } => create(catalog, name, schedule)?,
        ScheduleChange::Drop { name, if_exists } => match catalog.backup_schedules.remove(name) {
            Some(_) => {}
            None if *if_exists => return Ok(CatalogOutcome::Existed),
            None => {
                return Err(error!(UndefinedObject, "backup schedule \"{name}\" does not exist")
                    .with_hint("Use SHOW BACKUP SCHEDULES to list the schedules"));
            }
        },
        ScheduleChange::Advance { id, from, to, backup } => {
            let is_unchanged = |schedule: &Schedule| schedule.id == *id && schedule.status == *from;
            if !catalog.backup_schedules.values().any(is_unchanged) {
                return Ok(CatalogOutcome::Existed);
            }
            let mut status = to.clone();
            if let Some(backup) = backup {
                begin_backup(catalog, backup, stamp_ms)?;
                status.transaction = Some(catalog.work.last_transaction);
            }
            if let Some(schedule) = catalog.backup_schedules.values_mut().find(|schedule| schedule.id == *id) {
                schedule.status = status;
            }
        }
    }
    Ok(CatalogOutcome::Done)
}

fn create(catalog: &mut Catalog, name: &str, schedule: &Schedule) -> Result<()> {
    limits::check_name("backup schedule", name, limits::DATABASE_NAME_BYTES)?;
    let schedules = &mut catalog.backup_schedules;
    if schedules.contains_key(name) {
        fail!(DuplicateObject, "backup schedule \"{name}\" already exists");
    }
    if schedules.len() >= SCHEDULES_MAX {
        return Err(error!(
            ConfigurationLimitExceeded,
            "too many backup schedules: the cluster already has {SCHEDULES_MAX}"
        )
        .with_hint("One schedule can include any number of databases"));
    }
    // The shorter retention would delete the backups that the other schedule promises to keep.
    let url = &schedule.options.url;
    let overlaps = |other: &Schedule| {
        let databases = &schedule.databases;
        let others = &other.databases;
        databases.is_empty() || others.is_empty() || databases.iter().any(|name| others.contains(name))
    };
    let conflicts = |other: &Schedule| other.options.url == *url && other.retention != schedule.retention;
    if let Some((other, _)) = schedules.iter().find(|(_, other)| conflicts(other) && overlaps(other)) {
        let message = format!(
            "backup schedule \"{other}\" already backs up the same databases to {url} with a different retention"
        );
        return Err(error!(InvalidParameterValue, "{message}")
            .with_hint("Give both schedules the same KEEP_BACKUPS and KEEP_DAYS, or different URLs"));
    }
    schedules.insert(name.to_owned(), schedule.clone());
    Ok(())
}
