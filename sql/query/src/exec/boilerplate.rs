//! The methods of `ExecutionPlan` that most of our operators implement in the same way.

use std::sync::Arc;

use datafusion::arrow::datatypes::SchemaRef;
use datafusion::physical_expr::EquivalenceProperties;
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType};
use datafusion::physical_plan::{Partitioning, PlanProperties};

/// Returns the properties of an operator with one partition, of whose rows nothing is known.
pub(crate) fn describe_one_partition(schema: SchemaRef) -> Arc<PlanProperties> {
    let partitioning = Partitioning::UnknownPartitioning(1);
    Arc::new(PlanProperties::new(
        EquivalenceProperties::new(schema),
        partitioning,
        EmissionType::Final,
        Boundedness::Bounded,
    ))
}

/// Expands, inside an `impl ExecutionPlan`, to the methods for each listed word:
///
/// - `name = "…"`, which comes first: the name of the operator.
/// - `properties`, `metrics`: they come from the field of that name.
/// - `one_input`: the field `input` is the only child.
/// - `leaf`: the operator has no children.
/// - `no_expressions`: the operator shows no expressions to the optimizer.
macro_rules! plan_methods {
    (name = $name:literal $(, $rest:ident)*) => {
        fn name(&self) -> &'static str {
            $name
        }

        $($crate::exec::boilerplate::plan_methods!($rest);)*
    };
    (properties) => {
        fn properties(&self) -> &Arc<PlanProperties> {
            &self.properties
        }
    };
    (metrics) => {
        fn metrics(&self) -> Option<datafusion::physical_plan::metrics::MetricsSet> {
            Some(self.metrics.clone_inner())
        }
    };
    (one_input) => {
        fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
            vec![&self.input]
        }
    };
    (leaf) => {
        fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
            Vec::new()
        }

        fn with_new_children(self: Arc<Self>, _: Vec<Arc<dyn ExecutionPlan>>) -> Result<Arc<dyn ExecutionPlan>> {
            Ok(self)
        }
    };
    (no_expressions) => {
        fn apply_expressions(
            &self,
            _: &mut dyn FnMut(
                &Arc<dyn datafusion::physical_expr::PhysicalExpr>,
            ) -> Result<datafusion::common::tree_node::TreeNodeRecursion>,
        ) -> Result<datafusion::common::tree_node::TreeNodeRecursion> {
            Ok(datafusion::common::tree_node::TreeNodeRecursion::Continue)
        }
    };
    ($first:ident, $($rest:ident),+) => {
        $crate::exec::boilerplate::plan_methods!($first);
        $crate::exec::boilerplate::plan_methods!($($rest),+);
    };
}

pub(crate) use plan_methods;
