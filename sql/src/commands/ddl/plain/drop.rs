//! DROP TABLE of plain tables, and the foreign keys that stand in the way of a DROP.

use std::collections::BTreeMap;
use std::sync::Arc;

use model::catalog::relations::RelationEdit;
use model::schema::Relation;
use model::schema::property::{ForeignKey, Property};
use model::{DatabaseId, Result, error};

use super::{check_editable, lock_table};
use crate::statement::StatementContext;

/// Fails with 2BP01 unless CASCADE was given. Otherwise returns the notice that `dependent` is dropped with `object`.
pub(crate) fn check_cascade(object: &str, dependent: &str, cascade: bool) -> Result<String> {
    if cascade {
        return Ok(format!("drop cascades to {dependent}"));
    }
    Err(dependency_error(object, dependent))
}

/// Returns the error for a DROP without CASCADE of an object that another depends on.
pub(crate) fn dependency_error(object: &str, dependent: &str) -> model::Error {
    error!(DependentObjectsStillExist, "cannot drop {object} because other objects depend on it")
        .with_detail(format!("{dependent} depends on {object}"))
        .with_hint("Add CASCADE to drop them too.")
}

/// Removes a foreign key from `child` because `object` is dropped. The result is that of [`check_cascade`].
pub(super) fn drop_reference(child: &mut Relation, key: &ForeignKey, object: &str, cascade: bool) -> Result<String> {
    child.properties.retain(|property| !matches!(property, Property::ForeignKey(other) if other.id == key.id));
    check_cascade(object, &format!("constraint {} on table {}", key.name, child.name), cascade)
}

/// Locks plain tables, and returns the edits that drop them and, with `cascade`, the foreign keys that reference them.
pub(crate) async fn plan_drops(
    context: &mut StatementContext,
    tables: &[Arc<Relation>],
    cascade: bool,
) -> Result<BTreeMap<DatabaseId, RelationEdit>> {
    let mut edits = BTreeMap::<DatabaseId, RelationEdit>::new();
    let mut children = BTreeMap::new();
    for table in tables {
        let (database, table) = lock_table(context, table).await?;
        edits.entry(database.id).or_default().dropped.push(table.suid);
        for (child, key) in database.references_to(&table) {
            if tables.iter().all(|dropped| dropped.suid != child.suid) {
                check_editable(context, &database, &child)?;
                let (_, locked) = lock_table(context, &child).await?;
                let child = children.entry((database.id, child.suid)).or_insert(locked);
                context.notice("00000", drop_reference(child, &key, &format!("table {}", table.name), cascade)?);
            }
        }
    }
    for ((database, _), child) in children {
        edits.entry(database).or_default().relations.push(child);
    }
    Ok(edits)
}
