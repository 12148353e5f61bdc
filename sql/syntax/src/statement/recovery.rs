//! The parsed form of backup statements that contain a timestamp, which the session later interprets in its own time
//! zone.

use model::recovery::ddl_log::DdlFilter;
use model::recovery::schedule::ScheduleChange;

use super::TimeBound;

/// A CREATE or DROP BACKUP SCHEDULE statement.
#[derive(Clone, Debug)]
pub struct BackupSchedule {
    /// The backup schedule to create or drop. Its AT time is kept in `at` until the session parses it.
    pub change: ScheduleChange,
    /// The time in the AT clause, if any. Backups are due at whole intervals from this time.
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
    /// Selects whose DDL statements to list: the archive's URL (FROM) and the database (DATABASE).
    pub filter: DdlFilter,
    /// The time in the SINCE clause, if any. Earlier DDL statements are not listed.
    pub since: Option<TimeBound>,
}
