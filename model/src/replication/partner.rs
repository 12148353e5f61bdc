//! The catalog's records about a database's *partner*: the database of another cluster that it is or was paired with.
//!
//! Unlike the links of [`crate::replication`], these records remain after `DROP REPLICA`. They record which cluster
//! writes each plain table, when names were changed, and how much of the partner's history this cluster has seen.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::pair::Site;
use crate::catalog::presets::SettingValues;
use crate::catalog::{Catalog, CatalogChange};
use crate::id::{ColumnId, DatabaseId, Suid};
use crate::replication::{Outbound, RemoteDatabase, ReplicationChange, SourceSchemaChange, UserState};
use crate::shared_map::SharedMap;
use crate::{Result, error};

/// The catalog's records of partners: the databases in other clusters with which local databases are or were
/// replicated.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Partners {
    /// For each local database that is or was replicated, the record about its counterpart in the other cluster.
    pub databases: BTreeMap<DatabaseId, Arc<Partner>>,
    /// For each relation, when its name, comment and columns last changed, so that the later change wins between two
    /// clusters. A relation gets an entry when it is altered or receives a definition from the other cluster.
    pub dates: SharedMap<Suid, Arc<RelationDates>>,
    /// The most recent starts of this cluster's dnodes, by the writer id that each process was given. A replication
    /// partner uses this history to detect that this cluster was rolled back to an older copy of its data.
    pub starts: BTreeMap<u64, DnodeStart>,
    /// The time at which a user of each name was last dropped, in milliseconds since the epoch.
    pub users_dropped_ms: SharedMap<String, i64>,
    /// For replication that CREATE REPLICA set up in both directions: maps the name of the local REPLICA object to the
    /// name of the one in the other cluster.
    pub reverse_replicas: BTreeMap<String, String>,
}

/// This cluster's record of a partner: the database in another cluster with which a local database is or was
/// replicated.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Partner {
    /// The partner's cluster id and database id.
    pub other: RemoteDatabase,
    /// Whether this database has ever had a replication link that receives changes from the partner cluster.
    pub had_inbound: bool,
    /// Whether this database has ever had a replication link that sends changes to the partner cluster.
    pub had_outbound: bool,
    /// Whether TAKE OVER FORCE has suspended synchronous replication. Writes are then acknowledged without waiting for
    /// the other cluster, until that cluster has caught up.
    pub sync_suspended: bool,
    /// The latest point in the partner cluster's catalog history from which this cluster has applied a change. If the
    /// partner's history no longer contains it, the partner was rolled back.
    pub seen: Option<CatalogPosition>,
    /// Records which of the two clusters may write each plain table. A table without an entry is written by this
    /// cluster.
    pub tables: BTreeMap<Suid, Ownership>,
    /// Whether the partner cluster has lost rows that it had already replicated to this one. This needs a flag because
    /// the partner's catalog is intact and does not reveal the loss.
    pub has_lost_rows: bool,
    /// The state of the check that this database has the same rows as its replication source. The check runs after
    /// one-way replication is restarted.
    pub check: ContentCheck,
}

/// The state of the check that a replicated database matches its source after replication restarts. A restart copies
/// rows but not past deletes, so in one-way replication the receiver may keep rows that the source has deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ContentCheck {
    /// Nothing is left to check. Either no comparison was needed, or the two databases were equal, or an operator has
    /// accepted their differences.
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
    /// The time at which the dnode started, in milliseconds since the epoch. It distinguishes two starts with the same
    /// writer id. Writer ids repeat after a cluster is rolled back to an older copy of its data.
    pub time_ms: i64,
    /// The index of the catalog's last log entry before the one that recorded this start.
    pub index: u64,
}

/// A point in the history of a cluster's catalog. A log index alone is ambiguous: indexes repeat after a data directory
/// is replaced by an older copy. So the position also says which dnode process had started last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogPosition {
    /// The dnode process that had started last at this point: its writer id, and the record of its start.
    pub start: Option<(u64, DnodeStart)>,
    /// The index of the last log entry that the catalog had applied.
    pub index: u64,
}

/// Records which cluster writes a plain table. Only one can, since both would assign the same row ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ownership {
    /// A counter that increases whenever the right to write the table passes to the other cluster. If the two clusters'
    /// records disagree, the higher term wins.
    pub term: u64,
    /// The id of the cluster that writes the table.
    pub writer: u64,
    /// The checksum of the rows that the new owner had when it ran TAKE OVER FORCE. It is compared with the former
    /// owner's checksum. A mismatch reveals changes that were never replicated, even if they were only deletes. The
    /// field is cleared when an operator resolves the conflict.
    pub inherited: Option<u64>,
    /// Whether this cluster's table is the writable original, a read-only copy, or in transition between the two.
    pub role: TableRole,
    /// Why the partner cluster does not apply this cluster's writes to the table, or `None` if there is no conflict.
    /// `Original` means that the partner also claims to own the table. `Diverged` means that the partner has
    /// conflicting changes.
    pub dispute: Option<TableRole>,
}

/// The role of a replicated plain table in one of the two clusters. Clients may write the table only where its role is
/// `Original`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TableRole {
    /// This cluster writes the table.
    Original,
    /// The table is a read-only copy of the partner's.
    Copy,
    /// The partner cluster has handed over the right to write the table. It becomes writable here once the partner's
    /// last rows have arrived.
    Offered,
    /// This cluster has lost the right to write the table. Before the partner cluster's rows replace the local ones,
    /// the two must be compared so that no local change is lost.
    Unchecked,
    /// The local table has changes that never reached the partner cluster. It is left as it is until an operator
    /// resolves the conflict.
    Diverged,
    /// The local rows are outdated, and will be replaced by a fresh copy from the partner cluster. The number
    /// identifies the attempt to copy them.
    Stale(u64),
}

impl Ownership {
    /// Creates the initial record (term 0) for a plain table that the cluster with the id `writer` writes.
    #[must_use]
    pub const fn new(writer: u64, role: TableRole) -> Self {
        Self { term: 0, writer, inherited: None, role, dispute: None }
    }

    /// Returns whether the rows that the partner sends for the table are applied.
    #[must_use]
    pub const fn accepts_partner_rows(&self) -> bool {
        matches!(self.role, TableRole::Copy | TableRole::Offered)
    }

    /// Returns a message for the operator if a conflict keeps a plain table different in the two clusters. The text is
    /// meant to follow the table's name.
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
    /// When the relation was last renamed, in milliseconds since the epoch; 0 means never.
    pub name_ms: i64,
    /// The time of the last change of the comment.
    pub comment_ms: i64,
    /// When each column and tag was created and last changed. One without an entry is unchanged since the relation was
    /// created.
    pub columns: BTreeMap<ColumnId, ColumnDates>,
}

/// The times at which a column or tag was created and last changed, in milliseconds since the epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ColumnDates {
    /// The sort key that gives columns the same order in both clusters: the column's creation time, the id of the
    /// cluster that created it, and its column id in that cluster.
    pub rank: (i64, u64, ColumnId),
    /// The time of the last rename.
    pub name_ms: i64,
    /// The time of the last change of the compression.
    pub compression_ms: i64,
}

/// The data about one user account that is sent to the partner cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct UserRecord {
    /// The user, and the time of its last change.
    pub state: UserState,
    /// Whether the time in `state` is that of the user's last change. If false, it is the user's creation time, because
    /// an older server version did not record the time of the change.
    pub is_dated: bool,
    /// When a user with this name was last dropped, in milliseconds since the epoch; 0 means never.
    pub dropped_ms: i64,
    /// The user's session defaults (ALTER USER … SET).
    pub settings: SettingValues,
}

/// A catalog change to what this cluster remembers about the clusters that it replicates with.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum PartnerChange {
    /// Starts replicating a database from another cluster, to it, or in both directions.
    Begin(LinkStart),
    /// Merges schema changes from the source cluster into the local catalog. The number is the id of the replication
    /// link over which they arrived.
    MergeSchema(u64, SchemaChanges),
    /// Records the latest position in the partner cluster's catalog that this database has seen. It is used to detect
    /// that the partner was later rolled back to an older copy of its data.
    Seen(DatabaseId, CatalogPosition),
    /// Changes which of the two clusters may write these plain tables of a database.
    Transfer(DatabaseId, Vec<OwnershipTransfer>),
    /// Suspends (true) or resumes (false) synchronous replication of a database; see [`Partner::sync_suspended`].
    SuspendSync(DatabaseId, bool),
    /// Copies user accounts from the source cluster where they are newer than the local ones. The [`Site`] identifies
    /// this cluster, and breaks ties between equal times.
    Users(Vec<UserRecord>, Site),
    /// Records that a local REPLICA object (first name) has a counterpart in the other cluster (second name), which
    /// replicates in the opposite direction.
    ReverseReplica(String, String),
    /// Records that the source of the replication link with this id has lost rows that it had already sent here.
    LostRows(u64),
    /// Records whether a database's rows match those of its source. The number is the id of the replication link.
    Checked(u64, ContentCheck),
    /// Records the feature level of the cluster with this id, which replicates from this one.
    SinkLevel(u64, u32),
    /// Copies users and privileges from the source cluster where they are newer than the local ones.
    MergeAccess(Box<crate::access::transfer::SourceAccess>),
    /// Like [`Self::MergeSchema`], with the privileges on the arriving objects.
    MergeSchemaWithAccess(u64, Box<crate::access::transfer::SchemaWithAccess>),
}

impl From<PartnerChange> for CatalogChange {
    fn from(change: PartnerChange) -> Self {
        ReplicationChange::Partner(change).into()
    }
}

/// The arguments for starting replication between a local database and one in another cluster. One catalog change can
/// start either direction or both.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LinkStart {
    /// The local database to replicate.
    pub database: DatabaseId,
    /// The database in the other cluster to replicate with.
    pub other: RemoteDatabase,
    /// The new link for receiving changes, if any. Holds the link's id and the name given in CREATE REPLICA.
    pub inbound: Option<(u64, String)>,
    /// The link to start for sending changes to the other cluster, if any. It replaces an existing one.
    pub outbound: Option<Outbound>,
    /// Whether replication is being restarted, so that the new inbound link replaces an existing one instead of
    /// failing.
    pub restarts: bool,
    /// Whether this cluster has lost changes that it had already replicated to the partner cluster.
    pub own_loss: bool,
    /// Whether the partner cluster has lost changes that it had already replicated to this cluster.
    pub partner_loss: bool,
    /// Whether to compare the two databases once replication has started. The comparison finds rows that the partner
    /// has deleted but this cluster still has. See [`ContentCheck`].
    pub needs_check: bool,
    /// The new ownership records of the plain tables that this cluster stops writing when the links start.
    pub transfers: Vec<OwnershipTransfer>,
}

/// A batch of schema changes from a replication source, which the receiving cluster merges into its catalog atomically.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SchemaChanges {
    /// The position in the source's catalog that the changes reflect.
    pub position: CatalogPosition,
    /// The source's relations and views that are new, changed or dropped.
    pub joined: Vec<SourceSchemaChange>,
    /// The modification times of each changed relation's name, comment and columns. The key is the relation's id in the
    /// source cluster.
    pub dates: BTreeMap<Suid, Arc<RelationDates>>,
    /// The SERIAL counters that must be advanced to match the source cluster: local table id, local column id, and next
    /// value.
    pub serials: Vec<(Suid, ColumnId, i64)>,
    /// Updates to the records of which cluster may write each plain table.
    pub transfers: Vec<OwnershipTransfer>,
}

/// A compare-and-set of the record that says which cluster may write a plain table. It fails with a serialization
/// failure (40001) if the record has changed meanwhile.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnershipTransfer {
    /// The table.
    pub suid: Suid,
    /// The expected current ownership record. The transfer fails if the table has a different one.
    pub from: Ownership,
    /// The ownership record that the table gets.
    pub to: Ownership,
}

impl Catalog {
    /// Returns what the catalog knows about the partner of `database`. The partner is its current or former replication
    /// counterpart in another cluster.
    #[must_use]
    pub fn partner(&self, database: DatabaseId) -> Option<&Partner> {
        self.partners.databases.get(&database).map(|partner| &**partner)
    }

    /// Returns the stored records of which cluster may write each plain table of a replicated database.
    pub fn ownerships(&self, database: DatabaseId) -> impl Iterator<Item = (Suid, Ownership)> + '_ {
        self.partner(database).into_iter().flat_map(|partner| &partner.tables).map(|(suid, record)| (*suid, *record))
    }

    /// Returns the record of which cluster may write a relation. If none is stored, the result names this cluster.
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

    /// Returns a message for the operator if a replicated database may not match its source: some changes are blocked,
    /// or a comparison has failed or found differences.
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

    /// Returns a message that lists the plain tables with a replication conflict, grouped by the kind of conflict.
    /// `None` if there are none.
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

    /// Returns whether TAKE OVER FORCE has suspended synchronous replication, so that writes to the database do not
    /// wait for the other cluster.
    #[must_use]
    pub fn is_sync_suspended(&self, database: DatabaseId) -> bool {
        self.partner(database).is_some_and(|partner| partner.sync_suspended)
    }

    fn relation_name(&self, suid: Suid) -> &str {
        self.relation(suid).map_or("", |(_, relation)| relation.name.as_str())
    }
}
