//! The COPY statement.

use sqlparser::ast;

use super::{ColumnName, TableName};
use crate::pgvalue::CopyFormat;

/// A COPY statement.
#[derive(Clone, Debug)]
pub struct CopyStatement {
    /// The table, or `None` for `COPY (query)` and `COPY DATABASE`.
    pub table: Option<TableName>,
    /// Column list, if given.
    pub columns: Option<Vec<ColumnName>>,
    /// The query of `COPY (query) TO`.
    pub query: Option<Box<ast::Query>>,
    /// True for FROM STDIN, and false for TO STDOUT.
    pub is_from: bool,
    /// The data format and its options.
    pub format: CopyFormat,
    /// The character encoding of the data, if it is not the client's encoding.
    pub encoding: Option<&'static str>,
    /// The database of `COPY DATABASE`. Its data is line protocol, so `format` does not apply.
    pub database: Option<String>,
    /// The options that only COPY FROM has.
    pub input: CopyInputOptions,
}

/// The options that control how COPY FROM reads text and CSV.
#[derive(Clone, Debug, Default)]
pub struct CopyInputOptions {
    /// `ON_ERROR ignore`: invalid rows are skipped.
    pub ignores_errors: bool,
    /// REJECT_LIMIT: the maximum number of rows to skip.
    pub reject_limit: Option<u64>,
    /// LOG_VERBOSITY.
    pub verbosity: LogVerbosity,
    /// TIME_FORMAT: the notation of all dates and timestamps.
    pub time_format: Option<String>,
    /// `DECIMAL ','`.
    pub decimal_comma: bool,
    /// SKIP: the number of lines before the header or the first row.
    pub skip: u64,
    /// `TABLE_NAMES 'tags'`: child tables are named after their tags, and the data has no `tbname`.
    pub names_from_tags: bool,
}

/// The notices that COPY sends about skipped rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogVerbosity {
    /// No notices.
    Silent,
    /// One notice with the number of rows.
    #[default]
    Default,
    /// Also a notice for each row.
    Verbose,
}
