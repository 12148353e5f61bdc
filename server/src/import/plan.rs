//! The result of detection: the statements to run, and the way to read each field.

use model::{DataType, Result, error, fail};
use serde::{Deserialize, Serialize};
use sql_context::catalogs::names::quote_ident;

use super::doubts::{ask_timezone, list_doubts};
use super::layout::{Layout, normalize_name};
use super::matching::match_columns;
use super::numbers::normalize_number;
use super::options::{AskedOption, Change, Choice, DecimalMark, ImportOptions, Question};
use super::profile::Profile;
use super::proposal::{
    format_create_database, format_create_table, is_padding, list_possible_tags, propose_columns, propose_limits,
};
use super::table::{ColumnRole, Destination, TableColumn, TimeLimits};
use super::times::TimeNotation;

/// The position of a value in a record.
#[derive(Clone, Copy, Deserialize, Serialize)]
pub(crate) struct FieldSource {
    pub(super) index: usize,
    /// The field with the time of day, if the field at `index` has only the date.
    pub(super) time_of_day: Option<usize>,
}

/// The columns to fill, each with its source in the file.
pub(crate) type ColumnMapping = Vec<(FieldSource, TableColumn)>;

/// The notation of a column's values in the file.
pub(super) enum Notation {
    /// The notation of SQL.
    Standard,
    /// Without a known decimal mark, only numbers that do not depend on it are valid.
    Number(Option<DecimalMark>),
    Time(TimeNotation),
    /// The bytes of a text, in the notation of bytea.
    EncodedText,
}

/// The plan for importing one file. It can be carried out only if it has no questions.
pub(crate) struct ImportPlan {
    pub(crate) layout: Layout,
    pub(crate) options: ImportOptions,
    /// The table as it is after the statements of `create`.
    pub(super) table: Destination,
    pub(super) limits: TimeLimits,
    pub(crate) create: Vec<String>,
    pub(crate) mapping: ColumnMapping,
    /// The notation of each entry of `mapping`.
    pub(super) notations: Vec<Notation>,
    /// The columns of the file that are left out because they seem to be empty.
    pub(super) padding: Vec<usize>,
    /// The columns of the file that hold time slots, of which the start is stored.
    pub(super) slots: Vec<usize>,
    /// Another column that could be the key.
    pub(crate) other_time_column: Option<String>,
    /// Whether the order of the rows decides which pass of a repeated hour a time is in. Otherwise it is the second.
    pub(crate) orders_repeated_hours: bool,
    /// The columns of the file that tell the series apart in a plain table.
    pub(super) device_columns: Vec<usize>,
    /// The few words in columns of numbers, which probably stand for missing values.
    pub(super) placeholder_words: Vec<String>,
    pub(crate) questions: Vec<Question>,
    /// The changes that need consent, each with an example.
    pub(crate) changes: Vec<(Change, String)>,
    pub(crate) warnings: Vec<String>,
}

impl ImportPlan {
    /// Plans the import of a file into `table`, which is created if it does not exist.
    pub(crate) fn new(profile: &Profile, table: &Destination) -> Result<Self> {
        if !table.columns.is_empty() {
            let mut plan = Self::with_mapping(profile, table, match_columns(profile, table)?)?;
            plan.changes.extend(plan.describe_positional_match().map(|example| (Change::ColumnOrder, example)));
            return Ok(plan);
        }
        if profile.rows == 0 && profile.options.stated.is_empty() {
            fail!(
                BadCopyFileFormat,
                "the file has a header but no valid rows, so the types of its columns are unknown"
            );
        }
        let mut plan = Self::with_mapping(profile, table, propose_columns(profile)?)?;
        plan.table.columns = plan.mapping.iter().map(|(_, column)| column.clone()).collect();
        plan.create.extend(table.limits.is_none().then(|| format_create_database(&table.path.database, plan.limits)));
        plan.create.push(format_create_table(&table.path, &plan.table.columns));
        if plan.layout.header.is_none() && plan.options.header.is_none() {
            plan.warnings.push("no header was found, so the first line is imported as a row".to_owned());
        }
        if plan.table.key().is_none() && plan.options.duplicates.is_none() {
            plan.warnings.push(
                "no column of times with values beside it was found, so the table is not a time series".to_owned(),
            );
        }
        Ok(plan)
    }

    /// Plans an import whose columns have been chosen.
    pub(crate) fn with_mapping(profile: &Profile, table: &Destination, mapping: ColumnMapping) -> Result<Self> {
        let used: Vec<usize> =
            mapping.iter().flat_map(|(source, _)| source.time_of_day.into_iter().chain([source.index])).collect();
        if used.iter().any(|index| *index >= profile.columns.len()) {
            fail!(InvalidParameterValue, "the file has only {} columns", profile.columns.len());
        }

        if let Some(name) = &profile.options.time_of_day
            && mapping.iter().all(|(source, _)| source.time_of_day.is_none())
        {
            fail!(
                InvalidParameterValue,
                "--time-of-day cannot be applied: \"{name}\" has its own column, or the dates already have times"
            );
        }

        // Unused columns that seem to be empty are padding. The others are reported at the end.
        let unused = (0..profile.columns.len()).filter(|index| !used.contains(index));
        let (padding, unknown): (Vec<_>, Vec<_>) = unused.partition(|index| is_padding(profile, *index));

        let limits = table.limits.unwrap_or_else(|| propose_limits(profile, &mapping));
        let is_series = mapping.iter().any(|(_, column)| column.role == ColumnRole::Key);
        let skipped = profile.layout.skipped_row.map(|line| {
            (Change::TitleRows, format!("line {line} looks like a row, but is skipped because it is above the header"))
        });
        let mut plan = Self {
            layout: profile.layout.clone(),
            options: profile.options.clone(),
            table: Destination { limits: Some(limits), ..table.clone() },
            limits,
            create: Vec::new(),
            mapping: Vec::new(),
            notations: Vec::new(),
            padding,
            slots: Vec::new(),
            other_time_column: mapping
                .iter()
                .find(|(_, column)| column.role == ColumnRole::Column && column.data_type.is_timestamp())
                .map(|(source, _)| profile.layout.names[source.index].clone()),
            orders_repeated_hours: false,
            placeholder_words: Vec::new(),
            device_columns: if is_series { Vec::new() } else { list_possible_tags(profile) },
            questions: Vec::new(),
            changes: skipped.into_iter().collect(),
            warnings: list_doubts(profile, &mapping, table.columns.is_empty()),
        };

        for (source, column) in mapping {
            if let Some(Err(name)) = profile.options.stated.get(source.index).map(|stated| &stated.data_type) {
                let error = error!(
                    FeatureNotSupported,
                    "column \"{}\" has the type {name}, which cannot be imported", column.name
                );
                return Err(error.with_hint("Write it as text or JSON, or as separate columns."));
            }
            plan.add_column(profile, source, column);
        }

        plan.questions.extend(ask_timezone(profile, &plan.mapping));
        plan.report_unmatched_columns(&unknown);
        Ok(plan)
    }

    fn add_column(&mut self, profile: &Profile, source: FieldSource, column: TableColumn) {
        // With `exact`, values are in the notation of SQL. Times still need another one if they are numbers, have a
        // given format, or are spread over two fields.
        let stated = self.options.stated_type(source.index);
        let is_number = stated.is_some_and(|stated| stated.is_integer() || stated.is_float());
        let has_format = self.options.time_format.is_some() && stated == Some(DataType::Text);
        let needs_notation = (column.data_type.is_timestamp() || column.data_type == DataType::Date)
            && (is_number || has_format || source.time_of_day.is_some());
        let notation = match column.data_type {
            text if text.is_text() && stated == Some(DataType::BYTEA) => Ok(Notation::EncodedText),
            _ if self.options.exact && !needs_notation => Ok(Notation::Standard),
            time if time.is_timestamp() || time == DataType::Date => {
                profile.choose_notation(source.index).map(Notation::Time)
            }
            number
                if number.is_integer()
                    || number.is_float()
                    || matches!(number, DataType::Decimal(..) | DataType::WideNumeric) =>
            {
                profile.choose_mark(source.index).map(Notation::Number)
            }
            _ => Ok(Notation::Standard),
        };

        if let (Ok(Notation::Number(Some(mark))), Some((_, example))) =
            (&notation, &profile.columns[source.index].number_example)
            && !example.contains(mark.symbol())
        {
            let number = normalize_number(example, *mark).unwrap_or_default();
            self.warnings.push(format!(
                "column \"{}\" has thousands separators: \"{example}\" is read as {number}",
                column.name
            ));
        }
        if matches!(notation, Ok(Notation::Number(_))) {
            self.placeholder_words.extend_from_slice(profile.columns[source.index].list_placeholder_words());
        }

        let clock = source.time_of_day.unwrap_or(source.index);
        let name = &column.name;
        if matches!(notation, Ok(Notation::Time(_))) && profile.columns[clock].has_slots() {
            self.slots.push(clock);
            self.warnings.push(format!("column \"{name}\" gets the start of each time slot"));
        }
        if source.time_of_day.is_some_and(|at| at != source.index + 1 || profile.columns[at].times_of_day == 0)
            && self.options.time_of_day.is_none()
            && self.table.columns.is_empty()
        {
            let other = &profile.layout.names[clock];
            self.warnings
                .push(format!("\"{other}\" is the time of day of \"{name}\"; if it is a duration, add --text {other}"));
        }

        if column.data_type.is_text() && self.table.columns.is_empty() && profile.has_joined_values(source.index) {
            self.warnings
                .push(format!("column \"{name}\" is text, because it has commas where others have decimal points"));
        }
        if self.table.columns.is_empty() && stated.is_none() && profile.columns[source.index].filled == 0 {
            self.warnings.push(format!(
                "column \"{name}\" is text, because it has no values; \
                 if other files have numbers in it, create the table yourself"
            ));
        }

        // Columns that depend on the same option share one question.
        self.notations.push(notation.unwrap_or_else(|question| {
            if self.questions.iter().all(|earlier| earlier.option != question.option) {
                self.questions.push(question);
            }
            Notation::Standard
        }));
        self.mapping.push((source, column));
    }

    /// Describes the first column that only its position has matched, because another has almost the same header.
    fn describe_positional_match(&self) -> Option<String> {
        self.mapping.iter().find_map(|(source, TableColumn { name: column, .. })| {
            let label = self.layout.label(source.index);
            let name = normalize_name(label);
            (label != column && name != self.layout.names[source.index] && self.layout.names.contains(&name))
                .then(|| format!("{label:?} resembles another header, and goes to \"{column}\" by its position"))
        })
    }

    /// Reports the table's columns that the file lacks, and the file's `unknown` columns.
    fn report_unmatched_columns(&mut self, unknown: &[usize]) {
        let is_absent = |column: &&TableColumn| {
            column.role != ColumnRole::Tbname && self.mapping.iter().all(|(_, used)| used.name != column.name)
        };
        let absent: Vec<&str> =
            self.table.columns.iter().filter(is_absent).map(|column| column.name.as_str()).collect();
        if !absent.is_empty() {
            self.warnings.push(format!("the file has no values for these columns: {}", absent.join(", ")));
        }
        if unknown.is_empty() {
            return;
        }
        let names: Vec<&str> = unknown.iter().map(|index| self.layout.names[*index].as_str()).collect();
        let message = format!("{} does not have these columns of the file: {}", self.table.path, names.join(", "));
        if self.options.unknown_columns.is_some() {
            self.warnings.push(message);
        } else {
            let choices = vec![Choice::new("skip", "import the other columns")];
            self.questions.push(Question { option: AskedOption::UnknownColumns, message, choices });
        }
    }

    /// Decides from a sample how repeated hours are read, for an import that sees its file only once.
    pub(crate) fn examine_repeated_hours(mut self, sample: &[u8]) -> Result<Self> {
        let mut converter = super::RowConverter::new(&self)?;
        let is_whole = sample.len() < super::SAMPLE_BYTES;
        // Invalid lines are reported later.
        self.layout.read_rows().feed(sample, is_whole, |record| {
            let _ = converter.convert(record);
            Ok(())
        })?;
        self.orders_repeated_hours = converter.has_repeated_hour() || !is_whole;
        Ok(self)
    }

    /// Lets the database that this plan creates hold the times of another file too.
    pub(super) fn extend_new_database(&mut self, needed: TimeLimits) {
        let precision =
            std::cmp::min_by_key(self.limits.precision, needed.precision, |precision| precision.nanos_per_tick());
        self.limits = TimeLimits { precision, keep_minutes: self.limits.keep_minutes.max(needed.keep_minutes) };
        self.create[0] = format_create_database(&self.table.path.database, self.limits);
    }

    pub(super) fn has_role(&self, role: ColumnRole) -> bool {
        self.mapping.iter().any(|(_, column)| column.role == role)
    }

    /// Returns the COPY statement that receives the converted rows.
    pub(crate) fn format_copy(&self) -> String {
        let names: Vec<String> = self.mapping.iter().map(|(_, column)| quote_ident(&column.name)).collect();
        let naming = if self.has_role(ColumnRole::Tag) && !self.has_role(ColumnRole::Tbname) {
            " (TABLE_NAMES 'tags')"
        } else {
            ""
        };
        format!("COPY {} ({}) FROM STDIN{naming}", self.table.path, names.join(", "))
    }

    /// Describes in one line how the file is read.
    pub(crate) fn describe(&self) -> String {
        let mut parts =
            vec![if self.options.stated.is_empty() { self.layout.describe() } else { "Parquet".to_owned() }];
        if self.notations.iter().any(|notation| matches!(notation, Notation::Number(Some(DecimalMark::Comma)))) {
            parts.push("decimal comma".to_owned());
        }
        for ((source, _), notation) in self.mapping.iter().zip(&self.notations) {
            if let Notation::Time(time) = notation
                && time.name != TimeNotation::ISO.name
            {
                parts.push(format!("\"{}\" as {}", self.layout.names[source.index], time.label));
            }
        }
        if self.mapping.iter().any(|(_, column)| column.data_type.is_timestamp()) {
            parts.push(format!("local times in {}", self.options.timezone_name().unwrap_or("UTC")));
        }
        parts.join(", ")
    }
}
