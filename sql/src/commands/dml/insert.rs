//! INSERT: the fast path from text, the general path from the AST, and INSERT … SELECT.
//!
//! VALUES are written by [`Session::write_rows`], and query results by [`Session::write_staged`]. Nothing is written
//! until every row has been read and checked.

use std::collections::HashMap;
use std::sync::Arc;

use datafusion::common::ScalarValue;
use model::access::Privileges;
use model::fast_hash::FastMap;
use model::{DataType, Result, Value, error, fail};
use sqlparser::ast::{self, Expr};

use super::identity;
use super::upsert;
use crate::session::{Outcome, Parameter, Session};
use crate::staging::TimeOrderTracker;
use crate::statement::constraints::check_new_rows;
use crate::statement::resolve::{self, TableOrView};
use sql_context::access::Need;
use sql_query::compat;
use syntax::insert::template::{self, BoundValue, InsertBuffer, InsertTemplate};
use syntax::insert::{self, CellValue, FastInsertParser, InsertBatch, ResolvedTable, TableResolver};
use syntax::literal::{Literal, LiteralRules, radix_to_decimal};
use syntax::pgtype::PgType;
use syntax::pgvalue;
use syntax::statement::{Insert, InsertSource, InsertTarget, Statement, TableName};

/// The tables that an INSERT writes to, looked up by table name and then by the database or schema prefix written
/// before it.
#[derive(Default)]
pub(crate) struct InsertTables(FastMap<String, Vec<(Vec<String>, ResolvedTable)>>);

impl InsertTables {
    /// Creates a set with one table.
    pub(crate) fn single(name: &TableName, resolved: ResolvedTable) -> Self {
        let mut tables = Self::default();
        tables.insert(name, resolved);
        tables
    }

    fn insert(&mut self, name: &TableName, resolved: ResolvedTable) {
        let same = match self.0.get_mut(&name.name) {
            Some(same) => same,
            None => self.0.entry(name.name.clone()).or_default(),
        };
        match same.iter_mut().find(|(qualifier, _)| *qualifier == name.qualifier) {
            Some((_, known)) => *known = resolved,
            None => same.push((name.qualifier.clone(), resolved)),
        }
    }
}

impl TableResolver for InsertTables {
    fn resolve(&self, name: &TableName) -> Option<&ResolvedTable> {
        let same = self.0.get(&name.name)?;
        same.iter().find(|(qualifier, _)| *qualifier == name.qualifier).map(|(_, resolved)| resolved)
    }
}

/// The bound parameters of a statement: the values from Bind and the types from Parse.
pub(crate) struct BoundParameters<'a> {
    pub(crate) values: &'a [Parameter],
    pub(crate) types: &'a [PgType],
}

impl Session {
    /// Runs an INSERT that the session has not parsed yet (see [`syntax::message::take_unparsed_insert`]). Tries the
    /// fast parser, which converts text directly into rows. If that fails, the general parser handles the statement or
    /// reports its error.
    pub(crate) async fn insert_unparsed(&mut self, text: &str) -> Result<Outcome> {
        if let Some(batches) = self.parse_fast_insert(syntax::parser::trim_terminator(text)).await {
            return self.write_rows(batches).await;
        }
        let parsed = self.parse_one(text)?;
        let offset = parsed.offset;
        let prepared = Box::pin(self.prepare(parsed, &[])).await?;
        if !prepared.parameters.is_empty() {
            return Err(model::Error::internal("an INSERT without a dollar sign unexpectedly has parameters"));
        }
        let inserted = match &prepared.parsed.statement {
            Statement::Compound(statement) => {
                crate::session::compound::run(self, statement, &BoundParameters { values: &[], types: &[] }).await
            }
            Statement::InsertValues => self.parse_and_insert(&prepared.parsed.text).await,
            Statement::Insert(insert) => {
                self.insert(Insert::clone(insert), &BoundParameters { values: &[], types: &prepared.parameters }).await
            }
            other => Err(model::Error::internal(format!("an INSERT was parsed as {other:?}"))),
        };
        inserted.map_err(|error| syntax::message::shift_position(error, offset))
    }

    /// Runs an INSERT … VALUES from its text. Tries the fast parser that builds no AST first, and falls back to slower
    /// parsers.
    pub(crate) async fn insert_text(&mut self, text: &str) -> Result<Outcome> {
        match self.parse_fast_insert(text).await {
            Some(batches) => self.write_rows(batches).await,
            None => self.parse_and_insert(text).await,
        }
    }

    /// Converts the text of an INSERT … VALUES directly into rows, without an AST. Returns `None` on any error or
    /// unsupported syntax, and the caller must then use a slower parser.
    async fn parse_fast_insert(&self, text: &str) -> Option<Vec<InsertBatch>> {
        let mut straight = FastInsertParser::begin(text, &self.literal_context())?;
        let mut tables = self.resolve_insert_tables(&straight.tables()).await.ok()?;
        if straight.read_rows(&tables)? {
            tables = self.resolve_insert_tables(&straight.all_tables()?).await.ok()?;
            while straight.read_rows(&tables)? {}
        }
        Some(straight.finish()).filter(|batches| identity::check_batches(&self.plane().catalog(), batches).is_ok())
    }

    /// Runs an INSERT … VALUES that the fastest parser gave up on. Uses a slower text parser that reports errors, or
    /// builds an AST if that parser does not support the syntax either.
    async fn parse_and_insert(&mut self, text: &str) -> Result<Outcome> {
        if let Some(names) = insert::scan_tables(text) {
            let tables = self.resolve_insert_tables(&names).await?;
            let reading = self.literal_context();
            if let Some(batches) = insert::read(text, &tables, &reading)? {
                identity::check_batches(&self.plane().catalog(), &batches)?;
                return self.write_rows(batches).await;
            }
        }
        let general = syntax::parser::parse_insert(text, &self.parser_options())?;
        self.text = Arc::from(text);
        self.insert(general, &BoundParameters { values: &[], types: &[] }).await
    }

    /// Runs a prepared INSERT whose values are only parameters and literals. In a transaction, the rows of successive
    /// executions accumulate in the session until [`Session::flush_pending_rows`] is called. Returns `None` if the
    /// statement must be run from its AST instead.
    pub(crate) async fn insert_template(
        &mut self,
        template: &Arc<InsertTemplate>,
        bound: &BoundParameters<'_>,
    ) -> Result<Option<String>> {
        let catalog = self.plane().catalog();
        if !self.pending_rows.as_ref().is_some_and(|open| open.matches_catalog(&catalog)) {
            self.flush_pending_rows().await?;
        }
        let known = self.pending_rows.as_ref().and_then(|open| open.find_template(template));
        let table = match known {
            Some(_) => None,
            None => self.resolve_insert_tables(std::slice::from_ref(&template.table)).await.ok(),
        };
        let reading = self.literal_context();
        // The pending rows are put back only after the new rows have been added, so that a failure leaves nothing
        // behind.
        let mut open = self.pending_rows.take().unwrap_or_else(|| InsertBuffer::new(catalog, reading));
        open.set_context(reading);
        let resolved = table.as_ref().and_then(|tables| tables.resolve(&template.table));
        identity::check_template(template, resolved)?;
        let Some(at) = known.or_else(|| open.add_template(template, resolved?)) else {
            self.pending_rows = Some(open);
            return Ok(None);
        };
        self.add_pending_rows(&mut open, at, bound)?;
        if self.transaction.is_open() {
            let large = open.is_large();
            self.pending_rows = Some(open);
            if large {
                self.flush_pending_rows().await?;
            }
        } else {
            self.write_rows(open.finish()).await?;
        }
        Ok(Some(template.command_tag()))
    }

    /// A synchronous fast path of [`Session::insert_template`] for repeated executions of a prepared INSERT. It only
    /// converts the parameter values and appends them to the rows still pending from the previous execution. Returns
    /// `None`, without side effects, if the fast path does not apply.
    pub(crate) fn try_insert_sync(
        &mut self,
        template: &Arc<InsertTemplate>,
        bound: &BoundParameters<'_>,
    ) -> Option<Result<String>> {
        let mut open = self.pending_rows.take()?;
        let known = if self.transaction.is_open() && !open.is_large() { open.find_template(template) } else { None };
        let Some(at) = known.filter(|_| open.matches_catalog(&self.plane().catalog())) else {
            self.pending_rows = Some(open);
            return None;
        };
        Some(self.add_pending_rows(&mut open, at, bound).map(|()| {
            self.pending_rows = Some(open);
            template.command_tag()
        }))
    }

    /// Appends the rows of one execution of a prepared INSERT to the buffer `open`, using the `bound` parameter values.
    /// `at` is the index under which the buffer has registered that statement.
    fn add_pending_rows(&self, open: &mut InsertBuffer, at: usize, bound: &BoundParameters<'_>) -> Result<()> {
        let mut settings = None;
        open.append_rows(at, &mut |n, column| {
            bound
                .value_for_column(n, column, || settings.get_or_insert_with(|| Arc::new(self.value_settings())).clone())
        })
    }

    /// Moves the rows that prepared INSERTs have accumulated ([`Session::insert_template`]) into the transaction's
    /// write buffer. Must be called before the transaction does anything else.
    ///
    /// # Errors
    ///
    /// As [`Session::write`].
    pub(crate) async fn flush_pending_rows(&mut self) -> Result<()> {
        match self.pending_rows.take() {
            Some(open) => self.write_batches(open.finish()).await,
            None => Ok(()),
        }
    }

    /// Runs an INSERT from its AST.
    pub(crate) async fn insert(&mut self, mut insert: Insert, bound: &BoundParameters<'_>) -> Result<Outcome> {
        reject_unsupported_clauses(&insert)?;
        insert.targets.iter_mut().try_for_each(|target| self.values_to_select(target))?;
        for using in insert.targets.iter_mut().filter_map(|target| target.using.as_mut()) {
            using.hidden_tags = self.hidden_tags(using)?;
        }
        let names: Vec<TableName> = table_names(&insert);
        let tables = self.resolve_insert_tables(&names).await?;
        identity::check_insert(&mut insert, &tables)?;
        let has_conflict_clause = upsert::is_needed(&insert, &tables);
        if let [target] = insert.targets.as_slice()
            && let InsertSource::Query(query) = &target.source
        {
            let values = self.parameter_values(bound)?;
            let whole = self.stage_query(target, &tables, query, values, bound.types).await?;
            if has_conflict_clause {
                let reserved = self.engine.memory().query_reservation("the rows of ON CONFLICT");
                let batches = super::inserted_rows::load_staged_rows(&whole, &reserved).await?;
                drop(whole);
                return upsert::run(self, &insert, batches, bound).await;
            }
            let rows = whole.rows();
            let returned = Box::pin(self.return_staged_rows(&insert, &whole, bound)).await?;
            self.write_staged(whole, false).await?;
            return Ok(returned.map_or_else(|| Outcome::Command(format!("INSERT 0 {rows}")), Outcome::Rows));
        }
        let evaluated = self.evaluate_cells(&insert, bound).await?;
        let settings = Arc::new(self.value_settings());
        let mut evaluate = |expr: &Expr, column: &model::schema::Column| match parameter_number(expr) {
            Some(n) => bound.cell(n, column, &settings),
            None => match evaluated.get(&(std::ptr::from_ref(expr) as usize)) {
                Some(value) => scalar_to_cell(value, column, &settings),
                None => Err(error!(
                    FeatureNotSupported,
                    "expression \"{expr}\" is not supported at this position of an INSERT"
                )),
            },
        };
        let reading = self.literal_context();
        let batches = insert::from_ast(&insert, &tables, &reading, &mut evaluate)?;
        let batches = self.fill_all_defaults(batches).await?;
        if has_conflict_clause {
            return upsert::run(self, &insert, batches, bound).await;
        }
        if insert.returning.is_empty() {
            return self.write_complete_rows(batches).await;
        }
        let returned = Box::pin(self.return_inserted_rows(&insert, &batches, bound)).await?;
        self.write_complete_rows(batches).await?;
        Ok(Outcome::Rows(returned))
    }

    /// Rewrites a single VALUES row as a SELECT list if it contains a set-returning function, as PostgreSQL does.
    fn values_to_select(&self, target: &mut InsertTarget) -> Result<()> {
        let InsertSource::Values(rows) = &mut target.source else { return Ok(()) };
        if !rows
            .iter()
            .flat_map(|row| &row.values)
            .any(|expr| !is_literal(expr) && compat::contains_set_returning(expr))
        {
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
        let mut select = self.internal_select("SELECT 1")?;
        select.projection = row.values.drain(..).map(ast::SelectItem::UnnamedExpr).collect();
        target.source = InsertSource::Query(Box::new(syntax::build::query(select)));
        Ok(())
    }

    /// Resolves the tables of an INSERT and locks the plain ones. A table that does not exist is left out, because USING
    /// may create it.
    pub(super) async fn resolve_insert_tables(&self, names: &[TableName]) -> Result<InsertTables> {
        let found = resolve::tables(self.plane(), &self.name_scope(), names, Need::Any(Privileges::INSERT)).await?;
        let mut tables = InsertTables::default();
        for (name, found) in names.iter().zip(found) {
            let Some(mut found) = found else {
                // Only a statement that also names a super table can create a table.
                if names.len() > 1 {
                    crate::commands::objects::check_child_name(self, name)?;
                }
                continue;
            };
            if found.plain_table().is_some() {
                found = Box::pin(self.lock_by_name(
                    name,
                    model::lock::LockMode::Intent,
                    true,
                    Need::Any(Privileges::INSERT),
                ))
                .await?;
            }
            let TableOrView::Table(table) = found.object else {
                return Err(error!(WrongObjectType, "cannot insert into view \"{}\"", name.name).at(name.position));
            };
            let resolved = self.table_with_rules(&found.database, table);
            tables.insert(name, resolved);
        }
        Ok(tables)
    }

    /// Combines a table with the rules that its database imposes on rows, such as precision and retention cutoff.
    pub(crate) fn table_with_rules(
        &self,
        database: &model::catalog::Database,
        table: model::schema::Table,
    ) -> ResolvedTable {
        let options = &database.options;
        let suid = match &table {
            model::schema::Table::Relation(relation) => relation.suid,
            model::schema::Table::Child(child) => child.parent.suid,
        };
        let floor = self.plane().catalog().retention_cutoff(
            database,
            suid,
            self.now_us() / 1000 - self.plane().clock_lead_ms(),
        );
        let keep = model::TimeRange { min: floor, max: options.precision.max_ticks() };
        ResolvedTable { database: database.id, precision: options.precision, keep, rules: self.literal_rules(), table }
    }

    /// Returns how the session reads literals in VALUES and TAGS.
    pub(crate) fn literal_rules(&self) -> LiteralRules {
        let settings = self.settings.snapshot();
        LiteralRules { is_lenient: settings.tdengine_functions(), tdengine_results: settings.tdengine_results() }
    }

    /// Writes or buffers the rows of one statement.
    pub(super) async fn write_rows(&mut self, batches: Vec<InsertBatch>) -> Result<Outcome> {
        let batches = self.fill_all_defaults(batches).await?;
        self.write_complete_rows(batches).await
    }

    /// Checks the constraints of rows that have their defaults, and then writes or buffers them.
    pub(super) async fn write_complete_rows(&mut self, batches: Vec<InsertBatch>) -> Result<Outcome> {
        let rows: usize = batches.iter().map(|batch| batch.rows.rows()).sum();
        let replaced =
            TimeOrderTracker::from_batches(&batches).may_have_duplicates().then(|| self.duplicate_counter(&batches));
        self.write_batches(batches).await?;
        self.report_duplicates(replaced);
        Ok(Outcome::Command(format!("INSERT 0 {rows}")))
    }

    async fn write_batches(&mut self, batches: Vec<InsertBatch>) -> Result<()> {
        self.authorizer().check_inserted_tags(&batches).await?;
        if batches.iter().any(|batch| self.is_plain_table(batch.rows.suid)) {
            Box::pin(check_new_rows(self, &batches, None)).await?;
        }
        self.write_checked(batches).await.map(drop)
    }

    /// Evaluates the values that are neither literals nor parameters. The result is keyed by the address of each
    /// expression.
    async fn evaluate_cells(
        &self,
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
        let mut values = HashMap::with_capacity(cells.len());
        // DataFusion is slow to plan many columns, so evaluate a few hundred at a time.
        for some in cells.chunks(256) {
            let mut select = self.internal_select("SELECT 1")?;
            let mut items = Vec::with_capacity(some.len());
            for expr in some {
                items.push(ast::SelectItem::UnnamedExpr(self.inline_parameters((*expr).clone(), bound)?));
            }
            select.projection = items;
            let batches = self.run_internal(select, Vec::new()).await?;
            let Some(batch) = batches.iter().find(|batch| batch.num_rows() > 0) else {
                return Err(model::Error::internal("a SELECT without FROM returned no row"));
            };
            for (expr, array) in some.iter().zip(batch.columns()) {
                let value = ScalarValue::try_from_array(array, 0).map_err(model::Error::internal)?;
                values.insert(std::ptr::from_ref(*expr) as usize, value);
            }
        }
        Ok(values)
    }

    /// Decodes the bound parameters into values for a query.
    pub(crate) fn parameter_values(&self, bound: &BoundParameters<'_>) -> Result<Vec<ScalarValue>> {
        let settings = self.value_settings();
        (0..bound.values.len()).map_while(|at| bound.value(at, &settings)).map(|(_, value)| value).collect()
    }
}

impl<'a> BoundParameters<'a> {
    /// Returns the bound parameter with the zero-based index `at` as a value for `column`. Its bytes are borrowed
    /// unless they need a type conversion.
    fn value_for_column(
        &self,
        at: usize,
        column: &model::schema::Column,
        settings: impl FnOnce() -> Arc<pgvalue::ValueSettings>,
    ) -> Result<BoundValue<'a>> {
        let parameter = self.values.get(at);
        match parameter.and_then(|parameter| Some((parameter.binary, parameter.value.as_ref()?))) {
            Some((false, bytes)) if !self.needs_conversion(at, column) => template::text_parameter(bytes),
            Some((true, bytes)) if self.types.get(at) == Some(&column_type(column.data_type)) => {
                Ok(BoundValue::Literal(Literal::Binary(bytes)))
            }
            None if parameter.is_some() => Ok(BoundValue::Literal(Literal::Null)),
            _ => self.cell(at + 1, column, &settings()).map(BoundValue::Cell),
        }
    }
}

impl BoundParameters<'_> {
    /// Returns the type and the decoded value of the parameter at index `at`.
    pub(crate) fn value(&self, at: usize, settings: &pgvalue::ValueSettings) -> Option<(PgType, Result<ScalarValue>)> {
        let (parameter, pg_type) = (self.values.get(at)?, *self.types.get(at)?);
        let value = match &parameter.value {
            Some(bytes) => pgvalue::decode(pg_type, parameter.binary, bytes, settings),
            None => ScalarValue::try_from(&pg_type.arrow()).map_err(model::Error::internal),
        };
        Some((pg_type, value))
    }

    /// Converts parameter `$n` into a value for `column`.
    fn cell(
        &self,
        n: usize,
        column: &model::schema::Column,
        settings: &Arc<pgvalue::ValueSettings>,
    ) -> Result<CellValue> {
        let Some(parameter) = n.checked_sub(1).and_then(|n| self.values.get(n)) else {
            fail!(UndefinedParameter, "there is no parameter ${n}");
        };
        let Some(bytes) = &parameter.value else { return Ok(CellValue::Null) };
        if !parameter.binary && !self.needs_conversion(n - 1, column) {
            return Ok(CellValue::Text(bytes.to_vec()));
        }
        let given = self.types.get(n - 1).copied().unwrap_or(PgType::TEXT);
        if given == column_type(column.data_type) {
            return Ok(CellValue::Binary(bytes.to_vec()));
        }
        // The declared type differs from the column's type, so decode the declared type and convert it.
        let value = pgvalue::decode(given, parameter.binary, bytes, settings)?;
        scalar_to_cell(&value, column, settings)
    }

    /// Returns whether the text parameter with index `at` must be parsed as its declared type and then cast, rather
    /// than parsed as the column's type. For example, a numeric `2.5` is rounded for an INT column, and a boolean `t`
    /// becomes `true` in a VARCHAR.
    fn needs_conversion(&self, at: usize, column: &model::schema::Column) -> bool {
        let Some(given) = self.types.get(at).copied() else { return false };
        let to = column_type(column.data_type);
        let whole = matches!(to, PgType::INT2 | PgType::INT4 | PgType::INT8);
        let text = matches!(to, PgType::VARCHAR | PgType::TEXT);
        match given {
            PgType::BOOL => text,
            PgType::TIMESTAMPTZ => matches!(to, PgType::TIMESTAMP | PgType::TIME),
            PgType::NUMERIC => whole,
            PgType::FLOAT4 | PgType::FLOAT8 => {
                given != to && (whole || text || matches!(to, PgType::FLOAT4 | PgType::FLOAT8 | PgType::NUMERIC))
            }
            _ => false,
        }
    }
}

/// Returns the PostgreSQL type that clients see for a column type.
pub(crate) fn column_type(data_type: DataType) -> PgType {
    PgType::from_column_type(data_type).0
}

/// Converts a value computed by a query into a cell of `column`.
pub(super) fn scalar_to_cell(
    value: &ScalarValue,
    column: &model::schema::Column,
    settings: &Arc<pgvalue::ValueSettings>,
) -> Result<CellValue> {
    if value.is_null() {
        return Ok(CellValue::Null);
    }
    if let Some(cell) = crate::values::coerce::assignment_cast(value, column)? {
        return Ok(cell);
    }
    Ok(match value {
        ScalarValue::Boolean(Some(yes)) => CellValue::Value(Value::Bool(*yes)),
        ScalarValue::Int8(Some(n)) => CellValue::Value(Value::Int(i64::from(*n))),
        ScalarValue::Int16(Some(n)) => CellValue::Value(Value::Int(i64::from(*n))),
        ScalarValue::Int32(Some(n)) => CellValue::Value(Value::Int(i64::from(*n))),
        ScalarValue::Int64(Some(n)) => CellValue::Value(Value::Int(*n)),
        ScalarValue::UInt64(Some(n)) => CellValue::Value(Value::UInt(*n)),
        ScalarValue::Float64(Some(x)) if !column.data_type.is_plain_text() => CellValue::Value(Value::Float(*x)),
        ScalarValue::Utf8(Some(text)) | ScalarValue::Utf8View(Some(text)) | ScalarValue::LargeUtf8(Some(text)) => {
            CellValue::Text(text.clone().into_bytes())
        }
        ScalarValue::Binary(Some(bytes)) | ScalarValue::BinaryView(Some(bytes)) => {
            CellValue::Value(Value::Bytes(bytes.clone()))
        }
        ScalarValue::List(_) if matches!(column.data_type, DataType::Array(_)) => {
            let texts = crate::values::coerce::assignment_text(
                &value.to_array().map_err(model::Error::internal)?,
                column,
                settings,
            )?;
            CellValue::Text(texts.value(0).into())
        }
        other => match pgvalue::scalar_text(other, settings)? {
            Some(text) => CellValue::Text(text.into_bytes()),
            None => fail!(
                DatatypeMismatch,
                "column \"{}\" is of type {} but expression is of type {}",
                column.name,
                column.data_type,
                other.data_type()
            ),
        },
    })
}

/// Returns whether `expr` is a literal that [`insert::from_ast`] can read without evaluating a query.
fn is_literal(expr: &Expr) -> bool {
    match expr {
        Expr::Value(_) => true,
        Expr::UnaryOp { op: ast::UnaryOperator::Minus | ast::UnaryOperator::Plus, expr } => is_literal(expr),
        Expr::Identifier(name) => ["now", "today", "default"].contains(&name.value.to_ascii_lowercase().as_str()),
        _ => insert::is_literal_with_durations(expr),
    }
}

/// Returns `n` if `expr` is the parameter `$n`.
pub(super) fn parameter_number(expr: &Expr) -> Option<usize> {
    let Expr::Value(value) = expr else { return None };
    let ast::Value::Placeholder(name) = &value.value else { return None };
    name.strip_prefix('$')?.parse().ok()
}

fn table_names(insert: &Insert) -> Vec<TableName> {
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
