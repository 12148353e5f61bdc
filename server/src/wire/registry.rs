//! The registry of sessions. It tracks their activity, holds the process ids and secret keys for cancel requests, and
//! enforces the connection limit.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{SystemTime, UNIX_EPOCH};

use model::connection::{CancelScope, Connection, Connections, State};
use model::statements::{StatementStatistics, StatisticsRequest};
use model::{DnodeId, Error, Result};
use parking_lot::Mutex;
use sql::statement::Login;
use sql::values::TransactionStatus;
use sql_context::catalogs::SessionObserver;
use tokio::sync::Notify;

use super::connection_limits::{Applicant, ConnectionCounts};
use crate::statistics::StatementLog;

/// The maximum bytes of a statement that other sessions can see, like PostgreSQL's `track_activity_query_size`.
const TRACKED_QUERY_BYTES_MAX: usize = 1024;

const NO_REQUEST: u8 = 0;
const CANCEL: u8 = 1;
const TERMINATE: u8 = 2;

/// The pending request, if any, to cancel a connection's statement or to terminate the connection.
#[derive(Default)]
pub(crate) struct CancelSignal {
    requested: AtomicU8,
    notify: Notify,
    /// The error to send when the connection is terminated, for example because its user was disabled. If unset, the
    /// client gets the standard "administrator command" error.
    reason: OnceLock<Error>,
}

impl CancelSignal {
    fn request(&self, what: u8) {
        self.requested.fetch_max(what, Ordering::AcqRel);
        self.notify.notify_waiters();
    }

    /// Returns the error that tells the client why its connection ends.
    pub(crate) fn termination_error(&self) -> Error {
        self.reason.get().cloned().unwrap_or_else(super::guard::shutting_down)
    }

    /// Discards a cancel request that arrived while nothing was running.
    pub(crate) fn clear(&self) {
        let _ = self.requested.compare_exchange(CANCEL, NO_REQUEST, Ordering::AcqRel, Ordering::Acquire);
    }

    /// Returns whether a request to cancel or to terminate is pending.
    pub(crate) fn is_requested(&self) -> bool {
        self.requested.load(Ordering::Acquire) != NO_REQUEST
    }

    /// Waits for a request to stop the statement.
    pub(crate) async fn until_requested(&self) {
        self.wait_for(CANCEL).await;
    }

    /// Waits for a request to end the connection.
    pub(crate) async fn until_terminated(&self) {
        self.wait_for(TERMINATE).await;
    }

    async fn wait_for(&self, what: u8) {
        loop {
            let notified = self.notify.notified();
            if self.requested.load(Ordering::Acquire) == what {
                return;
            }
            notified.await;
        }
    }
}

/// The current activity of a connection, as monitoring views show it.
#[derive(Default)]
pub(crate) struct Activity(Mutex<Connection>);

impl Activity {
    /// Records the start of a session.
    pub(crate) fn record_login(&self, login: &Login) {
        let mut shown = self.0.lock();
        let application = login.parameters.iter().find(|(name, _)| name == "application_name");
        *shown = Connection {
            dnode: DnodeId::default(),
            backend: login.backend,
            user: login.user.clone(),
            database: login.database.clone(),
            application: application.map(|(_, value)| value.clone()).unwrap_or_default(),
            address: login.address.clone(),
            encrypted: login.encrypted,
            login_ms: now_ms(),
            query_ms: now_ms(),
            query: String::new(),
            statement: 0,
            state: State::Idle,
        };
    }

    /// Records the start of a statement. Its text is truncated, and never includes a password.
    pub(crate) fn set_active(&self, query: &str) {
        let end = (0..=query.len().min(TRACKED_QUERY_BYTES_MAX)).rev().find(|at| query.is_char_boundary(*at));
        let query = &query[..end.unwrap_or(0)];
        let mut shown = self.0.lock();
        if shown.query != query {
            truncate_at_password(query).clone_into(&mut shown.query);
        }
        shown.query_ms = now_ms();
        shown.statement += 1;
        shown.state = State::Active;
    }

    /// Records that the connection is waiting for its client.
    pub(crate) fn set_idle(&self, status: TransactionStatus, database: &str) {
        let mut shown = self.0.lock();
        if shown.database != database {
            database.clone_into(&mut shown.database);
        }
        shown.state = match status {
            TransactionStatus::Idle => State::Idle,
            TransactionStatus::InBlock => State::InTransaction,
            TransactionStatus::Failed => State::Failed,
        };
    }

    /// Returns the span for the log messages of this session.
    pub(crate) fn connection_span(&self) -> tracing::Span {
        let shown = self.0.lock();
        tracing::warn_span!("connection", pid = shown.backend, user = shown.user, peer = shown.address)
    }

    /// Returns the span for the next statement. Its text is left out, because it may hold secrets.
    pub(crate) fn statement_span(&self) -> tracing::Span {
        let shown = self.0.lock();
        tracing::warn_span!("statement", number = shown.statement + 1, database = shown.database)
    }

    /// Records a change of `application_name`.
    pub(crate) fn set_application(&self, application: &str) {
        application.clone_into(&mut self.0.lock().application);
    }
}

/// Truncates a statement before its first password, which not even a superuser may see. It cuts before a string that
/// follows PASS or PASSWORD, and before the source URL of a replication link, which may contain a password.
pub(crate) fn truncate_at_password(query: &str) -> &str {
    let bytes = query.as_bytes();
    let password = find_word_ends(bytes, 0, ["pass", "password"]).find(|end| begins_with_string(&bytes[*end..]));
    let verb = find_word_ends(bytes, 0, ["create"]).chain(find_word_ends(bytes, 0, ["alter"])).min();
    let source = verb.and_then(|verb| find_word_ends(bytes, verb, ["replica"]).next()).and_then(|replica| {
        let ends = find_word_ends(bytes, replica, ["from"]).chain(find_word_ends(bytes, replica, ["source"]));
        let value = |end: usize| bytes[end..].trim_ascii_start();
        ends.filter(|end| begins_with_string(value(*end).strip_prefix(b"=").unwrap_or_else(|| value(*end)))).min()
    });
    password.into_iter().chain(source).min().map_or(query, |end| &query[..end])
}

/// Returns the end offsets of all occurrences of `words` from offset `from` on. The words must be in lower case and
/// start with the same letter.
fn find_word_ends<const N: usize>(bytes: &[u8], from: usize, words: [&'static str; N]) -> impl Iterator<Item = usize> {
    let is_name = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$') || !byte.is_ascii();
    let letter = words[0].as_bytes()[0];
    let starts = memchr::memchr2_iter(letter, letter.to_ascii_uppercase(), &bytes[from..]).map(move |at| from + at);
    starts.filter(move |at| !bytes[..*at].last().is_some_and(is_name)).filter_map(move |at| {
        let end = at + bytes[at..].iter().take_while(|byte| is_name(byte)).count();
        words.iter().any(|word| bytes[at..end].eq_ignore_ascii_case(word.as_bytes())).then_some(end)
    })
}

/// Returns whether `text` may start with a string literal, which could be a password that must be hidden. To be safe,
/// `E'…'`, `U&'…'`, `$$…$$`, `"…"` and comments count too.
fn begins_with_string(text: &[u8]) -> bool {
    let value = text.trim_ascii_start();
    let prefix = value.iter().take_while(|byte| byte.is_ascii_alphabetic() || **byte == b'&').count();
    matches!(value.first(), Some(b'"' | b'$' | b'-' | b'/')) || value.get(prefix) == Some(&b'\'')
}

fn now_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

/// The registry's record of one session.
#[derive(Default)]
struct Entry {
    /// `None` for an HTTP request. Those have a limit of their own.
    admitted: Option<Applicant>,
    secret: i32,
    cancel: Arc<CancelSignal>,
    activity: Arc<Activity>,
}

/// The registry of all connections that have logged in.
pub(crate) struct SessionRegistry {
    entries: Mutex<HashMap<i32, Entry>>,
    counts: Mutex<ConnectionCounts>,
    pub(crate) statements: StatementLog,
}

/// A session's slot in the registry, which counts towards the connection limit until it is dropped.
pub(crate) struct ConnectionSlot {
    pub(super) registry: Arc<SessionRegistry>,
    /// The process id that the client sees.
    pub(crate) pid: i32,
    /// The secret key for cancel requests.
    pub(crate) secret: i32,
    /// The pending request to cancel or to terminate.
    pub(crate) cancel: Arc<CancelSignal>,
    /// The activity that monitoring views show.
    pub(crate) activity: Arc<Activity>,
}

impl SessionRegistry {
    pub(crate) fn new(connections_max: usize, reserve: usize, slow_ms: u64) -> Self {
        Self {
            entries: Mutex::default(),
            counts: Mutex::new(ConnectionCounts::new(connections_max, reserve)),
            statements: StatementLog::new(slow_ms),
        }
    }

    /// Registers a new session, which counts toward the connection limit. `open_files` is the result of the caller's
    /// check that enough file descriptors are left.
    ///
    /// # Errors
    ///
    /// `TooManyConnections` at a connection limit or the open file limit.
    pub(crate) fn register(self: &Arc<Self>, applicant: Applicant, open_files: Result<()>) -> Result<ConnectionSlot> {
        let admitted = Some(self.counts.lock().admit(applicant, open_files)?);
        Ok(self.insert_entry(&mut self.entries.lock(), Entry { admitted, ..Entry::default() }))
    }

    /// Returns the message of an alert if all connections are taken.
    pub(crate) fn describe_pressure(&self) -> Option<String> {
        self.counts.lock().describe_pressure()
    }

    /// Registers the session of an HTTP request.
    pub(crate) fn register_request(self: &Arc<Self>) -> ConnectionSlot {
        self.insert_entry(&mut self.entries.lock(), Entry::default())
    }

    fn insert_entry(self: &Arc<Self>, entries: &mut HashMap<i32, Entry>, entry: Entry) -> ConnectionSlot {
        let pid = loop {
            let pid = rand::random_range(1..i32::MAX);
            if !entries.contains_key(&pid) {
                break pid;
            }
        };
        let secret = rand::random();
        let cancel = Arc::clone(&entry.cancel);
        let activity = Arc::clone(&entry.activity);
        entries.insert(pid, Entry { secret, ..entry });
        ConnectionSlot { registry: Arc::clone(self), pid, secret, cancel, activity }
    }

    /// Handles a cancel request. A request with a wrong key is silently ignored.
    pub(crate) fn cancel(&self, pid: i32, secret: i32) {
        if let Some(entry) = self.entries.lock().get(&pid).filter(|entry| entry.secret == secret) {
            entry.cancel.request(CANCEL);
        }
    }

    /// Calls `refusal` with the user name of each session. If it returns an error, the session is terminated with that
    /// error.
    pub(crate) fn end_sessions(&self, refusal: impl Fn(&str) -> Option<Error>) {
        for entry in self.entries.lock().values() {
            let shown = entry.activity.0.lock();
            if !shown.user.is_empty()
                && let Some(error) = refusal(&shown.user)
            {
                entry.cancel.reason.get_or_init(|| error);
                entry.cancel.request(TERMINATE);
            }
        }
    }

    /// Returns the number of sessions.
    pub(crate) fn len(&self) -> usize {
        self.entries.lock().len()
    }
}

impl SessionObserver for SessionRegistry {}

impl Connections for SessionRegistry {
    fn connections(&self) -> Vec<Connection> {
        let entries = self.entries.lock();
        let mut connections: Vec<Connection> = entries.values().map(|entry| entry.activity.0.lock().clone()).collect();
        // A connection that has not finished its login has no user yet.
        connections.retain(|connection| !connection.user.is_empty());
        connections.sort_by_key(|connection| (connection.login_ms, connection.backend));
        connections
    }

    fn statistics(&self, request: StatisticsRequest) -> StatementStatistics {
        self.statements.handle_request(request)
    }

    fn stop(&self, backend: i32, what: CancelScope) -> bool {
        let entries = self.entries.lock();
        let Some(entry) = entries.get(&backend) else { return false };
        match what {
            CancelScope::Session => entry.cancel.request(TERMINATE),
            CancelScope::Running => entry.cancel.request(CANCEL),
            CancelScope::Statement(number) => {
                // Hold the lock so that the statement cannot end between the check and the request, which would then
                // cancel the next statement.
                let shown = entry.activity.0.lock();
                if shown.state != State::Active || shown.statement != number {
                    return false;
                }
                entry.cancel.request(CANCEL);
            }
        }
        true
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut entries = self.registry.entries.lock();
        if let Some(admitted) = entries.remove(&self.pid).and_then(|entry| entry.admitted) {
            self.registry.counts.lock().release(&admitted);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_removed_from_query_text() {
        for (query, shown) in [
            ("ALTER USER u PASSWORD 'secret'", "ALTER USER u PASSWORD"),
            ("create user u pass'secret' sysinfo 1", "create user u pass"),
            ("SELECT 1; ALTER ROLE u ENCRYPTED Password\n E'secret'", "SELECT 1; ALTER ROLE u ENCRYPTED Password"),
            ("ALTER USER u PASS \"secret\"", "ALTER USER u PASS"),
            ("ALTER USER u PASSWORD $x$secret$x$", "ALTER USER u PASSWORD"),
            ("ALTER USER u PASSWORD /* ' */ 'secret'", "ALTER USER u PASSWORD"),
            ("ALTER USER password PASSWORD 'secret'", "ALTER USER password PASSWORD"),
            ("CREATE REPLICA r FROM 'postgresql://u:secret@a' DATABASE d", "CREATE REPLICA r FROM"),
            ("create replica from'host=a password=secret'", "create replica from"),
            (
                "ALTER REPLICA r SET (MODE = 'sync', SOURCE = 'u:secret@a')",
                "ALTER REPLICA r SET (MODE = 'sync', SOURCE",
            ),
        ] {
            assert_eq!(truncate_at_password(query), shown);
        }
        for plain in [
            "SELECT password, pass FROM t WHERE password = 'x'",
            "SELECT passing'x'",
            "SELECT replica FROM \"ins_replicas\" WHERE source = 'a'",
            "CREATE DATABASE d REPLICA 3 PRECISION 'us'",
            "ALTER USER u PASSWORD NULL",
            "p",
        ] {
            assert_eq!(truncate_at_password(plain), plain);
        }
    }
}
