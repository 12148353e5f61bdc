//! Backup schedules: the cluster makes backups at an interval, and deletes the old ones.

use serde::{Deserialize, Serialize};

use super::backup::BackupOptions;
use crate::recovery::Backup;

/// The longest wait before a failed backup is retried.
const RETRY_MS: i64 = 60_000;

/// A backup schedule, as created by CREATE BACKUP SCHEDULE.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    /// A random id that distinguishes the schedule from an earlier one of the same name.
    pub id: u64,
    /// The names of the databases to back up; empty means the whole cluster. Names are used instead of ids so that a
    /// database that is dropped and created again is still backed up.
    pub databases: Vec<String>,
    /// The object store, and the options of each backup.
    pub options: BackupOptions,
    /// Seconds between two backups; at least 1.
    pub every_s: u32,
    /// The time to which the schedule is aligned, in milliseconds since the epoch. Backups are due at this time plus or
    /// minus any multiple of `every_s`.
    pub at_ms: i64,
    /// The retention policy for old backups. With `None`, no backup is deleted.
    pub retention: Option<Retention>,
    /// The status of the last run.
    pub status: ScheduleStatus,
}

/// The retention policy of a backup schedule, applied to each database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    /// The number of newest backups to keep, at least one.
    pub backups: u32,
    /// The backups needed to restore to any time within this many days are kept too.
    pub days: u32,
}

/// The state of a schedule's last run. Times are milliseconds since the epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleStatus {
    /// The start of the last run.
    pub started_ms: Option<i64>,
    /// The transaction id of the scheduled backup that is in progress. `None` between runs.
    pub transaction: Option<u64>,
    /// The start of the last run that made a backup.
    pub succeeded_ms: Option<i64>,
    /// The reason why the last run failed in whole or in part, or why the current run makes no progress.
    pub failure: Option<String>,
}

impl Schedule {
    /// Returns the time of the next run. The first run is due immediately, a failed backup is retried soon, and other
    /// runs are due at the next interval.
    #[must_use]
    pub fn next_run_ms(&self, now_ms: i64) -> i64 {
        let every_ms = i64::from(self.every_s.max(1)) * 1_000;
        let ScheduleStatus { started_ms, transaction, succeeded_ms, .. } = self.status;
        // A start time far in the future came from a wrong clock, and must not suspend the schedule.
        let Some(started_ms) = started_ms.filter(|started_ms| *started_ms < now_ms + every_ms) else { return now_ms };
        let regular_ms = started_ms + every_ms - (started_ms - self.at_ms).rem_euclid(every_ms);
        let failed = transaction.is_none() && succeeded_ms != Some(started_ms);
        if failed { regular_ms.min(started_ms + RETRY_MS) } else { regular_ms }
    }
}

/// One change of the schedules in the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScheduleChange {
    /// CREATE BACKUP SCHEDULE.
    Create {
        /// The schedule name.
        name: String,
        /// The schedule's definition.
        schedule: Schedule,
        /// Whether to do nothing if the schedule exists.
        if_not_exists: bool,
    },
    /// DROP BACKUP SCHEDULE.
    Drop {
        /// The schedule name.
        name: String,
        /// Whether to do nothing if the schedule does not exist.
        if_exists: bool,
    },
    /// Updates the status of a backup schedule by compare-and-set, so that an old and a new mnode leader cannot both
    /// start the same run.
    Advance {
        /// The id of the schedule.
        id: u64,
        /// The expected current status. If the schedule has a different status, the update is ignored.
        from: ScheduleStatus,
        /// The new status.
        to: ScheduleStatus,
        /// A backup to start in the same catalog change. Its transaction id is stored in the status.
        backup: Option<Backup>,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: i64 = 3_600_000;

    #[test]
    fn runs_keep_their_phase_and_failures_are_retried() {
        let next = |started_ms, succeeded_ms, now_ms| {
            let status = ScheduleStatus { started_ms, succeeded_ms, ..ScheduleStatus::default() };
            Schedule { every_s: 86_400, at_ms: 242 * HOUR_MS, status, ..Schedule::default() }.next_run_ms(now_ms)
        };
        let five = Some(5 * HOUR_MS);
        let far = Some(9_000 * HOUR_MS);
        assert_eq!(next(None, None, 7), 7, "the first run is due at once");
        assert_eq!(next(five, five, 6 * HOUR_MS), 26 * HOUR_MS);
        assert_eq!(next(five, None, 5 * HOUR_MS), 5 * HOUR_MS + RETRY_MS);
        assert_eq!(next(far, far, 7), 7, "the clock was wrong");
    }
}
