//! A raw connection that writes and reads protocol messages itself.
//!
//! Drivers would distort the measurements. They send a Sync after every Execute, which prevents batches of prepared
//! statements. They also convert rows into objects, which takes longer than the server needs for a large result.

use bytes::{Buf, BytesMut};
use tests::raw;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// A raw protocol connection, logged in as root.
pub(crate) struct WireClient {
    stream: TcpStream,
    read_buffer: BytesMut,
    /// The response buffer of [`WireClient::query`], which is reused between queries.
    response: Vec<u8>,
}

/// The raw messages of one response.
pub(crate) struct Messages<'a>(&'a [u8]);

/// The buffer space for one read from the socket.
const READ_BYTES: usize = 256 << 10;

impl WireClient {
    /// Connects to `database` as root and waits until the server is ready.
    pub(crate) async fn connect(port: u16, database: &str) -> Self {
        let stream = TcpStream::connect(("127.0.0.1", port)).await.expect("the server listens");
        stream.set_nodelay(true).expect("an option can be set");
        let mut wire = Self { stream, read_buffer: BytesMut::with_capacity(64 << 10), response: Vec::new() };
        let mut body = 196_608_u32.to_be_bytes().to_vec();
        for word in ["user", "root", "database", database, ""] {
            body.extend(word.as_bytes());
            body.push(0);
        }
        let length = body.len() as u32 + 4;
        wire.exchange(&[&length.to_be_bytes()[..], &body].concat()).await;
        wire
    }

    /// Parses `sql` as the unnamed statement.
    pub(crate) async fn prepare(&mut self, sql: &str) {
        self.exchange(&[raw::parse("", sql, &[]), raw::sync()].concat()).await;
    }

    /// Sends messages that end with Sync, and returns how many statements completed.
    pub(crate) async fn exchange(&mut self, messages: &[u8]) -> usize {
        self.stream.write_all(messages).await.expect("the server reads");
        let mut completed = 0;
        loop {
            while let Some((kind, body)) = self.take_message() {
                match kind {
                    b'C' => completed += 1,
                    b'E' => panic!("{}", String::from_utf8_lossy(&body)),
                    b'Z' => return completed,
                    _ => {}
                }
            }
            assert!(
                self.stream.read_buf(&mut self.read_buffer).await.expect("the server answers") > 0,
                "the server closed the connection"
            );
        }
    }

    /// Runs a query to completion and returns its messages without decoding them.
    pub(crate) async fn query(&mut self, sql: &str) -> Messages<'_> {
        self.stream.write_all(&raw::query(sql)).await.expect("the server reads");
        self.response.clear();
        let mut at = 0;
        loop {
            while let Some((kind, body)) = first_message(&self.response[at..]) {
                match kind {
                    b'E' => panic!("{sql}: {}", String::from_utf8_lossy(body)),
                    b'Z' => return Messages(&self.response[..at]),
                    _ => at += HEADER_BYTES + body.len(),
                }
            }
            self.response.reserve(READ_BYTES);
            assert!(
                self.stream.read_buf(&mut self.response).await.expect("the server answers") > 0,
                "the server closed the connection"
            );
        }
    }

    fn take_message(&mut self) -> Option<(u8, BytesMut)> {
        let (kind, body) = first_message(&self.read_buffer)?;
        let length = HEADER_BYTES + body.len();
        let mut message = self.read_buffer.split_to(length);
        message.advance(HEADER_BYTES);
        Some((kind, message))
    }
}

/// The size of a message header: its type and length.
const HEADER_BYTES: usize = 5;

/// Returns the type and body of the first message, if it is complete.
fn first_message(bytes: &[u8]) -> Option<(u8, &[u8])> {
    let (head, rest) = bytes.split_first_chunk::<HEADER_BYTES>()?;
    let length = u32::from_be_bytes([head[1], head[2], head[3], head[4]]) as usize;
    Some((head[0], rest.get(..length - 4)?))
}

impl<'a> Messages<'a> {
    /// Iterates over the rows, with each value as text or `None` for NULL.
    pub(crate) fn rows(&self) -> impl Iterator<Item = Vec<Option<&'a str>>> {
        let mut rest = self.0;
        let messages = std::iter::from_fn(move || {
            let (kind, body) = first_message(rest)?;
            rest = &rest[HEADER_BYTES + body.len()..];
            Some((kind, body))
        });
        messages.filter(|(kind, _)| *kind == b'D').map(|(_, mut body)| {
            let values = body.get_u16();
            let value = |_| {
                let length = usize::try_from(body.get_i32()).ok()?;
                let (text, rest) = body.split_at(length);
                body = rest;
                Some(std::str::from_utf8(text).expect("text is UTF-8"))
            };
            (0..values).map(value).collect()
        })
    }
}
