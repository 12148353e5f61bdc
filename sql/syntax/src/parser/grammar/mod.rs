//! The grammar of SQL statements. The first word of a statement selects the function that parses the rest.

mod alter;
mod backup;
mod block;
mod channel;
mod comment;
mod compound;
mod constraint;
mod copy;
mod database;
mod definitions;
mod dnode;
mod dump;
mod grant;
mod index;
mod insert;
mod modify;
mod objects;
mod procedure;
mod query;
mod replica;
mod schedule;
mod session;
mod show;
mod stream;
mod stream_definition;
mod table;
mod topic;
mod type_names;
pub(super) mod types;
mod user;
mod vacuum;

use model::Result;
use sqlparser::tokenizer::Token;

use super::cursor::Cursor;
use crate::statement::{Statement, UnimplementedStatement};

pub(crate) use insert::insert;
pub use procedure::list_arguments;
pub(super) use stream::is_stream_statement;

/// Parses one complete statement, and fails if any tokens follow it.
///
/// # Errors
///
/// 42601, 22023 or 0A000, with a position in the statement.
pub(crate) fn statement(cursor: &mut Cursor<'_>) -> Result<Statement> {
    let statement = match cursor.compound_command {
        Some(command) => compound::compound(cursor, command)?,
        None => dispatch_statement(cursor)?,
    };
    cursor.expect_end()?;
    Ok(statement)
}

/// Parses one statement and leaves the cursor after it.
fn dispatch_statement(cursor: &mut Cursor<'_>) -> Result<Statement> {
    let Some(word) = cursor.word_ahead() else {
        return match cursor.peek(0).token {
            sqlparser::tokenizer::Token::LParen => query::query(cursor),
            _ => Err(cursor.unexpected()),
        };
    };

    // Order matters: an arm with a guard takes its statements before the general arm for the same word.
    match word.as_str() {
        "SELECT" | "WITH" | "CALL" if procedure::is_mentioned(cursor) => procedure::statement(cursor),
        "CREATE" | "ALTER" | "DROP" | "COMMENT" if let Some(statement) = definitions::statement(cursor, &word)? => {
            Ok(statement)
        }
        "SELECT" | "WITH" | "VALUES" | "TABLE" => query::query(cursor),
        "EXPLAIN" => query::explain(cursor),
        "DO" => block::statement(cursor),
        _ if is_stream_statement(cursor.upcoming_tokens()) => stream::statement(cursor, &word),
        "CONSUME" => topic::consume(cursor),
        "INSERT" => Ok(Statement::Insert(Box::new(insert::insert(cursor)?))),
        "DELETE" => modify::delete(cursor),
        "UPDATE" => modify::update(cursor),
        "MERGE" if cursor.is(1, "INTO") => modify::merge(cursor),
        "LOCK" => compound::lock_tables(cursor),
        "COMMENT" => comment::comment(cursor),
        "COPY" => copy::copy(cursor),
        "CREATE" if grant::is_dumped_policy(cursor) => grant::dumped_policy(cursor),
        "DROP" if cursor.is(1, "OWNED") => grant::drop_owned(cursor),
        "CREATE" => create(cursor),
        "ALTER" => alter::alter(cursor),
        "DROP" => alter::drop(cursor),
        "TRUNCATE" => alter::truncate(cursor),
        "GRANT" | "REVOKE" => grant::grant(cursor),
        "REASSIGN" => grant::reassign_owned(cursor),
        "USE" => database::use_database(cursor),
        "FLUSH" | "COMPACT" | "TRIM" | "OFFLOAD" | "SSMIGRATE" | "S3MIGRATE" => database::maintenance(cursor),
        "KILL" if cursor.is(1, "COMPACT") => database::kill(cursor),
        "KILL" if cursor.is(1, "TRANSACTION") => dnode::kill_transaction(cursor),
        "KILL" if cursor.is(1, "QUERY") || cursor.is(1, "CONNECTION") => dnode::kill(cursor),
        "REDISTRIBUTE" if cursor.is(1, "VGROUP") => dnode::redistribute(cursor),
        "BALANCE" if cursor.is(1, "VGROUP") => dnode::balance(cursor),
        "RESTORE" if cursor.is(1, "VGROUP") => dnode::restore(cursor),
        "RESTORE" if ["DATABASE", "CLUSTER", "TABLE", "STABLE"].iter().any(|word| cursor.is(1, word)) => {
            backup::restore(cursor)
        }
        "LISTEN" | "UNLISTEN" | "NOTIFY" => channel::command(cursor, &word),
        "BACKUP" => backup::back_up(cursor),
        "PROMOTE" => backup::promote(cursor),
        "TAKE" if cursor.is(1, "OVER") => replica::take_over(cursor),
        "SUBSCRIBE" => replica::subscribe(cursor),
        "VERIFY" if cursor.is(1, "REPLICA") => replica::verify(cursor),
        "SPLIT" if cursor.is(1, "VGROUP") => dnode::split(cursor),
        "DESC" | "DESCRIBE" => show::describe(cursor),
        "SHOW" => show::show(cursor),
        "SET" => session::set(cursor),
        "RESET" => session::reset(cursor),
        "BEGIN" | "START" | "COMMIT" | "END" | "ROLLBACK" | "ABORT" | "SAVEPOINT" | "RELEASE" => {
            session::transaction(cursor)
        }
        "DECLARE" => session::declare(cursor),
        "FETCH" | "MOVE" => session::fetch(cursor),
        "CLOSE" => session::close(cursor),
        "PREPARE" => session::prepare(cursor),
        "EXECUTE" => session::execute(cursor),
        "DEALLOCATE" => session::deallocate(cursor),
        "DISCARD" => session::discard(cursor),
        "VACUUM" => vacuum::vacuum(cursor),
        other => unimplemented_statement(cursor, other),
    }
}

fn create(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("CREATE")?;
    match cursor.word_ahead().as_deref() {
        Some("DATABASE") => database::create(cursor),
        Some("STABLE" | "TABLE" | "TEMP" | "TEMPORARY" | "UNLOGGED" | "LOCAL" | "GLOBAL" | "VIEW" | "SEQUENCE") => {
            objects::create_relation(cursor, false)
        }
        Some("USER" | "ROLE") => user::create(cursor),
        Some("SCHEMA") => objects::create_schema(cursor),
        Some("OR") => {
            cursor.expect("OR")?;
            cursor.expect("REPLACE")?;
            match cursor.word_ahead() {
                _ if cursor.is_any(&["VIEW", "TEMP", "TEMPORARY"]) => objects::create_relation(cursor, true),
                Some(what) => reject_object(cursor, "CREATE", &what),
                None => Err(cursor.unexpected()),
            }
        }
        Some("INDEX" | "UNIQUE") => index::create(cursor),
        Some("REPLICA") => replica::create(cursor),

        Some("BACKUP") => schedule::create(cursor),
        Some("DNODE") => dnode::create_dnode(cursor),
        Some("MNODE") => dnode::create_mnode(cursor),
        Some("QNODE" | "SNODE" | "BNODE") => reject_cluster_ddl(cursor, "CREATE"),
        Some(what) => reject_object(cursor, "CREATE", what),
        None => Err(cursor.unexpected()),
    }
}

/// The kinds of objects that PostgreSQL or TDengine support but Marigraph does not.
const UNSUPPORTED_OBJECTS: &[&str] = &[
    "ACCESS",
    "AGGREGATE",
    "ANODE",
    "CAST",
    "COLLATION",
    "CONSUMER",
    "CONVERSION",
    "DOMAIN",
    "ENCRYPT_KEY",
    "EVENT",
    "EXTENSION",
    "FOREIGN",
    "FUNCTION",
    "GROUP",
    "LANGUAGE",
    "MATERIALIZED",
    "MOUNT",
    "OPERATOR",
    "POLICY",
    "PROCEDURE",
    "PUBLICATION",
    "RECURSIVE",
    "RULE",
    "SERVER",
    "SMA",
    "STATISTICS",
    "STREAM",
    "SUBSCRIPTION",
    "SYSTEM",
    "TABLESPACE",
    "TEXT",
    "TOPIC",
    "TRANSFORM",
    "TRIGGER",
    "TSMA",
    "TYPE",
    "VTABLE",
    "RSMA",
    "DEFAULT",
    "LARGE",
    "OWNED",
    "ROUTINE",
    "VIEW",
    "ROLE",
];

fn reject_object(cursor: &mut Cursor<'_>, verb: &str, what: &str) -> Result<Statement> {
    if !UNSUPPORTED_OBJECTS.contains(&what) {
        return Err(cursor.unexpected());
    }
    skip_rest(cursor);
    Ok(Statement::Other(UnimplementedStatement::Refuse(format!("{verb} {what} is not supported"))))
}

/// Skips the rest of an unimplemented cluster command, such as CREATE QNODE. The returned statement fails with "not
/// supported yet" when it runs.
fn reject_cluster_ddl(cursor: &mut Cursor<'_>, verb: &str) -> Result<Statement> {
    let what = cursor.word_ahead().unwrap_or_default();
    skip_rest(cursor);
    Ok(Statement::Other(UnimplementedStatement::Refuse(format!("{verb} {what} is not supported yet"))))
}

/// Parses `CLUSTER [VERBOSE | (options)] [index ON] table`.
fn cluster_table(cursor: &mut Cursor<'_>) -> Result<crate::statement::TableName> {
    cursor.skip();
    if !cursor.eat("VERBOSE") && cursor.peek(0).token == Token::LParen {
        while !cursor.at_end() && !cursor.eat_token(&Token::RParen) {
            cursor.skip();
        }
    }
    let name = cursor.table()?;
    if cursor.eat("ON") { cursor.table() } else { Ok(name) }
}

/// Parses a statement that is recognized by its first word but not implemented. It is either accepted without effect or
/// rejected.
fn unimplemented_statement(cursor: &mut Cursor<'_>, word: &str) -> Result<Statement> {
    let statement = match word {
        "CHECKPOINT" => Statement::Accepted("CHECKPOINT"),
        "ANALYZE" | "ANALYSE" => Statement::Other(UnimplementedStatement::Accept("ANALYZE")),
        "REINDEX" => Statement::Other(UnimplementedStatement::Accept("REINDEX")),
        "CLUSTER" => cluster_table(cursor)
            .map_or(Statement::Other(UnimplementedStatement::Accept("CLUSTER")), Statement::ClusterTable),

        "BALANCE" | "REDISTRIBUTE" | "SPLIT" | "MERGE" | "RESTORE" | "ASSIGN" | "OPEN" => {
            cursor.skip();
            let what = cursor.word_ahead().unwrap_or_default();
            let known =
                matches!(what.as_str(), "VGROUP" | "VGROUPS" | "LEADER" | "DNODE" | "MNODE" | "VNODE" | "QNODE");
            let reason = if known { "yet" } else { "" };
            Statement::Other(UnimplementedStatement::Refuse(
                format!("{word} {what} is not supported {reason}").trim_end().to_owned(),
            ))
        }
        "KILL" | "CALL" | "IMPORT" | "LOAD" | "REFRESH" | "SECURITY" | "PAUSE" | "RESUME" | "RELOAD" | "RECOVER" => {
            Statement::Other(UnimplementedStatement::Refuse(format!("{word} is not supported")))
        }
        _ => return Err(cursor.unexpected()),
    };
    skip_rest(cursor);
    Ok(statement)
}

/// Discards all remaining tokens without checking their syntax. Used for statements that are ignored or unsupported,
/// whose details do not matter.
fn skip_rest(cursor: &mut Cursor<'_>) {
    while !cursor.at_end() {
        cursor.skip();
    }
}
