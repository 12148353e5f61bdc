//! Tests how settings are read and validated.

use super::*;

fn flags(pairs: &[(&str, &str)]) -> Vec<(String, String, String)> {
    pairs.iter().map(|(key, text)| (format!("--set {key}"), (*key).to_owned(), (*text).to_owned())).collect()
}

#[test]
fn a_later_layer_wins() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("m.toml");
    std::fs::write(&file, "flush_rows = 1\ncache_bytes = 1_000\nlog = 'info'\n").unwrap();
    let environment = BTreeMap::from([
        ("MARIGRAPH_FLUSH_ROWS".to_owned(), "2".to_owned()),
        ("MARIGRAPH_LOG".to_owned(), "debug".to_owned()),
        ("HOME".to_owned(), "/".to_owned()),
    ]);
    let layers = ConfigLayers { file: Some(file), environment, flags: flags(&[("flush_rows", "3")]) };
    let (config, _) = load(&layers).unwrap();
    assert_eq!((config.flush_rows, config.cache_bytes, config.log.as_str()), (3, Size::Bytes(1000), "debug"));
    assert_eq!(config.pg_listen, Config::default().pg_listen);
}

#[test]
fn all_problems_are_reported_with_origin() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("m.toml");
    std::fs::write(&file, "flush_row = 1\n[pg]\nx = 1\n").unwrap();
    let environment = BTreeMap::from([("MARIGRAPH_NOSUCH_THING".to_owned(), "2".to_owned())]);
    let layers = ConfigLayers {
        file: Some(file.clone()),
        environment,
        flags: flags(&[("pg_listen", "nowhere"), ("election_max_ms", "1")]),
    };
    let problems = load(&layers).unwrap_err();
    assert_eq!(
        problems,
        [
            format!("{}: pg must be a string or an integer", file.display()),
            format!("{}: unknown setting \"flush_row\", did you mean flush_rows?", file.display()),
            "environment variable MARIGRAPH_NOSUCH_THING: unknown setting \"nosuch_thing\"; `marigraph \
                     config` lists all settings"
                .to_owned(),
            "--set pg_listen: pg_listen: \"nowhere\" is not an address with a port, such as 127.0.0.1:5433".to_owned(),
            "election_max_ms must be greater than election_min_ms".to_owned(),
        ]
    );
}

#[test]
fn kubernetes_service_variables_are_ignored() {
    let links = [
        ("MARIGRAPH_HTTP_SERVICE_PORT", "6041"),
        ("MARIGRAPH_PORT", "tcp://10.0.0.7:5433"),
        ("MARIGRAPH_PORT_5433_TCP", "tcp://10.0.0.7:5433"),
        ("MARIGRAPH_PORT_5433_TCP_ADDR", "10.0.0.7"),
        ("MARIGRAPH_SERVICE_HOST", "10.0.0.7"),
        ("MARIGRAPH_SERVICE_PORT_PG", "5433"),
    ];
    let to_owned = |(name, text): &(&str, &str)| ((*name).to_owned(), (*text).to_owned());
    let (config, warnings) =
        load(&ConfigLayers { environment: links.iter().map(to_owned).collect(), ..ConfigLayers::default() }).unwrap();
    assert_eq!((config, warnings.len()), (Config::default(), 1));
    assert!(links.iter().all(|(name, _)| warnings[0].contains(name)), "{warnings:?}");
    // Kubernetes does not set this value, so it is the user's mistake and must be reported.
    let environment = BTreeMap::from([to_owned(&("MARIGRAPH_PORT", "5433"))]);
    assert!(load(&ConfigLayers { environment, ..ConfigLayers::default() }).is_err());
}

#[test]
fn non_loopback_rpc_requires_tls_and_join_token() {
    let validate =
        |pairs: &[(&str, &str)]| load(&ConfigLayers { flags: flags(pairs), ..ConfigLayers::default() }).map(|_| ());
    let open = ("rpc_listen", "10.0.0.1:6030");
    let tls = ("rpc_tls_dir", "tls");
    let token = ("join_token", "t");
    assert_eq!(validate(&[open, tls, token]), Ok(()));
    for short in [&[open][..], &[open, tls], &[open, token]] {
        let problems = validate(short).unwrap_err();
        assert!(problems.len() == 1 && problems[0].contains("unless rpc_tls_dir"), "{problems:?}");
    }
    let everywhere = validate(&[("rpc_listen", "0.0.0.0:6030"), tls, token]).unwrap_err();
    assert!(everywhere.len() == 1 && everywhere[0].starts_with("endpoint must be set"), "{everywhere:?}");
}

#[test]
fn printed_config_round_trips() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("m.toml");
    let config = Config { flush_rows: 77, data_dir: PathBuf::from("/a \"b\""), ..Config::default() };
    std::fs::write(&file, config.to_toml()).unwrap();
    assert_eq!(load(&ConfigLayers { file: Some(file), ..ConfigLayers::default() }).unwrap().0, config);
}
