//! CREATE TABLE of a plain table.

use std::collections::BTreeMap;
use std::sync::Arc;

use model::access::Privileges;
use model::catalog::{CatalogOutcome, Database};
use model::schema::namespace::{PUBLIC, stored_name};
use model::schema::property::{Index, Property};
use model::schema::{Relation, RelationKind};
use model::shard::Placement;
use model::{DatabaseId, Result, SqlState};

use super::{TableEditor, with_explicit_properties};
use crate::commands::timescale::declarations;
use crate::statement::{StatementContext, resolve};
use sql_context::access::Need;
use syntax::statement::{
    Constraint, ConstraintKind, CreateTable, HYPERTABLE_CONSTRAINT, LikeClause, OnCommit, TableName, decode_hypertable,
};

/// Returns the series name for a new table, or `None` for a time series.
pub(in crate::commands::ddl) fn choose_series(
    context: &StatementContext,
    database: DatabaseId,
    create: &CreateTable,
    kind: RelationKind,
) -> Option<String> {
    // The stored catalog still has the tables that the transaction has dropped.
    let stored = context.engine.plane.catalog();
    let database = stored.database_by_id(database).filter(|_| kind == RelationKind::Plain)?;
    let is_sharded_dump = |constraint: &Constraint| {
        constraint.name.as_deref() == Some(HYPERTABLE_CONSTRAINT)
            && matches!(&constraint.kind, ConstraintKind::Check(text)
                if matches!(decode_hypertable(text), Some((_, true))))
    };
    let placement = if create.constraints.iter().any(is_sharded_dump) { Placement::Sharded } else { create.placement };
    Some(database.choose_series(&placed_name(&create.table), placement))
}

/// Returns the stored name of a new table whose name is fully qualified.
fn placed_name(table: &TableName) -> String {
    stored_name(table.qualifier.last().map_or(PUBLIC, String::as_str), &table.name).into_owned()
}

/// Creates a plain table whose rows are stored under `series`.
pub(in crate::commands::ddl) async fn create_table(
    context: &mut StatementContext,
    database: &Arc<Database>,
    create: CreateTable,
    series: String,
) -> Result<CatalogOutcome> {
    let CreateTable { table: name, columns, constraints, likes, comment, sequences, if_not_exists, .. } = create;
    let table = Relation {
        comment,
        properties: vec![Property::Series(series)],
        ..Relation::new(placed_name(&name), RelationKind::Plain)
    };
    let mut editor = TableEditor::new(context, Arc::clone(database), table);
    editor.is_cleared_on_commit = create.on_commit.is_some_and(|action| action != OnCommit::PreserveRows);
    editor.check_table_name(&name.name)?;

    let with_defaults: Vec<_> =
        columns.iter().filter(|column| column.default.is_some()).map(|column| column.name.clone()).collect();

    // A LIKE clause inserts its columns at its place among the declared ones.
    let mut columns = columns.into_iter();
    let mut added = 0;
    for like in &likes {
        columns.by_ref().take(like.position - added).try_for_each(|column| editor.push_column(column).map(drop))?;
        editor.copy_table(like).await?;
        added = like.position;
    }
    columns.try_for_each(|column| editor.push_column(column).map(drop))?;
    for column in with_defaults {
        let declared = sequences.iter().find(|(name, _)| *name == column).map(|(_, sequence)| sequence);
        editor.sequence_binder(&column)?.define(declared)?;
        Box::pin(editor.check_new_default(editor.column(&column)?)).await?;
    }

    if super::naming::find_indexed_table(database, &editor.table.name).is_some() {
        model::fail!(DuplicateTable, "relation \"{}\" already exists", name.name);
    }
    editor.add_constraints(constraints).await?;

    if create.is_hypertable {
        declarations::declare_hypertable(&mut editor.table, create.partition_column.as_deref())?;
    }
    declarations::set_chunk_options(editor.context, &mut editor.table, &create.chunk_options).await?;

    match editor.finish().await {
        // Another session may have created the table in the meantime.
        Err(error) if if_not_exists && error.state() == SqlState::DuplicateTable && !context.defers_ddl() => {
            resolve::table(context.plane(), &context.name_scope(), &name, Need::Nothing)
                .await
                .map(|_| CatalogOutcome::Existed)
                .or(Err(error))
        }
        outcome => outcome,
    }
}

impl TableEditor<'_> {
    /// Appends the columns of a LIKE clause, with the parts that it includes.
    async fn copy_table(&mut self, like: &LikeClause) -> Result<()> {
        let found = resolve::table(
            self.context.plane(),
            &self.context.name_scope(),
            &like.source,
            Need::Any(Privileges::SELECT),
        )
        .await?;
        let mut source = with_explicit_properties(found.relation()?);
        let mut ids = BTreeMap::new();
        let includes = |part: &str| like.including.contains(&part);
        for mut column in source.columns.iter().chain(&source.tags).cloned() {
            column.default.take_if(|_| !includes("DEFAULTS"));
            column.comment.take_if(|_| !includes("COMMENTS"));
            ids.insert(column.id, self.push_column(column.clone())?);
            self.sequence_binder(&column.name)?.copy_from(&source, includes("IDENTITY"));
        }
        source.remap_columns(|id| ids.get(&id).copied().unwrap_or(id));

        // The copied expressions keep their rules for `char(n)`, unless they can get PostgreSQL's.
        if ["CONSTRAINTS", "GENERATED", "INDEXES"].into_iter().any(includes) {
            if source.has_postgres_chars() {
                self.table.replace_property(Property::PostgresChars);
            }
            let expressions = source.properties.iter_mut().flat_map(Property::expressions_mut);
            expressions.for_each(|text| _ = self.adopt_postgres_chars(text));
        }

        for property in source.properties {
            match property {
                Property::Index(index) if includes("INDEXES") => {
                    self.add_index(None, Index { comment: index.comment.filter(|_| includes("COMMENTS")), ..index })?;
                }
                Property::Check(check) if includes("CONSTRAINTS") => {
                    self.add_check(Some(check.name), &check.expression, true).await?;
                    self.set_comment(self.table.properties.len() - 1, check.comment.filter(|_| includes("COMMENTS")));
                }
                Property::EnumColumn(_) | Property::Total(_) => self.table.properties.push(property),
                Property::Generated(_) if includes("GENERATED") => self.table.properties.push(property),
                _ => {}
            }
        }
        Ok(())
    }
}
