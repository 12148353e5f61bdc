//! Recognizes the statements that call one of TimescaleDB's procedures.

use model::Result;
use sqlparser::ast::{Expr, FunctionArg, FunctionArgExpr, FunctionArguments, Select, SelectItem};
use sqlparser::tokenizer::Token;

use crate::build;
use crate::parser::cursor::Cursor;
use crate::statement::Statement;
use crate::statement::procedures::{Procedure, ProcedureQuery, list_procedures};

/// Returns whether the statement has the name of a procedure before a parenthesis.
pub(super) fn is_mentioned(cursor: &Cursor<'_>) -> bool {
    cursor.upcoming_tokens().zip(cursor.upcoming_tokens().skip(1)).any(|(name, next)| {
        next.token == Token::LParen
            && matches!(&name.token, Token::Word(word) if Procedure::find(&word.value).is_some())
    })
}

/// Parses a query or a CALL that mentions a procedure.
pub(super) fn statement(cursor: &mut Cursor<'_>) -> Result<Statement> {
    let is_call = cursor.eat("CALL");
    let query = if is_call {
        let call = Some(cursor.expr()?)
            .filter(|call| Procedure::from_expr(call).is_some())
            .ok_or_else(|| cursor.unsupported("this CALL"))?;
        build::query(Select { projection: vec![SelectItem::UnnamedExpr(call)], ..build::empty_select() })
    } else {
        match super::query::query(cursor)? {
            Statement::Query(query) if !list_procedures(&query).is_empty() => *query,
            other => return Ok(other),
        }
    };
    Ok(Statement::Procedure(Box::new(ProcedureQuery { query, is_call })))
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
