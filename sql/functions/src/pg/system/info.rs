//! System information functions, such as `current_user`, `version()`, `pg_get_userbyid` and `format_type`.

use datafusion::common::Result;
use datafusion::logical_expr::ScalarUDF;
use model::connection::CancelScope;
use sql_context::catalogs::pg::user_objects;

use crate::pg::scalar::{Call, Cell, RowFunction, bool, float, int, oid, text};
use sql_context::catalogs::pg::roles;
use sql_context::catalogs::{names, namespaces, static_rows};
use sql_context::error::to_datafusion;
use sql_context::settings::SERVER_VERSION;
use syntax::pgtype::PgType;
use syntax::pgvalue::OidNames as _;

/// Returns the system information functions.
pub(crate) fn functions() -> Vec<ScalarUDF> {
    let lists =
        [session_functions(), server_functions(), object_functions(), definition_functions(), oid_cast_functions()];
    lists.into_iter().flatten().map(RowFunction::udf).collect()
}

fn session_functions() -> Vec<RowFunction> {
    vec![
        RowFunction::new("current_database", "", PgType::NAME, |call, _| Ok(call.context()?.database.clone().into()))
            .aliased_as(&["current_catalog", "database"]),
        RowFunction::new("current_user", "", PgType::NAME, |call, _| Ok(call.context()?.user.clone().into()))
            .aliased_as(&["user", "current_role"]),
        RowFunction::new("session_user", "", PgType::NAME, |call, _| Ok(call.context()?.session_user.clone().into())),
        RowFunction::new("current_schema", "", PgType::NAME, |call, _| {
            Ok(namespaces::current_schemas(call.context()?, false).into_iter().next().into())
        }),
        RowFunction::new("current_schemas", "b", array_type(PgType::NAME), |call, args| {
            Ok(Cell::Texts(namespaces::current_schemas(call.context()?, bool(&args[0]))))
        }),
        RowFunction::new("current_setting", "t?b", PgType::TEXT, current_setting),
        RowFunction::new("set_config", "ttb", PgType::TEXT, set_config).non_strict().volatile(),
        RowFunction::new("tzdata_version", "", PgType::TEXT, |_, _| Ok(syntax::pgvalue::tzdata::version().into())),
        RowFunction::new("pg_backend_pid", "", PgType::INT4, |call, _| Ok(call.context()?.backend.into())),
        RowFunction::new("pg_cancel_backend", "i", PgType::BOOL, |call, args| signal_backend(call, args, false))
            .volatile(),
        RowFunction::new("pg_terminate_backend", "i?i", PgType::BOOL, |call, args| signal_backend(call, args, true))
            .volatile(),
        RowFunction::new("inet_client_addr", "", PgType::TEXT, |call, _| {
            let address = &call.context()?.address;
            Ok((!address.is_empty()).then(|| address.clone()).into())
        }),
        RowFunction::new("inet_client_port", "", PgType::INT4, |_, _| Ok(Cell::Null)),
        RowFunction::new("inet_server_addr", "", PgType::TEXT, |_, _| Ok(Cell::Null)),
        RowFunction::new("inet_server_port", "", PgType::INT4, |call, _| setting_number(call, "port")),
    ]
}

fn array_type(pg_type: PgType) -> PgType {
    pg_type.array_type().unwrap_or(PgType::TEXT)
}

fn current_setting(call: &Call<'_>, args: &[Cell]) -> Result<Cell> {
    let name = text(&args[0])?;
    match call.context()?.display_setting(name) {
        Some(value) => Ok(value.into()),
        None if args.get(1).is_some_and(bool) => Ok(Cell::Null),
        None => Err(to_datafusion(model::error!(UndefinedObject, "unrecognized configuration parameter \"{name}\""))),
    }
}

/// Cancels another session's statement, or terminates that session.
fn signal_backend(call: &Call<'_>, args: &[Cell], terminate: bool) -> Result<Cell> {
    let context = call.context()?;
    let Some(observer) = &context.observer else { return Ok(false.into()) };
    let backend = i32::try_from(int(&args[0])?).unwrap_or(0);
    let sessions = observer.connections();
    let Some(other) = sessions.iter().find(|session| session.backend == backend) else { return Ok(false.into()) };
    let what = if terminate { CancelScope::Session } else { CancelScope::Running };
    syntax::kill::check_privilege(&context.catalog, &context.user, &other.user, what).map_err(to_datafusion)?;
    Ok(observer.stop(backend, what).into())
}

/// Implements `set_config`: changes a setting for the session or for the current transaction, and returns the new
/// value. NULL resets the setting to its default.
fn set_config(call: &Call<'_>, args: &[Cell]) -> Result<Cell> {
    let name = &args[0];
    let value = &args[1];
    let local = bool(&args[2]);
    if matches!(name, Cell::Null) {
        return Err(to_datafusion(model::error!(NullValueNotAllowed, "SET requires parameter name")));
    }
    let name = text(name)?;
    let settings = &call.context()?.settings;
    let changed = match value {
        Cell::Null => settings.update(|settings| settings.set_list(name, None, local)),
        value => {
            let value = text(value)?;
            settings.update(|settings| settings.set(name, value, local))
        }
    };
    changed.map_err(to_datafusion)?;
    Ok(settings.snapshot().display_value(name).into())
}

fn setting_number(call: &Call<'_>, name: &str) -> Result<Cell> {
    Ok(call.context()?.setting(name).and_then(|value| value.parse::<i32>().ok()).into())
}

/// Returns the result of `version()`. Clients search it for `PostgreSQL X.Y`.
pub(crate) fn version() -> String {
    let ours = env!("CARGO_PKG_VERSION");
    let target = std::env::consts::ARCH;
    format!("PostgreSQL {SERVER_VERSION} (Marigraph {ours}) on {target}-{}, 64-bit", std::env::consts::OS)
}

fn server_functions() -> Vec<RowFunction> {
    let pretty = |_: &Call<'_>, args: &[Cell]| Ok(pretty_size(float(&args[0])? as i64).into());
    let zero = |_: &Call<'_>, _: &[Cell]| Ok(Cell::Int(0));

    vec![
        RowFunction::new("version", "", PgType::TEXT, |_, _| Ok(version().into())),
        RowFunction::new("server_version", "", PgType::TEXT, |_, _| Ok(env!("CARGO_PKG_VERSION").into())),
        RowFunction::new("client_version", "", PgType::TEXT, |_, _| Ok(env!("CARGO_PKG_VERSION").into())),
        RowFunction::new("server_status", "", PgType::INT4, |_, _| Ok(1.into())),
        RowFunction::new("pg_is_in_recovery", "", PgType::BOOL, |call, _| {
            Ok(call.context()?.plane.catalog().is_standby().into())
        })
        .volatile(),
        RowFunction::new("pg_is_wal_replay_paused", "", PgType::BOOL, |_, _| Ok(false.into())),
        RowFunction::new("txid_current", "", PgType::INT8, identify_transaction).aliased_as(&["pg_current_xact_id"]),
        RowFunction::new("pg_postmaster_start_time", "", PgType::TIMESTAMPTZ, |call, _| {
            Ok((call.context()?.started_ms.saturating_mul(1000)).into())
        })
        .aliased_as(&["pg_conf_load_time"]),
        RowFunction::new("pg_size_pretty", "f", PgType::TEXT, pretty),
        // Indexes exist only in memory.
        RowFunction::new("pg_indexes_size", "a", PgType::INT8, zero)
            .aliased_as(&["pg_tablespace_size", "pg_stat_get_numscans"]),
        RowFunction::new("pg_tablespace_location", "i", PgType::TEXT, |_, _| Ok("".into())),
        RowFunction::new("getdatabaseencoding", "", PgType::NAME, |_, _| Ok("UTF8".into())),
        // No session ever waits for a lock held by another session.
        RowFunction::new("pg_blocking_pids", "i", array_type(PgType::INT4), |_, _| Ok(Cell::Ints(Vec::new()))),
        // These supply `xmin` and `xmax` for rows of system tables. Every row is as recent as the catalog.
        RowFunction::new("pg_xmin", "", PgType::XID, |call, _| Ok((catalog_index(call)? & i64::from(u32::MAX)).into())),
        RowFunction::new("pg_xmax", "", PgType::XID, |_, _| Ok(0.into())),
        RowFunction::new("pg_encoding_to_char", "i", PgType::NAME, |_, args| {
            Ok(if int(&args[0])? == 6 { "UTF8" } else { "" }.into())
        }),
        RowFunction::new("pg_char_to_encoding", "t", PgType::INT4, |_, args| {
            let name = text(&args[0])?.to_ascii_lowercase();
            Ok(if matches!(name.as_str(), "utf8" | "utf-8" | "unicode") { 6 } else { -1 }.into())
        }),
    ]
}

/// Transactions have no counter, so their number is made of their start time and the low bits of their session's id.
fn identify_transaction(call: &Call<'_>, _: &[Cell]) -> Result<Cell> {
    const SESSIONS: i64 = 1024;
    let session = call.context()?;
    Ok(Cell::Int(session.now_us * SESSIONS + i64::from(session.backend) % SESSIONS))
}

fn catalog_index(call: &Call<'_>) -> Result<i64> {
    Ok(i64::try_from(call.context()?.catalog.index).unwrap_or(i64::MAX))
}

/// Formats a byte count as `pg_size_pretty` does. The value is rounded to a whole number, and the next larger unit is
/// used only once the value reaches 10 of that unit.
fn pretty_size(bytes: i64) -> String {
    let units = ["kB", "MB", "GB", "TB", "PB"];
    if bytes.unsigned_abs() < 10 * 1024 {
        return format!("{bytes} bytes");
    }
    // One extra bit is kept until the end, so that the last step can round to the nearest unit.
    let mut half_units = bytes >> 9;
    for unit in units {
        if half_units.unsigned_abs() < 20 * 1024 - 1 || unit == "PB" {
            return format!("{} {unit}", (half_units + half_units.signum()) / 2);
        }
        half_units >>= 10;
    }
    unreachable!("the loop always returns at the last unit")
}

fn object_functions() -> Vec<RowFunction> {
    vec![
        RowFunction::new("pg_get_userbyid", "i", PgType::NAME, |call, args| {
            let oid = oid(&args[0])?;
            let name = names::user_name_by_oid(call.context()?, oid);
            Ok(name.unwrap_or_else(|| format!("unknown (OID={oid})")).into())
        }),
        RowFunction::new("pg_type_is_visible", "i", PgType::BOOL, |call, args| {
            Ok(PgType::from_oid(oid(&args[0])?)
                .map(|_| true)
                .or(user_objects::is_visible(call.context()?, oid(&args[0])?))
                .into())
        }),
        RowFunction::new("pg_function_is_visible", "i", PgType::BOOL, |call, args| {
            Ok(static_rows::function(oid(&args[0])?)
                .map(|_| true)
                .or(user_objects::is_visible(call.context()?, oid(&args[0])?))
                .into())
        }),
        RowFunction::new("pg_collation_is_visible", "i", PgType::BOOL, |_, _| Ok(true.into())).aliased_as(&[
            "pg_operator_is_visible",
            "pg_opclass_is_visible",
            "pg_opfamily_is_visible",
            "pg_conversion_is_visible",
            "pg_statistics_obj_is_visible",
            "pg_ts_config_is_visible",
            "pg_ts_dict_is_visible",
            "pg_ts_parser_is_visible",
            "pg_ts_template_is_visible",
        ]),
        RowFunction::new("format_type", "ii", PgType::TEXT, |call, args| {
            if args[0] == Cell::Null {
                return Ok(Cell::Null);
            }
            if let Some(name) = user_objects::format_type(call.context()?, oid(&args[0])?) {
                return Ok(name.into());
            }
            let typmod = if args[1] == Cell::Null { None } else { i32::try_from(int(&args[1])?).ok() };
            Ok(names::format_type(oid(&args[0])?, typmod).into())
        })
        .non_strict(),
        RowFunction::new("shobj_description", "it", PgType::TEXT, |call, args| {
            let oid = oid(&args[0])?;
            let databases = call.context()?.catalog.databases.values();
            let database = databases.into_iter().find(|database| names::database_oid(database.id) == oid);
            // Of the objects that all databases share, only databases have comments.
            let database = database.filter(|_| args[1] == "pg_database".into());
            Ok(database.and_then(|database| database.options.comment.clone()).into())
        }),
    ]
}

fn definition_functions() -> Vec<RowFunction> {
    let nothing = |_: &Call<'_>, _: &[Cell]| Ok(Cell::Null);
    vec![
        RowFunction::new("pg_get_function_result", "i", PgType::TEXT, |call, args| {
            let user_result = user_objects::find_record(call.context()?, oid(&args[0])?)
                .and_then(|record| Some(record.function()?.returns.clone()));
            Ok(static_rows::function(oid(&args[0])?).map(static_rows::Function::format_result).or(user_result).into())
        }),
        RowFunction::new("pg_get_function_arguments", "i", PgType::TEXT, |call, args| {
            Ok(user_objects::describe_parameters(call.context()?, oid(&args[0])?, true).into())
        }),
        RowFunction::new("pg_get_function_identity_arguments", "i", PgType::TEXT, |call, args| {
            Ok(user_objects::describe_parameters(call.context()?, oid(&args[0])?, false).into())
        }),
        RowFunction::new("oidvectortypes", "a", PgType::TEXT, |_, args| {
            let oids = text(&args[0])?.split(' ').filter_map(|oid| oid.parse().ok());
            Ok(oids.map(|oid| names::format_type(oid, None)).collect::<Vec<_>>().join(", ").into())
        }),
        RowFunction::new("pg_get_functiondef", "i", PgType::TEXT, |call, args| {
            Ok(user_objects::find_record(call.context()?, oid(&args[0])?)
                .and_then(|record| user_objects::format_function(record))
                .into())
        }),
        RowFunction::new("pg_get_function_sqlbody", "i", PgType::TEXT, nothing).aliased_as(&[
            "pg_get_partkeydef",
            "pg_get_statisticsobjdef",
            "pg_get_statisticsobjdef_columns",
        ]),
        RowFunction::new("pg_get_triggerdef", "i?b", PgType::TEXT, nothing).aliased_as(&["pg_get_ruledef"]),
    ]
}

/// Returns the functions into which `sql_query::compat` rewrites casts to `regclass` and the other OID alias types.
fn oid_cast_functions() -> Vec<RowFunction> {
    vec![
        RowFunction::new("pg_regclass", "o", PgType::REGCLASS, |call, args| {
            to_oid_alias(call, PgType::REGCLASS, &args[0])
        }),
        RowFunction::new("pg_regtype", "o", PgType::REGTYPE, |call, args| {
            to_oid_alias(call, PgType::REGTYPE, &args[0])
        }),
        RowFunction::new("pg_regproc", "o", PgType::REGPROC, |call, args| {
            to_oid_alias(call, PgType::REGPROC, &args[0])
        }),
        RowFunction::new("pg_regnamespace", "o", PgType::REGNAMESPACE, |call, args| {
            to_oid_alias(call, PgType::REGNAMESPACE, &args[0])
        }),
        RowFunction::new("pg_regrole", "o", PgType::OID, |call, args| {
            let context = call.context()?;
            resolve_oid(&args[0], |name| match roles::list_roles(context).any(|role| role == name) {
                true => Ok(names::user_oid(name)),
                false => Err(model::error!(UndefinedObject, "role \"{name}\" does not exist")),
            })
        }),
        RowFunction::new("pg_oid", "o", PgType::OID, |_, args| {
            resolve_oid(&args[0], |given| {
                Err(model::error!(InvalidTextRepresentation, "invalid input syntax for type oid: \"{given}\""))
            })
        }),
        RowFunction::new("pg_int2vector", "a", PgType::INT2VECTOR, |_, args| parse_vector(&args[0])),
        RowFunction::new("pg_oidvector", "a", PgType::OIDVECTOR, |_, args| parse_vector(&args[0])),
        RowFunction::new("to_regclass", "t", PgType::REGCLASS, |call, args| {
            Ok(names::resolve_relation_oid(call.context()?, text(&args[0])?).into())
        }),
        RowFunction::new("to_regtype", "t", PgType::REGTYPE, |call, args| {
            Ok(call.context()?.oid(PgType::REGTYPE, text(&args[0])?).ok().into())
        }),
        RowFunction::new("to_regnamespace", "t", PgType::REGNAMESPACE, |call, args| {
            Ok(call.context()?.oid(PgType::REGNAMESPACE, text(&args[0])?).ok().into())
        }),
    ]
}

/// Parses an `int2vector` or `oidvector`, written as `1 2` or as the array literal `{1,2}`.
fn parse_vector(given: &Cell) -> Result<Cell> {
    let given = text(given)?;
    let members = given.trim().trim_start_matches('{').trim_end_matches('}').split([' ', ',']);
    let numbers: std::result::Result<_, _> = members.filter(|member| !member.is_empty()).map(str::parse).collect();
    let bad = |_| {
        to_datafusion(model::error!(InvalidTextRepresentation, "invalid input syntax for type smallint: \"{given}\""))
    };
    numbers.map(Cell::Ints).map_err(bad)
}

/// Converts a number or an object name to a value of the OID alias type `kind`.
fn to_oid_alias(call: &Call<'_>, kind: PgType, given: &Cell) -> Result<Cell> {
    let context = call.context()?;
    resolve_oid(given, |name| context.oid(kind, name))
}

/// Parses an OID given as a number, or looks up an object name with `find`.
fn resolve_oid(given: &Cell, find: impl Fn(&str) -> model::Result<u32>) -> Result<Cell> {
    let given = text(given)?;
    if given == "-" {
        return Ok(0.into());
    }
    let oid = given.parse().or_else(|_| find(given)).map_err(to_datafusion)?;
    Ok(Cell::Int(i64::from(oid)))
}
