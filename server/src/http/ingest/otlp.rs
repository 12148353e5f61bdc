//! OpenTelemetry metrics over HTTP. Each data point becomes the samples that Prometheus would make of it.

use axum::body::Body;
use axum::http::header;
use axum::response::IntoResponse;
use model::{Precision, Result, error, fail};
use sql::commands::ingest::PointWriter;
use sql::statement::StatementContext;
use syntax::points::samples::{Sample, SeriesKey, check_series_bytes};

use super::histograms::{accumulate, read_exponential};
use super::otlp_json::{self, JSON};
use super::otlp_names::{Labels, add_target_labels, read_labels, translate_metric};
use super::protobuf::{Field, Message, encode_message};
use super::samples::{MESSAGE_BYTES_MAX, PROTOBUF, SampleSink, choose_batch_bytes};
use super::{Format, METRICS_DATABASE};
use crate::http::body::{BodyReader, await_memory, unsupported_format};
use crate::http::error::HttpResult;
use crate::http::login::Client;

const OTLP: Format = Format { name: "otlp", action: "WRITE OTLP", point: "sample", precision: Precision::Nano };
/// The maximum number of buckets or quantiles in a data point.
const BUCKETS_MAX: usize = 1024;
/// The temporality of values that count only what happened since the previous point.
const DELTA: u64 = 1;
/// The flag of a data point that marks the end of its series.
const NO_RECORDED_VALUE: u64 = 1;

/// The field numbers of `opentelemetry.proto.metrics.v1`.
mod field {
    pub(super) const RESOURCE_METRICS: u64 = 1;
    pub(super) const RESOURCE: u64 = 1;
    pub(super) const RESOURCE_ATTRIBUTES: u64 = 1;
    pub(super) const SCOPE_METRICS: u64 = 2;
    pub(super) const SCOPE: u64 = 1;
    pub(super) const SCOPE_ATTRIBUTES: u64 = 3;
    pub(super) const METRICS: u64 = 2;
    pub(super) const NAME: u64 = 1;
    pub(super) const VERSION: u64 = 2;
    pub(super) const UNIT: u64 = 3;
    pub(super) const DATA_POINTS: u64 = 1;
    pub(super) const TEMPORALITY: u64 = 2;
    pub(super) const IS_MONOTONIC: u64 = 3;
    pub(super) const TIME: u64 = 3;
    pub(super) const AS_DOUBLE: u64 = 4;
    pub(super) const AS_INTEGER: u64 = 6;
    pub(super) const COUNT: u64 = 4;
    pub(super) const SUM: u64 = 5;
    pub(super) const BUCKET_COUNTS: u64 = 6;
    pub(super) const BOUNDS: u64 = 7;
    pub(super) const QUANTILES: u64 = 6;
    pub(super) const QUANTILE: u64 = 1;
    pub(super) const QUANTILE_VALUE: u64 = 2;
    pub(super) const PARTIAL_SUCCESS: u64 = 1;
    pub(super) const REJECTED: u64 = 1;
    pub(super) const ERROR_MESSAGE: u64 = 2;
}

/// The types of metrics, by the number of the field that holds their data.
#[derive(Clone, Copy, PartialEq, Eq)]
enum MetricKind {
    Gauge = 5,
    Sum = 7,
    Histogram = 9,
    ExponentialHistogram = 10,
    Summary = 11,
}

impl MetricKind {
    const ALL: [Self; 5] = [Self::Gauge, Self::Sum, Self::Histogram, Self::ExponentialHistogram, Self::Summary];

    /// Returns the field numbers of the attributes and the flags of a data point.
    const fn point_fields(self) -> (u64, u64) {
        match self {
            Self::Gauge | Self::Sum | Self::Summary => (7, 8),
            Self::Histogram => (9, 10),
            Self::ExponentialHistogram => (1, 10),
        }
    }
}

/// Reports an error as a `google.rpc.Status` in the encoding of the request.
pub(super) async fn write(headers: axum::http::HeaderMap, client: HttpResult<Client>, body: Body) -> HttpResult {
    let content_type = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or(PROTOBUF);
    let is_json = content_type.starts_with(JSON);
    if client.is_ok() && !is_json && !content_type.starts_with(PROTOBUF) {
        return Err(unsupported_format("Content-Type", content_type, &format!("{PROTOBUF} or {JSON}")));
    }
    match async { write_body(client?, body, is_json).await }.await {
        Err(failure) if !is_json => {
            let status =
                encode_message(&[(field::ERROR_MESSAGE, Field::Bytes(failure.error.fields().message.as_bytes()))]);
            Ok(([(header::CONTENT_TYPE, PROTOBUF)], failure.into_response().map(|_| Body::from(status)))
                .into_response())
        }
        outcome => outcome,
    }
}

async fn write_body(client: Client, body: Body, is_json: bool) -> HttpResult {
    let database = client.header("x-marigraph-db").or(client.parameter("db")).unwrap_or(METRICS_DATABASE);
    let mut body = BodyReader::new(&client, body, MESSAGE_BYTES_MAX)?.read_to_end().await?;
    if is_json {
        let memory = client.memory();
        let json = std::mem::take(&mut body.data);
        let reserved = await_memory(&memory, otlp_json::estimate_memory(&json)).await?;
        let translate = move || otlp_json::translate(&json).inspect(|_| drop(reserved));
        body.data = tokio::task::spawn_blocking(translate).await.map_err(model::Error::internal)??;
    }
    let (mut session, mut writer) = OTLP.begin_write(&client, database).await?;
    let result = session.guard.run(write_request(&session.sql.context, &mut writer, Message(&body.data))).await;
    OTLP.end_write(session, &writer.report, result.map_err(Into::into)).await?;
    let rejected = writer.report.rejected_data_points;
    if is_json {
        let describe = |text| serde_json::json!({"rejectedDataPoints": rejected, "errorMessage": text});
        let fields = OTLP.describe_rejections(&writer.report).map(|text| ("partialSuccess", describe(text)));
        return Ok(crate::http::response::respond_json(&fields.into_iter().collect()));
    }
    let response = OTLP.describe_rejections(&writer.report).map(|text| {
        let fields =
            [(field::REJECTED, Field::Number(rejected)), (field::ERROR_MESSAGE, Field::Bytes(text.as_bytes()))];
        encode_message(&[(field::PARTIAL_SUCCESS, Field::Bytes(&encode_message(&fields)))])
    });
    Ok(([(header::CONTENT_TYPE, PROTOBUF)], response.unwrap_or_default()).into_response())
}

async fn write_request(session: &StatementContext, writer: &mut PointWriter, request: Message<'_>) -> Result<()> {
    let batch_bytes = choose_batch_bytes(request.0.len());
    let _memory = writer.reserve_input(batch_bytes).await?;
    let mut sink = SampleSink::new(session, writer, batch_bytes);
    for resource in request.list(field::RESOURCE_METRICS) {
        let resource = resource?;
        let labels = read_labels(resource.nested(field::RESOURCE)?, field::RESOURCE_ATTRIBUTES).map(add_target_labels);
        for scope in resource.list(field::SCOPE_METRICS) {
            let scope = scope?;
            let library = scope.nested(field::SCOPE)?;
            let source = MetricSource {
                resource: &labels,
                attributes: read_labels(library, field::SCOPE_ATTRIBUTES),
                scope: library.text(field::NAME)?,
                version: library.text(field::VERSION)?,
            };
            for metric in scope.list(field::METRICS) {
                source.write_metric(metric?, &mut sink).await?;
                tokio::task::consume_budget().await;
            }
        }
        tokio::task::consume_budget().await;
    }
    sink.flush().await
}

/// The process and the library that a metric comes from.
struct MetricSource<'a> {
    resource: &'a Result<Labels>,
    scope: &'a str,
    version: &'a str,
    attributes: Result<Labels>,
}

/// One number of a data point.
struct Component {
    /// The ending that is added to the metric's name.
    suffix: &'static str,
    /// The label that identifies a bucket or quantile.
    label: Option<(&'static str, String)>,
    value: f64,
}

/// A decoded data point.
struct DataPoint {
    labels: Labels,
    time_ns: u64,
    is_stale: bool,
    components: Vec<Component>,
}

impl MetricSource<'_> {
    async fn write_metric(&self, metric: Message<'_>, sink: &mut SampleSink<'_>) -> Result<()> {
        let Some(kind) = MetricKind::ALL.into_iter().find(|kind| metric.list(*kind as u64).next().is_some()) else {
            return Ok(());
        };
        let data = metric.nested(kind as u64)?;
        let is_delta = data.number(field::TEMPORALITY)? == Some(DELTA);
        let name = read_name(metric, kind, !is_delta && data.number(field::IS_MONOTONIC)? == Some(1));
        for point in data.list(field::DATA_POINTS) {
            sink.begin_data_point();
            let point = self.read_point(point?, kind, is_delta);
            match (&name, &point) {
                (Err(error), _) | (_, Err(error)) => sink.push(Err(error.clone())).await?,
                (Ok(name), Ok(point)) => {
                    for component in &point.components {
                        sink.push(point.build_sample(name, component)).await?;
                    }
                }
            }
        }
        Ok(())
    }

    fn read_point(&self, point: Message<'_>, kind: MetricKind, is_delta: bool) -> Result<DataPoint> {
        check_series_bytes(self.scope.len() + self.version.len())?;
        let (attributes, flags) = kind.point_fields();
        let mut labels = self.resource.clone()?;
        labels.insert("otel_scope_name".to_owned(), self.scope.to_owned());
        labels.insert("otel_scope_version".to_owned(), self.version.to_owned());
        labels.extend(is_delta.then(|| ("temporality".to_owned(), "delta".to_owned())));
        let of_scope = self.attributes.clone()?.into_iter().map(|(name, value)| (format!("otel_scope_{name}"), value));
        for (mut name, value) in of_scope.chain(read_labels(point, attributes)?) {
            // Replacing the resource's value could merge two series. Prometheus uses this prefix when it scrapes.
            while labels.get(&name).is_some_and(|other| !other.is_empty() && *other != value) {
                name.insert_str(0, "exported_");
            }
            labels.insert(name, value);
        }
        let is_stale = point.number(flags)?.is_some_and(|flags| flags & NO_RECORDED_VALUE != 0);
        let time_ns = point.number(field::TIME)?.unwrap_or(0);
        Ok(DataPoint { labels, time_ns, is_stale, components: read_components(point, kind, is_stale)? })
    }
}

impl DataPoint {
    fn build_sample(&self, metric: &str, Component { suffix, label, value }: &Component) -> Result<Sample> {
        let labels = self.labels.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        let name = format!("{metric}{suffix}");
        let series = SeriesKey::new(&name, labels.chain(label.iter().map(|(name, value)| (*name, value.as_str()))))?;
        Ok(Sample { series, time_ns: self.time_ns.into(), value: (!self.is_stale).then_some(*value) })
    }
}

fn read_name(metric: Message<'_>, kind: MetricKind, is_counter: bool) -> Result<String> {
    let name = metric.text(field::NAME)?;
    let unit = metric.text(field::UNIT)?;
    check_series_bytes(name.len() + unit.len())?;
    if name.is_empty() {
        fail!(InvalidName, "the metric has no name");
    }
    let is_ratio = kind == MetricKind::Gauge && unit == "1";
    Ok(translate_metric(name, unit, is_counter.then_some("total").or(is_ratio.then_some("ratio"))))
}

fn read_components(point: Message<'_>, kind: MetricKind, is_stale: bool) -> Result<Vec<Component>> {
    let plain = |suffix, value| Component { suffix, label: None, value };
    if matches!(kind, MetricKind::Gauge | MetricKind::Sum) {
        let value = match point.number(field::AS_INTEGER)?.map(u64::cast_signed) {
            Some(integer) => Some(integer as f64),
            None => point.number(field::AS_DOUBLE)?.map(f64::from_bits).or(is_stale.then_some(0.0)),
        };
        return Ok(vec![plain("", value.ok_or_else(|| error!(NullValueNotAllowed, "the data point has no value"))?)]);
    }

    let count = point.number(field::COUNT)?.unwrap_or(0) as f64;
    // Only a histogram's sum is optional. That of a summary is left out if it is 0.
    let sum = point.number(field::SUM)?.or((kind == MetricKind::Summary).then_some(0));
    let bucket = |(bound, value)| Component { suffix: "_bucket", label: Some(("le", bound)), value };
    let mut components = vec![plain("_count", count)];
    components.extend(sum.map(|bits| plain("_sum", f64::from_bits(bits))));

    match kind {
        MetricKind::Histogram => {
            let bounds = point.fixed_numbers(field::BOUNDS, BUCKETS_MAX)?;
            let counts = point.fixed_numbers(field::BUCKET_COUNTS, BUCKETS_MAX)?;
            if counts.len().saturating_sub(1) != bounds.len() {
                fail!(InvalidParameterValue, "a histogram has {} buckets for {} bounds", counts.len(), bounds.len());
            }
            let buckets = bounds.into_iter().zip(counts).map(|(bound, count)| (f64::from_bits(bound), count as f64));
            components.extend(accumulate(buckets, count).map(bucket));
        }
        MetricKind::Summary => {
            for (index, entry) in point.list(field::QUANTILES).enumerate() {
                if index == BUCKETS_MAX {
                    fail!(ProgramLimitExceeded, "a summary has more than {BUCKETS_MAX} quantiles");
                }
                let entry = entry?;
                let read = |number| entry.number(number).map(|bits| f64::from_bits(bits.unwrap_or(0)));
                let label = Some(("quantile", read(field::QUANTILE)?.to_string()));
                components.push(Component { suffix: "", label, value: read(field::QUANTILE_VALUE)? });
            }
        }
        _ => components.extend(accumulate(read_exponential(point)?, count).map(bucket)),
    }
    Ok(components)
}
