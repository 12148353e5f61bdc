//! The form in which a time series travels through pg_dump.

use model::Precision;
use model::quote::quote_standard_literal;
use model::schema::Relation;
use model::schema::property::Property;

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

/// The name of the CHECK constraint, always true, in which a dump carries a hypertable or continuous aggregate.
pub const HYPERTABLE_CONSTRAINT: &str = "marigraph_hypertable";

/// Returns the condition of that constraint.
#[must_use]
pub fn encode_hypertable(table: &Relation) -> Option<String> {
    let mut hypertable = table.hypertable()?.clone();
    // The restored columns are numbered from 1.
    hypertable.time.0 = 1 + table.columns.iter().position(|column| column.id == hypertable.time)? as u16;
    let json = serde_json::to_string(&(hypertable, table.materialized_query())).ok()?;
    Some(format!("{}::text IS NOT NULL", quote_standard_literal(&json)))
}

/// Returns the properties in the condition of that constraint.
#[must_use]
pub fn decode_hypertable(condition: &str) -> Option<Vec<Property>> {
    let json = condition.split_once('\'')?.1.rsplit_once('\'')?.0.replace("''", "'");
    let (hypertable, query): (_, Option<_>) = serde_json::from_str(&json).ok()?;
    Some([Property::Hypertable(hypertable)].into_iter().chain(query.map(Property::Materialized)).collect())
}
