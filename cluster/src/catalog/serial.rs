//! Allocates the values of SERIAL columns. The mnode group allocates them, so that two dnodes never use the same value.

use model::catalog::{CatalogChange, CatalogOutcome};
use model::{Catalog, ColumnId, Result, Suid, error};

/// Allocates `count` consecutive values, none below `floor`, and returns the first.
///
/// A dnode requests more values than it needs and assigns them locally. Values that it has not used when it stops are
/// skipped.
pub(super) fn allocate(
    catalog: &mut Catalog,
    suid: Suid,
    column: ColumnId,
    floor: i64,
    count: u32,
) -> Result<CatalogOutcome> {
    let relation = catalog.relation(suid).map(|(_, relation)| relation);
    let name = relation
        .and_then(|relation| relation.columns.iter().chain(relation.hidden_columns()).find(|known| known.id == column));
    let Some(name) = name.map(|column| column.name.clone()) else {
        return Err(error!(UndefinedColumn, "a SERIAL column of the table no longer exists")
            .with_detail("It was dropped while the statement was running"));
    };
    let first = catalog.serials.get(&(suid, column)).map_or(floor, |next| floor.max(*next));
    let after = first.checked_add(i64::from(count)).ok_or_else(|| {
        error!(NumericValueOutOfRange, "nextval: reached maximum value of sequence of column \"{name}\"")
    })?;
    catalog.serials.insert((suid, column), after);
    Ok(CatalogOutcome::Serial(first))
}

/// Removes the counters of the columns that `change` has dropped.
pub(super) fn prune_counters(catalog: &mut Catalog, change: &CatalogChange) {
    let drops = matches!(
        change,
        CatalogChange::DropDatabase { .. }
            | CatalogChange::DropRelation { .. }
            | CatalogChange::AlterRelation { .. }
            | CatalogChange::PutRelations { .. }
    );
    if drops {
        let mut serials = std::mem::take(&mut catalog.serials);
        serials.retain(|(suid, column), _| {
            let relation = catalog.relation(*suid).map(|(_, relation)| relation);
            relation.is_some_and(|relation| {
                relation.columns.iter().chain(relation.hidden_columns()).any(|known| known.id == *column)
            })
        });
        catalog.serials = serials;
    }
}
