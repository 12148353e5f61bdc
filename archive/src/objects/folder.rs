//! An object store made of files in a folder, which may be a network share. The file writer of the `object_store` crate
//! is not used because it never syncs.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Component, Path, PathBuf};

use async_trait::async_trait;
use bytes::Bytes;

use super::ObjectStorage;

/// The name prefix of files that are still being written.
const UNFINISHED_PREFIX: &str = ".unfinished-";

/// An object store in a folder. The folder is created together with the first object.
pub(super) struct FolderStore(PathBuf);

impl FolderStore {
    pub(super) fn new(path: PathBuf) -> Self {
        Self(path)
    }

    /// Runs `work` on a blocking thread, passing it the root folder and the path of the object `name`.
    async fn run<T: Send + 'static>(
        &self,
        name: &str,
        work: impl FnOnce(&Path, &Path) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        // Names come from manifests, which are untrusted input.
        if !Path::new(name).components().all(|part| matches!(part, Component::Normal(_))) {
            return Err(io::Error::new(
                ErrorKind::PermissionDenied,
                format!("object name {name} points outside the object store"),
            ));
        }
        let root = self.0.clone();
        let path = self.0.join(name);
        tokio::task::spawn_blocking(move || work(&root, &path)).await.map_err(io::Error::other)?
    }
}

/// Writes and syncs a temporary file, then calls `publish` to give it its final name. A file with that name is
/// therefore always complete, even after a power loss.
fn write_atomically(path: &Path, bytes: &[u8], publish: fn(&Path, &Path) -> io::Result<()>) -> io::Result<()> {
    let folder = path.parent().unwrap_or(path);
    let new_folders = folder.ancestors().take_while(|above| !above.exists()).count();
    fs::create_dir_all(folder)?;
    let unfinished = folder.join(format!("{UNFINISHED_PREFIX}{:016x}", rand::random::<u64>()));
    let written = File::create_new(&unfinished).and_then(|mut file| {
        file.write_all(bytes)?;
        file.sync_all()?;
        publish(&unfinished, path)
    });
    let _ = fs::remove_file(&unfinished);
    written?;
    folder.ancestors().take(new_folders + 1).try_for_each(|above| File::open(above)?.sync_all())
}

/// Collects the names and sizes of the files under `folder` that sort after `after`. Names are relative to `root`.
/// Unfinished files are included, so that a delete removes those left by a crash.
fn list_files(root: &Path, folder: &Path, after: &str, found: &mut Vec<(String, u64)>) -> io::Result<()> {
    let Some(entries) = ignore_not_found(fs::read_dir(folder))? else { return Ok(()) };
    for entry in entries {
        let path = entry?.path();
        let name = path.strip_prefix(root).unwrap_or(&path).to_string_lossy().into_owned();
        if name.as_str() < after && !after.starts_with(&name) {
            continue;
        }
        match ignore_not_found(fs::metadata(&path))? {
            Some(file) if file.is_dir() => list_files(root, &path, after, found)?,
            Some(file) if name.as_str() > after => found.push((name, file.len())),
            _ => {}
        }
    }
    Ok(())
}

fn ignore_not_found<T>(found: io::Result<T>) -> io::Result<Option<T>> {
    match found {
        Err(fault) if fault.kind() == ErrorKind::NotFound => Ok(None),
        found => found.map(Some),
    }
}

#[async_trait]
impl ObjectStorage for FolderStore {
    async fn put(&self, name: &str, bytes: Bytes) -> io::Result<()> {
        self.run(name, move |_, path| write_atomically(path, &bytes, |from, to| fs::rename(from, to))).await
    }

    async fn create(&self, name: &str, bytes: Bytes) -> io::Result<bool> {
        match self.run(name, move |_, path| write_atomically(path, &bytes, |from, to| fs::hard_link(from, to))).await {
            Err(fault) if fault.kind() == ErrorKind::AlreadyExists => Ok(false),
            created => created.map(|()| true),
        }
    }

    async fn get(&self, name: &str) -> io::Result<Option<Bytes>> {
        self.run(name, |_, path| ignore_not_found(fs::read(path).map(Bytes::from))).await
    }

    async fn get_range(&self, name: &str, range: std::ops::Range<u64>) -> io::Result<Option<Bytes>> {
        self.run(name, move |_, path| {
            let Some(file) = ignore_not_found(File::open(path))? else { return Ok(None) };
            let mut content = vec![0; range.end.min(file.metadata()?.len()).saturating_sub(range.start) as usize];
            std::os::unix::fs::FileExt::read_exact_at(&file, &mut content, range.start).map(|()| Some(content.into()))
        })
        .await
    }

    async fn list(&self, folder: &str, after: &str) -> io::Result<Vec<(String, u64)>> {
        let after = after.to_owned();
        let mut found = Vec::new();
        self.run(folder, move |root, path| list_files(root, path, &after, &mut found).map(|()| found)).await
    }

    async fn remove(&self, name: &str) -> io::Result<()> {
        self.run(name, |root, path| {
            ignore_not_found(fs::remove_file(path))?;
            // Also remove parent folders that are now empty.
            let above = path.ancestors().skip(1).take_while(|above| *above != root);
            let _ = above.into_iter().try_for_each(fs::remove_dir);
            Ok(())
        })
        .await
    }

    fn is_file_system(&self) -> bool {
        true
    }
}
