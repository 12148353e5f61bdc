//! Imports CSV files as their owners saved them, for `marigraph import` and for the console.
//!
//! 1. [`Layout`] finds the separator and the header in the first MiB.
//! 2. [`Profile`] counts the values of each column that fit each type and notation.
//! 3. [`ImportPlan`] matches the columns with a table or proposes one, and has a question for each ambiguity.
//! 4. [`RowConverter`] validates each record and rewrites it in COPY's text format.
//!
//! These steps do no I/O. Start reading at [`ImportArgs::execute`].

mod check;
mod command;
mod convert;
mod doubts;
mod duplicates;
mod encoding;
mod file_list;
mod influx_export;
mod json_lines;
mod layout;
mod lines;
mod load;
mod matching;
mod numbers;
mod options;
mod parquet;
mod partitions;
mod plan;
mod profile;
mod proposal;
mod records;
mod repeated_hours;
mod resume;
mod rounding;
mod row_edits;
mod slots;
mod source;
mod states;
mod stored_rows;
mod table;
mod times;
mod zones;

pub(crate) use command::{FileFormat, ImportArgs, MANIFEST_PREFIX, QUERY_FILE, SCHEMA_FILE};
pub(crate) use convert::RowConverter;
pub(crate) use duplicates::DuplicateFinder;
pub(crate) use encoding::{ask_encoding, decode_block};
pub(crate) use file_list::{FILE_LIST, check_file_sizes, format_file_list};
pub(crate) use layout::{Layout, SAMPLE_BYTES};
pub(crate) use options::{Change, DuplicatePolicy, ImportOptions, Question};
pub(crate) use parquet::ParquetText;
pub(crate) use plan::{FieldSource, ImportPlan};
pub(crate) use profile::Profile;
pub(crate) use records::{Record, RecordReader};
pub(crate) use source::{GZIP_MAGIC, file_error};
pub(crate) use stored_rows::StoredRows;
pub(crate) use table::{ColumnRole, Destination, QueryRunner, TableColumn, TablePath};

/// Formats a count with its noun, such as `1 row` or `2 rows`.
pub(crate) fn format_count(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
