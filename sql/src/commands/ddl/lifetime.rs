//! Sets the TTL of tables and the KEEP of super tables. The cluster enforces them by dropping tables and deleting rows.

use model::catalog::presets::{Lifetime, PresetChange, Ttl};
use model::catalog::{CatalogChange, Database};
use model::schema::RelationKind;
use model::{ColumnId, Result, Suid, Value, feature_level};

use crate::statement::{StatementContext, wall_clock_us};
use syntax::statement::Expiry;

/// Sets the TTL or KEEP of a relation.
pub(super) async fn set_lifetime(
    context: &mut StatementContext,
    database: &Database,
    suid: Suid,
    kind: RelationKind,
    expiry: Expiry,
) -> Result<()> {
    if !expiry_applies(context, expiry, kind == RelationKind::Super) {
        return Ok(());
    }
    let lifetime = match expiry {
        Expiry::TtlDays(days) => resolve_ttl(context, days).map(Lifetime::Ttl),
        Expiry::KeepMinutes(minutes) => {
            if minutes > database.options.keep_minutes[2] {
                context.notice(
                    "00000",
                    format!("database \"{}\" has a shorter KEEP, which overrides the table's KEEP", database.name),
                );
            }
            (minutes > 0).then_some(Lifetime::KeepMinutes(minutes))
        }
    };
    context.plane().change_catalog(CatalogChange::Preset(PresetChange::Lifetime(suid, lifetime))).await.map(drop)
}

/// Converts a child table's TTL option into the id and value of the internal tag that stores it. Returns `None` for
/// KEEP, or if not all dnodes support TTL yet.
pub(super) fn lifetime_tag(context: &mut StatementContext, expiry: Expiry) -> Option<(ColumnId, Value)> {
    match (expiry_applies(context, expiry, false), expiry) {
        (true, Expiry::TtlDays(days)) => Some((Ttl::TAG, resolve_ttl(context, days).map_or(Value::Null, Ttl::value))),
        _ => None,
    }
}

fn resolve_ttl(context: &StatementContext, days: u32) -> Option<Ttl> {
    Ttl::new(days, wall_clock_us() / 1000 - context.plane().clock_lead_ms())
}

/// Returns whether a TTL or KEEP option takes effect on a table. `stable` is true for a super table. KEEP applies
/// only to super tables, and TTL only to other tables. Both need support from all dnodes.
///
/// An option without effect causes a NOTICE. It is not an error, because older releases accept both on any table.
fn expiry_applies(context: &mut StatementContext, expiry: Expiry, stable: bool) -> bool {
    let why = match expiry {
        Expiry::TtlDays(_) if stable => "TTL is accepted but has no effect on a super table: use KEEP",
        Expiry::KeepMinutes(_) if !stable => {
            "KEEP is accepted but has no effect: it applies only to super tables and databases"
        }
        _ if context.plane().catalog().level >= feature_level::PRESETS => return true,
        _ => "TTL and KEEP are accepted but have no effect: set them again after all dnodes are upgraded",
    };
    context.notice("00000", why.to_owned());
    false
}
