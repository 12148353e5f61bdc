//! Makes optimizer rules of functions. A function can also wrap one of DataFusion's rules, to prepare a plan node for
//! it or to keep it away.

use std::sync::{Arc, LazyLock};

use datafusion::common::Result;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::LogicalPlan;
use datafusion::optimizer::{ApplyOrder, Optimizer, OptimizerConfig, OptimizerRule};
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_optimizer::optimizer::PhysicalOptimizer;
use datafusion::physical_plan::ExecutionPlan;

use crate::tree::Tree;

type Plan = Arc<dyn ExecutionPlan>;
pub(super) type Rule = Arc<dyn OptimizerRule + Send + Sync>;

type Apply = fn(&Rule, LogicalPlan, &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>>;

/// Returns whether DataFusion has a logical or physical rule of this name. A new version may rename its rules.
pub(super) fn is_datafusion_rule(name: &str) -> bool {
    static RULES: LazyLock<(Optimizer, PhysicalOptimizer)> = LazyLock::new(Default::default);
    let (logical, physical) = &*RULES;
    logical.rules.iter().any(|rule| rule.name() == name) || physical.rules.iter().any(|rule| rule.name() == name)
}

/// Wraps `rule` so that `apply` runs in its place, if the rule is called `name`. Returns other rules unchanged.
pub(super) fn wrap_rule(rule: Rule, name: &str, apply: Apply) -> Rule {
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

pub(super) type PhysicalRule = Arc<dyn PhysicalOptimizerRule + Send + Sync>;

type ApplyPhysical = fn(&PhysicalRule, Plan, &ConfigOptions) -> Result<Plan>;

/// Like [`wrap_rule`], but for a physical rule, which receives the whole plan.
pub(super) fn wrap_physical_rule(rule: PhysicalRule, name: &'static str, apply: ApplyPhysical) -> PhysicalRule {
    debug_assert!(is_datafusion_rule(name), "DataFusion has no rule named {name}");
    if rule.name() != name {
        return rule;
    }
    let checks_schema = rule.schema_check();
    Arc::new(FunctionRule { name, checks_schema, apply: Box::new(move |plan, config| apply(&rule, plan, config)) })
}

/// Makes a rule of a function that rewrites a whole plan.
pub(super) fn plan_rule(
    name: &'static str,
    apply: impl Fn(Plan, &ConfigOptions) -> Result<Plan> + Send + Sync + 'static,
) -> PhysicalRule {
    Arc::new(FunctionRule { name, checks_schema: true, apply: Box::new(apply) })
}

/// Makes a rule that rewrites each operator, from the leaves up.
pub(super) fn node_rule(
    name: &'static str,
    rewrite: impl Fn(Plan) -> Result<Transformed<Plan>> + Send + Sync + 'static,
) -> PhysicalRule {
    plan_rule(name, move |plan, _| Ok(plan.transform_up(&rewrite)?.data))
}

type PlanRewrite = dyn Fn(Plan, &ConfigOptions) -> Result<Plan> + Send + Sync;

struct FunctionRule {
    name: &'static str,
    checks_schema: bool,
    apply: Box<PlanRewrite>,
}

impl std::fmt::Debug for FunctionRule {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name)
    }
}

impl PhysicalOptimizerRule for FunctionRule {
    fn optimize(&self, plan: Plan, config: &ConfigOptions) -> Result<Plan> {
        (self.apply)(plan, config)
    }

    fn name(&self) -> &str {
        self.name
    }

    fn schema_check(&self) -> bool {
        self.checks_schema
    }
}
