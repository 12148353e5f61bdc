//! Parses CREATE, ALTER and USE DATABASE, and the commands FLUSH, COMPACT, KILL COMPACT and TRIM.
//!
//! Three tables classify the database options. [`NUMBER_OPTIONS`] lists integer options with their ranges,
//! [`IGNORED_OPTIONS`] lists options that have no effect, and [`UNSUPPORTED_OPTIONS`] lists unsupported ones.
//! PostgreSQL's options for CREATE DATABASE are ignored, but an encoding must be UTF-8, and a template must be empty.

use std::ops::RangeInclusive;

use model::catalog::attributes::Attribute;
use model::options::CacheModel;
use model::recovery::LINGER_MS_MAX;
use model::{Precision, Result, error};
use sqlparser::tokenizer::Token;

use crate::parser::cursor::Cursor;
use crate::parser::markers::{Duration, Unit};
use crate::statement::{AccessStatement, DatabaseOption, Statement, TimeBound};

/// The description of a database option whose value is an integer.
struct NumberOption {
    name: &'static str,
    range: RangeInclusive<i64>,
    alterable: bool,
    make: fn(i64) -> DatabaseOption,
}

const I32_MAX: i64 = i32::MAX as i64;

/// The integer options, each with its range and whether ALTER DATABASE accepts it. The ranges are TDengine's, except
/// that of REPLICA.
const NUMBER_OPTIONS: &[NumberOption] = &[
    number("VGROUPS", 1..=1024, false, |n| DatabaseOption::Vgroups(n as u32)),
    number("REPLICA", 1..=5, true, |n| DatabaseOption::Replica(n as u8)),
    number("BUFFER", 3..=16384, true, |n| DatabaseOption::BufferMb(n as u32)),
    number("PAGES", 64..=I32_MAX - 1, true, |n| DatabaseOption::Pages(n as u32)),
    number("PAGESIZE", 1..=16384, false, |n| DatabaseOption::PageSizeKb(n as u32)),
    number("CACHESIZE", 1..=65536, true, |n| DatabaseOption::CacheSizeMb(n as u32)),
    number("COMP", 0..=2, false, |n| DatabaseOption::Comp(n as u8)),
    number("MINROWS", 10..=1_000_000, true, |n| DatabaseOption::MinRows(n as u32)),
    number("MAXROWS", 200..=10_000_000, false, |n| DatabaseOption::MaxRows(n as u32)),
    number("STT_TRIGGER", 1..=16, true, |n| DatabaseOption::SttTrigger(n as u32)),
    number("SINGLE_STABLE", 0..=1, false, |n| DatabaseOption::SingleStable(n == 1)),
    number("WAL_LEVEL", 1..=2, true, |n| DatabaseOption::WalLevel(n as u8)),
    number("WAL", 1..=2, true, |n| DatabaseOption::WalLevel(n as u8)),
    number("WAL_FSYNC_PERIOD", 0..=180_000, true, |n| DatabaseOption::WalFsyncPeriodMs(n as u32)),
    number("FSYNC", 0..=180_000, true, |n| DatabaseOption::WalFsyncPeriodMs(n as u32)),
    number("WAL_RETENTION_PERIOD", -1..=I32_MAX, true, DatabaseOption::WalRetentionPeriodS),
    number("WAL_RETENTION_SIZE", -1..=i64::MAX, true, DatabaseOption::WalRetentionSizeKb),
    number("CACHELAST", 0..=3, true, |n| DatabaseOption::CacheModel(cachelast(n))),
    number("LINGER", 0..=LINGER_MS_MAX as i64, true, |n| DatabaseOption::LingerMs(n as u32)),
    // These are checked against their ranges but have no effect.
    number("TSDB_PAGESIZE", 1..=16384, false, |_| DatabaseOption::Ignored("TSDB_PAGESIZE".into())),
    number("CACHESHARDBITS", -1..=20, false, |_| DatabaseOption::Ignored("CACHESHARDBITS".into())),
    number("KEEP_TIME_OFFSET", 0..=23, true, |_| DatabaseOption::Ignored("KEEP_TIME_OFFSET".into())),
    number("TABLE_PREFIX", -191..=191, false, |_| DatabaseOption::Ignored("TABLE_PREFIX".into())),
    number("TABLE_SUFFIX", -191..=191, false, |_| DatabaseOption::Ignored("TABLE_SUFFIX".into())),
    number("WAL_ROLL_PERIOD", 0..=I32_MAX, false, |_| DatabaseOption::Ignored("WAL_ROLL_PERIOD".into())),
    number("WAL_SEGMENT_SIZE", 0..=I32_MAX, false, |_| DatabaseOption::Ignored("WAL_SEGMENT_SIZE".into())),
    number("BLOCKS", 0..=I32_MAX, true, |_| DatabaseOption::Ignored("BLOCKS".into())),
    number("CACHE", 0..=I32_MAX, true, |_| DatabaseOption::Ignored("CACHE".into())),
    number("QUORUM", 0..=I32_MAX, true, |_| DatabaseOption::Ignored("QUORUM".into())),
    number("SCHEMALESS", 0..=1, false, |_| DatabaseOption::Ignored("SCHEMALESS".into())),
    // An even REPLICA count always has a witness, and an odd one does not need one.
    number("WITH_ARBITRATOR", 0..=1, false, |_| DatabaseOption::Ignored("WITH_ARBITRATOR".into())),
];

/// The options whose value has its own syntax.
const OTHER_OPTIONS: &[&str] = &[
    "PRECISION",
    "KEEP",
    "DURATION",
    "DAYS",
    "CACHEMODEL",
    "COMMENT",
    "LEADER_ZONE",
    "WAL_ARCHIVE",
    "ARCHIVE_INTERVAL",
    "WAL_REMOTE",
    "VIA",
    "COLD_STORAGE",
    "COLD_AFTER",
    "SS_KEEPLOCAL",
    "S3_KEEPLOCAL",
    "MAX_TABLES",
    "DROP_EMPTY_TABLES",
    "ENCODING",
    "TEMPLATE",
    "CONNECTION",
];

/// PostgreSQL's options and some of TDengine's, which accept any value and have no effect.
const IGNORED_OPTIONS: &[&str] = &[
    "LOCALE",
    "LC_COLLATE",
    "LC_CTYPE",
    "TABLESPACE",
    "ALLOW_CONNECTIONS",
    "IS_TEMPLATE",
    "LOCALE_PROVIDER",
    "ICU_LOCALE",
    "COLLATION_VERSION",
    "STRATEGY",
    "STRICT",
    "S3_CHUNKPAGES",
    "S3_CHUNKSIZE",
    "S3_COMPACT",
    "SS_CHUNKPAGES",
    "SS_COMPACT",
];

/// TDengine's options that Marigraph does not support. Each has the values that are accepted nevertheless, because
/// TDengine prints them for a database that does not use the feature.
const UNSUPPORTED_OPTIONS: &[(&str, &[&str])] = &[
    ("DNODES", &[""]),
    ("RETENTIONS", &[]),
    // 0 would keep the first of two rows with the same time.
    ("UPDATE", &["1", "2"]),
    ("ENCRYPT_ALGORITHM", &["", "none"]),
    ("COMPACT_INTERVAL", &["0"]),
    ("COMPACT_TIME_RANGE", &["0"]),
    ("COMPACT_TIME_OFFSET", &["0"]),
];

const fn number(
    name: &'static str,
    range: RangeInclusive<i64>,
    alter: bool,
    make: fn(i64) -> DatabaseOption,
) -> NumberOption {
    NumberOption { name, range, alterable: alter, make }
}

const fn cachelast(n: i64) -> CacheModel {
    match n {
        1 => CacheModel::LastRow,
        2 => CacheModel::LastValue,
        3 => CacheModel::Both,
        _ => CacheModel::None,
    }
}

/// Parses CREATE DATABASE, starting at the keyword DATABASE.
pub(super) fn create(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("DATABASE")?;
    let if_not_exists = cursor.if_not_exists();
    let name = cursor.identifier()?;
    cursor.eat("WITH");
    let options = options(cursor, false)?;
    Ok(Statement::CreateDatabase { name, options, if_not_exists })
}

/// Parses ALTER DATABASE, starting at the keyword DATABASE.
pub(super) fn alter(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("DATABASE")?;
    let name = cursor.identifier()?;
    if cursor.is_any(&["SET", "RESET"]) {
        return super::session::preset(cursor, Some(model::catalog::presets::PresetOwner::Database(name)));
    }
    if cursor.eat("RENAME") {
        cursor.expect("TO")?;
        return Ok(Statement::RenameDatabase(name, cursor.identifier()?));
    }
    if cursor.eat_all(&["OWNER", "TO"]) {
        return Ok(AccessStatement::SetDatabaseOwner(name, super::grant::role_name(cursor)?).into());
    }
    if cursor.is(0, "REFRESH") {
        return Err(cursor.unsupported("ALTER DATABASE with REFRESH"));
    }
    if cursor.at_end() {
        return Err(cursor.unexpected());
    }
    let options = options(cursor, true)?;
    Ok(Statement::AlterDatabase { name, options })
}

/// Parses a USE statement.
pub(super) fn use_database(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("USE")?;
    cursor.eat("DATABASE");
    Ok(Statement::Use(cursor.identifier()?))
}

/// Parses FLUSH, COMPACT, OFFLOAD and TRIM DATABASE. Unsupported clauses are rejected instead of being ignored.
pub(super) fn maintenance(cursor: &mut Cursor<'_>) -> Result<Statement> {
    let verb = cursor.word_ahead().unwrap_or_default();
    cursor.skip();
    if verb == "COMPACT"
        && (cursor.is(0, "VGROUPS") || (cursor.peek(1).token == Token::Period && cursor.is(2, "VGROUPS")))
    {
        return Err(cursor.unsupported("COMPACT VGROUPS"));
    }
    cursor.expect("DATABASE")?;
    let name = cursor.identifier()?;
    Ok(match verb.as_str() {
        "FLUSH" => Statement::Flush(name),
        "OFFLOAD" | "SSMIGRATE" | "S3MIGRATE" => Statement::Offload(name),
        "COMPACT" => {
            let start = time_bound(cursor, "START")?;
            let end = time_bound(cursor, "END")?;
            if cursor.is(0, "META_ONLY") {
                return Err(cursor.unsupported("COMPACT DATABASE … META_ONLY"));
            }
            Statement::Compact { name, start, end }
        }
        _ if cursor.is(0, "BWLIMIT") => return Err(cursor.unsupported("TRIM DATABASE with BWLIMIT")),
        _ => Statement::Trim(name),
    })
}

/// Parses an optional `START WITH time` or `END WITH time` of COMPACT DATABASE. The time is a string or an integer
/// timestamp.
fn time_bound(cursor: &mut Cursor<'_>, word: &str) -> Result<Option<TimeBound>> {
    if !cursor.eat(word) {
        return Ok(None);
    }
    cursor.expect("WITH")?;
    cursor.eat("TIMESTAMP");
    let position = cursor.position();
    let text = if cursor.is_string() { cursor.string()? } else { cursor.integer()?.to_string() };
    Ok(Some(TimeBound { text, position }))
}

/// Parses `KILL COMPACT id`.
pub(super) fn kill(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("KILL")?;
    cursor.expect("COMPACT")?;
    let position = cursor.position();
    let id = cursor.integer()?;
    let id = u64::try_from(id).map_err(|_| error!(InvalidParameterValue, "invalid compaction ID {id}").at(position))?;
    Ok(Statement::KillCompact(id))
}

fn options(cursor: &mut Cursor<'_>, alter: bool) -> Result<Vec<DatabaseOption>> {
    let mut options = Vec::new();
    while !cursor.at_end() {
        if alter || !cursor.eat("OWNER") {
            options.push(option(cursor, alter)?);
            continue;
        }
        cursor.eat_token(&Token::Eq);
        if !cursor.eat("DEFAULT") {
            options.push(DatabaseOption::Owner(if cursor.is_name(0) {
                cursor.identifier()?
            } else {
                cursor.string()?
            }));
        }
    }
    // ALTER may change only one of the two, so the session also checks them against the database's current values.
    let keep = options.iter().find_map(|option| match option {
        DatabaseOption::KeepMinutes(keep) => Some(keep[0]),
        _ => None,
    });
    let duration = options.iter().find_map(|option| match option {
        DatabaseOption::DurationMinutes(minutes) => Some(*minutes),
        _ => None,
    });
    if let (Some(keep), Some(duration)) = (keep, duration)
        && keep < duration.saturating_mul(3)
    {
        return Err(error!(InvalidParameterValue, "KEEP must be at least three times DURATION")
            .with_detail(format!("KEEP is {keep} minutes and DURATION is {duration} minutes.")));
    }
    Ok(options)
}

/// Parses one database option with its value. `alter` is set if the database already exists.
pub(super) fn option(cursor: &mut Cursor<'_>, alter: bool) -> Result<DatabaseOption> {
    let position = cursor.position();
    let Some(name) = cursor.word_ahead() else { return Err(cursor.unexpected()) };
    if let Some((_, accepted)) = UNSUPPORTED_OPTIONS.iter().find(|(known, _)| *known == name) {
        return unsupported_option(cursor, name, accepted);
    }

    if let Some(option) = NUMBER_OPTIONS.iter().find(|option| option.name == name) {
        if alter && !option.alterable {
            return Err(immutable_option(cursor, &name));
        }
        cursor.skip();
        cursor.eat_token(&Token::Eq);
        let value = integer_in_range(cursor, &name, &option.range)?;
        // The number of hours may be written with its unit.
        if name == "KEEP_TIME_OFFSET" {
            cursor.eat("H");
        }
        return Ok((option.make)(value));
    }

    if !OTHER_OPTIONS.contains(&name.as_str()) && !IGNORED_OPTIONS.contains(&name.as_str()) {
        return Err(cursor.unexpected());
    }
    if alter && matches!(name.as_str(), "PRECISION" | "DURATION" | "DAYS") {
        return Err(immutable_option(cursor, &name));
    }

    cursor.skip();
    cursor.eat_token(&Token::Eq);
    match name.as_str() {
        "PRECISION" => precision(cursor),
        "KEEP" => keep(cursor),
        "DURATION" | "DAYS" => {
            let minutes = minutes(cursor, &name)?;
            check_range(&name, i64::from(minutes), &(60..=3650 * 1440), "60m to 3650d", position)?;
            Ok(DatabaseOption::DurationMinutes(minutes))
        }
        "CACHEMODEL" => cachemodel(cursor),
        "COMMENT" => Ok(DatabaseOption::Comment(cursor.string()?)),
        "LEADER_ZONE" => Ok(DatabaseOption::LeaderZone(cursor.string()?)),
        "WAL_ARCHIVE" => Ok(DatabaseOption::WalArchive(cursor.string()?)),
        "ARCHIVE_INTERVAL" => Ok(DatabaseOption::ArchiveInterval(integer_in_range(cursor, &name, &(1..=3600))? as u32)),
        "WAL_REMOTE" => Ok(DatabaseOption::WalRemote(cursor.string()?)),
        "VIA" => Ok(DatabaseOption::Via(cursor.string()?)),
        "COLD_STORAGE" => Ok(DatabaseOption::ColdStorage(cursor.string()?)),
        "COLD_AFTER" => minutes(cursor, &name).map(DatabaseOption::ColdAfterMinutes),
        "SS_KEEPLOCAL" | "S3_KEEPLOCAL" => {
            minutes(cursor, &name).map(|minutes| DatabaseOption::KeepLocalMinutes(name, minutes))
        }
        "ENCODING" => encoding(cursor),
        "TEMPLATE" => template(cursor),
        "CONNECTION" | "ALLOW_CONNECTIONS" | "MAX_TABLES" | "DROP_EMPTY_TABLES" => attribute(cursor, &name),
        // The option is one of `IGNORED_OPTIONS`. Its value is a number, a string or a name.
        _ => {
            if !matches!(cursor.peek(0).token, Token::Number(..)) && !cursor.is_string() {
                cursor.identifier()?;
            } else {
                cursor.skip();
            }
            Ok(DatabaseOption::Ignored(name))
        }
    }
}

/// Parses the value of an option that is stored as an [`Attribute`].
fn attribute(cursor: &mut Cursor<'_>, name: &str) -> Result<DatabaseOption> {
    let position = cursor.position();
    let (attribute, value) = match name {
        "MAX_TABLES" => super::user::limit(cursor, Attribute::MaxTables)?,
        "DROP_EMPTY_TABLES" => {
            (Attribute::DropEmptyTables, (integer_in_range(cursor, name, &(0..=1))? == 1).then_some(1))
        }
        "CONNECTION" => {
            cursor.expect("LIMIT")?;
            cursor.eat_token(&Token::Eq);
            super::user::limit(cursor, Attribute::ConnectionLimit)?
        }
        _ => match cursor.option_value()?.to_ascii_lowercase().as_str() {
            "true" | "on" | "1" => (Attribute::RefuseConnections, None),
            "false" | "off" | "0" => (Attribute::RefuseConnections, Some(1)),
            _ => return Err(error!(SyntaxError, "allow_connections requires a Boolean value").at(position)),
        },
    };
    Ok(DatabaseOption::Attribute(attribute, value))
}

fn immutable_option(cursor: &Cursor<'_>, name: &str) -> model::Error {
    error!(FeatureNotSupported, "cannot change {name} of an existing database")
        .with_hint("create a new database with the desired value and copy the data into it")
        .at(cursor.position())
}

/// Parses an integer, which may be quoted, and checks that it is within `range`.
pub(super) fn integer_in_range(cursor: &mut Cursor<'_>, name: &str, range: &RangeInclusive<i64>) -> Result<i64> {
    let position = cursor.position();
    let value = if cursor.is_string() {
        let text = cursor.string()?;
        text.parse().map_err(|_| error!(InvalidParameterValue, "{name} is not an integer: \"{text}\"").at(position))?
    } else {
        cursor.integer()?
    };
    check_range(name, value, range, &format!("{} to {}", range.start(), range.end()), position)?;
    Ok(value)
}

fn check_range(name: &str, value: i64, range: &RangeInclusive<i64>, valid: &str, position: u32) -> Result<()> {
    if range.contains(&value) {
        return Ok(());
    }
    Err(error!(InvalidParameterValue, "{name} is out of range")
        .with_hint(format!("valid values for {name} are {valid}"))
        .at(position))
}

fn one_of<T>(cursor: &mut Cursor<'_>, name: &str, parse: fn(&str) -> Option<T>, valid: &str) -> Result<T> {
    let position = cursor.position();
    let text = if cursor.is_string() { cursor.string()? } else { cursor.identifier()? };
    let bad = || {
        error!(InvalidParameterValue, "invalid value for {name}: \"{text}\"")
            .with_hint(format!("{name} must be {valid}"))
            .at(position)
    };
    parse(&text.to_ascii_lowercase()).ok_or_else(bad)
}

fn precision(cursor: &mut Cursor<'_>) -> Result<DatabaseOption> {
    Ok(DatabaseOption::Precision(one_of(cursor, "PRECISION", Precision::parse, "'ms', 'us', 'ns' or 'mixed'")?))
}

fn cachemodel(cursor: &mut Cursor<'_>) -> Result<DatabaseOption> {
    let parse = |text: &str| match text {
        "none" => Some(CacheModel::None),
        "last_row" => Some(CacheModel::LastRow),
        "last_value" => Some(CacheModel::LastValue),
        "both" => Some(CacheModel::Both),
        _ => None,
    };
    let model = one_of(cursor, "CACHEMODEL", parse, "'none', 'last_row', 'last_value' or 'both'")?;
    Ok(DatabaseOption::CacheModel(model))
}

fn encoding(cursor: &mut Cursor<'_>) -> Result<DatabaseOption> {
    let parse = |text: &str| matches!(text, "utf8" | "utf-8" | "default" | "unicode").then_some(());
    one_of(cursor, "ENCODING", parse, "'UTF8'")?;
    Ok(DatabaseOption::Ignored("ENCODING".into()))
}

/// Parses the name of a template. PostgreSQL's own ones have no tables, like a new database.
fn template(cursor: &mut Cursor<'_>) -> Result<DatabaseOption> {
    let refusal = cursor.unsupported("a TEMPLATE other than template0 or template1");
    match cursor.option_value()?.to_ascii_lowercase().as_str() {
        "template0" | "template1" | "default" => Ok(DatabaseOption::Ignored("TEMPLATE".into())),
        _ => Err(refusal.with_hint("To copy a database, use BACKUP DATABASE and RESTORE DATABASE … AS, or pg_dump.")),
    }
}

/// Parses `KEEP k0[, k1[, k2]]`, the retention periods of TDengine's three storage tiers. An omitted value defaults to
/// the preceding one.
fn keep(cursor: &mut Cursor<'_>) -> Result<DatabaseOption> {
    const TIERS_MAX: usize = 3;
    let position = cursor.position();
    if cursor.is_string() {
        // All values are in one string, such as '1d,2d,3d'.
        let text = cursor.string()?;
        let tiers: Result<Vec<u32>> = text.split(',').map(|part| to_minutes(part.trim(), "KEEP", position)).collect();
        return keep_from_tiers(&tiers?, position);
    }
    let mut tiers = vec![minutes(cursor, "KEEP")?];
    // In an option list, a comma may also be followed by the next option.
    while tiers.len() < TIERS_MAX && !matches!(cursor.peek(1).token, Token::Word(_)) && cursor.eat_token(&Token::Comma)
    {
        tiers.push(minutes(cursor, "KEEP")?);
    }
    keep_from_tiers(&tiers, position)
}

fn keep_from_tiers(tiers: &[u32], position: u32) -> Result<DatabaseOption> {
    for minutes in tiers {
        check_range("KEEP", i64::from(*minutes), &(1440..=365_000 * 1440), "1d to 365000d", position)?;
    }
    let keep = match tiers {
        [a] => [*a; 3],
        [a, b] => [*a, *b, *b],
        [a, b, c] => [*a, *b, *c],
        _ => return Err(error!(InvalidParameterValue, "KEEP must have one to three values").at(position)),
    };
    if keep[0] > keep[1] || keep[1] > keep[2] {
        return Err(error!(InvalidParameterValue, "the values of KEEP must be in non-decreasing order").at(position));
    }
    Ok(DatabaseOption::KeepMinutes(keep))
}

/// Parses a duration and returns it in minutes. It may be quoted, and is written as `10d`, `240h`, `14400m`, or a
/// number of days without a unit.
pub(super) fn minutes(cursor: &mut Cursor<'_>, name: &str) -> Result<u32> {
    let position = cursor.position();
    to_minutes(&duration_text(cursor)?, name, position)
}

/// Parses a duration and returns its text as written: a string, or a number with its unit.
pub(super) fn duration_text(cursor: &mut Cursor<'_>) -> Result<String> {
    if cursor.is_string() {
        return cursor.string();
    }
    let Token::Number(digits, _) = &cursor.peek(0).token else { return Err(cursor.unexpected()) };
    let mut text = digits.clone();
    let adjacent = cursor.peek(0).span.end == cursor.peek(1).span.start;
    cursor.skip();
    if adjacent && cursor.word_ahead().is_some() {
        text.push_str(&cursor.identifier()?);
    }
    Ok(text)
}

fn to_minutes(text: &str, name: &str, position: u32) -> Result<u32> {
    let bad = || {
        error!(InvalidParameterValue, "invalid value for {name}: \"{text}\"")
            .with_hint(format!("{name} must be a number of days, or a number with the unit m, h, d, w or y"))
            .at(position)
    };
    let duration = Duration::parse(text).ok_or_else(bad)?;
    let unit = match duration.unit {
        Unit::Tick | Unit::Day => 1440,
        Unit::Minute => 1,
        Unit::Hour => 60,
        Unit::Week => 7 * 1440,
        Unit::Year => 365 * 1440,
        _ => return Err(bad()),
    };
    let minutes = duration.count.checked_mul(unit).and_then(|minutes| u32::try_from(minutes).ok());
    minutes.ok_or_else(|| error!(InvalidParameterValue, "{name} is out of range").at(position))
}

/// Parses an option of [`UNSUPPORTED_OPTIONS`], and refuses it unless all its values are `accepted`.
fn unsupported_option(cursor: &mut Cursor<'_>, name: String, accepted: &[&str]) -> Result<DatabaseOption> {
    let refusal = cursor.unsupported(&format!("database option {name}"));
    cursor.skip();
    cursor.eat_token(&Token::Eq);
    loop {
        let (Token::Number(mut value, _) | Token::SingleQuotedString(mut value)) = cursor.peek(0).token.clone() else {
            return Err(refusal);
        };
        cursor.skip();
        if let Some(unit) = cursor.eat_any(&["M", "H", "D"]).filter(|_| value != "0") {
            value += unit;
        }
        if !accepted.iter().any(|known| known.eq_ignore_ascii_case(&value)) {
            return Err(refusal);
        }
        if !cursor.eat_token(&Token::Comma) {
            return Ok(DatabaseOption::Ignored(name));
        }
    }
}
