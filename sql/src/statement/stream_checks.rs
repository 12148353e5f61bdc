//! Rejects statements that would disturb a stream or a topic.

use std::collections::HashMap;

use model::access::Privileges;
use model::catalog::Database;
use model::schema::{Relation, Table};
use model::stream::Stream;
use model::write::{Keys, RowBatch};
use model::{Catalog, DataPlane, Error, Result, Suid, error, fail};

use super::resolve::{ResolvedObject, TableOrView};
use crate::statement::wall_clock_us;
use sql_context::access::Need;

/// Rejects a statement that would write a stream's target, or use a topic as a table. The target's owner may change
/// rows, subject to [`check_final_windows`].
pub(super) fn check_use(need: Need, found: &ResolvedObject, owns: impl Fn(&Relation) -> bool) -> Result<()> {
    let (table, is_child) = match &found.object {
        TableOrView::Table(Table::Relation(table)) => (table, false),
        TableOrView::Table(Table::Child(child)) => (&child.parent, true),
        TableOrView::View(_) => return Ok(()),
    };
    if table.topic().is_some() && need != Need::Nothing {
        fail!(WrongObjectType, "\"{}\" is a topic, not a table", table.name);
    }
    let is_write = match need {
        Need::Any(privileges) => privileges.overlaps(Privileges::WRITE) && !privileges.overlaps(Privileges::SELECT),
        Need::Alter | Need::Drop => is_child,
        Need::Nothing => false,
    };
    let changes_rows = matches!(need, Need::Any(privileges) if privileges != Privileges::TRUNCATE);
    if is_write && table.stream().is_some() && !(changes_rows && owns(table)) {
        return Err(target_error(table));
    }
    Ok(())
}

/// Rejects a change of a stream's target, unless it has `keys` and all are the starts of final windows.
pub(crate) fn check_final_windows(catalog: &Catalog, suid: Suid, keys: Option<&[i64]>) -> Result<()> {
    let Some(stream) = catalog.stream(suid) else { return Ok(()) };
    let border = stream.border_at(wall_clock_us() / 1000);
    if keys.is_some_and(|keys| keys.iter().all(|key| *key < border)) {
        Ok(())
    } else {
        Err(target_error(&stream.target))
    }
}

/// Returns the timestamps of the rows of a time series.
pub(crate) fn given_keys(rows: &RowBatch) -> Option<&[i64]> {
    if let Keys::Given(keys) = &rows.keys { Some(keys) } else { None }
}

fn target_error(table: &Relation) -> Error {
    let writer = table.stream().map(|stream| format!("{} {}", stream.kind.noun(), stream.name)).unwrap_or_default();
    error!(WrongObjectType, "cannot change table \"{}\": {writer} writes it", table.name)
        .with_hint("Its owner can change the rows of final windows with SQL. Other changes need DROP STREAM first.")
}

/// Rejects a statement for ordinary views if the view with this stored name is materialized.
pub(crate) fn check_not_materialized(database: &Database, name: &str) -> Result<()> {
    database.materialized_table(name).map_or(Ok(()), |_| {
        Err(error!(WrongObjectType, "\"{name}\" is a materialized view")
            .with_hint("Use CREATE OR REPLACE, ALTER or DROP MATERIALIZED VIEW."))
    })
}

/// Rejects DROP DATABASE while a stream of another database is reading it.
pub(crate) fn check_database_drop(catalog: &Catalog, database: &Database) -> Result<()> {
    let mut others = catalog
        .streams()
        .into_iter()
        .filter(|stream| stream.database.id != database.id && !stream.definition.is_paused);
    others.find(|stream| database.relations.get_by_suid(stream.definition.source).is_some()).map_or(Ok(()), |stream| {
        let dependent = stream.describe();
        let home = &stream.database.name;
        Err(error!(
            DependentObjectsStillExist,
            "cannot drop database {} because {dependent} in {home} depends on it", database.name
        )
        .with_hint("Drop or pause the stream first."))
    })
}

/// The tables that a transaction has changed, each with the stream that wrote it at the time.
#[derive(Default)]
pub(crate) struct WrittenTargets(HashMap<Suid, Option<Stream>>);

impl WrittenTargets {
    pub(super) fn record(&mut self, catalog: &Catalog, table: Suid) {
        self.0.entry(table).or_insert_with(|| catalog.stream(table));
    }

    /// Lets streams adopt the tables that were filled so far, as in the restore of a dump.
    pub(crate) fn allow_adoption(&mut self) {
        self.0.retain(|_, stream| stream.is_some());
    }

    /// Fails if a stream was created or altered since, so that the changed windows may not be final.
    pub(super) async fn check(self, plane: &dyn DataPlane) -> Result<()> {
        let catalog = if self.0.values().any(Option::is_some) { plane.refresh().await? } else { plane.catalog() };
        for (table, former) in self.0 {
            if let Some(stream) = catalog.stream(table)
                && former.is_none_or(|former| former.definition != stream.definition)
            {
                fail!(SerializationFailure, "{} was created or altered during the transaction", stream.describe());
            }
        }
        Ok(())
    }
}
