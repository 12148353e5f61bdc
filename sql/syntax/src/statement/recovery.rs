//! The parsed form of backup statements that contain a timestamp, which the session later interprets in its own time
//! zone.

use model::ddl_log::DdlFilter;
use model::schedule::ScheduleChange;

use super::TimeBound;

/// A CREATE or DROP BACKUP SCHEDULE statement.
#[derive(Clone, Debug)]
pub struct BackupSchedule {
    /// The change to the catalog, without the time given by AT.
    pub change: ScheduleChange,
    /// The time given by AT.
    pub at: Option<TimeBound>,
}

impl BackupSchedule {
    /// Returns the command tag that is sent to the client.
    #[must_use]
    pub const fn command_tag(&self) -> &'static str {
        if matches!(self.change, ScheduleChange::Drop { .. }) {
            "DROP BACKUP SCHEDULE"
        } else {
            "CREATE BACKUP SCHEDULE"
        }
    }
}

/// A SHOW ARCHIVED DDL statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShowArchivedDdl {
    /// The filters given by FROM and DATABASE.
    pub filter: DdlFilter,
    /// The time given by SINCE.
    pub since: Option<TimeBound>,
}
