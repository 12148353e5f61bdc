//! The state machine of a witness. It tracks only the applied log id and the membership, and ignores the contents of
//! entries. This state is saved in one small file, so that the log can be purged.

use std::io;
use std::sync::Arc;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use storage::Halt;
use storage::files::{LogFiles, read_small, write_durably};

use crate::raft::log_store::LogStore;
use crate::raft::machine::{SnapshotWithMeta, StateMachine};
use crate::raft::messages::Encoded;
use crate::raft::network::Snapshot;
use crate::raft::types::{ApplyResult, LogId, Payload, SnapshotMeta, StoredMembership, position};
use crate::world::run_blocking;

/// The Raft state machine of a witness. Clones share the same state.
#[derive(Clone)]
pub(crate) struct WitnessMachine(Arc<Shared>);

/// The state that all clones of a witness's [`WitnessMachine`] share.
struct Shared {
    files: Arc<dyn LogFiles>,
    name: String,
    log: LogStore,
    applied: Mutex<SnapshotMeta>,
    /// The applied log id and membership as last written to the witness's state file, or `None` if there is no file
    /// yet.
    stored: Mutex<Option<SnapshotMeta>>,
    /// Held while the file is written, so that an older state cannot overwrite a newer one.
    write_lock: tokio::sync::Mutex<()>,
}

impl WitnessMachine {
    /// Loads the state from the file `name`. Fails if there is a gap between the file and the log, which means that the
    /// witness has lost state.
    pub(crate) fn open(files: Arc<dyn LogFiles>, name: String, log: LogStore) -> io::Result<Self> {
        let damaged = |why: &str| io::Error::from(Halt::corrupt(format!("the file {name:?}{why}")));
        let stored: Option<SnapshotMeta> = match read_small(files.as_ref(), &name)? {
            None => None,
            Some(bytes) => {
                let (checksum, body) = bytes.split_first_chunk::<4>().ok_or_else(|| damaged(""))?;
                if crc32c::crc32c(body) != u32::from_le_bytes(*checksum) {
                    return Err(damaged(""));
                }
                Some(SnapshotMeta::decode(body)?)
            }
        };
        let known = stored.as_ref().and_then(|stored| stored.last_log_id.as_ref()).map(position);
        if let Some(gap) = log.log().state().describe_gap(known) {
            return Err(damaged(&format!(": {gap}")));
        }
        let applied = Mutex::new(stored.clone().unwrap_or_default());
        let writing = tokio::sync::Mutex::default();
        Ok(Self(Arc::new(Shared { files, name, log, applied, stored: Mutex::new(stored), write_lock: writing })))
    }

    /// Returns the number of entries applied since the file was last written.
    pub(crate) fn unsaved_entries(&self) -> u64 {
        let index = |meta: &SnapshotMeta| meta.last_log_id.as_ref().map_or(0, |last| last.index);
        let stored = self.0.stored.lock().as_ref().map_or(0, index);
        index(&self.0.applied.lock()).saturating_sub(stored)
    }

    async fn store(&self, meta: SnapshotMeta) -> io::Result<SnapshotWithMeta> {
        let _writing = self.0.write_lock.lock().await;
        let stored = self.0.stored.lock().clone().filter(|stored| stored.last_log_id >= meta.last_log_id);
        if let Some(meta) = stored {
            return Ok(SnapshotWithMeta { meta, snapshot: Snapshot::MetadataOnly });
        }

        let machine = self.clone();
        let body = meta.encode();
        let bytes = [&crc32c::crc32c(&body).to_le_bytes()[..], &body].concat();
        let written = run_blocking(move || write_durably(machine.0.files.as_ref(), &machine.0.name, &bytes)).await;
        written.map_err(io::Error::other)??;
        *self.0.stored.lock() = Some(meta.clone());
        Ok(SnapshotWithMeta { meta, snapshot: Snapshot::MetadataOnly })
    }
}

impl StateMachine for WitnessMachine {
    fn applied(&self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let applied = self.0.applied.lock();
        Ok((applied.last_log_id, applied.last_membership.clone()))
    }

    fn apply(&self, id: LogId, payload: Payload) -> io::Result<ApplyResult> {
        let mut applied = self.0.applied.lock();
        applied.last_log_id = Some(id);
        if let Payload::Membership(membership) = payload {
            applied.last_membership = StoredMembership::new(Some(id), membership);
        }
        Ok(ApplyResult::Nothing)
    }

    fn snapshot(&self) -> io::Result<Option<SnapshotWithMeta>> {
        let stored = self.0.stored.lock().clone();
        Ok(stored.map(|meta| SnapshotWithMeta { meta, snapshot: Snapshot::MetadataOnly }))
    }

    fn make_snapshot(&self) -> BoxFuture<'_, io::Result<SnapshotWithMeta>> {
        Box::pin(async move {
            let applied = self.0.applied.lock().clone();
            self.store(applied).await
        })
    }

    /// Installs a snapshot by saving its metadata. Syncs the log first, because any truncation for this snapshot must
    /// be durable before the snapshot is.
    fn install<'a>(&'a self, meta: &'a SnapshotMeta, _snapshot: Snapshot) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            self.0.log.sync().await?;
            self.store(meta.clone()).await?;
            *self.0.applied.lock() = meta.clone();
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use model::VgroupId;
    use model::options::FsyncPolicy;
    use storage::files::SimulatedFiles;
    use storage::wal::{Position, Wal, WalSettings};

    use super::*;
    use crate::raft::types::log_id;

    #[tokio::test]
    async fn witness_with_lost_state_fails_to_open() {
        let (wal, _) = Wal::open(Arc::new(SimulatedFiles::new()), WalSettings::default()).expect("the log opens");
        let log = LogStore::open(&wal, VgroupId(7), FsyncPolicy::Always).expect("a new group");
        let files = SimulatedFiles::new();
        let open = |name: &str| WitnessMachine::open(Arc::new(files.clone()), name.to_owned(), log.clone());
        let at = Position { term: 2, node: 1, index: 5 };
        let meta = SnapshotMeta { last_log_id: Some(log_id(at)), ..SnapshotMeta::default() };
        let witness = open("a").expect("it knows nothing");
        witness.install(&meta, Snapshot::MetadataOnly).await.expect("written");
        log.log().purge(at).expect("purged");
        let again = open("a").expect("it is all there");
        assert_eq!(again.applied().expect("known").0, Some(log_id(at)));
        assert_eq!(again.unsaved_entries(), 0);
        let lost = open("b").map(drop).expect_err("another file");
        assert!(lost.to_string().contains("not kept"), "{lost}");
    }
}
