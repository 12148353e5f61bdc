//! TimescaleDB's procedures. A hypertable is a plain table with a time column and policies.

mod arguments;
pub(crate) mod cluster;
pub(crate) mod declarations;
pub(crate) mod jobs;
mod retention;

use std::sync::Arc;

use model::access::Privileges;
use model::catalog::relations::RelationEdit;
use model::catalog::{CatalogChange, Database};
use model::quote::{double_quote, quote_standard_literal};
use model::schema::definition::{Hypertable, Policy};
use model::schema::property::Property;
use model::schema::{Column, Relation, RelationKind};
use model::shard::Placement;
use model::{ColumnId, DataType, Result, error, fail};
use sql_context::catalogs::hypertables::{CHUNK_SCHEMA, fetch_chunks, name_chunk};
use sql_context::plain_table::PlainTable;
use sqlparser::ast;
use syntax::build;
use syntax::pgtype::PgType;
use syntax::statement::ChunkOption;
use syntax::statement::definitions::{CallForm, ProcedureCall};

use self::retention::Deleted;
use super::objects::{self, SchemaObject};
use crate::statement::StatementContext;
use crate::statement::internal_queries::{internal_select, parse_internal_query, quote_table_name};
use crate::values::{BoundParameters, Description, Outcome};
use arguments::Arguments;
use sql_context::access::Need;

const DAY_MS: u64 = 86_400_000;

/// Returns the types of the parameters, and the columns of the result.
pub(crate) async fn describe(
    context: &StatementContext,
    call: &ProcedureCall,
    declared: &[Option<PgType>],
) -> Result<Description> {
    let projection = call.arguments.iter().map(|(name, value)| build::aliased_item(value.clone(), name)).collect();
    let parameters =
        context.plan(&build::query(ast::Select { projection, ..build::empty_select() }), declared).await?.parameters;
    let result = context.plan(&*result_query(call, &Relation::new("", RelationKind::Plain), false, &[])?, &[]).await?;
    Ok((parameters, (call.form != CallForm::Call).then_some(result.columns)))
}

/// Returns a query for what TimescaleDB would return.
fn result_query(
    call: &ProcedureCall,
    table: &Relation,
    has_changed: bool,
    chunks: &[String],
) -> Result<Box<ast::Query>> {
    let (id, [schema, name]) = (table.suid.0, [table.schema_name(), table.local_name()].map(quote_standard_literal));
    let list = match (call.name, call.form) {
        ("create_hypertable", CallForm::Table) => {
            format!("{id} AS hypertable_id, {schema} AS schema_name, {name} AS table_name, {has_changed} AS created")
        }
        (procedure @ "create_hypertable", _) => {
            format!("ROW({id}, {schema}, {name}, {has_changed})::text AS {procedure}")
        }
        (procedure @ ("drop_chunks" | "show_chunks"), _) if chunks.is_empty() => {
            format!("'' AS {procedure} WHERE false")
        }
        (procedure @ ("drop_chunks" | "show_chunks"), _) => format!(
            "'{CHUNK_SCHEMA}.' || name AS {procedure} FROM unnest(string_to_array('{}', ',')) AS name",
            chunks.join(",")
        ),
        (procedure, _) if procedure.starts_with("add_") => {
            format!("{} AS {procedure}", if has_changed { i64::from(id) } else { -1 })
        }
        (procedure, _) => format!("'' AS {procedure}"),
    };
    parse_internal_query(&format!("SELECT {list}"))
}

pub(crate) async fn run(
    context: &mut StatementContext,
    call: &ProcedureCall,
    bound: &BoundParameters<'_>,
) -> Result<Outcome> {
    context.plane().refresh().await?;
    let arguments = Arguments::bind(context, call, bound)?;
    let name = arguments.table(context).await?;
    let (database, object) =
        objects::find(context, &name).await?.ok_or_else(|| crate::statement::resolve::undefined_table(&name))?;
    object
        .authorize(
            context,
            if call.name == "show_chunks" { Need::Any(Privileges::SELECT) } else { Need::Alter },
            &database,
        )
        .await?;
    let table = Arc::clone(match &object {
        SchemaObject::Table(table) => table,
        other => database.materialized_table(other.name()).ok_or_else(|| not_a_hypertable(&name.name))?,
    });
    let mut procedure = Procedure { context, arguments, database, table, chunks: Vec::new() };
    let has_changed = Box::pin(procedure.execute(call.name)).await?;
    if call.form == CallForm::Call {
        return Ok(Outcome::Command("CALL".to_owned()));
    }
    let result = result_query(call, &procedure.table, has_changed, &procedure.chunks)?;
    super::completion::finish_statement(context).await?;
    context.run_query(&result, Vec::new()).await.map(Outcome::Rows)
}

fn not_a_hypertable(name: &str) -> model::Error {
    error!(WrongObjectType, "\"{name}\" is not a hypertable or a continuous aggregate")
        .with_hint("Call create_hypertable first.")
}

fn is_time(column: &Column) -> bool {
    column.data_type.is_timestamp() || column.data_type == DataType::Date
}

/// One running call.
struct Procedure<'a> {
    context: &'a mut StatementContext,
    arguments: Arguments,
    database: Arc<Database>,
    table: Arc<Relation>,
    /// The names of the chunks to return.
    chunks: Vec<String>,
}

impl Procedure<'_> {
    /// Returns whether the call has changed anything.
    async fn execute(&mut self, name: &str) -> Result<bool> {
        let stream = self.context.plane().catalog().stream(self.table.suid);
        match (name, stream) {
            ("create_hypertable", _) => return self.create_hypertable().await,
            ("refresh_continuous_aggregate", Some(stream)) => {
                super::streams::control::refresh(&self.context.engine.plane, &stream).await?
            }
            ("refresh_continuous_aggregate", None) => {
                let range =
                    self.arguments.time_range(self.context, &self.table, ["window_start", "window_end"]).await?;
                jobs::refresh_buckets(self.context, &self.database, &self.table, range).await?;
            }
            ("drop_chunks", _) => self.drop_chunks().await?,
            ("show_chunks", _) => self.show_chunks().await?,
            ("add_tiering_policy" | "remove_tiering_policy", _) => {
                return self.change_tiering(name.starts_with("add_")).await;
            }
            ("set_chunk_time_interval", _) if self.table.hypertable().is_some() => {
                let interval = ChunkOption::Interval(self.arguments.text(self.context, "chunk_time_interval").await?);
                self.store(self.edit(), &[interval]).await?;
            }
            ("add_dimension", _)
                if self.table.hypertable().is_some()
                    && self.arguments.text(self.context, "number_partitions").await?.is_some() =>
            {
                let segments = self.add_segment("column_name").await?;
                self.store(self.edit(), segments.as_slice()).await?;
            }
            (_, Some(stream))
                if name.ends_with("aggregate_policy")
                    && stream.definition.trigger != model::stream::Trigger::Manual =>
            {
                self.context
                    .notice("00000", format!("{name} has no effect: the view follows every change of its source"));
            }
            _ if name.ends_with("retention_policy") || name.ends_with("aggregate_policy") => {
                return self.change_policy(name).await;
            }
            _ => self.context.notice(
                "00000",
                format!("{name} has no effect: all rows are compressed and ordered as they are stored"),
            ),
        }
        Ok(true)
    }

    async fn drop_chunks(&mut self) -> Result<()> {
        let range = self.arguments.time_range(self.context, &self.table, ["newer_than", "older_than"]).await?;
        let time = self.table.hypertable().cloned().map_or_else(|| self.find_hypertable(), Ok)?.time;
        let Deleted { chunks, rows } =
            jobs::delete_rows(self.context, &self.database, &self.table, time, range).await?;
        self.context.notice("00000", format!("dropped {} chunks, and deleted {rows} rows from others", chunks.len()));
        for stream in self.context.plane().catalog().readers(self.table.suid).0 {
            self.context.warn("01000", &format!("{} forgets these rows, except before its `since`", stream.describe()));
        }
        // Version 1.0.0 promises no names.
        if self.context.settings().has_safe_defaults() {
            self.chunks = chunks;
        }
        Ok(())
    }

    async fn show_chunks(&mut self) -> Result<()> {
        let (Some(table), Some(time)) = (PlainTable::new(&self.database, &self.table), self.table.time_column()) else {
            return Err(not_a_hypertable(&self.table.name));
        };
        let bounds = self.arguments.time_range(self.context, &self.table, ["newer_than", "older_than"]).await?;

        let range = retention::evaluate_range(self.context, &table, time, &bounds).await?;
        let mut chunks = fetch_chunks(self.context.plane(), &table, time.id).await?;
        chunks.retain(|(_, chunk)| range.intersect(chunk.values) == chunk.values);
        self.chunks = chunks.iter().map(|(vgroup, chunk)| name_chunk(&self.table, *vgroup, chunk.number)).collect();
        Ok(())
    }

    async fn change_tiering(&mut self, is_added: bool) -> Result<bool> {
        let name = self.table.name.clone();
        if self.table.hypertable().is_none() || self.table.materialized_query().is_some() {
            fail!(WrongObjectType, "\"{name}\" is not a hypertable");
        }
        let age = self.arguments.milliseconds(self.context, "move_after").await?;
        match (is_added, self.table.hypertable_options().cold_after_ms) {
            (true, Some(_)) => {
                return self.skip(error!(DuplicateObject, "tiering policy already exists for \"{name}\"")).await;
            }
            (false, None) => {
                return self.skip(error!(UndefinedObject, "tiering policy not found for \"{name}\"")).await;
            }
            (true, None) if age.is_none() => fail!(InvalidParameterValue, "add_tiering_policy needs move_after"),
            (true, None) if !self.context.plane().catalog().cold.databases.contains_key(&self.database.id) => {
                return Err(error!(
                    ObjectNotInPrerequisiteState,
                    "database \"{}\" has no cold storage", self.database.name
                )
                .with_hint("Set COLD_STORAGE in ALTER DATABASE."));
            }
            (true, None) => drop(self.find_hypertable()?),
            (false, Some(_)) => {}
        }
        let mut table = self.edit();
        table.edit_hypertable_options(|options| options.cold_after_ms = age);
        self.store(table, &[]).await.map(|()| true)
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
        declarations::set_chunk_options(self.context, &self.database, &mut table, options).await?;
        declarations::check_rules(self.context, &self.table, &table)?;
        if self.context.transaction.is_block() && !self.context.defers_ddl() {
            self.context.notice("00000", "this change takes effect at once and is not undone by ROLLBACK".to_owned());
        }

        objects::apply_edit(
            self.context,
            &self.database,
            RelationEdit { relations: vec![table], ..RelationEdit::default() },
        )
        .await
    }

    /// Returns the error, or with `if_exists` or `if_not_exists` reports it as a notice.
    async fn skip(&mut self, error: model::Error) -> Result<bool> {
        if !self.arguments.flag(self.context, "if_exists").await?
            && !self.arguments.flag(self.context, "if_not_exists").await?
        {
            return Err(error);
        }
        self.context.notice("00000", format!("{}, skipping", error.fields().message));
        Ok(false)
    }

    async fn create_hypertable(&mut self) -> Result<bool> {
        let (table, name) =
            (Arc::clone(&self.table), self.arguments.required_text(self.context, "time_column_name").await?);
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
            edited.edit_hypertable_options(|own| own.is_only_declared = false);
            self.store(edited, &options).await?;
        }
        Ok(true)
    }

    /// Replaces an empty table that became a time series only because it starts with a TIMESTAMP.
    async fn replace_time_series(&mut self, time: &str, options: &[ChunkOption]) -> Result<()> {
        let (old, catalog) = (&self.table, self.context.plane().catalog());
        let any_row =
            internal_select(&format!("SELECT 1 FROM {} LIMIT 1", quote_table_name(&self.database.name, &old.name)))?;
        let has_rows = self.context.run_internal(any_row, Vec::new()).await?.iter().any(|batch| batch.num_rows() > 0);
        let has_grants = catalog
            .access
            .acl(self.database.id, &model::access::Object::Relation(old.suid))
            .is_some_and(|acl| !acl.grants.is_empty());
        let has_readers = catalog.streams().iter().any(|stream| stream.definition.source == old.suid);
        if has_rows || has_grants || has_readers || old.kind == RelationKind::Super || old.second_key().is_some() {
            return Err(error!(ObjectNotInPrerequisiteState, "\"{}\" is a time series that is in use, and cannot become a hypertable", old.name)
                .with_hint("A time series merges rows with equal times. Create the table with timestamptz, or after SET postgres_tables = on."));
        }
        let mut table = Relation { comment: old.comment.clone(), ..Relation::new(&old.name, RelationKind::Plain) };
        for column in &old.columns {
            let data_type =
                if column.data_type == DataType::Timestamp { DataType::TimestampTz(None) } else { column.data_type };
            table.columns.push(Column { id: table.next_column, data_type, ..column.clone() });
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
        declarations::set_chunk_options(self.context, &self.database, &mut table, options).await?;
        let edit = RelationEdit { relations: vec![table], dropped: vec![old.suid], ..RelationEdit::default() };
        self.context.create_objects(CatalogChange::PutRelations { database: self.database.id, edit }).await.map(drop)
    }

    async fn change_policy(&mut self, name: &str) -> Result<bool> {
        if self.table.is_time_series() {
            let hint = format!("Use KEEP in ALTER DATABASE, or in ALTER STABLE {}.", self.table.name);
            return Err(error!(FeatureNotSupported, "{name} is not supported for a time series").with_hint(hint));
        }
        let mut hypertable = self.find_hypertable()?;
        let (noun, policy, offsets) = match name.ends_with("retention_policy") {
            true => ("retention", &mut hypertable.retention, ["", "drop_after"]),
            false if hypertable.bucket_width.is_some() => {
                ("refresh", &mut hypertable.refresh, ["start_offset", "end_offset"])
            }
            false => fail!(WrongObjectType, "\"{}\" is not a continuous aggregate", self.table.name),
        };
        *policy = match (name.starts_with("add_"), &policy) {
            (true, Some(_)) => {
                return self
                    .skip(error!(DuplicateObject, "{noun} policy already exists for \"{}\"", self.table.name))
                    .await;
            }
            (false, None) => {
                return self.skip(error!(UndefinedObject, "{noun} policy not found for \"{}\"", self.table.name)).await;
            }
            (false, Some(_)) => None,
            (true, None) => {
                let offsets = [
                    self.arguments.interval(self.context, offsets[0]).await?,
                    self.arguments.interval(self.context, offsets[1]).await?,
                ];
                if noun == "retention" && offsets[1].is_none() {
                    fail!(InvalidParameterValue, "{name} needs drop_after");
                }
                Some(Policy {
                    offsets,
                    schedule_ms: self
                        .arguments
                        .milliseconds(self.context, "schedule_interval")
                        .await?
                        .unwrap_or(DAY_MS),
                })
            }
        };
        let mut table = self.edit();
        table.replace_property(Property::Hypertable(hypertable));
        self.store(table, &[]).await.map(|()| true)
    }
}
