//! Caches parameterized statements that are prepared from the same text repeatedly. This helps drivers that send Parse
//! for every execution, and SQL's EXECUTE, which has only the text.
//!
//! The cache belongs to the session. An entry is used only if the statement would be planned in the same way. Start
//! reading at [`Session::prepare_text`].

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use bytes::Bytes;
use model::{Result, fail};
use sqlparser::ast::{self, Expr, UnaryOperator};
use tokio::time::Instant;

use crate::session::{Kept, Parameter, Prepared, Session};
use syntax::statement::Statement;

/// The maximum number of cached statements.
const KEPT_MAX: usize = 16;
/// The maximum number of statement texts tracked as seen once. A text is normally cached on its second use.
const SEEN_MAX: usize = 64;
/// The maximum length in bytes of a cached statement. Longer statements are slow enough that caching gains little.
const TEXT_MAX: usize = 8 << 10;

/// The cache key: a statement's text, its declared parameter types and the parser options.
#[derive(PartialEq, Eq, Hash)]
struct Text {
    text: String,
    types: Vec<u32>,
    options: syntax::statement::ParserOptions,
}

/// The recently prepared statements of one session.
#[derive(Default)]
pub(in crate::session) struct Recent {
    /// The cached statements, with the most recently used last.
    kept: Vec<(Text, Arc<Prepared>)>,
    seen: Vec<u64>,
    hasher: RandomState,
}

impl Recent {
    fn find(&mut self, text: &Text) -> Option<Arc<Prepared>> {
        let at = self.kept.iter().rposition(|(known, _)| known == text)?;
        let found = self.kept.remove(at);
        let prepared = Arc::clone(&found.1);
        self.kept.push(found);
        Some(prepared)
    }

    /// Caches a statement if it has been seen before, or if `comes_again` guarantees that it will be repeated.
    fn keep(&mut self, text: Text, prepared: &Arc<Prepared>, comes_again: bool) {
        self.kept.retain(|(known, _)| *known != text);
        let hash = self.hasher.hash_one(&text);
        if !comes_again && !self.seen.contains(&hash) {
            if self.seen.len() >= SEEN_MAX {
                self.seen.remove(0);
            }
            self.seen.push(hash);
            return;
        }
        if self.kept.len() >= KEPT_MAX {
            self.kept.remove(0);
        }
        self.kept.push((text, Arc::clone(prepared)));
    }
}

impl Session {
    /// Parses and prepares a text with one statement, like [`Session::parse`] and [`Session::prepare`], reusing a
    /// cached result if possible. Returns `None` if the text holds no statement.
    ///
    /// # Errors
    ///
    /// As those two methods, and `SyntaxError` if the text holds several statements.
    pub async fn prepare_text(&mut self, text: &str, types: &[u32]) -> Result<Option<Arc<Prepared>>> {
        Ok(self.prepare_or_find(text, types, false).await?.map(|(prepared, _)| prepared))
    }

    /// Prepares the text of a named statement. Also returns whether the result came from the cache.
    pub(in crate::session) async fn prepare_kept(&mut self, kept: &Kept) -> Result<(Arc<Prepared>, bool)> {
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
    ) -> Result<Option<(Arc<Prepared>, bool)>> {
        let began = Instant::now();
        let settings = self.settings.now();
        let may_be_kept = settings.keeps_plans() && text.len() <= TEXT_MAX;
        let key = may_be_kept.then(|| Text {
            text: text.to_owned(),
            types: types.to_vec(),
            options: settings.parser_options(),
        });
        if let Some(found) = key.as_ref().and_then(|key| self.recent.find(key)) {
            self.refuse_in_failed(&found.parsed.statement)?;
            self.begin_statement(&found.parsed);
            let context = self.reading_context();
            if found.plan.serves(&self.engine.plane, context, &found).await? {
                found.plan.spent(began.elapsed());
                return Ok(Some((found, true)));
            }
        }
        let mut parsed = self.parsed(text, syntax::message::parse).await?;
        if parsed.len() > 1 {
            fail!(SyntaxError, "cannot insert multiple commands into a prepared statement");
        }
        let Some(parsed) = parsed.pop() else { return Ok(None) };
        let prepared = Arc::new(self.prepare(parsed, types).await?);
        prepared.plan.spent(began.elapsed());
        if let Some(key) = key.filter(|_| matches!(prepared.parsed.statement, Statement::Query(_))) {
            self.recent.keep(key, &prepared, comes_again);
        }
        Ok(Some((prepared, false)))
    }
}

/// Converts an argument of EXECUTE into a text parameter without evaluating it, if it is a string, a short integer or
/// NULL. For these literals, parsing the text gives the same value for any parameter type. Returns `None` for other
/// expressions.
pub(in crate::session) fn plain_argument(expr: &Expr) -> Option<Parameter> {
    let text = |text: String| Parameter { value: Some(Bytes::from(text)), binary: false };
    match expr {
        Expr::Value(value) => match &value.value {
            ast::Value::SingleQuotedString(string) => Some(text(string.clone())),
            ast::Value::Number(digits, false) if is_plain(digits) => Some(text(digits.clone())),
            ast::Value::Null => Some(Parameter { value: None, binary: false }),
            _ => None,
        },
        Expr::UnaryOp { op: UnaryOperator::Minus, expr } => match expr.as_ref() {
            Expr::Value(value) => match &value.value {
                ast::Value::Number(digits, false) if is_plain(digits) && digits != "0" => {
                    Some(text(format!("-{digits}")))
                }
                _ => None,
            },
            _ => None,
        },
        _ => None,
    }
}

/// Returns whether `digits` is a short integer that prints exactly as it is written.
fn is_plain(digits: &str) -> bool {
    let leading = digits.len() > 1 && digits.starts_with('0');
    digits.len() <= 18 && !leading && digits.bytes().all(|digit| digit.is_ascii_digit())
}
