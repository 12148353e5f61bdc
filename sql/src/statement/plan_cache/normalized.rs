//! Reuses plans for simple-protocol queries that differ only in their literals, as sent by programs that do not use
//! parameters.
//!
//! Quoted literals and numbers are removed from the text ([`NormalizedText`]), and the rest is looked up in the shared
//! plans. [`parameterize`] decides once which literals become parameters. These are the counts of LIMIT and OFFSET, and
//! literals that are compared directly with a column, so that the column gives their type. For time series, that must
//! be in a conjunct of WHERE. All other literals must match exactly.
//!
//! Nothing here can fail: in case of doubt the query is planned normally, which reports any error. Start reading at
//! [`PlanCache::find_cached_query`].

use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::arrow::datatypes::{Field, FieldRef};
use datafusion::common::ScalarValue;
use sqlparser::ast::{self, BinaryOperator, Expr, LimitClause, SetExpr, TableFactor, UnaryOperator};

use super::PlanCache;
use super::child_names::{ChildName, ChildSlot};
use super::shared::{CacheLookup, CachedPlan, LiteralSlot};
use crate::statement::StatementContext;
use crate::values::TransactionStatus;
use sql_query::plan::PlannedQuery;
use sql_query::plan::template::literal_type::LiteralType;
use sql_query::plan::template::{reads_only_plain_tables, scanned_schemas};
use sql_query::tables::PlanContext;
use syntax::build::{fold_ident, fold_name_parts};
use syntax::parser::fragments::{Fragment, take_fragment};
use syntax::parser::markers::position_of;
use syntax::statement::{ParsedStatement, ParserOptions, Statement};
use syntax::visit::{VisitMut, VisitorMut, for_each_expr_mut};

/// The maximum length in bytes of a query that is looked up in the plan cache. Longer queries are slow enough that
/// caching gains little.
pub(super) const TEXT_MAX: usize = 8 << 10;

/// The character that replaces each numeric literal when a query's text is turned into a plan cache key.
const NUMBER_PLACEHOLDER: char = '\u{2}';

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
    /// is a single, short SELECT without comments, parameters, escapes or prefixed strings such as `E'…'`.
    pub(crate) fn parse(text: &str, options: ParserOptions) -> Option<Self> {
        let (word, _) =
            Some(text).filter(|text| text.len() <= TEXT_MAX)?.trim_start().split_once(char::is_whitespace)?;
        if !word.eq_ignore_ascii_case("select") && !word.eq_ignore_ascii_case("with") || options.may_have_escapes(text)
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
                Fragment::String if normalized.at_token_start() => normalized.extract_string(fragment, position)?,
                Fragment::Number if normalized.at_token_start() && is_plain_number(fragment) => {
                    normalized.add_literal(&[NUMBER_PLACEHOLDER], fragment, position);
                }
                Fragment::String | Fragment::Comment | Fragment::Parameter => return None,
                Fragment::Symbol if fragment == ";" && rest.trim().is_empty() => break,
                Fragment::Symbol if fragment.starts_with([';', '$', '\\', NUMBER_PLACEHOLDER]) => return None,
                _ => normalized.key.push_str(fragment),
            }
            position += count_chars(fragment);
        }
        Some(normalized)
    }

    /// Records a quoted literal. Returns `None` unless its value is exactly the text between its quotes.
    fn extract_string(&mut self, quoted: &str, at: u32) -> Option<()> {
        let quote = quoted.chars().next().filter(|first| matches!(first, '\'' | '"'))?;
        let value = quoted[1..].strip_suffix(quote).filter(|value| !value.contains(quote))?;
        self.add_literal(&[quote, '?', quote], value, at);
        Some(())
    }

    fn add_literal(&mut self, placeholder: &[char], value: &str, at: u32) {
        self.key.extend(placeholder);
        self.literals.push(value.to_owned());
        self.positions.push(at);
    }

    /// Returns whether the next character starts a new token. A quote directly after a letter does not, as in `x'…'`.
    fn at_token_start(&self) -> bool {
        self.key.ends_with(|last: char| last.is_whitespace() || "(,=<>|+*%".contains(last))
    }

    /// Returns whether a minus at this point looks like a sign rather than a subtraction. A wrong guess, as in `a -1`,
    /// is harmless: the cached plan then requires that exact literal.
    fn may_precede_sign(&self) -> bool {
        self.key.ends_with(|last: char| last.is_whitespace() || matches!(last, '(' | ',' | '='))
    }
}

/// Returns whether a number has the form of `-1.5` or `2`. Others, such as `10s`, stay in the cache key.
fn is_plain_number(text: &str) -> bool {
    let mut parts = text.strip_prefix('-').unwrap_or(text).splitn(2, '.');
    parts.all(|part| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit()))
}

fn count_chars(text: &str) -> u32 {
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
    let CacheCandidate { normalized, query, offset, planned } = candidate;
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
    let mut failed_slots = None;
    use ParameterizeLevel::{Counts, Everywhere, Numbers, Texts};
    for level in [Everywhere, Counts, Numbers, Texts] {
        let Some(ParameterizedQuery { query, slots, fields, values }) =
            parameterize(query, *offset, planned, normalized, level)
        else {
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

/// Selects which literals become parameters of a cached plan. Each variant includes the previous one. Planning tries
/// the last variant first, and falls back to fewer parameters if it fails.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ParameterizeLevel {
    /// Only string literals become parameters of the cached plan.
    Texts,
    /// Strings and numbers that are compared with columns become parameters of the cached plan.
    Numbers,
    /// Like `Numbers`, but the values of LIMIT, OFFSET and SET also become parameters of the cached plan.
    Counts,
    /// Like `Counts`, but in plain tables also the comparisons in joins, subqueries and below OR.
    Everywhere,
}

/// A query with parameters instead of literals.
struct ParameterizedQuery {
    query: ast::Query,
    slots: Vec<LiteralSlot>,
    fields: Vec<FieldRef>,
    /// The values of the replaced literals.
    values: Vec<ScalarValue>,
}

/// Replaces the literals in the conjuncts of a query's WHERE, and in its LIMIT, by parameters. Returns `None` unless
/// its FROM clause only names tables.
fn parameterize(
    query: &ast::Query,
    offset: u32,
    planned: &PlannedQuery,
    normalized: &NormalizedText,
    level: ParameterizeLevel,
) -> Option<ParameterizedQuery> {
    let schemas = scanned_schemas(&planned.plan)?;
    let mut query = query.clone();
    let SetExpr::Select(select) = query.body.as_mut() else { return None };
    let is_plain = query.with.is_none() && query.locks.is_empty();
    let tables =
        select.from.iter().flat_map(|from| from.joins.iter().map(|join| &join.relation).chain([&from.relation]));
    let has_only_names = tables.into_iter().all(|table| matches!(table, TableFactor::Table { args: None, .. }));
    if !is_plain || schemas.is_empty() || !has_only_names {
        return None;
    }

    // Names are not resolved here, so a column counts only if it has the same type in all tables that have it.
    let find_column = |name: &str| {
        let mut fields = schemas.iter().filter_map(|schema| schema.field_with_name(name).ok());
        let describe = |field: &Field| (field.data_type().clone(), syntax::pgtype::PgType::from_field(field));
        fields.next().filter(|first| fields.all(|other| describe(other) == describe(first)))
    };

    let fixed = normalized.literals.iter().map(|literal| LiteralSlot::Fixed(literal.clone()));
    let mut parameterizer = Parameterizer {
        column: &find_column,
        normalized,
        offset,
        level,
        context: &planned.context,
        slots: fixed.collect(),
        extracted: Vec::new(),
    };

    if let Some(selection) = &mut select.selection {
        parameterizer.visit_conjuncts(selection);
    }
    // The query of an UPDATE has the values of SET in its select list.
    if planned.context.has_write_target() && !planned.context.tdengine_functions && level >= ParameterizeLevel::Counts {
        for item in &mut select.projection {
            if let ast::SelectItem::ExprWithAlias { expr, .. } = item {
                super::generated::visit_assigned_literals(expr, &mut |literal, literal_type| {
                    if let Some((index, _)) = parameterizer.find_literal(literal) {
                        parameterizer.replace_literal(index, Some(literal_type), literal);
                    }
                });
            }
        }
    }
    parameterizer.replace_limit(&mut query.limit_clause);
    if level == ParameterizeLevel::Everywhere && reads_only_plain_tables(&planned.plan) && !renames_columns(&mut query)
    {
        for_each_expr_mut(&mut query, |expr| parameterizer.visit_comparison(expr));
    }

    let Parameterizer { slots, mut extracted, .. } = parameterizer;
    // Parameters are numbered in the order of the text, which is also the order of their values.
    extracted.sort_by_key(|literal| literal.index);
    let mut parameter_numbers = vec![0; normalized.literals.len()];
    let mut fields = Vec::new();
    let mut values = Vec::new();
    for (at, literal) in extracted.into_iter().enumerate() {
        parameter_numbers[literal.index] = at + 1;
        let name = format!("${}", at + 1);
        let data_type = match &slots[literal.index] {
            LiteralSlot::Parameter(LiteralType::Operand(pg_type)) => pg_type.arrow(),
            _ => literal.value.data_type(),
        };
        fields.push(Arc::new(Field::new(name, data_type, true)));
        values.push(literal.value);
    }

    renumber_placeholders(&mut query, &parameter_numbers);
    Some(ParameterizedQuery { query, slots, fields, values })
}

/// Returns whether a subquery could give the name of a table's column to something else.
fn renames_columns(query: &mut ast::Query) -> bool {
    struct Finder;
    impl VisitorMut for Finder {
        type Break = ();

        fn pre_visit_query(&mut self, query: &mut ast::Query) -> ControlFlow<()> {
            if query.with.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        }

        fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
            match table {
                TableFactor::Table { args: None, alias, .. } if alias.iter().all(|alias| alias.columns.is_empty()) => {
                    ControlFlow::Continue(())
                }
                _ => ControlFlow::Break(()),
            }
        }
    }
    query.visit_dyn(&mut Finder).is_break()
}

/// Renames each temporary placeholder `#i`, which stands for the query's literal with index `i`, to `$n`, where `n` is
/// `numbers[i]`.
fn renumber_placeholders(query: &mut ast::Query, numbers: &[usize]) {
    for_each_expr_mut(query, |expr| {
        if let Expr::Value(value) = expr
            && let ast::Value::Placeholder(name) = &mut value.value
            && let Some(index) = name.strip_prefix('#').and_then(|digits| digits.parse::<usize>().ok())
            && let Some(number) = numbers.get(index)
        {
            *name = format!("${number}");
        }
    });
}

/// A literal that has become a parameter.
struct ExtractedLiteral {
    /// The zero-based index of this literal among all literals of the query.
    index: usize,
    value: ScalarValue,
}

/// The state of replacing a query's literals by parameters.
struct Parameterizer<'a> {
    column: &'a dyn Fn(&str) -> Option<&'a Field>,
    normalized: &'a NormalizedText,
    offset: u32,
    level: ParameterizeLevel,
    context: &'a PlanContext,
    slots: Vec<LiteralSlot>,
    extracted: Vec<ExtractedLiteral>,
}

impl<'a> Parameterizer<'a> {
    fn visit_conjuncts(&mut self, expr: &mut Expr) {
        match expr {
            Expr::Nested(inner) => self.visit_conjuncts(inner),
            Expr::BinaryOp { left, op: BinaryOperator::And, right } => {
                self.visit_conjuncts(left);
                self.visit_conjuncts(right);
            }
            _ => self.visit_comparison(expr),
        }
    }

    fn visit_comparison(&mut self, expr: &mut Expr) {
        match expr {
            Expr::BinaryOp { left, op, right } if is_comparison(op) => {
                if let Some(column) = self.column(left) {
                    self.replace_operand(column, right);
                } else if let Some(column) = self.column(right) {
                    self.replace_operand(column, left);
                }
            }
            Expr::Between { expr, negated: false, low, high } => {
                if let Some(column) = self.column(expr) {
                    self.replace_operand(column, low);
                    self.replace_operand(column, high);
                }
            }
            Expr::InList { expr, list, negated: false } => {
                if let Some(column) = self.column(expr) {
                    list.iter_mut().for_each(|item| self.replace_operand(column, item));
                }
            }
            _ => {}
        }
    }

    fn column(&self, expr: &Expr) -> Option<&'a Field> {
        let ident = match expr {
            Expr::Identifier(ident) => ident,
            Expr::CompoundIdentifier(parts) => parts.last()?,
            // These keep the type of a text.
            Expr::Function(call)
                if self.level == ParameterizeLevel::Everywhere
                    && let [name] = &fold_name_parts(&call.name)[..]
                    && matches!(name.as_str(), "lower" | "upper")
                    && let [text] = syntax::build::arguments(call)?[..] =>
            {
                return self.column(text).filter(|text| LiteralType::for_column(text, true) == Some(LiteralType::Text));
            }
            _ => return None,
        };
        (self.column)(&fold_ident(ident))
    }

    /// Turns a literal that is compared with `column` into a parameter.
    fn replace_operand(&mut self, column: &Field, expr: &mut Expr) {
        let Some((index, is_quoted)) = self.find_literal(expr) else { return };
        // A number that the column's type cannot represent would change the comparison.
        if is_quoted || self.level >= ParameterizeLevel::Numbers {
            self.replace_literal(index, LiteralType::for_column(column, is_quoted), expr);
        }
    }

    /// Turns the counts of LIMIT and OFFSET into parameters.
    fn replace_limit(&mut self, clause: &mut Option<LimitClause>) {
        let (limit, offset) = match clause {
            Some(LimitClause::LimitOffset { limit, offset, limit_by }) if limit_by.is_empty() => {
                (limit.as_mut(), offset.as_mut().map(|offset| &mut offset.value))
            }
            _ => return,
        };
        for expr in limit.into_iter().chain(offset) {
            if let Some((index, false)) = self.find_literal(expr)
                && self.level >= ParameterizeLevel::Counts
            {
                self.replace_literal(index, Some(LiteralType::Count), expr);
            }
        }
    }

    /// If `expr` is one of the literals extracted from the query text, returns its index and whether it is quoted.
    fn find_literal(&self, expr: &Expr) -> Option<(usize, bool)> {
        let (expr, sign) = match expr {
            Expr::UnaryOp { op: UnaryOperator::Minus, expr } => (expr.as_ref(), "-"),
            _ => (expr, ""),
        };
        let Expr::Value(value) = expr else { return None };
        let (text, is_quoted) = match &value.value {
            ast::Value::SingleQuotedString(text) if sign.is_empty() => (text, true),
            ast::Value::Number(digits, false) => (digits, false),
            _ => return None,
        };
        let position = position_of(expr).saturating_add(self.offset).checked_sub(count_chars(sign))?;
        let place = self.normalized.positions.iter().position(|place| *place == position)?;
        (self.normalized.literals[place].strip_prefix(sign)? == text).then_some((place, is_quoted))
    }

    fn replace_literal(&mut self, index: usize, constant: Option<LiteralType>, expr: &mut Expr) {
        let value = constant
            .as_ref()
            .and_then(|literal_type| literal_type.parse(&self.normalized.literals[index], self.context));
        let (Some(constant), Some(value)) = (constant, value) else { return };
        self.slots[index] = LiteralSlot::Parameter(constant);
        self.extracted.push(ExtractedLiteral { index, value });
        *expr = Expr::Value(ast::Value::Placeholder(format!("#{index}")).with_empty_span());
    }
}

fn is_comparison(op: &BinaryOperator) -> bool {
    use BinaryOperator::{Eq, Gt, GtEq, Lt, LtEq};
    matches!(op, Eq | Lt | LtEq | Gt | GtEq)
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
        for text in ["SELECT 'a''b'", "SELECT E'a'", "SELECT x'1'", "SELECT '", "SELECT $1", "SELECT 1; SELECT 2"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
