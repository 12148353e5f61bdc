//! Reuses plans for simple-protocol queries that differ only in their literals, as sent by programs that do not use
//! parameters.
//!
//! Quoted literals and numbers are removed from the text ([`NormalizedText`]), and the rest is looked up in the shared
//! plans. [`parameterize`] decides which literals become parameters of a new plan.
//!
//! Nothing here can fail: in case of doubt the query is planned normally, which reports any error. Start reading at
//! [`PlanCache::find_cached_query`].

use std::sync::Arc;

use datafusion::common::ScalarValue;
use sqlparser::ast;

use super::PlanCache;
use super::child_names::{ChildName, ChildSlot};
use super::parameterize::{ParameterizeLevel, ParameterizedQuery, parameterize};
use super::shared::{CacheLookup, CachedPlan, LiteralSlot};
use crate::statement::StatementContext;
use crate::values::TransactionStatus;
use sql_query::plan::PlannedQuery;
use syntax::parser::fragments::{Fragment, take_fragment};
use syntax::statement::{ParsedStatement, ParserOptions, Statement};

/// The maximum length in bytes of a query that is looked up in the plan cache. Longer queries are slow enough that
/// caching gains little.
pub(super) const TEXT_MAX: usize = 8 << 10;

/// The character that replaces each numeric literal when a query's text is turned into a plan cache key.
const NUMBER_PLACEHOLDER: char = '\u{2}';
/// The same for a string such as `E'…'`, whose value only the parser knows. It never becomes a parameter.
const OPAQUE_PLACEHOLDER: char = '\u{4}';

/// A query text with its literals separated out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NormalizedText {
    /// The text with each literal replaced by [`NUMBER_PLACEHOLDER`] or `'?'`.
    pub(super) key: String,
    pub(super) literals: Vec<String>,
    /// The position of each literal in the text, in characters, starting at 1.
    pub(super) positions: Vec<u32>,
    /// The name of a child table that was taken out of the key.
    pub(super) child: Option<ChildName>,
}

impl NormalizedText {
    /// Splits a query into its literals and the remaining text, which is the plan cache key. Returns `None` unless it
    /// is a single, short SELECT without parameters.
    pub(crate) fn parse(text: &str, options: ParserOptions) -> Option<Self> {
        let verb = peek_token(Some(text).filter(|text| text.len() <= TEXT_MAX)?, options);
        if !verb.eq_ignore_ascii_case("select") && !verb.eq_ignore_ascii_case("with") || options.may_have_escapes(text)
        {
            return None;
        }

        let mut normalized =
            Self { key: String::with_capacity(text.len()), literals: Vec::new(), positions: Vec::new(), child: None };
        normalized.key.push(if options.double_quotes_are_strings { '"' } else { ' ' });
        // Literals in the SELECT list are part of the plan, so column names derived from them also match.
        normalized.key.push(if options.written_names { '(' } else { ' ' });

        let mut rest = text;
        let mut position = 1_u32;
        while let Some((kind, fragment)) = take_fragment(&mut rest, options, normalized.may_precede_sign()) {
            match kind {
                Fragment::String => normalized.extract_string(fragment, position),
                Fragment::Number if normalized.at_token_start() && is_plain_number(fragment) => {
                    // A cast binds more tightly than a sign, which is then no part of the value.
                    match fragment.strip_prefix('-').filter(|_| peek_token(rest, options) == ":") {
                        Some(digits) => normalized.add_literal(&['-', NUMBER_PLACEHOLDER], digits, position + 1),
                        None => normalized.add_literal(&[NUMBER_PLACEHOLDER], fragment, position),
                    }
                }
                Fragment::Parameter => return None,
                Fragment::Symbol if fragment == ";" && rest.trim().is_empty() => break,
                Fragment::Symbol if fragment.starts_with([';', '$', '\\', NUMBER_PLACEHOLDER, OPAQUE_PLACEHOLDER]) => {
                    return None;
                }
                _ => normalized.key.push_str(fragment),
            }
            position += count_chars(fragment);
        }
        Some(normalized)
    }

    fn extract_string(&mut self, quoted: &str, at: u32) {
        match unquote(quoted).filter(|_| self.at_token_start()) {
            Some((quote, value)) => self.add_literal(&[quote, '?', quote], &value, at),
            None => self.add_literal(&[OPAQUE_PLACEHOLDER], quoted, at),
        }
    }

    fn add_literal(&mut self, placeholder: &[char], value: &str, at: u32) {
        self.key.extend(placeholder);
        self.literals.push(value.to_owned());
        self.positions.push(at);
    }

    /// Returns whether the next character starts a new token. A quote directly after a letter does not, as in `x'…'`.
    fn at_token_start(&self) -> bool {
        self.key.ends_with(|last: char| last.is_whitespace() || "([,=<>|+*%".contains(last))
    }

    /// Returns whether a minus at this point looks like a sign rather than a subtraction. A wrong guess, as in `a -1`,
    /// is harmless: the cached plan then requires that exact literal.
    fn may_precede_sign(&self) -> bool {
        self.key.ends_with(|last: char| last.is_whitespace() || matches!(last, '(' | ',' | '='))
    }
}

/// Returns the first fragment of a text that is neither a space nor a comment, or else nothing.
fn peek_token(mut text: &str, options: ParserOptions) -> &str {
    let mut fragments = std::iter::from_fn(|| take_fragment(&mut text, options, false));
    fragments.find(|(kind, _)| !matches!(kind, Fragment::Space | Fragment::Comment)).map_or("", |(_, token)| token)
}

/// Returns the quote and the value of a string, unless it has a prefix or no end.
fn unquote(quoted: &str) -> Option<(char, String)> {
    let (quote, doubled) = if quoted.starts_with('"') { ('"', "\"\"") } else { ('\'', "''") };
    let inner = quoted.strip_prefix(quote)?.strip_suffix(quote)?;
    inner.split(doubled).all(|part| !part.contains(quote)).then(|| (quote, inner.replace(doubled, &doubled[1..])))
}

/// Returns whether a number has the form of `-1.5` or `2`. Others, such as `10s`, stay in the cache key.
fn is_plain_number(text: &str) -> bool {
    let mut parts = text.strip_prefix('-').unwrap_or(text).splitn(2, '.');
    parts.all(|part| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit()))
}

pub(super) fn count_chars(text: &str) -> u32 {
    u32::try_from(text.chars().count()).unwrap_or(u32::MAX)
}

/// The result of finding a query's text in the plan cache: the query's literals, and the candidate plans that they have
/// yet to be matched against.
#[derive(Clone, Debug)]
pub(crate) struct CacheHit {
    normalized: NormalizedText,
    plans: Vec<Arc<CachedPlan>>,
}

/// A cached plan that matches a statement, with the statement's parameter values.
#[derive(Clone, Debug)]
pub(crate) struct PlanMatch {
    pub(crate) cached: Arc<CachedPlan>,
    pub(crate) values: Vec<ScalarValue>,
    /// The cache key of the statement's text.
    pub(crate) key: String,
    /// The child table to read in place of the one that the plan was built for.
    pub(crate) child: Option<String>,
}

/// A repeated query that has just been planned, and for which a reusable plan should be cached.
#[derive(Debug)]
pub(crate) struct CacheCandidate {
    pub(crate) normalized: NormalizedText,
    pub(crate) query: ast::Query,
    /// The offset of this query within the client's message, which may hold several statements.
    pub(crate) offset: u32,
    pub(crate) planned: PlannedQuery,
}

impl PlanCache {
    /// Looks up a simple-protocol message in the plan cache. If it is a single query that was planned before with other
    /// literals, returns it as a statement that needs no parsing. Returns `None` if the message must be parsed.
    pub(crate) fn find_cached_query(&self, context: &StatementContext, text: &str) -> Option<ParsedStatement> {
        self.current.lock().text_to_cache = None;
        self.current.lock().cache_hit = None;
        self.start_timer();

        let settings = context.settings.snapshot();
        if !settings.caches_plans() || context.status() == TransactionStatus::Failed {
            return None;
        }

        let mut normalized = NormalizedText::parse(text, settings.parser_options())?;
        normalized.child = ChildName::extract(&mut normalized.key, context);
        match self.shared.find(&normalized.key) {
            CacheLookup::Unseen | CacheLookup::Uncacheable => None,
            CacheLookup::SeenBefore => {
                self.current.lock().text_to_cache = Some(normalized);
                None
            }
            CacheLookup::Plans(plans) => {
                self.current.lock().cache_hit = Some(CacheHit { normalized, plans });
                Some(ParsedStatement { statement: Statement::CachedQuery, text: text.to_owned(), offset: 0 })
            }
        }
    }

    /// Returns the cached plan that matches the statement found by [`PlanCache::find_cached_query`]. If there is none,
    /// the statement must be planned normally, and its plan may then be cached.
    pub(crate) async fn match_cached_plan(&self, context: &StatementContext) -> model::Result<Option<PlanMatch>> {
        let Some(CacheHit { normalized, plans }) = self.current.lock().cache_hit.take() else { return Ok(None) };
        let planning = context.client_query_context();
        let parent = match &normalized.child {
            Some(child) => child.find_parent(context, &planning).await?,
            None => None,
        };

        for cached in plans.into_iter().filter(|cached| cached.template.is_valid_for(&planning)) {
            let child = match &cached.child {
                ChildSlot::Fixed(child) if *child == normalized.child => None,
                ChildSlot::AnyOf(suid) if Some(*suid) == parent => normalized.child.clone().map(|child| child.name),
                _ => continue,
            };
            if let Some(values) = cached.bind_literals(&normalized.literals, &planning) {
                return Ok(Some(PlanMatch { cached, values, key: normalized.key, child }));
            }
        }

        if self.shared.can_insert(&normalized.key) {
            self.current.lock().text_to_cache = Some(normalized);
        }
        Ok(None)
    }

    /// Caches a reusable plan for the last query, if its text had been seen before. Call it between messages, so that
    /// this work does not delay the client's result.
    pub(crate) async fn cache_last_plan(&self, context: &StatementContext) {
        let candidate = self.current.lock().cache_candidate.take();
        let Some(candidate) = candidate.filter(|candidate| !candidate.planned.large) else {
            return;
        };
        let cached = Box::pin(build_cached_plan(context, &candidate)).await;
        self.shared.insert(&candidate.normalized.key, cached, &candidate.planned.context);
    }
}

pub(super) async fn build_cached_plan(context: &StatementContext, candidate: &CacheCandidate) -> Option<CachedPlan> {
    let CacheCandidate { normalized, query, planned, .. } = candidate;
    if !planned.is_cacheable_except_for_time() {
        return None;
    }

    let planner = &context.planner;
    let to_cached = |template, slots| CachedPlan {
        child: ChildSlot::new(normalized.child.as_ref(), &template),
        template,
        slots,
        query: None,
    };

    // Try the most general plan first. A level that yields the same parameters as the one that failed is skipped.
    let varying = context.plans.shared.find_varying_literals(&normalized.key, &normalized.literals);
    let mut failed_slots = None;
    use ParameterizeLevel::{Counts, Everywhere, Numbers, Texts, Varying};
    for level in [Varying, Everywhere, Counts, Numbers, Texts] {
        let Some(ParameterizedQuery { query, slots, fields, values }) = parameterize(candidate, &varying, level) else {
            break;
        };
        if failed_slots.as_ref() == Some(&slots) {
            continue;
        }
        if let Some(template) = planner.generalize(query, fields, &values, planned).await {
            return Some(to_cached(template, slots));
        }
        failed_slots = Some(slots);
    }

    // The plan may still serve the same text with the same literals.
    let template = match planned.context.embeds_now() {
        true => planner.generalize(query.clone(), Vec::new(), &[], planned).await,
        false => planner.build_template(planned, &[], &planned.plan),
    };
    let template = template.filter(|template| !template.is_simple() && query.locks.is_empty())?;
    Some(to_cached(template, normalized.literals.iter().cloned().map(LiteralSlot::Fixed).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_literals_leave_the_key() {
        let parse = |text| NormalizedText::parse(text, ParserOptions::default());
        let query = parse("SELECT 'é', -1.5, 10s, a-1 FROM t1; ").unwrap();
        assert_eq!(query.key.trim_start(), "SELECT '?', \u{2}, 10s, a-1 FROM t1");
        assert_eq!(query.literals, ["é", "-1.5"]);
        assert_eq!(query.positions, [8, 13]);

        let query = parse("/* 1 */ SELECT 'a''b', E'a', x'1', ARRAY[2], 'cut''").unwrap();
        assert_eq!(query.key.trim_start(), "/* 1 */ SELECT '?', \u{4}, x\u{4}, ARRAY[\u{2}], \u{4}");
        assert_eq!(query.literals, ["a'b", "E'a'", "'1'", "2", "'cut''"]);

        for text in ["SELECT $1", "SELECT 1; SELECT 2", "/* SELECT */ SHOW ALL"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
