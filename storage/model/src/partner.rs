//! The catalog's records about a database's *partner*: the database of another cluster that it is or was paired with.
//!
//! Unlike the links of [`crate::replication`], these records remain after `DROP REPLICA`. They record which cluster
//! writes each plain table, when names were changed, and how much of the partner's history this cluster has seen.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::catalog::{Catalog, CatalogChange};
use crate::id::{ColumnId, DatabaseId, Suid};
use crate::pair::Site;
use crate::presets::SettingValues;
use crate::replication::{Outbound, RemoteDatabase, ReplicationChange, SourceSchemaChange, UserState};
use crate::{Result, error};

/// All partner records of a cluster. Empty below feature level [`crate::feature_level::PARTNERS`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Partners {
    /// The partner of each database that is or was paired.
    pub databases: BTreeMap<DatabaseId, Arc<Partner>>,
    /// The modification times of the relations that were altered, or merged with the partner's.
    pub dates: Arc<BTreeMap<Suid, Arc<RelationDates>>>,
    /// The most recent process starts of this cluster's dnodes, keyed by the writer id (incarnation) that each process
    /// allocated at startup.
    pub starts: BTreeMap<u64, DnodeStart>,
    /// The time at which a user of each name was last dropped, in milliseconds since the epoch.
    pub users_dropped_ms: BTreeMap<String, i64>,
    /// For each replica that was created in both directions, the name of the reverse replica at its source.
    pub reverse_replicas: BTreeMap<String, String>,
}

/// The record about the partner of one database.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Partner {
    /// The partner's cluster id and database id.
    pub other: RemoteDatabase,
    /// Whether there is or was an inbound link.
    pub had_inbound: bool,
    /// Whether there is or was an outbound link.
    pub had_outbound: bool,
    /// Whether a forced takeover has suspended synchronous replication. Writes then do not wait for the subscriber
    /// until it has caught up.
    pub sync_suspended: bool,
    /// The newest position in the partner's catalog from which a change was applied.
    pub seen: Option<CatalogPosition>,
    /// The plain tables that are or were written by the partner. This cluster writes all others.
    pub tables: BTreeMap<Suid, Ownership>,
    /// Whether the partner has lost rows that it had sent here, although its catalog is intact.
    pub has_lost_rows: bool,
    /// The state of the content comparison with the source, which runs after a one-way link is restarted.
    pub check: ContentCheck,
}

/// The state of the comparison of a sink with its source after a link restarts. An initial copy transfers no deletes,
/// so a sink that does not send its own rows back may keep rows that the source has deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ContentCheck {
    /// No comparison is needed, the two sides were equal, or an operator has accepted the differences.
    #[default]
    Done,
    /// The comparison has not finished. Holds the error of the last attempt, if it failed.
    Pending(Option<String>),
    /// The comparison has found differences. Holds a description of the first one.
    Different(String),
}

/// One start of a dnode. Partner clusters use it to detect a data directory that was replaced by an older copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnodeStart {
    /// The start time in milliseconds since the epoch. A data directory that was replaced by an older copy repeats
    /// writer incarnations, but not their times.
    pub time_ms: i64,
    /// The catalog index just before the start.
    pub index: u64,
}

/// A point in the history of a catalog.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogPosition {
    /// The latest dnode start, with its writer incarnation.
    pub start: Option<(u64, DnodeStart)>,
    /// The index of the catalog.
    pub index: u64,
}

/// Records which cluster writes a plain table. Only one can, since both would assign the same row ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ownership {
    /// A counter that increases whenever the owner changes. Of two records, the one with the higher term wins.
    pub term: u64,
    /// The id of the cluster that writes the table.
    pub writer: u64,
    /// After a forced takeover, the checksum of the rows that the new writer started with. If the previous writer's
    /// table has a different checksum, it has changes that the new writer lacks, possibly only deletes. The field is
    /// cleared when an operator resolves those changes.
    pub inherited: Option<u64>,
    /// The state of the table in this cluster.
    pub role: TableRole,
    /// The table's role in the partner cluster. Set only if this cluster is the writer and that role prevents the
    /// partner's table from converging with the local one.
    pub dispute: Option<TableRole>,
}

/// The state of a plain table in one cluster of a pair.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TableRole {
    /// This cluster writes the table.
    Original,
    /// The table is a read-only copy of the partner's.
    Copy,
    /// The partner has transferred ownership. The table becomes the original when the partner's last rows have arrived.
    Offered,
    /// The table used to be written here, and must be compared with the partner's before it is replaced.
    Unchecked,
    /// The table has changes that the partner's lacks. It stays unchanged until an operator resolves the conflict.
    Diverged,
    /// The table will be replaced by the partner's. The number identifies the attempt.
    Stale(u64),
}

impl Ownership {
    /// Returns the record of a table whose owner has never changed.
    #[must_use]
    pub const fn new(writer: u64, role: TableRole) -> Self {
        Self { term: 0, writer, inherited: None, role, dispute: None }
    }

    /// Returns whether the rows that the partner sends for the table are applied.
    #[must_use]
    pub const fn accepts_partner_rows(&self) -> bool {
        matches!(self.role, TableRole::Copy | TableRole::Offered)
    }

    /// Describes the conflict, if any, that keeps the two tables different until an operator acts.
    const fn describe_conflict(&self) -> Option<&'static str> {
        Some(match (self.role, self.dispute) {
            (TableRole::Diverged, _) => {
                "has inserted or deleted rows here that never reached the original at the source. Save the \
                     table with CREATE TABLE … AS and TRUNCATE it here, or run TAKE OVER FORCE here to keep this \
                     version"
            }
            (_, Some(TableRole::Original)) => {
                "is written here, but the source still considers itself the owner. The source gives up \
                     ownership when it receives this cluster's changes"
            }
            (_, Some(_)) => {
                "has inserted or deleted rows at the source that never reached the original here. Run SHOW \
                     REPLICAS at the source for instructions"
            }
            (_, None) => return None,
        })
    }
}

/// The times at which the parts of a relation were last changed, in milliseconds since the epoch; 0 means never.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelationDates {
    /// The time of the last rename.
    pub name_ms: i64,
    /// The time of the last change of the comment.
    pub comment_ms: i64,
    /// The times for the columns and tags. A column without an entry is as old as the relation.
    pub columns: BTreeMap<ColumnId, ColumnDates>,
}

/// The times at which a column or tag was created and last changed, in milliseconds since the epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ColumnDates {
    /// The sort key that orders the columns: the creation time, the cluster that created the column, and its id there.
    pub rank: (i64, u64, ColumnId),
    /// The time of the last rename.
    pub name_ms: i64,
    /// The time of the last change of the compression.
    pub compression_ms: i64,
}

/// A user as it is replicated to the partner cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct UserRecord {
    /// The user, and the time of its last change.
    pub state: UserState,
    /// Whether the time of the last change is known. If an older version made that change, only the user's creation
    /// time is known.
    pub is_dated: bool,
    /// See [`Partners::users_dropped_ms`]; 0 means never.
    pub dropped_ms: i64,
    /// The user's session defaults (ALTER USER … SET).
    pub settings: SettingValues,
}

/// A catalog change of the partner records. Requires [`crate::feature_level::PARTNERS`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum PartnerChange {
    /// Starts one or both links of a database.
    Begin(LinkStart),
    /// Merges changes of the source's catalog that arrived over this link.
    MergeSchema(u64, SchemaChanges),
    /// Records the position up to which the partner's catalog has been seen.
    Seen(DatabaseId, CatalogPosition),
    /// Changes the ownership of plain tables of a database.
    Transfer(DatabaseId, Vec<OwnershipTransfer>),
    /// Sets [`Partner::sync_suspended`].
    SuspendSync(DatabaseId, bool),
    /// Applies the source's users that were changed later than their local counterparts. The site is this cluster's.
    Users(Vec<UserRecord>, Site),
    /// Adds an entry to [`Partners::reverse_replicas`].
    ReverseReplica(String, String),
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

/// The replication links that a database starts in one catalog change.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LinkStart {
    /// The database.
    pub database: DatabaseId,
    /// The database's partner.
    pub other: RemoteDatabase,
    /// The id of the inbound link, and the name of its replica.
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
    /// The ownership changes for the plain tables that this cluster gives up.
    pub transfers: Vec<OwnershipTransfer>,
}

/// Changes of the source's catalog that the sink merges in one catalog change.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SchemaChanges {
    /// The position in the source's catalog that the changes reflect.
    pub position: CatalogPosition,
    /// The source's relations and views that are new, changed or dropped.
    pub joined: Vec<SourceSchemaChange>,
    /// The modification times of the relations in `joined`, by their suids at the source.
    pub dates: BTreeMap<Suid, Arc<RelationDates>>,
    /// The SERIAL counters that are ahead of the local ones, by local ids.
    pub serials: Vec<(Suid, ColumnId, i64)>,
    /// The resulting changes of ownership.
    pub transfers: Vec<OwnershipTransfer>,
}

/// A compare-and-set of a plain table's ownership record. It fails with 40001 if the record has changed meanwhile.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnershipTransfer {
    /// The table.
    pub suid: Suid,
    /// The expected current record.
    pub from: Ownership,
    /// The new record.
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

    /// Returns the ownership record of a relation. A relation without a stored record is written by this cluster.
    #[must_use]
    pub fn ownership(&self, database: DatabaseId, suid: Suid) -> Ownership {
        let record = self.partner(database).and_then(|partner| partner.tables.get(&suid));
        record.copied().unwrap_or(Ownership::new(self.cluster_id, TableRole::Original))
    }

    /// Rejects a write to a plain table that the partner cluster owns.
    ///
    /// # Errors
    ///
    /// 25006 if the table is a read-only copy.
    pub fn check_writable(&self, database: DatabaseId, suid: Suid) -> Result<()> {
        let Some(inbound) = self.inbound(database) else { return Ok(()) };
        let is_copy = match self.partner(database) {
            Some(_) => self.ownership(database, suid).role != TableRole::Original,
            None => inbound.mappings.values().any(|twin| twin.copy && twin.local == suid),
        };
        if !is_copy {
            return Ok(());
        }
        let hint = match self.partner(database) {
            Some(_) => "Write to the table in the partner cluster, or run TAKE OVER here. Use TAKE OVER FORCE if that \
                 cluster is lost"
                .to_owned(),
            None => format!(
                "Write to the table in the partner cluster. If that cluster is lost, DROP REPLICA {} FORCE \
                     makes this copy the original",
                inbound.replica
            ),
        };
        let name = self.relation_name(suid);
        Err(error!(
            ReadOnlySqlTransaction,
            "plain table \"{name}\" is a read-only copy of the table in the partner cluster"
        )
        .with_hint(hint))
    }

    /// Returns the reason why a database stays different from its source despite its inbound link, if there is one.
    #[must_use]
    pub fn divergence_reason(&self, database: DatabaseId) -> Option<String> {
        let replica = &self.inbound(database)?.replica;
        self.link_failure(database).or_else(|| match &self.partner(database)?.check {
            ContentCheck::Done | ContentCheck::Pending(None) => None,
            ContentCheck::Pending(Some(why)) => {
                Some(format!("could not compare this cluster with the source yet: {why}"))
            }
            ContentCheck::Different(first) => Some(format!(
                "replication is running, but this cluster has differed from the source since the link was \
                     restarted ({first}). VERIFY REPLICA {replica} lists the differences, and with REPAIR \
                     deletes the rows that only this cluster has. ALTER REPLICA {replica} ACCEPT DIFFERENCES \
                     keeps them"
            )),
        })
    }

    /// Returns the reason why the inbound link of a database is not applying some changes, if there is one.
    #[must_use]
    pub fn link_failure(&self, database: DatabaseId) -> Option<String> {
        let note = self.inbound(database)?.notes.values().next().cloned();
        note.or_else(|| self.describe_disputes(database))
    }

    /// Lists all plain tables that the two clusters disagree about, grouped by the problem.
    fn describe_disputes(&self, database: DatabaseId) -> Option<String> {
        let mut problems: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for (suid, record) in self.ownerships(database) {
            if let Some(problem) = record.describe_conflict() {
                problems.entry(problem).or_default().push(format!("\"{}\"", self.relation_name(suid)));
            }
        }
        let describe = |(problem, names): (&str, Vec<String>)| match names.as_slice() {
            [name] => format!("plain table {name} {problem}"),
            _ => format!("each of the plain tables {} {problem}", names.join(", ")),
        };
        (!problems.is_empty()).then(|| problems.into_iter().map(describe).collect::<Vec<_>>().join("; "))
    }

    /// Returns whether a forced takeover has suspended synchronous replication, so that writes to the database do not
    /// wait for its subscriber.
    #[must_use]
    pub fn is_sync_suspended(&self, database: DatabaseId) -> bool {
        self.partner(database).is_some_and(|partner| partner.sync_suspended)
    }

    fn relation_name(&self, suid: Suid) -> &str {
        self.relation(suid).map_or("", |(_, relation)| relation.name.as_str())
    }
}
