//! Runs SHOW ARCHIVED DDL on the dnode that received the statement.

use std::collections::BTreeSet;

use futures::future::join_all;
use model::Result;
use model::recovery::ddl_log::{ArchivedDdl, DdlFilter};

use super::WalArchiver;

impl WalArchiver {
    /// Lists the archived DDL in the object stores that `filter` selects, oldest first.
    pub(crate) async fn list_archived_ddl(&self, filter: &DdlFilter) -> Result<Vec<ArchivedDdl>> {
        let catalog = self.context.catalog();
        let canonical = |url: &str| self.stores.open_store(url).map(|archive| archive.url().to_owned());
        let archives = &catalog.recovery.archives;
        let mut urls = BTreeSet::new();
        if let Some(url) = &filter.url {
            urls.insert(canonical(url)?);
        } else {
            urls.extend(archives.values().map(|archiving| archiving.url.clone()));
            urls.extend(catalog.recovery.standby.iter().map(|standby| standby.options.url.clone()));
            match canonical("") {
                Err(error) if urls.is_empty() => return Err(error),
                folder => urls.extend(folder.ok()),
            }
        }

        // Write a segment first, because the statement that the user is looking for may be newer than the last one.
        // Ignore errors: a failing archive is reported elsewhere, and its older DDL is still listed.
        let databases = catalog
            .databases
            .values()
            .filter(|database| filter.database.as_ref().is_none_or(|name| *name == database.name));
        let archived = databases
            .map(|database| database.id)
            .filter(|id| archives.get(id).is_some_and(|state| urls.contains(&state.url)));
        let requests: Vec<_> = archived.map(|database| self.await_segment(database)).collect();
        join_all(requests).await;

        let mut rows = Vec::new();
        for url in &urls {
            let archive = self.stores.open_store(url)?;
            rows.extend(archive.ddl_log(&archive.list_backups(Vec::new()).await?, filter).await?);
        }
        rows.sort();
        Ok(rows)
    }
}
