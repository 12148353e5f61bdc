//! The reuse of plans. Start reading at [`PlanCache`].
//!
//! | Module | Finds | By | Shared by |
//! |---|---|---|---|
//! | `normalized`, `shared` | the plan of a query | its text without literals | all sessions |
//! | `generated` | the plan that finds rows to write or lock | its syntax tree without literals | all sessions |
//! | `statements` | a prepared statement | its text and parameter types | one session |
//! | `select_lists` | compiled VALUES, defaults, checks, ON CONFLICT and RETURNING | their expressions | one session |
//! | `reuse` | the plan of a prepared statement | the statement | its executions |
//!
//! `parameterize` chooses the literals that the first two take as parameters.

mod child_names;
pub(crate) mod generated;
mod normalized;
mod parameterize;
pub(crate) mod reuse;
pub(crate) mod select_lists;
mod shared;
pub(crate) mod statements;

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::Instant;

pub use shared::PlanCounts;
pub(super) use shared::SharedPlans;

/// All that a session can use again instead of parsing and planning it.
pub(crate) struct PlanCache {
    shared: Arc<SharedPlans>,
    statements: Mutex<statements::RecentStatements>,
    /// The most recently used first.
    lists: Mutex<VecDeque<select_lists::ListEntry>>,
    current: Mutex<CurrentQuery>,
}

/// The state of a query, from its arrival until its plan has been cached.
#[derive(Default)]
struct CurrentQuery {
    /// The running query's text with its literals separated out, which serves as the plan cache key. Set only if the
    /// query's plan should be added to the cache.
    text_to_cache: Option<normalized::NormalizedText>,
    /// The cached plans that were found for the next statement's text, together with its literals. Held from the lookup
    /// until the statement is prepared.
    cache_hit: Option<normalized::CacheHit>,
    /// The last query, if a reusable plan for it should be added to the plan cache before the next message.
    cache_candidate: Option<Box<normalized::CacheCandidate>>,
    /// The time when parsing of the running statement started.
    parse_started: Option<Instant>,
}

impl PlanCache {
    pub(super) fn new(shared: &Arc<SharedPlans>) -> Self {
        let (statements, lists, current) = Default::default();
        Self { shared: Arc::clone(shared), statements, lists, current }
    }

    /// Starts to measure the planning time of a statement.
    pub(crate) fn start_timer(&self) {
        self.current.lock().parse_started = Some(Instant::now());
    }

    /// Returns the key under which the plan of the running query should be cached, if any.
    pub(crate) fn take_text_to_cache(&self) -> Option<normalized::NormalizedText> {
        self.current.lock().text_to_cache.take()
    }
}
