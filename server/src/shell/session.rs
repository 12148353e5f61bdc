//! The loop that reads and runs entries, and the state that lasts from one entry to the next.

use std::io::{self, BufWriter};
use std::time::Instant;

use model::error;
use sql::values::TransactionStatus;
use syntax::message::MESSAGE_BYTES_MAX;
use syntax::statement::ParserOptions;
use tokio::signal::unix::SignalKind;

use super::args::{OutputOptions, ShellArgs};
use super::command::{HELP, LIST_RELATIONS, ShellCommand, translate_word};
use super::execution::{Execution, print_notice};
use super::input::Input;
use super::printer::ResultPrinter;
use super::report::{Failure, Location, print_message};
use super::splitter::{Entry, Splitter};
use super::table::escape_controls;
use super::terminal::Terminal;
use crate::client::message::reply;
use crate::client::raw::RawConnection;
use crate::client::{ClientConfig, parse_config};
use crate::signals::Signals;
use crate::stdio;

/// A running shell.
pub(super) struct ShellSession {
    /// Its database follows USE and `\c`.
    config: ClientConfig,
    connection: RawConnection,
    interrupts: Signals,
    splitter: Splitter,
    parser_options: ParserOptions,
    output: OutputOptions,
    shows_timing: bool,
    has_quit: bool,
}

impl ShellSession {
    pub(super) async fn connect(args: &ShellArgs) -> model::Result<Self> {
        let mut config = parse_config(&args.connection.server)?;
        if let Some(database) = &args.database {
            config.login.dbname(database);
        }
        if config.login.get_application_name().is_none() {
            config.login.application_name("marigraph sql");
        }
        Ok(Self {
            connection: RawConnection::connect(&config).await?,
            config,
            interrupts: Signals::catch(&[SignalKind::interrupt()]).map_err(model::Error::internal)?,
            splitter: Splitter::default(),
            parser_options: ParserOptions::default(),
            output: args.output.clone(),
            shows_timing: args.timing,
            has_quit: false,
        })
    }

    /// Runs scripts up to their first error.
    pub(super) async fn run_scripts(&mut self, inputs: Vec<Input>) -> Result<(), Failure> {
        for mut input in inputs {
            self.run_input(&mut input).await?;
            if let Some(entry) = std::mem::take(&mut self.splitter).finish() {
                self.run_entry(&entry, &mut input).await?;
            }
        }
        if self.is_in_transaction() {
            let error = error!(ActiveSqlTransaction, "the input ended in an open transaction, which is rolled back");
            return Err(error.with_hint("End the transaction with COMMIT or ROLLBACK.").into());
        }
        Ok(())
    }

    /// Runs what the user types, until `\q` or Ctrl-D.
    pub(super) async fn run_terminal(&mut self, terminal: Terminal) -> Result<(), Failure> {
        self.announce_connection();
        print_message(r"Type \? for help, and \q to quit.");
        let mut input = Input::Terminal(Box::new(terminal));
        while let Err(failure) = self.run_input(&mut input).await {
            if matches!(failure, Failure::Stream(_)) {
                return Err(failure);
            }
            let _ = failure.report();
            let rest = std::mem::take(&mut self.splitter).into_rest();
            if let Input::Terminal(terminal) = &mut input
                && terminal.discard_rest(rest)
            {
                print_message("The rest of the input was not run.");
            }
            if self.connection.is_lost {
                print_message(
                    r"The session has ended, with its settings and any open transaction. Enter \c to reconnect.",
                );
            }
        }
        if self.is_in_transaction() {
            print_message("WARNING:  the open transaction is rolled back");
        }
        Ok(())
    }

    /// Runs entries until the input ends or one fails. An unfinished statement stays in the splitter.
    async fn run_input(&mut self, input: &mut Input) -> Result<(), Failure> {
        while !self.has_quit {
            self.refresh_parser_options().await?;
            if let Some(entry) = self.splitter.next_entry(self.parser_options) {
                self.run_entry(&entry, input).await?;
                continue;
            }
            let is_terminal = matches!(input, Input::Terminal(_));
            let prompt = if is_terminal { self.format_prompt() } else { String::new() };
            let line = tokio::select! {
                biased;
                () = self.interrupts.receive() => return Err(Failure::Interrupted),
                line = input.read_line(&prompt, self.connection.channel.charset()) => line?,
            };
            let Some((line, number)) = line else { break };
            // A terminal without line editing reports Ctrl-C as a signal, which applies to the earlier lines.
            if is_terminal && self.interrupts.take_pending().await {
                self.splitter = Splitter::default();
            }
            if self.splitter.pending_bytes() + line.len() > MESSAGE_BYTES_MAX {
                let error = error!(StatementTooComplex, "the statement is longer than {} MiB", MESSAGE_BYTES_MAX >> 20);
                return Err(Failure::from(error).at_line(input.name(), number));
            }
            let command = if is_terminal && self.splitter.is_idle() { translate_word(&line) } else { None };
            self.splitter.push_line(command.map_or(line, str::to_owned), number);
        }
        Ok(())
    }

    async fn run_entry(&mut self, entry: &Entry, input: &mut Input) -> Result<(), Failure> {
        if self.interrupts.take_pending().await {
            return Err(Failure::Interrupted);
        }
        if let Input::Terminal(terminal) = input {
            terminal.remember(entry);
        }
        let outcome = if entry.is_command() {
            self.run_command(entry, input).await
        } else {
            self.run_statement(&entry.text, entry.line, input).await
        };
        outcome.map_err(|failure| failure.at_entry(input.name(), entry))
    }

    async fn run_command(&mut self, entry: &Entry, input: &mut Input) -> Result<(), Failure> {
        let is_terminal = matches!(input, Input::Terminal(_));
        match ShellCommand::parse(&entry.text)? {
            ShellCommand::Quit => self.has_quit = true,
            ShellCommand::Help => stdio::print_status(HELP),
            ShellCommand::ListDatabases => self.run_statement("SHOW USER DATABASES", entry.line, input).await?,
            ShellCommand::Expanded(value) => {
                self.output.expanded = value.unwrap_or(!self.output.expanded);
                if is_terminal {
                    print_message(if self.output.expanded {
                        "Expanded display is on."
                    } else {
                        "Expanded display is off."
                    });
                }
            }
            ShellCommand::List { only_tables } => {
                // Unlike the catalogs, SHOW reports a database that has been dropped.
                self.query_value("SHOW STABLES LIKE ''").await?;
                let condition = if only_tables { " AND c.relkind IN ('r', 'p')" } else { "" };
                self.run_statement(&format!("{LIST_RELATIONS}{condition} ORDER BY 1, 2"), entry.line, input).await?;
            }
            ShellCommand::Describe(table) => {
                self.run_statement(&format!("DESCRIBE {table}"), entry.line, input).await?
            }
            ShellCommand::Connect(database) => {
                self.reconnect(database).await?;
                if is_terminal {
                    self.announce_connection();
                }
            }
            ShellCommand::Timing(value) => {
                self.shows_timing = value.unwrap_or(!self.shows_timing);
                if is_terminal {
                    print_message(if self.shows_timing { "Timing is on." } else { "Timing is off." });
                }
            }
        }
        Ok(())
    }

    async fn run_statement(&mut self, statement: &str, line: u64, input: &mut Input) -> Result<(), Failure> {
        let began = Instant::now();
        let mut out = BufWriter::new(io::stdout());
        let execution = Execution {
            connection: &mut self.connection,
            interrupts: &mut self.interrupts,
            printer: ResultPrinter::new(&mut out, &self.output),
            location: Location::new(input.name(), line),
            input,
        };
        execution.run(statement).await?;
        if self.shows_timing {
            print_message(&format!("Time: {:.3} ms", began.elapsed().as_secs_f64() * 1000.0));
        }
        if statement.get(..3).is_some_and(|verb| verb.eq_ignore_ascii_case("use")) {
            let database = self.query_value("SELECT current_database()").await?;
            self.config.login.dbname(database);
        }
        Ok(())
    }

    /// Replaces the session with a new one. If that fails, the old one continues.
    async fn reconnect(&mut self, database: Option<String>) -> Result<(), Failure> {
        // The empty query finds out whether the transaction's server is still there.
        if self.is_in_transaction() && self.connection.query("").await.is_ok() {
            let error = error!(ActiveSqlTransaction, "\\c cannot be used in an open transaction");
            return Err(error.with_hint("Run COMMIT or ROLLBACK first.").into());
        }
        let mut config = self.config.clone();
        if let Some(database) = database {
            config.login.dbname(database);
        }
        self.connection = tokio::select! {
            connection = RawConnection::connect(&config) => connection?,
            () = self.interrupts.receive() => return Err(Failure::Interrupted),
        };
        self.config = config;
        Ok(())
    }

    /// Follows the session's lexical rules. The server does not report `double_quotes`, so it is queried for the few
    /// lines on which it matters.
    async fn refresh_parser_options(&mut self) -> model::Result<()> {
        self.parser_options.backslash_escapes = !self.connection.channel.is_on("standard_conforming_strings");
        let can_query = self.connection.status != TransactionStatus::Failed;
        if can_query && self.parser_options.backslash_escapes && self.splitter.depends_on_double_quotes() {
            self.parser_options.double_quotes_are_strings = self.query_value("SHOW double_quotes").await? == "string";
        }
        Ok(())
    }

    async fn query_value(&mut self, query: &str) -> model::Result<String> {
        let replies = self.connection.query(query).await?;
        let charset = self.connection.channel.charset();
        replies.iter().for_each(|message| print_notice(message, charset, &Location::default()));
        let row = replies.iter().find(|message| message.kind() == reply::DATA_ROW);
        Ok(row.and_then(|row| row.fields(charset).values()?.pop()?).unwrap_or_default())
    }

    fn is_in_transaction(&self) -> bool {
        !self.connection.is_lost && self.connection.status != TransactionStatus::Idle
    }

    fn database(&self) -> &str {
        self.config.login.get_dbname().unwrap_or_default()
    }

    fn announce_connection(&self) {
        let address = &self.connection.address;
        let user = self.config.login.get_user().unwrap_or_default();
        print_message(&format!("Connected to database \"{}\" on {address} as user \"{user}\".", self.database()));
    }

    fn format_prompt(&self) -> String {
        let status = match self.connection.status {
            _ if self.connection.is_lost => "?",
            TransactionStatus::Idle => "",
            TransactionStatus::InBlock => "*",
            TransactionStatus::Failed => "!",
        };
        escape_controls(format!("{}{}{status}> ", self.database(), self.splitter.prompt_mark()))
    }
}
