//! Caches parameterized statements that are prepared from the same text repeatedly. This helps drivers that send Parse
//! for every execution, and SQL's EXECUTE, which has only the text.
//!
//! The cache belongs to the session. An entry is used only if the statement would be planned in the same way. Start
//! reading at [`Session::prepare_text`].

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use model::{Result, fail};
use tokio::time::Instant;

use super::{NamedStatement, Session};
use crate::statement::plan_cache::reuse::PreparedStatement;
use syntax::statement::Statement;

/// The maximum number of cached statements.
const ENTRIES_MAX: usize = 16;
/// The maximum number of statement texts tracked as seen once. A text is normally cached on its second use.
const SEEN_MAX: usize = 64;
/// The maximum length in bytes of a cached statement. Longer statements are slow enough that caching gains little.
const TEXT_MAX: usize = 8 << 10;

/// The cache key: a statement's text, its declared parameter types and the parser options.
#[derive(PartialEq, Eq, Hash)]
struct StatementKey {
    text: String,
    types: Vec<u32>,
    options: syntax::statement::ParserOptions,
}

/// The recently prepared statements of one session.
#[derive(Default)]
pub(super) struct StatementCache {
    /// The cached statements, with the most recently used last.
    entries: Vec<(StatementKey, Arc<PreparedStatement>)>,
    seen: Vec<u64>,
    hasher: RandomState,
}

impl StatementCache {
    fn find(&mut self, text: &StatementKey) -> Option<Arc<PreparedStatement>> {
        let at = self.entries.iter().rposition(|(known, _)| known == text)?;
        let found = self.entries.remove(at);
        let prepared = Arc::clone(&found.1);
        self.entries.push(found);
        Some(prepared)
    }

    /// Caches a statement if it has been seen before, or if `comes_again` guarantees that it will be repeated.
    fn insert(&mut self, text: StatementKey, prepared: &Arc<PreparedStatement>, comes_again: bool) {
        self.entries.retain(|(known, _)| *known != text);
        let hash = self.hasher.hash_one(&text);
        if !comes_again && !self.seen.contains(&hash) {
            if self.seen.len() >= SEEN_MAX {
                self.seen.remove(0);
            }
            self.seen.push(hash);
            return;
        }
        if self.entries.len() >= ENTRIES_MAX {
            self.entries.remove(0);
        }
        self.entries.push((text, Arc::clone(prepared)));
    }
}

impl Session {
    /// Parses and prepares a text with one statement, like [`StatementContext::parse`] and [`Session::prepare`],
    /// reusing a cached result if possible. Returns `None` if the text holds no statement.
    ///
    /// # Errors
    ///
    /// As those two methods, and `SyntaxError` if the text holds several statements.
    pub async fn prepare_text(&mut self, text: &str, types: &[u32]) -> Result<Option<Arc<PreparedStatement>>> {
        Ok(self.prepare_or_find(text, types, false).await?.map(|(prepared, _)| prepared))
    }

    /// Prepares the text of a named statement. Also returns whether the result came from the cache.
    pub(super) async fn prepare_named(&mut self, kept: &NamedStatement) -> Result<(Arc<PreparedStatement>, bool)> {
        match self.prepare_or_find(&kept.text, &kept.types, true).await? {
            Some(found) => Ok(found),
            None => fail!(SyntaxError, "the prepared statement is empty"),
        }
    }

    async fn prepare_or_find(
        &mut self,
        text: &str,
        types: &[u32],
        comes_again: bool,
    ) -> Result<Option<(Arc<PreparedStatement>, bool)>> {
        let began = Instant::now();
        let settings = self.context.settings.snapshot();
        let may_be_kept = settings.caches_plans() && text.len() <= TEXT_MAX;
        let key = may_be_kept.then(|| StatementKey {
            text: text.to_owned(),
            types: types.to_vec(),
            options: settings.parser_options(),
        });
        if let Some(found) = key.as_ref().and_then(|key| self.statement_cache.find(key)) {
            self.reject_if_aborted(&found.parsed.statement)?;
            self.begin_statement(&found.parsed);
            let context = self.context.client_query_context();
            if found.plan.is_valid_for(&self.context.engine.plane, context, &found).await? {
                found.plan.set_planning_time(began.elapsed());
                return Ok(Some((found, true)));
            }
        }
        let mut parsed = self.parse_with(text, syntax::message::parse).await?;
        if parsed.len() > 1 {
            fail!(SyntaxError, "cannot insert multiple commands into a prepared statement");
        }
        let Some(parsed) = parsed.pop() else { return Ok(None) };
        let prepared = Arc::new(self.prepare(parsed, types).await?);
        prepared.plan.set_planning_time(began.elapsed());
        if let Some(key) = key.filter(|_| matches!(prepared.parsed.statement, Statement::Query(_))) {
            self.statement_cache.insert(key, &prepared, comes_again);
        }
        Ok(Some((prepared, false)))
    }
}
