//! Finds the streams that depend on a tag or column of their source, for SET TAG, DROP and RENAME.

use std::ops::ControlFlow;

use model::catalog::RelationChange;
use model::replication::pair::HashRange;
use model::schema::{ChildTable, Relation};
use model::stream::{SourceQuery, Stream};
use model::watch::{WatchAction, WatchOp};
use model::write::Change;
use model::{Catalog, ColumnId, Result, Value, error, feature_level};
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

/// Refuses to drop or rename a column or tag while a stream reads whole rows, because its results would be out of date.
/// The catalog checks the columns that a query names.
pub(crate) fn check_whole_row_readers(catalog: &Catalog, table: &Relation, change: &RelationChange) -> Result<()> {
    use RelationChange::{DropColumn, DropTag, RenameColumn, RenameTag};
    if matches!(change, DropColumn(_) | DropTag(_) | RenameColumn(..) | RenameTag(..))
        && let Some(stream) =
            catalog.readers(table.suid).0.iter().find(|stream| may_read_whole_rows(&stream.definition.query))
    {
        let reader = stream.describe();
        return Err(error!(
            DependentObjectsStillExist,
            "cannot alter table {} because {reader} reads its whole rows", table.name
        )
        .with_hint(format!("Drop {reader} first.")));
    }
    Ok(())
}

/// Returns whether a query can read tags without naming them, as `to_json(t)` and `last(t.*)` do.
fn may_read_whole_rows(query: &SourceQuery) -> bool {
    let Ok(select) = parse_select(&query.text) else { return true };
    let Ok(row_name) = source_alias(&select) else { return true };
    let reads_row = |expr: &Expr| {
        match expr {
        Expr::Wildcard(_) | Expr::QualifiedWildcard(..) => true,
        Expr::Function(call) if let FunctionArguments::List(list) = &call.args => {
            !call.to_string().eq_ignore_ascii_case("count(*)")
                && list.args.iter().any(|argument| matches!(argument, FunctionArg::Unnamed(value) if !matches!(value, FunctionArgExpr::Expr(_))))
        }
        _ => column_name(expr).is_some_and(|name| name == row_name && !query.columns.contains(&name)),
    }
    };
    visit_expressions(&select, |expr| if reads_row(expr) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        .is_break()
}
