//! The `dialect` setting, a shorthand for several settings that can each still be set individually.

use std::collections::BTreeMap;

/// The settings that `dialect` controls, each with its PostgreSQL value and its TDengine value.
const PARTS: [(&str, &str, &str); 6] = [
    ("backslashes", "plain", "escape"),
    ("column_names", "postgresql", "written"),
    ("division", "integer", "double"),
    ("double_quotes", "identifier", "string"),
    ("functions", "postgresql", "tdengine"),
    (RESULTS, "postgresql", "tdengine"),
];

/// The setting that only `tdengine3` changes, because programs written for `tdengine` may rely on PostgreSQL's results.
const RESULTS: &str = "results";

/// The name under which drivers know `backslashes`. Drivers that quote values themselves rely on it, so the two must
/// always agree.
pub(super) const CONFORMING: &str = "standard_conforming_strings";

/// Returns the value of `key` in one layer of settings: its own value if it is set, or else the one that the layer's
/// dialect implies.
pub(super) fn said<'a>(layer: &'a BTreeMap<String, String>, key: &str) -> Option<&'a str> {
    layer.get(key).map(String::as_str).or_else(|| {
        let (_, postgresql, tdengine) = PARTS.iter().find(|(part, ..)| *part == key)?;
        Some(match layer.get("dialect")?.as_str() {
            "tdengine3" => *tdengine,
            "tdengine" if key != RESULTS => *tdengine,
            _ => *postgresql,
        })
    })
}

/// Removes `key` from a layer. Removing `dialect` also removes the settings that it controls.
pub(super) fn forget(layer: &mut BTreeMap<String, String>, key: &str) {
    layer.remove(key);
    if key == "dialect" {
        layer.retain(|name, _| PARTS.iter().all(|(part, ..)| part != name));
    }
}

/// Returns the key under which a setting is stored.
pub(super) fn key(name: &str) -> String {
    if name.eq_ignore_ascii_case(CONFORMING) { "backslashes".to_owned() } else { name.to_ascii_lowercase() }
}
