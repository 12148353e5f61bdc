//! The `dialect` setting, a shorthand for several settings that can each still be set individually.

use std::collections::BTreeMap;

/// The settings that `dialect` controls, each with its PostgreSQL value and its TDengine value.
const DIALECT_SETTINGS: [(&str, &str, &str); 6] = [
    ("backslashes", "plain", "escape"),
    ("column_names", "postgresql", "written"),
    ("division", "integer", "double"),
    ("double_quotes", "identifier", "string"),
    ("functions", "postgresql", "tdengine"),
    (RESULTS, "postgresql", "tdengine"),
];

/// The name of the setting that selects PostgreSQL's or TDengine's results for queries that both accept. Only
/// `dialect = 'tdengine3'` switches it to TDengine's. `dialect = 'tdengine'` does not, because programs that use it may
/// rely on PostgreSQL's results.
const RESULTS: &str = "results";

/// The PostgreSQL setting that mirrors our `backslashes` setting. Drivers read it to decide how to quote values, so the
/// two settings must always agree.
pub(super) const CONFORMING_STRINGS: &str = "standard_conforming_strings";

/// Returns the value of `key` in one layer of settings (startup, session or transaction). If the layer does not set
/// `key` explicitly, returns the value implied by the layer's `dialect`, if any.
pub(super) fn effective_value<'a>(layer: &'a BTreeMap<String, String>, key: &str) -> Option<&'a str> {
    layer.get(key).map(String::as_str).or_else(|| {
        let (_, postgresql, tdengine) = DIALECT_SETTINGS.iter().find(|(part, ..)| *part == key)?;
        Some(match layer.get("dialect")?.as_str() {
            "tdengine3" => *tdengine,
            "tdengine" if key != RESULTS => *tdengine,
            _ => *postgresql,
        })
    })
}

/// Removes the setting `key` from one layer of values (startup, session or transaction). Removing `dialect` also
/// removes the settings that it is shorthand for.
pub(super) fn remove_setting(layer: &mut BTreeMap<String, String>, key: &str) {
    layer.remove(key);
    if key == "dialect" {
        layer.retain(|name, _| DIALECT_SETTINGS.iter().all(|(part, ..)| part != name));
    }
}

/// Returns the map key for a setting: its lowercase name, except that `standard_conforming_strings` is stored as
/// `backslashes`.
pub(super) fn storage_key(name: &str) -> String {
    if name.eq_ignore_ascii_case(CONFORMING_STRINGS) { "backslashes".to_owned() } else { name.to_ascii_lowercase() }
}
