//! Replaces calls of SQL functions with their bodies, and casts to enums with checks of the label.

use std::ops::ControlFlow;

use model::catalog::Database;
use model::schema::definition::SqlFunction;
use model::schema::namespace::SearchPath;
use model::schema::namespace::stored_name;
use model::{Result, error, fail};
use sql_context::catalogs::names::parse_ident;
use sql_context::catalogs::pg::user_objects::resolve_mention;
use sql_functions::pg::casts::enums;
use sqlparser::ast::{self, ArrayElemTypeDef, DataType, Expr};
use syntax::build;
use syntax::function_class::{FunctionClass, has_volatile_call};
use syntax::parser::map_sequence_names;
use syntax::parser::{list_arguments, parse_expression};
use syntax::statement::definitions::DefinitionKind;
use syntax::visit::{VisitMut, for_each_expr, visit_expressions_mut};

use crate::copies::mark_subqueries;
use crate::tables::{PlanContext, SqlOrigin};

/// The deepest nesting of function bodies.
const DEPTH_MAX: usize = 16;

/// The most expressions that one call can become. Each use of a parameter copies its argument.
const CALL_NODES_MAX: usize = 2000;

/// The same for all calls of a query.
const QUERY_NODES_MAX: usize = 200_000;

/// The most bytes of strings that one call can copy, besides the first use of each argument.
const COPIED_BYTES_MAX: usize = 8 << 20;

/// The bytes of a string that take as long to plan as an expression.
const BYTES_PER_NODE: usize = 256;

/// Expands the functions and enums of `database` in a query or expression. `double_division` tells whether the
/// session may have that setting.
///
/// # Errors
///
/// If a call fits no function, or cannot be expanded.
pub fn expand(query: &mut impl VisitMut, database: &Database, path: &SearchPath, double_division: bool) -> Result<()> {
    Expander {
        database,
        path,
        double_division,
        catalog: None,
        checks_integers: false,
        hides_bodies: false,
        depth: 0,
        nodes: 0,
        counter: None,
    }
    .run(query)
}

/// Applies [`expand`] to a query with the session's settings.
pub(super) fn expand_query(
    query: &mut ast::Query,
    database: &Database,
    path: &SearchPath,
    context: &PlanContext,
    is_new_text: bool,
    counter: &mut usize,
) -> Result<()> {
    let double_division = context.double_division;
    let checks_integers = is_new_text && !context.double_division;
    let catalog = Some(&*context.catalog);
    Expander {
        database,
        path,
        double_division,
        catalog,
        checks_integers,
        hides_bodies: context.opaque_views.is_some(),
        depth: 0,
        nodes: 0,
        counter: Some(counter),
    }
    .run(query)
}

fn try_visit(tree: &mut impl VisitMut, mut visit: impl FnMut(&mut Expr) -> Result<()>) -> Result<()> {
    visit_expressions_mut(tree, |expr| visit(expr).map_or_else(ControlFlow::Break, ControlFlow::Continue))
        .break_value()
        .map_or(Ok(()), Err)
}

/// Returns the number of expressions in a tree, and the bytes of its strings.
fn measure_tree(tree: &Expr) -> (usize, usize) {
    let mut nodes = 0;
    let mut bytes = 0;
    for_each_expr(tree, |part| {
        nodes += 1;
        if let Expr::Value(_) = part {
            bytes += build::as_string_literal(part).map_or(0, str::len);
        }
    });
    (nodes, bytes)
}

/// Rewrites a call in FROM like that of a built-in function, but keeps its schema.
fn rewrite_table_call(table: &mut ast::TableFactor) -> Result<()> {
    let (ast::TableFactor::Table { name, .. } | ast::TableFactor::Function { name, .. }) = table else { return Ok(()) };
    let written = name.clone();
    name.0.drain(..written.0.len() - 1);
    crate::compat::tables::rewrite(table)?;
    if let ast::TableFactor::Derived { subquery, .. } = table
        && let ast::SetExpr::Select(select) = &mut *subquery.body
        && let Some(ast::SelectItem::ExprWithAlias { expr: Expr::Function(call), .. }) = select.projection.first_mut()
    {
        call.name = written;
    }
    Ok(())
}

struct Expander<'a> {
    database: &'a Database,
    path: &'a SearchPath,
    double_division: bool,
    /// Tells which functions are old, if the result will be planned.
    catalog: Option<&'a model::Catalog>,
    /// Whether a float or numeric is refused for an integer parameter, in the calls outside functions' bodies.
    checks_integers: bool,
    /// Whether a call only evaluates its arguments, because the plan must leave out stored SQL.
    hides_bodies: bool,
    depth: usize,
    nodes: usize,
    /// Numbers the names of the statement, if the result will be planned.
    counter: Option<&'a mut usize>,
}

/// Turns the calls in FROM into subqueries, in which they are expressions.
impl syntax::visit::VisitorMut for Expander<'_> {
    type Break = model::Error;

    fn post_visit_table_factor(&mut self, table: &mut ast::TableFactor) -> ControlFlow<Self::Break> {
        match table {
            ast::TableFactor::Table { name, args: Some(_), .. } | ast::TableFactor::Function { name, .. }
                if !self.database.find_called_functions(self.path, &build::fold_name_parts(name)).is_empty() =>
            {
                rewrite_table_call(table).map_or_else(ControlFlow::Break, ControlFlow::Continue)
            }
            _ => ControlFlow::Continue(()),
        }
    }
}

impl Expander<'_> {
    fn run(mut self, query: &mut impl VisitMut) -> Result<()> {
        query.visit(&mut self).break_value().map_or_else(|| self.expand_tree(query), Err)
    }

    fn expand_tree(&mut self, tree: &mut impl VisitMut) -> Result<()> {
        try_visit(tree, |expr| {
            match expr {
                Expr::Cast { expr: value, data_type, .. } if let Some(json) = self.find_enum(data_type) => {
                    *expr = build::call(
                        enums::CAST,
                        vec![build::cast(build::take(value), DataType::Text), build::text(&json)],
                    );
                }
                Expr::Cast {
                    expr: value,
                    data_type: DataType::Array(ArrayElemTypeDef::SquareBracket(element, _)),
                    ..
                } if let Some(json) = self.find_enum(element) => {
                    **element = DataType::Text;
                    // A parameter stays a string, which is parsed where it is used.
                    if !build::is_placeholder(value) {
                        *expr = build::call(enums::CAST, vec![build::take(expr), build::text(&json)]);
                    }
                }
                Expr::Function(call) if let Some(expanded) = self.expand_call(call)? => *expr = expanded,
                _ => {}
            }
            Ok(())
        })
    }

    /// Adds the database to the function's own sequences, because the session may use another one.
    fn qualify_sequences(&self, function: &SqlFunction) -> Result<SqlFunction> {
        let body = map_sequence_names(&function.body, |text| {
            let Some([schema, name]) = parse_ident(text).and_then(|parts| <[String; 2]>::try_from(parts).ok()) else {
                return Ok(None);
            };
            Ok(self
                .database
                .sequence(&stored_name(&schema, &name))
                .map(|_| [self.database.name.as_str(), &schema, &name].map(model::quote::double_quote).join(".")))
        })?;
        Ok(SqlFunction { body, ..function.clone() })
    }

    /// If `expr` calls a built-in function, gives it the meaning that it has in a body of this origin.
    fn bind_builtin(&self, expr: &mut Expr, origin: SqlOrigin) -> Result<()> {
        if let Expr::Function(call) = expr {
            let parts = build::fold_name_parts(&call.name);
            if parts.last().is_none_or(|name| !origin.differs(SqlOrigin::Client, name))
                || !self.database.find_called_functions(self.path, &parts).is_empty()
            {
                return Ok(());
            }
            call.name.0.drain(..parts.len() - 1);
            crate::compat::order_named_arguments(expr)?;
        }
        origin.bind_function(expr, SqlOrigin::Client);
        Ok(())
    }

    fn find_enum(&self, data_type: &DataType) -> Option<String> {
        let DataType::Custom(name, _) = data_type else { return None };
        let record =
            resolve_mention(self.database, self.path, DefinitionKind::Type, &build::fold_name_parts(name)).pop()?;
        Some(enums::encode(&*record.enum_type()?))
    }

    /// Returns the body of the SQL function that `call` refers to, with its arguments in place and its own calls
    /// expanded.
    fn expand_call(&mut self, call: &ast::Function) -> Result<Option<Expr>> {
        let parts = build::fold_name_parts(&call.name);
        let records = self.database.find_called_functions(self.path, &parts);
        let Some(name) = records.first().map(|record| record.defined_name()) else {
            return Ok(list_labels(call, &parts));
        };

        // Exactly one overload must accept the arguments.
        let given = list_arguments(call).filter(|_| call.over.is_none() && call.filter.is_none());
        let given = given.ok_or_else(|| error!(WrongObjectType, "{name} is not an aggregate or window function"))?;
        let mut matches = records
            .iter()
            .filter_map(|record| Some((record, record.function()?, bind_arguments(record.function()?, &given)?)));
        let (record, function, mut arguments) = match (matches.next(), matches.next()) {
            (Some(found), None) => found,
            (None, _) => {
                fail!(UndefinedFunction, "function {name} does not exist with these {} arguments", given.len())
            }
            _ => fail!(AmbiguousFunction, "function {name} is not unique with these {} arguments", given.len()),
        };

        if self.hides_bodies {
            let tests = given.iter().map(|(_, argument)| build::not_null(argument.clone()));
            let uses = tests.fold(build::null(), |all, test| build::binary(all, ast::BinaryOperator::And, test));
            let opaque =
                SqlFunction { body: "CASE WHEN $1 THEN NULL END".to_owned(), is_strict: false, ..function.clone() };
            let mut call = inline_function(name, &opaque, &[uses], &|_| Ok(()))?;
            return self.expand_tree(&mut call).map(|()| Some(call));
        }
        if self.depth == DEPTH_MAX || self.nodes > QUERY_NODES_MAX {
            fail!(StatementTooComplex, "function {name} is recursive, or the query calls too many functions");
        }
        self.depth += 1;
        if given.len() < arguments.len() {
            // A default may call a function that turns out to be volatile.
            arguments.iter_mut().try_for_each(|argument| self.expand_tree(argument))?;
        }

        // The body may use an argument several times.
        if let Some(counter) = &mut self.counter {
            arguments.iter_mut().for_each(|argument| mark_subqueries(argument, counter));
        }

        // A division in the body follows the setting under which the function was created, not that of the session.
        let mark_divisor = |divisor| match record.dialect() {
            Some([division, ..]) if division == "double" => build::cast(divisor, DataType::DoublePrecision),
            Some(_) if self.double_division => build::call(sql_functions::pg::EXACT_DIVISOR, vec![divisor]),
            _ => divisor,
        };
        for (at, (argument, parameter)) in arguments.iter_mut().zip(&function.parameters).enumerate() {
            let mut names = given.iter().map(|(name, _)| name.as_ref());
            let is_given = matches!(given.get(at), Some((None, _))) || names.any(|name| name == Some(&parameter.name));
            if matches!(parameter.data_type.as_str(), "smallint" | "integer" | "bigint")
                && self.checks_integers
                && self.depth == 1
                && is_given
                && !build::is_placeholder(argument)
                && build::as_string_literal(argument).is_none()
            {
                *argument = build::call(sql_functions::pg::INTEGER_ARGUMENT, vec![build::take(argument)]);
            }
        }

        let is_old = self.catalog.is_some_and(|catalog| catalog.is_old_relation(self.database.id, record));
        let adapt_part = |part: &mut Expr| match part {
            Expr::BinaryOp { op: ast::BinaryOperator::Divide, right, .. } => {
                **right = mark_divisor(build::take(right));
                Ok(())
            }
            _ => self.bind_builtin(part, if is_old { SqlOrigin::Old } else { SqlOrigin::Stored }),
        };
        let mut body = inline_function(name, &self.qualify_sequences(function)?, &arguments, &adapt_part)?;
        let (nodes, bytes) = measure_tree(&body);
        self.nodes += nodes + bytes / BYTES_PER_NODE;
        self.expand_tree(&mut body)?;
        self.depth -= 1;
        Ok(Some(body))
    }
}

/// Evaluates `enum_range`, `enum_first` or `enum_last` of a cast.
fn list_labels(call: &ast::Function, name: &[String]) -> Option<Expr> {
    let name = name.last()?.strip_prefix("enum_")?;
    let [Expr::Function(cast)] = build::arguments(call)?[..] else { return None };
    let json = build::as_string_literal(build::arguments(cast)?.get(1)?)?;
    let labels = &enums::decode(json)?.labels;
    let mut texts = labels.iter().map(|label| build::text(label));
    let value = match name {
        "range" => Expr::Array(ast::Array { elem: texts.collect(), named: true }),
        "first" => texts.next()?,
        "last" => texts.next_back()?,
        _ => return None,
    };
    Some(build::call(enums::CAST, vec![value, build::text(json)]))
}

/// Returns one argument for each parameter, or `None` if the call does not fit the function.
fn bind_arguments(function: &SqlFunction, given: &[(Option<String>, Expr)]) -> Option<Vec<Expr>> {
    let mut bound = vec![None; function.parameters.len()];
    for (at, (name, value)) in given.iter().enumerate() {
        let at = name
            .as_ref()
            .map_or(Some(at), |name| function.parameters.iter().position(|parameter| parameter.name == *name))?;
        if bound.get_mut(at)?.replace(value.clone()).is_some() {
            return None;
        }
    }
    bound
        .into_iter()
        .zip(&function.parameters)
        .map(|(value, parameter)| value.or_else(|| parse_expression(parameter.default.as_ref()?).ok()))
        .collect()
}

/// Returns whether `expr` is a call such as `uuid()`, which is never NULL.
fn is_random_value(expr: &Expr) -> bool {
    match expr {
        Expr::Nested(inner) | Expr::Cast { expr: inner, .. } => is_random_value(inner),
        Expr::Function(call) => {
            FunctionClass::of_call(call) == FunctionClass::Unrepeatable
                && build::arguments(call).is_some_and(|arguments| arguments.is_empty())
        }
        _ => false,
    }
}

fn repeated_call_error(name: &str) -> model::Error {
    error!(FeatureNotSupported, "function {name} would evaluate a volatile argument twice")
        .with_hint("Compute the argument in a subquery in FROM.")
}

/// Returns the expression that a call stands for, given one argument for each parameter. `mark_divisor` rewrites the
/// divisors in the body.
///
/// # Errors
///
/// If the result is too large, or would evaluate a volatile argument twice.
pub fn inline_function(
    name: &str,
    function: &SqlFunction,
    arguments: &[Expr],
    adapt_part: &dyn Fn(&mut Expr) -> Result<()>,
) -> Result<Expr> {
    // The result is cast to the declared type. A strict function returns NULL if any argument is NULL.
    let mut text = format!("CAST(({}) AS {})", function.body, function.returns);
    let nullable = (1..).zip(arguments).filter(|(_, argument)| !is_random_value(argument));
    let conditions: Vec<_> = nullable.map(|(number, _)| format!("${number} IS NOT NULL")).collect();
    if function.is_strict && !conditions.is_empty() {
        text = format!("CASE WHEN {} THEN {text} END", conditions.join(" AND "));
    }

    // Replace each reference to a parameter, by name or by number, with its argument.
    let find_named = |ident: &ast::Ident| {
        function.parameters.iter().position(|parameter| parameter.name == build::fold_ident(ident))
    };
    let mut body = parse_expression(&text)?;
    let mut is_used = vec![false; arguments.len()];
    let mut nodes = 0;
    let mut copied_bytes = 0;
    try_visit(&mut body, |expr| {
        adapt_part(expr)?;
        let at = match &*expr {
            Expr::Between { expr: value, .. }
                if has_volatile_call(&**value) && arguments.iter().any(has_volatile_call) =>
            {
                return Err(repeated_call_error(name));
            }
            Expr::Identifier(given) => find_named(given),
            Expr::CompoundIdentifier(parts) if parts.len() == 2 && build::fold_ident(&parts[0]) == name => {
                find_named(&parts[1])
            }
            Expr::Subquery(_)
            | Expr::InSubquery { .. }
            | Expr::Exists { .. }
            | Expr::Function(ast::Function { args: ast::FunctionArguments::Subquery(_), .. }) => {
                fail!(FeatureNotSupported, "a subquery in a function is not supported")
            }
            other if build::is_placeholder(other) => match other.to_string()[1..].parse::<usize>() {
                Ok(number @ 1..) if number <= arguments.len() => Some(number - 1),
                _ => fail!(UndefinedParameter, "there is no parameter {other}"),
            },
            _ => None,
        };
        let Some(at) = at else { return Ok(()) };

        // Each further reference copies the argument. That would evaluate a volatile one twice, and nested calls could
        // make the expression grow exponentially.
        let is_copy = std::mem::replace(&mut is_used[at], true);
        let (argument_nodes, argument_bytes) = measure_tree(&arguments[at]);
        if is_copy && has_volatile_call(&arguments[at]) {
            return Err(repeated_call_error(name));
        }
        nodes += argument_nodes;
        copied_bytes += usize::from(is_copy) * argument_bytes;
        if nodes > CALL_NODES_MAX || copied_bytes > COPIED_BYTES_MAX {
            fail!(StatementTooComplex, "the arguments of function {name} are too large: compute them in a subquery");
        }

        *expr = parse_expression(&format!("CAST($1 AS {})", function.parameters[at].data_type))?;
        try_visit(expr, |part| {
            if build::is_placeholder(part) {
                part.clone_from(&arguments[at]);
            }
            Ok(())
        })
    })?;
    Ok(body)
}
