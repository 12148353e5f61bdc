//! TimescaleDB's procedures. A hypertable is a plain table with a time column and policies.

mod arguments;
mod border;
pub(crate) mod buckets;
pub(crate) mod cluster;
pub(crate) mod declarations;
pub(crate) mod jobs;
mod policies;
mod positions;
pub(crate) mod query;
mod retention;
mod select_list;
pub(crate) mod widths;

use std::sync::Arc;

use model::access::Privileges;
use model::catalog::relations::RelationEdit;
use model::catalog::{CatalogChange, Database};
use model::plane::Command;
use model::policy::{JobKind, storage_policy_id};
use model::quote::{double_quote, quote_literal};
use model::schema::definition::Hypertable;
use model::schema::property::Property;
use model::schema::{Column, Relation, RelationKind};
use model::shard::Placement;
use model::{ColumnId, DataType, Result, error, fail};
use sql_context::catalogs::chunks::{CHUNK_SCHEMA, ChunkLister, parse_chunk_name};
use sql_context::plain_table::PlainTable;
use syntax::pgtype::PgType;
use syntax::statement::ChunkOption;
use syntax::statement::procedures::{PolicyKind, Procedure, ProcedureKind};

use self::buckets::Buckets;
use super::objects::{self, SchemaObject};
use crate::statement::internal_queries::{internal_select, quote_table_name};
use crate::statement::literal_rows::{LiteralColumn, TextRow};
use crate::statement::{StatementContext, notice_skipped};
use arguments::Arguments;
use sql_context::access::Need;

/// Parameters that only tune how TimescaleDB stores or processes rows.
const IGNORED_PARAMETERS: [&str; 6] = [
    "associated_schema_name",
    "associated_table_prefix",
    "include_tiered_data",
    "buckets_per_batch",
    "max_batches_per_execution",
    "refresh_newest_first",
];

/// Returns the columns of a procedure's result.
fn list_columns(Procedure { name, kind, .. }: Procedure) -> Vec<LiteralColumn> {
    let columns: &[_] = match kind {
        ProcedureKind::CreateHypertable => &[
            ("hypertable_id", PgType::INT4),
            ("schema_name", PgType::TEXT),
            ("table_name", PgType::TEXT),
            ("created", PgType::BOOL),
        ],
        ProcedureKind::AlterJob => &policies::ALTERED_JOB_COLUMNS,
        ProcedureKind::AddDimension | ProcedureKind::AddPolicy(_) => &[(name, PgType::INT4)],
        _ => &[(name, PgType::TEXT)],
    };
    columns.iter().map(|(name, pg_type)| LiteralColumn::new(name, *pg_type)).collect()
}

/// Calls a procedure, and returns its rows.
async fn call(context: &mut StatementContext, procedure: Procedure, arguments: Arguments) -> Result<Vec<TextRow>> {
    let name = procedure.name;
    let Some((database, object)) = find_target(context, &arguments).await? else {
        return Ok(vec![vec![None; list_columns(procedure).len()]]);
    };

    context.note_implied_objects([object.name().to_owned()]);
    let need = if procedure.writes() { Need::Alter } else { Need::Any(Privileges::SELECT) };
    object.authorize(context, need, &database).await?;

    let table = Arc::clone(match &object {
        SchemaObject::Table(table) => table,
        other => database.materialized_table(other.name()).ok_or_else(|| not_a_hypertable(other.name()))?,
    });

    for ignored in IGNORED_PARAMETERS.iter().filter(|parameter| arguments.0.contains_key(*parameter)) {
        context.notice("00000", format!("argument {ignored} has no effect"));
    }
    for refused in ["drop_created_before", "check_config"] {
        if arguments.text(context, refused).await?.is_some() {
            fail!(FeatureNotSupported, "argument {refused} of {name} is not supported");
        }
    }

    let mut call = ProcedureCall { context, arguments, database, table, chunks: Vec::new() };
    let has_changed = Box::pin(call.execute(procedure)).await?;
    super::completion::finish_statement(call.context).await?;

    let table = &call.table;
    let row = match procedure.kind {
        ProcedureKind::AlterJob => return call.describe_job().await,
        ProcedureKind::CreateHypertable => vec![
            table.suid.0.to_string(),
            table.schema_name().to_owned(),
            table.local_name().to_owned(),
            has_changed.to_string(),
        ],
        _ if procedure.returns_set() || !call.chunks.is_empty() => {
            return Ok(call.chunks.iter().map(|chunk| vec![Some(format!("{CHUNK_SCHEMA}.{chunk}"))]).collect());
        }
        // TimescaleDB returns -1 as the job id of a policy that it has not added.
        ProcedureKind::AddPolicy(_) if !has_changed => vec!["-1".to_owned()],
        ProcedureKind::AddPolicy(PolicyKind::Job(kind)) => vec![kind.job_id(table.suid).to_string()],
        ProcedureKind::AddPolicy(_) | ProcedureKind::AddDimension => vec![storage_policy_id(table.suid).to_string()],
        _ => vec![String::new()],
    };
    Ok(vec![row.into_iter().map(Some).collect()])
}

/// Finds the table of the first argument. Returns `None` for a missing job that may be skipped.
async fn find_target(
    context: &mut StatementContext,
    arguments: &Arguments,
) -> Result<Option<(Arc<Database>, SchemaObject)>> {
    let catalog = context.plane().catalog();
    let find = |matches: &dyn Fn(&Relation) -> bool| {
        catalog.databases.values().find_map(|database| {
            Some((
                Arc::clone(database),
                SchemaObject::Table(Arc::clone(database.tables().find(|table| matches(table))?)),
            ))
        })
    };
    if arguments.0.contains_key("job_id") {
        // A lookup of the job of a compression policy gives NULL.
        let Some(id) = arguments.integer(context, "job_id").await? else {
            notice_skipped(context, "00000", "the job id is NULL");
            return Ok(None);
        };
        let found = find(&|table| {
            table.jobs().any(|job| job.id == id) || table.hypertable().is_some() && storage_policy_id(table.suid) == id
        });
        if found.is_none() {
            skip(context, arguments, error!(UndefinedObject, "job {id} not found")).await?;
        }
        Ok(found)
    } else if arguments.0.contains_key("chunk") {
        let text = arguments.required_text(context, "chunk").await?;
        parse_chunk_name(&text)
            .and_then(|(suid, _)| find(&|table| table.suid == suid))
            .ok_or_else(|| undefined_chunk(&text))
            .map(Some)
    } else {
        let name = arguments.table(context).await?;
        objects::find(context, &name).await?.ok_or_else(|| crate::statement::resolve::undefined_table(&name)).map(Some)
    }
}

/// Returns the error, or with `if_exists` or `if_not_exists` reports it as a notice.
async fn skip(context: &mut StatementContext, arguments: &Arguments, error: model::Error) -> Result<()> {
    if !arguments.flag(context, "if_exists").await? && !arguments.flag(context, "if_not_exists").await? {
        return Err(error);
    }
    notice_skipped(context, "00000", &error.fields().message);
    Ok(())
}

fn undefined_chunk(name: &str) -> model::Error {
    error!(UndefinedTable, "chunk \"{name}\" does not exist").with_hint("show_chunks lists the chunks of a hypertable.")
}

fn not_a_hypertable(name: &str) -> model::Error {
    error!(WrongObjectType, "\"{name}\" is not a hypertable or a continuous aggregate")
        .with_hint("Call create_hypertable first.")
}

fn is_time(column: &Column) -> bool {
    column.data_type.is_timestamp() || column.data_type == DataType::Date
}

/// One running call.
struct ProcedureCall<'a> {
    context: &'a mut StatementContext,
    arguments: Arguments,
    database: Arc<Database>,
    table: Arc<Relation>,
    /// The names of the chunks to return.
    chunks: Vec<String>,
}

impl ProcedureCall<'_> {
    /// Returns whether the call has changed anything.
    async fn execute(&mut self, Procedure { name, kind, .. }: Procedure) -> Result<bool> {
        let is_hypertable = self.table.hypertable().is_some();
        match kind {
            ProcedureKind::CreateHypertable => return self.create_hypertable().await,
            ProcedureKind::AddPolicy(policy) => return self.change_policy(name, policy, true).await,
            ProcedureKind::RemovePolicy(policy) => return self.change_policy(name, policy, false).await,
            ProcedureKind::Refresh => self.refresh().await?,
            ProcedureKind::AlterJob | ProcedureKind::RunJob | ProcedureKind::DeleteJob => {
                self.manage_job(name, kind).await?
            }
            ProcedureKind::CompressChunk => self.convert_chunk(true).await?,
            ProcedureKind::DecompressChunk => self.convert_chunk(false).await?,
            ProcedureKind::DropChunks => self.drop_chunks().await?,
            ProcedureKind::ShowChunks | ProcedureKind::SetChunkInterval | ProcedureKind::AddDimension
                if !is_hypertable =>
            {
                return Err(not_a_hypertable(&self.table.name));
            }
            ProcedureKind::ShowChunks => drop(self.select_chunks().await?),
            ProcedureKind::SetChunkInterval => {
                let interval = ChunkOption::Interval(self.arguments.text(self.context, "chunk_time_interval").await?);
                self.store(self.edit(), &[interval]).await?;
            }
            ProcedureKind::AddDimension if self.arguments.text(self.context, "number_partitions").await?.is_none() => {
                self.report_no_effect(name, "chunks have only one dimension by range, which is the time")
            }
            ProcedureKind::AddDimension => {
                let segments = self.add_segment("column_name").await?;
                self.store(self.edit(), segments.as_slice()).await?;
            }
        }
        Ok(true)
    }

    fn report_no_effect(&mut self, procedure: &str, reason: &str) {
        self.context.notice("00000", format!("{procedure} has no effect: {reason}"));
    }

    async fn change_policy(&mut self, name: &str, policy: PolicyKind, is_added: bool) -> Result<bool> {
        let stream = self.context.plane().catalog().stream(self.table.suid);
        let is_automatic = stream.is_some_and(|stream| stream.definition.trigger != model::stream::Trigger::Manual);
        let reason = match policy {
            PolicyKind::Job(JobKind::Refresh) if is_automatic => "the view follows every change of its source",
            PolicyKind::Job(kind) => return self.change_job(name, kind, is_added).await,
            PolicyKind::Tiering => return self.change_tiering(is_added).await,
            PolicyKind::Storage => "all rows are compressed and ordered as they are stored",
        };
        self.report_no_effect(name, reason);
        Ok(true)
    }

    async fn refresh(&mut self) -> Result<()> {
        if let Some(stream) = self.context.plane().catalog().stream(self.table.suid) {
            return super::streams::control::refresh(&self.context.engine.plane, &stream).await;
        }
        let range = self.arguments.time_range(self.context, &self.table, ["window_start", "window_end"]).await?;
        let is_forced = self.arguments.flag(self.context, "force").await?;
        let buckets = Buckets::lock_for_refresh(self.context, &self.table).await?;
        let window = buckets.evaluate_window(self.context, range).await?;
        buckets.check_window(self.context, window).await?;
        buckets.refresh(self.context, window, is_forced).await
    }

    async fn drop_chunks(&mut self) -> Result<()> {
        let time = self.table.hypertable().cloned().map_or_else(|| self.find_hypertable(), Ok)?.time;
        if let Some(stream) = self.context.plane().catalog().readers(self.table.suid).0.first() {
            return Err(error!(FeatureNotSupported, "drop_chunks would delete results of {}", stream.describe())
                .with_hint("Use KEEP, which spares the results of streams, or DELETE, which does not."));
        }
        let range = self.select_chunks().await?;
        if range.iter().any(Option::is_some) {
            let statement = format!("SELECT drop_chunks({})", quote_literal(&self.table.name));
            self.context.plane().admin(Command::RecordDeletion(self.database.id, statement)).await?;
        }
        jobs::delete_rows(self.context, &self.database, &self.table, time, range).await
    }

    /// Makes the chunks between `newer_than` and `older_than` the result, and returns the bounds of their intervals.
    async fn select_chunks(&mut self) -> Result<[Option<String>; 2]> {
        let bounds = self.arguments.time_range(self.context, &self.table, ["newer_than", "older_than"]).await?;
        let bounds = jobs::round_to_chunks(self.context, &self.table, bounds).await?;
        if let (Some(table), Some(time)) = (PlainTable::new(&self.database, &self.table), self.table.time_column()) {
            let times = retention::evaluate_range(self.context, &table, time, &bounds).await?;
            let chunks = self.open_lister(&table)?.list(times).await?;
            self.chunks = chunks.into_iter().map(|chunk| chunk.name).collect();
        }
        Ok(bounds)
    }

    fn open_lister<'a>(&'a self, table: &'a PlainTable) -> Result<ChunkLister<'a>> {
        ChunkLister::new(self.context.plane(), table, self.context.transaction.overlay(self.table.suid))
            .ok_or_else(|| not_a_hypertable(&self.table.name))
    }

    async fn convert_chunk(&mut self, compresses: bool) -> Result<()> {
        let text = self.arguments.required_text(self.context, "chunk").await?;
        let (table, (_, name)) = PlainTable::new(&self.database, &self.table)
            .zip(parse_chunk_name(&text))
            .ok_or_else(|| undefined_chunk(&text))?;
        let chunk = self.open_lister(&table)?.find(&name).await?.ok_or_else(|| undefined_chunk(&text))?;
        if !compresses {
            self.context.notice("00000", format!("chunk \"{name}\" stays compressed, and its rows can be changed"));
        } else if !chunk.is_flushed {
            self.context.plane().admin(Command::Flush(self.database.id)).await?;
        }
        self.chunks.push(name);
        Ok(())
    }

    /// Returns the option that adds the column in an argument to the segment columns.
    async fn add_segment(&self, argument: &str) -> Result<Option<ChunkOption>> {
        let Some(added) = self.arguments.text(self.context, argument).await? else { return Ok(None) };
        let known = self.table.segments().iter().filter_map(|id| Some(self.table.column_by_id(*id)?.name.as_str()));
        Ok(Some(ChunkOption::SegmentBy(Some(
            known.chain([added.as_str()]).map(double_quote).collect::<Vec<_>>().join(","),
        ))))
    }

    /// Returns the table's state. A table with one time column needs no `create_hypertable`.
    fn find_hypertable(&self) -> Result<Hypertable> {
        let times: Vec<_> = self.table.columns.iter().filter(|column| is_time(column)).collect();
        match (self.table.hypertable(), &times[..]) {
            (Some(known), _) if times.iter().any(|column| column.id == known.time) => Ok(known.clone()),
            (Some(_), _) => fail!(
                FeatureNotSupported,
                "the time column of \"{}\" must be a timestamp or date for this",
                self.table.name
            ),
            (None, [time, others @ ..])
                if (others.is_empty() || self.table.is_time_series()) && !self.table.is_materialized_view() =>
            {
                Ok(Hypertable { time: time.id, ..Hypertable::default() })
            }
            _ => Err(not_a_hypertable(&self.table.name)),
        }
    }

    /// Returns a copy of the definition for [`Self::store`].
    fn edit(&self) -> Relation {
        super::ddl::plain::with_explicit_properties(&self.table)
    }

    async fn store(&mut self, mut table: Relation, options: &[ChunkOption]) -> Result<()> {
        declarations::set_chunk_options(self.context, &mut table, options).await?;
        if let Some(time) =
            table.time_column().filter(|time| time.nullable && self.table.time_column() != Some(*time)).cloned()
        {
            return Box::pin(super::ddl::plain::store_hypertable(self.context, &self.database, table, &time)).await;
        }
        declarations::check_rules(self.context, &self.table, &table)?;
        objects::apply_edit(
            self.context,
            &self.database,
            RelationEdit { relations: vec![table], ..RelationEdit::default() },
        )
        .await
    }

    async fn skip(&mut self, error: model::Error) -> Result<bool> {
        skip(self.context, &self.arguments, error).await.map(|()| false)
    }

    async fn create_hypertable(&mut self) -> Result<bool> {
        let table = Arc::clone(&self.table);
        let name = self.arguments.required_text(self.context, "time_column_name").await?;
        let time = declarations::find_time_column(&table, &name)?;
        let mut options = Vec::from_iter(self.add_segment("partitioning_column").await?);
        options.extend(
            self.arguments
                .text(self.context, "chunk_time_interval")
                .await?
                .map(|text| ChunkOption::Interval(Some(text))),
        );
        if table.hypertable().is_some() && !table.hypertable_options().is_only_declared {
            return self.skip(error!(DuplicateObject, "table \"{}\" is already a hypertable", table.name)).await;
        } else if table.is_materialized_view() {
            fail!(WrongObjectType, "\"{}\" is a materialized view", table.name);
        } else if table.is_time_series() {
            self.replace_time_series(&name, &options).await?;
        } else {
            let mut edited = self.edit();
            edited.replace_property(Property::Hypertable(Hypertable {
                time,
                ..table.hypertable().cloned().unwrap_or_default()
            }));
            edited.edit_hypertable_options(|options| options.is_only_declared = false);
            self.store(edited, &options).await?;
        }
        Ok(true)
    }

    /// Replaces an empty table that became a time series only because it starts with a TIMESTAMP.
    async fn replace_time_series(&mut self, time: &str, options: &[ChunkOption]) -> Result<()> {
        let old = &self.table;
        let catalog = self.context.plane().catalog();
        let any_row =
            internal_select(&format!("SELECT 1 FROM {} LIMIT 1", quote_table_name(&self.database.name, &old.name)))?;
        let has_rows = self.context.run_internal(any_row, Vec::new()).await?.iter().any(|batch| batch.num_rows() > 0);
        let has_grants = catalog
            .access
            .acl(self.database.id, &model::access::Object::Relation(old.suid))
            .is_some_and(|acl| !acl.grants.is_empty());
        let has_readers = catalog.streams().iter().any(|stream| stream.definition.source == old.suid);

        if has_rows || has_grants || has_readers || old.kind == RelationKind::Super || old.second_key().is_some() {
            return Err(error!(
                ObjectNotInPrerequisiteState,
                "\"{}\" is a time series that is in use, and cannot become a hypertable", old.name
            )
            .with_hint("A time series merges rows with equal times. Create the table WITH (kind = 'plain')."));
        }

        // Build a plain table with the same columns.
        let mut table = Relation { comment: old.comment.clone(), ..Relation::new(&old.name, RelationKind::Plain) };
        for column in &old.columns {
            let data_type =
                if column.data_type == DataType::Timestamp { DataType::TimestampTz(None) } else { column.data_type };
            let nullable = column.nullable && column.name != time;
            table.columns.push(Column { id: table.next_column, data_type, nullable, ..column.clone() });
            table.next_column = table.next_column.next();
        }
        if let Some(column) = old.columns.iter().find(|column| column.data_type == DataType::Float) {
            self.context.notice("00000", format!("column \"{}\" has single precision", column.name));
        }

        let hypertable =
            Hypertable { time: table.column(time).map_or(ColumnId::KEY, |column| column.id), ..Hypertable::default() };
        table.properties = vec![
            Property::Series(self.database.choose_series(&old.name, Placement::Home)),
            Property::Hypertable(hypertable),
        ];

        // One catalog change drops the old table and creates the new one.
        declarations::set_chunk_options(self.context, &mut table, options).await?;
        let edit = RelationEdit { relations: vec![table], dropped: vec![old.suid], ..RelationEdit::default() };
        self.context.create_objects(CatalogChange::PutRelations { database: self.database.id, edit }).await.map(drop)
    }
}
