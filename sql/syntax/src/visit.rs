//! Visitor traits for syntax trees, which compile sqlparser's traversal code only once.
//!
//! sqlparser's `visit` is generic over the visitor, and a traversal consists of about a thousand functions. One copy
//! per visitor would make up more than half of the code of `sql`. The traits here have the same names as sqlparser's,
//! but always pass it a single type-erased visitor that forwards to the real one.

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
    ($($hook:ident: $node:ty),+ $(,)?) => {
        // Every hook that sqlparser adds must be listed here, or it would never be forwarded to a visitor.
        #[deny(clippy::missing_trait_methods)]
        impl<V: Visitor + ?Sized> Visitor for Erased<'_, V, V::Break> {
            type Break = ();

            $(fn $hook(&mut self, node: &$node) -> ControlFlow<()> {
                self.visitor.$hook(node).map_break(|with| self.broke = Some(with))
            })+
        }

        impl<V: VisitorMut + ?Sized> VisitorMut for Erased<'_, V, V::Break> {
            type Break = ();

            $(fn $hook(&mut self, node: &mut $node) -> ControlFlow<()> {
                self.visitor.$hook(node).map_break(|with| self.broke = Some(with))
            })+
        }
    };
}

forward! {
    pre_visit_statement: Statement, post_visit_statement: Statement,
    pre_visit_query: Query, post_visit_query: Query,
    pre_visit_select: Select, post_visit_select: Select,
    pre_visit_table_factor: TableFactor, post_visit_table_factor: TableFactor,
    pre_visit_relation: ObjectName, post_visit_relation: ObjectName,
    pre_visit_expr: Expr, post_visit_expr: Expr,
    pre_visit_value: ValueWithSpan, post_visit_value: ValueWithSpan,
}

/// Calls `look` for every expression, outer ones first, until it breaks.
pub fn visit_expressions<B>(tree: &impl Visit, look: impl FnMut(&Expr) -> ControlFlow<B>) -> ControlFlow<B> {
    /// Adapts a closure over expressions to the visitor interface.
    struct Expressions<F>(F);
    impl<B, F: FnMut(&Expr) -> ControlFlow<B>> Visitor for Expressions<F> {
        type Break = B;
        fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<B> {
            self.0(expr)
        }
    }
    tree.visit(&mut Expressions(look))
}

/// Calls `change` for every expression, inner ones first, until it breaks.
pub fn visit_expressions_mut<B>(
    tree: &mut impl VisitMut,
    change: impl FnMut(&mut Expr) -> ControlFlow<B>,
) -> ControlFlow<B> {
    /// Adapts a closure that modifies expressions to the visitor interface.
    struct Expressions<F>(F);
    impl<B, F: FnMut(&mut Expr) -> ControlFlow<B>> VisitorMut for Expressions<F> {
        type Break = B;
        fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<B> {
            self.0(expr)
        }
    }
    tree.visit(&mut Expressions(change))
}

/// Calls `look` for the name of every table, until it breaks.
pub fn visit_relations<B>(tree: &impl Visit, look: impl FnMut(&ObjectName) -> ControlFlow<B>) -> ControlFlow<B> {
    /// Adapts a closure over table names to the visitor interface.
    struct Relations<F>(F);
    impl<B, F: FnMut(&ObjectName) -> ControlFlow<B>> Visitor for Relations<F> {
        type Break = B;
        fn pre_visit_relation(&mut self, name: &ObjectName) -> ControlFlow<B> {
            self.0(name)
        }
    }
    tree.visit(&mut Relations(look))
}
