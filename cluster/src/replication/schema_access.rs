//! Adds privileges to the schema changes from a source, so that no table or view is ever visible without them.

use std::collections::BTreeSet;

use model::access::Object;
use model::access::transfer::SchemaWithAccess;
use model::replication::SourceSchemaChange;
use model::replication::partner::{PartnerChange, SchemaChanges};
use model::{Catalog, DatabaseId, Result, Suid};

use super::partner::PartnerRequest;
use super::protocol::SourceClient;
use super::schema::SchemaSync;
use crate::catalog::replication::access;

impl SchemaSync {
    /// Returns the catalog change that merges `changes`. The catalog `before` still has the views that they replace.
    pub(super) async fn attach_access(
        &self,
        client: &SourceClient,
        before: &Catalog,
        (id, link): (DatabaseId, u64),
        changes: SchemaChanges,
    ) -> Result<PartnerChange> {
        let unrestricted: BTreeSet<Suid> = client.send_partner_request(PartnerRequest::UnrestrictedViews(link)).await?;
        let replica = self.partner.replica_definition(id)?;
        let source_access =
            if replica.users && !replica.stopped { Some(self.partner.fetch_access(client).await?) } else { None };
        let keeps_local_grants = source_access.is_none();
        let (restricted_views, replaced_views) = Default::default();
        let mut step =
            SchemaWithAccess { changes, restricted_views, replaced_views, access: source_access.unwrap_or_default() };

        for change in &step.changes.joined {
            let SourceSchemaChange::View(view, _) = change else { continue };
            if !unrestricted.contains(&view.suid) {
                step.restricted_views.insert(view.name.clone());
            }
            let replaced = before
                .database_by_id(id)
                .and_then(|database| database.views.get(&view.name))
                .filter(|_| keeps_local_grants);
            if let Some(acl) = replaced.and_then(|view| before.access.acl(id, &Object::Relation(view.suid))) {
                step.replaced_views.insert(view.name.clone(), acl.clone());
            }
        }

        step.access = access::merge_schema(&mut Catalog::clone(&self.context.catalog()), link, &step, 0)?;
        Ok(PartnerChange::MergeSchemaWithAccess(link, step.into()))
    }
}
