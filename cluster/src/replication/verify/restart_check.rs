//! Compares a sink with its source after a one-way replication link was restarted. See [`ContentCheck`].
//!
//! Differences are not repaired automatically. Rows that only the sink has may come from its own clients, so an
//! operator must decide.

use model::replication::partner::{ContentCheck, PartnerChange};
use model::replication::verification::{Finding, FindingStatus, Verification};
use model::{Catalog, DatabaseId, Result};
use tokio::time::Instant;

use crate::catalog::replication::{inbound_links, link_ended_error};
use crate::replication::link_requests::ClusterHandle;
use crate::replication::{LINK_RETRY_DELAY, ReplicationService, status};

/// The delay before a failed comparison with the source is retried, as a multiple of the time that the comparison took.
/// An expensive comparison is therefore retried less often.
const RETRY_DELAY_FACTOR: u32 = 10;

/// Returns whether a database still has to be compared with its source.
pub(crate) fn is_check_pending(catalog: &Catalog, database: DatabaseId) -> bool {
    catalog.partner(database).is_some_and(|partner| matches!(partner.check, ContentCheck::Pending(_)))
}

impl ReplicationService {
    /// Compares a database with its source after one-way replication was restarted. Waits for the initial copy first,
    /// and retries until the two are known to be equal or different.
    pub(crate) async fn run_restart_check(&self, database: DatabaseId) {
        while is_check_pending(&self.context.catalog(), database) {
            let mut pause = LINK_RETRY_DELAY;
            // Ignore errors, because the status of the link shows why a copy fails.
            if let Ok(Some(name)) = self.await_initial_copy(database).await {
                let began = Instant::now();
                let request = Verification { replica: None, databases: vec![name], repair: false };
                if let Err(error) = Box::pin(self.verify_replica(request)).await {
                    tracing::warn!(%database, %error, "could not compare a database with its source");
                }
                pause += began.elapsed() * RETRY_DELAY_FACTOR;
            }
            tokio::time::sleep(pause).await;
        }
    }

    /// Waits until a replicated database has caught up with its source. Returns its name if it is ready to be compared,
    /// or `None` while plain tables still have to be copied again.
    async fn await_initial_copy(&self, database: DatabaseId) -> Result<Option<String>> {
        let [local, source] = ClusterHandle::local_and_source(&self.links, database).await?;
        Box::pin(local.catch_up(&source, true)).await?;
        let catalog = self.context.catalog();
        let name = catalog.database_by_id(database).ok_or_else(link_ended_error)?.name.clone();
        Ok((!status::discards_table_changes(&catalog, database)).then_some(name))
    }

    /// Records the result of VERIFY REPLICA in the catalog as the database's restart check. That is the comparison with
    /// the source that is due after replication restarts. Does nothing if the check has already passed. `before` is the
    /// catalog from before VERIFY REPLICA ran.
    pub(super) async fn record_check(
        &self,
        before: &Catalog,
        database: DatabaseId,
        findings: &[Finding],
    ) -> Result<()> {
        let catalog = self.context.catalog();
        let Some((partner, inbound)) = catalog.partner(database).zip(before.inbound(database)) else { return Ok(()) };
        let first = |status| {
            let Finding { table, detail, .. } = findings.iter().find(|finding| finding.status == status)?;
            Some(table.as_ref().map_or_else(|| detail.clone(), |table| format!("\"{table}\": {detail}")))
        };
        let check = match (&partner.check, first(FindingStatus::Different), first(FindingStatus::Unknown)) {
            (ContentCheck::Done, ..) | (ContentCheck::Different(_), None, Some(_)) => return Ok(()),
            (_, Some(difference), _) => ContentCheck::Different(difference),
            (_, None, Some(why)) => ContentCheck::Pending(Some(why)),
            (_, None, None) => ContentCheck::Done,
        };
        if check != partner.check {
            self.changes.define(PartnerChange::Checked(inbound.link, check).into()).await?;
        }
        Ok(())
    }

    /// Runs ALTER REPLICA … ACCEPT DIFFERENCES, which marks the comparison with the source as done without repairing
    /// anything.
    pub(crate) async fn accept_differences(&self, replica: &str) -> Result<()> {
        let catalog = self.context.catalog();
        for (database, inbound) in inbound_links(&catalog, replica) {
            if catalog.partner(database).is_some_and(|partner| partner.check != ContentCheck::Done) {
                self.changes.define(PartnerChange::Checked(inbound.link, ContentCheck::Done).into()).await?;
            }
        }
        Ok(())
    }
}
