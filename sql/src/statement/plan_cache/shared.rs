//! The plan cache that all sessions of a process share, keyed by the query text without its literals.
//!
//! A text is cached only when it is seen for the second time, so one-off queries cost nothing. Start reading at
//! [`SharedPlans::find`].

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use datafusion::common::ScalarValue;
use lru::LruCache;
use parking_lot::Mutex;

use sql_query::plan::template::PlanTemplate;
use sql_query::plan::template::literal_type::LiteralType;
use sql_query::tables::PlanContext;

/// The maximum number of distinct query texts for which plans are cached.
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
const CREDIT_MAX: u32 = 8;

/// Tells whether a literal of a query must keep its value for a cached plan to be reused, or may vary.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum LiteralSlot {
    /// The literal is part of the plan, so it must match exactly.
    Fixed(String),
    /// The literal is a parameter of the plan, so it may vary.
    Parameter(LiteralType),
}

/// A cached plan, with the literals that it was built for.
#[derive(Debug)]
pub(crate) struct CachedPlan {
    pub(crate) template: PlanTemplate,
    /// For each literal in the query text, in order, whether it must match exactly or is a parameter of the plan.
    pub(crate) slots: Vec<LiteralSlot>,
    pub(super) child: super::child_names::ChildSlot,
    /// The query without its literals, if the key is only a hash of that.
    pub(super) query: Option<Arc<sqlparser::ast::Query>>,
}

impl CachedPlan {
    /// Converts the `literals` of a new query into parameter values for this cached plan. Returns `None` if one differs
    /// from a value built into the plan, or does not parse as its parameter's type.
    pub(crate) fn bind_literals(&self, literals: &[String], context: &PlanContext) -> Option<Vec<ScalarValue>> {
        if self.slots.len() != literals.len() {
            return None;
        }
        let mut values = Vec::with_capacity(literals.len());
        for (slot, literal) in self.slots.iter().zip(literals) {
            match slot {
                LiteralSlot::Fixed(fixed) if fixed == literal => {}
                LiteralSlot::Fixed(_) => return None,
                LiteralSlot::Parameter(constant) => values.push(constant.parse(literal, context)?),
            }
        }
        Some(values)
    }
}

/// The result of looking up a text in the plan cache.
pub(crate) enum CacheLookup {
    /// The text has not been seen before.
    Unseen,
    /// The text has been seen before, but has no plan yet.
    SeenBefore,
    /// The cached plans of the text.
    Plans(Vec<Arc<CachedPlan>>),
    /// The text cannot be cached.
    Uncacheable,
}

/// The cached plans for queries whose text is the same apart from its literals.
struct CacheEntry {
    plans: Vec<Arc<CachedPlan>>,
    /// The number of plans that may still be built for this query text. Building one costs 1 and a cache hit refunds 1,
    /// which limits the work spent on plans that are never reused.
    credit: u32,
}

/// The mutable state of the plan cache.
struct CacheState {
    entries: LruCache<String, CacheEntry>,
    bytes: usize,
    seen: HashSet<u64>,
}

impl Default for CacheState {
    fn default() -> Self {
        Self { entries: LruCache::unbounded(), bytes: 0, seen: HashSet::new() }
    }
}

/// The plan cache of a process, with its hit and miss counters.
#[derive(Default)]
pub(crate) struct SharedPlans {
    inner: Mutex<CacheState>,
    pub(super) hasher: RandomState,
    hits: PlanningCounter,
    misses: PlanningCounter,
}

/// A count of statements and of the time spent parsing and planning them.
#[derive(Default)]
struct PlanningCounter {
    statements: AtomicU64,
    micros: AtomicU64,
}

impl PlanningCounter {
    fn add(&self, planning: Duration) {
        self.statements.fetch_add(1, Ordering::Relaxed);
        self.micros.fetch_add(u64::try_from(planning.as_micros()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    fn load(&self) -> (u64, u64) {
        (self.statements.load(Ordering::Relaxed), self.micros.load(Ordering::Relaxed))
    }
}

/// The plan cache's hits and misses since the start, with their planning times.
#[derive(Clone, Copy, Debug, Default)]
pub struct PlanCounts {
    /// Queries that reused the plan of an earlier statement.
    pub hits: u64,
    /// The total time that queries with a cache hit took from arrival to the start of execution, in microseconds.
    pub hit_micros: u64,
    /// Queries that had to be planned.
    pub misses: u64,
    /// The total planning time of the misses, in microseconds.
    pub miss_micros: u64,
}

impl SharedPlans {
    /// Looks up the plans for a query text whose literals have been replaced by placeholders. Remembers an unknown
    /// text, so that its plan can be cached if it occurs again.
    pub(crate) fn find(&self, text: &str) -> CacheLookup {
        let mut inner = self.inner.lock();

        if let Some(entry) = inner.entries.get_mut(text) {
            return if entry.plans.is_empty() && entry.credit == 0 {
                CacheLookup::Uncacheable
            } else {
                CacheLookup::Plans(entry.plans.clone())
            };
        }
        let hash = self.hasher.hash_one(text);
        if inner.seen.len() >= SEEN_MAX {
            inner.seen.clear();
        }
        if inner.seen.insert(hash) { CacheLookup::Unseen } else { CacheLookup::SeenBefore }
    }

    /// Returns the plans for a text, without remembering it.
    pub(super) fn list_plans(&self, text: &str) -> Vec<Arc<CachedPlan>> {
        self.inner.lock().entries.peek(text).map(|entry| entry.plans.clone()).unwrap_or_default()
    }

    /// Returns for each of the `literals` of a text whether one of its plans was built for another value, or for any.
    pub(super) fn find_varying_literals(&self, text: &str, literals: &[String]) -> Vec<bool> {
        let plans = self.list_plans(text);
        let varies = |(at, literal): (usize, &String)| {
            let mut slots = plans.iter().filter_map(|plan| plan.slots.get(at));
            slots.any(|slot| !matches!(slot, LiteralSlot::Fixed(fixed) if fixed == literal))
        };
        literals.iter().enumerate().map(varies).collect()
    }

    /// Returns whether it is worth building another cached plan for this query text. It is not once earlier attempts
    /// have failed or too many plans went unused.
    pub(crate) fn can_insert(&self, text: &str) -> bool {
        self.inner.lock().entries.get(text).is_none_or(|entry| entry.credit > 0)
    }

    /// Caches a plan for this text. If `known` is `None`, records that none could be built.
    pub(crate) fn insert(&self, text: &str, known: Option<CachedPlan>, context: &PlanContext) {
        let mut inner = self.inner.lock();

        if !inner.entries.contains(text) {
            inner.evict_for(text.len());
            inner.bytes += text.len();
            inner.entries.put(text.to_owned(), CacheEntry { plans: Vec::new(), credit: CREDIT_MAX });
        }
        let Some(entry) = inner.entries.get_mut(text) else { return };

        let Some(known) = known else {
            entry.credit = if entry.plans.is_empty() { 0 } else { entry.credit.saturating_sub(1) };
            return;
        };
        let before = entry.plans.len();
        entry.plans.retain(|plan| plan.template.matches_catalog(context));
        // After a catalog change the same texts need new plans, so reset the credit.
        entry.credit = if entry.plans.len() < before { CREDIT_MAX } else { entry.credit.saturating_sub(1) };
        if entry.plans.len() >= PLANS_MAX {
            entry.plans.remove(0);
        }
        entry.plans.push(Arc::new(known));
    }

    /// Records a cache hit, and the time spent preparing the statement. If the cache key `text` is given, its entry
    /// earns the credit to build one more plan, up to [`CREDIT_MAX`].
    pub(crate) fn record_hit(&self, text: Option<&str>, planning: Duration) {
        self.hits.add(planning);
        if let Some(text) = text
            && let Some(entry) = self.inner.lock().entries.get_mut(text)
        {
            entry.credit = (entry.credit + 1).min(CREDIT_MAX);
        }
    }

    /// Records a cache miss, and the time spent planning.
    pub(crate) fn record_miss(&self, planning: Duration) {
        self.misses.add(planning);
    }

    /// Returns the hits and misses since the start.
    pub(crate) fn counts(&self) -> PlanCounts {
        let (hits, hit_micros) = self.hits.load();
        let (misses, miss_micros) = self.misses.load();
        PlanCounts { hits, hit_micros, misses, miss_micros }
    }
}

impl CacheState {
    /// Evicts the least recently used texts until a text of `bytes` bytes fits.
    fn evict_for(&mut self, bytes: usize) {
        while (self.entries.len() >= TEXTS_MAX || self.bytes + bytes > BYTES_MAX)
            && let Some((oldest, _)) = self.entries.pop_lru()
        {
            self.bytes -= oldest.len();
        }
    }
}
