//! Prometheus remote read. For each metric, one query lists its series, and others read the samples of those that
//! match.

use std::collections::BTreeMap;
use std::ops::Range;

use arrow::array::{AsArray, RecordBatch, StringArray};
use arrow::datatypes::{DataType, Float64Type, Int64Type};
use axum::body::Body;
use axum::extract::Path;
use axum::http::header;
use axum::response::IntoResponse;
use model::catalog::Database;
use model::quote::quote_literal;
use model::schema::{Relation, RelationKind};
use model::{Error, Result, SqlState, error, fail};
use regex::Regex;
use sql_context::catalogs::names::quote_ident;
use sql_context::memory::SqlMemory;
use syntax::points::samples::{VALUE_COLUMN, label_name};

use super::METRICS_DATABASE;
use super::protobuf::{Message, malformed_message};
use super::read_response::{Labels, ReadResponse, Sample};
use super::remote_write::STALE_MARKER;
use super::samples::PROTOBUF;
use crate::http::body::{BodyReader, await_memory, check_memory, check_size};
use crate::http::error::HttpResult;
use crate::http::login::Client;
use crate::http::response::respond_streaming;
use crate::http::session::HttpSession;

const REQUEST_BYTES_MAX: u64 = 256 << 10;
const MATCHERS_MAX: usize = 64;
const SAMPLES_PER_QUERY: usize = 1 << 18;
const SERIES_PER_QUERY: usize = 1000;
/// The memory of a label, without its text.
const LABEL_BYTES: usize = 128;
const METRIC_LABEL: &str = "__name__";

/// The field numbers of `prometheus.ReadRequest`.
mod field {
    pub(super) const QUERIES: u64 = 1;
    pub(super) const START: u64 = 1;
    pub(super) const END: u64 = 2;
    pub(super) const MATCHERS: u64 = 3;
    pub(super) const OPERATOR: u64 = 1;
    pub(super) const LABEL: u64 = 2;
    pub(super) const VALUE: u64 = 3;
}

pub(super) async fn read(client: Client, database: Option<Path<String>>, body: Body) -> HttpResult {
    let name = database.as_ref().map(|name| name.as_str()).or(client.parameter("db")).unwrap_or(METRICS_DATABASE);
    let packed = BodyReader::without_decoding(&client, body, REQUEST_BYTES_MAX)?.read_to_end().await?.data;
    check_size(snap::raw::decompress_len(&packed).map_err(|_| malformed_message())? as u64, REQUEST_BYTES_MAX)?;
    let request = snap::raw::Decoder::new().decompress_vec(&packed).map_err(|_| malformed_message())?;
    let mut session =
        client.open_session(Some(name), &[("application_name", "prometheus"), ("dialect", "postgresql")]).await?;
    let catalog = client.server.engine.plane().catalog();
    let database =
        catalog.database(name).ok_or_else(|| error!(InvalidCatalogName, "database \"{name}\" does not exist"))?;
    let mut response = ReadResponse::new(client.memory());
    for query in Message(&request).list(field::QUERIES) {
        SeriesReader::new(&mut session, database, client.memory(), query?)?.answer(&mut response).await?;
    }
    Ok(([(header::CONTENT_ENCODING, "snappy")], respond_streaming(client, PROTOBUF, |out| response.send(out)))
        .into_response())
}

/// A condition on a label. A missing label counts as empty.
struct Matcher<'a> {
    label: &'a str,
    value: &'a str,
    pattern: Option<Regex>,
    is_negated: bool,
}

impl<'a> Matcher<'a> {
    fn decode(message: Message<'a>) -> Result<Self> {
        // The operators are =, !=, =~ and !~.
        let operator @ 0..4 = message.number(field::OPERATOR)?.unwrap_or(0) else { return Err(malformed_message()) };
        let value = message.text(field::VALUE)?;
        let pattern = (operator >= 2).then(|| super::go_regex::compile(value)).transpose()?;
        Ok(Self { label: message.text(field::LABEL)?, value, pattern, is_negated: operator % 2 == 1 })
    }

    fn accepts(&self, value: &str) -> bool {
        self.pattern.as_ref().map_or(value == self.value, |pattern| pattern.is_match(value)) != self.is_negated
    }

    /// Returns whether it accepts only one value of `label`, which is not empty.
    fn fixes(&self, label: &str) -> bool {
        self.label == label && self.pattern.is_none() && !self.is_negated && !self.value.is_empty()
    }
}

/// The child tables that have the same labels. Usually there is one.
#[derive(Default)]
struct Series<'a> {
    /// The name of each child table, after its super table.
    children: Vec<(&'a Relation, String)>,
    sample_count: usize,
}

/// Answers one query.
struct SeriesReader<'a> {
    session: &'a mut HttpSession,
    database: &'a Database,
    memory: SqlMemory,
    matchers: Vec<Matcher<'a>>,
    /// The times to read, in ticks.
    range: Range<i64>,
    found: BTreeMap<Labels, Series<'a>>,
    /// The memory of `found`.
    label_bytes: usize,
    reservations: Vec<Box<dyn Send>>,
}

impl<'a> SeriesReader<'a> {
    fn new(
        session: &'a mut HttpSession,
        database: &'a Database,
        memory: SqlMemory,
        query: Message<'a>,
    ) -> Result<Self> {
        if query.list(field::MATCHERS).count() > MATCHERS_MAX {
            fail!(ProgramLimitExceeded, "a query can have at most {MATCHERS_MAX} matchers");
        }
        let matchers = query.list(field::MATCHERS).map(|matcher| Matcher::decode(matcher?)).collect::<Result<_>>()?;
        let [start_ms, end_ms] =
            [query.number(field::START)?, query.number(field::END)?].map(|time| time.unwrap_or(0).cast_signed());
        let tick_ns = database.options.precision.number_unit().nanos_per_tick();
        let [start, end] =
            [start_ms, end_ms.saturating_add(1)].map(|ms| ms.saturating_mul(1_000_000).max(-i64::MAX) / tick_ns);
        let range = start..end;
        Ok(Self {
            session,
            database,
            memory,
            matchers,
            range,
            found: BTreeMap::new(),
            label_bytes: 0,
            reservations: Vec::new(),
        })
    }

    async fn answer(mut self, response: &mut ReadResponse) -> Result<()> {
        let has_name = self.matchers.iter().any(|matcher| matcher.fixes(METRIC_LABEL));
        for table in self.database.relations.values() {
            let metric = table.sent_name();
            let has_numbers = table
                .column(VALUE_COLUMN)
                .is_some_and(|value| has_name || value.data_type.arrow(self.database.options.precision).is_numeric());
            if table.kind == RelationKind::Super
                && !table.is_hidden()
                && has_numbers
                && self.matchers.iter().all(|matcher| matcher.label != METRIC_LABEL || matcher.accepts(metric))
            {
                match self.find_series(table, metric).await {
                    Err(error) if error.state() == SqlState::InsufficientPrivilege && !has_name => {}
                    outcome => outcome?,
                }
            }
        }
        let samples_max = SAMPLES_PER_QUERY.min(self.memory.staging_max() / 16 / size_of::<Sample>());
        while !self.found.is_empty() {
            let mut group = Vec::new();
            let mut count = 0;
            while count <= samples_max
                && group.len() < SERIES_PER_QUERY
                && let Some((labels, series)) = self.found.pop_first()
            {
                count += series.sample_count;
                group.push((labels, series));
            }
            let _memory = self.session.guard.run(await_memory(&self.memory, count * size_of::<Sample>())).await?;
            for ((labels, _), samples) in group.iter().zip(self.read_samples(&group).await?) {
                if !samples.is_empty() {
                    response.add_series(labels, samples).await?;
                }
            }
        }
        response.end_result().await
    }

    /// Returns the condition on the time, as SQL.
    fn time_condition(&self, table: &Relation) -> String {
        let time = time_column(table);
        format!(
            "{time} >= CAST({} AS timestamptz) AND {time} < CAST({} AS timestamptz)",
            self.range.start, self.range.end
        )
    }

    /// Adds the matching child tables that have samples in the range.
    async fn find_series(&mut self, table: &'a Relation, metric: &str) -> Result<()> {
        // The query groups by `tbname` and the tags, which follow `count(*)` and `tbname` from position 3 on. It
        // applies only the matchers that allow a single value.
        let mut keys = "tbname".to_owned();
        let mut texts = String::new();
        let mut conditions = self.time_condition(table);
        for (at, tag) in table.tags.iter().enumerate() {
            let text = format!("{}::text", quote_ident(&tag.name));
            let equalities = self.matchers.iter().filter(|matcher| matcher.fixes(label_name(table, tag)));
            conditions.extend(equalities.map(|matcher| format!(" AND {text} = {}", quote_literal(matcher.value))));
            texts.extend([", ", &text]);
            keys += &format!(", {}", at + 3);
        }
        let sql = format!(
            "SELECT count(*), tbname{texts} FROM public.{} WHERE {conditions} GROUP BY {keys}",
            quote_ident(&table.name)
        );

        let add_batch = |batch: &RecordBatch| {
            let columns = (1..batch.num_columns()).map(|at| read_texts(batch, at)).collect::<Result<Vec<_>>>()?;
            let mut values: Vec<_> = columns[1..].iter().map(StringArray::iter).collect();
            let mut bytes: usize = 0;
            for (child, count) in columns[0].iter().flatten().zip(batch.column(0).as_primitive::<Int64Type>().values())
            {
                let tags = table
                    .tags
                    .iter()
                    .zip(&mut values)
                    .filter_map(|(tag, values)| Some((label_name(table, tag), values.next()??)));
                // Prometheus treats an empty label like a missing one.
                let labels: Labels = tags
                    .filter(|(_, value)| !value.is_empty())
                    .chain([(METRIC_LABEL, metric)])
                    .map(|(name, value)| (name.to_owned(), value.to_owned()))
                    .collect();

                // Regular expressions and the other matchers are applied here.
                if self
                    .matchers
                    .iter()
                    .all(|matcher| matcher.accepts(labels.get(matcher.label).map_or("", String::as_str)))
                {
                    bytes += labels.iter().map(|(name, value)| LABEL_BYTES + name.len() + value.len()).sum::<usize>();
                    let series = self.found.entry(labels).or_default();
                    series.children.push((table, child.to_owned()));
                    series.sample_count += *count as usize;
                }
            }

            self.label_bytes += bytes;
            check_memory(&self.memory, self.label_bytes)?;
            self.reservations.push(self.memory.reserve_message(bytes)?);
            Ok(())
        };

        self.session.read_batches(sql, add_batch).await
    }

    async fn read_samples(&mut self, group: &[(Labels, Series<'a>)]) -> Result<Vec<Vec<Sample>>> {
        let mut tables = BTreeMap::<&str, (&Relation, BTreeMap<&str, usize>)>::new();
        let mut samples = Vec::new();
        for (at, (_, series)) in group.iter().enumerate() {
            for (table, child) in &series.children {
                tables.entry(&table.name).or_insert((table, BTreeMap::new())).1.insert(child, at);
            }
            samples.push(Vec::with_capacity(series.sample_count));
        }
        let tick_ns = self.database.options.precision.number_unit().nanos_per_tick();
        for (table, children) in tables.into_values() {
            let names = children.keys().map(|name| quote_literal(name)).collect::<Vec<_>>().join(", ");
            let rows = format!(
                "public.{} WHERE tbname IN ({names}) AND {}",
                quote_ident(&table.name),
                self.time_condition(table)
            );
            let add_batch = |batch: &RecordBatch| {
                let points = batch
                    .column(1)
                    .as_primitive::<Int64Type>()
                    .values()
                    .iter()
                    .zip(batch.column(2).as_primitive::<Float64Type>());
                let names = read_texts(batch, 0)?;
                let mut current = ("", 0);
                for (child, (ticks, value)) in names.iter().flatten().zip(points) {
                    if child != current.0 {
                        current = (
                            child,
                            *children.get(child).ok_or_else(|| Error::internal("a query returned another series"))?,
                        );
                    }
                    samples[current.1].push((ticks * tick_ns, value.map_or(STALE_MARKER, f64::to_bits)));
                }
                Ok(())
            };
            let sql = format!("SELECT tbname, {}::bigint, {VALUE_COLUMN}::float8 FROM {rows}", time_column(table));
            self.session.read_batches(sql, add_batch).await?;
        }
        Ok(samples)
    }
}

/// Returns the quoted name of the timestamp key. `_rowts` would mean the label of that name, if there is one.
fn time_column(table: &Relation) -> String {
    quote_ident(&table.columns[0].name)
}

fn read_texts(batch: &RecordBatch, column: usize) -> Result<StringArray> {
    Ok(arrow::compute::cast(batch.column(column), &DataType::Utf8).map_err(Error::internal)?.as_string().clone())
}
