//! Writes for stores that forbid replacing an object. Google does so without the right to delete, and Google and Azure
//! under a retention policy.

use std::io::{self, ErrorKind};

use bytes::Bytes;
use model::Result;
use serde::Serialize;

use crate::Archive;
use crate::objects::ObjectStorage;

/// Stores an object, unless it exists and the store refuses to replace it.
pub(crate) async fn put_or_keep(objects: &dyn ObjectStorage, name: &str, bytes: Bytes) -> io::Result<()> {
    match objects.put(name, bytes).await {
        Err(refusal) if refusal.kind() == ErrorKind::PermissionDenied => {
            objects.get(name).await.ok().flatten().map(drop).ok_or(refusal)
        }
        written => written,
    }
}

/// Like [`Archive::write`], for an object whose earlier value is good enough.
pub(crate) async fn write_or_keep(archive: &Archive, name: &str, value: &(impl Serialize + Sync)) -> Result<()> {
    archive.check_writable().await?;
    let content = archive.encode_json(name, value);
    put_or_keep(&*archive.objects, name, content).await.map_err(archive.store_error("write to"))
}
