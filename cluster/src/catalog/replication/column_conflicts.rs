//! Keeps both columns when collectors at two sites give one name different types, or use it for a tag and a field.
//!
//! Nobody has declared these columns, so nobody is there to resolve the conflict, which would stop the link. Both sites
//! rename the same one of the two.

use std::collections::BTreeMap;

use model::replication::partner::RelationDates;
use model::schema::{COLLECTOR_KEY, COLUMN_NAME_BYTES, Column, Relation, RelationKind};
use model::{ColumnId, DataType};

use crate::catalog::relation::is_wider;

/// One site's definition of a relation.
pub(super) type DatedRelation = (Relation, RelationDates);

/// Renames one column of each conflicting pair, and returns the new names. `mapping` has the columns that both sites
/// already share.
pub(super) fn rename_conflicts(
    local: &mut DatedRelation,
    remote: &mut DatedRelation,
    mapping: &BTreeMap<ColumnId, ColumnId>,
) -> Vec<String> {
    if local.0.kind != RelationKind::Super || local.0.columns[0].name != COLLECTOR_KEY {
        return Vec::new();
    }
    let local_columns = list_columns(&local.0, |id| mapping.values().all(|mapped| *mapped != id));
    let mut renamed = Vec::new();
    for (name, there) in list_columns(&remote.0, |id| !mapping.contains_key(&id)) {
        let Some(here) = local_columns.get(&name).filter(|here| !here.can_merge(&there)) else { continue };
        renamed.push(if here.rank() < there.rank() { here.rename(local) } else { there.rename(remote) });
    }
    renamed
}

/// A column or tag that the other site does not know yet.
struct NewColumn {
    column: Column,
    is_tag: bool,
}

impl NewColumn {
    fn can_merge(&self, other: &Self) -> bool {
        let a = self.column.data_type;
        let b = other.column.data_type;
        self.is_tag == other.is_tag && (a == b || is_wider(a, b) || is_wider(b, a))
    }

    /// The higher rank keeps the name. A double can also take the integers that are still to come.
    fn rank(&self) -> impl Ord {
        (self.is_tag, self.column.data_type == DataType::Double, self.column.data_type.to_string())
    }

    fn rename(&self, (relation, dates): &mut DatedRelation) -> String {
        let Column { id, name, data_type, .. } = &self.column;
        let suffix = format!("_{}", data_type.name().to_lowercase().replace(' ', "_"));
        let name = format!("{}{suffix}", &name[..name.floor_char_boundary(COLUMN_NAME_BYTES - suffix.len())]);
        relation
            .columns
            .iter_mut()
            .chain(&mut relation.tags)
            .filter(|column| column.id == *id)
            .for_each(|column| column.name.clone_from(&name));
        dates.columns.entry(*id).and_modify(|dates| dates.name_ms += 1);
        name
    }
}

fn list_columns(relation: &Relation, is_new: impl Fn(ColumnId) -> bool) -> BTreeMap<String, NewColumn> {
    let all = relation.columns.iter().map(|column| (column, false)).chain(relation.tags.iter().map(|tag| (tag, true)));
    all.filter(|(column, _)| is_new(column.id))
        .map(|(column, is_tag)| (column.name.clone(), NewColumn { column: column.clone(), is_tag }))
        .collect()
}
