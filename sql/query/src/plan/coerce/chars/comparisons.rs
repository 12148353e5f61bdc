//! Decides whether a comparison with a CHAR(n) ignores the trailing spaces of the other operand. As in PostgreSQL, it
//! does unless that operand is `text`.

use std::mem::take;
use std::sync::Arc;

use datafusion::common::Result;
use datafusion::logical_expr::expr::{InList, InSubquery};
use datafusion::logical_expr::{Between, BinaryExpr, Case, Expr, LogicalPlan, Operator, Projection};

use super::{CharResolver, StringType, takes_pattern};
use crate::plan::coerce::json::build_ordering_key;
use crate::plan::coerce::labels::with_label;
use crate::plan::coerce::operators::is_comparison;
use crate::tree::Tree;
use sql_functions::pg::casts::type_label::TypeLabel;
use sql_functions::pg::text_function;

/// The type of one side of a comparison.
struct OperandType {
    string_type: StringType,
    label: Option<TypeLabel>,
}

impl OperandType {
    fn holds_char(&self) -> bool {
        self.string_type == StringType::Char || self.label.as_ref().is_some_and(TypeLabel::contains_char)
    }
}

/// Returns whether two values of these types are compared as CHAR(n).
fn compares_as_char(left: StringType, right: StringType) -> bool {
    [left, right].contains(&StringType::Char) && ![left, right].contains(&StringType::Text)
}

impl CharResolver<'_> {
    /// Converts the two operands of a comparison.
    pub(in crate::plan::coerce) fn compare_pair(&self, left: &mut Expr, right: &mut Expr) {
        self.compare_as(left, right, None);
    }

    /// Returns whether two values are compared as CHAR(n).
    pub(in crate::plan::coerce) fn compares_as_char(&self, left: &Expr, right: &Expr) -> bool {
        compares_as_char(self.find_type(left), self.find_type(right))
    }

    fn describe_operand(&self, value: &Expr) -> OperandType {
        OperandType { string_type: self.find_type(value), label: (self.find_label)(value) }
    }

    /// Converts the two operands of a comparison. If `right` is part of an array, it has that array's `element_type`.
    fn compare_as(&self, left: &mut Expr, right: &mut Expr, element_type: Option<StringType>) {
        let left_type = self.describe_operand(left);
        let mut right_type = self.describe_operand(right);
        right_type.string_type = element_type.unwrap_or(right_type.string_type);
        if left_type.holds_char() || right_type.holds_char() {
            self.convert_operand(left, &left_type, &right_type);
            self.convert_operand(right, &right_type, &left_type);
        }
    }

    fn convert_operand(&self, value: &mut Expr, value_type: &OperandType, other_type: &OperandType) {
        let Some(TypeLabel::Row { mut fields, is_anonymous }) = value_type.label.clone() else {
            let is_char = value_type.string_type == StringType::Char;
            return self
                .convert_compared(value, is_char || compares_as_char(value_type.string_type, other_type.string_type));
        };

        // Each field of a row is compared by the same rule.
        for (at, field) in fields.iter_mut().enumerate() {
            let other_field = other_type.label.as_ref().and_then(|label| label.field(at));
            let is_untyped = find_field(value, at).is_some_and(|part| self.find_type(part) == StringType::Unknown);
            if matches!(other_field, Some(TypeLabel::Char(_))) && (is_untyped || *field == Some(TypeLabel::VARCHAR)) {
                *field = Some(TypeLabel::Char(None));
            }
        }
        let label = TypeLabel::Row { fields, is_anonymous };
        if label.needs_key() {
            *value = build_ordering_key(take(value), &label);
        }
    }

    /// Resolves an expression that compares one subject with several values.
    pub(super) fn resolve_comparisons(&self, expr: Expr) -> Expr {
        match expr {
            Expr::Between(Between { expr: subject, negated, low, high }) if self.has_char([&subject, &low, &high]) => {
                let [(first, low), (second, high)] = [*low, *high].map(|bound| self.pair_with(&subject, bound, None));
                match first == second {
                    true => Expr::Between(Between::new(Box::new(first), negated, Box::new(low), Box::new(high))),
                    false if negated => first.lt(low).or(second.gt(high)),
                    false => first.gt_eq(low).and(second.lt_eq(high)),
                }
            }
            Expr::InList(list) if self.holds_char(&list.expr) || list.list.iter().any(|item| self.holds_char(item)) => {
                // PostgreSQL puts several constants into an array, whose type the subject decides if it has one.
                let constants: Vec<_> = list.list.iter().filter(|item| is_constant(item)).collect();
                let constant_type = self.find_common_type([&*list.expr].into_iter().chain(constants.iter().copied()));
                let has_array = constants.len() > 1;
                self.resolve_list(list, |item| (has_array && is_constant(item)).then_some(constant_type))
            }
            Expr::Case(Case { expr: Some(subject), when_then_expr, else_expr })
                if self.has_char(when_then_expr.iter().map(|(when, _)| when).chain([&subject])) =>
            {
                Expr::Case(Case { else_expr, ..self.resolve_case(*subject, when_then_expr) })
            }
            other => other,
        }
    }

    fn has_char<'e>(&self, values: impl IntoIterator<Item = &'e Box<Expr>>) -> bool {
        values.into_iter().any(|value| self.holds_char(value))
    }

    /// Returns a copy of `subject`, and `value`, as they are compared.
    fn pair_with(&self, subject: &Expr, mut value: Expr, element_type: Option<StringType>) -> (Expr, Expr) {
        let mut subject = subject.clone();
        self.compare_as(&mut subject, &mut value, element_type);
        (subject, value)
    }

    /// Splits a list into one for each form in which its subject is compared.
    fn resolve_list(&self, list: InList, find_item_type: impl Fn(&Expr) -> Option<StringType>) -> Expr {
        let InList { expr: subject, list: items, negated } = list;
        let mut lists: Vec<InList> = Vec::new();
        for item in items {
            let item_type = find_item_type(&item);
            let (subject, item) = self.pair_with(&subject, item, item_type);
            match lists.iter_mut().find(|list| *list.expr == subject) {
                Some(list) => list.list.push(item),
                None => lists.push(InList::new(Box::new(subject), vec![item], negated)),
            }
        }
        lists.into_iter().map(Expr::InList).reduce(if negated { Expr::and } else { Expr::or }).unwrap_or_default()
    }

    /// Returns a CASE without its ELSE. It keeps its subject if that has one form in all comparisons.
    fn resolve_case(&self, subject: Expr, branches: Vec<(Box<Expr>, Box<Expr>)>) -> Case {
        // An untyped subject is text.
        let subject = match self.find_type(&subject) {
            StringType::Unknown => text_function().call(vec![subject]),
            _ => subject,
        };
        let (whens, thens): (Vec<_>, Vec<_>) = branches.into_iter().unzip();
        let pairs: Vec<_> = whens.into_iter().map(|when| self.pair_with(&subject, *when, None)).collect();
        let first_subject = pairs.first().map(|(first, _)| Box::new(first.clone()));
        let shared_subject = first_subject.filter(|first| pairs.iter().all(|(subject, _)| subject == &**first));
        let to_condition = |(subject, value): (Expr, Expr)| match shared_subject {
            Some(_) => Box::new(value),
            None => Box::new(subject.eq(value)),
        };
        let branches = pairs.into_iter().map(to_condition).zip(thens).collect();
        Case::new(shared_subject, branches, None)
    }

    /// Resolves `x IN (SELECT …)`, whose only column has this label.
    pub(in crate::plan::coerce) fn resolve_subquery(
        &self,
        test: &mut InSubquery,
        label: Option<TypeLabel>,
    ) -> Result<()> {
        let rows = Arc::clone(&test.subquery.subquery);
        let [column] = &rows.schema().columns()[..] else { return Ok(()) };
        let mut key = with_label(Expr::Column(column.clone()), label);
        let inner = CharResolver { schema: rows.schema(), find_label: &|value| TypeLabel::from_expr(value).cloned() };
        let key_type = inner.describe_operand(&key);
        let subject_type = self.describe_operand(&test.expr);
        if !key_type.holds_char() && !subject_type.holds_char() {
            return Ok(());
        }

        self.convert_operand(&mut test.expr, &subject_type, &key_type);
        inner.convert_operand(&mut key, &key_type, &subject_type);
        test.subquery.subquery = Arc::new(LogicalPlan::Projection(Projection::try_new(vec![key], rows)?));
        Ok(())
    }

    /// Resolves the comparisons into which `x < ANY(ARRAY[a, b])` was expanded. All elements have one type.
    pub(in crate::plan::coerce) fn resolve_quantified(&self, mut test: Expr) -> Expr {
        let find_array_type = |elements: Vec<&Expr>| match self.find_common_type(elements) {
            StringType::Unknown => StringType::Text,
            known => known,
        };
        if let Expr::InList(list) = test {
            let element_type = find_array_type(list.list.iter().collect());
            return self.resolve_list(list, |_| Some(element_type));
        }
        let pairs = list_compared_pairs(&mut test);
        let element_type = find_array_type(pairs.iter().map(|pair| &*pair.element).collect());
        for ComparedPair { subject, element, is_pattern } in pairs {
            match is_pattern {
                true => self.convert_compared(element, element_type == StringType::Char),
                false => self.compare_as(subject, element, Some(element_type)),
            }
        }
        test
    }
}

/// One of the tests into which ANY or ALL was expanded.
pub(in crate::plan::coerce) struct ComparedPair<'e> {
    pub(in crate::plan::coerce) subject: &'e mut Expr,
    pub(in crate::plan::coerce) element: &'e mut Expr,
    is_pattern: bool,
}

/// Returns the tests that AND and OR join in `test`, from left to right.
pub(in crate::plan::coerce) fn list_compared_pairs(test: &mut Expr) -> Vec<ComparedPair<'_>> {
    let mut pairs = Vec::new();
    let mut pending = vec![test];
    while let Some(part) = pending.pop() {
        match part {
            Expr::BinaryExpr(BinaryExpr { left, op, right }) => match op {
                Operator::And | Operator::Or => pending.extend([&mut **right, &mut **left]),
                _ if is_comparison(*op) || takes_pattern(*op) => {
                    pairs.push(ComparedPair { subject: left, element: right, is_pattern: takes_pattern(*op) })
                }
                _ => {}
            },
            Expr::Like(like) => {
                pairs.push(ComparedPair { subject: &mut like.expr, element: &mut like.pattern, is_pattern: true })
            }
            _ => {}
        }
    }
    pairs
}

/// Returns whether an item of a list reads no column of its own query.
fn is_constant(item: &Expr) -> bool {
    let reads_column = |part: &Expr| match part {
        Expr::ScalarSubquery(query) => Ok(!query.outer_ref_columns.is_empty()),
        other => Ok(matches!(other, Expr::Column(_))),
    };
    item.exists(reads_column).is_ok_and(|found| !found)
}

/// Returns the expression of a field, if `row` is written as `ROW(…)`.
fn find_field(row: &Expr, at: usize) -> Option<&Expr> {
    let Expr::ScalarFunction(call) = row else { return None };
    match call.name() {
        "struct" => call.args.get(at),
        _ => find_field(TypeLabel::from_expr(row).and(call.args.first())?, at),
    }
}
