//! Runs openraft's conformance suite on the log store and the catalog's state machine, and tests log truncation and
//! replication streams.

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use model::VgroupId;
use model::options::FsyncPolicy;
use openraft::errors::RPCError;
use openraft::network::{RPCOption, RaftNetworkFactory};
use openraft::raft::AppendEntriesRequest;
use openraft::storage::RaftLogStorage;
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{RaftNetworkV2, StorageError};
use storage::files::SimulatedFiles;
use storage::wal::{Position, Record, Wal, WalSettings};

use super::log_store::LogStore;
use super::machine::MachineAdapter;
use super::network::{ConnectionFactory, ReceivedSnapshot, merge_commits};
use super::snapshot_inbox::TemporaryDirectory;
use super::snapshot_sender::SnapshotTransfers;
use super::types::{Member, Types, Vote, log_id};
use super::witness_gate::{GateTimeouts, WitnessGate};
use crate::mnode;
use crate::peers::local::LocalNetwork;

/// Builds log stores with the given sync policy.
struct Builder(FsyncPolicy);

impl StoreBuilder<Types, LogStore, MachineAdapter, Wal> for Builder {
    async fn build(&self) -> Result<(Wal, LogStore, MachineAdapter), StorageError<Types>> {
        let settings = WalSettings { segment_bytes: 1 << 16, ..WalSettings::default() };
        let (wal, _) = Wal::open(Arc::new(SimulatedFiles::new()), settings).expect("an empty log opens");
        let store = LogStore::open(&wal, VgroupId(2), self.0).expect("an empty group opens");
        let machine =
            mnode::CatalogMachine::open(Arc::new(SimulatedFiles::new()), None).expect("an empty catalog opens");
        Ok((wal, store, MachineAdapter(Arc::new(machine))))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_store_passes_openraft_suite() {
    for policy in [FsyncPolicy::Always, FsyncPolicy::Never] {
        Suite::test_all(Builder(policy)).await.unwrap_or_else(|error| panic!("{policy:?}: {error}"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn truncation_survives_power_loss() {
    let at = |index| Position { term: 3, node: 1, index };
    let files = SimulatedFiles::new();
    let (wal, _) = Wal::open(Arc::new(files.clone()), WalSettings::default()).expect("opens");
    let mut store = LogStore::open(&wal, VgroupId(2), FsyncPolicy::Always).expect("opens");
    let (done, synced) = tokio::sync::oneshot::channel();
    let records = (1..=120).map(|index| Record { position: at(index), kind: 0, payload: bytes::Bytes::new() });
    let done = Box::new(move |result| drop(done.send(result)));
    store.log().append(records.collect(), FsyncPolicy::Always, done).await;
    synced.await.expect("answered").expect("synced");
    let (writes, _) = files.counts();
    // Install a snapshot from a newer term that ends at entry 100.
    store.truncate_after(Some(log_id(at(50)))).await.expect("truncated");
    ::tests::wait_until("the truncation is written", async || files.counts().0 != writes).await;
    let directory = tempfile::tempdir().expect("a directory");
    let received = ReceivedSnapshot::new(TemporaryDirectory(directory.path().join("snapshot")), store);
    received.sync_and_take_directory().await.expect("synced");
    files.crash_machine_hard();
    let (wal, _) = Wal::open(Arc::new(files), WalSettings::default()).expect("opens");
    assert_eq!(wal.group(VgroupId(2)).expect("opens").state().last, Some(at(50)));
}

#[tokio::test]
async fn purged_entries_end_replication_stream_but_not_heartbeats() {
    let at = |index| Position { term: 3, node: 1, index };
    let (wal, _) = Wal::open(Arc::new(SimulatedFiles::new()), WalSettings::default()).expect("opens");
    let log = wal.group(VgroupId(2)).expect("opens");
    log.purge(at(10)).expect("purged");
    let patience =
        GateTimeouts { first_response: Duration::ZERO, no_response: Duration::ZERO, no_progress: Duration::ZERO };
    let gate = Arc::new(WitnessGate::new(1, patience));
    let transfers = Arc::new(SnapshotTransfers::new(0));
    let waking = Arc::default();
    let mut links = ConnectionFactory {
        group: VgroupId(2),
        network: LocalNetwork::new().interface("here"),
        transfers,
        holds: Arc::new(super::log_holds::LogHolds::new(0)),
        gate,
        log,
        read_lease: Duration::ZERO,
        waking,
    };
    let nobody = Member::default();
    let mut results = Vec::new();
    for previous in [9, 10] {
        for mut link in [links.new_client(2, &nobody).await, links.new_heartbeat_client(2, &nobody).await] {
            let previous = Some(log_id(at(previous)));
            let nothing = AppendEntriesRequest {
                vote: Vote::new(3, 1),
                prev_log_id: previous,
                leader_commit: None,
                entries: vec![],
            };
            let answer = link.append_entries(nothing, RPCOption::new(Duration::from_secs(1))).await;
            results.push(answer.expect_err("nobody is there"));
        }
    }
    // Any message that is actually sent fails as unreachable.
    let sent = |error: &RPCError<Types>| matches!(error, RPCError::Unreachable(_));
    assert_eq!(results.iter().map(sent).collect::<Vec<_>>(), [false, true, true, true], "{results:?}");
}

#[tokio::test(start_paused = true)]
async fn a_commit_is_announced_alone_only_if_no_entry_follows() {
    let at = |index| log_id(Position { term: 3, node: 1, index });
    let append = |commit, has_entry: bool| AppendEntriesRequest::<Types> {
        vote: Vote::new(3, 1),
        prev_log_id: Some(at(commit)),
        leader_commit: Some(at(commit)),
        entries: Vec::from_iter(has_entry.then(|| openraft::entry::RaftEntry::new_blank(at(commit + 1)))),
    };
    let appends = stream::iter([append(1, true), append(2, false), append(2, true), append(3, false)]);
    let sent = merge_commits(appends.chain(stream::pending())).take(3);
    let sent: Vec<_> = sent.map(|append| (append.leader_commit, append.entries.len())).collect().await;
    assert_eq!(sent, [(Some(at(1)), 1), (Some(at(2)), 1), (Some(at(3)), 0)]);
}
