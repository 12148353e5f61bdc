//! Keeps the optimizer from merging two IN lists where that would change the result.
//!
//! The optimizer merges lists with the same operand that meet in an AND or an OR. If the lists have no common member,
//! it folds the result to TRUE or FALSE, which is wrong when the operand is NULL.
//!
//! Which lists meet is not known in advance, because the optimizer also drops `1 = 1`, turns `x = 1 OR x = 2` into a
//! list, and substitutes expressions for a subquery's columns. So before each of its passes, wherever both sides might
//! become lists, the lists on one side are wrapped in [`as_nullable`].
//!
//! Start reading at [`prevent_unsafe_merges`].
//!
//! Without this module, the SQL case `query/two_lists` fails at:
//!
//! ```sql
//! SELECT count(*) FROM t WHERE x IN (1, 2) AND x NOT IN (2, nullif(1, 1))
//! ```

use std::collections::HashMap;

use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion, TreeNodeRewriter};
use datafusion::common::{Column, Result, internal_err};
use datafusion::logical_expr::{BinaryExpr, Expr, LogicalPlan, Operator};

use crate::plan::rule_wrapper::{Rule, wrap_rule};
use crate::tree::Tree;
use crate::tree::rewrite_expressions;
use sql_functions::pg::{AS_NULLABLE, as_nullable};

/// Wraps DataFusion's expression simplifier so that it merges IN lists only where that is safe. Returns other rules
/// unchanged.
pub(crate) fn prevent_unsafe_merges(rule: Rule) -> Rule {
    wrap_rule(rule, "simplify_expressions", |rule, plan, config| {
        hide_unsafe_lists(plan)?.transform_data(|plan| rule.rewrite(plan, config))
    })
}

fn hide_unsafe_lists(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let filters = matches!(plan, LogicalPlan::Filter(_) | LogicalPlan::TableScan(_));
    rewrite_expressions(plan, is_connective, |expr| {
        datafusion::common::tree_node::TreeNode::rewrite(
            expr,
            &mut InListHider { path: vec![VisitFrame { null_is_false: filters, children: Vec::new() }] },
        )
    })
}

/// Summarizes the `=`, `<>` and IN tests that a predicate applies to one expression, to decide whether the optimizer
/// could merge them incorrectly.
#[derive(Clone, Copy)]
struct EqualityTest {
    /// Whether the predicate has an IN list, or enough comparisons to form one.
    has_list: bool,
    /// Whether all the tests are `=` or IN with constants, combined only by AND and OR. Such tests are safe to merge in
    /// an OR or in a filter.
    plain: bool,
}

/// The key under which tests such as `x IN (…)` and `x = 1` are grouped. It is the alphabetically first column in `x`,
/// or `None` if `x` reads no column. `x` itself would be an unstable key, because the optimizer may remove its casts or
/// swap its terms.
type Operand = Option<Column>;

type EqualityTests = HashMap<Operand, EqualityTest>;

/// The traversal state of an expression whose children are being visited.
struct VisitFrame {
    /// Whether the children of this expression are used only as filter conditions, where NULL and FALSE both reject the
    /// row.
    null_is_false: bool,
    /// For each child expression visited so far, a summary of the `=`, `<>` and IN tests that it contains.
    children: Vec<EqualityTests>,
}

/// Wraps IN lists in an identity function wherever the optimizer might otherwise merge two of them and get the wrong
/// result for NULL.
struct InListHider {
    /// The ancestors of the current expression, starting with the plan node that holds it.
    path: Vec<VisitFrame>,
}

impl TreeNodeRewriter for InListHider {
    type Node = Expr;

    fn f_down(&mut self, expr: Expr) -> Result<Transformed<Expr>> {
        let filters = is_connective(&expr) && self.path.last().is_some_and(|above| above.null_is_false);
        self.path.push(VisitFrame { null_is_false: filters, children: Vec::new() });
        Ok(Transformed::no(expr))
    }

    fn f_up(&mut self, mut expr: Expr) -> Result<Transformed<Expr>> {
        let (Some(VisitFrame { null_is_false: filters, mut children }), Some(above)) =
            (self.path.pop(), self.path.last_mut())
        else {
            return internal_err!("cannot rewrite IN lists: the stack of parent expressions is empty");
        };
        let mut hidden = EqualityTests::new();
        if let Expr::BinaryExpr(BinaryExpr { op: op @ (Operator::And | Operator::Or), right, .. }) = &mut expr
            && let [of_left, of_right] = children.as_mut_slice()
        {
            // For plain lists, the union is correct, and the intersection at worst yields FALSE instead of NULL.
            let harmless = |test: &EqualityTest, other: &EqualityTest| {
                test.plain && other.plain && (filters || *op == Operator::Or)
            };
            hidden.extend(of_right.extract_if(|operand, test| {
                of_left.get(operand).is_some_and(|other| test.has_list && other.has_list && !harmless(test, other))
            }));
            if !hidden.is_empty() {
                **right = hide_tests(std::mem::take(right), &hidden)?;
            }
        }
        above.children.push(collect_tests(&expr, children, above.null_is_false));
        Ok(Transformed::new_transformed(expr, !hidden.is_empty()))
    }
}

/// Wraps each test such as `x IN (…)` or `x = 1` in an identity function, if `lookups` has an entry for `x`. The
/// optimizer cannot merge wrapped tests. Other parts of `condition` stay unchanged, so that joins and scans can use
/// them.
fn hide_tests(condition: Expr, lookups: &EqualityTests) -> Result<Expr> {
    let each = |expr: Expr| {
        Ok(match as_equality_test(&expr) {
            Some((operand, _)) if lookups.contains_key(&operand) => {
                Transformed::new(as_nullable().call(vec![expr]), true, TreeNodeRecursion::Jump)
            }
            _ if is_hidden(&expr) => Transformed::new(expr, false, TreeNodeRecursion::Jump),
            _ => Transformed::no(expr),
        })
    };
    condition.transform_down(each).data()
}

/// Summarizes the `=`, `<>` and IN tests in `expr` per tested operand, given the summaries of its `children`. `filters`
/// is true if `expr` is a filter condition, where NULL acts as FALSE.
fn collect_tests(expr: &Expr, mut children: Vec<EqualityTests>, filters: bool) -> EqualityTests {
    // `<>` joins a list only through a negation, and there is none above a filtering position.
    if is_hidden(expr) || filters && children.iter().all(EqualityTests::is_empty) && is_inequality(expr) {
        return EqualityTests::new();
    }
    if !is_connective(expr) {
        children.iter_mut().flat_map(EqualityTests::values_mut).for_each(|lookup| lookup.plain = false);
    }
    let mut children = children.into_iter();
    let mut tests = children.next().unwrap_or_default();
    for (operand, lookup) in children.flatten().chain(as_equality_test(expr)) {
        let both =
            |known: &mut EqualityTest| *known = EqualityTest { has_list: true, plain: known.plain && lookup.plain };
        tests.entry(operand).and_modify(both).or_insert(lookup);
    }
    tests
}

fn as_equality_test(expr: &Expr) -> Option<(Operand, EqualityTest)> {
    let (operand, lookup) = match expr {
        Expr::InList(list) => {
            let plain = !list.negated && !list.expr.is_volatile() && list.list.iter().all(is_constant);
            (&list.expr, EqualityTest { has_list: true, plain })
        }
        Expr::BinaryExpr(BinaryExpr { left, op: op @ (Operator::Eq | Operator::NotEq), right }) => {
            let (operand, value) = if left.any_column_refs() { (left, right) } else { (right, left) };
            if value.any_column_refs() {
                return None;
            }
            (operand, EqualityTest { has_list: false, plain: *op == Operator::Eq })
        }
        _ => return None,
    };
    Some((operand.column_refs().into_iter().min().cloned(), lookup))
}

fn is_connective(expr: &Expr) -> bool {
    matches!(expr, Expr::BinaryExpr(BinaryExpr { op: Operator::And | Operator::Or, .. }))
}

fn is_inequality(expr: &Expr) -> bool {
    matches!(expr, Expr::BinaryExpr(BinaryExpr { op: Operator::NotEq, .. }))
}

fn is_hidden(expr: &Expr) -> bool {
    matches!(expr, Expr::ScalarFunction(call) if call.name() == AS_NULLABLE)
}

fn is_constant(expr: &Expr) -> bool {
    match expr {
        Expr::Cast(cast) => is_constant(&cast.expr),
        _ => matches!(expr, Expr::Literal(..)),
    }
}
