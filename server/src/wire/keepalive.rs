//! Finds out within half a minute that the client of a session with locks has vanished.
//!
//! Other sessions keep the system's timing, which is usually two hours, so that they survive an outage of the network.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, RawFd};
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

/// The pause before each probe. The first one also keeps busy sessions from changing their socket's options.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// The time without an answer after which the kernel ends the connection.
const SILENCE_MAX: Duration = Duration::from_secs(25);

/// Switches the TCP keep-alive of one connection between the system's timing and a fast one. The default has no socket.
#[derive(Default)]
pub(crate) struct KeepAlive {
    socket: Option<RawFd>,
    /// The system's timing, while the fast one is in use.
    saved: Option<TcpKeepalive>,
}

impl KeepAlive {
    /// The result must be used only while `stream` is open. A duplicate would cost each client a second descriptor.
    pub(super) fn new(stream: &TcpStream) -> Self {
        Self { socket: Some(stream.as_raw_fd()), saved: None }
    }

    /// Returns whether [`Self::speed_up`] would change anything.
    pub(super) const fn is_slow(&self) -> bool {
        self.socket.is_some() && self.saved.is_none()
    }

    pub(super) fn speed_up(&mut self) {
        let fast = TcpKeepalive::new().with_time(PROBE_INTERVAL).with_interval(PROBE_INTERVAL);
        self.saved = self.replace_timing(&fast, Some(SILENCE_MAX));
    }

    pub(super) fn slow_down(&mut self) {
        if let Some(saved) = self.saved.take() {
            self.replace_timing(&saved, None);
        }
    }

    /// Returns the previous timing. After a failure, the socket is left alone.
    fn replace_timing(&mut self, timing: &TcpKeepalive, silence_max: Option<Duration>) -> Option<TcpKeepalive> {
        // SAFETY: the connection that calls this owns the stream, which is therefore open.
        #[expect(unsafe_code, reason = "TLS hides the stream, so only its descriptor is at hand")]
        let socket = unsafe { BorrowedFd::borrow_raw(self.socket?) };
        let replaced = set_timing(&SockRef::from(&socket), timing, silence_max);
        if let Err(error) = &replaced {
            tracing::warn!(%error, "could not change the keep-alive of a client's connection");
            self.socket = None;
        }
        replaced.ok()
    }
}

#[cfg_attr(not(target_os = "linux"), expect(unused_variables, reason = "only Linux has this timeout"))]
fn set_timing(socket: &SockRef<'_>, timing: &TcpKeepalive, silence_max: Option<Duration>) -> io::Result<TcpKeepalive> {
    let before =
        TcpKeepalive::new().with_time(socket.tcp_keepalive_time()?).with_interval(socket.tcp_keepalive_interval()?);
    socket.set_tcp_keepalive(timing)?;
    // The kernel sends no probes while a response is unacknowledged. This timeout covers that case too.
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(silence_max)?;
    Ok(before)
}
