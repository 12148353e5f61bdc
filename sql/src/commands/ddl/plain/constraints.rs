//! Adds, changes and drops the constraints of a plain table.

use datafusion::arrow::datatypes::DataType as Arrow;
use model::access::Privileges;
use model::schema::Relation;
use model::schema::namespace::is_temporary_schema;
use model::schema::property::{Check, Deferral, ForeignKey, Generated, Index, IndexKey, Property};
use model::{ColumnId, Precision, Result, Suid, error, fail};
use syntax::statement::{HYPERTABLE_CONSTRAINT, decode_hypertable};

use super::TableEditor;
use super::drop::drop_reference;
use super::expressions::ExpressionRole;
use crate::statement::{notice_skipped, resolve};
use sql_context::access::Need;
use syntax::parser::table_expression::referenced_columns;
use syntax::statement::{ColumnName, Constraint, ConstraintKind, DropOptions, Reference};

/// Returns the ids of the named columns of a key.
pub(super) fn resolve_columns(table: &Relation, names: &[ColumnName]) -> Result<Vec<ColumnId>> {
    let mut ids = Vec::new();
    for ColumnName { name, position } in names {
        match table.column(name) {
            None => return Err(error!(UndefinedColumn, "column \"{name}\" named in key does not exist").at(*position)),
            Some(column) if ids.contains(&column.id) => {
                fail!(DuplicateColumn, "column \"{name}\" appears twice in key")
            }
            Some(column) => ids.push(column.id),
        }
    }
    Ok(ids)
}

/// Returns the names of columns.
pub(super) fn column_names(table: &Relation, ids: &[ColumnId]) -> Vec<String> {
    ids.iter().filter_map(|id| table.column_by_id(*id)).map(|column| column.name.clone()).collect()
}

/// Returns the id of the unique index on exactly these columns, and the position of each column in it.
fn find_referenced_key(parent: &Relation, columns: &[ColumnId]) -> Result<(u32, Vec<u16>)> {
    let positions = |index: &Index| -> Option<Vec<u16>> {
        let keys = index.columns().filter(|keys| keys.len() == columns.len() && index.predicate.is_none())?;
        columns.iter().map(|id| keys.iter().position(|key| key == id).map(|at| at as u16)).collect()
    };
    let matching = parent.unique_keys().into_iter().filter_map(|index| Some((positions(&index)?, index)));
    let name = &parent.name;
    match matching.min_by_key(|(_, index)| index.deferral != Deferral::NotDeferrable) {
        Some((positions, index)) if index.deferral == Deferral::NotDeferrable => Ok((index.id, positions)),
        Some(_) => fail!(ObjectNotInPrerequisiteState, "cannot reference a deferrable key of table \"{name}\""),
        None if columns.is_empty() => fail!(UndefinedObject, "there is no primary key for referenced table \"{name}\""),
        None => fail!(
            InvalidForeignKey,
            "there is no unique constraint matching given keys for referenced table \"{name}\""
        ),
    }
}

/// Checks that the columns of a foreign key can be compared with those that they reference.
pub(super) fn check_key_types(
    child: &Relation,
    key: &ForeignKey,
    parent: &Relation,
    referenced: &[ColumnId],
) -> Result<()> {
    let pairs = key.columns.iter().zip(referenced);
    for (referencing, other) in
        pairs.filter_map(|(column_id, other)| child.column_by_id(*column_id).zip(parent.column_by_id(*other)))
    {
        if [referencing.data_type, other.data_type].contains(&model::DataType::WideNumeric) {
            fail!(FeatureNotSupported, "a numeric column in a foreign key needs a precision, such as numeric(38)");
        }
        let [left, right] = [referencing, other].map(|column| column.data_type.query_arrow(Precision::default()));
        let is_exact = |data_type: &Arrow| data_type.is_integer() || data_type.is_decimal();
        let are_times =
            matches!((&left, &right), (Arrow::Timestamp(_, zone), Arrow::Timestamp(_, other)) if zone == other);
        if !(left == right
            || are_times
            || (is_exact(&left) && is_exact(&right))
            || (left.is_floating() && right.is_floating()))
        {
            return Err(error!(DatatypeMismatch, "foreign key constraint \"{}\" cannot be implemented", key.name)
                .with_detail(format!(
                    "Column \"{}\" has type {}, but references \"{}\" of type {}.",
                    referencing.name, referencing.data_type, other.name, other.data_type
                )));
        }
    }
    Ok(())
}

impl TableEditor<'_> {
    /// Adds constraints. Foreign keys come last, because they may reference a key in the same list.
    pub(super) async fn add_constraints(&mut self, mut constraints: Vec<Constraint>) -> Result<()> {
        constraints.sort_by_key(|constraint| match constraint.kind {
            ConstraintKind::Key { primary: true, .. } => 0,
            ConstraintKind::ForeignKey(_) => 2,
            _ => 1,
        });

        for Constraint { name, kind, deferral, validated, .. } in constraints {
            let validated = validated || self.table.suid == Suid::NEW;
            let key = |primary| Index { unique: true, primary, is_constraint: true, deferral, ..Index::default() };
            match kind {
                ConstraintKind::Key { primary, columns, included } => {
                    let keys = resolve_columns(&self.table, &columns)?.into_iter().map(IndexKey::Column).collect();
                    let index = Index { keys, included: resolve_columns(&self.table, &included)?, ..key(primary) };
                    let is_same = |old: &Index| old.is_constraint && old.keys == index.keys && old.deferral == deferral;
                    // In a new table, an unnamed UNIQUE constraint that repeats an earlier key is left out.
                    if self.table.suid != Suid::NEW || primary || name.is_some() || !self.table.indexes().any(is_same) {
                        self.add_index(name, index)?;
                    }
                }
                ConstraintKind::KeyFromIndex { primary, index } => {
                    self.promote_index(&index, name, key(primary)).await?
                }
                ConstraintKind::Property(property) => self.table.properties.push(*property),
                ConstraintKind::EnumType(column, name) => self.set_enum(&column, Some(&name))?,
                // A dump carries the properties of a hypertable in a CHECK constraint.
                ConstraintKind::Check(text)
                    if name.as_deref() == Some(HYPERTABLE_CONSTRAINT)
                        && let Some((properties, _)) = decode_hypertable(&text) =>
                {
                    properties.into_iter().for_each(|property| self.table.replace_property(property));
                    crate::commands::timescale::declarations::omit_impossible_tiering(
                        self.context,
                        &self.database,
                        &mut self.table,
                    );
                }
                ConstraintKind::Check(text) => self.add_check(name, &text, validated).await?,
                ConstraintKind::ForeignKey(reference) => {
                    self.add_foreign_key(name, reference, deferral, validated).await?
                }
                ConstraintKind::Generated(column, text) => self.add_generated(&column, &text).await?,
            }
        }
        Ok(())
    }

    /// Adds an index, a UNIQUE constraint or the primary key, and gives it an id and a name.
    pub(super) fn add_index(&mut self, name: Option<String>, mut index: Index) -> Result<()> {
        let (columns, suffix) = match index.primary {
            true => (Vec::new(), "pkey"),
            false => (self.key_labels(&index), if index.is_constraint { "key" } else { "idx" }),
        };
        if index.primary {
            if !self.table.primary_key.is_empty() {
                fail!(
                    InvalidTableDefinition,
                    "multiple primary keys for table \"{}\" are not allowed",
                    self.local_name()
                );
            }
            self.table.primary_key = index.columns().unwrap_or_default();
            for column in self
                .table
                .columns
                .iter_mut()
                .filter(|column| column.nullable && self.table.primary_key.contains(&column.id))
            {
                column.nullable = false;
                self.unchecked_columns.insert(column.id);
            }
        }
        (index.id, index.name) = self.choose_label(name, &columns, suffix)?;
        self.unchecked_constraints.insert(index.id);
        self.table.properties.push(Property::Index(index));
        Ok(())
    }

    /// Runs ADD CONSTRAINT … USING INDEX.
    async fn promote_index(&mut self, index: &str, name: Option<String>, key: Index) -> Result<()> {
        let (at, old) = self.find_index(index)?;
        if !old.unique || old.is_constraint || old.predicate.is_some() || old.columns().is_none() {
            return Err(error!(WrongObjectType, "index \"{index}\" cannot become a constraint")
                .with_hint("Use a unique index on columns, without a WHERE clause."));
        }
        self.remove_property(at, &format!("index {index}"), false).await?;
        self.add_index(name.or(Some(old.name)), Index { keys: old.keys, included: old.included, ..key })
    }

    /// Adds a CHECK constraint.
    pub(super) async fn add_check(&mut self, name: Option<String>, text: &str, validated: bool) -> Result<()> {
        let expression = self.check_expression(text, ExpressionRole::Check).await?;
        let columns = Some(referenced_columns(&expression)?).filter(|columns| columns.len() == 1).unwrap_or_default();
        let (id, name) = self.choose_label(name, &columns, "check")?;
        self.unchecked_constraints.insert(id);
        self.table.properties.push(Property::Check(Check { id, name, expression, validated, comment: None }));
        Ok(())
    }

    async fn add_generated(&mut self, name: &str, text: &str) -> Result<()> {
        let column = self.column(name)?;
        if column.default.is_some() || self.is_generated(column.id) {
            fail!(SyntaxError, "column \"{name}\" has more than one default or generation expression");
        }
        let (column, data_type) = (column.id, column.data_type);
        let expression = self.check_expression(text, ExpressionRole::Generated(data_type)).await?;
        self.table.properties.push(Property::Generated(Generated { column, expression }));
        for generated in self.table.generated_columns() {
            let is_generated =
                |name: &String| self.table.column(name).is_some_and(|column| self.is_generated(column.id));
            if let Some(name) = referenced_columns(&generated.expression)?.into_iter().find(is_generated) {
                fail!(InvalidObjectDefinition, "cannot use generated column \"{name}\" in a generation expression");
            }
        }
        Ok(())
    }

    async fn add_foreign_key(
        &mut self,
        name: Option<String>,
        reference: Reference,
        deferral: Deferral,
        validated: bool,
    ) -> Result<()> {
        let parent = self.lock_parent(&reference).await?;

        if self.context.temporary.is_emptied_on_commit(parent.suid) && !self.is_cleared_on_commit {
            fail!(FeatureNotSupported, "a table that keeps its rows cannot reference one with ON COMMIT DELETE ROWS");
        }
        if let Some(table) = [&self.table, &parent].into_iter().find(|table| !table.is_at_home()) {
            return Err(error!(FeatureNotSupported, "table \"{}\" cannot be part of a foreign key", table.name)
                .with_detail("It was created by an earlier release, or with placement = 'spread' or 'sharded'.")
                .with_hint("Copy it into a table made by CREATE TABLE … (LIKE … INCLUDING ALL), and rename that."));
        }

        let columns = resolve_columns(&self.table, &reference.columns)?;
        let referenced = match reference.parent_columns.as_slice() {
            [] => parent.primary_key.clone(),
            named => resolve_columns(&parent, named)?,
        };
        let (parent_key, key_positions) = find_referenced_key(&parent, &referenced)?;
        if columns.len() != referenced.len() {
            fail!(InvalidForeignKey, "number of referencing and referenced columns for foreign key disagree");
        }

        let (id, name) = self.choose_label(name, &column_names(&self.table, &columns), "fkey")?;
        let Reference { match_full, on_delete, on_update, .. } = reference;
        let parent_series = parent.series().to_owned();
        let key = ForeignKey {
            id,
            name,
            columns,
            parent_series,
            parent_key,
            key_positions,
            match_full,
            on_delete,
            on_update,
            deferral,
            validated,
            comment: None,
        };

        check_key_types(&self.table, &key, &parent, &referenced)?;
        self.unchecked_constraints.insert(id);
        self.table.properties.push(Property::ForeignKey(key));
        Ok(())
    }

    /// Resolves and locks the table that a new foreign key references, which may be the one that is being created.
    async fn lock_parent(&mut self, Reference { parent, .. }: &Reference) -> Result<Relation> {
        let context = &*self.context;
        let scope = context.name_scope();
        let (database, schema) = resolve::locate(context.plane(), &scope, parent).await?;
        if database.id != self.database.id {
            return Err(
                error!(FeatureNotSupported, "a foreign key cannot reference another database").at(parent.position)
            );
        }
        let is_own = |stored: &str| {
            (stored == self.table.name || database.has_object(stored)).then(|| stored == self.table.name)
        };
        if scope.path.find(schema, &parent.name, is_own) == Some(true) {
            return Ok(self.table.clone());
        }
        let found =
            resolve::table(context.plane(), &context.name_scope(), parent, Need::Any(Privileges::REFERENCES)).await?;
        if is_temporary_schema(found.relation()?.schema_name()) != is_temporary_schema(self.table.schema_name()) {
            fail!(InvalidTableDefinition, "a foreign key cannot connect a temporary and a permanent table");
        }
        self.include_table(found.relation()?).await.cloned()
    }

    /// Returns the position of a constraint among the properties.
    pub(super) fn find_constraint(&self, name: &str) -> Result<usize> {
        let at = self.table.properties.iter().position(|property| match property {
            Property::Index(index) if !index.is_constraint => false,
            other => other.label().is_some_and(|label| label.1 == name),
        });
        at.ok_or_else(|| {
            error!(UndefinedObject, "constraint \"{name}\" of relation \"{}\" does not exist", self.local_name())
        })
    }

    /// Runs DROP CONSTRAINT.
    pub(super) async fn drop_constraint(&mut self, name: &str, options: DropOptions) -> Result<()> {
        match self.find_constraint(name) {
            Err(error) if options.if_exists => notice_skipped(self.context, "00000", &error.fields().message),
            at => {
                self.remove_property(at?, &format!("constraint {name} on table {}", self.table.name), options.cascade)
                    .await?
            }
        }
        Ok(())
    }

    /// Removes a property and, with `cascade`, the foreign keys that reference it. `object` describes what the
    /// statement drops.
    pub(super) async fn remove_property(&mut self, at: usize, object: &str, cascade: bool) -> Result<()> {
        let removed = self.table.properties.remove(at);
        self.include_parent(&removed).await?;
        let Property::Index(index) = removed else { return Ok(()) };
        if index.primary {
            self.table.primary_key.clear();
        }
        for (child, key) in self.edited_database().references_to(&self.table) {
            if key.parent_key == index.id {
                let notice = drop_reference(self.include_table(&child).await?, &key, object, cascade)?;
                self.context.notice("00000", notice);
            }
        }
        Ok(())
    }

    /// Runs VALIDATE CONSTRAINT. It checks the rows even if they were checked before, which is useful after a restore.
    pub(super) async fn validate_constraint(&mut self, name: &str) -> Result<()> {
        let at = self.find_constraint(name)?;
        let property = &mut self.table.properties[at];
        self.unchecked_constraints.extend(property.label().map(|(id, _)| id));
        if let Property::Check(Check { validated, .. }) | Property::ForeignKey(ForeignKey { validated, .. }) = property
        {
            *validated = true;
        }
        self.include_parent(&self.table.properties[at].clone()).await
    }

    /// Adds the referenced table to the edit, if `property` is a foreign key.
    async fn include_parent(&mut self, property: &Property) -> Result<()> {
        if let Property::ForeignKey(key) = property
            && let Some((parent, _)) = self.database.parent_of(key)
        {
            self.include_table(&parent).await?;
        }
        Ok(())
    }

    /// Runs ALTER CONSTRAINT.
    pub(super) fn set_deferral(&mut self, name: &str, deferral: Deferral) -> Result<()> {
        let at = self.find_constraint(name)?;
        let Property::ForeignKey(key) = &mut self.table.properties[at] else {
            fail!(WrongObjectType, "constraint \"{name}\" is not a foreign key constraint");
        };
        key.deferral = deferral;
        Ok(())
    }
}
