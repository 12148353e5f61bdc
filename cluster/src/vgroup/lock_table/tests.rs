//! Tests of the lock table's queues, leases and deadlock detection.

use model::Suid;
use model::lock::LockMode::{Exclusive, Intent, Shared};
use model::lock::LockScope;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

fn request(number: u64) -> LockRequest {
    let owner = LockOwner { session: (1, number as i32), number, scope: LockScope::Transaction };
    LockRequest { owner, lease: None, released: Vec::new(), catalog_index: 0, action: LockAction::Renew }
}

fn add_owner(table: &LockTable, number: u64) -> LockOwner {
    assert_eq!(table.renew(&request(number), || LeaseId(number)), Some(LeaseId(number)));
    request(number).owner
}

fn table_with_owners<const N: usize>() -> (Arc<LockTable>, [LockOwner; N]) {
    let table = LockTable::new(1);
    let owners = std::array::from_fn(|number| add_owner(&table, number as u64));
    (table, owners)
}

fn row(mode: LockMode, id: i64) -> Lock {
    Lock::single(LockTarget::Rows(Suid(1)), mode, id)
}

fn takes(table: &LockTable, owner: LockOwner, number: u64, lock: &Lock) -> bool {
    matches!(table.request(owner, number, lock, false), Admission::Granted)
}

#[track_caller]
fn enqueue(table: &LockTable, owner: LockOwner, number: u64, lock: &Lock) -> QueuePlace {
    let Admission::Queued(place) = table.request(owner, number, lock, true) else { panic!("it must wait") };
    place
}

fn is_woken(place: &QueuePlace) -> bool {
    place.woken.has_changed().unwrap_or(true)
}

#[test]
fn a_release_wakes_only_those_that_can_go_on() {
    let (table, [holder, a, b, c, d]) = table_with_owners();
    assert!(takes(&table, holder, 0, &row(Exclusive, 7)));
    let queue = [(a, Shared), (b, Shared), (c, Exclusive), (d, Shared)];
    let places = queue.map(|(owner, mode)| enqueue(&table, owner, 0, &row(mode, 7)));
    for (owner, woken) in [(holder, 2), (a, 2), (b, 3), (c, 4)] {
        table.close(owner, 0);
        assert_eq!(places.each_ref().map(is_woken), [0, 1, 2, 3].map(|position| position < woken));
    }
}

#[tokio::test]
async fn a_request_keeps_its_place_between_its_waits() {
    let (table, [a, b, c]) = table_with_owners();
    assert!(takes(&table, a, 0, &row(Exclusive, 7)));
    assert!(!table.wait(enqueue(&table, b, 0, &row(Exclusive, 7)), Duration::ZERO).await);
    let last = enqueue(&table, c, 0, &row(Exclusive, 7));
    assert_eq!(table.find_silent_owners(Duration::ZERO), [a, b]);
    table.close(a, 0);
    assert!(!is_woken(&last));
    assert!(takes(&table, b, 0, &row(Exclusive, 7)));
    table.close(b, 0);
    assert!(table.wait(last, LEASE_DURATION).await);
}

#[test]
fn a_holder_overtakes_those_that_wait_for_it() {
    let (table, [a, b, writer, reader]) = table_with_owners();
    assert!(takes(&table, a, 0, &row(Shared, 7)) && takes(&table, b, 0, &row(Shared, 7)));
    let waiting = enqueue(&table, writer, 0, &row(Exclusive, 7));
    assert!(!takes(&table, reader, 0, &row(Shared, 7)), "readers must not starve a writer");
    let upgrade = enqueue(&table, a, 1, &row(Exclusive, 7));
    table.close(b, 0);
    assert!(is_woken(&upgrade) && !is_woken(&waiting));
}

#[test]
fn a_cycle_through_a_queue_is_resolved_without_a_victim() {
    let (table, [a, b, writer]) = table_with_owners();
    assert!(takes(&table, a, 0, &row(Intent, 1)) && takes(&table, b, 0, &row(Exclusive, 2)));
    let _waiting = enqueue(&table, writer, 0, &row(Exclusive, 1));
    let behind = enqueue(&table, b, 1, &row(Intent, 1));
    let closing = enqueue(&table, a, 1, &row(Exclusive, 2));
    assert!(is_woken(&behind) && !is_woken(&closing));
}

#[test]
fn a_cycle_has_one_victim() {
    let (table, owners @ [a, b, c]) = table_with_owners();
    assert!(owners.iter().all(|owner| takes(&table, *owner, 0, &row(Exclusive, owner.number as i64))));
    let places = [a, b].map(|owner| enqueue(&table, owner, 1, &row(Exclusive, owner.number as i64 + 1)));
    assert!(matches!(table.request(c, 1, &row(Exclusive, 0), true), Admission::Deadlock));
    table.close(c, 0);
    assert_eq!(places.each_ref().map(is_woken), [false, true]);
}

/// Clients take random locks of every size that is indexed differently, and ask again as after a timeout if all wait.
#[test]
fn random_transactions_never_share_a_lock_and_all_end() {
    let random = &mut StdRng::seed_from_u64(1);
    let ids = [0..1, 1..2, 2..3, 0..2, 1..3, 2..100, -20_000..1].map(|ids| Arc::new(ids.collect::<Vec<i64>>()));
    let (table, mut owners) = table_with_owners::<6>();
    let mut held: [Vec<Lock>; 6] = Default::default();
    let mut waits: [Option<(Lock, QueuePlace)>; 6] = Default::default();
    let mut futile_requests = BTreeSet::new();
    for step in 6..5000 {
        let client = random.random_range(0..owners.len());
        let is_stuck = waits.iter().all(|wait| wait.as_ref().is_some_and(|(_, place)| !is_woken(place)));
        let lock = match waits[client].take_if(|(_, place)| is_stuck || is_woken(place)) {
            Some((lock, _)) => Some(lock),
            None if waits[client].is_some() => continue,
            None => random.random_bool(0.7).then(|| Lock {
                ids: Arc::clone(&ids[random.random_range(0..ids.len())]),
                ..row([Intent, Shared, Exclusive][random.random_range(0..3)], 0)
            }),
        };
        let number = held[client].len() as u64;
        match lock.map(|lock| (table.request(owners[client], number, &lock, true), lock)) {
            Some((Admission::Queued(place), lock)) => {
                waits[client] = Some((lock, place));
                futile_requests.extend(is_stuck.then_some(client));
                assert!(futile_requests.len() < owners.len(), "all wait at step {step}");
                continue;
            }
            Some((Admission::Granted, lock)) => {
                let conflicts = |other: &Lock| {
                    other.mode.conflicts_with(lock.mode) && model::multiset::overlap(&other.ids, &lock.ids)
                };
                assert!((0..owners.len()).all(|other| other == client || !held[other].iter().any(conflicts)));
                held[client].push(lock);
            }
            _ => {
                table.close(owners[client], 0);
                held[client].clear();
                owners[client] = add_owner(&table, step);
            }
        }
        futile_requests.clear();
    }
    owners.into_iter().for_each(|owner| table.close(owner, 0));
    let last = add_owner(&table, 0);
    assert!(takes(&table, last, 0, &Lock::new(LockTarget::Rows(Suid(1)), Exclusive, (-1..100).collect())));
}

#[test]
fn a_pending_write_keeps_the_locks_of_a_closed_owner() {
    let (table, [a, b]) = table_with_owners();
    assert!(takes(&table, a, 0, &row(Exclusive, 7)));
    let pin = table.pin(LeaseId(0));
    table.close(a, 0);
    assert!(!takes(&table, b, 0, &row(Exclusive, 7)));
    drop(pin);
    assert!(takes(&table, b, 0, &row(Exclusive, 7)));
    assert!(table.pin(LeaseId(0)).is_none(), "a delayed write must be refused");
}

#[test]
fn an_expired_lease_is_not_revived() {
    let (table, [a]) = table_with_owners();
    table.set_catalog_index(5);
    assert!(takes(&table, a, 0, &Lock::single(LockTarget::Table(Suid(1)), Exclusive, 0)));
    table.state.lock().set_expiry(a, Instant::now());
    assert_eq!(table.renew(&LockRequest { lease: Some(LeaseId(0)), ..request(0) }, || LeaseId(9)), None);
    assert_eq!(table.catalog_index(), None, "the owner may have altered the table");
}

#[test]
fn a_request_that_arrives_after_its_release_is_ignored() {
    let (table, [a, b]) = table_with_owners();
    table.renew(&LockRequest { released: std::iter::once(0..1).collect(), ..request(0) }, || LeaseId(9));
    assert!(matches!(table.request(a, 0, &row(Exclusive, 7), true), Admission::Refused));
    assert!(takes(&table, b, 0, &row(Exclusive, 7)));
}

#[tokio::test]
async fn inherited_locks_are_reserved_until_their_owner_says_which_it_has() {
    let (old, [holder]) = table_with_owners();
    for id in [0, 1] {
        assert!(takes(&old, holder, id as u64, &row(Exclusive, id)));
    }
    let new = LockTable::new(2);
    new.inherit(async { old.hand_over() }, || LeaseId(9)).await;
    assert_eq!(old.renew(&request(1), || LeaseId(1)), None);
    assert!(old.hand_over().is_none(), "a second handover would claim that there are no locks");
    assert!(new.pin(LeaseId(0)).is_none(), "a write needs reclaimed locks");

    let rival = add_owner(&new, 1);
    assert!(!takes(&new, rival, 0, &row(Exclusive, 1)));
    new.renew(&LockRequest { action: LockAction::Reclaim(vec![(0, row(Exclusive, 0))]), ..request(0) }, || LeaseId(0));
    assert!(!takes(&new, rival, 1, &row(Exclusive, 0)));
    assert!(takes(&new, rival, 2, &row(Exclusive, 1)));
}
