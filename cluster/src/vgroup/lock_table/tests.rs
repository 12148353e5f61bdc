//! Tests of the lock table's queue, leases and deadlock detection.

use model::Suid;
use model::lock::LockMode::{Exclusive, Shared};

use super::*;
use crate::peers::locks::LockAction;

const WAIT: Option<Duration> = Some(Duration::from_millis(1));

fn request(number: u64) -> LockRequest {
    let owner = LockOwner { session: (1, number as i32), number, scope: LockScope::Transaction };
    LockRequest { owner, lease: None, released: Vec::new(), catalog_index: 0, action: LockAction::Renew }
}

fn table_with_owners() -> (Arc<LockTable>, [LockOwner; 3]) {
    let table = LockTable::new(1);
    let owners = [0, 1, 2].map(|number| {
        assert_eq!(table.renew(&request(number), || LeaseId(number)), Some(LeaseId(number)));
        request(number).owner
    });
    (table, owners)
}

fn row(mode: LockMode, id: i64) -> Lock {
    Lock::single(LockTarget::Rows(Suid(1)), mode, id)
}

#[tokio::test]
async fn waiters_are_served_in_order_but_a_holder_may_upgrade() {
    let (table, [a, b, c]) = table_with_owners();
    assert!(table.acquire(a, 0, &row(Shared, 7), WAIT).await);
    assert!(!table.acquire(b, 0, &row(Exclusive, 7), WAIT).await);
    assert!(!table.acquire(c, 0, &row(Shared, 7), WAIT).await, "readers must not starve a writer");
    assert!(table.acquire(a, 1, &row(Exclusive, 7), WAIT).await);
    table.close(a, 0);
    assert!(!table.acquire(c, 0, &row(Shared, 7), WAIT).await);
    assert!(table.acquire(b, 0, &row(Exclusive, 7), WAIT).await);
}

#[tokio::test]
async fn a_cycle_has_one_victim() {
    let (table, owners) = table_with_owners();
    for (number, is_granted) in [(0, true), (1, false)] {
        for owner in owners {
            assert!(!table.break_deadlock(owners[0]));
            let lock = row(Exclusive, (owner.number + number) as i64 % 3);
            assert_eq!(table.acquire(owner, number, &lock, WAIT).await, is_granted);
        }
    }
    assert_eq!(owners.map(|owner| table.break_deadlock(owner)), [true, false, false]);
}

#[tokio::test]
async fn a_pending_write_keeps_the_locks_of_a_closed_owner() {
    let (table, [a, b, _]) = table_with_owners();
    assert!(table.acquire(a, 0, &row(Exclusive, 7), None).await);
    let pin = table.pin(LeaseId(0));
    table.close(a, 0);
    assert!(!table.acquire(b, 0, &row(Exclusive, 7), None).await);
    drop(pin);
    assert!(table.acquire(b, 0, &row(Exclusive, 7), None).await);
    assert!(table.pin(LeaseId(0)).is_none(), "a delayed write must be refused");
}

#[tokio::test]
async fn an_expired_lease_is_not_revived() {
    let (table, [a, ..]) = table_with_owners();
    table.set_catalog_index(5);
    assert!(table.acquire(a, 0, &Lock::single(LockTarget::Table(Suid(1)), Exclusive, 0), None).await);
    table.state.lock().owners.entry(a).and_modify(|locks| locks.expires -= LEASE_DURATION);
    assert_eq!(table.renew(&LockRequest { lease: Some(LeaseId(0)), ..request(0) }, || LeaseId(9)), None);
    assert_eq!(table.catalog_index(), None, "the owner may have altered the table");
}

#[tokio::test]
async fn a_request_that_arrives_after_its_release_is_ignored() {
    let (table, [a, b, _]) = table_with_owners();
    table.renew(&LockRequest { released: std::iter::once(0..1).collect(), ..request(0) }, || LeaseId(9));
    assert!(!table.acquire(a, 0, &row(Exclusive, 7), WAIT).await);
    assert!(table.acquire(b, 0, &row(Exclusive, 7), None).await);
}

#[tokio::test]
async fn inherited_locks_are_reserved_until_their_owner_says_which_it_has() {
    let (old, [holder, rival, _]) = table_with_owners();
    for id in [0, 1] {
        assert!(old.acquire(holder, id as u64, &row(Exclusive, id), None).await);
    }
    let new = LockTable::new(2);
    new.inherit(async { old.hand_over() }, || LeaseId(9)).await;
    assert_eq!(old.renew(&request(1), || LeaseId(1)), None);
    assert!(old.hand_over().is_none(), "a second handover would claim that there are no locks");
    assert!(new.pin(LeaseId(0)).is_none(), "a write needs reclaimed locks");

    new.renew(&request(1), || LeaseId(1));
    assert!(!new.acquire(rival, 0, &row(Exclusive, 1), None).await);
    new.renew(&LockRequest { action: LockAction::Reclaim(vec![(0, row(Exclusive, 0))]), ..request(0) }, || LeaseId(0));
    assert!(!new.acquire(rival, 1, &row(Exclusive, 0), None).await);
    assert!(new.acquire(rival, 2, &row(Exclusive, 1), None).await);
}
