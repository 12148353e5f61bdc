//! The effects of dropping or renaming an object on the views, sequences and defaults that depend on it.
//!
//! Dependencies are not stored. They are found in the text of the database's views and defaults.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use model::catalog::relations::{RelationEdit, RelationGroup};
use model::catalog::{CatalogChange, Database, View};
use model::schema::namespace::{split_name, stored_name};
use model::schema::property::Property;
use model::schema::sequence::{Sequence, SequenceDefinition, sequence_reference, serial_default};
use model::schema::{Column, Relation};
use model::{DatabaseId, Result, Suid, error};
use sql_context::catalogs::pg::user_objects::{list_mentioned, list_required};

use super::sequences::resolve_options;
use super::{SchemaObject, check_name_free, edited, put_relations, referenced_sequence, views};
use crate::commands::ddl::plain::drop::{check_cascade, dependency_error, plan_drops};
use crate::statement::StatementContext;
use syntax::parser::{map_sequence_names, qualify_tables};
use syntax::statement::{DropBehavior, SequenceClauses};

/// The objects that one DROP statement removes, by database.
#[derive(Default)]
pub(crate) struct DropSet(BTreeMap<DatabaseId, DatabaseDrop>);

/// The objects that a statement removes from one database.
struct DatabaseDrop {
    database: Arc<Database>,
    edit: RelationEdit,
    /// The plain tables, which enter the edit once they are locked.
    tables: Vec<Arc<Relation>>,
    /// The kind of each dropped object, by its stored name.
    names: BTreeMap<String, &'static str>,
}

impl DropSet {
    fn entry(&mut self, database: &Arc<Database>) -> &mut DatabaseDrop {
        let new = || DatabaseDrop {
            database: Arc::clone(database),
            edit: RelationEdit::default(),
            tables: Vec::new(),
            names: BTreeMap::new(),
        };
        self.0.entry(database.id).or_insert_with(new)
    }

    /// Adds an object, and the sequences that it owns.
    pub(crate) fn add(&mut self, database: &Arc<Database>, object: &SchemaObject) {
        let entry = self.entry(database);
        entry.names.insert(object.name().to_owned(), object.kind().noun());
        match object {
            SchemaObject::Table(record) if record.is_schema() || record.definition().is_some() => {
                entry.edit.dropped.push(record.suid)
            }
            SchemaObject::Table(table) => {
                entry.tables.push(Arc::clone(table));
                entry
                    .names
                    .extend(database.sequences_owned_by(table).map(|sequence| (sequence.name.clone(), "sequence")));
            }
            SchemaObject::View(view) => entry.edit.dropped.push(view.suid),
            SchemaObject::Sequence(sequence) if sequence.is_standalone() => {
                entry.edit.dropped.push(sequence.relation.suid)
            }
            SchemaObject::Sequence(sequence) => {
                edited(&mut entry.edit, &sequence.relation).remove_sequence(sequence.column)
            }
        }
    }

    /// Adds a table that the caller drops itself, so that only the views on it are handled here.
    pub(crate) fn add_name(&mut self, database: &Arc<Database>, name: &str) {
        self.entry(database).names.insert(name.to_owned(), "table");
    }

    /// Adds the table of a materialized view or TSMA.
    pub(crate) fn add_time_series(&mut self, database: &Arc<Database>, table: &Relation) {
        self.add_name(database, &table.name);
        self.entry(database).edit.dropped.push(table.suid);
    }

    /// Drops the objects, after dealing with their dependents as `behavior` says.
    pub(crate) async fn execute(
        mut self,
        context: &mut StatementContext,
        behavior: Option<DropBehavior>,
    ) -> Result<()> {
        for entry in self.0.values_mut() {
            entry.include_tables(context, behavior).await?;
            entry.include_callers(context, behavior)?;
            entry.include_views(context, behavior)?;
            entry.include_defaults(context, behavior)?;
            if behavior == Some(DropBehavior::Cascade) {
                context.note_implied_objects(entry.names.keys().cloned());
            }
        }
        let mut dependents = crate::commands::streams::dependents::Dependents::default();
        for entry in self.0.values_mut() {
            dependents.add(context, &entry.database, &entry.names, &mut entry.edit, behavior)?;
        }
        Box::pin(dependents.drop_all(context)).await?;
        for DatabaseDrop { database, edit, .. } in self.0.into_values() {
            store_drops(context, &database, edit).await?;
        }
        Ok(())
    }
}

/// Drops a time series or a topic, either now or at COMMIT.
pub(crate) async fn drop_relation(context: &mut StatementContext, database: DatabaseId, suid: Suid) -> Result<()> {
    if !context.defers_ddl() {
        return context.engine.plane.change_catalog(CatalogChange::DropRelation { suid }).await.map(drop);
    }
    put_relations(context, database, RelationEdit { dropped: vec![suid], ..RelationEdit::default() }).await.map(drop)
}

/// Applies an edit that drops objects.
pub(super) async fn store_drops(context: &mut StatementContext, database: &Database, edit: RelationEdit) -> Result<()> {
    if edit != RelationEdit::default() {
        put_relations(context, database.id, edit).await?;
    }
    Ok(())
}

/// Returns the edit that drops `views` and the views that depend on them.
pub(super) fn drop_views_cascade(
    context: &mut StatementContext,
    database: &Arc<Database>,
    views: &[Arc<View>],
) -> Result<RelationEdit> {
    let mut dropped = DropSet::default();
    views.iter().for_each(|view| dropped.add(database, &SchemaObject::View(Arc::clone(view))));
    let entry = dropped.entry(database);
    entry.include_views(context, Some(DropBehavior::Cascade))?;
    Ok(std::mem::take(&mut entry.edit))
}

impl DatabaseDrop {
    /// Adds the views and functions that use a dropped function or enum. A table that uses one prevents the DROP.
    fn include_callers(&mut self, context: &mut StatementContext, behavior: Option<DropBehavior>) -> Result<()> {
        let database = &self.database;
        let mut pending: Vec<_> =
            database.definitions().filter(|record| self.names.contains_key(&record.name)).collect();
        while let Some(record) = pending.pop() {
            let object =
                format!("{} {}", if record.function().is_some() { "function" } else { "type" }, record.defined_name());
            let views = database.views.values().filter(|view| list_mentioned(database, &view.query).contains(&record));
            let mut users: Vec<_> = views.map(|view| (view.suid, &view.name, "view")).collect();
            for user in database.relations.values().filter(|user| {
                !self.names.contains_key(&user.name)
                    && !user.is_hidden()
                    && list_required(database, user).contains(&record)
            }) {
                if user.function().is_none() && user.materialized_query().is_none() {
                    let error = dependency_error(&object, &format!("table {}", user.name));
                    return Err(error.with_hint("Drop or change the column, constraint or stream first."));
                }
                users.push((user.suid, &user.name, user.function().map_or("view", |_| "function")));
                pending.push(user);
            }
            for (suid, name, noun) in users {
                if self.names.insert(name.clone(), noun).is_none() {
                    context.notice(
                        "00000",
                        check_cascade(&object, &format!("{noun} {name}"), behavior == Some(DropBehavior::Cascade))?,
                    );
                    self.edit.dropped.push(suid);
                }
            }
        }
        Ok(())
    }

    async fn include_tables(&mut self, context: &mut StatementContext, behavior: Option<DropBehavior>) -> Result<()> {
        for planned in plan_drops(context, &self.tables, behavior == Some(DropBehavior::Cascade)).await?.into_values() {
            self.edit.dropped.extend(planned.dropped);
            self.edit.relations.extend(planned.relations);
        }
        // Views may have been created while the statement waited for its locks.
        self.database =
            Arc::clone(context.plane().catalog().database_by_id(self.database.id).unwrap_or(&self.database));
        Ok(())
    }

    fn include_views(&mut self, context: &mut StatementContext, behavior: Option<DropBehavior>) -> Result<()> {
        let mut newly_dropped = self.names.clone();
        while !newly_dropped.is_empty() {
            let mut cascaded = BTreeMap::new();
            for view in self.database.all_views().filter(|view| !self.names.contains_key(&view.name)) {
                let Some(name) = find_source(&self.database, &view, &newly_dropped) else { continue };
                let source = format!("{} {name}", newly_dropped[&name]);
                let dependent = format!("view {}", view.name);
                let cascades = behavior == Some(DropBehavior::Cascade);
                context.notice("00000", check_cascade(&source, &dependent, cascades)?);
                self.edit.dropped.push(view.suid);
                cascaded.insert(view.name.clone(), "view");
            }
            self.names.extend(cascaded.clone());
            newly_dropped = cascaded;
        }
        Ok(())
    }

    fn include_defaults(&mut self, context: &mut StatementContext, behavior: Option<DropBehavior>) -> Result<()> {
        if !self.names.values().any(|kind| *kind == "sequence") {
            return Ok(());
        }
        let sequences = self.names.keys().filter_map(|name| self.database.sequence(name));
        let declaring = sequences.filter(|sequence| !sequence.is_standalone()).map(|sequence| &sequence.relation);
        let users = declaring.chain(self.database.tables_of(RelationGroup::SequenceUsers));
        let users: BTreeMap<&String, &Arc<Relation>> = users.map(|table| (&table.name, table)).collect();
        for table in users.into_values().filter(|table| !self.names.contains_key(&table.name)) {
            for (at, column) in table.columns.iter().enumerate() {
                let own_sequence =
                    super::own_sequence(&self.database, table, column).map(|sequence| sequence.name.clone());
                let mut used = column.default.iter().flat_map(|text| list_sequences(text)).chain(own_sequence);
                let Some(name) = used.find(|name| self.names.contains_key(name)) else { continue };
                let cascade = behavior == Some(DropBehavior::Cascade);
                context.notice(
                    "00000",
                    check_cascade(&format!("sequence {name}"), &describe_default(table, column), cascade)?,
                );
                edited(&mut self.edit, table).columns[at].default = None;
            }
        }
        Ok(())
    }
}

/// Returns false if the text of a view lacks a stored name, which is much faster to tell than parsing it.
pub(crate) fn may_contain_name(view: &View, name: &str) -> bool {
    let text = view.query.to_ascii_lowercase();
    // Quoting changes a name only at a quote.
    split_name(name).1.to_ascii_lowercase().split(['"', '`', '\'']).all(|part| text.contains(part))
}

/// Returns whether a view reads the table with this stored name, directly or through ordinary views.
pub(crate) fn reads_table(database: &Database, view: &View, table: &str) -> bool {
    let mut names = BTreeMap::from([(table.to_owned(), "table")]);
    while let Some(reader) = database
        .views
        .values()
        .find(|other| !names.contains_key(&other.name) && find_source(database, other, &names).is_some())
    {
        names.insert(reader.name.clone(), "view");
    }
    find_source(database, view, &names).is_some()
}

/// Returns one of the stored `names` that a view reads.
fn find_source(database: &Database, view: &View, names: &BTreeMap<String, &str>) -> Option<String> {
    if !names.keys().any(|name| may_contain_name(view, name)) {
        return None;
    }
    let mut sources = list_sequences(&view.query);
    let listed = qualify_tables(&view.query, |parts| {
        sources.push(match parts {
            [name] => name.clone(),
            [schema, name] if database.has_schema(schema) => stored_name(schema, name).into_owned(),
            [qualifier, name] if *qualifier == database.name => name.clone(),
            [qualifier, schema, name] if *qualifier == database.name => stored_name(schema, name).into_owned(),
            _ => return None,
        });
        None
    });
    listed.ok().and(sources.into_iter().find(|source| names.contains_key(source)))
}

/// Returns the stored names of the sequences that a stored default or view refers to.
fn list_sequences(text: &str) -> Vec<String> {
    let mut names = Vec::new();
    let _ = map_sequence_names(text, |name| {
        names.extend(referenced_sequence(name));
        Ok(None)
    });
    names
}

fn describe_default(table: &Relation, column: &Column) -> String {
    format!("default value for column {} of table {}", column.name, table.name)
}

/// Extends an edit so that sequences follow their columns when these are dropped, retyped or moved to another schema,
/// and so that defaults and views follow renamed sequences.
///
/// # Errors
///
/// 2BP01 if the edit drops a sequence that is still used, and 42P07 if the new name of a sequence is taken.
pub(crate) fn update_sequences(database: &Database, edit: &mut RelationEdit) -> Result<()> {
    edit.relations.iter_mut().try_for_each(align_with_columns)?;
    let changed: Vec<Suid> = edit.relations.iter().map(|new| new.suid).chain(edit.dropped.iter().copied()).collect();
    let mut new_names: BTreeMap<String, Option<String>> = BTreeMap::new();
    for old in changed.iter().filter_map(|suid| database.relations.get_by_suid(*suid)) {
        let new = edit.relations.iter().find(|new| new.suid == old.suid).cloned().map(Arc::new);
        for sequence in old
            .sequences()
            .filter(|sequence| database.sequence(&sequence.name).is_some_and(|found| found.key() == sequence.key()))
        {
            let kept = new.as_ref().and_then(|new| {
                new.sequences().find(|kept| kept.column == sequence.column || kept.name == sequence.name)
            });
            new_names.insert(sequence.name, kept.map(|kept| kept.name));
        }
        for owned in database.sequences_owned_by(old).filter(|owned| !changed.contains(&owned.relation.suid)) {
            new_names.insert(owned.name.clone(), follow_owner(edit, owned, old, new.as_deref()));
        }
    }
    new_names.retain(|old, new| Some(old) != new.as_ref());
    new_names.values().flatten().try_for_each(|new| check_name_free(database, new))?;
    if new_names.is_empty() { Ok(()) } else { rename_references(database, edit, &new_names) }
}

/// Brings the sequence definitions of a table into line with its columns.
fn align_with_columns(table: &mut Relation) -> Result<()> {
    let Relation { properties, columns, .. } = table;

    for property in properties {
        let Property::Sequence(sequence) = property else { continue };
        let Some(column) = columns.iter_mut().find(|column| column.id == sequence.column) else { continue };
        if sequence.identity.is_some() {
            if column.nullable {
                return Err(error!(SyntaxError, "column \"{}\" is an identity column", column.name));
            }
            let retyped = SequenceClauses { data_type: Some(column.data_type), ..SequenceClauses::default() };
            sequence.options = resolve_options(Some(sequence.options), &retyped)?;
        }
        if column.serial_name().is_some() {
            column.default = sequence.name.as_deref().map(serial_default);
        }
    }
    Ok(())
}

/// Drops or moves a standalone sequence along with the column that owns it, when the table `old` becomes `new`.
/// Returns the new name of the sequence, if it remains.
fn follow_owner(
    edit: &mut RelationEdit,
    sequence: &Sequence,
    old: &Relation,
    new: Option<&Relation>,
) -> Option<String> {
    let (series, owner) = sequence.owned_by.as_ref()?;
    // A renamed column keeps its id, and a column of a new type keeps its name.
    let column = new.and_then(|new| new.column_by_id(old.column(owner)?.id).or_else(|| new.column(owner)));
    let Some((table, column)) = new.zip(column) else {
        edit.dropped.push(sequence.relation.suid);
        return None;
    };
    let name = stored_name(table.schema_name(), sequence.relation.local_name()).into_owned();
    if name != sequence.name || column.name != *owner {
        let record = edited(edit, &sequence.relation);
        let owned_by = Some((series.clone(), column.name.clone()));
        record.name.clone_from(&name);
        record.put_sequence(SequenceDefinition { owned_by, ..sequence.definition.clone() });
    }
    Some(name)
}

/// Rewrites the defaults and views that refer to renamed sequences. A dropped sequence has no new name.
fn rename_references(
    database: &Database,
    edit: &mut RelationEdit,
    new_names: &BTreeMap<String, Option<String>>,
) -> Result<()> {
    let rename = |text: &str| {
        map_sequence_names(text, |name| {
            Ok(referenced_sequence(name).and_then(|old| new_names.get(&old)?.as_deref().map(sequence_reference)))
        })
    };
    let is_affected =
        |text: &String| text.contains("\".\"") && list_sequences(text).iter().any(|name| new_names.contains_key(name));
    let dropped: BTreeSet<Suid> = edit.dropped.iter().copied().collect();
    for table in database.tables_of(RelationGroup::SequenceUsers).filter(|table| !dropped.contains(&table.suid)) {
        if !table.columns.iter().any(|column| column.default.as_ref().is_some_and(is_affected)) {
            continue;
        }
        for column in &mut edited(edit, table).columns {
            let Some(default) = column.default.as_ref().filter(|text| is_affected(text)) else { continue };
            if let Some(name) = list_sequences(default).iter().find(|name| new_names.get(*name) == Some(&None)) {
                let error = dependency_error(&format!("sequence {name}"), &describe_default(table, column));
                return Err(error.with_hint("Drop the default first."));
            }
            column.default = Some(rename(default)?);
        }
    }
    for view in database.views.values().filter(|view| !dropped.contains(&view.suid) && is_affected(&view.query)) {
        views::replace(edit, view, view.name.clone(), view.query.clone());
    }
    edit.views.iter_mut().try_for_each(|view| rename(&view.query).map(|query| view.query = query))
}
