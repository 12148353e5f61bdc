//! INTERP: the rows between one point and the next are a window, of which vgroups give the first and the last sample. So rows
//! from years before RANGE count, and none of them travels. FILL makes points of these windows (`exec::interp`).

use std::cell::RefCell;

use model::{Result, error, fail};
use sqlparser::ast::{BinaryOperator, Expr};

use super::calls::whole;
use super::group::{Aggregation, contains_aggregate};
use super::range::{as_time, bound};
use super::scope::Scope;
use super::select::{Listed, Parts, finish};
use super::walk::{key, name_of, placed, plain_args};
use super::window::{
    START, Slices, columns_in, default_order, fill_values, grouped_select, is_output, partition_columns, replace, slice,
};
use super::{Lowering, Out};
use crate::exec::fill::FillSpec;
use syntax::build;
use syntax::parser::markers::Windowing;

/// The arguments of `expr`, if it is a call of INTERP.
fn interp(expr: &Expr) -> Option<Vec<&Expr>> {
    let Expr::Function(function) = expr else { return None };
    (name_of(function)? == "interp").then(|| plain_args(function))?
}

impl Lowering<'_> {
    /// Lowers a SELECT with RANGE: `parts` becomes the outer SELECT.
    pub(super) fn points(
        &mut self,
        mut list: Vec<Listed>,
        mut parts: Parts<'_>,
        windowing: &Windowing,
        (from, to): &(Expr, Option<Expr>),
        scope: &Scope,
    ) -> Result<Vec<Out>> {
        let key = key(scope, from)?;
        let width = match (windowing.every, to) {
            (Some(every), _) if every.count > 0 => every.to_string(),
            (None, None) => "1".to_owned(),
            _ => fail!(InvalidParameterValue, "RANGE needs an EVERY that is longer than nothing"),
        };
        let mut aggregation = Aggregation::new(scope, windowing.partition.clone(), &[])?;
        let calls = RefCell::new(Vec::new());
        let mut outer = |expr: &mut Expr| {
            if contains_aggregate(expr) {
                return Err(placed(
                    error!(GroupingError, "no aggregate stands beside INTERP").with_hint("take INTERP from a subquery"),
                    expr,
                ));
            }
            replace(expr, &|candidate| of_point(candidate, &mut calls.borrow_mut()));
            aggregation.references(expr, &mut |column| column)
        };
        list.iter_mut().try_for_each(|listed| outer(&mut listed.expr))?;
        let listed = calls.borrow().len();
        let names: Vec<String> = list.iter().map(|listed| listed.name.clone()).collect();
        let mut having = parts.select.having.take();
        parts
            .order_exprs()
            .into_iter()
            .filter(|expr| !is_output(expr, &names))
            .chain(&mut having)
            .try_for_each(outer)?;
        let (calls, groups) = (calls.into_inner(), aggregation.groups.len());
        if calls.is_empty() {
            fail!(SyntaxError, "RANGE needs INTERP in the select list");
        }
        let spec = FillSpec { width, anchored: true, calls: calls.len(), ..self.fill(windowing, groups, listed)? };
        let (first, last) = (end(from, &key)?, end(to.as_ref().unwrap_or(from), &key)?);
        let point = vec![key.clone(), build::text(&spec.width), first, build::text(""), build::text(&spec.zone), last];
        let windows = grouped_select(
            &mut parts,
            build::call("__window_point", point),
            &aggregation.groups,
            samples(&calls, &key)?,
            None,
        );
        parts.select.from = build::from(self.filled(windows, spec, fill_values(windowing)));
        parts.select.selection = having;
        let (partition, order) = (partition_columns(groups), [build::column(START)]);
        default_order(&mut parts, &partition, &order);
        slice(&mut parts, &list, &partition, &Slices::of(windowing), &order);
        Ok(finish(list, parts.select))
    }
}

/// The tick of `key` that an end of RANGE lies in.
fn end(written: &Expr, key: &Expr) -> Result<Expr> {
    if !columns_in(written).is_empty() || matches!(written, Expr::Subquery(_)) {
        return Err(placed(error!(InvalidParameterValue, "RANGE takes constant times"), written));
    }
    Ok(bound(&[(BinaryOperator::Eq, as_time(written))], false, key))
}

/// What the outer SELECT has for a call or a pseudo-column, which is about the first call.
fn of_point(expr: &Expr, calls: &mut Vec<Vec<Expr>>) -> Option<Expr> {
    if let Some(args) = interp(expr) {
        calls.push(args.into_iter().cloned().collect());
        return Some(build::column(&format!("_e{}", 2 * calls.len() - 1)));
    }
    let Expr::Identifier(ident) = expr else { return None };
    let (point, origin) = (build::column(START), build::column("_e0"));
    match build::folded(ident).as_str() {
        "_irowts" => Some(point),
        "_irowts_origin" => Some(origin),
        "_isfilled" => Some(Expr::Nested(Box::new(Expr::IsDistinctFrom(Box::new(origin), Box::new(point))))),
        _ => None,
    }
}

/// Time and value of the first sample of each call, then of the last ones; in aggregates that vgroups know.
fn samples(calls: &[Vec<Expr>], key: &Expr) -> Result<Vec<(Expr, String)>> {
    let (mut firsts, mut lasts) = (Vec::new(), Vec::new());
    for args in calls {
        let value = |name| build::call(name, vec![args[0].clone(), key.clone()]);
        let time = |name, of: &Expr| build::call(name, vec![key.clone(), of.clone(), key.clone()]);
        if args.get(1).map_or(Ok(0), |skips| whole(skips, 0..=1, "the second argument of interp"))? == 1 {
            firsts.extend([time("__at_first", &args[0]), value("first")]);
            lasts.extend([time("__at_last", &args[0]), value("last")]);
        } else {
            let has_value = build::binary(time("__at_first", &args[0]), BinaryOperator::Eq, time("__at_first", key));
            firsts.extend([time("__at_first", key), build::case(has_value, value("first"), build::null())]);
            lasts.extend([time("__at_last", key), value("last_row")]);
        }
    }
    Ok(firsts.into_iter().chain(lasts).enumerate().map(|(n, column)| (column, format!("_e{n}"))).collect())
}
