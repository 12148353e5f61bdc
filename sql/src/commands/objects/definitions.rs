//! Creates, alters and drops functions, enums and extensions.

use std::sync::Arc;

use futures::FutureExt;
use model::access::Object;
use model::catalog::Database;
use model::catalog::relations::RelationEdit;
use model::schema::Relation;
use model::schema::definition::{Definition, EnumType, SqlFunction, extension_record, function_record};
use model::schema::namespace::{PUBLIC, split_name};
use model::schema::property::Property;
use model::{Error, Result, SqlState, error, fail};
use sql_context::catalogs::names::{format_type, parse_ident, quote_ident, type_by_sql_name};
use sql_context::catalogs::pg::user_objects::{EXTENSIONS, list_mentioned, list_required};
use sql_query::lower::user_objects::{self, inline_function};
use sql_query::plan::PlannedQuery;
use sqlparser::ast;
use syntax::build;
use syntax::parser::parse_expression;
use syntax::statement::TableName;
use syntax::statement::definitions::{
    DefinitionAction as Action, DefinitionKind as Kind, DefinitionName, DefinitionStatement,
};

use super::binding::{bind_default, bind_dialect};
use super::dependents::DropSet;
use super::enum_labels::LabelRename;
use super::{SchemaObject, apply_edit, edited, new_record, place_new, qualify_new_name};
use crate::statement::{StatementContext, notice_skipped, resolve};
use sql_context::access::Need;

const LABEL_BYTES_MAX: usize = 63;
const LABELS_MAX: usize = 1000;
const FUNCTION_BYTES_MAX: usize = 64 << 10;

pub(crate) async fn run(context: &mut StatementContext, statement: DefinitionStatement) -> Result<String> {
    let tag = statement.command_tag().to_owned();
    let DefinitionStatement { kind, names, is_tolerant, action } = statement;
    context.plane().refresh().await?;
    let database = resolve::database(context.plane(), &context.database).await?;
    let name = &names[0].0;

    match action {
        Action::CreateFunction(function) => Box::pin(create_function(context, name, function, is_tolerant)).await?,
        Action::CreateExtension => create_extension(context, &database, &name.name, is_tolerant).await?,
        Action::CreateEnum(labels) => {
            check_labels(&labels)?;
            let (database, stored) = place_new(context, name).await?;
            if database.has_object(&stored) {
                fail!(DuplicateObject, "type \"{}\" already exists", name.name);
            }
            store_new(context, &database, stored, Definition::Enum(labels)).await?;
        }
        Action::Drop(behavior) => {
            let mut dropped = DropSet::default();
            for name in &names {
                match find_own_record(context, &database, kind, name).await {
                    Err(error) if is_tolerant && error.state() == undefined(kind, "").state() => {
                        notice_skipped(context, "00000", &error.fields().message)
                    }
                    found => dropped.add(&database, &SchemaObject::Table(found?)),
                }
            }

            dropped.execute(context, behavior).await?;
        }
        // Dumps of PostgreSQL describe each extension.
        Action::Comment(_) if kind == Kind::Extension && !database.has_object(&extension_record(&name.name)) => {
            context.notice("00000", "the comment is not stored".to_owned())
        }
        action => {
            let record = find_own_record(context, &database, kind, &names[0]).await?;
            alter(context, &database, &record, action, is_tolerant).await?;
        }
    }
    Ok(tag)
}

fn undefined(kind: Kind, name: &str) -> Error {
    let state = if kind == Kind::Function { SqlState::UndefinedFunction } else { SqlState::UndefinedObject };
    Error::new(state, format!("{} \"{name}\" does not exist", kind.noun()))
}

fn list_parts(name: &TableName) -> Vec<String> {
    name.qualifier.iter().chain([&name.name]).cloned().collect()
}

/// Returns the enum with this name.
pub(crate) fn find_enum(context: &StatementContext, database: &Database, name: &TableName) -> Result<Arc<EnumType>> {
    let found = database.find_enum(&context.search_path(), &list_parts(name)).and_then(|record| record.enum_type());
    found.ok_or_else(|| undefined(Kind::Type, &name.name).at(name.position))
}

/// Returns the record of an object that the user may alter.
async fn find_own_record(
    context: &StatementContext,
    database: &Database,
    kind: Kind,
    (name, types): &DefinitionName,
) -> Result<Arc<Relation>> {
    let mut records = match kind {
        Kind::Function => database.find_functions(&context.search_path(), &list_parts(name)),
        Kind::Type => Vec::from_iter(database.find_enum(&context.search_path(), &list_parts(name))),
        Kind::Extension => Vec::from_iter(
            database.relations.get(&extension_record(&name.name)).filter(|record| record.definition().is_some()),
        ),
    };
    if let Some(types) = types {
        let types: Vec<_> =
            types.iter().map(|text| resolve_type(context, database, text).unwrap_or_default()).collect();
        records.retain(|record| record.function().is_some_and(|function| list_types(function).eq(&types)));
    }
    let record = match records[..] {
        [] => return Err(undefined(kind, &name.name)),
        [record] => record,
        _ => fail!(AmbiguousFunction, "function name \"{}\" is not unique: add the types of its parameters", name.name),
    };
    context.authorizer().require(Need::Alter, database, Object::Relation(record.suid), &name.name).await?;
    Ok(Arc::clone(record))
}

fn list_types(function: &SqlFunction) -> impl Iterator<Item = &String> {
    function.parameters.iter().map(|parameter| &parameter.data_type)
}

/// Returns the standard name of a type. As in PostgreSQL, the signature of a function has no lengths or scales.
fn resolve_type(context: &StatementContext, database: &Database, written: &str) -> Result<String> {
    let bare: String = written.split(['(', ')']).step_by(2).collect();
    if let Some(known) = type_by_sql_name(&bare) {
        return Ok(format_type(known.oid, Some(-1)));
    }
    let record = database.find_enum(&context.search_path(), &parse_ident(written).unwrap_or_default());
    let record = record.ok_or_else(|| undefined(Kind::Type, written))?;
    Ok([record.schema_name(), record.local_name()].map(quote_ident).join("."))
}

async fn store_new(
    context: &mut StatementContext,
    database: &Database,
    stored: String,
    definition: Definition,
) -> Result<()> {
    let catalog = context.engine.plane.catalog();
    // The stored catalog still has the records that the transaction has dropped.
    let series = catalog
        .database_by_id(database.id)
        .map_or(database, Arc::as_ref)
        .choose_series(&stored, model::shard::Placement::Home);
    let dialect = matches!(definition, Definition::Function(_)).then(|| bind_dialect(context));
    let record = Relation {
        properties: [Property::Series(series), Property::Definition(definition)].into_iter().chain(dialect).collect(),
        ..new_record(stored, "unused")
    };
    apply_edit(context, database, RelationEdit { relations: vec![record], ..RelationEdit::default() }).await
}

async fn create_extension(
    context: &mut StatementContext,
    database: &Database,
    name: &str,
    if_not_exists: bool,
) -> Result<()> {
    let stored = extension_record(name);
    match name {
        // The view always exists.
        "pg_stat_statements" => {}
        "plpgsql" if if_not_exists => notice_skipped(context, "00000", "extension \"plpgsql\" is not available"),
        _ if EXTENSIONS.iter().all(|(known, _)| *known != name) => {
            return Err(error!(FeatureNotSupported, "extension \"{name}\" is not available")
                .with_hint("pg_available_extensions lists the extensions."));
        }
        _ if database.has_object(&stored) && if_not_exists => {
            notice_skipped(context, "42710", &format!("extension \"{name}\" already exists"))
        }
        _ if database.has_object(&stored) => fail!(DuplicateObject, "extension \"{name}\" already exists"),
        _ => {
            super::authorize_creation(context, database, PUBLIC).await?;
            store_new(context, database, stored, Definition::Extension).await?;
        }
    }
    Ok(())
}

async fn create_function(
    context: &mut StatementContext,
    name: &TableName,
    mut function: SqlFunction,
    or_replace: bool,
) -> Result<()> {
    if context.text.len() > FUNCTION_BYTES_MAX {
        fail!(ProgramLimitExceeded, "a function can be defined by at most 64 KiB of text");
    }

    let (database, stored) = place_new(context, name).await?;
    for text in function.parameters.iter_mut().map(|parameter| &mut parameter.data_type).chain([&mut function.returns])
    {
        *text = resolve_type(context, &database, text)?;
    }

    // Check the body, and bind it and the defaults so that later sessions read them in the same way.
    check_body(context, &name.name, &function).await.map_err(|error| error.at(name.position))?;
    function.body =
        super::binding::bind_own_sequences(context, &database, &bind_times(context, &name.name, &function).await?)?;
    for parameter in &mut function.parameters {
        let time_type = type_by_sql_name(&parameter.data_type).and_then(super::binding::find_time_type);
        parameter.default =
            parameter.default.as_ref().map(|text| bind_default(context, text, time_type)).transpose()?;
    }

    function.is_shadowed = context.planner.has_function(&name.name);
    if function.is_shadowed {
        let (schema, name) = split_name(&stored);
        context.warn("01000", &format!("{name} is a built-in function, so this one must be called as {schema}.{name}"));
    }

    // A function is stored under its name and its number of parameters. The rest is for one that exists already.
    let stored = function_record(&stored, function.parameters.len());
    let Some((record, old)) = database.relations.get(&stored).and_then(|record| Some((record, record.function()?)))
    else {
        return store_new(context, &database, stored, Definition::Function(function)).await;
    };
    if !list_types(old).eq(list_types(&function)) {
        fail!(FeatureNotSupported, "functions named \"{}\" must differ in their numbers of parameters", name.name);
    } else if !or_replace {
        fail!(DuplicateFunction, "function \"{}\" already exists with same argument types", name.name);
    } else if old.returns != function.returns {
        fail!(InvalidFunctionDefinition, "cannot change return type of existing function");
    }
    context.authorizer().require(Need::Alter, &database, Object::Relation(record.suid), &name.name).await?;

    // Results of the old body may be stored. That is refused for streams, and causes a warning for tables.
    if *old != function {
        check_unused_by_streams(&database, record)?;
        let stores_results = |table: &&Arc<Relation>| {
            let properties = table
                .properties
                .iter()
                .filter(|property| matches!(property, Property::Index(_) | Property::Generated(_)));
            let stored =
                Relation { columns: Vec::new(), properties: properties.cloned().collect(), ..Relation::clone(table) };
            database.list_needed_functions(&stored).contains(&record)
        };
        if let Some(table) = database.tables().find(stores_results) {
            context.warn(
                "01000",
                &format!("the indexes and generated columns of table {} are not checked or computed again", table.name),
            );
        }
    }

    let mut edit = RelationEdit::default();
    for property in [bind_dialect(context), Property::Definition(Definition::Function(function))] {
        edited(&mut edit, record).replace_property(property);
    }
    apply_edit(context, &database, edit).await
}

/// Checks that no stream calls a function, even through another one. Its results would mix two definitions.
fn check_unused_by_streams(database: &Database, record: &Arc<Relation>) -> Result<()> {
    for (table, stream) in database.relations.values().filter_map(|table| Some((table, table.stream()?))) {
        let mut pending = list_required(database, table);
        let mut seen = std::collections::BTreeSet::new();
        while let Some(next) = pending.pop() {
            if next.suid == record.suid {
                let name = record.defined_name();
                let noun = stream.kind.noun();
                fail!(
                    DependentObjectsStillExist,
                    "cannot replace function {name} while {noun} {} uses it",
                    stream.name
                );
            } else if seen.insert(next.suid) {
                pending.extend(list_required(database, next));
            }
        }
    }
    Ok(())
}

/// Plans a call in WHERE, which rejects unknown names, aggregates and functions that return sets.
async fn check_body(context: &StatementContext, name: &str, function: &SqlFunction) -> Result<PlannedQuery> {
    let arguments =
        function.parameters.iter().map(|parameter| parse_expression(parameter.default.as_deref().unwrap_or("NULL")));
    let call = inline_function(name, function, &arguments.collect::<Result<Vec<_>>>()?, &|_| Ok(()))?;
    let projection = vec![build::aliased_item(build::number(1), "checked")];
    let select = ast::Select { projection, selection: Some(build::not_null(call)), ..build::empty_select() };
    context.planner.plan_query(&build::query(select), context.plan_context().with_findings(), &[]).await
}

/// Returns the body of a function, with its times in UTC.
async fn bind_times(context: &StatementContext, name: &str, function: &SqlFunction) -> Result<String> {
    let plan = |body| async move { check_body(context, name, &SqlFunction { body, ..function.clone() }).await }.boxed();
    super::binding::bind_times(context, &function.body, plan).await
}

/// Replaces the calls of users' functions in `tree` with their bodies, as the planner would.
pub(crate) fn expand_functions<T: syntax::visit::VisitMut>(context: &StatementContext, mut tree: T) -> Result<T> {
    let planning = context.plan_context();
    if let Some(database) = planning.catalog.database(&planning.database) {
        user_objects::expand(&mut tree, database, &planning.search_path, false)?;
    }
    Ok(tree)
}

fn check_labels(labels: &[String]) -> Result<()> {
    if labels.len() > LABELS_MAX {
        fail!(ProgramLimitExceeded, "an enum can have at most {LABELS_MAX} labels");
    }
    for (at, label) in labels.iter().enumerate() {
        if label.len() > LABEL_BYTES_MAX {
            fail!(InvalidName, "invalid enum label \"{label}\": it is longer than {LABEL_BYTES_MAX} bytes");
        } else if labels[..at].contains(label) {
            fail!(DuplicateObject, "enum label \"{label}\" already exists");
        }
    }
    Ok(())
}

async fn alter(
    context: &mut StatementContext,
    database: &Arc<Database>,
    old: &Arc<Relation>,
    action: Action,
    if_not_exists: bool,
) -> Result<()> {
    let mut record = Relation::clone(old);
    let mut labels = old.enum_type().map(|enum_type| enum_type.labels.clone()).unwrap_or_default();
    let find_label = |labels: &[String], label: &String| {
        labels
            .iter()
            .position(|other| other == label)
            .ok_or_else(|| error!(InvalidParameterValue, "\"{label}\" is not an existing enum label"))
    };
    let mut rename = None;

    match action {
        Action::SetOwner(owner) => {
            return crate::commands::admin::grants::owners::set_record_owner(context, database, old, &owner).await;
        }
        Action::Comment(comment) => record.comment = comment,
        Action::AddLabel(label, _) if if_not_exists && labels.contains(&label) => {
            notice_skipped(context, "42710", &format!("enum label \"{label}\" already exists"))
        }
        Action::AddLabel(label, None) => labels.push(label),
        Action::AddLabel(label, Some((neighbor, is_after))) => {
            labels.insert(find_label(&labels, &neighbor)? + usize::from(is_after), label)
        }
        Action::RenameLabel(from, to) => {
            let at = find_label(&labels, &from)?;
            labels[at].clone_from(&to);
            rename.insert(LabelRename { from, to }).check_unused(database, old)?;
        }
        Action::Rename(name) => {
            check_unused(database, old)?;
            record.name = qualify_new_name(old.schema_name(), &name)?;
            if let Some(function) = old.function() {
                record.name = function_record(&record.name, function.parameters.len());
                let function = SqlFunction { is_shadowed: context.planner.has_function(&name), ..function.clone() };
                record.replace_property(Property::Definition(Definition::Function(function)));
            }
        }
        other => fail!(InternalError, "{other:?} does not alter an object"),
    }

    if old.enum_type().is_some() {
        check_labels(&labels)?;
        record.replace_property(Property::Definition(Definition::Enum(labels)));
    }
    store_altered(context, database, record, rename).await
}

/// Stores an altered function or enum, together with the tables whose columns have a copy of the enum.
async fn store_altered(
    context: &mut StatementContext,
    database: &Database,
    record: Relation,
    rename: Option<LabelRename>,
) -> Result<()> {
    let mut edit = RelationEdit::default();
    if let Some(new) = record.enum_type() {
        for table in
            database.tables().filter(|table| table.enum_columns().any(|(_, enum_type)| enum_type.series == new.series))
        {
            let table = edited(&mut edit, table);
            for property in &mut table.properties {
                if let Property::EnumColumn((_, enum_type)) = property
                    && enum_type.series == new.series
                {
                    *enum_type = Arc::clone(&new);
                }
            }
            rename.iter().try_for_each(|rename| rename.rewrite_defaults(table, &record))?;
        }
    }
    let rename = rename.filter(|_| !edit.relations.is_empty());
    edit.relations.push(record.clone());
    let Some(rename) = rename else { return apply_edit(context, database, edit).await };

    // The type and all its columns change in one transaction.
    context.transaction.begin_single_statement();
    context.open_overlay().await?;
    apply_edit(context, database, edit).await?;
    rename.rewrite_rows(context, database, &record).await
}

/// Checks that no stored SQL names an object.
fn check_unused(database: &Database, record: &Arc<Relation>) -> Result<()> {
    let uses = |table: &&Arc<Relation>| {
        let mut table = Relation::clone(table);
        table.properties.retain(|property| !matches!(property, Property::EnumColumn(_)));
        list_required(database, &table).contains(&record)
    };
    let view = database.views.values().find(|view| list_mentioned(database, &view.query).contains(&record));
    match database.relations.values().find(uses).map(|table| &table.name).or(view.map(|view| &view.name)) {
        Some(user) => fail!(DependentObjectsStillExist, "cannot rename {} while {user} uses it", record.defined_name()),
        None => Ok(()),
    }
}
