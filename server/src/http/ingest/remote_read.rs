//! Prometheus remote read. For each metric, one query lists its series, and others read the samples of those that match.

use std::collections::BTreeMap;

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
use regex::{Regex, RegexBuilder};
use sql_context::catalogs::names::quote_ident;
use sql_context::memory::SqlMemory;
use syntax::points::names::read_comment;
use syntax::points::samples::{VALUE_COLUMN, label_name};

use super::METRICS_DATABASE;
use super::protobuf::{Field, Message, encode_fixed, encode_message, malformed_message};
use super::remote_write::{
    LABEL_NAME, LABEL_VALUE, SAMPLE_TIME, SAMPLE_VALUE, SERIES_LABELS, SERIES_SAMPLES, STALE_MARKER,
};
use super::samples::PROTOBUF;
use crate::http::body::{BodyReader, check_size};
use crate::http::error::HttpResult;
use crate::http::login::Client;
use crate::http::session::HttpSession;

const REQUEST_BYTES_MAX: u64 = 256 << 10;
const MATCHERS_MAX: usize = 64;
const REGEX_BYTES_MAX: usize = 1 << 20;
const SERIES_PER_QUERY: usize = 1000;
/// The memory of a sample or a label while the response is collected, encoded and compressed, without its text.
const ITEM_BYTES: usize = 64;
const METRIC_LABEL: &str = "__name__";

/// The field numbers of `prometheus.ReadRequest` and `prometheus.ReadResponse`.
mod field {
    pub(super) const QUERIES: u64 = 1;
    pub(super) const START: u64 = 1;
    pub(super) const END: u64 = 2;
    pub(super) const MATCHERS: u64 = 3;
    pub(super) const OPERATOR: u64 = 1;
    pub(super) const LABEL: u64 = 2;
    pub(super) const VALUE: u64 = 3;
    pub(super) const RESULTS: u64 = 1;
    pub(super) const SERIES: u64 = 1;
}

type Labels = BTreeMap<String, String>;
/// The times in nanoseconds, each with the bits of its value.
type Samples = Vec<(i64, u64)>;

pub(super) async fn read(client: Client, database: Option<Path<String>>, body: Body) -> HttpResult {
    let name = database.as_ref().map(|name| name.as_str()).or(client.parameter("db")).unwrap_or(METRICS_DATABASE);
    let packed = BodyReader::without_decoding(&client, body, REQUEST_BYTES_MAX)?.read_to_end().await?.data;
    check_size(snap::raw::decompress_len(&packed).map_err(|_| malformed_message())? as u64, REQUEST_BYTES_MAX)?;
    let request = snap::raw::Decoder::new().decompress_vec(&packed).map_err(|_| malformed_message())?;
    let session =
        client.open_session(Some(name), &[("application_name", "prometheus"), ("dialect", "postgresql")]).await?;
    let catalog = client.server.engine.plane().catalog();
    let database =
        catalog.database(name).ok_or_else(|| error!(InvalidCatalogName, "database \"{name}\" does not exist"))?;
    let memory = ResponseMemory { pool: client.memory(), bytes: 0, reservations: Vec::new() };
    let (mut reader, mut response) = (SeriesReader { session, database, memory }, Vec::new());
    for query in Message(&request).list(field::QUERIES) {
        response.extend(encode_message(&[(field::RESULTS, Field::Bytes(&reader.answer(query?).await?))]));
    }
    let response = snap::raw::Encoder::new().compress_vec(&response).map_err(Error::internal)?;
    Ok(([(header::CONTENT_TYPE, PROTOBUF), (header::CONTENT_ENCODING, "snappy")], response).into_response())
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
        let pattern =
            (operator >= 2).then(|| RegexBuilder::new(&format!("^(?s:{value})$")).size_limit(REGEX_BYTES_MAX).build());
        let pattern = pattern
            .transpose()
            .map_err(|fault| error!(InvalidParameterValue, "invalid regular expression: {fault}"))?;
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

/// The staging memory that a response holds.
struct ResponseMemory {
    pool: SqlMemory,
    bytes: usize,
    reservations: Vec<Box<dyn Send>>,
}

impl ResponseMemory {
    fn grow(&mut self, bytes: usize) -> Result<()> {
        self.bytes += bytes;
        if self.bytes > self.pool.staging_max() / 2 {
            fail!(
                ProgramLimitExceeded,
                "the result exceeds half of the staging memory: select fewer series or a shorter time"
            );
        }
        self.reservations.push(self.pool.reserve_message(bytes)?);
        Ok(())
    }
}

/// Answers the queries of one request.
struct SeriesReader<'a> {
    session: HttpSession,
    database: &'a Database,
    memory: ResponseMemory,
}

impl SeriesReader<'_> {
    async fn answer(&mut self, query: Message<'_>) -> Result<Vec<u8>> {
        if query.list(field::MATCHERS).count() > MATCHERS_MAX {
            fail!(ProgramLimitExceeded, "a query can have at most {MATCHERS_MAX} matchers");
        }
        let matchers =
            query.list(field::MATCHERS).map(|matcher| Matcher::decode(matcher?)).collect::<Result<Vec<_>>>()?;
        let range_ms =
            [query.number(field::START)?, query.number(field::END)?].map(|time| time.unwrap_or(0).cast_signed());
        let mut found = BTreeMap::new();
        for table in self.database.relations.values() {
            let metric = read_comment(table.comment.as_deref()).unwrap_or(&table.name);
            let is_metric =
                table.kind == RelationKind::Super && !table.is_hidden() && table.column(VALUE_COLUMN).is_some();
            if !is_metric || matchers.iter().any(|matcher| matcher.label == METRIC_LABEL && !matcher.accepts(metric)) {
                continue;
            }
            let series = match self.list_series(table, metric, &matchers).await {
                Err(error)
                    if error.state() == SqlState::InsufficientPrivilege
                        && !matchers.iter().any(|matcher| matcher.fixes(METRIC_LABEL)) =>
                {
                    continue;
                }
                series => series?,
            };
            for part in series.chunks(SERIES_PER_QUERY) {
                for ((_, labels), samples) in part.iter().zip(self.read_samples(table, part, range_ms).await?) {
                    found.entry(labels.clone()).or_insert_with(Samples::new).extend(samples);
                }
            }
        }
        found.retain(|_, samples| !samples.is_empty());
        Ok(found.into_iter().flat_map(|(labels, samples)| encode_series(&labels, samples)).collect())
    }

    /// Returns the matching child tables with their labels, sorted by name.
    async fn list_series(
        &mut self,
        table: &Relation,
        metric: &str,
        matchers: &[Matcher<'_>],
    ) -> Result<Vec<(String, Labels)>> {
        let (mut columns, mut conditions, mut series) = (String::new(), String::new(), Vec::new());
        for tag in &table.tags {
            let value = format!("{}::text", quote_ident(&tag.name));
            conditions.extend(
                matchers
                    .iter()
                    .filter(|matcher| matcher.fixes(label_name(tag)))
                    .map(|matcher| format!(" AND {value} = {}", quote_literal(matcher.value))),
            );
            columns.extend([", ", &value]);
        }
        let sql =
            format!("SELECT TAGS tbname{columns} FROM public.{} WHERE true{conditions}", quote_ident(&table.name));
        self.session
            .read_batches(sql, |batch| {
                let columns = (0..batch.num_columns()).map(|at| read_texts(batch, at)).collect::<Result<Vec<_>>>()?;
                let mut values: Vec<_> = columns[1..].iter().map(StringArray::iter).collect();
                for child in columns[0].iter().flatten() {
                    let tags = table
                        .tags
                        .iter()
                        .zip(&mut values)
                        .filter_map(|(tag, values)| Some((label_name(tag), values.next()??)));
                    let labels: Labels = tags
                        .filter(|(_, value)| !value.is_empty())
                        .chain([(METRIC_LABEL, metric)])
                        .map(|(name, value)| (name.to_owned(), value.to_owned()))
                        .collect();
                    if matchers
                        .iter()
                        .all(|matcher| matcher.accepts(labels.get(matcher.label).map_or("", String::as_str)))
                    {
                        self.memory.grow(
                            labels.iter().map(|(name, value)| 2 * (ITEM_BYTES + name.len() + value.len())).sum(),
                        )?;
                        series.push((child.to_owned(), labels));
                    }
                }
                Ok(())
            })
            .await?;
        series.sort();
        Ok(series)
    }

    async fn read_samples(
        &mut self,
        table: &Relation,
        series: &[(String, Labels)],
        [start_ms, end_ms]: [i64; 2],
    ) -> Result<Vec<Samples>> {
        let tick_ns = self.database.options.precision.nanos_per_tick();
        let [start, end] =
            [start_ms, end_ms.saturating_add(1)].map(|ms| ms.saturating_mul(1_000_000).max(-i64::MAX) / tick_ns);
        let names = series.iter().map(|(name, _)| quote_literal(name)).collect::<Vec<_>>().join(", ");
        let sql = format!(
            "SELECT tbname, _rowts::bigint, {VALUE_COLUMN}::float8 FROM public.{} \
             WHERE tbname IN ({names}) AND _rowts >= {start} AND _rowts < {end}",
            quote_ident(&table.name)
        );
        let mut samples = vec![Samples::new(); series.len()];
        self.session
            .read_batches(sql, |batch| {
                self.memory.grow(batch.num_rows() * ITEM_BYTES)?;
                let points = batch
                    .column(1)
                    .as_primitive::<Int64Type>()
                    .values()
                    .iter()
                    .zip(batch.column(2).as_primitive::<Float64Type>());
                for (child, (ticks, value)) in read_texts(batch, 0)?.iter().flatten().zip(points) {
                    let at = series
                        .binary_search_by_key(&child, |(name, _)| name)
                        .map_err(|_| Error::internal("a query returned another series"))?;
                    samples[at].push((ticks * tick_ns, value.map_or(STALE_MARKER, f64::to_bits)));
                }
                Ok(())
            })
            .await?;
        Ok(samples)
    }
}

fn read_texts(batch: &RecordBatch, column: usize) -> Result<StringArray> {
    Ok(arrow::compute::cast(batch.column(column), &DataType::Utf8).map_err(Error::internal)?.as_string().clone())
}

/// Encodes a series with the last sample of each millisecond.
fn encode_series(labels: &Labels, mut samples: Samples) -> Vec<u8> {
    let (mut series, to_ms) = (Vec::new(), |nanos: i64| nanos.div_euclid(1_000_000));
    for (name, value) in labels {
        let label = encode_message(&[
            (LABEL_NAME, Field::Bytes(name.as_bytes())),
            (LABEL_VALUE, Field::Bytes(value.as_bytes())),
        ]);
        series.extend(encode_message(&[(SERIES_LABELS, Field::Bytes(&label))]));
    }
    samples.sort_unstable();
    for (time, bits) in samples.chunk_by(|one, other| to_ms(one.0) == to_ms(other.0)).filter_map(<[_]>::last) {
        let sample = [
            encode_fixed(SAMPLE_VALUE, *bits),
            encode_message(&[(SAMPLE_TIME, Field::Number(to_ms(*time).cast_unsigned()))]),
        ];
        series.extend(encode_message(&[(SERIES_SAMPLES, Field::Bytes(&sample.concat()))]));
    }
    encode_message(&[(field::SERIES, Field::Bytes(&series))])
}
