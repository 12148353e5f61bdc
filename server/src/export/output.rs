//! The output of an export: standard output, or a file that gets its name only when it is complete.

use std::fs::File;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io::{self, BufRead, ErrorKind, Write};
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::write::GzEncoder;
use model::{Error, Result};

use crate::import::file_error;

/// The extension that is added to the name of an incomplete file.
const PARTIAL: &str = "partial";

/// An output that is being written.
pub(super) struct OutputFile {
    /// The file and its final name, or `None` for standard output.
    file: Option<(File, PathBuf)>,
    encoder: Option<GzEncoder<Vec<u8>>>,
    /// Whether the reader of the pipe has left, as `head` does. That is not an error.
    pub(super) is_closed: bool,
}

impl OutputFile {
    pub(super) fn for_stdout(gzip: bool) -> Self {
        Self { file: None, encoder: gzip.then(|| GzEncoder::new(Vec::new(), Compression::new(3))), is_closed: false }
    }

    pub(super) fn create(path: PathBuf, gzip: bool) -> Result<Self> {
        let file =
            File::create(path.with_added_extension(PARTIAL)).map_err(|fault| file_error("create", &path, &fault))?;
        Ok(Self { file: Some((file, path)), ..Self::for_stdout(gzip) })
    }

    /// Writes a block on another thread, so that a slow reader does not stall the connection's liveness probes.
    pub(super) async fn write(mut self, mut block: Vec<u8>) -> Result<Self> {
        let write = move || {
            if let Some(encoder) = &mut self.encoder {
                encoder.write_all(&block).map_err(Error::internal)?;
                block = std::mem::take(encoder.get_mut());
            }
            self.write_encoded(&block).map(|()| self)
        };
        tokio::task::spawn_blocking(write).await.map_err(Error::internal)?
    }

    fn write_encoded(&mut self, bytes: &[u8]) -> Result<()> {
        let (written, name) = match &mut self.file {
            Some((file, path)) => (file.write_all(bytes), path.as_path()),
            None => (io::stdout().write_all(bytes).and_then(|()| io::stdout().flush()), Path::new("the output")),
        };
        self.is_closed |= written.as_ref().is_err_and(|fault| fault.kind() == ErrorKind::BrokenPipe);
        if self.is_closed { Ok(()) } else { written.map_err(|fault| file_error("write", name, &fault)) }
    }

    pub(super) fn finish(mut self) -> Result<()> {
        if let Some(encoder) = self.encoder.take() {
            self.write_encoded(&encoder.finish().map_err(Error::internal)?)?;
        }
        let Some((file, path)) = self.file else { return Ok(()) };
        let renamed = file.sync_all().and_then(|()| std::fs::rename(path.with_added_extension(PARTIAL), &path));
        renamed.map_err(|fault| file_error("write", &path, &fault))
    }
}

/// Returns the sorted hashes of the lines of a file.
pub(super) async fn hash_lines(path: &Path, args: &super::ExportArgs) -> Result<Vec<u64>> {
    let file = File::open(path);
    let format = args.format;
    let gzip = args.gzip;
    let digest = move || {
        let input: Box<dyn io::Read> = match format {
            super::FileFormat::Parquet => {
                Box::new(crate::import::ParquetText::open(file?, &[]).map_err(io::Error::other)?)
            }
            _ if gzip => Box::new(flate2::read::GzDecoder::new(file?)),
            _ => Box::new(file?),
        };
        let hasher = BuildHasherDefault::<DefaultHasher>::new();
        let hashes = io::BufReader::new(input).split(b'\n').map(|line| Ok(hasher.hash_one(line?)));
        let mut hashes = hashes.collect::<io::Result<Vec<_>>>()?;
        hashes.sort_unstable();
        Ok(hashes)
    };
    tokio::task::spawn_blocking(digest)
        .await
        .map_err(Error::internal)?
        .map_err(|fault: io::Error| file_error("read", path, &fault))
}
