//! TimescaleDB's procedures. A hypertable is a plain table with a time column and policies.

mod arguments;
pub(crate) mod jobs;

use std::sync::Arc;

use model::catalog::relations::RelationEdit;
use model::catalog::{CatalogChange, Database};
use model::quote::quote_standard_literal;
use model::schema::definition::{Hypertable, Policy};
use model::schema::property::Property;
use model::schema::{Column, Relation, RelationKind};
use model::{ColumnId, DataType, Result, error, fail};
use sqlparser::ast;
use syntax::build;
use syntax::pgtype::PgType;
use syntax::statement::definitions::{CallForm, ProcedureCall};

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
    let result = context.plan(&*result_query(call, &Relation::new("", RelationKind::Plain), false)?, &[]).await?;
    Ok((parameters, (call.form != CallForm::Call).then_some(result.columns)))
}

fn find_time_column(table: &Relation, name: &str) -> Result<ColumnId> {
    let column = table.column(name).ok_or_else(|| error!(UndefinedColumn, "column \"{name}\" does not exist"))?;
    if !is_time(column) && !column.data_type.is_integer() {
        fail!(InvalidParameterValue, "invalid type for dimension \"{name}\"");
    }
    Ok(column.id)
}

/// Applies `WITH (tsdb.hypertable)` to a new plain table. Its time column defaults to the first timestamp.
pub(super) fn declare_hypertable(
    context: &mut StatementContext,
    table: &mut Relation,
    time: Option<&str>,
) -> Result<()> {
    let first_timestamp = table.columns.iter().find(|column| column.data_type.is_timestamp());
    let time = match time.or(first_timestamp.map(|column| column.name.as_str())) {
        Some(name) => find_time_column(table, name),
        None => Err(error!(InvalidTableDefinition, "a hypertable needs a timestamp column, or tsdb.partition_column")),
    };
    match time {
        Ok(time) => table.replace_property(Property::Hypertable(Hypertable { time, ..Hypertable::default() })),
        Err(error) => super::defaults::warn_or_refuse(context, error)?,
    }
    Ok(())
}

/// Returns a query for what TimescaleDB would return.
fn result_query(call: &ProcedureCall, table: &Relation, has_changed: bool) -> Result<Box<ast::Query>> {
    let (id, [schema, name]) = (table.suid.0, [table.schema_name(), table.local_name()].map(quote_standard_literal));
    let list = match (call.name, call.form) {
        ("create_hypertable", CallForm::Table) => {
            format!("{id} AS hypertable_id, {schema} AS schema_name, {name} AS table_name, {has_changed} AS created")
        }
        (procedure @ "create_hypertable", _) => {
            format!("ROW({id}, {schema}, {name}, {has_changed})::text AS {procedure}")
        }
        (procedure @ "drop_chunks", _) => format!("'' AS {procedure} WHERE false"),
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
    object.authorize(context, Need::Alter, &database).await?;
    let table = Arc::clone(match &object {
        SchemaObject::Table(table) => table,
        other => database.materialized_table(other.name()).ok_or_else(|| not_a_hypertable(&name.name))?,
    });
    let mut procedure = Procedure { context, arguments, database, table };
    let has_changed = Box::pin(procedure.execute(call.name)).await?;
    if call.form == CallForm::Call {
        return Ok(Outcome::Command("CALL".to_owned()));
    }
    let result = result_query(call, &procedure.table, has_changed)?;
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
                let range = self.arguments.time_range(self.context, ["window_start", "window_end"]).await?;
                jobs::refresh_buckets(self.context, &self.database, &self.table, range).await?;
            }
            ("drop_chunks", _) => {
                let range = self.arguments.time_range(self.context, ["newer_than", "older_than"]).await?;
                let time = self.find_hypertable()?.time;
                let rows = jobs::delete_rows(self.context, &self.database, &self.table, time, range).await?;
                self.context.notice("00000", format!("deleted {rows} rows, since there are no chunks"));
                for stream in self.context.plane().catalog().readers(self.table.suid).0 {
                    self.context
                        .warn("01000", &format!("{} forgets these rows, except before its `since`", stream.describe()));
                }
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
            _ => self
                .context
                .notice("00000", format!("{name} has no effect: there are no chunks, and all rows are compressed")),
        }
        Ok(true)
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

    async fn store(&mut self, hypertable: Hypertable) -> Result<()> {
        if self.context.transaction.is_block() && !self.context.defers_ddl() {
            self.context.notice("00000", "this change takes effect at once and is not undone by ROLLBACK".to_owned());
        }
        let mut table = super::ddl::plain::with_explicit_properties(&self.table);
        table.replace_property(Property::Hypertable(hypertable));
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
        let time = find_time_column(&table, &name)?;
        if table.hypertable().is_some() {
            return self.skip(error!(DuplicateObject, "table \"{}\" is already a hypertable", table.name)).await;
        } else if table.is_materialized_view() {
            fail!(WrongObjectType, "\"{}\" is a materialized view", table.name);
        } else if table.is_time_series() {
            self.replace_time_series(&name).await?;
        } else {
            self.store(Hypertable { time, ..Hypertable::default() }).await?;
        }
        let reason = "a time series would merge rows with equal times, and has other rules for precision, old rows and constraints";
        self.context.notice("00000", format!("hypertable \"{}\" is a plain table in one vgroup: {reason}", table.name));
        Ok(true)
    }

    /// Replaces an empty table that became a time series only because it starts with a TIMESTAMP.
    async fn replace_time_series(&mut self, time: &str) -> Result<()> {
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
        table.properties =
            vec![Property::Series(self.database.choose_series(&old.name, true)), Property::Hypertable(hypertable)];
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
        self.store(hypertable).await.map(|()| true)
    }
}
