//! The session's record of its temporary schema, and of the tables that COMMIT empties or drops.

use std::sync::Arc;

use model::Suid;

use syntax::statement::OnCommit;

/// The temporary schema of a session. It has the same name in every database in which the session uses it.
#[derive(Default)]
pub(crate) struct TemporarySchema {
    /// `None` until the session creates its first temporary object.
    pub(crate) name: Option<Arc<str>>,
    /// The tables that are dropped or emptied at COMMIT.
    pub(crate) on_commit: Vec<(Suid, OnCommit)>,
    /// Whether the session may have written rows since these tables were last handled.
    pub(crate) has_written: bool,
}

impl TemporarySchema {
    /// Records the ON COMMIT clause of a new table.
    pub(crate) fn register(&mut self, table: Suid, action: Option<OnCommit>) {
        self.has_written = true;
        self.on_commit.extend(action.filter(|action| *action != OnCommit::PreserveRows).map(|action| (table, action)));
    }

    /// Returns whether COMMIT empties or drops a table.
    pub(crate) fn is_cleared_on_commit(&self, table: Suid) -> bool {
        self.on_commit.iter().any(|(suid, _)| *suid == table)
    }

    /// Returns whether a table has ON COMMIT DELETE ROWS.
    pub(crate) fn is_emptied_on_commit(&self, table: Suid) -> bool {
        self.on_commit.contains(&(table, OnCommit::DeleteRows))
    }

    /// Returns whether any table has an ON COMMIT action.
    pub(crate) fn has_commit_actions(&self) -> bool {
        !self.on_commit.is_empty()
    }
}
