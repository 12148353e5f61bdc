//! Decides which dnodes may send requests to this one, and which may join the cluster.

use model::{Result, error};
use subtle::ConstantTimeEq;

use super::MembershipService;
use crate::catalog::ROOT;
use crate::context::{NOT_JOINED, OTHER_CLUSTER, declared_lost_error, dropped_error};
use crate::identity::{ABANDONED_UUID, Identity};
use crate::peers::Caller;

impl MembershipService {
    /// Checks that a request comes from a dnode of this cluster. Knowing the cluster's id is enough only in an
    /// upgraded cluster whose privileges are not converted yet.
    pub(crate) fn authorize_peer(&self, caller: &Caller) -> Result<()> {
        self.check_identity(&caller.identity)?;
        let catalog = self.context.catalog();
        let own_identity = self.context.identity();
        if !catalog.access.enforced {
            return Ok(());
        }
        // After a restart, the catalog may lack dnodes that the log already has.
        let is_alone = catalog.dnodes.keys().eq([&own_identity.dnode]) && self.context.mnode.other_members().is_empty();
        if is_alone && caller.identity != own_identity {
            return Err(error!(InsufficientPrivilege, "this cluster has no other dnodes"));
        }
        if self.context.settings.has_peer_certificates { Ok(()) } else { self.check_token(caller) }
    }

    /// Checks that the caller has the same `join_token` as this dnode.
    pub(crate) fn check_token(&self, caller: &Caller) -> Result<()> {
        if caller.token.is_some_and(|token| token.ct_eq(&self.context.settings.token_digest()).into()) {
            return Ok(());
        }
        let calling_dnode = caller.identity.dnode.0;
        let local_dnode = self.context.dnode().0;
        Err(error!(
            InsufficientPrivilege,
            "dnodes {calling_dnode} and {local_dnode} have different values of join_token"
        )
        .with_hint("Give all dnodes the same join_token, or rpc_tls_dir"))
    }

    /// Rejects a caller that belongs to another cluster, was dropped, or has lost its data directory.
    fn check_identity(&self, caller: &Identity) -> Result<()> {
        let own_identity = self.context.identity();
        let refused = |why: String| Err(error!(InsufficientPrivilege, "{why}"));
        if own_identity.cluster_id == 0 {
            return refused(NOT_JOINED.to_owned());
        }
        if caller.cluster_id != own_identity.cluster_id {
            return refused(format!("{} {:016x}", OTHER_CLUSTER, caller.cluster_id));
        }
        let catalog = self.context.catalog();
        let is_known = catalog.dnodes.contains_key(&caller.dnode);
        // An unknown dnode with a higher id may have joined just now, so it is not rejected.
        if !is_known && caller.dnode < catalog.next.dnode {
            return Err(dropped_error(caller.dnode));
        }
        match catalog.joined.get(&caller.dnode) {
            Some(&ABANDONED_UUID) => Err(declared_lost_error(caller.dnode)),
            Some(uuid) if *uuid != caller.uuid => {
                refused(format!("dnode {} was restarted with a different data directory", caller.dnode.0))
            }
            _ => Ok(()),
        }
    }

    /// Checks that the dnode at `endpoint` may join the cluster. Its `token` must match this dnode's `join_token`.
    /// Unless a token or `self_join` is configured, CREATE DNODE must also have registered the endpoint. `self_join`
    /// does not apply once root has a password.
    pub(crate) fn authorize_join(&self, endpoint: &str, token: &str) -> Result<()> {
        if token.as_bytes().ct_ne(self.context.settings.join_token.as_bytes()).into() {
            return Err(error!(InvalidAuthorizationSpecification, "the join token does not match this cluster's")
                .with_hint("Start the new dnode with the same join_token as the other dnodes"));
        }
        if self.context.identity().cluster_id == 0 {
            return Err(error!(CannotConnectNow, "this dnode has not joined a cluster yet"));
        }
        let catalog = self.context.catalog();
        if let Some(known) =
            catalog.dnodes.get(&self.context.dnode()).filter(|known| known.endpoint != self.context.settings.endpoint)
        {
            return Err(error!(
                ObjectNotInPrerequisiteState,
                "cannot join: the contacted dnode is not running at its registered endpoint {}", known.endpoint
            )
            .with_hint(format!("Restart that dnode with rpc_listen or endpoint set to {}", known.endpoint)));
        }
        let authorised = catalog.dnodes.values().any(|dnode| dnode.endpoint == endpoint);
        // While root has no password, any local process could run CREATE DNODE itself.
        let is_protected = catalog.users.get(ROOT).is_some_and(|root| root.password.is_some());
        let is_expected = !is_protected || endpoint == self.context.settings.arbitrator;
        let open = (self.context.settings.self_join && is_expected) || !self.context.settings.join_token.is_empty();
        if !authorised && !open {
            return Err(error!(InsufficientPrivilege, "dnode \"{endpoint}\" is not authorised to join the cluster")
                .with_hint(format!("Run CREATE DNODE '{endpoint}', or set the same join_token on all dnodes")));
        }
        Ok(())
    }
}
