//! Marks the queries that a rewrite copies, such as a CTE with several readers.
//!
//! The passes before the optimizer know only SQL's own operators, so the mark is the name of a derived table. All
//! copies of a query have the same name, which no other query has. [`crate::plan::sharing`] then decides whether they
//! may run separately.

use std::ops::ControlFlow;

use sqlparser::ast::{Expr, Select};
use syntax::build;
use syntax::visit::visit_own_expressions_mut;

const COPY_SUFFIX: &str = "\u{1}copy";
const MATERIALIZED_SUFFIX: &str = "\u{1}materialized";

/// The mark in a derived table's name that decides whether its copies share their rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CopyMark {
    /// All copies must return the same rows.
    SameRows,
    /// The query must also run only once, and apart from the query that reads it.
    Materialized,
}

impl CopyMark {
    /// Returns the name for all copies of one query. `number` is unique in the statement.
    pub(crate) fn build_name(self, stem: &str, number: usize) -> String {
        let suffix = if self == Self::Materialized { MATERIALIZED_SUFFIX } else { COPY_SUFFIX };
        format!("{stem}\u{1}{number}{suffix}")
    }

    /// Returns the mark in the name of a derived table.
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        let marks = [(COPY_SUFFIX, Self::SameRows), (MATERIALIZED_SUFFIX, Self::Materialized)];
        marks.into_iter().find(|(suffix, _)| name.ends_with(suffix)).map(|(_, mark)| mark)
    }
}

/// Marks the scalar subqueries of an operand that is about to be copied. `counter` numbers the names of the statement.
pub(crate) fn mark_subqueries(operand: &mut Expr, counter: &mut usize) {
    let _: ControlFlow<()> = visit_own_expressions_mut(operand, |part| {
        if let Expr::Subquery(query) = part {
            *counter += 1;
            let name = CopyMark::SameRows.build_name("operand", *counter);
            let rows = build::derived(std::mem::replace(query, build::empty_query()), &name);
            **query = build::query(Select { from: build::from(rows), ..build::select_star(Vec::new()) });
        }
        ControlFlow::Continue(())
    });
}
