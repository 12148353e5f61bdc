//! Executes writes. Each vgroup's shard batch is split into entry batches, and each of those is identified by a writer
//! id and a sequence number. It is sent to the leader until it is applied or rejected, or until its outcome can no
//! longer be determined.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use model::catalog::Vgroup;
use model::command::{ApplyOutcome, Operation, Rejection, Stamp};
use model::lock::{LeaseId, WriteGuard};
use model::write::{Effect, Outcome, RefusedPart, ShardOutcome, WriteBatch};
use model::{Catalog, DatabaseId, Error, Result, SqlState, VgroupId, error};
use supervisor::{ChangeOutcome, PendingChange, record_change};
use tokio::time::Instant;

use super::sharding::{add_layouts, batch_to_changes, reroute_batch, split_by_vgroup};
use super::{RETRY_DELAY, Router};
use crate::catalog::split::vgroup_gone_error;
use crate::peers::{Request, Response, WriteOutcome};
use crate::raft::group::{PendingProposal, ProposeError};
use crate::vgroup::Replica;
use crate::vgroup::entry_batch::{BatchStep, ENTRY_BATCH_BYTES_MAX, EntryBatch, estimate_bytes, split_into_entries};
use crate::vgroup::replica::{ReplicaError, WriteRules, into_applied, locks_lost};
use crate::vgroup::resolve::other_parent_error;

/// The maximum number of retries for a write whose table was dropped after the leader looked it up. A few are enough,
/// because a retry is rejected in the same way only if another drop races with it.
const STALE_RETRIES_MAX: usize = 8;

/// The maximum time that a write waits for a vgroup split to finish.
const SPLIT_TIMEOUT: Duration = Duration::from_secs(60);

/// A forwarded write gets `leader_wait_ms` to reach the log, and the time that its bytes take at this rate per second.
const SLOW_LINK_BYTES: u32 = 1 << 20;
/// How often that time is doubled for a write that keeps arriving too late.
const EXPIRATIONS_MAX: u32 = 6;

/// The time limits of the attempts to write one entry batch.
struct WriteLimits {
    /// No attempt begins after this time.
    deadline: Instant,
    /// The number of attempts that have expired on their way. Each doubles the lifetime of the next.
    expirations: u32,
    /// The time until which an attempt that got no answer may still reach the log.
    last_expiry: Option<Instant>,
}

/// An entry batch that was proposed to a local replica.
struct LocalProposal {
    result: Result<(Arc<Replica>, PendingProposal), ReplicaError>,
    _change: PendingChange,
}

/// A guard that a write holds while it waits for a vgroup split to finish. Meanwhile, new writes to the same database
/// wait too, without reserving memory.
struct SplitWaitGuard<'a>(&'a Router, VgroupId);

impl<'a> SplitWaitGuard<'a> {
    fn new(router: &'a Router, vgroup: &Vgroup) -> Self {
        router.splitting.lock().insert(vgroup.id, vgroup.database);
        Self(router, vgroup.id)
    }
}

impl Drop for SplitWaitGuard<'_> {
    fn drop(&mut self) {
        self.0.splitting.lock().remove(&self.1);
    }
}

/// The outcome of one attempt to write an entry batch.
enum Attempt {
    Applied(ApplyOutcome),
    /// This attempt was rejected and certainly not applied.
    Rejected(Error),
    /// This attempt did not reach a leader, but a retry may succeed.
    NoLeader,
    /// This attempt may or may not have been applied.
    Unknown(String),
}

impl Attempt {
    /// Tells the running statement what this attempt has changed.
    fn record(&self) {
        match self {
            Self::Applied(ApplyOutcome::Done(effect)) => {
                record_change(ChangeOutcome::Applied(effect.written + effect.deleted));
            }
            Self::Applied(ApplyOutcome::Rejected(Rejection::Forgotten)) | Self::Unknown(_) => {
                record_change(ChangeOutcome::Unknown);
            }
            Self::Applied(ApplyOutcome::Rejected(_)) | Self::Rejected(_) | Self::NoLeader => {}
        }
    }
}

impl Router {
    /// Returns whether this dnode's replica leads `vgroup`.
    pub(crate) fn is_leader(&self, vgroup: VgroupId) -> bool {
        self.vnodes.replica(vgroup).is_some_and(|replica| replica.group.is_leader())
    }

    /// Writes a batch to all vgroups concerned, concurrently and with backpressure. Returns the outcome for each
    /// vgroup.
    pub(crate) async fn execute_write(&self, batch: WriteBatch) -> Result<Outcome> {
        self.execute_guarded_write(batch, &[]).await
    }

    /// Writes a batch if the locks of `guards` are still held. The guarded vgroups are written first, so that a refusal
    /// leaves the others unchanged.
    pub(crate) async fn execute_guarded_write(&self, batch: WriteBatch, guards: &[WriteGuard]) -> Result<Outcome> {
        // Wait for a split before reserving memory. A write that waits while it holds a reservation blocks other
        // writes.
        let started_at = Instant::now();
        while self.splitting.lock().values().any(|database| *database == batch.database)
            && started_at.elapsed() < SPLIT_TIMEOUT
        {
            tokio::time::sleep(RETRY_DELAY).await;
        }

        let catalog = self.context.catalog();
        let database = batch.database;
        super::sharding::check_widened_columns(&catalog, &batch)?;
        let mut shares = split_by_vgroup(&catalog, batch)?;
        if let Some(stale_guard) = guards.iter().find(|guard| !catalog.vgroups.contains_key(&guard.vgroup)) {
            return Err(locks_lost(stale_guard.vgroup));
        }

        // The other vgroups are written only if all guarded ones succeed. Of several guarded ones, some may refuse
        // after others have applied their rows, so keep a copy from which to report the refused part.
        let guarded: BTreeMap<_, _> = guards.iter().filter_map(|guard| shares.remove_entry(&guard.vgroup)).collect();
        if guarded.is_empty() {
            return self.write_shares(&catalog, database, shares, &[]).await;
        }
        let all_shares = (guarded.len() > 1).then(|| guarded.clone().into_iter().chain(shares.clone()).collect());
        let mut outcome = self.write_shares(&catalog, database, guarded, guards).await?;
        if let (Ok(_), Some(vgroup)) = (outcome.total(), shares.keys().next().copied()) {
            match self.write_shares(&catalog, database, shares, &[]).await {
                Ok(others) => outcome.shards.extend(others.shards),
                Err(error) => outcome.shards.push(ShardOutcome { vgroup, result: Err(error) }),
            }
        }

        if outcome.shards.iter().any(|shard| shard.result.is_ok()) {
            outcome.refused = all_shares.and_then(|shares| find_refused_part(&catalog, shares, &outcome));
            for error in outcome.shards.iter_mut().filter_map(|shard| shard.result.as_mut().err()) {
                *error = forbid_resending(error.clone());
            }
        }
        Ok(outcome)
    }

    /// Reserves memory for shard batches and writes them concurrently.
    async fn write_shares(
        &self,
        catalog: &Catalog,
        database: DatabaseId,
        shares: BTreeMap<VgroupId, Vec<BatchStep>>,
        guards: &[WriteGuard],
    ) -> Result<Outcome> {
        let (local_shares, remote_shares): (Vec<_>, Vec<_>) =
            shares.into_iter().partition(|(vgroup, _)| self.is_leader(*vgroup));
        local_shares.iter().try_for_each(|(_, steps)| self.storage.check_disk_space(steps))?;

        // Rows for a remote leader fill that dnode's memtables, so here they count only as bytes in flight.
        let total_bytes =
            |shares: &[(VgroupId, Vec<BatchStep>)]| shares.iter().map(|(_, steps)| estimate_bytes(steps)).sum::<u64>();
        let inflight_permit = match total_bytes(&remote_shares) {
            0 => None,
            bytes => self.storage.reserve_inflight(bytes).await,
        };
        let memtable_reservation = match total_bytes(&local_shares) {
            0 => None,
            bytes => Some(self.storage.reserve_memtable(bytes, self.context.deadline()).await?),
        };

        // Release each reservation as soon as its own shard batches are done. A write must not hold memtable space here
        // while it waits for space on another dnode.
        let local_writes = async {
            let outcomes = self.write_shard_batches(catalog, database, local_shares, guards).await;
            drop(memtable_reservation);
            outcomes
        };
        let remote_writes = async {
            let outcomes = self.write_shard_batches(catalog, database, remote_shares, guards).await;
            drop(inflight_permit);
            outcomes
        };
        let (mut outcomes, remote_outcomes) = futures::future::join(local_writes, remote_writes).await;
        outcomes.extend(remote_outcomes);
        outcomes.sort_by_key(|outcome| outcome.vgroup);
        Ok(Outcome { shards: outcomes, refused: None })
    }

    /// Writes each vgroup's shard batch concurrently, under the lease of its guard if it has one.
    async fn write_shard_batches(
        &self,
        catalog: &Catalog,
        database: DatabaseId,
        shares: Vec<(VgroupId, Vec<BatchStep>)>,
        guards: &[WriteGuard],
    ) -> Vec<ShardOutcome> {
        let writes = shares.into_iter().map(|(vgroup, steps)| async move {
            let lease = guards.iter().find(|guard| guard.vgroup == vgroup).map(|guard| guard.lease);
            // A large commit takes several log entries, and a snapshot must not see only some of them.
            let is_plain = |step: &BatchStep| {
                matches!(&step.operation, model::command::Operation::Write(rows)
                    if matches!(rows.keys, model::write::Keys::Assigned(_)))
            };
            let is_large_commit = (lease.is_some() || steps.iter().any(is_plain))
                && estimate_bytes(&steps) > ENTRY_BATCH_BYTES_MAX as u64;

            let write = self.write_shard_batch(catalog, database, vgroup, steps, lease);
            let result =
                if is_large_commit { Box::pin(self.exclude_snapshots(vgroup, write)).await } else { write.await };
            ShardOutcome { vgroup, result }
        });
        join_all(writes).await
    }

    /// Writes one vgroup's shard batch as one or more log entries. If one of them fails, the others may be applied.
    async fn write_shard_batch(
        &self,
        catalog: &Catalog,
        database: DatabaseId,
        vgroup: VgroupId,
        steps: Vec<BatchStep>,
        lease: Option<LeaseId>,
    ) -> Result<Effect> {
        let Some(placement) = catalog.vgroups.get(&vgroup) else { return Err(vgroup_gone_error(vgroup)) };
        let to_entry_batch = |steps| EntryBatch {
            stamp: self.next_stamp(),
            database,
            epoch: placement.epoch,
            steps: add_layouts(catalog, steps),
            lease,
        };
        let parts: Vec<EntryBatch> =
            split_into_entries(steps, ENTRY_BATCH_BYTES_MAX).into_iter().map(to_entry_batch).collect();
        let part_count = parts.len();

        // Propose all entry batches in order before awaiting the first response. One that fails is retried on its own.
        let mut proposed = Vec::with_capacity(part_count);
        for part in parts {
            let first_attempt = self.propose_locally(vgroup, &part).await;
            proposed.push((part, first_attempt));
        }

        let mut proposed = proposed.into_iter();
        let mut total = Effect::default();
        let mut applied_parts = 0;
        let mut error = loop {
            let Some((part, first_attempt)) = proposed.next() else { return Ok(total) };
            match self.write_with_retry(placement, part, first_attempt).await {
                Ok(effect) => total += effect,
                Err(error) if part_count == 1 => return Err(error),
                Err(error) => break error,
            }
            applied_parts += 1;
        };

        // The later entries may be in the log already, so the count must include them.
        let deadline = self.context.deadline();
        for proposal in proposed.filter_map(|(_, first_attempt)| first_attempt) {
            let attempt = await_proposal(proposal, deadline).await;
            attempt.record();
            match attempt {
                Attempt::Applied(ApplyOutcome::Done(effect)) => {
                    total += effect;
                    applied_parts += 1;
                }
                Attempt::Unknown(why) => error = outcome_unknown(vgroup, &why),
                Attempt::Applied(_) | Attempt::Rejected(_) | Attempt::NoLeader => {}
            }
        }

        let message = format!(
            "The write was larger than one log entry: {applied_parts} of {part_count} parts were applied ({} rows) \
             before this error",
            total.written
        );
        Err(if applied_parts > 0 { forbid_resending(error) } else { error }.add_detail(&message))
    }

    /// Returns the unique id of a new write, by which retries are recognized: this process's writer id and its next
    /// sequence number. The leader fills in the timestamp.
    fn next_stamp(&self) -> Stamp {
        let (writer, seq) = self.context.next_write_id();
        Stamp { hlc: 0, origin: 0, writer, seq }
    }

    /// Proposes an entry batch to the local replica, if there is one and it is the leader.
    async fn propose_locally(&self, vgroup: VgroupId, part: &EntryBatch) -> Option<LocalProposal> {
        let replica = self.vnodes.replica(vgroup)?;
        let change = PendingChange::begin();
        let result = match replica.sole_voter_error() {
            Some(error) => Err(ReplicaError::Rejected(error)),
            None if !replica.group.is_leader() => return None,
            None => replica.propose(part, self.write_rules(part)).await.map(|pending| (replica, pending)),
        };
        Some(LocalProposal { result, _change: change })
    }

    /// Retries an entry batch until its outcome is known or the deadline passes. `first_attempt` is an attempt that was
    /// already proposed.
    async fn write_with_retry(
        &self,
        placement: &Vgroup,
        part: EntryBatch,
        first_attempt: Option<LocalProposal>,
    ) -> Result<Effect> {
        let mut limits = WriteLimits { deadline: self.context.deadline(), expirations: 0, last_expiry: None };
        let result = self.retry_write(placement, part, first_attempt, &mut limits).await;
        // After an error the client may write the same rows again, and a lost attempt must not overtake that.
        if let (Err(_), Some(expiry)) = (&result, limits.last_expiry) {
            self.context.sleep_unless_stopping(expiry.saturating_duration_since(Instant::now())).await;
        }
        result
    }

    /// Runs the attempts of [`Self::write_with_retry`]. A retry repeats the writer id and sequence number, so the
    /// vgroup applies the batch at most once.
    async fn retry_write(
        &self,
        placement: &Vgroup,
        mut part: EntryBatch,
        first_attempt: Option<LocalProposal>,
        limits: &mut WriteLimits,
    ) -> Result<Effect> {
        let vgroup = placement.id;
        let mut first_attempt = Some(first_attempt);
        // Once an attempt may have been applied, a later failure no longer proves that the write had no effect.
        let mut doubt: Option<String> = None;
        let mut stale_retries = 0;

        for tried in 0.. {
            let attempt = match first_attempt.take().flatten() {
                Some(proposed) => await_proposal(proposed, limits.deadline).await,
                None => self.attempt_write(vgroup, &part, tried, limits).await,
            };
            attempt.record();

            match attempt {
                Attempt::Applied(ApplyOutcome::Done(effect)) => return Ok(effect),
                Attempt::Applied(ApplyOutcome::Rejected(Rejection::Stale)) if stale_retries < STALE_RETRIES_MAX => {
                    // The rejection is final for this sequence number, so the retry needs a new one.
                    stale_retries += 1;
                    part.stamp = self.next_stamp();
                    doubt = None;
                    continue;
                }
                Attempt::Applied(ApplyOutcome::Rejected(Rejection::WrongVgroup)) => {
                    return self.reroute_after_split(placement, part).await;
                }
                Attempt::Applied(ApplyOutcome::Rejected(rejection)) => return Err(rejection_error(vgroup, rejection)),
                // A leader refuses a guard only if no earlier attempt was applied. An attempt that is still on its way
                // has the same guard, so there is no need to wait until it expires.
                Attempt::Rejected(error) if part.lease.is_some() && error.state() == SqlState::SerializationFailure => {
                    limits.last_expiry = None;
                    return Err(error);
                }
                Attempt::Rejected(error) => return Err(doubt.map_or(error, |why| outcome_unknown(vgroup, &why))),
                Attempt::Unknown(why) => doubt = Some(why),
                Attempt::NoLeader => {}
            }

            // A split may have replaced the vgroup. A batch without steps comes from `resolve_after_split`, and only
            // asks for an earlier outcome.
            if self.check_vgroup_exists(vgroup).is_err() {
                return match doubt {
                    None if !part.steps.is_empty() => self.reroute_after_split(placement, part).await,
                    why => {
                        self.resolve_after_split(placement, part, why.as_deref().unwrap_or("The vgroup was split"))
                            .await
                    }
                };
            }
            if Instant::now() > limits.deadline || self.context.check_running().is_err() {
                break;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }

        match doubt {
            Some(why) => Err(outcome_unknown(vgroup, &why)),
            None => {
                self.context.check_running()?;
                Err(self.no_leader_error(vgroup).await)
            }
        }
    }

    /// Waits until the split of vgroup `old` has ended, and sends the write `part` to the vgroups that now store its
    /// tables. The caller must know that `old` has not applied the write and never will.
    async fn reroute_after_split(&self, old: &Vgroup, part: EntryBatch) -> Result<Effect> {
        let waiting = SplitWaitGuard::new(self, old);
        let catalog = self.wait_for_split(old.id, part.epoch).await?;
        drop(waiting);

        // The new vgroups do not know the old one's lease.
        if part.lease.is_some() {
            return Err(locks_lost(old.id));
        }

        let shares = reroute_batch(&catalog, old, &part)?.into_iter().collect();
        let shards = Box::pin(self.write_shard_batches(&catalog, part.database, shares, &[])).await;
        Outcome { shards, refused: None }.total()
    }

    /// Waits until a vgroup's split has finished or was aborted, and returns the catalog that shows it. `epoch` is the
    /// vgroup's epoch from before the split.
    async fn wait_for_split(&self, vgroup: VgroupId, epoch: u64) -> Result<Arc<Catalog>> {
        let deadline = Instant::now() + SPLIT_TIMEOUT;
        loop {
            let catalog = self.context.catalog();
            if catalog.vgroups.get(&vgroup).is_none_or(|current| current.epoch > epoch) {
                return Ok(catalog);
            }
            self.context.check_running()?;
            if Instant::now() > deadline {
                return Err(error!(CannotConnectNow, "timed out writing to vgroup {}, which is being split", vgroup.0)
                    .with_hint("Check the split with SHOW TRANSACTIONS, or cancel it with KILL TRANSACTION"));
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Completes a write that vgroup `old` may or may not have applied before it was split. Asks one of the new
    /// vgroups, which inherit the record of applied writes, and resends the write only if it was not applied.
    async fn resolve_after_split(&self, old: &Vgroup, part: EntryBatch, why: &str) -> Result<Effect> {
        let catalog = self.context.catalog();
        let heir = catalog
            .vgroups
            .values()
            .find(|vgroup| vgroup.database == old.database && vgroup.hash_begin == old.hash_begin);
        let Some(heir) = heir else { return Err(outcome_unknown(old.id, why)) };

        // The empty batch has the same stamp, so the heir answers with the recorded outcome if there is one.
        let empty_batch = EntryBatch { epoch: heir.epoch, steps: Vec::new(), lease: None, ..part.clone() };
        match Box::pin(self.write_with_retry(heir, empty_batch, None)).await? {
            // The new vgroup has no record of the batch, so it was never applied.
            effect if effect == Effect::default() => self.reroute_after_split(old, part).await,
            effect => Ok(effect),
        }
    }

    /// Makes one attempt to write an entry batch, on the local replica or on a remote leader.
    async fn attempt_write(
        &self,
        vgroup: VgroupId,
        part: &EntryBatch,
        tried: usize,
        limits: &mut WriteLimits,
    ) -> Attempt {
        if let Some(proposed) = self.propose_locally(vgroup, part).await {
            return await_proposal(proposed, limits.deadline).await;
        }
        let Some(member) = self.leader_of(vgroup, tried).filter(|member| member.dnode != self.context.dnode()) else {
            return Attempt::NoLeader;
        };

        // A leader that has not reported its clock yet gets writes that do not expire.
        let share = part.encode();
        let transfer_time = Duration::from_secs(share.len() as u64) / SLOW_LINK_BYTES;
        let lifetime =
            (Duration::from_millis(self.context.settings.leader_wait_ms) + transfer_time) * (1 << limits.expirations);
        let expiry = self.context.process_clocks.predict(&member.endpoint, lifetime);
        let expires_at = expiry.map(|_| Instant::now() + lifetime);
        let request = match (expiry, part.lease) {
            (Some(expiry), lease) => Request::ExpiringWrite { vgroup, share, lease, expiry },
            (None, Some(lease)) => Request::GuardedWrite { vgroup, share, lease },
            (None, None) => Request::Write { vgroup, share },
        };

        let _change = PendingChange::begin();
        let call = self.context.world.network.call(&member.endpoint, request);
        match self.await_while_leader(vgroup, &member, call).await {
            Ok(Response::Written(WriteOutcome::Applied(applied))) => Attempt::Applied(applied),
            Ok(Response::Written(WriteOutcome::Refused(refusal))) => Attempt::Rejected(refusal.into()),
            Ok(Response::Written(WriteOutcome::Unknown(why))) => Attempt::Unknown(why),
            Ok(Response::Written(WriteOutcome::Expired)) => {
                // If the leader has restarted, the next attempt needs a reading of its new clock.
                let _ = tokio::time::timeout(lifetime, Box::pin(self.context.fetch_report(&member.endpoint))).await;
                // Otherwise it or the link is slow, which is no reason to give up.
                if limits.expirations < EXPIRATIONS_MAX {
                    limits.expirations += 1;
                    limits.deadline = self.context.deadline();
                }
                Attempt::NoLeader
            }
            Ok(Response::NotLeader(_)) => Attempt::NoLeader,
            // The dnode is shutting down or still starting, so another one will become the leader.
            Ok(Response::Failed(refusal)) if refusal.can_retry_elsewhere() || refusal.is_caller_removed() => {
                Attempt::NoLeader
            }
            Ok(Response::Failed(refusal)) => Attempt::Rejected(refusal.into()),
            Ok(other) => Attempt::Unknown(format!("unexpected response from {}: {other:?}", member.endpoint)),
            Err(unreachable) if unreachable.sent => {
                limits.last_expiry = limits.last_expiry.max(expires_at);
                Attempt::Unknown(unreachable.to_string())
            }
            Err(_) => Attempt::NoLeader,
        }
    }

    /// Returns the limits on new tables, and the retention cutoff of each time-series relation that has a range delete
    /// in `part`.
    pub(crate) fn write_rules(&self, part: &EntryBatch) -> WriteRules<'_> {
        let floors = part.steps.iter().filter_map(|step| {
            let Operation::DeleteRange { suid, .. } = step.operation else { return None };
            let catalog = self.context.catalog();
            let database = catalog.database_by_id(part.database)?;
            let is_series = database.relations.get_by_suid(suid).is_some_and(|relation| relation.is_time_series());
            is_series.then(|| {
                (
                    suid,
                    catalog.retention_cutoff(database, suid, self.context.world.clock.now_ms() - self.clock.ahead_ms()),
                )
            })
        });
        WriteRules {
            keep_floors: floors.collect(),
            limits: Some((&self.storage.series, self.context.catalog())),
            expiry: None,
        }
    }
}

/// Waits for the outcome of a proposal to a local replica.
async fn await_proposal(proposed: LocalProposal, deadline: Instant) -> Attempt {
    match proposed.result {
        Ok((replica, pending)) => match replica.group.await_proposal(pending, deadline).await {
            Ok((_, answer)) => into_applied(answer).map_or_else(Attempt::Rejected, Attempt::Applied),
            Err(ProposeError::NotLeader(_)) => Attempt::NoLeader,
            Err(ProposeError::Unknown(why) | ProposeError::Stopped(why)) => Attempt::Unknown(why),
        },
        Err(ReplicaError::Rejected(error)) => Attempt::Rejected(error),
        Err(ReplicaError::Unavailable(ProposeError::Unknown(why))) => Attempt::Unknown(why),
        Err(ReplicaError::Unavailable(_)) => Attempt::NoLeader,
    }
}

/// Returns the part of a write that is missing only because some vgroups had lost the writer's locks.
fn find_refused_part(
    catalog: &Catalog,
    mut shares: BTreeMap<VgroupId, Vec<BatchStep>>,
    outcome: &Outcome,
) -> Option<RefusedPart> {
    for shard in &outcome.shards {
        match &shard.result {
            Ok(_) => drop(shares.remove(&shard.vgroup)),
            Err(error) if error.state() == SqlState::SerializationFailure => {}
            Err(_) => return None,
        }
    }

    let mut refused = RefusedPart::default();
    for (vgroup, steps) in shares {
        // A step without names would be sent to all vgroups again.
        let vgroup = catalog.vgroups.get(&vgroup).filter(|_| steps.iter().all(|step| !step.names.is_empty()))?;
        let batch = EntryBatch { stamp: Stamp::default(), database: vgroup.database, epoch: 0, steps, lease: None };
        refused.changes.extend(batch_to_changes(&batch).ok()?);
        refused.hashes.push(vgroup.hashes());
    }
    (!refused.changes.is_empty()).then_some(refused)
}

/// Adapts an error to a write that was partly applied. After 40001, the caller would send all of it again.
fn forbid_resending(error: Error) -> Error {
    match error.state() {
        SqlState::SerializationFailure => error.with_state(SqlState::StatementCompletionUnknown),
        _ => error,
    }
}

/// Returns the 40003 error for a write whose outcome is unknown, which the client must check.
fn outcome_unknown(vgroup: VgroupId, why: &str) -> Error {
    error!(StatementCompletionUnknown, "it is not known whether vgroup {} applied the write", vgroup.0)
        .with_detail(why.to_owned())
        .with_hint("Check whether the rows were written, or retry the write: rows with the same key replace each other")
}

pub(super) fn rejection_error(vgroup: VgroupId, rejection: Rejection) -> Error {
    match rejection {
        Rejection::Stale => error!(UndefinedTable, "a target table was dropped during the write"),
        Rejection::WrongVgroup => vgroup_gone_error(vgroup),
        Rejection::TableExists(name) => error!(DuplicateTable, "table \"{name}\" already exists"),
        Rejection::OtherRelation(name) => other_parent_error(&name),
        Rejection::NoTable(name) => error!(UndefinedTable, "table \"{name}\" does not exist"),
        Rejection::Fenced => error!(SerializationFailure, "the stream or consumer group was taken over or dropped"),
        Rejection::RowIdsExhausted => error!(ProgramLimitExceeded, "a table has used up its row ids or chunk numbers")
            .with_hint("Copy its rows into a new table, with a longer chunk_time_interval."),
        Rejection::Forgotten => outcome_unknown(vgroup, "The write is too old: its outcome is no longer recorded"),
    }
}
