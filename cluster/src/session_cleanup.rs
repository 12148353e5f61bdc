//! Drops the temporary schemas and the uncommitted tables of sessions that have ended.
//!
//! Each dnode cleans up after its own sessions, including those of its earlier processes, so a session never loses its
//! tables because of a network fault. The mnode leader cleans up after dropped dnodes, and after the sessions of other
//! clusters, whose tables arrive with a restore or a promotion.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use model::catalog::relations::{RelationEdit, RelationGroup};
use model::catalog::{CatalogChange, Database};
use model::schema::Relation;
use model::schema::property::Owner;
use model::{Catalog, Suid};

use crate::changes::ChangeExecutor;
use crate::context::DnodeContext;
use crate::routing::Router;
use crate::sessions::SessionRegistry;

/// Periodically drops the relations whose [`Owner`] is gone.
pub(crate) struct SessionCleaner {
    sessions: Arc<SessionRegistry>,
    changes: Arc<ChangeExecutor>,
    router: Arc<Router>,
    context: Arc<DnodeContext>,
}

impl SessionCleaner {
    pub(crate) fn new(
        context: &Arc<DnodeContext>,
        router: &Arc<Router>,
        changes: &Arc<ChangeExecutor>,
        sessions: &Arc<SessionRegistry>,
    ) -> Arc<Self> {
        Arc::new(Self {
            sessions: Arc::clone(sessions),
            changes: Arc::clone(changes),
            router: Arc::clone(router),
            context: Arc::clone(context),
        })
    }

    /// Runs until shutdown.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut listed_index = 0;
        let mut owned = Vec::new();
        loop {
            tokio::time::sleep(Duration::from_millis(self.context.settings.background_ms)).await;
            let catalog = self.context.catalog();
            if std::mem::replace(&mut listed_index, catalog.index) != catalog.index {
                let relations = catalog
                    .databases
                    .values()
                    .flat_map(|database| database.relations.group(RelationGroup::SessionOwned));
                owned = relations.filter_map(|relation| Some((relation.suid, relation.owner()?))).collect();
            }
            if !owned.is_empty() && !catalog.is_standby() {
                self.drop_abandoned(&catalog, &owned).await;
            }
        }
    }

    async fn drop_abandoned(&self, catalog: &Catalog, owned: &[(Suid, Owner)]) {
        // The sessions are listed after the catalog was read, so a missing owner has ended rather than not begun.
        let alive: BTreeSet<Owner> = self
            .sessions
            .local_connections()
            .iter()
            .map(|connection| self.sessions.owner(connection.backend))
            .collect();
        let has_ended =
            |owner: &Owner| match owner.cluster == catalog.cluster_id && catalog.dnodes.contains_key(&owner.dnode) {
                true => owner.dnode == self.context.dnode() && !alive.contains(owner),
                false => self.context.mnode.leading_term().is_some(),
            };
        let ended: Vec<Suid> = owned.iter().filter(|(_, owner)| has_ended(owner)).map(|(suid, _)| *suid).collect();
        if ended.is_empty() {
            return;
        }

        // A session may have committed its tables just before it ended.
        let catalog = match self.router.refresh().await {
            Ok(catalog) => catalog,
            Err(error) => return tracing::warn!(%error, "could not look for the tables of ended sessions yet"),
        };
        for database in catalog.databases.values() {
            let abandoned = ended.iter().filter_map(|suid| database.relations.get_by_suid(*suid));
            // The copy of a partner cluster's table is dropped through replication.
            let droppable = abandoned.filter(|relation| {
                relation.owner().is_some() && catalog.check_writable(database.id, relation.suid).is_ok()
            });
            let dropped: Vec<Suid> = droppable.flat_map(|relation| with_members(database, relation)).collect();
            if dropped.is_empty() {
                continue;
            }
            let edit = RelationEdit { dropped, ..RelationEdit::default() };
            if let Err(error) = self.changes.define(CatalogChange::PutRelations { database: database.id, edit }).await {
                tracing::warn!(database = database.name, %error, "could not drop the tables of an ended session yet");
            }
        }
    }
}

/// Returns the id of a relation and, if it is the record of a schema, the ids of everything in that schema.
fn with_members(database: &Database, relation: &Relation) -> Vec<Suid> {
    let mut suids = vec![relation.suid];
    if relation.is_schema() && !relation.is_hidden() {
        suids.extend(database.relations_in(relation.schema_name()).map(|member| member.suid));
        suids.extend(database.views_in(relation.schema_name()).map(|view| view.suid));
    }
    suids
}
