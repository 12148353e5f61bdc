//! `pg_notify`, and the array behind `pg_listening_channels`.

use datafusion::common::Result;
use datafusion::logical_expr::ScalarUDF;

use crate::pg::scalar::{Call, Cell, RowFunction, text};
use sql_context::error::to_datafusion;
use syntax::pgtype::PgType;
use syntax::statement::ChannelCommand;

/// Returns the notification functions.
pub(crate) fn functions() -> Vec<ScalarUDF> {
    let text_array = PgType::TEXT.array_type().unwrap_or(PgType::TEXT);
    vec![
        RowFunction::new("pg_notify", "tt", PgType::VOID, notify).non_strict().volatile().udf(),
        RowFunction::new("pg_channel_array", "", text_array, list_channels).volatile().udf(),
    ]
}

fn notify(call: &Call<'_>, args: &[Cell]) -> Result<Cell> {
    let or_empty =
        |cell: &Cell| if matches!(cell, Cell::Null) { Ok(String::new()) } else { text(cell).map(String::from) };
    let command = ChannelCommand::Notify(or_empty(&args[0])?, or_empty(&args[1])?);
    call.context()?.queue_channel_command(command).map_err(to_datafusion)?;
    Ok("".into())
}

fn list_channels(call: &Call<'_>, _: &[Cell]) -> Result<Cell> {
    let inbox = call.context()?.objects.as_ref().and_then(|objects| objects.notifier.inbox());
    let channels = inbox.map(|inbox| inbox.with_channels(|channels| channels.clone())).unwrap_or_default();
    Ok(Cell::Texts(channels.into_iter().map(|channel| channel.name).collect()))
}
