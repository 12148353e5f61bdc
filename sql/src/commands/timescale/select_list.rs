//! Splits a SELECT whose list calls procedures into three parts: a query for their inputs, the calls for each of its
//! rows, and a query over their results. The parts refer to each other's values by generated column names.

use std::ops::ControlFlow;

use model::{Error, Result, error};
use sql_query::lower::{default_column_name, is_aggregate};
use sqlparser::ast::{
    self, AccessExpr, BinaryOperator, DataType, Expr, GroupByExpr, OrderByKind, Query, Select, SelectItem, SetExpr,
};
use syntax::build;
use syntax::statement::procedures::{Procedure, list_procedures};
use syntax::visit::{VisitMut, VisitorMut};

use super::arguments::Arguments;
use super::list_columns;
use crate::statement::literal_rows::LiteralColumn;

/// A call that is made for each input row.
pub(super) struct RowCall {
    pub(super) procedure: Procedure,
    pub(super) arguments: Arguments,
    /// Whether the enclosing CASE, COALESCE, AND or OR reaches the call.
    pub(super) condition: Option<Expr>,
    pub(super) results: Vec<LiteralColumn>,
}

/// The three parts of a SELECT.
pub(super) struct SplitSelect {
    pub(super) input: Query,
    /// Inner calls come before those that use their results.
    pub(super) calls: Vec<RowCall>,
    /// The items with calls, by the name of the input column that holds their place.
    items: Vec<(String, SelectItem)>,
    /// The number of input columns that follow those of the select list.
    hidden_columns: usize,
    /// Has the clauses that apply to the results.
    output: Query,
}

impl SplitSelect {
    pub(super) fn new(query: &Query, mut select: Select) -> Result<Self> {
        let mut extractor = CallExtractor { has_tables: !select.from.is_empty(), ..Default::default() };
        let mut items = Vec::new();
        let mut sorts_results = false;

        // Each item with a call leaves a placeholder in the input query, and is computed in the output query.
        for (item, number) in
            select.projection.iter_mut().zip(1..).filter(|(item, _)| !list_procedures(&**item).is_empty())
        {
            let (name, mut expr) = match item {
                SelectItem::UnnamedExpr(expr) => (default_column_name(expr), build::take(expr)),
                SelectItem::ExprWithAlias { expr, alias } => (build::fold_ident(alias), build::take(expr)),
                _ => continue,
            };
            extractor.extract(&mut expr)?;
            sorts_results |= sorts_by(query, number, &name);
            *item = build::aliased_item(build::number(0), format!("#item{number}"));
            items.push((format!("#item{number}"), build::aliased_item(expr, name)));
        }

        // The input query gets all other clauses, and further columns for the arguments of the calls.
        let CallExtractor { inputs, calls, combines_rows, .. } = extractor;
        let has_groups = select.having.is_some() || select.group_by != GroupByExpr::Expressions(Vec::new(), Vec::new());
        let order_follows_calls = sorts_results || combines_rows || select.distinct.is_some();
        let mut output = build::query(Select { distinct: select.distinct.take(), ..build::empty_select() });
        let hidden_columns = inputs.len();
        select.projection.extend(inputs);
        let mut input = Query { body: Box::new(SetExpr::Select(Box::new(select))), ..query.clone() };

        if let Some(procedure) = list_procedures(&input)
            .pop()
            .or(calls.first().filter(|_| combines_rows && has_groups).map(|call| call.procedure))
        {
            return Err(procedure.misplaced_call());
        }

        // ORDER BY and LIMIT move to the output query if they depend on the results of the calls.
        output.order_by = input.order_by.take_if(|_| order_follows_calls);
        if order_follows_calls || calls.iter().any(|call| call.procedure.returns_set()) {
            (output.limit_clause, output.fetch) = (input.limit_clause.take(), input.fetch.take());
            // The limit would decide which calls are made.
            if let Some(call) = calls.iter().find(|call| call.procedure.writes())
                && (output.limit_clause.is_some() || output.fetch.is_some())
            {
                return Err(error!(
                    FeatureNotSupported,
                    "LIMIT on the results of {} is not supported", call.procedure.name
                ));
            }
        }
        Ok(Self { input, calls, items, hidden_columns, output })
    }

    /// Builds the final select list. The input columns get unique names for it.
    pub(super) fn name_columns(&self, inputs: &mut [LiteralColumn]) -> Vec<SelectItem> {
        let count = inputs.len() - self.hidden_columns;
        let build_item = |(at, column): (usize, &mut LiteralColumn)| {
            let name = std::mem::replace(&mut column.name, format!("#column{at}"));
            self.items
                .iter()
                .find(|(place, _)| *place == name)
                .map_or_else(|| build::aliased_item(build::column(&column.name), &name), |(_, item)| item.clone())
        };
        inputs[..count].iter_mut().enumerate().map(build_item).collect()
    }

    pub(super) fn finish(mut self, projection: Vec<SelectItem>, results: Query) -> Query {
        if let SetExpr::Select(select) = &mut *self.output.body {
            (select.projection, select.from) = (projection, build::from(build::derived(results, "results")));
        }
        self.output
    }
}

fn sorts_by(query: &Query, number: i64, name: &str) -> bool {
    let Some(OrderByKind::Expressions(keys)) = query.order_by.as_ref().map(|order| &order.kind) else { return false };
    keys.iter().any(|key| match &key.expr {
        Expr::Identifier(given) => build::fold_ident(given) == name,
        other => other.to_string() == number.to_string(),
    })
}

/// Replaces calls, and the largest expressions without calls, with columns.
#[derive(Default)]
struct CallExtractor {
    has_tables: bool,
    inputs: Vec<SelectItem>,
    calls: Vec<RowCall>,
    /// The conditions under which the current expression is evaluated.
    conditions: Vec<Expr>,
    /// Whether an aggregate or a window function reads the result of a call.
    combines_rows: bool,
}

impl CallExtractor {
    fn extract(&mut self, expr: &mut Expr) -> Result<()> {
        if list_procedures(expr).is_empty() {
            if self.has_tables && !matches!(expr, Expr::Value(_)) && !is_generated(expr) {
                let name = format!("#input{}", self.inputs.len());
                self.inputs.push(build::aliased_item(std::mem::replace(expr, build::column(&name)), name));
            }
        } else if let Some(mut fields) = self.extract_call(expr)? {
            *expr = if fields.len() == 1 {
                fields.remove(0).1
            } else {
                build::cast(Expr::Tuple(fields.into_iter().map(|(_, value)| value).collect()), DataType::Text)
            };
        } else if let Expr::CompoundFieldAccess { root, access_chain } = expr
            && let (Expr::Nested(call), [AccessExpr::Dot(Expr::Identifier(field))]) = (&**root, &access_chain[..])
            && let Some(fields) = self.extract_call(call)?
        {
            let found = fields.into_iter().find(|(name, _)| *name == build::fold_ident(field));
            *expr = found.ok_or_else(|| error!(UndefinedColumn, "the result has no column {field}"))?.1;
        } else {
            self.combines_rows |= is_aggregate(expr) || matches!(expr, Expr::Function(call) if call.over.is_some());
            let depth = self.conditions.len();
            self.extract_operands(expr)?;
            self.conditions.truncate(depth);
        }
        Ok(())
    }

    /// Returns the names and the values of the result, if `expr` is a call.
    fn extract_call(&mut self, expr: &Expr) -> Result<Option<Vec<(String, Expr)>>> {
        let (Some(procedure), Expr::Function(call)) = (Procedure::from_expr(expr), expr) else { return Ok(None) };
        if call.filter.is_some()
            || procedure.returns_set() && (!self.conditions.is_empty() || list_procedures(expr).len() > 1)
        {
            return Err(procedure.misplaced_call());
        }
        let mut arguments = Arguments::bind(procedure, call)?;
        let mut results = list_columns(procedure);
        arguments.0.values_mut().try_for_each(|value| self.extract(value))?;
        let rename = |column: &mut LiteralColumn| {
            let unique = format!("#{}{}", column.name, self.calls.len());
            (std::mem::replace(&mut column.name, unique), build::column(&column.name))
        };
        let fields = results.iter_mut().map(rename).collect();
        self.calls.push(RowCall { procedure, arguments, condition: build::all_of(self.conditions.clone()), results });
        Ok(Some(fields))
    }

    fn extract_operands(&mut self, expr: &mut Expr) -> Result<()> {
        match expr {
            Expr::Case { operand, conditions, else_result, .. } => {
                operand.iter_mut().try_for_each(|operand| self.extract(operand))?;
                for ast::CaseWhen { condition, result } in conditions {
                    self.extract(condition)?;
                    let test = operand.iter().fold(condition.clone(), |value, operand| {
                        build::binary(*operand.clone(), BinaryOperator::Eq, value)
                    });
                    self.conditions.push(test.clone());
                    self.extract(result)?;
                    self.conditions.pop();
                    self.conditions.push(Expr::IsNotTrue(Box::new(test)));
                }
                return else_result.iter_mut().try_for_each(|result| self.extract(result));
            }
            Expr::Function(ast::Function { filter: Some(filter), .. }) => {
                self.extract(filter)?;
                self.conditions.push(*filter.clone());
            }
            _ => {}
        }
        let continues_if: Option<fn(Box<Expr>) -> Expr> = match expr {
            Expr::BinaryOp { op: BinaryOperator::And, .. } => Some(Expr::IsNotFalse),
            Expr::BinaryOp { op: BinaryOperator::Or, .. } => Some(Expr::IsNotTrue),
            Expr::Function(call) if build::fold_name_parts(&call.name) == ["coalesce"] => Some(Expr::IsNull),
            _ => None,
        };
        let mut operands = OperandVisitor {
            depth: 0,
            visit: |operand: &mut Expr| {
                self.extract(operand)?;
                self.conditions.extend(continues_if.map(|test| test(Box::new(operand.clone()))));
                Ok(())
            },
        };
        expr.visit(&mut operands).break_value().map_or(Ok(()), Err)
    }
}

fn is_generated(expr: &Expr) -> bool {
    matches!(expr, Expr::Identifier(name) if name.value.starts_with("#input"))
}

/// Visits the direct operands of an expression, without its subqueries.
struct OperandVisitor<F> {
    depth: usize,
    visit: F,
}

impl<F: FnMut(&mut Expr) -> Result<()>> VisitorMut for OperandVisitor<F> {
    type Break = Error;

    fn pre_visit_query(&mut self, _: &mut Query) -> ControlFlow<Error> {
        self.depth += 1;
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _: &mut Query) -> ControlFlow<Error> {
        self.depth -= 1;
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, _: &mut Expr) -> ControlFlow<Error> {
        self.depth += 1;
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Error> {
        self.depth -= 1;
        if self.depth == 1
            && let Err(error) = (self.visit)(expr)
        {
            return ControlFlow::Break(error);
        }
        ControlFlow::Continue(())
    }
}
