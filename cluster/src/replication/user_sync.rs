//! Merges the users of a source into this cluster, and reports those that are overwritten when user replication starts.

use model::access::transfer::SourceAccess;
use model::replication::ReplicationChange;
use model::replication::pair::Site;
use model::replication::partner::{PartnerChange, UserRecord};
use model::{Catalog, Result};

use super::partner::SourceDescription;
use super::schema::SchemaSync;
use crate::catalog::replication::access;
use crate::catalog::replication::users::{is_later, is_later_record, is_restricted_login, records_differ, user_record};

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
    pub(super) async fn merge_users(&self, mut description: SourceDescription) -> Result<()> {
        let catalog = self.context.catalog();
        if let Some(source_access) = description.access {
            let newer = access::merge(
                &mut Catalog::clone(&catalog),
                &SourceAccess { users: description.users, ..source_access },
            );
            if newer != SourceAccess::default() {
                self.changes.define(PartnerChange::MergeAccess(newer.into()).into()).await?;
            }
            return Ok(());
        }

        let site = Site::from_cluster_ids(catalog.cluster_id, description.hello.cluster);
        // An older partner gets no changes of restricted users, so its records would bring back old passwords.
        if catalog
            .replication
            .pairs
            .values()
            .any(|links| links.other.cluster == description.hello.cluster && links.outbound.is_some())
        {
            description.hello.users.retain(|state| !is_restricted_login(&catalog, state));
            description.users.retain(|record| !is_restricted_login(&catalog, &record.state));
        }

        let states: Vec<_> =
            description.hello.users.into_iter().filter(|user| is_later(&catalog, user, site)).collect();
        if !states.is_empty() {
            self.changes.change_replication(ReplicationChange::Users(states, site)).await?;
        }
        let records: Vec<_> =
            description.users.into_iter().filter(|user| is_later_record(&catalog, user, site)).collect();
        if !records.is_empty() {
            self.changes.define(PartnerChange::Users(records, site).into()).await?;
        }
        Ok(())
    }

    /// Merges the users of a source for the first time. Returns a notice for each user that changes.
    pub(super) async fn start_user_replication(
        &self,
        mut description: SourceDescription,
        both_ways: bool,
    ) -> Result<Vec<String>> {
        let catalog = self.context.catalog();
        for remote in &mut description.users {
            // If an older version made the last change on both sides, it is unknown which is newer. The first source
            // wins.
            let local = user_record(&catalog, &remote.state.name);
            if !remote.is_dated && !local.is_dated && records_differ(remote, &local) {
                remote.state.time_ms = remote.state.time_ms.max(local.state.time_ms + 1);
            }
        }

        let site = Site::from_cluster_ids(catalog.cluster_id, description.hello.cluster);
        let notes =
            description.users.iter().filter_map(|remote| describe_change(&catalog, remote, site, both_ways)).collect();
        self.merge_users(description).await?;
        Ok(notes)
    }
}
