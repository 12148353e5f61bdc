//! Functions that describe the objects of a database: their definitions, comments, visibility and sizes.

use datafusion::common::Result;
use datafusion::logical_expr::ScalarUDF;
use model::error;
use model::schema::Relation;
use syntax::pgtype::PgType;
use syntax::pgvalue::OidNames as _;

use crate::pg::scalar::{Call, Cell, RowFunction, bool, int, oid, text};
use sql_context::catalogs::objects::{Class, ClassKind};
use sql_context::catalogs::pg::definitions::{format_constraint, format_index, format_index_columns, format_view};
use sql_context::catalogs::pg::expressions::format_expression;
use sql_context::catalogs::{names, namespaces};
use sql_context::error::to_datafusion;

/// Returns the functions that describe objects.
pub(crate) fn functions() -> Vec<ScalarUDF> {
    let functions = [
        RowFunction::new("pg_get_expr", "ti?b", PgType::TEXT, |_, args| {
            Ok(if args.get(2).is_some_and(bool) {
                format_expression(text(&args[0])?, true).into()
            } else {
                args[0].clone()
            })
        }),
        RowFunction::new("pg_get_indexdef", "i?ib", PgType::TEXT, index_definition),
        RowFunction::new("pg_get_constraintdef", "i?b", PgType::TEXT, |call, args| {
            let context = call.context()?;
            let pretty = args.get(1).is_some_and(bool);
            let objects = context.database_objects();
            let definition = objects.constraint(oid(&args[0])?).map(|found| format_constraint(context, found, pretty));
            Ok(definition.transpose().map_err(to_datafusion)?.into())
        }),
        RowFunction::new("pg_get_viewdef", "o?a", PgType::TEXT, |call, args| {
            Ok(match call.context()?.database_objects().class(resolve_class(call, &args[0]).unwrap_or(0)) {
                Some(Class { kind: ClassKind::Table(table), .. }) if let Some(view) = table.as_view() => {
                    format_view(call.context()?, &view).into()
                }
                Some(Class { kind: ClassKind::View(view), .. }) => format_view(call.context()?, view).into(),
                _ => Cell::Null,
            })
        }),
        RowFunction::new("pg_get_serial_sequence", "tt", PgType::TEXT, serial_sequence),
        RowFunction::new("obj_description", "i?t", PgType::TEXT, object_comment),
        RowFunction::new("col_description", "ii", PgType::TEXT, |call, args| {
            let number = int(&args[1])?;
            let mut columns = find_table(call, oid(&args[0])?)?.into_iter().flat_map(names::numbered_columns);
            Ok(columns.find(|(at, _)| i64::from(*at) == number).and_then(|(_, column)| column.comment.clone()).into())
        }),
        // The name is qualified only if the search path does not find the relation.
        RowFunction::new("pg_table_is_visible", "i", PgType::BOOL, |call, args| {
            let name = names::relation_name_by_oid(call.context()?, oid(&args[0])?);
            Ok(name.and_then(|name| names::parse_ident(&name)).map(|parts| parts.len() == 1).into())
        }),
        RowFunction::new("pg_my_temp_schema", "", PgType::OID, |call, _| {
            let context = call.context()?;
            let name = context.search_path.temporary.as_deref();
            Ok(name.and_then(|name| names::schema_oid(context, name)).unwrap_or(0).into())
        }),
        RowFunction::new("pg_is_other_temp_schema", "i", PgType::BOOL, |call, args| {
            let context = call.context()?;
            let name = names::schema_name(context, oid(&args[0])?);
            Ok(name.is_some_and(|name| context.search_path.is_foreign_temporary(name)).into())
        }),
        RowFunction::new("pg_relation_is_publishable", "i", PgType::BOOL, |call, args| {
            Ok(find_table(call, oid(&args[0])?)?.is_some().into())
        }),
        // The result is a bit mask of UPDATE (4), INSERT (8) and DELETE (16).
        RowFunction::new("pg_relation_is_updatable", "ib", PgType::INT4, |call, args| {
            Ok(if find_table(call, oid(&args[0])?)?.is_some() { 28 } else { 0 }.into())
        }),
        RowFunction::new("pg_table_size", "o?t", PgType::INT8, table_size).aliased_as(&[
            "pg_relation_size",
            "pg_total_relation_size",
            "hypertable_size",
            "hypertable_approximate_size",
            "hypertable_index_size",
        ]),
        RowFunction::new("approximate_row_count", "o", PgType::INT8, |call, args| {
            let size = call.context()?.fetched.tables.get(&resolve_class(call, &args[0])?);
            Ok(size.copied().flatten().map(|size| size.rows).into())
        }),
        RowFunction::new("pg_database_size", "o", PgType::INT8, database_size),
    ];

    functions.map(RowFunction::udf).into()
}

/// Resolves an argument that is an oid or a name.
fn resolve_class(call: &Call<'_>, given: &Cell) -> Result<u32> {
    let context = call.context()?;
    let given = text(given)?;
    given.parse().or_else(|_| context.oid(PgType::REGCLASS, given)).map_err(to_datafusion)
}

fn find_table<'a>(call: &'a Call<'_>, oid: u32) -> Result<Option<&'a Relation>> {
    Ok(names::relation_by_oid(call.context()?, oid).filter(|relation| relation.is_table()))
}

fn index_definition(call: &Call<'_>, args: &[Cell]) -> Result<Cell> {
    let objects = call.context()?.database_objects();
    let pretty = args.get(2).is_some_and(bool);
    let Some(Class { kind: ClassKind::Index(table, index), .. }) = objects.class(oid(&args[0])?) else {
        return Ok(Cell::Null);
    };
    Ok(match args.get(1).map(int).transpose()?.unwrap_or(0) {
        0 => format_index(call.context()?, table, index, pretty).into(),
        number => {
            let column = (1..).zip(format_index_columns(table, index, pretty)).find(|(at, _)| *at == number);
            column.unwrap_or_default().1.into()
        }
    })
}

fn serial_sequence(call: &Call<'_>, args: &[Cell]) -> Result<Cell> {
    let table = find_table(call, resolve_class(call, &args[0])?)?;
    let Some((database, table)) = call.context()?.current_database().zip(table) else { return Ok(Cell::Null) };
    let name = text(&args[1])?;
    if table.column(name).or(table.tag(name)).is_none() {
        let table = table.local_name();
        return Err(to_datafusion(error!(UndefinedColumn, "column \"{name}\" of relation \"{table}\" does not exist")));
    }
    let mut owned = database.sequences_owned_by(table);
    let found = owned.find(|sequence| database.sequence_owner(sequence).is_some_and(|(_, column)| column.name == name));
    Ok(found.map(|sequence| namespaces::qualified_name(&sequence.name)).into())
}

fn object_comment(call: &Call<'_>, args: &[Cell]) -> Result<Cell> {
    let objects = call.context()?.database_objects();
    let oid = oid(&args[0])?;
    let catalog_name = args.get(1).map(text).transpose()?;
    let comments = [
        ("pg_class", objects.class(oid).and_then(|class| class.comment().cloned())),
        ("pg_constraint", objects.constraint(oid).and_then(|constraint| constraint.comment().cloned())),
        ("pg_namespace", names::schema_comment(call.context()?, oid)),
        sql_context::catalogs::pg::user_objects::find_comment(call.context()?, oid).unwrap_or_default(),
    ];
    Ok(comments
        .into_iter()
        .find_map(|(catalog, text)| text.filter(|_| catalog_name.is_none_or(|name| name == catalog)))
        .into())
}

/// Returns the bytes of a table, or NULL if a vgroup is unavailable. Other names, such as those of child tables, give
/// 0.
fn table_size(call: &Call<'_>, args: &[Cell]) -> Result<Cell> {
    let size = call.context()?.fetched.tables.get(&resolve_class(call, &args[0]).unwrap_or(0));
    let is_main_fork = args.get(1).is_none_or(|fork| *fork == "main".into());
    Ok(size.filter(|_| is_main_fork).map_or(Some(0), |size| size.map(|size| size.bytes)).into())
}

fn database_size(call: &Call<'_>, args: &[Cell]) -> Result<Cell> {
    let context = call.context()?;
    let given = text(&args[0])?;
    let database = names::find_database(context, given);
    let database =
        database.ok_or_else(|| to_datafusion(error!(InvalidCatalogName, "database \"{given}\" does not exist")))?;
    Ok(context.fetched.databases.get(&database).copied().into())
}
