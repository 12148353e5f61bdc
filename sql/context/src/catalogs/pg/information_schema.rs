//! Generates the rows of the SQL standard's `information_schema`, with PostgreSQL's type names.

use model::access::Object;
use model::schema::namespace::is_temporary_schema;
use model::schema::sequence::{Identity, SequenceOptions};

use super::attributes::{Attribute, list_attributes, list_system_attributes};
use super::definitions::format_view;
use super::system_relations;
use super::{acls, constraints, dependencies, roles, sequences};
use crate::catalogs::objects::{Class, ClassKind};
use crate::catalogs::rows::{Cell, RowsBuilder};
use crate::catalogs::{CatalogContext, names, visibility};
use syntax::pgtype::PgType;

/// Generates the contents of one `information_schema` view into `rows`. `rows.relation()` selects the view.
pub(crate) fn add_rows(context: &CatalogContext, rows: &mut RowsBuilder) {
    match rows.relation().name {
        "schemata" => schemata(context, rows),
        "tables" => tables(context, rows),
        "columns" => columns(context, rows),
        "views" => views(context, rows),
        "table_constraints"
        | "key_column_usage"
        | "constraint_column_usage"
        | "constraint_table_usage"
        | "check_constraints"
        | "referential_constraints" => constraints::add_standard_rows(context, rows),
        "routines" | "parameters" => super::user_objects::add_routines(context, rows),
        "sequences" => sequences::add_rows(context, rows),
        "view_table_usage" => dependencies::add_view_table_usage(context, rows),
        "information_schema_catalog_name" => rows.add([("catalog_name", (&context.database).into())]),
        "enabled_roles" => roles::add_enabled_roles(context, rows),
        "applicable_roles" => roles::add_applicable_roles(context, rows),
        "table_privileges" | "role_table_grants" | "column_privileges" | "role_column_grants" | "usage_privileges"
        | "role_usage_grants" => acls::add_standard_rows(context, rows),
        "character_sets" => rows.add([
            ("character_set_name", "UTF8".into()),
            ("character_repertoire", "UCS".into()),
            ("form_of_use", "UTF8".into()),
            ("default_collate_catalog", (&context.database).into()),
        ]),
        _ => {}
    }
}

fn schemata(context: &CatalogContext, rows: &mut RowsBuilder) {
    let objects = context.database_objects();
    let listed = objects.classes.iter().filter(|class| visibility::is_listed(context, &class.object()));
    let used: std::collections::HashSet<&str> = listed.map(|class| class.schema.as_str()).collect();
    for (name, _) in names::list_schemas(context) {
        let created = context.current_database().and_then(|database| database.schema(name));
        if !used.contains(name)
            && created.is_some_and(|schema| !visibility::is_listed(context, &Object::of_record(schema)))
        {
            continue;
        }
        rows.add([
            ("catalog_name", (&context.database).into()),
            ("schema_name", name.into()),
            ("schema_owner", acls::ListedAcl::of_schema(context, name).owner.into()),
        ]);
    }
}

/// Returns the three cells that name an object: its database, its schema and its own name.
pub(crate) fn name_cells(
    context: &CatalogContext,
    columns: [&'static str; 3],
    schema: &str,
    name: &str,
) -> Vec<(&'static str, Cell)> {
    columns.into_iter().zip([context.database.as_str(), schema, name].map(Cell::from)).collect()
}

/// Returns the cells that name a table.
pub(crate) fn table_cells(context: &CatalogContext, schema: &str, name: &str) -> Vec<(&'static str, Cell)> {
    name_cells(context, ["table_catalog", "table_schema", "table_name"], schema, name)
}

/// Converts a boolean to the standard's text form.
pub(crate) fn yes_or_no(value: bool) -> Cell {
    if value { "YES" } else { "NO" }.into()
}

/// Returns the `table_type` of a class, or `None` if `information_schema.tables` does not list it.
fn table_type(context: &CatalogContext, class: &Class) -> Option<&'static str> {
    match class.kind {
        ClassKind::Sequence(_) | ClassKind::Index(..) => None,
        ClassKind::Table(ref table) if table.is_materialized_view() => None,
        _ if context.search_path.is_foreign_temporary(&class.schema) => None,
        _ if !visibility::is_listed(context, &class.object()) => None,
        _ if is_temporary_schema(&class.schema) => Some("LOCAL TEMPORARY"),
        _ if context.database_objects().find_view(class).is_some() => Some("VIEW"),
        _ => Some("BASE TABLE"),
    }
}

fn tables(context: &CatalogContext, rows: &mut RowsBuilder) {
    let objects = context.database_objects();
    let classes = objects.select_classes(rows);
    let mut add = |schema: &str, name: &str, kind: &str, is_writable: bool| {
        let cells =
            [("table_type", kind.into()), ("is_insertable_into", yes_or_no(is_writable)), ("is_typed", "NO".into())];
        rows.add(table_cells(context, schema, name).into_iter().chain(cells));
    };
    for (system, _) in system_relations() {
        add(system.schema, system.name, if system.kind == "r" { "BASE TABLE" } else { "VIEW" }, false);
    }
    for class in classes {
        let Some(kind) = table_type(context, class) else { continue };
        add(&class.schema, &class.name, kind, matches!(class.kind, ClassKind::Table(_)));
    }
}

/// Adds one row to `information_schema.columns`, including the column's `data_type` and precision.
fn add_column(
    context: &CatalogContext,
    rows: &mut RowsBuilder,
    table: (&str, &str),
    number: i16,
    attribute: Attribute,
    is_writable: bool,
) {
    let typmod = (attribute.typmod >= 0).then_some(attribute.typmod);
    let is_text = matches!(attribute.pg_type, PgType::TEXT | PgType::VARCHAR | PgType::BPCHAR);
    // The type modifier of a text type is its length plus 4.
    let length = typmod.filter(|_| is_text).map(|length| length - 4);

    // The precision, the radix and the scale of a number.
    let binary_precision = match attribute.pg_type {
        PgType::INT2 => Some((16, 2, Some(0))),
        PgType::INT4 => Some((32, 2, Some(0))),
        PgType::INT8 => Some((64, 2, Some(0))),
        PgType::FLOAT4 => Some((24, 2, None)),
        PgType::FLOAT8 => Some((53, 2, None)),
        _ => None,
    };
    let decimal = typmod.filter(|_| attribute.pg_type == PgType::NUMERIC).map(names::decode_numeric_typmod);
    let numeric = binary_precision.or(decimal.map(|(precision, scale)| (precision, 10, Some(scale))));
    let radix = numeric.map(|(_, radix, _)| radix).or((attribute.pg_type == PgType::NUMERIC).then_some(10));

    let data_type = match attribute.enum_record {
        Some(_) => "USER-DEFINED".to_owned(),
        None if attribute.pg_type.element != 0 => "ARRAY".to_owned(),
        None => names::format_type(attribute.pg_type.oid, None),
    };
    // The low bits of the modifier are the fractional digits. Without a modifier they are all set, which gives six.
    let is_time =
        matches!(attribute.pg_type, PgType::TIME | PgType::TIMESTAMP | PgType::TIMESTAMPTZ | PgType::INTERVAL);
    let precision =
        if attribute.pg_type == PgType::DATE { Some(0) } else { is_time.then_some((attribute.typmod & 0xffff).min(6)) };

    let generation = attribute.identity.map(|(kind, _)| if kind == Identity::Always { "ALWAYS" } else { "BY DEFAULT" });
    let identity = |option: fn(SequenceOptions) -> i64| {
        Cell::from(attribute.identity.map(|(_, options)| option(options).to_string()))
    };

    rows.add([
        ("table_catalog", (&context.database).into()),
        ("table_schema", table.0.into()),
        ("table_name", table.1.into()),
        ("column_name", attribute.name.into()),
        ("ordinal_position", number.into()),
        ("column_default", attribute.default.into()),
        ("is_nullable", yes_or_no(!attribute.not_null)),
        ("data_type", data_type.into()),
        ("character_maximum_length", length.into()),
        (
            "character_octet_length",
            if is_text { length.map_or(Some(1 << 30), |length| length.checked_mul(4)).into() } else { Cell::Null },
        ),
        ("numeric_precision", numeric.map(|(precision, ..)| precision).into()),
        ("numeric_precision_radix", radix.into()),
        ("numeric_scale", numeric.and_then(|(_, _, scale)| scale).into()),
        ("datetime_precision", precision.into()),
        ("udt_catalog", (&context.database).into()),
        ("udt_schema", attribute.enum_record.as_ref().map_or("pg_catalog", |record| record.schema_name()).into()),
        (
            "udt_name",
            attribute.enum_record.as_ref().map_or(attribute.pg_type.name, |record| record.local_name()).into(),
        ),
        ("dtd_identifier", number.to_string().into()),
        ("is_self_referencing", "NO".into()),
        ("is_identity", yes_or_no(generation.is_some())),
        ("identity_generation", generation.into()),
        ("identity_start", identity(|options| options.start)),
        ("identity_increment", identity(|options| options.increment)),
        ("identity_maximum", identity(|options| options.max)),
        ("identity_minimum", identity(|options| options.min)),
        ("identity_cycle", yes_or_no(attribute.identity.is_some_and(|(_, options)| options.cycle))),
        ("is_generated", if attribute.generated.is_some() { "ALWAYS" } else { "NEVER" }.into()),
        ("generation_expression", attribute.generated.into()),
        ("is_updatable", yes_or_no(is_writable)),
    ]);
}

fn columns(context: &CatalogContext, rows: &mut RowsBuilder) {
    for (system, _) in system_relations() {
        for (attribute, number) in list_system_attributes(system).into_iter().zip(1..) {
            add_column(context, rows, (system.schema, system.name), number, attribute, false);
        }
    }
    for class in
        context.database_objects().select_classes(rows).into_iter().filter(|class| table_type(context, class).is_some())
    {
        let is_writable = matches!(class.kind, ClassKind::Table(_));
        for (attribute, number) in list_attributes(context, class).into_iter().zip(1..) {
            add_column(context, rows, (&class.schema, &class.name), number, attribute, is_writable);
        }
    }
}

fn views(context: &CatalogContext, rows: &mut RowsBuilder) {
    for class in
        context.database_objects().select_classes(rows).into_iter().filter(|class| table_type(context, class).is_some())
    {
        let Some(view) = &context.database_objects().find_view(class) else { continue };
        rows.add([
            ("table_catalog", (&context.database).into()),
            ("table_schema", (&class.schema).into()),
            ("table_name", (&class.name).into()),
            ("view_definition", format_view(context, view).into()),
            ("check_option", "NONE".into()),
            ("is_updatable", "NO".into()),
            ("is_insertable_into", "NO".into()),
            ("is_trigger_updatable", "NO".into()),
            ("is_trigger_deletable", "NO".into()),
            ("is_trigger_insertable_into", "NO".into()),
        ]);
    }
}
