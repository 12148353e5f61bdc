//! An object store in a bucket of S3 or Google Cloud Storage, or in a container of Azure.
//!
//! The endpoint and credentials come from the environment, because other users can see the text of statements.

use std::collections::HashSet;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use model::{Result, error};
use object_store::path::Path;
use object_store::{Error, ObjectMeta, ObjectStore, ObjectStoreExt, PutMode, RetryConfig};

use super::ObjectStorage;
use super::errors::{FROZEN_CODES, response_contains, to_io_error};
use super::s3::S3Fallbacks;

/// The number of retries for one request. The caller handles longer outages and reports them while they last.
pub(super) const RETRIES: u32 = 4;
/// A request without a response is sent again after this time, unless it uploads more than [`HEDGED_BYTES_MAX`].
const HEDGE_DELAY: Duration = Duration::from_secs(2);
const HEDGED_BYTES_MAX: usize = 1 << 20;
/// By default, lifecycle rules move only objects of at least this size to another storage class.
const TRANSITION_BYTES_MIN: u64 = 128 << 10;
/// The number of old objects on either side of that size whose storage class is checked.
const SAMPLED_OBJECTS: usize = 32;

/// The number of seconds for which a throttled upload is repeated. Google allows one write per second to a name.
const THROTTLED_RETRIES: u32 = 8;

/// An object store under a prefix in a bucket.
pub(super) struct BucketStore {
    store: Arc<dyn ObjectStore>,
    prefix: Path,
    pub(super) s3: Option<S3Fallbacks>,
}

impl BucketStore {
    pub(super) fn new(store: impl ObjectStore, prefix: &str, s3: Option<S3Fallbacks>) -> Result<Self> {
        let prefix = Path::parse(prefix)
            .map_err(|fault| error!(InvalidParameterValue, "cannot open the object store: {fault}"))?;
        Ok(Self { store: Arc::new(store), prefix, s3 })
    }

    /// Lists the objects under `folder` after the name `after`. Their locations are relative to the prefix.
    async fn list_objects(&self, folder: &str, after: &str) -> io::Result<Vec<ObjectMeta>> {
        let folder = self.full_path(folder);
        let offset = self.full_path(after);
        // SeaweedFS lists other folders if the offset is outside this one.
        let found = if after.is_empty() {
            self.store.list(Some(&folder))
        } else {
            self.store.list_with_offset(Some(&folder), &offset)
        };
        let mut objects: Vec<ObjectMeta> = found.try_collect().await.map_err(to_io_error)?;
        for ObjectMeta { location, .. } in &mut objects {
            if !location.prefix_matches(&folder) {
                return Err(io::Error::other(format!(
                    "the list of {folder}/ contains {location}, which is outside it"
                )));
            }
            *location = location.parts().skip(self.prefix.parts().count()).collect();
        }
        // Azurite ignores the offset.
        objects.retain(|object| object.location.as_ref() > after);
        Ok(objects)
    }

    fn full_path(&self, name: &str) -> Path {
        self.prefix.parts().chain(Path::from(name).parts()).collect()
    }

    /// Returns those of the objects that must be thawed. It reads a byte of each, because a list has no storage class.
    async fn find_frozen(&self, paths: Vec<Path>) -> HashSet<Path> {
        let probe = |path: Path| async move {
            let full: Path = self.prefix.parts().chain(path.parts()).collect();
            let read = hedge(|| self.store.get_range(&full, 0..1)).await;
            read.is_err_and(|error| response_contains(&error, &FROZEN_CODES)).then_some(path)
        };
        futures::stream::iter(paths)
            .map(probe)
            .buffer_unordered(crate::REQUESTS_MAX)
            .filter_map(std::future::ready)
            .collect()
            .await
    }

    async fn upload(&self, name: &str, bytes: Bytes, mode: PutMode) -> Result<(), Error> {
        let path = self.full_path(name);
        let send = || async {
            match &self.s3 {
                Some(s3) => s3.upload(&path, bytes.clone(), mode.clone()).await,
                None => self.store.put_opts(&path, bytes.clone().into(), mode.clone().into()).await.map(drop),
            }
        };
        let mut retries = 0;
        loop {
            match if bytes.len() <= HEDGED_BYTES_MAX { hedge(send).await } else { send().await } {
                Err(error) if retries < THROTTLED_RETRIES && response_contains(&error, &["429 Too Many Requests"]) => {
                    retries += 1
                }
                uploaded => return uploaded,
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }
}

pub(super) fn retry_config() -> RetryConfig {
    RetryConfig { max_retries: RETRIES as usize, retry_timeout: Duration::from_secs(10), ..RetryConfig::default() }
}

/// Reads an object or a range of it.
async fn read_object(
    store: &dyn ObjectStore,
    path: Path,
    range: Option<std::ops::Range<u64>>,
) -> io::Result<Option<Bytes>> {
    let options = object_store::GetOptions::new().with_range(range);
    match hedge(|| store.get_opts(&path, options.clone())).await {
        // Any other 404 is about the bucket, or comes from a proxy.
        Err(error @ Error::NotFound { .. }) if response_contains(&error, &["NoSuchKey", "BlobNotFound"]) => Ok(None),
        Err(error) if response_contains(&error, &["InvalidRange"]) => Ok(Some(Bytes::new())),
        found => found.map_err(to_io_error)?.bytes().await.map(Some).map_err(to_io_error),
    }
}

/// Sends a request, repeats it once if it is slow, and returns the first response. One lost request would otherwise
/// cost the whole timeout.
async fn hedge<F: Future>(send: impl Fn() -> F) -> F::Output {
    let repeated = async {
        tokio::time::sleep(HEDGE_DELAY).await;
        send().await
    };
    tokio::select! {
        biased;
        response = send() => response,
        response = repeated => response,
    }
}

#[async_trait]
impl ObjectStorage for BucketStore {
    async fn put(&self, name: &str, bytes: Bytes) -> io::Result<()> {
        self.upload(name, bytes, PutMode::Overwrite).await.map_err(to_io_error)
    }

    async fn create(&self, name: &str, bytes: Bytes) -> io::Result<bool> {
        match self.upload(name, bytes, PutMode::Create).await {
            Ok(()) => Ok(true),
            Err(Error::AlreadyExists { .. } | Error::Precondition { .. }) => Ok(false),
            Err(error)
                if matches!(error, Error::NotImplemented { .. })
                    || response_contains(&error, &["501 Not Implemented", "NotImplemented"]) =>
            {
                Err(io::Error::new(ErrorKind::Unsupported, "conditional writes (If-None-Match) are not supported"))
            }
            Err(error) => Err(to_io_error(error)),
        }
    }

    async fn get(&self, name: &str) -> io::Result<Option<Bytes>> {
        read_object(&*self.store, self.full_path(name), None).await
    }

    async fn get_range(&self, name: &str, range: std::ops::Range<u64>) -> io::Result<Option<Bytes>> {
        read_object(&*self.store, self.full_path(name), Some(range)).await
    }

    async fn list(&self, folder: &str, after: &str) -> io::Result<Vec<(String, u64)>> {
        Ok(self
            .list_objects(folder, after)
            .await?
            .into_iter()
            .map(|object| (object.location.into(), object.size))
            .collect())
    }

    async fn list_readable(&self, folder: &str) -> io::Result<Vec<(String, u64)>> {
        let mut objects = self.list_objects(folder, "").await?;
        // Lifecycle rules go by age, so the others are checked only if one of the oldest is frozen.
        objects.sort_by_key(|object| object.last_modified);
        let oldest = |is_large| {
            objects.iter().filter(move |object| (object.size >= TRANSITION_BYTES_MIN) == is_large).take(SAMPLED_OBJECTS)
        };
        let sample = oldest(true).chain(oldest(false)).map(|object| object.location.clone()).collect();
        if !self.find_frozen(sample).await.is_empty() {
            let all = objects.iter().map(|object| object.location.clone()).collect();
            let frozen = self.find_frozen(all).await;
            objects.retain(|object| !frozen.contains(&object.location));
        }
        Ok(objects.into_iter().map(|object| (object.location.into(), object.size)).collect())
    }

    async fn remove(&self, name: &str) -> io::Result<()> {
        let path = self.full_path(name);
        match &self.s3 {
            Some(s3) => s3.remove(&path).await,
            None => match self.store.delete(&path).await {
                Err(Error::NotFound { .. }) => Ok(()),
                removed => removed.map_err(to_io_error),
            },
        }
    }
}
