//! Compares the layouts with the bytes of version 0.3.0, which serialized the types of openraft 0.10.0-alpha.37.

use model::DnodeId;

use super::*;

const APPEND: &[u8] =
    &[3, 1, 1, 1, 3, 1, 6, 3, 3, 1, 7, 0, 3, 1, 8, 1, 2, 97, 98, 3, 1, 9, 2, 1, 1, 1, 1, 1, 4, 1, 104, 1, 3, 1, 5];

fn at(index: u64) -> Option<LogId> {
    Some(log_id(Position { term: 3, node: 1, index }))
}

fn leader() -> Vote {
    Vote::new_committed(3, 1)
}

fn membership() -> Membership {
    let member = Member { dnode: DnodeId(4), endpoint: "h".to_owned() };
    Membership::new(vec![BTreeSet::from([1])], BTreeMap::from([(1, member)])).unwrap()
}

fn append() -> AppendEntriesRequest<Types> {
    let payloads = [Payload::Blank, Payload::Normal(Command("ab".into())), Payload::Membership(membership())];
    let entries = (7..).zip(payloads).map(|(index, payload)| Entry { log_id: at(index).unwrap(), payload }).collect();
    AppendEntriesRequest { vote: leader(), prev_log_id: at(6), entries, leader_commit: at(5) }
}

#[track_caller]
fn assert_bytes<T: Encoded>(value: T, bytes: &[u8]) {
    assert_eq!(value.encode(), bytes);
    assert_eq!(T::decode(bytes).unwrap().encode(), bytes);
}

#[test]
fn layouts_have_the_released_bytes() {
    assert_bytes(leader(), &[3, 1, 1]);
    assert_bytes(append(), APPEND);
    let snapshot = SnapshotMeta { last_log_id: at(9), last_membership: StoredMembership::new(at(2), membership()) };
    assert_bytes(snapshot, &[1, 3, 1, 9, 1, 3, 1, 2, 1, 1, 1, 1, 1, 4, 1, 104, 0]);
    assert_bytes(SnapshotMeta::default(), &[0, 0, 0, 0, 0]);
    assert_bytes(VoteResponse::<Types>::new(Vote::new(4, 2), at(9), true), &[4, 2, 0, 1, 1, 3, 1, 9]);
    assert_bytes(TransferLeaderRequest::<Types>::new(leader(), 2, at(9)), &[3, 1, 1, 2, 1, 3, 1, 9]);
    assert_bytes(Ok(()), &[0]);
    let changed = TransferLeaderError::VoteChanged { expected: leader(), actual: Vote::new(4, 2) };
    assert_bytes(Err(changed), &[1, 0, 3, 1, 1, 4, 2, 0]);
    assert_bytes(Err(TransferLeaderError::LogNotFlushed { expected: at(9), actual: None }), &[1, 1, 1, 3, 1, 9, 0]);
}

#[test]
fn append_responses_have_the_released_bytes() {
    for (result, bytes) in [
        (Ok(at(9)), &[0][..]),
        (Ok(at(8)), &[1, 1, 3, 1, 8]),
        (Err(AppendError::Conflict { log_id: at(6).unwrap(), hint: None }), &[2]),
        (Err(AppendError::HigherVote(Vote::new(4, 2))), &[3, 4, 2, 0]),
    ] {
        assert_eq!(encode(&AppendResponse::new(result.clone(), at(9))), bytes);
        assert_eq!(decode::<AppendResponse>(bytes).unwrap().into_result(&append()).unwrap(), result);
    }
}

#[test]
fn transfer_vote_names_its_leader_after_the_released_request() {
    const RELEASED: &[u8] = &[4, 2, 0, 1, 3, 1, 9, 1];
    let ordinary = VoteRequest::<Types>::new(Vote::new(4, 2), at(9));
    assert_eq!(encode_vote_request(&ordinary), [4, 2, 0, 1, 3, 1, 9, 0]);
    let transfer = VoteRequest { leadership_transfer_from: Some(leader()), ..ordinary.clone() };
    let bytes = encode_vote_request(&transfer);
    assert!(bytes.starts_with(RELEASED));
    assert_eq!(decode_vote_request(&bytes).unwrap(), transfer);
    assert_eq!(decode_vote_request(&encode_vote_request(&ordinary)).unwrap(), ordinary);
}

#[test]
fn announcement_follows_the_released_append() {
    let lease = Duration::from_millis(300);
    let bytes = encode_append(&append(), lease, 7);
    assert_eq!(bytes, [APPEND, &[172, 2, 7]].concat());
    assert_eq!(decode_append(&bytes).unwrap().1, Announcement { read_lease: Some(lease), first_needed: Some(7) });
    assert_eq!(decode_append(APPEND).unwrap().1, Announcement::default());
}
