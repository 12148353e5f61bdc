//! Prometheus remote write, in versions 1 and 2. Version 2 refers to its labels by their index in a table of symbols.

use axum::body::Body;
use axum::extract::Path;
use axum::http::StatusCode;
use axum::response::IntoResponse;
use model::{Precision, Result, error};
use sql::commands::ingest::PointWriter;
use sql::statement::StatementContext;
use syntax::points::samples::{EncodedSeries, Sample, SeriesKey};

use super::histograms::{accumulate, native, read_native};
use super::protobuf::{Field, Message, malformed_message};
use super::samples::{MESSAGE_BYTES_MAX, PROTOBUF, SampleSink, check_label_count, choose_batch_bytes};
use super::{Format, METRICS_DATABASE, count_skipped};
use crate::http::body::{BodyReader, check_size, unsupported_format};
use crate::http::error::{HttpError, HttpResult};
use crate::http::login::Client;

const REMOTE_WRITE: Format =
    Format { name: "prometheus", action: "WRITE PROMETHEUS", point: "sample", precision: Precision::Milli };
/// The NaN with which Prometheus marks the end of a series.
pub(super) const STALE_MARKER: u64 = 0x7ff0_0000_0000_0002;

/// The field numbers that differ between the versions.
struct Version {
    series: u64,
    symbols: Option<u64>,
    exemplars: u64,
    histograms: u64,
}

const VERSION_1: Version = Version { series: 1, symbols: None, exemplars: 3, histograms: 4 };
const VERSION_2: Version = Version { series: 5, symbols: Some(4), exemplars: 4, histograms: 3 };
pub(super) const SERIES_LABELS: u64 = 1;
pub(super) const SERIES_SAMPLES: u64 = 2;
pub(super) const LABEL_NAME: u64 = 1;
pub(super) const LABEL_VALUE: u64 = 2;
pub(super) const SAMPLE_VALUE: u64 = 1;
pub(super) const SAMPLE_TIME: u64 = 2;

pub(super) async fn write(client: Client, database: Option<Path<String>>, body: Body) -> HttpResult {
    let content_type = client.header("content-type").unwrap_or(PROTOBUF);
    let version = match content_type.replace([' ', '"'], "").strip_prefix(PROTOBUF) {
        Some("" | ";proto=prometheus.WriteRequest") => VERSION_1,
        Some(";proto=io.prometheus.write.v2.Request") => VERSION_2,
        _ => return Err(unsupported_format("Content-Type", content_type, PROTOBUF)),
    };
    if let Some(other) = client.header("content-encoding").filter(|encoding| *encoding != "snappy") {
        return Err(unsupported_format("Content-Encoding", other, "snappy"));
    }
    let database = database.as_ref().map(|name| name.as_str()).or(client.parameter("db")).unwrap_or(METRICS_DATABASE);
    let body = BodyReader::without_decoding(&client, body, MESSAGE_BYTES_MAX).map_err(refuse_samples)?;
    let body = body.read_to_end().await.map_err(refuse_samples)?;
    let (mut session, mut writer) = REMOTE_WRITE.begin_write(&client, database).await?;
    let mut converted = ConvertedHistograms::default();
    let result =
        session.guard.run(write_request(&session.sql.context, &mut writer, &body.data, version, &mut converted)).await;
    let result =
        REMOTE_WRITE.end_write(session, &writer.report, result.map_err(Into::into)).await.map_err(refuse_samples);
    let counts = [
        ("x-prometheus-remote-write-samples-written", writer.report.written.saturating_sub(converted.samples)),
        (
            "x-prometheus-remote-write-histograms-written",
            if result.is_ok() { converted.count.saturating_sub(writer.report.rejected) } else { 0 },
        ),
        ("x-prometheus-remote-write-exemplars-written", 0),
    ];
    Ok((counts, result.and_then(|()| REMOTE_WRITE.choose_status(&writer.report))).into_response())
}

/// Reports with 400 that a request's samples are forbidden or too many. After 403 or 413, vmagent would repeat the
/// request for ever, and send nothing else.
fn refuse_samples(failure: HttpError) -> HttpError {
    match failure.status {
        StatusCode::FORBIDDEN | StatusCode::PAYLOAD_TOO_LARGE => HttpError::new(StatusCode::BAD_REQUEST, failure.error),
        _ => failure,
    }
}

async fn write_request(
    session: &StatementContext,
    writer: &mut PointWriter,
    packed: &[u8],
    version: Version,
    converted: &mut ConvertedHistograms,
) -> Result<()> {
    let invalid =
        |fault: snap::Error| error!(InvalidBinaryRepresentation, "the body is damaged or incomplete: {fault}");
    let bytes = snap::raw::decompress_len(packed).map_err(invalid)?;
    check_size(bytes as u64, MESSAGE_BYTES_MAX)?;

    // Symbols are distinct and each is referred to, so their table takes at most four times the size of the request.
    let symbols_max = version.symbols.map_or(0, |_| bytes / 4 + 256);
    let _memory =
        writer.reserve_input(bytes + choose_batch_bytes(bytes) + symbols_max * size_of::<Message<'_>>()).await?;

    let unpacked = snap::raw::Decoder::new().decompress_vec(packed).map_err(invalid)?;
    let request = Message(&unpacked);
    let symbols: Option<Vec<_>> =
        version.symbols.map(|field| request.list(field).take(symbols_max).collect()).transpose()?;

    let mut sink = SampleSink::new(session, writer, choose_batch_bytes(bytes));
    for series in request.list(version.series) {
        let series = series?;
        if symbols.is_none()
            && let Some((labels, sample)) = read_single_sample(series)
        {
            sink.push_encoded(labels, sample).await?;
            continue;
        }

        let key = match &symbols {
            Some(symbols) => build_key(resolve_labels(series.nested(SERIES_LABELS)?, symbols)),
            None => decode_labels(series.0),
        };
        for field in series {
            match field? {
                (SERIES_SAMPLES, Field::Bytes(sample)) => sink.push(read_sample(&key, Message(sample))).await?,
                (number, _) if number == version.exemplars => count_skipped("exemplar"),
                (number, Field::Bytes(histogram)) if number == version.histograms => {
                    push_histogram(&mut sink, &key, Message(histogram), converted).await?
                }
                _ => {}
            }
        }
        tokio::task::consume_budget().await;
    }
    sink.flush().await
}

/// Reads a series of version 1 in its usual form: the name, the other labels and one sample.
fn read_single_sample(series: Message<'_>) -> Option<(EncodedSeries<'_>, (i128, Option<f64>))> {
    let mut rest = series;
    let (SERIES_LABELS, Field::Bytes(first)) = rest.next()?.ok()? else { return None };
    let ("__name__", metric) = read_label(Message(first)).ok()? else { return None };
    loop {
        let labels = &series.0[..series.0.len() - rest.0.len()];
        match rest.next()?.ok()? {
            _ if labels.len() > syntax::points::SERIES_BYTES_MAX => return None,
            (SERIES_LABELS, _) => {}
            (SERIES_SAMPLES, Field::Bytes(sample)) if rest.0.is_empty() => {
                return Some((
                    EncodedSeries { metric, labels, decoder: decode_labels },
                    read_time_and_value(Message(sample)).ok()?,
                ));
            }
            _ => return None,
        }
    }
}

fn decode_labels(series: &[u8]) -> Result<SeriesKey> {
    build_key(Message(series).list(SERIES_LABELS).map(|label| label.and_then(read_label)))
}

fn read_label(label: Message<'_>) -> Result<(&str, &str)> {
    Ok((label.text(LABEL_NAME)?, label.text(LABEL_VALUE)?))
}

/// Looks up a packed list of indexes, which alternate between names and values.
fn resolve_labels<'a>(
    mut indexes: Message<'a>,
    symbols: &[Message<'a>],
) -> impl Iterator<Item = Result<(&'a str, &'a str)>> {
    let resolve = |indexes: &mut Message<'a>| {
        let symbol = indexes
            .read_varint()
            .and_then(|index| symbols.get(usize::try_from(index).ok()?))
            .ok_or_else(malformed_message)?;
        // A long symbol that many labels share must not be validated for each of them.
        syntax::points::samples::check_series_bytes(symbol.0.len()).and_then(|()| symbol.to_text())
    };
    std::iter::from_fn(move || (!indexes.0.is_empty()).then(|| Ok((resolve(&mut indexes)?, resolve(&mut indexes)?))))
}

fn build_key<'a>(labels: impl Iterator<Item = Result<(&'a str, &'a str)>>) -> Result<SeriesKey> {
    let mut metric = None;
    let mut tags = Vec::new();
    for label in labels {
        match label? {
            ("__name__", name) if metric.is_none() => metric = Some(name),
            tag => tags.push(tag),
        }
        check_label_count(tags.len())?;
    }
    SeriesKey::new(metric.ok_or_else(|| error!(InvalidName, "the series has no label __name__"))?, tags)
}

fn read_sample(key: &Result<SeriesKey>, sample: Message<'_>) -> Result<Sample> {
    let (time_ns, value) = read_time_and_value(sample)?;
    Ok(Sample { series: key.clone()?, time_ns, value })
}

fn read_time_and_value(sample: Message<'_>) -> Result<(i128, Option<f64>)> {
    let bits = sample.number(SAMPLE_VALUE)?.unwrap_or(0);
    let time_ms = sample.number(SAMPLE_TIME)?.unwrap_or(0).cast_signed();
    let value = (bits != STALE_MARKER).then(|| f64::from_bits(bits));
    Ok((i128::from(time_ms) * 1_000_000, value))
}

/// The number of native histograms in a request, and of the samples that they have become.
#[derive(Default)]
struct ConvertedHistograms {
    count: u64,
    samples: u64,
}

async fn push_histogram(
    sink: &mut SampleSink<'_>,
    key: &Result<SeriesKey>,
    histogram: Message<'_>,
    converted: &mut ConvertedHistograms,
) -> Result<()> {
    converted.count += 1;
    let (key, (buckets, count)) = match key.clone().and_then(|key| Ok((key, read_native(histogram)?))) {
        Ok(read) => read,
        Err(error) => return sink.push(Err(error)).await,
    };
    let sum = histogram.double(native::SUM)?;
    let time_ms = histogram.number(native::TIME)?.unwrap_or(0).cast_signed();
    let is_stale = sum.to_bits() == STALE_MARKER;
    // A staleness marker names no buckets, and ends all of them.
    let buckets: Vec<_> = if is_stale {
        sink.list_bounds(&key).await?.into_iter().map(|bound| (bound, sum)).collect()
    } else {
        accumulate(buckets, count).collect()
    };
    let buckets = buckets.into_iter().map(|(bound, value)| ("_bucket", Some(bound), value));
    for (suffix, bound, value) in buckets.chain([("_count", None, count), ("_sum", None, sum)]).collect::<Vec<_>>() {
        let series = key.derive(suffix, bound.as_deref());
        let value = (!is_stale).then_some(value);
        sink.push(Ok(Sample { series, time_ns: i128::from(time_ms) * 1_000_000, value })).await?;
        converted.samples += 1;
    }
    Ok(())
}
