//! COMPACT DATABASE, VACUUM FULL and KILL COMPACT.

use std::collections::BTreeSet;

use model::access::Object;
use model::plane::Command;
use model::{Precision, Result, SqlState, TimeRange, error, fail};
use sql_context::access::Need;

use super::backup::send_admin_command;
use crate::statement::{StatementContext, resolve, warn_skipped};
use syntax::statement::{TableName, TimeBound};

/// Runs COMPACT DATABASE on all data, or on the buckets that overlap the given time range. Returns when the
/// compaction has finished.
pub(crate) async fn compact_database(
    context: &mut StatementContext,
    name: &str,
    start: Option<&TimeBound>,
    end: Option<&TimeBound>,
) -> Result<String> {
    let database = resolve::database(context.plane(), name).await?;
    let precision = database.options.precision;
    let unbounded = TimeRange::ALL;
    let range = TimeRange {
        min: start.map_or(Ok(unbounded.min), |bound| parse_time_bound(context, bound, precision))?,
        max: end.map_or(Ok(unbounded.max), |bound| parse_time_bound(context, bound, precision))?,
    };
    if let (true, Some(end)) = (range.is_empty(), end) {
        return Err(error!(InvalidParameterValue, "END WITH is earlier than START WITH").at(end.position));
    }
    send_admin_command(context, Command::Compact { database: database.id, range }, "COMPACT DATABASE").await
}

/// Runs VACUUM FULL, which compacts the databases of `tables`, or the current one. As in PostgreSQL, it skips what the
/// user does not own.
pub(crate) async fn vacuum_full(context: &mut StatementContext, tables: &[TableName]) -> Result<String> {
    if context.transaction.is_block() || context.transaction.is_dirty() {
        fail!(ActiveSqlTransaction, "VACUUM cannot run inside a transaction block");
    }

    let mut databases = BTreeSet::new();
    for name in tables {
        let found = resolve::table(context.plane(), &context.name_scope(), name, Need::Alter).await;
        match found {
            Err(error) if error.state() == SqlState::InsufficientPrivilege => warn_skipped(context, &error.to_string()),
            found => _ = databases.insert(found?.database.id),
        }
    }
    if tables.is_empty() {
        let database = resolve::database(context.plane(), context.database()).await?;
        let catalog = context.plane().catalog();
        let user = context.current_user();
        if catalog.is_superuser(&user) || catalog.principal(&user).owns(database.id, &Object::Database) {
            databases.insert(database.id);
        } else {
            warn_skipped(context, &format!("must be owner of database {}", database.name));
        }
    }

    for database in databases {
        send_admin_command(context, Command::Compact { database, range: TimeRange::ALL }, "VACUUM").await?;
    }
    Ok("VACUUM".to_owned())
}

/// Runs KILL COMPACT.
pub(crate) async fn kill_compact(context: &mut StatementContext, id: u64) -> Result<String> {
    context.engine.plane.admin(Command::KillCompact(id)).await?;
    Ok("KILL COMPACT".to_owned())
}

/// Parses a time written in a statement into milliseconds, microseconds or nanoseconds since the epoch, according
/// to `precision`. Uses the session's time zone.
pub(super) fn parse_time_bound(context: &StatementContext, bound: &TimeBound, precision: Precision) -> Result<i64> {
    syntax::literal::parse_timestamp(&bound.text, precision, &context.literal_context())
        .map_err(|error| error.at(bound.position))
}
