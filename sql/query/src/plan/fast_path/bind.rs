//! Binds a fast-path query to its table, by resolving names to column positions. A query with a name that cannot be
//! resolved is left to the full planner.

use datafusion::catalog::TableProvider;
use datafusion::logical_expr::Expr;

use super::conditions::PredicateBinder;
use super::shape::{KeyRef, QueryShape, ShapeItem};
use crate::tables::PlanContext;
use crate::tables::table::RelationTable;

/// A fast-path query that is bound to its table. Columns are identified by their positions in the table.
pub(super) struct BoundQuery {
    pub(super) list: Vec<(String, BoundOutput)>,
    pub(super) filters: Vec<Expr>,
    pub(super) window: Option<TimeGrouping>,
    pub(super) aggregates: Vec<BoundAggregate>,
    /// Set if the result is ordered by time. The value is true for descending order.
    pub(super) order: Option<bool>,
    pub(super) limit: Option<usize>,
    pub(super) offset: usize,
}

/// The source of one result column.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum BoundOutput {
    Column(usize),
    /// The start of the window.
    WindowStart,
    /// The result of the aggregate call at this index in [`BoundQuery::aggregates`].
    Aggregate(usize),
}

/// The way in which rows are grouped by time.
pub(super) enum TimeGrouping {
    /// Grouping by an INTERVAL clause with this window width, such as `10m`.
    Interval(String),
    /// Grouping by `date_trunc` with this unit.
    DateTrunc(&'static str),
}

/// An aggregate call in a fast-path query.
#[derive(Clone, PartialEq)]
pub(super) struct BoundAggregate {
    pub(super) function: &'static str,
    /// The argument column, or `None` for `count(*)`.
    pub(super) column: Option<usize>,
}

impl BoundQuery {
    /// Binds `shape` to `table`. Returns `None` if a name is not a column of the table, or if the scan cannot evaluate
    /// all of WHERE.
    pub(super) fn bind(shape: &QueryShape<'_>, table: &RelationTable, context: &PlanContext) -> Option<Self> {
        let schema = table.schema();
        let conditions = PredicateBinder { shape, schema: &schema, context };
        let filters = shape.conditions.iter().map(|of| conditions.bind_conjunct(of)).collect::<Option<Vec<_>>>()?;
        if !filters.iter().all(|filter| table.is_exact_filter(filter)) {
            return None;
        }
        let start = find_window_start(shape, table)?;
        let window = match (&start, shape.interval) {
            (_, Some(width)) => Some(TimeGrouping::Interval(width.to_string())),
            (Some(ShapeItem::DateTrunc(unit, _)), None) => Some(TimeGrouping::DateTrunc(unit)),
            _ => None,
        };
        let aggregated = window.is_some() || shape.list.iter().any(|(_, item)| matches!(item, ShapeItem::Call(..)));
        if aggregated && !context.pushdown.aggregates {
            return None;
        }
        let mut aggregates = Vec::new();
        let mut list = Vec::new();
        for (name, item) in &shape.list {
            let output = match item {
                _ if start.as_ref() == Some(item) => BoundOutput::WindowStart,
                ShapeItem::Star if !aggregated => {
                    let columns = schema.fields().iter().take(table.star_column_count()).enumerate();
                    list.extend(columns.map(|(at, field)| (field.name().clone(), BoundOutput::Column(at))));
                    continue;
                }
                ShapeItem::Column(column) if !aggregated => BoundOutput::Column(schema.index_of(column).ok()?),
                ShapeItem::Call(function, column) => {
                    let wanted = BoundAggregate::bind(function, column.as_ref(), table)?;
                    let known = aggregates.iter().position(|known| *known == wanted);
                    BoundOutput::Aggregate(known.unwrap_or_else(|| {
                        aggregates.push(wanted);
                        aggregates.len() - 1
                    }))
                }
                _ => return None,
            };
            list.push((name.clone(), output));
        }
        let time = match (aggregated, table.key()) {
            (true, _) => start.is_some().then_some(BoundOutput::WindowStart),
            (false, key) => key.map(BoundOutput::Column),
        };
        let order = bind_order(shape, table, &list, time)?;
        Some(Self { list, filters, window, aggregates, order, limit: shape.limit, offset: shape.offset })
    }

    /// Returns whether the query has windows or aggregate calls.
    pub(super) fn is_aggregated(&self) -> bool {
        self.window.is_some() || !self.aggregates.is_empty()
    }

    /// Returns the number of rows to fetch, which is LIMIT plus OFFSET.
    pub(super) fn fetch(&self) -> Option<usize> {
        self.limit.map(|limit| limit + self.offset)
    }

    /// Returns the positions of the columns to read, in table order.
    pub(super) fn projection(&self) -> Vec<usize> {
        let listed = self.list.iter().filter_map(|(_, output)| match output {
            BoundOutput::Column(at) => Some(*at),
            _ => None,
        });
        let key = self.window.is_some()
            || self.order.is_some()
            || self.aggregates.iter().any(BoundAggregate::selects_by_time);
        let mut all: Vec<usize> = listed.chain(self.aggregates.iter().filter_map(|of| of.column)).collect();
        all.extend(key.then_some(0));
        all.sort_unstable();
        all.dedup();
        all
    }
}

impl BoundAggregate {
    fn bind(function: &'static str, column: Option<&String>, table: &RelationTable) -> Option<Self> {
        let column = match column {
            Some(column) => Some(table.schema().index_of(column).ok()?),
            None => None,
        };
        let of = Self { function, column };
        (table.key().is_some() || !of.selects_by_time()).then_some(of)
    }

    /// Returns whether the aggregate selects a row by its time, as `first` and `last` do.
    pub(super) fn selects_by_time(&self) -> bool {
        matches!(self.function, "first" | "last")
    }
}

/// Returns the expression that gives the start of each time window: `_wstart`, or the `date_trunc` call in GROUP BY.
/// Returns `Some(None)` if the query has no grouping, and `None` if the fast path does not support its grouping.
#[expect(clippy::option_option, reason = "the outer None means that the grouping is not supported")]
fn find_window_start(shape: &QueryShape<'_>, table: &RelationTable) -> Option<Option<ShapeItem>> {
    let schema = table.schema();
    let item = match &shape.group {
        None => {
            return (shape.interval.is_none() || table.key().is_some())
                .then(|| shape.interval.map(|_| ShapeItem::WindowStart));
        }
        Some(KeyRef::Position(at)) => &shape.list.get(*at)?.1,
        // A column of the table takes precedence over an output column.
        Some(KeyRef::Name(name)) if schema.index_of(name).is_err() => find_output(&shape.list, name)?,
        Some(KeyRef::Name(_)) => return None,
        Some(KeyRef::Item(item)) => item,
    };
    let ShapeItem::DateTrunc(_, column) = item else { return None };
    (schema.index_of(column).ok() == Some(table.key()?)).then(|| Some(item.clone()))
}

/// Returns the output column called `name`, if exactly one has that name.
fn find_output<'l, T>(list: &'l [(String, T)], name: &str) -> Option<&'l T> {
    let mut named = list.iter().filter(|(output, _)| output == name);
    named.next().filter(|_| named.next().is_none()).map(|(_, output)| output)
}

/// Determines the order of the result: `Some(Some(descending))` if it is by the `time` column, `Some(None)` if any
/// order will do, and `None` if ORDER BY has another key, which the fast path does not support. INTERVAL implies
/// ascending order.
#[expect(clippy::option_option, reason = "the outer None means that the order is not supported")]
fn bind_order(
    shape: &QueryShape<'_>,
    table: &RelationTable,
    list: &[(String, BoundOutput)],
    time: Option<BoundOutput>,
) -> Option<Option<bool>> {
    let Some((by, descending)) = &shape.order else { return Some(shape.interval.is_some().then_some(false)) };
    let column = |name: &str| table.schema().index_of(name).ok().map(BoundOutput::Column);
    let named = match by {
        KeyRef::Position(at) => list.get(*at)?.1,
        KeyRef::Name(name) if list.iter().any(|(output, _)| output == name) => *find_output(list, name)?,
        KeyRef::Name(name) => column(name)?,
        KeyRef::Item(item) if find_window_start(shape, table)?.as_ref() == Some(item) => BoundOutput::WindowStart,
        KeyRef::Item(ShapeItem::Column(name)) => column(name)?,
        KeyRef::Item(_) => return None,
    };
    (Some(named) == time).then_some(Some(*descending))
}
