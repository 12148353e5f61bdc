//! Caches parameterized statements that are prepared from the same text repeatedly. This helps drivers that send Parse
//! for every execution, and SQL's EXECUTE, which has only the text.

use std::hash::BuildHasher;
use std::num::NonZeroUsize;
use std::sync::{Arc, Weak};

use super::reuse::PreparedStatement;
use crate::statement::StatementContext;
use lru::LruCache;
use model::Catalog;
use model::fast_hash::FastHashState;
use sql_context::settings::Settings;

/// The maximum number of cached statements.
const ENTRIES_MAX: NonZeroUsize = NonZeroUsize::new(64).unwrap();
/// The maximum number of statement texts tracked as seen once. A text is normally cached on its second use.
const SEEN_MAX: NonZeroUsize = NonZeroUsize::new(256).unwrap();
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

/// All that the description of a write depends on, unless it names a child table.
#[derive(Clone)]
pub(crate) struct Environment {
    catalog: Weak<Catalog>,
    /// They include the role and the search path.
    settings: Arc<Settings>,
    database: String,
    has_temporary_schema: bool,
}

impl Environment {
    pub(crate) fn new(context: &StatementContext) -> Self {
        Self {
            catalog: Arc::downgrade(&context.plane().catalog()),
            settings: context.settings(),
            database: context.database.clone(),
            has_temporary_schema: context.temporary.name.is_some(),
        }
    }
}

impl PartialEq for Environment {
    fn eq(&self, other: &Self) -> bool {
        self.catalog.ptr_eq(&other.catalog)
            && (Arc::ptr_eq(&self.settings, &other.settings) || self.settings.has_same_values(&other.settings))
            && (&self.database, self.has_temporary_schema) == (&other.database, other.has_temporary_schema)
    }
}

/// A cached statement, and the environment in which it was prepared.
type CachedStatement = (Arc<PreparedStatement>, Environment);

/// The recently prepared statements of one session.
pub(super) struct RecentStatements {
    entries: LruCache<StatementKey, CachedStatement>,
    seen: LruCache<u64, ()>,
}

impl Default for RecentStatements {
    fn default() -> Self {
        Self { entries: LruCache::new(ENTRIES_MAX), seen: LruCache::new(SEEN_MAX) }
    }
}

impl super::PlanCache {
    /// Returns a cached statement. The caller must check that it is still valid.
    pub(crate) fn find_statement(&self, text: &StatementKey) -> Option<CachedStatement> {
        self.statements.lock().entries.get(text).cloned()
    }

    /// Caches a statement if it has been seen before, or if `comes_again` guarantees that it will be repeated.
    pub(crate) fn insert_statement(&self, text: StatementKey, statement: CachedStatement, comes_again: bool) {
        let mut recent = self.statements.lock();
        recent.entries.pop(&text);
        if comes_again || recent.seen.put(FastHashState::default().hash_one(&text), ()).is_some() {
            recent.entries.put(text, statement);
        }
    }
}
