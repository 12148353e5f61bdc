//! Turns the calls that have one value throughout a statement, such as `now()` and `current_user`, into parameters.
//! Statements of any session and time can then share a plan.

use std::sync::Arc;

use arrow::datatypes::FieldRef;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{DFSchema, ScalarValue};
use datafusion::config::ConfigOptions;
use datafusion::logical_expr::expr::{Placeholder, ScalarFunction};
use datafusion::logical_expr::type_coercion::functions::fields_with_udf;
use datafusion::logical_expr::{ColumnarValue, Expr, ExprSchemable, LogicalPlan, ScalarFunctionArgs};
use sql_context::catalogs::CatalogContext;
use sql_functions::pg::is_session_value;
use syntax::pgvalue::TimeZone;

use crate::tables::PlanContext;
use crate::tree::{PlanTree, Tree, rewrite_expressions};

/// The calls whose results are parameters of a plan.
pub struct SessionValues {
    calls: Vec<SessionCall>,
    /// The number of parameters that precede them.
    first_index: usize,
    zone: TimeZone,
}

struct SessionCall {
    call: ScalarFunction,
    arguments: Vec<FieldRef>,
    result: FieldRef,
}

/// Returns the call if `expr` is one whose value follows from the session alone.
pub(super) fn as_session_call(expr: &Expr) -> Option<&ScalarFunction> {
    let Expr::ScalarFunction(call) = expr else { return None };
    (is_session_value(call.name()) && call.args.iter().all(|arg| arg.as_literal().is_some())).then_some(call)
}

impl SessionCall {
    /// Returns `None` for any other expression, and for a call whose arguments have yet to be converted.
    fn new(expr: &Expr) -> Option<Self> {
        let call = as_session_call(expr)?;
        let describe = |expr: &Expr| Some(expr.to_field(&DFSchema::empty()).ok()?.1);
        let arguments: Vec<_> = call.args.iter().map(describe).collect::<Option<_>>()?;
        if !arguments.is_empty() {
            let wanted = fields_with_udf(&arguments, &*call.func).ok()?;
            wanted
                .iter()
                .zip(&arguments)
                .all(|(wanted, given)| wanted.data_type() == given.data_type())
                .then_some(())?;
        }
        Some(Self { call: call.clone(), arguments, result: describe(expr)? })
    }

    fn evaluate(&self, options: &Arc<ConfigOptions>) -> Option<ScalarValue> {
        let literals = self.call.args.iter().filter_map(Expr::as_literal);
        let result = self.call.func.invoke_with_args(ScalarFunctionArgs {
            args: literals.cloned().map(ColumnarValue::Scalar).collect(),
            arg_fields: self.arguments.clone(),
            number_rows: 1,
            return_field: Arc::clone(&self.result),
            config_options: Arc::clone(options),
        });
        match result.ok()? {
            ColumnarValue::Scalar(value) => Some(value),
            ColumnarValue::Array(values) => ScalarValue::try_from_array(&values, 0).ok(),
        }
    }
}

impl SessionValues {
    /// Finds the calls in a plan that already has `first_index` parameters.
    pub(super) fn find(plan: &LogicalPlan, first_index: usize, context: &PlanContext) -> Option<Self> {
        let mut calls: Vec<SessionCall> = Vec::new();
        let mut collect = |part: &Expr| {
            calls.extend(SessionCall::new(part).filter(|new| calls.iter().all(|known| known.call != new.call)));
            Ok(TreeNodeRecursion::Continue)
        };
        plan.visit_nodes(|node| node.visit_exprs(|expr| expr.apply(&mut collect))).ok()?;
        Some(Self { calls, first_index, zone: context.timezone })
    }

    /// Returns the plan with parameters instead of the calls. Its columns keep their names.
    pub(super) fn replace_calls(&self, plan: LogicalPlan) -> Option<LogicalPlan> {
        if self.calls.is_empty() {
            return Some(plan);
        }
        let replace = |part: Expr| {
            let found = as_session_call(&part).and_then(|call| self.calls.iter().position(|known| known.call == *call));
            let Some(at) = found else { return Ok(Transformed::no(part)) };
            let name = format!("${}", self.first_index + at + 1);
            let field = Arc::clone(&self.calls[at].result);
            Ok(Transformed::yes(Expr::Placeholder(Placeholder::new_with_field(name, Some(field)))))
        };
        let is_call = |part: &Expr| as_session_call(part).is_some();
        let replaced =
            plan.rewrite_nodes_up(|node| rewrite_expressions(node, is_call, |expr| expr.transform_up(replace)));
        Some(replaced.ok()?.data)
    }

    /// Returns the values for a statement whose `now()` is `now_us`. Returns `None` if a call fails. The statement must
    /// then be planned, which tells whether it makes that call at all.
    pub fn evaluate(&self, now_us: i64, session: impl FnOnce() -> Arc<CatalogContext>) -> Option<Vec<ScalarValue>> {
        let options = std::cell::LazyCell::new(|| {
            let mut options = ConfigOptions::new();
            options.execution.time_zone = Some(self.zone.arrow_name());
            options.extensions.insert(session().extension());
            Arc::new(options)
        });
        // Most statements only want the time, which is not worth building the options for.
        let evaluate = |known: &SessionCall| match known.call.name() {
            "now" => Some(ScalarValue::TimestampMicrosecond(Some(now_us), Some("UTC".into()))),
            _ => known.evaluate(&options),
        };
        self.calls.iter().map(evaluate).collect()
    }
}
