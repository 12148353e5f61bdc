//! Chooses the tables for the names that collectors send.

use model::catalog::Database;
use model::schema::TABLE_NAME_BYTES;
use model::{Catalog, Result, fail};
use syntax::points::names::{append_hash, shorten};

/// Appended to a measurement that is named like a system table.
pub(super) const MEASUREMENT_SUFFIX: &str = "_measurement";

/// Whether a name with dots gets a hash, so that `a.b` and `a_b` are two tables.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum Dots {
    /// It gets one, except for an [old](Catalog::is_old_object) table without a hash and for its children.
    #[default]
    DistinctInNewTables,
    /// It always gets one.
    Distinct,
    /// It never gets one.
    Merged,
}

/// The table of one measurement.
pub(super) struct MeasurementTable {
    pub(super) name: String,
    merges_dots: bool,
}

impl MeasurementTable {
    /// Finds the name that the table has, or that it gets when it is created.
    pub(super) fn choose(catalog: &Catalog, database: &Database, measurement: &str, dots: Dots) -> Result<Self> {
        let name_table = |merges_dots| {
            let mut name = fit_name(measurement, merges_dots)?;
            // The table would hide the system table of this name from clients.
            if !database.relations.contains_key(&name)
                && sql_context::catalogs::relations::find("pg_catalog", &name).is_some()
            {
                name += MEASUREMENT_SUFFIX;
            }
            Ok(Self { name, merges_dots })
        };
        if dots != Dots::DistinctInNewTables {
            return name_table(dots == Dots::Merged);
        }
        let merged = name_table(true)?;
        let is_old = match database.relations.get(&merged.name) {
            // A dump makes an old table new, but keeps the name that was sent.
            Some(table) if measurement.contains('.') && table.sent_name() == measurement => true,
            Some(table) => catalog.is_old_relation(database.id, table),
            // Until its database is converted, a new table is old too, and the dnodes of 1.2.0 give it no hash.
            None => catalog.old_before_ms(database.id) == i64::MAX,
        };
        if is_old || !measurement.contains('.') {
            return Ok(Self { merges_dots: is_old, ..merged });
        }
        name_table(false)
    }

    /// Returns the name of the child table that the value of a tag names.
    pub(super) fn name_child(&self, value: &str) -> Result<String> {
        fit_name(value, self.merges_dots)
    }
}

fn fit_name(name: &str, merges_dots: bool) -> Result<String> {
    if name.is_empty() {
        fail!(InvalidName, "the table name is empty");
    }
    let fit = if name.contains('.') && !merges_dots { append_hash } else { shorten };
    Ok(fit(name, TABLE_NAME_BYTES).replace('.', "_"))
}
