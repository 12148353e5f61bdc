//! Keeps the error of a subquery until its value is used, as in `CASE WHEN n > 0 THEN (SELECT 1 / count(*) …) END`.
//!
//! DataFusion runs every uncorrelated subquery before the query. One that a condition guards therefore becomes a scan
//! that stores its error and returns no row, and a function that raises that error for the rows that reach it.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, OnceLock};

use datafusion::arrow::datatypes::{DataType, FieldRef, SchemaRef};
use datafusion::catalog::Session;
use datafusion::common::alias::AliasGenerator;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{DataFusionError, Result};
use datafusion::datasource::{TableProvider, TableType, provider_as_source};
use datafusion::execution::TaskContext;
use datafusion::logical_expr::{
    ColumnarValue, Expr, LogicalPlan, LogicalPlanBuilder, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF,
    ScalarUDFImpl, Signature, Subquery, Volatility,
};
use datafusion::physical_plan::execution_plan::reset_plan_states;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, SendableRecordBatchStream, collect,
};
use futures::TryStreamExt;
use model::{Error, error};
use parking_lot::Mutex;
use sql_context::asynchronous;
use sql_context::error::{from_datafusion, to_datafusion};

use super::boilerplate::{describe_one_partition, plan_methods};
use crate::tree::{PlanTree, Tree, has_subquery, rewrite_expressions};

type StoredError = Arc<OnceLock<Error>>;

/// Defers the errors of the guarded subqueries for which `qualifies` holds.
pub(crate) fn defer_errors(
    plan: LogicalPlan,
    qualifies: fn(&LogicalPlan) -> bool,
    names: &AliasGenerator,
) -> Result<LogicalPlan> {
    let guards_subquery = |expr: &Expr| is_conditional(expr) && has_subquery(expr);
    if !plan.any_node(|node| node.any_expr(guards_subquery)) {
        return Ok(plan);
    }

    // DataFusion runs equal subqueries once, and compares scans by name. So equal ones must get the same scan, and
    // others another name.
    let deferred = Mutex::new(HashMap::new());
    let defer = |branch: Expr| {
        branch.transform_up(|part| match part {
            Expr::ScalarSubquery(query) if qualifies(&query.subquery) => {
                let value = defer_error(query.clone(), names.next("__guarded"))?;
                Ok(Transformed::yes(deferred.lock().entry(query).or_insert(value).clone()))
            }
            other => Ok(Transformed::no(other)),
        })
    };
    let defer_branches = |expr: Expr| {
        if !is_conditional(&expr) {
            return Ok(Transformed::no(expr));
        }
        // The first operand is needed for every row.
        let mut is_first = true;
        expr.map_children(
            |operand| if std::mem::take(&mut is_first) { Ok(Transformed::no(operand)) } else { defer(operand) },
        )
    };
    plan.rewrite_nodes_up(|node| rewrite_expressions(node, is_conditional, |expr| expr.transform_down(defer_branches)))
        .data()
}

fn is_conditional(expr: &Expr) -> bool {
    matches!(expr, Expr::Case(_)) || matches!(expr, Expr::ScalarFunction(call) if call.name() == "coalesce")
}

fn defer_error(query: Subquery, name: String) -> Result<Expr> {
    let error = StoredError::default();
    // A second row is an error.
    let plan = LogicalPlanBuilder::from(query.subquery).limit(0, Some(2))?.build()?;
    let table = provider_as_source(Arc::new(GuardedSubquery { plan, error: Arc::clone(&error) }));
    let scan = LogicalPlanBuilder::scan(name, table, None)?.limit(0, Some(1))?.build()?;
    let value = Expr::ScalarSubquery(Subquery { subquery: Arc::new(scan), ..query });
    Ok(ScalarUDF::from(RaiseStoredError { error, signature: Signature::any(1, Volatility::Stable) }).call(vec![value]))
}

#[derive(Debug)]
struct GuardedSubquery {
    plan: LogicalPlan,
    error: StoredError,
}

impl GuardedSubquery {
    async fn scan(
        &self,
        state: &dyn Session,
        _: Option<&Vec<usize>>,
        _: &[Expr],
        _: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let input = state.create_physical_plan(&self.plan).await?;
        let properties = describe_one_partition(self.schema());
        Ok(Arc::new(GuardedSubqueryExec { input, error: Arc::clone(&self.error), properties }))
    }
}

impl TableProvider for GuardedSubquery {
    fn schema(&self) -> SchemaRef {
        let fields = self.plan.schema().fields().iter().map(|field| field.as_ref().clone().with_nullable(true));
        Arc::new(datafusion::arrow::datatypes::Schema::new(fields.collect::<Vec<_>>()))
    }

    fn table_type(&self) -> TableType {
        TableType::Temporary
    }

    asynchronous!(scan);
}

/// Runs a guarded subquery. It is a leaf, because its input has been optimized on its own.
#[derive(Clone, Debug)]
pub(crate) struct GuardedSubqueryExec {
    input: Arc<dyn ExecutionPlan>,
    error: StoredError,
    properties: Arc<PlanProperties>,
}

impl GuardedSubqueryExec {
    /// Returns a copy whose hidden input has been rewritten.
    pub(crate) fn map_input(
        &self,
        rewrite: impl FnOnce(Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(Arc::new(Self { input: rewrite(Arc::clone(&self.input))?, ..self.clone() }))
    }
}

impl DisplayAs for GuardedSubqueryExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl ExecutionPlan for GuardedSubqueryExec {
    plan_methods!(name = "GuardedSubqueryExec", properties, leaf, no_expressions);

    fn reset_state(self: Arc<Self>) -> Result<Arc<dyn ExecutionPlan>> {
        self.map_input(reset_plan_states)
    }

    fn execute(&self, _: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let input = Arc::clone(&self.input);
        let stored = Arc::clone(&self.error);
        let rows = async move {
            let error = match collect(input, context).await {
                Ok(batches) if batches.iter().map(|batch| batch.num_rows()).sum::<usize>() < 2 => {
                    return Ok(futures::stream::iter(batches.into_iter().map(Ok).collect::<Vec<_>>()));
                }
                Ok(_) => error!(CardinalityViolation, "more than one row returned by a subquery used as an expression"),
                Err(fault) => from_datafusion(fault),
            };
            // Only errors in the data can wait. A cancel or a lost leader concerns the whole statement.
            if !["21", "22"].iter().any(|class| error.state().code().starts_with(class)) {
                return Err(to_datafusion(error));
            }
            stored.get_or_init(|| error);
            Ok::<_, DataFusionError>(futures::stream::iter(Vec::new()))
        };
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), futures::stream::once(rows).try_flatten())))
    }
}

/// Returns its argument, unless the subquery has failed.
#[derive(Debug)]
struct RaiseStoredError {
    error: StoredError,
    signature: Signature,
}

sql_functions::identify_by!(RaiseStoredError, |function| Arc::as_ptr(&function.error));

impl ScalarUDFImpl for RaiseStoredError {
    fn name(&self) -> &'static str {
        "guarded_subquery"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        Ok(types[0].clone())
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        Ok(Arc::clone(&args.arg_fields[0]))
    }

    fn invoke_with_args(&self, mut call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        match self.error.get() {
            Some(error) if call.number_rows > 0 => Err(to_datafusion(error.clone())),
            _ => Ok(call.args.swap_remove(0)),
        }
    }
}
