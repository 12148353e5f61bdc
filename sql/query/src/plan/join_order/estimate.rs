//! Estimates the size of a plan's result, from the sizes of its tables and fixed selectivities.

use datafusion::common::{DFSchema, JoinType};
use datafusion::logical_expr::{BinaryExpr, Expr, FetchType, Join, LogicalPlan, Operator};

use crate::plan::scans::table_of;
use crate::plan::sharing::Barrier;

/// The assumed fraction of rows that equal a constant, or match a pattern.
const EQUALITY: f64 = 0.05;
/// The assumed fraction of rows that satisfy any other condition.
const OTHER_CONDITION: f64 = 0.35;
/// The assumed number of groups for each row.
const GROUPING: f64 = 0.25;
/// The assumed number of elements in an array.
const ARRAY_LENGTH: f64 = 10.0;
/// A ranked scan counts as at least this many rows. A smaller table is read first, and its keys narrow the ranking.
const RANKED_ROWS_MIN: f64 = 2000.0;

/// The estimated result of a plan.
#[derive(Clone)]
pub(super) struct Estimate {
    pub(super) rows: f64,
    /// For each column, the size of the table that it comes from. It bounds the number of distinct values.
    pub(super) domains: Vec<f64>,
}

impl Estimate {
    /// Estimates a plan. `tables` has the number of rows that each scan reads before its conditions on columns.
    pub(super) fn of_plan(plan: &LogicalPlan, tables: &[f64]) -> Self {
        let inputs: Vec<Self> = plan.inputs().into_iter().map(|input| Self::of_plan(input, tables)).collect();
        let uniform = |rows: f64| Self { rows, domains: vec![rows; plan.schema().fields().len()] };
        let estimate = match (plan, &inputs[..]) {
            (LogicalPlan::TableScan(scan), _) if let Some(table) = table_of(scan) => {
                // Inexact conditions are repeated in a filter above the scan.
                let exact = scan.filters.iter().filter(|filter| table.is_exact_column_filter(filter));
                let whole = uniform(tables[table.scan_number()]);
                let ranked = table.ranked_rows().map_or(f64::MAX, |rows| RANKED_ROWS_MIN.max(rows as f64));
                let filtered = ranked.min(whole.rows * exact.map(selectivity).product::<f64>());
                Self { rows: table.count_unique_keys(&scan.filters).map_or(filtered, |keys| keys as f64), ..whole }
            }
            (LogicalPlan::Filter(filter), [input]) => input.with_rows(input.rows * selectivity(&filter.predicate)),
            (LogicalPlan::Values(list), _) => uniform(list.values.len() as f64),
            (LogicalPlan::Unnest(_), [input]) => uniform(input.rows * ARRAY_LENGTH),
            (LogicalPlan::SubqueryAlias(_), [input]) => input.clone(),
            (_, [input]) if Barrier::find(plan).is_some() => input.clone(),
            (LogicalPlan::Sort(sort), [input]) => {
                input.with_rows(sort.fetch.map_or(input.rows, |rows| input.rows.min(rows as f64)))
            }
            (LogicalPlan::Limit(limit), [input]) if let Ok(FetchType::Literal(Some(rows))) = limit.get_fetch_type() => {
                input.with_rows(input.rows.min(rows as f64))
            }
            (LogicalPlan::Projection(projection), [input]) => {
                let domains = projection.expr.iter().map(|expr| input.domain(expr, projection.input.schema()));
                Self { rows: input.rows, domains: domains.collect() }
            }
            (LogicalPlan::Aggregate(aggregate), [input]) => {
                let mut domains: Vec<f64> =
                    aggregate.group_expr.iter().map(|key| input.domain(key, aggregate.input.schema())).collect();
                let rows = (input.rows * GROUPING).min(domains.iter().product());
                domains.resize(plan.schema().fields().len(), rows);
                Self { rows, domains }
            }
            (LogicalPlan::Join(join), [left, right]) => Self::of_join(join, left, right),
            _ => uniform(inputs.iter().map(|input| input.rows).sum()),
        };
        Self { rows: estimate.rows.max(1.0), ..estimate }
    }

    fn of_join(join: &Join, left: &Self, right: &Self) -> Self {
        // The smaller table is assumed to have the key that the larger one references.
        let domains = join.on.iter().map(|(left_key, right_key)| {
            left.domain(left_key, join.left.schema()).min(right.domain(right_key, join.right.schema()))
        });
        let matches =
            left.rows * right.rows / domains.fold(1.0, f64::max) * join.filter.as_ref().map_or(1.0, selectivity);
        let both = |rows| Self { rows, domains: [&left.domains[..], &right.domains].concat() };
        match join.join_type {
            JoinType::Inner => both(matches),
            JoinType::Left => both(matches.max(left.rows)),
            JoinType::Right => both(matches.max(right.rows)),
            JoinType::Full => both(matches.max(left.rows).max(right.rows)),
            JoinType::LeftSemi => left.with_rows(matches.min(left.rows)),
            JoinType::RightSemi => right.with_rows(matches.min(right.rows)),
            JoinType::LeftAnti | JoinType::LeftMark => left.clone(),
            JoinType::RightAnti | JoinType::RightMark => right.clone(),
        }
    }

    fn with_rows(&self, rows: f64) -> Self {
        Self { rows, domains: self.domains.clone() }
    }

    /// Returns the largest domain of the columns in `expr`.
    pub(super) fn domain(&self, expr: &Expr, schema: &DFSchema) -> f64 {
        let columns = expr.column_refs().into_iter().filter_map(|column| schema.maybe_index_of_column(column));
        columns.filter_map(|index| self.domains.get(index).copied()).fold(1.0, f64::max)
    }
}

/// Returns the assumed fraction of rows that satisfy a condition.
pub(super) fn selectivity(condition: &Expr) -> f64 {
    let invert = |negated: bool, fraction: f64| if negated { 1.0 - fraction } else { fraction };
    match condition {
        Expr::BinaryExpr(BinaryExpr { left, op, right }) => match op {
            Operator::And => selectivity(left) * selectivity(right),
            Operator::Or => (selectivity(left) + selectivity(right)).min(1.0),
            Operator::Eq | Operator::NotEq => invert(*op == Operator::NotEq, EQUALITY),
            _ => OTHER_CONDITION,
        },
        Expr::InList(list) => invert(list.negated, (EQUALITY * list.list.len() as f64).min(OTHER_CONDITION)),
        Expr::Like(like) => invert(like.negated, EQUALITY),
        Expr::IsNotNull(_) => 1.0,
        _ => OTHER_CONDITION,
    }
}
