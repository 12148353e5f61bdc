//! Presents a real-time aggregate as a view: its stored rows, and its query for the buckets after the last stored one.
//!
//! A subquery finds that bucket. So both halves read one snapshot, and a cached plan keeps no border.

use std::sync::Arc;

use model::catalog::{Database, View};
use model::quote::double_quote;
use model::schema::{Column, Relation};
use model::{DataType, Result};
use sqlparser::ast::{BinaryOperator, Expr, Query, SelectItem, SetExpr};
use syntax::build;
use syntax::parser::{list_arguments, parse_expression};
use syntax::visit::any_expr;

use crate::tables::context::{PlanContext, ReadAccess};
use crate::tables::names::parse_view;

/// Follows the name of a real-time aggregate to refer to its stored rows. No user can write a NUL.
const STORED_SUFFIX: &str = "\0stored";

/// Surrounds the name of a time zone in the name of a CTE, whose conversions then use that zone.
pub(crate) const ZONE_MARKER: &str = "\u{1}zone";

/// Returns the FROM item with which a query reads only the stored rows of a table.
#[must_use]
pub fn quote_stored_name(database: &Database, table: &Relation) -> String {
    let suffix = if table.hypertable_options().is_real_time { STORED_SUFFIX } else { "" };
    let parts = [&database.name, table.schema_name(), &format!("{}{suffix}", table.local_name())].map(double_quote);
    format!("{} AS stored", parts.join("."))
}

/// Finds the table that [`quote_stored_name`] refers to.
pub(super) fn find_stored<'a>(database: &'a Database, name: &str) -> Option<&'a Arc<Relation>> {
    database.relations.get(name.strip_suffix(STORED_SUFFIX)?).filter(|table| table.hypertable_options().is_real_time)
}

/// Returns the view that a statement reads in place of `table`, which it calls `name`. Writes and dumps get none.
pub(super) fn build_view(
    database: &Database,
    table: &Relation,
    name: &str,
    context: &PlanContext,
) -> Result<Option<(Arc<View>, Query)>> {
    let (Some(view), Some(bucket)) = (table.as_view(), table.time_column()) else { return Ok(None) };
    if !table.hypertable_options().is_real_time
        || name != table.local_name()
        || matches!(context.read_access, ReadAccess::WriteTarget(target, _) if target == table.suid)
        || context.catalogs.as_deref().is_some_and(sql_context::catalogs::pg::dump::is_dumping)
    {
        return Ok(None);
    }

    // The view returns the stored rows, followed by the rows that its query computes after the last stored bucket.
    let stored = quote_stored_name(database, table);
    let time = double_quote(&bucket.name);
    let columns = table.columns.iter().map(|column| double_quote(&column.name)).collect::<Vec<_>>().join(", ");
    let zone = table.time_zone().map(|zone| format!("{ZONE_MARKER}{zone}{ZONE_MARKER}")).unwrap_or_default();
    let recent = double_quote(&format!("__recent{zone}"));
    // No row comes after an infinite bucket, so it cannot be the border. It is computed with the recent ones.
    let can_be_infinite = bucket.data_type.is_timestamp() || bucket.data_type == DataType::Date;
    let filter = |test: &str| if can_be_infinite { format!("WHERE {time} {test} 'infinity'") } else { String::new() };
    let finite = filter("<");
    let query = format!(
        "WITH {recent} ({columns}) AS ({}\n) SELECT {columns} FROM {stored} {} \
         UNION ALL SELECT {columns} FROM {recent} \
         WHERE {time} IS NOT NULL AND ({time} > (SELECT max({time}) FROM {stored} {finite})) IS NOT FALSE",
        view.query,
        filter("IS DISTINCT FROM")
    );
    let view = View { query, ..View::clone(&view) };
    let mut query = parse_view(&view)?;

    if let Some(with) = query.with.as_mut().filter(|_| bucket.data_type.is_timestamp()) {
        let border = format!("(SELECT coalesce(max({time}), '-infinity') FROM {stored} {finite})");
        skip_rows_before(&mut with.cte_tables[0].query, bucket, parse_expression(&border)?);
    }
    Ok(Some((Arc::new(view), query)))
}

/// Adds a condition on the time of the source, which its scan can use, unless one bucket can affect another.
fn skip_rows_before(query: &mut Query, bucket: &Column, border: Expr) -> Option<()> {
    let is_local =
        query.limit_clause.is_none() && query.fetch.is_none() && !any_expr(&*query, syntax::build::is_window_call);
    let select = match &mut *query.body {
        SetExpr::Query(inner) if is_local => return skip_rows_before(inner, bucket, border),
        SetExpr::Select(select) if is_local && select.distinct.is_none() => select,
        _ => return None,
    };
    // After a `*`, the number of a column is not that of its item.
    let is_star = |item: &SelectItem| matches!(item, SelectItem::Wildcard(_) | SelectItem::QualifiedWildcard(..));
    let item = select.projection.iter().take_while(|item| !is_star(item)).nth(usize::from(bucket.id.0) - 1)?;
    let (SelectItem::UnnamedExpr(Expr::Function(call)) | SelectItem::ExprWithAlias { expr: Expr::Function(call), .. }) =
        item
    else {
        return None;
    };
    let (None, time @ (Expr::Identifier(_) | Expr::CompoundIdentifier(_))) =
        list_arguments(call)?.into_iter().nth(1)?
    else {
        return None;
    };
    let conditions = select.selection.take().into_iter().chain([build::binary(time, BinaryOperator::GtEq, border)]);
    select.selection = conditions
        .reduce(|existing, added| build::binary(Expr::Nested(Box::new(existing)), BinaryOperator::And, added));
    Some(())
}
