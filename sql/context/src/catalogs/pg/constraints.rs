//! Generates the catalogs of indexes and constraints, in `pg_catalog` and `information_schema`.

use model::ColumnId;
use model::schema::Relation;
use model::schema::property::{Deferral, IndexKey};

use super::attributes::{collation, list_attributes};
use super::definitions::{describe_action, format_index, index_columns};
use super::expressions::format_expression;
use super::information_schema::{name_cells, table_cells, yes_or_no};
use crate::catalogs::names::{self, column_number, relation_oid};
use crate::catalogs::objects::{ClassKind, Constraint, ConstraintKind, Member};
use crate::catalogs::rows::{Cell, RowsBuilder};
use crate::catalogs::{CatalogContext, static_rows};

/// Generates `pg_index`.
pub(crate) fn add_indexes(context: &CatalogContext, rows: &mut RowsBuilder) {
    for class in context.database_objects().select_classes(rows) {
        let ClassKind::Index(table, index) = &class.kind else { continue };
        // As in PostgreSQL, an expression has the column number 0, and its text is listed in `indexprs`.
        let mut numbers = Vec::new();
        let mut expressions = Vec::new();
        for key in index_columns(index) {
            numbers.push(if let IndexKey::Column(id) = key { column_number(table, id) } else { 0 });
            if let IndexKey::Expression(text) = key {
                expressions.push(format_expression(&text, false));
            }
        }

        let mut collations = Vec::new();
        let mut operator_classes = Vec::new();
        let mut orders = Vec::new();
        for (at, key) in list_attributes(context, class).iter().take(index.keys.len()).enumerate() {
            let options = index.key_options.get(at).map(|text| text.to_lowercase()).unwrap_or_default();
            let words: Vec<&str> = options.split_whitespace().collect();
            let is_descending = words.contains(&"desc");
            let nulls_first = words.contains(&"first") || (is_descending && !words.contains(&"last"));
            collations.push(i64::from(collation(key.pg_type)));
            operator_classes.push(i64::from(static_rows::operator_class_oid(&words, key.pg_type)));
            // In `indoption`, bit 0 stands for DESC, and bit 1 for NULLS FIRST.
            orders.push(i64::from(is_descending) + 2 * i64::from(nulls_first));
        }

        rows.add([
            ("indexrelid", class.oid.into()),
            ("indrelid", relation_oid(table.suid).into()),
            ("indnatts", (numbers.len() as i64).into()),
            ("indnkeyatts", (index.keys.len() as i64).into()),
            ("indisunique", index.unique.into()),
            ("indisprimary", index.primary.into()),
            ("indimmediate", (index.deferral == Deferral::NotDeferrable).into()),
            ("indisvalid", true.into()),
            ("indisready", true.into()),
            ("indislive", true.into()),
            ("indcollation", collations.into()),
            ("indclass", operator_classes.into()),
            ("indoption", orders.into()),
            ("indkey", numbers.into()),
            ("indexprs", (!expressions.is_empty()).then(|| expressions.join(", ")).into()),
            ("indpred", index.predicate.as_ref().map(|text| format_expression(text, false)).into()),
        ]);
    }
}

/// Generates `pg_indexes`.
pub(crate) fn add_index_definitions(context: &CatalogContext, rows: &mut RowsBuilder) {
    for class in context.database_objects().select_classes(rows) {
        let ClassKind::Index(table, index) = &class.kind else { continue };
        rows.add([
            ("schemaname", (&class.schema).into()),
            ("tablename", table.local_name().into()),
            ("indexname", (&class.name).into()),
            ("indexdef", format_index(context, table, index, false).into()),
        ]);
    }
}

fn number_columns(table: &Relation, columns: &[ColumnId]) -> Cell {
    (!columns.is_empty()).then(|| Cell::Ints(columns.iter().map(|id| column_number(table, *id)).collect())).into()
}

/// Generates `pg_constraint`.
pub(crate) fn add_constraints(context: &CatalogContext, rows: &mut RowsBuilder) {
    let objects = context.database_objects();
    for constraint in objects.select_constraints(rows) {
        let (table, (code, _)) = (&constraint.table, constraint.code_and_keyword());
        if !rows.filters().allows("contype", code) {
            continue;
        }
        let mut cells = vec![
            ("oid", constraint.oid.into()),
            ("conname", constraint.name().into()),
            ("connamespace", names::schema_oid(context, table.schema_name()).unwrap_or(0).into()),
            ("contype", code.into()),
            ("condeferrable", (constraint.deferral() != Deferral::NotDeferrable).into()),
            ("condeferred", (constraint.deferral() == Deferral::Deferred).into()),
            ("convalidated", constraint.is_validated().into()),
            ("conrelid", relation_oid(table.suid).into()),
            ("confupdtype", " ".into()),
            ("confdeltype", " ".into()),
            ("confmatchtype", " ".into()),
            ("conislocal", true.into()),
            ("connoinherit", (code != "c").into()),
            ("conkey", number_columns(table, &constraint.columns())),
        ];
        match &constraint.kind {
            ConstraintKind::Key(_) => cells.push(("conindid", constraint.oid.into())),
            ConstraintKind::Check(check) => cells.push(("conbin", format_expression(&check.expression, false).into())),
            ConstraintKind::ForeignKey(key, parent, referenced) => cells.extend([
                ("conindid", objects.member_oid(parent, Member::Property(key.parent_key)).into()),
                ("confrelid", relation_oid(parent.suid).into()),
                ("confupdtype", describe_action(key.on_update).0.into()),
                ("confdeltype", describe_action(key.on_delete).0.into()),
                ("confmatchtype", if key.match_full { "f" } else { "s" }.into()),
                ("confkey", number_columns(parent, referenced)),
            ]),
            ConstraintKind::TimeSeries => {}
        }
        rows.add(cells);
    }
}

/// Generates one of the views of `information_schema` whose rows start from a constraint.
pub(crate) fn add_standard_rows(context: &CatalogContext, rows: &mut RowsBuilder) {
    for constraint in context.database_objects().select_constraints(rows) {
        if !crate::catalogs::visibility::is_listed(context, &model::access::Object::Relation(constraint.table.suid)) {
            continue;
        }
        let columns = ["constraint_catalog", "constraint_schema", "constraint_name"];
        let name = name_cells(context, columns, constraint.table.schema_name(), constraint.name());
        for cells in describe_in_view(context, rows.relation().name, constraint) {
            rows.add(name.iter().cloned().chain(cells));
        }
    }
}

/// Returns the rows of one constraint in a view of `information_schema`, without the constraint's name.
fn describe_in_view(context: &CatalogContext, view: &str, constraint: &Constraint) -> Vec<Vec<(&'static str, Cell)>> {
    let table_row =
        |table: &Relation, more: Vec<_>| [table_cells(context, table.schema_name(), table.local_name()), more].concat();
    let column_row = |table: &Relation, id: ColumnId| {
        table_row(table, vec![("column_name", names::find_column(table, id).map(|(_, column)| &column.name).into())])
    };

    let (code, keyword) = constraint.code_and_keyword();
    // A foreign key uses the table and the columns that it references. Other constraints use their own.
    let (used_table, used_columns, positions) = match &constraint.kind {
        ConstraintKind::ForeignKey(key, parent, referenced) => (parent, referenced.clone(), &key.key_positions[..]),
        _ => (&constraint.table, constraint.columns(), &[][..]),
    };

    match (view, &constraint.kind) {
        ("table_constraints", _) => {
            let cells = vec![
                ("constraint_type", keyword.into()),
                ("is_deferrable", yes_or_no(constraint.deferral() != Deferral::NotDeferrable)),
                ("initially_deferred", yes_or_no(constraint.deferral() == Deferral::Deferred)),
                ("enforced", "YES".into()),
                ("nulls_distinct", (code == "u").then_some("YES").into()),
            ];
            vec![table_row(&constraint.table, cells)]
        }
        ("key_column_usage", _) if code != "c" => {
            let row = |(at, id): (usize, ColumnId)| {
                let mut cells = column_row(&constraint.table, id);
                cells.push(("ordinal_position", (at as i64 + 1).into()));
                cells.push(("position_in_unique_constraint", positions.get(at).map(|position| position + 1).into()));
                cells
            };
            constraint.columns().into_iter().enumerate().map(row).collect()
        }
        ("constraint_column_usage", _) => used_columns.into_iter().map(|id| column_row(used_table, id)).collect(),
        ("constraint_table_usage", _) if code != "c" => vec![table_row(used_table, Vec::new())],
        ("check_constraints", ConstraintKind::Check(check)) => {
            vec![vec![("check_clause", format!("({})", format_expression(&check.expression, false)).into())]]
        }
        ("referential_constraints", ConstraintKind::ForeignKey(key, parent, _)) => {
            let mut cells = vec![
                ("match_option", if key.match_full { "FULL" } else { "NONE" }.into()),
                ("update_rule", describe_action(key.on_update).1.into()),
                ("delete_rule", describe_action(key.on_delete).1.into()),
            ];
            if let Some(unique) = parent.indexes().find(|index| index.id == key.parent_key && index.is_constraint) {
                let columns = ["unique_constraint_catalog", "unique_constraint_schema", "unique_constraint_name"];
                cells.extend(name_cells(context, columns, parent.schema_name(), &unique.name));
            }
            vec![cells]
        }
        _ => Vec::new(),
    }
}
