//! A mock backend and its sessions, for the tests of the protocol.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use arrow::array::{ArrayRef, Int32Array, RecordBatch, StringArray};
use arrow::datatypes::{DataType, Field, Schema};
use futures::future::BoxFuture;
use model::catalog::User;
use model::{Result, error, fail};
use sql::copy::CopyIn;
use sql::session::NamedStatement;
use sql::statement::Login;
use sql::values::{Notice, Outcome, Parameter, Rows, TransactionStatus};
use syntax::pgtype::{OutputColumn, PgType};
use syntax::pgvalue::{CopyFormat, ValueSettings};

use crate::wire::backend::{Backend, StatementDescription, WireSession};

/// A mock session. Its statements are keywords, such as `rows n`, `forever`, `fail`, `panic`, `copy n` and `echo`.
pub(super) struct MockSession {
    status: TransactionStatus,
    implicit: bool,
    statements: HashMap<String, NamedStatement>,
    log: Vec<&'static str>,
    timeout: Option<Duration>,
    notices: Vec<Notice>,
    changes: Vec<(String, String)>,
}

fn rows(count: usize) -> Rows {
    let schema =
        Arc::new(Schema::new(vec![Field::new("n", DataType::Int32, true), Field::new("t", DataType::Utf8, true)]));
    let batch_of = {
        let schema = Arc::clone(&schema);
        move |from: usize, to: usize| {
            let numbers: ArrayRef = Arc::new((from..to).map(|n| Some(n as i32)).collect::<Int32Array>());
            let texts: ArrayRef = Arc::new((from..to).map(|n| Some(format!("t{n}"))).collect::<StringArray>());
            RecordBatch::try_new(Arc::clone(&schema), vec![numbers, texts]).unwrap()
        }
    };
    let starts: Vec<usize> = (0..count).step_by(2).collect();
    let batches = starts.into_iter().map(move |start| Ok(batch_of(start, (start + 2).min(count))));
    let columns = Arc::from(vec![OutputColumn::new("n", PgType::INT4), OutputColumn::new("t", PgType::TEXT)]);
    Rows { columns, schema, stream: Box::pin(futures::stream::iter(batches)), tag: "SELECT", binary: false }
}

impl WireSession for MockSession {
    type Parsed = String;
    type Prepared = String;

    fn parse(&mut self, text: &str) -> Result<Vec<String>> {
        if text.contains("syntax error") {
            return Err(error!(SyntaxError, "syntax error at or near \"error\"").at(8).with_hint("Write it well."));
        }
        let statements =
            text.split(';').map(str::trim).filter(|statement| !statement.is_empty() && !statement.starts_with("--"));
        Ok(statements.map(str::to_owned).collect())
    }

    fn prepare<'a>(&'a mut self, parsed: String, _types: &'a [u32]) -> BoxFuture<'a, Result<String>> {
        Box::pin(async move { Ok(parsed) })
    }

    fn describe(&self, prepared: &String) -> StatementDescription {
        let columns = prepared.starts_with("rows").then(|| rows(0).columns);
        StatementDescription { parameters: if prepared == "echo" { vec![PgType::TEXT] } else { vec![] }, columns }
    }

    fn execute<'a>(&'a mut self, prepared: &'a String, parameters: Vec<Parameter>) -> BoxFuture<'a, Result<Outcome>> {
        Box::pin(async move {
            if self.status == TransactionStatus::Failed && prepared != "commit" {
                fail!(InFailedSqlTransaction, "current transaction is aborted");
            }
            let mut words = prepared.split(' ');
            let number = |word: Option<&str>| word.and_then(|word| word.parse().ok()).unwrap_or(0);
            Ok(match words.next().unwrap_or_default() {
                "rows" => Outcome::Rows(rows(number(words.next()))),
                "copy" => {
                    let format = CopyFormat::Text { delimiter: b'\t', null: "\\N".to_owned(), header: false };
                    Outcome::CopyOut(rows(number(words.next())), format, None)
                }
                "binary" => Outcome::CopyOut(rows(number(words.next())), CopyFormat::Binary, None),
                "forever" => std::future::pending().await,
                "fail" => fail!(UndefinedTable, "no such table"),
                "panic" => panic!("a defect"),
                "begin" => {
                    self.status = TransactionStatus::InBlock;
                    Outcome::Command("BEGIN".to_owned())
                }
                "commit" => {
                    self.status = TransactionStatus::Idle;
                    Outcome::Command("COMMIT".to_owned())
                }
                "notice" => {
                    self.notices.push(Notice { severity: "NOTICE", code: "00000", message: "hear".to_owned() });
                    self.changes.push(("TimeZone".to_owned(), "UTC".to_owned()));
                    Outcome::Command("SET".to_owned())
                }
                "echo" => {
                    let value = parameters[0].value.clone().unwrap_or_default();
                    Outcome::Command(String::from_utf8(value.to_vec()).unwrap())
                }
                other => Outcome::Command(other.to_uppercase()),
            })
        })
    }

    fn finish_copy(&mut self, _copy: CopyIn) -> BoxFuture<'_, Result<String>> {
        Box::pin(async move { Ok("COPY 0".to_owned()) })
    }

    fn begin_implicit(&mut self) {
        if !std::mem::replace(&mut self.implicit, true) {
            self.log.push("begin");
        }
    }

    fn end_implicit(&mut self, ok: bool) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.implicit = false;
            self.log.push(if ok { "commit" } else { "rollback" });
            self.changes.push(("implicit".to_owned(), self.log.join(" ")));
            Ok(())
        })
    }

    fn fail(&mut self) {
        if self.status == TransactionStatus::InBlock {
            self.status = TransactionStatus::Failed;
        }
    }

    fn status(&self) -> TransactionStatus {
        self.status
    }

    fn settings(&self) -> Arc<ValueSettings> {
        Arc::default()
    }

    fn statement_timeout(&self) -> Option<Duration> {
        self.timeout
    }

    fn reported_parameters(&self) -> Vec<(String, String)> {
        vec![("server_version".to_owned(), "15.0".to_owned())]
    }

    fn take_parameter_changes(&mut self) -> Vec<(String, String)> {
        std::mem::take(&mut self.changes)
    }

    fn take_notices(&mut self) -> Vec<Notice> {
        std::mem::take(&mut self.notices)
    }

    fn database(&self) -> &str {
        "postgres"
    }

    fn idle_timeout(&self) -> Option<Duration> {
        None
    }

    fn store_statement(&mut self, name: &str, text: &str, types: &[u32], _: &[PgType]) -> Result<u64> {
        let number = self.statements.len() as u64 + 1;
        self.statements.insert(
            name.to_owned(),
            NamedStatement { text: text.to_owned(), types: types.to_vec(), number, info: Arc::default() },
        );
        Ok(number)
    }

    fn stored_statement(&self, name: &str) -> Option<&NamedStatement> {
        self.statements.get(name)
    }

    fn remove_statement(&mut self, name: &str) {
        self.statements.remove(name);
    }

    fn cursor(&self, name: &str) -> Option<(Arc<[OutputColumn]>, bool)> {
        (name == "sqlcursor").then(|| (rows(0).columns, false))
    }

    fn fetch_portal<'a>(&'a mut self, _name: &'a str, limit: Option<u64>) -> BoxFuture<'a, Result<Rows>> {
        Box::pin(async move { Ok(rows(limit.unwrap_or(5) as usize)) })
    }

    fn close_portal(&mut self, _name: &str) {}
}

/// A mock backend with two users, `root` and `secret`.
pub(super) struct MockBackend {
    pub(super) timeout: Option<Duration>,
}

fn user(name: &str, password: Option<&str>) -> User {
    User {
        name: name.to_owned(),
        password: password.map(|password| crate::wire::auth::derive_verifier(password).unwrap()),
        superuser: true,
        enabled: true,
        sysinfo: true,
        createdb: true,
        created_ms: 0,
    }
}

impl Backend for MockBackend {
    type Session = MockSession;

    fn user(&self, name: &str) -> Option<User> {
        match name {
            "root" => Some(user("root", None)),
            "secret" => Some(user("secret", Some("pw"))),
            _ => None,
        }
    }

    fn open_session(&self, login: Login) -> BoxFuture<'_, Result<MockSession>> {
        Box::pin(async move {
            if login.database == "absent" {
                fail!(InvalidCatalogName, "database \"absent\" does not exist");
            }
            Ok(MockSession {
                status: TransactionStatus::Idle,
                implicit: false,
                statements: HashMap::new(),
                log: Vec::new(),
                timeout: self.timeout,
                notices: Vec::new(),
                changes: Vec::new(),
            })
        })
    }
}
