//! Writes points in rounds, and repeats a round until its tables are settled.

use std::sync::Arc;

use futures::future::BoxFuture;
use model::write::{Change, WriteBatch};
use model::{DatabaseId, Error, Result, SqlState, error, fail};

use super::convert::Converter;
use super::schema::MissingChildren;
use super::stage::{PointStage, Refusals, Round, StageContext};
use super::{IngestOptions, IngestPermit, IngestReport, schema};
use crate::statement::ingest::series_cache::CachedSeries;
use crate::statement::txn::read_only::await_definitions;
use crate::statement::{Engine, LONG_MESSAGE_BYTES, StatementContext, resolve, wall_clock_us};
use crate::values::group_by_database;
use syntax::insert::InsertBatch;
use syntax::literal::LiteralContext;
use syntax::points::{PointSource, Position, Series};
use syntax::statement::Statement;

/// The least and the most memory for the rows of one round.
const ROUND_BYTES: (usize, usize) = (32 << 10, 8 << 20);
/// The number of attempts at a round after which the client is asked to retry.
const ATTEMPTS_MAX: usize = 16;

/// Writes the points of one request.
pub struct PointWriter {
    engine: Arc<Engine>,
    memory: sql_context::memory::SqlMemory,
    options: Arc<IngestOptions>,
    /// Holds the time for all points without one, so that a repeated round writes the same rows.
    literals: LiteralContext,
    position: Position,
    /// The outcome so far.
    pub report: IngestReport,
}

impl PointWriter {
    /// Starts a schemaless write. It is not part of the session's transaction.
    ///
    /// # Errors
    ///
    /// If the session is read-only or in a transaction block.
    pub fn begin(context: &mut StatementContext, options: IngestOptions) -> Result<Self> {
        context.refresh_read_only();
        context.begin_data_access(&Statement::InsertValues)?;
        if context.transaction.is_block() {
            fail!(ActiveSqlTransaction, "line protocol cannot be written inside a transaction block");
        }
        Ok(Self {
            engine: Arc::clone(&context.engine),
            memory: context.planner.memory().clone(),
            options: Arc::new(options),
            literals: LiteralContext { now_nanos: wall_clock_us().saturating_mul(1000), ..context.literal_context() },
            position: Position::default(),
            report: IngestReport::default(),
        })
    }

    /// Waits for memory to hold `bytes` of input.
    ///
    /// # Errors
    ///
    /// `OutOfMemory` after a few seconds, or `ProgramLimitExceeded` if that much can never be free.
    pub fn reserve_input(&self, bytes: usize) -> BoxFuture<'_, Result<IngestPermit>> {
        Box::pin(self.engine.ingest.input.reserve(&self.memory, bytes))
    }

    /// Stores the complete points of the next piece of input, as durably as an INSERT. Points that cannot be stored are
    /// added to the report. Returns the offset in `source` up to which it was read.
    ///
    /// # Errors
    ///
    /// If a write fails for a reason other than its points. Some of them may have been stored.
    pub fn write<'a>(
        &'a mut self,
        context: &'a StatementContext,
        source: Arc<dyn PointSource>,
    ) -> BoxFuture<'a, Result<usize>> {
        Box::pin(async move {
            while self.write_round(context, &source).await? {}
            Ok(std::mem::take(&mut self.position.offset))
        })
    }

    /// Returns the values of the tag `varying` in the stored series that otherwise equal `series`.
    ///
    /// # Errors
    ///
    /// If they cannot be read.
    pub fn list_tag_values<'a>(
        &'a self,
        context: &'a StatementContext,
        series: &'a Series<'a>,
        varying: &'a str,
    ) -> BoxFuture<'a, Result<Vec<String>>> {
        Box::pin(super::siblings::list_tag_values(context, &self.options, series, varying))
    }

    /// Writes one round, and returns whether the source has more points.
    async fn write_round(&mut self, context: &StatementContext, source: &Arc<dyn PointSource>) -> Result<bool> {
        await_definitions(context.plane(), &Statement::InsertValues).await?;
        context.check_role(&Statement::InsertValues)?;
        let shared = &context.engine.ingest;
        let bytes_max =
            source.bytes().saturating_mul(8).clamp(ROUND_BYTES.0, ROUND_BYTES.1).min(shared.rows.capacity / 2);
        let _memory = shared.rows.reserve(context.planner.memory(), bytes_max).await?;

        // An attempt that changes the schema or learns of a refusal starts over, so only a settled round is written.
        let mut refusals = Refusals::default();
        let mut schema_lock = None;
        let mut is_fresh = false;
        let mut failure = error!(SerializationFailure, "other sessions keep changing the tables of this write");
        for _ in 0..ATTEMPTS_MAX {
            let catalog_index = context.plane().catalog().index;
            let round = self.stage_round(context, source, refusals.clone(), bytes_max).await?;
            refusals.end = round.is_full.then_some(round.end);

            let has_changes = round.tables.iter().any(|table| table.is_changed());
            // No point is rejected on the basis of a catalog that another dnode has already replaced.
            if (has_changes || round.report.rejected > 0)
                && !std::mem::replace(&mut is_fresh, true)
                && context.plane().refresh().await?.index != catalog_index
            {
                continue;
            }

            if !refusals.check_tables(context, &round).await? {
                continue;
            }

            // The lock is kept for the next attempt, and released once a round needs no more changes.
            if has_changes {
                if schema_lock.is_none() {
                    schema_lock = Some(shared.schema_lock.lock().await);
                }
                Box::pin(change_schema(context, &round, &mut refusals)).await?;
                continue;
            }

            schema_lock = None;
            if !round.narrow_columns.is_empty() && Box::pin(refusals.widen_columns(context, &round)).await? {
                continue;
            }
            let Some(missing) = refusals.check_children(context, &round).await? else { continue };

            let end = round.end;
            let is_full = round.is_full;
            match store_rows(context, round, missing).await {
                Ok(report) => {
                    for (measurement, (_, error)) in report.measurements.iter().zip(&report.errors) {
                        shared.rejections.record(format!("{measurement} in {}", self.options.database), error);
                    }
                    self.report.add_round(report);
                    self.position = end;
                    // A client can send points forever, so it must be possible to stop between two rounds.
                    supervisor::complete_step();
                    return Ok(is_full);
                }
                Err(error) if let Some(reason) = model::cardinality::find_refusal_reason(&error) => {
                    (refusals.table_limit, refusals.checks_children) = (Some((error.state(), reason)), true);
                }
                Err(error) if concerns_tables(&error) => (failure, refusals.checks_children) = (error, true),
                Err(error) => return Err(error),
            }
            context.plane().refresh().await?;
        }
        Err(error!(SerializationFailure, "{failure}"))
    }

    async fn stage_round(
        &self,
        context: &StatementContext,
        source: &Arc<dyn PointSource>,
        refusals: Refusals,
        bytes_max: usize,
    ) -> Result<Round> {
        let database = resolve::database(context.plane(), &self.options.database).await?;
        let stage = PointStage::new(StageContext {
            engine: Arc::clone(&self.engine),
            catalog: context.plane().catalog(),
            converter: Converter { precision: database.options.precision, context: self.literals },
            database,
            options: Arc::clone(&self.options),
            refusals,
            bytes_max,
        });
        let source = Arc::clone(source);
        let start = self.position;
        if source.bytes() < LONG_MESSAGE_BYTES {
            return stage.read_round(&*source, start);
        }
        self.engine.planner.run_on_pool(move || stage.read_round(&*source, start)).await
    }
}

/// Commits the drafts of a round, unless they are outdated. Adds those that the catalog rejects to `refusals`.
async fn change_schema(context: &StatementContext, round: &Round, refusals: &mut Refusals) -> Result<()> {
    let changed: Vec<_> = round.tables.iter().filter(|table| table.is_changed()).collect();
    if schema::is_outdated(context, &round.database, &changed) {
        return Ok(());
    }
    let mut pending = vec![&changed[..]];
    while let Some(tables) = pending.pop() {
        let error = match schema::commit_drafts(context, &round.database, tables).await {
            Ok(()) => continue,
            Err(error) if concerns_tables(&error) => error,
            Err(error) => return Err(error),
        };
        context.plane().refresh().await?;
        match tables {
            _ if schema::is_outdated(context, &round.database, tables) => break,
            [table] => refusals.refuse_change(table, error),
            // Bisect to find the tables that the catalog rejects.
            _ => pending.extend(tables.chunks(tables.len().div_ceil(2))),
        }
    }
    Ok(())
}

/// Returns whether an error is caused by particular tables, rather than by the state of the cluster.
fn concerns_tables(error: &Error) -> bool {
    error.state().code().starts_with("42")
        || matches!(error.state(), SqlState::SerializationFailure | SqlState::TooManyColumns)
}

/// Writes the rows of a round, and caches its new series.
async fn store_rows(context: &StatementContext, round: Round, missing: MissingChildren) -> Result<IngestReport> {
    let mut batches = Vec::new();
    let mut new_series = Vec::new();
    for table in round.tables {
        let suid = table.draft.suid;
        let version = table.draft.version;
        for (hash, index) in &table.new_series {
            let child = &table.children[*index as usize].name;
            // A named child can get other tags at any time, so each request must compare them.
            if !table.named_children.contains(child) {
                new_series.push((*hash, CachedSeries { suid, version, child: child.clone() }));
            }
        }
        batches.push(InsertBatch { database: round.database.id, rows: table.into_rows(), losses: Default::default() });
    }
    context.authorizer().check_inserted_tags(&batches).await?;
    if !missing.is_empty() {
        Box::pin(create_named_children(context, round.database.id, missing)).await?;
    }
    for batch in group_by_database(batches) {
        context.engine.plane.write(batch).await?.total()?;
    }
    new_series.into_iter().for_each(|(hash, series)| context.engine.ingest.series.insert(hash, series));
    Ok(round.report)
}

/// Creates child tables before their rows are written. Fails with 40001 if another session was first, so that the round
/// is repeated and compares its tags with the stored ones.
async fn create_named_children(
    context: &StatementContext,
    database: DatabaseId,
    missing: MissingChildren,
) -> Result<()> {
    let count: usize = missing.values().map(Vec::len).sum();
    let changes = missing.into_iter().map(|(suid, tables)| Change::CreateTables { suid, tables, if_not_exists: true });
    let batch = WriteBatch { database, changes: changes.collect() };
    if context.engine.plane.write(batch).await?.total()?.created < count as u64 {
        fail!(SerializationFailure, "other sessions keep creating the child tables of this write");
    }
    Ok(())
}
