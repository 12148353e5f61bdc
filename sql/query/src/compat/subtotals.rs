//! Rewrites the forms of GROUP BY that DataFusion rejects: lists in parentheses, ROLLUP and CUBE inside GROUPING SETS,
//! and a ROLLUP or CUBE that repeats a column.

use model::{Result, fail};
use sqlparser::ast::{Expr, GroupByExpr};
use syntax::build::arguments;

use super::system_name;

/// The maximum number of elements in a CUBE, as in PostgreSQL. Each element doubles the number of grouping sets.
pub(crate) const CUBE_MAX: usize = 12;

/// Rewrites the keys of GROUP BY into expressions and flat grouping sets.
pub(crate) fn flatten_keys(group_by: &mut GroupByExpr) -> Result<()> {
    let GroupByExpr::Expressions(keys, _) = group_by else { return Ok(()) };
    let is_simple = |groups: &[Vec<Expr>]| {
        groups.iter().all(|group| group.len() == 1) && distinct_exprs(groups.iter()).len() == groups.len()
    };
    for key in std::mem::take(keys) {
        match key {
            Expr::Tuple(fields) if !fields.is_empty() => keys.extend(fields.iter().flat_map(list_fields)),
            Expr::Nested(name) if matches!(*name, Expr::Identifier(_)) => keys.push(*name),
            Expr::Rollup(groups) if !is_simple(&groups) => keys.push(Expr::GroupingSets(expand_rollup(&groups))),
            Expr::Cube(groups) if !is_simple(&groups) || groups.len() > CUBE_MAX => {
                keys.push(Expr::GroupingSets(expand_cube(&groups)?))
            }
            Expr::GroupingSets(sets) => {
                let mut flat = Vec::new();
                for set in sets {
                    flat.extend(expand_member(set)?);
                    if flat.len() > 1 << CUBE_MAX {
                        fail!(StatementTooComplex, "too many grouping sets present (maximum {})", 1 << CUBE_MAX);
                    }
                }
                keys.push(Expr::GroupingSets(flat));
            }
            other => keys.push(other),
        }
    }
    Ok(())
}

fn list_fields(key: &Expr) -> Vec<Expr> {
    match key {
        Expr::Tuple(fields) => fields.iter().flat_map(list_fields).collect(),
        other => vec![other.clone()],
    }
}

/// Expands one member of GROUPING SETS, where the parser takes ROLLUP and CUBE for functions.
fn expand_member(set: Vec<Expr>) -> Result<Vec<Vec<Expr>>> {
    let [Expr::Function(call)] = set.as_slice() else { return Ok(vec![set]) };
    let groups: Vec<_> = arguments(call).unwrap_or_default().into_iter().map(list_fields).collect();
    match system_name(&call.name).as_deref() {
        Some("rollup") => Ok(expand_rollup(&groups)),
        Some("cube") => expand_cube(&groups),
        _ => Ok(vec![set]),
    }
}

fn expand_rollup(groups: &[Vec<Expr>]) -> Vec<Vec<Expr>> {
    (0..=groups.len()).rev().map(|count| distinct_exprs(groups[..count].iter())).collect()
}

fn expand_cube(groups: &[Vec<Expr>]) -> Result<Vec<Vec<Expr>>> {
    if groups.len() > CUBE_MAX {
        fail!(TooManyColumns, "CUBE is limited to {CUBE_MAX} elements");
    }
    let chosen =
        |set: usize| groups.iter().enumerate().filter(move |(at, _)| set >> at & 1 == 1).map(|(_, group)| group);
    Ok((0..1_usize << groups.len()).rev().map(|set| distinct_exprs(chosen(set))).collect())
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
