//! The messages of the PostgreSQL protocol. They are split into frames, and decoded only as far as necessary.

use bytes::{Buf, Bytes, BytesMut};
use model::{Error, Result, SqlState, fail};
use syntax::charset::Charset;
use tokio::io::{AsyncRead, AsyncReadExt};

/// The maximum size in bytes of one message from a server. PostgreSQL has the same limit.
pub(crate) const REPLY_BYTES_MAX: usize = 1 << 30;
/// The size of a message header: the type and the length.
const HEADER_BYTES: usize = 5;
const READ_BYTES: usize = 16 << 10;
/// The maximum capacity that an empty read buffer keeps for reuse, in bytes. A larger one is freed.
const KEEP_BYTES_MAX: usize = 256 << 10;

/// The types of the messages that clients send.
pub(crate) mod request {
    pub(crate) const BIND: u8 = b'B';
    pub(crate) const CLOSE: u8 = b'C';
    pub(crate) const COPY_DATA: u8 = b'd';
    pub(crate) const COPY_DONE: u8 = b'c';
    pub(crate) const COPY_FAIL: u8 = b'f';
    pub(crate) const DESCRIBE: u8 = b'D';
    pub(crate) const EXECUTE: u8 = b'E';
    pub(crate) const FLUSH: u8 = b'H';
    pub(crate) const FUNCTION_CALL: u8 = b'F';
    pub(crate) const PARSE: u8 = b'P';
    pub(crate) const QUERY: u8 = b'Q';
    pub(crate) const SYNC: u8 = b'S';
    pub(crate) const TERMINATE: u8 = b'X';
    /// The first byte of Describe and Close for a prepared statement, as opposed to a portal.
    pub(crate) const STATEMENT: u8 = b'S';
}

/// The types of the messages that servers send.
pub(crate) mod reply {
    pub(crate) const AUTHENTICATION: u8 = b'R';
    pub(crate) const BACKEND_KEY: u8 = b'K';
    pub(crate) const BIND_COMPLETE: u8 = b'2';
    pub(crate) const CLOSE_COMPLETE: u8 = b'3';
    pub(crate) const COMMAND_COMPLETE: u8 = b'C';
    pub(crate) const COPY_DATA: u8 = b'd';
    pub(crate) const COPY_IN: u8 = b'G';
    pub(crate) const COPY_OUT: u8 = b'H';
    pub(crate) const DATA_ROW: u8 = b'D';
    pub(crate) const EMPTY_QUERY: u8 = b'I';
    pub(crate) const ERROR: u8 = b'E';
    pub(crate) const NO_DATA: u8 = b'n';
    pub(crate) const NOTICE: u8 = b'N';
    pub(crate) const NOTIFICATION: u8 = b'A';
    pub(crate) const PARAMETER_DESCRIPTION: u8 = b't';
    pub(crate) const PARAMETER_STATUS: u8 = b'S';
    pub(crate) const PARSE_COMPLETE: u8 = b'1';
    pub(crate) const PORTAL_SUSPENDED: u8 = b's';
    pub(crate) const READY: u8 = b'Z';
    pub(crate) const ROW_DESCRIPTION: u8 = b'T';
}

/// One complete message, with its header.
#[derive(Clone, Debug)]
pub(crate) struct Message(Bytes);

impl Message {
    /// Builds a message from its type and its body.
    pub(crate) fn new(kind: u8, body: &[u8]) -> Self {
        Self([&[kind], &(body.len() as u32 + 4).to_be_bytes()[..], body].concat().into())
    }

    /// Returns the message type.
    pub(crate) fn kind(&self) -> u8 {
        self.0[0]
    }

    /// Returns the whole message, including its header.
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the message without its header.
    pub(crate) fn body(&self) -> &[u8] {
        &self.0[HEADER_BYTES..]
    }

    /// Returns a reader of the fields, whose strings are in `charset`.
    pub(crate) fn fields(&self, charset: Charset) -> FieldReader<'_> {
        FieldReader { rest: self.body(), charset }
    }

    /// Decodes ParameterStatus.
    pub(crate) fn parameter(&self, charset: Charset) -> Option<(String, String)> {
        let mut fields = self.fields(charset);
        Some((fields.string()?, fields.string()?))
    }

    /// Returns a field of ErrorResponse or NoticeResponse.
    fn error_field(&self, code: u8) -> Option<String> {
        let field = self.body().split(|byte| *byte == 0).find_map(|field| field.strip_prefix(&[code]))?;
        Some(String::from_utf8_lossy(field).into_owned())
    }

    /// Decodes ErrorResponse or NoticeResponse.
    pub(crate) fn error(&self) -> Error {
        let state = self.error_field(b'C').and_then(|code| SqlState::from_code(&code));
        let error = Error::new(state.unwrap_or(SqlState::InternalError), self.error_field(b'M').unwrap_or_default());
        let error = self.error_field(b'D').into_iter().fold(error, Error::with_detail);
        self.error_field(b'H').into_iter().fold(error, Error::with_hint)
    }

    /// Returns the severity of ErrorResponse or NoticeResponse, such as `WARNING`.
    pub(crate) fn severity(&self) -> String {
        self.error_field(b'S').unwrap_or_default()
    }

    /// Decodes ErrorResponse or NoticeResponse in `charset`, with the position and the context within its statement.
    pub(crate) fn statement_error(&self, charset: Charset) -> Error {
        let message = Self::new(self.kind(), &charset.decode(self.body()).unwrap_or(self.body().into()));
        let position = message.error_field(b'P').and_then(|position| position.parse().ok());
        let error = position.into_iter().fold(message.error(), Error::at);
        message.error_field(b'W').into_iter().fold(error, Error::with_context)
    }

    /// Returns whether this is an error after which the server closes the connection.
    pub(crate) fn is_fatal(&self) -> bool {
        self.kind() == reply::ERROR && matches!(self.error_field(b'S').as_deref(), Some("FATAL" | "PANIC"))
    }
}

/// A reader for the fields of a message. Every method returns `None` if the message is malformed.
pub(crate) struct FieldReader<'a> {
    rest: &'a [u8],
    charset: Charset,
}

impl<'a> FieldReader<'a> {
    /// Reads one byte.
    pub(crate) fn byte(&mut self) -> Option<u8> {
        self.rest.try_get_u8().ok()
    }

    /// Reads a 16-bit integer.
    pub(crate) fn int16(&mut self) -> Option<u16> {
        self.rest.try_get_u16().ok()
    }

    /// Reads a 32-bit integer.
    pub(crate) fn int32(&mut self) -> Option<i32> {
        self.rest.try_get_i32().ok()
    }

    /// Reads a NUL-terminated string, and converts it to UTF-8.
    pub(crate) fn string(&mut self) -> Option<String> {
        let (text, rest) = self.rest.split_at(memchr::memchr(0, self.rest)?);
        self.rest = &rest[1..];
        self.decode(text)
    }

    /// Reads a count and that many items.
    pub(crate) fn list<T>(&mut self, item: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        (0..self.int16()?).map(|_| item(self)).collect()
    }

    /// Reads the parameters of Bind or the columns of DataRow as text. NULL and values that are not text are None.
    pub(crate) fn values(&mut self) -> Option<Vec<Option<String>>> {
        self.list(|fields| Some(fields.value()?.and_then(|value| fields.decode(value))))
    }

    /// Reads a length and that many bytes. The inner `None` is NULL.
    pub(crate) fn value(&mut self) -> Option<Option<&'a [u8]>> {
        let Ok(length) = usize::try_from(self.int32()?) else { return Some(None) };
        self.rest.split_off(..length).map(Some)
    }

    /// Converts text to UTF-8.
    pub(crate) fn decode(&self, text: &'a [u8]) -> Option<String> {
        String::from_utf8(self.charset.decode(text).ok()?.into_owned()).ok()
    }
}

/// Splits a byte stream into messages. It allocates memory only for bytes that have arrived.
pub(crate) struct MessageReader<R> {
    reader: R,
    buffer: BytesMut,
    length_max: usize,
}

impl<R: AsyncRead + Unpin> MessageReader<R> {
    /// Creates a reader for messages of up to `length_max` bytes. It reads from `buffer` first, and then from `reader`.
    pub(crate) fn new(reader: R, buffer: BytesMut, length_max: usize) -> Self {
        Self { reader, buffer, length_max }
    }

    /// Reads more bytes. It is cancel-safe.
    pub(crate) async fn fill(&mut self) -> std::io::Result<()> {
        if self.buffer.is_empty() && self.buffer.capacity() > KEEP_BYTES_MAX {
            self.buffer = BytesMut::new();
        }
        self.buffer.reserve(READ_BYTES);
        match self.reader.read_buf(&mut self.buffer).await? {
            0 => Err(std::io::Error::other("the connection was closed")),
            _ => Ok(()),
        }
    }

    /// Completes when the peer disconnects, and buffers any input until then. Once `limit` bytes are buffered, it stops
    /// reading and never completes.
    pub(crate) async fn until_closed(&mut self, limit: usize) {
        while self.buffer.len() < limit {
            if self.fill().await.is_err() {
                return;
            }
        }
        std::future::pending().await
    }

    /// Returns the number of bytes received but not yet returned as messages.
    pub(crate) fn buffered(&self) -> usize {
        self.buffer.len()
    }

    /// Takes the next message, if it is complete.
    ///
    /// # Errors
    ///
    /// 08P01 for an invalid length. The stream is useless from then on.
    pub(crate) fn next(&mut self) -> Result<Option<Message>> {
        let Some([_, length @ ..]) = self.buffer.first_chunk::<HEADER_BYTES>() else { return Ok(None) };
        let length = u32::from_be_bytes(*length) as usize;
        if !(4..=self.length_max).contains(&length) {
            fail!(ProtocolViolation, "invalid message length {length}");
        }
        Ok((self.buffer.len() > length).then(|| Message(self.buffer.split_to(length + 1).freeze())))
    }
}
