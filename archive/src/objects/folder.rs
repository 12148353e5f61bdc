//! Objects as files of a folder, which may be another machine's. The library's own writer never syncs.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Component, Path, PathBuf};

use async_trait::async_trait;
use bytes::Bytes;

use super::Objects;

/// What files are called before they are whole.
const UNFINISHED: &str = ".unfinished-";

/// A folder, which is made when the first object is.
pub(super) struct Folder(PathBuf);

impl Folder {
    pub(super) fn new(path: PathBuf) -> Self {
        Self(path)
    }

    /// Has `work` done with the folder and the path of an object.
    async fn run<T: Send + 'static>(
        &self,
        name: &str,
        work: impl FnOnce(&Path, &Path) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        // Names come from manifests, which anybody may have written.
        if !Path::new(name).components().all(|part| matches!(part, Component::Normal(_))) {
            return Err(io::Error::new(ErrorKind::PermissionDenied, format!("{name} lies outside")));
        }
        let (root, path) = (self.0.clone(), self.0.join(name));
        tokio::task::spawn_blocking(move || work(&root, &path)).await.map_err(io::Error::other)?
    }
}

/// Writes a file so that it is whole whenever `publish` has given it its name, also after a loss of power.
fn write(path: &Path, bytes: &[u8], publish: fn(&Path, &Path) -> io::Result<()>) -> io::Result<()> {
    let folder = path.parent().unwrap_or(path);
    let new_folders = folder.ancestors().take_while(|above| !above.exists()).count();
    fs::create_dir_all(folder)?;
    let unfinished = folder.join(format!("{UNFINISHED}{:016x}", rand::random::<u64>()));
    let written = File::create_new(&unfinished).and_then(|mut file| {
        file.write_all(bytes)?;
        file.sync_all()?;
        publish(&unfinished, path)
    });
    let _ = fs::remove_file(&unfinished);
    written?;
    folder.ancestors().take(new_folders + 1).try_for_each(|above| File::open(above)?.sync_all())
}

/// Names and sizes of the files below `folder` that sort behind `after`, as they are called from `root` on. Unfinished ones are
/// among them, so that a delete takes what a crash has left.
fn walk(root: &Path, folder: &Path, after: &str, found: &mut Vec<(String, u64)>) -> io::Result<()> {
    let Some(entries) = if_there(fs::read_dir(folder))? else { return Ok(()) };
    for entry in entries {
        let path = entry?.path();
        let name = path.strip_prefix(root).unwrap_or(&path).to_string_lossy().into_owned();
        if name.as_str() < after && !after.starts_with(&name) {
            continue;
        }
        match if_there(fs::metadata(&path))? {
            Some(file) if file.is_dir() => walk(root, &path, after, found)?,
            Some(file) if name.as_str() > after => found.push((name, file.len())),
            _ => {}
        }
    }
    Ok(())
}

fn if_there<T>(found: io::Result<T>) -> io::Result<Option<T>> {
    match found {
        Err(fault) if fault.kind() == ErrorKind::NotFound => Ok(None),
        found => found.map(Some),
    }
}

#[async_trait]
impl Objects for Folder {
    async fn put(&self, name: &str, bytes: Bytes) -> io::Result<()> {
        self.run(name, move |_, path| write(path, &bytes, |from, to| fs::rename(from, to))).await
    }

    async fn create(&self, name: &str, bytes: Bytes) -> io::Result<bool> {
        match self.run(name, move |_, path| write(path, &bytes, |from, to| fs::hard_link(from, to))).await {
            Err(fault) if fault.kind() == ErrorKind::AlreadyExists => Ok(false),
            created => created.map(|()| true),
        }
    }

    async fn get(&self, name: &str) -> io::Result<Option<Bytes>> {
        self.run(name, |_, path| if_there(fs::read(path).map(Bytes::from))).await
    }

    async fn list(&self, folder: &str, after: &str) -> io::Result<Vec<(String, u64)>> {
        let (after, mut found) = (after.to_owned(), Vec::new());
        self.run(folder, move |root, path| walk(root, path, &after, &mut found).map(|()| found)).await
    }

    async fn remove(&self, name: &str) -> io::Result<()> {
        self.run(name, |root, path| {
            if_there(fs::remove_file(path))?;
            // Folders that hold nothing more go, too; those that hold something stay.
            let above = path.ancestors().skip(1).take_while(|above| *above != root);
            let _ = above.into_iter().try_for_each(fs::remove_dir);
            Ok(())
        })
        .await
    }

    fn is_mounted(&self) -> bool {
        true
    }
}
