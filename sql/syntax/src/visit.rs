//! Visitor traits for syntax trees, which compile sqlparser's traversal code only once.
//!
//! sqlparser's `visit` is generic over the visitor, and a traversal consists of about a thousand functions. One copy
//! per visitor would make up more than half of the code of `sql`. The traits here have the same names as sqlparser's,
//! but always pass it a single type-erased visitor that forwards to the real one. That visitor also charges each node
//! to the statement's [`crate::budget`].

#![expect(clippy::disallowed_methods, reason = "this is the only module that may call sqlparser's visitors")]

use std::ops::ControlFlow;

use sqlparser::ast::{
    self, Expr, ObjectName, OrderByExpr, Query, Select, SelectItem, Statement, TableFactor, TableWithJoins,
    ValueWithSpan,
};
pub use sqlparser::ast::{Visitor, VisitorMut};

/// A syntax tree that can be traversed by a visitor.
pub trait Visit {
    /// Performs the traversal. This method is not generic, so it is compiled here and not in each caller.
    fn visit_dyn(&self, visitor: &mut dyn Visitor<Break = ()>) -> ControlFlow<()>;

    /// Passes every node to `visitor`, until the visitor breaks.
    fn visit<V: Visitor>(&self, visitor: &mut V) -> ControlFlow<V::Break> {
        let mut erased = Erased::new(visitor);
        let _ = self.visit_dyn(&mut erased);
        erased.outcome()
    }
}

/// A syntax tree that can be modified in place by a visitor.
pub trait VisitMut {
    /// Performs the traversal, like [`Visit::visit_dyn`].
    fn visit_dyn(&mut self, visitor: &mut dyn VisitorMut<Break = ()>) -> ControlFlow<()>;

    /// Passes every node to `visitor` for modification, until the visitor breaks.
    fn visit<V: VisitorMut>(&mut self, visitor: &mut V) -> ControlFlow<V::Break> {
        let mut erased = Erased::new(visitor);
        let _ = self.visit_dyn(&mut erased);
        erased.outcome()
    }
}

macro_rules! trees {
    ($($tree:ty),+) => {$(
        impl Visit for $tree {
            fn visit_dyn(&self, visitor: &mut dyn Visitor<Break = ()>) -> ControlFlow<()> {
                ast::Visit::visit(self, &mut Erased::new(visitor))
            }
        }

        impl VisitMut for $tree {
            fn visit_dyn(&mut self, visitor: &mut dyn VisitorMut<Break = ()>) -> ControlFlow<()> {
                ast::VisitMut::visit(self, &mut Erased::new(visitor))
            }
        }
    )+};
}

trees!(Select, Query, Box<Query>, Expr, Option<Expr>, Vec<SelectItem>, Vec<OrderByExpr>, SelectItem, TableWithJoins);

/// Adapts any visitor to the type `Break = ()`, so that all visitors can share one compiled traversal. If the inner
/// visitor stops early, its `ControlFlow::Break` value is saved here for the caller.
struct Erased<'a, V: ?Sized, B> {
    visitor: &'a mut V,
    broke: Option<B>,
}

impl<'a, V: ?Sized, B> Erased<'a, V, B> {
    fn new(visitor: &'a mut V) -> Self {
        Self { visitor, broke: None }
    }

    fn outcome(self) -> ControlFlow<B> {
        self.broke.map_or(ControlFlow::Continue(()), ControlFlow::Break)
    }
}

macro_rules! forward {
    ($($hook:ident: $node:ty $(=> $nodes:literal)?),+ $(,)?) => {
        // Every hook that sqlparser adds must be listed here, or it would never be forwarded to a visitor.
        #[deny(clippy::missing_trait_methods)]
        impl<V: Visitor + ?Sized> Visitor for Erased<'_, V, V::Break> {
            type Break = ();

            $(fn $hook(&mut self, node: &$node) -> ControlFlow<()> {
                $(crate::budget::spend($nodes);)?
                self.visitor.$hook(node).map_break(|with| self.broke = Some(with))
            })+
        }

        impl<V: VisitorMut + ?Sized> VisitorMut for Erased<'_, V, V::Break> {
            type Break = ();

            $(fn $hook(&mut self, node: &mut $node) -> ControlFlow<()> {
                $(crate::budget::spend($nodes);)?
                self.visitor.$hook(node).map_break(|with| self.broke = Some(with))
            })+
        }
    };
}

forward! {
    pre_visit_statement: Statement, post_visit_statement: Statement,
    pre_visit_query: Query, post_visit_query: Query,
    pre_visit_select: Select, post_visit_select: Select,
    pre_visit_table_factor: TableFactor, post_visit_table_factor: TableFactor => 1,
    pre_visit_relation: ObjectName, post_visit_relation: ObjectName,
    pre_visit_expr: Expr, post_visit_expr: Expr => 1,
    pre_visit_value: ValueWithSpan, post_visit_value: ValueWithSpan,
}

/// Defines functions that call a closure from one hook of a visitor, until it breaks.
macro_rules! closure_visitors {
    ($($(#[$doc:meta])* $name:ident($tree:ty, $visitor:ident::$hook:ident, $node:ty, $subqueries:literal);)+) => {$(
        $(#[$doc])*
        pub fn $name<B>(tree: $tree, mut visit: impl FnMut($node) -> ControlFlow<B>) -> ControlFlow<B> {
            struct Adapter<'a, B>(&'a mut dyn FnMut($node) -> ControlFlow<B>, usize);
            impl<B> $visitor for Adapter<'_, B> {
                type Break = B;
                count_queries!($visitor);
                fn $hook(&mut self, node: $node) -> ControlFlow<B> {
                    if self.1 == 0 || $subqueries { self.0(node) } else { ControlFlow::Continue(()) }
                }
            }
            tree.visit(&mut Adapter(&mut visit, 0))
        }
    )+};
}

macro_rules! count_queries {
    (Visitor) => { count_queries!(@ &Query); };
    (VisitorMut) => { count_queries!(@ &mut Query); };
    (@ $query:ty) => {
        fn pre_visit_query(&mut self, _: $query) -> ControlFlow<B> {
            self.1 += 1;
            ControlFlow::Continue(())
        }
        fn post_visit_query(&mut self, _: $query) -> ControlFlow<B> {
            self.1 -= 1;
            ControlFlow::Continue(())
        }
    };
}

closure_visitors! {
    /// Visits every expression, outer ones first.
    visit_expressions(&impl Visit, Visitor::pre_visit_expr, &Expr, true);
    /// Visits every expression, inner ones first.
    visit_expressions_mut(&mut impl VisitMut, VisitorMut::post_visit_expr, &mut Expr, true);
    /// Visits the expressions outside of subqueries, outer ones first.
    visit_own_expressions(&impl Visit, Visitor::pre_visit_expr, &Expr, false);
    /// Visits the expressions outside of subqueries, outer ones first.
    visit_own_expressions_mut(&mut impl VisitMut, VisitorMut::pre_visit_expr, &mut Expr, false);
    /// Visits the name of every table.
    visit_relations(&impl Visit, Visitor::pre_visit_relation, &ObjectName, true);
    /// Visits every item of FROM.
    visit_tables(&impl Visit, Visitor::pre_visit_table_factor, &TableFactor, true);
    /// Visits every SELECT, outer ones first.
    visit_selects_mut(&mut impl VisitMut, VisitorMut::pre_visit_select, &mut Select, true);
}

/// Breaks with a value if there is one.
pub fn break_on<B>(found: Option<B>) -> ControlFlow<B> {
    found.map_or(ControlFlow::Continue(()), ControlFlow::Break)
}

/// Returns the first result of `find`, from the outermost expression inwards.
pub fn find_expr<T>(tree: &impl Visit, mut find: impl FnMut(&Expr) -> Option<T>) -> Option<T> {
    visit_expressions(tree, |expr| break_on(find(expr))).break_value()
}

/// Returns whether any expression matches.
pub fn any_expr(tree: &impl Visit, mut matches: impl FnMut(&Expr) -> bool) -> bool {
    find_expr(tree, |expr| matches(expr).then_some(())).is_some()
}

/// Returns whether any item of FROM matches.
pub fn any_table(tree: &impl Visit, matches: impl Fn(&TableFactor) -> bool) -> bool {
    visit_tables(tree, |table| break_on(matches(table).then_some(()))).is_break()
}

/// Returns all results of `find` for the expressions outside of subqueries.
pub fn collect_own<T>(tree: &impl Visit, mut find: impl FnMut(&Expr) -> Option<T>) -> Vec<T> {
    let mut found = Vec::new();
    let _ = visit_own_expressions(tree, |expr| {
        found.extend(find(expr));
        ControlFlow::<()>::Continue(())
    });
    found
}

/// Returns whether any expression outside of subqueries matches.
pub fn any_own_expr(tree: &impl Visit, matches: impl Fn(&Expr) -> bool) -> bool {
    visit_own_expressions(tree, |expr| break_on(matches(expr).then_some(()))).is_break()
}

/// Calls `visit` for every expression, outer ones first.
pub fn for_each_expr(tree: &impl Visit, mut visit: impl FnMut(&Expr)) {
    let _ = visit_expressions(tree, |expr| {
        visit(expr);
        ControlFlow::<()>::Continue(())
    });
}

/// Calls `change` for every expression, inner ones first.
pub fn for_each_expr_mut(tree: &mut impl VisitMut, mut change: impl FnMut(&mut Expr)) {
    let _ = visit_expressions_mut(tree, |expr| {
        change(expr);
        ControlFlow::<()>::Continue(())
    });
}

/// Returns whether an expression has a subquery.
pub fn has_subquery(expr: &Expr) -> bool {
    any_expr(expr, |part| match part {
        Expr::Function(call) => matches!(call.args, ast::FunctionArguments::Subquery(_)),
        other => matches!(other, Expr::Subquery(_) | Expr::Exists { .. } | Expr::InSubquery { .. }),
    })
}
