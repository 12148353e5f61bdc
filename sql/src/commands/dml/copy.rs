//! Starts and finishes COPY statements.

use model::access::Privileges;
use model::{Result, error, fail};

use super::bulk_write::{staging_buffer, write_staged};
use super::defaults::fill_staged_defaults;
use super::insert::table_with_rules;
use crate::commands::completion::{after_commit, finish_statement};
use crate::commands::ingest::{IngestOptions, LineWriter, PointWriter};
use crate::copy::{CopyIn, CopyTarget, LinesCopy, SkippedRows, TableCopy};
use crate::statement::internal_queries::table_query;
use crate::statement::{StatementContext, resolve};
use crate::values::Outcome;
use sql_context::access::Need;
use syntax::insert::ResolvedTable;
use syntax::points::lines::parse_precision;
use syntax::statement::{CopyInputOptions, CopyStatement};

/// Starts a COPY in either direction.
pub(crate) async fn begin_copy(context: &mut StatementContext, copy: CopyStatement) -> Result<Outcome> {
    let CopyStatement { table, columns, query, is_from, format, encoding, database, input } = copy;
    if let Some(database) = database {
        let target = CopyTarget::Database(Box::new(begin_lines_copy(context, database, &input).await?));
        return Ok(Outcome::CopyIn(Box::new(CopyIn { target, encoding })));
    }

    if !is_from {
        let query = match (query, &table) {
            (Some(query), _) => query,
            (None, Some(table)) => table_query(context, table, columns.as_deref()).await?,
            (None, None) => fail!(SyntaxError, "COPY needs a table or a query"),
        };
        let rows = context.run_client_query(&query, Vec::new(), &[]).await?;
        return Ok(Outcome::CopyOut(rows, format, encoding));
    }

    let Some(table) = table else { fail!(SyntaxError, "COPY FROM needs a table") };
    let found =
        context.lock_by_name(&table, model::lock::LockMode::Intent, true, Need::Any(Privileges::INSERT)).await?;
    let columns = columns.or_else(|| found.plain_table()?.copied_columns());
    let resolve::TableOrView::Table(relation) = found.object else {
        return Err(error!(WrongObjectType, "cannot copy to view \"{}\"", table.name).at(table.position));
    };

    // COPY data is not subject to the dialect's rules for literals.
    let resolved = ResolvedTable { rules: Default::default(), ..table_with_rules(context, &found.database, relation) };
    let literals = context.literal_context();
    let staged = staging_buffer(context, "COPY");
    let copy = TableCopy::new(&table.name, &resolved, columns.as_deref(), format, &input, literals, staged)?;
    Ok(Outcome::CopyIn(Box::new(CopyIn { target: CopyTarget::Table(Box::new(copy)), encoding })))
}

async fn begin_lines_copy(context: &StatementContext, database: String, input: &CopyInputOptions) -> Result<LinesCopy> {
    let format = input.time_format.as_deref().unwrap_or("epoch ns").to_ascii_lowercase();
    let Some(unit) = format.strip_prefix("epoch ") else {
        fail!(
            InvalidParameterValue,
            "TIME_FORMAT of line protocol must be 'epoch s', 'epoch ms', 'epoch us' or 'epoch ns'"
        );
    };
    resolve::database(context.plane(), &database).await?;
    Ok(LinesCopy {
        database,
        unit_ns: parse_precision(unit)?,
        data: Vec::new(),
        reservation: context.planner.memory().staging_reservation("COPY DATABASE"),
        skipped: SkippedRows::new(input),
    })
}

/// Finishes a COPY FROM: writes its rows (see [`crate::commands::dml::bulk_write`]) and returns the command tag.
///
/// # Errors
///
/// An invalid last line, or an error from the write.
pub(crate) async fn finish_copy(context: &mut StatementContext, copy: CopyIn) -> Result<String> {
    let rows = match copy.target {
        CopyTarget::Table(copy) => write_copied_rows(context, *copy).await?,
        CopyTarget::Database(copy) => Box::pin(write_copied_lines(context, *copy)).await?,
    };
    finish_statement(context).await?;
    context.temporary.has_written = true;
    after_commit(context).await?;
    Ok(format!("COPY {rows}"))
}

async fn write_copied_rows(context: &mut StatementContext, copy: TableCopy) -> Result<u64> {
    let needs_defaults = copy.needs_defaults();
    let (mut staged, notices) = copy.finish().await?;
    notices.into_iter().for_each(|notice| context.notice("00000", notice));

    if needs_defaults {
        staged = fill_staged_defaults(context, staged, "COPY").await?;
    }
    let rows = staged.rows();
    write_staged(context, staged, false).await?;
    Ok(rows)
}

/// Writes all valid lines, and only then fails if too many were rejected.
async fn write_copied_lines(context: &mut StatementContext, mut copy: LinesCopy) -> Result<u64> {
    let points = PointWriter::begin(context, IngestOptions { database: copy.database, ..IngestOptions::default() })?;
    let mut writer = LineWriter::new(points, copy.unit_ns);
    writer.feed(context, &copy.data).await?;
    writer.finish(context).await?;

    let report = &writer.points.report;
    let accepted = match (&mut copy.skipped, report.errors.first()) {
        (_, None) => Ok(()),
        (None, Some((line, cause))) => Err(cause.clone().with_context(format!("COPY DATABASE, line {line}"))),
        (Some(skipped), _) => (report.errors.iter().try_for_each(|(line, cause)| skipped.add(*line, cause)))
            .and_then(|()| skipped.count_rows(report.rejected - report.errors.len() as u64)),
    };
    let counts = format!("Lines written: {}, rejected: {}", report.written, report.rejected);
    accepted.map_err(|error| error.add_detail(&counts))?;

    copy.skipped.into_iter().flat_map(SkippedRows::into_notices).for_each(|notice| context.notice("00000", notice));
    if report.truncated_times > 0 {
        context.warn("01000", &format!("timestamps cut to the precision of the database: {}", report.truncated_times));
    }
    Ok(report.written)
}
