//! Reuses plans for simple-protocol queries that differ only in their literals, as sent by programs that do not use
//! parameters.
//!
//! Quoted literals and numbers are removed from the text ([`NormalizedText`]), and the rest is looked up in [`super`].
//! [`parameterize`] decides once which literals become parameters. These are the counts of LIMIT and OFFSET, and
//! literals that are compared directly with a column in a conjunct of WHERE, so that the column gives their type. All
//! other literals must match exactly.
//!
//! Nothing here can fail: in case of doubt the query is planned normally, which reports any error. Start reading at
//! [`Session::recall`].

use std::sync::Arc;

use datafusion::arrow::datatypes::{Field, FieldRef};
use datafusion::common::ScalarValue;
use sqlparser::ast::{self, BinaryOperator, Expr, LimitClause, SetExpr, TableFactor, UnaryOperator};
use tokio::time::Instant;

use crate::plan::Planned;
use crate::plan::constant::Constant;
use crate::plan::template::only_scan;
use crate::session::plan_cache::{Found, Known, Slot};
use crate::session::{Session, TransactionStatus};
use crate::tables::PlanContext;
use syntax::build::folded;
use syntax::parser::markers::position_of;
use syntax::statement::{Parsed, ParserOptions, Statement};
use syntax::visit::visit_expressions_mut;

/// The maximum length in bytes of a query that is looked up in the plan cache. Longer queries are slow enough that
/// caching gains little.
const TEXT_MAX: usize = 8 << 10;

/// The placeholder for a number in a normalized text.
const NUMBER: char = '\u{2}';

/// A query text with its literals separated out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::session) struct NormalizedText {
    /// The text with each literal replaced by [`NUMBER`] or `'?'`.
    key: String,
    literals: Vec<String>,
    /// The position of each literal in the text, in characters, starting at 1.
    places: Vec<u32>,
}

impl NormalizedText {
    /// Normalizes a text that is a single SELECT without comments, parameters or special kinds of literals. Returns
    /// `None` for any other text.
    pub(in crate::session) fn of(text: &str, options: ParserOptions) -> Option<Self> {
        let (word, _) =
            Some(text).filter(|text| text.len() <= TEXT_MAX)?.trim_start().split_once(char::is_whitespace)?;
        if !word.eq_ignore_ascii_case("select") && !word.eq_ignore_ascii_case("with") || options.finds_escapes(text) {
            return None;
        }
        let mut normalized = Self { key: String::with_capacity(text.len()), literals: Vec::new(), places: Vec::new() };
        normalized.key.push(if options.double_quotes_are_strings { '"' } else { ' ' });
        // Literals in the SELECT list are part of the plan, so column names derived from them also match.
        normalized.key.push(if options.written_names { '(' } else { ' ' });
        let (mut rest, mut at) = (text, 1_u32);
        let special =
            |of: char| matches!(of, '\'' | '"' | '-' | '/' | '$' | ';' | '\\' | NUMBER) || of.is_ascii_digit();
        while let Some(found) = rest.find(special) {
            let (before, after) = rest.split_at(found);
            normalized.key.push_str(before);
            at += characters(before);
            let taken = match after.as_bytes()[0] {
                b'\'' => normalized.literal(after, at)?,
                b'"' if options.double_quotes_are_strings && normalized.stands_alone() => {
                    normalized.literal(after, at)?
                }
                b'"' => normalized.name(after)?,
                b'0'..=b'9' => normalized.number(after, at),
                b'-' if normalized.is_sign(&after[1..]) => normalized.number(after, at),
                b'-' if !after.starts_with("--") => normalized.one(after),
                b'/' if !after.starts_with("/*") => normalized.one(after),
                b';' if after[1..].trim().is_empty() => break,
                _ => return None,
            };
            at += characters(&after[..taken]);
            rest = &after[taken..];
        }
        if !rest.starts_with(';') {
            normalized.key.push_str(rest);
        }
        Some(normalized)
    }

    /// Extracts the quoted literal at the start of `text`. Returns its length in bytes, including both quotes.
    fn literal(&mut self, text: &str, at: u32) -> Option<usize> {
        if !self.stands_alone() {
            return None;
        }
        let quote = char::from(text.as_bytes()[0]);
        let end = text[1..].find(quote)? + 1;
        if text[end + 1..].starts_with(quote) {
            return None;
        }
        self.key.extend([quote, '?', quote]);
        self.literals.push(text[1..end].to_owned());
        self.places.push(at);
        Some(end + 1)
    }

    /// Returns whether the next character starts a new token. A quote or digit directly after an identifier character
    /// does not, as in `E'…'` or `t1`.
    fn stands_alone(&self) -> bool {
        let plain = |before: char| before.is_whitespace() || "(,=<>|+*%".contains(before);
        self.key.chars().next_back().is_some_and(plain)
    }

    /// Returns whether a `-` followed by `rest` should be read as the sign of a number. Mistaking a subtraction for a
    /// sign is harmless, because such a literal never becomes a parameter.
    fn is_sign(&self, rest: &str) -> bool {
        let apart = |before: char| before.is_whitespace() || "(,=".contains(before);
        rest.starts_with(|next: char| next.is_ascii_digit()) && self.key.chars().next_back().is_some_and(apart)
    }

    /// Extracts the number at the start of `text` if it has only digits and at most one decimal point. Returns its
    /// length in bytes.
    fn number(&mut self, text: &str, at: u32) -> usize {
        let sign = usize::from(text.starts_with('-'));
        let word = |of: char| !(of.is_alphanumeric() || of == '_' || of == '.');
        let end = text[sign..].find(word).map_or(text.len(), |end| end + sign);
        let (whole, fraction) = text[sign..end].split_once('.').unwrap_or((&text[sign..end], "0"));
        let digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
        if digits(whole) && digits(fraction) && self.stands_alone() {
            self.key.push(NUMBER);
            self.literals.push(text[..end].to_owned());
            self.places.push(at);
        } else {
            self.key.push_str(&text[..end]);
        }
        end
    }

    fn name(&mut self, text: &str) -> Option<usize> {
        let end = text[1..].find('"')? + 2;
        self.key.push_str(&text[..end]);
        Some(end)
    }

    fn one(&mut self, text: &str) -> usize {
        self.key.push_str(&text[..1]);
        1
    }
}

fn characters(text: &str) -> u32 {
    u32::try_from(text.chars().count()).unwrap_or(u32::MAX)
}

/// A statement whose normalized text was found in the cache, with its own literals and the cached plans.
#[derive(Clone, Debug)]
pub(in crate::session) struct Repeated {
    normalized: NormalizedText,
    plans: Vec<Arc<Known>>,
}

/// A cached plan that matches a statement, with the statement's parameter values.
#[derive(Clone, Debug)]
pub(in crate::session) struct Match {
    pub(in crate::session) known: Arc<Known>,
    pub(in crate::session) values: Vec<ScalarValue>,
    /// The cache key of the statement's text.
    pub(in crate::session) key: String,
}

/// A repeated query that has just been planned, and for which a reusable plan should be cached.
#[derive(Debug)]
pub(in crate::session) struct Candidate {
    pub(in crate::session) normalized: NormalizedText,
    pub(in crate::session) query: ast::Query,
    /// The offset of the query's text in its message.
    pub(in crate::session) offset: u32,
    pub(in crate::session) planned: Planned,
}

impl Session {
    /// Looks up a simple-protocol message in the plan cache. If it is a single query that was planned before with other
    /// literals, returns it as a statement that needs no parsing. Returns `None` if the message must be parsed.
    pub fn recall(&mut self, text: &str) -> Option<Parsed> {
        (self.repeating, self.recalled) = (None, None);
        self.began = Some(Instant::now());
        let settings = self.settings.now();
        if !settings.keeps_plans() || self.status() == TransactionStatus::Failed || self.transaction.is_dirty() {
            return None;
        }
        let normalized = NormalizedText::of(text, settings.parser_options())?;
        match self.engine.plans.find(&normalized.key) {
            Found::New | Found::Hopeless => None,
            Found::Again => {
                self.repeating = Some(normalized);
                None
            }
            Found::Plans(plans) => {
                self.recalled = Some(Repeated { normalized, plans });
                Some(Parsed { statement: Statement::Repeated, text: text.to_owned(), offset: 0 })
            }
        }
    }

    /// Returns the cached plan that matches the statement found by [`Session::recall`]. If there is none, the statement
    /// must be planned normally, and its plan may then be cached.
    pub(in crate::session) fn matching(&mut self) -> Option<Match> {
        let repeated = self.recalled.take()?;
        let context = self.reading_context();
        let normalized = &repeated.normalized;
        for known in repeated.plans.iter().filter(|known| known.template.is_for(&context)) {
            if let Some(values) = known.values(&normalized.literals, &context) {
                return Some(Match { known: Arc::clone(known), values, key: normalized.key.clone() });
            }
        }
        if self.engine.plans.may_learn(&normalized.key) {
            self.repeating = Some(repeated.normalized);
        }
        None
    }

    /// Caches a reusable plan for the last query, if its text had been seen before. Call it between messages, so that
    /// this work does not delay the client's result.
    pub async fn rest(&mut self) {
        let Some(candidate) = self
            .candidate
            .take()
            .filter(|candidate| candidate.planned.context.overlay.is_empty() && !candidate.planned.large)
        else {
            return;
        };
        let known = self.known(&candidate).await;
        self.engine.plans.learn(&candidate.normalized.key, known, &candidate.planned.context);
    }

    async fn known(&self, candidate: &Candidate) -> Option<Known> {
        let Candidate { normalized, query, offset, planned } = candidate;
        if !planned.is_lasting() {
            return None;
        }
        let planner = &self.engine.planner;
        let mut before = None;
        for most in [Replaceable::Counts, Replaceable::Numbers, Replaceable::Texts] {
            let Some(Parameterized { query, slots, fields, values }) =
                parameterize(query, *offset, planned, normalized, most)
            else {
                break;
            };
            if before.as_ref() == Some(&slots) {
                continue;
            }
            let context = Arc::clone(&planned.context);
            if let Ok(general) = planner.plan_with(&query, context, fields).await
                && let Some(template) = planner.template(&general, &values, &planned.plan)
                && template.columns() == planned.columns
            {
                return Some(Known { template, slots });
            }
            before = Some(slots);
        }
        // The plan may still serve the same text with the same literals.
        let template = planner
            .template(planned, &[], &planned.plan)
            .filter(|template| !template.is_simple() && query.locks.is_empty())?;
        Some(Known { template, slots: normalized.literals.iter().cloned().map(Slot::Fixed).collect() })
    }
}

/// The kinds of literals that may become parameters. If a plan cannot be built with one level, a lower level is tried.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Replaceable {
    /// Only quoted literals.
    Texts,
    /// Quoted literals, and numbers that are compared with columns.
    Numbers,
    /// Quoted literals, numbers that are compared with columns, and the counts of LIMIT and OFFSET.
    Counts,
}

/// A query with parameters instead of literals.
struct Parameterized {
    query: ast::Query,
    slots: Vec<Slot>,
    fields: Vec<FieldRef>,
    /// The values of the replaced literals.
    values: Vec<ScalarValue>,
}

/// Replaces the literals in the conjuncts of a query's WHERE, and in its LIMIT, by parameters. Returns `None` unless
/// the query reads exactly one table.
fn parameterize(
    query: &ast::Query,
    offset: u32,
    planned: &Planned,
    normalized: &NormalizedText,
    most: Replaceable,
) -> Option<Parameterized> {
    let (table, _) = only_scan(&planned.plan)?;
    let schema = table.schema();
    let mut query = query.clone();
    let SetExpr::Select(select) = query.body.as_mut() else { return None };
    let plain = query.with.is_none() && query.locks.is_empty();
    let [from] = select.from.as_slice() else { return None };
    if !plain || !from.joins.is_empty() || !matches!(from.relation, TableFactor::Table { args: None, .. }) {
        return None;
    }
    let fixed = normalized.literals.iter().map(|literal| Slot::Fixed(literal.clone()));
    let mut replacing = Replacing {
        column: &|name| schema.field_with_name(name).ok(),
        normalized,
        offset,
        most,
        context: &planned.context,
        slots: fixed.collect(),
        found: Vec::new(),
    };
    if let Some(selection) = &mut select.selection {
        replacing.conjuncts(selection);
    }
    replacing.counts(&mut query.limit_clause);
    let Replacing { slots, mut found, .. } = replacing;
    // Parameters are numbered in the order of the text, which is also the order of their values.
    found.sort_by_key(|one| one.place);
    let mut own = vec![0; normalized.literals.len()];
    let (mut fields, mut values) = (Vec::new(), Vec::new());
    for (at, one) in found.into_iter().enumerate() {
        own[one.place] = at + 1;
        let name = format!("${}", at + 1);
        fields.push(Arc::new(Field::new(name, one.value.data_type(), true)));
        values.push(one.value);
    }
    renumber(&mut query, &own);
    Some(Parameterized { query, slots, fields, values })
}

/// Renames the temporary placeholders, which are numbered by literal, to their final parameter numbers.
fn renumber(query: &mut ast::Query, numbers: &[usize]) {
    let _ = visit_expressions_mut(query, |expr| {
        if let Expr::Value(value) = expr
            && let ast::Value::Placeholder(name) = &mut value.value
            && let Some(place) = name.strip_prefix('#').and_then(|digits| digits.parse::<usize>().ok())
            && let Some(number) = numbers.get(place)
        {
            *name = format!("${number}");
        }
        std::ops::ControlFlow::<()>::Continue(())
    });
}

/// A literal that has become a parameter.
struct Value {
    /// The index of the literal in the text.
    place: usize,
    value: ScalarValue,
}

/// The state of replacing a query's literals by parameters.
struct Replacing<'a> {
    column: &'a dyn Fn(&str) -> Option<&'a Field>,
    normalized: &'a NormalizedText,
    offset: u32,
    most: Replaceable,
    context: &'a PlanContext,
    slots: Vec<Slot>,
    found: Vec<Value>,
}

impl<'a> Replacing<'a> {
    fn conjuncts(&mut self, expr: &mut Expr) {
        match expr {
            Expr::Nested(inner) => self.conjuncts(inner),
            Expr::BinaryOp { left, op: BinaryOperator::And, right } => {
                self.conjuncts(left);
                self.conjuncts(right);
            }
            Expr::BinaryOp { left, op, right } if compares(op) => {
                if let Some(column) = self.column(left) {
                    self.value(column, right);
                } else if let Some(column) = self.column(right) {
                    self.value(column, left);
                }
            }
            Expr::Between { expr, negated: false, low, high } => {
                if let Some(column) = self.column(expr) {
                    self.value(column, low);
                    self.value(column, high);
                }
            }
            Expr::InList { expr, list, negated: false } => {
                if let Some(column) = self.column(expr) {
                    list.iter_mut().for_each(|item| self.value(column, item));
                }
            }
            _ => {}
        }
    }

    fn column(&self, expr: &Expr) -> Option<&'a Field> {
        let ident = match expr {
            Expr::Identifier(ident) => ident,
            Expr::CompoundIdentifier(parts) => parts.last()?,
            _ => return None,
        };
        (self.column)(&folded(ident))
    }

    /// Turns a literal that is compared with `column` into a parameter.
    fn value(&mut self, column: &Field, expr: &mut Expr) {
        let Some((place, quoted)) = self.literal(expr) else { return };
        // A number that the column's type cannot represent would change the comparison.
        if quoted || self.most >= Replaceable::Numbers {
            self.take(place, Constant::beside(column, quoted), expr);
        }
    }

    /// Turns the counts of LIMIT and OFFSET into parameters.
    fn counts(&mut self, clause: &mut Option<LimitClause>) {
        let (limit, offset) = match clause {
            Some(LimitClause::LimitOffset { limit, offset, limit_by }) if limit_by.is_empty() => {
                (limit.as_mut(), offset.as_mut().map(|offset| &mut offset.value))
            }
            _ => return,
        };
        for expr in limit.into_iter().chain(offset) {
            if let Some((place, false)) = self.literal(expr)
                && self.most >= Replaceable::Counts
            {
                self.take(place, Some(Constant::Count), expr);
            }
        }
    }

    /// If `expr` is one of the literals extracted from the query text, returns its index and whether it is quoted.
    fn literal(&self, expr: &Expr) -> Option<(usize, bool)> {
        let (expr, sign) = match expr {
            Expr::UnaryOp { op: UnaryOperator::Minus, expr } => (expr.as_ref(), "-"),
            _ => (expr, ""),
        };
        let Expr::Value(value) = expr else { return None };
        let (text, quoted) = match &value.value {
            ast::Value::SingleQuotedString(text) if sign.is_empty() => (text, true),
            ast::Value::Number(digits, false) => (digits, false),
            _ => return None,
        };
        let position = position_of(expr).saturating_add(self.offset).checked_sub(characters(sign))?;
        let place = self.normalized.places.iter().position(|place| *place == position)?;
        (self.normalized.literals[place].strip_prefix(sign)? == text).then_some((place, quoted))
    }

    fn take(&mut self, place: usize, constant: Option<Constant>, expr: &mut Expr) {
        let value = constant.as_ref().and_then(|of| of.value(&self.normalized.literals[place], self.context));
        let (Some(constant), Some(value)) = (constant, value) else { return };
        self.slots[place] = Slot::Value(constant);
        self.found.push(Value { place, value });
        *expr = Expr::Value(ast::Value::Placeholder(format!("#{place}")).with_empty_span());
    }
}

fn compares(op: &BinaryOperator) -> bool {
    use BinaryOperator::{Eq, Gt, GtEq, Lt, LtEq};
    matches!(op, Eq | Lt | LtEq | Gt | GtEq)
}
