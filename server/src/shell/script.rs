//! Reads a file or a pipe incrementally. A thread does the reading, so that a silent pipe cannot delay Ctrl-C.

use std::io::{self, BufRead, BufReader, Read};
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::BytesMut;
use encoding_rs::{Decoder, Encoding};
use model::{Result, error, fail};
use syntax::message::MESSAGE_BYTES_MAX;
use tokio::sync::mpsc::{Receiver, Sender, channel};

use crate::import::decode_block;

const BLOCK_BYTES: usize = 64 << 10;

/// The contents of a script or of COPY data. If they start with a byte order mark, they are converted to UTF-8.
pub(super) struct ScriptReader {
    blocks: Receiver<io::Result<Vec<u8>>>,
    buffer: BytesMut,
    /// The length of the start of `buffer` that is known to have no line break.
    searched: usize,
    has_ended: bool,
    /// The number of lines that have been taken.
    pub(super) line_number: u64,
}

impl ScriptReader {
    pub(super) fn spawn(mut source: Box<dyn Read + Send>) -> Self {
        let (sender, blocks) = channel(2);
        std::thread::spawn(move || {
            if let Err(fault) = send_blocks(&mut source, &sender) {
                let _ = sender.blocking_send(Err(fault));
            }
        });
        Self { blocks, buffer: BytesMut::new(), searched: 0, has_ended: false, line_number: 0 }
    }

    /// Reads standard input. This works once, because two readers would each get a part of it.
    pub(super) fn open_standard_input() -> Result<Self> {
        static IS_TAKEN: AtomicBool = AtomicBool::new(false);
        if IS_TAKEN.swap(true, Ordering::Relaxed) {
            fail!(InvalidParameterValue, "standard input is already used by another COPY or by -f -");
        }
        Ok(Self::spawn(Box::new(io::stdin())))
    }

    /// Returns the next block, for data that need not have lines. It is cancel-safe.
    pub(super) async fn read_block(&mut self) -> Result<Option<Vec<u8>>> {
        self.blocks.recv().await.transpose().map_err(|fault| error!(IoError, "could not read the input: {fault}"))
    }

    /// Returns the next line with its line break. It is cancel-safe.
    pub(super) async fn read_line(&mut self) -> Result<Option<Vec<u8>>> {
        loop {
            let line = self.take_line();
            if line.is_some() || self.has_ended {
                return Ok(line);
            }
            if self.buffer.len() > MESSAGE_BYTES_MAX {
                fail!(StatementTooComplex, "the line is longer than {} MiB", MESSAGE_BYTES_MAX >> 20);
            }
            match self.read_block().await? {
                Some(block) => self.buffer.extend_from_slice(&block),
                None => self.has_ended = true,
            }
        }
    }

    /// Returns the next line if it has already arrived. A line ends with LF, CRLF or CR.
    pub(super) fn take_line(&mut self) -> Option<Vec<u8>> {
        let rest = &self.buffer[self.searched..];
        self.searched += memchr::memchr2(b'\n', b'\r', rest).unwrap_or(rest.len());
        let length = match self.buffer[self.searched..] {
            [b'\r', b'\n', ..] => self.searched + 2,
            [b'\n', ..] | [b'\r', _, ..] => self.searched + 1,
            _ if self.has_ended && !self.buffer.is_empty() => self.buffer.len(),
            _ => return None,
        };
        (self.searched, self.line_number) = (0, self.line_number + 1);
        Some(self.buffer.split_to(length).to_vec())
    }
}

fn send_blocks(source: &mut dyn Read, sender: &Sender<io::Result<Vec<u8>>>) -> io::Result<()> {
    let mut start = Vec::new();
    Read::take(&mut *source, 3).read_to_end(&mut start)?;
    let mut decoder = Encoding::for_bom(&start).map(|(encoding, _)| encoding.new_decoder_with_bom_removal());
    let mut source = BufReader::with_capacity(BLOCK_BYTES, start.as_slice().chain(source));
    loop {
        let raw = source.fill_buf()?;
        let length = raw.len();
        let block = decoder.as_mut().map_or_else(|| Ok(raw.to_vec()), |decoder| convert_block(decoder, raw))?;
        if length == 0 || sender.blocking_send(Ok(block)).is_err() {
            return Ok(());
        }
        source.consume(length);
    }
}

/// Converts a block to UTF-8. An empty block is the end of the input.
fn convert_block(decoder: &mut Decoder, block: &[u8]) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    if decode_block(decoder, block, block.is_empty(), &mut text) {
        return Ok(text);
    }
    Err(io::Error::other(format!("it has a byte order mark, but is not valid {}", decoder.encoding().name())))
}
