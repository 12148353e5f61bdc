//! Reads `taos.cfg`, TDengine's configuration file, in which each line has a name and a value. Settings that have an
//! equivalent here are used, and the others are reported as warnings.
//!
//! Start reading at [`read`].

use std::collections::BTreeMap;

/// TDengine's settings and their equivalents here. `fqdn`, `serverPort` and `firstEp` depend on each other, and are
/// handled by [`derive_endpoints`].
const EQUIVALENTS: [(&str, &str); 8] = [
    ("datadir", "data_dir"),
    ("arbitrator", "arbitrator"),
    ("numofmnodes", "num_of_mnodes"),
    ("balance", "balance"),
    ("offlinethreshold", "offline_threshold"),
    ("supportvnodes", "support_vnodes"),
    ("maxshellconns", "pg_connections_max"),
    ("zone", "zone"),
];

/// The `taos.cfg` settings that give defaults for new databases. Marigraph ignores them with a warning, because it
/// accepts them only as options of CREATE DATABASE.
const DATABASE_OPTIONS: [&str; 12] = [
    "blocks", "cache", "comp", "days", "fsync", "keep", "maxrows", "minrows", "quorum", "replica", "update", "wallevel",
];

const DEFAULT_PORT: &str = "6030";

/// Returns the settings in the file under Marigraph's names, and warnings about the ignored ones. The file may also use
/// Marigraph's own names, which `is_ours` recognizes.
pub(super) fn read(text: &str, is_ours: impl Fn(&str) -> bool) -> (Vec<(String, String)>, Vec<String>) {
    let mut settings = Vec::new();
    let mut warnings = Vec::new();
    let mut named = BTreeMap::new();
    let mut unknown = Vec::new();
    let mut databases = Vec::new();
    for line in text.lines() {
        let mut words = line.split_whitespace().take_while(|word| !word.starts_with('#'));
        let Some(name) = words.next() else { continue };
        let key = name.to_ascii_lowercase();
        let value = words.next().unwrap_or_default().to_owned();
        match EQUIVALENTS.iter().find(|(taos_key, _)| *taos_key == key) {
            Some((_, setting)) => {
                // TDengine allows several data directories, each followed by its tier and a primary flag.
                if key == "datadir" && settings.iter().any(|(known, _)| known == setting) {
                    warnings.push(format!("ignoring {name} {value}: only one data directory is supported"));
                    continue;
                }
                settings.push(((*setting).to_owned(), value));
            }
            None if matches!(key.as_str(), "fqdn" | "serverport" | "firstep") => drop(named.insert(key, value)),
            None if is_ours(name) => settings.push((name.to_owned(), value)),
            None if DATABASE_OPTIONS.contains(&key.as_str()) => databases.push(name),
            None => unknown.push(name),
        }
    }
    derive_endpoints(&named, &mut settings);
    if !databases.is_empty() {
        warnings.push(format!(
            "ignoring settings that are options of CREATE DATABASE in Marigraph: {}",
            databases.join(", ")
        ));
    }
    if !unknown.is_empty() {
        warnings.push(format!("ignoring settings that Marigraph does not have: {}", unknown.join(", ")));
    }
    (settings, warnings)
}

/// Derives `rpc_listen`, `endpoint` and `first_ep` from TDengine's `fqdn`, `serverPort` and `firstEp`. If `firstEp`
/// names this dnode itself, `first_ep` is left unset, because there is no other dnode to join.
fn derive_endpoints(named: &BTreeMap<String, String>, settings: &mut Vec<(String, String)>) {
    let parameter = |name: &str| named.get(name).filter(|value| !value.is_empty());
    let port = parameter("serverport").map_or(DEFAULT_PORT, String::as_str);
    if parameter("serverport").is_some() {
        settings.push(("rpc_listen".to_owned(), format!("127.0.0.1:{port}")));
    }
    let host = parameter("fqdn").cloned().or_else(|| {
        let system = rustix::system::uname();
        parameter("firstep").map(|_| system.nodename().to_string_lossy().into_owned())
    });
    let Some(host) = host else { return };
    let endpoint = format!("{host}:{port}");
    let first = parameter("firstep")
        .map(|first| if first.contains(':') { first.clone() } else { format!("{first}:{DEFAULT_PORT}") });
    let local_endpoints = [&endpoint, &format!("localhost:{port}"), &format!("127.0.0.1:{port}")];
    if let Some(first) = first.filter(|first| !local_endpoints.contains(&first)) {
        settings.push(("first_ep".to_owned(), first));
    }
    settings.push(("endpoint".to_owned(), endpoint));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(text: &str) -> Vec<(String, String)> {
        read(text, |name| name == "pg_listen").0
    }

    fn pairs(entries: &[(&str, &str)]) -> Vec<(String, String)> {
        entries.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn maps_equivalent_settings_and_warns_about_others() {
        let text = "# a comment\n\nfirstEp  h1:6030\nfqdn h2 # this one\ndataDir /data/a 0 1\ndataDir /data/b 1 0\n\
            offlineThreshold\t864000\nmaxShellConns 500\nwalLevel 2\npg_listen 0.0.0.0:5433\nmDebugFlag 135\n\
            logDir /log\n";
        let (found, warnings) = read(text, |name| name == "pg_listen");
        let expected = [
            ("data_dir", "/data/a"),
            ("offline_threshold", "864000"),
            ("pg_connections_max", "500"),
            ("pg_listen", "0.0.0.0:5433"),
            ("first_ep", "h1:6030"),
            ("endpoint", "h2:6030"),
        ];
        assert_eq!(found, pairs(&expected));
        assert_eq!(
            warnings,
            [
                "ignoring dataDir /data/b: only one data directory is supported",
                "ignoring settings that are options of CREATE DATABASE in Marigraph: walLevel",
                "ignoring settings that Marigraph does not have: mDebugFlag, logDir",
            ]
        );
    }

    #[test]
    fn own_first_ep_is_omitted() {
        let alone = [("rpc_listen", "127.0.0.1:7030"), ("endpoint", "h1:7030")];
        assert_eq!(settings("fqdn h1\nserverPort 7030\nfirstEp h1:7030"), pairs(&alone));
        assert_eq!(settings("FQDN h1\nserverport 7030\nfirstEp localhost:7030"), pairs(&alone));
        assert_eq!(settings("firstEp localhost")[0].0, "endpoint");
        assert_eq!(settings("# nothing"), []);
    }
}
