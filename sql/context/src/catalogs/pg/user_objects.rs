//! Functions, enums and extensions in PostgreSQL's catalogs.

use std::sync::Arc;

use model::access::Object;
use model::catalog::Database;
use model::schema::Relation;
use model::schema::definition::{Definition, SqlFunction, extension_record};
use model::schema::namespace::SearchPath;
use syntax::parser::mentions;
use syntax::statement::definitions::DefinitionKind;

use crate::catalogs::CatalogContext;
use crate::catalogs::names::{self, quote_ident, relation_oid};
use crate::catalogs::namespaces::display_name;
use crate::catalogs::rows::{Cell, RowsBuilder};
use crate::catalogs::static_rows::{OWNER, function_oid};

/// The extensions that can be created, with the versions that they report. Their functions are built in.
pub const EXTENSIONS: [(&str, &str); 2] = [("pg_stat_statements", "1.10"), ("timescaledb", "2.17.2")];

const SQL_LANGUAGE: u32 = 14;

/// The columns of `pg_type` that name the functions of an enum. Drivers join them to `pg_proc`.
const ENUM_FUNCTIONS: [(&str, &str); 4] =
    [("typinput", "enum_in"), ("typoutput", "enum_out"), ("typreceive", "enum_recv"), ("typsend", "enum_send")];

/// Returns the name of the catalog that lists a function, enum or extension, and its comment.
#[must_use]
pub fn find_comment(context: &CatalogContext, oid: u32) -> Option<(&'static str, Option<String>)> {
    let record = names::relation_by_oid(context, oid).filter(|record| !record.is_hidden())?;
    let catalog = match record.definition()? {
        Definition::Function(_) => "pg_proc",
        Definition::Enum(_) => "pg_type",
        Definition::Extension => "pg_extension",
    };
    Some((catalog, record.comment.clone()))
}

/// Returns the oids of the catalog that lists a record, and of its object there.
pub(crate) fn address(record: &Relation) -> [u32; 2] {
    let catalog = match record.definition() {
        Some(Definition::Function(_)) => 1255,
        Some(Definition::Enum(_)) => 1247,
        Some(Definition::Extension) => 3079,
        None => names::PG_CLASS,
    };
    [catalog, relation_oid(record.suid)]
}

/// Returns the record of the function, enum or extension with this oid.
#[must_use]
pub fn find_record(context: &CatalogContext, oid: u32) -> Option<&Arc<Relation>> {
    let suid = model::Suid(oid.checked_sub(names::FIRST_OID)?);
    context.current_database()?.relations.get_by_suid(suid).filter(|record| record.definition().is_some())
}

/// Returns whether the search path includes the schema of the record with this oid.
#[must_use]
pub fn is_visible(context: &CatalogContext, oid: u32) -> Option<bool> {
    find_record(context, oid)
        .map(|record| context.search_path.visible_schemas().any(|schema| schema == record.schema_name()))
}

/// Returns the name of the enum with this oid.
#[must_use]
pub fn format_type(context: &CatalogContext, oid: u32) -> Option<String> {
    find_record(context, oid).map(|record| display_name(context, &record.name))
}

/// Returns the oid of a built-in type or an enum.
#[must_use]
pub fn find_type(context: &CatalogContext, name: &str) -> Option<u32> {
    let find_enum = || context.current_database()?.find_enum(&context.search_path, &names::parse_ident(name)?);
    names::type_oid(name).or_else(|| Some(relation_oid(find_enum()?.suid)))
}

/// Returns the parameters of the built-in or user-defined function with this oid.
#[must_use]
pub fn describe_parameters(context: &CatalogContext, oid: u32, with_defaults: bool) -> Option<String> {
    let built_in = crate::catalogs::static_rows::function(oid).map(|function| function.format_arguments());
    built_in.or_else(|| Some(format_parameters(find_record(context, oid)?.function()?, with_defaults)))
}

fn format_parameters(function: &SqlFunction, with_defaults: bool) -> String {
    let parameters = function.parameters.iter().map(|parameter| {
        let name = if parameter.name.is_empty() { String::new() } else { quote_ident(&parameter.name) + " " };
        let default = parameter.default.as_ref().filter(|_| with_defaults).map(|text| format!(" DEFAULT {text}"));
        format!("{name}{}{}", parameter.data_type, default.unwrap_or_default())
    });
    parameters.collect::<Vec<_>>().join(", ")
}

/// Returns the statement that creates a function.
#[must_use]
pub fn format_function(record: &Relation) -> Option<String> {
    let function @ SqlFunction { returns, volatility, body, .. } = record.function()?;
    let [schema, name] = [record.schema_name(), record.defined_name()].map(quote_ident);
    let parameters = format_parameters(function, true);
    let strict = if function.is_strict { " STRICT" } else { "" };
    Some(format!(
        "CREATE OR REPLACE FUNCTION {schema}.{name}({parameters})\n RETURNS {returns}\n LANGUAGE sql\n \
         {volatility}{strict}\nRETURN {body}\n"
    ))
}

/// Returns the records that a name in stored SQL can refer to.
#[must_use]
pub fn resolve_mention<'a>(
    database: &'a Database,
    path: &SearchPath,
    kind: DefinitionKind,
    parts: &[String],
) -> Vec<&'a Arc<Relation>> {
    match (kind, parts) {
        (DefinitionKind::Function, _) => database.find_called_functions(path, parts),
        (_, [name]) if names::type_by_sql_name(name).is_some() => Vec::new(),
        _ => Vec::from_iter(database.find_enum(path, parts)),
    }
}

/// Returns the records of the functions and enums that stored SQL uses.
#[must_use]
pub fn list_mentioned<'a>(database: &'a Database, text: &str) -> Vec<&'a Arc<Relation>> {
    let mut records = Vec::new();
    let _ = mentions::qualify(text, |kind, parts| {
        records.extend(resolve_mention(database, &SearchPath::default(), kind, parts));
        None
    });
    records
}

/// Returns the records of the functions and enums that a table, function, stream or topic needs.
#[must_use]
pub fn list_required<'a>(database: &'a Database, relation: &Relation) -> Vec<&'a Arc<Relation>> {
    let mut texts: Vec<String> = relation.clone().sql_texts_mut().into_iter().map(std::mem::take).collect();
    texts.extend(
        relation
            .stream()
            .map(|stream| &stream.query)
            .or(relation.topic().map(Arc::as_ref))
            .map(|query| query.text.clone()),
    );
    if let Some(function) = relation.function() {
        let types = function.parameters.iter().map(|parameter| &parameter.data_type).chain([&function.returns]);
        texts.extend(types.map(|name| format!("NULL::{name}")));
    }
    let enums =
        relation.enum_columns().filter_map(|(_, enum_type)| database.relations.get_by_series(&enum_type.series));
    texts
        .iter()
        .flat_map(|text| list_mentioned(database, text))
        .chain(enums)
        .filter(|record| record.suid != relation.suid)
        .collect()
}

/// Fills `pg_proc`, `pg_type`, `pg_enum` or `pg_extension`.
pub(super) fn add_rows(context: &CatalogContext, rows: &mut RowsBuilder) {
    let Some(database) = context.current_database() else { return };
    for record in database.definitions() {
        let oid = relation_oid(record.suid);
        let name = record.defined_name();
        let owner = names::user_oid(context.catalog.access.owner(database.id, &Object::Relation(record.suid)));
        // All four catalogs have an oid, a name, a schema and an owner, under different column names.
        let identity: [Cell; 4] =
            [oid.into(), name.into(), names::schema_oid(context, record.schema_name()).into(), owner.into()];

        match (rows.relation().name, record.definition()) {
            ("pg_proc", Some(Definition::Function(function))) => {
                rows.add(
                    ["oid", "proname", "pronamespace", "proowner"]
                        .into_iter()
                        .zip(identity)
                        .chain(describe_function(context, function)),
                );
            }
            ("pg_type", Some(Definition::Enum(_))) => {
                let codes =
                    [("typtype", "e"), ("typcategory", "E"), ("typdelim", ","), ("typalign", "i"), ("typstorage", "p")];
                let others = [
                    ("typlen", 4.into()),
                    ("typbyval", true.into()),
                    ("typisdefined", true.into()),
                    ("typtypmod", (-1).into()),
                ];
                let functions = ENUM_FUNCTIONS.map(|(column, function)| (column, function_oid(function).into()));
                let cells =
                    codes.map(|(column, code)| (column, code.into())).into_iter().chain(others).chain(functions);
                rows.add(["oid", "typname", "typnamespace", "typowner"].into_iter().zip(identity).chain(cells));
            }
            ("pg_enum", Some(Definition::Enum(labels))) => {
                for (label, position) in labels.iter().zip(1_u32..) {
                    let label_oid = names::FIRST_OID + rows.count() as u32;
                    rows.add([
                        ("oid", label_oid.into()),
                        ("enumtypid", oid.into()),
                        ("enumsortorder", Cell::Float(position.into())),
                        ("enumlabel", label.into()),
                    ]);
                }
            }
            ("pg_extension", Some(Definition::Extension)) => {
                let version = EXTENSIONS
                    .iter()
                    .filter(|(known, _)| *known == name)
                    .map(|(_, version)| ("extversion", (*version).into()));
                rows.add(["oid", "extname", "extnamespace", "extowner"].into_iter().zip(identity).chain(version));
            }
            _ => {}
        }
    }
}

/// Fills `information_schema.routines` or `parameters`.
pub(super) fn add_routines(context: &CatalogContext, rows: &mut RowsBuilder) {
    // Returns the data type, and the schema and the name of the underlying type.
    let describe_type = |name: &str| match names::type_by_sql_name(name) {
        Some(known) => [if name.ends_with("[]") { "ARRAY" } else { name }, "pg_catalog", known.name].map(Cell::from),
        None => {
            let mut parts = names::parse_ident(name).unwrap_or_default().into_iter();
            ["USER-DEFINED".into(), parts.next().into(), parts.next().into()]
        }
    };

    for record in context.current_database().into_iter().flat_map(|database| database.definitions()) {
        let Some(function) = record.function() else { continue };
        let database = context.database.as_str();
        let schema = record.schema_name();
        let name = record.defined_name();
        let specific: [(_, Cell); 3] = [
            ("specific_catalog", database.into()),
            ("specific_schema", schema.into()),
            ("specific_name", format!("{name}_{}", relation_oid(record.suid)).into()),
        ];

        if rows.relation().name == "routines" {
            let body = format!("SELECT {}", function.body);
            let texts = [
                ("routine_catalog", database),
                ("routine_schema", schema),
                ("routine_name", name),
                ("routine_type", "FUNCTION"),
                ("routine_body", "SQL"),
                ("routine_definition", &body),
                ("external_language", "SQL"),
                ("security_type", "INVOKER"),
                ("is_deterministic", if function.volatility == "IMMUTABLE" { "YES" } else { "NO" }),
            ];
            let result =
                ["data_type", "type_udt_schema", "type_udt_name"].into_iter().zip(describe_type(&function.returns));
            rows.add(specific.into_iter().chain(texts.map(|(column, text)| (column, text.into()))).chain(result));
            continue;
        }

        for (parameter, position) in function.parameters.iter().zip(1_i64..) {
            let cells = [
                ("ordinal_position", position.into()),
                ("parameter_mode", "IN".into()),
                ("parameter_name", Some(&parameter.name).filter(|name| !name.is_empty()).into()),
                ("parameter_default", parameter.default.as_ref().into()),
            ];
            let data_type =
                ["data_type", "udt_schema", "udt_name"].into_iter().zip(describe_type(&parameter.data_type));
            rows.add(specific.clone().into_iter().chain(cells).chain(data_type));
        }
    }
}

fn describe_function(context: &CatalogContext, function: &SqlFunction) -> Vec<(&'static str, Cell)> {
    let parameters = &function.parameters;
    let type_oid = |name: &str| i64::from(find_type(context, name).unwrap_or(0));
    let names: Vec<String> = parameters.iter().map(|parameter| parameter.name.clone()).collect();
    vec![
        ("prolang", SQL_LANGUAGE.into()),
        ("procost", Cell::Float(100.0)),
        ("prokind", "f".into()),
        ("proisstrict", function.is_strict.into()),
        ("provolatile", function.volatility[..1].to_lowercase().into()),
        ("proparallel", "u".into()),
        ("pronargs", (parameters.len() as i64).into()),
        ("pronargdefaults", (parameters.iter().filter(|parameter| parameter.default.is_some()).count() as i64).into()),
        ("prorettype", type_oid(&function.returns).into()),
        ("proargtypes", Cell::Ints(parameters.iter().map(|parameter| type_oid(&parameter.data_type)).collect())),
        ("proargnames", if names.iter().all(String::is_empty) { Cell::Null } else { Cell::Texts(names) }),
        ("prosrc", format!("SELECT {}", function.body).into()),
    ]
}

pub(super) fn add_languages(rows: &mut RowsBuilder) {
    for (oid, name) in [(12, "internal"), (13, "c"), (SQL_LANGUAGE, "sql")] {
        rows.add([
            ("oid", oid.into()),
            ("lanname", name.into()),
            ("lanowner", OWNER.into()),
            ("lanpltrusted", (oid == SQL_LANGUAGE).into()),
        ]);
    }
}

pub(super) fn add_available_extensions(context: &CatalogContext, rows: &mut RowsBuilder) {
    for (name, version) in EXTENSIONS {
        let is_installed =
            context.current_database().is_some_and(|database| database.has_object(&extension_record(name)));
        rows.add([
            ("name", name.into()),
            ("default_version", version.into()),
            ("installed_version", is_installed.then_some(version).into()),
        ]);
    }
}
