//! Enforces the constraints that only plain tables have: NOT NULL and primary keys.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef};
use model::catalog::Catalog;
use model::schema::{Column, Relation, RelationKind};
use model::write::{Keys, RowBatch};
use model::{ColumnId, Precision, Result, Suid};
use sqlparser::ast;

use super::unique::{ConstraintGuard, KeyHashers, NewKeys};
use crate::memory::SqlMemory;
use crate::session::Session;
use crate::staging::StagedRows;
use syntax::insert::InsertBatch;
use syntax::insert::stage::not_null_violation;

impl Session {
    /// Checks NOT NULL and primary key constraints for rows of plain tables. The caller must hold the returned locks
    /// until the rows are written.
    pub(super) async fn check_batches(&self, batches: &[InsertBatch]) -> Result<ConstraintGuard> {
        let mut checks = ConstraintChecks::new(self, false);
        batches.iter().try_for_each(|batch| checks.add(&batch.rows))?;
        self.check_unique_keys(checks.keys).await
    }

    /// Checks NOT NULL and primary key constraints for all rows that a statement is about to write. `replaced` is true
    /// for an UPDATE, in which omitted columns keep their values.
    pub(super) async fn check_staged_rows(&self, whole: &StagedRows, replaced: bool) -> Result<ConstraintGuard> {
        let mut checks = ConstraintChecks::new(self, replaced);
        if !whole.relations().any(|suid| checks.applies_to(suid)) {
            return Ok(ConstraintGuard::default());
        }
        whole.memory_batches().iter().try_for_each(|batch| checks.add(&batch.rows))?;
        let mut reader = whole.read_spilled();
        while let Some(batches) = reader.next().await? {
            batches.iter().try_for_each(|batch| checks.add(&batch.rows))?;
        }
        self.check_unique_keys(checks.keys).await
    }

    /// Converts an array to the type of `column`. Ranges and lengths are checked, and nothing is truncated.
    pub(super) fn coerce_to_column(
        &self,
        values: &ArrayRef,
        column: &Column,
        precision: Precision,
    ) -> Result<ArrayRef> {
        super::coerce::coerce(values, column, precision, &self.literal_context())
    }
}

fn check_not_null(relation: &Relation, rows: &RowBatch, whole: bool) -> Result<()> {
    for column in relation.columns.iter().filter(|column| !column.nullable) {
        let given = rows.columns.iter().find(|given| given.id == column.id);
        let missing = match given {
            Some(given) => given.values.null_count() > 0 || (whole && given.absent.is_some()),
            None => whole,
        };
        if missing {
            return Err(not_null_violation(&column.name, &relation.name));
        }
    }
    Ok(())
}

/// The constraint checks for the rows that one statement writes to plain tables.
struct ConstraintChecks {
    catalog: Arc<Catalog>,
    memory: SqlMemory,
    hashers: KeyHashers,
    is_update: bool,
    keys: BTreeMap<Suid, NewKeys>,
}

impl ConstraintChecks {
    fn new(session: &Session, replaced: bool) -> Self {
        let (catalog, memory) = (session.engine.plane.catalog(), session.engine.memory().clone());
        let hashing = session.engine.key_locks.hashers.clone();
        Self { catalog, memory, hashers: hashing, is_update: replaced, keys: BTreeMap::new() }
    }

    /// Returns whether the relation is a plain table, the only kind with NOT NULL and primary key constraints to check.
    fn applies_to(&self, suid: Suid) -> bool {
        self.catalog.relation(suid).is_some_and(|(_, relation)| relation.kind == RelationKind::Plain)
    }

    fn add(&mut self, rows: &RowBatch) -> Result<()> {
        let Some((database, relation)) = self.catalog.relation(rows.suid) else { return Ok(()) };
        if relation.kind != RelationKind::Plain {
            return Ok(());
        }
        check_not_null(relation, rows, !self.is_update)?;
        let named = |id: &ColumnId| rows.columns.iter().any(|column| column.id == *id);
        // An UPDATE writes either all columns of the primary key or none.
        if !relation.primary_key.iter().any(named) {
            return Ok(());
        }
        let keys = match self.keys.entry(rows.suid) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                new.insert(NewKeys::new(&database.name, relation, rows, (&self.memory, &self.hashers))?)
            }
        };
        keys.add(rows)?;
        match &rows.keys {
            Keys::Given(replaced) => keys.mark_replaced(replaced),
            Keys::Assigned(_) => Ok(()),
        }
    }
}

/// Replaces the keyword `DEFAULT` by the column's default expression, or by NULL if it has none. Returns other
/// expressions unchanged.
pub(super) fn expand_default_keyword(expr: ast::Expr, column: &Column) -> Result<ast::Expr> {
    let word = matches!(&expr, ast::Expr::Identifier(word) if word.quote_style.is_none() && word.value.eq_ignore_ascii_case("default"));
    match &column.default {
        _ if !word => Ok(expr),
        None => Ok(ast::Expr::Value(ast::Value::Null.with_empty_span())),
        Some(text) => syntax::parser::parse_expression(text),
    }
}
