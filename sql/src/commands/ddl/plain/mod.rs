//! DDL of plain tables. A [`TableEditor`] locks a table, changes a copy of its definition, checks the existing rows
//! against the result, and stores it with one catalog change.

mod columns;
pub(crate) mod comment;
mod constraints;
pub(super) mod create;
pub(crate) mod drop;
pub(super) mod expressions;
pub(crate) mod index;
pub(crate) mod naming;
mod rows;
mod session_zone;
mod string_casts;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use model::catalog::relations::RelationEdit;
use model::catalog::{CatalogOutcome, Database};
use model::schema::property::Property;
use model::schema::{Column, Relation};
use model::{ColumnId, Result, Suid, error, fail};
use syntax::statement::AlterColumn;

use super::alter::{skip_existing_column, skip_missing_column};
use super::lifetime::set_lifetime;
use super::undefined_column;
use crate::commands::objects::put_relations;
use crate::commands::objects::view_updates::ViewUpdates;
use crate::commands::timescale::declarations;
use crate::statement::StatementContext;
use syntax::statement::{AlterTable, Expiry};

/// One statement's changes to the definition of a plain table.
pub(crate) struct TableEditor<'a> {
    context: &'a mut StatementContext,
    database: Arc<Database>,
    /// The definition before the statement.
    before: Relation,
    /// The new definition.
    table: Relation,
    /// The other tables that change too, because foreign keys connect them with this one.
    related: BTreeMap<Suid, Relation>,
    /// The ids of the constraints that the existing rows have not been checked against.
    unchecked_constraints: BTreeSet<u32>,
    /// The columns that are new, have new values, or have become NOT NULL.
    unchecked_columns: BTreeSet<ColumnId>,
    /// Whether COMMIT empties or drops the table.
    is_cleared_on_commit: bool,
    /// A condition that limits the checks to some of the rows.
    pub(crate) checked_rows: Option<String>,
}

/// Locks a plain table exclusively, and returns its newest definition and database.
async fn lock_table(context: &StatementContext, table: &Relation) -> Result<(Arc<Database>, Relation)> {
    context.lock_table_exclusive(table).await?;
    let catalog = context.plane().refresh().await?;
    let Some((database, newest)) = catalog.relation(table.suid).filter(|(_, newest)| newest.name == table.name) else {
        fail!(UndefinedTable, "relation \"{}\" does not exist", table.name);
    };
    Ok((Arc::clone(database), with_explicit_properties(newest)))
}

/// Returns a definition that can be edited: a table from an earlier release gets properties for its series and its
/// key, and the hidden columns of ALTERs that were never committed are left out.
pub(crate) fn with_explicit_properties(stored: &Relation) -> Relation {
    let mut table = stored.clone();
    table.properties.retain(|property| !matches!(property, Property::HiddenColumn(_)));
    if !table.properties.iter().any(|property| matches!(property, Property::Series(_))) {
        table.properties.push(Property::Series(table.name.clone()));
    }
    table.properties.extend(stored.implicit_primary_key().map(Property::Index));
    table
}

/// Checks that a table can be changed by a [`TableEditor`].
pub(super) fn check_editable(context: &StatementContext, database: &Database, table: &Relation) -> Result<()> {
    if table.is_time_series() {
        return Err(error!(
            FeatureNotSupported,
            "\"{}\" is a time series, which has no constraints, defaults or conversions with USING", table.name
        )
        .with_hint("Use a plain table. In a time series, ALTER COLUMN … TYPE can only widen a column."));
    }
    context.plane().catalog().check_writable(database.id, table.suid)
}

impl<'a> TableEditor<'a> {
    pub(crate) fn new(context: &'a mut StatementContext, database: Arc<Database>, table: Relation) -> Self {
        let (related, unchecked_constraints, unchecked_columns) = Default::default();
        let is_cleared_on_commit = context.temporary.is_cleared_on_commit(table.suid);
        Self {
            is_cleared_on_commit,
            checked_rows: None,
            context,
            database,
            before: table.clone(),
            table,
            related,
            unchecked_constraints,
            unchecked_columns,
        }
    }

    /// Locks an existing table and starts to edit it.
    pub(super) async fn open(context: &'a mut StatementContext, database: &Database, table: &Relation) -> Result<Self> {
        check_editable(context, database, table)?;
        let (database, table) = lock_table(context, table).await?;
        Ok(Self::new(context, database, table))
    }

    /// Runs the actions of ALTER TABLE, which take effect together or not at all.
    pub(super) async fn alter(mut self, actions: Vec<AlterTable>) -> Result<()> {
        if self.table.materialized_query().is_some() && actions.iter().any(changes_columns) {
            fail!(WrongObjectType, "cannot change the columns of materialized view \"{}\"", self.table.name);
        }
        // The transaction's rows are written before its definitions, and may hold NULLs that only those allow.
        if self.context.defers_ddl() && self.stored_table()?.has_original_nullability() {
            self.update_stored_table(None).await?;
        }

        let mut expiries = Vec::new();
        let cascaded = super::alter::list_cascaded_columns(&actions);
        for action in actions {
            self.apply(action, &mut expiries).await?;
        }

        let mut views =
            ViewUpdates::prepare(self.context, &self.database, &self.before, &self.table, &cascaded).await?;
        let edit = views.take_edit(self.context, &self.database)?;
        let is_deferred = self.context.defers_ddl();
        self.finish_with(edit).await?;
        views.finish(self.context, &self.database, is_deferred).await?;

        for expiry in expiries {
            set_lifetime(self.context, &self.database, self.table.suid, self.table.kind, expiry).await?;
        }
        Ok(())
    }

    async fn apply(&mut self, action: AlterTable, expiries: &mut Vec<Expiry>) -> Result<()> {
        match action {
            AlterTable::AddColumn { column, constraints, sequence, if_not_exists } => {
                if !skip_existing_column(self.context, &self.table, &column.name, if_not_exists) {
                    self.add_column(column, constraints, sequence).await?;
                }
            }
            AlterTable::DropColumn(name, options) => {
                if !skip_missing_column(self.context, &self.table, &name, options.if_exists) {
                    self.drop_column(&name, options.cascade).await?;
                }
            }
            AlterTable::AlterColumn(name, change) => self.alter_column(&name, change).await?,
            AlterTable::ModifyColumn(column) => self.modify_column(column)?,
            AlterTable::ModifyCompression(name, compression) => self.set_compression(&name, compression)?,
            AlterTable::RenameColumn(old, new) => self.rename_column(&old, new)?,
            AlterTable::AddConstraint(constraint) => self.add_constraints(vec![constraint]).await?,
            AlterTable::DropConstraint(name, options) => self.drop_constraint(&name, options).await?,
            AlterTable::RenameConstraint(old, new) => self.rename_property(self.find_constraint(&old)?, new)?,
            AlterTable::ValidateConstraint(name) => self.validate_constraint(&name).await?,
            AlterTable::AlterConstraint(name, deferral) => self.set_deferral(&name, deferral)?,
            AlterTable::Rename(name) => {
                crate::commands::objects::authorize_creation(self.context, &self.database, self.table.schema_name())
                    .await?;
                self.rename_table(&name).await?;
            }
            AlterTable::Comment(text) => {
                model::schema::check_comment(&text)?;
                self.table.comment = Some(text).filter(|text| !text.is_empty());
            }
            AlterTable::Expiry(expiry) => expiries.push(expiry),
            AlterTable::ChunkOptions(options) => {
                declarations::set_chunk_options(self.context, &mut self.table, &options).await?
            }
            AlterTable::Ignored(name) => self.context.notice("00000", format!("{name} is accepted but has no effect")),
            AlterTable::AddTag(_)
            | AlterTable::DropTag(_)
            | AlterTable::ModifyTag(_)
            | AlterTable::RenameTag(..)
            | AlterTable::SetTags(_) => {
                fail!(WrongObjectType, "\"{}\" is not a super table and has no tags", self.table.name)
            }
        }
        Ok(())
    }

    /// Checks the existing rows, and stores the new definitions.
    async fn finish(&mut self) -> Result<CatalogOutcome> {
        self.finish_with(RelationEdit::default()).await
    }

    /// Runs [`Self::finish`], and stores the changes to `views` in the same edit.
    async fn finish_with(&mut self, views: RelationEdit) -> Result<CatalogOutcome> {
        if self.table.columns.is_empty() {
            fail!(InvalidTableDefinition, "a table needs at least one column");
        }
        declarations::check_rules(self.context, &self.before, &self.table)?;
        if self.table.suid != Suid::NEW && !(self.unchecked_columns.is_empty() && self.unchecked_constraints.is_empty())
        {
            self.check_existing_rows().await?;
        }
        let relations =
            [&self.table].into_iter().chain(self.related.values()).chain(&views.relations).cloned().collect();
        let edit = RelationEdit { relations, ..views };
        if !self.context.defers_ddl() {
            self.context.announce_edits(&[&edit]).await?;
        }
        put_relations(self.context, self.database.id, edit).await
    }

    /// Locks another table and adds it to the edit. Its version rises, so that its writers notice the change. Returns
    /// the edited table itself if `other` is that one.
    async fn include_table(&mut self, other: &Relation) -> Result<&mut Relation> {
        if other.suid == self.table.suid {
            return Ok(&mut self.table);
        }
        check_editable(self.context, &self.database, other)?;
        let (_, locked) = lock_table(self.context, other).await?;
        Ok(self.related.entry(other.suid).or_insert(locked))
    }

    /// Returns the database as it is with the changes so far.
    fn edited_database(&self) -> Database {
        let mut database = Database::clone(&self.database);
        database.relations.remove(&self.before.name);
        for table in self.related.values().chain([&self.table]) {
            database.relations.insert(table.name.clone(), Arc::new(table.clone()));
        }
        database
    }

    fn column(&self, name: &str) -> Result<&Column> {
        self.table.column(name).ok_or_else(|| undefined_column(&self.table, "column", name))
    }

    fn column_mut(&mut self, name: &str) -> Result<&mut Column> {
        let found = self.table.columns.iter_mut().find(|column| column.name == name);
        found.ok_or_else(|| undefined_column(&self.before, "column", name))
    }
}

fn changes_columns(action: &AlterTable) -> bool {
    matches!(
        action,
        AlterTable::AddColumn { .. }
            | AlterTable::DropColumn(..)
            | AlterTable::ModifyColumn(_)
            | AlterTable::AlterColumn(_, AlterColumn::Type(..) | AlterColumn::EnumType(..))
    )
}

/// Stores the definition of a table that becomes a hypertable, and makes its column `time` NOT NULL.
pub(crate) async fn store_hypertable(
    context: &mut StatementContext,
    database: &Database,
    table: Relation,
    time: &Column,
) -> Result<()> {
    let mut editor = TableEditor::open(context, database, &table).await?;
    editor.table = table;
    editor.alter_column(&time.name, AlterColumn::Nullable(false)).await?;
    editor.finish().await.map(drop)
}

/// Gives a column the values of an expression, without changing its type.
pub(crate) async fn rewrite_column(
    context: &mut StatementContext,
    table: model::Suid,
    column: &model::schema::Column,
    expression: String,
) -> Result<()> {
    let Some(table) = sql_context::plain_table::PlainTable::find(&context.plane().catalog(), table) else {
        return Ok(());
    };
    let mut editor = TableEditor::open(context, &table.database, &table.relation).await?;
    editor.change_type(&column.name, column.data_type, Some(expression)).await?;
    editor.finish().await.map(drop)
}
