//! Runs one statement: prints its replies, supplies its COPY data, and cancels it on Ctrl-C.

use futures::FutureExt;
use model::{Error, SqlState, error};
use syntax::charset::Charset;
use tokio::task::JoinHandle;

use super::input::{CopyChunk, Input};
use super::printer::ResultPrinter;
use super::report::{Failure, Location, print_diagnostic, print_message};
use crate::client::message::{Message, reply, request};
use crate::client::raw::RawConnection;
use crate::signals::Signals;

/// What a statement needs while it runs.
pub(super) struct Execution<'a> {
    pub(super) connection: &'a mut RawConnection,
    pub(super) interrupts: &'a mut Signals,
    pub(super) input: &'a mut Input,
    pub(super) printer: ResultPrinter<'a>,
    pub(super) location: Location,
}

/// The state of a running statement.
#[derive(Default)]
struct Progress {
    /// Whether the server is waiting for COPY data.
    is_copying: bool,
    is_interrupted: bool,
    cancel_request: Option<JoinHandle<()>>,
    /// The first failure.
    failure: Option<Failure>,
}

impl Execution<'_> {
    pub(super) async fn run(mut self, statement: &str) -> Result<(), Failure> {
        self.check_connection().map_err(|error| error.with_detail("The statement was not sent."))?;
        self.connection.send_query(statement)?;
        let mut progress = Progress::default();
        let received = self.receive_replies(&mut progress).await;
        let flushed = self.printer.flush();
        received?;
        // A request that arrived late could cancel the next statement.
        if let Some(request) = progress.cancel_request {
            let _ = request.await;
        }
        match progress.failure {
            Some(Failure::Error(error, _)) if progress.is_interrupted && error.state() == SqlState::QueryCanceled => {
                print_diagnostic("ERROR", &error, &self.location);
                Err(Failure::Interrupted)
            }
            Some(failure) => Err(failure),
            None if progress.is_interrupted => {
                print_message("The statement completed before it could be canceled. Its output may be incomplete.");
                Err(Failure::Interrupted)
            }
            None => Ok(flushed?),
        }
    }

    /// Reads what arrived while the session was idle, and fails if the server has closed the connection.
    fn check_connection(&mut self) -> model::Result<()> {
        loop {
            while let Some(message) = self.connection.next_message()? {
                print_notice(&message, self.connection.channel.charset(), &Location::default());
            }
            let Some(exchanged) = self.connection.exchange().now_or_never() else { return Ok(()) };
            exchanged?;
        }
    }

    async fn receive_replies(&mut self, progress: &mut Progress) -> Result<(), Failure> {
        loop {
            while let Some(message) = self.connection.next_message().map_err(mark_outcome_unknown)? {
                if message.kind() == reply::READY {
                    return Ok(());
                }
                self.handle_reply(&message, progress)?;
            }
            self.printer.flush()?;
            // Lets the runtime deliver a signal even if rows arrive without a pause.
            tokio::task::yield_now().await;
            let wants_data = progress.is_copying && self.connection.channel.is_flushed;
            tokio::select! {
                biased;
                () = self.interrupts.receive() => self.interrupt(progress)?,
                exchanged = self.connection.exchange() => exchanged.map_err(mark_outcome_unknown)?,
                chunk = self.input.read_copy_data(), if wants_data => match chunk {
                    Ok(chunk) => self.send_copy_data(&chunk, progress).await?,
                    Err(Failure::Interrupted) => self.interrupt(progress)?,
                    Err(failure) => self.abort_copy(Some(failure), progress),
                },
            }
        }
    }

    fn handle_reply(&mut self, message: &Message, progress: &mut Progress) -> std::io::Result<()> {
        let charset = self.connection.channel.charset();
        match message.kind() {
            reply::ERROR => {
                progress.is_copying = false;
                progress.failure.get_or_insert_with(|| message.statement_error(charset).into());
            }
            reply::NOTICE | reply::NOTIFICATION => {
                self.printer.flush()?;
                print_notice(message, charset, &self.location);
            }
            reply::COPY_IN if progress.is_interrupted => self.abort_copy(None, progress),
            reply::COPY_IN => match self.input.begin_copy(message.body().first() == Some(&1)) {
                Ok(()) => progress.is_copying = true,
                Err(error) => self.abort_copy(Some(error.into()), progress),
            },
            _ if progress.is_interrupted => {}
            _ => self.printer.print(message, charset)?,
        }
        Ok(())
    }

    async fn send_copy_data(&mut self, chunk: &CopyChunk, progress: &mut Progress) -> model::Result<()> {
        self.connection.channel.send(&Message::new(request::COPY_DATA, &chunk.data));
        if chunk.is_last {
            // Ctrl-C also ends the program that feeds the pipe, and its partial data must not be committed.
            if self.interrupts.take_pending().await {
                return self.interrupt(progress);
            }
            self.connection.channel.send(&Message::new(request::COPY_DONE, &[]));
            progress.is_copying = false;
        }
        Ok(())
    }

    fn abort_copy(&mut self, cause: Option<Failure>, progress: &mut Progress) {
        self.connection.channel.send(&Message::new(request::COPY_FAIL, b"canceled by the client\0"));
        (progress.is_copying, progress.failure) = (false, cause);
    }

    /// Cancels the statement on the first Ctrl-C, and gives up the connection on the second.
    fn interrupt(&mut self, progress: &mut Progress) -> model::Result<()> {
        if std::mem::replace(&mut progress.is_interrupted, true) {
            return Err(mark_outcome_unknown(self.connection.close("closed by a second Ctrl-C")));
        }
        if progress.is_copying {
            self.abort_copy(None, progress);
        } else {
            print_message("Canceling the statement. Press Ctrl-C again to close the connection.");
            progress.cancel_request = Some(self.connection.spawn_cancel_request());
        }
        Ok(())
    }
}

fn mark_outcome_unknown(loss: Error) -> Error {
    error!(StatementCompletionUnknown, "{loss}")
        .with_detail("The outcome is unknown: the statement may or may not have taken effect.")
        .with_hint("Check its effect before you run it again.")
}

/// Prints a message if it is a notice or a notification.
pub(super) fn print_notice(message: &Message, charset: Charset, location: &Location) {
    let mut fields = message.fields(charset);
    if message.kind() == reply::NOTICE {
        print_diagnostic(&message.severity(), &message.statement_error(charset), location);
    } else if message.kind() == reply::NOTIFICATION
        && let (Some(sender), Some(channel), Some(payload)) = (fields.int32(), fields.string(), fields.string())
    {
        print_message(&format!("Notification \"{channel}\" with payload \"{payload}\" from session {sender}."));
    }
}
