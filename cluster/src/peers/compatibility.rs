//! Checks that the peer protocol stays compatible in both directions, because a rolling upgrade mixes versions.
//!
//! `testdata/protocol-1` holds the bytes of one message of each kind, and no existing line may change. New variants go
//! after the existing ones, and `BLESS=1` adds their lines. Catalog changes are also stored in logs in this encoding.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use model::catalog::presets::{Lifetime, PresetChange, Ttl};
use model::catalog::{CatalogChange, CatalogOutcome, RelationChange};
use model::command::{ApplyOutcome, Rejection};
use model::connection::{CancelScope, Connection, State};
use model::lock::{LeaseId, Lock, LockMode, LockScope, LockTarget, WaitPolicy};
use model::options::DatabaseOptions;
use model::scan::{KeyedRequest, Order, Output, RowsRequest, ScanRequest, Series, ValueTest};
use model::schema::{Column, Relation, RelationKind};
use model::write::Effect;
use model::{ColumnId, DataType, DatabaseId, DnodeId, Suid, TimeRange, Value, VgroupId, error};
use serde::{Deserialize, Serialize};

use super::locks::{LockAction, LockOutcome, LockOwner, LockReply, LockRequest};
use super::{
    FoundTable, Heartbeat, Hello, Maintenance, PeerStatus, PeerVnode, RaftCall, Request, Response, SnapshotPart,
    WriteOutcome,
};
use crate::codec::{decode, encode};
use crate::context::{NOT_JOINED, OTHER_CLUSTER, declared_lost_error, dropped_error};
use crate::identity::Identity;

const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/peers/testdata/protocol-1");

/// The bytes of a message, and a function that decodes and re-encodes them.
type Sample = (Vec<u8>, fn(&[u8]) -> std::io::Result<Vec<u8>>);

fn reencode<T: Serialize + for<'de> Deserialize<'de>>(bytes: &[u8]) -> std::io::Result<Vec<u8>> {
    Ok(encode(&decode::<T>(bytes)?).to_vec())
}

/// Returns the name of a message in the golden file, such as `Request::Status`. `kind` is the part before the `::`.
fn message_name(kind: &str, message: &impl std::fmt::Debug) -> String {
    let text = format!("{message:?}");
    let end = text.find([' ', '(', '{']).unwrap_or(text.len());
    format!("{kind}::{}", &text[..end])
}

fn changes() -> Vec<CatalogChange> {
    let called = || "a name".to_owned();
    let endpoint = || "host:6030".to_owned();
    let database = DatabaseId(3);
    let suid = Suid(300);
    let dnode = DnodeId(2);
    let vgroup = VgroupId(5);
    let column = Column::new(ColumnId(7), "v", DataType::Varchar(20));
    let options = DatabaseOptions { comment: Some("said".to_owned()), ..DatabaseOptions::default() };
    vec![
        CatalogChange::Found { cluster_id: 9, endpoint: endpoint(), support_vnodes: 8 },
        CatalogChange::CreateDatabase { name: called(), options: options.clone(), if_not_exists: true },
        CatalogChange::AlterDatabase { database, options },
        CatalogChange::DropDatabase { database },
        CatalogChange::CreateRelation {
            database,
            name: called(),
            kind: RelationKind::Super,
            columns: vec![column.clone()],
            tags: vec![column.clone()],
            primary_key: vec![1],
            comment: None,
            if_not_exists: false,
        },
        CatalogChange::AlterRelation { suid, version: 4, change: RelationChange::AddTag(column) },
        CatalogChange::DropRelation { suid },
        CatalogChange::CreateView { database, name: called(), query: "SELECT 1".to_owned(), or_replace: true },
        CatalogChange::DropView { database, name: called() },
        CatalogChange::DropUser { name: called() },
        CatalogChange::TakeWriter,
        CatalogChange::CreateDnode { endpoint: endpoint(), support_vnodes: 8 },
        CatalogChange::CreateMnode { dnode },
        CatalogChange::Join { endpoint: endpoint(), support_vnodes: 8, uuid: 1 << 100 },
        CatalogChange::TakeSerials { suid, column: ColumnId(1), floor: -5, count: 32 },
        CatalogChange::Redistribute { vgroup, dnodes: vec![dnode] },
        CatalogChange::Balance,
        CatalogChange::MoveDone { vgroup, transaction: 300 },
        CatalogChange::KillTransaction(300),
        CatalogChange::DropDnode { dnode, force: true, automatic: false },
        CatalogChange::DnodeGone(dnode),
        CatalogChange::DropMnode(dnode),
        CatalogChange::DnodeSilent(dnode),
        CatalogChange::DnodeHeard(dnode),
        CatalogChange::AcceptLoss(vgroup),
        CatalogChange::SetZone { dnode, zone: called() },
        CatalogChange::Split(vgroup),
        CatalogChange::SplitReady { vgroup, transaction: 300, replica: 9 },
        CatalogChange::LeaderZone { database, zone: called() },
        CatalogChange::RaiseLevel { level: 300, known_by: [dnode].into() },
        CatalogChange::Outlive { vgroup, replica: 9 },
        model::recovery::RecoveryChange::Promote.into(),
        CatalogChange::Preset(PresetChange::Lifetime(suid, Ttl::new(3, 1 << 40).map(Lifetime::Ttl))),
        model::replication::ReplicationChange::Unlink(9).into(),
        CatalogChange::MoveMnode { from: dnode, to: DnodeId(3) },
    ]
}

fn lock_request() -> LockRequest {
    let lock = Lock::single(LockTarget::Keys(Suid(300), 2), LockMode::Exclusive, -5);
    LockRequest {
        owner: LockOwner { session: (4, 5), number: 6, scope: LockScope::Session },
        lease: Some(LeaseId(300)),
        released: vec![1..2, 4..7],
        catalog_index: 9,
        action: LockAction::Acquire { number: 8, lock, policy: WaitPolicy::Skip(3), yields: true },
    }
}

fn requests() -> Vec<Request> {
    let vgroup = VgroupId(5);
    let bytes = || vec![1, 2, 200];
    let range = TimeRange { min: -1, max: 1_700_000_000_000 };
    vec![
        Request::Raft { group: vgroup, replica: 9, call: RaftCall::Append(bytes()) },
        Request::Define(CatalogChange::Balance),
        Request::Barrier(vgroup),
        Request::Lookup { vgroup, names: vec!["d1".to_owned()] },
        Request::Write { vgroup, share: bytes() },
        Request::Maintain { vgroup, work: Maintenance::Trim },
        Request::Compact { id: 3, vgroup, range },
        Request::KillCompact(3),
        Request::Status,
        Request::Join { endpoint: "h:1".to_owned(), support_vnodes: 8, uuid: 1 << 100, token: "t".to_owned() },
        Request::Moving,
        Request::CheckToken,
        Request::Statistics(model::statements::StatisticsRequest::Reset),
        Request::HandOver { vgroup, replica: 9 },
        Request::Connections,
        Request::Notify(super::NotificationBatch {
            writer: 1,
            acknowledged: 2,
            first: 3,
            notifications: vec![model::notification::Notification {
                channel: model::notification::Channel { database: None, name: "a".to_owned() },
                payload: "b".to_owned(),
                backend: 4,
            }],
        }),
        Request::Stop { backend: 77, what: CancelScope::Statement(4) },
        Request::Invite { first_ep: "h:1".to_owned() },
        Request::Heartbeats(vec![Heartbeat { group: vgroup, replica: 9, append: bytes() }]),
        Request::Hello,
        Request::TakeLocks(VgroupId(5), 300),
        Request::WriterId,
        Request::StatusOf(DnodeId(2)),
        Request::FreeSeries,
        Request::PolicyRuns,
        Request::Probe("..".to_owned()),
        Request::Report,
        Request::Announce(300),
        Request::ExpiringWrite { vgroup, share: bytes(), lease: Some(LeaseId(300)), expiry: Default::default() },
        Request::QuietHeartbeats(vec![super::QuiescentHeartbeat {
            group: vgroup,
            replica: 9,
            last: storage::wal::Position { term: 2, node: 8, index: 300 },
        }]),
        Request::Recovery(super::recovery::RecoveryTask::Progress),
        Request::Mark(vgroup),
        Request::Lock(vgroup, lock_request()),
        Request::GuardedWrite { vgroup, share: bytes(), lease: LeaseId(300) },
        Request::LookupNear {
            vgroup,
            reached: super::FollowerReadTarget { replica: 9, index: 300 },
            names: vec!["d1".to_owned()],
        },
    ]
}

fn calls() -> Vec<RaftCall> {
    let bytes = || vec![1, 2, 200];
    let part = SnapshotPart { transfer: 1, file: "f".to_owned(), offset: 2, bytes: bytes(), checksum: 3, number: 4 };
    vec![
        RaftCall::Append(bytes()),
        RaftCall::Vote(bytes()),
        RaftCall::PreVote(bytes()),
        RaftCall::Transfer(bytes()),
        RaftCall::SnapshotPart(part),
        RaftCall::SnapshotInstall { transfer: 1, vote: bytes(), meta: bytes(), parts: 4 },
        RaftCall::LastLogId,
        RaftCall::Standing,
        RaftCall::SnapshotOffer {
            transfer: 300,
            sender: 9,
            files: vec![super::SnapshotFile { name: "db/7.sst".to_owned(), bytes: 300, origin: Some((4, 5, 6)) }],
        },
    ]
}

fn responses() -> Vec<Response> {
    let refusal = || error!(DiskFull, "full").with_hint("free some").into();
    let found = FoundTable { suid: Suid(1), uid: 2, tags: vec![(ColumnId(3), Value::Int(4))], created_ms: 5 };
    let vnode = PeerVnode {
        vgroup: VgroupId(5),
        role: "leader".to_owned(),
        role_ms: 1,
        start_ms: 2,
        restored: true,
        tables: 3,
        memtable_rows: 4,
        disk_bytes: 5,
        applied: 6,
    };
    let status = PeerStatus { vnodes: vec![vnode], mnode: None, reboot_ms: 7, compacts: Vec::new() };
    let connection = Connection { user: "root".to_owned(), state: State::InTransaction, ..Connection::default() };
    vec![
        Response::Raft(vec![1]),
        Response::Defined(Ok((CatalogOutcome::Serial(3), 4))),
        Response::Index(5),
        Response::Mark(super::ReadIndex { index: 300, replicas: vec![9, 10] }),
        Response::Found(vec![None, Some(found)]),
        Response::Written(WriteOutcome::Applied(ApplyOutcome::Done(Effect { written: 300, ..Effect::default() }))),
        Response::Maintained,
        Response::Locks(None),
        Response::PolicyRuns(vec![Default::default()]),
        Response::Probe("..".to_owned()),
        Response::Report(
            PeerStatus::default(),
            super::DnodeReport {
                vnode_faults: vec![(VgroupId(5), "why".to_owned())],
                is_full: true,
                ..Default::default()
            },
        ),
        Response::Status(status),
        Response::Joined(Identity { cluster_id: 1, dnode: DnodeId(2), uuid: 3 }),
        Response::NotLeader(Some("h:1".to_owned())),
        Response::Failed(refusal()),
        Response::Moving(Vec::new()),
        Response::Connections(vec![connection]),
        Response::Stopped(true),
        Response::Lock(Some(LockReply {
            lease: LeaseId(300),
            clock: 7,
            catalog_index: 9,
            outcome: LockOutcome::Deadlock,
        })),
        Response::QuietHeartbeats(vec![true, false]),
        Response::Heartbeats(vec![Response::Raft(vec![1])]),
        Response::Recovery(super::recovery::TaskResponse::Progress(vec![Default::default()])),
        Response::Hello(Hello { version: "1.2.3".to_owned(), level: 300, now_ms: 1_700_000_000_000 }),
    ]
}

fn scans() -> Vec<ScanRequest> {
    let relation = Relation {
        suid: Suid(3),
        name: "t".to_owned(),
        kind: RelationKind::Plain,
        version: 2,
        columns: vec![Column::new(ColumnId(1), "id", DataType::Text)],
        tags: Vec::new(),
        next_column: ColumnId(2),
        primary_key: vec![ColumnId(1)],
        comment: None,
        created_ms: 1,
        altered_ms: 2,
        properties: Vec::new(),
    };
    let rows = RowsRequest {
        relation: relation.into(),
        precision: model::Precision::Milli,
        output: vec![Output::Column(ColumnId::KEY)],
        series: Series::All,
        range: TimeRange { min: -5, max: 9 },
        filters: Vec::new(),
        conditions: Vec::new(),
        order: Order::SeriesTime,
        limit: Some(3),
        overlay: Vec::new(),
        cachemodel: model::options::CacheModel::None,
    };
    let keys = [vec![Value::Text("a".to_owned())]].into();
    vec![ScanRequest::Rows(rows.clone()), ScanRequest::Keyed(KeyedRequest { rows, columns: vec![ColumnId(1)], keys })]
}

fn value_tests() -> Vec<ValueTest> {
    let values = || vec![Value::Int(-5), Value::Int(300)];
    vec![
        ValueTest::Range,
        ValueTest::Indexed,
        ValueTest::OneOf(values().into()),
        ValueTest::NoneOf(values()),
        ValueTest::Null,
        ValueTest::Outside(vec![TimeRange { min: -5, max: 9 }]),
        ValueTest::Extreme { is_greatest: true, keys: vec![ColumnId(1)] },
        ValueTest::IndexedOneOf(values().into()),
        ValueTest::FoldedRange,
    ]
}

fn samples() -> BTreeMap<String, Sample> {
    let mut samples: BTreeMap<String, Sample> = BTreeMap::new();
    let changes = changes()
        .into_iter()
        .map(|change| (message_name("CatalogChange", &change), encode(&change), reencode::<CatalogChange> as _));
    let requests = requests()
        .into_iter()
        .map(|request| (message_name("Request", &request), encode(&request), reencode::<Request> as _));
    let calls =
        calls().into_iter().map(|call| (message_name("RaftCall", &call), encode(&call), reencode::<RaftCall> as _));
    let responses = responses()
        .into_iter()
        .map(|response| (message_name("Response", &response), encode(&response), reencode::<Response> as _));
    let written = [
        WriteOutcome::Refused(error!(DiskFull, "full").into()),
        WriteOutcome::Unknown("why".to_owned()),
        WriteOutcome::Expired,
    ];
    let written = written
        .into_iter()
        .map(|outcome| (message_name("Written", &outcome), encode(&outcome), reencode::<WriteOutcome> as _));
    let applied = ApplyOutcome::Rejected(Rejection::NoTable("t".to_owned()));
    let applied = [(message_name("Applied", &applied), encode(&applied), reencode::<ApplyOutcome> as _)];
    let scans = scans()
        .into_iter()
        .map(|scan| (message_name("ScanRequest", &scan), encode(&scan), reencode::<ScanRequest> as _));
    let tests = value_tests()
        .into_iter()
        .map(|test| (message_name("ValueTest", &test), encode(&test), reencode::<ValueTest> as _));
    for (name, bytes, again) in
        changes.chain(requests).chain(calls).chain(responses).chain(written).chain(applied).chain(scans).chain(tests)
    {
        assert!(samples.insert(name.clone(), (bytes.to_vec(), again)).is_none(), "{name} twice");
    }
    samples
}

fn encode_hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        // Writing to a string cannot fail.
        let _ = write!(text, "{byte:02x}");
        text
    })
}

fn decode_hex(hex: &str) -> Vec<u8> {
    let digit = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).expect("two digits");
    (0..hex.len()).step_by(2).map(digit).collect()
}

#[test]
fn message_encodings_match_golden_file() {
    let text = std::fs::read_to_string(GOLDEN).unwrap_or_default();
    let known: BTreeMap<&str, &str> = text.lines().filter_map(|line| line.split_once(' ')).collect();
    let mut samples = samples();
    for (name, golden) in known {
        let (written, again) =
            samples.remove(name).unwrap_or_else(|| panic!("{name} was removed, but older dnodes still send it"));
        assert_eq!(encode_hex(&written), golden, "{name} has a new encoding, which older dnodes cannot decode");
        assert_eq!(again(&decode_hex(golden)).map(|bytes| encode_hex(&bytes)).ok().as_deref(), Some(golden), "{name}");
    }
    if std::env::var_os("BLESS").is_some() {
        let new =
            samples.iter().fold(text, |text, (name, (written, _))| format!("{text}{name} {}\n", encode_hex(written)));
        std::fs::write(GOLDEN, new).expect("written");
    } else {
        assert!(samples.is_empty(), "run with BLESS=1 to add these messages to the golden file: {:?}", samples.keys());
    }
}

/// A starting dnode compares these texts to learn why a peer, which may run another version, has rejected it.
#[test]
fn rejection_messages_are_unchanged() {
    assert_eq!(NOT_JOINED, "this dnode has not joined a cluster yet");
    assert_eq!(OTHER_CLUSTER, "this dnode does not belong to cluster");
    assert_eq!(dropped_error(DnodeId(2)).to_string(), "dnode 2 was dropped from the cluster");
    assert_eq!(declared_lost_error(DnodeId(2)).to_string(), "dnode 2 was given up when the metadata were restored");
}
