//! Opens buckets of Google Cloud Storage and containers of Azure. As for S3, a metadata service is asked only on
//! request.

use model::{Result, error};
use object_store::azure::{AzureConfigKey as Azure, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey as Google};
use object_store::{ClientConfigKey, Error, ObjectStore};

use super::bucket::{BucketStore, retry_config};
use super::environment::Environment;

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

fn is_plain_http(endpoint: Option<String>) -> String {
    endpoint.is_some_and(|endpoint| endpoint.starts_with("http://")).to_string()
}

/// Opens a container with the `AZURE_` variables. Sends no request.
pub(super) fn open_azure(container: &str, prefix: &str, environment: &Environment) -> Result<BucketStore> {
    let settings = environment.select_settings("AZURE_")?.into_iter();
    let builder = settings.fold(MicrosoftAzureBuilder::new(), |builder, (key, value)| builder.with_config(key, value));
    if !AZURE_CREDENTIALS.iter().any(|source| source.iter().all(|key| builder.get_config_value(key).is_some())) {
        return Err(error!(ObjectNotInPrerequisiteState, "this process has no credentials for Azure")
            .with_hint("Set AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ACCOUNT_KEY"));
    }
    let allows_http = is_plain_http(builder.get_config_value(&Azure::Endpoint));
    let builder = builder.with_config(Azure::Client(ClientConfigKey::AllowHttp), allows_http);
    wrap_store(builder.with_container_name(container).with_retry(retry_config()).build(), prefix, environment)
}

/// Opens a bucket with the `GOOGLE_` variables. Sends no request.
pub(super) fn open_google(bucket: &str, prefix: &str, environment: &Environment) -> Result<BucketStore> {
    let settings = environment.select_settings("GOOGLE_")?.into_iter();
    let builder =
        settings.fold(GoogleCloudStorageBuilder::new(), |builder, (key, value)| builder.with_config(key, value));
    if GOOGLE_CREDENTIALS.iter().all(|key| builder.get_config_value(key).is_none())
        && !environment.0.contains_key("GCE_METADATA_HOST")
    {
        return Err(error!(ObjectNotInPrerequisiteState, "this process has no credentials for Google Cloud Storage")
            .with_hint("Set GOOGLE_APPLICATION_CREDENTIALS to the key file of a service account"));
    }
    check_key_files(&builder)?;
    wrap_store(builder.with_bucket_name(bucket).with_retry(retry_config()).build(), prefix, environment)
}

/// Checks the variables that name a key file. The library's error would quote a key that was put there instead.
fn check_key_files(builder: &GoogleCloudStorageBuilder) -> Result<()> {
    for key in [Google::ServiceAccount, Google::ApplicationCredentials] {
        let (Some(path), name) = (builder.get_config_value(&key), key.as_ref().to_ascii_uppercase()) else { continue };
        let content = std::fs::read(path).map_err(|fault| {
            error!(InvalidParameterValue, "{name} is not the path of a readable file: {fault}")
                .with_hint("To give the key itself, use GOOGLE_SERVICE_ACCOUNT_KEY")
        })?;
        if serde_json::from_slice::<serde_json::Value>(&content).is_ok_and(|file| file["type"] == "external_account") {
            return Err(error!(
                FeatureNotSupported,
                "{name} names a file of the type external_account, which is not supported"
            )
            .with_hint("Use the key of a service account, or set GCE_METADATA_HOST for workload identity"));
        }
    }
    Ok(())
}

fn wrap_store(built: Result<impl ObjectStore, Error>, prefix: &str, environment: &Environment) -> Result<BucketStore> {
    let store = built.map_err(|fault| {
        // A parser quotes the value that it cannot read.
        let message = environment.hide_secrets(&fault.to_string());
        error!(InvalidParameterValue, "cannot open the object store: {}", message.split('"').next().unwrap_or_default())
    })?;
    BucketStore::new(store, prefix, None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_checked_and_trimmed() {
        let account =
            [("AZURE_STORAGE_ACCOUNT_NAME", "a\n"), ("AZURE_CLIENT_ID", "a"), ("AZURE_ENDPOINT", "http://127.0.0.1:1")];
        for open in [open_azure, open_google] {
            assert!(
                open("bucket", "", &Environment::new(account))
                    .is_err_and(|error| error.to_string().contains("no credentials"))
            );
        }
        let complete = Environment::new(account.into_iter().chain([("AZURE_STORAGE_ACCOUNT_KEY", "a2V5\n")]));
        assert!(open_azure("bucket", "prefix", &complete).is_ok());
    }

    #[test]
    fn misplaced_key_is_not_shown() {
        for name in ["GOOGLE_APPLICATION_CREDENTIALS", "GOOGLE_SERVICE_ACCOUNT", "GOOGLE_SERVICE_ACCOUNT_KEY"] {
            for key in [r#"{"private_key": "hidden"}"#, r#""hidden""#] {
                let error = open_google("bucket", "", &Environment::new([(name, key)])).err().unwrap();
                assert!(!format!("{error:?}").contains("hidden"), "{error}");
            }
        }
    }
}
