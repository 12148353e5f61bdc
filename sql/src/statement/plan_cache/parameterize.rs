//! Decides which literals of a query become the parameters of its cached plan. All others must match exactly.
//!
//! A literal that is compared directly with a column takes the type of that column. For time series, the comparison
//! must be a conjunct of WHERE. Over plain tables, other literals follow once they have been seen to vary.
//!
//! Start reading at [`parameterize`].

use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::arrow::datatypes::{Field, FieldRef};
use datafusion::common::ScalarValue;
use sqlparser::ast::{self, BinaryOperator, Expr, LimitClause, SelectItem, SetExpr, TableFactor, UnaryOperator};

use super::normalized::{CacheCandidate, NormalizedText, count_chars};
use super::shared::LiteralSlot;
use sql_query::plan::template::literal_type::LiteralType;
use sql_query::plan::template::{list_from_schemas, reads_only_plain_tables};
use sql_query::tables::PlanContext;
use syntax::build::{fold_ident, fold_name_parts};
use syntax::parser::markers::position_of;
use syntax::pgtype::PgType;
use syntax::visit::{VisitMut, VisitorMut, any_table, for_each_expr_mut};

/// Selects which literals become parameters of a cached plan. Each variant includes the previous one. Planning tries
/// the last variant first, and falls back to fewer parameters if it fails.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ParameterizeLevel {
    /// Only string literals become parameters of the cached plan.
    Texts,
    /// Strings and numbers that are compared with columns become parameters of the cached plan.
    Numbers,
    /// Like `Numbers`, but the values of LIMIT, OFFSET and SET also become parameters of the cached plan.
    Counts,
    /// Like `Counts`, but in plain tables also the comparisons in joins, subqueries and below OR.
    Everywhere,
    /// Like `Everywhere`, but also the other literals that have been seen to vary.
    Varying,
}

/// A query with parameters instead of literals.
pub(super) struct ParameterizedQuery {
    pub(super) query: ast::Query,
    pub(super) slots: Vec<LiteralSlot>,
    pub(super) fields: Vec<FieldRef>,
    /// The values of the replaced literals.
    pub(super) values: Vec<ScalarValue>,
}

/// Replaces the literals of a query by parameters. `varying` tells for each literal whether it has had another value.
/// Returns `None` if the query has a form for which `level` is not meant.
pub(super) fn parameterize(
    candidate: &CacheCandidate,
    varying: &[bool],
    level: ParameterizeLevel,
) -> Option<ParameterizedQuery> {
    let CacheCandidate { normalized, query, offset, planned } = candidate;
    let schemas = list_from_schemas(&planned.plan)?;
    let is_everywhere = level >= ParameterizeLevel::Everywhere && reads_only_plain_tables(&planned.plan);
    let is_flat = has_only_table_names(query) && !schemas.is_empty();
    if !query.locks.is_empty() || !is_flat && !is_everywhere {
        return None;
    }

    // Names are not resolved here, so a column counts only if it has the same type wherever its name occurs.
    let find_column = |name: &str| {
        let mut fields = schemas.iter().flat_map(|schema| schema.fields()).filter(|field| field.name() == name);
        let describe = |field: &Field| (LiteralType::for_column(field, true), PgType::from_field(field));
        let is_alike =
            |one: &Field, other: &Field| one.data_type() == other.data_type() && describe(one) == describe(other);
        fields.next().filter(|first| fields.all(|other| is_alike(first, other))).map(|field| &**field)
    };

    let fixed = normalized.literals.iter().map(|literal| LiteralSlot::Fixed(literal.clone()));
    let mut parameterizer = Parameterizer {
        column: &find_column,
        normalized,
        offset: *offset,
        level,
        context: &planned.context,
        slots: fixed.collect(),
        extracted: Vec::new(),
    };

    let mut query = query.clone();
    if let SetExpr::Select(select) = query.body.as_mut()
        && is_flat
    {
        parameterizer.visit_select(select);
    }
    parameterizer.replace_limit(&mut query.limit_clause, |_| true);
    if is_everywhere && !any_table(&query, |table| !has_listed_columns(table)) {
        for_each_expr_mut(&mut query, |expr| parameterizer.visit_comparison(expr));
    }
    if is_everywhere && level == ParameterizeLevel::Varying && !planned.context.tdengine_functions {
        let _ = query.visit_dyn(&mut VaryingLiterals { parameterizer: &mut parameterizer, varying });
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

/// Returns whether a query is one SELECT whose FROM clause only names tables.
fn has_only_table_names(query: &ast::Query) -> bool {
    let SetExpr::Select(select) = query.body.as_ref() else { return false };
    let mut tables =
        select.from.iter().flat_map(|from| from.joins.iter().map(|join| &join.relation).chain([&from.relation]));
    query.with.is_none() && tables.all(|table| matches!(table, TableFactor::Table { args: None, .. }))
}

/// Returns whether the columns of an item in FROM are among those of [`list_from_schemas`].
fn has_listed_columns(table: &TableFactor) -> bool {
    matches!(table, TableFactor::Table { args: None, .. } | TableFactor::Derived { alias: Some(_), .. })
}

/// Returns the name of the column that `expr` is.
fn name_column(expr: &Expr) -> Option<String> {
    match expr {
        Expr::Identifier(ident) => Some(fold_ident(ident)),
        Expr::CompoundIdentifier(parts) => parts.last().map(fold_ident),
        _ => None,
    }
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
    fn visit_select(&mut self, select: &mut ast::Select) {
        if let Some(selection) = &mut select.selection {
            self.visit_conjuncts(selection);
        }
        // The query of an UPDATE has the values of SET in its select list.
        if !self.context.has_write_target() || self.context.tdengine_functions || self.level < ParameterizeLevel::Counts
        {
            return;
        }
        for item in &mut select.projection {
            if let SelectItem::ExprWithAlias { expr, .. } = item {
                super::generated::visit_assigned_literals(expr, &mut |literal, literal_type| {
                    if let Some((index, _)) = self.find_literal(literal) {
                        self.replace_literal(index, Some(literal_type), literal);
                    }
                });
            }
        }
    }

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
        match expr {
            // These keep the type of a text.
            Expr::Function(call)
                if self.level >= ParameterizeLevel::Everywhere
                    && let [name] = &fold_name_parts(&call.name)[..]
                    && matches!(name.as_str(), "lower" | "upper")
                    && let [text] = syntax::build::arguments(call)?[..] =>
            {
                self.column(text).filter(|text| LiteralType::for_column(text, true) == Some(LiteralType::Text))
            }
            _ => (self.column)(&name_column(expr)?),
        }
    }

    /// Turns a literal that is compared with `column` into a parameter.
    fn replace_operand(&mut self, column: &Field, expr: &mut Expr) {
        let Some((index, is_quoted)) = self.find_literal(expr) else { return };
        // A number that the column's type cannot represent would change the comparison.
        if is_quoted || self.level >= ParameterizeLevel::Numbers {
            self.replace_literal(index, LiteralType::for_column(column, is_quoted), expr);
        }
    }

    /// Turns the counts of LIMIT and OFFSET into parameters, if `is_wanted` accepts their indexes.
    fn replace_limit(&mut self, clause: &mut Option<LimitClause>, is_wanted: impl Fn(usize) -> bool) {
        let (limit, offset) = match clause {
            Some(LimitClause::LimitOffset { limit, offset, limit_by }) if limit_by.is_empty() => {
                (limit.as_mut(), offset.as_mut().map(|offset| &mut offset.value))
            }
            _ => return,
        };
        for expr in limit.into_iter().chain(offset) {
            if let Some((index, false)) = self.find_literal(expr)
                && self.level >= ParameterizeLevel::Counts
                && is_wanted(index)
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

/// Replaces the varying literals that mean the same as a parameter whose type follows from their text. A bare number in
/// GROUP BY or ORDER BY does not, and neither does a string whose type its neighbours decide.
struct VaryingLiterals<'a, 'b> {
    parameterizer: &'a mut Parameterizer<'b>,
    varying: &'a [bool],
}

impl VaryingLiterals<'_, '_> {
    /// The digits of any other number decide the scale of its type.
    fn replace_integer(&mut self, expr: &mut Expr) {
        if let Some((index, false)) = self.parameterizer.find_literal(expr)
            && self.varying[index]
        {
            let literal_type = LiteralType::for_operand(&self.parameterizer.normalized.literals[index]);
            let integer_type = literal_type.filter(|found| *found != LiteralType::Operand(PgType::NUMERIC));
            self.parameterizer.replace_literal(index, integer_type, expr);
        }
    }

    fn replace_text(&mut self, expr: &mut Expr) {
        if let Some((index, true)) = self.parameterizer.find_literal(expr)
            && self.varying[index]
        {
            self.parameterizer.replace_literal(index, Some(LiteralType::Text), expr);
        }
    }
}

impl VisitorMut for VaryingLiterals<'_, '_> {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut ast::Query) -> ControlFlow<()> {
        self.parameterizer.replace_limit(&mut query.limit_clause, |index| self.varying[index]);
        if let SetExpr::Select(select) = query.body.as_mut() {
            for item in &mut select.projection {
                if let SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } = item {
                    self.replace_integer(expr);
                }
            }
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        use ast::DataType::{BigInt, Date, Int, Int2, Int4, Int8, Integer, JSONB, SmallInt, Timestamp, Uuid};
        let operands: Vec<&mut Expr> = match expr {
            Expr::Cast { expr, data_type: Timestamp(..) | Date | Uuid | JSONB, .. } => {
                self.replace_text(expr);
                Vec::new()
            }
            Expr::Cast {
                expr,
                data_type: SmallInt(_) | Int2(_) | Int(_) | Int4(_) | Integer(_) | BigInt(_) | Int8(_),
                ..
            } => vec![expr],
            Expr::BinaryOp { left, op, right } => {
                // Beside an array, a text would be an element. The values of SET are not compared with the original.
                if *op == BinaryOperator::StringConcat && !self.parameterizer.context.has_write_target() {
                    self.replace_text(left);
                    self.replace_text(right);
                }
                vec![left, right]
            }
            Expr::Between { low, high, .. } => vec![low, high],
            Expr::InList { list, .. } | Expr::Array(ast::Array { elem: list, .. }) => list.iter_mut().collect(),
            Expr::Case { conditions, else_result, .. } => {
                conditions.iter_mut().map(|branch| &mut branch.result).chain(else_result.as_deref_mut()).collect()
            }
            Expr::Function(ast::Function { args: ast::FunctionArguments::List(list), .. }) => {
                let arguments = list.args.iter_mut().filter_map(|argument| match argument {
                    ast::FunctionArg::Unnamed(ast::FunctionArgExpr::Expr(value)) => Some(value),
                    _ => None,
                });
                arguments.collect()
            }
            _ => Vec::new(),
        };
        operands.into_iter().for_each(|operand| self.replace_integer(operand));
        ControlFlow::Continue(())
    }
}

fn is_comparison(op: &BinaryOperator) -> bool {
    use BinaryOperator::{Eq, Gt, GtEq, Lt, LtEq};
    matches!(op, Eq | Lt | LtEq | Gt | GtEq)
}
