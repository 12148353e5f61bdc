//! Finds out within half a minute that the client of a session with locks has vanished.
//!
//! Other sessions keep the system's timing, which is usually two hours, so that they survive an outage of the network.

use std::convert::Infallible;
use std::io;
use std::net::Shutdown;
use std::os::fd::{AsRawFd, BorrowedFd, RawFd};
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

/// The pause before each check and each probe.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// The number of checks in a row without an answer from the client, at which its connection is closed.
const SILENT_CHECKS_MAX: u32 = 4;

/// Watches the TCP connection of one client. The default has no socket.
#[derive(Default)]
pub(crate) struct KeepAlive {
    socket: Option<RawFd>,
}

impl KeepAlive {
    /// The result must be used only while `stream` is open. A duplicate would cost each client a second descriptor.
    pub(crate) fn new(stream: &TcpStream) -> Self {
        Self { socket: Some(stream.as_raw_fd()) }
    }

    /// Shuts the socket down if its client stops answering while `holds_locks`. The session then ends as after any
    /// other disconnect, whether it was reading or writing.
    pub(crate) async fn watch(self, holds_locks: impl Fn() -> bool) -> Infallible {
        if let Some(socket) = self.socket {
            // SAFETY: the caller drops this future together with the connection that owns the stream.
            #[expect(unsafe_code, reason = "TLS hides the stream, so only its descriptor is at hand")]
            let socket = unsafe { BorrowedFd::borrow_raw(socket) };
            if let Err(error) = close_when_silent(socket, holds_locks).await {
                tracing::warn!(%error, "could not check whether a client has vanished");
            }
        }
        std::future::pending().await
    }
}

async fn close_when_silent(descriptor: BorrowedFd<'_>, holds_locks: impl Fn() -> bool) -> io::Result<()> {
    let socket = SockRef::from(&descriptor);
    let fast_timing = TcpKeepalive::new().with_time(PROBE_INTERVAL).with_interval(PROBE_INTERVAL);
    let mut system_timing = None;
    let mut silent_checks = 0;
    while silent_checks < SILENT_CHECKS_MAX {
        tokio::time::sleep(PROBE_INTERVAL).await;
        if !holds_locks() {
            silent_checks = 0;
            system_timing.take().map_or(Ok(()), |timing| socket.set_tcp_keepalive(&timing))?;
            continue;
        }

        if system_timing.is_none() {
            let timing = TcpKeepalive::new().with_time(socket.tcp_keepalive_time()?);
            system_timing = Some(timing.with_interval(socket.tcp_keepalive_interval()?));
            socket.set_tcp_keepalive(&fast_timing)?;
        }
        let is_silent = measure_silence(descriptor)? >= PROBE_INTERVAL * (silent_checks + 1);
        silent_checks = if is_silent { silent_checks + 1 } else { 0 };
    }
    tracing::warn!("closing the connection of a client that holds locks and no longer answers");
    socket.shutdown(Shutdown::Both)
}

/// Returns the time since the last acknowledgement if the kernel is waiting for one, and otherwise zero.
///
/// `TCP_USER_TIMEOUT` would also close the connection of a client that answers, but leaves a large result unread.
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "socket2 lacks TCP_INFO")]
fn measure_silence(socket: BorrowedFd<'_>) -> io::Result<Duration> {
    // SAFETY: the struct has only integers.
    let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
    let mut length = size_of_val(&info) as libc::socklen_t;
    // SAFETY: the kernel writes at most `length` bytes to `info`.
    let status = unsafe {
        libc::getsockopt(socket.as_raw_fd(), libc::IPPROTO_TCP, libc::TCP_INFO, (&raw mut info).cast(), &raw mut length)
    };
    if status != 0 {
        return Err(io::Error::last_os_error());
    }
    let is_waiting = info.tcpi_probes > 0 || info.tcpi_retransmits > 0;
    Ok(Duration::from_millis(if is_waiting { info.tcpi_last_ack_recv.into() } else { 0 }))
}

/// Other systems close the connection when their probes stay unanswered.
#[cfg(not(target_os = "linux"))]
fn measure_silence(_: BorrowedFd<'_>) -> io::Result<Duration> {
    Ok(Duration::ZERO)
}
