//! INSERT: the fast path from text, the general path from the AST, and INSERT … SELECT.
//!
//! VALUES are written by [`Session::write_rows`], and query results by [`Session::write_whole`]. Nothing is written
//! until every row has been read and checked.

use std::collections::HashMap;
use std::sync::Arc;

use datafusion::common::ScalarValue;
use model::quick::QuickMap;
use model::{DataType, Precision, Result, Value, error, fail};
use sqlparser::ast::{self, Expr};

use crate::compat;
use crate::session::resolve::{self, Object};
use crate::session::{Parameter, Session};
use crate::staging::Order;
use syntax::insert::template::{self, Given, Open, Template};
use syntax::insert::{self, Batch, Cell, Resolved, Resolver, Straight};
use syntax::literal::{Literal, LiteralRules, radix_to_decimal};
use syntax::pgtype::PgType;
use syntax::pgvalue;
use syntax::statement::{Insert, InsertSource, InsertTarget, Statement, TableName};

/// The resolved tables of an INSERT, indexed by name and then by qualifier.
#[derive(Default)]
pub(in crate::session) struct Tables(QuickMap<String, Vec<(Vec<String>, Resolved)>>);

impl Tables {
    /// Creates a set with one table.
    pub(in crate::session) fn of(name: &TableName, resolved: Resolved) -> Self {
        let mut tables = Self::default();
        tables.put(name, resolved);
        tables
    }

    fn put(&mut self, name: &TableName, resolved: Resolved) {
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

impl Resolver for Tables {
    fn resolve(&self, name: &TableName) -> Option<&Resolved> {
        let same = self.0.get(&name.name)?;
        same.iter().find(|(qualifier, _)| *qualifier == name.qualifier).map(|(_, resolved)| resolved)
    }
}

/// The bound parameters of a statement: the values from Bind and the types from Parse.
pub(in crate::session) struct Bound<'a> {
    pub(in crate::session) values: &'a [Parameter],
    pub(in crate::session) types: &'a [PgType],
}

impl Session {
    /// Runs an INSERT whose text has not been parsed yet (see [`syntax::message::unread_insert`]). If the single-pass
    /// parser cannot handle it, it is parsed like any other message, either to report its error or to run it on a
    /// slower path.
    pub(in crate::session) async fn insert_unread(&mut self, text: &str) -> Result<String> {
        if let Some(batches) = self.insert_straight(syntax::parser::without_end(text)).await {
            return self.write_rows(batches).await;
        }
        let parsed = self.parse_one(text)?;
        let offset = parsed.offset;
        let prepared = Box::pin(self.prepare(parsed, &[])).await?;
        if !prepared.parameters.is_empty() {
            return Err(model::Error::internal("an INSERT without a dollar sign unexpectedly has parameters"));
        }
        let inserted = match &prepared.parsed.statement {
            Statement::InsertValues => self.insert_read(&prepared.parsed.text).await,
            Statement::Insert(insert) => {
                self.insert(Insert::clone(insert), &Bound { values: &[], types: &prepared.parameters }).await
            }
            other => Err(model::Error::internal(format!("an INSERT was parsed as {other:?}"))),
        };
        inserted.map_err(|error| syntax::message::shift(error, offset))
    }

    /// Runs an INSERT … VALUES that may qualify for the fast path.
    pub(in crate::session) async fn insert_text(&mut self, text: &str) -> Result<String> {
        match self.insert_straight(text).await {
            Some(batches) => self.write_rows(batches).await,
            None => self.insert_read(text).await,
        }
    }

    /// Parses the rows of an INSERT … VALUES in a single pass. Returns `None` if the statement is invalid or unusual.
    async fn insert_straight(&self, text: &str) -> Option<Vec<Batch>> {
        let mut straight = Straight::begin(text, &self.reading())?;
        let mut tables = self.insert_tables(&straight.tables()).await.ok()?;
        if straight.rows(&tables)? {
            tables = self.insert_tables(&straight.all_tables()?).await.ok()?;
            while straight.rows(&tables)? {}
        }
        Some(straight.finish())
    }

    /// Runs an INSERT … VALUES from its text with full error reporting. Falls back to the general parser if necessary.
    async fn insert_read(&mut self, text: &str) -> Result<String> {
        if let Some(names) = insert::scan_tables(text) {
            let tables = self.insert_tables(&names).await?;
            let reading = self.reading();
            if let Some(batches) = insert::read(text, &tables, &reading)? {
                return self.write_rows(batches).await;
            }
        }
        let general = syntax::parser::parse_insert(text, &self.parser_options())?;
        self.text = Arc::from(text);
        self.insert(general, &Bound { values: &[], types: &[] }).await
    }

    /// Runs a prepared INSERT whose values are only parameters and literals. In a transaction, the rows of successive
    /// executions accumulate in the session until [`Session::settle`] is called. Returns `None` if the statement must
    /// be run from its AST instead.
    pub(in crate::session) async fn insert_template(
        &mut self,
        template: &Arc<Template>,
        bound: &Bound<'_>,
    ) -> Result<Option<String>> {
        let catalog = self.engine.plane.catalog();
        if !self.open.as_ref().is_some_and(|open| open.is_of(&catalog)) {
            self.settle().await?;
        }
        let known = self.open.as_ref().and_then(|open| open.find(template));
        let table = match known {
            Some(_) => None,
            None => self.insert_tables(std::slice::from_ref(&template.table)).await.ok(),
        };
        let reading = self.reading();
        // The pending rows are put back only after the new rows have been added, so that a failure leaves nothing
        // behind.
        let mut open = self.open.take().unwrap_or_else(|| Open::new(catalog, reading));
        let resolved = table.as_ref().and_then(|tables| tables.resolve(&template.table));
        let Some(at) = known.or_else(|| open.add(template, resolved?)) else {
            self.open = Some(open);
            return Ok(None);
        };
        self.put_parameters(&mut open, at, bound)?;
        if self.transaction.holds() {
            let large = open.is_large();
            self.open = Some(open);
            if large {
                self.settle().await?;
            }
        } else {
            self.write_rows(open.finish()).await?;
        }
        Ok(Some(template.tag()))
    }

    /// A synchronous fast path of [`Session::insert_template`] for repeated executions of a prepared INSERT. It only
    /// converts the parameter values and appends them to the rows still pending from the previous execution. Returns
    /// `None`, without side effects, if the fast path does not apply.
    pub(in crate::session) fn insert_at_once(
        &mut self,
        template: &Arc<Template>,
        bound: &Bound<'_>,
    ) -> Option<Result<String>> {
        let mut open = self.open.take()?;
        let known = if self.transaction.holds() && !open.is_large() { open.find(template) } else { None };
        let Some(at) = known.filter(|_| open.is_of(&self.engine.plane.catalog())) else {
            self.open = Some(open);
            return None;
        };
        Some(self.put_parameters(&mut open, at, bound).map(|()| {
            self.open = Some(open);
            template.tag()
        }))
    }

    /// Converts the parameters of one execution of a prepared INSERT into rows, and appends them to `open`.
    fn put_parameters(&self, open: &mut Open, at: usize, bound: &Bound<'_>) -> Result<()> {
        let mut settings = None;
        open.put(at, &mut |n, column| {
            bound.given(n, column, || settings.get_or_insert_with(|| Arc::new(self.value_settings())).clone())
        })
    }

    /// Moves the rows that prepared INSERTs have accumulated ([`Session::insert_template`]) into the transaction's
    /// write buffer. Must be called before the transaction does anything else.
    ///
    /// # Errors
    ///
    /// As [`Session::write`].
    pub(in crate::session) async fn settle(&mut self) -> Result<()> {
        match self.open.take() {
            Some(open) => self.write_batches(open.finish()).await,
            None => Ok(()),
        }
    }

    /// Runs an INSERT from its AST.
    pub(in crate::session) async fn insert(&mut self, mut insert: Insert, bound: &Bound<'_>) -> Result<String> {
        refuse_clauses(&insert)?;
        insert.targets.iter_mut().try_for_each(|target| self.as_select(target))?;
        for using in insert.targets.iter_mut().filter_map(|target| target.using.as_mut()) {
            using.hidden_tags = self.hidden_tags(using)?;
        }
        let names: Vec<TableName> = names_of(&insert);
        let tables = self.insert_tables(&names).await?;
        self.number_serials(&mut insert, &tables).await?;
        if let [target] = insert.targets.as_slice()
            && let InsertSource::Query(query) = &target.source
        {
            let values = self.parameter_values(bound)?;
            let whole = self.stage_query(target, &tables, query, values, bound.types).await?;
            let rows = whole.rows();
            self.write_whole(whole, false).await?;
            return Ok(format!("INSERT 0 {rows}"));
        }
        let evaluated = self.evaluate_cells(&insert, bound).await?;
        let settings = Arc::new(self.value_settings());
        let mut evaluate = |expr: &Expr, column: &model::schema::Column| match placeholder(expr) {
            Some(n) => bound.cell(n, column, &settings),
            None => match evaluated.get(&(std::ptr::from_ref(expr) as usize)) {
                Some(value) => cell_of(value, column, &settings),
                None => Err(error!(
                    FeatureNotSupported,
                    "expression \"{expr}\" is not supported at this position of an INSERT"
                )),
            },
        };
        let reading = self.reading();
        let batches = insert::from_ast(&insert, &tables, &reading, &mut evaluate)?;
        self.write_rows(batches).await
    }

    /// Rewrites a single VALUES row as a SELECT list if it contains a set-returning function, as PostgreSQL does.
    fn as_select(&self, target: &mut InsertTarget) -> Result<()> {
        let InsertSource::Values(rows) = &mut target.source else { return Ok(()) };
        if !rows.iter().flat_map(|row| &row.values).any(|expr| !is_literal(expr) && compat::gives_rows(expr)) {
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

    /// Resolves the tables of an INSERT. A table that does not exist is left out, because USING may create it.
    pub(super) async fn insert_tables(&self, names: &[TableName]) -> Result<Tables> {
        let found = resolve::tables(self.plane(), &self.database, names).await?;
        let mut tables = Tables::default();
        for (name, found) in names.iter().zip(found) {
            let Some(found) = found else { continue };
            let Object::Table(table) = found.object else {
                return Err(error!(WrongObjectType, "cannot insert into view \"{}\"", name.name).at(name.position));
            };
            let resolved = self.resolved(&found.database, table);
            tables.put(name, resolved);
        }
        Ok(tables)
    }

    /// Combines a table with the rules that its database imposes on rows, such as precision and retention cutoff.
    pub(in crate::session) fn resolved(
        &self,
        database: &model::catalog::Database,
        table: model::schema::Table,
    ) -> Resolved {
        let options = &database.options;
        let suid = match &table {
            model::schema::Table::Relation(relation) => relation.suid,
            model::schema::Table::Child(child) => child.parent.suid,
        };
        let floor = self.plane().catalog().keep_floor(database, suid, self.now_us() / 1000 - self.plane().ahead_ms());
        let keep = model::TimeRange { min: floor, max: options.precision.max_ticks() };
        Resolved { database: database.id, precision: options.precision, keep, rules: self.literal_rules(), table }
    }

    /// Returns how the session reads literals in VALUES and TAGS.
    pub(in crate::session) fn literal_rules(&self) -> LiteralRules {
        let settings = self.settings.now();
        LiteralRules { is_lenient: settings.tdengine_functions(), tdengine_results: settings.tdengine_results() }
    }

    /// Writes or buffers the rows of one statement, and returns the command tag.
    pub(super) async fn write_rows(&mut self, batches: Vec<Batch>) -> Result<String> {
        let rows: usize = batches.iter().map(|batch| batch.rows.rows()).sum();
        let replaced = Order::of(&batches).is_broken().then(|| self.replaced(&batches));
        self.write_batches(batches).await?;
        self.tell_replaced(replaced);
        Ok(format!("INSERT 0 {rows}"))
    }

    /// Fills in defaults, checks constraints, and then writes or buffers the batches.
    pub(super) async fn write_batches(&mut self, mut batches: Vec<Batch>) -> Result<()> {
        if batches.iter().any(|batch| self.has_defaults(batch.rows.suid)) {
            let mut filled = Vec::with_capacity(batches.len());
            for batch in batches {
                filled.push(self.filled(batch).await?);
            }
            batches = filled;
        }
        let _claimed = self.check_batches(&batches).await?;
        self.write_checked(batches).await.map(drop)
    }

    /// Evaluates the values that are neither literals nor parameters. The result is keyed by the address of each
    /// expression.
    async fn evaluate_cells(&self, insert: &Insert, bound: &Bound<'_>) -> Result<HashMap<usize, ScalarValue>> {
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
                let expr = self.with_parameters(Some((*expr).clone()), bound)?;
                items.extend(expr.map(ast::SelectItem::UnnamedExpr));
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
    pub(in crate::session) fn parameter_values(&self, bound: &Bound<'_>) -> Result<Vec<ScalarValue>> {
        let settings = self.value_settings();
        (0..bound.values.len()).map_while(|at| bound.value(at, &settings)).map(|(_, value)| value).collect()
    }
}

impl<'a> Bound<'a> {
    /// Returns the parameter at index `at` as a value for `column`. It is not copied if it already has the right
    /// format.
    fn given(
        &self,
        at: usize,
        column: &model::schema::Column,
        settings: impl FnOnce() -> Arc<pgvalue::ValueSettings>,
    ) -> Result<Given<'a>> {
        let parameter = self.values.get(at);
        match parameter.and_then(|parameter| Some((parameter.binary, parameter.value.as_ref()?))) {
            Some((false, bytes)) if !self.is_converted(at, column) => template::text(bytes),
            Some((true, bytes)) if self.types.get(at) == Some(&column_type(column.data_type)) => {
                Ok(Given::Literal(Literal::Binary(bytes)))
            }
            None if parameter.is_some() => Ok(Given::Literal(Literal::Null)),
            _ => self.cell(at + 1, column, &settings()).map(Given::Cell),
        }
    }
}

impl Bound<'_> {
    /// Returns the type and the decoded value of the parameter at index `at`.
    pub(in crate::session) fn value(
        &self,
        at: usize,
        settings: &pgvalue::ValueSettings,
    ) -> Option<(PgType, Result<ScalarValue>)> {
        let (parameter, pg_type) = (self.values.get(at)?, *self.types.get(at)?);
        let value = match &parameter.value {
            Some(bytes) => pgvalue::decode(pg_type, parameter.binary, bytes, settings),
            None => ScalarValue::try_from(&pg_type.arrow()).map_err(model::Error::internal),
        };
        Some((pg_type, value))
    }

    /// Converts parameter `$n` into a value for `column`.
    fn cell(&self, n: usize, column: &model::schema::Column, settings: &Arc<pgvalue::ValueSettings>) -> Result<Cell> {
        let Some(parameter) = n.checked_sub(1).and_then(|n| self.values.get(n)) else {
            fail!(UndefinedParameter, "there is no parameter ${n}");
        };
        let Some(bytes) = &parameter.value else { return Ok(Cell::Null) };
        if !parameter.binary && !self.is_converted(n - 1, column) {
            return Ok(Cell::Text(bytes.to_vec()));
        }
        let given = self.types.get(n - 1).copied().unwrap_or(PgType::TEXT);
        if given == column_type(column.data_type) {
            return Ok(Cell::Binary(bytes.to_vec()));
        }
        // The declared type differs from the column's type, so decode the declared type and convert it.
        let value = pgvalue::decode(given, parameter.binary, bytes, settings)?;
        cell_of(&value, column, settings)
    }

    /// Returns whether the text of parameter `at` must be converted from its declared type instead of being parsed as
    /// the column's type. For example, `2.5` is rounded for an INT, and `t` becomes `true` in a VARCHAR.
    fn is_converted(&self, at: usize, column: &model::schema::Column) -> bool {
        let Some(given) = self.types.get(at).copied() else { return false };
        let to = column_type(column.data_type);
        let whole = matches!(to, PgType::INT2 | PgType::INT4 | PgType::INT8);
        let text = matches!(to, PgType::VARCHAR | PgType::TEXT);
        match given {
            PgType::BOOL => text,
            PgType::NUMERIC => whole,
            PgType::FLOAT4 | PgType::FLOAT8 => {
                given != to && (whole || text || matches!(to, PgType::FLOAT4 | PgType::FLOAT8 | PgType::NUMERIC))
            }
            _ => false,
        }
    }
}

/// Returns the PostgreSQL type that clients see for a column type.
pub(in crate::session) fn column_type(data_type: DataType) -> PgType {
    match data_type {
        DataType::Varchar(_) | DataType::NChar(_) => PgType::VARCHAR,
        DataType::Char(_) => PgType::BPCHAR,
        DataType::Json => PgType::JSON,
        DataType::Jsonb => PgType::JSONB,
        other => PgType::of_arrow(&other.arrow(Precision::Micro)),
    }
}

/// Converts a value computed by a query into a cell of `column`.
pub(super) fn cell_of(
    value: &ScalarValue,
    column: &model::schema::Column,
    settings: &Arc<pgvalue::ValueSettings>,
) -> Result<Cell> {
    if value.is_null() {
        return Ok(Cell::Null);
    }
    if let Some(cell) = super::coerce::assigned(value, column)? {
        return Ok(cell);
    }
    Ok(match value {
        ScalarValue::Boolean(Some(yes)) => Cell::Value(Value::Bool(*yes)),
        ScalarValue::Int8(Some(n)) => Cell::Value(Value::Int(i64::from(*n))),
        ScalarValue::Int16(Some(n)) => Cell::Value(Value::Int(i64::from(*n))),
        ScalarValue::Int32(Some(n)) => Cell::Value(Value::Int(i64::from(*n))),
        ScalarValue::Int64(Some(n)) => Cell::Value(Value::Int(*n)),
        ScalarValue::UInt64(Some(n)) => Cell::Value(Value::UInt(*n)),
        ScalarValue::Float64(Some(x)) if !super::coerce::is_plain_text(column.data_type) => {
            Cell::Value(Value::Float(*x))
        }
        ScalarValue::Utf8(Some(text)) | ScalarValue::Utf8View(Some(text)) | ScalarValue::LargeUtf8(Some(text)) => {
            Cell::Text(text.clone().into_bytes())
        }
        ScalarValue::Binary(Some(bytes)) | ScalarValue::BinaryView(Some(bytes)) => {
            Cell::Value(Value::Bytes(bytes.clone()))
        }
        other => match pgvalue::scalar_text(other, settings)? {
            Some(text) => Cell::Text(text.into_bytes()),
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
fn placeholder(expr: &Expr) -> Option<usize> {
    let Expr::Value(value) = expr else { return None };
    let ast::Value::Placeholder(name) = &value.value else { return None };
    name.strip_prefix('$')?.parse().ok()
}

fn names_of(insert: &Insert) -> Vec<TableName> {
    let targets = insert.targets.iter();
    targets
        .flat_map(|target| [Some(&target.table), target.using.as_ref().map(|using| &using.stable)])
        .flatten()
        .cloned()
        .collect()
}

fn refuse_clauses(insert: &Insert) -> Result<()> {
    if insert.returning {
        fail!(FeatureNotSupported, "INSERT … RETURNING is not supported");
    }
    if insert.on_conflict.is_some() {
        return Err(error!(FeatureNotSupported, "INSERT … ON CONFLICT is not supported")
            .with_hint("In a time series, a row with an existing timestamp updates the old row without ON CONFLICT."));
    }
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
