//! Finds out whether a vgroup would refuse its part of a write, before any part is proposed.

use std::collections::BTreeMap;

use model::catalog::Database;
use model::command::Rejection;
use model::schema::{RelationKind, Table};
use model::write::{RowBatch, TableRef, WriteBatch};
use model::{Catalog, Name, Result};

use super::sharding::check_widened_columns;
use super::write::rejection_error;
use super::{Router, find_database};
use crate::vgroup::resolve::{missing_table_error, other_parent_error};

impl Router {
    /// Checks that the tables of a write exist or can be created, and that their columns still take its values.
    pub(crate) async fn check_write(&self, catalog: &Catalog, batch: &WriteBatch) -> Result<()> {
        let database = find_database(catalog, batch.database)?;
        check_widened_columns(catalog, batch)?;
        for rows in batch.row_batches().filter(|rows| rows.rows() > 0) {
            match database.relations.get_by_suid(rows.suid) {
                None => return Err(rejection_error(database.vgroups[0], Rejection::Stale)),
                Some(relation) if relation.kind == RelationKind::Super => {
                    self.check_children(catalog, database, rows).await?;
                }
                Some(_) => {}
            }
        }
        Ok(())
    }

    async fn check_children(&self, catalog: &Catalog, database: &Database, rows: &RowBatch) -> Result<()> {
        let doubtful = self.list_doubtful_children(catalog, database, rows);
        let names: Vec<String> = doubtful.iter().map(|table| table.name.to_string()).collect();
        for (found, table) in self.lookup(database.id, &names).await?.into_iter().zip(doubtful) {
            match (found, &table.create) {
                (Some(Table::Child(child)), _) if child.parent.suid == rows.suid => {}
                (None, Some(_)) => {}
                (Some(_), Some(_)) => return Err(other_parent_error(&table.name)),
                (_, None) => return Err(missing_table_error(&table.name)),
            }
        }
        Ok(())
    }

    /// Returns the child tables that a leader must be asked about. A local replica clears the others at little cost.
    fn list_doubtful_children<'a>(
        &self,
        catalog: &Catalog,
        database: &Database,
        rows: &'a RowBatch,
    ) -> Vec<&'a TableRef> {
        let mut by_vgroup = BTreeMap::<_, Vec<&TableRef>>::new();
        for table in &rows.tables {
            by_vgroup.entry(catalog.vgroup_of(database, &table.name).id).or_default().push(table);
        }

        let mut doubtful = Vec::new();
        for (vgroup, mut tables) in by_vgroup {
            if let Some(vnode) = self.vnodes.replica(vgroup).and_then(|replica| replica.shard.vnode().ok()) {
                let names: Vec<Name> = tables.iter().map(|table| table.name.clone()).collect();
                let mut ids = vnode.find_ids(&names).into_iter();
                tables.retain(|table| ids.next().flatten().map_or(table.create.is_none(), |id| id.suid != rows.suid));
            }
            doubtful.extend(tables);
        }
        doubtful
    }
}
