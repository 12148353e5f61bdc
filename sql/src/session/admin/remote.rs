//! WAL_REMOTE and LINGER: what cannot work is refused before anything is done, and what finds nothing to do waits too.

use model::backup::Order;
use model::options::DatabaseOptions;
use model::recovery::one_replica;
use model::write::WriteBatch;
use model::{DatabaseId, Result, error};

use super::backup::archive_of;
use crate::session::{Session, resolve};
use syntax::statement::{DatabaseOption, TableName};

/// The WAL_REMOTE and the LINGER that were given last.
pub(in crate::session) fn remote_of(given: &[DatabaseOption]) -> (Option<String>, Option<u32>) {
    given.iter().fold((None, None), |(url, linger), option| match option {
        DatabaseOption::WalRemote(url) => (Some(url.clone()), linger),
        DatabaseOption::LingerMs(ms) => (url, Some(*ms)),
        _ => (url, linger),
    })
}

/// Whether nothing else was given. Such a statement must not wait for the store: it may be the one that ends it.
pub(in crate::session) fn is_only_remote(given: &[DatabaseOption]) -> bool {
    given.iter().all(|option| matches!(option, DatabaseOption::WalRemote(_) | DatabaseOption::LingerMs(_)))
}

impl Session {
    /// `options` are those that the `database`, or a new one, is going to have.
    pub(in crate::session) async fn check_remote(
        &mut self,
        given: &[DatabaseOption],
        options: &DatabaseOptions,
        database: Option<DatabaseId>,
    ) -> Result<()> {
        let (url, linger_ms) = remote_of(given);
        let was_remote = database.is_some_and(|id| self.plane().catalog().remote_logs.contains_key(&id));
        let is_remote = url.as_ref().map_or(was_remote, |url| !url.is_empty());
        if linger_ms.is_some() && !is_remote {
            return Err(
                error!(InvalidParameterValue, "LINGER needs a remote log").with_hint("Say WAL_REMOTE 'url' too")
            );
        }
        if !was_remote && !is_remote {
            return Ok(());
        }
        if options.replica != 1 {
            return Err(one_replica());
        }
        if archive_of(given) != (None, None) {
            return Err(error!(FeatureNotSupported, "WAL_ARCHIVE and ARCHIVE_INTERVAL do not go with WAL_REMOTE")
                .with_hint("A remote log is an archive too: RESTORE and a standby read it. WAL_REMOTE '' ends it"));
        }
        match url.filter(|_| is_remote) {
            Some(url) => self.order(Order::ProbeRemote(url), "").await.map(drop),
            None => Ok(()),
        }
    }

    /// A statement has found nothing to do to a table. It may repeat one that heard 40003, so its answer waits for a remote log
    /// as that one's did.
    pub(in crate::session) async fn nothing_to_do(&self, table: &TableName) -> Result<()> {
        let catalog = self.plane().catalog();
        if catalog.remote_logs.is_empty() || self.transaction.holds() {
            return Ok(());
        }
        // Without its database there is no log either.
        match resolve::database_of(self.plane(), &self.database, table).await {
            Ok(own) if catalog.remote_logs.contains_key(&own.id) => {
                self.plane().write(WriteBatch { database: own.id, changes: Vec::new() }).await.map(drop)
            }
            _ => Ok(()),
        }
    }

    /// WAL_REMOTE and LINGER, if they were given.
    pub(in crate::session) async fn set_remote(&mut self, name: &str, given: &[DatabaseOption]) -> Result<()> {
        let (url, linger_ms) = remote_of(given);
        if url.is_some() || linger_ms.is_some() {
            let database = resolve::database(self.plane(), name).await?.id;
            self.order(Order::Remote { database, url, linger_ms }, "").await?;
        }
        Ok(())
    }
}
