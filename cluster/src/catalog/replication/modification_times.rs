//! Tracks separate modification times for the name, the comment and each column of a relation. When two clusters merge
//! their schemas, a later change to one of these then does not undo an earlier change to another.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use model::catalog::CatalogChange;
use model::replication::partner::{ColumnDates, RelationDates};
use model::schema::{Column, Relation};
use model::{Catalog, ColumnId, Suid};

fn all_columns(relation: &Relation) -> impl Iterator<Item = &Column> {
    relation.columns.iter().chain(&relation.tags)
}

/// Returns the modification times of a relation, with defaults for the columns and tags that `stored` lacks. By
/// default, a column was created by `cluster` together with the relation, and has never changed.
pub(super) fn with_defaults(relation: &Relation, stored: Option<&Arc<RelationDates>>, cluster: u64) -> RelationDates {
    let stored = stored.map(|dates| RelationDates::clone(dates)).unwrap_or_default();
    let column = |column: &Column| {
        let original = ColumnDates { rank: (relation.created_ms, cluster, column.id), name_ms: 0, compression_ms: 0 };
        (column.id, stored.columns.get(&column.id).copied().unwrap_or(original))
    };
    RelationDates { columns: all_columns(relation).map(column).collect(), ..stored }
}

/// Returns the modification times of one of this cluster's relations.
pub(super) fn for_relation(catalog: &Catalog, relation: &Relation) -> RelationDates {
    with_defaults(relation, catalog.partners.dates.get(&relation.suid), catalog.cluster_id)
}

/// Stores the modification times of a relation in the catalog.
pub(super) fn store(catalog: &mut Catalog, suid: Suid, dates: RelationDates) {
    catalog.partners.dates.insert(suid, Arc::new(dates));
}

/// Records the modification times after an ALTER, and removes those of dropped relations.
pub(super) fn after_change(old: &Catalog, catalog: &mut Catalog, change: &CatalogChange, stamp_ms: i64) {
    for suid in change.altered_relations() {
        if let Some(((_, before), (_, after))) = old.relation(suid).zip(catalog.relation(suid)) {
            let dates = times_after_alter(before, after, for_relation(old, before), (stamp_ms, catalog.cluster_id));
            store(catalog, suid, dates);
        }
    }
    let mut dropped = change.dropped_relations().to_vec();
    if let CatalogChange::DropDatabase { database } = change {
        let relations = old.database_by_id(*database).into_iter().flat_map(|database| database.relations.values());
        dropped.extend(relations.map(|relation| relation.suid));
    }
    for suid in dropped {
        catalog.partners.dates.remove(&suid);
    }
}

fn times_after_alter(
    before: &Relation,
    after: &Relation,
    dates: RelationDates,
    (now_ms, cluster): (i64, u64),
) -> RelationDates {
    // The other cluster's clock may be ahead, and a later change must win there too.
    let date = |is_changed: bool, last_ms: i64| if is_changed { now_ms.max(last_ms + 1) } else { last_ms };
    let newest_ms = dates.columns.values().map(|column| column.rank.0).max().unwrap_or(0);
    let earlier: BTreeMap<ColumnId, &Column> = all_columns(before).map(|column| (column.id, column)).collect();
    let column = |column: &Column| match earlier.get(&column.id).zip(dates.columns.get(&column.id)) {
        Some((earlier, dates)) => ColumnDates {
            rank: dates.rank,
            name_ms: date(earlier.name != column.name, dates.name_ms),
            compression_ms: date(earlier.compression != column.compression, dates.compression_ms),
        },
        None => ColumnDates { rank: (date(true, newest_ms), cluster, column.id), name_ms: 0, compression_ms: 0 },
    };
    RelationDates {
        name_ms: date(before.name != after.name, dates.name_ms),
        comment_ms: date(before.comment != after.comment, dates.comment_ms),
        columns: all_columns(after).map(|current| (current.id, column(current))).collect(),
    }
}

/// One cluster's version of a relation, with all of its modification times.
#[derive(Clone, Copy)]
pub(super) struct RelationVersion<'a> {
    pub(super) relation: &'a Relation,
    pub(super) dates: &'a RelationDates,
}

/// Sets `merged` to the more recently modified of two values, and returns that time. Leaves `merged` unchanged if the
/// times are equal.
fn keep_later<T: Clone>(merged: &mut T, (local, local_ms): (&T, i64), (remote, remote_ms): (&T, i64)) -> i64 {
    match local_ms.cmp(&remote_ms) {
        Ordering::Greater => merged.clone_from(local),
        Ordering::Less => merged.clone_from(remote),
        Ordering::Equal => {}
    }
    local_ms.max(remote_ms)
}

/// Resolves each name and comment of a merged relation by last-writer-wins, and sorts its columns by creation time.
/// Returns the merged modification times. `column_ids` maps the source's column ids to the local ones.
pub(super) fn resolve(
    merged: &mut Relation,
    local: RelationVersion<'_>,
    remote: RelationVersion<'_>,
    column_ids: &BTreeMap<ColumnId, ColumnId>,
) -> RelationDates {
    let local_columns: BTreeMap<ColumnId, (&Column, ColumnDates)> =
        all_columns(local.relation).map(|column| (column.id, (column, local.dates.columns[&column.id]))).collect();
    let remote_columns: BTreeMap<ColumnId, (&Column, ColumnDates)> = all_columns(remote.relation)
        .filter_map(|column| Some((*column_ids.get(&column.id)?, (column, remote.dates.columns[&column.id]))))
        .collect();

    let mut columns = BTreeMap::new();
    for column in merged.columns.iter_mut().chain(&mut merged.tags) {
        let dates = match (local_columns.get(&column.id), remote_columns.get(&column.id)) {
            (Some((local, local_dates)), Some((remote, remote_dates))) => ColumnDates {
                rank: local_dates.rank.min(remote_dates.rank),
                name_ms: keep_later(
                    &mut column.name,
                    (&local.name, local_dates.name_ms),
                    (&remote.name, remote_dates.name_ms),
                ),
                compression_ms: keep_later(
                    &mut column.compression,
                    (&local.compression, local_dates.compression_ms),
                    (&remote.compression, remote_dates.compression_ms),
                ),
            },
            (Some((_, dates)), None) | (None, Some((_, dates))) => *dates,
            (None, None) => continue,
        };
        columns.insert(column.id, dates);
    }

    // Both clusters must arrive at the same order: the key columns first, and then the others by their creation.
    for list in [&mut merged.columns, &mut merged.tags] {
        list.sort_by_key(|column| {
            (
                column.id != ColumnId::KEY,
                column.id != ColumnId::SECOND_KEY,
                columns.get(&column.id).map(|dates| dates.rank),
            )
        });
    }

    let here = local.relation;
    let there = remote.relation;
    RelationDates {
        name_ms: keep_later(&mut merged.name, (&here.name, local.dates.name_ms), (&there.name, remote.dates.name_ms)),
        comment_ms: keep_later(
            &mut merged.comment,
            (&here.comment, local.dates.comment_ms),
            (&there.comment, remote.dates.comment_ms),
        ),
        columns,
    }
}
