//! Handles the requests that other dnodes send to this one.

use std::sync::atomic::Ordering;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::join_all;
use model::catalog::{CatalogChange, Defined};
use model::scan::{RowStream, ScanRequest};
use model::{DnodeId, Error, Result, VgroupId, error};

use super::Node;
use crate::identity::{GIVEN_UP, Identity};
use crate::peers::{Caller, Heartbeat, RaftCall, Reached, Request, Response, Service, Written};
use crate::raft::group::Lost;
use crate::vgroup::part::Part;
use crate::vgroup::replica::{NotWritten, applied};

/// The timeout for handling one heartbeat of a batch.
const HEARTBEAT_MAX: Duration = Duration::from_millis(50);

#[async_trait]
impl Service for Node {
    async fn answer(&self, caller: &Caller, request: Request) -> Response {
        // Raft traffic is still served during shutdown, so that leader transfers can finish.
        let of_groups = matches!(request, Request::Raft { .. } | Request::Heartbeats(_));
        if self.stopping.load(Ordering::Acquire) && !of_groups {
            return Response::Failed(error!(AdminShutdown, "the dnode is shutting down").into());
        }
        let joins = matches!(request, Request::Join { .. });
        let admitted =
            self.check_version(caller).and_then(|()| if joins { Ok(()) } else { self.admit(&caller.identity) });
        if let Err(error) = admitted {
            return Response::Failed(error.into());
        }
        match request {
            Request::Raft { group, replica, call } => self.raft(group, replica, call).await,
            Request::Heartbeats(all) => {
                Response::Heartbeats(join_all(all.into_iter().map(|one| self.heartbeat(one))).await)
            }
            Request::QuietHeartbeats(all) => super::quiet::answer_heartbeats(self, &all),
            Request::Define(change) => match self.define(change).await {
                Ok((defined, index)) => Response::Defined(defined.map(|defined| (defined, index)).map_err(Into::into)),
                Err(lost) => self.lost(lost),
            },
            Request::Barrier(group) => self.barrier(group).await,
            Request::Mark(vgroup) => self.mark(vgroup).await.map_or_else(|why| self.not_read(why), Response::Mark),
            Request::Lookup { vgroup, names } => self.lookup(vgroup, None, &names).await,
            Request::LookupNear { vgroup, reached, names } => self.lookup(vgroup, Some(reached), &names).await,
            Request::Write { vgroup, share } => self.write_share(vgroup, &share).await,
            Request::Maintain { vgroup, work } => match self.maintain(vgroup, work).await {
                Ok(()) => Response::Maintained,
                Err(error) => Response::Failed(error.into()),
            },
            Request::Compact { id, vgroup, range } => match self.compact(id, vgroup, range).await {
                Ok(()) => Response::Maintained,
                Err(error) => Response::Failed(error.into()),
            },
            Request::KillCompact(id) => {
                self.compacts.kill(id);
                Response::Maintained
            }
            Request::Status => Response::Status(self.own_status().into()),
            Request::Hello => Response::Hello(self.hello()),
            Request::Moving => Response::Moving(self.moving()),
            Request::HandOver { vgroup, replica } => match self.hand_over(vgroup, replica).await {
                Ok(()) => Response::Maintained,
                Err(error) => Response::Failed(error.into()),
            },
            Request::Connections => Response::Connections(self.own_connections()),
            Request::Stop { backend, what } => Response::Stopped(self.stop_own(backend, what)),
            Request::Recovery(task) => match self.recovery.answer(task).await {
                Ok(report) => Response::Recovery(report),
                Err(error) => Response::Failed(error.into()),
            },
            // The inviting dnode passed authorization, so this arbitrator already belongs to its cluster.
            Request::Invite { .. } => Response::Maintained,
            Request::Join { endpoint, support_vnodes, uuid, token } => match self.may_join(&endpoint, &token) {
                Ok(()) => self.join(endpoint, support_vnodes, uuid).await,
                Err(error) => Response::Failed(error.into()),
            },
        }
    }

    async fn scan(
        &self,
        caller: &Caller,
        vgroup: VgroupId,
        reached: Option<Reached>,
        request: ScanRequest,
    ) -> Result<RowStream> {
        self.check_version(caller)?;
        self.admit(&caller.identity)?;
        let not_here = || error!(CannotConnectNow, "this dnode is not the leader of vgroup {}", vgroup.0);
        let rows = async { self.readable(vgroup, reached).await?.scan_applied(request).await };
        rows.await.map_err(|error| match error {
            NotWritten::Refused(error) => error,
            NotWritten::Lost(_) => not_here(),
        })
    }
}

impl Node {
    /// Rejects a caller that belongs to another cluster, was dropped, or has lost its data directory.
    fn admit(&self, caller: &Identity) -> Result<()> {
        let own = self.identity();
        let refused = |why: String| Err(error!(InsufficientPrivilege, "{why}"));
        if own.cluster_id == 0 {
            return refused("this dnode has not joined a cluster yet".to_owned());
        }
        if caller.cluster_id != own.cluster_id {
            return refused(format!("this dnode does not belong to cluster {:016x}", caller.cluster_id));
        }
        let catalog = self.catalog();
        let known = catalog.dnodes.contains_key(&caller.dnode);
        // An unknown dnode with a higher id may have joined just now, so it is not rejected.
        if !known && caller.dnode < catalog.next.dnode {
            return Err(dropped(caller.dnode));
        }
        match catalog.joined.get(&caller.dnode) {
            Some(&GIVEN_UP) => Err(given_up(caller.dnode)),
            Some(uuid) if *uuid != caller.uuid => {
                refused(format!("dnode {} was restarted with a different data directory", caller.dnode.0))
            }
            _ => Ok(()),
        }
    }

    fn may_join(&self, endpoint: &str, token: &str) -> Result<()> {
        if !same(token.as_bytes(), self.settings.join_token.as_bytes()) {
            return Err(error!(InvalidAuthorizationSpecification, "the join token does not match this cluster's")
                .with_hint("Start the new dnode with the same join_token as the other dnodes"));
        }
        if self.identity().cluster_id == 0 {
            return Err(error!(CannotConnectNow, "this dnode has not joined a cluster yet"));
        }
        let catalog = self.catalog();
        if let Some(known) = catalog.dnodes.get(&self.dnode()).filter(|known| known.endpoint != self.settings.endpoint)
        {
            return Err(error!(
                ObjectNotInPrerequisiteState,
                "the first dnode is not running at its registered endpoint {}", known.endpoint
            )
            .with_hint(format!("Restart that dnode with rpc_listen or endpoint set to {}", known.endpoint)));
        }
        let authorised = catalog.dnodes.values().any(|dnode| dnode.endpoint == endpoint);
        let open = self.settings.self_join || !self.settings.join_token.is_empty();
        if !authorised && !open {
            return Err(error!(InsufficientPrivilege, "dnode \"{endpoint}\" is not authorised to join the cluster")
                .with_hint(format!("Run CREATE DNODE '{endpoint}', or set the same join_token on all dnodes")));
        }
        Ok(())
    }

    /// Adds a new dnode to the cluster, if this dnode leads the mnode group. A repeated request gets the same response.
    async fn join(&self, endpoint: String, support_vnodes: u32, uuid: u128) -> Response {
        let cluster_id = self.identity().cluster_id;
        match self.define(CatalogChange::Join { endpoint, support_vnodes, uuid }).await {
            Ok((Ok(Defined::Dnode(dnode)), _)) => Response::Joined(Identity { cluster_id, dnode, uuid }),
            Ok((Ok(other), _)) => {
                Response::Failed(Error::internal(format!("unexpected join result: {other:?}")).into())
            }
            Ok((Err(error), _)) => Response::Failed(error.into()),
            Err(lost) => self.lost(lost),
        }
    }

    /// Handles one heartbeat of a batch, with a timeout so that a busy group does not delay the responses of the
    /// others.
    async fn heartbeat(&self, of: Heartbeat) -> Response {
        let answer = self.raft(of.group, of.replica, RaftCall::Append(of.append));
        match tokio::time::timeout(HEARTBEAT_MAX, answer).await {
            Ok(answer) => answer,
            Err(_) => Response::Failed(Error::internal("the replica is busy").into()),
        }
    }

    async fn raft(&self, group: VgroupId, replica: u64, call: RaftCall) -> Response {
        let refused = |why: String| Response::Failed(Error::internal(why).into());
        let answered = if group == VgroupId::MNODE {
            if self.mnode.replica != replica {
                return refused(format!("the mnode on this dnode is replica {}, not {replica}", self.mnode.replica));
            }
            self.mnode.answer(call).await
        } else {
            match (self.replica(group), self.witness(group)) {
                (Some(own), _) if own.group.replica == replica => own.group.answer(call).await,
                (_, Some(own)) if own.group.replica == replica => own.group.answer(call).await,
                _ => return refused(format!("replica {replica} of {group} is not open on this dnode")),
            }
        };
        match answered {
            Ok(bytes) => Response::Raft(bytes),
            Err(error) => refused(error.to_string()),
        }
    }

    async fn barrier(&self, group: VgroupId) -> Response {
        let barrier = match (group, self.replica(group)) {
            (VgroupId::MNODE, _) => self.mnode.barrier().await,
            (_, Some(replica)) => replica.group.barrier().await,
            (_, None) => return Response::NotLeader(None),
        };
        barrier.map_or_else(|lost| self.lost(lost), Response::Index)
    }

    async fn lookup(&self, vgroup: VgroupId, reached: Option<Reached>, names: &[String]) -> Response {
        let found = self.readable(vgroup, reached).await.and_then(|replica| replica.lookup_applied(names));
        found.map_or_else(|why| self.not_read(why), Response::Found)
    }

    fn not_read(&self, why: NotWritten) -> Response {
        match why {
            NotWritten::Lost(lost) => self.lost(lost),
            NotWritten::Refused(error) => Response::Failed(error.into()),
        }
    }

    async fn write_share(&self, vgroup: VgroupId, share: &[u8]) -> Response {
        let Some(replica) = self.replica(vgroup) else { return Response::NotLeader(None) };
        let part = match Part::decode(share) {
            Ok(part) => part,
            Err(error) => return Response::Failed(Error::internal(error).into()),
        };
        let room = match self.has_space(&part.steps) {
            Ok(()) => self.room(share.len() as u64, self.deadline()).await,
            Err(error) => Err(error),
        };
        let room = match room {
            Ok(room) => room,
            Err(error) => return Response::Written(Written::Refused(error.into())),
        };
        let proposed = match replica.propose(&part, self.keep_floors(&part)).await {
            Ok(proposed) => proposed,
            Err(NotWritten::Refused(error)) => return Response::Written(Written::Refused(error.into())),
            Err(NotWritten::Lost(Lost::Unknown(why))) => return Response::Written(Written::Unknown(why)),
            Err(NotWritten::Lost(lost)) => return self.lost(lost),
        };
        let answer = replica.group.answer_to(proposed, self.deadline()).await;
        drop(room);
        // The requesting dnode may not have seen a concurrent DROP DATABASE yet.
        if answer.is_ok()
            && let Err(error) = self.confirm_not_dropped(part.database).await
        {
            return Response::Written(Written::Unknown(error.to_string()));
        }
        match answer {
            Ok((_, answer)) => match applied(answer) {
                Ok(applied) => Response::Written(Written::Applied(applied)),
                Err(error) => Response::Written(Written::Refused(error.into())),
            },
            Err(Lost::Unknown(why) | Lost::Stopped(why)) => Response::Written(Written::Unknown(why)),
            Err(Lost::NotLeader(leader)) => Response::NotLeader(leader.map(|leader| leader.endpoint)),
        }
    }

    fn lost(&self, lost: Lost) -> Response {
        match lost {
            Lost::NotLeader(leader) => Response::NotLeader(leader.map(|leader| leader.endpoint)),
            Lost::Unknown(why) => {
                Response::Failed(error!(StatementCompletionUnknown, "the request's outcome is unknown: {why}").into())
            }
            Lost::Stopped(why) => Response::Failed(error!(CannotConnectNow, "the replica has stopped: {why}").into()),
        }
    }
}

/// Returns the 42501 error for a dnode that reconnects after it was dropped.
pub(super) fn dropped(dnode: DnodeId) -> Error {
    error!(InsufficientPrivilege, "dnode {} was dropped from the cluster", dnode.0).with_hint(
        "Wipe its data directory, run CREATE DNODE 'host:port' on another dnode, and start it with --first-ep",
    )
}

/// Returns the 42501 error for a dnode that reconnects after the metadata was forcibly recovered without it.
pub(super) fn given_up(dnode: DnodeId) -> Error {
    error!(InsufficientPrivilege, "dnode {} was given up when the metadata were restored", dnode.0).with_hint(
        "When DROP DNODE n FORCE is done, wipe its data directory, run CREATE DNODE 'host:port', and start it with \
         --first-ep",
    )
}

/// Compares two secrets in constant time, so that timing does not reveal where they differ.
fn same(a: &[u8], b: &[u8]) -> bool {
    a.len() == b.len() && a.iter().zip(b).fold(0, |differs, (a, b)| differs | (a ^ b)) == 0
}
