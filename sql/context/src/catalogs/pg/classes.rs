//! Generates `pg_class`, `pg_namespace` and `pg_description`, and the views that list tables and views.

use model::access::ROOT;
use model::schema::namespace::is_temporary_schema;

use super::acls::ListedAcl;
use super::attributes::list_attributes;
use super::definitions::format_view;
use super::system_relations;
use crate::catalogs::CatalogContext;
use crate::catalogs::names::{self, HEAP, PG_CLASS, PG_CONSTRAINT, PG_NAMESPACE};
use crate::catalogs::objects::{ClassKind, listed_indexes};
use crate::catalogs::rows::{Cell, RowsBuilder};
use crate::catalogs::static_rows::{self, OWNER};
use crate::catalogs::tdengine::grants;

/// The unit of `relpages`.
const PAGE_BYTES: i64 = 8192;

fn class_cells(oid: u32, name: &str, schema: u32, kind: &str, columns: usize) -> Vec<(&'static str, Cell)> {
    let is_table = matches!(kind, "r" | "m");
    vec![
        ("oid", oid.into()),
        ("relname", name.into()),
        ("relnamespace", schema.into()),
        ("relowner", OWNER.into()),
        ("relam", if is_table { HEAP } else { 0 }.into()),
        ("relfilenode", if is_table { oid } else { 0 }.into()),
        ("reltuples", Cell::Float(if kind == "i" { 0.0 } else { -1.0 })),
        ("relpersistence", "p".into()),
        ("relkind", kind.into()),
        ("relnatts", (columns as i64).into()),
        ("relispopulated", true.into()),
        ("relreplident", "n".into()),
    ]
}

/// Generates `pg_class`.
pub(crate) fn add_classes(context: &CatalogContext, rows: &mut RowsBuilder) {
    for (system, schema) in system_relations() {
        rows.add(class_cells(system.oid, system.name, schema, system.kind, system.columns.len()));
    }

    let objects = context.database_objects();
    for class in objects.select_classes(rows) {
        let (kind, mut cells): (_, Vec<(_, Cell)>) = match &class.kind {
            ClassKind::Table(table) => {
                let is_referenced =
                    context.current_database().is_some_and(|database| !database.references_to(table).is_empty());
                // For pg_dump, a time series or a hypertable has one more constraint, which carries its definition.
                let checks = table.checks().count() as i64
                    + i64::from(objects.is_dump && (table.is_time_series() || table.hypertable().is_some()));
                let policies = Some(crate::catalogs::jobs::describe_policies(table))
                    .filter(|list| !list.is_empty() && !objects.is_dump);
                let is_view = objects.find_view(class).is_some();
                let cells = vec![
                    ("relhasrules", is_view.into()),
                    ("relreplident", if is_view { "n" } else { "d" }.into()),
                    ("reloptions", policies.map_or(Cell::Null, Cell::Texts)),
                    ("relhasindex", (!listed_indexes(table).is_empty()).into()),
                    ("relchecks", checks.into()),
                    ("relispopulated", table.materialized_query().is_none_or(|view| view.is_populated).into()),
                    ("relrowsecurity", grants::has_policies(context, table).into()),
                    // psql and pg_dump look for foreign keys only in tables that have triggers.
                    ("relhastriggers", (is_referenced || table.foreign_keys().next().is_some()).into()),
                ];
                let table_kind = if table.is_materialized_view() { "m" } else { "r" };
                (if is_view { "v" } else { table_kind }, cells)
            }
            ClassKind::View(_) => ("v", vec![("relhasrules", true.into())]),
            ClassKind::Sequence(_) => ("S", Vec::new()),
            ClassKind::Index(_, index) => (
                "i",
                vec![("relam", static_rows::access_method_oid(index.method.as_deref().unwrap_or("btree")).into())],
            ),
        };

        let acl = ListedAcl::of_class(context, class);
        cells.extend([("relowner", acl.owner_cell()), ("relacl", acl.items_cell())]);
        if let Some(Some(size)) = context.fetched.tables.get(&class.oid) {
            let pages = ((size.bytes + PAGE_BYTES - 1) / PAGE_BYTES).min(i32::MAX.into());
            cells.extend([("reltuples", Cell::Float(size.rows as f64)), ("relpages", pages.into())]);
        }
        if is_temporary_schema(&class.schema) {
            cells.push(("relpersistence", "t".into()));
        }

        let schema = names::schema_oid(context, &class.schema).unwrap_or(0);
        let common = class_cells(class.oid, &class.name, schema, kind, list_attributes(context, class).len());
        rows.add(common.into_iter().chain(cells));
    }
}

/// Generates `pg_namespace`.
pub(crate) fn add_namespaces(context: &CatalogContext, rows: &mut RowsBuilder) {
    for (name, oid) in names::list_schemas(context) {
        let acl = ListedAcl::of_schema(context, name);
        rows.add([
            ("oid", oid.into()),
            ("nspname", name.into()),
            ("nspowner", acl.owner_cell()),
            ("nspacl", acl.items_cell()),
        ]);
    }
}

/// Generates `pg_description`.
pub(crate) fn add_descriptions(context: &CatalogContext, rows: &mut RowsBuilder) {
    let objects = context.database_objects();
    let classes = objects.select_classes(rows);
    let constraints = objects.select_constraints(rows);
    let mut add = |catalog: u32, oid: u32, number: i16, text: Option<&String>| {
        let Some(text) = text else { return };
        rows.add([
            ("objoid", oid.into()),
            ("classoid", catalog.into()),
            ("objsubid", number.into()),
            ("description", text.into()),
        ]);
    };
    for class in classes {
        add(PG_CLASS, class.oid, 0, class.comment());
        let ClassKind::Table(table) = &class.kind else { continue };
        names::numbered_columns(table)
            .for_each(|(number, column)| add(PG_CLASS, class.oid, number, column.comment.as_ref()));
    }
    constraints.into_iter().for_each(|constraint| add(PG_CONSTRAINT, constraint.oid, 0, constraint.comment()));
    for record in context.current_database().into_iter().flat_map(|database| database.definitions()) {
        let [catalog, oid] = super::user_objects::address(record);
        add(catalog, oid, 0, record.comment.as_ref());
    }
    for (_, oid) in names::list_schemas(context) {
        add(PG_NAMESPACE, oid, 0, names::schema_comment(context, oid).as_ref());
    }
}

/// Generates `pg_tables`.
pub(crate) fn add_tables(context: &CatalogContext, rows: &mut RowsBuilder) {
    let objects = context.database_objects();
    let classes = objects.select_classes(rows);
    let mut add = |schema: &str, name: &str, owner: &str, has_indexes: bool, has_policies: bool| {
        rows.add([
            ("schemaname", schema.into()),
            ("tablename", name.into()),
            ("tableowner", owner.into()),
            ("hasindexes", has_indexes.into()),
            ("hasrules", false.into()),
            ("hastriggers", false.into()),
            ("rowsecurity", has_policies.into()),
        ]);
    };
    system_relations()
        .filter(|(relation, _)| relation.kind == "r")
        .for_each(|(relation, _)| add(relation.schema, relation.name, ROOT, false, false));
    for class in classes {
        if let ClassKind::Table(table) = &class.kind
            && !table.is_materialized_view()
            && objects.find_view(class).is_none()
        {
            let owner = ListedAcl::of_class(context, class).owner;
            add(
                &class.schema,
                &class.name,
                owner,
                !listed_indexes(table).is_empty(),
                grants::has_policies(context, table),
            );
        }
    }
}

/// Generates `pg_views`.
pub(crate) fn add_views(context: &CatalogContext, rows: &mut RowsBuilder) {
    let objects = context.database_objects();
    let classes = objects.select_classes(rows);
    let mut add = |schema: &str, name: &str, owner: &str, query: Cell| {
        rows.add([
            ("schemaname", schema.into()),
            ("viewname", name.into()),
            ("viewowner", owner.into()),
            ("definition", query),
        ]);
    };
    system_relations()
        .filter(|(relation, _)| relation.kind == "v")
        .for_each(|(relation, _)| add(relation.schema, relation.name, ROOT, Cell::Null));
    for class in classes {
        if let Some(view) = &objects.find_view(class) {
            add(
                &class.schema,
                &class.name,
                ListedAcl::of_class(context, class).owner,
                format_view(context, view).into(),
            );
        }
    }
}

/// Generates `pg_stat_all_tables`, `pg_statio_all_tables` or their forms for users' tables.
pub(crate) fn add_table_statistics(context: &CatalogContext, rows: &mut RowsBuilder) {
    let has_row_count = rows.relation().name.starts_with("pg_stat_");
    for class in context
        .database_objects()
        .select_classes(rows)
        .into_iter()
        .filter(|class| matches!(class.kind, ClassKind::Table(_)))
    {
        let size = context.fetched.tables.get(&class.oid).copied().flatten();
        let names =
            [("relid", class.oid.into()), ("schemaname", (&class.schema).into()), ("relname", (&class.name).into())];
        rows.add(names.into_iter().chain(has_row_count.then(|| ("n_live_tup", size.map(|size| size.rows).into()))));
    }
}

/// Generates `pg_stat_all_indexes`, `pg_statio_all_indexes` or their forms for users' indexes.
pub(crate) fn add_index_statistics(context: &CatalogContext, rows: &mut RowsBuilder) {
    for class in context.database_objects().select_classes(rows) {
        let ClassKind::Index(table, _) = &class.kind else { continue };
        rows.add([
            ("relid", names::relation_oid(table.suid).into()),
            ("indexrelid", class.oid.into()),
            ("schemaname", (&class.schema).into()),
            ("relname", table.local_name().into()),
            ("indexrelname", (&class.name).into()),
        ]);
    }
}
