//! Files and log entries as pieces: written where they are missing, checked whenever they are read.

use std::collections::HashMap;
use std::fs::File;
use std::io::{BufReader, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use model::{Error, Result, SqlState};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::seal::hash;
use crate::{Archive, Chunking, aside};

/// Bytes of a piece. Memory is bounded by it, and what is cut off goes on at the last one.
pub const PIECE_BYTES: usize = 8 << 20;

/// An object whose name ends in the hash of its content.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Piece {
    /// Its name.
    pub name: String,
    /// Its size in the store.
    pub bytes: u64,
}

/// The size of some pieces.
pub fn bytes_of<'a>(pieces: impl IntoIterator<Item = &'a Piece>) -> u64 {
    pieces.into_iter().map(|piece| piece.bytes).sum()
}

/// The pieces that a store had, and how much has been added since.
#[derive(Default)]
pub struct Known {
    pub(crate) sizes: HashMap<String, u64>,
    added: AtomicU64,
}

impl Known {
    /// Whether it was there, with its size.
    #[must_use]
    pub fn has(&self, piece: &Piece) -> bool {
        self.sizes.get(&piece.name) == Some(&piece.bytes)
    }

    /// Bytes that had to be written.
    #[must_use]
    pub fn added(&self) -> u64 {
        self.added.load(Ordering::Relaxed)
    }
}

/// What all backups of a dnode may take together.
pub struct Throttle {
    at_once: usize,
    slots: Semaphore,
    bytes_per_second: u64,
    /// When what was read so far is paid for.
    due: Mutex<Instant>,
}

impl Throttle {
    /// So many pieces in memory, and so many bytes a second; 0 is no limit.
    #[must_use]
    pub fn new(at_once: usize, bytes_per_second: u64) -> Self {
        Self { at_once, slots: Semaphore::new(at_once), bytes_per_second, due: Mutex::new(Instant::now()) }
    }

    /// Returns the bytes that a transfer may hold in memory.
    #[must_use]
    pub const fn memory_bytes(&self) -> usize {
        self.at_once * PIECE_BYTES
    }

    /// When so many more bytes may be read.
    fn turn(&self, bytes: u64) -> Instant {
        let mut due = self.due.lock();
        let turn = Instant::now().max(*due);
        *due = turn + Duration::from_micros((bytes * 1_000_000).checked_div(self.bytes_per_second).unwrap_or(0));
        turn
    }
}

/// A failure of this dnode's own disk.
pub(crate) fn local(path: &Path) -> impl Fn(std::io::Error) -> Error + use<> {
    let path = path.display().to_string();
    move |fault| {
        let state = if fault.kind() == ErrorKind::StorageFull { SqlState::DiskFull } else { SqlState::IoError };
        Error::new(state, format!("the disk failed at {path}: {fault}"))
    }
}

impl Archive {
    /// The pieces of backups that are there.
    pub async fn known(&self) -> Result<Known> {
        Ok(Known { sizes: self.list("piece", "").await?.into_iter().collect(), ..Known::default() })
    }

    /// Stores a piece of a backup, unless it is `known`.
    pub async fn put_piece(&self, content: Vec<u8>, known: &Known) -> Result<Piece> {
        self.put_named(content, known, |hash| format!("piece/{}/{hash}", &hash[..2])).await
    }

    pub(crate) async fn put_named(
        &self,
        content: Vec<u8>,
        known: &Known,
        name: impl FnOnce(String) -> String,
    ) -> Result<Piece> {
        let key = self.key.clone();
        let (hash, content) = aside(move || Ok((hash(key.as_deref(), &content), content))).await?;
        let piece = Piece { name: name(hash), bytes: self.sealed_bytes(content.len()) as u64 };
        if !known.has(&piece) {
            let (archive, name) = (self.clone(), piece.name.clone());
            let sealed = aside(move || Ok(archive.seal(&name, &content))).await?;
            self.write_checked(self.objects.put(&piece.name, sealed)).await?;
            known.added.fetch_add(piece.bytes, Ordering::Relaxed);
        }
        Ok(piece)
    }

    /// Stores what of a file is not `known`. `done` counts its bytes.
    pub async fn put_file(
        &self,
        path: &Path,
        chunking: Chunking,
        known: &Known,
        throttle: &Throttle,
        done: &AtomicU64,
    ) -> Result<Vec<Piece>> {
        let file = &Arc::new(File::open(path).map_err(local(path))?);
        let length = file.metadata().map_err(local(path))?.len();
        let (reader, failed) = (BufReader::new(Arc::clone(file)), local(path));
        let ranges = aside(move || chunking.split(reader, length).map_err(failed)).await?;
        let put = |range: Range<u64>| async move {
            let (file, failed, offset, bytes) = (Arc::clone(file), local(path), range.start, range.end - range.start);
            let _slot = throttle.slots.acquire().await;
            tokio::time::sleep_until(throttle.turn(bytes)).await;
            let mut content = vec![0; bytes as usize];
            let content = aside(move || file.read_exact_at(&mut content, offset).map(|()| content).map_err(failed));
            let piece = self.put_piece(content.await?, known).await?;
            done.fetch_add(bytes, Ordering::Relaxed);
            Ok(piece)
        };
        stream::iter(ranges).map(put).buffered(throttle.at_once).try_collect().await
    }

    /// What a piece holds.
    pub async fn piece(&self, piece: &Piece) -> Result<Bytes> {
        let (archive, name) = (self.clone(), piece.name.clone());
        let sealed = self.get(&name).await?.ok_or_else(|| self.damaged(&name, "is missing"))?;
        aside(move || {
            // Decrypting proves the name.
            let proven = archive.is_encrypted() && archive.has_own_key(&sealed);
            let content = archive.unseal(&name, sealed)?;
            if proven || name.ends_with(&hash(None, &content)) {
                Ok(content)
            } else {
                Err(archive.damaged(&name, "is damaged"))
            }
        })
        .await
    }
}
