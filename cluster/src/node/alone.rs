//! A dnode goes on with the metadata alone, and nobody has to agree, because nobody else is there.
//!
//! Either there never was anybody, and it is started under another endpoint: [`take_endpoint`]. Or an operator says that the majority
//! of the mnode group is gone for good (`restore.rs`).
//!
//! The group is not open meanwhile. Everything in its log is applied; the catalog is stored with what changes, as a state behind
//! the end of the log; and the log begins there anew. So whoever follows later gets that state as a snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use model::VgroupId;
use model::catalog::Catalog;
use model::options::FsyncPolicy;
use storage::files::LogFiles;
use storage::wal::Wal;

use crate::catalog::{has_joined, mnode_replica};
use crate::mnode;
use crate::raft::log_store::LogStore;
use crate::raft::types::{LogId, Member, Membership, StoredMembership, log_id, position};

/// The metadata of a dnode whose mnode group is not open.
pub(super) struct Metadata {
    log: LogStore,
    machine: mnode::Machine,
}

impl Metadata {
    /// Applies all that is in the log. Writes nothing.
    pub(super) fn open(files: Arc<dyn LogFiles>, wal: &Wal) -> io::Result<Self> {
        use crate::raft::machine::StateMachine;
        let log = LogStore::open(wal, VgroupId::MNODE, FsyncPolicy::Always)?;
        let machine = mnode::Machine::open(files, Some(&log.log().state()))?;
        let (applied, _) = machine.applied()?;
        for entry in log.rest(applied.as_ref().map(position))? {
            machine.apply(entry.log_id, entry.payload)?;
        }
        Ok(Self { log, machine })
    }

    pub(super) fn catalog(&self) -> Arc<Catalog> {
        self.machine.catalog()
    }

    /// Who was in the group at last.
    pub(super) fn members(&self) -> io::Result<StoredMembership> {
        use crate::raft::machine::StateMachine;
        self.machine.applied().map(|(_, members)| members)
    }

    /// Where the log ends.
    pub(super) fn end(&self) -> Option<LogId> {
        self.log.end().map(log_id)
    }

    /// Has `own` be the only member, with the catalog as `change` leaves it.
    pub(super) async fn leave_to(self, own: Member, change: impl FnOnce(&mut Catalog)) -> io::Result<()> {
        use crate::raft::machine::StateMachine;
        let (applied, _) = self.machine.applied()?;
        let replica = mnode_replica(own.dnode);
        let at = self.log.behind_all(replica, applied.as_ref().map(position))?;
        let members = Membership::new(vec![BTreeSet::from([replica])], BTreeMap::from([(replica, own)]));
        self.log.vote_for(at).await?;
        self.machine.put_behind(log_id(at), members.map_err(io::Error::other)?, change)?;
        self.log.begin_behind(at).await
    }
}

/// Has the catalog know this dnode by the endpoint under which it is started, if no other dnode has ever joined it. Else they
/// know it by the old one, and it has to keep that. `stored` is what the catalog's file says, which is enough to see that there is
/// nothing to do. If the directory `is_copy`, its replicas of other clusters are stopped too.
pub(super) async fn take_endpoint(
    stored: &Catalog,
    files: Arc<dyn LogFiles>,
    wal: &Wal,
    own: Member,
    is_copy: bool,
) -> io::Result<()> {
    if stored.dnodes.get(&own.dnode).is_some_and(|known| known.endpoint == own.endpoint) {
        return Ok(());
    }
    let metadata = Metadata::open(files, wal)?;
    let catalog = metadata.catalog();
    let others = catalog.dnodes.keys().any(|dnode| *dnode != own.dnode && has_joined(&catalog, *dnode));
    let Some(known) = catalog.dnodes.get(&own.dnode).filter(|known| known.endpoint != own.endpoint) else {
        return Ok(());
    };
    if others || metadata.members()?.membership().nodes().count() > 1 {
        return Ok(());
    }
    tracing::warn!(
        from = known.endpoint,
        to = own.endpoint,
        "this dnode is alone: the cluster knows it by its new endpoint"
    );
    let (dnode, endpoint) = (own.dnode, own.endpoint.clone());
    let change = move |catalog: &mut Catalog| {
        if let Some(known) = catalog.dnodes.get_mut(&dnode) {
            known.endpoint = endpoint;
        }
        if is_copy {
            crate::catalog::pairs::stop_in_copy(catalog);
        }
    };
    metadata.leave_to(own, change).await
}
