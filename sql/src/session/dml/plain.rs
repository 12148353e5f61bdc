//! Enforces the constraints that only plain tables have: NOT NULL and primary keys.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef};
use model::catalog::Catalog;
use model::schema::{Column, Relation, RelationKind};
use model::write::{Keys, RowBatch};
use model::{ColumnId, Precision, Result, Suid, error};
use sqlparser::ast;

use super::unique::{Claimed, Hashing, NewKeys};
use crate::memory::Memory;
use crate::session::Session;
use crate::staging::Whole;
use syntax::insert::Batch;
use syntax::insert::stage::null_value;

impl Session {
    /// Checks NOT NULL and primary key constraints for rows of plain tables. The caller must hold the returned locks
    /// until the rows are written.
    pub(super) async fn check_batches(&self, batches: &[Batch]) -> Result<Claimed> {
        let mut checks = Checks::new(self, false);
        batches.iter().try_for_each(|batch| checks.add(&batch.rows))?;
        self.check_stored(checks.keys).await
    }

    /// Checks the constraints for all staged rows of a statement. If `replaced` is true, the rows update existing rows,
    /// and omitted columns keep their values.
    pub(super) async fn check_whole(&self, whole: &Whole, replaced: bool) -> Result<Claimed> {
        let mut checks = Checks::new(self, replaced);
        if !whole.relations().any(|suid| checks.concerns(suid)) {
            return Ok(Claimed::default());
        }
        whole.held().iter().try_for_each(|batch| checks.add(&batch.rows))?;
        let mut reader = whole.read();
        while let Some(batches) = reader.next().await? {
            batches.iter().try_for_each(|batch| checks.add(&batch.rows))?;
        }
        self.check_stored(checks.keys).await
    }

    /// Converts an array to the type of `column`. Ranges and lengths are checked, and nothing is truncated.
    pub(super) fn coerced(&self, values: &ArrayRef, column: &Column, precision: Precision) -> Result<ArrayRef> {
        super::coerce::coerce(values, column, precision, &self.reading())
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
            return Err(null_value(&column.name, &relation.name));
        }
    }
    Ok(())
}

/// The constraint checks for the rows that one statement writes to plain tables.
struct Checks {
    catalog: Arc<Catalog>,
    memory: Memory,
    hashing: Hashing,
    replaced: bool,
    keys: BTreeMap<Suid, NewKeys>,
}

impl Checks {
    fn new(session: &Session, replaced: bool) -> Self {
        let (catalog, memory) = (session.engine.plane.catalog(), session.engine.memory().clone());
        let hashing = session.engine.keys.hashing.clone();
        Self { catalog, memory, hashing, replaced, keys: BTreeMap::new() }
    }

    /// Returns whether rows of this relation need checking.
    fn concerns(&self, suid: Suid) -> bool {
        self.catalog.relation(suid).is_some_and(|(_, relation)| relation.kind == RelationKind::Plain)
    }

    fn add(&mut self, rows: &RowBatch) -> Result<()> {
        let Some((database, relation)) = self.catalog.relation(rows.suid) else { return Ok(()) };
        if relation.kind != RelationKind::Plain {
            return Ok(());
        }
        check_not_null(relation, rows, !self.replaced)?;
        let named = |id: &&ColumnId| rows.columns.iter().any(|column| column.id == **id);
        let count = relation.primary_key.iter().filter(named).count();
        if count == 0 {
            return Ok(());
        }
        if count < relation.primary_key.len() {
            return Err(error!(
                FeatureNotSupported,
                "cannot update only part of the primary key of \"{}\"", relation.name
            )
            .with_hint("Set every column of the primary key."));
        }
        let keys = match self.keys.entry(rows.suid) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                new.insert(NewKeys::new(&database.name, relation, rows, (&self.memory, &self.hashing))?)
            }
        };
        keys.add(rows)?;
        match &rows.keys {
            Keys::Given(replaced) => keys.replace(replaced),
            Keys::Assigned(_) => Ok(()),
        }
    }
}

/// Replaces the keyword `DEFAULT` by the column's default expression, or by NULL if it has none. Returns other
/// expressions unchanged.
pub(super) fn without_default_word(expr: ast::Expr, column: &Column) -> Result<ast::Expr> {
    let word = matches!(&expr, ast::Expr::Identifier(word) if word.quote_style.is_none() && word.value.eq_ignore_ascii_case("default"));
    match &column.default {
        _ if !word => Ok(expr),
        None => Ok(ast::Expr::Value(ast::Value::Null.with_empty_span())),
        Some(text) => syntax::parser::expression(text),
    }
}
