//! Tests that settings accept and show values as PostgreSQL 15 does.

use super::*;

#[test]
fn values_are_checked_and_normalised() {
    let cases = [
        ("timezone", "europe/berlin", "Europe/Berlin"),
        ("timezone", "3", "<+03>-03"),
        ("timezone", "INTERVAL '5:30'", "<+05:30>-05:30"),
        ("timezone", "-05:30", "-05:30"),
        ("timezone", "UTC+3", "UTC+3"),
        ("timezone", "<+03>-03", "<+03>-03"),
        ("STATEMENT_TIMEOUT", "5s", "5s"),
        ("statement_timeout", "90s", "90s"),
        ("statement_timeout", "1.5s", "1500ms"),
        ("statement_timeout", "2 min", "2min"),
        ("statement_timeout", "36h", "36h"),
        ("statement_timeout", "700us", "1ms"),
        ("statement_timeout", "100us", "0"),
        ("statement_timeout", "0x10", "16ms"),
        ("statement_timeout", "1e3", "1s"),
        ("work_mem", "64MB", "64MB"),
        ("work_mem", "1000", "1000kB"),
        ("work_mem", "1GB", "1GB"),
        ("extra_float_digits", "1.4", "1"),
        ("enable_sort", "of", "off"),
        ("enable_sort", "tr", "on"),
        ("client_min_messages", "debug", "debug2"),
        ("client_encoding", "'utf-8'", "UTF8"),
        ("client_encoding", "sql_ascii", "SQL_ASCII"),
        ("client_encoding", "iso-8859-1", "LATIN1"),
        ("client_encoding", "Win1252", "WIN1252"),
        ("datestyle", "german", "German, DMY"),
        ("my.x", "5 s", "5 s"),
    ];
    for (name, value, shown) in cases {
        let mut settings = Settings::default();
        settings.set(name, value, false).unwrap_or_else(|error| panic!("{name} = {value}: {error:?}"));
        assert_eq!(settings.display_value(name).as_deref(), Some(shown), "{name} = {value}");
    }
}

#[test]
fn invalid_values_get_postgres_error_messages() {
    let cases = [
        ("nosuch", "1", "42704", "unrecognized configuration parameter \"nosuch\""),
        ("a.1b", "1", "42602", "invalid configuration parameter name \"a.1b\""),
        ("server_version", "9", "55P02", "parameter \"server_version\" cannot be changed"),
        ("statement_timeout", "5x", "22023", "invalid value for parameter \"statement_timeout\": \"5x\""),
        ("statement_timeout", "", "22023", "invalid value for parameter \"statement_timeout\": \"\""),
        ("statement_timeout", "30d", "22023", "invalid value for parameter \"statement_timeout\": \"30d\""),
        (
            "statement_timeout",
            "-1",
            "22023",
            "-1 ms is outside the valid range for parameter \"statement_timeout\" (0 .. 2147483647)",
        ),
        ("work_mem", "10kB", "22023", "10 kB is outside the valid range for parameter \"work_mem\" (64 .. 2147483647)"),
        (
            "extra_float_digits",
            "4",
            "22023",
            "4 is outside the valid range for parameter \"extra_float_digits\" (-15 .. 3)",
        ),
        ("enable_sort", "o", "22023", "parameter \"enable_sort\" requires a Boolean value"),
        ("client_encoding", "EUC_JP", "22023", "invalid value for parameter \"client_encoding\": \"EUC_JP\""),
        ("datestyle", "iso, mdy, ymd", "22023", "invalid value for parameter \"DateStyle\": \"iso, mdy, ymd\""),
        ("timezone", "Mars/Olympus", "22023", "invalid value for parameter \"TimeZone\": \"Mars/Olympus\""),
    ];
    for (name, value, code, message) in cases {
        let error = Settings::default().set(name, value, false).unwrap_err();
        assert_eq!((error.state().code(), error.fields().message.as_str()), (code, message), "{name} = {value}");
    }
    let several = ["a".to_owned(), "b".to_owned()];
    let error = Settings::default().set_list("statement_timeout", Some(&several), false).unwrap_err();
    assert_eq!(error.fields().message, "SET statement_timeout takes only one argument");
}

#[test]
fn removed_settings_have_one_value_and_are_not_listed() {
    let mut settings = Settings::default();
    settings.set_at_startup("Defaults", "2").unwrap();
    settings.set("postgres_tables", "true", true).unwrap();
    settings.set_list("postgres_values", None, true).unwrap();
    settings.reset("privileges").unwrap();
    assert_eq!(settings.display_value("POSTGRES_TABLES").as_deref(), Some("on"));
    assert!(settings.all().iter().all(|(name, ..)| removed_settings::find_value(name).is_none()));
    let error = settings.set_at_startup("defaults", "1").unwrap_err();
    assert_eq!(error.fields().message, "defaults = 1 was removed in 2.0: delete the setting (see the changelog)");
}

#[test]
fn lists_of_names_are_quoted() {
    let mut settings = Settings::default();
    let names = ["a", "B", "c d"].map(str::to_owned);
    settings.set_list("search_path", Some(&names), false).unwrap();
    assert_eq!(settings.get("search_path"), Some("a, \"B\", \"c d\""));
}

#[test]
fn reset_restores_startup_value() {
    let mut settings = Settings::default();
    settings.set_at_startup("TimeZone", "Asia/Tokyo").unwrap();
    settings.set("TimeZone", "+8", false).unwrap();
    assert_eq!(settings.zone(), TimeZone::Fixed(8 * 3600));
    settings.reset("timezone").unwrap();
    assert_eq!(settings.zone().name(), "Asia/Tokyo");
}

#[test]
fn set_local_ends_with_transaction() {
    let live = SharedSettings::default();
    let set = |name: &str, value: &str, local| live.update(|settings| settings.set(name, value, local)).unwrap();
    set("timezone", "Asia/Tokyo", false);
    set("timezone", "Europe/Paris", true);
    set("transaction_read_only", "on", false);
    assert_eq!(live.snapshot().zone().name(), "Europe/Paris");
    assert!(live.snapshot().is_read_only());
    live.end_transaction();
    assert_eq!(live.snapshot().zone().name(), "Asia/Tokyo");
    assert!(!live.snapshot().is_read_only());
    set("default_transaction_read_only", "on", false);
    assert!(!live.snapshot().is_read_only(), "the transaction that runs keeps what it began with");
    live.end_transaction();
    assert!(live.snapshot().is_read_only());
}

#[test]
fn messages_below_min_level_are_suppressed() {
    let mut settings = Settings::default();
    for (level, notice, warning) in [("notice", true, true), ("warning", false, true), ("error", false, false)] {
        settings.set("client_min_messages", level, false).unwrap();
        assert_eq!(
            (settings.allows_severity("NOTICE"), settings.allows_severity("WARNING")),
            (notice, warning),
            "{level}"
        );
    }
}
