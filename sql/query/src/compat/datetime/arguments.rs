//! Rewrites named arguments of date and time functions, such as `make_interval(days => 3)`, into positional arguments.

use model::{Result, error, fail};
use sqlparser::ast::{Expr, FunctionArg, FunctionArgExpr, FunctionArguments};

use super::INTERVAL_TYPE;
use crate::compat::system_name;
use syntax::build::{as_string_literal, cast, fold_ident, is_placeholder, null, number, text};

fn parameter_names(function: &str) -> Option<&'static [&'static str]> {
    Some(match function {
        "make_interval" => &["years", "months", "weeks", "days", "hours", "mins", "secs"],
        "make_date" => &["year", "month", "day"],
        "make_time" => &["hour", "min", "sec"],
        "make_timestamp" | "make_timestamptz" => &["year", "month", "mday", "hour", "min", "sec", "timezone"],
        "time_bucket" => &["bucket_width", "ts", "timezone", "origin", "offset"],
        _ => return None,
    })
}

/// Moves the named arguments of a call to their positions, and fills the gaps with default values.
///
/// # Errors
///
/// 42883 for an unknown name or a missing argument. 42601 for a repeated argument, or for a positional argument after a
/// named one.
pub(crate) fn order_named_arguments(expr: &mut Expr) -> Result<()> {
    let Expr::Function(function) = expr else { return Ok(()) };
    let FunctionArguments::List(list) = &mut function.args else { return Ok(()) };
    let Some(first_named) = list.args.iter().position(|arg| !matches!(arg, FunctionArg::Unnamed(_))) else {
        return Ok(());
    };
    let function = system_name(&function.name).unwrap_or_default();
    let Some(names) = parameter_names(&function) else { return Ok(()) };
    let undefined = || {
        error!(UndefinedFunction, "function {function} does not take these arguments")
            .with_hint(format!("Its parameters are {}.", names.join(", ")))
    };
    let mut slots = vec![None; names.len()];
    for (at, arg) in std::mem::take(&mut list.args).into_iter().enumerate() {
        let (at, arg) = match arg {
            FunctionArg::Unnamed(_) if at > first_named => {
                fail!(SyntaxError, "positional argument cannot follow named argument")
            }
            FunctionArg::Unnamed(arg) => (at, arg),
            FunctionArg::Named { name, arg, .. } | FunctionArg::ExprNamed { name: Expr::Identifier(name), arg, .. } => {
                (names.iter().position(|known| *known == fold_ident(&name)).ok_or_else(undefined)?, arg)
            }
            FunctionArg::ExprNamed { .. } => return Err(undefined()),
        };
        let (Some(slot), FunctionArgExpr::Expr(value)) = (slots.get_mut(at), arg) else { return Err(undefined()) };
        if slot.replace(value).is_some() {
            fail!(SyntaxError, "argument name \"{}\" used more than once", names[at]);
        }
    }
    fill_defaults(&function, &mut slots);
    while slots.pop_if(|slot| slot.is_none()).is_some() {}
    let positional = slots.into_iter().map(|value| Some(FunctionArg::Unnamed(FunctionArgExpr::Expr(value?))));
    list.args = positional.collect::<Option<_>>().ok_or_else(undefined)?;
    Ok(())
}

fn fill_defaults(function: &str, slots: &mut [Option<Expr>]) {
    match (function, slots) {
        ("make_interval", slots) => slots.iter_mut().for_each(|slot| _ = slot.get_or_insert_with(|| number(0))),
        // Without a time zone, the type of the third argument distinguishes an origin from an offset.
        ("time_bucket", [_, _, third @ None, origin, None]) => *third = origin.take(),
        ("time_bucket", [_, _, third @ None, None, offset]) => {
            let is_untyped = |value: &Expr| as_string_literal(value).is_some() || is_placeholder(value);
            *third = offset.take().map(|value| if is_untyped(&value) { cast(value, INTERVAL_TYPE) } else { value });
        }
        ("time_bucket", [_, _, zone, origin, _]) => {
            zone.get_or_insert_with(|| text("UTC"));
            origin.get_or_insert_with(null);
        }
        _ => {}
    }
}
