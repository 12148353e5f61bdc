//! Makes sure that a request reaches the dnode for which it is meant. A host name can lead to another one, because
//! containers take over each other's addresses, and both this process and name servers remember old ones.

use model::DnodeId;
use tonic::Status;
use tonic::codegen::http::HeaderMap;
use tonic::metadata::MetadataMap;

use super::WireNetwork;

/// The header with the cluster, the id and the endpoint of the dnode that should answer.
const ADDRESSEE_HEADER: &str = "marigraph-addressee";
const WRONG_DNODE: &str = "another dnode has this address now";

impl WireNetwork {
    fn format_dnode(&self, dnode: DnodeId) -> String {
        format!("{:x}-{}", self.caller.read().identity.cluster_id, dnode.0)
    }

    /// Names the dnode at `endpoint` in the headers of a request, if it is a known member of the cluster.
    pub(super) fn name_addressee(&self, endpoint: &str, headers: &mut MetadataMap) {
        if let Some(dnode) = self.service().and_then(|service| service.find_dnode(endpoint))
            && let Ok(value) = format!("{} {endpoint}", self.format_dnode(dnode)).parse()
        {
            headers.insert(ADDRESSEE_HEADER, value);
        }
    }

    /// Rejects a request for another dnode. One that has replaced it under the same endpoint answers for itself.
    pub(super) fn check_addressee(&self, headers: &HeaderMap) -> Result<(), Status> {
        let local_dnode = self.caller.read().identity.dnode;
        match headers.get(ADDRESSEE_HEADER).and_then(|value| value.to_str().ok()?.split_once(' ')) {
            Some((dnode, endpoint)) if endpoint != self.own_endpoint && dnode != self.format_dnode(local_dnode) => {
                Err(Status::aborted(WRONG_DNODE))
            }
            _ => Ok(()),
        }
    }

    /// Closes the connections to `endpoint` if `status` says that they lead elsewhere. New ones look the name up again.
    pub(super) fn reconnect_if_misdirected(&self, endpoint: &str, status: &Status) {
        if status.message() == WRONG_DNODE {
            self.channels.lock().retain(|(to, _), _| to != endpoint);
        }
    }
}
