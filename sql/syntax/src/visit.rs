//! Walks over syntax trees: sqlparser's, compiled once.
//!
//! Its `visit` is generic over the visitor, and a walk is a thousand functions. With a copy for each visitor they were
//! more than half of the code of `sql`. The traits here have the same names and hand it one visitor, which calls the others.

#![expect(clippy::disallowed_methods, reason = "this is the one place")]

use std::ops::ControlFlow;

use sqlparser::ast::{
    self, Expr, ObjectName, OrderByExpr, Query, Select, SelectItem, Statement, TableFactor, ValueWithSpan,
};
pub use sqlparser::ast::{Visitor, VisitorMut};

/// A tree that can be looked through.
pub trait Visit {
    /// The walk itself. Not generic, so it is compiled here and not where it is called.
    fn visit_dyn(&self, visitor: &mut dyn Visitor<Break = ()>) -> ControlFlow<()>;

    /// Shows `visitor` every node, until it breaks.
    fn visit<V: Visitor>(&self, visitor: &mut V) -> ControlFlow<V::Break> {
        let mut erased = Erased::new(visitor);
        let _ = self.visit_dyn(&mut erased);
        erased.outcome()
    }
}

/// A tree that can be changed in place.
pub trait VisitMut {
    /// As [`Visit::visit_dyn`].
    fn visit_dyn(&mut self, visitor: &mut dyn VisitorMut<Break = ()>) -> ControlFlow<()>;

    /// Lends `visitor` every node, until it breaks.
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

trees!(Query, Box<Query>, Expr, Option<Expr>, Vec<SelectItem>, Vec<OrderByExpr>);

/// A visitor that breaks with nothing: what the one inside broke with stays here.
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
        // A hook that sqlparser adds must be added here, or no visitor would see it called.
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

/// Shows `look` every expression, the outer ones first, until it breaks.
pub fn visit_expressions<B>(tree: &impl Visit, look: impl FnMut(&Expr) -> ControlFlow<B>) -> ControlFlow<B> {
    struct Expressions<F>(F);
    impl<B, F: FnMut(&Expr) -> ControlFlow<B>> Visitor for Expressions<F> {
        type Break = B;
        fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<B> {
            self.0(expr)
        }
    }
    tree.visit(&mut Expressions(look))
}

/// Lends `change` every expression, the inner ones first, until it breaks.
pub fn visit_expressions_mut<B>(
    tree: &mut impl VisitMut,
    change: impl FnMut(&mut Expr) -> ControlFlow<B>,
) -> ControlFlow<B> {
    struct Expressions<F>(F);
    impl<B, F: FnMut(&mut Expr) -> ControlFlow<B>> VisitorMut for Expressions<F> {
        type Break = B;
        fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<B> {
            self.0(expr)
        }
    }
    tree.visit(&mut Expressions(change))
}

/// Shows `look` the name of every table, until it breaks.
pub fn visit_relations<B>(tree: &impl Visit, look: impl FnMut(&ObjectName) -> ControlFlow<B>) -> ControlFlow<B> {
    struct Relations<F>(F);
    impl<B, F: FnMut(&ObjectName) -> ControlFlow<B>> Visitor for Relations<F> {
        type Break = B;
        fn pre_visit_relation(&mut self, name: &ObjectName) -> ControlFlow<B> {
            self.0(name)
        }
    }
    tree.visit(&mut Relations(look))
}
