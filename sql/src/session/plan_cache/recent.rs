//! Statements with parameters whose texts come again and again without a name that stays: drivers that Parse each time,
//! and EXECUTE of PREPARE, which knows a text only.
//!
//! What was prepared is kept for the session, and used where the statement would be planned in the same way. Start
//! reading at [`Session::prepare_text`].

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use bytes::Bytes;
use model::{Result, fail};
use sqlparser::ast::{self, Expr, UnaryOperator};
use tokio::time::Instant;

use crate::session::{Kept, Parameter, Prepared, Session};
use syntax::statement::Statement;

/// Statements that are kept at most.
const KEPT_MAX: usize = 16;
/// Texts that are remembered to have come once.
const SEEN_MAX: usize = 64;
/// Bytes of a text that is kept; longer ones take long anyway.
const TEXT_MAX: usize = 8 << 10;

/// A text with what it was read by.
#[derive(PartialEq, Eq, Hash)]
struct Text {
    text: String,
    types: Vec<u32>,
    options: syntax::statement::ParserOptions,
}

/// Statements of one session.
#[derive(Default)]
pub(in crate::session) struct Recent {
    /// The one that was used last is the last.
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

    /// Keeps a statement that has come before, or that is known to come again.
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
    /// Takes a text of one statement apart and says what it takes and gives, as [`Session::parse`] and
    /// [`Session::prepare`] do. None if it holds no statement.
    ///
    /// # Errors
    ///
    /// As they, and `SyntaxError` if it holds several statements.
    pub async fn prepare_text(&mut self, text: &str, types: &[u32]) -> Result<Option<Arc<Prepared>>> {
        Ok(self.prepare_or_find(text, types, false).await?.map(|(prepared, _)| prepared))
    }

    /// Prepares the text of a statement that was kept, and says whether that was done before.
    pub(in crate::session) async fn prepare_kept(&mut self, kept: &Kept) -> Result<(Arc<Prepared>, bool)> {
        match self.prepare_or_find(&kept.text, &kept.types, true).await? {
            Some(found) => Ok(found),
            None => fail!(SyntaxError, "a prepared statement is empty"),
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

/// An argument of EXECUTE that is a string, a number of few digits or NULL, as a parameter in text: whatever type it goes
/// to reads it as it would the value. None for any other expression.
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

/// Whether a number is printed as it is written.
fn is_plain(digits: &str) -> bool {
    let leading = digits.len() > 1 && digits.starts_with('0');
    digits.len() <= 18 && !leading && digits.bytes().all(|digit| digit.is_ascii_digit())
}
