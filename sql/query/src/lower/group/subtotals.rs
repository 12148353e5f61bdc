//! Expands a ROLLUP or CUBE that repeats a column into the equivalent GROUPING SETS, because DataFusion rejects the
//! repetition.

use sqlparser::ast::Expr;

/// Returns the equivalent GROUPING SETS if `key` is a ROLLUP or CUBE that repeats a column. Returns other keys
/// unchanged.
pub(crate) fn expand_to_grouping_sets(key: &Expr) -> Expr {
    let twice = |groups: &[Vec<Expr>]| {
        let all: Vec<&Expr> = groups.iter().flatten().collect();
        all.iter().enumerate().any(|(at, expr)| all[..at].contains(expr))
    };
    match key {
        Expr::Rollup(groups) if twice(groups) => {
            Expr::GroupingSets((0..=groups.len()).rev().map(|many| distinct_exprs(groups[..many].iter())).collect())
        }
        Expr::Cube(groups) if twice(groups) => {
            let chosen =
                |set: usize| groups.iter().enumerate().filter(move |(at, _)| set >> at & 1 == 1).map(|(_, of)| of);
            Expr::GroupingSets((0..1_usize << groups.len()).rev().map(|set| distinct_exprs(chosen(set))).collect())
        }
        other => other.clone(),
    }
}

/// Returns the expressions of all `groups`, without duplicates.
fn distinct_exprs<'a>(groups: impl Iterator<Item = &'a Vec<Expr>>) -> Vec<Expr> {
    let mut set: Vec<Expr> = Vec::new();
    for expr in groups.flatten() {
        if !set.contains(expr) {
            set.push(expr.clone());
        }
    }
    set
}
