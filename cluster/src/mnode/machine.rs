//! The state machine of the mnode group. Changes are applied to the catalog in memory, and each snapshot writes the
//! whole catalog to a file. After a restart, the log is replayed on top of that file.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use model::Catalog;
use model::catalog::CatalogChange;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use storage::Halt;
use storage::files::{LogFiles, read_mirrored, write_mirrored};
use storage::wal::GroupState;
use tokio::sync::watch;

use super::CatalogFile;
use crate::codec::decode;
use crate::raft::machine::{SnapshotWithMeta, StateMachine};
use crate::raft::messages::Encoded;
use crate::raft::network::Snapshot;
use crate::raft::types::{ApplyResult, LogId, Membership, Payload, SnapshotMeta, StoredMembership, log_id, position};
use crate::world::run_blocking;

/// One entry of the mnode group's log.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Proposal {
    /// The change to apply.
    pub(crate) change: CatalogChange,
    /// The leader's time, in milliseconds since the epoch.
    pub(crate) stamp_ms: i64,
}

/// The Raft state machine that holds one replica's catalog. Clones share the same state.
#[derive(Clone)]
pub(crate) struct CatalogMachine(Arc<Shared>);

/// The state that all clones of a [`CatalogMachine`] share.
struct Shared {
    files: Arc<dyn LogFiles>,
    /// Held while the file is written, so that an older state cannot overwrite a newer one.
    write_lock: Mutex<()>,
    /// The Raft state. Its lock is also held while a new catalog is computed and published, so that the catalog always
    /// matches the applied log id.
    state: Mutex<State>,
    catalog: watch::Sender<Arc<Catalog>>,
}

/// The Raft state that is kept with the catalog: the last applied entry, the membership and the latest snapshot.
struct State {
    applied: Option<LogId>,
    membership: StoredMembership,
    /// The latest Raft snapshot: its metadata and the bytes of the catalog file. `None` if no file has been written
    /// yet.
    stored: Option<(SnapshotMeta, Bytes)>,
}

impl CatalogMachine {
    /// Opens the state machine from the catalog file in `files`, if there is one. If `log` is given, fails when there
    /// is a gap between the file and the log.
    pub(crate) fn open(files: Arc<dyn LogFiles>, log: Option<&GroupState>) -> Result<Self, Halt> {
        let found =
            read_mirrored(files.as_ref(), CatalogFile::NAME, |bytes| decode_state(Bytes::copy_from_slice(bytes)))?;
        let (state, catalog) = found.unwrap_or_else(|| {
            (State { applied: None, membership: StoredMembership::default(), stored: None }, Catalog::default())
        });
        let applied = state.applied.as_ref().map(position);
        if let Some(gap) = log.and_then(|log| log.describe_gap(applied)) {
            return Err(Halt::corrupt(format!("mnode/catalog: {gap}")));
        }
        let (catalog, _) = watch::channel(Arc::new(catalog));
        Ok(Self(Arc::new(Shared { files, write_lock: Mutex::new(()), state: Mutex::new(state), catalog })))
    }

    /// Returns a receiver for the current catalog and all later versions.
    pub(crate) fn watch(&self) -> watch::Receiver<Arc<Catalog>> {
        self.0.catalog.subscribe()
    }

    /// Returns the current catalog.
    pub(crate) fn catalog(&self) -> Arc<Catalog> {
        self.0.catalog.borrow().clone()
    }

    /// Publishes `catalog` as of log `index`. Also called for a rejected entry, because tasks that wait for an index
    /// must see it advance.
    fn publish(&self, mut catalog: Catalog, index: u64) {
        catalog.index = index;
        self.0.catalog.send_replace(Arc::new(catalog));
    }

    /// Writes the catalog into its file.
    fn store(&self) -> io::Result<SnapshotWithMeta> {
        let _writing = self.0.write_lock.lock();
        let (meta, file) = {
            let state = self.0.state.lock();
            let membership =
                state.membership.log_id().as_ref().map(|at| (position(at), state.membership.membership().encode()));
            let applied = state.applied;
            let meta = SnapshotMeta { last_log_id: applied, last_membership: state.membership.clone() };
            let catalog = Catalog::clone(&self.catalog());
            (meta, CatalogFile { applied: applied.as_ref().map(position), membership, catalog })
        };
        let bytes = file.encode();
        write_mirrored(self.0.files.as_ref(), CatalogFile::NAME, &bytes)?;
        self.0.state.lock().stored = Some((meta.clone(), bytes.clone()));
        Ok(SnapshotWithMeta { meta, snapshot: Snapshot::Catalog(bytes) })
    }

    /// Overwrites the state without going through Raft: edits the catalog with `change`, and sets the group's
    /// membership to `members`. `at` becomes the last applied log id, and must be after all applied entries. Blocks
    /// until the catalog file is written.
    pub(crate) fn force_state(
        &self,
        at: LogId,
        members: Membership,
        change: impl FnOnce(&mut Catalog),
    ) -> io::Result<()> {
        let mut catalog = Catalog::clone(&self.catalog());
        change(&mut catalog);
        {
            let mut state = self.0.state.lock();
            state.applied = Some(at);
            state.membership = StoredMembership::new(Some(at), members);
            self.publish(catalog, at.index);
        }
        self.store().map(drop)
    }

    /// Replaces the catalog with a snapshot from the leader. Ignores a snapshot that is not newer than the current
    /// state.
    fn replace_from_snapshot(&self, bytes: Bytes) -> io::Result<()> {
        let _writing = self.0.write_lock.lock();
        let (state, mut catalog) = decode_state(bytes.clone())?;
        if state.applied <= self.0.state.lock().applied {
            return Ok(());
        }
        write_mirrored(self.0.files.as_ref(), CatalogFile::NAME, &bytes)?;
        catalog.index = state.applied.as_ref().map_or(0, |id| id.index);
        let mut current_state = self.0.state.lock();
        *current_state = state;
        self.0.catalog.send_replace(Arc::new(catalog));
        Ok(())
    }
}

fn decode_state(bytes: Bytes) -> Result<(State, Catalog), Halt> {
    let file = CatalogFile::decode("mnode/catalog", &bytes)?;
    let applied = file.applied.map(log_id);
    let membership = match file.membership {
        None => StoredMembership::default(),
        Some((at, encoded)) => {
            let membership = Membership::decode(&encoded).map_err(|_| Halt::corrupt("mnode/catalog"))?;
            StoredMembership::new(Some(log_id(at)), membership)
        }
    };
    let meta = SnapshotMeta { last_log_id: applied, last_membership: membership.clone() };
    Ok((State { applied, membership, stored: Some((meta, bytes)) }, file.catalog))
}

impl StateMachine for CatalogMachine {
    fn applied(&self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let state = self.0.state.lock();
        Ok((state.applied, state.membership.clone()))
    }

    fn apply(&self, id: LogId, payload: Payload) -> io::Result<ApplyResult> {
        let mut state = self.0.state.lock();
        let answer = match payload {
            Payload::Blank => ApplyResult::Nothing,
            Payload::Membership(membership) => {
                state.membership = StoredMembership::new(Some(id), membership);
                ApplyResult::Nothing
            }
            Payload::Normal(command) => {
                let proposal: Proposal = decode(&command.0)?;
                let old = self.catalog();
                match crate::catalog::apply(&old, &proposal.change, proposal.stamp_ms) {
                    Ok((catalog, defined)) => {
                        self.publish(catalog, id.index);
                        ApplyResult::Defined(Ok(defined))
                    }
                    Err(refusal) => {
                        self.publish(Catalog::clone(&old), id.index);
                        ApplyResult::Defined(Err(refusal.into()))
                    }
                }
            }
        };
        state.applied = Some(id);
        Ok(answer)
    }

    fn snapshot(&self) -> io::Result<Option<SnapshotWithMeta>> {
        let stored = self.0.state.lock().stored.clone();
        Ok(stored.map(|(meta, bytes)| SnapshotWithMeta { meta, snapshot: Snapshot::Catalog(bytes) }))
    }

    fn make_snapshot(&self) -> BoxFuture<'_, io::Result<SnapshotWithMeta>> {
        Box::pin(async move {
            let machine = self.clone();
            run_blocking(move || machine.store()).await.map_err(io::Error::other)?
        })
    }

    fn install<'a>(&'a self, _meta: &'a SnapshotMeta, snapshot: Snapshot) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            let bytes = match snapshot {
                Snapshot::Catalog(bytes) => bytes,
                Snapshot::Received(received) => {
                    let directory = received.sync_and_take_directory().await?;
                    Bytes::from(std::fs::read(directory.path().join(CatalogFile::NAME))?)
                }
                Snapshot::Vnode(_) | Snapshot::MetadataOnly => {
                    return Err(io::Error::other("the mnode group received a vnode snapshot instead of a catalog"));
                }
            };
            let machine = self.clone();
            run_blocking(move || machine.replace_from_snapshot(bytes)).await.map_err(io::Error::other)?
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use storage::files::{SimulatedFiles, read_small};
    use storage::wal::Position;

    use super::*;

    fn entry(index: u64, change: CatalogChange) -> (LogId, Payload) {
        let command = crate::raft::types::Command(crate::codec::encode(&Proposal { change, stamp_ms: 1 }));
        (log_id(Position { term: 1, node: 1, index }), Payload::Normal(command))
    }

    fn bootstrapped_machine(files: &SimulatedFiles) -> CatalogMachine {
        let machine = CatalogMachine::open(Arc::new(files.clone()), None).expect("opens");
        let found = CatalogChange::Found { cluster_id: 1, endpoint: "a:1".into(), support_vnodes: 1 };
        let (id, payload) = entry(1, found);
        machine.apply(id, payload).expect("applied");
        machine
    }

    fn file(files: &SimulatedFiles) -> CatalogFile {
        let bytes = read_small(files, CatalogFile::NAME).expect("reads").expect("is there");
        CatalogFile::decode("catalog", &bytes).expect("whole")
    }

    /// Opening must fail if the catalog file lacks entries that the log has purged. A dnode that started with an empty
    /// catalog would remove all of its vnodes.
    #[test]
    fn gap_between_catalog_and_log_is_rejected() {
        let files = SimulatedFiles::new();
        bootstrapped_machine(&files).store().expect("stored");
        let open = |files: &SimulatedFiles, index| {
            let purged = Some(Position { term: 1, node: 1, index });
            let log = GroupState { purged, last: purged, ..GroupState::default() };
            CatalogMachine::open(Arc::new(files.clone()), Some(&log)).map(drop)
        };
        open(&files, 1).expect("the log goes on where the file ends");
        let no_log = CatalogMachine::open(Arc::new(files.clone()), Some(&GroupState::default())).map(drop);
        for refused in [open(&files, 2), open(&SimulatedFiles::new(), 1), no_log] {
            assert!(matches!(refused, Err(Halt::Corrupt { .. })), "{refused:?}");
        }
    }

    /// A catalog file that is written while entries are applied must match the log position that it records. Otherwise
    /// an entry would be applied twice after a restart, and two writers would get the same id.
    #[test]
    fn snapshot_during_apply_matches_its_log_position() {
        let files = SimulatedFiles::new();
        let machine = bootstrapped_machine(&files);
        std::thread::scope(|scope| {
            let applying = scope.spawn(|| {
                for index in 2..20_000 {
                    let (id, payload) = entry(index, CatalogChange::TakeWriter);
                    machine.apply(id, payload).expect("applied");
                }
            });
            while !applying.is_finished() {
                machine.store().expect("stored");
                let file = file(&files);
                assert_eq!(Some(file.catalog.index), file.applied.map(|applied| applied.index));
            }
        });
    }

    #[test]
    fn older_state_does_not_overwrite_installed_snapshot() {
        let source = bootstrapped_machine(&SimulatedFiles::new());
        let mut snapshots = Vec::new();
        for index in 2..500 {
            let (id, payload) = entry(index, CatalogChange::TakeWriter);
            source.apply(id, payload).expect("applied");
            let Snapshot::Catalog(bytes) = source.store().expect("stored").snapshot else { panic!("no catalog") };
            snapshots.push(bytes);
        }
        let files = SimulatedFiles::new();
        let machine = bootstrapped_machine(&files);
        let installed = AtomicU64::new(1);
        std::thread::scope(|scope| {
            let installing = scope.spawn(|| {
                for (bytes, index) in snapshots.iter().zip(2..) {
                    machine.replace_from_snapshot(bytes.clone()).expect("installed");
                    installed.store(index, Ordering::Release);
                }
            });
            while !installing.is_finished() {
                machine.store().expect("stored");
                let before = installed.load(Ordering::Acquire);
                let after = file(&files).applied.expect("not empty").index;
                assert!(after >= before, "{after} was written over {before}");
            }
        });
        // A snapshot that arrives late does not overwrite a newer one either.
        machine.replace_from_snapshot(snapshots[0].clone()).expect("passed over");
        assert_eq!(machine.catalog().index, 499);
        assert_eq!(file(&files).applied.expect("not empty").index, 499);
    }
}
