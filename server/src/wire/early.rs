//! Refuses clients while a starting server waits for its cluster, so that they can try the next host.

use std::time::Duration;

use bytes::Buf;
use cluster::Waiting;
use model::error;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::encryption::{GSS_REQUEST, REFUSED, SSL_REQUEST};
use super::frame::Input;
use super::output::Output;

/// The interval between two checks of whether startup is waiting. A client of a server that is starting normally is
/// left in the backlog, and is served shortly.
const LOOK: Duration = Duration::from_millis(100);
/// The timeout for refusing one client.
const TELL_MAX: Duration = Duration::from_secs(2);
/// The maximum number of clients that are refused concurrently.
const TELL_AT_ONCE: usize = 64;

/// Refuses connections while startup waits for the cluster. Runs until the future is dropped.
pub(crate) async fn turn_away(listener: &TcpListener, waiting: &Waiting) -> ! {
    let mut told = JoinSet::new();
    loop {
        let Some(why) = waiting.reason() else {
            tokio::time::sleep(LOOK).await;
            continue;
        };
        if let Ok(Ok((stream, _))) = tokio::time::timeout(LOOK, listener.accept()).await {
            told.spawn(tokio::time::timeout(TELL_MAX, refuse(stream, why)));
        }
        if told.len() >= TELL_AT_ONCE {
            told.join_next().await;
        }
        while told.try_join_next().is_some() {}
    }
}

/// Responds to any startup packet with the error 57P03.
async fn refuse(stream: TcpStream, why: String) {
    let (reader, writer) = stream.into_split();
    let (mut input, mut output) = (Input::new(reader), Output::new(writer));
    loop {
        match input.startup_packet() {
            Ok(None) if input.fill().await.is_ok() => continue,
            Ok(Some(packet)) if matches!(packet.chunk().get_u32(), SSL_REQUEST | GSS_REQUEST) => {
                output.buffer().extend_from_slice(REFUSED);
                if output.flush().await.is_ok() {
                    continue;
                }
            }
            Ok(Some(_)) => {
                output.fatal(&error!(CannotConnectNow, "the server is starting").with_detail(why));
                let _ = output.flush().await;
            }
            Ok(None) | Err(_) => {}
        }
        return output.close().await;
    }
}
