//! The changes that options make to each record before its values are examined.

use model::{Result, error, fail};

use super::layout::Layout;
use super::numbers::normalize_number;
use super::options::{DecimalMark, ImportOptions};
use super::records::Record;

/// The edits for the records of one file.
#[derive(Clone, Default)]
pub(super) struct RowEdits {
    /// The number of the file's own columns. The constants follow them, and then the joined time.
    width: usize,
    pads_rows: bool,
    nulls: Vec<String>,
    units: Vec<String>,
    constants: Vec<String>,
    time_parts: Vec<usize>,
    /// The header, if a record that equals it cannot be a row.
    pub(super) repeated_header: Option<Record>,
}

impl RowEdits {
    /// Returns the edits, and the names of the columns that they add.
    pub(super) fn new<'a>(layout: &Layout, options: &'a ImportOptions) -> Result<(Self, Vec<&'a str>)> {
        let pairs =
            options.constant.iter().map(|pair| pair.split_once('=').map(|(name, value)| (name, value.to_owned())));
        let (mut names, constants): (Vec<_>, _) = pairs
            .collect::<Option<_>>()
            .ok_or_else(|| error!(InvalidParameterValue, "a constant must be written as NAME=VALUE"))?;
        if options.short_rows && layout.dialect.is_aligned {
            fail!(
                InvalidParameterValue,
                "with spaces as the delimiter, a short row does not show which field is missing"
            );
        }
        match options.time_parts.len() {
            0 => {}
            2..=6 => names.push("ts"),
            _ => fail!(InvalidParameterValue, "a time has two to six parts, starting with the year"),
        }
        let time_parts = options.time_parts.iter().map(|name| layout.find_column(name)).collect::<Result<_>>()?;
        let nulls = options.null.clone();
        let units = options.unit.clone();
        Ok((
            Self {
                width: layout.names.len(),
                pads_rows: options.short_rows,
                nulls,
                units,
                constants,
                time_parts,
                repeated_header: None,
            },
            names,
        ))
    }

    pub(super) fn insert_file_name(&mut self, path: &std::path::Path) {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let name = name.trim_end_matches(".gz");
        let stem = name.rsplit_once('.').map_or(name, |(stem, _)| stem);
        self.constants.iter_mut().for_each(|value| *value = value.replace("{file}", stem));
    }

    pub(super) fn is_constant(&self, column: usize) -> bool {
        (self.width..self.width + self.constants.len()).contains(&column)
    }

    /// Edits a record. Returns `false` if it only repeats the header.
    pub(super) fn apply(&self, record: &mut Record) -> bool {
        if self.repeated_header.as_ref().is_some_and(|header| header.trimmed_fields().eq(record.trimmed_fields())) {
            return false;
        } else if record.fault.is_some() || record.is_blank() {
            return true;
        }
        if !self.nulls.is_empty() || !self.units.is_empty() {
            (0..record.width()).for_each(|index| self.clean_field(record, index));
        }
        while self.pads_rows && record.width() < self.width {
            record.insert_field(record.width(), "", false);
        }
        if record.width() >= self.width {
            let time = (!self.time_parts.is_empty()).then(|| self.join_time(record));
            for (value, index) in self.constants.iter().chain(&time).zip(self.width..) {
                record.insert_field(index, value, true);
            }
        }
        true
    }

    fn clean_field(&self, record: &mut Record, index: usize) {
        let text = record.field(index).trim_end();
        let is_number =
            |rest: &&str| DecimalMark::BOTH.iter().any(|mark| normalize_number(rest.trim(), *mark).is_some());
        if self.nulls.iter().any(|null| null == text.trim_start()) {
            record.shorten_field(index, 0);
        } else if let Some(length) =
            self.units.iter().filter_map(|unit| text.strip_suffix(unit.as_str())).find(is_number).map(str::len)
        {
            record.shorten_field(index, length);
        }
    }

    fn join_time(&self, record: &Record) -> String {
        let mut parts = ["", "", "1", "0", "0", "0"];
        parts.iter_mut().zip(&self.time_parts).for_each(|(part, index)| *part = record.field(*index).trim());
        let [year, month, day, hour, minute, second] = parts;
        if parts.contains(&"") {
            String::new()
        } else {
            format!("{year}-{month:0>2}-{day:0>2} {hour:0>2}:{minute:0>2}:{second:0>2}")
        }
    }
}
