//! Merges two clusters' definitions of a plain table that has properties.
//!
//! Either cluster may add, rename and drop columns, as for a time series. Everything else is changed only where the
//! table is written, so that cluster's definition decides: types, defaults, column order, constraints and indexes.

use std::collections::BTreeMap;

use model::ColumnId;
use model::schema::property::Property;
use model::schema::{Column, Relation};

/// The two definitions, prepared for the general merge. Hidden columns are ordinary ones here, so that they get a
/// mapping and their cells are replicated.
pub(super) struct PropertyMerge {
    pub(super) local: Relation,
    pub(super) remote: Relation,
    /// Whether the other cluster writes the table.
    is_copy: bool,
}

impl PropertyMerge {
    /// Prepares a merge. `mapping` maps the other cluster's column ids to local ones. Returns `None` if neither
    /// definition has properties.
    pub(super) fn new(
        local: &Relation,
        remote: &Relation,
        mapping: &BTreeMap<ColumnId, ColumnId>,
        is_copy: bool,
    ) -> Option<Self> {
        if local.is_time_series() || (local.properties.is_empty() && remote.properties.is_empty()) {
            return None;
        }
        let [mut local, mut remote] = [local, remote].map(|relation| Relation {
            columns: relation.columns.iter().chain(relation.hidden_columns()).cloned().collect(),
            ..relation.clone()
        });
        let hidden: Vec<ColumnId> =
            if is_copy { &local } else { &remote }.hidden_columns().map(|column| column.id).collect();
        for there in &mut remote.columns {
            let Some(here) = local.columns.iter_mut().find(|here| mapping.get(&there.id) == Some(&here.id)) else {
                continue;
            };
            let (copy, original) = if is_copy { (here, there) } else { (there, here) };
            let name = if hidden.contains(&copy.id) { original.name.clone() } else { copy.name.clone() };
            *copy = Column { id: copy.id, name, compression: copy.compression.clone(), ..original.clone() };
        }
        Some(Self { local, remote, is_copy })
    }

    /// Gives `merged` the key, the properties and the column order of the original, and hides its hidden columns again.
    pub(super) fn finish(self, merged: &mut Relation, mapping: &BTreeMap<ColumnId, ColumnId>) {
        let Self { local, remote, is_copy } = self;
        let local_id = |id| mapping.get(&id).copied().filter(|_| is_copy).unwrap_or(id);
        let mut original = if is_copy { remote } else { local };
        original.remap_columns(local_id);
        let places: BTreeMap<_, _> = original.columns.iter().map(|column| local_id(column.id)).zip(0_usize..).collect();
        merged.columns.sort_by_key(|column| places.get(&column.id).copied().unwrap_or(usize::MAX));
        // A column may have been dropped in one cluster while the other put it into a constraint.
        let exists = |id: &ColumnId| merged.column_by_id(*id).is_some();
        original.properties.retain_mut(|property| Property::column_ids_mut(property).iter().all(|id| exists(id)));
        if !original.primary_key.iter().all(exists) {
            original.primary_key.clear();
        }
        merged.columns.retain(|column| original.hidden_columns().all(|hidden| hidden.id != column.id));
        (merged.primary_key, merged.properties) = (original.primary_key, original.properties);
    }
}
