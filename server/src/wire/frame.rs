//! Splits a client's byte stream into messages. Memory is never allocated for a length that was only announced.
//!
//! The messages are pgwire's types, but they are decoded here with every length checked. pgwire's own decoders trust
//! the length that a message claims, and replace text that is not UTF-8.

use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use model::{Result, error, fail};
use pgwire::messages::PgWireFrontendMessage as Message;
use pgwire::messages::copy::{CopyData, CopyDone, CopyFail};
use pgwire::messages::extendedquery::{Bind, Close, Describe, Execute, Flush, Parse, Sync};
use pgwire::messages::simplequery::Query;
use pgwire::messages::startup::PasswordMessageFamily;
use pgwire::messages::terminate::Terminate;
use syntax::charset::{Charset, check_utf8};
use tokio::io::{AsyncRead, AsyncReadExt};

/// The maximum size of a client message: a statement with its parameters, or one chunk of COPY data.
pub(crate) const MESSAGE_BYTES_MAX: usize = 256 << 20;
/// The maximum size in bytes of client messages that carry no SQL or data, such as Describe, and of all messages before
/// login.
pub(crate) const SMALL_MESSAGE_BYTES_MAX: usize = 10_000;
/// The maximum bytes that are read ahead while a statement runs. Beyond that, the client has to wait.
pub(crate) const READ_AHEAD_BYTES_MAX: usize = 1 << 20;
/// The message size above which memory must be reserved before the message is read.
const LARGE_MESSAGE_BYTES: usize = 1 << 20;
/// The maximum capacity that an empty input buffer keeps for reuse, in bytes. A larger one is freed.
const KEEP_BYTES_MAX: usize = 256 << 10;
const READ_BYTES: usize = 16 << 10;

/// The error that indicates that the client has disconnected.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Disconnected;

/// A callback that reserves a number of bytes from the memory budget, and returns a guard that releases them when
/// dropped.
pub(crate) type ReserveMemory = Arc<dyn Fn(usize) -> Result<Box<dyn Send>> + Send + std::marker::Sync>;

/// The buffered input from a client, from which messages are decoded.
pub(crate) struct Input<R> {
    reader: R,
    buffer: BytesMut,
    reserve: Option<ReserveMemory>,
    /// The memory reserved for the latest message, if it exceeds [`LARGE_MESSAGE_BYTES`]. It is released when the next
    /// message begins.
    reservation: Option<Box<dyn Send>>,
    /// Whether the length of the incoming message has been read, and its memory reserved.
    announced: bool,
    /// The remaining bytes of a rejected message, which must be discarded when they arrive.
    discard_bytes: usize,
    /// The client's text encoding.
    pub(crate) charset: Charset,
}

impl<R: AsyncRead + Unpin> Input<R> {
    pub(crate) fn new(reader: R) -> Self {
        let buffer = BytesMut::new();
        let charset = Charset::Utf8;
        Self { reader, buffer, reserve: None, reservation: None, announced: false, discard_bytes: 0, charset }
    }

    /// Starts the input with `first`, the bytes that were already read from the stream.
    pub(crate) fn with_prefix(mut self, first: &[u8]) -> Self {
        self.buffer.extend_from_slice(first);
        self
    }

    /// Sets the function that reserves memory before a large message is read. Without one, large messages are rejected.
    pub(crate) fn with_reserve(self, reserve: ReserveMemory) -> Self {
        Self { reserve: Some(reserve), ..self }
    }

    /// Returns the stream, and the bytes that have been read from it and not used.
    pub(crate) fn into_parts(self) -> (R, BytesMut) {
        (self.reader, self.buffer)
    }

    /// Drops the buffered part of a message that was rejected for lack of memory. The rest is dropped as it arrives.
    fn discard_rejected(&mut self) {
        let buffered_bytes = self.discard_bytes.min(self.buffer.len());
        self.buffer.advance(buffered_bytes);
        self.discard_bytes -= buffered_bytes;
    }

    /// Reads more bytes. It is cancel-safe: dropping the future loses no data.
    pub(crate) async fn fill(&mut self) -> std::result::Result<(), Disconnected> {
        if self.buffer.is_empty() && self.buffer.capacity() > KEEP_BYTES_MAX {
            self.buffer = BytesMut::new();
        }
        self.buffer.reserve(READ_BYTES);
        match self.reader.read_buf(&mut self.buffer).await {
            Ok(0) | Err(_) => Err(Disconnected),
            Ok(_) => {
                self.discard_rejected();
                Ok(())
            }
        }
    }

    /// Completes when the client disconnects, and buffers any input until then. Once [`READ_AHEAD_BYTES_MAX`] bytes are
    /// buffered, it stops reading and never completes.
    pub(crate) async fn until_disconnected(&mut self) -> Disconnected {
        loop {
            if self.buffer.len() >= READ_AHEAD_BYTES_MAX {
                std::future::pending::<()>().await;
            }
            if self.fill().await.is_err() {
                return Disconnected;
            }
        }
    }

    /// Returns the startup packet without its length, or `None` if it is not complete yet. The packet has at least a
    /// four-byte code.
    pub(crate) fn startup_packet(&mut self) -> Result<Option<Bytes>> {
        let Some(length) = self.buffer.first_chunk::<4>() else { return Ok(None) };
        let length = u32::from_be_bytes(*length) as usize;
        if !(8..=SMALL_MESSAGE_BYTES_MAX).contains(&length) {
            fail!(ProtocolViolation, "invalid length of startup packet");
        }
        if self.buffer.len() < length {
            return Ok(None);
        }
        let mut packet = self.buffer.split_to(length);
        packet.advance(4);
        Ok(Some(packet.freeze()))
    }

    /// Returns whether the next message is a Sync that has already arrived.
    pub(crate) fn sync_is_next(&self) -> bool {
        self.buffer.starts_with(b"S\0\0\0\x04")
    }

    /// Returns the Bind, Describe and Execute messages that come next and have arrived whole, without consuming them.
    pub(crate) fn peek_executions(&self) -> impl Iterator<Item = Message> {
        let mut rest = &self.buffer[..];
        std::iter::from_fn(move || {
            let kind = *rest.first().filter(|kind| matches!(kind, b'B' | b'D' | b'E'))?;
            let length = u32::from_be_bytes(*rest[1..].first_chunk::<4>()?) as usize;
            let body = rest.get(5..=length).filter(|_| length <= LARGE_MESSAGE_BYTES)?;
            rest = &rest[length + 1..];
            decode(kind, BytesMut::from(body), self.charset).ok()
        })
    }

    /// Returns whether the buffer has no unprocessed bytes.
    pub(crate) fn is_empty(&self) -> bool {
        self.buffer.is_empty()
    }

    /// Returns the next message with its type, or `None` if it is not complete yet.
    ///
    /// # Errors
    ///
    /// `ProtocolViolation` if the framing is broken, after which the connection must end. A correctly framed message
    /// that is malformed, or for which there is no memory, is returned as `Ok(Some((its type, Err(_))))`.
    #[allow(clippy::type_complexity, reason = "two kinds of failure, one of which ends the connection")]
    pub(crate) fn next_message(&mut self) -> Result<Option<(u8, Result<Message>)>> {
        let Some((kind, rest)) = self.buffer.split_first() else { return Ok(None) };
        let kind = *kind;
        let limit = match kind {
            b'Q' | b'P' | b'B' | b'd' => MESSAGE_BYTES_MAX,
            b'C' | b'D' | b'E' | b'H' | b'S' | b'X' | b'c' | b'f' | b'p' | b'F' => SMALL_MESSAGE_BYTES_MAX,
            other => fail!(ProtocolViolation, "invalid frontend message type {other}"),
        };
        let limit = if self.reserve.is_none() { SMALL_MESSAGE_BYTES_MAX } else { limit };
        let Some(length) = rest.first_chunk::<4>() else { return Ok(None) };
        let length = u32::from_be_bytes(*length) as usize;
        if length < 4 || length > limit {
            return Err(error!(ProtocolViolation, "invalid message length {length}")
                .with_detail(format!("A message of type '{}' may have at most {limit} bytes.", char::from(kind))));
        }
        if !std::mem::replace(&mut self.announced, true) {
            self.reservation = None;
            // Reserve twice the length, for the message and for what is built from it. COPY data is processed
            // incrementally and needs no extra memory.
            let needed_bytes = if kind == b'd' { length } else { 2 * length };
            if let Some(reserve) = self.reserve.as_ref().filter(|_| length > LARGE_MESSAGE_BYTES) {
                match reserve(needed_bytes) {
                    Ok(room) => self.reservation = Some(room),
                    Err(error) => {
                        (self.announced, self.discard_bytes) = (false, length + 1);
                        self.discard_rejected();
                        return Ok(Some((kind, Err(error))));
                    }
                }
            }
        }
        if self.buffer.len() <= length {
            return Ok(None);
        }
        self.announced = false;
        let mut frame = self.buffer.split_to(length + 1);
        frame.advance(5);
        Ok(Some((kind, decode(kind, frame, self.charset))))
    }
}

/// A reader for the fields of one message.
struct FieldReader {
    bytes: Bytes,
    charset: Charset,
}

impl FieldReader {
    fn malformed(&self) -> model::Error {
        error!(ProtocolViolation, "insufficient data left in message")
    }

    fn cstring(&mut self) -> Result<String> {
        let end =
            memchr::memchr(0, &self.bytes).ok_or_else(|| error!(ProtocolViolation, "invalid string in message"))?;
        let text = self.bytes.split_to(end);
        self.bytes.advance(1);
        check_utf8(&self.charset.decode(&text)?).map(str::to_owned)
    }

    /// Reads the name of a prepared statement or portal. Returns `None` for the empty name, which denotes the unnamed
    /// one.
    fn name(&mut self) -> Result<Option<String>> {
        Ok(Some(self.cstring()?).filter(|name| !name.is_empty()))
    }

    fn u8(&mut self) -> Result<u8> {
        self.bytes.try_get_u8().map_err(|_| self.malformed())
    }

    fn u16(&mut self) -> Result<u16> {
        self.bytes.try_get_u16().map_err(|_| self.malformed())
    }

    fn i32(&mut self) -> Result<i32> {
        self.bytes.try_get_i32().map_err(|_| self.malformed())
    }

    fn formats(&mut self) -> Result<Vec<i16>> {
        let count = self.u16()?;
        (0..count).map(|_| Ok(self.u16()?.cast_signed())).collect()
    }

    fn value(&mut self) -> Result<Option<Bytes>> {
        match self.i32()? {
            -1 => Ok(None),
            length => {
                let length = usize::try_from(length).ok().filter(|length| *length <= self.bytes.len());
                let length = length.ok_or_else(|| self.malformed())?;
                Ok(Some(self.bytes.split_to(length)))
            }
        }
    }

    fn expect_end(&self) -> Result<()> {
        if self.bytes.is_empty() {
            return Ok(());
        }
        fail!(ProtocolViolation, "invalid message format")
    }
}

fn decode(kind: u8, frame: BytesMut, charset: Charset) -> Result<Message> {
    if kind == b'p' {
        return Ok(Message::PasswordMessageFamily(PasswordMessageFamily::Raw(frame)));
    }
    let mut fields = FieldReader { bytes: frame.freeze(), charset };
    let message = match kind {
        b'Q' => Message::Query(Query::new(fields.cstring()?)),
        b'P' => {
            let name = fields.name()?;
            let query = fields.cstring()?;
            let count = fields.u16()?;
            let types = (0..count).map(|_| Ok(fields.i32()?.cast_unsigned())).collect::<Result<_>>()?;
            Message::Parse(Parse::new(name, query, types))
        }
        b'B' => {
            let portal = fields.name()?;
            let statement = fields.name()?;
            let formats = fields.formats()?;
            let count = fields.u16()?;
            let values = (0..count).map(|_| fields.value()).collect::<Result<_>>()?;
            Message::Bind(Bind::new(portal, statement, formats, values, fields.formats()?))
        }
        b'C' => Message::Close(Close::new(fields.u8()?, fields.name()?)),
        b'D' => Message::Describe(Describe::new(fields.u8()?, fields.name()?)),
        b'E' => Message::Execute(Execute::new(fields.name()?, fields.i32()?)),
        b'H' => Message::Flush(Flush::new()),
        b'S' => Message::Sync(Sync::new()),
        b'X' => Message::Terminate(Terminate::new()),
        b'd' => return Ok(Message::CopyData(CopyData::new(fields.bytes))),
        b'c' => Message::CopyDone(CopyDone::new()),
        b'f' => Message::CopyFail(CopyFail::new(fields.cstring()?)),
        _ => fail!(FeatureNotSupported, "function call messages are not supported"),
    };
    fields.expect_end()?;
    Ok(message)
}
