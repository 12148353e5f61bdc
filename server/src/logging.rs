//! Sets up the server's log on standard error.

use std::fmt::{self, Debug, Write as _};
use std::io::{IsTerminal, Write as _};

use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::format::{DefaultFields, FormatFields, Writer};
use tracing_subscriber::layer::{Context, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer};

/// Fragments of the errors that the Raft library logs for calls to a group that has been stopped.
const STOPPED_GROUP: [&str; 3] = ["raft stopped", "failed to receive from RaftCore", "to RaftCore; when"];

/// The values of the setting `log_format`.
pub(crate) const FORMATS: [&str; 2] = ["text", "json"];

/// Starts logging what `filter` selects, and every panic, in one of the [`FORMATS`].
///
/// Spans have the level `warn`, so that the default filter shows where a warning comes from.
pub(crate) fn start(filter: &str, format: &str) {
    let filter = filter.parse::<EnvFilter>().unwrap_or_default();
    // A line that cannot be written is lost. Reporting that on stderr would panic, and the panic would be logged again.
    let lines = tracing_subscriber::fmt::layer().with_writer(std::io::stderr).log_internal_errors(false);
    let lines = match format {
        "json" => lines.json().with_current_span(false).boxed(),
        _ => lines.fmt_fields(EscapedFields).with_ansi(std::io::stderr().is_terminal()).boxed(),
    };
    tracing_subscriber::registry().with(lines).with(filter).with(HideStoppedGroups).init();
    supervisor::abort_on_critical_panics();
    let is_json = format == "json";
    std::panic::set_hook(Box::new(move |panic| {
        let trace = std::backtrace::Backtrace::force_capture();
        if is_json {
            tracing::error!("{panic}\n{trace}");
        } else {
            // The trace has no text of users, so it keeps its lines.
            tracing::error!("{panic}");
            let _ = std::io::stderr().write_all(trace.to_string().as_bytes());
        }
    }));
}

/// Formats the fields of events and spans with control characters escaped, so that no user's text can forge a line or
/// command a terminal.
struct EscapedFields;

impl<'w> FormatFields<'w> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'w>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        let needs_escape = |character: char| character.is_control() || matches!(character, '\u{2028}' | '\u{2029}');
        let mut written = 0;
        for (at, special) in text.match_indices(needs_escape) {
            write!(writer, "{}{}", &text[written..at], special.escape_default())?;
            written = at + special.len();
        }
        writer.write_str(&text[written..])
    }
}

/// A logging layer that hides the errors about calls to a stopped Raft group.
///
/// Such calls are normal during a shutdown, a move or DROP DATABASE, and their callers handle the result. A group that
/// stops because it has failed logs the cause in a separate error.
struct HideStoppedGroups;

impl<S: Subscriber> Layer<S> for HideStoppedGroups {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let metadata = event.metadata();
        if *metadata.level() != Level::ERROR || !metadata.target().starts_with("openraft") {
            return true;
        }
        let mut text = String::new();
        event.record(&mut |_: &Field, value: &dyn Debug| {
            let _ = write!(text, "{value:?}");
        });
        !STOPPED_GROUP.iter().any(|part| text.contains(part))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn calls_to_a_stopped_group_are_hidden_and_failures_are_not() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let log = tracing_subscriber::fmt().with_writer(Arc::new(file.reopen().unwrap())).finish();
        tracing::subscriber::with_default(log.with(HideStoppedGroups), || {
            tracing::error!(target: "openraft", "failed to send RaftMsg to RaftCore: Vote, error: {}", "raft stopped");
            tracing::error!(target: "openraft", "RaftCore::main error: disk failed");
            tracing::error!(target: "cluster", "a move failed: raft stopped");
        });
        let log = std::fs::read_to_string(file.path()).unwrap();
        assert!(!log.contains("RaftMsg") && log.contains("disk failed") && log.contains("a move failed"), "{log}");
    }
}
