//! Reloads a value that is built from files, such as a TLS configuration, when the files change.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The minimum interval between checks of the files.
pub(super) const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// A function that builds a value from file paths and their contents.
type BuildFn<T> = dyn Fn(&[PathBuf], &[Vec<u8>]) -> io::Result<T> + Send + Sync;

/// A value that is built from small files, and is rebuilt when they change.
pub(super) struct Reloadable<T> {
    files: Vec<PathBuf>,
    build: Box<BuildFn<T>>,
    cached: Mutex<CachedValue<T>>,
}

/// A TLS configuration loaded from files, with the result of the last check for changes to those files.
struct CachedValue<T> {
    value: Arc<T>,
    /// The file contents at the last check, whether or not they were valid.
    contents: Vec<Vec<u8>>,
    checked_at: Instant,
}

impl<T> Reloadable<T> {
    /// Reads the files and builds the initial value with `make`.
    pub(super) fn open(
        files: Vec<PathBuf>,
        make: impl Fn(&[PathBuf], &[Vec<u8>]) -> io::Result<T> + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let named = |file: &PathBuf| {
            std::fs::read(file).map_err(|fault| io::Error::new(fault.kind(), format!("{}: {fault}", file.display())))
        };
        let contents = files.iter().map(named).collect::<io::Result<Vec<_>>>()?;
        let value = Arc::new(make(&files, &contents)?);
        Ok(Self {
            files,
            build: Box::new(make),
            cached: Mutex::new(CachedValue { value, contents, checked_at: Instant::now() }),
        })
    }

    /// Returns the current value, and first rebuilds it if the files have changed. Keeps the previous value while the
    /// files are invalid, as when only some of them have been replaced.
    pub(super) fn current(&self) -> Arc<T> {
        let mut cached = self.cached.lock();
        if cached.checked_at.elapsed() < RELOAD_INTERVAL {
            return Arc::clone(&cached.value);
        }
        cached.checked_at = Instant::now();
        // Treat a missing file as empty, which is invalid too.
        let contents: Vec<_> = self.files.iter().map(|file| std::fs::read(file).unwrap_or_default()).collect();
        if contents != cached.contents {
            let file = self.files[0].display();
            match (self.build)(&self.files, &contents) {
                Ok(value) => {
                    tracing::info!(%file, "reloaded the TLS certificates");
                    cached.value = Arc::new(value);
                }
                Err(fault) => tracing::warn!(%fault, "could not load the new TLS certificates, keeping the old ones"),
            }
            cached.contents = contents;
        }
        Arc::clone(&cached.value)
    }
}
