//! Wraps one of DataFusion's optimizer rules in a function of ours, which prepares a plan node for the rule or keeps
//! the rule away from it.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::LogicalPlan;
use datafusion::optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule};
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::ExecutionPlan;

pub(in crate::plan) type Rule = Arc<dyn OptimizerRule + Send + Sync>;

type Apply = fn(&Rule, LogicalPlan, &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>>;

/// Wraps `rule` so that `apply` runs in its place, if the rule is called `name`. Returns other rules unchanged.
pub(in crate::plan) fn wrap_rule(rule: Rule, name: &str, apply: Apply) -> Rule {
    if rule.name() == name { Arc::new(RuleWrapper { rule, apply }) } else { rule }
}

/// A logical optimizer rule that is applied through a wrapper function.
#[derive(Debug)]
struct RuleWrapper {
    rule: Rule,
    apply: Apply,
}

impl OptimizerRule for RuleWrapper {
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

pub(super) type PhysicalRule = Arc<dyn PhysicalOptimizerRule + Send + Sync>;

type ApplyPhysical = fn(&PhysicalRule, Arc<dyn ExecutionPlan>, &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>>;

/// Like [`wrap_rule`], but for a physical rule, which receives the whole plan.
pub(super) fn wrap_physical_rule(rule: PhysicalRule, name: &str, apply: ApplyPhysical) -> PhysicalRule {
    if rule.name() == name { Arc::new(PhysicalRuleWrapper { rule, apply }) } else { rule }
}

/// A physical optimizer rule that is applied through a wrapper function.
#[derive(Debug)]
struct PhysicalRuleWrapper {
    rule: PhysicalRule,
    apply: ApplyPhysical,
}

impl PhysicalOptimizerRule for PhysicalRuleWrapper {
    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, config: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        (self.apply)(&self.rule, plan, config)
    }

    fn name(&self) -> &str {
        self.rule.name()
    }

    fn schema_check(&self) -> bool {
        self.rule.schema_check()
    }
}
