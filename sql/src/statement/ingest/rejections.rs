//! Remembers why points were recently rejected. Senders do not repeat them, and few show the response to anyone.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

const ALERT_PERIOD: Duration = Duration::from_secs(600);
const TABLES_MAX: usize = 10;
const REASON_BYTES_MAX: usize = 200;

/// The time and the reason of the last rejection for each of a few tables.
#[derive(Default)]
pub(crate) struct RecentRejections(Mutex<BTreeMap<String, (Instant, String)>>);

impl RecentRejections {
    pub(crate) fn record(&self, table: String, error: &model::Error) {
        let mut recent = self.0.lock();
        let reason = &error.fields().message;
        recent.insert(table, (Instant::now(), reason[..reason.floor_char_boundary(REASON_BYTES_MAX)].to_owned()));
        if recent.len() > TABLES_MAX {
            let oldest = recent.values().map(|(time, _)| *time).min();
            recent.retain(|_, (time, _)| Some(*time) != oldest);
        }
    }
}

impl crate::statement::Engine {
    /// Returns the text of an alert if points were rejected in the last ten minutes.
    #[must_use]
    pub fn describe_rejected_points(&self) -> Option<String> {
        let mut recent = self.ingest.rejections.0.lock();
        recent.retain(|_, (time, _)| time.elapsed() < ALERT_PERIOD);
        let reasons: Vec<String> = recent.iter().map(|(table, (_, reason))| format!("{table}: {reason}")).collect();
        (!reasons.is_empty()).then(|| format!("points were rejected for {}", reasons.join("; ")))
    }
}
