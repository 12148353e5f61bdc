//! The part of a connection to a server that the shell and the proxy share. Each has its own login.

use std::collections::BTreeMap;

use bytes::BytesMut;
use syntax::charset::Charset;
use tokio::io::{ReadHalf, WriteHalf};
use tokio::time::Instant;

use super::message::{Message, MessageReader, REPLY_BYTES_MAX, reply};
use super::stream::Stream;
use crate::wire::output::Output;

/// Exchanges messages with a server, and records the settings and the cancel key that it reports.
pub(crate) struct MessageChannel {
    reader: MessageReader<ReadHalf<Box<dyn Stream>>>,
    output: Output<WriteHalf<Box<dyn Stream>>>,
    /// Whether all queued messages have been sent. An empty output buffer does not show that, because the TLS layer may
    /// hold unsent bytes.
    pub(crate) is_flushed: bool,
    /// The time at which data last arrived from the server. Recent data shows that it is alive even if probes fail.
    pub(crate) last_received: Instant,
    /// The process id and the secret of the session.
    pub(crate) cancel_key: (i32, i32),
    /// The settings that the server has reported in ParameterStatus messages, by name.
    pub(crate) parameters: BTreeMap<String, String>,
}

impl MessageChannel {
    /// Creates a channel over a stream from which the bytes in `received` were already read.
    pub(crate) fn new(stream: Box<dyn Stream>, received: BytesMut) -> Self {
        let (reader, writer) = tokio::io::split(stream);
        Self {
            reader: MessageReader::new(reader, received, REPLY_BYTES_MAX),
            output: Output::new(writer),
            is_flushed: true,
            last_received: Instant::now(),
            cancel_key: (0, 0),
            parameters: BTreeMap::new(),
        }
    }

    /// Closes the socket. The reported settings remain.
    pub(crate) fn close(&mut self) {
        let parameters = std::mem::take(&mut self.parameters);
        let closed = Self::new(Box::new(tokio::io::empty()), BytesMut::new());
        *self = Self { parameters, cancel_key: self.cancel_key, ..closed };
    }

    /// Returns whether the server has reported a setting as `on`.
    pub(crate) fn is_on(&self, setting: &str) -> bool {
        self.parameters.get(setting).is_some_and(|value| value == "on")
    }

    /// Returns the session's `client_encoding`.
    pub(crate) fn charset(&self) -> Charset {
        self.output.charset
    }

    /// Queues a message for [`MessageChannel::exchange`].
    pub(crate) fn send(&mut self, message: &Message) {
        self.buffer().extend_from_slice(message.bytes());
    }

    /// Returns the output buffer, to queue a message in.
    pub(crate) fn buffer(&mut self) -> &mut BytesMut {
        self.is_flushed = false;
        self.output.buffer()
    }

    /// Returns the number of bytes that are waiting to be sent to the server.
    pub(crate) fn unsent_bytes(&mut self) -> usize {
        self.output.buffer().len()
    }

    /// Takes the next reply, if it is complete.
    pub(crate) fn next(&mut self) -> model::Result<Option<Message>> {
        let Some(message) = self.reader.next()? else { return Ok(None) };
        if message.kind() == reply::BACKEND_KEY {
            let mut fields = message.fields(self.charset());
            self.cancel_key = fields.int32().zip(fields.int32()).unwrap_or_default();
        } else if message.kind() == reply::PARAMETER_STATUS {
            self.parameters.extend(message.parameter(self.charset()));
            self.output.charset = Charset::from_name(self.parameters.get("client_encoding").map_or("", String::as_str));
        }
        Ok(Some(message))
    }

    /// Waits until the queued messages are sent or, if `read`, more bytes have arrived. It is cancel-safe.
    ///
    /// # Errors
    ///
    /// The reason why the connection is lost. `timeout` gives it for a server that no longer responds.
    pub(crate) async fn exchange(&mut self, read: bool, timeout: impl Future<Output = String>) -> Result<(), String> {
        tokio::select! {
            biased;
            sent = self.output.flush(), if !self.is_flushed => {
                // After a failed write the server's last replies can still be read, and the read after them fails too.
                if sent.is_err() {
                    self.output.buffer().clear();
                }
                self.is_flushed = true;
                Ok(())
            }
            filled = self.reader.fill(), if read => {
                self.last_received = Instant::now();
                filled.map_err(|fault| fault.to_string())
            }
            reason = timeout, if read => Err(reason),
            else => std::future::pending().await,
        }
    }
}
