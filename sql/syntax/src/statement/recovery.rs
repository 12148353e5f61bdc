//! The parts of statements about backups whose times the session reads in its own time zone.

use model::ddl_log::DdlFilter;
use model::schedule::ScheduleChange;

use super::TimeBound;

/// CREATE or DROP BACKUP SCHEDULE.
#[derive(Clone, Debug)]
pub struct BackupSchedule {
    /// The change of the catalog, without the time of AT.
    pub change: ScheduleChange,
    /// AT.
    pub at: Option<TimeBound>,
}

impl BackupSchedule {
    /// The command tag.
    #[must_use]
    pub const fn tag(&self) -> &'static str {
        if matches!(self.change, ScheduleChange::Drop { .. }) {
            "DROP BACKUP SCHEDULE"
        } else {
            "CREATE BACKUP SCHEDULE"
        }
    }
}

/// SHOW ARCHIVED DDL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShowArchivedDdl {
    /// FROM and DATABASE.
    pub filter: DdlFilter,
    /// SINCE.
    pub since: Option<TimeBound>,
}
