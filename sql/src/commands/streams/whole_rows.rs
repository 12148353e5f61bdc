//! Tracks the row type of the source of a stream that reads whole rows. All its results can change when a column or tag
//! is added, dropped or renamed.

use std::sync::Arc;

use model::replication::pair::HashRange;
use model::schema::Relation;
use model::stream::{Annotation, SourceQuery, Stream, StreamDefinition};
use model::watch::WatchAction;
use model::{DataPlane, Result, TimeRange};
use sqlparser::ast::{Expr, FunctionArg, FunctionArgExpr, FunctionArguments};
use syntax::visit::any_expr;

use super::source::{column_name, parse_select, source_alias};

/// Returns whether a query can read columns without naming them, as `to_json(t)` and `last(t.*)` do.
pub(super) fn may_read_whole_rows(query: &SourceQuery) -> bool {
    let Ok(select) = parse_select(&query.text) else { return true };
    let Ok(row_name) = source_alias(&select) else { return true };
    let reads_row = |expr: &Expr| match expr {
        Expr::Wildcard(_) | Expr::QualifiedWildcard(..) => true,
        Expr::Function(call) if let FunctionArguments::List(list) = &call.args => {
            let counts_rows = call.name.to_string().eq_ignore_ascii_case("count") && list.duplicate_treatment.is_none();
            !counts_rows && list.args.iter().any(is_wildcard_argument)
        }
        _ => column_name(expr).is_some_and(|name| name == row_name && !query.columns.contains(&name)),
    };
    any_expr(&select, reads_row)
}

const fn is_wildcard_argument(argument: &FunctionArg) -> bool {
    matches!(argument, FunctionArg::Unnamed(value) if !matches!(value, FunctionArgExpr::Expr(_)))
}

/// Records the row type of `source` in a query that depends on it.
pub(super) fn record_row_type(query: &mut SourceQuery, source: &Relation) {
    if may_read_whole_rows(query) {
        query.annotate(Annotation::RowType, digest_row_type(source));
    }
}

fn digest_row_type(source: &Relation) -> u32 {
    let names: Vec<&str> = source.columns.iter().chain(&source.tags).map(|column| column.name.as_str()).collect();
    // The next id reveals a column that was dropped and added again.
    model::hash::table_hash(&format!("{}\0{}", names.join("\0"), source.next_column.0))
}

/// Marks all windows as changed if they were computed from another row type, and returns the definition that records
/// the present one.
pub(crate) async fn invalidate_if_outdated(
    plane: &Arc<dyn DataPlane>,
    stream: &Stream,
) -> Result<Option<StreamDefinition>> {
    let query = &stream.definition.query;
    if !may_read_whole_rows(query) {
        return Ok(None);
    }
    let digest = digest_row_type(stream.source(&*plane.refresh().await?)?.1);
    if query.annotation(Annotation::RowType) == Some(digest) {
        return Ok(None);
    }
    stream.source_client(plane)?.send(&[HashRange::ALL], WatchAction::Invalidate(TimeRange::ALL)).await?;
    let mut definition = StreamDefinition::clone(&stream.definition);
    definition.query.annotate(Annotation::RowType, digest);
    Ok(Some(definition))
}
