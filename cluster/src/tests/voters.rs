//! Tests the mnode group and a vgroup with three voters: leader changes, snapshots, unsynced replicas and lost
//! responses.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use ::tests::{eventually, wait_timeout, wait_until};
use arrow::array::{AsArray, Float64Array, RecordBatch};
use arrow::datatypes::{Float64Type, TimestampMillisecondType, UInt32Type};
use futures::future::BoxFuture;
use model::catalog::CatalogChange;
use model::command::{ApplyOutcome, Chunk, Operation, Stamp, TableCreation, Target};
use model::options::FsyncPolicy;
use model::scan::{Order, Output, RowStream, RowsRequest, ScanRequest, Series};
use model::schema::{Column, Relation, RelationKind};
use model::write::{Effect, Keys, WriteColumn};
use model::{ColumnId, DataType, DatabaseId, DnodeId, Name, Precision, Suid, TimeRange, VgroupId};
use storage::files::SimulatedFiles;
use storage::vnode::{EnvOptions, StorageEnv, VnodeOptions};
use storage::wal::{Wal, WalSettings};

use crate::hlc::UidGenerator;
use crate::peers::local::LocalNetwork;
use crate::peers::{Caller, FollowerReadTarget, RaftCall, Request, Response, Service};
use crate::raft::group::{Group, GroupParts, ProposeError};
use crate::raft::log_store::LogStore;
use crate::raft::snapshot_inbox::SnapshotInbox;
use crate::raft::types::Member;
use crate::unsynced_marker::UnsyncedMarker;
use crate::vgroup::entry_batch::{BatchStep, EntryBatch};
use crate::vgroup::{Replica, Shard, VnodeMachine, replica};
use crate::world::SystemClock;
use crate::{Settings, World, context, mnode};

const VGROUP: VgroupId = VgroupId(2);
const DATABASE: DatabaseId = DatabaseId(1);
/// The state that survives a restart of a voter.
struct Disk {
    directory: PathBuf,
    wal: SimulatedFiles,
    catalog: SimulatedFiles,
    markers: SimulatedFiles,
}

/// A minimal dnode that has only its two replicas.
struct Voter {
    number: u64,
    wal: Wal,
    mnode: Arc<Group>,
    catalog: mnode::CatalogMachine,
    replica: Arc<Replica>,
    world: World,
    /// The number of vote requests that this voter has received for the vgroup.
    vote_requests: AtomicU64,
}

fn endpoint(number: u64) -> String {
    format!("voter{number}:6030")
}

fn members() -> BTreeMap<u64, Member> {
    (1..=3).map(|n| (n, Member { dnode: DnodeId(n as u32), endpoint: endpoint(n) })).collect()
}

impl Service for Voter {
    fn handle_request<'a>(&'a self, _caller: &'a Caller, request: Request) -> BoxFuture<'a, Response> {
        Box::pin(async move {
            let Request::Raft { group, replica, call } = request else { return Response::NotLeader(None) };
            assert_eq!(replica, self.number);
            if group == VGROUP && matches!(call, RaftCall::Vote(_) | RaftCall::PreVote(_)) {
                self.vote_requests.fetch_add(1, Ordering::Relaxed);
            }
            let answered = match group {
                VgroupId::MNODE => self.mnode.handle_call(call).await,
                _ => self.replica.group.handle_call(call).await,
            };
            answered.map_or_else(|error| Response::Failed(model::Error::internal(error).into()), Response::Raft)
        })
    }

    fn scan<'a>(
        &'a self,
        _caller: &'a Caller,
        _vgroup: VgroupId,
        _reached: Option<FollowerReadTarget>,
        _request: ScanRequest,
    ) -> BoxFuture<'a, model::Result<RowStream>> {
        Box::pin(async move { Err(model::Error::internal("not here")) })
    }
}

impl Voter {
    async fn start(number: u64, disk: &Disk, network: &LocalNetwork, doubtful: bool) -> Arc<Self> {
        let settings = Settings { endpoint: endpoint(number), ..Settings::default() };
        let world = network.world(&settings);
        let (wal, _) = Wal::open(Arc::new(disk.wal.clone()), WalSettings::default()).expect("the log opens");
        let marks = Arc::new(disk.markers.clone());
        let parts = |id: VgroupId, doubtful: bool| {
            let directory = disk.directory.join(format!("{id}.incoming"));
            (
                LogStore::open(&wal, id, FsyncPolicy::Never).expect("the group opens"),
                UnsyncedMarker::load(marks.clone(), u64::from(id.0) * 10 + number, doubtful).expect("the mark is read"),
                SnapshotInbox::new(directory).expect("the inbox is cleared"),
            )
        };
        let catalog = mnode::CatalogMachine::open(Arc::new(disk.catalog.clone()), None).expect("the catalog opens");
        let (store, suspicion, inbox) = parts(VgroupId::MNODE, false);
        let id = VgroupId::MNODE;
        let machine = Arc::new(catalog.clone());
        let network = world.network.clone();
        let mnode = GroupParts { id, replica: number, store, machine, network, unsynced: suspicion, inbox };
        let mnode = Group::start(mnode, &settings).await.expect("the mnode starts");
        let env = StorageEnv::new(&EnvOptions { workers: 0, ..EnvOptions::default() }).expect("the store starts");
        let options = VnodeOptions::new(VGROUP, DATABASE, Precision::Milli);
        let shard = Shard::open(disk.directory.join("2"), options, env).expect("the vnode opens");
        let (store, suspicion, inbox) = parts(VGROUP, doubtful);
        let id = VGROUP;
        let machine = Arc::new(VnodeMachine::new(shard.clone()));
        let network = world.network.clone();
        let group = GroupParts { id, replica: number, store, machine, network, unsynced: suspicion, inbox };
        let group = Group::start(group, &settings).await.expect("the vgroup starts");
        let replica = Replica::new(group, shard, Arc::new(SystemClock), Arc::new(UidGenerator::new(number)));
        let voter = Arc::new(Self { number, wal, mnode, catalog, replica, world, vote_requests: AtomicU64::new(0) });
        let service: Arc<dyn Service> = voter.clone();
        let service: Weak<dyn Service> = Arc::downgrade(&service);
        voter.world.network.serve(&endpoint(number), service);
        voter.mnode.initialize(members()).await.expect("initialized");
        voter.replica.group.initialize(members()).await.expect("initialized");
        voter
    }

    /// Makes one recovery attempt for an unsynced replica, as a dnode does periodically.
    async fn recover_unsynced(&self, loss_accepted: bool) {
        self.replica.group.recover_unsynced(&self.world.network, BTreeMap::new, loss_accepted).await;
    }

    async fn stop(self: Arc<Self>) {
        self.replica.stop().await;
        self.mnode.stop().await;
        self.wal.close().await.expect("the log closes");
    }

    fn rows(&self) -> Vec<(u32, i64, f64)> {
        let request = ScanRequest::Rows(RowsRequest {
            relation: relation(),
            precision: Precision::Milli,
            output: vec![Output::Sid, Output::Column(ColumnId::KEY), Output::Column(ColumnId(1))],
            series: Series::All,
            range: TimeRange::ALL,
            filters: Vec::new(),
            conditions: Vec::new(),
            order: Order::SeriesTime,
            limit: None,
            overlay: Vec::new(),
            cachemodel: model::options::CacheModel::None,
        });
        let batches = self.replica.shard.vnode().expect("open").scan(request).expect("scans");
        let batches: Vec<RecordBatch> = batches.map(|batch| batch.expect("reads")).collect();
        let mut rows = Vec::new();
        for batch in batches {
            let sids = batch.column(0).as_primitive::<UInt32Type>();
            let keys = batch.column(1).as_primitive::<TimestampMillisecondType>();
            let values = batch.column(2).as_primitive::<Float64Type>();
            rows.extend((0..batch.num_rows()).map(|row| (sids.value(row), keys.value(row), values.value(row))));
        }
        rows
    }
}

fn relation() -> Arc<Relation> {
    let mut key = Column::new(ColumnId::KEY, "ts", DataType::Timestamp);
    key.nullable = false;
    Arc::new(Relation {
        suid: Suid(1),
        name: "s".to_owned(),
        kind: RelationKind::Super,
        version: 1,
        columns: vec![key, Column::new(ColumnId(1), "v", DataType::Double)],
        tags: vec![Column::new(ColumnId(2), "t", DataType::Int)],
        next_column: ColumnId(3),
        primary_key: Vec::new(),
        comment: None,
        created_ms: 0,
        altered_ms: 0,
        properties: Vec::new(),
    })
}

/// Builds an entry batch with one row for each of three tables, and the sequence number `seq`.
fn make_batch(seq: u64) -> EntryBatch {
    let names: Vec<Name> = (0..3).map(|table| format!("t{table}").into()).collect();
    let create = |name: &Name| Target::Create(TableCreation { name: name.clone(), uid: 0, tags: Vec::new() }.into());
    let chunk = Chunk {
        suid: Suid(1),
        version: 1,
        targets: names.iter().map(create).collect(),
        ordinals: vec![0, 1, 2],
        keys: Keys::Given(vec![seq as i64 * 1000; 3]),
        columns: vec![WriteColumn {
            id: ColumnId(1),
            data_type: DataType::Double,
            values: Arc::new(Float64Array::from(vec![seq as f64; 3])),
            absent: None,
        }],
    };
    let stamp = Stamp { hlc: 0, origin: 0, writer: 7, seq };
    let steps = vec![BatchStep::new(Operation::Write(chunk), names)];
    EntryBatch { stamp, database: DATABASE, epoch: 1, steps, lease: None }
}

/// Three voters on one network.
struct Cluster {
    network: LocalNetwork,
    disks: Vec<Disk>,
    voters: BTreeMap<u64, Arc<Voter>>,
    seq: u64,
    _directory: tempfile::TempDir,
}

impl Cluster {
    /// Starts a cluster in which all replicas have a few writes.
    async fn start_with_writes() -> Self {
        let mut cluster = Self::start().await;
        cluster.define("found", &[]).await;
        cluster.write(5, &[]).await;
        cluster.assert_converged().await;
        cluster
    }

    async fn start() -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let network = LocalNetwork::new();
        let mut disks = Vec::new();
        let mut voters = BTreeMap::new();
        for number in 1..=3 {
            let data_dir = directory.path().join(number.to_string());
            std::fs::create_dir_all(&data_dir).expect("made");
            let files = SimulatedFiles::new;
            let disk = Disk { directory: data_dir, wal: files(), catalog: files(), markers: files() };
            voters.insert(number, Voter::start(number, &disk, &network, false).await);
            disks.push(disk);
        }
        Self { network, disks, voters, seq: 0, _directory: directory }
    }

    async fn restart(&mut self, number: u64, doubtful: bool) {
        self.voters.remove(&number).expect("is there").stop().await;
        let voter = Voter::start(number, &self.disks[number as usize - 1], &self.network, doubtful).await;
        self.voters.insert(number, voter);
    }

    /// Returns the vgroup's leader, as confirmed by a read barrier. Ignores the voters in `without`.
    async fn leader(&self, without: &[u64]) -> Arc<Voter> {
        eventually(async || {
            for voter in self.voters.values().filter(|voter| !without.contains(&voter.number)) {
                if voter.replica.group.read_barrier().await.is_ok() {
                    return Ok(voter.clone());
                }
            }
            Err("the vgroup has no leader".into())
        })
        .await
    }

    /// Writes `count` times three rows through the leader.
    async fn write(&mut self, count: u64, without: &[u64]) {
        for _ in 0..count {
            self.seq += 1;
            // On a busy machine the leader may change midway. A retry with the same (writer, seq) is applied only once.
            let write = async {
                loop {
                    let leader = self.leader(without).await;
                    let Ok(pending) = leader.replica.propose(&make_batch(self.seq), Default::default()).await else {
                        continue;
                    };
                    if let Ok((_, answer)) = pending.wait().await {
                        return replica::into_applied(answer).expect("of a vgroup");
                    }
                }
            };
            let applied = tokio::time::timeout(wait_timeout(), write).await.expect("a leader applies it");
            assert!(matches!(applied, ApplyOutcome::Done(Effect { written: 3, .. })), "{applied:?}");
        }
    }

    /// Applies one catalog change through the leader of the mnode group.
    async fn define(&self, name: &str, without: &[u64]) {
        let change = CatalogChange::CreateDatabase {
            name: name.to_owned(),
            options: model::options::DatabaseOptions { vgroups: 1, ..Default::default() },
            if_not_exists: true,
        };
        let found = CatalogChange::Found { cluster_id: 1, endpoint: endpoint(1), support_vnodes: 64 };
        let change = if name == "found" { found } else { change };
        eventually(async || {
            for voter in self.voters.values().filter(|voter| !without.contains(&voter.number)) {
                let Ok(pending) = voter.mnode.propose(context::encode_proposal(change.clone(), 1)).await else {
                    continue;
                };
                if let Ok((_, answer)) = pending.wait().await {
                    context::catalog_result(answer).expect("defined");
                    return Ok(());
                }
            }
            Err("the mnodes have no leader".into())
        })
        .await;
    }

    /// Waits until all replicas have applied the same entries, and compares their contents.
    async fn assert_converged(&self) {
        let indexes = |voter: &Arc<Voter>| (voter.replica.group.applied_index(), voter.mnode.applied_index());
        wait_until("the replicas have caught up", async || {
            let all: Vec<(u64, u64)> = self.voters.values().map(indexes).collect();
            let last = |voter: &Arc<Voter>| voter.replica.group.last_position().map_or(0, |last| last.index);
            let lasts: Vec<u64> = self.voters.values().map(last).collect();
            all.windows(2).all(|pair| pair[0] == pair[1]) && lasts.iter().all(|last| *last == all[0].0)
        })
        .await;
        let first = self.voters[&1].rows();
        assert_eq!(first.len() as u64, self.seq * 3);
        for voter in self.voters.values() {
            assert_eq!(voter.rows(), first, "voter {}", voter.number);
            assert_eq!(voter.catalog.catalog(), self.voters[&1].catalog.catalog(), "voter {}", voter.number);
        }
    }

    async fn stop(self) {
        for voter in self.voters.into_values() {
            voter.stop().await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_missed_the_log_gets_a_snapshot() {
    let mut cluster = Cluster::start().await;
    cluster.define("found", &[]).await;
    cluster.define("one", &[]).await;
    cluster.write(20, &[]).await;
    cluster.assert_converged().await;

    // Partition one follower. The others continue and purge the entries that it misses.
    let away = (1..=3).find(|n| !cluster.voters[n].replica.group.is_leader()).expect("two do not lead");
    cluster.network.partition(&endpoint(away));
    cluster.write(20, &[away]).await;
    cluster.define("two", &[away]).await;
    let leader = cluster.leader(&[away]).await;
    let missed = cluster.voters[&away].replica.group.last_position().expect("has a log").index;
    for voter in cluster.voters.values().filter(|voter| voter.number != away) {
        voter.replica.flush().await.expect("flushed");
        voter.replica.group.notify_flushed().await.expect("told");
        voter.mnode.notify_flushed().await.expect("told");
    }
    wait_until("the leader purges its log", async || {
        leader.replica.group.purge_log(crate::raft::log_holds::KeepFor::Nobody).await.expect("asked");
        leader.replica.group.last_purged().is_some_and(|purged| purged.index > missed)
    })
    .await;
    cluster.network.heal(&endpoint(away));
    drop(leader);
    cluster.write(5, &[away]).await;
    cluster.assert_converged().await;

    // The installed snapshot survives a restart, and the replica can become the leader.
    cluster.restart(away, false).await;
    cluster.assert_converged().await;
    let lead = async {
        while !cluster.voters[&away].replica.group.is_leader() {
            cluster.leader(&[]).await.replica.group.start_transfer(away).await.expect("asked");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(wait_timeout(), lead).await.expect("the leadership is handed over");
    cluster.write(5, &[]).await;
    cluster.assert_converged().await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_leader_is_replaced_and_its_unanswered_write_is_unknown() {
    let mut cluster = Cluster::start().await;
    cluster.define("found", &[]).await;
    cluster.write(5, &[]).await;
    let old = cluster.leader(&[]).await;
    cluster.network.partition(&endpoint(old.number));
    // The old leader does not know yet that it is partitioned.
    let pending = old.replica.propose(&make_batch(1_000_000), Default::default()).await.expect("proposed");
    let unanswered = tokio::spawn(pending.wait());
    cluster.write(5, &[old.number]).await;
    let lost = old.replica.group.read_barrier().await.expect_err("cut off, it must not read");
    assert!(matches!(lost, ProposeError::NotLeader(_)), "{lost:?}");
    cluster.network.heal(&endpoint(old.number));
    let answer = tokio::time::timeout(wait_timeout(), unanswered).await.expect("answered").expect("no panic");
    assert!(matches!(answer, Err(ProposeError::Unknown(_))), "discarded, and only the new leader knows");
    drop(old);

    // The same (writer, seq) is applied only once, even under a new leader.
    let leader = cluster.leader(&[]).await;
    let again = leader.replica.propose(&make_batch(cluster.seq), Default::default()).await.expect("proposed");
    again.wait().await.expect("answered");
    drop(leader);
    cluster.assert_converged().await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unsynced_replica_does_not_vote_until_caught_up() {
    let mut cluster = Cluster::start_with_writes().await;
    let leader = cluster.leader(&[]).await.number;
    let suspect = leader % 3 + 1;
    let other = suspect % 3 + 1;
    cluster.restart(suspect, true).await;
    assert_eq!(cluster.voters[&suspect].replica.group.role(), "unsynced");

    // Without the leader, only a healthy and an unsynced replica remain, so no election can succeed.
    cluster.network.partition(&endpoint(leader));
    let votes_asked = || cluster.voters[&suspect].vote_requests.load(Ordering::Relaxed);
    let before = votes_asked();
    // A successful election asks twice, for a pre-vote and for a vote.
    wait_until("the sound replica has lost elections", async || {
        for number in [suspect, other] {
            assert!(!cluster.voters[&number].replica.group.is_leader(), "voter {number} leads by a suspect's vote");
        }
        votes_asked() > before + 2
    })
    .await;
    // A second restart does not clear the marker.
    cluster.restart(suspect, false).await;
    assert_eq!(cluster.voters[&suspect].replica.group.role(), "unsynced");

    // When the leader returns, the unsynced replica catches up, clears its marker and votes again.
    cluster.network.heal(&endpoint(leader));
    let back = cluster.leader(&[suspect]).await.number;
    let cleared = async {
        while cluster.voters[&suspect].replica.group.role() == "unsynced" {
            let voter = &cluster.voters[&suspect];
            voter.recover_unsynced(false).await;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(wait_timeout(), cleared).await.expect("the suspect is cleared");
    cluster.network.partition(&endpoint(back));
    cluster.write(5, &[back]).await;
    cluster.network.heal(&endpoint(back));
    cluster.assert_converged().await;
    cluster.stop().await;
}

/// Regression test: after a power loss on all machines, a database with `WAL_LEVEL 1` never elected a leader again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovery_election_waits_for_all_and_elects_longest_log() {
    let mut cluster = Cluster::start_with_writes().await;
    let behind = cluster.leader(&[]).await.number % 3 + 1;
    cluster.network.partition(&endpoint(behind));
    cluster.write(5, &[behind]).await;
    let others: Vec<u64> = (1..=3).filter(|number| *number != behind).collect();
    for number in 1..=3 {
        cluster.restart(number, true).await;
    }
    // One of the complete replicas is partitioned, so the other two cannot know that they have all entries.
    let away = others[0];
    cluster.network.partition(&endpoint(away));
    cluster.network.heal(&endpoint(behind));
    for _ in 0..10 {
        for number in [behind, others[1]] {
            cluster.voters[&number].recover_unsynced(false).await;
            assert!(!cluster.voters[&number].replica.group.is_leader(), "voter {number} leads without asking all");
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    cluster.network.heal(&endpoint(away));
    let cleared = async {
        while cluster.voters.values().any(|voter| voter.replica.group.is_unsynced()) {
            for voter in cluster.voters.values() {
                voter.recover_unsynced(false).await;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(wait_timeout(), cleared).await.expect("all are sound again");
    cluster.write(5, &[]).await;
    cluster.assert_converged().await;
    cluster.stop().await;
}

/// Covers RESTORE VGROUP … ACCEPT DATA LOSS.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovery_election_needs_only_quorum_once_loss_is_accepted() {
    let mut cluster = Cluster::start_with_writes().await;
    for number in 1..=3 {
        cluster.restart(number, true).await;
    }
    cluster.network.partition(&endpoint(3));
    let suspects = [1, 2];
    let lead = |cluster: &Cluster| suspects.iter().any(|number| cluster.voters[number].replica.group.is_leader());
    for _ in 0..10 {
        for number in suspects {
            cluster.voters[&number].recover_unsynced(false).await;
        }
        assert!(!lead(&cluster), "nobody has accepted that rows are lost");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let restored = async {
        while suspects.iter().any(|number| cluster.voters[number].replica.group.is_unsynced()) {
            for number in suspects {
                cluster.voters[&number].recover_unsynced(true).await;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(wait_timeout(), restored).await.expect("two of three are sound again");
    cluster.write(5, &[3]).await;
    cluster.stop().await;
}
