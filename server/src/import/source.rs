//! The input files of `marigraph import`. Each can be read several times, so a pipe is first copied to a temporary
//! file.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use flate2::read::MultiGzDecoder;
use model::{Error, Result, error};

use super::layout::{Layout, SAMPLE_BYTES};
use super::partitions::Partition;
use super::records::Record;
use crate::backup::progress_bar;

pub(crate) const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

/// A file or a pipe, possibly compressed with gzip.
pub(super) struct InputFile {
    pub(super) path: PathBuf,
    /// The name for messages.
    pub(super) name: String,
    /// The contents of a pipe.
    spool: Option<File>,
    /// The size when it was opened. Bytes that are appended later are not read, because they were not checked.
    pub(super) bytes: u64,
    pub(super) is_parquet: bool,
    pub(super) partitions: Vec<Partition>,
}

/// Reads the unpacked contents of an [`InputFile`], and shows a progress bar.
pub(super) struct BlockReader {
    input: Box<dyn Read>,
    block: Vec<u8>,
    has_ended: bool,
}

/// Returns the error for a failed `action`, such as `read`, on a file.
pub(crate) fn file_error(action: &str, path: &Path, fault: &io::Error) -> Error {
    error!(IoError, "could not {action} {}: {fault}", path.display())
}

fn read_error(fault: io::Error) -> Error {
    error!(IoError, "could not read or unpack the file: {fault}")
}

/// Copies a pipe to a file without a name.
fn spool_pipe(pipe: impl Read) -> Result<(File, u64)> {
    let copy = || -> io::Result<_> {
        let mut file = tempfile::tempfile()?;
        let bytes = io::copy(&mut progress_bar().with_message("reading the pipe").wrap_read(pipe), &mut file)?;
        Ok((file, bytes))
    };
    copy().map_err(|fault| {
        file_error("copy the input to", &std::env::temp_dir(), &fault).with_hint("TMPDIR selects another directory.")
    })
}

impl InputFile {
    /// Opens a file, or standard input for `-`.
    pub(super) fn open(path: PathBuf, is_parquet: bool) -> Result<Self> {
        if path == Path::new("-") {
            let (spool, bytes) = spool_pipe(io::stdin().lock())?;
            return Ok(Self {
                path,
                name: "standard input".to_owned(),
                spool: Some(spool),
                bytes,
                is_parquet,
                partitions: Vec::new(),
            });
        }
        let opened = File::open(&path).and_then(|file| Ok((file.metadata()?, file)));
        let (spool, bytes) = match opened.map_err(|fault| file_error("open", &path, &fault))? {
            (metadata, _) if metadata.is_file() => (None, metadata.len()),
            (_, pipe) => spool_pipe(pipe).map(|(spool, bytes)| (Some(spool), bytes))?,
        };
        Ok(Self { name: path.display().to_string(), path, spool, bytes, is_parquet, partitions: Vec::new() })
    }

    pub(super) fn is_pipe(&self) -> bool {
        self.spool.is_some()
    }

    fn reopen(&self) -> Result<File> {
        self.spool.as_ref().map_or_else(|| File::open(&self.path), File::try_clone).map_err(read_error)
    }

    pub(super) fn open_parquet(&self) -> Result<super::ParquetText> {
        super::ParquetText::open(self.reopen()?, &self.partitions)
    }

    /// Starts reading from the beginning. `activity` labels the progress bar.
    pub(super) fn read_blocks(&self, activity: &str) -> Result<BlockReader> {
        if self.is_parquet {
            return Ok(BlockReader { input: Box::new(self.open_parquet()?), block: Vec::new(), has_ended: false });
        }
        let mut file = self.reopen()?;
        file.rewind().map_err(read_error)?;
        let mut magic = [0; 2];
        file.read_at(&mut magic, 0).map_err(read_error)?;
        let bar = progress_bar().with_message(format!("{activity} {}", self.name));
        bar.set_length(self.bytes);
        let raw = bar.wrap_read(file.take(self.bytes));
        let input: Box<dyn Read> = if magic == GZIP_MAGIC { Box::new(MultiGzDecoder::new(raw)) } else { Box::new(raw) };
        Ok(BlockReader { input, block: Vec::new(), has_ended: false })
    }

    /// Returns the first [`SAMPLE_BYTES`] bytes.
    pub(super) fn read_sample(&self) -> Result<Vec<u8>> {
        let mut blocks = self.read_blocks("reading")?;
        blocks.next_block()?;
        Ok(blocks.block)
    }

    /// Calls `visit` for each record after the header.
    pub(super) fn visit_records(
        &self,
        activity: &str,
        layout: &Layout,
        mut visit: impl FnMut(&Record) -> Result<()>,
    ) -> Result<()> {
        let mut blocks = self.read_blocks(activity)?;
        let mut reader = layout.read_rows();
        while let Some((block, is_last)) = blocks.next_block()? {
            reader.feed(block, is_last, &mut visit)?;
        }
        Ok(())
    }
}

impl BlockReader {
    /// Returns the next block and whether it is the last one, which may be empty.
    pub(super) fn next_block(&mut self) -> Result<Option<(&[u8], bool)>> {
        if self.has_ended {
            return Ok(None);
        }
        self.block.clear();
        self.input.by_ref().take(SAMPLE_BYTES as u64).read_to_end(&mut self.block).map_err(read_error)?;
        self.has_ended = self.block.len() < SAMPLE_BYTES;
        Ok(Some((&self.block, self.has_ended)))
    }
}
