//! Sets the TTL of tables and the KEEP of super tables. The cluster enforces them by dropping tables and deleting rows.

use model::catalog::presets::{Lifetime, PresetChange, Ttl};
use model::catalog::{CatalogChange, Database};
use model::schema::{Relation, RelationKind};
use model::{ColumnId, Result, Suid, Value, error};
use std::sync::Arc;

use crate::statement::internal_queries::{internal_select, quote_table_name};
use crate::statement::{StatementContext, wall_clock_us};
use syntax::statement::Expiry;

/// The most tables that are searched for rows which a shorter KEEP removes.
const SEARCHED_TABLES_MAX: usize = 100;

/// Sets the TTL or KEEP of a relation.
pub(super) async fn set_lifetime(
    context: &mut StatementContext,
    database: &Database,
    suid: Suid,
    kind: RelationKind,
    expiry: Expiry,
) -> Result<()> {
    // `TTL 0` must not turn off a KEEP, nor `KEEP 0` a TTL.
    if matches!(expiry, Expiry::KeepMinutes(_)) != (kind == RelationKind::Super) {
        return Ok(());
    }
    let lifetime = match expiry {
        Expiry::TtlDays(days) => resolve_ttl(context, days).map(Lifetime::Ttl),
        Expiry::KeepMinutes(minutes) => {
            if let Some(table) = database.relations.get_by_suid(suid).filter(|_| minutes > 0) {
                Box::pin(warn_of_expired_rows(context, database, vec![Arc::clone(table)], minutes)).await;
            }
            (minutes > 0).then_some(Lifetime::KeepMinutes(minutes))
        }
    };
    context.plane().change_catalog(CatalogChange::Preset(PresetChange::Lifetime(suid, lifetime))).await.map(drop)
}

/// Converts a child table's TTL option into the id and value of the internal tag that stores it. Returns `None` for
/// KEEP.
pub(super) fn lifetime_tag(context: &mut StatementContext, expiry: Expiry) -> Option<(ColumnId, Value)> {
    let Expiry::TtlDays(days) = expiry else { return None };
    Some((Ttl::TAG, resolve_ttl(context, days).map_or(Value::Null, Ttl::value)))
}

fn resolve_ttl(context: &mut StatementContext, days: u32) -> Option<Ttl> {
    let now_ms = wall_clock_us() / 1000 - context.plane().clock_lead_ms();
    let ttl = Ttl::new(days, now_ms)?;
    let time = format_time(ttl.expiry_ms(now_ms));
    let message = format!("TTL drops the whole table, with all its rows, at {time}; KEEP expires only old rows");
    if context.notices.last().is_none_or(|notice| notice.message != message) {
        context.warn("01000", &message);
    }
    Some(ttl)
}

fn format_time(time_ms: i64) -> String {
    let time = chrono::DateTime::from_timestamp_millis(time_ms).unwrap_or(chrono::DateTime::<chrono::Utc>::MAX_UTC);
    time.format("%Y-%m-%d %H:%M:%S+00").to_string()
}

/// Warns that a KEEP which is about to be set removes stored rows, unless `tables` are known to have none that old.
pub(super) async fn warn_of_expired_rows(
    context: &mut StatementContext,
    database: &Database,
    tables: Vec<Arc<Relation>>,
    keep_minutes: u32,
) {
    let cutoff = format_time(wall_clock_us() / 1000 - i64::from(keep_minutes) * 60_000);
    let message = format!("KEEP hides all rows before {cutoff} at once, and then deletes them for good");
    for (searched, table) in tables.iter().enumerate() {
        let query = format!(
            "SELECT 1 FROM {} WHERE {} < '{cutoff}' LIMIT 1",
            quote_table_name(&database.name, &table.name),
            model::quote::double_quote(&table.columns[0].name)
        );
        let found = async { context.run_internal(internal_select(&query)?, Vec::new()).await }.await;
        match found.map(|batches| batches.iter().any(|batch| batch.num_rows() > 0)) {
            Ok(false) if searched < SEARCHED_TABLES_MAX => {}
            Ok(true) => return context.warn("01000", &format!("{message}; table \"{}\" has such rows", table.name)),
            _ => return context.warn("01000", &message),
        }
    }
}

/// Refuses a TTL or KEEP that a table could not obey. KEEP applies only to super tables, and TTL only to other tables.
pub(super) fn check_expiry(database: &Database, is_super: bool, expiry: Expiry) -> Result<()> {
    match expiry {
        Expiry::TtlDays(1..) if is_super => {
            Err(error!(WrongObjectType, "a super table cannot have a TTL")
                .with_hint("Use KEEP to expire its old rows."))
        }
        Expiry::KeepMinutes(1..) if !is_super => {
            Err(error!(WrongObjectType, "only super tables and databases have a KEEP")
                .with_hint("For a hypertable, use add_retention_policy()."))
        }
        Expiry::KeepMinutes(minutes) if minutes > database.options.keep_minutes[2] => {
            Err(error!(InvalidParameterValue, "KEEP is longer than that of database \"{}\"", database.name)
                .with_hint("Raise that one first, with ALTER DATABASE … KEEP."))
        }
        _ => Ok(()),
    }
}
