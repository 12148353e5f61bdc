//! Detects the structure of a CSV file from its beginning: separator, title rows and header.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet};

use encoding_rs::{Encoding, UTF_8};
use model::{Result, error, fail};

use super::encoding::choose_encoding;
use super::json_lines::{JsonColumns, starts_like_json};
use super::numbers::{is_boolean, is_missing, normalize_number};
use super::options::{DecimalMark, ImportOptions};
use super::records::{Dialect, Record, RecordReader};
use super::row_edits::RowEdits;
use super::times::{TimeNotation, read_time_of_day};

/// The size of the sample that detection reads. A shorter sample is the whole file.
pub(crate) const SAMPLE_BYTES: usize = 1 << 20;
/// The number of records that decide the separator and the header.
const RECORDS_MAX: usize = 500;
/// The maximum length of a generated column name, which leaves room for a number within the limit of 64 bytes.
const NAME_BYTES_MAX: usize = 59;

/// The structure of a CSV file.
#[derive(Clone)]
pub(crate) struct Layout {
    pub(super) encoding: &'static Encoding,
    pub(super) dialect: Dialect,
    pub(super) edits: RowEdits,
    pub(super) header: Option<Record>,
    /// The first line on which a row can start.
    pub(super) first_line: u64,
    /// A unique name in lower case for each column.
    pub(super) names: Vec<String>,
    /// Whether every field is quoted, so that `""` is the file's only way to write NULL.
    pub(super) quotes_everything: bool,
    /// The records before the header.
    pub(super) titles: Vec<Record>,
    /// The first line before the header that looks like a row.
    pub(super) skipped_row: Option<u64>,
}

/// The rough type of a field, which tells rows from titles and headers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum FieldKind {
    Text,
    Value,
    Time,
}

impl Layout {
    /// Detects the layout of the file that starts with `sample`. Fails if the file is empty or is not text.
    pub(crate) fn detect(sample: &[u8], options: &ImportOptions) -> Result<Self> {
        let encoding = if options.exact { UTF_8 } else { choose_encoding(sample, options.encoding.as_deref())? };
        let may_be_json =
            !options.exact && options.delimiter.is_none() && options.skip.is_none() && options.header.is_none();
        let mut layout =
            match may_be_json.then(|| JsonColumns::detect(&encoding.decode(sample).0, options.comment)).flatten() {
                None if sample.starts_with(b"{\"") || may_be_json && starts_like_json(&encoding.decode(sample).0) => {
                    return Err(error!(BadCopyFileFormat, "the file is JSON, not CSV").with_hint(
                        "JSON Lines needs one whole object on each line, and no options for the layout of CSV. \
                     --comment skips comment lines.",
                    ));
                }
                None => Self::detect_csv(sample, encoding, options)?,
                Some((columns, header)) => Self {
                    encoding,
                    dialect: Dialect { json: Some(columns), comment: options.comment, ..Dialect::CSV },
                    edits: RowEdits::default(),
                    names: name_columns(Some(&header), header.width()),
                    header: Some(header),
                    first_line: 1,
                    quotes_everything: false,
                    titles: Vec::new(),
                    skipped_row: None,
                },
            };
        let (mut edits, added) = RowEdits::new(&layout, options)?;
        edits.repeated_header = layout.edits.repeated_header.take();
        for label in added {
            let name = normalize_name(label);
            if name.is_empty() || layout.names.contains(&name) {
                fail!(InvalidParameterValue, "cannot add the column \"{label}\": its name is empty or in use");
            }
            layout.header.iter_mut().for_each(|header| header.insert_field(header.width(), label, false));
            layout.names.push(name);
        }
        Ok(Self { edits, ..layout })
    }

    fn detect_csv(sample: &[u8], encoding: &'static Encoding, options: &ImportOptions) -> Result<Self> {
        let is_aligned = options.delimiter.as_deref() == Some("spaces");
        let build_dialect =
            |delimiter, quote| Dialect { delimiter, quote, is_aligned, comment: options.comment, json: None };
        let delimiters = match options.delimiter.as_deref().map(str::as_bytes) {
            _ if options.exact => &b","[..],
            None => b",|;\t",
            _ if is_aligned => b" ",
            Some(b"tab" | b"\\t") => b"\t",
            Some(delimiter @ [byte]) if !b"\"\r\n".contains(byte) => delimiter,
            Some(_) => fail!(InvalidParameterValue, "the delimiter must be one ASCII character other than a quote"),
        };

        // Split the sample with each possible delimiter, and keep the best result. A comma wins a tie.
        let notations = TimeNotation::list_candidates(options.time_format.as_deref())?;
        let start = options.skip.unwrap_or(0).saturating_add(1);
        let read = |delimiter: u8, quote| {
            read_records(sample, RecordReader::new(encoding, start).with_dialect(build_dialect(delimiter, quote)))
        };
        let quote = match options.quote {
            Some(quote @ ('"' | '\'')) => quote as u8,
            Some(_) => fail!(InvalidParameterValue, "the quote must be \" or '"),
            None if !options.exact
                && delimiters.iter().any(|delimiter| has_single_quotes(&read(*delimiter, b'"'), &notations)) =>
            {
                b'\''
            }
            None => b'"',
        };
        let candidates = delimiters.iter().map(|delimiter| (*delimiter, read(*delimiter, quote)));
        let (delimiter, records) = candidates
            .max_by_key(|(delimiter, records)| (score_split(records, &notations), *delimiter == b','))
            .expect("there is a candidate");
        let Some((width, _)) = find_usual_width(&records) else { return Err(explain_no_records(sample, &records)) };

        // Learn what a row looks like, to tell the header and the titles above it from the rows.
        let pattern = RowPattern::learn(&records, width, &notations);
        let header = pattern.find_header(&records, options);
        let mut edits = RowEdits::default();
        edits.repeated_header =
            header.filter(|header| !options.exact && has_other_kinds(header, &records, &notations)).cloned();
        let width = header.map_or(width, Record::width);
        let first_line = header.map_or(start, |header| header.line + 1);

        let mut table = records.iter().filter(|record| record.line >= first_line).chain(header);
        let quotes_everything =
            !options.exact && table.all(|record| (0..record.width()).all(|index| record.is_quoted(index)));

        let names = name_columns(header, width);
        let titles = records[..records.partition_point(|record| record.line + 1 < first_line)].to_vec();
        let skipped_row = titles.iter().find(|title| is_like_row(title, &notations)).map(|title| title.line);
        let dialect = build_dialect(delimiter, quote);
        Ok(Self {
            encoding,
            dialect,
            edits,
            titles,
            skipped_row,
            header: header.cloned(),
            first_line,
            names,
            quotes_everything,
        })
    }

    /// Returns a reader for the rows of the file. It must be fed from the first byte.
    pub(crate) fn read_rows(&self) -> RecordReader {
        let mut reader = RecordReader::new(self.encoding, self.first_line).with_dialect(self.dialect.clone());
        reader.edits = self.edits.clone();
        reader
    }

    /// Returns the name of a column as the header spells it, or an empty string if it has none.
    pub(super) fn label(&self, index: usize) -> &str {
        self.header.as_ref().map_or("", |header| header.field(index))
    }

    /// Returns the index of the column that an option names.
    pub(super) fn find_column(&self, name: &str) -> Result<usize> {
        let exact = (0..self.names.len()).find(|index| self.label(*index) == name);
        exact.or_else(|| self.names.iter().position(|known| *known == normalize_name(name))).ok_or_else(|| {
            error!(UndefinedColumn, "the file has no column \"{name}\"")
                .with_hint(format!("Its columns are: {}.", self.names.join(", ")))
        })
    }

    /// Describes the layout in one line.
    pub(crate) fn describe(&self) -> String {
        let start = match &self.header {
            _ if self.dialect.json.is_some() => return format!("{}, JSON Lines", self.encoding.name()),
            Some(header) => format!("header in line {}", header.line),
            None => "no header".to_owned(),
        };
        format!("{}, separated by {:?}, {start}", self.encoding.name(), char::from(self.dialect.delimiter))
    }
}

/// Returns the first records that are not blank.
fn read_records(sample: &[u8], mut reader: RecordReader) -> Vec<Record> {
    let mut records = Vec::new();
    // A record that the end of the sample cuts off is outvoted by the others.
    for block in sample.chunks(16 << 10).chain([&[][..]]) {
        let read = reader.feed(block, block.is_empty(), |record| {
            records.extend((records.len() < RECORDS_MAX && !record.is_blank()).then(|| record.clone()));
            Ok(())
        });
        if read.is_err() || records.len() == RECORDS_MAX {
            break;
        }
    }
    records
}

/// Returns whether the header has text above a number or a time of the first row.
fn has_other_kinds(header: &Record, records: &[Record], notations: &[TimeNotation]) -> bool {
    let row = records.iter().find(|record| record.line > header.line).into_iter().flat_map(Record::trimmed_fields);
    let text = Some(FieldKind::Text);
    header
        .trimmed_fields()
        .zip(row)
        .any(|(label, value)| classify_field(label, notations) == text && classify_field(value, notations) > text)
}

/// Returns whether most records have a time in single quotes.
fn has_single_quotes(records: &[Record], notations: &[TimeNotation]) -> bool {
    let is_quoted_time = |field: &str| {
        field.strip_prefix('\'').and_then(|rest| classify_field(rest.strip_suffix('\'')?, notations))
            == Some(FieldKind::Time)
    };
    2 * records.iter().filter(|record| record.trimmed_fields().any(is_quoted_time)).count() >= records.len().max(1)
}

fn is_like_row(title: &Record, notations: &[TimeNotation]) -> bool {
    let kinds: Vec<_> = title.trimmed_fields().filter_map(|field| classify_field(field, notations)).collect();
    let has_time = kinds.contains(&FieldKind::Time);
    kinds.len() > 1
        && (kinds[0] == FieldKind::Time
            || (has_time && kinds.contains(&FieldKind::Value))
            || !kinds.contains(&FieldKind::Text))
}

fn explain_no_records(sample: &[u8], records: &[Record]) -> model::Error {
    match records.first() {
        Some(record) => error!(BadCopyFileFormat, "line {}: {}", record.line, record.fault.unwrap_or_default()),
        None if sample.is_empty() => error!(BadCopyFileFormat, "the file is empty"),
        None => error!(BadCopyFileFormat, "the file has only blank or skipped lines in its first MiB"),
    }
}

fn count_each<T: Ord>(items: impl Iterator<Item = T>) -> BTreeMap<T, usize> {
    let mut counts = BTreeMap::new();
    items.for_each(|item| *counts.entry(item).or_default() += 1);
    counts
}

/// Returns the number of fields in a row, and how many records have it. Wide records weigh more, since titles are
/// narrow.
fn find_usual_width(records: &[Record]) -> Option<(usize, usize)> {
    let widths = count_each(records.iter().map(Record::width).filter(|width| *width > 0));
    widths.into_iter().max_by_key(|(width, count)| count * width.min(&4))
}

/// Rates a separator by the number of records with the usual width, and then by how few of their fields are text.
fn score_split(records: &[Record], notations: &[TimeNotation]) -> (usize, usize) {
    let Some((width @ 2.., count)) = find_usual_width(records) else { return (0, 0) };
    let row = records.iter().rfind(|record| record.width() == width).into_iter().flat_map(Record::trimmed_fields);
    (count, 100 * row.filter(|field| classify_field(field, notations) != Some(FieldKind::Text)).count() / width)
}

fn classify_field(text: &str, notations: &[TimeNotation]) -> Option<FieldKind> {
    if is_missing(text) {
        return None;
    }
    let is_number = DecimalMark::BOTH.into_iter().any(|mark| normalize_number(text, mark).is_some());
    // A column may well be named `t` or `no`.
    Some(if is_number || (is_boolean(text) && text.len() > 3) || read_time_of_day(text).is_some() {
        FieldKind::Value
    } else if notations.iter().any(|notation| notation.read(text).is_some()) {
        FieldKind::Time
    } else {
        FieldKind::Text
    })
}

/// The usual contents of a row, which set it apart from titles and headers.
struct RowPattern<'a> {
    width: usize,
    /// The index and the kind of each column that does not hold text.
    typed: Vec<(usize, FieldKind)>,
    notations: &'a [TimeNotation],
}

impl<'a> RowPattern<'a> {
    /// Learns the pattern from the later half of the records.
    fn learn(records: &[Record], width: usize, notations: &'a [TimeNotation]) -> Self {
        let rows: Vec<&Record> = records.iter().filter(|record| record.width() == width).collect();
        let usual_kind = |index| {
            let kinds =
                rows[rows.len() / 2..].iter().filter_map(|row| classify_field(row.field(index).trim(), notations));
            count_each(kinds).into_iter().max_by_key(|(_, count)| *count).map(|(kind, _)| (index, kind))
        };
        let typed = (0..width).filter_map(usual_kind).filter(|(_, kind)| *kind != FieldKind::Text).collect();
        Self { width, typed, notations }
    }

    fn kind_at(&self, record: &Record, index: usize) -> Option<FieldKind> {
        classify_field(record.field(index).trim(), self.notations)
    }

    /// Returns whether a record is a row, even an invalid one. Columns may be named by numbers, so times decide if the
    /// file has any.
    fn is_row(&self, record: &Record) -> bool {
        let decisive = self.typed.iter().map(|(_, kind)| *kind).max();
        let votes = self.typed.iter().filter(|(_, kind)| Some(*kind) == decisive).map(|(index, usual)| {
            let is_like_date = || record.field(*index).bytes().take(10).filter(u8::is_ascii_digit).count() >= 6;
            match self.kind_at(record, *index) {
                None => 0,
                Some(kind) if kind == *usual || (*usual == FieldKind::Time && is_like_date()) => 1,
                Some(_) => -1,
            }
        });
        votes.sum::<i32>() > 0
    }

    /// Returns whether more than half of the columns are filled, which they are not in a title.
    fn is_wide(&self, record: &Record) -> bool {
        2 * record.trimmed_fields().filter(|field| !field.is_empty()).count() > self.width
    }

    /// Rates a header: by text above numbers or times, by the number of different names, and by its width.
    fn score_header(&self, record: &Record) -> (bool, usize, bool) {
        let is_text = |index: &usize| self.kind_at(record, *index) == Some(FieldKind::Text);
        let names: HashSet<&str> = (0..self.width).filter(is_text).map(|index| record.field(index)).collect();
        (self.typed.iter().any(|(index, _)| is_text(index)), names.len(), record.width() == self.width)
    }

    fn find_header<'r>(&self, records: &'r [Record], options: &ImportOptions) -> Option<&'r Record> {
        let first_wide = records.iter().find(|record| self.is_wide(record)).or(records.first());
        // A title may be just a date.
        let is_first_row = |(at, record): (usize, &Record)| {
            self.is_row(record) && (self.is_wide(record) || records.get(at + 1).is_none_or(|next| self.is_row(next)))
        };
        match (options.header, records.iter().enumerate().position(is_first_row)) {
            _ if options.exact => records.first(),
            (Some(false), _) | (None, Some(0)) => None,
            _ if options.skip.is_some() => records.first(),
            (_, None) => first_wide,
            (_, Some(first_row)) => {
                let candidates = records[..first_row].iter().enumerate().filter(|(at, record)| {
                    self.is_wide(record) || (at + 1 == first_row && record.width() == self.width)
                });
                // Of equally good lines, take the first after a blank line: details stand above it, and units below.
                let best = candidates
                    .max_by_key(|(at, record)| (self.score_header(record), record.line - *at as u64, Reverse(*at)));
                best.map(|(_, record)| record).or(options.header.and(first_wide))
            }
        }
    }
}

/// Converts a label such as `Wind speed (m/s)` to a name such as `wind_speed_m_s`.
pub(super) fn normalize_name(label: &str) -> String {
    let words: Vec<&str> = label.split(|next: char| !next.is_alphanumeric()).filter(|word| !word.is_empty()).collect();
    // Energy meters have the registers A+ and A-.
    let signs = label.split([' ', '(', '[']).filter(|word| word.starts_with(char::is_alphanumeric));
    let signs = signs
        .filter_map(|word| word.ends_with('+').then_some("plus").or(word.ends_with(['-', '−']).then_some("minus")));
    words.into_iter().chain(signs).collect::<Vec<_>>().join("_").to_lowercase()
}

fn name_columns(header: Option<&Record>, width: usize) -> Vec<String> {
    let mut used = HashSet::new();
    let name_column = |index: usize| {
        let label = normalize_name(header.map_or("", |header| header.field(index)));
        let stem = label[..label.floor_char_boundary(NAME_BYTES_MAX)].trim_end_matches('_');
        let numbered =
            (index + 1..).map(|number| format!("{}_{number}", if stem.is_empty() { "column" } else { stem }));
        let mut names = std::iter::once(stem.to_owned()).chain(numbered);
        names.find(|name| !name.is_empty() && used.insert(name.clone())).expect("some number is unused")
    };
    (0..width).map(name_column).collect()
}
