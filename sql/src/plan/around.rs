//! A logical rule of DataFusion that is applied by a function of ours, which prepares a node for it or keeps it away.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::LogicalPlan;
use datafusion::optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule};

pub(super) type Rule = Arc<dyn OptimizerRule + Send + Sync>;

type Apply = fn(&Rule, LogicalPlan, &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>>;

/// The rule as `apply` applies it if it has this name, else as it is.
pub(super) fn around(rule: Rule, name: &str, apply: Apply) -> Rule {
    if rule.name() == name { Arc::new(Around { rule, apply }) } else { rule }
}

#[derive(Debug)]
struct Around {
    rule: Rule,
    apply: Apply,
}

impl OptimizerRule for Around {
    fn name(&self) -> &str {
        self.rule.name()
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        self.rule.apply_order()
    }

    fn rewrite(&self, plan: LogicalPlan, config: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
        (self.apply)(&self.rule, plan, config)
    }
}
