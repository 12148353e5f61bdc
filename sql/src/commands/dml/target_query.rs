//! Builds the query with which an UPDATE or DELETE finds its rows.
//!
//! The query returns these groups of columns, in order:
//!
//! 1. the row's key: its row id, or its timestamp and table name;
//! 2. for UPDATE, the new value of each assigned column;
//! 3. with RETURNING or in a plain table, all columns of the row, with NULL for those that no constraint needs;
//! 4. with RETURNING, the columns of each table in FROM or USING, each after a separator.

use std::sync::Arc;

use datafusion::arrow::array::ArrayRef;
use model::access::TagCondition;
use model::schema::{Column, Relation};
use model::write::WriteColumn;
use model::{ColumnId, Precision, Result, error, fail};
use sqlparser::ast::{self, Expr, TableFactor, TableWithJoins};

use super::identity::resolve_assignment;
use super::parameter_types::infer_parameter_types;
use super::returned_sources::ReturnedSources;
use super::returning::Returning;
use crate::statement::StatementContext;
use crate::statement::authorize::writes::modification_need;
use crate::statement::constraints::RowChecker;
use crate::statement::plan_cache::generated::{GeneratedQuery, GeneratedSelect};
use crate::statement::plan_cache::reuse::PlanCell;
use crate::statement::resolve::{self, ResolvedObject};
use crate::statement::row_query::{numbered_items, stored_column_names};
use crate::values::{Description, column_type};
use sql_context::plain_table::write_column;
use sql_query::compat::contains_set_returning;
use sql_query::plan::PlannedQuery;
use sql_query::tables::PlanContext;
use sql_query::tables::context::{ReadAccess, mark_write_target};
use syntax::build;
use syntax::pgtype::PgType;
use syntax::statement::{Modification, RowAction, TargetTable};
use syntax::visit::any_expr;

/// The query that finds the rows of an UPDATE or DELETE, with what is needed to interpret its columns.
pub(super) struct TargetQuery<'a> {
    pub(super) statement: &'a Modification,
    pub(super) table: ResolvedObject,
    pub(super) relation: Arc<Relation>,
    pub(super) select: Arc<GeneratedSelect>,
    /// Whether the query can return a row several times, because of a join or a set-returning function.
    pub(super) repeats_rows: bool,
}

impl<'a> TargetQuery<'a> {
    /// Resolves the statement's columns in its `table`, and builds the query unless `cell` has it.
    pub(super) fn build(
        context: &StatementContext,
        statement: &'a Modification,
        table: ResolvedObject,
        cell: &PlanCell,
    ) -> Result<Self> {
        let relation = Arc::clone(table.relation()?);
        let select = cell.find_target(&table.database, relation.suid, || write_select(context, statement, &table))?;
        Ok(Self { statement, table, relation, select, repeats_rows: !statement.sources.is_empty() })
    }

    /// Returns the number of leading columns that identify a row.
    pub(super) fn key_columns(&self) -> usize {
        key_names(&self.relation).len()
    }

    /// Returns the context in which the query is planned. It never uses follower reads.
    pub(super) fn context(&self, context: &StatementContext) -> Arc<PlanContext> {
        let assigned = self.select.assignments.iter().map(|(column, _)| Some(column));
        let conditions: Vec<_> = self.table.conditions.iter().map(|condition| TagCondition::clone(condition)).collect();
        let access = ReadAccess::WriteTarget(
            self.relation.suid,
            (!conditions.is_empty()).then_some(TagCondition::All(conditions)),
        );
        context
            .plan_context()
            .with_read_access(access)
            .with_target_columns(std::iter::repeat_n(None, self.key_columns()).chain(assigned))
    }

    /// Creates an empty collector for the rows of RETURNING. Returns `None` if the statement has no such clause.
    pub(super) fn returning(
        &self,
        context: &StatementContext,
        planned: &PlannedQuery,
    ) -> Result<Option<Returning<'a>>> {
        let Modification { table, returning, .. } = self.statement;
        if returning.is_empty() {
            return Ok(None);
        }
        let mut returning = Returning::new(context, returning, table.qualifier(), &self.table)?;
        returning.add_sources(&ReturnedSources::new(self.statement), planned)?;
        Ok(Some(returning))
    }
}

fn write_select(
    context: &StatementContext,
    statement: &Modification,
    table: &ResolvedObject,
) -> Result<GeneratedSelect> {
    let relation = table.relation()?;
    let qualifier = statement.table.qualifier();
    let assignments = match &statement.action {
        RowAction::Update(written) => resolve_assignments(written, table)?,
        RowAction::Delete => Vec::new(),
    };
    if assignments.iter().any(|(_, value)| contains_set_returning(value)) {
        fail!(FeatureNotSupported, "set-returning functions are not allowed in UPDATE");
    }

    let mut values: Vec<Expr> = key_names(relation).iter().map(|name| build::qualified(qualifier, name)).collect();
    values.extend(assignments.iter().map(|(_, value)| value.clone()));
    if !statement.returning.is_empty() {
        values.extend(stored_column_names(relation).map(|name| build::qualified(qualifier, name)));
    } else if let Some(plain) = table.plain_table() {
        let needed = RowChecker::new(context, plain, assigned_columns(&assignments)).input_columns();
        values.extend(relation.columns.iter().map(|column| match needed.contains(&column.id) {
            true => build::qualified(qualifier, &column.name),
            false => build::null(),
        }));
    }

    let mut select = select_from_tables(statement);
    select.projection = numbered_items(values);
    if !statement.returning.is_empty() {
        select.projection.extend(ReturnedSources::new(statement).select_items());
    }
    select.selection.clone_from(&statement.condition);
    Ok(GeneratedSelect::new(build::query(select), assignments))
}

/// Checks and describes an UPDATE or DELETE, and keeps the plan of its query in `cell`. `declared` has the type oids
/// that the client gave for the parameters.
pub(crate) async fn describe_modification(
    context: &StatementContext,
    statement: &Modification,
    declared: &[u32],
    cell: &PlanCell,
) -> Result<Description> {
    let mut table =
        resolve::table(context.plane(), &context.name_scope(), &statement.table.name, modification_need(statement))
            .await?;
    context.authorizer().check_modification(statement, &mut table).await?;
    let target = TargetQuery::build(context, statement, table, cell)?;

    let mut types: Vec<Option<PgType>> = declared.iter().map(|oid| PgType::from_oid(*oid)).collect();
    infer_assigned_parameters(&target.select.assignments, &mut types);

    // A plan that sessions share describes the statement without planning, if all parameter types are known.
    if let Some(types) = types.iter().copied().collect::<Option<Vec<_>>>()
        && let Some(shared) = GeneratedQuery::find_shared(context, &target.select, &target.context(context), &types)
    {
        let Some(mut returning) = target.returning(context, shared.template.planned())? else {
            return Ok((types, None));
        };
        return match returning.compile(context, &types).await.filter(|_| !context.text.contains('$')) {
            Some(compiled) => Ok((types, Some(Arc::clone(&compiled.columns)))),
            None => returning.describe(context, &types).await,
        };
    }

    for (_, value) in target.select.assignments.iter().filter(|_| target.relation.is_time_series()) {
        reject_multi_row_value(context, &target, value, &types).await?;
    }

    let planned = context.planner.plan_query(&target.select.query, target.context(context), &types).await?;
    cell.store_if_reusable(&planned);
    match target.returning(context, &planned)? {
        Some(returning) => returning.describe(context, &planned.parameters).await,
        None => Ok((planned.parameters, None)),
    }
}

/// Rejects aggregate and window functions in an UPDATE, as in `SET v = max(v)`. The SELECT that computes the new
/// values would not catch this, because `SELECT ts, max(v)` is valid on a time series. So `value` is planned in a
/// WHERE clause, which forbids such functions.
async fn reject_multi_row_value(
    context: &StatementContext,
    target: &TargetQuery<'_>,
    value: &Expr,
    types: &[Option<PgType>],
) -> Result<()> {
    if !any_expr(value, |expr| matches!(expr, Expr::Function(_))) {
        return Ok(());
    }
    let selection = Some(Expr::IsNull(Box::new(Expr::Nested(Box::new(value.clone())))));
    let query = build::query(ast::Select { selection, ..select_from_tables(target.statement) });
    match context.planner.plan_query(&query, target.context(context), types).await {
        Err(error) if error.fields().cause == Some(model::Cause::MisplacedCall("WHERE")) => {
            Err(error!(GroupingError, "aggregate and window functions are not allowed in UPDATE")
                .with_hint("Move the function into a subquery, or write the rows with INSERT … SELECT"))
        }
        planned => planned.map(drop),
    }
}

/// Returns the names of the columns that identify a row.
fn key_names(relation: &Relation) -> Vec<&str> {
    match relation.second_key() {
        Some(second_key) => vec![&relation.columns[0].name, "tbname", &second_key.name],
        None if relation.is_time_series() => vec![&relation.columns[0].name, "tbname"],
        None => vec!["_rowid"],
    }
}

/// Builds `SELECT 1` from the statement's table and its FROM or USING tables.
fn select_from_tables(statement: &Modification) -> ast::Select {
    let TargetTable { name, alias, .. } = &statement.table;
    let parts: Vec<_> = name.qualifier.iter().chain([&name.name]).map(|part| build::ident(part)).collect();
    let from = build::from(build::table(parts.into(), alias.as_deref().map(build::alias)));
    let mut select =
        ast::Select { projection: vec![ast::SelectItem::UnnamedExpr(build::number(1))], from, ..build::empty_select() };
    mark_write_target(&mut select.from[0].relation);
    select.from.extend_from_slice(&statement.sources);
    select
}

/// Returns the name or alias of each table in one item of a FROM list.
pub(super) fn qualifiers(item: &TableWithJoins) -> Vec<String> {
    let names = |table: &TableFactor| match table {
        TableFactor::Table { alias: Some(alias), .. }
        | TableFactor::Derived { alias: Some(alias), .. }
        | TableFactor::Function { alias: Some(alias), .. }
        | TableFactor::UNNEST { alias: Some(alias), .. }
        | TableFactor::NestedJoin { alias: Some(alias), .. } => vec![build::fold_ident(&alias.name)],
        TableFactor::Table { name, .. } | TableFactor::Function { name, .. } => {
            Vec::from_iter(build::fold_name_parts(name).pop())
        }
        TableFactor::UNNEST { .. } => vec!["unnest".to_owned()],
        TableFactor::NestedJoin { table_with_joins, .. } => qualifiers(table_with_joins),
        _ => Vec::new(),
    };
    std::iter::once(&item.relation).chain(item.joins.iter().map(|join| &join.relation)).flat_map(names).collect()
}

/// Resolves a SET clause.
pub(super) fn resolve_assignments(written: &[(String, Expr)], table: &ResolvedObject) -> Result<Vec<(Column, Expr)>> {
    let relation = table.relation()?;
    let mut assignments: Vec<(Column, Expr)> = Vec::new();
    for (name, value) in written {
        let column = resolve_set_column(relation, name)?;
        if assignments.iter().any(|(assigned, _)| assigned.id == column.id) {
            fail!(SyntaxError, "multiple assignments to same column \"{name}\"");
        }
        assignments.push((column.clone(), resolve_assignment(&table.database, relation, column, value)?));
    }
    Ok(assignments)
}

/// Returns the ids of the assigned columns, or `None` if there are none, as in a DELETE.
pub(super) fn assigned_columns(assignments: &[(Column, Expr)]) -> Option<Vec<ColumnId>> {
    (!assignments.is_empty()).then(|| assignments.iter().map(|(column, _)| column.id).collect())
}

/// Gives each untyped parameter that is assigned to a column the type of that column.
pub(super) fn infer_assigned_parameters(assignments: &[(Column, Expr)], types: &mut Vec<Option<PgType>>) {
    for (column, value) in assignments.iter().filter(|(_, value)| build::is_placeholder(value)) {
        infer_parameter_types(value, Some(column_type(column.data_type)), types);
    }
}

/// Converts the computed `values` of assignments to the types of their columns.
pub(super) fn assigned_values(
    context: &StatementContext,
    assignments: &[(Column, Expr)],
    values: &[ArrayRef],
    precision: Precision,
) -> Result<Vec<WriteColumn>> {
    let pairs = assignments.iter().zip(values);
    pairs
        .map(|((column, _), values)| Ok(write_column(column, context.coerce_to_column(values, column, precision)?)))
        .collect()
}

/// Returns the column that SET refers to. Fails for the timestamp and for tags.
fn resolve_set_column<'a>(relation: &'a Relation, name: &str) -> Result<&'a Column> {
    let (what, way) = match relation.column(name) {
        Some(column) if column.id == ColumnId::SECOND_KEY => {
            ("part of the key", "INSERT … SELECT the rows with their new keys, then DELETE the old ones")
        }
        Some(column) if column.id != ColumnId::KEY => return Ok(column),
        Some(_) => ("the timestamp", "INSERT … SELECT the rows with their new timestamps, then DELETE the old ones"),
        None if relation.tag(name).is_some() => ("a tag", "Use ALTER TABLE child SET TAG name = value"),
        None => fail!(UndefinedColumn, "column \"{name}\" of relation \"{}\" does not exist", relation.name),
    };
    Err(error!(FeatureNotSupported, "cannot update \"{name}\" because it is {what} of \"{}\"", relation.name)
        .with_hint(way))
}
