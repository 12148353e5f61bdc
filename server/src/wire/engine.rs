//! Implements the protocol's backend traits with the SQL engine, and with the users in the catalog.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use model::Result;
use model::catalog::User;
use sql::catalogs::session_objects::CursorInfo;
use sql::copy::CopyIn;
use sql::session::{Engine, Kept, Login, Notice, Outcome, Parameter, Prepared, Rows, Session, TransactionStatus};
use syntax::pgtype::{OutputColumn, PgType};
use syntax::pgvalue::ValueSettings;
use syntax::statement::{Parsed, Statement};

use super::backend::{Backend, Shape, WireSession};
use super::charset::Charset;

/// The production backend, which opens sessions on one SQL engine.
pub(crate) struct EngineBackend {
    pub(crate) engine: Arc<Engine>,
}

impl Backend for EngineBackend {
    type Session = Session;

    fn user(&self, name: &str) -> Option<User> {
        self.engine.plane().catalog().users.get(name).cloned()
    }

    fn room(&self, bytes: usize) -> Result<Box<dyn Send>> {
        self.engine.memory().message(bytes)
    }

    fn open(&self, login: Login) -> BoxFuture<'_, Result<Session>> {
        Box::pin(self.engine.session(login))
    }
}

impl WireSession for Session {
    type Parsed = Parsed;
    type Prepared = Arc<Prepared>;

    fn parse(&mut self, text: &str) -> Result<Vec<Parsed>> {
        Self::parse(self, text)
    }

    fn parse_to_run<'a>(&'a mut self, text: &'a mut String) -> BoxFuture<'a, Result<Vec<Parsed>>> {
        Box::pin(Self::parse_to_run(self, text))
    }

    fn recall(&mut self, text: &str) -> Option<Parsed> {
        Self::recall(self, text)
    }

    fn rest(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(Self::rest(self))
    }

    fn prepare<'a>(&'a mut self, parsed: Parsed, types: &'a [u32]) -> BoxFuture<'a, Result<Arc<Prepared>>> {
        Box::pin(async move { Self::prepare(self, parsed, types).await.map(Arc::new) })
    }

    fn prepare_text<'a>(&'a mut self, text: &'a str, types: &'a [u32]) -> BoxFuture<'a, Result<Option<Arc<Prepared>>>> {
        Box::pin(Self::prepare_text(self, text, types))
    }

    fn shape(&self, prepared: &Arc<Prepared>) -> Shape {
        Shape { parameters: prepared.parameters.clone(), columns: prepared.columns.clone() }
    }

    fn execute<'a>(
        &'a mut self,
        prepared: &'a Arc<Prepared>,
        parameters: Vec<Parameter>,
    ) -> BoxFuture<'a, Result<Outcome>> {
        Box::pin(Self::execute(self, prepared, parameters))
    }

    fn execute_at_once(&mut self, prepared: &Arc<Prepared>, parameters: &[Parameter]) -> Option<Result<Outcome>> {
        Self::execute_at_once(self, prepared, parameters)
    }

    fn run_once(&mut self, parsed: Parsed) -> BoxFuture<'_, Result<Outcome>> {
        Box::pin(Self::run_once(self, parsed))
    }

    fn finish_copy(&mut self, copy: CopyIn) -> BoxFuture<'_, Result<String>> {
        Box::pin(Self::finish_copy(self, copy))
    }

    fn begin_implicit(&mut self) {
        Self::begin_implicit(self);
    }

    fn end_implicit(&mut self, ok: bool) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            if ok {
                return Self::end_implicit(self).await;
            }
            Self::fail(self);
            Ok(())
        })
    }

    fn fail(&mut self) {
        Self::fail(self);
    }

    fn status(&self) -> TransactionStatus {
        Self::status(self)
    }

    fn database(&self) -> &str {
        Self::database(self)
    }

    fn settings(&self) -> Arc<ValueSettings> {
        Arc::new(self.value_settings())
    }

    fn charset(&self) -> Charset {
        Charset::of(Self::settings(self).get("client_encoding").unwrap_or_default())
    }

    fn statement_timeout(&self) -> Option<Duration> {
        Self::settings(self).statement_timeout()
    }

    fn idle_timeout(&self) -> Option<Duration> {
        Self::settings(self).idle_timeout(Self::status(self) != TransactionStatus::Idle)
    }

    fn reported(&self) -> Vec<(String, String)> {
        Self::settings(self).reported()
    }

    fn take_parameter_changes(&mut self) -> Vec<(String, String)> {
        Self::take_parameter_changes(self)
    }

    fn take_notices(&mut self) -> Vec<Notice> {
        Self::take_notices(self)
    }

    fn keep(&mut self, name: &str, text: &str, types: &[u32], parameters: &[PgType]) -> Result<u64> {
        Self::keep(self, name, text, types, parameters)
    }

    fn kept(&self, name: &str) -> Option<&Kept> {
        Self::kept(self, name)
    }

    fn forget(&mut self, name: &str) {
        Self::forget(self, name);
    }

    fn cursor(&self, name: &str) -> Option<(Arc<[OutputColumn]>, bool)> {
        Self::cursor(self, name)
    }

    fn fetch_portal<'a>(&'a mut self, name: &'a str, limit: Option<u64>) -> BoxFuture<'a, Result<Rows>> {
        Box::pin(Self::fetch_portal(self, name, limit))
    }

    fn close_portal(&mut self, name: &str) {
        Self::close_portal(self, name);
    }

    fn names_cursor(parsed: &Parsed) -> Option<&str> {
        match &parsed.statement {
            Statement::Fetch { cursor, .. } => Some(cursor),
            Statement::Close(cursor) => cursor.as_deref(),
            _ => None,
        }
    }

    fn open_cursor(&mut self, name: &str, rows: Rows, info: Option<Arc<CursorInfo>>) {
        Self::open_cursor(self, name, rows, info);
    }

    fn list_portal(&self, name: &str, statement: &str) -> Option<Arc<CursorInfo>> {
        Some(self.list_cursor(name, Arc::from(statement), false, false))
    }
}
