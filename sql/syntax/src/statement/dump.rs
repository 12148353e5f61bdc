//! The form in which a time series travels through pg_dump.

use model::Precision;
use model::chunk::HypertableOptions;
use model::quote::quote_standard_literal;
use model::schema::Relation;
use model::schema::definition::{Hypertable, MaterializedQuery};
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
    let mut table = table.hypertable().map(|_| table.clone())?;
    // The restored columns are numbered from 1.
    let ids: Vec<_> = table.columns.iter().map(|column| column.id).collect();
    table.remap_columns(|id| {
        ids.iter().position(|old_id| *old_id == id).map_or(id, |at| model::ColumnId(1 + at as u16))
    });
    let hypertable = table.hypertable()?;
    let query = table.materialized_query();
    let options = HypertableOptions { is_only_declared: false, ..table.hypertable_options() };
    let aggregate = (table.final_before(), table.cuts(), table.time_zone());
    let json = serde_json::to_string(&(hypertable, query, options, table.is_sharded(), aggregate)).ok()?;
    Some(format!("{}::text IS NOT NULL", quote_standard_literal(&json)))
}

/// The contents of that constraint. Version 1.0.0 wrote only the first two, and 1.2.0 at most four.
#[derive(serde::Deserialize)]
struct DumpedHypertable(
    Hypertable,
    Option<MaterializedQuery>,
    #[serde(default)] Option<HypertableOptions>,
    #[serde(default)] bool,
    /// The border, the cuts and the time zone of a continuous aggregate.
    #[serde(default)]
    (Option<i64>, Vec<i64>, Option<String>),
);

/// Returns the properties in the condition of that constraint, and whether the table is sharded.
#[must_use]
pub fn decode_hypertable(condition: &str) -> Option<(Vec<Property>, bool)> {
    let json = condition.split_once('\'')?.1.rsplit_once('\'')?.0.replace("''", "'");
    let DumpedHypertable(hypertable, query, options, is_sharded, (border, cuts, zone)) =
        serde_json::from_str(&json).ok()?;
    let properties = [
        Some(Property::Hypertable(hypertable)),
        query.map(Property::Materialized),
        options.filter(|options| *options != HypertableOptions::default()).map(Property::HypertableOptions),
        border.map(Property::FinalBefore),
        (!cuts.is_empty()).then_some(Property::Cuts(cuts)),
        zone.map(Property::TimeZone),
    ];
    Some((properties.into_iter().flatten().collect(), is_sharded))
}
