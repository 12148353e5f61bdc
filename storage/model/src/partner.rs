//! The catalog's memory of a database's *partner*, the database of another cluster that it is or was paired with.
//!
//! Unlike the links of [`crate::replication`], these records outlast `DROP REPLICA`. They say which cluster writes each plain table, when
//! names were changed, and how much of the partner's history this cluster has seen.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::catalog::{Catalog, CatalogChange};
use crate::id::{ColumnId, DatabaseId, Suid};
use crate::pair::Site;
use crate::presets::Values;
use crate::replication::{Joined, Other, Outbound, ReplicationChange, UserState};
use crate::{Result, error};

/// All such records of a cluster. Empty below [`crate::level::PARTNERS`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Partners {
    /// The partner of each database that is or was paired.
    pub databases: BTreeMap<DatabaseId, Arc<Partner>>,
    /// The dates of the relations that were altered or joined.
    pub dates: Arc<BTreeMap<Suid, Arc<RelationDates>>>,
    /// The latest starts of this cluster's dnodes, by the writer number that each took.
    pub starts: BTreeMap<u64, Start>,
    /// The time at which a user of each name was last dropped, in milliseconds since the epoch.
    pub users_dropped_ms: BTreeMap<String, i64>,
    /// For each replica that was created in both directions, the name of the opposite one at its source.
    pub opposites: BTreeMap<String, String>,
}

/// The partner of one database.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Partner {
    /// Its identity.
    pub other: Other,
    /// Whether there is or was an inbound link.
    pub has_taken: bool,
    /// Whether there is or was an outbound link.
    pub has_given: bool,
    /// Set by a forced takeover: writers do not wait for the subscriber until it has caught up.
    pub sync_suspended: bool,
    /// The newest state of the partner's catalog that something was taken from.
    pub seen: Option<CatalogPosition>,
    /// The plain tables that are or were written by the partner. All others are this cluster's.
    pub tables: BTreeMap<Suid, Ownership>,
    /// Whether the partner has lost rows that it had sent here, although its catalog is whole.
    pub has_lost_rows: bool,
    /// The comparison that follows the restart of a link in one direction.
    pub check: ContentCheck,
}

/// A first copy brings no deletes. So a sink whose own rows do not travel is compared with its source after the link has begun again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ContentCheck {
    /// None is needed, the two were equal, or an operator has accepted the differences.
    #[default]
    Done,
    /// It has not ended, with the reason why the last attempt has failed.
    Pending(Option<String>),
    /// It has found differences, of which this is the first.
    Different(String),
}

/// One start of a dnode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Start {
    /// Milliseconds since the epoch. A data directory that was put back repeats writer numbers, but not their times.
    pub time_ms: i64,
    /// The index of the catalog before it.
    pub index: u64,
}

/// A point in the history of a catalog.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogPosition {
    /// The latest start, with its writer number.
    pub start: Option<(u64, Start)>,
    /// The index of the catalog.
    pub index: u64,
}

/// Says which cluster writes a plain table. Only one can, since both would give out the same row ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ownership {
    /// Grows whenever the table changes hands. Of two records, the one with the higher term holds.
    pub term: u64,
    /// The id of the cluster that writes it.
    pub writer: u64,
    /// After a forced takeover: the checksum of the rows that the writer began with. A former original that has another one was changed
    /// since, if only by a delete. It is cleared when an operator decides about those changes.
    pub inherited: Option<u64>,
    /// The state of the table in this cluster.
    pub role: Role,
    /// The partner's role, if that keeps the two tables different although this cluster is the writer.
    pub dispute: Option<Role>,
}

/// The state of a plain table in one cluster of a pair.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// It is written here.
    Original,
    /// It follows the partner's.
    Copy,
    /// The partner has handed it over. It becomes the original when the partner's last rows have arrived.
    Offered,
    /// It was written here, and is to be compared with the partner's before it is replaced.
    Unchecked,
    /// It has changes that the partner's lacks, and stays as it is until an operator decides.
    Diverged,
    /// It is to be replaced by the partner's. The number tells one attempt from another.
    Stale(u64),
}

impl Ownership {
    /// Returns the record of a table that has never changed hands.
    #[must_use]
    pub const fn new(writer: u64, role: Role) -> Self {
        Self { term: 0, writer, inherited: None, role, dispute: None }
    }

    /// Whether the rows that the partner sends for the table are applied.
    #[must_use]
    pub const fn follows(&self) -> bool {
        matches!(self.role, Role::Copy | Role::Offered)
    }

    /// Describes what keeps the two tables different until somebody acts.
    const fn problem(&self) -> Option<&'static str> {
        Some(match (self.role, self.dispute) {
            (Role::Diverged, _) => {
                "has rows here that the source's original lacks, or deletes that never reached it. Save the table with \
                 CREATE TABLE … AS and TRUNCATE it here, or say TAKE OVER FORCE here to keep this version"
            }
            (_, Some(Role::Original)) => {
                "is written here, and the source has not given it up yet. It does so when it takes this cluster's changes"
            }
            (_, Some(_)) => {
                "has rows at the source, or deletes, that the original here lacks. SHOW REPLICAS there says what to do"
            }
            (_, None) => return None,
        })
    }
}

/// The times at which the parts of a relation were last changed, in milliseconds since the epoch; 0 means never.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelationDates {
    /// Of its name.
    pub name_ms: i64,
    /// Of its comment.
    pub comment_ms: i64,
    /// Of its columns and tags. One that is missing is as old as the relation.
    pub columns: BTreeMap<ColumnId, ColumnDates>,
}

/// The same of a column or tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ColumnDates {
    /// The time of its creation, the cluster that created it, and its id there. Columns stand in this order.
    pub rank: (i64, u64, ColumnId),
    /// Of its name.
    pub name_ms: i64,
    /// Of its compression.
    pub compression_ms: i64,
}

/// A user as it travels to the partner.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct UserRecord {
    /// The user, and the time of its last change.
    pub state: UserState,
    /// False if an older version has made that change, and only the time of the user's creation is known.
    pub is_dated: bool,
    /// See [`Partners::users_dropped_ms`]; 0 means never.
    pub dropped_ms: i64,
    /// Its ALTER USER … SET.
    pub settings: Values,
}

/// One step of the catalog that needs [`crate::level::PARTNERS`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum PartnerChange {
    /// Begins one or both links of a database.
    Begin(Beginning),
    /// Takes up changes of the source's catalog, over this link.
    Join(u64, SchemaChanges),
    /// Records how far the catalog of a database's partner was seen.
    Seen(DatabaseId, CatalogPosition),
    /// Changes the ownership of plain tables of a database.
    Transfer(DatabaseId, Vec<Transfer>),
    /// Sets [`Partner::sync_suspended`].
    SuspendSync(DatabaseId, bool),
    /// Takes up those of the source's users that were changed later than here. The site is this cluster's.
    Users(Vec<UserRecord>, Site),
    /// Adds an entry to [`Partners::opposites`].
    Opposite(String, String),
    /// Sets [`Partner::has_lost_rows`] for the source of this link.
    LostRows(u64),
    /// Records the outcome of a comparison over this link.
    Checked(u64, ContentCheck),
}

impl From<PartnerChange> for CatalogChange {
    fn from(change: PartnerChange) -> Self {
        ReplicationChange::Partner(change).into()
    }
}

/// The links that a database begins in one step.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Beginning {
    /// The database.
    pub database: DatabaseId,
    /// Its partner.
    pub other: Other,
    /// The inbound link, with the name of its replica.
    pub inbound: Option<(u64, String)>,
    /// The outbound link. It replaces an earlier one.
    pub outbound: Option<Outbound>,
    /// Whether the inbound link may replace an earlier one.
    pub restarts: bool,
    /// Whether this cluster has lost changes that the partner has seen.
    pub own_loss: bool,
    /// Whether the partner has lost changes that this cluster has seen.
    pub partner_loss: bool,
    /// Whether this cluster may keep rows that the partner has deleted: see [`ContentCheck`].
    pub needs_check: bool,
    /// The plain tables that this cluster gives up.
    pub transfers: Vec<Transfer>,
}

/// Changes of the source's catalog that are taken up in one step.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SchemaChanges {
    /// The state of that catalog.
    pub position: CatalogPosition,
    /// Its relations and views that are new, changed or gone.
    pub joined: Vec<Joined>,
    /// The dates of those relations, by their suids there.
    pub dates: BTreeMap<Suid, Arc<RelationDates>>,
    /// SERIAL counters that are ahead of those here, by the ids here.
    pub serials: Vec<(Suid, ColumnId, i64)>,
    /// The resulting changes of ownership.
    pub transfers: Vec<Transfer>,
}

/// Replaces the ownership record of a plain table. It is refused with 40001 if the record has changed meanwhile.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transfer {
    /// The table.
    pub suid: Suid,
    /// The record that was read.
    pub from: Ownership,
    /// The new one.
    pub to: Ownership,
}

impl Catalog {
    /// Returns the partner that a database has or had.
    #[must_use]
    pub fn partner(&self, database: DatabaseId) -> Option<&Partner> {
        self.partners.databases.get(&database).map(|partner| &**partner)
    }

    /// Returns the ownership records of a database's plain tables.
    pub fn ownerships(&self, database: DatabaseId) -> impl Iterator<Item = (Suid, Ownership)> + '_ {
        self.partner(database).into_iter().flat_map(|partner| &partner.tables).map(|(suid, record)| (*suid, *record))
    }

    /// Returns the ownership record of a relation. Without one it is this cluster's original.
    #[must_use]
    pub fn ownership(&self, database: DatabaseId, suid: Suid) -> Ownership {
        let record = self.partner(database).and_then(|partner| partner.tables.get(&suid));
        record.copied().unwrap_or(Ownership::new(self.cluster_id, Role::Original))
    }

    /// Refuses a write to a plain table that the other cluster writes.
    ///
    /// # Errors
    ///
    /// 25006.
    pub fn check_writable(&self, database: DatabaseId, suid: Suid) -> Result<()> {
        let Some(inbound) = self.inbound(database) else { return Ok(()) };
        let is_copy = match self.partner(database) {
            Some(_) => self.ownership(database, suid).role != Role::Original,
            None => inbound.twins.values().any(|twin| twin.copy && twin.own == suid),
        };
        if !is_copy {
            return Ok(());
        }
        let hint = match self.partner(database) {
            Some(_) => "Write to it there, or say TAKE OVER here; TAKE OVER FORCE if that cluster is lost".to_owned(),
            None => format!(
                "Write to it there. If that is lost, DROP REPLICA {} FORCE makes this the original",
                inbound.replica
            ),
        };
        let name = self.relation_name(suid);
        Err(error!(ReadOnlySqlTransaction, "plain table \"{name}\" is a copy of the other cluster's").with_hint(hint))
    }

    /// Returns the reason why the inbound link of a database does not make the two sides equal, if there is one.
    #[must_use]
    pub fn interruption(&self, database: DatabaseId) -> Option<String> {
        let replica = &self.inbound(database)?.replica;
        self.link_failure(database).or_else(|| match &self.partner(database)?.check {
            ContentCheck::Done | ContentCheck::Pending(None) => None,
            ContentCheck::Pending(Some(why)) => Some(format!("the two sides could not be compared yet: {why}")),
            ContentCheck::Different(first) => Some(format!(
                "changes arrive, but this cluster differs from the source since the link began again ({first}). \
                 VERIFY REPLICA {replica} lists the differences, and with REPAIR deletes the rows that only this cluster has. \
                 ALTER REPLICA {replica} ACCEPT DIFFERENCES keeps them"
            )),
        })
    }

    /// Returns the reason why the inbound link of a database holds changes back, if it does.
    #[must_use]
    pub fn link_failure(&self, database: DatabaseId) -> Option<String> {
        let note = self.inbound(database)?.notes.values().next().cloned();
        note.or_else(|| self.describe_disputes(database))
    }

    /// Names all plain tables that the two clusters disagree about, grouped by the problem.
    fn describe_disputes(&self, database: DatabaseId) -> Option<String> {
        let mut problems: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for (suid, record) in self.ownerships(database) {
            if let Some(problem) = record.problem() {
                problems.entry(problem).or_default().push(format!("\"{}\"", self.relation_name(suid)));
            }
        }
        let describe = |(problem, names): (&str, Vec<String>)| match names.as_slice() {
            [name] => format!("plain table {name} {problem}"),
            _ => format!("each of the plain tables {} {problem}", names.join(", ")),
        };
        (!problems.is_empty()).then(|| problems.into_iter().map(describe).collect::<Vec<_>>().join("; "))
    }

    /// Whether a forced takeover has ended the waiting of a database's writers for its subscriber.
    #[must_use]
    pub fn is_sync_suspended(&self, database: DatabaseId) -> bool {
        self.partner(database).is_some_and(|partner| partner.sync_suspended)
    }

    fn relation_name(&self, suid: Suid) -> &str {
        self.relation(suid).map_or("", |(_, relation)| relation.name.as_str())
    }
}
