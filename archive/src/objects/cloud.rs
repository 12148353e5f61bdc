//! Object stores in Google Cloud Storage and Azure Blob Storage. As for S3, credentials come from the environment, and
//! a metadata service is asked only on request.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use async_trait::async_trait;
use bytes::Bytes;
use futures::TryStreamExt;
use model::{Result, error};
use object_store::azure::{AzureConfigKey as Azure, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey as Google};
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ClientConfigKey, Error, ObjectMeta, ObjectStore, ObjectStoreExt, PutMode};

use super::ObjectStorage;
use super::bucket::{read_object, retry_config, to_io_error};

/// The sources of credentials for Azure, each with all the settings that it needs.
const AZURE_CREDENTIALS: [&[Azure]; 6] = [
    &[Azure::AccessKey],
    &[Azure::SasKey],
    &[Azure::Token],
    &[Azure::ClientId, Azure::AuthorityId, Azure::ClientSecret],
    &[Azure::ClientId, Azure::AuthorityId, Azure::FederatedTokenFile],
    &[Azure::MsiEndpoint],
];
const GOOGLE_CREDENTIALS: [Google; 3] =
    [Google::ServiceAccount, Google::ServiceAccountKey, Google::ApplicationCredentials];

/// An object store under a prefix in a bucket or container.
pub(super) struct CloudStore(PrefixStore<Box<dyn ObjectStore>>);

/// Returns the variables that start with `prefix` and are settings of the library.
fn select_settings<K: std::str::FromStr>(environment: &BTreeMap<String, String>, prefix: &str) -> Vec<(K, String)> {
    let own = environment.iter().filter(|(name, _)| name.starts_with(prefix));
    own.filter_map(|(name, value)| Some((name.to_ascii_lowercase().parse().ok()?, value.clone()))).collect()
}

fn is_plain_http(endpoint: Option<String>) -> String {
    endpoint.is_some_and(|endpoint| endpoint.starts_with("http://")).to_string()
}

impl CloudStore {
    /// Opens a container with the `AZURE_` variables. Sends no request.
    pub(super) fn azure(container: &str, prefix: &str, environment: &BTreeMap<String, String>) -> Result<Self> {
        let settings = select_settings(environment, "AZURE_").into_iter();
        let builder =
            settings.fold(MicrosoftAzureBuilder::new(), |builder, (key, value)| builder.with_config(key, value));
        if !AZURE_CREDENTIALS.iter().any(|source| source.iter().all(|key| builder.get_config_value(key).is_some())) {
            return Err(error!(ObjectNotInPrerequisiteState, "this process has no credentials for Azure")
                .with_hint("Set AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ACCOUNT_KEY"));
        }
        let allows_http = is_plain_http(builder.get_config_value(&Azure::Endpoint));
        let builder = builder.with_config(Azure::Client(ClientConfigKey::AllowHttp), allows_http);
        Self::new(builder.with_container_name(container).with_retry(retry_config()).build(), prefix)
    }

    /// Opens a bucket with the `GOOGLE_` variables. Sends no request.
    pub(super) fn google(bucket: &str, prefix: &str, environment: &BTreeMap<String, String>) -> Result<Self> {
        let settings = select_settings(environment, "GOOGLE_").into_iter();
        let builder =
            settings.fold(GoogleCloudStorageBuilder::new(), |builder, (key, value)| builder.with_config(key, value));
        if GOOGLE_CREDENTIALS.iter().all(|key| builder.get_config_value(key).is_none())
            && !environment.contains_key("GCE_METADATA_HOST")
        {
            return Err(error!(
                ObjectNotInPrerequisiteState,
                "this process has no credentials for Google Cloud Storage"
            )
            .with_hint("Set GOOGLE_APPLICATION_CREDENTIALS to the key file of a service account"));
        }
        Self::new(builder.with_bucket_name(bucket).with_retry(retry_config()).build(), prefix)
    }

    fn new(store: Result<impl ObjectStore, Error>, prefix: &str) -> Result<Self> {
        let opened = store.and_then(|store| Ok(Self(PrefixStore::new(Box::new(store) as _, Path::parse(prefix)?))));
        opened.map_err(|fault| error!(InvalidParameterValue, "cannot open the object store: {fault}"))
    }
}

#[async_trait]
impl ObjectStorage for CloudStore {
    async fn put(&self, name: &str, bytes: Bytes) -> io::Result<()> {
        self.0.put(&name.into(), bytes.into()).await.map(drop).map_err(to_io_error)
    }

    async fn create(&self, name: &str, bytes: Bytes) -> io::Result<bool> {
        match self.0.put_opts(&name.into(), bytes.into(), PutMode::Create.into()).await {
            Err(Error::AlreadyExists { .. } | Error::Precondition { .. }) => Ok(false),
            created => created.map(|_| true).map_err(to_io_error),
        }
    }

    async fn get(&self, name: &str) -> io::Result<Option<Bytes>> {
        read_object(&self.0, name, None).await
    }

    async fn get_range(&self, name: &str, range: Range<u64>) -> io::Result<Option<Bytes>> {
        read_object(&self.0, name, Some(range)).await
    }

    async fn list(&self, folder: &str, after: &str) -> io::Result<Vec<(String, u64)>> {
        let folder = Path::from(folder);
        let found = if after.is_empty() {
            self.0.list(Some(&folder))
        } else {
            self.0.list_with_offset(Some(&folder), &after.into())
        };
        let objects: Vec<ObjectMeta> = found.try_collect().await.map_err(to_io_error)?;
        // Azurite ignores the offset.
        Ok(objects
            .into_iter()
            .map(|object| (String::from(object.location), object.size))
            .filter(|(name, _)| **name > *after)
            .collect())
    }

    async fn remove(&self, name: &str) -> io::Result<()> {
        match self.0.delete(&name.into()).await {
            Err(Error::NotFound { .. }) => Ok(()),
            removed => removed.map_err(to_io_error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incomplete_credentials_are_refused() {
        let mut environment =
            BTreeMap::from(["AZURE_STORAGE_ACCOUNT_NAME", "AZURE_CLIENT_ID"].map(|name| (name.into(), "a".into())));
        for open in [CloudStore::azure, CloudStore::google] {
            assert!(open("bucket", "", &environment).is_err_and(|error| error.to_string().contains("no credentials")));
        }
        environment.insert("AZURE_STORAGE_ACCOUNT_KEY".into(), "a2V5".into());
        assert!(CloudStore::azure("bucket", "prefix", &environment).is_ok());
    }
}
