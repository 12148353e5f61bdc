//! Caches the connections to object stores, and holds the key that encrypts backups.

use std::collections::BTreeMap;
use std::sync::Arc;

use archive::{Archive, EncryptionKey};
use model::Result;
use parking_lot::Mutex;

use crate::{Settings, World};

/// The maximum number of object stores whose connections are cached.
const CACHED_STORES_MAX: usize = 16;

/// The object stores that this dnode has opened, by URL.
pub(crate) struct StoreCache {
    /// The key that encrypts backups and WAL archives, if one is configured.
    pub(super) key: Option<Arc<EncryptionKey>>,
    stores: Mutex<BTreeMap<String, Archive>>,
}

impl StoreCache {
    /// Creates an empty cache and loads the encryption key. Fails if the key file cannot be read.
    pub(crate) fn new(settings: &Settings) -> Result<Self> {
        let file = Some(&settings.backup_key_file).filter(|file| !file.as_os_str().is_empty());
        Ok(Self {
            key: file.map(|file| EncryptionKey::read(file).map(Arc::new)).transpose()?,
            stores: Mutex::default(),
        })
    }

    /// Returns the object store at `url`, without checking which cluster it belongs to.
    pub(crate) fn open(&self, world: &World, settings: &Settings, url: &str) -> Result<Archive> {
        let key = self.key.clone();
        let mut stores = self.stores.lock();
        if let Some(objects) = &world.objects {
            return Ok(Archive::with_store(Arc::clone(objects), url, key));
        }
        if let Some(known) = stores.get(url) {
            return Ok(known.clone());
        }
        let archive = Archive::open(url, Some(&settings.backup_dir), key)?;
        if stores.len() == CACHED_STORES_MAX {
            stores.clear();
        }
        stores.insert(url.to_owned(), archive.clone());
        Ok(archive)
    }
}
