//! Plans that serve many statements: queries that differ in values only, and read one table or the latest row of each device.
//!
//! A [`Template`] is an optimised plan whose values are parameters in conditions and in LIMIT. Once it has run, what is
//! left to do is even less: where all parameters of conditions are in such that the scan itself decides, the physical plan
//! for as many rows is the same but for its leaf, which reads other tables, another time or other numbers ([`Frame`]).
//! Start reading at [`Planner::template`].
//!
//! That a template says the same as the query it was made of is not concluded but checked: the plan that it gives with the
//! query's own values must be the plan of the query. Its functions see a copy of the session's settings, and only those
//! functions are let in that depend on no more of a session than [`PlanContext::is_like`] compares.

use std::mem::Discriminant;
use std::sync::Arc;

use datafusion::arrow::datatypes::{FieldRef, SchemaRef};
use datafusion::catalog::default_table_source::source_as_provider;
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode, TreeNodeRecursion};
use datafusion::common::{Result as DataFusionResult, ScalarValue};
use datafusion::execution::TaskContext;
use datafusion::logical_expr::{Expr, LogicalPlan, Volatility};
use datafusion::optimizer::Optimizer;
use datafusion::optimizer::push_down_limit::PushDownLimit;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_optimizer::filter_pushdown::FilterPushdown;
use datafusion::physical_plan::aggregates::AggregateExec;
use datafusion::physical_plan::coalesce_partitions::CoalescePartitionsExec;
use datafusion::physical_plan::coop::CooperativeExec;
use datafusion::physical_plan::empty::EmptyExec;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::joins::HashJoinExec;
use datafusion::physical_plan::limit::{GlobalLimitExec, LocalLimitExec};
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::sorts::sort_preserving_merge::SortPreservingMergeExec;
use datafusion::physical_plan::union::UnionExec;
use datafusion::physical_plan::{ExecutionPlan, replace_children_if_necessary};
use futures::StreamExt;
use model::scan::RowStream;
use model::{Result, SqlState};
use parking_lot::Mutex;
use sqlparser::ast;

use super::latest::has_narrowed_scan;
use super::rules::spills::has_hash_join;
use super::scans::{all_nodes, list_scans, number_scans};
use super::states::{Shape, fit, is_narrow};
use super::{Planned, Planner, in_time, unplannable};
use crate::exec::aggregate::VgroupAggregateExec;
use crate::exec::rank::RankExec;
use crate::exec::scan::{Places, VgroupScanExec};
use crate::exec::short::ShortExec;
use crate::exec::whole::WholeGroupsExec;
use crate::functions::pg::is_conversion;
use crate::plan::state::QueryState;
use crate::tables::PlanContext;
use crate::tables::filter::{Pushed, has_parameter};
use crate::tables::table::RelationTable;
use syntax::pgtype::OutputColumn;

/// Functions that are called stable because they go by the session's time zone, and depend on nothing else of it.
const OF_THE_ZONE: [&str; 3] = ["date_trunc", "date_bin", "timezone"];

/// The plan of queries that differ in values only.
pub struct Template {
    planned: Planned,
    /// Optimised; parameters stand in conditions and in LIMIT only.
    plan: LogicalPlan,
    /// Its scans, by their numbers.
    scans: Vec<TemplateScan>,
    /// Whether it has a simple [`Shape`].
    is_simple: bool,
    /// Which parameters are those of LIMIT and OFFSET.
    counts: Vec<usize>,
    /// The same as physical plans, once it has run.
    frames: Mutex<Frames>,
}

struct TemplateScan {
    table: RelationTable,
    /// The conditions, and what each is to the table.
    filters: Vec<(Expr, Discriminant<Pushed>)>,
}

impl TemplateScan {
    fn new((table, filters): (RelationTable, Vec<Expr>)) -> Self {
        let filters = filters.iter().map(|filter| (filter.clone(), table.kind(filter))).collect();
        Self { table, filters }
    }

    fn bind_filters(&self, values: &[ScalarValue]) -> Option<Vec<Expr>> {
        let bind = |(filter, kind): &(Expr, Discriminant<Pushed>)| {
            let bound = with_values(filter.clone(), values).ok()?;
            (!bound.transformed || self.table.kind(&bound.data) == *kind).then_some(bound.data)
        };
        self.filters.iter().map(bind).collect()
    }

    fn decides_parameters(&self) -> bool {
        self.filters.iter().all(|(filter, _)| !has_parameter(filter) || self.table.is_decided(filter))
    }
}

/// Frames of one template at most: one for each LIMIT, for each number of vgroups that have what is asked for, and the like.
const FRAMES_MAX: usize = 8;

#[derive(Clone, Default)]
struct Frames {
    made: Vec<Arc<Frame>>,
    /// It has operators or parameters that are not to be used twice.
    never: bool,
}

/// A physical plan to be used again with another leaf.
struct Frame {
    root: Arc<dyn ExecutionPlan>,
    /// Made for few tables.
    narrow: bool,
    /// For each scan, whether it had nothing to read. Such a scan has no leaf that could read anything.
    empty_scans: Vec<bool>,
    /// The parameters of LIMIT and OFFSET with their values, which are all over the plan.
    counts: Vec<(usize, ScalarValue)>,
    state: QueryState,
    tasks: Arc<TaskContext>,
}

impl std::fmt::Debug for Template {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Template({})", self.plan.display())
    }
}

impl Template {
    /// The columns of the result.
    #[must_use]
    pub fn columns(&self) -> Arc<[OutputColumn]> {
        Arc::clone(&self.planned.columns)
    }

    /// Whether it reads one table, without subqueries or window functions.
    pub(crate) fn is_simple(&self) -> bool {
        self.is_simple
    }

    /// Whether it was made of the metadata that are in force in this context.
    #[must_use]
    pub fn is_of(&self, context: &PlanContext) -> bool {
        Arc::ptr_eq(&self.planned.context.catalog, &context.catalog)
    }

    /// The conditions of each scan with these values. None if the plan is not right with them: the scan was taken to decide
    /// conditions that it decides with most.
    fn filters(&self, values: &[ScalarValue]) -> Option<Vec<Vec<Expr>>> {
        // LIMIT 0 is a plan of no rows.
        let nothing = self.counts.iter().any(|at| values.get(*at) == Some(&ScalarValue::Int64(Some(0))));
        if nothing || values.iter().any(ScalarValue::is_null) {
            return None;
        }
        self.scans.iter().map(|scan| scan.bind_filters(values)).collect()
    }

    /// The plan of the first frame that reads what these values say. None if it would be a plan of none of them.
    async fn with(
        &self,
        frames: &[Arc<Frame>],
        values: &[ScalarValue],
        filters: &[Vec<Expr>],
        now_us: i64,
    ) -> DataFusionResult<Option<(Arc<dyn ExecutionPlan>, Arc<TaskContext>)>> {
        let Some(first) = frames.first() else { return Ok(None) };
        let (mut places, mut narrow) = (Vec::new(), self.scans.len() == 1);
        for (scan, filters) in self.scans.iter().zip(filters) {
            let found = scan.table.places(&first.state, filters, now_us).await?;
            narrow &= found.as_ref().is_some_and(|(_, narrow)| *narrow);
            places.push(found.map(|(places, _)| places));
        }
        let empty_scans: Vec<bool> = places.iter().map(Option::is_none).collect();
        for frame in frames
            .iter()
            .filter(|frame| frame.narrow == narrow && frame.empty_scans == empty_scans && frame.is_for(values))
        {
            if let Some(mut plan) = rebuilt(&frame.root, &places)? {
                if has_hash_join(&plan) {
                    // Lets the new joins tell the new scans which tables have partners.
                    plan = FilterPushdown::new_post_optimization().optimize(plan, frame.state.config().options())?;
                }
                return Ok(Some((plan, Arc::clone(&frame.tasks))));
            }
        }
        Ok(None)
    }

    /// Whether a statement in this context would be planned in the same way.
    #[must_use]
    pub fn is_for(&self, context: &PlanContext) -> bool {
        self.planned.context.is_like(context)
    }
}

impl Planner {
    /// Plans a query whose parameters are of these types, to make a template of it.
    ///
    /// # Errors
    ///
    /// Whatever is wrong with the query.
    pub(crate) async fn plan_with(
        &self,
        query: &ast::Query,
        context: Arc<PlanContext>,
        fields: Vec<FieldRef>,
    ) -> Result<Planned> {
        let names = crate::tables::names::resolve(self.plane.as_ref(), query, &context).await?;
        let context = context.with_precision(names.common_precision());
        let catalogs = crate::tables::system::context(&self.plane, &names.catalog, &context);
        let lowered = crate::lower::lower(query, &names, &context, &catalogs)?;
        let state = self.states.for_planning(&context, &catalogs);
        let fields = fields.into_iter().map(Some).collect();
        let plan = self.logical(&state, &lowered, &context, fields, query)?;
        let columns = super::output::columns(plan.schema().fields());
        let (large, lookups) = (names.extent.is_large(), names.lookups.into());
        Ok(Planned { plan, columns, parameters: Vec::new(), context, catalogs, large, lookups })
    }

    /// A template of `planned`, if it can be one. `original` is the plan of the query with `values` in their places.
    pub(crate) fn template(
        &self,
        planned: &Planned,
        values: &[ScalarValue],
        original: &LogicalPlan,
    ) -> Option<Template> {
        let is_simple = Shape::of(&planned.plan).simple;
        let lasting = !planned.large
            && planned.is_lasting()
            && (is_simple || planned.context.pushdown.hash_joins)
            && has_lasting_functions(&planned.plan);
        if !lasting || values.iter().any(ScalarValue::is_null) {
            return None;
        }
        let context = Arc::new(planned.context.detached());
        let catalogs = crate::tables::system::context(&self.plane, &context.catalog, &context);
        let state = self.states.for_running(&planned.plan, &context, &catalogs);
        let plan = Session::optimize(&state, &planned.plan).and_then(number_scans).ok()?;
        let scans: Vec<_> = list_scans(&plan)?.into_iter().map(TemplateScan::new).collect();
        let is_supported = if is_simple { scans.first()?.table.is_of_rows() } else { has_narrowed_scan(&plan) };
        if !is_supported || !has_parameters_in_place(&plan) {
            return None;
        }
        let bound = bound(&plan, values, &state).ok()?;
        // A new state generates the same names again.
        let state = self.states.for_running(&planned.plan, &context, &catalogs);
        let wanted = Session::optimize(&state, original).ok()?;
        let planned = Planned { context, catalogs, ..planned.clone() };
        let counts = counts(&plan);
        is_same(&bound, &wanted).then(|| Template { planned, plan, scans, is_simple, counts, frames: Mutex::default() })
    }

    /// Runs a template with these values, none of them NULL. None if the statement must be planned by itself.
    ///
    /// # Errors
    ///
    /// As [`Planner::execute`].
    pub(crate) async fn run_template(
        &self,
        template: &Template,
        values: &[ScalarValue],
        context: &PlanContext,
    ) -> Result<Option<(SchemaRef, RowStream)>> {
        // While a vgroup is being split a query may have to begin anew: see `Planner::execute`.
        let splitting = context.catalog.parts().next().is_some();
        if splitting || !template.is_for(context) {
            return Ok(None);
        }
        let Some(filters) = template.filters(values) else { return Ok(None) };
        let making = async {
            if !template.planned.still_means(self.plane.as_ref()).await? {
                return Ok(None);
            }
            self.made(template, values, &filters, context.now_us).await.map(Some).map_err(unplannable)
        };
        let Some((plan, tasks)) = in_time(context.deadline, making).await? else { return Ok(None) };
        let schema = plan.schema();
        let joins = has_hash_join(&plan);
        let mut stream = self.run(plan, tasks, context.deadline)?;
        if joins {
            stream = match stream.next().await {
                // Planned by itself, it can join by sorting.
                Some(Err(error)) if matches!(error.state(), SqlState::OutOfMemory | SqlState::SerializationFailure) => {
                    return Ok(None);
                }
                first => futures::stream::iter(first).chain(stream).boxed(),
            };
        }
        Ok(Some((schema, stream)))
    }

    /// The physical plan of a template with these values, and so these conditions of its scan.
    async fn made(
        &self,
        template: &Template,
        values: &[ScalarValue],
        filters: &[Vec<Expr>],
        now_us: i64,
    ) -> DataFusionResult<(Arc<dyn ExecutionPlan>, Arc<TaskContext>)> {
        let frames = template.frames.lock().clone();
        if let Some(found) = template.with(&frames.made, values, filters, now_us).await? {
            return Ok(found);
        }
        let context = PlanContext { now_us, ..template.planned.context.as_ref().clone() };
        let mut state = self.states.for_running(&template.plan, &context, &template.planned.catalogs);
        let plan = bound(&template.plan, values, &state)?;
        let narrow = is_narrow(&plan);
        fit(&mut state, &plan);
        let root = state.query_planner().create_physical_plan(&plan, &state).await?;
        let tasks = state.task_ctx();
        // A scan of nothing says nothing about others.
        let nothing = root.exists(|node| Ok(node.is::<EmptyExec>()))?
            && !find_empty_scans(&root, template.scans.len()).contains(&false);
        if frames.never || frames.made.len() >= FRAMES_MAX || nothing {
            return Ok((root, tasks));
        }
        let frame = Frame::new(template, values, Arc::clone(&root), narrow, state).map(Arc::new);
        let again = template.with(frame.as_slice(), values, filters, now_us).await?;
        let mut frames = template.frames.lock();
        match frame.filter(|_| again.is_some()) {
            Some(frame) if frames.made.len() < FRAMES_MAX => frames.made.push(frame),
            Some(_) => {}
            None => frames.never = true,
        }
        Ok(again.unwrap_or((root, tasks)))
    }
}

impl Frame {
    /// A frame of a physical plan, if nothing in it but its leaf depends on parameters of conditions, and all of it can
    /// run twice.
    fn new(
        template: &Template,
        values: &[ScalarValue],
        root: Arc<dyn ExecutionPlan>,
        narrow: bool,
        state: QueryState,
    ) -> Option<Self> {
        let decided = template.scans.iter().all(TemplateScan::decides_parameters);
        if !decided || !decided_below(&template.plan) || !is_reusable(&root) {
            return None;
        }
        let counts = template.counts.iter().map(|at| Some((*at, values.get(*at)?.clone()))).collect::<Option<_>>()?;
        let tasks = state.task_ctx();
        let empty_scans = find_empty_scans(&root, template.scans.len());
        let short = if narrow && template.is_simple { ShortExec::instead_of(&root) } else { None };
        let root = short.map_or(root, |short| Arc::new(short));
        Some(Self { root, narrow, empty_scans, counts, state, tasks })
    }

    /// Whether it gives as many rows as these values say.
    fn is_for(&self, values: &[ScalarValue]) -> bool {
        self.counts.iter().all(|(at, value)| values.get(*at) == Some(value))
    }
}

/// The plan with other leaves, and nothing left of an earlier run. `places` has an entry for each scan.
fn rebuilt(
    plan: &Arc<dyn ExecutionPlan>,
    places: &[Option<Places>],
) -> DataFusionResult<Option<Arc<dyn ExecutionPlan>>> {
    if let Some(leaf) = plan.downcast_ref::<VgroupAggregateExec>() {
        let [Some(places)] = places else { return Ok(None) };
        return Ok(leaf.moved(places).map(|leaf| Arc::new(leaf) as _));
    }
    if let Some(leaf) = plan.downcast_ref::<VgroupScanExec>() {
        let Some(Some(places)) = places.get(leaf.number()) else { return Ok(None) };
        return Ok(leaf.moved(places).map(|leaf| Arc::new(leaf) as _));
    }
    // A new leaf makes all operators above it new.
    if let Some(leaf) = plan.downcast_ref::<EmptyExec>() {
        return Ok(Some(Arc::new(leaf.clone())));
    }
    let children = plan.children().into_iter().map(|child| rebuilt(child, places));
    let Some(children) = children.collect::<DataFusionResult<Option<Vec<_>>>>()? else { return Ok(None) };
    let plan = replace_children_if_necessary(Arc::clone(plan), children)?;
    // The greatest rows so far, and the hash table, are kept beside the plan.
    let plan = if plan.is::<SortExec>() || plan.is::<HashJoinExec>() { plan.reset_state()? } else { plan };
    Ok(Some(plan))
}

/// Whether it has only operators that keep nothing of a run, or nothing that [`rebuilt`] does not take away.
fn is_reusable(plan: &Arc<dyn ExecutionPlan>) -> bool {
    if plan.is::<VgroupAggregateExec>() || plan.is::<VgroupScanExec>() || plan.is::<EmptyExec>() {
        return true;
    }
    let known = plan.is::<ProjectionExec>()
        || plan.is::<SortExec>()
        || plan.is::<SortPreservingMergeExec>()
        || plan.is::<CoalescePartitionsExec>()
        || plan.is::<CooperativeExec>()
        || plan.is::<FilterExec>()
        || plan.is::<RepartitionExec>()
        || plan.is::<GlobalLimitExec>()
        || plan.is::<LocalLimitExec>()
        || plan.is::<WholeGroupsExec>()
        || plan.is::<RankExec>()
        || plan.is::<HashJoinExec>()
        || plan.is::<UnionExec>()
        || (plan.is::<AggregateExec>() && plan.dynamic_expressions_produced().is_empty());
    known && plan.children().into_iter().all(is_reusable)
}

/// Returns for each scan of a template whether the physical plan has no leaf for it.
fn find_empty_scans(plan: &Arc<dyn ExecutionPlan>, scans: usize) -> Vec<bool> {
    let reads = |node: &Arc<dyn ExecutionPlan>, number| {
        node.is::<VgroupAggregateExec>()
            || node.downcast_ref::<VgroupScanExec>().is_some_and(|scan| scan.number() == number)
    };
    (0..scans).map(|number| !plan.exists(|node| Ok(reads(node, number))).unwrap_or(true)).collect()
}

/// The only table of a plan with the conditions of its scan.
pub(crate) fn only_scan(plan: &LogicalPlan) -> Option<(Arc<dyn TableProvider>, Vec<Expr>)> {
    let mut found = None;
    let mut scans = 0;
    plan.apply(|node| {
        if let LogicalPlan::TableScan(scan) = node {
            scans += 1;
            found = source_as_provider(&scan.source).ok().map(|table| (table, scan.filters.clone()));
        }
        Ok(TreeNodeRecursion::Continue)
    })
    .ok()?;
    found.filter(|(table, _)| scans == 1 && table.is::<RelationTable>())
}

/// Whether parameters stand in the conditions of scans and of filters, and in LIMIT, only.
fn has_parameters_in_place(plan: &LogicalPlan) -> bool {
    all_nodes(plan, |node| match node {
        LogicalPlan::TableScan(_) | LogicalPlan::Filter(_) | LogicalPlan::Limit(_) => true,
        other => !other.expressions().iter().any(has_parameter),
    })
}

/// Whether no parameter of a condition is left for the operators above the scan.
fn decided_below(plan: &LogicalPlan) -> bool {
    all_nodes(plan, |node| match node {
        LogicalPlan::TableScan(_) | LogicalPlan::Limit(_) => true,
        other => !other.expressions().iter().any(has_parameter),
    })
}

/// Which parameters are those of LIMIT and OFFSET.
fn counts(plan: &LogicalPlan) -> Vec<usize> {
    let mut places = Vec::new();
    let _ = plan.apply_with_subqueries(|node| {
        if let LogicalPlan::Limit(_) = node {
            node.apply_expressions(|expr| {
                expr.apply(|expr| {
                    places.extend(place(expr));
                    Ok(TreeNodeRecursion::Continue)
                })
            })?;
        }
        Ok(TreeNodeRecursion::Continue)
    });
    places
}

/// The place among the values of the parameter that an expression is.
fn place(expr: &Expr) -> Option<usize> {
    let Expr::Placeholder(parameter) = expr else { return None };
    parameter.id.strip_prefix('$')?.parse::<usize>().ok()?.checked_sub(1)
}

fn has_lasting_functions(plan: &LogicalPlan) -> bool {
    let lasting = |expr: &Expr| match expr {
        Expr::ScalarFunction(call) => match call.func.signature().volatility {
            Volatility::Immutable => true,
            Volatility::Stable => {
                OF_THE_ZONE.contains(&call.name()) || is_conversion(&call.func) && call.name() == "int8"
            }
            Volatility::Volatile => false,
        },
        Expr::HigherOrderFunction(_) | Expr::ScalarVariable(..) => false,
        _ => true,
    };
    let only = |expr: &Expr| !expr.exists(|expr| Ok(!lasting(expr))).unwrap_or(true);
    all_nodes(plan, |node| node.expressions().iter().all(only))
}

/// The plan with values in the place of its parameters. What a LIMIT says goes down only now that it is a number.
fn bound(plan: &LogicalPlan, values: &[ScalarValue], state: &QueryState) -> DataFusionResult<LogicalPlan> {
    if values.is_empty() {
        return Ok(plan.clone());
    }
    let mut limited = false;
    let plan = plan.clone().transform_up_with_subqueries(|node| match node {
        LogicalPlan::TableScan(_) | LogicalPlan::Filter(_) | LogicalPlan::Limit(_) => {
            limited |= matches!(node, LogicalPlan::Limit(_));
            node.map_expressions(|expr| with_values(expr, values))
        }
        other => Ok(Transformed::no(other)),
    });
    let plan = plan.data()?;
    if !limited {
        return Ok(plan);
    }
    Optimizer::with_rules(vec![Arc::new(PushDownLimit::new())]).optimize(plan, state, |_, _| {})
}

fn with_values(expr: Expr, values: &[ScalarValue]) -> DataFusionResult<Transformed<Expr>> {
    expr.transform(|expr| match (&expr, place(&expr).and_then(|at| values.get(at))) {
        (_, Some(value)) => Ok(Transformed::yes(Expr::Literal(value.clone(), None))),
        (Expr::Placeholder(parameter), None) => datafusion::common::plan_err!("no value for {}", parameter.id),
        _ => Ok(Transformed::no(expr)),
    })
}

/// Whether two optimised plans are the same, as far as scans are concerned in what they read.
fn is_same(one: &LogicalPlan, other: &LogicalPlan) -> bool {
    let (Some(scans), Some(others)) = (list_scans(one), list_scans(other)) else { return false };
    let alike = scans.iter().zip(&others).all(|((table, filters), (other, others))| {
        table.reads_end_rows() == other.reads_end_rows() && table.reads_alike(filters, others)
    });
    let outline = |plan: &LogicalPlan| {
        let bare = plan.clone().transform_up_with_subqueries(|node| match node {
            LogicalPlan::TableScan(mut scan) => {
                scan.filters.clear();
                Ok(Transformed::yes(LogicalPlan::TableScan(scan)))
            }
            other => Ok(Transformed::no(other)),
        });
        bare.data().ok()
    };
    alike && outline(one).is_some_and(|one| Some(one) == outline(other))
}
