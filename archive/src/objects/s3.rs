//! Opens S3 buckets. Implementations of S3 differ in what they support and require. If one rejects a request for such
//! a reason, the bucket switches to an alternative request and keeps using it.

use std::io::{self, ErrorKind};
use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use model::{Result, error};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Setting, Checksum};
use object_store::client::{HttpClient, HttpConnector, HttpError, HttpRequest, HttpRequestBody, ReqwestConnector};
use object_store::path::Path;
use object_store::signer::Signer;
use object_store::{ClientConfigKey, ClientOptions, Error, ObjectStore, ObjectStoreExt, PutMode};

use super::bucket::{BucketStore, RETRIES, retry_config};
use super::environment::Environment;
use super::errors::{causes, format_error_chain, response_contains, to_io_error};

/// The sources of credentials, each with all the settings that it needs. Without a complete source, the library would
/// query a cloud metadata service, even outside a cloud.
const CREDENTIAL_SOURCES: [&[Setting]; 5] = [
    &[Setting::AccessKeyId, Setting::SecretAccessKey],
    &[Setting::WebIdentityTokenFile, Setting::RoleArn],
    &[Setting::ContainerCredentialsRelativeUri],
    &[Setting::ContainerCredentialsFullUri, Setting::ContainerAuthorizationTokenFile],
    &[Setting::MetadataEndpoint],
];

/// The requests to S3 that have an alternative.
pub(super) struct S3Fallbacks {
    builder: AmazonS3Builder,
    client_options: ClientOptions,
    s3: AmazonS3,
    /// A client that sends a checksum with each upload. It is created and used once the bucket has rejected an upload
    /// without one, as buckets with Object Lock do.
    checksummed: OnceLock<AmazonS3>,
    /// An HTTP client for deleting objects with plain `DELETE` requests. It is set and used once the bucket has
    /// rejected `DeleteObjects` and accepted such a request.
    single_deletes: OnceLock<HttpClient>,
}

/// Opens a bucket using the `AWS_` variables in `environment`. Sends no request.
pub(super) fn open_s3(bucket: &str, prefix: &str, environment: &Environment) -> Result<BucketStore> {
    let wrong = |why: String| error!(InvalidParameterValue, "cannot open s3://{bucket}/{prefix}: {why}");
    let mut builder = AmazonS3Builder::new();
    let mut client_options = ClientOptions::new();
    for (setting, value) in environment.select_settings("AWS_")? {
        match setting {
            Setting::Client(key) => client_options = client_options.with_config(key, value),
            setting => builder = builder.with_config(setting, value),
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
    let s3 = builder.clone().build().map_err(|fault| wrong(environment.hide_secrets(&fault.to_string())))?;
    let fallbacks = S3Fallbacks {
        builder,
        client_options,
        s3: s3.clone(),
        checksummed: OnceLock::new(),
        single_deletes: OnceLock::new(),
    };
    BucketStore::new(s3, prefix, Some(fallbacks))
}

impl S3Fallbacks {
    pub(super) async fn upload(&self, path: &Path, bytes: Bytes, mode: PutMode) -> Result<(), Error> {
        if self.checksummed.get().is_none() {
            match self.s3.put_opts(path, bytes.clone().into(), mode.clone().into()).await {
                Err(error) if response_contains(&error, &["Content-MD5", "x-amz-checksum"]) => {}
                uploaded => return uploaded.map(drop),
            }
        }
        let store = match self.checksummed.get() {
            Some(store) => store,
            None => {
                let s3 = self.builder.clone().with_checksum_algorithm(Checksum::SHA256).build()?;
                self.checksummed.get_or_init(|| s3)
            }
        };
        store.put_opts(path, bytes.into(), mode.into()).await.map(drop)
    }

    pub(super) async fn remove(&self, path: &Path) -> io::Result<()> {
        if let Some(client) = self.single_deletes.get() {
            return self.delete_single(client, path).await;
        }
        let Err(error) = self.s3.delete(path).await else { return Ok(()) };
        // The store was unreachable, so it has not rejected this kind of request.
        if causes(&error).any(|cause| cause.is::<HttpError>()) {
            return Err(to_io_error(error));
        }
        let client = ReqwestConnector::default().connect(&self.client_options).map_err(to_io_error)?;
        self.delete_single(&client, path).await?;
        self.single_deletes.get_or_init(|| client);
        Ok(())
    }

    /// Deletes one object with a presigned HTTP `DELETE` request. The `object_store` crate only sends the bulk request
    /// `DeleteObjects`, which some servers reject.
    async fn delete_single(&self, client: &HttpClient, path: &Path) -> io::Result<()> {
        let mut request = HttpRequest::new(HttpRequestBody::empty());
        *request.method_mut() = "DELETE".parse().map_err(io::Error::other)?;
        let url =
            self.s3.signed_url(request.method().clone(), path, Duration::from_secs(900)).await.map_err(to_io_error)?;
        *request.uri_mut() = url.as_str().parse().map_err(io::Error::other)?;
        let mut retries = 0;
        loop {
            let response =
                client.execute(request.clone()).await.map_err(|error| io::Error::other(format_error_chain(&error)))?;
            let status = response.status();
            let body = response.into_body().bytes().await.unwrap_or_default();
            let body = Environment::read().hide_secrets(&String::from_utf8_lossy(&body));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_trimmed_and_checked() {
        let open = |id| {
            let variables =
                [("AWS_ACCESS_KEY_ID", id), ("AWS_SECRET_ACCESS_KEY", "b"), ("AWS_ENDPOINT", "http://127.0.0.1:1")];
            open_s3("bucket", "", &Environment::new(variables))
        };
        assert_eq!(open("a\n").unwrap().s3.unwrap().builder.get_config_value(&Setting::AccessKeyId).unwrap(), "a");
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
