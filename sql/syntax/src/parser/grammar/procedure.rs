//! Recognizes the statements that call one of TimescaleDB's procedures.

use model::{Result, error};
use sqlparser::ast::{Expr, FunctionArg, FunctionArgExpr, FunctionArguments};
use sqlparser::tokenizer::Token;

use crate::build;
use crate::parser::cursor::Cursor;
use crate::statement::Statement;
use crate::statement::definitions::{CallForm, PROCEDURES, ProcedureCall};

/// Parses a SELECT or CALL of a procedure. Returns `None`, and consumes nothing, for any other statement.
pub(super) fn call(cursor: &mut Cursor<'_>) -> Result<Option<Statement>> {
    let (form, mut start) = match cursor.is(0, "CALL") {
        true => (CallForm::Call, 1),
        false if cursor.peek(1).token == Token::Mul && cursor.is(2, "FROM") => (CallForm::Table, 3),
        false => (CallForm::Value, 1),
    };
    start += if cursor.is(start, "PUBLIC") && cursor.peek(start + 1).token == Token::Period { 2 } else { 0 };
    let (Token::Word(word), Token::LParen) = (&cursor.peek(start).token, &cursor.peek(start + 1).token) else {
        return Ok(None);
    };
    let Some((name, parameters)) = PROCEDURES.into_iter().find(|(name, _)| word.value.eq_ignore_ascii_case(name))
    else {
        return Ok(None);
    };
    (0..start).for_each(|_| cursor.skip());
    let Expr::Function(call) = cursor.expr()? else { return Err(cursor.unexpected()) };
    let mut arguments = Vec::new();
    for (at, (given, mut value)) in list_arguments(&call).ok_or_else(|| cursor.unexpected())?.into_iter().enumerate() {
        let parameter = match given.as_deref() {
            None if at > 0 => parameters.get(at - 1).copied(),
            None | Some("relation" | "hypertable" | "continuous_aggregate") => Some("relation"),
            Some("dimension") => Some(parameters[0]),
            Some(given) => parameters.iter().copied().find(|known| *known == given),
        };
        if let Expr::Function(dimension) = &value
            && let Some(kind @ ("by_range" | "by_hash")) = build::fold_name_parts(&dimension.name).pop().as_deref()
            && let Some([(_, column), size @ ..]) = list_arguments(dimension).as_deref()
        {
            let parameter = if kind == "by_hash" { "number_partitions" } else { "chunk_time_interval" };
            let size = size.first().filter(|(name, _)| name.as_deref() != Some("partition_func"));
            arguments.extend(size.map(|(_, size)| (parameter, size.clone())));
            value = column.clone();
        }
        let unknown = || {
            error!(
                FeatureNotSupported,
                "argument {} of {name} is not supported",
                given.unwrap_or_else(|| (at + 1).to_string())
            )
        };
        arguments.push((parameter.ok_or_else(unknown)?, value));
    }
    if !cursor.at_end() {
        return Err(cursor.unsupported(&format!("{name} inside a larger query")));
    }
    Ok(Some(Statement::Procedure(Box::new(ProcedureCall { name, form, arguments }))))
}

/// Returns the arguments of a call with their names, or `None` unless all are expressions.
#[must_use]
pub fn list_arguments(call: &sqlparser::ast::Function) -> Option<Vec<(Option<String>, Expr)>> {
    let FunctionArguments::List(list) = &call.args else { return None };
    let convert = |argument: &FunctionArg| match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) => Some((None, value.clone())),
        FunctionArg::Named { name, arg: FunctionArgExpr::Expr(value), .. }
        | FunctionArg::ExprNamed { name: Expr::Identifier(name), arg: FunctionArgExpr::Expr(value), .. } => {
            Some((Some(build::fold_ident(name)), value.clone()))
        }
        _ => None,
    };
    list.args.iter().map(convert).collect()
}
