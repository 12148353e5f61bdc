//! Refuses clients while a starting server waits for its cluster, so that they can try the next host.

use std::time::Duration;

use bytes::Buf;
use cluster::StartupStatus;
use model::error;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::encryption::{ENCRYPTION_DECLINED, GSS_REQUEST, SSL_REQUEST};
use super::frame::Input;
use super::output::Output;

/// The interval between checks of whether startup is waiting for the cluster. Clients are refused only during that
/// wait. For the rest of startup, their connections queue in the listen backlog.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum time spent on telling one client that the server is still starting.
const REJECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of connections that are being sent the "server is starting" error at the same time.
const CONCURRENT_REJECTS_MAX: usize = 64;

/// Refuses connections while startup waits for the cluster. Runs until the future is dropped.
pub(crate) async fn reject_during_startup(listener: &TcpListener, waiting: &StartupStatus) -> ! {
    let mut rejections = JoinSet::new();
    loop {
        let Some(why) = waiting.reason() else {
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        };
        if let Ok(Ok((stream, _))) = tokio::time::timeout(POLL_INTERVAL, listener.accept()).await {
            rejections.spawn(tokio::time::timeout(REJECT_TIMEOUT, reject_client(stream, why)));
        }
        if rejections.len() >= CONCURRENT_REJECTS_MAX {
            rejections.join_next().await;
        }
        while rejections.try_join_next().is_some() {}
    }
}

/// Reads a client's startup packet, answers that the server is still starting (57P03), and closes the connection.
async fn reject_client(stream: TcpStream, why: String) {
    let (reader, writer) = stream.into_split();
    let mut input = Input::new(reader);
    let mut output = Output::new(writer);
    loop {
        match input.startup_packet() {
            Ok(None) if input.fill().await.is_ok() => continue,
            Ok(Some(packet)) if matches!(packet.chunk().get_u32(), SSL_REQUEST | GSS_REQUEST) => {
                output.buffer().extend_from_slice(ENCRYPTION_DECLINED);
                if output.flush().await.is_ok() {
                    continue;
                }
            }
            Ok(Some(_)) => {
                output.put_fatal(&error!(CannotConnectNow, "the server is starting").with_detail(why));
                let _ = output.flush().await;
            }
            Ok(None) | Err(_) => {}
        }
        return output.close().await;
    }
}
