//! The command line as a client: one connection runs a statement, another one asks how far it is.

use std::error::Error as _;
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

use clap::Args;
use model::{Error, Result, SqlState, error};
use tokio_postgres::tls::MakeTlsConnect;
use tokio_postgres::{AsyncMessage, Client, Config, NoTls, Socket};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::{Answer, progress_bar};

/// Between two questions for the progress.
const LOOK: Duration = Duration::from_millis(250);

const PROGRESS: &str = "SELECT coalesce(sum(bytes_done), 0)::int8, coalesce(sum(bytes), 0)::int8, \
    coalesce(max(last_action_info), '')::text FROM information_schema.ins_transactions WHERE oper = $1";

#[derive(Debug, Args)]
pub(crate) struct Server {
    /// The server, and a superuser of it. A password may come from PGPASSWORD, the authority of its certificate from SSL_CERT_FILE.
    #[arg(long, value_name = "URL", env = crate::config::URL_VARIABLE, hide_env_values = true)]
    #[arg(default_value = "postgresql://root@127.0.0.1:5433/postgres")]
    server: String,
}

/// What a server has said; what `otherwise` makes of any other failure.
fn failure(fault: &tokio_postgres::Error, otherwise: impl FnOnce(String) -> Error) -> Error {
    let Some(said) = fault.as_db_error() else {
        return otherwise(fault.source().map_or_else(|| fault.to_string(), |cause| format!("{fault}: {cause}")));
    };
    let error = Error::new(SqlState::from_code(said.code().code()).unwrap_or(SqlState::InternalError), said.message());
    said.hint().into_iter().fold(said.detail().into_iter().fold(error, Error::with_detail), Error::with_hint)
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

impl Server {
    async fn connect(&self, notices: Sender<String>) -> Result<Client, tokio_postgres::Error> {
        let mut config: Config = self.server.parse()?;
        if let (None, Ok(password)) = (config.get_password(), std::env::var("PGPASSWORD")) {
            config.password(password);
        }
        match MakeRustlsConnect::with_native_certs() {
            Ok((tls, _)) => open(&config, tls, notices).await,
            // This machine trusts no authority; sslmode=require is refused then.
            Err(_) => open(&config, NoTls, notices).await,
        }
    }

    /// Runs a statement, showing how far the transactions of this `operation` are, and gives its notices.
    pub(super) async fn run(&self, statement: &str, operation: &str) -> Result<Answer> {
        let away =
            |why| error!(CannotConnectNow, "{why}").with_hint("--server takes postgresql://user@host:port/database");
        let lost = |why| {
            error!(StatementCompletionUnknown, "{why}")
                .with_hint("The cluster may go on with it: see SHOW TRANSACTIONS")
        };
        let (notices, heard) = channel();
        let client = self.connect(notices).await.map_err(|fault| failure(&fault, away))?;
        tokio::select! {
            done = client.batch_execute(statement) => done.map_err(|fault| failure(&fault, lost))?,
            never = self.show_progress(operation) => never,
        }
        Ok(Answer { lines: heard.try_iter().collect(), damaged: false })
    }

    /// If this fails the statement goes on without a bar.
    async fn show_progress(&self, operation: &str) -> ! {
        let bar = progress_bar();
        if !bar.is_hidden()
            && let Ok(client) = self.connect(channel().0).await
        {
            while let Ok(row) = client.query_one(PROGRESS, &[&operation]).await {
                let [done, all] = [0, 1].map(|at| row.get::<_, i64>(at).unsigned_abs());
                bar.set_length(all.max(1));
                bar.set_position(done);
                bar.set_message(row.get::<_, String>(2));
                tokio::time::sleep(LOOK).await;
            }
        }
        std::future::pending().await
    }
}
