//! The writes with which VERIFY REPLICA … REPAIR makes two clusters equal.
//!
//! This module sends no rows between clusters. The cluster whose data is to be kept writes it again, as a client would,
//! and the replication link carries it over.

use std::collections::{BTreeMap, BTreeSet};

use arrow::array::{BooleanArray, RecordBatch};
use futures::TryStreamExt;
use model::catalog::Database;
use model::catalog::presets::Ttl;
use model::replication::partner::TableRole;
use model::schema::{ChildTable, Column, Relation, Table, final_window};
use model::write::{Change, Keys, RowBatch, TableRef, WriteBatch, WriteColumn};
use model::{Error, Result, TimeRange, Value, fail};
use serde::{Deserialize, Serialize};

use super::checksum::{ChecksumReader, RelationShape, row_keys, value_columns};

/// One repair write to a relation. Rows are identified by table name and key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum RepairWrite {
    /// Writes the current tags, TTL and comment of these child tables again, so that they replicate to the other
    /// cluster. If the catalog now has a table or view with the same name, the child table is dropped instead.
    RewriteChildren(Vec<String>),
    /// Writes these rows (table name and key) again with their current values, so that they replicate to the other
    /// cluster.
    RewriteRows(Vec<(String, i64)>),
    /// Drops these child tables.
    DropChildren(Vec<String>),
    /// Deletes these rows, even in a read-only copy of a plain table.
    DeleteRows(Vec<(String, i64)>),
}

impl RepairWrite {
    /// Applies the repair to the local relation that `shape` describes.
    pub(crate) async fn apply(self, reader: &ChecksumReader<'_>, shape: &RelationShape) -> Result<()> {
        let relation = reader.relation(shape)?;
        let suid = relation.suid;
        let database = reader.database.id;
        match self {
            Self::RewriteChildren(names) => {
                let tables = reader.manager.router.lookup(database, &names).await?.into_iter().flatten();
                let rewrite = |table| match table {
                    Table::Child(child) if child.parent.suid == suid => Some(set_all_tags(child)),
                    _ => None,
                };
                // A child table whose name now belongs to a view or a relation is left over from a DROP that was not
                // replicated.
                let Database { relations, views, .. } = &*reader.database;
                let hidden = names.into_iter().filter(|name| relations.contains_key(name) || views.contains_key(name));
                let drops = hidden.map(|name| Change::DropTables { suid, names: vec![name] });
                write_changes(reader, tables.filter_map(rewrite).chain(drops).collect()).await
            }
            Self::RewriteRows(rows) => rewrite_rows(reader, shape, &rows).await,
            Self::DropChildren(names) => write_changes(reader, vec![Change::DropTables { suid, names }]).await,
            Self::DeleteRows(rows) => {
                if !relation.is_time_series() && reader.catalog.check_writable(database, suid).is_ok() {
                    fail!(
                        ObjectNotInPrerequisiteState,
                        "cannot repair plain table \"{}\": both clusters accept writes to it",
                        shape.name
                    );
                }
                if matches!(reader.catalog.ownership(database, suid).role, TableRole::Unchecked | TableRole::Diverged) {
                    fail!(
                        ObjectNotInPrerequisiteState,
                        "cannot repair plain table \"{}\": that would delete rows that the other cluster lacked when \
                         it took over the table; SHOW REPLICAS explains how to save them",
                        shape.name
                    );
                }

                let (names, ordinals, keys) = index_tables(rows.iter().map(|(table, key)| (table.as_str(), *key)));
                let changes = vec![Change::DeleteKeys { suid, ordinals, names, keys, second_keys: Vec::new() }];
                reader.manager.router.execute_write(WriteBatch { database, changes }).await?.total().map(drop)
            }
        }
    }
}

async fn write_changes(reader: &ChecksumReader<'_>, changes: Vec<Change>) -> Result<()> {
    reader.manager.write(WriteBatch { database: reader.database.id, changes }).await?.total().map(drop)
}

fn set_all_tags(child: ChildTable) -> Change {
    let ttl = (Ttl::TAG, child.ttl.map_or(Value::Null, Ttl::value));
    let comment = (ChildTable::COMMENT_TAG, child.comment.map_or(Value::Null, Value::Text));
    let window = (final_window::TAG, child.final_window.map_or(Value::Null, final_window::encode));
    // A sink of 1.2.0 cannot take this tag, not even as NULL.
    let hidden = [ttl, comment].into_iter().chain(child.parent.has_final_windows().then_some(window));
    let values = child.parent.tags.iter().map(|tag| tag.id).zip(child.tags).chain(hidden).collect();
    Change::SetTags { suid: child.parent.suid, name: child.name, values }
}

/// Returns the distinct table names of the given rows, the index of each row's table among them, and the keys.
fn index_tables<'a>(rows: impl Iterator<Item = (&'a str, i64)>) -> (Vec<String>, Vec<u32>, Vec<i64>) {
    let mut names = Vec::new();
    let mut known = BTreeMap::new();
    let index = |(table, key): (&'a str, i64)| {
        let ordinal = *known.entry(table).or_insert_with(|| {
            names.push(table.to_owned());
            names.len() as u32 - 1
        });
        (ordinal, key)
    };
    let (ordinals, keys) = rows.map(index).unzip();
    (names, ordinals, keys)
}

async fn rewrite_rows(reader: &ChecksumReader<'_>, shape: &RelationShape, rows: &[(String, i64)]) -> Result<()> {
    let relation = reader.relation(shape)?;
    let selected: BTreeSet<(&str, i64)> = rows.iter().map(|(table, key)| (table.as_str(), *key)).collect();
    let (tables, _, keys) = index_tables(selected.iter().copied());
    for (vgroup, request) in reader.row_scans(relation, &tables, TimeRange::covering(keys)) {
        let mut batches = reader.manager.router.scan(vgroup, request).await?;
        while let Some(batch) = batches.try_next().await? {
            let mask: Vec<bool> = row_keys(&batch).map(|row| selected.contains(&row)).collect();
            let batch =
                arrow::compute::filter_record_batch(&batch, &BooleanArray::from(mask)).map_err(Error::internal)?;
            if batch.num_rows() > 0 {
                write_changes(reader, vec![Change::Rows(row_batch(relation, &batch))]).await?;
            }
        }
    }
    Ok(())
}

/// Converts scanned rows into a write of all their columns.
fn row_batch(relation: &Relation, batch: &RecordBatch) -> RowBatch {
    let (names, ordinals, keys) = index_tables(row_keys(batch));
    let column = |(at, column): (usize, &Column)| WriteColumn {
        id: column.id,
        data_type: column.data_type,
        values: batch.column(at + 2).clone(),
        absent: None,
    };
    RowBatch {
        suid: relation.suid,
        version: relation.version,
        ordinals: if names.len() == 1 { Vec::new() } else { ordinals },
        tables: names.into_iter().map(|name| TableRef { name: name.into(), create: None }).collect(),
        keys: Keys::Given(keys),
        columns: value_columns(relation).enumerate().map(column).collect(),
    }
}
