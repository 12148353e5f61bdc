//! Compiles an optimized plan into steps, if it has only nodes that a step can take and can find its rows by keys.

use std::sync::Arc;

use arrow::compute::SortOptions;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, JoinType, NullEquality, ScalarValue, plan_datafusion_err};
use datafusion::logical_expr::expr::{AggregateFunction, NullTreatment, Placeholder};
use datafusion::logical_expr::{self as logical, Expr, ExprSchemable, LogicalPlan, SortExpr};
use datafusion::physical_expr::PhysicalSortExpr;
use datafusion::physical_expr::aggregate::AggregateExprBuilder;

use super::group::{AggregateCall, Grouping};
use super::join::Join;
use super::lookup::Lookup;
use super::window::Window;
use super::{Count, SmallPlan, Sort, Step};
use crate::plan::asof_join::has_asof_join;
use crate::plan::compiled::{CompiledExpressions, is_unbounded};
use crate::plan::runtime::query_state::QueryState;
use crate::tables::filter::has_parameter;
use crate::tree::{PlanTree, Tree, has_subquery, strip_aliases};

/// The most scans in a small plan. Each join is tried in two orders.
const SCANS_MAX: usize = 8;
/// The window functions whose result for a row takes no more memory than a row.
const WINDOW_FUNCTIONS: [&str; 10] =
    ["row_number", "rank", "dense_rank", "lag", "lead", "count", "sum", "avg", "min", "max"];

impl SmallPlan {
    /// Compiles a plan that has `scans` scans. `values` are those of one execution.
    pub(in crate::plan) fn compile(
        plan: &LogicalPlan,
        scans: usize,
        values: &[ScalarValue],
        state: &QueryState,
    ) -> Option<Self> {
        if scans > SCANS_MAX || has_asof_join(plan) {
            return None;
        }
        // Without keys, the planner can order a join by the sizes of its tables, and a vgroup can aggregate.
        let needs_keys =
            scans > 1 || plan.any_node(|node| matches!(node, LogicalPlan::Aggregate(_) | LogicalPlan::Window(_)));
        let mut compiler = Compiler { state, values, needs_keys, subqueries: Vec::new() };
        let root = compiler.compile_node(plan, None)?;
        let schema = Arc::clone(plan.schema().inner());
        Some(Self { subqueries: compiler.subqueries, root, schema, backoff: Default::default() })
    }
}

struct Compiler<'a> {
    state: &'a QueryState,
    values: &'a [ScalarValue],
    needs_keys: bool,
    subqueries: Vec<Step>,
}

impl Compiler<'_> {
    /// Compiles a node. `probed` is the position of an output column for which a join above supplies the values.
    fn compile_node(&mut self, node: &LogicalPlan, probed: Option<usize>) -> Option<Step> {
        Some(match node {
            LogicalPlan::EmptyRelation(empty) if empty.produce_one_row && empty.schema.fields().is_empty() => {
                Step::OneRow
            }
            LogicalPlan::TableScan(scan) => {
                Step::Lookup(Box::new(Lookup::new(scan, probed, self.values, self.needs_keys)?))
            }
            LogicalPlan::SubqueryAlias(alias) => self.compile_node(&alias.input, probed)?,
            LogicalPlan::Filter(filter) => {
                let input = Box::new(self.compile_node(&filter.input, probed)?);
                Step::Filter(input, self.compile_exprs([&filter.predicate], filter.input.schema())?)
            }
            LogicalPlan::Projection(list) => {
                let probed = probed.and_then(|at| find_column(&list.expr[at], list.input.schema()));
                let input = Box::new(self.compile_node(&list.input, probed)?);
                let exprs = self.compile_exprs(&list.expr, list.input.schema())?;
                match exprs.as_columns() {
                    Some(positions) => Step::Select(input, positions),
                    None => Step::Project(input, exprs),
                }
            }
            LogicalPlan::Sort(sort) => Step::Sort(Box::new(self.compile_sort(sort, probed)?)),
            LogicalPlan::Limit(limit) => Step::Limit {
                input: Box::new(self.compile_node(&limit.input, None)?),
                skip: limit.skip.as_ref().map_or(Some(Count::Fixed(0)), |skip| self.compile_count(skip))?,
                fetch: limit.fetch.as_ref().map_or(Some(None), |fetch| self.compile_count(fetch).map(Some))?,
            },
            LogicalPlan::Aggregate(aggregate) => Step::Group(Box::new(self.compile_grouping(aggregate, probed)?)),
            LogicalPlan::Window(window) => Step::Window(Box::new(self.compile_window(window)?)),
            LogicalPlan::Join(join) => Step::Join(Box::new(self.compile_join(join, probed)?)),
            LogicalPlan::Union(union) => {
                Step::Union(union.inputs.iter().map(|input| self.compile_node(input, None)).collect::<Option<_>>()?)
            }
            _ => return None,
        })
    }

    /// Compiles expressions, whose scalar subqueries become further parameters.
    fn compile_exprs<'e>(
        &mut self,
        exprs: impl IntoIterator<Item = &'e Expr>,
        input: &DFSchema,
    ) -> Option<CompiledExpressions> {
        let mut extract = |part: Expr| {
            let Expr::ScalarSubquery(subquery) = &part else { return Ok(Transformed::no(part)) };
            let step = self.compile_node(&subquery.subquery, None).filter(|_| subquery.outer_ref_columns.is_empty());
            self.subqueries.push(step.ok_or_else(|| plan_datafusion_err!("the subquery needs operators"))?);
            let name = format!("${}", self.values.len() + self.subqueries.len());
            Ok(Transformed::yes(Expr::Placeholder(Placeholder::new_with_field(name, Some(part.to_field(input)?.1)))))
        };
        let exprs = exprs.into_iter().map(|expr| Some(expr.clone().transform_up(&mut extract).ok()?.data));
        CompiledExpressions::compile_optimized(exprs.collect::<Option<_>>()?, input, self.state)
    }

    /// Compiles the keys of groups or of a join. Steps compare their bytes, which for some types is not SQL's equality.
    fn compile_keys<'e>(
        &mut self,
        keys: impl Iterator<Item = &'e Expr> + Clone,
        input: &DFSchema,
    ) -> Option<CompiledExpressions> {
        let is_comparable =
            |key: &Expr| key.get_type(input).is_ok_and(|key| !key.is_floating() && !key.is_nested() && !key.is_null());
        keys.clone().all(is_comparable).then(|| self.compile_exprs(keys, input))?
    }

    fn compile_count(&mut self, count: &Expr) -> Option<Count> {
        match count {
            Expr::Literal(ScalarValue::Int64(Some(count)), _) => usize::try_from(*count).ok().map(Count::Fixed),
            _ => self.compile_exprs([count], &DFSchema::empty()).map(Count::Computed),
        }
    }

    fn compile_sort(&mut self, sort: &logical::Sort, probed: Option<usize>) -> Option<Sort> {
        // With a limit, the rows of other keys decide which rows are returned.
        let mut input = self.compile_node(&sort.input, probed.filter(|_| sort.fetch.is_none()))?;
        let keys = self.compile_exprs(sort.expr.iter().map(|key| &key.expr), sort.input.schema())?;
        let options: Vec<_> = sort.expr.iter().map(to_sort_options).collect();
        let first_column = keys.find_column(0);
        let has_ranked_input = first_column.is_some_and(|at| rank_by(&mut input, at, options[0]));
        Some(Sort { input, keys, options, fetch: sort.fetch, has_ranked_input })
    }

    fn compile_grouping(&mut self, aggregate: &logical::Aggregate, probed: Option<usize>) -> Option<Grouping> {
        let schema = aggregate.input.schema();
        if aggregate.group_expr.iter().any(|key| matches!(key, Expr::GroupingSet(_))) {
            return None;
        }
        let probed = probed.and_then(|at| find_column(aggregate.group_expr.get(at)?, schema));
        Some(Grouping {
            input: self.compile_node(&aggregate.input, probed)?,
            keys: self.compile_keys(aggregate.group_expr.iter(), schema)?,
            calls: aggregate.aggr_expr.iter().map(|call| self.compile_call(call, schema)).collect::<Option<_>>()?,
        })
    }

    fn compile_call(&mut self, call: &Expr, input: &DFSchema) -> Option<AggregateCall> {
        let Expr::AggregateFunction(AggregateFunction { func, params }) = strip_aliases(call) else { return None };
        // A physical rule removes DISTINCT.
        if params.distinct {
            return None;
        }
        let inputs =
            self.compile_exprs(params.args.iter().chain(params.order_by.iter().map(|key| &key.expr)), input)?;
        let (arguments, keys) = inputs.exprs().split_at(params.args.len());
        let order = keys.iter().zip(&params.order_by);
        let order = order.map(|(key, written)| PhysicalSortExpr::new(Arc::clone(key), to_sort_options(written)));
        let function = AggregateExprBuilder::new(Arc::clone(func), arguments.to_vec())
            .order_by(order.collect())
            .schema(Arc::clone(inputs.schema()))
            .alias(func.name())
            .with_ignore_nulls(params.null_treatment == Some(NullTreatment::IgnoreNulls))
            .build()
            .ok()?;
        let filter =
            params.filter.as_ref().map_or(Some(None), |filter| self.compile_exprs([&**filter], input).map(Some))?;
        Some(AggregateCall { function, inputs, filter })
    }

    fn compile_window(&mut self, window: &logical::Window) -> Option<Window> {
        let schema = window.input.schema();
        let read_keys = |expr: &Expr| {
            let Expr::WindowFunction(call) = strip_aliases(expr) else { return None };
            let is_plain = !has_parameter(expr) && !has_subquery(expr) && !is_unbounded(expr) && !call.params.distinct;
            let partition = call.params.partition_by.iter().map(|key| key.clone().sort(true, false));
            let keys: Vec<_> = partition.chain(call.params.order_by.iter().cloned()).collect();
            (is_plain && WINDOW_FUNCTIONS.contains(&call.fun.name())).then_some((call.params.partition_by.len(), keys))
        };
        let mut all_keys = window.window_expr.iter().map(read_keys);
        let first = all_keys.next()??;
        let (_, keys) = all_keys.all(|other| other.as_ref() == Some(&first)).then_some(first)?;

        let compile_call = |call: &Expr| self.state.compile_window_call(call, schema).ok();
        Some(Window {
            calls: window.window_expr.iter().map(compile_call).collect::<Option<_>>()?,
            input: self.compile_node(&window.input, None)?,
            input_schema: Arc::clone(schema.inner()),
            keys: self.compile_keys(keys.iter().map(|key| &key.expr), schema)?,
            options: keys.iter().map(to_sort_options).collect(),
        })
    }

    /// Runs `compile`, and forgets the subqueries that it has found if it fails.
    fn try_compile<T>(&mut self, compile: impl FnOnce(&mut Self) -> Option<T>) -> Option<T> {
        let known = self.subqueries.len();
        let compiled = compile(self);
        if compiled.is_none() {
            self.subqueries.truncate(known);
        }
        compiled
    }

    fn compile_join(&mut self, join: &logical::Join, probed: Option<usize>) -> Option<Join> {
        // An input may be narrowed to the keys of the other only if its rows need a partner.
        let candidates: &[usize] = match join.join_type {
            _ if join.null_aware || join.null_equality == NullEquality::NullEqualsNull => return None,
            JoinType::Inner | JoinType::LeftSemi => &[0, 1],
            JoinType::Left | JoinType::LeftAnti | JoinType::LeftMark => &[0],
            _ => return None,
        };
        let (first, probed_key, inputs) = candidates.iter().find_map(|first| {
            let (probed_key, inputs) = self.try_compile(|this| this.compile_inputs(join, *first, probed))?;
            Some((*first, probed_key, inputs))
        })?;

        let keys = [
            self.compile_keys(join.on.iter().map(|(left, _)| left), join.left.schema())?,
            self.compile_keys(join.on.iter().map(|(_, right)| right), join.right.schema())?,
        ];
        let condition = match &join.filter {
            Some(filter) => Some(self.compile_exprs([filter], &join.left.schema().join(join.right.schema()).ok()?)?),
            None => None,
        };
        Some(Join { kind: join.join_type, inputs, keys, condition, first, probed_key })
    }

    /// Compiles the inputs of a join that reads input number `first` first. Also returns the other's lookup key.
    fn compile_inputs(
        &mut self,
        join: &logical::Join,
        first: usize,
        probed: Option<usize>,
    ) -> Option<(Option<usize>, [Step; 2])> {
        let [first_node, second_node] = if first == 0 { [&join.left, &join.right] } else { [&join.right, &join.left] };
        let offset = first * join.left.schema().fields().len();
        let probed = probed.and_then(|at| at.checked_sub(offset)).filter(|at| *at < first_node.schema().fields().len());
        let first_step = self.compile_node(first_node, probed)?;

        let second_keys = join.on.iter().map(|(left, right)| if first == 0 { right } else { left });
        let columns =
            second_keys.enumerate().filter_map(|(at, key)| Some((at, find_column(key, second_node.schema())?)));
        let (probed_key, second_step) = columns.map(Some).chain([None]).find_map(|probe| {
            let step = self.try_compile(|this| this.compile_node(second_node, probe.map(|(_, column)| column)))?;
            Some((probe.map(|(key, _)| key), step))
        })?;

        let mut steps = [first_step, second_step];
        steps.rotate_left(first);
        Some((probed_key, steps))
    }
}

/// Returns the position of the input column that `expr` equals, if necessary after a cast between integers.
fn find_column(expr: &Expr, input: &DFSchema) -> Option<usize> {
    match strip_aliases(expr) {
        Expr::Column(column) => input.maybe_index_of_column(column),
        Expr::Cast(cast) if cast.field.data_type().is_integer() && cast.expr.get_type(input).ok()?.is_integer() => {
            find_column(&cast.expr, input)
        }
        _ => None,
    }
}

/// Makes the leading rows of a step those that sort first by an output column, if it only passes on a lookup's rows.
fn rank_by(step: &mut Step, at: usize, options: SortOptions) -> bool {
    match step {
        Step::Lookup(lookup) => lookup.rank_by(at, options),
        Step::Select(input, positions) => rank_by(input, positions[at], options),
        Step::Project(input, exprs) => exprs.find_column(at).is_some_and(|at| rank_by(input, at, options)),
        _ => false,
    }
}

const fn to_sort_options(key: &SortExpr) -> SortOptions {
    SortOptions { descending: !key.asc, nulls_first: key.nulls_first }
}
