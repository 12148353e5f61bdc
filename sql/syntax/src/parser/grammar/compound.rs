//! Parses statements that lock rows or combine WITH and a write, and LOCK TABLE.

use model::Result;
use model::lock::LockMode;
use sqlparser::ast::helpers::attached_token::AttachedToken;
use sqlparser::ast::{Cte, CteAsMaterialized, Query, TableAlias, TableAliasColumnDef, With};
use sqlparser::tokenizer::Token;

use super::{dispatch_statement, modify};
use crate::build;
use crate::parser::cursor::Cursor;
use crate::statement::{CommonTable, CompoundStatement, InsertSource, LockTables, Statement};

/// Parses a statement for which [`crate::parser::locking::find_compound_command`] has returned `command`.
pub(super) fn compound(cursor: &mut Cursor<'_>, command: &'static str) -> Result<Statement> {
    let has_with = cursor.eat("WITH");
    let recursive = has_with && cursor.eat("RECURSIVE");
    let mut common_tables = if has_with { cursor.list(common_table)? } else { Vec::new() };
    let mut body =
        if has_with && !cursor.is(0, "MERGE") { query_or_write(cursor)? } else { dispatch_statement(cursor)? };
    // An INSERT can stream its rows if only its query reads the WITH clause.
    if let Statement::Insert(insert) = &mut body
        && command == "INSERT"
        && insert.returning.is_empty()
        && insert.on_conflict.is_none()
        && let InsertSource::Query(query) = &mut insert.targets[0].source
        && query.with.is_none()
        && let Some(with) = to_with_clause(&common_tables, recursive)
    {
        query.with = Some(with);
        return Ok(body);
    }
    for table in common_tables.iter_mut().filter(|_| recursive) {
        if let with @ Some(_) = to_with_clause(std::slice::from_ref(table), true) {
            let all_rows = build::query(build::select_star(vec![build::ident(&table.name)]));
            table.statement = Statement::Query(Box::new(Query { with, ..all_rows }));
        }
    }
    Ok(match body {
        Statement::Query(_)
        | Statement::Insert(_)
        | Statement::Modify(_)
        | Statement::Merge(_)
        | Statement::Declare { .. }
        | Statement::Copy(_)
        | Statement::CreateTableAs(_) => {
            Statement::Compound(Box::new(CompoundStatement { common_tables, body, command }))
        }
        other => other,
    })
}

/// Parses `name [(columns)] AS [[NOT] MATERIALIZED] (statement)`.
fn common_table(cursor: &mut Cursor<'_>) -> Result<CommonTable> {
    let name = cursor.identifier()?;
    let columns = modify::optional_columns(cursor)?;
    cursor.expect("AS")?;
    let is_materialized = !cursor.eat_all(&["NOT", "MATERIALIZED"]) && cursor.eat("MATERIALIZED");
    cursor.expect_token(&Token::LParen)?;
    let statement = query_or_write(cursor)?;
    cursor.expect_token(&Token::RParen)?;
    Ok(CommonTable { name, columns, is_materialized, statement })
}

fn query_or_write(cursor: &mut Cursor<'_>) -> Result<Statement> {
    match cursor.is_any(&["INSERT", "UPDATE", "DELETE"]) {
        true => dispatch_statement(cursor),
        false => super::query::select(cursor).map(Statement::Query),
    }
}

/// Converts common tables to the WITH clause of a query. Returns `None` if one of them writes.
fn to_with_clause(tables: &[CommonTable], recursive: bool) -> Option<With> {
    let to_cte = |table: &CommonTable| {
        let Statement::Query(query) = &table.statement else { return None };
        let column = |name: &String| TableAliasColumnDef { name: build::ident(name), data_type: None };
        let alias = TableAlias { columns: table.columns.iter().map(column).collect(), ..build::alias(&table.name) };
        let closing_paren_token = AttachedToken::empty();
        let materialized = table.is_materialized.then_some(CteAsMaterialized::Materialized);
        Some(Cte { alias, query: query.clone(), from: None, materialized, closing_paren_token })
    };
    let cte_tables = tables.iter().map(to_cte).collect::<Option<_>>()?;
    Some(With { with_token: AttachedToken::empty(), recursive, cte_tables })
}

/// PostgreSQL's table lock modes, each with the mode that excludes the same writers. Longer names come first.
const TABLE_LOCK_MODES: [(&[&str], Option<LockMode>); 8] = [
    (&["SHARE", "UPDATE", "EXCLUSIVE"], Some(LockMode::Intent)),
    (&["SHARE", "ROW", "EXCLUSIVE"], Some(LockMode::Exclusive)),
    (&["ACCESS", "SHARE"], None),
    (&["ACCESS", "EXCLUSIVE"], Some(LockMode::Exclusive)),
    (&["ROW", "SHARE"], Some(LockMode::Intent)),
    (&["ROW", "EXCLUSIVE"], Some(LockMode::Intent)),
    (&["SHARE"], Some(LockMode::Shared)),
    (&["EXCLUSIVE"], Some(LockMode::Exclusive)),
];

/// Parses `LOCK [TABLE] [ONLY] name, … [IN mode MODE] [NOWAIT]`.
pub(super) fn lock_tables(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("LOCK")?;
    cursor.eat("TABLE");
    let tables = cursor.list(|cursor| {
        cursor.eat("ONLY");
        cursor.table()
    })?;
    let mut mode = Some(LockMode::Exclusive);
    if cursor.eat("IN") {
        let found = TABLE_LOCK_MODES.iter().find(|(words, _)| cursor.eat_all(words));
        mode = found.ok_or_else(|| cursor.unexpected())?.1;
        cursor.expect("MODE")?;
    }
    Ok(Statement::Lock(LockTables { tables, mode, nowait: cursor.eat("NOWAIT") }))
}
