//! What earlier leaders of a vgroup have left and no statement reaches: the one of today removes it.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use model::catalog::Vgroup;
use model::command::{Operation, Stamp};
use model::schema::{Relation, RelationKind};
use model::{Sid, Suid, VgroupId};
use tokio::time::Instant;

use super::Node;
use crate::vgroup::Replica;
use crate::vgroup::part::{PART_BYTES_MAX, Part, Step, cut};
use crate::world::blocking;

/// What was looked at, for each vgroup that is led here.
#[derive(Default)]
pub(super) struct Looked {
    /// The term and the catalog with which its relations were compared.
    relations: BTreeMap<VgroupId, (u64, u64)>,
    /// The term in which its plain tables were searched for torn rows.
    rows: BTreeMap<VgroupId, u64>,
}

impl Looked {
    /// Looks once in each term, when all that older terms said is applied.
    pub(super) async fn after(&mut self, node: &Arc<Node>, replica: &Arc<Replica>) {
        let (catalog, id) = (node.catalog(), replica.id());
        // The tables of a standby change by its source's entries alone.
        let Some(term) = replica.group.leading_term().filter(|_| !catalog.is_standby()) else { return };
        let compared = self.relations.get(&id) == Some(&(term, catalog.index));
        let searched = self.rows.get(&id) == Some(&term);
        if (compared && searched) || replica.ready().await.is_err() {
            return;
        }
        let Some(vgroup) = catalog.vgroups.get(&id) else { return };
        if !compared && drop_forgotten(node, replica, vgroup).await {
            self.relations.insert(id, (term, catalog.index));
        }
        if !searched {
            self.rows.insert(id, term);
            // It may read much, and flushes must not wait for it.
            let (node, replica, vgroup) = (Arc::clone(node), Arc::clone(replica), vgroup.clone());
            tokio::spawn(async move {
                if let Err(error) = delete_torn(&node, &replica, &vgroup).await {
                    tracing::warn!(vgroup = %vgroup.id, %error, "torn rows of plain tables may still be there");
                }
            });
        }
    }
}

/// Drops the tables of relations that the catalog has dropped: a crash may have come between the two. Whether there were
/// none.
async fn drop_forgotten(node: &Node, replica: &Replica, vgroup: &Vgroup) -> bool {
    let catalog = node.catalog();
    let Ok(vnode) = replica.shard.vnode() else { return false };
    let gone = |suid: &Suid| *suid < catalog.next.suid && catalog.relation(*suid).is_none();
    let suids: Vec<Suid> = vnode.relations().into_iter().filter(gone).collect();
    drop(vnode);
    if suids.is_empty() {
        return true;
    }
    tracing::info!(vgroup = %replica.id(), ?suids, "dropping what is left of dropped tables");
    let operations = suids.into_iter().map(|suid| Operation::DropRelation { suid });
    let steps = operations.map(|operation| Step::new(operation, Vec::new())).collect();
    if let Err(error) = write(node, replica, vgroup, steps).await {
        tracing::warn!(vgroup = %replica.id(), %error, "dropped tables are still there");
    }
    false
}

/// Deletes what an UPDATE wrote to rows that were gone, where that can be told: such rows are NULL in a column that cannot
/// be, and a table with one cannot be read. Leaders that resolve UPDATEs (`vgroup::removals`) let no new ones come.
async fn delete_torn(node: &Node, replica: &Replica, vgroup: &Vgroup) -> io::Result<()> {
    let catalog = node.catalog();
    let strict = |relation: &&Arc<Relation>| {
        relation.kind == RelationKind::Plain && relation.columns.iter().any(|column| !column.nullable)
    };
    let mut steps = Vec::new();
    let relations = replica.shard.vnode()?.relations();
    for relation in relations.into_iter().filter_map(|suid| Some(catalog.relation(suid)?.1)).filter(strict) {
        let (vnode, of) = (replica.shard.vnode()?, Arc::clone(relation));
        let keys = blocking(move || vnode.torn_rows(&of)).await.map_err(io::Error::other)??;
        if keys.is_empty() {
            continue;
        }
        tracing::warn!(table = relation.name, rows = keys.len(), "deleting what UPDATEs wrote to deleted rows");
        let operation = Operation::DeleteKeys { suid: relation.suid, sids: vec![Sid(0); keys.len()], keys, counted: 0 };
        steps.push(Step::new(operation, vec![relation.name.as_str().into()]));
    }
    for steps in cut(steps, PART_BYTES_MAX) {
        write(node, replica, vgroup, steps).await?;
    }
    Ok(())
}

async fn write(node: &Node, replica: &Replica, vgroup: &Vgroup, steps: Vec<Step>) -> io::Result<()> {
    let (writer, seq) = node.next_seq();
    let stamp = Stamp { hlc: 0, origin: 0, writer, seq };
    let part = Part { stamp, database: vgroup.database, epoch: vgroup.epoch, steps };
    let pending = replica
        .propose(&part, node.keep_floors(&part))
        .await
        .map_err(|error| io::Error::other(format!("{error:?}")))?;
    let answer = replica.group.answer_to(pending, Instant::now()).await;
    answer.map(drop).map_err(|lost| io::Error::other(format!("{lost:?}")))
}
