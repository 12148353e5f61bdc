//! Wraps one of DataFusion's optimizer rules in a function of ours, which prepares a plan node for the rule or keeps
//! the rule away from it.

use std::sync::{Arc, LazyLock};

use datafusion::common::Result;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::LogicalPlan;
use datafusion::optimizer::{ApplyOrder, Optimizer, OptimizerConfig, OptimizerRule};
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_optimizer::optimizer::PhysicalOptimizer;
use datafusion::physical_plan::ExecutionPlan;

pub(in crate::plan) type Rule = Arc<dyn OptimizerRule + Send + Sync>;

type Apply = fn(&Rule, LogicalPlan, &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>>;

/// Returns whether DataFusion has a logical or physical rule of this name. A new version may rename its rules.
pub(super) fn is_datafusion_rule(name: &str) -> bool {
    static RULES: LazyLock<(Optimizer, PhysicalOptimizer)> = LazyLock::new(Default::default);
    let (logical, physical) = &*RULES;
    logical.rules.iter().any(|rule| rule.name() == name) || physical.rules.iter().any(|rule| rule.name() == name)
}

/// Wraps `rule` so that `apply` runs in its place, if the rule is called `name`. Returns other rules unchanged.
pub(in crate::plan) fn wrap_rule(rule: Rule, name: &str, apply: Apply) -> Rule {
    debug_assert!(is_datafusion_rule(name), "DataFusion has no rule named {name}");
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

pub(in crate::plan) type PhysicalRule = Arc<dyn PhysicalOptimizerRule + Send + Sync>;

type ApplyPhysical = fn(&PhysicalRule, Arc<dyn ExecutionPlan>, &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>>;

/// Like [`wrap_rule`], but for a physical rule, which receives the whole plan.
pub(in crate::plan) fn wrap_physical_rule(rule: PhysicalRule, name: &str, apply: ApplyPhysical) -> PhysicalRule {
    debug_assert!(is_datafusion_rule(name), "DataFusion has no rule named {name}");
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
