//! The identifiers that SHOW CONNECTIONS and SHOW QUERIES print and that KILL CONNECTION and KILL QUERY accept. This
//! module also decides which users may kill a session or see its query text.

use model::access::{MONITOR, SIGNAL_BACKEND};
use model::connection::{CancelScope, Connection};
use model::{Catalog, DnodeId, Result, error, fail};

/// The target of a KILL statement: a session on a dnode, or one statement of that session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Target {
    /// The dnode to which the session is connected.
    pub dnode: DnodeId,
    /// The session's backend process ID on that dnode.
    pub backend: i32,
    /// Whether to end the whole session or one statement.
    pub what: CancelScope,
}

impl Target {
    /// Decodes the `conn_id` given to KILL CONNECTION.
    ///
    /// # Errors
    ///
    /// 22023 if `id` is not a valid connection ID.
    pub fn from_connection_id(id: i64) -> Result<Self> {
        match (u32::try_from(id >> 32), id as i32) {
            (Ok(dnode), backend) if dnode > 0 && backend > 0 => {
                Ok(Self { dnode: DnodeId(dnode), backend, what: CancelScope::Session })
            }
            _ => Err(error!(InvalidParameterValue, "invalid connection ID {id}")
                .with_hint("Use a conn_id from SHOW CONNECTIONS")),
        }
    }

    /// Parses the `kill_id` given to KILL QUERY.
    ///
    /// # Errors
    ///
    /// 22023 if `id` is not a valid query ID.
    pub fn from_query_id(id: &str) -> Result<Self> {
        let mut parts = id.split(':').map(|part| part.parse::<u64>().ok());
        let parts = (parts.next().flatten(), parts.next().flatten(), parts.next().flatten(), parts.next());
        if let (Some(dnode), Some(backend), Some(statement), None) = parts
            && let (Ok(dnode), Ok(backend)) = (u32::try_from(dnode), i32::try_from(backend))
        {
            return Ok(Self { dnode: DnodeId(dnode), backend, what: CancelScope::Statement(statement) });
        }
        Err(error!(InvalidParameterValue, "invalid query ID '{id}'").with_hint("Use a kill_id from SHOW QUERIES"))
    }
}

/// Returns the `conn_id` of a session, which is unique in the cluster.
pub fn connection_id(connection: &Connection) -> i64 {
    i64::from(connection.dnode.0) << 32 | i64::from(connection.backend)
}

/// Returns the `kill_id` of the statement that a session is running. Every statement has a different ID, so a late KILL
/// QUERY cannot cancel the next one by mistake.
pub fn query_id(connection: &Connection) -> String {
    format!("{}:{}:{}", connection.dnode.0, connection.backend, connection.statement)
}

/// Returns the text of a session's current or last query, or a placeholder if `user` is not allowed to see it.
pub fn visible_query<'a>(catalog: &Catalog, user: &str, connection: &'a Connection) -> &'a str {
    let principal = catalog.principal(user);
    if user == connection.user || principal.is_member_of(&connection.user) || principal.is_member_of(MONITOR) {
        &connection.query
    } else {
        "<insufficient privilege>"
    }
}

/// Checks that `user` may stop a session or statement of the user `other`. Users may stop their own and those of
/// their roles, members of `pg_signal_backend` all but those of superusers, and superusers any.
///
/// # Errors
///
/// 42501 if the user lacks the privilege.
pub fn check_privilege(catalog: &Catalog, user: &str, other: &str, what: CancelScope) -> Result<()> {
    let principal = catalog.principal(user);
    let has_role = user == other || principal.is_member_of(other) || principal.is_member_of(SIGNAL_BACKEND);
    if has_role && (principal.is_superuser() || !catalog.principal(other).is_superuser()) {
        return Ok(());
    }
    if has_role {
        fail!(InsufficientPrivilege, "must be a superuser to stop a session or query of a superuser");
    }
    let (what, ended) = if what == CancelScope::Session { ("process", "terminated") } else { ("query", "canceled") };
    fail!(InsufficientPrivilege, "must be a member of the role whose {what} is being {ended}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn displayed_ids_round_trip() {
        let connection = Connection { dnode: DnodeId(3), backend: i32::MAX, statement: 17, ..Connection::default() };
        let target = |what| Target { dnode: connection.dnode, backend: connection.backend, what };
        assert_eq!(Target::from_connection_id(connection_id(&connection)), Ok(target(CancelScope::Session)));
        assert_eq!(Target::from_query_id(&query_id(&connection)), Ok(target(CancelScope::Statement(17))));
        for wrong in [0, 7, -1, 1 << 32, i64::MIN] {
            assert!(Target::from_connection_id(wrong).is_err(), "{wrong}");
        }
        for wrong in ["", "1", "1:2", "1:2:3:4", "1:2:x", "1:-2:3", "1:4294967296:3"] {
            assert!(Target::from_query_id(wrong).is_err(), "{wrong}");
        }
    }
}
