//! `marigraph backup ddl`: lists the archived DDL statements in an object store, without a server.

use archive::format_time_ms;
use clap::Args;
use cluster::world::{Clock, SystemClock};
use model::recovery::ddl_log::DdlFilter;
use model::{Precision, Result};
use syntax::literal::{LiteralContext, parse_timestamp};
use syntax::pgvalue::TimeZone;

use super::CommandOutput;
use super::store::StoreArgs;

/// The arguments of `marigraph backup ddl`.
#[derive(Debug, Args)]
pub(crate) struct DdlArgs {
    #[command(flatten)]
    store: StoreArgs,
    /// List only the statements of this database.
    #[arg(long, short)]
    database: Option<String>,
    /// List only the statements at or after this time, such as "2026-03-01 12:00:00+01". A time without an offset is
    /// UTC.
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
}

impl DdlArgs {
    /// Returns the matching DDL statements, formatted as a table.
    pub(super) async fn list(self) -> Result<CommandOutput> {
        let reading = LiteralContext::new(TimeZone::UTC, SystemClock.now_ms() * 1_000_000);
        let since_ms = self.since.map(|since| parse_timestamp(&since, Precision::Milli, &reading)).transpose()?;
        let (archive, found) = self.store.open().await?;
        let rows = archive.ddl_log(&found, &DdlFilter { url: None, database: self.database, since_ms }).await?;
        let width = rows.iter().map(|row| row.database.chars().count()).fold("database".len(), usize::max);
        let line = |[time, restore_to, cluster, database, statement]: [String; 5]| {
            format!("{time:<28}{restore_to:<28}{cluster:<18}{database:<width$}  {statement}")
        };
        let mut lines = vec![line(["time", "restore to", "cluster", "database", "statement"].map(str::to_owned))];
        for row in rows {
            let restore_to = row.restore_to_ms.map(format_time_ms).unwrap_or_default();
            let cluster = format!("{:016x}", row.cluster);
            lines.push(line([format_time_ms(row.time_ms), restore_to, cluster, row.database, row.statement]));
        }
        Ok(CommandOutput { lines, damaged: false })
    }
}
