//! Adds, changes and drops the columns of a plain table.
//!
//! Stored cells never change their type. A column that needs values is added as a hidden column, filled, and then
//! shown in place of the old one, so that readers and a rollback see none of the work.

use std::mem::discriminant;

use model::catalog::CatalogChange;
use model::catalog::relations::RelationEdit;
use model::quote::double_quote;
use model::schema::property::Property;
use model::schema::{COLUMN_NAME_BYTES, Column, Compression, Relation, RelationKind};
use model::{ColumnId, DataType, Result, error, fail};

use super::expressions::{ExpressionRole, uses_column};
use super::string_casts::spell_out_casts;
use super::{TableEditor, naming, with_explicit_properties};
use crate::commands::ddl::column_types::{resolve_column_types, type_rules};
use crate::commands::objects::columns::SequenceBinder;
use crate::commands::timescale::declarations;
use crate::statement::internal_queries::quoted_name;
use crate::statement::txn::overlay::find_unchanged;
use crate::values::column_type;
use syntax::parser::table_expression;
use syntax::pgtype::PgType;
use syntax::statement::{AlterColumn, ColumnSequence, Constraint};

/// Returns whether `new` is the same string or binary type as `old`, but longer.
fn is_longer(old: DataType, new: DataType) -> bool {
    let has_length = old.is_text() || matches!(old, DataType::Varbinary(_) | DataType::Geometry(_));
    has_length && discriminant(&old) == discriminant(&new) && new.length_limit() > old.length_limit()
}

impl TableEditor<'_> {
    /// Makes a text column hold the labels of an enum, or any text.
    pub(super) fn set_enum(&mut self, name: &str, type_name: Option<&syntax::statement::TableName>) -> Result<()> {
        let Column { id, default, .. } = self.column(name)?.clone();
        self.table.properties.retain(|property| {
            !matches!(property, Property::EnumColumn((column, _)) | Property::Total((column, _))
                if *column == id)
        });
        let Some(type_name) = type_name else { return Ok(()) };
        let enum_type = crate::commands::objects::definitions::find_enum(self.context, &self.database, type_name)?;
        if let Some(label) = default
            .as_deref()
            .map(syntax::parser::parse_expression)
            .transpose()?
            .as_ref()
            .and_then(syntax::build::as_string_literal)
        {
            enum_type.position(label)?;
        }
        self.table.properties.push(Property::EnumColumn((id, enum_type)));
        Ok(())
    }

    /// Returns the table's definition in the stored catalog.
    pub(super) fn stored_table(&self) -> Result<Relation> {
        find_unchanged(&self.context.engine.plane.catalog(), &self.table).cloned()
    }

    /// Raises the version of the stored definition without a visible change, and adds `column` as a hidden column.
    pub(super) async fn update_stored_table(&mut self, column: Option<&Column>) -> Result<()> {
        let mut stored = self.stored_table()?;
        if stored.properties.is_empty() {
            stored = with_explicit_properties(&stored);
        }
        let hide = |column: &Column| Column::new(column.id, format!(".hidden.{}", column.id), column.data_type);
        stored.properties.extend(column.map(hide).map(Property::HiddenColumn));
        stored.next_column = self.table.next_column;
        let edit = RelationEdit { relations: vec![stored], ..RelationEdit::default() };
        let change = CatalogChange::PutRelations { database: self.database.id, edit };
        supervisor::untracked(self.context.engine.plane.change_catalog(change)).await?;
        self.table.version += 1;
        self.context.pending_ddl.iter().for_each(|pending| pending.0.follow_stored(&self.table));
        Ok(())
    }

    fn allocate_column_id(&mut self) -> Result<ColumnId> {
        let id = self.table.next_column;
        if id.0 == u16::MAX {
            return Err(error!(TooManyColumns, "table \"{}\" has run out of column ids", self.table.name)
                .with_hint("Copy its rows into a new table"));
        }
        self.table.next_column = id.next();
        Ok(id)
    }

    fn check_column_name(&self, name: &str) -> Result<()> {
        if self.table.column(name).is_some() {
            fail!(DuplicateColumn, "column \"{name}\" of relation \"{}\" already exists", self.local_name());
        }
        naming::check_length("column", name, COLUMN_NAME_BYTES)
    }

    /// Returns the editor for the default and the sequence of a column.
    pub(super) fn sequence_binder(&mut self, name: &str) -> Result<SequenceBinder<'_>> {
        let at = self.table.columns.iter().position(|column| column.name == name);
        let at = at.ok_or_else(|| super::undefined_column(&self.table, "column", name))?;
        Ok(SequenceBinder { context: self.context, database: &self.database, table: &mut self.table, at })
    }

    /// Appends a column to the definition, and returns its id.
    pub(super) fn push_column(&mut self, column: Column) -> Result<ColumnId> {
        self.check_column_name(&column.name)?;
        column.comment.as_deref().map_or(Ok(()), model::schema::check_comment)?;
        let id = self.allocate_column_id()?;
        self.table.columns.push(Column { id, ..column });
        Ok(id)
    }

    /// Returns whether a column is GENERATED ALWAYS AS an expression.
    pub(super) fn is_generated(&self, id: ColumnId) -> bool {
        self.table.generated_columns().any(|generated| generated.column == id)
    }

    /// Runs ADD COLUMN.
    pub(super) async fn add_column(
        &mut self,
        mut column: Column,
        constraints: Vec<Constraint>,
        sequence: Option<ColumnSequence>,
    ) -> Result<()> {
        crate::commands::ddl::composite_key::reject_unresolved(&constraints)?;
        resolve_column_types(self.context, RelationKind::Plain, [&mut column])?;
        self.push_column(column.clone())?;
        self.sequence_binder(&column.name)?.define(sequence.as_ref())?;
        let column = self.column(&column.name)?.clone();
        Box::pin(self.check_new_default(&column)).await?;
        self.check_default(&column)?;
        self.add_constraints(constraints).await?;
        self.unchecked_columns.insert(column.id);
        let generated = self
            .table
            .generated_columns()
            .find(|generated| generated.column == column.id)
            .map(|generated| generated.expression.clone());
        if generated.is_some() || column.default.is_some() {
            self.fill_column(&column, &self.table.clone(), generated.as_deref()).await
        } else if self.context.defers_ddl() {
            self.update_stored_table(Some(&column)).await
        } else {
            Ok(())
        }
    }

    /// Returns the names of the other columns that are generated from `column`.
    fn generated_from(&self, column: &Column) -> Vec<String> {
        let others = self.table.generated_columns().filter(|generated| generated.column != column.id);
        let users = others.filter(|generated| uses_column(&Property::Generated((*generated).clone()), column));
        users.filter_map(|generated| Some(self.table.column_by_id(generated.column)?.name.clone())).collect()
    }

    /// Runs DROP COLUMN, which also drops the table's indexes and constraints on the column.
    pub(super) async fn drop_column(&mut self, name: &str, cascade: bool) -> Result<()> {
        let object = format!("column {name} of table {}", self.table.name);
        let generated = self.generated_from(self.column(name)?);
        for dependent in &generated {
            let notice = super::drop::check_cascade(&object, &format!("column {dependent}"), cascade)?;
            self.context.notice("00000", notice);
        }
        for name in generated.iter().map(String::as_str).chain([name]) {
            let column = self.column(name)?.clone();
            declarations::check_droppable(&self.table, &column)?;
            self.table.edit_hypertable_options(|options| options.segments.retain(|id| *id != column.id));
            while let Some(at) = self.table.properties.iter().rposition(|property| uses_column(property, &column)) {
                self.remove_property(at, &object, cascade).await?;
            }
            self.table.columns.retain(|other| other.id != column.id);
        }
        Ok(())
    }

    /// Runs RENAME COLUMN.
    pub(super) fn rename_column(&mut self, old: &str, new: String) -> Result<()> {
        self.column(old)?;
        self.check_column_name(&new)?;
        for text in self.table.properties.iter_mut().flat_map(Property::expressions_mut) {
            *text = table_expression::rename_column(text, old, &new)?;
        }
        self.column_mut(old)?.name = new;
        Ok(())
    }

    /// Runs TDengine's MODIFY COLUMN, which can only lengthen a column and change its compression.
    pub(super) fn modify_column(&mut self, new: Column) -> Result<()> {
        let old = self.column(&new.name)?.data_type;
        let data_type = type_rules(self.context, RelationKind::Plain).resolve_modified(new.data_type, old)?;
        if data_type != old && !is_longer(old, data_type) {
            return Err(error!(
                InvalidTableDefinition,
                "cannot change column \"{}\" from type {old} to {}", new.name, new.data_type
            )
            .with_hint("Use ALTER COLUMN … TYPE."));
        }
        self.column_mut(&new.name)?.data_type = data_type;
        self.set_compression(&new.name, new.compression)
    }

    /// Changes the compression options that are given.
    pub(super) fn set_compression(&mut self, name: &str, compression: Compression) -> Result<()> {
        let column = self.column_mut(name)?;
        column.compression = compression.with_defaults(&column.compression);
        column.compression.check(name, column.data_type)
    }

    /// Runs ALTER COLUMN.
    pub(super) async fn alter_column(&mut self, name: &str, change: AlterColumn) -> Result<()> {
        let id = self.column(name)?.id;

        match change {
            AlterColumn::Type(data_type, using) => {
                self.change_type(name, data_type, using).await?;
                self.set_enum(name, None)?;
            }
            AlterColumn::EnumType(type_name, using) => {
                let using =
                    format!("CAST(({}) AS {})", using.unwrap_or_else(|| double_quote(name)), quoted_name(&type_name));
                self.change_type(name, DataType::Text, Some(using)).await?;
                self.set_enum(name, Some(&type_name))?;
            }
            AlterColumn::Default(_) | AlterColumn::Sequence(ColumnSequence::AddIdentity(..))
                if self.is_generated(id) =>
            {
                fail!(SyntaxError, "column \"{name}\" is a generated column")
            }
            AlterColumn::Sequence(change) => self.sequence_binder(name)?.change(&change)?,
            AlterColumn::Default(default) => {
                self.sequence_binder(name)?.set_default(default)?;
                Box::pin(self.check_new_default(self.column(name)?)).await?;
                self.check_default(self.column(name)?)?;
            }
            AlterColumn::Nullable(true) if self.table.primary_key.contains(&id) => {
                fail!(InvalidTableDefinition, "column \"{name}\" is in a primary key")
            }
            AlterColumn::Nullable(nullable) => {
                self.column_mut(name)?.nullable = nullable;
                self.unchecked_columns.insert(id);
            }
            AlterColumn::DropExpression { if_exists: false } if !self.is_generated(id) => {
                fail!(ObjectNotInPrerequisiteState, "column \"{name}\" is not a generated column")
            }
            AlterColumn::DropExpression { .. } => {
                self.table
                    .properties
                    .retain(|property| !matches!(property, Property::Generated(generated) if generated.column == id));
            }
        }
        Ok(())
    }

    pub(super) async fn change_type(&mut self, name: &str, data_type: DataType, using: Option<String>) -> Result<()> {
        let old = self.column(name)?.clone();
        let mut new = Column { data_type, ..old.clone() };
        resolve_column_types(self.context, RelationKind::Plain, [&mut new])?;
        if let Some(generated) = self.generated_from(&old).first() {
            fail!(FeatureNotSupported, "cannot alter type of column \"{name}\": \"{generated}\" is generated from it");
        }
        if using.is_some() && self.is_generated(old.id) {
            fail!(InvalidTableDefinition, "cannot use USING for generated column \"{name}\"");
        }
        let from = old.data_type;
        let to = new.data_type;
        self.keep_padding_rules(&old, to)?;
        let keeps_cells = from == to || (from.is_plain_text() && (to == DataType::Text || is_longer(from, to)));
        let expression = match using {
            Some(text) => self.check_expression(&text, ExpressionRole::Conversion).await?,
            None if keeps_cells => return self.column_mut(name).map(|column| *column = new),
            None if from.is_text() && !to.is_text() => {
                return Err(error!(DatatypeMismatch, "column \"{name}\" cannot be cast automatically to type {to}")
                    .with_hint("Give the conversion in a USING clause."));
            }
            None => double_quote(name),
        };
        declarations::check_not_shard_key(&self.table, &old)?;
        // The default is stored in UTC. Read as a date or local time, it would lose its offset.
        if let (DataType::TimestampTz(_) | DataType::Timestamp, DataType::Date | DataType::LocalTimestamp(_)) =
            (from, to)
            && let Some(default) = new.default.as_mut().filter(|default| default.contains('\''))
        {
            *default = format!("({default})::timestamptz");
        }
        self.check_default(&new)?;
        (new.id, new.compression.encode) = (self.allocate_column_id()?, None);
        // Each conversion of a statement reads the values from before the statement.
        let source =
            if self.before.column(name).is_some_and(|column| column.id == old.id) { &self.before } else { &self.table };
        self.fill_column(&new, &source.clone(), Some(&expression)).await?;
        self.sequence_binder(name)?.pass_counter_to(new.id).await?;
        self.replace_column(&old, new).await
    }

    /// Makes the checks and indexes keep their casts, if a string column becomes a `char(n)` or stops being one.
    fn keep_padding_rules(&mut self, column: &Column, to: DataType) -> Result<()> {
        let is_string = |data_type| matches!(column_type(data_type), PgType::TEXT | PgType::VARCHAR);
        let changes_rules = match (column.data_type, to) {
            (DataType::Char(_), _) => is_string(to) && self.table.has_postgres_chars(),
            (from, DataType::Char(_)) => is_string(from),
            _ => false,
        };
        if changes_rules {
            let table = self.table.clone();
            for expression in self.table.properties.iter_mut().flat_map(Property::expressions_mut) {
                *expression = spell_out_casts(expression, &table, column, column_type(to))?;
            }
        }
        Ok(())
    }

    /// Puts the filled column `new` in the place of `old`, and marks everything that uses it as unchecked.
    async fn replace_column(&mut self, old: &Column, new: Column) -> Result<()> {
        let mutable_keys = self.list_mutable_keys(old).await;
        self.table.remap_columns(|id| if id == old.id { new.id } else { id });
        *self.column_mut(&old.name)? = new.clone();
        self.unchecked_columns.insert(new.id);
        for mut property in self.table.properties.clone().into_iter().filter(|property| uses_column(property, &new)) {
            self.unchecked_constraints.extend(property.label().map(|(id, _)| id));
            let is_index = matches!(property, Property::Index(_));
            for text in property.expressions_mut() {
                let stays_immutable = is_index && !mutable_keys.contains(text);
                let role = if stays_immutable { ExpressionRole::StoredIndexKey } else { ExpressionRole::Stored };
                self.check_expression(text, role).await?;
            }
            let connected: Vec<_> = match &property {
                Property::ForeignKey(key) => {
                    self.database.parent_of(key).into_iter().map(|(parent, _)| parent).collect()
                }
                Property::Index(_) => {
                    self.database.references_to(&self.table).into_iter().map(|(child, _)| child).collect()
                }
                _ => Vec::new(),
            };
            for table in connected {
                self.include_table(&table).await?;
            }
        }
        Ok(())
    }
}
