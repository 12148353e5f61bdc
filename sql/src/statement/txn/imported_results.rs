//! Notices the results that a client writes into a continuous aggregate.
//!
//! Their rows may be gone, so the next refresh must find the aggregate's border again.

use std::collections::BTreeSet;

use model::catalog::CatalogChange;
use model::catalog::relations::RelationEdit;
use model::schema::Relation;
use model::schema::property::Property;
use model::write::WriteBatch;
use model::{Catalog, DataPlane, Result, Suid};

use crate::statement::StatementContext;

/// Records the aggregates with a border into which `batch` imports results. A dump brings the border of its results.
pub(super) fn record_imports(context: &mut StatementContext, catalog: &Catalog, batch: &WriteBatch) {
    for rows in batch.row_batches() {
        let Some((_, table)) = catalog.relation(rows.suid) else { continue };
        if table.is_continuous_aggregate()
            && table.final_before().is_some()
            && context.steps.refreshed_view.is_none()
            && !context.settings().is_loading_dump()
        {
            context.transaction.begin_single_statement();
            context.transaction.imports.insert(table.suid);
        }
    }
}

/// Turns the border of each aggregate into a lower limit of its next one. The writer's lock keeps refreshes away.
pub(super) async fn reopen_borders(plane: &dyn DataPlane, aggregates: BTreeSet<Suid>) -> Result<()> {
    for suid in aggregates {
        let catalog = plane.refresh().await?;
        let Some((database, stored)) = catalog.relation(suid) else { continue };
        let Some(border) = stored.final_before() else { continue };

        let mut view = Relation::clone(stored);
        view.properties.retain(|property| !matches!(property, Property::FinalBefore(_)));
        view.replace_property(Property::Cuts(vec![stored.cuts().iter().copied().fold(border, i64::max)]));
        let edit = RelationEdit { relations: vec![view], ..RelationEdit::default() };
        plane.change_catalog(CatalogChange::PutRelations { database: database.id, edit }).await?;
    }
    Ok(())
}
