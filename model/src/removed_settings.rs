//! The settings that once chose between two behaviors. The manual of 1.2.0 tells people to give each a value, so that
//! value is accepted without effect wherever a setting can be given.

use crate::{Result, fail};

/// Each setting with the spellings of its only value, of which SHOW returns the first.
const REMOVED_SETTINGS: [(&str, &[&str]); 6] = [
    ("defaults", &["2"]),
    ("postgres_isolation", ON),
    ("postgres_tables", ON),
    ("postgres_values", ON),
    ("privileges", &["strict"]),
    ("rest_local_times", &["1", "auto", "on", "true", "yes"]),
];

const ON: &[&str] = &["on", "true", "yes", "1"];

fn find_spellings(name: &str) -> Option<&'static [&'static str]> {
    REMOVED_SETTINGS.iter().find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, spellings)| *spellings)
}

/// Returns the only value of a removed setting, or `None` for any other name.
#[must_use]
pub fn find_value(name: &str) -> Option<&'static str> {
    find_spellings(name).map(|spellings| spellings[0])
}

/// Returns whether `name` is a removed setting, so that the caller must ignore it.
///
/// # Errors
///
/// 22023 if it is, and `value` asks for a behavior that no longer exists.
pub fn accept(name: &str, value: &str) -> Result<bool> {
    let Some(spellings) = find_spellings(name) else { return Ok(false) };
    if !spellings.iter().any(|spelling| spelling.eq_ignore_ascii_case(value.trim())) {
        fail!(InvalidParameterValue, "{name} = {value} was removed in 2.0: delete the setting (see the changelog)");
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_remaining_value_is_accepted() {
        assert!(accept("Privileges", "STRICT").unwrap() && accept("postgres_tables", "true").unwrap());
        assert!(!accept("dialect", "tdengine").unwrap());
        let message = accept("defaults", "1").unwrap_err().fields().message.clone();
        assert_eq!(message, "defaults = 1 was removed in 2.0: delete the setting (see the changelog)");
    }
}
