//! Caches parameterized statements that are prepared from the same text repeatedly. This helps drivers that send Parse
//! for every execution, and SQL's EXECUTE, which has only the text.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use super::reuse::PreparedStatement;
use sql_context::settings::Settings;

/// The maximum number of cached statements.
const ENTRIES_MAX: usize = 16;
/// The maximum number of statement texts tracked as seen once. A text is normally cached on its second use.
const SEEN_MAX: usize = 64;
/// The maximum length in bytes of a cached statement. Longer statements are slow enough that caching gains little.
const TEXT_MAX: usize = 8 << 10;

/// The cache key: a statement's text, its declared parameter types and the parser options.
#[derive(PartialEq, Eq, Hash)]
pub(crate) struct StatementKey {
    text: String,
    types: Vec<u32>,
    options: syntax::statement::ParserOptions,
}

impl StatementKey {
    /// Returns `None` if the statement is not to be cached.
    pub(crate) fn new(text: &str, types: &[u32], settings: &Settings) -> Option<Self> {
        (settings.caches_plans() && text.len() <= TEXT_MAX).then(|| Self {
            text: text.to_owned(),
            types: types.to_vec(),
            options: settings.parser_options(),
        })
    }
}

/// The recently prepared statements of one session.
#[derive(Default)]
pub(super) struct RecentStatements {
    /// The cached statements, with the most recently used last.
    entries: Vec<(StatementKey, Arc<PreparedStatement>)>,
    seen: Vec<u64>,
    hasher: RandomState,
}

impl super::PlanCache {
    /// Returns a cached statement. The caller must check that its plan is still valid.
    pub(crate) fn find_statement(&self, text: &StatementKey) -> Option<Arc<PreparedStatement>> {
        let mut recent = self.statements.lock();
        let at = recent.entries.iter().rposition(|(known, _)| known == text)?;
        let found = recent.entries.remove(at);
        let prepared = Arc::clone(&found.1);
        recent.entries.push(found);
        Some(prepared)
    }

    /// Caches a statement if it has been seen before, or if `comes_again` guarantees that it will be repeated.
    pub(crate) fn insert_statement(&self, text: StatementKey, prepared: &Arc<PreparedStatement>, comes_again: bool) {
        let mut recent = self.statements.lock();
        recent.entries.retain(|(known, _)| *known != text);
        let hash = recent.hasher.hash_one(&text);
        if !comes_again && !recent.seen.contains(&hash) {
            if recent.seen.len() >= SEEN_MAX {
                recent.seen.remove(0);
            }
            recent.seen.push(hash);
            return;
        }
        if recent.entries.len() >= ENTRIES_MAX {
            recent.entries.remove(0);
        }
        recent.entries.push((text, Arc::clone(prepared)));
    }
}
