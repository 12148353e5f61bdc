//! Builds and runs the internal queries with which DELETE, UPDATE and COPY TO read their rows.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray, Int64Array, RecordBatch};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Int64Type};
use datafusion::common::ScalarValue;
use futures::TryStreamExt;
use model::access::Privileges;
use model::quote::double_quote;
use model::scan::RowStream;
use model::schema::{RelationKind, Table};
use model::{Result, fail};
use sqlparser::ast::{self, Expr};

use super::StatementContext;
use super::plan_cache::generated::run_source_query;
use super::resolve::TableOrView;
use crate::values::BoundParameters;
use sql_context::access::Need;
use sql_query::tables::PlanContext;
use syntax::build;
use syntax::pgtype::PgType;
use syntax::statement::{ColumnName, Statement, TableName, TargetTable};
use syntax::visit::visit_expressions_mut;

/// Parses a query that the server generated or stored. Such text is in the PostgreSQL dialect, regardless of the
/// session's.
pub(crate) fn parse_internal_query(text: &str) -> Result<Box<ast::Query>> {
    match syntax::message::parse(text, &Default::default())?.remove(0).statement {
        Statement::Query(query) => Ok(query),
        // The planner refuses the call, unless a user's function has that name.
        Statement::Procedure(call) if !call.is_call => Ok(Box::new(call.query)),
        Statement::Compound(_) => fail!(FeatureNotSupported, "a stored query cannot lock or change rows"),
        _ => fail!(InternalError, "internally generated or stored SQL is not a query: {text}"),
    }
}

/// Runs an internal query whose values are written to columns or tags, and returns all its rows.
pub(crate) async fn compute_assigned_values(
    context: &StatementContext,
    select: ast::Select,
) -> Result<Vec<RecordBatch>> {
    let mut planning = context.plan_context();
    Arc::make_mut(&mut planning).set_assigned_outputs(select.projection.len());
    run_source_query(context, build::query(select), planning, &BoundParameters::NONE).await?.stream.try_collect().await
}

impl StatementContext {
    /// Runs an internal query with a small result and returns all its rows.
    pub(crate) async fn run_internal(
        &self,
        select: ast::Select,
        parameters: Vec<ScalarValue>,
    ) -> Result<Vec<RecordBatch>> {
        self.stream_internal(select, parameters).await?.try_collect().await
    }

    /// Runs an internal query and streams its rows.
    pub(crate) async fn stream_internal(&self, select: ast::Select, parameters: Vec<ScalarValue>) -> Result<RowStream> {
        self.stream_in_context(select, parameters, allow_mistakes(self.plan_context())).await
    }

    /// Runs an internal query in the given planning context and streams its rows.
    pub(crate) async fn stream_in_context(
        &self,
        select: ast::Select,
        parameters: Vec<ScalarValue>,
        context: Arc<PlanContext>,
    ) -> Result<RowStream> {
        let query = syntax::build::query(select);
        let planned = self.planner.plan_query(&query, context, &[]).await?;
        Ok(self.planner.execute(&planned, parameters).await?.1)
    }
}

/// Returns the context for a query that the user did not write. Its times are numbers, which is no mistake.
pub(crate) fn allow_mistakes(mut planning: Arc<PlanContext>) -> Arc<PlanContext> {
    Arc::make_mut(&mut planning).refuses_mistakes = false;
    planning
}

/// Parses an internal SELECT, which the caller can modify before running it.
pub(crate) fn internal_select(text: &str) -> Result<ast::Select> {
    match *parse_internal_query(text)?.body {
        ast::SetExpr::Select(select) => Ok(*select),
        _ => fail!(InternalError, "internally generated SQL is not a simple SELECT: {text}"),
    }
}

/// Formats a table name, quoted, for use in a query.
pub(crate) fn quoted_name(table: &TableName) -> String {
    let parts = table.qualifier.iter().chain([&table.name]);
    parts.map(|part| double_quote(part)).collect::<Vec<_>>().join(".")
}

/// Formats the target table of an UPDATE or DELETE, with its alias, for a FROM clause.
pub(crate) fn format_target_table(table: &TargetTable) -> String {
    let alias = table.alias.as_ref().map(|alias| format!(" AS {}", double_quote(alias)));
    quoted_name(&table.name) + alias.as_deref().unwrap_or_default()
}

/// Builds `SELECT columns FROM table` for COPY TO. Without a column list, a super table's columns start with
/// tbname, as COPY FROM expects them.
pub(crate) async fn table_query(
    context: &StatementContext,
    table: &TableName,
    columns: Option<&[ColumnName]>,
) -> Result<Box<ast::Query>> {
    let found =
        super::resolve::table(context.plane(), &context.name_scope(), table, Need::Any(Privileges::SELECT)).await;
    let implicit = found.as_ref().ok().and_then(|found| found.plain_table()?.copied_columns());
    let list = match columns.or(implicit.as_deref()) {
        None => match found.as_ref().map(|found| &found.object) {
            Ok(TableOrView::Table(Table::Relation(table))) if table.kind == RelationKind::Super => {
                "tbname, *".to_owned()
            }
            _ => "*".to_owned(),
        },
        Some(columns) => {
            let quoted = columns.iter().map(|column| double_quote(&column.name));
            quoted.collect::<Vec<_>>().join(", ")
        }
    };
    let select = internal_select(&format!("SELECT {list} FROM {}", quoted_name(table)))?;
    Ok(Box::new(syntax::build::query(select)))
}

/// Returns `expr` with its parameters replaced by typed literals.
pub(crate) fn inline_parameters<T: syntax::visit::VisitMut>(
    context: &StatementContext,
    mut expr: T,
    bound: &BoundParameters<'_>,
) -> Result<T> {
    if bound.values.is_empty() {
        return Ok(expr);
    }
    let settings = std::sync::Arc::new(context.value_settings());
    let mut failure = None;
    let _ = visit_expressions_mut(&mut expr, |inner| {
        let Expr::Value(value) = &*inner else { return std::ops::ControlFlow::Continue(()) };
        let ast::Value::Placeholder(name) = &value.value else { return std::ops::ControlFlow::Continue(()) };
        let n = name.strip_prefix('$').and_then(|n| n.parse::<usize>().ok()).unwrap_or(0);
        match parameter_to_literal(n, bound, &settings) {
            Ok(literal) => *inner = literal,
            Err(error) => {
                failure = Some(error);
                return std::ops::ControlFlow::Break(());
            }
        }
        std::ops::ControlFlow::Continue(())
    });
    failure.map_or(Ok(expr), Err)
}

/// Converts parameter `$n` into a literal such as `CAST('…' AS type)`.
fn parameter_to_literal(
    n: usize,
    bound: &BoundParameters<'_>,
    settings: &std::sync::Arc<syntax::pgvalue::ValueSettings>,
) -> Result<Expr> {
    let Some((pg_type, value)) = n.checked_sub(1).and_then(|at| bound.value(at, settings)) else {
        fail!(UndefinedParameter, "there is no parameter ${n}");
    };
    let text = syntax::pgvalue::scalar_text(&value?, settings)?;
    let literal = text.as_deref().map_or_else(build::null, build::text);
    let has_padding = text.as_ref().is_some_and(|text| text.ends_with(' '));
    Ok(match (pg_type, text.and_then(|text| text.parse::<i64>().ok())) {
        // Beside a `char(n)`, a bare literal would lose its spaces.
        (PgType::TEXT, _) if has_padding => build::cast(literal, ast::DataType::Text),
        (PgType::TEXT | PgType::VARCHAR | PgType::UNKNOWN, _) => literal,
        // These numbers have the right type without a cast, and can then count as ticks.
        (PgType::INT4, Some(number @ 0..)) | (PgType::INT8, Some(number @ 0x8000_0000..)) => build::number(number),
        (PgType::INT8, Some(number)) => build::cast(build::number(number), sql_type(pg_type)),
        _ => build::cast(literal, sql_type(pg_type)),
    })
}

/// Returns a type as a cast names it.
pub(super) fn sql_type(pg_type: PgType) -> ast::DataType {
    if let Some(element) = PgType::from_oid(pg_type.element) {
        return ast::DataType::Array(ast::ArrayElemTypeDef::SquareBracket(Box::new(sql_type(element)), None));
    }
    match pg_type {
        PgType::TIME => ast::DataType::Time(None, ast::TimezoneInfo::None),
        PgType::INTERVAL => ast::DataType::Interval { fields: None, precision: None },
        PgType::UUID => ast::DataType::Uuid,
        PgType::JSON => ast::DataType::JSON,
        PgType::JSONB => ast::DataType::JSONB,
        PgType::TIMESTAMPTZ => ast::DataType::Timestamp(None, ast::TimezoneInfo::WithTimeZone),
        PgType::TIMESTAMP => ast::DataType::Timestamp(None, ast::TimezoneInfo::None),
        PgType::INT2 => ast::DataType::SmallInt(None),
        PgType::INT4 => ast::DataType::Int(None),
        PgType::INT8 => ast::DataType::BigInt(None),
        PgType::FLOAT4 => ast::DataType::Real,
        PgType::FLOAT8 => ast::DataType::DoublePrecision,
        PgType::BOOL => ast::DataType::Boolean,
        PgType::DATE => ast::DataType::Date,
        PgType::BYTEA => ast::DataType::Bytea,
        PgType::NUMERIC => ast::DataType::Numeric(ast::ExactNumberInfo::None),
        _ => ast::DataType::Custom(vec![ast::Ident::new(pg_type.name)].into(), Vec::new()),
    }
}

/// Formats the stored name of a table as `"db"."schema"."table"`.
pub(crate) fn quote_table_name(database: &str, stored: &str) -> String {
    let (schema, table) = model::schema::namespace::split_name(stored);
    [database, schema, table].map(double_quote).join(".")
}

/// Casts an array of timestamps or row ids to 64-bit integers.
pub(crate) fn to_ticks(array: &ArrayRef) -> Result<Int64Array> {
    let ticks = cast(array, &DataType::Int64).map_err(model::Error::internal)?;
    Ok(ticks.as_primitive::<Int64Type>().clone())
}

/// Casts an array to strings. NULL becomes an empty string.
pub(crate) fn to_strings(array: &ArrayRef) -> Result<Vec<String>> {
    let texts = cast(array, &DataType::Utf8).map_err(model::Error::internal)?;
    Ok(texts.as_string::<i32>().iter().map(|text| text.unwrap_or_default().to_owned()).collect())
}
