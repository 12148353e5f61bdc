//! Parses CREATE BACKUP SCHEDULE and DROP BACKUP SCHEDULE.

use model::recovery::schedule::{Retention, Schedule, ScheduleChange};
use model::{Result, error};
use sqlparser::tokenizer::Token;

use super::{backup, database};
use crate::parser::cursor::Cursor;
use crate::parser::markers::Duration;
use crate::statement::{BackupSchedule, Statement};

/// Parses `BACKUP SCHEDULE [IF NOT EXISTS] name FOR { DATABASE d [, …] | CLUSTER } TO 'url' EVERY interval [AT 't']
/// [WITH (…)]` after CREATE.
pub(super) fn create(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("BACKUP")?;
    cursor.expect("SCHEDULE")?;
    let if_not_exists = cursor.if_not_exists();
    let name = cursor.identifier()?;
    cursor.expect("FOR")?;
    let (databases, mut options) = backup::databases_and_url(cursor)?;
    cursor.expect("EVERY")?;
    let every_s = interval_seconds(cursor)?;
    let at = backup::time_clause(cursor, "AT")?;
    let mut backups = None;
    let mut days = None;
    backup::with_options(cursor, |cursor| {
        match cursor.eat_any(&["KEEP_BACKUPS", "KEEP_DAYS"]) {
            Some("KEEP_DAYS") => days = Some(positive_integer(cursor, "KEEP_DAYS")?),
            Some(option) => backups = Some(positive_integer(cursor, option)?),
            None => backup::backup_option(
                cursor,
                &mut options,
                "Valid options for a backup schedule are KEEP_BACKUPS, KEEP_DAYS, FULL and USERS",
            )?,
        }
        Ok(())
    })?;
    let retention = backups.or(days).map(|_| Retention { backups: backups.unwrap_or(1), days: days.unwrap_or(0) });
    let schedule = Schedule { databases, options, every_s, retention, ..Schedule::default() };
    let change = ScheduleChange::Create { name, schedule, if_not_exists };
    Ok(Statement::BackupSchedule(Box::new(BackupSchedule { change, at })))
}

/// Parses `BACKUP SCHEDULE [IF EXISTS] name` after DROP.
pub(super) fn drop(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("BACKUP")?;
    cursor.expect("SCHEDULE")?;
    let if_exists = cursor.if_exists();
    let change = ScheduleChange::Drop { name: cursor.identifier()?, if_exists };
    Ok(Statement::BackupSchedule(Box::new(BackupSchedule { change, at: None })))
}

/// Parses the interval of EVERY, such as `6h`, and returns it in seconds.
fn interval_seconds(cursor: &mut Cursor<'_>) -> Result<u32> {
    let position = cursor.position();
    let text = database::duration_text(cursor)?;
    let seconds =
        Duration::parse(&text).and_then(|duration| duration.count.checked_mul(duration.unit.nanos()? / 1_000_000_000));
    seconds.and_then(|seconds| u32::try_from(seconds).ok()).filter(|seconds| *seconds > 0).ok_or_else(|| {
        error!(InvalidParameterValue, "invalid value for EVERY: \"{text}\"")
            .with_hint("EVERY must be a positive number with the unit s, m, h, d or w, such as 6h")
            .at(position)
    })
}

fn positive_integer(cursor: &mut Cursor<'_>, option: &str) -> Result<u32> {
    cursor.eat_token(&Token::Eq);
    let position = cursor.position();
    let number = cursor.integer()?;
    let number = u32::try_from(number).ok().filter(|number| *number > 0);
    number.ok_or_else(|| error!(InvalidParameterValue, "{option} must be a number from 1 to {}", u32::MAX).at(position))
}
