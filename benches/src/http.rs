//! A minimal HTTP/1.1 client for VictoriaMetrics and InfluxDB: one connection, and responses with a content length or
//! in chunks.

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// An HTTP connection to a local server.
pub(crate) struct HttpClient {
    stream: TcpStream,
    read_buffer: BytesMut,
}

impl HttpClient {
    /// Connects to `port`, without retrying.
    pub(crate) async fn connect(port: u16) -> std::io::Result<Self> {
        let stream = TcpStream::connect(("127.0.0.1", port)).await?;
        stream.set_nodelay(true)?;
        Ok(Self { stream, read_buffer: BytesMut::with_capacity(64 << 10) })
    }

    /// Sends a request and returns the response body. If the status is not a success, the error holds the status and
    /// the body.
    pub(crate) async fn request(&mut self, method: &str, target: &str, body: &[u8]) -> Result<Vec<u8>, String> {
        self.exchange(method, target, body).await.map_err(|fault| format!("{target}: {fault}"))?
    }

    async fn exchange(&mut self, method: &str, target: &str, body: &[u8]) -> std::io::Result<Result<Vec<u8>, String>> {
        let head = format!(
            "{method} {target} HTTP/1.1\r\nHost: 127.0.0.1\r\nAccept: application/csv\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        self.stream.write_all(head.as_bytes()).await?;
        self.stream.write_all(body).await?;
        let head = self.read_head().await?;
        let status: u16 = head.split(' ').nth(1).and_then(|status| status.parse().ok()).unwrap_or(0);
        let field = |wanted: &str| {
            head.lines().find_map(|line| {
                let (name, value) = line.split_once(':')?;
                name.eq_ignore_ascii_case(wanted).then(|| value.trim().to_ascii_lowercase())
            })
        };
        let answer = if status == 204 {
            Vec::new()
        } else if field("transfer-encoding").is_some_and(|value| value == "chunked") {
            self.read_chunks().await?
        } else {
            let length = field("content-length").and_then(|length| length.parse().ok()).unwrap_or(0);
            self.read_bytes(length).await?
        };
        if (200..300).contains(&status) {
            return Ok(Ok(answer));
        }
        Ok(Err(format!("{status} {}", String::from_utf8_lossy(&answer))))
    }

    /// Reads the status line and the headers.
    async fn read_head(&mut self) -> std::io::Result<String> {
        loop {
            if let Some(end) = self.read_buffer.windows(4).position(|four| four == b"\r\n\r\n") {
                let head = self.read_buffer.split_to(end);
                self.read_buffer.advance(4);
                return Ok(String::from_utf8_lossy(&head).into_owned());
            }
            self.fill_buffer().await?;
        }
    }

    async fn read_chunks(&mut self) -> std::io::Result<Vec<u8>> {
        let mut all = Vec::new();
        loop {
            let Some(end) = self.read_buffer.windows(2).position(|two| two == b"\r\n") else {
                self.fill_buffer().await?;
                continue;
            };
            let line = self.read_buffer.split_to(end);
            self.read_buffer.advance(2);
            let digits = String::from_utf8_lossy(&line);
            let length = usize::from_str_radix(digits.split(';').next().unwrap_or_default().trim(), 16)
                .map_err(|_| std::io::Error::other("a chunk without a length"))?;
            all.extend(self.read_bytes(length).await?);
            self.read_bytes(2).await?;
            if length == 0 {
                return Ok(all);
            }
        }
    }

    async fn read_bytes(&mut self, length: usize) -> std::io::Result<Vec<u8>> {
        while self.read_buffer.len() < length {
            self.fill_buffer().await?;
        }
        Ok(self.read_buffer.split_to(length).to_vec())
    }

    async fn fill_buffer(&mut self) -> std::io::Result<()> {
        match self.stream.read_buf(&mut self.read_buffer).await? {
            0 => Err(std::io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }
}

/// Percent-encodes text for the query string of a URL.
pub(crate) fn percent_encode(text: &str) -> String {
    let of = |byte: u8| match byte {
        b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'_' | b'.' => char::from(byte).to_string(),
        _ => format!("%{byte:02X}"),
    };
    text.bytes().map(of).collect()
}
