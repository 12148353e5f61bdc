//! Records the DDL of a simulation and its outcome, as the [`Ledger`] does for rows.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use model::catalog::CatalogChange;
use model::error::sqlstate::Retry;
use model::{Catalog, Result};
use parking_lot::Mutex;

use super::ledger::{DATABASE, Ledger};
use crate::Node;

/// The range of the pause between two statements of a session, in milliseconds.
const PAUSE_MS: std::ops::Range<u64> = 500..3_000;

/// The definitions of each dnode's view. Clones share the same record.
#[derive(Clone, Default)]
pub(super) struct DefinitionLedger(Arc<Mutex<BTreeMap<usize, ViewHistory>>>);

/// The versions of a view that one dnode's sessions replace again and again.
#[derive(Clone, Default)]
struct ViewHistory {
    last_started: u64,
    last_acknowledged: u64,
    rejected: Vec<u64>,
}

fn view_name(dnode: usize) -> String {
    format!("v{dnode}")
}

/// Returns the version of a dnode's view in a catalog, or 0 if it lacks the view.
pub(super) fn find_version(catalog: &Catalog, dnode: usize) -> u64 {
    let view = catalog.database(DATABASE).and_then(|database| database.views.get(&view_name(dnode)));
    view.and_then(|view| view.query.strip_prefix("SELECT ")?.parse().ok()).unwrap_or(0)
}

impl DefinitionLedger {
    /// Runs a session that replaces the view of its dnode while `ledger` is active.
    pub(super) async fn keep_defining(self, dnode: usize, node: Arc<Node>, ledger: Ledger) {
        loop {
            tokio::time::sleep(Duration::from_millis(rand::random_range(PAUSE_MS))).await;
            if ledger.is_active() {
                // The outcome is in the history.
                let _ = self.replace_view(dnode, &node).await;
            }
        }
    }

    /// Gives the view of a dnode its next version, and returns that.
    pub(super) async fn replace_view(&self, dnode: usize, node: &Node) -> Result<u64> {
        let database = node.catalog().database(DATABASE).map(|database| database.id).unwrap_or_default();
        let version = self.update(dnode, |history| {
            history.last_started += 1;
            history.last_started
        });

        let name = view_name(dnode);
        let query = format!("SELECT {version}");
        let replaced =
            node.plane().change_catalog(CatalogChange::CreateView { database, name, query, or_replace: true }).await;
        self.update(dnode, |history| match &replaced {
            Ok(_) => history.last_acknowledged = version,
            Err(error) if error.state().retry() == Retry::Unknown => {}
            Err(_) => history.rejected.push(version),
        });
        replaced.map(|_| version)
    }

    fn update<T>(&self, dnode: usize, change: impl FnOnce(&mut ViewHistory) -> T) -> T {
        change(self.0.lock().entry(dnode).or_default())
    }

    /// Checks that a dnode's views are no older than the acknowledged ones, and are none that was rejected.
    pub(super) async fn compare(self, node: Arc<Node>) -> Result<(), String> {
        let histories = self.0.lock().clone();
        let catalog = node.plane().refresh().await.map_err(|error| error.to_string())?;
        for (dnode, ViewHistory { last_acknowledged, rejected, .. }) in histories {
            let version = find_version(&catalog, dnode);
            if version < last_acknowledged || rejected.contains(&version) {
                return Err(format!(
                    "view {} has version {version}, but {last_acknowledged} was acknowledged and {rejected:?} rejected",
                    view_name(dnode)
                ));
            }
        }
        Ok(())
    }
}
