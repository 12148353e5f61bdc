//! Forces the mnode group to have this dnode as its only member, without a quorum.
//!
//! This is needed in two cases. A dnode that has never had peers is started with a different endpoint
//! ([`update_endpoint`]), or an operator declares that the quorum of the mnode group is lost for good.
//!
//! The group must not be running. Its whole log is applied, the changed catalog is stored as a state after the end of
//! the log, and the log restarts from there. Any dnode that follows the group later therefore receives that state as a
//! snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use model::VgroupId;
use model::catalog::Catalog;
use model::options::FsyncPolicy;
use storage::files::LogFiles;
use storage::wal::Wal;

use crate::catalog::mnode_replica;
use crate::mnode;
use crate::raft::log_store::LogStore;
use crate::raft::types::{LogId, Member, Membership, StoredMembership, log_id, position};

/// The log and state machine of the mnode group, opened without starting Raft.
pub(super) struct OfflineMnode {
    log: LogStore,
    machine: mnode::CatalogMachine,
}

impl OfflineMnode {
    /// Loads the catalog and applies all entries in the log to it. Writes nothing.
    pub(super) fn open(files: Arc<dyn LogFiles>, wal: &Wal) -> io::Result<Self> {
        use crate::raft::machine::StateMachine;
        let log = LogStore::open(wal, VgroupId::MNODE, FsyncPolicy::Always)?;
        let machine = mnode::CatalogMachine::open(files, Some(&log.log().state()))?;
        let (applied, _) = machine.applied()?;
        for entry in log.entries_after(applied.as_ref().map(position))? {
            machine.apply(entry.log_id, entry.payload)?;
        }
        Ok(Self { log, machine })
    }

    /// Returns the catalog with the whole log applied.
    pub(super) fn catalog(&self) -> Arc<Catalog> {
        self.machine.catalog()
    }

    /// Returns the last known membership of the mnode group.
    pub(super) fn members(&self) -> io::Result<StoredMembership> {
        use crate::raft::machine::StateMachine;
        self.machine.applied().map(|(_, members)| members)
    }

    /// Returns the id of the last log entry.
    pub(super) fn last_log_id(&self) -> Option<LogId> {
        self.log.last_position().map(log_id)
    }

    /// Makes `member` the only member of the mnode group, and stores the catalog as modified by `change`.
    pub(super) async fn force_single_voter(self, member: Member, change: impl FnOnce(&mut Catalog)) -> io::Result<()> {
        use crate::raft::machine::StateMachine;
        let (applied, _) = self.machine.applied()?;
        let replica = mnode_replica(member.dnode);
        let at = self.log.next_term_position(replica, applied.as_ref().map(position))?;
        let members = Membership::new(vec![BTreeSet::from([replica])], BTreeMap::from([(replica, member)]));
        self.log.save_vote_for(at).await?;
        self.machine.force_state(log_id(at), members.map_err(io::Error::other)?, change)?;
        self.log.purge_through(at).await
    }
}

/// Updates the endpoint in the catalog when the only dnode of a cluster starts at a new address. Does nothing once
/// another dnode has joined, because peers know this one by its old endpoint.
///
/// `stored` is the catalog as last saved to its file. If it already has the current endpoint, the log is not read.
///
/// `is_copy` says whether the data directory is a copy. A copy that starts at a new address also stops replicating from
/// other clusters.
pub(super) async fn update_endpoint(
    stored: &Catalog,
    files: Arc<dyn LogFiles>,
    wal: &Wal,
    member: Member,
    is_copy: bool,
) -> io::Result<()> {
    if stored.dnodes.get(&member.dnode).is_some_and(|registered| registered.endpoint == member.endpoint) {
        return Ok(());
    }

    let metadata = OfflineMnode::open(files, wal)?;
    let catalog = metadata.catalog();
    let has_other_dnodes = catalog.dnodes.keys().any(|dnode| *dnode != member.dnode && catalog.has_joined(*dnode));
    let Some(registered) =
        catalog.dnodes.get(&member.dnode).filter(|registered| registered.endpoint != member.endpoint)
    else {
        return Ok(());
    };
    if has_other_dnodes || metadata.members()?.membership().nodes().count() > 1 {
        return Ok(());
    }

    tracing::warn!(
        from = registered.endpoint,
        to = member.endpoint,
        "updating the endpoint of the cluster's only dnode in the catalog"
    );
    let dnode = member.dnode;
    let endpoint = member.endpoint.clone();
    let change = move |catalog: &mut Catalog| {
        crate::catalog::dnodes::set_endpoints(catalog, &BTreeMap::from([(dnode, endpoint)]), is_copy);
    };
    metadata.force_single_voter(member, change).await
}
