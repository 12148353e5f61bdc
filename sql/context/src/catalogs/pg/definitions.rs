//! Prints the definitions of constraints, indexes and views, as `pg_get_constraintdef` and its siblings return them.

use model::catalog::View;
use model::schema::property::{Deferral, Index, IndexKey, ReferentialAction};
use model::schema::{Column, Relation};
use model::{ColumnId, Result, error};
use sqlparser::ast::{Expr, SelectItem, SetExpr};
use syntax::build::fold_ident;
use syntax::parser::{parse_expression, parse_statement, to_standard_quotes};
use syntax::statement::{ParserOptions, Statement};

use super::dump;
use super::expressions::{format_expression, format_index_key};
use crate::catalogs::CatalogContext;
use crate::catalogs::names::{find_column, quote_ident};
use crate::catalogs::namespaces::{display_name, display_view, qualified_name};
use crate::catalogs::objects::{Constraint, ConstraintKind};

/// Returns the code of an action in `pg_constraint`, and its SQL keywords.
pub(crate) const fn describe_action(action: ReferentialAction) -> (&'static str, &'static str) {
    match action {
        ReferentialAction::NoAction => ("a", "NO ACTION"),
        ReferentialAction::Restrict => ("r", "RESTRICT"),
        ReferentialAction::Cascade => ("c", "CASCADE"),
        ReferentialAction::SetNull => ("n", "SET NULL"),
        ReferentialAction::SetDefault => ("d", "SET DEFAULT"),
    }
}

/// Formats a constraint as in ADD CONSTRAINT, without its name. Fails for a time series that cannot be dumped.
pub fn format_constraint(context: &CatalogContext, constraint: &Constraint, pretty: bool) -> Result<String> {
    let table = &constraint.table;
    let columns = || format_columns(table, &constraint.columns());
    let body = match &constraint.kind {
        ConstraintKind::Key(index) => format!("({}){}", columns(), format_included(table, index)),
        ConstraintKind::Check(check) => format!("({})", format_expression(&check.expression, pretty)),
        ConstraintKind::ForeignKey(key, parent, referenced) => {
            let name = display_name(context, &parent.name);
            let referenced = format_columns(parent, referenced);
            let mut text = format!("({}) REFERENCES {name}({referenced})", columns());
            text += if key.match_full { " MATCH FULL" } else { "" };
            for (event, action) in [("UPDATE", key.on_update), ("DELETE", key.on_delete)] {
                if action != ReferentialAction::NoAction {
                    text += &format!(" ON {event} {}", describe_action(action).1);
                }
            }
            text
        }
        ConstraintKind::TimeSeries => {
            let condition = context.fetched.dump_conditions.get(&table.suid).cloned();
            format!(
                "({})",
                condition.ok_or_else(|| error!(InternalError, "{} was not read for the dump", table.name))??
            )
        }
    };
    let deferral = match constraint.deferral() {
        Deferral::NotDeferrable => "",
        Deferral::Immediate => " DEFERRABLE",
        Deferral::Deferred => " DEFERRABLE INITIALLY DEFERRED",
    };
    let validity = if constraint.is_validated() { "" } else { " NOT VALID" };
    Ok(format!("{} {body}{deferral}{validity}", constraint.code_and_keyword().1))
}

/// Formats the CREATE INDEX statement of an index.
pub fn format_index(context: &CatalogContext, table: &Relation, index: &Index, pretty: bool) -> String {
    let mut keys = format_index_columns(table, index, pretty);
    keys.truncate(index.keys.len());
    for (key, options) in keys.iter_mut().zip(&index.key_options).filter(|(_, options)| !options.is_empty()) {
        *key += &format!(" {}", to_standard_quotes(options));
    }
    format!(
        "CREATE {}INDEX {} ON {} USING {} ({}){}{}",
        if index.unique { "UNIQUE " } else { "" },
        quote_ident(&index.name),
        if pretty { display_name(context, &table.name) } else { qualified_name(&table.name) },
        quote_ident(index.method.as_deref().unwrap_or("btree")),
        keys.join(", "),
        format_included(table, index),
        index
            .predicate
            .as_ref()
            .map(|predicate| format!(" WHERE {}", format_expression(predicate, pretty)))
            .unwrap_or_default(),
    )
}

/// Formats each key of an index without its options, and then each included column.
pub fn format_index_columns(table: &Relation, index: &Index, pretty: bool) -> Vec<String> {
    let format = |key| match key {
        IndexKey::Column(id) => format_columns(table, &[id]),
        IndexKey::Expression(text) => format_index_key(&text, pretty),
    };
    index_columns(index).map(format).collect()
}

/// Returns the keys of an index, and then its included columns.
pub(crate) fn index_columns(index: &Index) -> impl Iterator<Item = IndexKey> {
    index.keys.iter().cloned().chain(index.included.iter().copied().map(IndexKey::Column))
}

/// Formats the query of a view. It ends with a semicolon, because pg_dump removes the last character.
pub fn format_view(context: &CatalogContext, view: &View) -> String {
    let with_casts = dump::is_dumping(context).then(|| cast_totals(context, view)).flatten();
    let query = to_standard_quotes(&display_view(context, with_casts.as_ref().unwrap_or(view)));
    let comment_end = if query.lines().last().is_some_and(|line| line.contains("--")) { "\n" } else { "" };
    format!(" {query}{comment_end};")
}

/// Makes the view of a stream cast its totals, because a dump has neither the stream nor its marks. Returns `None` for
/// other views.
fn cast_totals(context: &CatalogContext, view: &View) -> Option<View> {
    let target = context.current_database()?.materialized_table(&view.name)?;
    let Statement::Query(mut query) = parse_statement(&view.query, &ParserOptions::default()).ok()? else {
        return None;
    };
    let SetExpr::Select(select) = &mut *query.body else { return None };
    for item in &mut select.projection {
        let (name, alias) = match item {
            SelectItem::UnnamedExpr(Expr::Identifier(name)) => (name.clone(), name.clone()),
            SelectItem::ExprWithAlias { expr: Expr::Identifier(name), alias } => (name.clone(), alias.clone()),
            _ => continue,
        };
        let is_total = |column: &&Column| column.name == fold_ident(&name) && target.total_of(column).is_some();
        let Some(column) = target.columns.iter().find(is_total) else { continue };
        // The text of a double has all its digits, whereas a cast keeps 15.
        let casts = if column.data_type.is_float() { "::text::numeric" } else { "::numeric" };
        // Without the parentheses, a stream that is attached to the view again would take the column for an enum.
        *item = SelectItem::ExprWithAlias { expr: parse_expression(&format!("({name}){casts}")).ok()?, alias };
    }
    Some(View { query: query.to_string(), ..view.clone() })
}

fn format_included(table: &Relation, index: &Index) -> String {
    if index.included.is_empty() {
        String::new()
    } else {
        format!(" INCLUDE ({})", format_columns(table, &index.included))
    }
}

fn format_columns(table: &Relation, columns: &[ColumnId]) -> String {
    let names: Vec<_> = columns.iter().filter_map(|id| Some(quote_ident(&find_column(table, *id)?.1.name))).collect();
    names.join(", ")
}
