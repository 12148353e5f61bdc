//! Samples: points with one number each, as Prometheus and OpenTelemetry send them.

use std::borrow::Cow;
use std::sync::Arc;

use model::schema::{Column, Relation};
use model::{DataType, Result, Value, error, fail};

use super::{Field, Point, PointSource, Position, SERIES_BYTES_MAX, Series};

/// The column that holds the value of a sample.
pub const VALUE_COLUMN: &str = "_value";

/// Checks the size of a metric's name and labels.
///
/// # Errors
///
/// If it exceeds [`SERIES_BYTES_MAX`].
pub fn check_series_bytes(bytes: usize) -> Result<()> {
    if bytes > SERIES_BYTES_MAX {
        fail!(ProgramLimitExceeded, "the name and the labels exceed {SERIES_BYTES_MAX} bytes");
    }
    Ok(())
}

/// The name and the labels of a metric, separated by NUL bytes. No line of line protocol has such a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SeriesKey(Arc<str>);

impl SeriesKey {
    /// Encodes a metric's name and labels.
    ///
    /// # Errors
    ///
    /// If they are too long, or contain a NUL character.
    pub fn new<'a>(metric: &'a str, labels: impl IntoIterator<Item = (&'a str, &'a str)>) -> Result<Self> {
        let mut key = String::with_capacity(256);
        // A tag of this name would choose the child table, and merge series that differ in other labels.
        let labels = labels.into_iter().map(|(name, value)| [(escape_prefix(name, "tbname"), name), ("", value)]);
        for (prefix, part) in std::iter::once(("", metric)).chain(labels.flatten()) {
            check_series_bytes(key.len() + part.len())?;
            if part.contains('\0') {
                fail!(CharacterNotInRepertoire, "a name or label contains a NUL character");
            }
            key.extend([prefix, part, "\0"]);
        }
        Ok(Self(key.into()))
    }

    /// Returns the name and the labels.
    #[must_use]
    pub fn decode(&self) -> Series<'_> {
        split_key(&self.0)
    }

    /// Returns the key of a part of a histogram, whose name ends in `suffix`. A bucket has its bound in the label `le`.
    #[must_use]
    pub fn derive(&self, suffix: &str, bound: Option<&str>) -> Self {
        let mut parts = self.0.split_terminator('\0');
        let mut key = format!("{}{suffix}\0", parts.next().unwrap_or_default());
        while let Some((name, value)) = parts.next().zip(parts.next()) {
            key.extend([escape_prefix(name, "le"), name, "\0", value, "\0"]);
        }
        key.extend(bound.map(|bound| format!("le\0{bound}\0")));
        Self(key.into())
    }
}

fn split_key(key: &str) -> Series<'_> {
    let mut parts = key.split_terminator('\0').map(Cow::Borrowed);
    let measurement = parts.next().unwrap_or_default();
    Series { measurement, tags: std::iter::from_fn(|| parts.next().zip(parts.next())).collect() }
}

/// Returns the prefix that keeps a label apart from the name `reserved`, and from other labels that get the prefix.
fn escape_prefix(label: &str, reserved: &str) -> &'static str {
    if label.ends_with(reserved) && label.trim_start_matches("exported_") == reserved { "exported_" } else { "" }
}

/// Returns the label that is stored in a tag.
#[must_use]
pub fn label_name<'a>(table: &'a Relation, tag: &'a Column) -> &'a str {
    let name = table.sent_column_name(tag);
    name.strip_prefix(escape_prefix(name, "tbname")).unwrap_or(name)
}

/// One value of a metric.
#[derive(Clone, Debug, PartialEq)]
pub struct Sample {
    /// The series that it belongs to.
    pub series: SeriesKey,
    /// The time in nanoseconds since 1970.
    pub time_ns: i128,
    /// The value, or `None` if the series has ended.
    pub value: Option<f64>,
}

/// Consecutive samples of one request. An error stands for a sample that cannot be stored.
#[derive(Debug, Default)]
pub struct SampleBatch {
    samples: Vec<(u64, Result<BatchedSample>)>,
    /// The keys of all series. Each is a [`SeriesKey`], or a metric's name, NUL, [`ENCODED_LABELS`] and the labels.
    keys: Vec<u8>,
    decoder: Option<LabelDecoder>,
    error_bytes: usize,
}

/// Precedes labels in the encoding of a request. No text has this byte.
const ENCODED_LABELS: u8 = 0xff;

type LabelDecoder = fn(&[u8]) -> Result<SeriesKey>;

/// The labels of a series as a request has them. They are decoded only if the series is not cached.
#[derive(Clone, Copy)]
pub struct EncodedSeries<'a> {
    /// The name of the metric, for messages.
    pub metric: &'a str,
    /// All labels, including the name.
    pub labels: &'a [u8],
    /// Decodes and checks `labels`.
    pub decoder: LabelDecoder,
}

#[derive(Debug)]
struct BatchedSample {
    key: std::ops::Range<usize>,
    time_ns: i128,
    value: Option<f64>,
}

impl SampleBatch {
    /// Appends a sample, with its [`Point::data_point`].
    pub fn push(&mut self, data_point: u64, sample: Result<Sample>) {
        match sample {
            Ok(Sample { series, time_ns, value }) => self.append(data_point, &[series.0.as_bytes()], time_ns, value),
            Err(error) => {
                self.error_bytes += 2 * size_of::<model::error::Fields>();
                self.samples.push((data_point, Err(error)));
            }
        }
    }

    /// Appends a sample without decoding its labels.
    pub fn push_encoded(&mut self, series: EncodedSeries<'_>, time_ns: i128, value: Option<f64>) {
        self.decoder = Some(series.decoder);
        self.append(0, &[series.metric.as_bytes(), &[0, ENCODED_LABELS], series.labels], time_ns, value);
    }

    fn append(&mut self, data_point: u64, key: &[&[u8]], time_ns: i128, value: Option<f64>) {
        let start = self.keys.len();
        key.iter().for_each(|part| self.keys.extend_from_slice(part));
        self.samples.push((data_point, Ok(BatchedSample { key: start..self.keys.len(), time_ns, value })));
    }
}

impl PointSource for SampleBatch {
    fn read_point<'a>(&'a self, position: &mut Position, point: &mut Point<'a>) -> Option<Result<()>> {
        let (data_point, sample) = self.samples.get(position.offset)?;
        point.data_point = *data_point;
        position.offset += 1;
        position.number += 1;
        point.number = position.number;
        Some(sample.as_ref().map_err(Clone::clone).map(|sample| {
            let value = sample.value.map_or(Value::Null, Value::Float);
            (point.series_key, point.time_ns) = (&self.keys[sample.key.clone()], Some(sample.time_ns));
            point.fields.clear();
            point.fields.push(Field { name: Cow::Borrowed(VALUE_COLUMN), data_type: DataType::Double, value });
        }))
    }

    fn decode_series<'a>(&self, key: &'a [u8]) -> Result<Series<'a>> {
        if let Some((decode, marker)) = self.decoder.zip(key.iter().position(|byte| *byte == ENCODED_LABELS)) {
            let key = decode(&key[marker + 1..])?;
            let into_owned = |text: Cow<'_, str>| Cow::Owned(text.into_owned());
            let Series { measurement, tags } = key.decode();
            return Ok(Series {
                measurement: into_owned(measurement),
                tags: tags.into_iter().map(|(name, value)| (into_owned(name), into_owned(value))).collect(),
            });
        }
        let key = std::str::from_utf8(key).map_err(|_| error!(CharacterNotInRepertoire, "invalid UTF-8"))?;
        Ok(split_key(key))
    }

    fn bytes(&self) -> usize {
        self.error_bytes + self.keys.len() + size_of_val(&self.samples[..])
    }
}
