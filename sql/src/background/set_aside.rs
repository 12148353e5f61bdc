//! Tracks the windows of a stream that fail because of bad values, so that the others can go on.

use std::collections::BTreeMap;

use super::regions::{KeyValue, Region};
use crate::commands::streams::border::format_ticks;
use crate::commands::streams::control::SET_ASIDE_PHRASE;
use model::{Error, Precision, Result, TimeRange};

/// A stream that fails for more keys than this stops as a whole.
const KEYS_MAX: usize = 100;
const LISTED_KEYS_MAX: usize = 10;

/// For each key, the span of its failing windows and the last error. `None` stands for all keys.
#[derive(Default)]
pub(crate) struct SetAside(BTreeMap<Option<KeyValue>, (TimeRange, Error)>);

impl SetAside {
    /// Adds a region. Returns its error if too many keys fail.
    pub(crate) fn add(&mut self, region: &Region, error: Error) -> Result<()> {
        let key = region.only_key().cloned();
        let starts = match self.0.get(&key) {
            Some((known, _)) => known.hull(region.starts),
            None if self.0.len() == KEYS_MAX => return Err(error),
            None => region.starts,
        };
        self.0.insert(key, (starts, error));
        Ok(())
    }

    pub(crate) fn remove(&mut self, region: &Region) {
        self.0.remove(&region.only_key().cloned());
    }

    /// Returns the failing regions that these changes may have corrected.
    pub(crate) fn list_changed(&self, changed: &[Region]) -> Vec<Region> {
        let regions = self.0.iter().map(|(key, (starts, _))| Region::new(*starts, key.clone()));
        regions
            .filter(|failing| changed.iter().any(|region| !region.starts.intersect(failing.starts).is_empty()))
            .collect()
    }

    /// Returns the span of all failing windows.
    pub(crate) fn span(&self) -> Option<TimeRange> {
        self.0.values().map(|(starts, _)| *starts).reduce(TimeRange::hull)
    }

    /// Returns an error that lists the failing keys and windows, if there are any.
    pub(crate) fn describe(&self, key_name: &str, precision: Precision) -> Option<Error> {
        let (_, first) = self.0.values().next()?;
        let mut listed: Vec<String> = self
            .0
            .iter()
            .take(LISTED_KEYS_MAX)
            .map(|(key, (starts, _))| {
                let value =
                    key.as_ref().map(|key| key.to_literal().map_or("NULL".to_owned(), |value| value.to_string()));
                let key = value.map_or("all keys".to_owned(), |value| format!("{key_name} {value}"));
                format!("{key} from {} to {}", format_ticks(starts.min, precision), format_ticks(starts.max, precision))
            })
            .collect();
        listed.extend((self.0.len() > LISTED_KEYS_MAX).then(|| format!("and {} more", self.0.len() - LISTED_KEYS_MAX)));
        let error =
            Error::new(first.state(), format!("{}{SET_ASIDE_PHRASE}{}", first.fields().message, listed.join(", ")));
        Some(error.with_hint(
            first.fields().hint.as_deref().unwrap_or("They are computed once their rows are corrected or deleted."),
        ))
    }
}
