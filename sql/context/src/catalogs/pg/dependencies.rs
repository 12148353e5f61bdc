//! Generates `pg_depend`, by which pg_dump orders its output and clients find a column's sequence.

use std::collections::BTreeSet;

use model::catalog::View;
use model::schema::namespace::{PUBLIC, SearchPath, stored_name};
use model::schema::{Column, Relation, RelationKind};
use syntax::parser::{map_sequence_names, qualify_tables};

use super::information_schema::{name_cells, table_cells};
use super::user_objects;
use crate::catalogs::names::{
    self, PG_ATTRDEF, PG_CLASS, PG_CONSTRAINT, PG_NAMESPACE, PG_REWRITE, column_number, relation_oid,
};
use crate::catalogs::objects::{Class, ClassKind, ConstraintKind, DatabaseObjects, Member};
use crate::catalogs::rows::RowsBuilder;
use crate::catalogs::{CatalogContext, namespaces};

/// Generates `pg_rewrite`, with the `_RETURN` rule through which a view depends on its tables.
pub(crate) fn add_rules(context: &CatalogContext, rows: &mut RowsBuilder) {
    let objects = context.database_objects();
    for view in objects.classes.iter().filter_map(|class| find_rule(&objects, class)) {
        rows.add([
            ("oid", names::index_oid(view.suid).into()),
            ("rulename", "_RETURN".into()),
            ("ev_class", relation_oid(view.suid).into()),
            ("ev_type", "1".into()),
            ("ev_enabled", "O".into()),
            ("is_instead", true.into()),
            ("ev_qual", "<>".into()),
            ("ev_action", "<>".into()),
        ]);
    }
}

/// Returns the query of a view or a materialized view.
fn find_rule(objects: &DatabaseObjects, class: &Class) -> Option<std::sync::Arc<View>> {
    match &class.kind {
        ClassKind::Table(table) if table.is_materialized_view() => table.as_view(),
        _ => objects.find_view(class),
    }
}

/// Adds one row of `pg_depend`. Both objects are given by the oid of their catalog and their own oid.
fn add_dependency(rows: &mut RowsBuilder, object: [u32; 2], referenced: [u32; 2], column: i64, kind: &str) {
    rows.add([
        ("classid", object[0].into()),
        ("objid", object[1].into()),
        ("refclassid", referenced[0].into()),
        ("refobjid", referenced[1].into()),
        ("refobjsubid", column.into()),
        ("deptype", kind.into()),
    ]);
}

/// Records that an object depends on some columns of a table, or on the whole table if there are none.
fn depend_on_table(
    rows: &mut RowsBuilder,
    object: [u32; 2],
    table: &Relation,
    columns: &[model::ColumnId],
    kind: &str,
) {
    for number in columns.iter().map(|id| column_number(table, *id)).chain(columns.is_empty().then_some(0)) {
        add_dependency(rows, object, [PG_CLASS, relation_oid(table.suid)], number, kind);
    }
}

/// Generates `pg_depend`.
pub(crate) fn add_dependencies(context: &CatalogContext, rows: &mut RowsBuilder) {
    let objects = context.database_objects();
    objects.classes.iter().for_each(|class| add_class_dependencies(context, &objects, class, rows));
    if let Some(database) = context.current_database().filter(|database| database.definitions().next().is_some()) {
        let tables = database
            .tables()
            .chain(database.definitions())
            .map(|user| (user_objects::address(user), user_objects::list_required(database, user)));
        let views = database
            .views
            .values()
            .map(|view| ([PG_CLASS, relation_oid(view.suid)], user_objects::list_mentioned(database, &view.query)));
        for (object, records) in tables.chain(views) {
            records.into_iter().for_each(|record| add_dependency(rows, object, user_objects::address(record), 0, "n"));
        }
    }
    for constraint in &objects.constraints {
        let object = [PG_CONSTRAINT, constraint.oid];
        depend_on_table(rows, object, &constraint.table, &constraint.columns(), "a");
        if let ConstraintKind::ForeignKey(key, parent, referenced) = &constraint.kind {
            depend_on_table(rows, object, parent, referenced, "n");
            add_dependency(
                rows,
                object,
                [PG_CLASS, objects.member_oid(parent, Member::Property(key.parent_key))],
                0,
                "n",
            );
        }
    }
}

fn add_class_dependencies(context: &CatalogContext, objects: &DatabaseObjects, class: &Class, rows: &mut RowsBuilder) {
    let object = [PG_CLASS, class.oid];
    match &class.kind {
        ClassKind::Index(_, index) if index.is_constraint => {
            return add_dependency(rows, object, [PG_CONSTRAINT, class.oid], 0, "i");
        }
        ClassKind::Index(table, index) => {
            return depend_on_table(rows, object, table, &index.columns().unwrap_or_default(), "a");
        }
        ClassKind::Table(table) => {
            if let Some(view) = find_rule(objects, class) {
                add_rule_dependencies(context, objects, &view, rows);
            } else if let Some(view) = table.as_view() {
                // A dump must drop a continuous aggregate before its sources.
                for source in find_view_sources(context, objects, &view) {
                    add_dependency(rows, object, [PG_CLASS, source], 0, "n");
                }
            }
            for column in
                table.columns.iter().filter(|column| column.default.is_some() && table.identity(column.id).is_none())
            {
                let default = [PG_ATTRDEF, objects.member_oid(table, Member::Default(column.id))];
                depend_on_table(rows, default, table, &[column.id], "a");
                for sequence in find_default_sequences(context, table, column) {
                    add_dependency(rows, default, [PG_CLASS, sequence], 0, "n");
                }
            }
        }
        ClassKind::Sequence(sequence) => {
            if let Some((table, column)) =
                context.current_database().and_then(|database| database.sequence_owner(sequence))
            {
                depend_on_table(rows, object, table, &[column.id], if sequence.identity.is_some() { "i" } else { "a" });
            }
        }
        ClassKind::View(view) => add_rule_dependencies(context, objects, view, rows),
    }
    add_dependency(rows, object, [PG_NAMESPACE, names::schema_oid(context, &class.schema).unwrap_or(0)], 0, "n");
}

/// Returns the oids of the sequences that a column's default uses.
fn find_default_sequences(context: &CatalogContext, table: &Relation, column: &Column) -> Vec<u32> {
    let mut oids = Vec::new();
    let _ = map_sequence_names(&namespaces::display_default(context, table, column).unwrap_or_default(), |name| {
        oids.extend(names::resolve_relation_oid(context, name));
        Ok(None)
    });
    oids
}

/// Returns the oids of the tables and views that a view reads in its own database.
fn find_view_sources(context: &CatalogContext, objects: &DatabaseObjects, view: &View) -> BTreeSet<u32> {
    let mut sources = BTreeSet::new();
    let mut may_read_child = false;
    let path = SearchPath::default();
    let _ = qualify_tables(&view.query, |parts| {
        let (name, qualifier) = parts.split_last()?;
        let (database, schema) = path.split_qualifier(&context.catalog, &context.database, qualifier).ok()?;
        if database == context.database {
            let source = objects.class_named(&stored_name(schema.unwrap_or(PUBLIC), name));
            may_read_child |= source.is_none();
            sources.extend(source.map(|class| class.oid));
        }
        None
    });
    // The catalog does not know the super table of a child table, so a dump creates all of them before the view.
    if may_read_child && objects.is_dump {
        let is_super =
            |class: &&Class| matches!(&class.kind, ClassKind::Table(table) if table.kind == RelationKind::Super);
        sources.extend(objects.classes.iter().filter(is_super).map(|class| class.oid));
    }
    sources
}

/// Generates `information_schema.view_table_usage`.
pub(crate) fn add_view_table_usage(context: &CatalogContext, rows: &mut RowsBuilder) {
    let objects = context.database_objects();
    let is_listed = |class: &&Class| crate::catalogs::visibility::is_listed(context, &class.object());
    for class in objects.classes.iter().filter(is_listed) {
        let Some(view) = &objects.find_view(class) else { continue };
        let name = name_cells(context, ["view_catalog", "view_schema", "view_name"], &class.schema, &class.name);
        for source in find_view_sources(context, &objects, view)
            .into_iter()
            .filter_map(|oid| objects.class(oid).filter(is_listed))
        {
            rows.add(name.iter().cloned().chain(table_cells(context, &source.schema, &source.name)));
        }
    }
}

fn add_rule_dependencies(context: &CatalogContext, objects: &DatabaseObjects, view: &View, rows: &mut RowsBuilder) {
    let rule = [PG_REWRITE, names::index_oid(view.suid)];
    add_dependency(rows, rule, [PG_CLASS, relation_oid(view.suid)], 0, "i");
    // From these rows, dbt concludes that the view is dropped along with a table that it has renamed and replaced.
    for source in find_view_sources(context, objects, view) {
        add_dependency(rows, rule, [PG_CLASS, source], 0, "n");
    }
}
