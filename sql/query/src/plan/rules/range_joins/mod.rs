//! Replaces a hash join or a nested loop with a [`RangeJoinExec`], if its condition bounds a value from both sides, or
//! if the operators above it need only the best partners of each row.
//!
//! Start reading at [`rewrite_joins`].

mod best_rows;

use std::sync::Arc;

use datafusion::arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{JoinSide, JoinType, NullEquality, Result};
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::expressions::{BinaryExpr, CastExpr, Column, Literal};
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_expr::{PhysicalExprRef, split_conjunction};
use datafusion::physical_expr_common::physical_expr::is_volatile;
use datafusion::physical_plan::joins::utils::{ColumnIndex, JoinFilter, build_join_schema};
use datafusion::physical_plan::joins::{HashJoinExec, NestedLoopJoinExec};
use datafusion::physical_plan::{ExecutionPlan, replace_children_if_necessary};
use model::ColumnId;
use model::scan::{Output, Ranking};
use sql_context::settings::Pushdown;

use super::pushdown::input::ScanInput;
use crate::exec::key_sets::list_index_keys;
use crate::exec::ordinals::has_ordinals;
use crate::exec::range_join::{MatchColumns, RangeJoin, RangeJoinExec, ScanAccess};
use crate::exec::top_rows::RANKED_ROWS_MAX;
use crate::plan::rule_wrapper::{PhysicalRule, wrap_physical_rule};
use crate::plan::semantics::guards::remove_guards;
use crate::tree::Tree;
use best_rows::{BestRows, Demand};

type Plan = Arc<dyn ExecutionPlan>;

/// Extends DataFusion's rule that puts the smaller side of each join on the left. Returns other rules unchanged.
pub(crate) fn replace_after_selection(rule: PhysicalRule) -> PhysicalRule {
    wrap_physical_rule(rule, "join_selection", |rule, plan, config| {
        let plan = rule.optimize(plan, config)?;
        let pushdown = config.extensions.get::<Pushdown>().copied().unwrap_or_default();
        // A range join holds one side in memory, as a hash join does.
        if pushdown.optimizer && config.optimizer.prefer_hash_join {
            rewrite_joins(plan, None, pushdown)
        } else {
            Ok(plan)
        }
    })
}

/// `demand` says which rows of `plan` the operators above it need.
fn rewrite_joins(plan: Plan, demand: Option<Demand>, pushdown: Pushdown) -> Result<Plan> {
    let below = Demand::pass_down(demand.as_ref(), &plan);
    let children = plan.children().into_iter().map(|child| rewrite_joins(Arc::clone(child), below.clone(), pushdown));
    let children = children.collect::<Result<_>>()?;
    let plan = replace_children_if_necessary(plan, children)?;

    let best_rows = demand.and_then(Demand::into_best_rows).filter(|_| pushdown.limits);
    let replacement = JoinParts::find(&plan).and_then(|join| join.to_range_join(best_rows.as_ref(), pushdown));
    Ok(replacement.map_or(plan, |join| Arc::new(join)))
}

/// The parts that hash joins and nested loop joins have in common.
struct JoinParts<'a> {
    plan: &'a Plan,
    join_type: JoinType,
    keys: &'a [(PhysicalExprRef, PhysicalExprRef)],
    filter: Option<&'a JoinFilter>,
    /// The AND terms of the filter, without their guards. They may fail for rows that the filter rejects.
    terms: Vec<PhysicalExprRef>,
    /// The source of each output column.
    columns: Vec<ColumnIndex>,
}

impl<'a> JoinParts<'a> {
    fn find(plan: &'a Plan) -> Option<Self> {
        let (join_type, keys, filter, projection) = if let Some(join) = plan.downcast_ref::<HashJoinExec>() {
            (!join.null_aware && join.null_equality() == NullEquality::NullEqualsNothing).then_some(())?;
            (*join.join_type(), join.on(), join.filter(), &join.projection)
        } else {
            let join: &NestedLoopJoinExec = plan.downcast_ref()?;
            (*join.join_type(), &[][..], join.filter(), join.projection())
        };
        let [left, right] = plan.children()[..] else { return None };
        let (_, sources) = build_join_schema(&left.schema(), &right.schema(), &join_type);
        let columns =
            projection.as_ref().map_or(sources.clone(), |kept| kept.iter().map(|at| sources[*at].clone()).collect());

        // Keys are compared by their bytes.
        let has_exact_keys = keys.iter().all(|(left_key, right_key)| {
            let types = left_key.data_type(&left.schema()).ok().zip(right_key.data_type(&right.schema()).ok());
            types.is_some_and(|(left_type, right_type)| left_type == right_type && is_exact_type(&left_type))
        });
        let is_supported = !matches!(join_type, JoinType::LeftMark | JoinType::RightMark)
            && plan.fetch().is_none()
            && !filter.is_some_and(|filter| is_volatile(filter.expression()));
        let condition = filter.map(|filter| remove_guards(filter.expression())).transpose().ok()?;
        let terms = condition.iter().flat_map(split_conjunction).cloned().collect();
        (has_exact_keys && is_supported).then_some(Self { plan, join_type, keys, filter, terms, columns })
    }

    fn to_range_join(&self, best_rows: Option<&BestRows>, pushdown: Pushdown) -> Option<RangeJoinExec> {
        let (left, right) = self.find_match_columns();
        let has_both_bounds = left.lower.is_some() && left.upper.is_some();
        if !has_both_bounds && best_rows.is_none() {
            return None;
        }
        let access = self.plan_access(&right, best_rows).filter(|_| pushdown.joins);
        if !has_both_bounds && access.as_ref().is_none_or(|access| access.ranking.is_none()) {
            return None;
        }

        let inputs = [0, 1].map(|side| Arc::clone(self.plan.children()[side]));
        let filter = self.filter.cloned();
        let columns = self.columns.clone();
        let join =
            RangeJoin { join_type: self.join_type, left, right, filter, columns, schema: self.plan.schema(), access };
        Some(RangeJoinExec::new(inputs, join))
    }

    /// Returns the keys and the bounds of the left and of the right side.
    fn find_match_columns(&self) -> (MatchColumns, MatchColumns) {
        let (left_keys, right_keys) = self.keys.iter().cloned().unzip();
        let mut left = MatchColumns { keys: left_keys, ..MatchColumns::default() };
        let mut right = MatchColumns { keys: right_keys, ..MatchColumns::default() };
        for (outer, op, inner) in self.terms.iter().filter_map(|term| self.split_comparison(term)) {
            match op {
                Operator::Lt | Operator::LtEq if left.lower.is_none() => {
                    (left.lower, right.upper) = (Some(outer), Some(inner))
                }
                Operator::Gt | Operator::GtEq if left.upper.is_none() => {
                    (left.upper, right.lower) = (Some(outer), Some(inner))
                }
                _ => {}
            }
        }
        (left, right)
    }

    /// Splits a part of the filter into an expression on the left input, an operator, and one on the right input.
    fn split_comparison(&self, part: &PhysicalExprRef) -> Option<(PhysicalExprRef, Operator, PhysicalExprRef)> {
        let filter = self.filter?;
        let binary: &BinaryExpr = part.downcast_ref()?;
        let [left_type, right_type] =
            [binary.left(), binary.right()].map(|operand| operand.data_type(filter.schema()).ok());
        left_type.filter(|data_type| has_ordinals(data_type) && Some(data_type) == right_type.as_ref())?;

        let orders =
            [(binary.left(), *binary.op(), binary.right()), (binary.right(), binary.op().swap()?, binary.left())];
        orders.into_iter().find_map(|(outer, op, inner)| {
            let outer = Self::move_to_side(outer, filter.column_indices(), JoinSide::Left)?;
            Some((outer, op, Self::move_to_side(inner, filter.column_indices(), JoinSide::Right)?))
        })
    }

    /// Rewrites an expression on the columns `sources` as one on an input, if it reads that input and no other.
    fn move_to_side(expr: &PhysicalExprRef, sources: &[ColumnIndex], side: JoinSide) -> Option<PhysicalExprRef> {
        let move_column = |column: &Column| {
            let source = Some(&sources[column.index()]).filter(|source| source.side == side)?;
            Some(Arc::new(Column::new(column.name(), source.index)) as PhysicalExprRef)
        };
        replace_columns(expr, move_column).filter(|_| !collect_columns(expr).is_empty())
    }

    /// Describes the right input, if it is a scan that the outer rows can narrow.
    fn plan_access(&self, right: &MatchColumns, best_rows: Option<&BestRows>) -> Option<ScanAccess> {
        use JoinType::{Inner, Left, LeftAnti, LeftSemi, RightSemi};
        let input =
            ScanInput::find(self.plan.children()[1]).filter(|input| input.scan.unlimited_requests().is_some())?;
        matches!(self.join_type, Inner | Left | LeftSemi | LeftAnti | RightSemi).then_some(())?;
        let columns = MatchColumns {
            keys: right.keys.iter().map(|key| input.inline(key)).collect::<Option<_>>()?,
            lower: right.lower.as_ref().and_then(|bound| input.inline(bound)),
            upper: right.upper.as_ref().and_then(|bound| input.inline(bound)),
        };

        // A semi join would return an inner row once for each lookup that finds it.
        let ranking = best_rows.and_then(|best_rows| self.choose_ranking(best_rows, &input));
        let allows_lookups = self.join_type != RightSemi && is_selective(&input, &columns, ranking);
        let row_conditions = self.list_row_conditions(&input, &columns).filter(|_| allows_lookups);
        Some(ScanAccess { ranking: ranking.filter(|_| row_conditions.is_some()), columns, row_conditions })
    }

    /// Returns [`ScanAccess::row_conditions`].
    fn list_row_conditions(&self, input: &ScanInput<'_>, columns: &MatchColumns) -> Option<Vec<PhysicalExprRef>> {
        let scan_columns = input.scan.schema().fields().len();
        let to_outer =
            |name: &str, index: usize| Some(Arc::new(Column::new(name, scan_columns + index)) as PhysicalExprRef);
        let mut conditions = Vec::new();
        for ((outer_key, _), scan_key) in self.keys.iter().zip(&columns.keys) {
            let outer_key = replace_columns(outer_key, |column| to_outer(column.name(), column.index()))?;
            conditions
                .push(Arc::new(BinaryExpr::new(Arc::clone(scan_key), Operator::Eq, outer_key)) as PhysicalExprRef);
        }
        conditions.extend_from_slice(&input.other_conditions);

        if let Some(filter) = self.filter {
            let to_source = |column: &Column| match filter.column_indices()[column.index()] {
                ColumnIndex { side: JoinSide::Left, index } => to_outer(column.name(), index),
                ColumnIndex { index, .. } => input.inline(&(Arc::new(Column::new(column.name(), index)) as _)),
            };
            for term in &self.terms {
                conditions.push(replace_columns(term, to_source)?);
            }
        }
        Some(conditions)
    }

    /// Returns the ranking of the scan, if all partners of an outer row are in one of the groups of `best_rows`.
    fn choose_ranking(&self, best_rows: &BestRows, input: &ScanInput<'_>) -> Option<Ranking> {
        let to_inner = |column: &Column| {
            let source = Some(&self.columns[column.index()]).filter(|source| source.side == JoinSide::Right)?;
            Some(Arc::new(Column::new(column.name(), source.index)) as PhysicalExprRef)
        };
        let is_same_for_partners = |column: &Column| {
            to_inner(column).is_none_or(|inner| {
                self.keys.iter().any(|(_, key)| key.eq(&inner))
                    || input.inline(&inner).is_some_and(|inlined| inlined.is::<Literal>())
            })
        };
        let is_grouped = best_rows
            .groups
            .iter()
            .all(|group| !is_volatile(group) && collect_columns(group).iter().all(is_same_for_partners));

        let key = input.inline(&to_inner(best_rows.order.expr.downcast_ref()?)?)?;
        let column = input.scan.stored_column(key.downcast_ref::<Column>()?.index())?;
        let can_rank = (column.id == ColumnId::KEY || Ranking::supports(column.data_type))
            && (1..=RANKED_ROWS_MAX).contains(&best_rows.rows);
        let options = best_rows.order.options;
        let ranking = Ranking {
            column: column.id,
            descending: options.descending,
            nulls_first: options.nulls_first,
            rows: best_rows.rows,
        };
        (is_grouped && can_rank && matches!(self.join_type, JoinType::Inner | JoinType::Left)).then_some(ranking)
    }
}

/// Returns whether the values of one outer row let the scan skip most of its table.
fn is_selective(input: &ScanInput<'_>, columns: &MatchColumns, ranking: Option<Ranking>) -> bool {
    let requests = input.scan.unlimited_requests().unwrap_or_default();
    let Some((_, request)) = requests.first() else { return false };
    let table = &request.relation;
    let find_output = |expr: &PhysicalExprRef| {
        input
            .scan
            .output(expr.downcast_ref::<CastExpr>().map_or(expr, CastExpr::expr).downcast_ref::<Column>()?.index())
    };
    let keys: Vec<Output> = columns.keys.iter().filter_map(find_output).collect();
    let has_keys = |ids: &[ColumnId]| !ids.is_empty() && ids.iter().all(|id| keys.contains(&Output::Column(*id)));
    let selects_devices = keys.iter().any(|key| matches!(key, Output::Tag(_) | Output::TableName))
        || has_keys(table.segments())
        || list_index_keys(table).iter().any(|ids| has_keys(ids));

    let time = if table.is_time_series() { Some(ColumnId::KEY) } else { table.time_column().map(|column| column.id) };
    let is_time = |bound: &Option<PhysicalExprRef>| {
        time.is_some() && bound.as_ref().and_then(find_output) == time.map(Output::Column)
    };
    let ranks_by_time = time.is_some() && ranking.map(|ranking| ranking.column) == time;
    selects_devices || is_time(&columns.lower) && is_time(&columns.upper) || ranks_by_time && columns.keys.is_empty()
}

/// Returns whether the equal values of a type are identical, unlike 0 and -0.
fn is_exact_type(data_type: &DataType) -> bool {
    data_type.is_integer()
        || data_type.is_string()
        || data_type.is_decimal()
        || matches!(data_type, DataType::Boolean | DataType::Date32 | DataType::Timestamp(..))
}

/// Replaces each column of an expression. Returns `None` if one has no replacement.
fn replace_columns(
    expr: &PhysicalExprRef,
    replace: impl Fn(&Column) -> Option<PhysicalExprRef>,
) -> Option<PhysicalExprRef> {
    let mut is_complete = true;
    let replaced = Arc::clone(expr).transform_up(|part| {
        let Some(replacement) = part.downcast_ref::<Column>().map(&replace) else { return Ok(Transformed::no(part)) };
        is_complete &= replacement.is_some();
        Ok(Transformed::yes(replacement.unwrap_or(part)))
    });
    is_complete.then_some(replaced.ok()?.data)
}
