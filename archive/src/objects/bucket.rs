//! Objects in a bucket of S3, or of a store that speaks like it. Endpoint and credentials come from the environment: statements
//! are shown to others.

use std::io::{self, ErrorKind};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::TryStreamExt;
use model::{Result, error};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Setting};
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ClientConfigKey, Error, ObjectStore, ObjectStoreExt, PutMode, RetryConfig};

use super::Objects;

/// The ways to credentials. Without any the library would wait for a cloud's metadata service, wherever it runs.
const CREDENTIALS: [Setting; 5] = [
    Setting::AccessKeyId,
    Setting::WebIdentityTokenFile,
    Setting::ContainerCredentialsRelativeUri,
    Setting::ContainerCredentialsFullUri,
    Setting::MetadataEndpoint,
];

/// A prefix in a bucket.
pub(super) struct Bucket(PrefixStore<AmazonS3>);

impl Bucket {
    pub(super) fn new(bucket: &str, prefix: &str) -> Result<Self> {
        let wrong = |why: String| error!(InvalidParameterValue, "s3://{bucket}/{prefix} cannot be used: {why}");
        let prefix = Path::parse(prefix).map_err(|fault| wrong(fault.to_string()))?;
        // Briefly: longer outages are for the caller, who says so meanwhile.
        let retry = RetryConfig { max_retries: 4, retry_timeout: Duration::from_secs(10), ..RetryConfig::default() };
        let builder = AmazonS3Builder::from_env().with_bucket_name(bucket).with_retry(retry);
        if CREDENTIALS.iter().all(|way| builder.get_config_value(way).is_none()) {
            return Err(error!(ObjectNotInPrerequisiteState, "this process has no credentials for S3").with_hint(
                "Start it with AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION, and AWS_ENDPOINT for another store",
            ));
        }
        let endpoint = builder.get_config_value(&Setting::Endpoint);
        let builder = match endpoint.as_deref().map(|endpoint| endpoint.split("://").next()) {
            None | Some(Some("https")) => builder,
            Some(Some("http")) => builder.with_config(Setting::Client(ClientConfigKey::AllowHttp), "true"),
            Some(_) => return Err(wrong("AWS_ENDPOINT begins with neither https:// nor http://".to_owned())),
        };
        Ok(Self(PrefixStore::new(builder.build().map_err(|fault| wrong(fault.to_string()))?, prefix)))
    }
}

fn failed(error: Error) -> io::Error {
    let refused = matches!(error, Error::PermissionDenied { .. } | Error::Unauthenticated { .. });
    io::Error::new(if refused { ErrorKind::PermissionDenied } else { ErrorKind::Other }, error)
}

#[async_trait]
impl Objects for Bucket {
    async fn put(&self, name: &str, bytes: Bytes) -> io::Result<()> {
        self.0.put(&name.into(), bytes.into()).await.map(drop).map_err(failed)
    }

    async fn create(&self, name: &str, bytes: Bytes) -> io::Result<bool> {
        match self.0.put_opts(&name.into(), bytes.into(), PutMode::Create.into()).await {
            Err(Error::AlreadyExists { .. }) => Ok(false),
            created => created.map(|_| true).map_err(failed),
        }
    }

    async fn get(&self, name: &str) -> io::Result<Option<Bytes>> {
        match self.0.get(&name.into()).await {
            Err(Error::NotFound { .. }) => Ok(None),
            found => found.map_err(failed)?.bytes().await.map(Some).map_err(failed),
        }
    }

    async fn list(&self, folder: &str, after: &str) -> io::Result<Vec<(String, u64)>> {
        let found = self.0.list_with_offset(Some(&folder.into()), &after.max(folder).into());
        found.map_ok(|object| (object.location.to_string(), object.size)).try_collect().await.map_err(failed)
    }

    async fn remove(&self, name: &str) -> io::Result<()> {
        match self.0.delete(&name.into()).await {
            Err(Error::NotFound { .. }) => Ok(()),
            removed => removed.map_err(failed),
        }
    }
}
