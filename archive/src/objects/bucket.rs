//! An object store in an S3 or S3-compatible bucket. The endpoint and credentials come from the environment, because
//! other users can see the text of statements.
//!
//! S3 implementations differ in what they support and require. If one rejects a request for such a reason, the bucket
//! switches to an alternative request and keeps using it.

use std::collections::HashSet;
use std::error::Error as StdError;
use std::io::{self, ErrorKind};
use std::sync::OnceLock;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use model::{Result, error};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Setting, Checksum};
use object_store::client::{HttpClient, HttpConnector, HttpError, HttpRequest, HttpRequestBody, ReqwestConnector};
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::signer::Signer;
use object_store::{
    ClientConfigKey, ClientOptions, Error, ObjectMeta, ObjectStore, ObjectStoreExt, PutMode, RetryConfig,
};

use super::ObjectStorage;

/// The sources of credentials, each with all the settings that it needs. Without a complete source, the library would
/// query a cloud metadata service, even outside a cloud.
const CREDENTIAL_SOURCES: [&[Setting]; 5] = [
    &[Setting::AccessKeyId, Setting::SecretAccessKey],
    &[Setting::WebIdentityTokenFile, Setting::RoleArn],
    &[Setting::ContainerCredentialsRelativeUri],
    &[Setting::ContainerCredentialsFullUri, Setting::ContainerAuthorizationTokenFile],
    &[Setting::MetadataEndpoint],
];

/// The number of retries for one request. The caller handles longer outages and reports them while they last.
const RETRIES: u32 = 4;
/// A request without a response is sent again after this time, unless it uploads more than [`HEDGED_BYTES_MAX`].
const HEDGE_DELAY: Duration = Duration::from_secs(2);
const HEDGED_BYTES_MAX: usize = 1 << 20;
/// By default, lifecycle rules move only objects of at least this size to another storage class.
const TRANSITION_BYTES_MIN: u64 = 128 << 10;
/// The number of old objects on either side of that size whose storage class is checked.
const SAMPLED_OBJECTS: usize = 32;
/// The error code for an object that must be thawed before it can be read.
const FROZEN_CODE: &str = "InvalidObjectState";

/// An object store under a prefix in an S3 bucket.
pub(super) struct S3Store {
    builder: AmazonS3Builder,
    client_options: ClientOptions,
    prefix: Path,
    s3: AmazonS3,
    store: PrefixStore<AmazonS3>,
    /// A client that sends a checksum with each upload. It is created and used once the bucket has rejected an upload
    /// without one, as buckets with Object Lock do.
    checksummed: OnceLock<PrefixStore<AmazonS3>>,
    /// An HTTP client for deleting objects with plain `DELETE` requests. It is set and used once the bucket has
    /// rejected `DeleteObjects` and accepted such a request.
    single_deletes: OnceLock<HttpClient>,
}

impl S3Store {
    /// Opens a bucket using the `AWS_` variables in `environment`. Sends no request.
    pub(super) fn new(bucket: &str, prefix: &str, environment: impl Iterator<Item = (String, String)>) -> Result<Self> {
        let wrong = |why: String| error!(InvalidParameterValue, "cannot open s3://{bucket}/{prefix}: {why}");
        let prefix = Path::parse(prefix).map_err(|fault| wrong(fault.to_string()))?;
        let (mut builder, mut client_options) = (AmazonS3Builder::new(), ClientOptions::new());
        for (name, value) in environment.filter(|(name, _)| name.starts_with("AWS_")) {
            let value = value.trim();
            match name.to_ascii_lowercase().parse() {
                Ok(Setting::AccessKeyId | Setting::Token | Setting::Region | Setting::DefaultRegion)
                    if !value.bytes().all(|byte| byte.is_ascii_graphic()) =>
                {
                    return Err(wrong(format!("{name} contains white space or a character that is not ASCII")));
                }
                Ok(Setting::Client(key)) => client_options = client_options.with_config(key, value),
                Ok(setting) => builder = builder.with_config(setting, value),
                Err(_) => {}
            }
        }
        check_credentials(|setting| builder.get_config_value(setting).is_some())?;
        let endpoint = builder.get_config_value(&Setting::S3Endpoint).or(builder.get_config_value(&Setting::Endpoint));
        match endpoint.as_deref().map(|endpoint| endpoint.split("://").next()) {
            None | Some(Some("https")) => {}
            Some(Some("http")) => client_options = client_options.with_config(ClientConfigKey::AllowHttp, "true"),
            Some(_) => return Err(wrong("AWS_ENDPOINT must start with https:// or http://".to_owned())),
        }
        let builder =
            builder.with_bucket_name(bucket).with_retry(retry_config()).with_client_options(client_options.clone());
        let s3 = builder.clone().build().map_err(|fault| wrong(fault.to_string()))?;
        let store = PrefixStore::new(s3.clone(), prefix.clone());
        Ok(Self {
            builder,
            client_options,
            prefix,
            s3,
            store,
            checksummed: OnceLock::new(),
            single_deletes: OnceLock::new(),
        })
    }

    /// Lists the objects under `folder` after the name `after`. Their locations are relative to the prefix.
    async fn list_objects(&self, folder: &str, after: &str) -> io::Result<Vec<ObjectMeta>> {
        let (folder, offset) = (self.full_path(folder), self.full_path(after));
        // SeaweedFS lists other folders if the offset is outside this one.
        let found = if after.is_empty() {
            self.s3.list(Some(&folder))
        } else {
            self.s3.list_with_offset(Some(&folder), &offset)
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
        Ok(objects)
    }

    fn full_path(&self, name: &str) -> Path {
        self.prefix.parts().chain(Path::from(name).parts()).collect()
    }

    /// Returns those of the objects that must be thawed. It reads a byte of each, because a list has no storage class.
    async fn find_frozen(&self, paths: Vec<Path>) -> HashSet<Path> {
        let probe = |path: Path| async move {
            let read = hedge(|| self.store.get_range(&path, 0..1)).await;
            read.is_err_and(|error| response_contains(&error, &[FROZEN_CODE])).then_some(path)
        };
        futures::stream::iter(paths)
            .map(probe)
            .buffer_unordered(crate::REQUESTS_MAX)
            .filter_map(std::future::ready)
            .collect()
            .await
    }

    async fn upload(&self, name: &str, bytes: Bytes, mode: PutMode) -> Result<(), Error> {
        let send = || self.send_upload(name, bytes.clone(), mode.clone());
        if bytes.len() <= HEDGED_BYTES_MAX { hedge(send).await } else { send().await }
    }

    async fn send_upload(&self, name: &str, bytes: Bytes, mode: PutMode) -> Result<(), Error> {
        let path = Path::from(name);
        if self.checksummed.get().is_none() {
            match self.store.put_opts(&path, bytes.clone().into(), mode.clone().into()).await {
                Err(error) if response_contains(&error, &["Content-MD5", "x-amz-checksum"]) => {}
                uploaded => return uploaded.map(drop),
            }
        }
        let store = match self.checksummed.get() {
            Some(store) => store,
            None => {
                let s3 = self.builder.clone().with_checksum_algorithm(Checksum::SHA256).build()?;
                self.checksummed.get_or_init(|| PrefixStore::new(s3, self.prefix.clone()))
            }
        };
        store.put_opts(&path, bytes.into(), mode.into()).await.map(drop)
    }

    /// Deletes one object with a presigned HTTP `DELETE` request. The `object_store` crate only sends the bulk request
    /// `DeleteObjects`, which some servers reject.
    async fn delete_single(&self, client: &HttpClient, name: &str) -> io::Result<()> {
        let path = self.full_path(name);
        let mut request = HttpRequest::new(HttpRequestBody::empty());
        *request.method_mut() = "DELETE".parse().map_err(io::Error::other)?;
        let url =
            self.s3.signed_url(request.method().clone(), &path, Duration::from_secs(900)).await.map_err(to_io_error)?;
        *request.uri_mut() = url.as_str().parse().map_err(io::Error::other)?;
        let mut retries = 0;
        loop {
            let response =
                client.execute(request.clone()).await.map_err(|error| io::Error::other(format_error_chain(&error)))?;
            let status = response.status();
            let body = response.into_body().bytes().await.unwrap_or_default();
            let body = String::from_utf8_lossy(&body);
            let kind = match status.as_u16() {
                200..300 => return Ok(()),
                404 if body.contains("NoSuchKey") => return Ok(()),
                429 | 500.. if retries < RETRIES => {
                    tokio::time::sleep(Duration::from_millis(100 << retries)).await;
                    retries += 1;
                    continue;
                }
                401 | 403 => ErrorKind::PermissionDenied,
                _ => ErrorKind::Other,
            };
            return Err(io::Error::new(kind, format!("DELETE of {path} failed with status {status}: {body}")));
        }
    }
}

pub(super) fn retry_config() -> RetryConfig {
    RetryConfig { max_retries: RETRIES as usize, retry_timeout: Duration::from_secs(10), ..RetryConfig::default() }
}

/// Reads an object or a range of it, from the store of any provider.
pub(super) async fn read_object(
    store: &dyn ObjectStore,
    name: &str,
    range: Option<std::ops::Range<u64>>,
) -> io::Result<Option<Bytes>> {
    let (path, options) = (name.into(), object_store::GetOptions::new().with_range(range));
    match hedge(|| store.get_opts(&path, options.clone())).await {
        // Any other 404 is about the bucket, or comes from a proxy.
        Err(error @ Error::NotFound { .. }) if response_contains(&error, &["NoSuchKey", "BlobNotFound"]) => Ok(None),
        Err(error) if response_contains(&error, &["InvalidRange"]) => Ok(Some(Bytes::new())),
        found => found.map_err(to_io_error)?.bytes().await.map(Some).map_err(to_io_error),
    }
}

/// Sends a request, repeats it once if it is slow, and returns the first response. One lost request would otherwise cost
/// the whole timeout.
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

/// Checks that the environment has at least one complete source of credentials.
fn check_credentials(is_set: impl Fn(&Setting) -> bool) -> Result<()> {
    if CREDENTIAL_SOURCES.iter().any(|source| source.iter().all(&is_set)) {
        return Ok(());
    }
    let incomplete = CREDENTIAL_SOURCES.iter().find_map(|source| {
        Some((source.iter().find(|setting| is_set(setting))?, source.iter().find(|setting| !is_set(setting))?))
    });
    let variable = |setting: &Setting| setting.as_ref().to_ascii_uppercase();
    let why = incomplete.map(|(set, unset)| format!(": {} is set, but {} is not", variable(set), variable(unset)));
    Err(error!(ObjectNotInPrerequisiteState, "this process has no credentials for S3{}", why.unwrap_or_default())
        .with_hint(
            "Set AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION, and AWS_ENDPOINT unless you use Amazon S3",
        ))
}

/// Returns an error, its source, the source of that, and so on.
fn causes<'a>(error: &'a (dyn StdError + 'static)) -> impl Iterator<Item = &'a (dyn StdError + 'static)> {
    std::iter::successors(Some(error), |&cause| cause.source())
}

/// Returns an error's message followed by those of its sources. Only the sources distinguish, for example, a refused
/// connection from an unknown certificate.
fn format_error_chain(error: &(dyn StdError + 'static)) -> String {
    causes(error)
        .skip(1)
        .map(ToString::to_string)
        .fold(error.to_string(), |text, cause| if text.contains(&cause) { text } else { format!("{text}: {cause}") })
}

/// Returns whether the text of the S3 error response contains one of `words`. The `object_store` crate offers no
/// structured access to that response.
fn response_contains(error: &Error, words: &[&str]) -> bool {
    let answer = causes(error).last().map(ToString::to_string).unwrap_or_default();
    words.iter().any(|word| answer.contains(word))
}

/// The ways in which S3 servers say that their disks are full or a bucket has reached its quota.
const FULL_CODES: [&str; 3] = ["507 Insufficient Storage", "XMinioStorageFull", "QuotaExceeded"];

pub(super) fn to_io_error(error: Error) -> io::Error {
    let kind = match error {
        _ if response_contains(&error, &[FROZEN_CODE, "BlobArchived"]) => ErrorKind::ResourceBusy,
        _ if response_contains(&error, &FULL_CODES) => ErrorKind::StorageFull,
        Error::PermissionDenied { .. } | Error::Unauthenticated { .. } => ErrorKind::PermissionDenied,
        _ => ErrorKind::Other,
    };
    let mut message = format_error_chain(&error);
    if message.contains("CaUsedAsEndEntity") {
        message += "; the store needs a certificate with basicConstraints CA:FALSE";
    }
    io::Error::new(kind, message)
}

#[async_trait]
impl ObjectStorage for S3Store {
    async fn put(&self, name: &str, bytes: Bytes) -> io::Result<()> {
        self.upload(name, bytes, PutMode::Overwrite).await.map_err(to_io_error)
    }

    async fn create(&self, name: &str, bytes: Bytes) -> io::Result<bool> {
        match self.upload(name, bytes, PutMode::Create).await {
            Ok(()) => Ok(true),
            Err(Error::AlreadyExists { .. }) => Ok(false),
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
        read_object(&self.store, name, None).await
    }

    async fn get_range(&self, name: &str, range: std::ops::Range<u64>) -> io::Result<Option<Bytes>> {
        read_object(&self.store, name, Some(range)).await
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
        if let Some(client) = self.single_deletes.get() {
            return self.delete_single(client, name).await;
        }
        let Err(error) = self.store.delete(&name.into()).await else { return Ok(()) };
        // The store was unreachable, so it has not rejected this kind of request.
        if causes(&error).any(|cause| cause.is::<HttpError>()) {
            return Err(to_io_error(error));
        }
        let client = ReqwestConnector::default().connect(&self.client_options).map_err(to_io_error)?;
        self.delete_single(&client, name).await?;
        self.single_deletes.get_or_init(|| client);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_bucket_is_reported_as_full() {
        let kind = |response: &str| to_io_error(Error::Generic { store: "S3", source: response.into() }).kind();
        assert_eq!(kind("507 Insufficient Storage"), ErrorKind::StorageFull);
        assert_eq!(kind("400 Bad Request: <Code>XMinioAdminBucketQuotaExceeded</Code>"), ErrorKind::StorageFull);
        assert_eq!(kind("500 Internal Server Error"), ErrorKind::Other);
    }

    #[test]
    fn keys_are_trimmed_and_checked() {
        let open = |id| {
            let variables =
                [("AWS_ACCESS_KEY_ID", id), ("AWS_SECRET_ACCESS_KEY", "b"), ("AWS_ENDPOINT", "http://127.0.0.1:1")];
            S3Store::new(
                "bucket",
                "",
                variables.into_iter().map(|(name, value): (&str, &str)| (name.to_owned(), value.to_owned())),
            )
        };
        assert_eq!(open("a\n").unwrap().builder.get_config_value(&Setting::AccessKeyId).unwrap(), "a");
        assert!(open("a\nb").is_err_and(|error| error.to_string().contains("AWS_ACCESS_KEY_ID")));
    }

    #[test]
    fn incomplete_credentials_are_rejected() {
        let check = |set: &[Setting]| check_credentials(|setting| set.contains(setting)).map_err(|why| why.to_string());
        CREDENTIAL_SOURCES.iter().for_each(|source| assert_eq!(check(source), Ok(())));
        for (set, says) in [
            (&[][..], "no credentials for S3"),
            (&[Setting::WebIdentityTokenFile], "AWS_ROLE_ARN is not"),
            (&[Setting::ContainerCredentialsFullUri], "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE is not"),
            (&[Setting::SecretAccessKey, Setting::RoleArn], "AWS_ACCESS_KEY_ID is not"),
        ] {
            assert!(check(set).is_err_and(|why| why.ends_with(says)), "{set:?}: {:?}", check(set));
        }
    }
}
