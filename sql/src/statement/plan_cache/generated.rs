//! Shares the plans of the queries with which writes and FOR UPDATE find their rows. They have no text of their own, so
//! they are found by their syntax trees.

use std::hash::BuildHasher;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use datafusion::common::ScalarValue;
use model::Result;
use model::schema::Column;
use sqlparser::ast::{self, Expr, Value};
use sqlparser::tokenizer::{Location, Span};

use super::child_names::ChildSlot;
use super::normalized::{CacheCandidate, NormalizedText, TEXT_MAX, build_cached_plan};
use super::reuse::{PlanCell, reuse_or_plan};
use super::shared::{CacheLookup, CachedPlan, LiteralSlot};
use crate::statement::StatementContext;
use crate::values::{BoundParameters, Rows};
use sql_query::plan::PlannedQuery;
use sql_query::plan::template::literal_type::LiteralType;
use sql_query::tables::PlanContext;
use syntax::pgtype::PgType;
use syntax::visit::for_each_expr_mut;

/// A query that the server has written.
pub(crate) struct GeneratedSelect {
    pub(crate) query: ast::Query,
    /// The columns that an UPDATE writes, with their expressions.
    pub(crate) assignments: Vec<(Column, Expr)>,
    masked: OnceLock<MaskedQuery>,
}

/// A query with its literals separated out.
struct MaskedQuery {
    query: Arc<ast::Query>,
    hash: u64,
    literals: Vec<String>,
}

impl GeneratedSelect {
    pub(crate) fn new(query: ast::Query, assignments: Vec<(Column, Expr)>) -> Self {
        Self { query, assignments, masked: OnceLock::new() }
    }

    fn mask(&self, context: &StatementContext) -> &MaskedQuery {
        self.masked.get_or_init(|| {
            let mut query = self.query.clone();
            let mut literals = Vec::new();
            visit_literals(&mut query, &mut |text, _| literals.push(std::mem::take(text)));
            MaskedQuery { hash: context.plans.shared.hasher.hash_one(&query), query: Arc::new(query), literals }
        })
    }
}

impl std::fmt::Debug for GeneratedSelect {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.query)
    }
}

/// A query that is ready for one execution.
pub(crate) struct GeneratedQuery<'a> {
    select: Arc<GeneratedSelect>,
    planning: Arc<PlanContext>,
    cell: &'a PlanCell,
    key: Option<TreeKey>,
    plan: FoundPlan,
}

enum FoundPlan {
    /// A cached plan, and the values of the literals that are its parameters.
    Shared(Arc<CachedPlan>, Vec<ScalarValue>),
    Own(Box<PlannedQuery>),
}

/// The key of a query among the shared plans.
struct TreeKey(String);

impl TreeKey {
    fn new(
        context: &StatementContext,
        select: &GeneratedSelect,
        planning: &PlanContext,
        types: &[PgType],
    ) -> Option<Self> {
        let is_shareable = planning.changed_rows.is_empty() && planning.ddl_overlay.is_none();
        if !is_shareable || !context.settings().caches_plans() || context.text.len() > TEXT_MAX {
            return None;
        }
        let oids: Vec<u32> = types.iter().map(|pg_type| pg_type.oid).collect();
        let parts = (select.mask(context).hash, &planning.user, &planning.database);
        Some(Self(format!("#{:x}{oids:?}", context.plans.shared.hasher.hash_one(parts))))
    }

    fn find_plan(
        &self,
        context: &StatementContext,
        select: &GeneratedSelect,
        planning: &PlanContext,
    ) -> Option<FoundPlan> {
        let masked = select.mask(context);
        context.plans.shared.list_plans(&self.0).into_iter().find_map(|plan| {
            let values = plan.bind_literals(&masked.literals, planning)?;
            (plan.query.as_ref() == Some(&masked.query) && plan.template.is_valid_for(planning))
                .then_some(FoundPlan::Shared(plan, values))
        })
    }

    /// Caches a plan for the query, if it has been seen before.
    async fn store_plan(
        self,
        context: &StatementContext,
        select: &GeneratedSelect,
        planned: &PlannedQuery,
        values: &[ScalarValue],
    ) {
        let Self(key) = self;
        let shared = &context.plans.shared;
        if matches!(shared.find(&key), CacheLookup::Unseen) || !shared.can_insert(&key) || planned.large {
            return;
        }

        let (query, masked) = (&select.query, select.mask(context));
        let literals = masked.literals.clone();
        let mut normalized = NormalizedText { key: key.clone(), literals, positions: Vec::new(), child: None };
        let plan = if values.is_empty() {
            // The parts of the query come from several texts, so their positions are not distinct. The gaps are for
            // signs.
            let mut query = query.clone();
            visit_literals(&mut query, &mut |_, span| {
                let position = 2 * (normalized.positions.len() as u32 + 1);
                *span = Location::new(1, position.into()).span_to(Location::new(1, position.into()));
                normalized.positions.push(position);
            });
            build_cached_plan(context, &CacheCandidate { normalized, query, offset: 0, planned: planned.clone() }).await
        } else {
            let slots = normalized.literals.into_iter().map(LiteralSlot::Fixed).collect();
            let template = context.planner.generalize_prepared(query, values, planned).await;
            template.map(|template| CachedPlan { template, slots, child: ChildSlot::Fixed(None), query: None })
        };
        shared.insert(
            &key,
            plan.map(|plan| CachedPlan { query: Some(Arc::clone(&masked.query)), ..plan }),
            &planned.context,
        );
    }
}

fn visit_literals(query: &mut ast::Query, visit: &mut dyn FnMut(&mut String, &mut Span)) {
    for_each_expr_mut(query, |expr| {
        if let Expr::Value(literal) = expr
            && let Value::Number(text, _) | Value::SingleQuotedString(text) = &mut literal.value
        {
            visit(text, &mut literal.span);
        }
    });
}

/// Visits the literals in a value of SET that mean the same as a parameter of some type. A string must be the whole
/// value, except for a cast.
pub(crate) fn visit_assigned_literals(value: &mut Expr, visit: &mut dyn FnMut(&mut Expr, LiteralType)) {
    use ast::DataType::{Date, JSONB, Timestamp, Uuid};
    let is_text = |expr: &Expr| syntax::build::as_string_literal(expr).is_some();
    match value {
        Expr::Cast { expr, data_type: Timestamp(..) | Date | Uuid | JSONB, .. } if is_text(expr) => {
            visit(expr, LiteralType::Text)
        }
        _ => {
            if is_text(value) {
                visit(value, LiteralType::Text)
            } else {
                visit_operands(value, visit)
            }
        }
    }
}

fn visit_operands(expr: &mut Expr, visit: &mut dyn FnMut(&mut Expr, LiteralType)) {
    use ast::BinaryOperator::{Minus, Multiply, Plus};
    match expr {
        Expr::Nested(inner) | Expr::UnaryOp { op: ast::UnaryOperator::Minus, expr: inner } => {
            visit_operands(inner, visit)
        }
        Expr::BinaryOp { left, op: Plus | Minus | Multiply, right } => {
            [left, right].into_iter().for_each(|operand| visit_operands(operand, visit))
        }
        Expr::Value(ast::ValueWithSpan { value: Value::Number(digits, _), .. }) => {
            if let Some(literal_type) = LiteralType::for_operand(digits) {
                visit(expr, literal_type);
            }
        }
        _ => {}
    }
}

/// Runs the query that supplies the rows or values of a write.
pub(crate) async fn run_source_query(
    context: &StatementContext,
    query: ast::Query,
    planning: Arc<PlanContext>,
    bound: &BoundParameters<'_>,
) -> Result<Rows> {
    let select = Arc::new(GeneratedSelect::new(query, Vec::new()));
    let cell = PlanCell::default();
    GeneratedQuery::prepare(context, select, planning, bound.types, &cell).await?.run(context, bound).await
}

impl<'a> GeneratedQuery<'a> {
    /// Finds or makes the plan. `cell` keeps a plan that cannot be shared.
    pub(crate) async fn prepare(
        context: &StatementContext,
        select: Arc<GeneratedSelect>,
        planning: Arc<PlanContext>,
        types: &[PgType],
        cell: &'a PlanCell,
    ) -> Result<Self> {
        let key = TreeKey::new(context, &select, &planning, types);
        let plan = match key.as_ref().and_then(|key| key.find_plan(context, &select, &planning)) {
            Some(plan) => plan,
            None => FoundPlan::Own(Box::new(
                Box::pin(reuse_or_plan(context, cell, &select.query, Arc::clone(&planning), types)).await?,
            )),
        };
        Ok(Self { select, planning, cell, key, plan })
    }

    /// Returns the shared plan of a query that has run before with exactly these types of parameters.
    pub(crate) fn find_shared(
        context: &StatementContext,
        select: &GeneratedSelect,
        planning: &PlanContext,
        types: &[PgType],
    ) -> Option<Arc<CachedPlan>> {
        match TreeKey::new(context, select, planning, types)?.find_plan(context, select, planning)? {
            FoundPlan::Shared(plan, _) => Some(plan),
            FoundPlan::Own(_) => None,
        }
    }

    /// Returns a plan that has the columns of the result.
    pub(crate) fn describe(&self) -> &PlannedQuery {
        match &self.plan {
            FoundPlan::Shared(plan, _) => plan.template.planned(),
            FoundPlan::Own(planned) => planned,
        }
    }

    pub(crate) async fn run(self, context: &StatementContext, bound: &BoundParameters<'_>) -> Result<Rows> {
        let values = context.parameter_values(bound)?;
        let planned = match self.plan {
            FoundPlan::Shared(plan, literals) => {
                let values = if values.is_empty() { &literals } else { &values };
                // The planner reports any error.
                if let Ok(Some((schema, stream))) =
                    Box::pin(context.planner.run_template(&plan.template, values, None, &self.planning)).await
                {
                    context.plans.shared.record_hit(self.key.as_ref().map(|key| key.0.as_str()), Duration::ZERO);
                    return Ok(Rows { columns: plan.template.columns(), schema, stream, tag: "SELECT", binary: false });
                }
                Box::new(
                    Box::pin(reuse_or_plan(context, self.cell, &self.select.query, self.planning, bound.types)).await?,
                )
            }
            FoundPlan::Own(planned) => {
                if let Some(key) = self.key {
                    Box::pin(key.store_plan(context, &self.select, &planned, &values)).await;
                }
                planned
            }
        };
        context.run_planned(&planned, values).await
    }
}
