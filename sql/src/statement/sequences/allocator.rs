//! Hands out the values of sequences to the sessions of one dnode.
//!
//! The mnode group reserves them in ranges, so that most statements find one in memory. Values that are reserved but
//! not used leave gaps. If a column owns the sequence, the first range of a process starts above the largest value in
//! that column, because a restore or a forced takeover can leave the counter behind the rows.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use datafusion::arrow::array::RecordBatch;
use futures::TryStreamExt;
use model::catalog::counter::{Counter, CounterChange, CounterKey};
use model::catalog::{CatalogChange, CatalogOutcome};
use model::quote::double_quote;
use model::replication::partner::TableRole;
use model::schema::namespace::split_name;
use model::schema::sequence::{Sequence, SequenceOptions};
use model::{Catalog, DataPlane, Error, Precision, Result, SqlState, error, fail};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::statement::internal_queries::{parse_internal_query, quote_table_name, to_ticks};
use sql_query::plan::Planner;
use sql_query::tables::PlanContext;
use sql_query::tables::context::ReadAccess;

/// The smallest and the largest number of values that are reserved in advance.
const RANGE_SIZES: (u32, u32) = (32, 8192);

/// A range that is used up within this time is followed by one of twice its size.
const RANGE_LIFETIME: Duration = Duration::from_secs(1);

/// A range is at most this fraction of all values of its sequence, so that gaps do not exhaust a short one.
const RANGES_PER_SEQUENCE_MIN: u64 = 1000;

/// The maximum number of attempts to reserve a range. A request is retried if its outcome is unknown, which at worst
/// leaves a gap.
const ATTEMPTS_MAX: usize = 3;

/// Returns the context in which a session would read the column that owns a sequence.
pub(crate) type ContextSource<'a> = &'a (dyn Fn() -> Arc<PlanContext> + Sync);

/// The values of one sequence that this dnode has reserved.
#[derive(Clone, Copy)]
struct ReservedRange {
    /// The counter after the last value that was handed out.
    used: Counter,
    /// The counter after the last reserved value.
    end: Counter,
    options: SequenceOptions,
    /// The ownership term in an active-active pair. The partner may have used the values of an older term.
    term: Option<u64>,
    size: u32,
    reserved_at: Instant,
}

/// The state of one sequence on this dnode.
#[derive(Default)]
struct SequenceSlot {
    /// Held while the counter in the catalog is changed.
    changing: tokio::sync::Mutex<()>,
    range: Mutex<Option<ReservedRange>>,
}

impl SequenceSlot {
    /// Appends reserved values to `values`, until there are `count`. Returns whether there were enough.
    fn fill(&self, catalog: &Catalog, sequence: &Sequence, count: usize, values: &mut Vec<i64>) -> Result<bool> {
        let term = ownership_term(catalog, sequence)?;
        let epoch = Counter::load(&catalog.serials, sequence.key()).map_or(0, |counter| counter.epoch);
        let is_valid = |range: &&mut ReservedRange| {
            range.term == term && range.end.epoch >= epoch && range.options == sequence.options
        };
        if let Some(range) = self.range.lock().as_mut().filter(is_valid) {
            while values.len() < count && range.used != range.end {
                values.push(take_next(&mut range.used, sequence)?);
            }
        }
        Ok(values.len() == count)
    }
}

/// Reserves ranges of sequence values from the mnode group, and hands them out.
pub(crate) struct SequenceAllocator {
    plane: Arc<dyn DataPlane>,
    planner: Planner,
    slots: Mutex<HashMap<CounterKey, Arc<SequenceSlot>>>,
}

impl SequenceAllocator {
    pub(crate) fn new(plane: &Arc<dyn DataPlane>, planner: &Planner) -> Arc<Self> {
        Arc::new(Self { plane: Arc::clone(plane), planner: planner.clone(), slots: Mutex::default() })
    }

    fn slot(&self, key: CounterKey) -> Arc<SequenceSlot> {
        let mut slots = self.slots.lock();
        if slots.len() == slots.capacity() && !slots.contains_key(&key) {
            let catalog = self.plane.catalog();
            slots.retain(|(suid, _), _| catalog.relation(*suid).is_some());
        }
        Arc::clone(slots.entry(key).or_default())
    }

    /// Takes the next `count` values.
    pub(super) async fn take(&self, sequence: &Sequence, count: usize, context: ContextSource<'_>) -> Result<Vec<i64>> {
        let slot = self.slot(sequence.key());
        let mut values = Vec::with_capacity(count);
        if slot.fill(&self.plane.catalog(), sequence, count, &mut values)? {
            return Ok(values);
        }

        let _changing = slot.changing.lock().await;
        while !slot.fill(&self.plane.catalog(), sequence, count, &mut values)? {
            // The rest of the previous range may be given back, so nobody must use it from here on.
            let previous =
                slot.range.lock().as_mut().map(|old| std::mem::replace(old, ReservedRange { used: old.end, ..*old }));
            let needed = u32::try_from(count - values.len()).unwrap_or(u32::MAX);
            let range = Box::pin(self.reserve(sequence, previous, needed, context)).await?;
            *slot.range.lock() = Some(range);
        }
        Ok(values)
    }

    /// Reserves at least `needed` values from the mnode group, and gives back the unused rest of `previous`.
    async fn reserve(
        &self,
        sequence: &Sequence,
        previous: Option<ReservedRange>,
        needed: u32,
        context: ContextSource<'_>,
    ) -> Result<ReservedRange> {
        let term = ownership_term(&self.plane.catalog(), sequence)?;
        let options = sequence.options;
        let previous = previous.filter(|range| term.is_some() && range.term == term);

        // Only the first range of a term has to start above the values in the column.
        let largest_used = match previous {
            Some(_) => None,
            None => Box::pin(self.find_largest_used(sequence, context())).await?,
        };

        // The size follows the rate of use, but a short sequence limits it, and CACHE is its minimum.
        let recent = previous.filter(|range| range.reserved_at.elapsed() < RANGE_LIFETIME);
        let size = recent.map_or(0, |range| range.size * 2).clamp(RANGE_SIZES.0, RANGE_SIZES.1);
        let size_max = options.max.abs_diff(options.min) / options.increment.unsigned_abs() / RANGES_PER_SEQUENCE_MIN;
        let ahead = u32::try_from(size_max.min(size.into()).max(options.cache.unsigned_abs())).unwrap_or(u32::MAX);
        let count = if term.is_some() { needed.max(ahead) } else { needed };

        // The unused values are given back only in the first attempt, which may have succeeded.
        let mut returned = previous.map(|range| (range.used, range.end));
        let mut attempts = 0;
        loop {
            attempts += 1;
            let change = CounterChange::Reserve { options, count, largest_used, returned: returned.take() };
            match self.change_counter(sequence.key(), change).await {
                Ok((first, end)) => {
                    let used = Counter { last: first, is_called: false, ..end };
                    return Ok(ReservedRange { used, end, options, term, size, reserved_at: Instant::now() });
                }
                Err(error) => match error.state() {
                    SqlState::StatementCompletionUnknown if attempts < ATTEMPTS_MAX => {}
                    // Values may have been lost, but no row was written, so the statement's outcome is known.
                    SqlState::StatementCompletionUnknown => {
                        fail!(CannotConnectNow, "could not reserve values of sequence \"{}\": {error}", sequence.name)
                    }
                    SqlState::SequenceGeneratorLimitExceeded => return Err(exhausted_error(sequence)),
                    _ => return Err(error),
                },
            }
        }
    }

    /// Sends a change to the mnode group. Returns the first reserved value and the new counter.
    async fn change_counter(&self, (suid, column): CounterKey, change: CounterChange) -> Result<(i64, Counter)> {
        match self.plane.change_catalog(CatalogChange::ChangeCounter { suid, column, change }).await? {
            CatalogOutcome::Counter(first, end) => Ok((first, end)),
            other => fail!(InternalError, "unexpected reply to a change of a sequence: {other:?}"),
        }
    }

    /// Returns the largest value in the column that owns the sequence, if the sequence has to continue above it.
    pub(super) async fn find_largest_used(
        &self,
        sequence: &Sequence,
        context: Arc<PlanContext>,
    ) -> Result<Option<i64>> {
        let catalog = Arc::clone(&context.catalog);
        let options = sequence.options;
        // A column that ALTER TABLE is adding is not in the catalog yet.
        let stored =
            catalog.relation(sequence.relation.suid).filter(|(_, table)| table.column_by_id(sequence.column).is_some());
        let Some((database, _)) = stored else { return Ok(None) };
        let Some((table, column)) = database.sequence_owner(sequence) else { return Ok(None) };
        // In PostgreSQL, a new sequence ignores the values that rows were given explicitly. The users of an old
        // table did not have to call `setval`.
        let starts_as_declared = !catalog.serials.contains_key(&sequence.key())
            && catalog.ownership(database.id, table.suid).term == 0
            && !catalog.is_old_relation(database.id, &sequence.relation);
        let is_number = column.data_type.arrow(Precision::default()).is_numeric();
        if starts_as_declared || options.increment < 0 || options.cycle || !is_number {
            return Ok(None);
        }
        let name = double_quote(&column.name);
        let table = quote_table_name(&database.name, &table.name);
        let query = parse_internal_query(&format!("SELECT max({name}) FROM {table}"))?;
        let planned = self.planner.plan_query(&query, context.with_read_access(ReadAccess::Unchecked), &[]).await?;
        let batches: Vec<RecordBatch> = self.planner.execute(&planned, Vec::new()).await?.1.try_collect().await?;
        let Some(batch) = batches.iter().find(|batch| batch.num_rows() > 0) else { return Ok(None) };
        Ok(to_ticks(batch.column(0))?.iter().next().flatten().filter(|largest| *largest <= options.max))
    }

    /// Sets the counter of a sequence for all dnodes.
    pub(super) async fn set(&self, sequence: &Sequence, counter: Counter) -> Result<()> {
        let slot = self.slot(sequence.key());
        let term = ownership_term(&self.plane.catalog(), sequence)?;
        let _changing = slot.changing.lock().await;
        let (_, end) = self.change_counter(sequence.key(), CounterChange::Set(counter)).await?;
        let options = sequence.options;
        let reserved_at = Instant::now();
        *slot.range.lock() = Some(ReservedRange { used: end, end, options, term, size: 0, reserved_at });
        Ok(())
    }

    /// Returns the counter of a sequence, without the values that this dnode has reserved last but not used.
    pub(super) fn state(&self, sequence: &Sequence) -> Counter {
        let stored = Counter::load(&self.plane.catalog().serials, sequence.key());
        let range = self.slot(sequence.key()).range.lock().filter(|range| Some(range.end) == stored);
        range
            .map(|range| range.used)
            .or(stored)
            .unwrap_or(Counter::starting_at(sequence.options.start, &sequence.options))
    }

    /// Returns whether the catalog still has the column in which a sequence counts.
    pub(super) fn exists(&self, (suid, column): CounterKey) -> bool {
        self.plane.catalog().relation(suid).is_some_and(|(_, relation)| {
            relation.columns.iter().chain(relation.hidden_columns()).any(|known| known.id == column)
        })
    }
}

/// Returns the term in which this cluster owns the sequence, or `None` if it writes to a copy whose link has ended.
/// Fails if only the partner cluster may use it.
fn ownership_term(catalog: &Catalog, sequence: &Sequence) -> Result<Option<u64>> {
    let suid = sequence.relation.suid;
    let database = catalog.relation(suid).map(|(database, _)| database.id).unwrap_or_default();
    catalog.check_writable(database, suid)?;
    let ownership = catalog.ownership(database, suid);
    Ok((ownership.role == TableRole::Original).then_some(ownership.term))
}

/// Advances `counter` by one value, and returns that value.
pub(super) fn take_next(counter: &mut Counter, sequence: &Sequence) -> Result<i64> {
    (_, *counter) = counter.advance(&sequence.options, 1).ok_or_else(|| exhausted_error(sequence))?;
    Ok(counter.last)
}

fn exhausted_error(sequence: &Sequence) -> Error {
    let options = sequence.options;
    let name = split_name(&sequence.name).1;
    let (bound, value) = if options.increment < 0 { ("minimum", options.min) } else { ("maximum", options.max) };
    error!(SequenceGeneratorLimitExceeded, "nextval: reached {bound} value of sequence \"{name}\" ({value})")
}
