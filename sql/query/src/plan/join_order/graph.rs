//! Reorders a tree of inner joins greedily: the two inputs whose join is smallest are joined first.

use std::collections::HashMap;
use std::sync::Arc;

use datafusion::common::{JoinConstraint, JoinType, NullEquality, Result};
use datafusion::logical_expr::utils::{conjunction, split_conjunction};
use datafusion::logical_expr::{Expr, Join, LogicalPlan};

use super::estimate::{Estimate, selectivity};

/// A set of the inputs of a [`JoinGraph`], with one bit for each.
type InputSet = u32;

/// One side of an equality between inputs.
struct JoinKey {
    expr: Expr,
    inputs: InputSet,
    domain: f64,
}

/// Some inputs that have been joined.
struct Component {
    plan: Arc<LogicalPlan>,
    inputs: InputSet,
    rows: f64,
}

/// The inputs and conditions of adjacent inner joins.
#[derive(Default)]
pub(super) struct JoinGraph {
    pub(super) inputs: Vec<LogicalPlan>,
    equalities: Vec<(Expr, Expr)>,
    filters: Vec<Expr>,
}

impl JoinGraph {
    /// Collects the inner joins at the top of `plan`. Returns `None` unless their order can be chosen.
    pub(super) fn collect(plan: &LogicalPlan) -> Option<Self> {
        let mut graph = Self::default();
        graph.add(plan);
        // A projection between the joins may have hidden that two inputs use the same name.
        let mut schemas = graph.inputs.iter().map(LogicalPlan::schema);
        let has_unique_names =
            schemas.try_fold(datafusion::common::DFSchema::empty(), |joined, next| joined.join(next)).is_ok();
        (has_unique_names && (3..=InputSet::BITS as usize).contains(&graph.inputs.len())).then_some(graph)
    }

    fn add(&mut self, plan: &LogicalPlan) {
        let Some(join) = as_inner_join(plan) else { return self.inputs.push(plan.clone()) };
        self.add(&join.left);
        self.add(&join.right);
        self.equalities.extend_from_slice(&join.on);
        self.filters.extend(join.filter.iter().flat_map(split_conjunction).cloned());
    }

    fn find_inputs(&self, expr: &Expr) -> InputSet {
        let columns = expr.column_refs();
        let reads = |input: &LogicalPlan| columns.iter().any(|column| input.schema().has_column(column));
        self.inputs.iter().enumerate().map(|(index, input)| InputSet::from(reads(input)) << index).sum()
    }

    /// Joins all inputs, each time with the smaller side on the left.
    pub(super) fn build(self, tables: &[f64]) -> Result<LogicalPlan> {
        let estimates: Vec<_> = self.inputs.iter().map(|input| Estimate::of_plan(input, tables)).collect();
        let to_key = |expr: &Expr| {
            let domains =
                self.inputs.iter().zip(&estimates).map(|(input, estimate)| estimate.domain(expr, input.schema()));
            JoinKey { expr: expr.clone(), inputs: self.find_inputs(expr), domain: domains.fold(1.0, f64::max) }
        };
        let mut conditions = Conditions::new(
            self.equalities.iter().map(|(left, right)| [left, right].map(to_key)).collect(),
            self.filters.iter().map(|filter| (filter.clone(), self.find_inputs(filter))).collect(),
        );
        let to_component = |(index, plan): (usize, _)| Component {
            plan: Arc::new(plan),
            inputs: 1 << index,
            rows: estimates[index].rows,
        };
        let mut components: Vec<_> = self.inputs.into_iter().enumerate().map(to_component).collect();
        loop {
            let pairs = (0..components.len()).flat_map(|second| (0..second).map(move |first| (first, second)));
            let costs = pairs.map(|(first, second)| {
                (conditions.estimate_join(&components[first], &components[second]), first, second)
            });
            let best = costs.min_by_key(|((connection, rows), ..)| (*connection, *rows as u128));
            let Some(((_, rows), first, second)) = best else {
                return Ok(Arc::unwrap_or_clone(components.remove(0).plan));
            };
            let mut sides = [components.remove(second), components.remove(first)];
            sides.sort_by(|side, other| side.rows.total_cmp(&other.rows));
            components.push(conditions.join(sides, rows)?);
        }
    }
}

/// Returns the inner join that `plan` is, or selects columns from.
fn as_inner_join(plan: &LogicalPlan) -> Option<&Join> {
    match plan {
        LogicalPlan::Projection(list) if list.expr.iter().all(|expr| matches!(expr, Expr::Column(_))) => {
            as_inner_join(&list.input)
        }
        LogicalPlan::Join(
            join @ Join { join_type: JoinType::Inner, null_equality: NullEquality::NullEqualsNothing, .. },
        ) => (!plan.expressions().iter().any(Expr::is_volatile)).then_some(join),
        _ => None,
    }
}

/// The kind of condition between two components, from the cheapest join to the most expensive.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Connection {
    Equality,
    Filter,
    None,
}

/// The conditions that no join has applied yet.
struct Conditions {
    equalities: Vec<[JoinKey; 2]>,
    filters: Vec<(Expr, InputSet)>,
    /// For each key, the smallest domain among the keys that equal it directly or indirectly.
    distinct_values: HashMap<Expr, f64>,
    /// The sets of keys that the joins so far have made equal.
    applied: EqualKeys,
}

impl Conditions {
    fn new(equalities: Vec<[JoinKey; 2]>, filters: Vec<(Expr, InputSet)>) -> Self {
        let mut classes = EqualKeys::default();
        equalities.iter().for_each(|[left, right]| _ = classes.merge(&left.expr, &right.expr));
        let keys = || equalities.iter().flatten();
        let count_distinct = |key: &JoinKey| {
            keys()
                .filter(|other| classes.find(&other.expr) == classes.find(&key.expr))
                .map(|other| other.domain)
                .fold(key.domain, f64::min)
        };
        let distinct_values = keys().map(|key| (key.expr.clone(), count_distinct(key))).collect();
        Self { equalities, filters, distinct_values, applied: EqualKeys::default() }
    }

    fn estimate_join(&self, left: &Component, right: &Component) -> (Connection, f64) {
        let mut connection = Connection::None;
        let mut rows = left.rows * right.rows;
        for (filter, _) in self.filters.iter().filter(|(_, inputs)| is_subset(*inputs, left.inputs | right.inputs)) {
            (connection, rows) = (Connection::Filter, rows * selectivity(filter));
        }
        // A key of several columns has no more distinct values than its table has rows.
        let mut combinations = 1.0;
        let mut table_rows = 1.0_f64;
        for (left_key, right_key) in self.equalities.iter().filter_map(|keys| orient(keys, left, right)) {
            connection = Connection::Equality;
            combinations *= self.distinct_values[&left_key.expr];
            table_rows = table_rows.max(left_key.domain.min(right_key.domain));
        }
        (connection, (rows / table_rows.min(combinations)).max(1.0))
    }

    /// Joins two components on all the conditions that need no other input.
    fn join(&mut self, [left, right]: [Component; 2], rows: f64) -> Result<Component> {
        let inputs = left.inputs | right.inputs;
        let mut on = Vec::new();
        let mut filters: Vec<_> = self
            .filters
            .extract_if(.., |(_, filter_inputs)| is_subset(*filter_inputs, inputs))
            .map(|(filter, _)| filter)
            .collect();
        for keys in self.equalities.extract_if(.., |[first, second]| is_subset(first.inputs | second.inputs, inputs)) {
            let is_new = self.applied.merge(&keys[0].expr, &keys[1].expr);
            match orient(&keys, &left, &right) {
                Some((left_key, right_key)) => {
                    on.extend((is_new || on.is_empty()).then(|| (left_key.expr.clone(), right_key.expr.clone())))
                }
                None => filters.push(keys[0].expr.clone().eq(keys[1].expr.clone())),
            }
        }
        let filter = conjunction(filters);
        let nulls = NullEquality::NullEqualsNothing;
        let join = Join::try_new(left.plan, right.plan, on, filter, JoinType::Inner, JoinConstraint::On, nulls, false)?;
        Ok(Component { plan: Arc::new(LogicalPlan::Join(join)), inputs, rows })
    }
}

const fn is_subset(some: InputSet, superset: InputSet) -> bool {
    some & !superset == 0
}

/// Returns the keys of an equality in the order of the two components, if it compares one with the other.
fn orient<'a>(
    [first, second]: &'a [JoinKey; 2],
    left: &Component,
    right: &Component,
) -> Option<(&'a JoinKey, &'a JoinKey)> {
    [(first, second), (second, first)].into_iter().find(|(left_key, right_key)| {
        is_subset(left_key.inputs, left.inputs) && is_subset(right_key.inputs, right.inputs)
    })
}

/// A union-find structure of join keys.
#[derive(Default)]
struct EqualKeys(HashMap<Expr, Expr>);

impl EqualKeys {
    fn find<'a>(&'a self, key: &'a Expr) -> &'a Expr {
        std::iter::successors(Some(key), |key| self.0.get(key)).last().unwrap_or(key)
    }

    /// Records an equality, and returns whether the earlier ones did not imply it.
    fn merge(&mut self, left: &Expr, right: &Expr) -> bool {
        let left = self.find(left).clone();
        let right = self.find(right).clone();
        left != right && self.0.insert(left, right).is_none()
    }
}
