//! Converts the records of a file to rows in COPY's text format.
//!
//! Each value is validated with the code that the server uses, so that invalid lines are known before anything is sent.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use chrono::MappedLocalTime;
use model::{DataType, Error, Result, error, fail};
use sql::copy::write_iso_time;
use syntax::literal::{ColumnBuilder, Literal, LiteralContext};
use syntax::parser::excerpt;
use syntax::pgvalue::{DateTimeFields, TimeZone};

use super::duplicates::{DuplicateFinder, RowKey};
use super::format_count;
use super::numbers::{is_any_of, is_digits, is_missing, normalize_number, strip_zero_fraction};
use super::options::{Change, DecimalMark};
use super::plan::{ImportPlan, Notation};
use super::records::Record;
use super::repeated_hours::{RepeatedHours, RowIdentity, is_commonly_repeated};
use super::rounding::{is_fraction_rounded, is_rounded};
use super::slots::split_slot;
use super::table::{ColumnRole, DAY_MINUTES};
use super::times::{TimeNotation, nanos_of_day, read_clock, read_time_of_day};
use super::zones::check_abbreviation;

const ROUNDED: &str = "is rounded to the precision of its column";

/// Converts one record at a time, and holds the result until the next one.
pub(crate) struct RowConverter<'a> {
    plan: &'a ImportPlan,
    context: LiteralContext,
    /// The role of the columns that identify a child table.
    series_role: ColumnRole,
    /// The number of fields that a record must have.
    width_min: usize,
    cells: Vec<Cell>,
    /// The changes to the current row, each with its cell and its description.
    row_changes: Vec<(Change, usize, &'static str)>,
    /// The first example of each change in a valid row.
    changes: BTreeMap<Change, String>,
    /// The shortest time that a row has left until KEEP removes it.
    lifetime_ms_min: i64,
    /// The number of times in a repeated hour that the order of the rows has placed.
    ordered_times: u64,
    /// Whether the current key may belong to a repeated hour of a zone that nobody has named.
    may_need_zone: bool,
    /// The hash of the series and the times of the latest row, in a plain table.
    last_row: Option<u64>,
    /// Whether two consecutive rows have had the same hash.
    has_equal_rows: bool,
    /// Whether some times are between 01:00 and 12:59, and whether some are outside that range.
    has_hours: [bool; 2],
    /// The first line with a text that keeps its quotes, and their character.
    quoted_line: Option<(u64, char)>,
    /// Whether the times of day that have only digits are hours.
    has_bare_hours: Option<bool>,
    /// The line of the latest row, if it looks like the totals below a spreadsheet.
    totals_line: Option<u64>,
}

/// The current value of one column.
struct Cell {
    text: String,
    is_null: bool,
    validator: ColumnBuilder,
    hours: RepeatedHours,
    /// The time, if it is in a repeated hour.
    repeated_time: Option<DateTimeFields>,
}

impl<'a> RowConverter<'a> {
    pub(crate) fn new(plan: &'a ImportPlan) -> Result<Self> {
        let now_nanos = chrono::Utc::now().timestamp_micros() * 1000;
        let validators =
            plan.mapping.iter().map(|(_, column)| ColumnBuilder::new(column.data_type, plan.limits.precision));
        let new_cell = |validator| Cell {
            text: String::new(),
            is_null: true,
            validator,
            hours: RepeatedHours::default(),
            repeated_time: None,
        };
        Ok(Self {
            plan,
            context: LiteralContext::new(plan.options.parse_timezone()?, now_nanos),
            series_role: if plan.has_role(ColumnRole::Tbname) { ColumnRole::Tbname } else { ColumnRole::Tag },
            width_min: (0..plan.layout.names.len())
                .rfind(|index| !plan.padding.contains(index))
                .map_or(0, |last| last + 1),
            cells: validators.map(new_cell).collect(),
            row_changes: Vec::new(),
            changes: BTreeMap::new(),
            lifetime_ms_min: i64::MAX,
            ordered_times: 0,
            may_need_zone: false,
            last_row: None,
            has_equal_rows: false,
            has_hours: [false; 2],
            quoted_line: None,
            has_bare_hours: None,
            totals_line: None,
        })
    }

    /// Converts a record. Returns false if it is blank, and an error with the reason if it is invalid.
    pub(crate) fn convert(&mut self, record: &Record) -> Result<bool> {
        let plan = self.plan;
        if let Some(fault) = record.fault {
            let key = plan.layout.dialect.json.as_ref().and_then(|json| json.find_unknown_key(&record.raw));
            fail!(
                BadCopyFileFormat,
                "{}{fault}",
                key.map(|key| format!("key {:?}: ", excerpt(&key))).unwrap_or_default()
            );
        }
        if !plan.options.exact && record.is_blank() {
            return Ok(false);
        }
        let mut unused = plan.padding.iter().copied().chain(plan.layout.names.len()..record.width());
        if record.width() < self.width_min || unused.any(|index| !record.field(index).trim().is_empty()) {
            let expected = plan.layout.names.len() - plan.padding.len();
            let text = String::from_utf8_lossy(&record.raw);
            fail!(
                BadCopyFileFormat,
                "expected {}, but found {}: {:?}",
                format_count(expected as u64, "field"),
                record.width(),
                excerpt(text.trim_end())
            );
        }
        self.row_changes.clear();
        for (at, (_, column)) in plan.mapping.iter().enumerate() {
            self.convert_field(at, record)
                .map_err(|cause| prefix_error(&format!("column \"{}\"", column.name), &cause))?;
        }
        self.place_repeated_times(record.line)?;
        for (change, at, effect) in self.row_changes.drain(..) {
            self.changes.entry(change).or_insert_with(|| {
                let (source, column) = &plan.mapping[at];
                let value = excerpt(record.field(source.index).trim());
                format!("line {}, column \"{}\": {value:?} {effect}", record.line, column.name)
            });
        }
        let is_totals =
            !plan.options.exact && is_any_of(record.field(0).trim(), &["total", "totals", "grand total", "sum"]);
        self.totals_line = is_totals.then_some(record.line);
        Ok(true)
    }

    /// Chooses between the two instants of each time in a repeated hour. That needs the row's tags.
    fn place_repeated_times(&mut self, line: u64) -> Result<()> {
        for at in 0..self.cells.len() {
            let Some(time) = self.cells[at].repeated_time.take() else { continue };
            let identity = RowIdentity { series: self.hash_series(false), row: self.hash_series(true), line };
            let cell = &mut self.cells[at];
            self.ordered_times += u64::from(self.plan.orders_repeated_hours);
            if cell.hours.is_earlier(identity, &time) && self.plan.orders_repeated_hours {
                let zone = time.zone.unwrap_or(self.context.timezone);
                let summer_offset = zone.offset_at(time.epoch_seconds(zone) - DAY_MINUTES * 60);
                cell.text.clear();
                write_iso_time(&mut cell.text, time.local_seconds() - i64::from(summer_offset), time.nanos);
                cell.text.push('Z');
                cell.validator.clear();
                cell.validator.append(Literal::Text(&cell.text), &self.context)?;
            }
        }

        // A plain table takes equal times, so two of them may be two devices, and not two passes.
        if !self.has_equal_rows && self.context.timezone != TimeZone::UTC && !self.plan.has_role(ColumnRole::Key) {
            let mut row = DefaultHasher::new();
            self.hash_series(false).hash(&mut row);
            let cells = self.plan.mapping.iter().zip(&self.cells);
            cells
                .filter(|((_, column), _)| column.data_type.is_timestamp())
                .for_each(|(_, cell)| cell.text.hash(&mut row));
            self.has_equal_rows = self.last_row.replace(row.finish()) == Some(row.finish());
        }
        Ok(())
    }

    /// Returns whether the rows so far pass twice through an hour that daylight saving time repeats.
    pub(crate) fn has_repeated_hour(&self) -> bool {
        self.cells.iter().any(|cell| cell.hours.has_second_pass)
    }

    fn convert_field(&mut self, at: usize, record: &Record) -> Result<()> {
        let plan = self.plan;
        let (source, column) = &plan.mapping[at];
        let value = self.read_field(record, source.index, column.data_type);
        self.examine_field(at, record, value)?;

        let cell = &mut self.cells[at];
        cell.text.clear();
        cell.repeated_time = None;
        cell.is_null = value.is_none();
        let Some(value) = value else {
            return if column.nullable { Ok(()) } else { Err(error!(NotNullViolation, "the value is missing")) };
        };

        match &plan.notations[at] {
            Notation::Standard => cell.text.push_str(value),
            Notation::EncodedText => cell.text = decode_text(value)?,
            Notation::Number(mark) => {
                let number = read_number(value, *mark, plan.layout.dialect.delimiter)?;
                if value.strip_prefix('0').is_some_and(is_digits) {
                    self.row_changes.push((Change::LeadingZeros, at, "loses its leading zeros"));
                }
                cell.text.push_str(if column.data_type.is_integer() { strip_zero_fraction(&number) } else { &number });
                if column.data_type.is_integer() && cell.text.contains('.') {
                    return Err(error!(InvalidTextRepresentation, "{:?} is not an integer", excerpt(value)).with_hint(
                        "Create the table yourself with a DOUBLE column, or list a file with fractions first.",
                    ));
                }
            }
            Notation::Time(notation) => {
                let start = |index: usize, text| {
                    plan.slots.contains(&index).then(|| split_slot(text)).flatten().map_or(text, |(start, _)| start)
                };
                let time = read_time(
                    notation,
                    start(source.index, value),
                    source.time_of_day.map(|index| start(index, record.field(index).trim())),
                )?;
                self.write_time(at, &time)?;
            }
        }

        // Parse the text as the server will, so that an invalid value is found before anything is written.
        let cell = &mut self.cells[at];
        cell.validator.clear();
        cell.validator.append(Literal::Text(&cell.text), &self.context)?;
        // `write_time` has checked its time, which need not be parsed again.
        if !matches!(plan.notations[at], Notation::Time(_))
            && is_rounded(&cell.text, column.data_type, plan.limits.precision)
        {
            self.row_changes.push((Change::Rounding, at, ROUNDED));
        }
        if column.role == ColumnRole::Key { self.check_retention(at) } else { Ok(()) }
    }

    /// Notes the ways in which a valid value may not be stored as the file means it.
    fn examine_field(&mut self, at: usize, record: &Record, value: Option<&str>) -> Result<()> {
        let ((source, column), Some(value)) = (&self.plan.mapping[at], value) else { return Ok(()) };
        if let Some(clock) = source.time_of_day.map(|index| record.field(index).trim()).filter(|clock| is_digits(clock))
            && *self.has_bare_hours.get_or_insert(clock.len() <= 2) != (clock.len() <= 2)
        {
            fail!(InvalidParameterValue, "the times of day mix hours, like 15, with hours and minutes, like 0015");
        }
        if value.is_empty() && column.role == ColumnRole::Tag && self.series_role == ColumnRole::Tag {
            self.row_changes.push((Change::EmptyTags, at, "becomes NULL, because the column is a tag"));
        } else if !self.plan.options.exact && column.data_type.is_text() {
            if is_any_of(value, &["PM", "p.m."]) {
                self.row_changes.push((Change::SeparatePm, at, "is in a separate column, and changes no time"));
            }
            let is_around = |quote: &char| value.strip_prefix(*quote).is_some_and(|rest| rest.ends_with(*quote));
            let quote = ['\'', '"'].into_iter().find(is_around).filter(|_| !record.is_quoted(source.index));
            self.quoted_line = self.quoted_line.or(quote.map(|quote| (record.line, quote)));
        }
        Ok(())
    }

    /// Returns the value of a field, or `None` for NULL. Quotes protect spaces and words such as NULL in text.
    fn read_field<'r>(&self, record: &'r Record, index: usize, data_type: DataType) -> Option<&'r str> {
        let text = record.field(index);
        let is_quoted = record.is_quoted(index);
        let is_text = data_type.is_text() && !matches!(data_type, DataType::Uuid | DataType::Inet);
        if self.plan.options.exact || (is_quoted && is_text) {
            return Some(text).filter(|text| !text.is_empty() || (is_quoted && !self.plan.layout.quotes_everything));
        }
        Some(text.trim()).filter(|text| if is_text { !matches!(*text, "" | "NULL" | "\\N") } else { !is_missing(text) })
    }

    fn write_time(&mut self, at: usize, time: &DateTimeFields) -> Result<()> {
        let zone = self.context.timezone;
        let data_type = self.plan.mapping[at].1.data_type;
        let Cell { text: out, hours, repeated_time, .. } = &mut self.cells[at];
        if data_type != DataType::Date {
            self.has_hours[usize::from(!(1..=12).contains(&(time.seconds / 3600)))] = true;
        }
        match data_type {
            DataType::Date if nanos_of_day(time) != 0 => {
                fail!(InvalidDatetimeFormat, "a DATE cannot store a time of day")
            }
            DataType::Date => {
                write_iso_time(out, time.local_seconds(), 0);
                out.truncate(out.len() - " 00:00:00".len());
            }
            DataType::LocalTimestamp(_) => {
                let instant = time.zone.map(|stated_zone| time.epoch_seconds(stated_zone));
                let local =
                    instant.map_or(time.local_seconds(), |instant| instant + i64::from(zone.offset_at(instant)));
                write_iso_time(out, local, time.nanos);
            }
            _ => {
                let offsets = time.zone.unwrap_or(zone).local_offsets(time.local_seconds());
                match offsets {
                    MappedLocalTime::Single(_) => hours.add_clear_time(time.local_seconds()),
                    MappedLocalTime::Ambiguous(..) => *repeated_time = Some(DateTimeFields { ..*time }),
                    MappedLocalTime::None => {
                        self.row_changes.push((
                            Change::ClockChanges,
                            at,
                            "is in an hour that daylight saving time skips",
                        ));
                    }
                }
                if self.plan.mapping[at].1.role == ColumnRole::Key {
                    self.may_need_zone =
                        time.zone.is_none() && self.plan.options.timezone.is_none() && is_commonly_repeated(time);
                }
                write_iso_time(out, time.epoch_seconds(zone), time.nanos);
                out.push('Z');
            }
        }
        if is_fraction_rounded(time.nanos, data_type, self.plan.limits.precision) {
            self.row_changes.push((Change::Rounding, at, ROUNDED));
        }
        Ok(())
    }

    fn check_retention(&mut self, at: usize) -> Result<()> {
        let limits = self.plan.limits;
        let cell = &self.cells[at];
        let oldest_ms = self.context.now_nanos / 1_000_000 - limits.keep_minutes * 60_000;
        let Some(ticks) = cell.validator.integer(0) else { return Ok(()) };
        let lifetime_ms = limits.precision.ticks_to_ms(ticks).saturating_sub(oldest_ms);
        if lifetime_ms < 0 {
            let days = limits.keep_minutes / DAY_MINUTES;
            let error =
                error!(DatetimeFieldOverflow, "{} is older than the retention period (KEEP) of {days} days", cell.text);
            return Err(error.with_hint("Extend the period with ALTER DATABASE … KEEP or ALTER STABLE … KEEP."));
        }
        self.lifetime_ms_min = self.lifetime_ms_min.min(lifetime_ms);
        Ok(())
    }

    /// Returns the values of the current row.
    pub(crate) fn values(&self) -> impl Iterator<Item = Option<&str>> {
        self.cells.iter().map(|cell| (!cell.is_null).then_some(cell.text.as_str()))
    }

    /// Adds the key of the current row to `finder`, if the table is a time series.
    pub(crate) fn add_key(&self, finder: &mut DuplicateFinder, position: u64) {
        let key = self.plan.mapping.iter().position(|(_, column)| column.role == ColumnRole::Key);
        if let Some(ticks) = key.and_then(|at| self.cells[at].validator.integer(0)) {
            finder.add_local(RowKey { series: self.hash_series(true), ticks }, position, self.may_need_zone);
        }
    }

    fn hash_series(&self, with_second_key: bool) -> u64 {
        let mut series = DefaultHasher::new();
        for ((source, column), cell) in self.plan.mapping.iter().zip(&self.cells) {
            let names_series = column.role == self.series_role || self.plan.device_columns.contains(&source.index);
            if (names_series || with_second_key && column.is_second_key) && !cell.text.is_empty() {
                column.name.hash(&mut series);
                match column.data_type.is_text() {
                    true => cell.text.hash(&mut series),
                    // `1` and `01` are the same tag value.
                    false => format!("{:?}", cell.validator.value(0)).hash(&mut series),
                }
            }
        }
        series.finish()
    }

    /// Appends the current row to the data of a COPY.
    pub(crate) fn write_row(&self, out: &mut Vec<u8>) {
        for value in self.values() {
            let Some(text) = value else {
                out.extend_from_slice(b"\\N\t");
                continue;
            };
            for byte in text.bytes() {
                match byte {
                    b'\\' | b'\t' | b'\n' | b'\r' => out.extend(byte.escape_ascii()),
                    _ => out.push(byte),
                }
            }
            out.push(b'\t');
        }
        out.pop();
        out.push(b'\n');
    }

    /// Returns the changes to the rows converted so far, each with an example.
    pub(crate) fn list_changes(&self) -> Vec<(Change, String)> {
        let unclear = self.cells.iter().filter_map(|cell| cell.hours.find_unclear_line(self.has_equal_rows)).min();
        let unclear = unclear.map(|line| {
            let example = format!(
                "line {line} is in an hour that daylight saving time repeats, and the rows do not show in which pass"
            );
            (Change::ClockChanges, example)
        });
        // PM is an ordinary word unless all times fit a clock of 12 hours.
        let applies = |(change, _): &(Change, String)| *change != Change::SeparatePm || self.has_hours == [true, false];
        self.changes.clone().into_iter().filter(applies).chain(unclear).collect()
    }

    /// Returns the warnings about the rows converted so far.
    pub(crate) fn list_warnings(&self) -> Vec<String> {
        let ordered = (self.ordered_times > 0).then(|| {
            format!("the order of the rows has placed {} in a repeated hour", format_count(self.ordered_times, "time"))
        });
        let totals = self.totals_line.map(|line| format!("line {line} looks like a row of totals, but is imported"));
        let quoted = self.quoted_line.map(|(line, quote)| {
            format!("values keep their quotes, first in line {line}; to remove them, add --quote \\{quote}")
        });
        let expiry = self.plan.limits.describe_expiry(self.lifetime_ms_min / 60_000);
        [ordered, totals, quoted].into_iter().flatten().chain(expiry).collect()
    }
}

fn decode_text(bytea: &str) -> Result<String> {
    let text = hex::decode(bytea.trim_start_matches("\\x")).ok().and_then(|bytes| String::from_utf8(bytes).ok());
    text.ok_or_else(|| error!(CharacterNotInRepertoire, "the bytes {} are not valid UTF-8", excerpt(bytea)))
}

fn read_number(text: &str, mark: Option<DecimalMark>, delimiter: u8) -> Result<std::borrow::Cow<'_, str>> {
    let is_plain = !text.contains(',') && (delimiter == b',' || !text.contains('.'));
    let number = match mark.or(is_plain.then_some(DecimalMark::Point)) {
        Some(mark) => normalize_number(text, mark),
        None => match DecimalMark::BOTH.map(|mark| normalize_number(text, mark)) {
            [Some(_), Some(_)] => {
                fail!(InvalidTextRepresentation, "the number \"{text}\" is ambiguous; specify the decimal mark")
            }
            [with_point, with_comma] => with_point.or(with_comma),
        },
    };
    number.ok_or_else(|| {
        let mark = mark
            .filter(|_| text.contains(['.', ',']))
            .map(|mark| format!(" with the decimal mark '{}'", mark.symbol()));
        error!(InvalidTextRepresentation, "{:?} is not a number{}", excerpt(text), mark.unwrap_or_default())
    })
}

fn read_time(notation: &TimeNotation, text: &str, time_of_day: Option<&str>) -> Result<DateTimeFields> {
    check_abbreviation(time_of_day.unwrap_or(text).rsplit(' ').next().unwrap_or_default())?;
    let Some(date) = notation.read(text) else {
        fail!(InvalidDatetimeFormat, "{:?} is not a valid date (expected {})", excerpt(text), notation.label);
    };
    let Some(time_of_day) = time_of_day else { return Ok(date) };
    match read_time_of_day(time_of_day).or_else(|| read_clock(time_of_day)).filter(|_| nanos_of_day(&date) == 0) {
        Some(time) => Ok(DateTimeFields { days: date.days, ..time }),
        None => Err(error!(
            InvalidDatetimeFormat,
            "{text:?} and {:?} are not a date and a time of day",
            excerpt(time_of_day)
        )),
    }
}

/// Puts the place of an error, such as a file or a column, in front of its message.
pub(super) fn prefix_error(place: &str, cause: &Error) -> Error {
    let error =
        cause.fields().detail.iter().fold(Error::new(cause.state(), format!("{place}: {cause}")), Error::with_detail);
    cause.fields().hint.iter().fold(error, Error::with_hint)
}
