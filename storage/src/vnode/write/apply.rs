//! Applies a log entry in two phases. Planning validates the entry and may reject it, but changes nothing. Executing
//! the plan cannot fail.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use model::command::{ApplyOutcome, Chunk, Entry, Operation, Rejection, TableCreation, Target};
use model::replication::pair::ReplicationOp;
use model::second_key::SecondKey;
use model::types::Value;
use model::write::{Effect, Keys};
use model::{ColumnId, Sid, Suid, TimeRange};

use crate::halt::Halt;
use crate::vnode::chunks::RowIdAssigner;
use crate::vnode::pair::apply::{self, IncomingPage};
use crate::vnode::pair::histories::TableEvent;
use crate::vnode::series::Series;
use crate::vnode::state::State;
use crate::vnode::tombstones::DeletedRow;
use crate::vnode::write::memtable::{MemChunk, Memtable};
use crate::vnode::write::retry::RetryLookup;
use crate::vnode::{Inner, VnodeOptions};

/// The validated changes that an entry will make.
pub(crate) struct Plan {
    version: u64,
    row_ids: BTreeMap<Suid, RowIdAssigner>,
    steps: Vec<Step>,
    effect: Effect,
}

/// One validated change within a [`Plan`].
enum Step {
    Create(Series),
    Rows { suid: Suid, chunk: Box<MemChunk> },
    DropTable(u32),
    DropRelation(Suid),
    SetTags { sid: u32, values: Vec<(ColumnId, Value)> },
    DeleteRange { suid: Suid, sids: Option<Vec<u32>>, range: TimeRange },
    DeleteKeys { suid: Suid, sids: Vec<u32>, keys: Vec<i64>, second_keys: Vec<SecondKey> },
    Replication(ReplicationOp),
    ApplyPage(IncomingPage, Vec<Chunk>),
    Watch(model::watch::WatchOp),
}

/// Validates the operations of an entry against the state as it will be after the steps planned so far.
struct Planner<'a> {
    state: &'a State,
    options: &'a VnodeOptions,
    version: u64,
    millis: i64,
    created: HashMap<String, (u32, Suid, u64)>,
    dropped_sids: BTreeSet<u32>,
    dropped: BTreeSet<Suid>,
    next_sid: u32,
    row_ids: BTreeMap<Suid, RowIdAssigner>,
    steps: Vec<Step>,
    effect: Effect,
}

/// The ids of a table that exists or is planned to be created.
#[derive(Clone, Copy)]
struct Table {
    sid: u32,
    suid: Suid,
    uid: u64,
}

/// The result of validating a log entry: a plan to execute, or the reason why the entry changes nothing.
pub(crate) enum EntryDecision {
    /// The entry is a retry. This is its original outcome, or a rejection if that is no longer known.
    Duplicate(ApplyOutcome),
    /// The entry was meant for another vnode, or for this one before its hash range changed.
    Misrouted,
    /// The entry is rejected, and this outcome is remembered for retries.
    Rejected(ApplyOutcome),
    Execute(Plan),
}

impl EntryDecision {
    /// Reads the existing tables that the entry changes or drops, so that executing it needs no disk.
    pub(crate) fn read_changed_tables(&self, state: &State) -> Result<Vec<Arc<Series>>, Halt> {
        let Self::Execute(plan) = self else { return Ok(Vec::new()) };
        let mut sids = Vec::new();
        for step in &plan.steps {
            match step {
                Step::DropTable(sid) | Step::SetTags { sid, .. } => sids.push(*sid),
                Step::ApplyPage(incoming, _) => {
                    sids.extend(incoming.table_names().filter_map(|name| Some(state.by_name(name)?.sid)));
                }
                _ => {}
            }
        }
        state.series.read(sids)
    }
}

/// Validates an entry and decides what it does, without changing the state.
pub(crate) fn plan(state: &State, options: &VnodeOptions, entry: &Entry) -> EntryDecision {
    // Writer 0 marks an internal entry, which is never retried.
    if entry.stamp.writer != 0 {
        match state.retries.find((entry.stamp.writer, entry.stamp.seq)) {
            RetryLookup::Outcome(outcome) => return EntryDecision::Duplicate(outcome),
            RetryLookup::Evicted => return EntryDecision::Duplicate(ApplyOutcome::Rejected(Rejection::Forgotten)),
            RetryLookup::New => {}
        }
    }

    let version = next_version(state, entry);
    if entry.database != options.database || entry.epoch < state.epoch {
        return EntryDecision::Misrouted;
    }

    // A page from the partner cluster is followed by its rows, and is accepted or rejected as a whole.
    if let [Operation::Replication(change), rows @ ..] = &entry.operations[..]
        && let Some(incoming) = IncomingPage::from_op(change)
    {
        return match apply::check_page(state, options, &incoming, rows) {
            Ok(rows) => EntryDecision::Execute(Plan {
                version,
                row_ids: BTreeMap::new(),
                steps: vec![Step::ApplyPage(incoming, rows)],
                effect: Effect::default(),
            }),
            Err(rejection) => EntryDecision::Rejected(ApplyOutcome::Rejected(rejection)),
        };
    }

    let mut planner = Planner {
        state,
        options,
        version,
        millis: entry.stamp.millis(),
        created: HashMap::new(),
        dropped_sids: BTreeSet::new(),
        dropped: BTreeSet::new(),
        next_sid: state.next_sid,
        row_ids: BTreeMap::new(),
        steps: Vec::new(),
        effect: Effect::default(),
    };
    for operation in &entry.operations {
        if let Err(rejection) = planner.plan_operation(operation) {
            return EntryDecision::Rejected(ApplyOutcome::Rejected(rejection));
        }
    }
    EntryDecision::Execute(Plan { version, row_ids: planner.row_ids, steps: planner.steps, effect: planner.effect })
}

/// Returns the version of an entry. It is based on the entry's HLC timestamp, but always exceeds the previous version,
/// so that versions follow the order of the log.
pub(crate) fn next_version(state: &State, entry: &Entry) -> u64 {
    state.next_version(entry.stamp.hlc, entry.stamp.writer != 0)
}

impl Planner<'_> {
    fn plan_operation(&mut self, operation: &Operation) -> Result<(), Rejection> {
        match operation {
            Operation::Write(chunk) => self.write(chunk),
            // Bookmarks are applied separately, even if the rest of the entry is rejected.
            Operation::ReaderAck(_) | Operation::SourcePosition(_) => Ok(()),
            // A cold operation is valid only as the sole operation of its entry, which is applied without a plan.
            Operation::Cold(_) => Err(Rejection::Stale),
            Operation::Layout(layout) => {
                self.check_not_dropped(layout.suid)?;
                self.assigner(layout.suid).layout = Some(layout.clone());
                Ok(())
            }
            Operation::Watch(operation) => {
                self.state.watchers.check(operation, self.version)?;
                self.steps.push(Step::Watch(operation.clone()));
                Ok(())
            }
            Operation::Replication(change) => {
                self.steps.push(Step::Replication(change.clone()));
                Ok(())
            }
            Operation::CreateTables { suid, tables, if_not_exists } => {
                self.check_not_dropped(*suid)?;
                tables.iter().try_for_each(|table| self.create_table(*suid, table, *if_not_exists))
            }
            Operation::DropTables { suid, names } => names.iter().try_for_each(|name| self.drop_table(*suid, name)),
            Operation::DropRelation { suid } => {
                self.drop_relation(*suid);
                Ok(())
            }
            Operation::SetTags { suid, name, values } => {
                let table = self.table_of(*suid, name)?;
                self.steps.push(Step::SetTags { sid: table.sid, values: values.clone() });
                Ok(())
            }
            Operation::DeleteRange { suid, sids, range, counted } => {
                self.check_not_dropped(*suid)?;
                let sids = match sids {
                    Some(sids) => Some(self.live_sids(*suid, sids)?),
                    None => None,
                };

                self.remove_planned_rows(*suid, |sid, key, _| {
                    range.contains(key) && sids.as_ref().is_none_or(|sids| sids.contains(&sid))
                });

                self.effect.deleted += counted;
                self.steps.push(Step::DeleteRange { suid: *suid, sids, range: *range });
                Ok(())
            }
            Operation::DeleteKeys { suid, sids, keys, second_keys, counted } => {
                self.check_not_dropped(*suid)?;
                let sids = self.live_sids(*suid, sids)?;

                // A delete without second keys removes every row that has one of its keys.
                let second_key = |row: usize| second_keys.get(row).map_or(SecondKey::Absent, SecondKey::borrowed);
                let deleted_rows: BTreeSet<_> =
                    (0..keys.len()).map(|row| (sids[row], keys[row], second_key(row))).collect();
                self.remove_planned_rows(*suid, |sid, key, second_key| {
                    let second_key = if second_keys.is_empty() { SecondKey::Absent } else { second_key };
                    deleted_rows.contains(&(sid, key, second_key))
                });

                self.effect.deleted += counted;
                self.steps.push(Step::DeleteKeys {
                    suid: *suid,
                    sids,
                    keys: keys.clone(),
                    second_keys: second_keys.clone(),
                });
                Ok(())
            }
        }
    }

    fn assigner(&mut self, suid: Suid) -> &mut RowIdAssigner {
        self.row_ids.entry(suid).or_insert_with(|| RowIdAssigner::new(self.state, suid))
    }

    /// Rejects an operation on a dropped relation.
    fn check_not_dropped(&self, suid: Suid) -> Result<(), Rejection> {
        let dropped = self.state.dropped.contains(&suid) || self.dropped.contains(&suid);
        if dropped { Err(Rejection::Stale) } else { Ok(()) }
    }

    fn by_name(&self, name: &str) -> Option<Table> {
        if let Some((sid, suid, uid)) = self.created.get(name) {
            return Some(Table { sid: *sid, suid: *suid, uid: *uid });
        }
        self.by_sid(self.state.by_name(name)?.sid)
    }

    fn by_sid(&self, sid: u32) -> Option<Table> {
        let series = self.state.by_sid(sid)?;
        let known = Table { sid, suid: series.suid, uid: series.uid };
        (!self.dropped_sids.contains(&sid) && !self.dropped.contains(&known.suid)).then_some(known)
    }

    /// Returns the named table of a relation, or the rejection `NoTable`.
    fn table_of(&self, suid: Suid, name: &str) -> Result<Table, Rejection> {
        self.check_not_dropped(suid)?;
        let table = self.by_name(name).filter(|table| table.suid == suid);
        table.ok_or_else(|| Rejection::NoTable(name.to_owned()))
    }

    /// Checks that every sid is a table of the relation, and returns the sids in the same order.
    fn live_sids(&self, suid: Suid, sids: &[Sid]) -> Result<Vec<u32>, Rejection> {
        let live = |sid: &Sid| match self.by_sid(sid.0) {
            Some(known) if known.suid == suid => Ok(sid.0),
            _ => Err(Rejection::Stale),
        };
        sids.iter().map(live).collect()
    }

    fn create_table(&mut self, suid: Suid, table: &TableCreation, if_not_exists: bool) -> Result<(), Rejection> {
        match self.by_name(&table.name) {
            Some(known) if known.suid != suid => Err(Rejection::OtherRelation(table.name.to_string())),
            Some(_) if if_not_exists => Ok(()),
            Some(_) => Err(Rejection::TableExists(table.name.to_string())),
            None => self.create(suid, table).map(drop),
        }
    }

    fn create(&mut self, suid: Suid, table: &TableCreation) -> Result<u32, Rejection> {
        if !self.options.owns(&table.name) {
            return Err(Rejection::WrongVgroup);
        }
        let sid = self.next_sid;
        self.next_sid += 1;
        self.created.insert(table.name.to_string(), (sid, suid, table.uid));
        let mut series = Series {
            sid,
            suid,
            uid: table.uid,
            name: Arc::from(table.name.as_str()),
            tags: Vec::with_capacity(table.tags.len()),
            created_ms: self.millis,
        };
        for (id, value) in &table.tags {
            series.set_tag(*id, value.clone());
        }
        self.steps.push(Step::Create(series));
        self.effect.created += 1;
        Ok(sid)
    }

    fn drop_table(&mut self, suid: Suid, name: &str) -> Result<(), Rejection> {
        let table = self.table_of(suid, name)?;
        self.created.remove(name);
        self.dropped_sids.insert(table.sid);
        self.steps.push(Step::DropTable(table.sid));
        self.effect.dropped += 1;
        Ok(())
    }

    fn drop_relation(&mut self, suid: Suid) {
        let created = self.created.values().filter(|(_, table_suid, _)| *table_suid == suid).count();
        let stored = self.state.relation(suid).sids().iter().filter(|sid| self.by_sid(**sid).is_some()).count();
        self.effect.dropped += (created + stored) as u64;
        self.created.retain(|_, (_, table_suid, _)| *table_suid != suid);
        self.dropped.insert(suid);
        self.steps.push(Step::DropRelation(suid));
    }

    /// Applies a delete to the rows inserted earlier in the same log entry. It removes those whose sid, key and second
    /// key satisfy `is_hit`. A tombstone hides only older versions, and these rows have the same version as the delete.
    fn remove_planned_rows(&mut self, suid: Suid, is_hit: impl Fn(u32, i64, SecondKey<&str>) -> bool) {
        let is_deleted =
            |chunk: &MemChunk, row: usize| is_hit(chunk.sids[row], chunk.keys[row], chunk.second_keys.get(row));
        if self.effect.written == 0 {
            return;
        }
        self.steps.retain_mut(|step| match step {
            Step::Rows { suid: target, chunk }
                if *target == suid && (0..chunk.rows()).any(|row| is_deleted(chunk, row)) =>
            {
                chunk.retain(|row| !is_deleted(chunk, row)).map(|rest| **chunk = rest).is_some()
            }
            _ => true,
        });
    }

    fn write(&mut self, chunk: &Chunk) -> Result<(), Rejection> {
        self.check_not_dropped(chunk.suid)?;
        let mut sids = Vec::with_capacity(chunk.targets.len());
        for target in &chunk.targets {
            sids.push(self.resolve_target(chunk.suid, target)?);
        }

        let rows = chunk.keys.len();
        if rows == 0 {
            return Ok(());
        }
        let keys = match &chunk.keys {
            Keys::Given(keys) => keys.clone(),
            Keys::Assigned(_) => self.assigner(chunk.suid).assign(&chunk.columns, rows)?,
        };
        // Without ordinals, all rows belong to the first target.
        let sids = match &chunk.ordinals[..] {
            [] => vec![sids[0]; rows],
            ordinals => ordinals.iter().map(|ordinal| sids[*ordinal as usize]).collect(),
        };

        self.effect.written += rows as u64;
        let mut batch = MemChunk::new(sids, keys, self.version, chunk.columns.clone());
        batch.has_only_inserts = matches!(chunk.keys, Keys::Assigned(_));
        self.steps.push(Step::Rows { suid: chunk.suid, chunk: Box::new(batch) });
        Ok(())
    }

    fn resolve_target(&mut self, suid: Suid, target: &Target) -> Result<u32, Rejection> {
        match target {
            Target::Existing { uid, sid } => match self.by_sid(sid.0) {
                Some(known) if known.uid == *uid && known.suid == suid => Ok(sid.0),
                _ => Err(Rejection::Stale),
            },
            Target::Create(table) => match self.by_name(&table.name) {
                Some(known) if known.suid == suid => Ok(known.sid),
                Some(_) => Err(Rejection::OtherRelation(table.name.to_string())),
                None => self.create(suid, table),
            },
        }
    }
}

impl Inner {
    /// Executes a plan, and returns the outcome of its entry.
    pub(crate) fn execute_plan(&mut self, plan: Plan, options: &VnodeOptions) -> ApplyOutcome {
        let version = plan.version;
        self.state.watchers.begin_entry(version);
        plan.row_ids.into_values().for_each(|assigned| assigned.commit(&mut self.state));
        for step in plan.steps {
            self.execute_step(step, version, options);
        }
        ApplyOutcome::Done(plan.effect)
    }

    fn execute_step(&mut self, step: Step, version: u64, options: &VnodeOptions) {
        let state = &mut self.state;
        if !matches!(step, Step::Replication(_) | Step::ApplyPage(..) | Step::Watch(_)) {
            state.record_local_change(version, matches!(step, Step::DeleteRange { .. } | Step::DeleteKeys { .. }));
        }

        match step {
            Step::Replication(change) => state.apply_link_op(&change, options.hashes()),
            Step::ApplyPage(incoming, rows) => self.apply_page(&incoming, rows, options),
            Step::Watch(operation) => state.watchers.apply(operation),
            Step::Create(series) => {
                state.record_table_event(&series.name, TableEvent::Created, version);
                state.put_series(series);
            }
            Step::Rows { suid, chunk } => {
                state.watchers.record_rows(suid, &chunk);
                state.admit_rows(suid, &chunk);
                let active: &mut Memtable = &mut self.active;
                if state.row_ids.contains_key(&suid) {
                    active.count_bulk_updates(suid, &chunk);
                }
                active.push(suid, *chunk, options.precision, state.pairing.is_some());
            }
            Step::DropTable(sid) => {
                if let Some(series) = state.table_to_change(sid) {
                    state.record_table_event(&series.name, TableEvent::Dropped, version);
                }
                state.remove_series(sid);
            }
            Step::DropRelation(suid) => {
                state.drop_relation(suid);
                self.active.drop_relation(suid);
                fail::fail_point!("drop.relation", |_| std::process::abort());
            }
            Step::SetTags { sid, values } => {
                if let Some(series) = state.table_to_change(sid) {
                    let mut series = Series::clone(&series);
                    state.record_table_event(&series.name, TableEvent::TagsSet(&values), version);
                    values.into_iter().for_each(|(id, value)| series.set_tag(id, value));
                    state.put_series(series);
                }
            }
            Step::DeleteRange { suid, sids, range } => {
                state.count_delete(suid);
                state.watchers.record_range(suid, sids.as_deref(), range);
                state.delete_range(suid, sids.as_deref(), range, version);
                if sids.is_none() {
                    state.forget_chunks(suid, range);
                }

                // The index of runs leaves out the cold runs that are deleted as a whole, so it must be rebuilt.
                if !self.cold.buckets.is_empty() {
                    self.run_indexes.get_mut().remove(&suid);
                }
            }
            Step::DeleteKeys { suid, sids, keys, second_keys } => {
                let mut second_keys = second_keys.into_iter();
                state.count_delete(suid);
                state.watchers.record_deleted_keys(suid, &sids, &keys);
                let rows = sids.into_iter().zip(keys);
                let rows =
                    rows.map(|(sid, key)| DeletedRow::new(sid, key, second_keys.next().unwrap_or_default(), version));
                state.tombstones.delete_rows(suid, rows.collect());
            }
        }
    }
}
