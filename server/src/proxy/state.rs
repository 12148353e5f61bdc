//! The part of a session that a failover restores: the database, the settings and the prepared statements.
//!
//! This state changes only when the client receives the success of a statement. Settings follow transactions and
//! savepoints as they do on the server. USE and prepared statements take effect immediately, and no ROLLBACK undoes
//! them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use model::quote::{quote_literal, quote_with_backticks};
use sql::values::TransactionStatus;
use syntax::side_effects::{Argument, SetConfig};

use super::action::{Action, PreparedStatement, Setting};

/// The state of a session that its client has observed, which a failover must restore.
pub(super) struct SessionState {
    status: TransactionStatus,
    /// The database of the last USE.
    database: Option<String>,
    /// The current settings, including uncommitted changes.
    settings: Settings,
    /// The settings at the start of the transaction.
    committed: Settings,
    /// The settings at each savepoint, oldest first.
    savepoints: Vec<(String, Settings)>,
    /// The prepared statements by name. The unnamed statement has the empty name.
    pub(super) statements: BTreeMap<String, Arc<PreparedStatement>>,
    /// The names of the open cursors declared WITH HOLD. They outlive their transaction, but cannot be restored after a
    /// failover.
    held_cursors: BTreeSet<String>,
    /// Whether the session has taken advisory locks. It must then end with its server, as these locks do.
    pub(super) may_hold_locks: bool,
    /// Whether the session has created temporary objects, which cannot be restored either.
    has_temporary_objects: bool,
}

/// The session settings that the client has changed since its login, which the proxy replays after a failover.
#[derive(Clone, Default)]
struct Settings {
    /// The setting changes, oldest first. They must be replayed in this order, because changing one setting can change
    /// others.
    changes: Arc<Vec<Setting>>,
    /// Whether `set_config` changed a setting whose name or value the proxy could not determine. A failover loses that
    /// change.
    incomplete: bool,
    /// Whether one of these changes was to `role`.
    has_unknown_role: bool,
    /// The channels of LISTEN. They follow transactions as settings do, but tie the session to its server.
    channels: Arc<BTreeSet<String>>,
}

impl Settings {
    fn set(&mut self, setting: Setting) {
        // The three `transaction_*` settings last for only one transaction, however they are set.
        if setting.name.starts_with("transaction_") && !setting.name.contains('.') {
            return;
        }
        self.has_unknown_role &= setting.name != "role";
        // A DateStyle may name only the format or only the order, and then keeps the other half of an earlier one.
        let partial = setting.name == "datestyle" && setting.values.is_some();
        let changes = Arc::make_mut(&mut self.changes);
        changes.retain(|earlier| if partial { *earlier != setting } else { earlier.name != setting.name });
        changes.push(setting);
    }
}

impl SessionState {
    pub(super) fn new() -> Self {
        Self {
            status: TransactionStatus::Idle,
            database: None,
            settings: Settings::default(),
            committed: Settings::default(),
            savepoints: Vec::new(),
            statements: BTreeMap::new(),
            held_cursors: BTreeSet::new(),
            may_hold_locks: false,
            has_temporary_objects: false,
        }
    }

    /// Returns the transaction status, as ReadyForQuery reports it.
    pub(super) fn status(&self) -> TransactionStatus {
        self.status
    }

    /// Returns whether a transaction block is open, even a failed one.
    pub(super) fn in_block(&self) -> bool {
        self.status != TransactionStatus::Idle
    }

    /// Records that a statement has succeeded.
    pub(super) fn record_success(&mut self, action: Action) {
        match action {
            Action::Begin => self.status = TransactionStatus::InBlock,
            // COMMIT rolls back a transaction that has failed.
            Action::Commit { chain } => self.end_transaction(self.status != TransactionStatus::Failed, chain),
            Action::Rollback { chain } => self.end_transaction(false, chain),
            Action::Savepoint(name) => self.savepoints.push((name, self.settings.clone())),
            Action::Release(name) => self.savepoints.truncate(self.find_savepoint(&name).unwrap_or(usize::MAX)),
            Action::RollbackTo(name) => {
                if let Some(at) = self.find_savepoint(&name) {
                    self.savepoints.truncate(at + 1);
                    self.settings = self.savepoints[at].1.clone();
                }
                self.status = TransactionStatus::InBlock;
            }

            Action::Set(settings) => settings.into_iter().for_each(|setting| self.settings.set(setting)),
            Action::SetConfig(calls) => {
                for call in calls.iter().filter(|call| is_untracked(call)) {
                    self.settings.incomplete = true;
                    self.settings.has_unknown_role |=
                        matches!(&call.name, Argument::Literal(name) if name.eq_ignore_ascii_case("role"));
                }
            }
            Action::LockSession => self.may_hold_locks = true,
            Action::Listen(name) => _ = Arc::make_mut(&mut self.settings.channels).insert(name),
            Action::Unlisten(Some(name)) => _ = Arc::make_mut(&mut self.settings.channels).remove(&name),
            Action::Unlisten(None) => self.settings.channels = Arc::default(),
            Action::ResetAll => {
                // RESET ALL keeps the role.
                Arc::make_mut(&mut self.settings.changes).retain(|setting| setting.name == "role");
                (self.settings.incomplete, self.database) = Default::default();
            }

            Action::CreateTemporary => self.has_temporary_objects = true,
            Action::DiscardAll => {
                self.settings.changes = Arc::default();
                self.settings.has_unknown_role = false;
                self.has_temporary_objects = false;
                self.may_hold_locks = false;
                for action in
                    [Action::ResetAll, Action::Unlisten(None), Action::Deallocate(None), Action::CloseCursor(None)]
                {
                    self.record_success(action);
                }
            }

            Action::Use(database) => self.database = Some(database),
            Action::Prepare(name, statement) => _ = self.statements.insert(name, statement),
            Action::Deallocate(Some(name)) => _ = self.statements.remove(&name),
            // DEALLOCATE ALL keeps the unnamed statement.
            Action::Deallocate(None) => self.statements.retain(|name, _| name.is_empty()),
            Action::HoldCursor(name) => _ = self.held_cursors.insert(name),
            Action::CloseCursor(Some(name)) => _ = self.held_cursors.remove(&name),
            Action::CloseCursor(None) => self.held_cursors.clear(),
            Action::Empty
            | Action::Read
            | Action::WriteRows
            | Action::CopyIn
            | Action::Immediate
            | Action::Execute(_) => {}
        }
    }

    /// Learns new setting values from a result `row` of a query that calls `set_config`, which returns the value that
    /// it has set.
    pub(super) fn record_row(&mut self, calls: &[SetConfig], row: &[Option<String>]) {
        for call in calls.iter().filter(|call| parse_bool(&call.is_local) == Some(false)) {
            if let (Argument::Literal(name), Some(Some(value))) = (&call.name, call.column.and_then(|at| row.get(at))) {
                let name = name.to_ascii_lowercase();
                let values = Some(vec![value.clone()]);
                self.settings.set(Setting { name, values, joined: true });
            }
        }
    }

    /// Records that a statement failed. An explicit transaction stays open in the failed state, unless `ends_block` is
    /// set, as for a failed COMMIT. In all other cases the transaction is rolled back.
    pub(super) fn record_error(&mut self, ends_block: bool) {
        if self.in_block() && !ends_block {
            self.status = TransactionStatus::Failed;
        } else {
            self.end_transaction(false, false);
        }
    }

    /// Records ReadyForQuery, which commits an implicit transaction.
    pub(super) fn record_ready(&mut self, status: TransactionStatus) {
        if status == TransactionStatus::Idle {
            self.end_transaction(self.status != TransactionStatus::Failed, false);
        }
        self.status = status;
    }

    /// Rolls back the current transaction's setting changes after its server is lost. If `in_block` is set, the session
    /// is left in a failed transaction block, which the client must end.
    pub(super) fn abort(&mut self, in_block: bool) {
        self.end_transaction(false, false);
        if in_block {
            self.status = TransactionStatus::Failed;
        }
    }

    fn end_transaction(&mut self, commit: bool, chain: bool) {
        if commit {
            self.committed = self.settings.clone();
        } else {
            self.settings = self.committed.clone();
        }
        self.savepoints.clear();
        self.status = if chain { TransactionStatus::InBlock } else { TransactionStatus::Idle };
    }

    fn find_savepoint(&self, name: &str) -> Option<usize> {
        self.savepoints.iter().rposition(|(savepoint, _)| savepoint == name)
    }

    /// Returns whether the session has no USE, committed setting changes or prepared statements to restore on a new
    /// server.
    pub(super) fn is_fresh(&self) -> bool {
        self.database.is_none() && self.committed.changes.is_empty() && self.statements.is_empty()
    }

    /// Returns whether another server can take the session over without losing anything.
    pub(super) fn is_movable(&self) -> bool {
        !self.in_block()
            && self.held_cursors.is_empty()
            && !self.committed.incomplete
            && self.find_fatal_loss().is_none()
            && !self.has_temporary_objects
            && !self.is_listening()
    }

    /// Names the state without which the session must not continue on another server.
    pub(super) fn find_fatal_loss(&self) -> Option<&'static str> {
        self.may_hold_locks.then_some("advisory locks").or(self.committed.has_unknown_role.then_some("role"))
    }

    /// Returns whether the session listens on a channel.
    pub(super) fn is_listening(&self) -> bool {
        !self.committed.channels.is_empty()
    }

    /// Discards the state that cannot be restored on a new server, and returns a warning for each loss.
    pub(super) fn take_losses(&mut self) -> Vec<String> {
        let cursor = |name| format!("cursor \"{name}\" was lost when the proxy reconnected to a server");
        let mut losses: Vec<String> = std::mem::take(&mut self.held_cursors).into_iter().map(cursor).collect();
        if std::mem::take(&mut self.has_temporary_objects) {
            losses.push("temporary tables were lost when the proxy reconnected to a server".to_owned());
        }
        self.settings.incomplete = false;
        if std::mem::take(&mut self.committed.incomplete) {
            losses.push("a setting changed by set_config was lost when the proxy reconnected to a server".to_owned());
        }
        losses
    }

    /// Returns the SQL statements that recreate the session's database and settings on a new server.
    ///
    /// The statement for `client_encoding` is returned separately. It must run last, because the others are sent as
    /// UTF-8.
    pub(super) fn restoring_statements(&self) -> (Vec<String>, String) {
        let mut statements = Vec::new();
        let mut encoding = "RESET client_encoding".to_owned();
        statements.extend(self.database.iter().map(|database| format!("USE {}", quote_with_backticks(database))));
        for setting in self.committed.changes.iter() {
            let name = setting.name.split('.').map(quote_with_backticks).collect::<Vec<_>>().join(".");
            let values = setting.values.as_ref().map(|values| values.iter().map(|value| quote_literal(value)));
            let statement = match values.map(|values| values.collect::<Vec<_>>().join(", ")) {
                None => format!("RESET {name}"),
                Some(value) if setting.joined => {
                    format!("SELECT set_config({}, {value}, false)", quote_literal(&setting.name))
                }
                Some(values) => format!("SET {name} = {values}"),
            };
            if setting.name == "client_encoding" {
                encoding = statement;
            } else {
                statements.push(statement);
            }
        }
        (statements, encoding)
    }
}

/// Returns whether a `set_config` call may have made a lasting change that the proxy cannot replay, because its name,
/// value or `is_local` argument is unknown.
fn is_untracked(call: &SetConfig) -> bool {
    match parse_bool(&call.is_local) {
        Some(true) => false,
        Some(false) => call.column.is_none() || !matches!(call.name, Argument::Literal(_)),
        None => true,
    }
}

/// Reads a boolean argument in text or binary format.
fn parse_bool(argument: &Argument) -> Option<bool> {
    let Argument::Literal(text) = argument else { return None };
    match text.as_str() {
        "\u{1}" => Some(true),
        "\0" => Some(false),
        text => syntax::scalar::InputRules::CAST.parse_bool(text).ok(),
    }
}
