//! Parses the statements that administer the cluster: CREATE and DROP of dnodes and mnodes; REDISTRIBUTE, SPLIT,
//! BALANCE and RESTORE VGROUP; and every KILL except KILL COMPACT.

use model::{Result, error};
use sqlparser::tokenizer::Token;

use crate::kill::Target;
use crate::parser::cursor::Cursor;
use crate::statement::{ClusterStatement, DnodeName, Statement};

/// The default internal port of a dnode, used if the statement specifies none.
const DEFAULT_PORT: u16 = 6030;

/// Parses `CREATE DNODE 'host:port'`, `CREATE DNODE 'host' PORT n` or `CREATE DNODE host PORT n`.
pub(super) fn create_dnode(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("DNODE")?;
    let position = cursor.position();
    let host = if cursor.is_string() { cursor.string()? } else { host(cursor)? };
    let endpoint = if cursor.eat("PORT") {
        let at = cursor.position();
        let port = u16::try_from(cursor.integer()?).ok().filter(|port| *port > 0);
        let port = port.ok_or_else(|| error!(InvalidParameterValue, "port must be a number from 1 to 65535").at(at))?;
        format!("{host}:{port}")
    } else if host.contains(':') {
        host
    } else {
        format!("{host}:{DEFAULT_PORT}")
    };
    check_endpoint(&endpoint).map_err(|error| error.at(position))?;
    cursor.expect_end()?;
    Ok(Statement::CreateDnode { endpoint })
}

/// Parses `CREATE MNODE ON DNODE n`.
pub(super) fn create_mnode(cursor: &mut Cursor<'_>) -> Result<Statement> {
    for word in ["MNODE", "ON", "DNODE"] {
        cursor.expect(word)?;
    }
    let dnode = number(cursor, "dnode")?;
    cursor.expect_end()?;
    Ok(Statement::CreateMnode { dnode })
}

/// Parses `DROP DNODE n [FORCE]` or `DROP DNODE 'host:port' [FORCE]`.
pub(super) fn drop_dnode(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("DNODE")?;
    let dnode = if cursor.is_string() {
        DnodeName::Endpoint(cursor.string()?)
    } else {
        DnodeName::Id(number(cursor, "dnode")?)
    };
    let force = cursor.eat("FORCE");
    if cursor.is(0, "UNSAFE") {
        return Err(cursor.unsupported("DROP DNODE … UNSAFE, which loses rows,"));
    }
    cursor.expect_end()?;
    Ok(Statement::Cluster(ClusterStatement::DropDnode { dnode, force }))
}

/// Parses `DROP MNODE ON DNODE n`.
pub(super) fn drop_mnode(cursor: &mut Cursor<'_>) -> Result<Statement> {
    for word in ["MNODE", "ON", "DNODE"] {
        cursor.expect(word)?;
    }
    let dnode = number(cursor, "dnode")?;
    cursor.expect_end()?;
    Ok(Statement::Cluster(ClusterStatement::DropMnode { dnode }))
}

/// Parses `REDISTRIBUTE VGROUP n DNODE a [DNODE b …]`.
pub(super) fn redistribute(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("REDISTRIBUTE")?;
    cursor.expect("VGROUP")?;
    let vgroup = number(cursor, "vgroup")?;
    let mut dnodes = Vec::new();
    while dnodes.is_empty() || !cursor.at_end() {
        cursor.expect("DNODE")?;
        dnodes.push(number(cursor, "dnode")?);
    }
    Ok(Statement::Cluster(ClusterStatement::Redistribute { vgroup, dnodes }))
}

/// Parses `SPLIT VGROUP n`.
pub(super) fn split(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("SPLIT")?;
    cursor.expect("VGROUP")?;
    let vgroup = number(cursor, "vgroup")?;
    if cursor.is(0, "FORCE") {
        return Err(cursor.unsupported("SPLIT VGROUP … FORCE"));
    }
    cursor.expect_end()?;
    Ok(Statement::Cluster(ClusterStatement::Split { vgroup }))
}

/// Parses `BALANCE VGROUP` or `BALANCE VGROUP LEADER [DATABASE d]`.
pub(super) fn balance(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("BALANCE")?;
    cursor.expect("VGROUP")?;
    let statement = if cursor.eat("LEADER") {
        let database = if cursor.eat("DATABASE") { Some(cursor.identifier()?) } else { None };
        if cursor.is(0, "ON") {
            return Err(cursor.unsupported("BALANCE VGROUP LEADER ON"));
        }
        ClusterStatement::BalanceLeaders { database }
    } else {
        ClusterStatement::Balance
    };
    cursor.expect_end()?;
    Ok(Statement::Cluster(statement))
}

/// Parses `RESTORE VGROUP n [, n …] ACCEPT DATA LOSS`.
pub(super) fn restore(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("RESTORE")?;
    cursor.expect("VGROUP")?;
    let mut vgroups = vec![number(cursor, "vgroup")?];
    while cursor.eat_token(&Token::Comma) {
        vgroups.push(number(cursor, "vgroup")?);
    }
    if cursor.at_end() {
        return Err(cursor.unexpected().with_hint(
            "RESTORE VGROUP n ACCEPT DATA LOSS forces a vgroup to continue without its unreachable replicas; \
                 if possible, restart their dnodes instead, so that no data is lost",
        ));
    }
    for word in ["ACCEPT", "DATA", "LOSS"] {
        cursor.expect(word)?;
    }
    cursor.expect_end()?;
    Ok(Statement::Cluster(ClusterStatement::Restore { vgroups }))
}

/// Parses `KILL TRANSACTION n`.
pub(super) fn kill_transaction(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("KILL")?;
    cursor.expect("TRANSACTION")?;
    let id = number(cursor, "transaction")?;
    cursor.expect_end()?;
    Ok(Statement::Cluster(ClusterStatement::KillTransaction(u64::from(id))))
}

/// Parses `KILL QUERY 'kill_id'` or `KILL CONNECTION conn_id`.
pub(super) fn kill(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("KILL")?;
    let query = cursor.eat("QUERY");
    if !query {
        cursor.expect("CONNECTION")?;
    }
    let position = cursor.position();
    let target =
        if query { Target::from_query_id(&cursor.string()?) } else { Target::from_connection_id(cursor.integer()?) };
    cursor.expect_end()?;
    Ok(Statement::Cluster(ClusterStatement::Kill(target.map_err(|error| error.at(position))?)))
}

fn number(cursor: &mut Cursor<'_>, what: &str) -> Result<u32> {
    let position = cursor.position();
    let number = cursor.integer()?;
    u32::try_from(number).map_err(|_| error!(InvalidParameterValue, "invalid {what} ID {number}").at(position))
}

/// Parses an unquoted host name, which consists of identifiers separated by dots.
fn host(cursor: &mut Cursor<'_>) -> Result<String> {
    let mut host = cursor.identifier()?;
    while cursor.eat_token(&Token::Period) {
        host.push('.');
        host.push_str(&cursor.identifier()?);
    }
    Ok(host)
}

fn check_endpoint(endpoint: &str) -> Result<()> {
    let parts = endpoint.rsplit_once(':');
    let sound = parts.is_some_and(|(host, port)| {
        let named =
            !host.is_empty() && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._[]:".contains(&byte));
        named && port.parse::<u16>().is_ok_and(|port| port > 0)
    });
    if sound {
        return Ok(());
    }
    Err(error!(InvalidParameterValue, "invalid dnode endpoint \"{endpoint}\"")
        .with_hint("Specify the endpoint as host:port, as in CREATE DNODE '10.0.0.2:6030'"))
}
