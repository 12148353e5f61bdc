//! Tells the cluster how many vnodes this dnode may host, so that no statement on any dnode gives it more.

use std::sync::Arc;

use model::catalog::CatalogChange;
use model::feature_level::RELEASE_2_0;

use crate::changes::ChangeExecutor;
use crate::context::DnodeContext;

/// Returns the change that records this dnode's `support_vnodes`, if the catalog has another number and can take it.
/// Whether a dnode is an arbitrator is decided when it joins.
pub(super) fn pending_change(context: &DnodeContext) -> Option<CatalogChange> {
    let catalog = context.catalog();
    let dnode = context.dnode();
    let known = catalog.dnodes.get(&dnode)?.support_vnodes;
    let support_vnodes = context.settings.support_vnodes;
    let is_due = catalog.level >= RELEASE_2_0 && known != support_vnodes && known.min(support_vnodes) > 0;
    is_due.then_some(CatalogChange::SetCapacity { dnode, support_vnodes })
}

/// Records the capacity of a dnode that has started before the feature level allowed that.
pub(super) async fn register_after_upgrade(changes: Arc<ChangeExecutor>, context: Arc<DnodeContext>) {
    context.await_catalog(|catalog| catalog.level >= RELEASE_2_0).await;
    while let Some(change) = pending_change(&context) {
        if let Err(error) = changes.define(change).await {
            tracing::warn!(%error, "could not record how many vnodes this dnode may host; will retry");
        }
        tokio::time::sleep(context.job_interval()).await;
    }
}
