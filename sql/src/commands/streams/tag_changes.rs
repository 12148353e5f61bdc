//! Keeps SET TAG from recomputing the history of streams that do not use the tag.

use std::ops::ControlFlow;

use model::replication::pair::HashRange;
use model::schema::ChildTable;
use model::stream::{SourceQuery, Stream};
use model::watch::{WatchAction, WatchOp};
use model::write::Change;
use model::{Catalog, ColumnId, Value, feature_level};
use sqlparser::ast::{Expr, FunctionArg, FunctionArgExpr, FunctionArguments};
use syntax::visit::visit_expressions;

use super::source::{column_name, parse_select, source_alias};

/// Returns the changes that set tags of `child`, and hide that from the streams whose results stay the same.
pub(crate) fn plan_tag_change(catalog: &Catalog, child: &ChildTable, values: Vec<(ColumnId, Value)>) -> Vec<Change> {
    let (suid, hash) = (child.parent.suid, model::hash::table_hash(&child.name));
    let changed: Vec<_> = child.parent.tags.iter().filter(|tag| values.iter().any(|(id, _)| *id == tag.id)).collect();
    let is_unaffected = |stream: &Stream| {
        let query = &stream.definition.query;
        catalog.level >= feature_level::IGNORED_TAG_CHANGES
            && !changed.is_empty()
            && changed.iter().all(|tag| !query.columns.contains(&tag.name))
            && catalog.digest_owner_condition(stream.target.suid, suid) == Some(0)
            && !may_read_whole_rows(query)
    };
    let ignore = |stream: Stream| {
        Change::Watch(WatchOp {
            watcher: stream.watcher(),
            hashes: HashRange { first: hash, last: hash },
            action: WatchAction::IgnoreTagChange(stream.definition.epoch),
        })
    };
    let set_tags = Change::SetTags { suid, name: child.name.clone(), values };
    catalog.readers(suid).0.into_iter().filter(is_unaffected).map(ignore).chain([set_tags]).collect()
}

/// Returns whether a query can read tags without naming them, as `to_json(t)` and `last(t.*)` do.
fn may_read_whole_rows(query: &SourceQuery) -> bool {
    let Ok(select) = parse_select(&query.text) else { return true };
    let Ok(row_name) = source_alias(&select) else { return true };
    let reads_row = |expr: &Expr| match expr {
        Expr::Wildcard(_) | Expr::QualifiedWildcard(..) => true,
        Expr::Function(call) if let FunctionArguments::List(list) = &call.args => {
            !call.to_string().eq_ignore_ascii_case("count(*)")
                && list.args.iter().any(|argument| !matches!(argument, FunctionArg::Unnamed(FunctionArgExpr::Expr(_))))
        }
        _ => column_name(expr).is_some_and(|name| name == row_name),
    };
    visit_expressions(&select, |expr| if reads_row(expr) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        .is_break()
}
