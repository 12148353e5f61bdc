//! Finds two scans of one table where a row of the first is kept only if the second has no later row. Examples are `ts
//! = (SELECT max(ts) …)`, a join with the grouped maxima, and NOT EXISTS.
//!
//! Both scans then share one read. With two separate reads, a device that reports between them would be missing from
//! the result.

use std::sync::Arc;

use datafusion::common::alias::AliasGenerator;
use datafusion::common::{NullEquality, Result};
use datafusion::logical_expr::utils::{conjunction, disjunction, split_conjunction};
use datafusion::logical_expr::{
    Expr, Filter, Join, JoinType, LogicalPlan, LogicalPlanBuilder, Operator, Projection, TableScan, Union, ident,
};
use model::ColumnId;
use model::scan::Output;

use super::Replacements;
use super::lineage::{ColumnOrigin, as_aggregate, has_only_exact_filters, list_positions};
use crate::exec::end_rows::{EndRows, SeriesEnd};
use crate::plan::scans::{table_of, with_table};
use crate::tables::filter::without_qualifiers;
use crate::tree::strip_aliases;

const TIME: Output = Output::Column(ColumnId::KEY);

/// The two scans of a self-join that keeps a row of `outer` only if it is the newest or oldest (`end`) among the
/// matching rows of `inner`.
pub(super) struct ScanPair<'p> {
    outer: &'p TableScan,
    inner: &'p TableScan,
    end: SeriesEnd,
    /// The tags on which a NOT EXISTS self-join matches rows. If one is NULL for a child table, nothing matches and all
    /// its rows qualify, so that table must be read in full.
    nullable_keys: Vec<Expr>,
}

/// Two columns that a condition requires to be equal.
struct Equality<'p> {
    left: ColumnOrigin<'p>,
    right: ColumnOrigin<'p>,
    /// If the equality is an outer join's condition, the path of child indexes to the join's NULL-extended input. The
    /// equality holds only for rows that found a match there. Empty if it holds for all rows.
    scope: Vec<usize>,
}

/// Finds self-joins in the condition of `node` that select the newest or oldest rows, such as
/// `ts = (SELECT max(ts) …)`. Returns the two scans of each.
pub(super) fn find_pairs(node: &LogicalPlan) -> Vec<ScanPair<'_>> {
    match node {
        LogicalPlan::Join(join) if join.join_type == JoinType::LeftAnti => {
            match_not_exists(node, join).into_iter().collect()
        }
        _ => list_equalities(node, &[]).iter().filter_map(|times| match_extreme(node, times)).collect(),
    }
}

/// Recognizes `outer.ts = max(inner.ts)`, where the maximum is that of the outer row's own group.
fn match_extreme<'p>(node: &'p LogicalPlan, times: &Equality<'p>) -> Option<ScanPair<'p>> {
    let Equality { left: time, right: extreme, scope } = times;
    let (outer, TIME) = time.as_scan_output()? else { return None };
    let LogicalPlan::Aggregate(aggregate) = extreme.node else { return None };
    let [call] = aggregate.aggr_expr.as_slice() else { return None };
    let (name, call) = as_aggregate(call).filter(|(_, call)| call.filter.is_none())?;

    // `last` of the time column equals its maximum, and `first` its minimum.
    let end = match name {
        "last" | "last_row" => SeriesEnd::Newest,
        "first" => SeriesEnd::Oldest,
        _ => SeriesEnd::from_function(name)?,
    };
    let scan_of_time =
        |arg| ColumnOrigin::trace_expr(extreme.node, arg, &[])?.as_scan_output().filter(|(_, output)| *output == TIME);
    let (inner, _) = call.args.iter().map(scan_of_time).reduce(Option::and)??;
    if extreme.column != aggregate.group_expr.len() || !time.path.starts_with(scope) || !is_bare_scan(&aggregate.input)
    {
        return None;
    }

    // Each group key must be equal to the same key of the outer row.
    let mut equalities = Vec::new();
    collect_equalities(node, &[], &mut equalities);
    equalities.retain(|equality| time.path.starts_with(&equality.scope) || extreme.path.starts_with(&equality.scope));
    let mut common = vec![TIME];
    for (column, key) in aggregate.group_expr.iter().enumerate() {
        let key = as_table_key(&ColumnOrigin::trace_expr(extreme.node, key, &[])?)?;
        let equal = find_equal_columns(ColumnOrigin { column, ..extreme.clone() }, &equalities);
        equal.iter().find(|origin| origin.path == time.path && as_table_key(origin) == Some(key))?;
        common.push(key);
    }
    covers_rows(inner, outer, &common)?.then(|| ScanPair { outer, inner, end, nullable_keys: Vec::new() })
}

/// Recognizes `NOT EXISTS (… WHERE inner.tag = outer.tag AND inner.ts > outer.ts)`.
fn match_not_exists<'p>(node: &'p LogicalPlan, join: &'p Join) -> Option<ScanPair<'p>> {
    let Expr::BinaryExpr(binary) = join.filter.as_ref()? else { return None };
    let left = ColumnOrigin::trace_expr(node, &binary.left, &[])?;
    let right = ColumnOrigin::trace_expr(node, &binary.right, &[])?;
    let (time, op, other) = match (left.path.first()?, right.path.first()?) {
        (0, 1) => (left, binary.op, right),
        (1, 0) => (right, binary.op.swap()?, left),
        _ => return None,
    };
    let end = match op {
        Operator::Lt => SeriesEnd::Newest,
        Operator::Gt => SeriesEnd::Oldest,
        _ => return None,
    };
    let ((outer, TIME), (inner, TIME)) = (time.as_scan_output()?, other.as_scan_output()?) else { return None };
    if time.is_nullable || join.null_aware || !is_bare_scan(&join.right) {
        return None;
    }
    let mut nullable_keys = Vec::new();
    for (left, right) in &join.on {
        let left = ColumnOrigin::trace_input(&join.left, left, &[0]).filter(|left| left.path == time.path)?;
        let key = as_table_key(&left)?;
        as_table_key(&ColumnOrigin::trace_input(&join.right, right, &[1])?).filter(|other| *other == key)?;
        if key != Output::TableName {
            nullable_keys.push(ident(outer.projected_schema.field(left.column).name()));
        }
    }
    covers_rows(inner, outer, &[])?.then_some(ScanPair { outer, inner, end, nullable_keys })
}

/// Returns the tag or table name that a column reads, or `None` if it is a data column.
fn as_table_key(origin: &ColumnOrigin<'_>) -> Option<Output> {
    origin.as_scan_output().map(|(_, output)| output).filter(|output| !matches!(output, Output::Column(_)))
}

/// Returns whether a plan is one table scan, whose filters the vgroups evaluate exactly, with nothing above it but
/// aliases and projections without subqueries.
fn is_bare_scan(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::TableScan(scan) => has_only_exact_filters(scan),
        LogicalPlan::Projection(projection) => {
            !projection.expr.iter().any(crate::tree::has_subquery) && is_bare_scan(&projection.input)
        }
        LogicalPlan::SubqueryAlias(alias) => is_bare_scan(&alias.input),
        _ => false,
    }
}

/// Returns whether both scans read the same table, and the filters of `inner` accept every row of `outer` that joins
/// with it on the `common` columns.
fn covers_rows(inner: &TableScan, outer: &TableScan, common: &[Output]) -> Option<bool> {
    let table = table_of(inner)?;
    let schema = inner.source.schema();
    let is_same_row = common.contains(&TIME) && (common.contains(&Output::TableName) || table.single_table().is_some());
    let is_common = |name: &str| schema.index_of(name).is_ok_and(|at| common.contains(&table.outputs()[at]));
    let known = list_filters(outer).ok()?;
    let holds = |filter: &Expr| {
        known.contains(filter)
            || !common.is_empty() && filter.column_refs().iter().all(|column| is_common(&column.name))
    };
    Some(table.is_same_table(table_of(outer)?) && (is_same_row || list_filters(inner).ok()?.iter().all(holds)))
}

fn list_filters(scan: &TableScan) -> Result<Vec<Expr>> {
    scan.filters.iter().cloned().map(without_qualifiers).collect()
}

/// Returns the equalities in the condition of a filter or a join, each in both directions.
fn list_equalities<'p>(node: &'p LogicalPlan, path: &[usize]) -> Vec<Equality<'p>> {
    let side = |side: usize| [path, &[side]].concat();
    let mut pairs = Vec::new();
    let (condition, scope) = match node {
        LogicalPlan::Filter(filter) => (Some(&filter.predicate), Vec::new()),
        LogicalPlan::Join(join) if join.null_equality == NullEquality::NullEqualsNothing => {
            for (left, right) in &join.on {
                pairs.extend(ColumnOrigin::trace_input(&join.left, left, &side(0)).zip(ColumnOrigin::trace_input(
                    &join.right,
                    right,
                    &side(1),
                )));
            }
            let scope = match join.join_type {
                JoinType::Inner | JoinType::LeftSemi | JoinType::RightSemi => Vec::new(),
                JoinType::Left => side(1),
                JoinType::Right => side(0),
                _ => return Vec::new(),
            };
            (join.filter.as_ref(), scope)
        }
        _ => return Vec::new(),
    };
    for part in condition.into_iter().flat_map(split_conjunction) {
        if let Expr::BinaryExpr(binary) = strip_aliases(part)
            && binary.op == Operator::Eq
        {
            pairs.extend(ColumnOrigin::trace_expr(node, &binary.left, path).zip(ColumnOrigin::trace_expr(
                node,
                &binary.right,
                path,
            )));
        }
    }
    let pairs = pairs.into_iter().flat_map(|(left, right)| [(left.clone(), right.clone()), (right, left)]);
    pairs.map(|(left, right)| Equality { left, right, scope: scope.clone() }).collect()
}

fn collect_equalities<'p>(node: &'p LogicalPlan, path: &[usize], found: &mut Vec<Equality<'p>>) {
    found.extend(list_equalities(node, path));
    for (side, input) in node.inputs().into_iter().enumerate() {
        collect_equalities(input, &[path, &[side]].concat(), found);
    }
}

fn find_equal_columns<'p>(column: ColumnOrigin<'p>, equalities: &[Equality<'p>]) -> Vec<ColumnOrigin<'p>> {
    let mut equal = vec![column];
    while let Some(next) = equalities.iter().find(|next| equal.contains(&next.left) && !equal.contains(&next.right)) {
        equal.push(next.right.clone());
    }
    equal
}

impl ScanPair<'_> {
    /// Adds plans to `replacements` that make both scans of the self-join share one read of each table's newest or
    /// oldest row. Predicates that only the outer scan has are applied after that read. Does nothing if either scan
    /// already has a replacement.
    pub(super) fn replace_scans(&self, names: &AliasGenerator, replacements: &mut Replacements) -> Result<()> {
        let Some((outer, inner)) = table_of(self.outer).zip(table_of(self.inner)) else { return Ok(()) };
        let numbers = [outer.scan_number(), inner.scan_number()];
        if numbers.iter().any(|number| replacements.contains_key(number)) {
            return Ok(());
        }

        // The shared read applies the inner scan's filters, and returns all columns that either side needs.
        let filters = list_filters(self.inner)?;
        let mut outer_filters = list_filters(self.outer)?;
        outer_filters.retain(|filter| !filters.contains(filter));
        outer_filters.extend(self.nullable_keys.iter().cloned().map(Expr::is_not_null));
        let mut positions = [list_positions(self.outer), list_positions(self.inner)].concat();
        for column in outer_filters.iter().flat_map(Expr::column_refs) {
            positions.push(self.outer.source.schema().index_of(&column.name)?);
        }
        positions.sort_unstable();
        positions.dedup();

        let end_rows = EndRows { end: self.end, shared_as: Some(names.next("read")) };
        let source = with_table(self.inner, inner.with_end_rows(end_rows)).source;
        let replace = |scan: &TableScan, condition: Option<Expr>| {
            let name = scan.table_name.clone();
            let positions = Some(positions.clone());
            let mut rows =
                LogicalPlanBuilder::scan_with_filters(name, Arc::clone(&source), positions, filters.clone())?
                    .build()?;
            if let Some(condition) = condition {
                rows = LogicalPlan::Filter(Filter::try_new(condition, Arc::new(rows))?);
            }
            let columns = scan.projected_schema.columns().into_iter().map(Expr::Column).collect();
            Projection::try_new(columns, Arc::new(rows)).map(LogicalPlan::Projection)
        };
        let plans = [self.add_null_keys(replace(self.outer, conjunction(outer_filters))?), replace(self.inner, None)?];
        replacements.extend(numbers.into_iter().zip(plans));
        Ok(())
    }

    /// Extends the plan `rows` with all rows of the child tables in which a tag used as a join key is NULL. Such rows
    /// match nothing, so they all satisfy NOT EXISTS.
    fn add_null_keys(&self, rows: LogicalPlan) -> LogicalPlan {
        let Some(has_null) = disjunction(self.nullable_keys.iter().cloned().map(Expr::is_null)) else { return rows };
        let mut scan = self.outer.clone();
        scan.filters.push(has_null);
        let schema = Arc::clone(&scan.projected_schema);
        LogicalPlan::Union(Union { inputs: vec![Arc::new(rows), Arc::new(LogicalPlan::TableScan(scan))], schema })
    }
}
