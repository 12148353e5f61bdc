//! The definitions of all session settings: name, default, validation, and whether changes are reported to clients.

use std::borrow::Cow;
use std::sync::LazyLock;

use model::fast_hash::FastMap;

use super::check::{Check, INT_MAX};

/// The definition of one setting.
pub struct Setting {
    /// The name, with PostgreSQL's capitalization.
    pub name: &'static str,
    /// The default value, without a unit suffix. Durations and sizes are in the unit of their `check`.
    pub default: &'static str,
    pub(super) check: Check,
    /// Whether clients get a ParameterStatus message when the value changes.
    pub reported: bool,
    /// The description for `SHOW ALL` and `pg_settings`.
    pub description: &'static str,
}

macro_rules! settings {
    ($($name:literal = $default:expr, $check:expr, $reported:literal, $description:literal;)+) => {
        /// All session settings.
        pub const SETTINGS: &[Setting] = &[$(
            Setting { name: $name, default: $default, check: $check, reported: $reported, description: $description },
        )+];
    };
}

const ISOLATION: &[&str] = &["serializable", "repeatable read", "read committed", "read uncommitted"];
/// The message levels, from the most verbose to the least.
pub(super) const MESSAGE_LEVELS: &[&str] =
    &["debug5", "debug4", "debug3", "debug2", "debug1", "log", "notice", "warning", "error"];
/// The locales whose formats of numbers and times are the only ones that `to_char` has.
const LOCALES: &[&str] = &["C", "POSIX", "C.UTF-8", "C.utf8"];
const COMMIT: &[&str] = &["local", "remote_write", "remote_apply", "on", "off"];

/// `server_version`: the release of PostgreSQL whose catalogs and functions are offered.
pub const SERVER_VERSION: &str = "15.18";
/// `server_version_num`: [`SERVER_VERSION`] as a number.
pub const SERVER_VERSION_NUM: &str = "150018";

settings! {
    "aggregate_cache" = "on", Check::Bool, false, "Whether vgroups reuse the aggregates of unchanged time windows. Turn off to compare.";
    "application_name" = "", Check::Text, true, "Application name that the client reports.";
    "backslashes" = "plain", Check::OneOf(&["plain", "escape"]), false, "Meaning of a backslash in a string: plain, or an escape as in TDengine.";
    "block_statistics" = "on", Check::Bool, false, "Whether block statistics may be used instead of reading the rows. Turn off to compare.";
    "bytea_output" = "hex", Check::OneOf(&["escape", "hex"]), false, "Output format of bytea.";
    "client_encoding" = "UTF8", Check::Encoding, true, "Encoding of the client: UTF8, SQL_ASCII, LATIN1 or WIN1252.";
    "client_min_messages" = "notice", Check::Messages, false, "Lowest severity of the messages that are sent to the client.";
    "column_names" = "postgresql", Check::OneOf(&["postgresql", "written"]), false, "Names of columns without an alias: postgresql gives `count`, written gives `count(*)`.";
    "DateStyle" = "ISO, MDY", Check::DateStyle, true, "Output format of dates, and the order of day, month and year in date input.";
    "default_transaction_deferrable" = "off", Check::Bool, false, "Accepted, without effect.";
    "default_transaction_isolation" = "read committed", Check::OneOf(ISOLATION), false, "Isolation level of new transactions.";
    "default_transaction_read_only" = "off", Check::Bool, true, "Whether new transactions are read-only.";
    "dialect" = "postgresql", Check::OneOf(&["postgresql", "tdengine", "tdengine3"]), false, "postgresql or tdengine: sets `backslashes`, `column_names`, `division`, `double_quotes` and `functions` together. tdengine3 also sets `results`.";
    "distributed" = "on", Check::Bool, false, "Whether dnodes filter, sort and aggregate the rows of their vgroups, and run stages of large queries. Off is for comparisons: they then \
         send all rows of the requested time range and tables, or the first rows of a LIMIT without ORDER BY.";
    "distributed_rows_min" = "1000000", Check::Int(0, INT_MAX), false, "Estimated number of rows from which a query runs in stages on several dnodes. Rows that the vgroups \
         aggregate or limit do not count. 0 is for tests, and gives stages to every query that can have them.";
    "division" = "integer", Check::OneOf(&["integer", "double"]), false, "Result of integer division: integer makes 7/2 give 3, double gives 3.5 as in TDengine.";
    "double_quotes" = "identifier", Check::OneOf(&["identifier", "string"]), false, "Whether \"x\" is an identifier or a string. TDengine applications need string.";
    "enable_hashagg" = "on", Check::Bool, false, "Accepted, without effect.";
    "enable_hashjoin" = "on", Check::Bool, false, "Whether joins may hold one side in memory. If off, they sort both sides, using temporary files if necessary.";
    "enable_indexscan" = "on", Check::Bool, false, "Accepted, without effect.";
    "enable_mergejoin" = "on", Check::Bool, false, "Accepted, without effect.";
    "enable_nestloop" = "on", Check::Bool, false, "Accepted, without effect.";
    "enable_seqscan" = "on", Check::Bool, false, "Accepted, without effect.";
    "enable_sort" = "on", Check::Bool, false, "Accepted, without effect.";
    "extra_float_digits" = "1", Check::Int(-15, 3), false, "Digits of floats; 1 and above print the shortest exact form.";
    "functions" = "postgresql", Check::OneOf(&["postgresql", "tdengine"]), false, "Which meaning a function has if it differs between PostgreSQL and TDengine: postgresql or tdengine.";
    "geqo" = "on", Check::Bool, false, "Accepted, without effect.";
    "idle_in_transaction_session_timeout" = "0", Check::Millis, false, "Longest time that a session may be idle inside a transaction before it is closed. 0 is no limit.";
    "idle_session_timeout" = "0", Check::Millis, false, "Longest time that a session may be idle outside a transaction before it is closed. 0 is no limit.";
    "in_hot_standby" = "off", Check::ReadOnly, true, "Whether the cluster is a standby.";
    "integer_datetimes" = "on", Check::ReadOnly, true, "Always on.";
    "IntervalStyle" = "postgres", Check::OneOf(&["postgres", "postgres_verbose", "sql_standard", "iso_8601"]), true, "Format of intervals.";
    "is_superuser" = "on", Check::ReadOnly, true, "Whether the user is a superuser.";
    "jit" = "off", Check::Bool, false, "Accepted, without effect.";
    "last_cache" = "on", Check::Bool, false, "Whether queries may use the newest values that a database with CACHEMODEL caches in memory. Turn off to \
         compare.";
    "lc_collate" = "C", Check::ReadOnly, false, "Always C.";
    "lc_ctype" = "C", Check::ReadOnly, false, "Always C.";
    "lc_messages" = "C", Check::Text, false, "Accepted, without effect.";
    "lc_monetary" = "C", Check::OneOf(LOCALES), false, "Accepted, without effect.";
    "lc_numeric" = "C", Check::OneOf(LOCALES), false, "Accepted, without effect.";
    "lc_time" = "C", Check::OneOf(LOCALES), false, "Accepted, without effect.";
    "lock_timeout" = "0", Check::Millis, false, "Longest wait for a lock, or 0 for no limit.";
    "log_destination" = "stderr", Check::ReadOnly, false, "The log goes to standard error.";
    "max_identifier_length" = "63", Check::ReadOnly, false, "Same as in PostgreSQL.";
    "max_index_keys" = "32", Check::ReadOnly, false, "Same as in PostgreSQL.";
    "max_staleness" = "0", Check::Millis, false, "How stale the data that a query reads may be, such as 5s, so that a nearby follower can serve it. 0 \
         reads from the leaders.";
    "optimizer" = "on", Check::Bool, false, "Whether queries are optimized. Off is for comparisons: there are then no optional rules, pushdowns \
         or cached plans, and queries read whole tables.";
    "push_aggregates" = "on", Check::Bool, false, "Whether vgroups aggregate their rows before sending them. Turn off to compare.";
    "push_conditions" = "on", Check::Bool, false, "Whether vgroups evaluate conditions on columns themselves. Turn off to compare.";
    "push_joins" = "on", Check::Bool, false, "Whether vgroups skip tables and time ranges that have no match on the other side of a join. Turn off to \
         compare.";
    "results" = "postgresql", Check::OneOf(&["postgresql", "tdengine"]), false, "Whether queries return PostgreSQL's or TDengine's results where they differ: the order of NULL, LIMIT \
         with PARTITION BY, aggregates of no rows, and DIFF's first row.";
    "role" = "none", Check::Role, false, "The role that SET ROLE has selected, or none.";
    "row_security" = "on", Check::Bool, false, "If off, as in pg_dump, a query or LOCK TABLE fails when a condition on tags hides rows.";
    "search_path" = "\"$user\", public", Check::Names, false, "The schemas that are searched for unqualified names.";
    "server_encoding" = "UTF8", Check::ReadOnly, true, "Always UTF8.";
    "server_version" = SERVER_VERSION, Check::ReadOnly, true, "Version of PostgreSQL that clients should expect.";
    "server_version_num" = SERVER_VERSION_NUM, Check::ReadOnly, false, "The value of server_version as a number.";
    "session_authorization" = "root", Check::ReadOnly, true, "Name of the session's user.";
    "standard_conforming_strings" = "on", Check::Conforming, true, "Whether backslashes in '…' are ordinary characters. Mirrors `backslashes`; turning it on sets that to plain.";
    "statement_timeout" = "0", Check::Millis, false, "Longest time that a statement may run. 0 is no limit.";
    "strict_reads" = "off", Check::Bool, false, "Accepted, without effect.";
    "synchronous_commit" = "on", Check::OneOf(COMMIT), false, "Accepted, without effect: the database's WAL policy decides.";
    "synchronize_seqscans" = "on", Check::Bool, false, "Accepted, without effect.";
    "TimeZone" = "UTC", Check::Zone, true, "Time zone for input without a zone, for output, and for the boundaries of days, months and years.";
    "transaction_isolation" = "read committed", Check::OneOf(ISOLATION), false, "Isolation level of this transaction.";
    "transaction_read_only" = "off", Check::Bool, false, "Whether this transaction is read-only.";
    "transaction_timeout" = "0", Check::Millis, false, "Longest time that a transaction may last. Then its statement is cancelled, or its idle session is closed. 0 is no limit.";
    "transaction_deferrable" = "off", Check::Bool, false, "Accepted, without effect.";
    "use_keys" = "on", Check::Bool, false, "Whether rows are looked up by key, and tables by tag. Turn off to compare.";
    "wal_level" = "replica", Check::ReadOnly, false, "Fixed value for PostgreSQL clients. `information_schema.ins_databases` shows the WAL_LEVEL of each database.";
    "work_mem" = "4096", Check::Kilobytes(64), false, "Accepted, without effect: all queries share one memory budget.";
    "xmloption" = "content", Check::OneOf(&["content", "document"]), false, "Accepted, without effect.";
    "escape_string_warning" = "on", Check::Bool, false, "Accepted, without effect.";
    "backslash_quote" = "safe_encoding", Check::OneOf(&["safe_encoding", "on", "off"]), false, "Accepted, without effect.";
    "timezone_abbreviations" = "Default", Check::OneOf(&["Default"]), false, "Accepted, without effect.";
    "data_directory_mode" = "0700", Check::ReadOnly, false, "The mode of the data directory.";
    "max_connections" = "1000", Check::ReadOnly, false, "Maximum number of connections.";
    "default_tablespace" = "", Check::Text, false, "Accepted, without effect.";
    "default_table_access_method" = "heap", Check::Text, false, "Accepted, without effect.";
    "check_function_bodies" = "on", Check::Bool, false, "Accepted, without effect.";
    "session_replication_role" = "origin", Check::OneOf(&["origin", "replica", "local"]), false, "Accepted, without effect.";
    "direct_plans" = "on", Check::Bool, false, "Accepted, without effect.";
    "plan_cache" = "on", Check::Bool, false, "Whether plans are cached and reused across statements. Turn off to compare.";
    "plan_cache_mode" = "auto", Check::OneOf(&["auto", "force_generic_plan", "force_custom_plan"]), false, "Accepted, without effect.";
    "enable_async_append" = "on", Check::Bool, false, "Accepted, without effect.";
    "enable_bitmapscan" = "on", Check::Bool, false, "Accepted, without effect.";
    "enable_gathermerge" = "on", Check::Bool, false, "Accepted, without effect.";
    "enable_incremental_sort" = "on", Check::Bool, false, "Accepted, without effect.";
    "enable_indexonlyscan" = "on", Check::Bool, false, "Accepted, without effect.";
    "enable_material" = "on", Check::Bool, false, "Accepted, without effect.";
    "enable_memoize" = "on", Check::Bool, false, "Accepted, without effect.";
    "enable_parallel_append" = "on", Check::Bool, false, "Accepted, without effect.";
    "enable_parallel_hash" = "on", Check::Bool, false, "Accepted, without effect.";
    "enable_partition_pruning" = "on", Check::Bool, false, "Accepted, without effect.";
    "enable_tidscan" = "on", Check::Bool, false, "Accepted, without effect.";
    "enable_partitionwise_aggregate" = "off", Check::Bool, false, "Accepted, without effect.";
    "enable_partitionwise_join" = "off", Check::Bool, false, "Accepted, without effect.";
    "constraint_exclusion" = "partition", Check::BoolOr(&["partition", "on", "off"]), false, "Accepted, without effect.";
    "cpu_index_tuple_cost" = "0.005", Check::Real(0.0, f64::MAX), false, "Accepted, without effect.";
    "cpu_operator_cost" = "0.0025", Check::Real(0.0, f64::MAX), false, "Accepted, without effect.";
    "cpu_tuple_cost" = "0.01", Check::Real(0.0, f64::MAX), false, "Accepted, without effect.";
    "cursor_tuple_fraction" = "0.1", Check::Real(0.0, 1.0), false, "Accepted, without effect.";
    "vacuum_cost_delay" = "0", Check::Text, false, "Accepted, without effect.";
    "default_statistics_target" = "100", Check::Int(1, 10_000), false, "Accepted, without effect.";
    "effective_cache_size" = "524288", Check::Pages(1), false, "Accepted, without effect.";
    "effective_io_concurrency" = "1", Check::Int(0, 1000), false, "Accepted, without effect.";
    "force_parallel_mode" = "off", Check::BoolOr(&["off", "on", "regress"]), false, "Accepted, without effect.";
    "from_collapse_limit" = "8", Check::Int(1, INT_MAX), false, "Accepted, without effect.";
    "geqo_effort" = "5", Check::Int(1, 10), false, "Accepted, without effect.";
    "geqo_generations" = "0", Check::Int(0, INT_MAX), false, "Accepted, without effect.";
    "geqo_pool_size" = "0", Check::Int(0, INT_MAX), false, "Accepted, without effect.";
    "geqo_seed" = "0", Check::Real(0.0, 1.0), false, "Accepted, without effect.";
    "geqo_selection_bias" = "2", Check::Real(1.5, 2.0), false, "Accepted, without effect.";
    "geqo_threshold" = "12", Check::Int(2, INT_MAX), false, "Accepted, without effect.";
    "hash_mem_multiplier" = "2", Check::Real(1.0, 1000.0), false, "Accepted, without effect.";
    "jit_above_cost" = "100000", Check::Real(-1.0, f64::MAX), false, "Accepted, without effect.";
    "jit_expressions" = "on", Check::Bool, false, "Accepted, without effect.";
    "jit_inline_above_cost" = "500000", Check::Real(-1.0, f64::MAX), false, "Accepted, without effect.";
    "jit_optimize_above_cost" = "500000", Check::Real(-1.0, f64::MAX), false, "Accepted, without effect.";
    "jit_tuple_deforming" = "on", Check::Bool, false, "Accepted, without effect.";
    "join_collapse_limit" = "8", Check::Int(1, INT_MAX), false, "Accepted, without effect.";
    "maintenance_work_mem" = "65536", Check::Kilobytes(1024), false, "Accepted, without effect.";
    "max_parallel_maintenance_workers" = "2", Check::Int(0, 1024), false, "Accepted, without effect.";
    "max_parallel_workers" = "8", Check::Int(0, 1024), false, "Accepted, without effect.";
    "max_parallel_workers_per_gather" = "2", Check::Int(0, 1024), false, "Accepted, without effect.";
    "min_parallel_index_scan_size" = "64", Check::Pages(0), false, "Accepted, without effect.";
    "min_parallel_table_scan_size" = "1024", Check::Pages(0), false, "Accepted, without effect.";
    "parallel_leader_participation" = "on", Check::Bool, false, "Accepted, without effect.";
    "parallel_setup_cost" = "1000", Check::Real(0.0, f64::MAX), false, "Accepted, without effect.";
    "parallel_tuple_cost" = "0.1", Check::Real(0.0, f64::MAX), false, "Accepted, without effect.";
    "random_page_cost" = "4", Check::Real(0.0, f64::MAX), false, "Accepted, without effect.";
    "recursive_worktable_factor" = "10", Check::Real(0.001, 1e6), false, "Accepted, without effect.";
    "seq_page_cost" = "1", Check::Real(0.0, f64::MAX), false, "Accepted, without effect.";
    "client_connection_check_interval" = "0", Check::Millis, false, "Accepted, without effect.";
    "tcp_keepalives_count" = "0", Check::Int(0, INT_MAX), false, "Accepted, without effect.";
    "tcp_keepalives_idle" = "0", Check::Seconds, false, "Accepted, without effect.";
    "tcp_keepalives_interval" = "0", Check::Seconds, false, "Accepted, without effect.";
    "tcp_user_timeout" = "0", Check::Millis, false, "Accepted, without effect.";
    "temp_buffers" = "1024", Check::Pages(100), false, "Accepted, without effect.";
}

/// Looks up a setting by its case-insensitive name. Uses a map, because every statement looks up several.
pub(super) fn find(name: &str) -> Option<&'static Setting> {
    static BY_NAME: LazyLock<FastMap<String, &'static Setting>> =
        LazyLock::new(|| SETTINGS.iter().map(|setting| (setting.name.to_ascii_lowercase(), setting)).collect());
    BY_NAME.get(&*lowercase(name)).copied()
}

/// Lowercases a name for use as a map key, without copying it if it is lowercase already.
pub(super) fn lowercase(name: &str) -> Cow<'_, str> {
    match name.bytes().any(|byte| byte.is_ascii_uppercase()) {
        true => Cow::Owned(name.to_ascii_lowercase()),
        false => Cow::Borrowed(name),
    }
}
