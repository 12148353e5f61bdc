//! Converts Prometheus' native and OpenTelemetry's exponential histograms to the cumulative buckets of classic ones.

use model::{Result, fail};

use super::protobuf::{Message, decode_zigzag};

/// The most buckets on either side of zero.
const BUCKETS_MAX: usize = 16_384;
/// The schema of a native histogram that lists its bounds.
const CUSTOM_SCHEMA: i64 = -53;

/// The field numbers of `prometheus.Histogram`. Each integer field is followed by its alternative for floats.
pub(super) mod native {
    pub(crate) const SUM: u64 = 3;
    pub(crate) const TIME: u64 = 15;
    pub(super) const COUNT: u64 = 1;
    pub(super) const SCHEMA: u64 = 4;
    pub(super) const ZERO_THRESHOLD: u64 = 5;
    pub(super) const ZERO_COUNT: u64 = 6;
    /// The spans, the deltas of integer counts, and the float counts.
    pub(super) const NEGATIVE: [u64; 3] = [8, 9, 10];
    pub(super) const POSITIVE: [u64; 3] = [11, 12, 13];
    pub(super) const CUSTOM_BOUNDS: u64 = 16;
    pub(super) const SPAN_OFFSET: u64 = 1;
    pub(super) const SPAN_LENGTH: u64 = 2;
}

/// The field numbers of `ExponentialHistogramDataPoint`.
mod exponential {
    pub(super) const SCALE: u64 = 6;
    pub(super) const ZERO_COUNT: u64 = 7;
    pub(super) const POSITIVE: u64 = 8;
    pub(super) const NEGATIVE: u64 = 9;
    pub(super) const ZERO_THRESHOLD: u64 = 14;
    pub(super) const OFFSET: u64 = 1;
    pub(super) const COUNTS: u64 = 2;
}

/// The upper bound of a bucket, and the number of values in it alone.
type Bucket = (f64, f64);
/// The index and the count of each bucket on one side of zero. The magnitudes in bucket `i` end at `base^i`.
type IndexedCounts = Vec<(i64, f64)>;

/// Returns the label `le` and the cumulative count of each of the ascending buckets, and of `+Inf`.
pub(super) fn accumulate(buckets: impl IntoIterator<Item = Bucket>, total: f64) -> impl Iterator<Item = (String, f64)> {
    let finite = buckets.into_iter().filter(|(bound, _)| *bound < f64::INFINITY);
    finite
        .scan(0.0, |below, (bound, count)| {
            *below += count;
            Some((bound.to_string(), *below))
        })
        .chain([("+Inf".to_owned(), total)])
}

/// Returns all buckets in ascending order. An empty one is added after each gap, to keep the lower bound of the next.
fn arrange(scale: i64, negative: IndexedCounts, zero: Bucket, positive: IndexedCounts) -> Vec<Bucket> {
    let bound = |index: i64| (index as f64 * (-scale as f64).exp2()).exp2();
    let negative = negative.into_iter().rev().map(|(index, count)| (-bound(index), (-bound(index - 1), count)));
    let positive = positive.into_iter().map(|(index, count)| (bound(index - 1), (bound(index), count)));
    let mut buckets: Vec<Bucket> = Vec::new();
    for (lower, bucket) in negative.chain([(f64::NEG_INFINITY, zero)]).chain(positive) {
        if lower > buckets.last().map_or(f64::NEG_INFINITY, |(upper, _)| *upper) {
            buckets.push((lower, 0.0));
        }
        buckets.push(bucket);
    }
    buckets
}

pub(super) fn read_exponential(point: Message<'_>) -> Result<Vec<Bucket>> {
    let read_side = |field| -> Result<IndexedCounts> {
        let side = point.nested(field)?;
        let counts = side.varints(exponential::COUNTS, BUCKETS_MAX)?.into_iter().map(|count| count as f64);
        Ok((side.signed(exponential::OFFSET)? + 1..).zip(counts).collect())
    };
    let zero = (point.double(exponential::ZERO_THRESHOLD)?, point.number(exponential::ZERO_COUNT)?.unwrap_or(0) as f64);
    Ok(arrange(
        point.signed(exponential::SCALE)?,
        read_side(exponential::NEGATIVE)?,
        zero,
        read_side(exponential::POSITIVE)?,
    ))
}

/// Returns the buckets of a native histogram, and its total count.
pub(super) fn read_native(histogram: Message<'_>) -> Result<(Vec<Bucket>, f64)> {
    let read_count =
        |field| histogram.number(field)?.map_or_else(|| histogram.double(field + 1), |count| Ok(count as f64));
    let positive = read_native_side(histogram, native::POSITIVE)?;
    let buckets = match histogram.signed(native::SCHEMA)? {
        CUSTOM_SCHEMA => {
            let counts: std::collections::BTreeMap<i64, f64> = positive.into_iter().collect();
            let bounds = (0..).zip(histogram.fixed_numbers(native::CUSTOM_BOUNDS, BUCKETS_MAX)?);
            bounds.map(|(index, bits)| (f64::from_bits(bits), counts.get(&index).copied().unwrap_or(0.0))).collect()
        }
        schema => {
            let zero = (histogram.double(native::ZERO_THRESHOLD)?, read_count(native::ZERO_COUNT)?);
            arrange(schema, read_native_side(histogram, native::NEGATIVE)?, zero, positive)
        }
    };
    Ok((buckets, read_count(native::COUNT)?))
}

fn read_native_side(histogram: Message<'_>, [spans, deltas, floats]: [u64; 3]) -> Result<IndexedCounts> {
    let integers = histogram.varints(deltas, BUCKETS_MAX)?.into_iter().scan(0.0, |count, delta| {
        *count += decode_zigzag(delta) as f64;
        Some(*count)
    });
    let counts: Vec<f64> =
        integers.chain(histogram.fixed_numbers(floats, BUCKETS_MAX)?.into_iter().map(f64::from_bits)).collect();
    let mut indices = Vec::new();
    let mut next = 0;
    for span in histogram.list(spans) {
        let span = span?;
        let first = next + span.signed(native::SPAN_OFFSET)?;
        next = first + i64::from(span.number(native::SPAN_LENGTH)?.unwrap_or(0) as u32);
        indices.extend((first..next).take(counts.len() + 1 - indices.len()));
    }
    if indices.len() != counts.len() {
        fail!(InvalidParameterValue, "the spans of a histogram do not match its {} buckets", counts.len());
    }
    Ok(indices.into_iter().zip(counts).collect())
}
