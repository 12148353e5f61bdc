//! Starts and finishes COPY statements.

use model::access::Privileges;
use model::{Result, error, fail};

use crate::commands::ingest::{IngestOptions, LineWriter, PointWriter};
use crate::copy::{CopyIn, CopyTarget, LinesCopy, SkippedRows, TableCopy};
use crate::session::{Outcome, Session};
use crate::statement::resolve;
use sql_context::access::Need;
use syntax::insert::ResolvedTable;
use syntax::points::lines::parse_precision;
use syntax::statement::{CopyInputOptions, CopyStatement};

impl Session {
    /// Starts a COPY in either direction.
    pub(crate) async fn copy(&mut self, copy: CopyStatement) -> Result<Outcome> {
        let CopyStatement { table, columns, query, is_from, format, encoding, database, input } = copy;
        if let Some(database) = database {
            let target = CopyTarget::Database(Box::new(self.begin_lines_copy(database, &input).await?));
            return Ok(Outcome::CopyIn(Box::new(CopyIn { target, encoding })));
        }
        if !is_from {
            let query = match (query, &table) {
                (Some(query), _) => query,
                (None, Some(table)) => self.table_query(table, columns.as_deref()).await?,
                (None, None) => fail!(SyntaxError, "COPY needs a table or a query"),
            };
            let rows = self.run_client_query(&query, Vec::new(), &[]).await?;
            return Ok(Outcome::CopyOut(rows, format, encoding));
        }
        let Some(table) = table else { fail!(SyntaxError, "COPY FROM needs a table") };
        let found =
            self.lock_by_name(&table, model::lock::LockMode::Intent, true, Need::Any(Privileges::INSERT)).await?;
        let columns = columns.or_else(|| found.plain_table()?.copied_columns());
        let resolve::TableOrView::Table(what) = found.object else {
            return Err(error!(WrongObjectType, "cannot copy to view \"{}\"", table.name).at(table.position));
        };
        // COPY data is not subject to the dialect's rules for literals.
        let resolved = ResolvedTable { rules: Default::default(), ..self.table_with_rules(&found.database, what) };
        let (context, staged) = (self.literal_context(), self.staging_buffer("COPY"));
        let copy = TableCopy::new(&table.name, &resolved, columns.as_deref(), format, &input, context, staged)?;
        Ok(Outcome::CopyIn(Box::new(CopyIn { target: CopyTarget::Table(Box::new(copy)), encoding })))
    }

    async fn begin_lines_copy(&self, database: String, input: &CopyInputOptions) -> Result<LinesCopy> {
        let format = input.time_format.as_deref().unwrap_or("epoch ns").to_ascii_lowercase();
        let Some(unit) = format.strip_prefix("epoch ") else {
            fail!(
                InvalidParameterValue,
                "TIME_FORMAT of line protocol must be 'epoch s', 'epoch ms', 'epoch us' or 'epoch ns'"
            );
        };
        resolve::database(self.plane(), &database).await?;
        Ok(LinesCopy {
            database,
            unit_ns: parse_precision(unit)?,
            data: Vec::new(),
            reservation: self.engine.memory().staging_reservation("COPY DATABASE"),
            skipped: SkippedRows::new(input),
        })
    }

    /// Finishes a COPY FROM: writes its rows (see [`super::bulk_write`]) and returns the command tag.
    ///
    /// # Errors
    ///
    /// An invalid last line, or an error from the write.
    pub async fn finish_copy(&mut self, copy: CopyIn) -> Result<String> {
        let rows = match copy.target {
            CopyTarget::Table(copy) => self.write_copied_rows(*copy).await?,
            CopyTarget::Database(copy) => Box::pin(self.write_copied_lines(*copy)).await?,
        };
        self.finish_statement().await?;
        self.temporary.has_written = true;
        self.after_commit().await?;
        Ok(format!("COPY {rows}"))
    }

    async fn write_copied_rows(&mut self, copy: TableCopy) -> Result<u64> {
        let (needs_defaults, warning) = (copy.needs_defaults(), copy.header_warning());
        let (mut whole, notices) = copy.finish().await?;
        if let Some(warning) = warning {
            self.warn("01000", &warning);
        }
        notices.into_iter().for_each(|notice| self.notice("00000", notice));
        if needs_defaults {
            whole = self.fill_staged_defaults(whole, "COPY").await?;
        }
        let rows = whole.rows();
        self.write_staged(whole, false).await?;
        Ok(rows)
    }

    /// Writes all valid lines, and only then fails if too many were rejected.
    async fn write_copied_lines(&mut self, mut copy: LinesCopy) -> Result<u64> {
        let points = PointWriter::begin(self, IngestOptions { database: copy.database, ..IngestOptions::default() })?;
        let mut writer = LineWriter::new(points, copy.unit_ns);
        writer.feed(self, &copy.data).await?;
        writer.finish(self).await?;
        let report = &writer.points.report;
        let accepted = match (&mut copy.skipped, report.errors.first()) {
            (_, None) => Ok(()),
            (None, Some((line, cause))) => Err(cause.clone().with_context(format!("COPY DATABASE, line {line}"))),
            (Some(skipped), _) => (report.errors.iter().try_for_each(|(line, cause)| skipped.add(*line, cause)))
                .and_then(|()| skipped.count_rows(report.rejected - report.errors.len() as u64)),
        };
        let counts = format!("Lines written: {}, rejected: {}", report.written, report.rejected);
        accepted.map_err(|error| error.add_detail(&counts))?;
        copy.skipped.into_iter().flat_map(SkippedRows::into_notices).for_each(|notice| self.notice("00000", notice));
        if report.truncated_times > 0 {
            self.warn("01000", &format!("timestamps cut to the precision of the database: {}", report.truncated_times));
        }
        Ok(report.written)
    }
}
