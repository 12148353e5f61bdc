//! Carries the requests between the query workers of different dnodes. They are opaque here, since this crate knows no
//! SQL. A request is passed on only if it comes from a dnode of this cluster that runs the same build.

use std::io::{self, Read};
use std::sync::Arc;

use futures::future::{BoxFuture, poll_fn};
use tokio::sync::OnceCell;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::metadata::{BinaryMetadataValue, MetadataMap};

use super::server::{decode_envelope, service};
use super::{WireNetwork, unreachable_error};
use crate::codec::encode;
use crate::peers::lanes::{Lane, await_while_alive};

/// The header with the envelope of a request, whose body is the caller's [`BuildId`].
const CALLER_HEADER: &str = "marigraph-caller-bin";

/// Serves a gRPC request for the query worker of this dnode.
pub type WorkerHandler = Arc<dyn Fn(http::Request<Body>) -> BoxFuture<'static, http::Response<Body>> + Send + Sync>;

/// The length and the checksum of a program.
type BuildId = (u64, u32);

impl WireNetwork {
    /// Passes the requests of other dnodes' query workers to `handler`.
    pub fn serve_workers(&self, handler: WorkerHandler) {
        *self.worker.write() = Some(handler);
    }

    /// Sends a gRPC request to the query worker at `endpoint`. A failure becomes the status of the response.
    ///
    /// A request that is not `is_bulk` shares the connection of short requests, which is closed soon if the peer hangs.
    pub async fn call_worker(
        &self,
        endpoint: &str,
        is_bulk: bool,
        request: http::Request<Body>,
    ) -> http::Response<Body> {
        let route = self.links.choose_route(endpoint);
        let lane = if is_bulk { Lane::Scans } else { Lane::Calls };
        let call = async {
            let failed = |cause: &dyn std::fmt::Display| unreachable_error(endpoint, cause, true);
            let build = build_id().await.map_err(|cause| failed(&cause))?;
            let (mut head, body) = request.into_parts();
            let mut headers = MetadataMap::from_headers(head.headers);
            headers.insert_bin(CALLER_HEADER, BinaryMetadataValue::from_bytes(&encode(&self.envelope(build))));
            self.add_route_headers(&route, lane, &mut headers);
            head.headers = headers.into_headers();
            let mut channel = self.channel(route.first_hop(), lane)?;
            poll_fn(|task| channel.poll_ready(task)).await.map_err(|cause| failed(&cause))?;
            let response = channel.call(http::Request::from_parts(head, body)).await.map_err(|cause| failed(&cause))?;
            Status::from_header_map(response.headers())
                .inspect(|status| self.reconnect_if_misdirected(endpoint, status));
            Ok(response)
        };
        let response = await_while_alive(self, &route, call).await;
        response.unwrap_or_else(|unreachable| Status::unavailable(unreachable.to_string()).into_http())
    }

    /// Passes a request to this dnode's worker. Its body is not read before the caller is known.
    pub(super) async fn answer_worker(&self, request: http::Request<Body>) -> Result<http::Response<Body>, Status> {
        let headers = MetadataMap::from_headers(request.headers().clone());
        let envelope = headers.get_bin(CALLER_HEADER).and_then(|value| value.to_bytes().ok());
        let envelope = envelope.ok_or_else(|| Status::unauthenticated("the request does not name its caller"))?;
        let (caller, build) = decode_envelope::<BuildId>(&envelope)?;
        service(self)?.authorize(&caller).map_err(|error| Status::permission_denied(error.to_string()))?;
        if build_id().await? != build {
            return Err(Status::failed_precondition("it runs another build"));
        }
        let handler = self.worker.read().clone().ok_or_else(|| Status::aborted("the dnode has not started yet"))?;
        Ok(handler(request).await)
    }
}

/// Identifies the running program. The file is read when the first query needs another dnode.
async fn build_id() -> io::Result<BuildId> {
    static ID: OnceCell<BuildId> = OnceCell::const_new();
    ID.get_or_try_init(|| async { tokio::task::spawn_blocking(read_build_id).await? }).await.copied()
}

fn read_build_id() -> io::Result<BuildId> {
    // This is the running program even after an upgrade has replaced its file.
    let mut program =
        std::fs::File::open("/proc/self/exe").or_else(|_| std::fs::File::open(std::env::current_exe()?))?;
    let mut buffer = vec![0; 1 << 20];
    let mut length = 0;
    let mut checksum = 0;
    loop {
        match program.read(&mut buffer)? {
            0 => return Ok((length, checksum)),
            count => (length, checksum) = (length + count as u64, crc32c::crc32c_append(checksum, &buffer[..count])),
        }
    }
}

#[cfg(test)]
mod tests {
    use model::scan::{RowStream, ScanRequest};
    use model::{Result, VgroupId, error};
    use tonic::Code;

    use super::*;
    use crate::peers::{self, Caller, FollowerReadTarget, Network, Request, Response, TokenDigest};

    const TOKEN: TokenDigest = [5; 32];

    /// Accepts the callers that have [`TOKEN`].
    struct TokenCheck;

    impl peers::Service for TokenCheck {
        fn authorize(&self, caller: &Caller) -> Result<()> {
            (caller.token == Some(TOKEN)).then_some(()).ok_or_else(|| error!(InsufficientPrivilege, "wrong token"))
        }

        fn handle_request<'a>(&'a self, _: &'a Caller, _: Request) -> BoxFuture<'a, Response> {
            unreachable!("only workers are called")
        }

        fn scan<'a>(
            &'a self,
            _: &'a Caller,
            _: VgroupId,
            _: Option<FollowerReadTarget>,
            _: ScanRequest,
        ) -> BoxFuture<'a, Result<RowStream>> {
            unreachable!("only workers are called")
        }
    }

    #[tokio::test]
    async fn worker_is_reached_only_with_the_credentials_and_the_same_build() {
        let network = WireNetwork::new("a:1", None);
        let service = Arc::new(TokenCheck) as Arc<dyn peers::Service>;
        *network.service.write() = Some(Arc::downgrade(&service));
        network.serve_workers(Arc::new(|_| Box::pin(async { http::Response::new(Body::empty()) })));
        let own_build = build_id().await.expect("the program can be read");
        for (caller, expected) in [
            (None, Err(Code::Unauthenticated)),
            (Some((None, own_build)), Err(Code::PermissionDenied)),
            (Some((Some([6; 32]), own_build)), Err(Code::PermissionDenied)),
            (Some((Some(TOKEN), (own_build.0, !own_build.1))), Err(Code::FailedPrecondition)),
            (Some((Some(TOKEN), own_build)), Ok(())),
        ] {
            let mut request = http::Request::new(Body::empty());
            let mut headers = MetadataMap::new();
            if let Some((token, build)) = caller {
                network.set_caller(Caller { token, ..Caller::default() });
                headers.insert_bin(CALLER_HEADER, BinaryMetadataValue::from_bytes(&encode(&network.envelope(build))));
            }
            *request.headers_mut() = headers.into_headers();
            assert_eq!(network.answer_worker(request).await.map(drop).map_err(|status| status.code()), expected);
        }
    }
}
