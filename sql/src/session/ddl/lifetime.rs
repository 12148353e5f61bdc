//! TTL of tables and KEEP of super tables, as statements set them. The cluster drops and deletes by them.

use model::catalog::{CatalogChange, Database};
use model::presets::{Lifetime, PresetChange, Ttl};
use model::schema::RelationKind;
use model::{ColumnId, Result, Suid, Value, level};

use crate::session::Session;
use syntax::statement::Expiry;

impl Session {
    /// Of a relation.
    pub(super) async fn set_lifetime(
        &mut self,
        database: &Database,
        suid: Suid,
        kind: RelationKind,
        expiry: Expiry,
    ) -> Result<()> {
        if !self.takes(expiry, kind == RelationKind::Super) {
            return Ok(());
        }
        let lifetime = match expiry {
            Expiry::TtlDays(days) => self.ttl(days).map(Lifetime::Ttl),
            Expiry::KeepMinutes(minutes) => {
                if minutes > database.options.keep_minutes[2] {
                    self.notice("00000", format!("KEEP of database \"{}\" is shorter: rows go by that", database.name));
                }
                (minutes > 0).then_some(Lifetime::KeepMinutes(minutes))
            }
        };
        self.plane().define(CatalogChange::Preset(PresetChange::Lifetime(suid, lifetime))).await.map(drop)
    }

    /// The hidden tag that says it of a child.
    pub(super) fn lifetime_tag(&mut self, expiry: Expiry) -> Option<(ColumnId, Value)> {
        match (self.takes(expiry, false), expiry) {
            (true, Expiry::TtlDays(days)) => Some((Ttl::TAG, self.ttl(days).map_or(Value::Null, Ttl::value))),
            _ => None,
        }
    }

    fn ttl(&self, days: u32) -> Option<Ttl> {
        Ttl::new(days, crate::session::wall_us() / 1000 - self.plane().ahead_ms())
    }

    /// Whether it has an effect. The first release accepted both on every table, so a NOTICE says why not.
    fn takes(&mut self, expiry: Expiry, stable: bool) -> bool {
        let why = match expiry {
            Expiry::TtlDays(_) if stable => "TTL is accepted without effect: a super table takes KEEP",
            Expiry::KeepMinutes(_) if !stable => {
                "KEEP is accepted without effect: it is for super tables and databases"
            }
            _ if self.plane().catalog().level >= level::PRESETS => return true,
            _ => "TTL and KEEP are accepted without effect: say them again when all dnodes are upgraded",
        };
        self.notice("00000", why.to_owned());
        false
    }
}
