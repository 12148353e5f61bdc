//! The form in which a time series travels through pg_dump.

use model::Precision;

use super::TableName;

/// A CREATE TABLE from a dump, with a constraint that holds the definition of a time series.
#[derive(Clone, Debug)]
pub struct DumpedTimeSeries {
    /// The table to create.
    pub table: TableName,
    /// The names of the columns that the CREATE TABLE lists.
    pub columns: Vec<String>,
    /// The [header](Self::header), then the statements that create the table and its child tables.
    pub definition: String,
}

impl DumpedTimeSeries {
    /// The name of the CHECK constraint whose string literal is the definition.
    pub const CONSTRAINT: &str = "marigraph_time_series";

    /// Returns the first line of a definition, which records the precision of the dumped database.
    #[must_use]
    pub fn header(precision: Precision) -> String {
        format!("PRECISION '{}';", precision.name())
    }
}
