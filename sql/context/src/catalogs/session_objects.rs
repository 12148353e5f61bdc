//! `pg_cursors` and `pg_prepared_statements`: the cursors, portals and prepared statements of the current session.
//!
//! Each of these objects owns its description, and the lists here hold weak references. A row therefore disappears when
//! its object is dropped.

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::CatalogContext;
use super::rows::{Cell, RowsBuilder};

/// Describes a cursor or a named portal.
#[derive(Debug)]
pub struct CursorInfo {
    /// The name of the cursor or portal.
    pub name: String,
    /// The text of the statement that opened it.
    pub statement: Arc<str>,
    /// Whether it was declared WITH HOLD.
    pub is_holdable: bool,
    /// Whether it was declared BINARY.
    pub is_binary: bool,
    /// The creation time, in microseconds since the epoch.
    pub created_us: i64,
}

/// Describes a prepared statement.
#[derive(Debug, Default)]
pub struct StatementInfo {
    /// The name of the statement.
    pub name: String,
    /// The text that the client sent.
    pub statement: Arc<str>,
    /// The oids of the parameters' types, stated or inferred.
    pub parameter_types: Vec<i64>,
    /// Whether PREPARE created it, rather than a Parse message.
    pub from_sql: bool,
    /// The creation time, in microseconds since the epoch.
    pub created_us: i64,
    /// How often it has run.
    pub executions: AtomicI64,
}

impl StatementInfo {
    /// Counts one EXECUTE or Bind.
    pub fn count_execution(&self) {
        self.executions.fetch_add(1, Ordering::Relaxed);
    }
}

/// The cursors, prepared statements and notification channels of one session.
#[derive(Default)]
pub struct SessionObjects {
    /// The state of LISTEN and NOTIFY.
    pub notifier: crate::notifier::Notifier,
    /// Cursors and named portals.
    pub cursors: WeakList<CursorInfo>,
    /// Statements created by PREPARE, and named statements created by Parse messages.
    pub statements: WeakList<StatementInfo>,
}

/// A list of weak references in insertion order. A value leaves the list when its last `Arc` is dropped.
pub struct WeakList<T>(Mutex<Vec<Weak<T>>>);

impl<T> Default for WeakList<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T> WeakList<T> {
    /// Adds `value` to the list. It stays in the list until the returned `Arc` is dropped.
    pub fn add(&self, value: T) -> Arc<T> {
        let value = Arc::new(value);
        let mut list = self.0.lock();
        if list.len() == list.capacity() {
            list.retain(|entry| entry.strong_count() > 0);
        }
        list.push(Arc::downgrade(&value));
        value
    }

    fn values(&self) -> Vec<Arc<T>> {
        self.0.lock().iter().filter_map(Weak::upgrade).collect()
    }
}

/// Adds the rows of `pg_cursors`.
pub(super) fn list_cursors(context: &CatalogContext, rows: &mut RowsBuilder) {
    for cursor in context.objects.iter().flat_map(|objects| objects.cursors.values()) {
        rows.add([
            ("name", (&cursor.name).into()),
            ("statement", Cell::from(&*cursor.statement)),
            ("is_holdable", cursor.is_holdable.into()),
            ("is_binary", cursor.is_binary.into()),
            ("is_scrollable", false.into()),
            ("creation_time", cursor.created_us.into()),
        ]);
    }
}

/// Adds the rows of `pg_prepared_statements`.
///
/// Executions of a statement with parameters count as `custom_plans`, because the values are always substituted into
/// the plan. All other executions count as `generic_plans`.
pub(super) fn list_statements(context: &CatalogContext, rows: &mut RowsBuilder) {
    for prepared in context.objects.iter().flat_map(|objects| objects.statements.values()) {
        let executions = prepared.executions.load(Ordering::Relaxed);
        let generic = if prepared.parameter_types.is_empty() { executions } else { 0 };
        rows.add([
            ("name", (&prepared.name).into()),
            ("statement", Cell::from(&*prepared.statement)),
            ("prepare_time", prepared.created_us.into()),
            ("parameter_types", prepared.parameter_types.clone().into()),
            ("from_sql", prepared.from_sql.into()),
            ("generic_plans", generic.into()),
            ("custom_plans", (executions - generic).into()),
        ]);
    }
}
