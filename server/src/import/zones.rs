//! Reads time zones as files name them.

use std::sync::LazyLock;

use model::{Result, fail};
use regex::Regex;
use syntax::pgvalue::TimeZone;

use super::numbers::is_any_of;

/// The abbreviations that name a zone even in lower case. Many others are also words, such as `tot` and `west`.
const COMMON_ABBREVIATIONS: [&str; 19] = [
    "aedt", "aest", "bst", "cdt", "cest", "cet", "cst", "edt", "eest", "eet", "est", "ist", "jst", "mdt", "mesz",
    "mez", "mst", "pdt", "pst",
];

/// Parses a zone. An offset counts eastwards, also after GMT or UTC.
pub(super) fn parse_zone(name: &str) -> Result<TimeZone> {
    check_abbreviation(name)?;
    let offset = name
        .split_at_checked(3)
        .filter(|(prefix, _)| is_any_of(prefix, &["GMT", "UTC"]))
        .map(|(_, rest)| rest.trim_start());
    match offset.filter(|offset| offset.starts_with(['+', '-'])) {
        Some(offset) => TimeZone::parse_timestamp_zone(offset),
        None => TimeZone::from_name(name).map_or_else(|| TimeZone::parse_timestamp_zone(name), Ok),
    }
}

pub(super) fn check_abbreviation(zone: &str) -> Result<()> {
    if is_any_of(zone, &["CST", "IST"]) {
        fail!(InvalidDatetimeFormat, "the time zone {zone} is ambiguous; replace it with an offset such as +08:00");
    }
    Ok(())
}

/// Returns the zone other than UTC that a header or title names. [`parse_zone`] may not know it.
pub(super) fn find_zone(text: &str) -> Option<String> {
    static OFFSET: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(r"(?i)(?:GMT|UTC) *([+-]) *(\d\d?)(?::?(\d\d))?|\( *([+-])([01]\d):?(\d\d)?\)")
            .expect("the pattern is valid")
    });
    let text = text.replace('−', "-");
    let offset = OFFSET.captures(&text).and_then(|found| {
        let mut parts = found.iter().skip(1).flatten().map(|part| part.as_str());
        let offset = format!("{}{:0>2}:{}", parts.next()?, parts.next()?, parts.next().unwrap_or("00"));
        Some(offset).filter(|offset| !offset.ends_with("00:00"))
    });
    let is_abbreviation = |part: &&str| {
        let is_upper_case = (3..=5).contains(&part.len()) && part.bytes().all(|byte| byte.is_ascii_uppercase());
        is_any_of(part, &COMMON_ABBREVIATIONS)
            || is_upper_case && !matches!(*part, "UTC" | "GMT") && TimeZone::parse_timestamp_zone(part).is_ok()
    };
    let has_word_time = text.to_uppercase().contains("TIME");
    let mut words = text.split(|next: char| !next.is_alphanumeric() && !"/_".contains(next));
    let name = words.find_map(|word| match TimeZone::from_name(word).filter(|_| word.contains('/')) {
        Some(zone) => (zone != TimeZone::UTC).then(|| word.to_owned()),
        None if has_word_time && is_any_of(word, &["Eastern", "Central", "Mountain", "Pacific"]) => {
            Some(word.to_owned())
        }
        None => word.split(['_', '/']).find(is_abbreviation).map(str::to_uppercase),
    });
    offset.or(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zones_are_told_from_words() {
        for (text, zone) in [
            ("Date Time, GMT-07:00", "-07:00"),
            ("time (UTC + 8)", "+08:00"),
            ("at (+0530)", "+05:30"),
            ("Zone: Europe/Berlin", "Europe/Berlin"),
            ("time_cet", "CET"),
            ("Time (CET/CEST)", "CET"),
            ("Time (UTC+00:00)", ""),
            ("Tot", ""),
            ("West wing (-15 to 40)", ""),
        ] {
            assert_eq!(find_zone(text).unwrap_or_default(), zone, "{text}");
        }
    }
}
