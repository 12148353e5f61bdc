//! Merges the users of a source into this cluster, and reports those that are overwritten when user replication starts.

use model::access::transfer::SourceAccess;
use model::replication::pair::Site;
use model::replication::partner::{PartnerChange, UserRecord};
use model::{Catalog, Result};

use super::schema::SchemaSync;
use crate::catalog::replication::access;
use crate::catalog::replication::users::{is_later_record, records_differ, user_record};

/// Returns a notice if replication will overwrite, drop or recreate a user that both clusters know. `remote` is the
/// source's record of the user. The more recent record wins. If the source's record loses, there is a notice only if
/// replication runs `both_ways`.
fn describe_change(catalog: &Catalog, remote: &UserRecord, site: Site, both_ways: bool) -> Option<String> {
    let name = &remote.state.name;
    let local = user_record(catalog, &remote.state.name);
    let (loser, winner, place, other) = match is_later_record(catalog, remote, site) {
        true => (&local, remote, "at the sink", "source"),
        false if both_ways => (remote, &local, "at the source", "sink"),
        false => return None,
    };
    let fate = match (&loser.state.user, &winner.state.user) {
        _ if !records_differ(loser, winner) || loser.state.time_ms == 0 => return None,
        (_, None) => "is dropped",
        (None, Some(_)) => "is created again",
        (Some(_), Some(_)) => "is overwritten, with password and settings,",
    };
    Some(format!("user \"{name}\" {fate} {place}: the {other} has a more recent change"))
}

impl SchemaSync {
    /// Applies those users of a source that were changed more recently than the local ones.
    pub(super) async fn merge_users(&self, source: &SourceAccess) -> Result<()> {
        let newer = access::merge(&mut Catalog::clone(&self.context.catalog()), source);
        if newer != SourceAccess::default() {
            self.changes.define(PartnerChange::MergeAccess(newer.into()).into()).await?;
        }
        Ok(())
    }

    /// Merges the users of a source for the first time. Returns a notice for each user that changes.
    pub(super) async fn start_user_replication(
        &self,
        mut source: SourceAccess,
        both_ways: bool,
    ) -> Result<Vec<String>> {
        let catalog = self.context.catalog();
        for remote in &mut source.users {
            // If neither side has recorded the time of its last change, the first source wins.
            let local = user_record(&catalog, &remote.state.name);
            if !remote.is_dated && !local.is_dated && records_differ(remote, &local) {
                remote.state.time_ms = remote.state.time_ms.max(local.state.time_ms + 1);
            }
        }

        let site = Site::from_cluster_ids(catalog.cluster_id, source.cluster);
        let notes =
            source.users.iter().filter_map(|remote| describe_change(&catalog, remote, site, both_ways)).collect();
        self.merge_users(&source).await?;
        Ok(notes)
    }
}
