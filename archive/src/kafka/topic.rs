//! The connection to the first partition of a Kafka topic. Credentials come from the environment, as for S3.

use std::sync::Arc;
use std::time::Duration;

use model::{Result, error};
use rskafka::client::partition::{Compression, OffsetAt, PartitionClient, UnknownTopicHandling};
use rskafka::client::{ClientBuilder, Credentials, SaslConfig};
use rskafka::record::{Record, RecordAndOffset};
use tokio::sync::Mutex;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_TIMEOUT: Duration = Duration::from_secs(3);
const FETCH_BYTES_MAX: i32 = 4 << 20;
const SYSTEM_CA_FILE: &str = "/etc/ssl/certs/ca-certificates.crt";

/// A topic, which connects on first use and again after a failure.
pub(super) struct Topic {
    pub(super) url: String,
    uses_tls: bool,
    brokers: Vec<String>,
    name: String,
    partition: Mutex<Option<Arc<PartitionClient>>>,
}

impl Topic {
    /// Parses `kafka://host:port[,…]/topic`, or `kafkas://` for TLS.
    pub(super) fn parse(url: &str) -> Result<Self> {
        let consists_of = |text: &str, more: &str| {
            !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || more.contains(c))
        };
        let is_broker = |text: &str| {
            text.rsplit_once(':').is_some_and(|(host, port)| consists_of(host, "-._:[]") && port.parse::<u16>().is_ok())
        };
        match url.split_once("://").and_then(|(scheme, rest)| Some((scheme, rest.split_once('/')?))) {
            Some((scheme @ ("kafka" | "kafkas"), (brokers, name)))
                if brokers.split(',').all(is_broker) && consists_of(name, "-._") =>
            {
                Ok(Self {
                    url: url.to_owned(),
                    uses_tls: scheme == "kafkas",
                    brokers: brokers.split(',').map(str::to_owned).collect(),
                    name: name.to_owned(),
                    partition: Mutex::default(),
                })
            }
            // Do not quote the URL, because it may contain a secret.
            _ => Err(error!(InvalidParameterValue, "invalid Kafka URL: expected kafka://host:port/topic")
                .with_hint("Use kafkas:// for TLS. Set credentials in KAFKA_USERNAME and KAFKA_PASSWORD")),
        }
    }

    async fn connect(&self) -> Result<Arc<PartitionClient>> {
        let mut known = self.partition.lock().await;
        if let Some(partition) = &*known {
            return Ok(Arc::clone(partition));
        }
        let backoff = rskafka::BackoffConfig { deadline: Some(RETRY_TIMEOUT), ..Default::default() };
        let mut builder = ClientBuilder::new(self.brokers.clone()).client_id("marigraph").backoff_config(backoff);
        if self.uses_tls {
            builder = builder.tls_config(load_tls_config()?);
        }
        if let Some(sasl) = read_credentials()? {
            builder = builder.sasl_config(sasl);
        }
        let client = builder.build().await.map_err(|fault| self.failure(&fault))?;
        // Asking for the topic by name would make the broker create it, usually with one replica.
        if client.list_topics().await.map_err(|fault| self.failure(&fault))?.iter().all(|topic| topic.name != self.name)
        {
            return Err(self.failure(&"the topic does not exist"));
        }
        let partition = client.partition_client(self.name.clone(), 0, UnknownTopicHandling::Error).await;
        Ok(Arc::clone(known.insert(Arc::new(partition.map_err(|fault| self.failure(&fault))?))))
    }

    fn failure(&self, cause: &dyn std::fmt::Display) -> model::Error {
        error!(IoError, "cannot use {}: {cause}", self.url)
            .with_hint("Check that the brokers are reachable, and that the topic exists")
    }

    async fn request<T, F>(&self, send: impl FnOnce(Arc<PartitionClient>) -> F) -> Result<T>
    where
        F: Future<Output = Result<T, rskafka::client::error::Error>>,
    {
        let request = Box::pin(async { send(self.connect().await?).await.map_err(|fault| self.failure(&fault)) });
        let response = tokio::time::timeout(REQUEST_TIMEOUT, request)
            .await
            .unwrap_or_else(|_| Err(self.failure(&"it is not responding")));
        if response.is_err()
            && let Ok(mut partition) = self.partition.try_lock()
        {
            *partition = None;
        }
        response
    }

    /// Appends a record, waits for all in-sync replicas, and returns the offset after it.
    pub(super) async fn append(&self, key: Vec<u8>, value: Vec<u8>) -> Result<i64> {
        let record =
            Record { key: Some(key), value: Some(value), headers: Default::default(), timestamp: chrono::Utc::now() };
        let offsets = self
            .request(|partition| async move { partition.produce(vec![record], Compression::NoCompression).await })
            .await?;
        offsets.first().map(|offset| offset + 1).ok_or_else(|| self.failure(&"it returned no offset"))
    }

    /// Returns some records from `offset` on, and the offset after the last one in the topic.
    pub(super) async fn fetch(&self, offset: i64) -> Result<(Vec<RecordAndOffset>, i64)> {
        self.request(|partition| async move { partition.fetch_records(offset, 1..FETCH_BYTES_MAX, 0).await }).await
    }

    pub(super) async fn fetch_one(&self, offset: i64) -> Result<Option<RecordAndOffset>> {
        // A broker returns the first batch whatever its size.
        let (records, _) =
            self.request(|partition| async move { partition.fetch_records(offset, 1..1024, 0).await }).await?;
        Ok(records.into_iter().next())
    }

    pub(super) async fn find_offset(&self, at: OffsetAt) -> Result<i64> {
        self.request(|partition| async move { partition.get_offset(at).await }).await
    }
}

#[expect(deprecated, reason = "the default provider is the only one that is built")]
fn load_tls_config() -> Result<Arc<ClientConfig>> {
    let path = read_variable("KAFKA_CA_FILE").unwrap_or_else(|_| SYSTEM_CA_FILE.to_owned());
    let certificates = CertificateDer::pem_file_iter(&path).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(
        certificates.map_err(|fault| error!(ConfigFileError, "cannot read KAFKA_CA_FILE {path}: {fault}"))?,
    );
    Ok(Arc::new(ClientConfig::builder().with_root_certificates(roots).with_no_client_auth()))
}

fn read_credentials() -> Result<Option<SaslConfig>> {
    let Ok(user) = read_variable("KAFKA_USERNAME") else { return Ok(None) };
    let credentials = Credentials::new(user, read_variable("KAFKA_PASSWORD").unwrap_or_default());
    match read_variable("KAFKA_SASL_MECHANISM").as_deref() {
        Ok("SCRAM-SHA-512") | Err(_) => Ok(Some(SaslConfig::ScramSha512(credentials))),
        Ok("SCRAM-SHA-256") => Ok(Some(SaslConfig::ScramSha256(credentials))),
        Ok("PLAIN") => Ok(Some(SaslConfig::Plain(credentials))),
        Ok(_) => Err(error!(ConfigFileError, "KAFKA_SASL_MECHANISM must be SCRAM-SHA-512, SCRAM-SHA-256 or PLAIN")),
    }
}

/// Reads an environment variable, without the line break that a file of secrets leaves after it.
fn read_variable(name: &str) -> Result<String, std::env::VarError> {
    std::env::var(name).map(|value| value.trim_end_matches(['\r', '\n']).to_owned())
}
