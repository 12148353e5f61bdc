//! The plan cache that all sessions of a process share, keyed by the query text without its literals.
//!
//! A text is cached only when it is seen for the second time, so one-off queries cost nothing. Start reading at
//! [`PlanCache::find`].

pub(super) mod normalized;
pub(super) mod recent;
pub(super) mod reuse;

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use datafusion::common::ScalarValue;
use parking_lot::Mutex;

use crate::plan::constant::Constant;
use crate::plan::template::Template;
use crate::tables::PlanContext;

/// The maximum number of cached texts.
const TEXTS_MAX: usize = 256;
/// The maximum total size of the cached texts, in bytes.
const BYTES_MAX: usize = 1 << 20;
/// The maximum number of cached plans for one query text. A text needs a separate plan for each database, time zone and
/// set of literals that cannot become parameters.
const PLANS_MAX: usize = 8;
/// The maximum number of query texts tracked as seen once. A text is cached only when it is seen a second time.
const SEEN_MAX: usize = 4096;
/// The maximum number of reusable plans built for one query text without any cache hit. Limits the work wasted on
/// queries whose plans are never reused.
const CREDIT: u32 = 8;

/// The role of one literal in a cached plan.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::session) enum Slot {
    /// The literal is part of the plan, so it must match exactly.
    Fixed(String),
    /// The literal is a parameter of the plan, so it may vary.
    Value(Constant),
}

/// A cached plan, with the literals that it was built for.
#[derive(Debug)]
pub(in crate::session) struct Known {
    pub(in crate::session) template: Template,
    /// One slot for each literal, in the order of the text.
    pub(in crate::session) slots: Vec<Slot>,
}

impl Known {
    /// Returns the parameter values for these literals, in order, or `None` if the plan does not match them.
    pub(in crate::session) fn values(&self, literals: &[String], context: &PlanContext) -> Option<Vec<ScalarValue>> {
        if self.slots.len() != literals.len() {
            return None;
        }
        let mut values = Vec::with_capacity(literals.len());
        for (slot, literal) in self.slots.iter().zip(literals) {
            match slot {
                Slot::Fixed(own) if own == literal => {}
                Slot::Fixed(_) => return None,
                Slot::Value(constant) => values.push(constant.value(literal, context)?),
            }
        }
        Some(values)
    }
}

/// The result of looking up a text in the plan cache.
pub(in crate::session) enum Found {
    /// The text has not been seen before.
    New,
    /// The text has been seen before, but has no plan yet.
    Again,
    /// The cached plans of the text.
    Plans(Vec<Arc<Known>>),
    /// The text cannot be cached.
    Hopeless,
}

/// The cached plans of one normalized text.
struct Entry {
    plans: Vec<Arc<Known>>,
    /// The number of plans that may still be built for this text. Each cache hit adds one back.
    credit: u32,
    /// The logical time of the last lookup.
    used: u64,
}

/// The mutable state of the plan cache.
#[derive(Default)]
struct Inner {
    entries: HashMap<String, Entry>,
    bytes: usize,
    seen: HashSet<u64>,
    clock: u64,
}

/// The plan cache of a process, with its hit and miss counters.
#[derive(Default)]
pub(in crate::session) struct PlanCache {
    inner: Mutex<Inner>,
    hasher: RandomState,
    hits: Counted,
    misses: Counted,
}

/// A count of statements and of the time spent parsing and planning them.
#[derive(Default)]
struct Counted {
    statements: AtomicU64,
    micros: AtomicU64,
}

impl Counted {
    fn add(&self, planning: Duration) {
        self.statements.fetch_add(1, Ordering::Relaxed);
        self.micros.fetch_add(u64::try_from(planning.as_micros()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    fn now(&self) -> (u64, u64) {
        (self.statements.load(Ordering::Relaxed), self.micros.load(Ordering::Relaxed))
    }
}

/// The plan cache's hits and misses since the start, with their planning times.
#[derive(Clone, Copy, Debug, Default)]
pub struct PlanCounts {
    /// Queries that reused the plan of an earlier statement.
    pub hits: u64,
    /// The total time from the arrival of these queries until their plans ran, in microseconds.
    pub hit_micros: u64,
    /// Queries that had to be planned.
    pub misses: u64,
    /// The total planning time of the misses, in microseconds.
    pub miss_micros: u64,
}

impl PlanCache {
    /// Looks up a normalized text, and records that it has been seen.
    pub(in crate::session) fn find(&self, text: &str) -> Found {
        let mut inner = self.inner.lock();
        inner.clock += 1;
        let now = inner.clock;
        if let Some(entry) = inner.entries.get_mut(text) {
            entry.used = now;
            return if entry.plans.is_empty() && entry.credit == 0 {
                Found::Hopeless
            } else {
                Found::Plans(entry.plans.clone())
            };
        }
        let hash = self.hasher.hash_one(text);
        if inner.seen.len() >= SEEN_MAX {
            inner.seen.clear();
        }
        if inner.seen.insert(hash) { Found::New } else { Found::Again }
    }

    /// Returns whether another plan may be cached for this text.
    pub(in crate::session) fn may_learn(&self, text: &str) -> bool {
        self.inner.lock().entries.get(text).is_none_or(|entry| entry.credit > 0)
    }

    /// Caches a plan for this text. If `known` is `None`, records that none could be built.
    pub(in crate::session) fn learn(&self, text: &str, known: Option<Known>, context: &PlanContext) {
        let mut inner = self.inner.lock();
        inner.clock += 1;
        let now = inner.clock;
        if !inner.entries.contains_key(text) {
            inner.make_room(text.len());
            inner.bytes += text.len();
            inner.entries.insert(text.to_owned(), Entry { plans: Vec::new(), credit: CREDIT, used: now });
        }
        let Some(entry) = inner.entries.get_mut(text) else { return };
        entry.used = now;
        let Some(known) = known else {
            entry.credit = if entry.plans.is_empty() { 0 } else { entry.credit.saturating_sub(1) };
            return;
        };
        let before = entry.plans.len();
        entry.plans.retain(|plan| plan.template.is_of(context));
        // After a catalog change the same texts need new plans, so reset the credit.
        entry.credit = if entry.plans.len() < before { CREDIT } else { entry.credit.saturating_sub(1) };
        if entry.plans.len() >= PLANS_MAX {
            entry.plans.remove(0);
        }
        entry.plans.push(Arc::new(known));
    }

    /// Records a cache hit, and the time until the plan ran.
    pub(in crate::session) fn hit(&self, text: Option<&str>, planning: Duration) {
        self.hits.add(planning);
        if let Some(text) = text
            && let Some(entry) = self.inner.lock().entries.get_mut(text)
        {
            entry.credit = (entry.credit + 1).min(CREDIT);
        }
    }

    /// Records a cache miss, and the time spent planning.
    pub(in crate::session) fn miss(&self, planning: Duration) {
        self.misses.add(planning);
    }

    /// Returns the hits and misses since the start.
    pub(in crate::session) fn counts(&self) -> PlanCounts {
        let ((hits, hit_micros), (misses, miss_micros)) = (self.hits.now(), self.misses.now());
        PlanCounts { hits, hit_micros, misses, miss_micros }
    }
}

impl Inner {
    /// Evicts the least recently used texts until a text of `bytes` bytes fits.
    fn make_room(&mut self, bytes: usize) {
        while !self.entries.is_empty() && (self.entries.len() >= TEXTS_MAX || self.bytes + bytes > BYTES_MAX) {
            let oldest = self.entries.iter().min_by_key(|(_, entry)| entry.used).map(|(text, _)| text.clone());
            let Some(oldest) = oldest else { return };
            self.entries.remove(&oldest);
            self.bytes -= oldest.len();
        }
    }
}
