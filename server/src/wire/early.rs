//! Clients that come while the server waits for its cluster: they are told so, and try the next host.

use std::time::Duration;

use bytes::Buf;
use cluster::Waiting;
use model::error;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::encryption::{GSS_REQUEST, REFUSED, SSL_REQUEST};
use super::frame::Input;
use super::output::Output;

/// Between two looks whether the server waits. Who comes to one that is only starting is served in a moment.
const LOOK: Duration = Duration::from_millis(100);
/// How long a client may take to hear it.
const TELL_MAX: Duration = Duration::from_secs(2);
/// Clients that are told at a time.
const TELL_AT_ONCE: usize = 64;

/// Refuses connections while the server waits, until this is dropped.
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

/// Answers the startup packet, whatever it says, with 57P03.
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
