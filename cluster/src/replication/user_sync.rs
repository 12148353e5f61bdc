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

/// Returns a notice if replication will overwrite, drop or recreate a user that both clusters know. `theirs` is the
/// source's record of the user. The more recent record wins. If the source's record loses, there is a notice only if
/// replication runs `both_ways`.
fn describe_change(catalog: &Catalog, theirs: &UserRecord, site: Site, both_ways: bool) -> Option<String> {
    let name = &theirs.state.name;
    let own = user_record(catalog, &theirs.state.name);
    let (loser, winner, place, other) = match is_later_record(catalog, theirs, site) {
        true => (&own, theirs, "at the sink", "source"),
        false if both_ways => (theirs, &own, "at the source", "sink"),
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
    pub(super) async fn merge_users(&self, mut greeting: SourceDescription) -> Result<()> {
        let catalog = self.context.catalog();
        if let Some(theirs) = greeting.access {
            let newer = access::merge(&mut Catalog::clone(&catalog), &SourceAccess { users: greeting.users, ..theirs });
            if newer != SourceAccess::default() {
                self.changes.define(PartnerChange::MergeAccess(newer.into()).into()).await?;
            }
            return Ok(());
        }
        let site = Site::from_cluster_ids(catalog.cluster_id, greeting.hello.cluster);
        // An older partner gets no changes of restricted users, so its records would bring back old passwords.
        if catalog
            .replication
            .pairs
            .values()
            .any(|own| own.other.cluster == greeting.hello.cluster && own.outbound.is_some())
        {
            greeting.hello.users.retain(|state| !is_restricted_login(&catalog, state));
            greeting.users.retain(|record| !is_restricted_login(&catalog, &record.state));
        }
        let states: Vec<_> = greeting.hello.users.into_iter().filter(|user| is_later(&catalog, user, site)).collect();
        if !states.is_empty() {
            self.changes.change_replication(ReplicationChange::Users(states, site)).await?;
        }
        let records: Vec<_> = greeting.users.into_iter().filter(|user| is_later_record(&catalog, user, site)).collect();
        if !records.is_empty() {
            self.changes.define(PartnerChange::Users(records, site).into()).await?;
        }
        Ok(())
    }

    /// Merges the users of a source for the first time. Returns a notice for each user that changes.
    pub(super) async fn start_user_replication(
        &self,
        mut greeting: SourceDescription,
        both_ways: bool,
    ) -> Result<Vec<String>> {
        let catalog = self.context.catalog();
        for theirs in &mut greeting.users {
            // If an older version made the last change on both sides, it is unknown which is newer. The first source
            // wins.
            let own = user_record(&catalog, &theirs.state.name);
            if !theirs.is_dated && !own.is_dated && records_differ(theirs, &own) {
                theirs.state.time_ms = theirs.state.time_ms.max(own.state.time_ms + 1);
            }
        }
        let site = Site::from_cluster_ids(catalog.cluster_id, greeting.hello.cluster);
        let notes =
            greeting.users.iter().filter_map(|theirs| describe_change(&catalog, theirs, site, both_ways)).collect();
        self.merge_users(greeting).await?;
        Ok(notes)
    }
}
