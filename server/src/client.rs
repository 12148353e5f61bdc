//! This program as a client of a server: the command line is one, and so is a dnode that takes the changes of another cluster.

use std::error::Error as _;
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

use async_trait::async_trait;
use cluster::world::{Source, Sources};
use model::replication::Url;
use model::{Error, Result, SqlState, error};
use tokio_postgres::config::Host;
use tokio_postgres::tls::MakeTlsConnect;
use tokio_postgres::types::Type;
use tokio_postgres::{AsyncMessage, Client, Config, NoTls, Socket};
use tokio_postgres_rustls::MakeRustlsConnect;

/// How long a source may take to let a dnode in, and to answer it. A page has about 2 MiB.
const LOGIN_MAX: Duration = Duration::from_secs(10);
const ANSWER_MAX: Duration = Duration::from_secs(60);

/// How long a source's host may be silent: a link that is cut says nothing.
const SILENT_MAX: Duration = Duration::from_secs(5);

/// What a server has said; what `otherwise` makes of any other failure.
pub(crate) fn failure(fault: &tokio_postgres::Error, otherwise: impl FnOnce(String) -> Error) -> Error {
    let Some(said) = fault.as_db_error() else {
        return otherwise(fault.source().map_or_else(|| fault.to_string(), |cause| format!("{fault}: {cause}")));
    };
    let error = Error::new(SqlState::from_code(said.code().code()).unwrap_or(SqlState::InternalError), said.message());
    said.hint().into_iter().fold(said.detail().into_iter().fold(error, Error::with_detail), Error::with_hint)
}

/// What a URL of PostgreSQL says, or `host:port`, which means `root` there. A password may come from PGPASSWORD.
pub(crate) fn config(server: &str) -> Result<Config> {
    let is_bare = !server.contains("://") && !server.contains('=');
    let parsed = if is_bare { format!("postgresql://root@{server}/postgres").parse() } else { server.parse() };
    // Without what the parser says, which may show the password.
    let mut config: Config = parsed.ok().filter(|config: &Config| !config.get_hosts().is_empty()).ok_or_else(|| {
        error!(InvalidParameterValue, "that is no address of a server")
            .with_hint("Say host:port, or postgresql://user:password@host:port,host:port/database")
    })?;
    if let (None, Ok(password)) = (config.get_password(), std::env::var("PGPASSWORD")) {
        config.password(password);
    }
    if config.get_user().is_none() {
        config.user(cluster::catalog::ROOT);
    }
    if config.get_dbname().is_none() {
        config.dbname("postgres");
    }
    Ok(config)
}

/// Where a configuration leads, for people.
pub(crate) fn hosts(config: &Config) -> String {
    let ports = config.get_ports().iter().chain([&5432]).take(config.get_ports().len().max(1)).cycle();
    let host = |(host, port): (&Host, &u16)| match host {
        Host::Tcp(name) => format!("{name}:{port}"),
        Host::Unix(path) => format!("{}:{port}", path.display()),
    };
    config.get_hosts().iter().zip(ports).map(host).collect::<Vec<_>>().join(",")
}

/// Logs in, with TLS where the server has it.
pub(crate) async fn connect(config: &Config, notices: Sender<String>) -> Result<Client, tokio_postgres::Error> {
    match MakeRustlsConnect::with_native_certs() {
        Ok((tls, _)) => open(config, tls, notices).await,
        // This machine trusts no authority; sslmode=require is refused then.
        Err(_) => open(config, NoTls, notices).await,
    }
}

async fn open<T>(config: &Config, tls: T, notices: Sender<String>) -> Result<Client, tokio_postgres::Error>
where
    T: MakeTlsConnect<Socket, Stream: Send + 'static>,
{
    let (client, mut connection) = config.connect(tls).await?;
    tokio::spawn(async move {
        while let Some(Ok(message)) = std::future::poll_fn(|context| connection.poll_message(context)).await {
            if let AsyncMessage::Notice(notice) = message {
                // Nobody may care.
                let _ = notices.send(notice.message().to_owned());
            }
        }
    });
    Ok(client)
}

/// Other clusters, by their PostgreSQL ports.
pub(crate) struct Clusters;

/// A session in one.
struct Subscriber {
    client: Client,
    hosts: String,
}

/// What a source has come to within a `limit`.
async fn heard<T>(
    hosts: &str,
    limit: Duration,
    answer: impl Future<Output = Result<T, tokio_postgres::Error>>,
) -> Result<T> {
    let away = |why| error!(CannotConnectNow, "the source {hosts} cannot be reached: {why}");
    let answer =
        tokio::time::timeout(limit, answer).await.map_err(|_| away(format!("no answer for {} s", limit.as_secs())))?;
    answer.map_err(|fault| match failure(&fault, away) {
        error if fault.as_db_error().is_some() && error.fields().detail.is_none() => {
            error.with_detail(format!("The source {hosts} says so."))
        }
        error => error,
    })
}

#[async_trait]
impl Sources for Clusters {
    fn hosts(&self, url: &Url) -> Result<String> {
        config(&url.0).map(|config| hosts(&config))
    }

    async fn connect(&self, url: &Url) -> Result<Box<dyn Source>> {
        let mut config = config(&url.0)?;
        config.application_name("marigraph replica").connect_timeout(SILENT_MAX).tcp_user_timeout(2 * SILENT_MAX);
        config.keepalives_idle(SILENT_MAX).keepalives_interval(Duration::from_secs(1));
        let (hosts, limit) = (hosts(&config), LOGIN_MAX * config.get_hosts().len() as u32);
        Ok(Box::new(Subscriber { client: heard(&hosts, limit, connect(&config, channel().0)).await?, hosts }))
    }
}

#[async_trait]
impl Source for Subscriber {
    async fn ask(&self, question: Vec<u8>) -> Result<Vec<u8>> {
        let answer =
            async { self.client.query_typed_one("SUBSCRIBE $1", &[(&question, Type::BYTEA)]).await?.try_get(0) };
        heard(&self.hosts, ANSWER_MAX, answer).await.map_err(|error| match error.state() {
            SqlState::SyntaxError => error!(FeatureNotSupported, "{} is no Marigraph that has replicas", self.hosts),
            _ => error,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_are_shown_without_their_passwords() {
        let shown = |server| config(server).map(|config| hosts(&config)).map_err(|error| error.to_string());
        assert_eq!(shown("a:1,b:2"), Ok("a:1,b:2".to_owned()));
        assert_eq!(shown("postgresql://u:secret@a:1/d?sslmode=require"), Ok("a:1".to_owned()));
        assert_eq!(shown("host=a,b port=7 password=secret"), Ok("a:7,b:7".to_owned()));
        assert_eq!(shown("postgresql://u:secret@a:x/d"), Err("that is no address of a server".to_owned()));
        assert_eq!(shown(""), Err("that is no address of a server".to_owned()));
    }
}
