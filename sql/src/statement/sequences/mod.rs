//! A session's use of sequences: the values that `currval` and `lastval` return, and restarts that wait for COMMIT.
//!
//! `nextval` and `setval` take effect at once and are never undone. RESTART belongs to its transaction, because the
//! rows that a TRUNCATE … RESTART IDENTITY deletes come back with ROLLBACK.

mod allocator;

use std::collections::HashMap;
use std::sync::Arc;

use futures::future::BoxFuture;
use model::catalog::counter::{Counter, CounterKey};
use model::schema::namespace::split_name;
use model::schema::sequence::{Sequence, SequenceOptions};
use model::{Result, fail};
use parking_lot::Mutex;

use allocator::{ContextSource, take_next};
use sql_context::catalogs::CatalogContext;
use sql_context::catalogs::namespaces::SequenceValues;
use sql_query::tables::PlanContext;

pub(super) use allocator::SequenceAllocator;

/// The sequence state of one session.
pub(crate) struct SessionSequences {
    allocator: Arc<SequenceAllocator>,
    state: Mutex<SessionState>,
}

/// The part of [`SessionSequences`] that statements change.
#[derive(Default)]
struct SessionState {
    /// The results of `currval`.
    current: HashMap<CounterKey, i64>,
    /// The sequence that `nextval` used last.
    last_used: Option<CounterKey>,
    /// The restarts of the transaction, oldest first.
    restarts: Vec<Restart>,
    /// The number of values that the current statement has taken from each sequence.
    taken: HashMap<CounterKey, usize>,
    /// The number of the current statement's calls of `currval` for each sequence. `None` stands for `lastval`.
    reads: HashMap<Option<CounterKey>, usize>,
}

/// A sequence that the transaction has restarted.
struct Restart {
    sequence: Sequence,
    /// The counter from which the transaction takes values until it ends.
    counter: Counter,
    /// The number of savepoints that can undo the restart.
    savepoints: usize,
}

impl SessionState {
    fn private_counter(&mut self, sequence: &Sequence) -> Option<&mut Counter> {
        self.restarts
            .iter_mut()
            .rev()
            .find(|restart| restart.sequence.key() == sequence.key())
            .map(|restart| &mut restart.counter)
    }
}

impl SessionSequences {
    pub(crate) fn new(allocator: &Arc<SequenceAllocator>) -> Arc<Self> {
        Arc::new(Self { allocator: Arc::clone(allocator), state: Mutex::default() })
    }

    /// Takes the next `count` values of a sequence.
    pub(crate) async fn take(&self, sequence: &Sequence, count: usize, context: ContextSource<'_>) -> Result<Vec<i64>> {
        let take_from = |counter: &mut Counter| (0..count).map(|_| take_next(counter, sequence)).collect();
        let private: Option<Result<Vec<i64>>> = self.state.lock().private_counter(sequence).map(take_from);
        let values = match private {
            Some(values) => values?,
            None => self.allocator.take(sequence, count, context).await?,
        };
        if let Some(last) = values.last() {
            let mut state = self.state.lock();
            state.current.insert(sequence.key(), *last);
            state.last_used = Some(sequence.key());
            *state.taken.entry(sequence.key()).or_default() += count;
        }
        Ok(values)
    }

    /// Starts counting the calls of a new statement.
    pub(crate) fn begin_statement(&self) {
        let mut state = self.state.lock();
        state.taken.clear();
        state.reads.clear();
    }

    /// Returns the sequences that the current statement has both advanced and read more than once. What it has read
    /// then depends on the order of the calls.
    pub(crate) fn list_order_dependent(&self) -> Vec<CounterKey> {
        let state = self.state.lock();
        let reads = |key| state.reads.get(&key).copied().unwrap_or(0);
        let taken = state.taken.iter().filter(|(key, count)| **count > 1 && reads(Some(**key)) + reads(None) > 1);
        taken.map(|(key, _)| *key).collect()
    }

    /// Makes `value` the next value of a sequence. Other sessions see that after [`Self::commit`].
    pub(crate) fn restart(&self, sequence: &Sequence, value: i64, savepoints: usize) {
        let counter = Counter::starting_at(value, &sequence.options);
        self.state.lock().restarts.push(Restart { sequence: sequence.clone(), counter, savepoints });
    }

    /// Undoes the restarts since the last of `savepoints` open savepoints, or with 0 all of them.
    pub(crate) fn roll_back_to(&self, savepoints: usize) {
        self.state.lock().restarts.retain(|restart| restart.savepoints < savepoints);
    }

    /// Records that RELEASE has left only `savepoints` savepoints open.
    pub(crate) fn release_to(&self, savepoints: usize) {
        self.state
            .lock()
            .restarts
            .iter_mut()
            .for_each(|restart| restart.savepoints = restart.savepoints.min(savepoints));
    }

    /// Publishes the counters of the sequences that the transaction has restarted.
    pub(crate) async fn commit(&self) -> Result<()> {
        let restarts = std::mem::take(&mut self.state.lock().restarts);
        for Restart { sequence, counter, .. } in restarts {
            if self.allocator.exists(sequence.key()) {
                Box::pin(self.allocator.set(&sequence, counter)).await?;
            }
        }
        Ok(())
    }

    /// Forgets the results of `currval` and `lastval`.
    pub(crate) fn discard(&self) {
        self.state.lock().current.clear();
    }
}

fn build_plan_context(context: &CatalogContext) -> Arc<PlanContext> {
    let mut planning = PlanContext::new(Arc::clone(&context.catalog), &context.database, context.now_us);
    planning.search_path = context.search_path.clone();
    planning.catalogs = Some(Arc::new(context.clone()));
    Arc::new(planning)
}

impl SequenceValues for SessionSequences {
    fn next_value<'a>(&'a self, context: &'a CatalogContext, sequence: &'a Sequence) -> BoxFuture<'a, Result<i64>> {
        Box::pin(async move { Ok(self.take(sequence, 1, &|| build_plan_context(context)).await?[0]) })
    }

    fn set_value<'a>(&'a self, sequence: &'a Sequence, value: i64, is_called: bool) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let (SequenceOptions { min, max, .. }, name) = (sequence.options, split_name(&sequence.name).1);
            if !(min..=max).contains(&value) {
                fail!(
                    NumericValueOutOfRange,
                    "setval: value {value} is out of bounds for sequence \"{name}\" ({min}..{max})"
                );
            }
            let counter = Counter { is_called, ..Counter::starting_at(value, &sequence.options) };
            let is_private = self.state.lock().private_counter(sequence).map(|private| *private = counter).is_some();
            if !is_private {
                self.allocator.set(sequence, counter).await?;
            }
            if is_called {
                self.state.lock().current.insert(sequence.key(), value);
            }
            Ok(())
        })
    }

    fn state(&self, sequence: &Sequence) -> Counter {
        let private = self.state.lock().private_counter(sequence).copied();
        private.unwrap_or_else(|| self.allocator.state(sequence))
    }

    fn read_state<'a>(&'a self, context: &'a CatalogContext, sequence: &'a Sequence) -> BoxFuture<'a, Result<Counter>> {
        Box::pin(async move {
            let state = self.state(sequence);
            if state.is_called || context.catalog.serials.contains_key(&sequence.key()) {
                return Ok(state);
            }
            let largest = self.allocator.find_largest_used(sequence, build_plan_context(context)).await?;
            let largest = largest.filter(|largest| *largest >= state.last);
            Ok(largest.map_or(state, |last| Counter { last, is_called: true, ..state }))
        })
    }

    fn session_value(&self, sequence: Option<&Sequence>) -> Option<i64> {
        let mut state = self.state.lock();
        *state.reads.entry(sequence.map(Sequence::key)).or_default() += 1;
        let key = sequence.map(Sequence::key).or(state.last_used.filter(|key| self.allocator.exists(*key)))?;
        state.current.get(&key).copied()
    }
}
