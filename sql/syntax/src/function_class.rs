//! The one table of what built-in functions read besides their arguments, and of what they change.
//!
//! A test in `sql_query` compares it with the registered functions. Expand users' functions before consulting it.

use std::collections::HashMap;
use std::sync::LazyLock;

use sqlparser::ast::{Expr, Function};

use crate::build::{arguments, fold_name_parts};
use crate::visit::{Visit, find_expr};

/// The dependencies and side effects of a function.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FunctionClass {
    /// Depends only on its arguments, the time zone and the formats of values.
    Immutable,
    /// Reads the time of the statement.
    Clock,
    /// Reads the session, the catalog or the state of the server.
    Session,
    /// Changes nothing, but no call can stand in for another.
    Unrepeatable,
    /// Advances a sequence, and is called for its result.
    NextValue,
    /// Changes something outside the session.
    Write,
    /// Changes a setting.
    SetConfig,
    /// Takes an advisory lock that outlasts the transaction.
    SessionLock,
    /// Takes an advisory lock for the transaction, or releases one.
    OtherLock,
}

/// The names and aliases of the functions that are not immutable. `*` stands for any text.
pub const CLASSES: [(FunctionClass, &str); 8] = [
    (
        FunctionClass::Clock,
        "age current_date current_time current_timestamp localtime localtimestamp now statement_timestamp today \
         transaction_timestamp",
    ),
    (
        FunctionClass::Session,
        "__timestamp __timestamp_ns client_version col_description current_catalog current_database current_role \
         current_schema current_schemas current_setting current_user currval database format_type has_*_privilege \
         inet_client_* inet_server_* lastval obj_description oidvectortypes pg_*_is_visible pg_*_size pg_acl* \
         pg_backend_pid pg_blocking_pids pg_channel_array pg_conf_load_time pg_current_* pg_get_* pg_has_role \
         pg_is_* pg_last_wal_* pg_listening_channels pg_my_temp_schema pg_names pg_postmaster_start_time \
         pg_regclass pg_regnamespace pg_regproc pg_regrole pg_regtype pg_relation_is_* pg_sequence_* pg_stat_get_* \
         pg_tablespace_location row_security_active server_status server_version session_user shobj_description \
         approximate_row_count hypertable_*size to_reg* txid_current tzdata_version user version",
    ),
    (FunctionClass::Unrepeatable, "clock_timestamp gen_random_uuid pg_sleep rand random sample uuid"),
    (FunctionClass::NextValue, "nextval"),
    (FunctionClass::Write, "pg_cancel_backend pg_notify pg_stat_statements_reset pg_terminate_backend setval"),
    (FunctionClass::SetConfig, "set_config"),
    (FunctionClass::SessionLock, "pg_advisory_lock* pg_try_advisory_lock*"),
    (FunctionClass::OtherLock, "pg_advisory_unlock* pg_advisory_xact_lock* pg_try_advisory_xact_lock*"),
];

/// [`CLASSES`], arranged for lookups.
#[derive(Default)]
struct ClassIndex {
    names: HashMap<&'static str, FunctionClass>,
    /// The start and the end of each name with a `*`.
    patterns: Vec<(&'static str, &'static str, FunctionClass)>,
}

static INDEX: LazyLock<ClassIndex> = LazyLock::new(|| {
    let mut index = ClassIndex::default();
    for (class, names) in CLASSES {
        for name in names.split(' ') {
            match name.split_once('*') {
                Some((start, end)) => index.patterns.push((start, end, class)),
                None => _ = index.names.insert(name, class),
            }
        }
    }
    index
});

impl FunctionClass {
    /// Returns the class of the built-in function with this name.
    #[must_use]
    pub fn of_name(name: &str) -> Self {
        let find_pattern =
            || INDEX.patterns.iter().find(|(start, end, _)| name.starts_with(start) && name.ends_with(end));
        INDEX.names.get(name).copied().or_else(|| Some(find_pattern()?.2)).unwrap_or(Self::Immutable)
    }

    /// Returns the class of a call, without regard to the calls in its arguments.
    #[must_use]
    pub fn of_call(call: &Function) -> Self {
        match fold_name_parts(&call.name).pop().unwrap_or_default().as_str() {
            "age" if arguments(call).is_some_and(|arguments| arguments.len() == 2) => Self::Immutable,
            name => Self::of_name(name),
        }
    }

    /// Returns whether it matters how often a statement calls the function.
    #[must_use]
    pub const fn is_volatile(self) -> bool {
        !matches!(self, Self::Immutable | Self::Clock | Self::Session | Self::SetConfig)
    }

    /// Returns whether the function changes something outside its session.
    #[must_use]
    pub const fn writes(self) -> bool {
        matches!(self, Self::NextValue | Self::Write)
    }

    /// Returns whether a call must be made even if its result is not used.
    #[must_use]
    pub const fn is_called_for_effect(self) -> bool {
        matches!(self, Self::Write | Self::SetConfig | Self::SessionLock | Self::OtherLock)
    }
}

/// Returns the name of the first function in `tree` whose name and class satisfy `matches`.
pub fn find_call(tree: &impl Visit, matches: impl Fn(&str, FunctionClass) -> bool) -> Option<String> {
    find_expr(tree, |expr| {
        let Expr::Function(call) = expr else { return None };
        fold_name_parts(&call.name).pop().filter(|name| matches(name, FunctionClass::of_call(call)))
    })
}

/// Returns whether `tree` calls a volatile function.
pub fn has_volatile_call(tree: &impl Visit) -> bool {
    find_call(tree, |_, class| class.is_volatile()).is_some()
}
