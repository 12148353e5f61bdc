//! Forwards requests between two dnodes whose own link fails.
//!
//! The relay passes the HTTP request on as it is, so calls, scans and query stages all work, and the receiver
//! authenticates the original caller. A request is relayed at most once.

use futures::future::poll_fn;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::metadata::{BinaryMetadataValue, MetadataMap};

use super::WireNetwork;
use super::client::status_to_unreachable;
use super::server::{decode_envelope, service};
use crate::codec::encode;
use crate::peers::lanes::Lane;
use crate::peers::links::Route;

/// The header of a request that is meant for another dnode. It holds an envelope with that endpoint and the lane.
pub(super) const RELAY_HEADER: &str = "marigraph-relay-bin";

impl WireNetwork {
    /// Adds the headers that lead a request along `route`.
    pub(super) fn add_route_headers(&self, route: &Route<'_>, lane: Lane, headers: &mut MetadataMap) {
        self.name_addressee(route.endpoint, headers);
        if route.relay.is_some() {
            let envelope = encode(&self.envelope((route.endpoint, lane)));
            headers.insert_bin(RELAY_HEADER, BinaryMetadataValue::from_bytes(&envelope));
        }
    }

    /// Sends a request on to the dnode that its [`RELAY_HEADER`] names. Both ends must belong to this cluster.
    pub(super) async fn relay(&self, request: http::Request<Body>) -> Result<http::Response<Body>, Status> {
        let (mut head, body) = request.into_parts();
        let mut headers = MetadataMap::from_headers(head.headers);
        let envelope = headers.remove_bin(RELAY_HEADER).and_then(|value| value.to_bytes().ok()).unwrap_or_default();
        head.headers = headers.into_headers();

        let (caller, (endpoint, lane)) = decode_envelope::<(String, Lane)>(&envelope)?;
        let service = service(self)?;
        service.authorize(&caller).map_err(|error| Status::aborted(error.to_string()))?;
        if !service.list_peers().contains(&endpoint) {
            return Err(Status::aborted("the relay knows no dnode at this endpoint"));
        }
        drop(service);
        if lane == Lane::Probes {
            // A dnode that the caller cannot reach may be out of this dnode's reach too.
            self.links.suspect(&endpoint);
        }

        let mut channel = self.channel(&endpoint, lane).map_err(|error| Status::aborted(error.why))?;
        poll_fn(|task| channel.poll_ready(task)).await.map_err(|error| Status::aborted(error.to_string()))?;
        channel.call(http::Request::from_parts(head, body)).await.map_err(|error| {
            // `aborted` tells the caller that the request has had no effect.
            let failure = status_to_unreachable(&endpoint, &Status::from_error(Box::new(error)));
            if failure.sent { Status::unavailable(failure.why) } else { Status::aborted(failure.why) }
        })
    }
}
