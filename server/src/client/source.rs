//! The connections over which a dnode replicates from another cluster.

use std::time::Duration;

use bytes::BufMut;
use cluster::world::{SourceConnection, SourceConnector};
use futures::future::BoxFuture;
use model::replication::Url;
use model::{Error, Result, SqlState, error};
use postgres_protocol::IsNull;
use postgres_protocol::message::frontend;
use tokio::sync::Mutex;
use tokio_postgres::types::Type;

use super::channel::MessageChannel;
use super::handshake::NEEDS_PASSWORD;
use super::message::reply;
use super::passfile::Passfile;
use super::probe::ProbeError;
use super::raw::RawConnection;
use super::{
    Address, ClientConfig, ClientError, FailedHosts, PROBE_TIMEOUT, connection_error, format_hosts, parse_config,
    parse_with_defaults,
};

/// The longest that a source may send nothing. A whole response, of up to about 2 MiB, takes minutes on a slow link.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// The code of the binary format, for parameters and results.
const BINARY: i16 = 1;

/// Connects to source clusters through their PostgreSQL ports. All replication links of a dnode share the record of
/// failed hosts.
pub(crate) struct PgSourceConnector {
    failed: FailedHosts,
    passfile: Option<Passfile>,
}

impl PgSourceConnector {
    /// Creates a connector that takes passwords from the file at `passfile`, or from PGPASSWORD if that path is empty.
    pub(crate) fn new(passfile: &str) -> Result<Self, String> {
        let passfile = (!passfile.is_empty()).then(|| Passfile::open(Some(passfile.into()))).transpose()?;
        Ok(Self { failed: FailedHosts::default(), passfile })
    }

    fn source_config(&self, url: &Url) -> Result<ClientConfig> {
        let Some(passfile) = &self.passfile else { return parse_config(&url.0) };
        let passwords = passfile.read().map_err(|reason| error!(ObjectNotInPrerequisiteState, "{reason}"))?;
        Ok(ClientConfig { passwords, ..parse_with_defaults(&url.0)? })
    }
}

impl SourceConnector for PgSourceConnector {
    fn hosts(&self, url: &Url) -> Result<String> {
        parse_config(&url.0).map(|config| format_hosts(&config))
    }

    fn has_password(&self, url: &Url) -> bool {
        ClientConfig::parse(&url.0).is_ok_and(|config| config.login.get_password().is_some())
    }

    fn connect<'a>(&'a self, url: &'a Url) -> BoxFuture<'a, Result<Box<dyn SourceConnection>>> {
        Box::pin(async move {
            let mut config = self.source_config(url)?;
            config.login.application_name("marigraph replica");
            let hosts = format_hosts(&config);
            let connected = RawConnection::connect_any(&config, &self.failed).await;
            let RawConnection { channel, address, .. } = connected.map_err(|fault| source_error(&hosts, fault))?;
            let exchange = Mutex::new(Exchange { channel, unanswered: 0 });
            Ok(Box::new(SourceSession { exchange, address, hosts, failed: self.failed.clone() }) as _)
        })
    }
}

/// A connection to another cluster, over which this cluster fetches the changes that it replicates.
struct SourceSession {
    exchange: Mutex<Exchange>,
    address: Address,
    hosts: String,
    failed: FailedHosts,
}

impl SourceConnection for SourceSession {
    fn request(&self, request: Vec<u8>) -> BoxFuture<'_, Result<Vec<u8>>> {
        Box::pin(async move {
            self.exchange.lock().await.subscribe(&self.address, &request).await.map_err(|fault| {
                self.failed.record(&self.address);
                source_error(&self.hosts, fault)
            })
        })
    }
}

/// Runs SUBSCRIBE on a channel. tokio-postgres would not tell whether a part of the response has arrived.
struct Exchange {
    channel: MessageChannel,
    /// The requests whose responses have not been read, including those that their callers have given up.
    unanswered: usize,
}

impl Exchange {
    /// Sends a request and returns its response.
    async fn subscribe(&mut self, address: &Address, request: &[u8]) -> Result<Vec<u8>, ClientError> {
        self.queue_request(request).map_err(connection_error)?;

        let mut response = None;
        loop {
            let Some(message) = self.channel.next().map_err(connection_error)? else {
                self.channel.exchange(true, await_silence(address)).await.map_err(connection_error)?;
                continue;
            };
            match message.kind() {
                reply::ERROR if message.is_fatal() => return Err(ClientError::Rejected(message.error())),
                reply::ERROR => response = Some(Err(ClientError::Rejected(message.error()))),
                reply::DATA_ROW => {
                    let mut fields = message.fields(self.channel.charset());
                    response = fields.int16().and_then(|_| fields.value()?).map(|value| Ok(value.to_vec()));
                }
                reply::READY => {
                    self.unanswered = self.unanswered.saturating_sub(1);
                    let response = response.take();
                    if self.unanswered == 0 {
                        return response.unwrap_or_else(|| Err(connection_error("SUBSCRIBE has returned no row")));
                    }
                }
                _ => {}
            }
        }
    }

    fn queue_request(&mut self, request: &[u8]) -> std::io::Result<()> {
        let buffer = self.channel.buffer();
        frontend::parse("", "SUBSCRIBE $1", [Type::BYTEA.oid()], buffer)?;
        let write_value = |value: &[u8], buffer: &mut bytes::BytesMut| {
            buffer.put_slice(value);
            Ok(IsNull::No)
        };
        frontend::bind("", "", [BINARY], [request], write_value, [BINARY], buffer)
            .map_err(|_| std::io::Error::other("the request is too large"))?;
        frontend::execute("", 0, buffer)?;
        frontend::sync(buffer);
        self.unanswered += 1;
        Ok(())
    }
}

/// Completes, with the reason, when a source has hung or has been silent for too long.
async fn await_silence(address: &Address) -> String {
    let hung = tokio::time::timeout(SILENCE_MAX, address.until_probe_timeout(PROBE_TIMEOUT)).await;
    hung.unwrap_or(ProbeError::TimedOut(SILENCE_MAX)).to_string()
}

/// Converts a failure to an error that identifies the source cluster.
fn source_error(hosts: &str, fault: ClientError) -> Error {
    match fault {
        ClientError::Connection(reason) => {
            let reason = reason.strip_prefix(&format!("{hosts}: ")).unwrap_or(&reason);
            error!(CannotConnectNow, "could not connect to the replication source {hosts}: {reason}")
        }
        // The hint is for the command line.
        ClientError::Rejected(error) if error.fields().message.ends_with(NEEDS_PASSWORD) => {
            error!(CannotConnectNow, "could not connect to the replication source {hosts}: password missing")
                .with_hint("Put the password in replica_passfile")
        }
        ClientError::Rejected(error) if error.state() == SqlState::SyntaxError => {
            error!(FeatureNotSupported, "the server at {hosts} is not a Marigraph version that supports replication")
        }
        ClientError::Rejected(error) if error.fields().detail.is_none() => {
            error.with_detail(format!("The error was reported by the replication source {hosts}."))
        }
        ClientError::Rejected(error) => error,
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncWriteExt, DuplexStream};
    use tokio::time::{Instant, sleep, timeout};

    use super::*;
    use crate::client::message::Message;

    fn connect() -> (Exchange, DuplexStream, Address) {
        let (client, server) = tokio::io::duplex(1 << 16);
        let channel = MessageChannel::new(Box::new(client), bytes::BytesMut::new());
        // A Unix socket is not probed.
        let address = ClientConfig::parse("host=/nonexistent port=1").unwrap().addresses.remove(0);
        (Exchange { channel, unanswered: 0 }, server, address)
    }

    fn response(value: u8) -> Vec<u8> {
        let row = Message::new(reply::DATA_ROW, &[0, 1, 0, 0, 0, 1, value]);
        [row.bytes(), Message::new(reply::READY, b"I").bytes()].concat()
    }

    #[tokio::test(start_paused = true)]
    async fn only_silence_ends_a_request() {
        let (mut exchange, mut server, address) = connect();
        let trickle = async {
            for byte in response(7) {
                sleep(SILENCE_MAX / 2).await;
                server.write_u8(byte).await.unwrap();
            }
        };
        let (received, ()) = tokio::join!(exchange.subscribe(&address, b"slow"), trickle);
        assert_eq!(received.unwrap(), [7]);

        let started = Instant::now();
        exchange.subscribe(&address, b"unanswered").await.unwrap_err();
        assert_eq!(started.elapsed(), SILENCE_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn response_to_an_abandoned_request_is_skipped() {
        let (mut exchange, mut server, address) = connect();
        timeout(Duration::from_secs(1), exchange.subscribe(&address, b"first")).await.unwrap_err();
        server.write_all(&[response(1), response(2)].concat()).await.unwrap();
        assert_eq!(exchange.subscribe(&address, b"second").await.unwrap(), [2]);
    }
}
