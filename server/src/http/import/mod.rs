//! The console's import: `/api/import/detect` proposes statements for a sample, and `/api/import` loads the file.
//!
//! The server keeps nothing between the two. The second repeats the detection for the columns that its COPY names.

mod upload;

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::routing::post;
use futures::TryStreamExt;
use model::{Error, Result, error, fail};
use serde::Deserialize;
use serde_json::{Value, json};
use sql::values::Outcome;
use syntax::parser::{parse_statement, trim_terminator};
use syntax::pgvalue::{CopyFormat, column_text};
use syntax::statement::{ColumnName, ParsedStatement, ParserOptions, Statement};
use tokio::task::block_in_place;

use super::HttpState;
use super::body::BodyReader;
use super::error::HttpResult;
use super::login::Client;
use super::response::respond_json;
use super::session::HttpSession;
use crate::import::{
    Change, Destination, DuplicateFinder, DuplicatePolicy, FieldSource, ImportOptions, ImportPlan, Layout, Profile,
    QueryRunner, Question, Record, RowConverter, SAMPLE_BYTES, StoredRows, TablePath, ask_encoding,
};
use upload::Upload;

const PREVIEW_ROWS: usize = 10;
/// The number of rejected lines that are listed, and the number of bytes shown of each.
const REJECTED_MAX: usize = 1000;
const REJECTED_BYTES_MAX: usize = 200;
/// The number of rows that are compared with each other if the file is not in time order.
const KEYS_MAX: usize = 500_000;
const RECORD_BYTES_MAX: usize = 4 << 20;
/// Each of the first blocks of a file reserves its size in memory, for the keys and for a long record.
const RESERVED_BLOCKS_MAX: usize = 16;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DetectRequest {
    database: String,
    table: String,
    #[serde(default)]
    options: ImportOptions,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ImportRequest {
    copy: String,
    /// The source in the file of each column of `copy`.
    sources: Vec<FieldSource>,
    #[serde(default)]
    options: ImportOptions,
}

pub(super) fn routes() -> Router<HttpState> {
    Router::new()
        .route("/api/import/detect", post(|client: Client, body: Body| handle_upload(client, body, false)))
        .route("/api/import", post(|client: Client, body: Body| handle_upload(client, body, true)))
}

async fn handle_upload(client: Client, body: Body, writes: bool) -> HttpResult {
    let mut upload = Upload::new(BodyReader::new(&client, body, u64::MAX)?);
    let answer = async {
        let _memory = client.memory().reserve_message(4 * SAMPLE_BYTES)?;
        if writes { import_file(&client, &mut upload).await } else { detect_sample(&client, &mut upload).await }
    };
    let answer = Box::pin(answer).await;
    upload.discard_rest();
    Ok(respond_json(&answer?))
}

async fn open_session(client: &Client, path: &TablePath, options: &ImportOptions) -> Result<HttpSession> {
    let database =
        Some(path.database.as_str()).filter(|name| client.server.engine.plane().catalog().database(name).is_some());
    client.open_session(database, &[("dialect", "postgresql"), ("TimeZone", &options.parse_timezone()?.name())]).await
}

async fn detect_sample(client: &Client, upload: &mut Upload) -> HttpResult<Value> {
    let DetectRequest { database, table, options } = upload.read_request().await?;
    let path = TablePath { database, schema: None, name: table };
    let table = Destination::look_up(&mut open_session(client, &path, &options).await?, path).await?;
    let mut sample = upload.read_block().await?;
    sample.truncate(SAMPLE_BYTES);
    Ok(block_in_place(|| describe_proposal(&sample, &table, &options))?)
}

fn describe_proposal(sample: &[u8], table: &Destination, options: &ImportOptions) -> Result<Value> {
    let mut answer = json!({
        "summary": "", "warnings": [], "create": null, "copy": null, "sources": [], "columns": [],
        "preview": [], "rows": 0, "replaced_rows": 0, "rejected_count": 0, "rejected": [],
    });
    if let Some(question) = ask_encoding(sample, options) {
        answer["questions"] = json!([question]);
        return Ok(answer);
    }
    let layout = Layout::detect(sample, options)?;
    answer["summary"] = json!(layout.describe());
    let plan =
        ImportPlan::new(&Profile::from_sample(sample, layout, options)?, table)?.examine_repeated_hours(sample)?;
    if !plan.questions.is_empty() {
        answer["questions"] = json!(plan.questions);
        return Ok(answer);
    }
    let mut checker = RowChecker::new(&plan, u64::MAX)?;
    let mut preview = Vec::new();
    plan.layout.read_rows().feed(sample, sample.len() < SAMPLE_BYTES, |record| {
        if checker.check_record(record)? && preview.len() < PREVIEW_ROWS {
            preview.push(checker.converter.values().collect::<Value>());
        }
        Ok(())
    })?;
    let question = checker.finish(table.columns.is_empty()).or_else(|| options.ask_consent(checker.list_changes()));
    let columns = plan
        .mapping
        .iter()
        .map(|(_, column)| json!({"name": column.name, "type": column.data_type.to_string(), "role": column.role}));
    answer = checker.describe_outcome();
    answer["summary"] = json!(plan.describe());
    answer["questions"] = json!(question.as_slice());
    answer["create"] = json!(Some(plan.create.join("\n")).filter(|statements| !statements.is_empty()));
    answer["copy"] = json!(plan.format_copy());
    answer["sources"] = plan.mapping.iter().map(|(source, _)| json!(source)).collect();
    answer["columns"] = columns.collect();
    answer["preview"] = json!(preview);
    Ok(answer)
}

async fn import_file(client: &Client, upload: &mut Upload) -> HttpResult<Value> {
    let request: ImportRequest = upload.read_request().await?;
    let copy = parse_statement(trim_terminator(&request.copy), &ParserOptions::default())?;
    let (path, names) = inspect_copy(&copy, request.sources.len())?;
    let mut session = open_session(client, &path, &request.options).await?;
    let statement = session.parse_one(request.copy.clone()).await?;
    let table = Destination::look_up(&mut session, path).await?;
    let block = upload.read_block().await?;
    let plan = block_in_place(|| plan_import(&block[..block.len().min(SAMPLE_BYTES)], &request, &table, names))?;
    let mut checker = RowChecker::new(&plan, plan.options.max_errors)?;
    let stored = StoredRows::count(&mut session, table.key().map(|_| table.path.clone()).as_slice(), None).await;
    let copied = copy_rows(client, &mut session, statement, &mut checker, upload, block).await;
    let notices = session.finish(copied.as_ref().map(|()| checker.rows).map_err(|failure| failure.error.state())).await;
    copied?;
    checker.warnings.extend(notices.into_iter().map(|notice| notice.message));
    checker.warnings.extend(stored.describe_replaced(&mut session, checker.rows - checker.finder.replaced).await);
    Ok(checker.describe_outcome())
}

/// Returns the table and the columns of a COPY. Its options must suit the converted rows, and not the file.
fn inspect_copy(statement: &Statement, width: usize) -> Result<(TablePath, &[ColumnName])> {
    if let Statement::Copy(copy) = statement
        && let (true, Some(table), Some(columns), None) = (copy.is_from, &copy.table, &copy.columns, copy.encoding)
        && columns.len() == width
        && matches!(&copy.format, CopyFormat::Text { delimiter: b'\t', null, header: false } if null == "\\N")
        && !(copy.input.ignores_errors
            || copy.input.decimal_comma
            || copy.input.skip > 0
            || copy.input.time_format.is_some())
    {
        return Ok((TablePath::from_name(table.clone())?, columns));
    }
    Err(error!(
        InvalidParameterValue,
        "the statement must be a COPY FROM STDIN of {width} columns, with no option but TABLE_NAMES"
    )
    .with_hint("Change only the names in it. The options of the import say how the file is read."))
}

fn plan_import(
    sample: &[u8],
    request: &ImportRequest,
    table: &Destination,
    names: &[ColumnName],
) -> Result<ImportPlan> {
    if table.columns.is_empty() {
        fail!(UndefinedTable, "table {} does not exist", table.path);
    }
    let mut mapping = Vec::new();
    for (source, ColumnName { name, .. }) in request.sources.iter().zip(names) {
        let Some(column) = table.columns.iter().find(|column| column.name == *name) else {
            fail!(UndefinedColumn, "column \"{name}\" of table {} does not exist", table.path);
        };
        mapping.push((*source, column.clone()));
    }
    if let Some(question) = ask_encoding(sample, &request.options) {
        fail!(InvalidParameterValue, "{}; name the encoding", question.message);
    }
    let layout = Layout::detect(sample, &request.options)?;
    let plan = ImportPlan::with_mapping(&Profile::from_sample(sample, layout, &request.options)?, table, mapping)?;
    if let Some(question) = plan.questions.first() {
        fail!(InvalidParameterValue, "{}", question.message);
    }
    plan.examine_repeated_hours(sample)
}

/// Runs the COPY for the file that starts with `block`. It writes nothing unless all rows pass the check.
async fn copy_rows(
    client: &Client,
    session: &mut HttpSession,
    statement: ParsedStatement,
    checker: &mut RowChecker<'_>,
    upload: &mut Upload,
    mut block: Vec<u8>,
) -> HttpResult<()> {
    let Outcome::CopyIn(mut copy) = session.start(statement).await? else {
        return Err(Error::internal("COPY FROM did not ask for data").into());
    };
    let mut reader = checker.plan.layout.read_rows();
    let mut reservations = Vec::new();
    reader.record_bytes_max = RECORD_BYTES_MAX;

    loop {
        // Only the last block is shorter than the sample.
        let is_last = block.len() < SAMPLE_BYTES;
        let mut data = Vec::new();
        let convert = |record: &Record| {
            if checker.check_record(record)? {
                checker.converter.write_row(&mut data);
            }
            Ok(())
        };
        block_in_place(|| reader.feed(&block, is_last, convert))?;
        session.guard.run(copy.feed(&data)).await?;
        if is_last {
            break;
        }

        if reservations.len() < RESERVED_BLOCKS_MAX {
            reservations.push(client.memory().reserve_message(SAMPLE_BYTES)?);
        }
        block = session.guard.run(upload.read_block()).await?;
    }

    if let Some(question) = block_in_place(|| checker.finish(false)) {
        return Err(error!(CardinalityViolation, "{}", question.message).with_hint("Nothing was written.").into());
    }
    if let Some(question) = checker.plan.options.ask_consent(checker.list_changes()) {
        let names = question.list_answers().collect::<String>();
        let hint = format!("Nothing was written. To go on, enter {names} under More options, as accepted changes.");
        return Err(error!(InvalidParameterValue, "{}", question.message).with_hint(hint).into());
    }
    drop(reservations);
    session.guard.run(session.sql.finish_copy(*copy)).await?;
    Ok(())
}

/// Converts the records of a file in one pass, and collects the findings for the response.
struct RowChecker<'a> {
    plan: &'a ImportPlan,
    converter: RowConverter<'a>,
    finder: DuplicateFinder,
    max_errors: u64,
    rows: u64,
    rejected_count: u64,
    rejected: Vec<Value>,
    warnings: Vec<String>,
}

impl<'a> RowChecker<'a> {
    fn new(plan: &'a ImportPlan, max_errors: u64) -> Result<Self> {
        let converter = RowConverter::new(plan)?;
        let finder = DuplicateFinder::new(KEYS_MAX);
        let warnings = plan.warnings.clone();
        Ok(Self { plan, converter, finder, max_errors, rows: 0, rejected_count: 0, rejected: Vec::new(), warnings })
    }

    /// Returns whether the record gave a row. Fails if it is one invalid line too many.
    fn check_record(&mut self, record: &Record) -> Result<bool> {
        let cause = match self.converter.convert(record) {
            Ok(false) => return Ok(false),
            Ok(true) => {
                self.rows += 1;
                self.converter.add_key(&mut self.finder, record.line);
                return Ok(true);
            }
            Err(cause) => cause,
        };
        self.rejected_count += 1;
        if self.rejected_count > self.max_errors {
            let hint =
                format!("Nothing was written. Correct the file, or allow more than {} invalid lines.", self.max_errors);
            return Err(Error::new(cause.state(), format!("line {}: {cause}", record.line)).with_hint(hint));
        }
        if self.rejected.len() < REJECTED_MAX {
            let text = String::from_utf8_lossy(record.raw.trim_ascii_end());
            let text = &text[..text.floor_char_boundary(REJECTED_BYTES_MAX)];
            self.rejected.push(json!({"line": record.line, "reason": cause.to_string(), "text": text}));
        }
        Ok(false)
    }

    /// Ends the check. Returns a question if rows may replace each other and the user has not allowed that.
    fn finish(&mut self, is_new_table: bool) -> Option<Question> {
        self.warnings.extend(self.converter.list_warnings());
        self.warnings.extend(self.list_changes().into_iter().map(|(_, example)| example));
        let is_incomplete = self.finder.finish_pass();
        let is_allowed = self.plan.options.duplicates == Some(DuplicatePolicy::Replace);
        let question = self.finder.ask(is_new_table, |line| format!("line {line}"));
        question.or_else(|| is_incomplete.then(|| self.finder.ask_about_unchecked_rows())).filter(|_| !is_allowed)
    }

    fn list_changes(&self) -> Vec<(Change, String)> {
        [self.plan.changes.clone(), self.converter.list_changes()].concat()
    }

    fn describe_outcome(&self) -> Value {
        json!({
            "rows": self.rows, "replaced_rows": self.finder.replaced, "rejected_count": self.rejected_count,
            "rejected": self.rejected, "warnings": self.warnings,
        })
    }
}

impl QueryRunner for HttpSession {
    async fn query_row(&mut self, statement: &str) -> Result<Option<Vec<String>>> {
        let row = Box::pin(read_first_row(self, statement)).await;
        self.finish(row.as_ref().map(|row| row.is_some().into()).map_err(Error::state)).await;
        row
    }
}

async fn read_first_row(session: &mut HttpSession, statement: &str) -> Result<Option<Vec<String>>> {
    let parsed = session.parse_one(statement.to_owned()).await?;
    let Outcome::Rows(rows) = session.start(parsed).await? else { return Ok(None) };
    let batches = session.guard.run(rows.stream.try_collect::<Vec<_>>()).await?;
    let Some(batch) = batches.iter().find(|batch| batch.num_rows() > 0) else { return Ok(None) };
    let settings = Arc::new(session.sql.context.value_settings());
    let columns = batch.columns().iter().zip(rows.columns.iter());
    columns
        .map(|(array, column)| Ok(Some(column_text(array, column.pg_type, &settings)?.value(0).to_owned())))
        .collect()
}
