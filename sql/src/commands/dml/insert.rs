//! INSERT: the fast path from text, the general path from the AST, and INSERT … SELECT.
//!
//! VALUES are written by [`write_rows`], and query results by [`write_staged`]. Nothing is written
//! until every row has been read and checked.

use std::collections::HashMap;
use std::sync::Arc;

use datafusion::common::ScalarValue;
use model::access::Privileges;
use model::fast_hash::FastMap;
use model::{DatabaseId, Result, error, fail};
use sqlparser::ast::{self, Expr};

use super::bulk_write::{is_plain_table, stage_query, write_checked, write_staged};
use super::defaults::{expand_sequence_defaults, fill_all_defaults};
use super::duplicates::{duplicate_counter, report_duplicates};
use super::inserted_rows::{return_inserted_rows, return_staged_rows};
use super::{identity, upsert};
use crate::commands::ddl::tags::hidden_tags;
use crate::staging::TimeOrderTracker;
use crate::statement::StatementContext;
use crate::statement::constraints::check_new_rows;
use crate::statement::internal_queries::{compute_assigned_values, inline_parameters, internal_select};
use crate::statement::plan_cache::select_lists::evaluate_list;
use crate::statement::resolve::{self, TableOrView};
use crate::values::{BoundParameters, Outcome, parameter_number, scalar_to_cell};
use sql_context::access::Need;
use sql_query::compat;
use syntax::insert::{self, FastInsertParser, InsertBatch, ResolvedTable, TableResolver, is_literal};
use syntax::literal::{LiteralRules, radix_to_decimal};
use syntax::statement::{Insert, InsertSource, InsertTarget, TableName};

/// The number of cells of VALUES that are planned together. DataFusion is slow to plan many columns.
pub(super) const CELLS_PER_QUERY: usize = 256;

/// The tables that an INSERT writes to, looked up by table name and then by the database or schema prefix written
/// before it.
#[derive(Default)]
pub(crate) struct InsertTables {
    tables: FastMap<String, Vec<(Vec<String>, ResolvedTable)>>,
    /// The database of each prefix that stands before a table that does not exist.
    databases: FastMap<Vec<String>, DatabaseId>,
}

impl InsertTables {
    /// Creates a set with one table.
    pub(crate) fn single(name: &TableName, resolved: ResolvedTable) -> Self {
        let mut tables = Self::default();
        tables.insert(name, resolved);
        tables
    }

    fn insert(&mut self, name: &TableName, resolved: ResolvedTable) {
        let prefixes = match self.tables.get_mut(&name.name) {
            Some(prefixes) => prefixes,
            None => self.tables.entry(name.name.clone()).or_default(),
        };
        match prefixes.iter_mut().find(|(qualifier, _)| *qualifier == name.qualifier) {
            Some((_, known)) => *known = resolved,
            None => prefixes.push((name.qualifier.clone(), resolved)),
        }
    }
}

impl TableResolver for InsertTables {
    fn resolve(&self, name: &TableName) -> Option<&ResolvedTable> {
        let prefixes = self.tables.get(&name.name)?;
        prefixes.iter().find(|(qualifier, _)| *qualifier == name.qualifier).map(|(_, resolved)| resolved)
    }

    fn database_of(&self, name: &TableName) -> Option<DatabaseId> {
        self.resolve(name).map(|table| table.database).or_else(|| self.databases.get(&name.qualifier).copied())
    }
}

/// Runs an INSERT … VALUES from its text.
pub(crate) async fn insert_text(context: &mut StatementContext, text: &str) -> Result<Outcome> {
    match parse_fast_insert(context, text).await? {
        Some(batches) => write_rows(context, batches).await,
        None => parse_and_insert(context, text).await,
    }
}

/// Converts the text of an INSERT … VALUES directly into rows, without an AST. Returns `None` if it needs one.
pub(crate) async fn parse_fast_insert(context: &StatementContext, text: &str) -> Result<Option<Vec<InsertBatch>>> {
    let Some(mut parser) = FastInsertParser::begin(text, &context.literal_context()) else { return Ok(None) };

    // Only the first target is known so far. If the statement is not for this parser, the general parser reports the
    // error.
    let mut tables = match resolve_insert_tables(context, &parser.tables()).await {
        Err(_) if parser.all_tables().is_none() => return Ok(None),
        resolved => resolved?,
    };

    let Some(has_more) = parser.read_rows(&tables)? else { return Ok(None) };
    if has_more {
        let Some(names) = parser.all_tables() else { return Ok(None) };
        tables = resolve_insert_tables(context, &names).await?;
    }

    let Some(batches) = parser.finish(&tables)? else { return Ok(None) };
    identity::check_batches(&context.plane().catalog(), &batches).map(|()| Some(batches))
}

/// Runs an INSERT … VALUES that the fast parser does not recognize.
pub(crate) async fn parse_and_insert(context: &mut StatementContext, text: &str) -> Result<Outcome> {
    let insert = syntax::parser::parse_insert(text, &context.parser_options())?;
    context.text = Arc::from(text);
    Box::pin(run_insert(context, insert, &BoundParameters::NONE)).await
}

/// Runs an INSERT from its AST.
pub(crate) async fn run_insert(
    context: &mut StatementContext,
    mut insert: Insert,
    bound: &BoundParameters<'_>,
) -> Result<Outcome> {
    reject_unsupported_clauses(&insert)?;
    if super::name_parameter::has_name_parameter(&insert) {
        return Err(error!(FeatureNotSupported, "a parameter cannot be the table name of an INSERT in this place"));
    }
    insert.targets.iter().try_for_each(check_row_lengths)?;

    insert.targets.iter_mut().try_for_each(values_to_select)?;
    for using in insert.targets.iter_mut().filter_map(|target| target.using.as_mut()) {
        using.hidden_tags = hidden_tags(context, using)?;
    }

    let names: Vec<TableName> = table_names(&insert);
    let tables = resolve_insert_tables(context, &names).await?;
    identity::check_insert(&mut insert, &tables)?;
    for target in &mut insert.targets {
        expand_sequence_defaults(&context.plane().catalog(), target, &tables)?;
    }
    let has_conflict_clause = upsert::is_needed(&insert, &tables);

    // INSERT … SELECT stages its rows, because they may not fit in memory.
    if let [target] = insert.targets.as_slice()
        && let InsertSource::Query(query) = &target.source
    {
        let staged = Box::pin(stage_query(context, target, &tables, query, bound)).await?;
        if has_conflict_clause {
            let reserved = context.planner.memory().query_reservation("the rows of ON CONFLICT");
            let batches = super::inserted_rows::load_staged_rows(&staged, &reserved).await?;
            drop(staged);
            return upsert::run(context, &insert, batches, bound).await;
        }

        let rows = staged.rows();
        let returned = Box::pin(return_staged_rows(context, &insert, &staged, bound)).await?;
        write_staged(context, staged, false).await?;
        return Ok(returned.map_or_else(|| Outcome::Command(format!("INSERT 0 {rows}")), Outcome::Rows));
    }

    // The rest is INSERT … VALUES. Queries evaluate its expressions first, because `from_ast` cannot wait for them.
    let evaluated = evaluate_cells(context, &insert, bound).await?;
    let settings = Arc::new(context.value_settings());

    let mut evaluate = |expr: &Expr, column: &model::schema::Column| match parameter_number(expr) {
        Some(number) => bound.cell(number, column, &settings),
        None => match evaluated.get(&(std::ptr::from_ref(expr) as usize)) {
            Some(value) => {
                if column.data_type == model::DataType::Date && value.data_type().is_integer() && !value.is_null() {
                    return Err(crate::commands::mistakes::number_as_date_error(column));
                }
                scalar_to_cell(value, column, &settings)
            }
            None => {
                Err(error!(FeatureNotSupported, "expression \"{expr}\" is not supported at this position of an INSERT"))
            }
        },
    };

    let literal_context = context.literal_context();
    let batches = insert::from_ast(&insert, &tables, &literal_context, &mut evaluate)?;
    let batches = fill_all_defaults(context, batches).await?;
    if has_conflict_clause {
        return upsert::run(context, &insert, batches, bound).await;
    }

    if insert.returning.is_empty() {
        return write_complete_rows(context, batches).await;
    }
    let returned = Box::pin(return_inserted_rows(context, &insert, &batches, bound)).await?;
    write_complete_rows(context, batches).await?;
    Ok(Outcome::Rows(returned))
}

/// Checks that all VALUES rows have the same length. A shorter one would get defaults for its last columns.
fn check_row_lengths(target: &InsertTarget) -> Result<()> {
    let InsertSource::Values(rows) = &target.source else { return Ok(()) };
    match rows.iter().find(|row| row.values.len() != rows[0].values.len()) {
        Some(row) => Err(error!(SyntaxError, "VALUES lists must all be the same length").at(row.position)),
        None => Ok(()),
    }
}

/// Rewrites a single VALUES row as a SELECT list if it contains a set-returning function, as PostgreSQL does.
fn values_to_select(target: &mut InsertTarget) -> Result<()> {
    let InsertSource::Values(rows) = &mut target.source else { return Ok(()) };
    if !rows.iter().flat_map(|row| &row.values).any(|expr| !is_literal(expr) && compat::contains_set_returning(expr)) {
        return Ok(());
    }
    let [row] = rows.as_mut_slice() else {
        fail!(FeatureNotSupported, "set-returning functions are not allowed in VALUES");
    };
    for value in &mut row.values {
        if let Expr::Value(ast::ValueWithSpan { value: ast::Value::Number(written, _), .. }) = value
            && let Some(digits) = radix_to_decimal(written)
        {
            *written = digits;
        }
    }
    let mut select = internal_select("SELECT 1")?;
    select.projection = row.values.drain(..).map(ast::SelectItem::UnnamedExpr).collect();
    target.source = InsertSource::Query(Box::new(syntax::build::query(select)));
    Ok(())
}

/// Resolves the tables of an INSERT and locks the plain ones. A table that does not exist is left out, because USING
/// may create it.
pub(super) async fn resolve_insert_tables(context: &StatementContext, names: &[TableName]) -> Result<InsertTables> {
    let found = resolve::tables(context.plane(), &context.name_scope(), names, Need::Any(Privileges::INSERT)).await?;
    let mut tables = InsertTables::default();
    for (name, found) in names.iter().zip(found) {
        let Some(mut found) = found else {
            // Only a statement that also names a super table can create a table.
            if names.len() > 1 && !name.qualifier.is_empty() && !tables.databases.contains_key(&name.qualifier) {
                crate::commands::objects::check_child_name(context, name)?;
                let database = resolve::database_of(context.plane(), &context.name_scope(), name).await?;
                tables.databases.insert(name.qualifier.clone(), database.id);
            }
            continue;
        };

        if found.plain_table().is_some() {
            found = Box::pin(context.lock_by_name(
                name,
                model::lock::LockMode::Intent,
                true,
                Need::Any(Privileges::INSERT),
            ))
            .await?;
        }

        let TableOrView::Table(table) = found.object else {
            return Err(resolve::view_write_error(&name.name).at(name.position));
        };
        let resolved = table_with_rules(context, &found.database, table);
        tables.insert(name, resolved);
    }
    Ok(tables)
}

/// Combines a table with the rules that its database imposes on rows, such as precision and retention cutoff.
pub(crate) fn table_with_rules(
    context: &StatementContext,
    database: &model::catalog::Database,
    table: model::schema::Table,
) -> ResolvedTable {
    let options = &database.options;
    let suid = match &table {
        model::schema::Table::Relation(relation) => relation.suid,
        model::schema::Table::Child(child) => child.parent.suid,
    };
    let floor = context.plane().catalog().retention_cutoff(
        database,
        suid,
        context.now_us() / 1000 - context.plane().clock_lead_ms(),
    );
    let keep = model::TimeRange { min: floor, max: options.precision.max_ticks() };
    ResolvedTable { database: database.id, precision: options.precision, keep, rules: literal_rules(context), table }
}

/// Returns how the session reads literals in VALUES and TAGS.
pub(crate) fn literal_rules(context: &StatementContext) -> LiteralRules {
    let settings = context.settings.snapshot();
    LiteralRules { is_lenient: settings.tdengine_functions(), tdengine_results: settings.tdengine_results() }
}

/// Writes or buffers the rows of one statement.
pub(crate) async fn write_rows(context: &mut StatementContext, batches: Vec<InsertBatch>) -> Result<Outcome> {
    let batches = fill_all_defaults(context, batches).await?;
    write_complete_rows(context, batches).await
}

/// Checks the constraints of rows that have their defaults, and then writes or buffers them.
pub(super) async fn write_complete_rows(context: &mut StatementContext, batches: Vec<InsertBatch>) -> Result<Outcome> {
    let rows: usize = batches.iter().map(|batch| batch.rows.rows()).sum();
    let duplicates =
        TimeOrderTracker::from_batches(&batches).may_have_duplicates().then(|| duplicate_counter(context, &batches));
    write_batches(context, batches).await?;
    report_duplicates(context, duplicates);
    Ok(Outcome::Command(format!("INSERT 0 {rows}")))
}

pub(super) async fn write_batches(context: &mut StatementContext, batches: Vec<InsertBatch>) -> Result<()> {
    context.authorizer().check_inserted_tags(&batches).await?;
    if batches.iter().any(|batch| is_plain_table(context, batch.rows.suid)) {
        Box::pin(check_new_rows(context, &batches, None)).await?;
    }
    write_checked(context, batches).await.map(drop)
}

/// Evaluates the values that are neither literals nor parameters. The result is keyed by the address of each
/// expression.
async fn evaluate_cells(
    context: &StatementContext,
    insert: &Insert,
    bound: &BoundParameters<'_>,
) -> Result<HashMap<usize, ScalarValue>> {
    let mut cells: Vec<&Expr> = Vec::new();
    for target in &insert.targets {
        if let InsertSource::Values(rows) = &target.source {
            cells.extend(rows.iter().flat_map(|row| &row.values).filter(|expr| !is_literal(expr)));
        }
        if let Some(using) = &target.using {
            cells.extend(using.values.iter().filter(|expr| !is_literal(expr)));
        }
    }

    let items: Vec<_> = cells.iter().map(|expr| ast::SelectItem::UnnamedExpr((*expr).clone())).collect();
    if let Some(values) = evaluate_list(context, &items, bound).await {
        return Ok(cells.into_iter().map(|expr| std::ptr::from_ref(expr) as usize).zip(values).collect());
    }

    // The list cannot be compiled, so queries without FROM evaluate it.
    let mut values = HashMap::with_capacity(cells.len());
    for chunk in cells.chunks(CELLS_PER_QUERY) {
        let mut select = internal_select("SELECT 1")?;
        let mut items = Vec::with_capacity(chunk.len());
        for expr in chunk {
            items.push(ast::SelectItem::UnnamedExpr(inline_parameters(context, (*expr).clone(), bound)?));
        }
        select.projection = items;
        let batches = Box::pin(compute_assigned_values(context, select)).await?;
        let Some(batch) = batches.iter().find(|batch| batch.num_rows() > 0) else {
            return Err(model::Error::internal("a SELECT without FROM returned no row"));
        };

        for (expr, array) in chunk.iter().zip(batch.columns()) {
            let value = ScalarValue::try_from_array(array, 0).map_err(model::Error::internal)?;
            values.insert(std::ptr::from_ref(*expr) as usize, value);
        }
    }
    Ok(values)
}

pub(super) fn table_names(insert: &Insert) -> Vec<TableName> {
    let targets = insert.targets.iter();
    targets
        .flat_map(|target| [Some(&target.table), target.using.as_ref().map(|using| &using.stable)])
        .flatten()
        .cloned()
        .collect()
}

fn reject_unsupported_clauses(insert: &Insert) -> Result<()> {
    for target in &insert.targets {
        if let InsertSource::File(_) = target.source {
            return Err(error!(
                FeatureNotSupported,
                "INSERT … FILE is not allowed, because it would read a file on the server"
            )
            .with_hint("Use COPY … FROM STDIN, or \\copy in psql.")
            .at(target.table.position));
        }
    }
    Ok(())
}
