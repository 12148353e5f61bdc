//! A raw PostgreSQL protocol client, for testing what drivers hide. It sends hand-built messages and returns each
//! response as one line of text.
//!
//! Start reading at [`RawClient::query`].

use std::io::{Read, Write};
use std::net::TcpStream;

use crate::wait_timeout;

/// A connection that sends hand-built protocol messages.
pub struct RawClient {
    stream: TcpStream,
}

/// Builds a protocol message from its type and body.
#[must_use]
pub fn message(kind: u8, body: &[u8]) -> Vec<u8> {
    let mut bytes = vec![kind];
    bytes.extend((body.len() as u32 + 4).to_be_bytes());
    bytes.extend(body);
    bytes
}

fn encode_cstring(text: &str) -> Vec<u8> {
    [text.as_bytes(), &[0]].concat()
}

/// Builds a Query message.
#[must_use]
pub fn query(sql: &str) -> Vec<u8> {
    message(b'Q', &encode_cstring(sql))
}

/// Builds a Parse message with these parameter types.
#[must_use]
pub fn parse(name: &str, sql: &str, types: &[u32]) -> Vec<u8> {
    let mut body = [encode_cstring(name), encode_cstring(sql)].concat();
    body.extend((types.len() as u16).to_be_bytes());
    types.iter().for_each(|oid| body.extend(oid.to_be_bytes()));
    message(b'P', &body)
}

/// Builds a Bind message with text parameters.
#[must_use]
pub fn bind(portal: &str, statement: &str, values: &[&str]) -> Vec<u8> {
    let mut body = [encode_cstring(portal), encode_cstring(statement), vec![0, 0]].concat();
    body.extend((values.len() as u16).to_be_bytes());
    for value in values {
        body.extend((value.len() as u32).to_be_bytes());
        body.extend(value.as_bytes());
    }
    body.extend([0, 0]);
    message(b'B', &body)
}

/// Builds a Describe message for a statement (`S`) or portal (`P`).
#[must_use]
pub fn describe(kind: u8, name: &str) -> Vec<u8> {
    message(b'D', &[vec![kind], encode_cstring(name)].concat())
}

/// Builds an Execute message. A `limit` of 0 means no limit.
#[must_use]
pub fn execute(portal: &str, limit: u32) -> Vec<u8> {
    message(b'E', &[encode_cstring(portal), limit.to_be_bytes().to_vec()].concat())
}

/// Builds a Close message for a statement (`S`) or portal (`P`).
#[must_use]
pub fn close(kind: u8, name: &str) -> Vec<u8> {
    message(b'C', &[vec![kind], encode_cstring(name)].concat())
}

/// Builds Parse, Bind and Execute for an unnamed statement without parameters.
#[must_use]
pub fn statement(sql: &str) -> Vec<u8> {
    [parse("", sql, &[]), bind("", "", &[]), execute("", 0)].concat()
}

/// Builds a Sync message.
#[must_use]
pub fn sync() -> Vec<u8> {
    message(b'S', &[])
}

impl RawClient {
    /// Logs in as root without a password.
    ///
    /// # Panics
    ///
    /// If the server refuses the connection.
    #[must_use]
    pub fn connect(port: u16, database: &str) -> Self {
        Self::connect_as(port, "root", database)
    }

    /// Logs in as `user` without a password.
    ///
    /// # Panics
    ///
    /// If the server refuses the connection.
    #[must_use]
    pub fn connect_as(port: u16, user: &str, database: &str) -> Self {
        let mut raw = Self::begin_login(port, user, database);
        raw.read_until_ready();
        raw
    }

    /// Connects and sends the startup packet, without waiting for a response.
    ///
    /// # Panics
    ///
    /// If the server does not listen.
    #[must_use]
    pub fn begin_login(port: u16, user: &str, database: &str) -> Self {
        let stream = TcpStream::connect(("127.0.0.1", port)).expect("the server listens");
        stream.set_read_timeout(Some(wait_timeout())).expect("a time can be set");
        let mut raw = Self { stream };
        let parameters = ["user", user, "database", database].map(encode_cstring).concat();
        let body = [&196_608_u32.to_be_bytes()[..], &parameters, &[0]].concat();
        raw.send(&[&(body.len() as u32 + 4).to_be_bytes()[..], &body].concat());
        raw
    }

    /// Sends bytes.
    ///
    /// # Panics
    ///
    /// If the server is gone.
    pub fn send(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).expect("the server reads");
    }

    /// Makes the kernel drop all packets for this client, as if its machine had vanished.
    ///
    /// # Panics
    ///
    /// If the kernel has no socket filters.
    #[cfg(target_os = "linux")]
    pub fn vanish(&self) {
        const RETURN: u16 = 0x06;
        let accept_no_bytes = socket2::SockFilter::new(RETURN, 0, 0, 0);
        socket2::SockRef::from(&self.stream).attach_filter(&[accept_no_bytes]).expect("a filter can be attached");
    }

    /// Sends bytes and returns the responses up to ReadyForQuery, or up to the end of the connection.
    pub fn exchange(&mut self, bytes: &[u8]) -> Vec<String> {
        self.send(bytes);
        self.read_until_ready()
    }

    /// Runs a query with the simple protocol and returns the responses.
    pub fn query(&mut self, sql: &str) -> Vec<String> {
        self.exchange(&query(sql))
    }

    /// Returns the responses up to ReadyForQuery. If the connection closes first, the last one is `end`.
    ///
    /// # Panics
    ///
    /// If no response arrives in time.
    pub fn read_until_ready(&mut self) -> Vec<String> {
        let mut answers = Vec::new();
        loop {
            let Some((kind, body)) = self.read_message() else {
                answers.push("end".to_owned());
                return answers;
            };
            let shown = format_response(kind, &body);
            let ready = kind == b'Z';
            answers.extend(shown);
            if ready {
                return answers;
            }
        }
    }

    /// Returns the next response, or `None` at the end of the connection.
    ///
    /// # Panics
    ///
    /// If no response arrives in time.
    pub fn next_response(&mut self) -> Option<String> {
        self.read_message().and_then(|(kind, body)| format_response(kind, &body))
    }

    /// Returns the type and body of the next message, or `None` at the end of the connection.
    ///
    /// # Panics
    ///
    /// If no message arrives in time.
    pub fn read_message(&mut self) -> Option<(u8, Vec<u8>)> {
        let mut head = [0; 5];
        match self.stream.read_exact(&mut head) {
            Ok(()) => {}
            Err(fault) if matches!(fault.kind(), std::io::ErrorKind::WouldBlock | std::io::ErrorKind::TimedOut) => {
                panic!("no answer after {:?}", wait_timeout())
            }
            Err(_) => return None,
        }
        let length = u32::from_be_bytes([head[1], head[2], head[3], head[4]]) as usize;
        let mut body = vec![0; length - 4];
        self.stream.read_exact(&mut body).ok()?;
        Some((head[0], body))
    }
}

/// Splits a message body into its NUL-terminated strings.
fn split_cstrings(body: &[u8]) -> Vec<String> {
    body.split(|byte| *byte == 0).map(|text| String::from_utf8_lossy(text).into_owned()).collect()
}

fn decode_number(bytes: &[u8]) -> usize {
    bytes.iter().fold(0, |number, byte| number << 8 | usize::from(*byte))
}

/// Formats a response as one line, omitting what differs between any two servers.
fn format_response(kind: u8, body: &[u8]) -> Option<String> {
    Some(match kind {
        b'T' => format!("columns {}", format_columns(body)),
        b'D' => format!("row {}", format_values(body)),
        b'C' => format!("complete {}", split_cstrings(body)[0]),
        b'E' | b'N' => {
            let texts = split_cstrings(body);
            let field = |wanted: char| texts.iter().find_map(|text| text.strip_prefix(wanted)).unwrap_or_default();
            format!("{} {} {}", field('S').to_lowercase(), field('C'), field('M'))
        }
        b'S' => format!("status {}={}", split_cstrings(body)[0], split_cstrings(body)[1]),
        b'A' => format!("notification {}", split_cstrings(&body[4..])[..2].join(" ")),
        b'Z' => format!("ready {}", char::from(body[0])),
        b't' => {
            let oids = body[2..].chunks(4).map(|oid| decode_number(oid).to_string());
            format!("parameters {}", oids.collect::<Vec<_>>().join(" "))
        }
        b'1' => "parsed".to_owned(),
        b'2' => "bound".to_owned(),
        b'3' => "closed".to_owned(),
        b'n' => "no data".to_owned(),
        b's' => "suspended".to_owned(),
        b'I' => "empty".to_owned(),
        b'G' => "copy in".to_owned(),
        b'H' => "copy out".to_owned(),
        b'd' => format!("data {}", String::from_utf8_lossy(body).trim_end()),
        b'c' => "copy done".to_owned(),
        // Authentication and the secret key.
        b'R' | b'K' => return None,
        other => format!("{}", char::from(other)),
    })
}

fn format_columns(body: &[u8]) -> String {
    let mut rest = &body[2..];
    let mut columns = Vec::new();
    while let Some(end) = rest.iter().position(|byte| *byte == 0) {
        let name = String::from_utf8_lossy(&rest[..end]).into_owned();
        let fixed = &rest[end + 1..];
        columns.push(format!("{name}:{}:{}", decode_number(&fixed[6..10]), decode_number(&fixed[16..18])));
        rest = &fixed[18..];
    }
    columns.join(" ")
}

fn format_values(body: &[u8]) -> String {
    let mut rest = &body[2..];
    let mut values = Vec::new();
    while let Some(length) = rest.first_chunk::<4>() {
        rest = &rest[4..];
        let length = i32::from_be_bytes(*length);
        let Ok(length) = usize::try_from(length) else {
            values.push("NULL".to_owned());
            continue;
        };
        values.push(String::from_utf8_lossy(&rest[..length]).into_owned());
        rest = &rest[length..];
    }
    values.join("|")
}
