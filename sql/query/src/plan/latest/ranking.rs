//! Finds scans below an operator that keeps only the first rows of each group in time order: DISTINCT ON, `row_number()
//! = 1`, or LATERAL with `LIMIT 1`.
//!
//! If the filters, joins and grouping in between treat all rows of a table alike, then every group that has an older
//! row of a table also has its newest row. An older row can therefore never be first.
//!
//! In a plain table, each likely choice of a time column and of the columns of a device is tried.

use datafusion::common::{Column, ScalarValue};
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{Aggregate, Expr, Join, LogicalPlan, Operator, SortExpr, TableScan};
use model::aggregate::supports_grouping;
use model::scan::{ColumnFilter, Output, ValueTest};
use model::{ColumnId, DataType};

use super::lineage::{ColumnOrigin, as_aggregate, has_only_exact_filters, list_outputs, list_positions, locate_column};
use crate::exec::end_rows::{EndRows, SeriesEnd};
use crate::plan::scans::table_of;
use crate::tables::table::RelationTable;
use crate::tree::strip_aliases;

/// The most columns of a plain table that are tried as its time, and as part of its device.
const CANDIDATES_MAX: usize = 8;

/// Whether an expression is the same for all rows of one child table (like a tag), is their timestamp, or varies in
/// another way. Columns from the other side of a join count as constant.
#[derive(Clone, Copy, PartialEq)]
enum Variation {
    Constant,
    /// The expression is the row's timestamp key.
    Time,
    Arbitrary,
}

/// A scan whose rows have been followed up the plan to `node`, through operators that keep or drop each child table as
/// a whole. Records whether each column of `node` is constant per table, is the timestamp, or is neither.
struct TracedScan<'p> {
    scan: &'p TableScan,
    node: &'p LogicalPlan,
    columns: Vec<Variation>,
    is_joined: bool,
    /// The columns of a plain table that are taken for its time and its device.
    assumed: Option<(ColumnId, Vec<ColumnId>)>,
}

/// Returns the scans of which `node` needs only the newest or only the oldest row of each table, with their new
/// sources.
pub(super) fn find_scans(node: &LogicalPlan) -> Vec<(&TableScan, RelationTable)> {
    match node {
        LogicalPlan::Filter(filter) => {
            let conditions = split_conjunction(&filter.predicate).into_iter();
            conditions.filter_map(|condition| find_below_window(node, condition)).flatten().collect()
        }
        LogicalPlan::Aggregate(aggregate) => {
            // Without a join, the vgroups compute the other aggregates themselves.
            let scans = trace_scans(&aggregate.input)
                .into_iter()
                .filter(|traced| traced.is_joined || has_first_value(aggregate));
            scans.filter_map(|traced| traced.narrow(traced.end_of_aggregation(aggregate)?)).collect()
        }
        _ => Vec::new(),
    }
}

/// Returns whether an aggregation has a `first_value` call, which is how DISTINCT ON is planned.
pub(super) fn has_first_value(aggregate: &Aggregate) -> bool {
    aggregate.aggr_expr.iter().any(|expr| matches!(as_aggregate(expr), Some(("first_value", _))))
}

/// If `condition` keeps only the newest or oldest row of each window partition, as `rank() OVER (…) <= 1` or
/// `max(ts) OVER (…) = ts` can, returns the scans that need to read only that row of each table.
fn find_below_window<'p>(filter: &'p LogicalPlan, condition: &'p Expr) -> Option<Vec<(&'p TableScan, RelationTable)>> {
    let Expr::BinaryExpr(binary) = strip_aliases(condition) else { return None };
    let sides = [(&binary.left, binary.op, &binary.right), (&binary.right, binary.op.swap()?, &binary.left)];
    sides.into_iter().find_map(|(result, op, other)| {
        let origin = ColumnOrigin::trace_expr(filter, result, &[])?;
        let LogicalPlan::Window(window) = origin.node else { return None };
        // A second window function would be affected by the omitted rows.
        let [function] = window.window_expr.as_slice() else { return None };
        let Expr::WindowFunction(function) = strip_aliases(function) else { return None };
        let call = &function.params;
        if origin.column != window.input.schema().fields().len() || call.filter.is_some() {
            return None;
        }
        let find_end = |traced: &TracedScan<'_>| match function.fun.name() {
            "row_number" | "rank" | "dense_rank" => {
                traced.end_of_order(&call.order_by).filter(|_| keeps_only_first(op, other))
            }
            name => {
                let time = ColumnOrigin::trace_expr(filter, other, &[]).filter(|time| time.path == origin.path)?;
                let is_whole =
                    call.window_frame.start_bound.is_unbounded() && call.window_frame.end_bound.is_unbounded();
                let compares_times = traced.columns.get(time.column) == Some(&Variation::Time)
                    && traced.classify(call.args.first()?) == Variation::Time;
                SeriesEnd::from_function(name).filter(|_| op == Operator::Eq && is_whole && compares_times)
            }
        };
        let scans = trace_scans(&window.input).into_iter().filter(|traced| traced.are_constant(&call.partition_by));
        Some(scans.filter_map(|traced| traced.narrow(find_end(&traced)?)).collect())
    })
}

fn keeps_only_first(op: Operator, bound: &Expr) -> bool {
    let bound = match bound {
        Expr::Literal(ScalarValue::Int64(Some(bound)), _) => i128::from(*bound),
        Expr::Literal(ScalarValue::UInt64(Some(bound)), _) => i128::from(*bound),
        _ => return false,
    };
    matches!((op, bound), (Operator::Eq | Operator::LtEq, 1) | (Operator::Lt, 2))
}

/// Returns the scans below `node` whose tables are treated alike in all their rows, and how each column of `node`
/// varies within such a table.
fn trace_scans(node: &LogicalPlan) -> Vec<TracedScan<'_>> {
    let mut scans = match node {
        LogicalPlan::TableScan(scan) if let Some(table) = table_of(scan).filter(|table| table.is_plain()) => {
            list_candidates(node, scan, table)
        }
        LogicalPlan::TableScan(scan) => {
            let Some(outputs) = list_outputs(scan).filter(|_| has_only_exact_filters(scan)) else { return Vec::new() };
            let classify = |output| match output {
                Output::Column(ColumnId::KEY) => Variation::Time,
                Output::Column(_) => Variation::Arbitrary,
                _ => Variation::Constant,
            };
            vec![TracedScan {
                scan,
                node,
                columns: outputs.into_iter().map(classify).collect(),
                is_joined: false,
                assumed: None,
            }]
        }
        LogicalPlan::SubqueryAlias(alias) => trace_scans(&alias.input),
        LogicalPlan::Sort(sort) if sort.fetch.is_none() => trace_scans(&sort.input),
        LogicalPlan::Filter(filter) => {
            trace_scans(&filter.input).into_iter().filter(|traced| traced.are_constant([&filter.predicate])).collect()
        }
        LogicalPlan::Projection(projection) => {
            let mut scans = trace_scans(&projection.input);
            for traced in &mut scans {
                traced.columns = projection.expr.iter().map(|expr| traced.classify(expr)).collect();
            }
            scans
        }
        LogicalPlan::Join(join) => {
            let sides = [&join.left, &join.right].into_iter().enumerate();
            sides
                .flat_map(|(side, input)| {
                    trace_scans(input).into_iter().filter_map(move |traced| traced.pass_join(join, side))
                })
                .collect()
        }
        _ => Vec::new(),
    };

    scans.iter_mut().for_each(|traced| traced.node = node);
    scans
}

/// Returns the scan of a plain table once for each choice of its time and device, with the coarsest devices first.
fn list_candidates<'p>(node: &'p LogicalPlan, scan: &'p TableScan, table: &RelationTable) -> Vec<TracedScan<'p>> {
    if !table.allows_all_tests() || scan.fetch.is_some() || !has_only_exact_filters(scan) {
        return Vec::new();
    }
    let outputs: Vec<Output> = list_positions(scan).into_iter().map(|at| table.outputs()[at]).collect();
    let select_columns = |is_fit: fn(DataType) -> bool| -> Vec<ColumnId> {
        let scanned = table
            .relation()
            .columns
            .iter()
            .filter(|column| is_fit(column.data_type) && outputs.contains(&Output::Column(column.id)));
        scanned.map(|column| column.id).take(CANDIDATES_MAX).collect()
    };

    // A device may be identified by no column, one column, a pair of columns, or the table's segment columns.
    let labels = select_columns(supports_grouping);
    let segments = table.relation().segments();
    let mut devices = vec![Vec::new()];
    devices.extend(labels.iter().map(|label| vec![*label]));
    devices.extend(
        (0..labels.len())
            .flat_map(|at| labels[..at].iter().zip(std::iter::repeat(labels[at])))
            .map(|(label, other)| vec![*label, other]),
    );
    devices.push(segments.iter().copied().filter(|id| labels.contains(id)).collect());

    let mut scans = Vec::new();
    for (time, keys) in
        select_columns(DataType::is_timestamp).into_iter().flat_map(|time| devices.iter().map(move |keys| (time, keys)))
    {
        let classify = |output: &Output| match output {
            Output::Column(id) if *id == time => Variation::Time,
            Output::Column(id) if keys.contains(id) => Variation::Constant,
            _ => Variation::Arbitrary,
        };
        scans.push(TracedScan {
            scan,
            node,
            columns: outputs.iter().map(classify).collect(),
            is_joined: false,
            assumed: Some((time, keys.clone())),
        });
    }
    scans
}

impl<'p> TracedScan<'p> {
    fn narrow(&self, end: SeriesEnd) -> Option<(&'p TableScan, RelationTable)> {
        let table = table_of(self.scan)?;
        let is_greatest = end == SeriesEnd::Newest;
        Some((
            self.scan,
            match self.assumed.clone() {
                Some((time, keys)) => {
                    table.with_extreme_times(ColumnFilter::new(time, ValueTest::Extreme { is_greatest, keys }))
                }
                None => table.with_end_rows(EndRows { end, shared_as: None }),
            },
        ))
    }

    fn classify(&self, expr: &Expr) -> Variation {
        // A column that is not found is from the other side of a join.
        let of_column = |column: &Column| {
            self.node.schema().maybe_index_of_column(column).map_or(Variation::Constant, |at| self.columns[at])
        };
        match strip_aliases(expr) {
            Expr::Column(column) => of_column(column),
            _ if expr.is_volatile()
                || expr.column_refs().into_iter().any(|column| of_column(column) != Variation::Constant) =>
            {
                Variation::Arbitrary
            }
            _ => Variation::Constant,
        }
    }

    fn are_constant<'e>(&self, exprs: impl IntoIterator<Item = &'e Expr>) -> bool {
        exprs.into_iter().all(|expr| self.classify(expr) == Variation::Constant)
    }

    fn pass_join(self, join: &Join, side: usize) -> Option<Self> {
        let keys = join.on.iter().map(|(left, right)| if side == 0 { left } else { right });
        let classify = |column| {
            locate_column(join, column)
                .map(|(from, at)| if from == side { self.columns[at] } else { Variation::Constant })
        };
        let columns = (0..join.schema.fields().len()).map(classify).collect::<Option<_>>()?;
        self.are_constant(keys.chain(&join.filter)).then_some(Self { columns, is_joined: true, ..self })
    }

    fn end_of_order(&self, order: &[SortExpr]) -> Option<SeriesEnd> {
        let first = order.iter().find(|sort| !self.are_constant([&sort.expr]))?;
        (self.classify(&first.expr) == Variation::Time).then_some(if first.asc {
            SeriesEnd::Oldest
        } else {
            SeriesEnd::Newest
        })
    }

    fn end_of_aggregation(&self, aggregate: &Aggregate) -> Option<SeriesEnd> {
        let mut ends = aggregate.aggr_expr.iter().map(|expr| {
            let (name, call) = as_aggregate(expr).filter(|(_, call)| self.are_constant(call.filter.as_deref()))?;
            match (name, self.classify(call.args.last()?)) {
                ("first_value", _) => self.end_of_order(&call.order_by),
                ("last_row", Variation::Time) => Some(SeriesEnd::Newest),
                (_, Variation::Time) => SeriesEnd::from_function(name),
                _ => None,
            }
        });
        let end = ends.next()?;
        end.filter(|_| ends.all(|other| other == end) && self.are_constant(&aggregate.group_expr))
    }
}
