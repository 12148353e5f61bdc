//! `dialect`: one setting that stands for several, each of which can still be set by itself.

use std::collections::BTreeMap;

/// The settings that it stands for, each with PostgreSQL's value and TDengine's.
const PARTS: [(&str, &str, &str); 6] = [
    ("backslashes", "plain", "escape"),
    ("column_names", "postgresql", "written"),
    ("division", "integer", "double"),
    ("double_quotes", "identifier", "string"),
    ("functions", "postgresql", "tdengine"),
    (RESULTS, "postgresql", "tdengine"),
];

/// The part that only `tdengine3` changes: programs written for `tdengine` may rely on PostgreSQL's results.
const RESULTS: &str = "results";

/// What drivers know `backslashes` by. Those that quote values themselves go by it, so the two never disagree.
pub(super) const CONFORMING: &str = "standard_conforming_strings";

/// What one layer of settings says of `key`: by its name, else by the dialect.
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

/// Takes `key` out of a layer, with all that it stands for.
pub(super) fn forget(layer: &mut BTreeMap<String, String>, key: &str) {
    layer.remove(key);
    if key == "dialect" {
        layer.retain(|name, _| PARTS.iter().all(|(part, ..)| part != name));
    }
}

/// The name under which a setting is kept.
pub(super) fn key(name: &str) -> String {
    if name.eq_ignore_ascii_case(CONFORMING) { "backslashes".to_owned() } else { name.to_ascii_lowercase() }
}
