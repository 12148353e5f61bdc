//! One record of the audit log, and its format.

use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::json;
use sql::session::summary::StatementSummary;

/// The SQLSTATE of an action that succeeded.
pub(super) const SUCCESS: &str = "00000";
/// The maximum total length of the names in one record.
const OBJECTS_BYTES_MAX: usize = 4096;

/// An event without its time. Equal records are repetitions of each other.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct Record {
    /// The user who logged in.
    pub(super) user: Option<String>,
    /// The role that the user chose with SET ROLE.
    pub(super) role: Option<String>,
    pub(super) address: Option<String>,
    pub(super) protocol: Option<&'static str>,
    /// The backend process ID, which connects the statements of one session.
    pub(super) pid: Option<i32>,
    pub(super) database: Option<String>,
    pub(super) action: &'static str,
    pub(super) objects: Vec<String>,
    pub(super) rights: Vec<&'static str>,
    /// The outcome, or `None` for a statement that is about to run.
    pub(super) sqlstate: Option<&'static str>,
}

impl Record {
    pub(super) fn new(action: &'static str, sqlstate: Option<&'static str>) -> Self {
        Self { action, sqlstate, ..Self::default() }
    }

    /// Sets the objects and the rights. Objects that exceed [`OBJECTS_BYTES_MAX`] are replaced by their number.
    pub(super) fn with_summary(self, StatementSummary { mut objects, rights }: StatementSummary) -> Self {
        let mut bytes = 0;
        let excess = objects.iter().position(|name| {
            bytes += name.len();
            bytes > OBJECTS_BYTES_MAX
        });
        if let Some(first) = excess {
            let omitted = objects.drain(first..).len();
            objects.push(format!("({omitted} more)"));
            objects.shrink_to_fit();
        }
        Self { objects, rights, ..self }
    }

    /// Adds objects that the statement has affected without naming them.
    pub(super) fn with_objects(mut self, mut more: std::collections::BTreeSet<String>) -> Self {
        if more.is_empty() {
            return self;
        }
        more.extend(self.objects.drain(..));
        let rights = std::mem::take(&mut self.rights);
        self.with_summary(StatementSummary { objects: more.into_iter().collect(), rights })
    }

    /// Formats `count` occurrences of the record as a line of JSON.
    pub(super) fn format_line(&self, time: SystemTime, count: u64) -> String {
        let time_ms = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as i64;
        let line = json!({
            "time": archive::format_time_ms(time_ms).replace(' ', "T").replace("+00", "Z"),
            "user": self.user,
            "role": self.role,
            "address": self.address,
            "protocol": self.protocol,
            "pid": self.pid,
            "database": self.database,
            "action": self.action,
            "objects": self.objects,
            "rights": self.rights,
            "sqlstate": self.sqlstate,
            "count": count,
        });
        format!("{line}\n")
    }
}
