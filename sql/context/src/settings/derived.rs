//! Parsed copies of the settings that every statement needs. They are computed again after a setting changes.

use std::time::Duration;

use model::schema::namespace::SearchPath;

use super::{Pushdown, Settings};
use syntax::pgvalue::{IntervalStyle, TimeZone, ValueSettings, parse_date_style};
use syntax::statement::ParserOptions;

/// The parsed values of frequently used settings. Each is documented at its accessor on [`Settings`].
pub(super) struct DerivedSettings {
    pub(super) values: ValueSettings,
    pub(super) parser_options: ParserOptions,
    pub(super) pushdown: Pushdown,
    pub(super) search_path: SearchPath,
    pub(super) double_division: bool,
    pub(super) tdengine_functions: bool,
    pub(super) tdengine_results: bool,
    pub(super) is_tdengine_dialect: bool,
    pub(super) is_read_only: bool,
    pub(super) isolation: String,
    pub(super) login: String,
    pub(super) caches_plans: bool,
    pub(super) distributed_rows_min: usize,
    pub(super) statement_timeout: Option<Duration>,
    pub(super) lock_timeout: Option<Duration>,
    pub(super) max_staleness: Option<Duration>,
    pub(super) idle_timeout: Option<Duration>,
    pub(super) transaction_timeout: Option<Duration>,
    pub(super) idle_in_block_timeout: Option<Duration>,
}

impl DerivedSettings {
    /// Computes the derived values from the settings' texts.
    pub(super) fn from_settings(settings: &Settings) -> Self {
        let read = |name| settings.find_stored(name).unwrap_or_default();
        let is = |name, value| read(name) == value;
        let duration = |name| read(name).parse().ok().filter(|millis| *millis > 0).map(Duration::from_millis);

        // Turning `optimizer` or `distributed` off overrides the switches that depend on it.
        let optimizer = is("optimizer", "on");
        let distributed = optimizer && is("distributed", "on");
        Self {
            values: value_settings(settings),
            search_path: SearchPath {
                listed: listed_schemas(settings).into(),
                implies_temporary: true,
                ..SearchPath::default()
            },
            parser_options: ParserOptions {
                double_quotes_are_strings: is("double_quotes", "string"),
                backslash_escapes: is("backslashes", "escape"),
                written_names: is("column_names", "written"),
            },
            pushdown: Pushdown {
                aggregates: distributed && is("push_aggregates", "on"),
                statistics: optimizer && is("block_statistics", "on"),
                conditions: distributed && is("push_conditions", "on"),
                limits: distributed,
                aggregate_cache: optimizer && is("aggregate_cache", "on"),
                last_cache: optimizer && is("last_cache", "on"),
                joins: distributed && is("push_joins", "on"),
                keys: distributed && is("use_keys", "on"),
                hash_joins: is("enable_hashjoin", "on"),
                optimizer,
            },
            double_division: is("division", "double"),
            tdengine_functions: is("functions", "tdengine"),
            tdengine_results: is("results", "tdengine"),
            is_tdengine_dialect: !is("dialect", "postgresql"),
            is_read_only: is("transaction_read_only", "on"),
            isolation: read("transaction_isolation").to_owned(),
            login: read("session_authorization").to_owned(),
            // A cached plan may apply a condition on tags, which is an error without `row_security`.
            caches_plans: optimizer && is("plan_cache", "on") && is("row_security", "on"),
            distributed_rows_min: read("distributed_rows_min").parse().unwrap_or(usize::MAX),
            statement_timeout: duration("statement_timeout"),
            lock_timeout: duration("lock_timeout"),
            max_staleness: duration("max_staleness"),
            transaction_timeout: duration("transaction_timeout"),
            idle_timeout: duration("idle_session_timeout"),
            idle_in_block_timeout: duration("idle_in_transaction_session_timeout"),
        }
    }
}

fn value_settings(settings: &Settings) -> ValueSettings {
    let time_zone = TimeZone::parse(settings.value("TimeZone")).unwrap_or(TimeZone::UTC);
    let mut value_settings = ValueSettings { time_zone, ..ValueSettings::default() };
    if let Ok((style, order)) =
        parse_date_style(settings.value("DateStyle"), (value_settings.date_style, value_settings.date_order))
    {
        (value_settings.date_style, value_settings.date_order) = (style, order);
    }
    value_settings.interval_style =
        IntervalStyle::parse(settings.value("IntervalStyle")).unwrap_or(value_settings.interval_style);
    value_settings.extra_float_digits = settings.value("extra_float_digits").parse().unwrap_or(1);
    value_settings.bytea_escape = settings.value("bytea_output") == "escape";
    value_settings
}

/// Splits `search_path` at the commas outside quotes, and replaces `$user`.
fn listed_schemas(settings: &Settings) -> Vec<String> {
    let mut is_quoted = false;
    let entries = settings.value("search_path").split(|letter| {
        is_quoted ^= letter == '"';
        letter == ',' && !is_quoted
    });
    let names =
        entries.map(str::trim).map(|entry| match entry.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
            Some(quoted) => quoted.replace("\"\"", "\""),
            None => entry.to_ascii_lowercase(),
        });
    let names = names.map(|name| if name == "$user" { settings.current_user().to_owned() } else { name });
    names.filter(|name| !name.is_empty()).collect()
}
