//! Materialized views of any query. Each is a plain table that REFRESH rewrites.

use model::access::Object;
use model::catalog::View;
use model::catalog::relations::RelationEdit;
use model::chunk::HypertableOptions;
use model::lock::LockMode;
use model::quote::double_quote;
use model::schema::definition::{DIALECT_SETTINGS, Hypertable, MaterializedQuery};
use model::schema::property::Property;
use model::write::{Change, Tables, WriteBatch};
use model::{DataType, Result, Suid, TimeRange, error, fail};
use sql_context::plain_table::PlainTable;
use sql_query::tables::SqlOrigin;
use syntax::statement::streams::{CreateStream, StreamAction};
use syntax::statement::{
    ChunkOption, ColumnName, Constraint, ConstraintKind, CreateTable, CreateTableAs, ObjectAction, TableName,
};

use super::dependents::DropSet;
use super::{SchemaObject, apply_edit, edited};
use crate::commands::completion::finish_statement;
use crate::commands::ddl::create_as::{create_table_as, output_column_type};
use crate::commands::dml::run_internal_write;
use crate::commands::timescale::buckets::{Buckets, exclude_retention};
use crate::commands::timescale::{declarations, widths};
use crate::statement::internal_queries::{parse_internal_query, quote_table_name};
use crate::statement::steps::RefreshedView;
use crate::statement::{StatementContext, resolve};
use sql_context::access::Need;

/// Creates a materialized view, which is a continuous aggregate if it has `buckets`.
pub(crate) async fn create(
    context: &mut StatementContext,
    view: CreateStream,
    buckets: Option<Hypertable>,
) -> Result<()> {
    let (database, stored) = super::place_new(context, &view.name).await?;
    let (text, reads_temporary) = super::views::bind_query(context, &database, &view.query.text).await?;
    if reads_temporary || view.name.is_temporary() {
        fail!(FeatureNotSupported, "materialized views must not use temporary tables or views");
    }

    // The view is an empty plain table at first, whose properties hold the query and the settings that it needs.
    let name = resolve::full_name(&database, &stored);
    let query = parse_internal_query(&text)?;
    context.planner.check_clauses(&mut syntax::statement::Statement::Query(query.clone()))?;
    let zone = if buckets.is_some() { Box::pin(bind_zone(context, &text)).await? } else { None };
    let mut options = HypertableOptions::default();
    if let Some(buckets) = &buckets {
        let source = View { suid: Suid::NEW, name: stored.clone(), query: text.clone(), created_ms: 0 };
        Box::pin(exclude_retention(context, &database, &source)).await?;
        options.is_real_time = view.is_real_time;
        options.interval = Box::pin(widths::check_source(context, &database, &text, buckets)).await?;
    }
    let options = (options != HypertableOptions::default()).then_some(Property::HypertableOptions(options));
    let definition = Property::Materialized(MaterializedQuery { query: text, is_populated: buckets.is_some() });
    let properties = [definition]
        .into_iter()
        .chain(options)
        .chain(zone)
        .chain(buckets.map(Property::Hypertable))
        .chain([super::binding::bind_dialect(context)]);
    let constraints =
        properties.map(|property| Constraint::new(ConstraintKind::Property(Box::new(property)))).collect();

    let create =
        CreateTable { table: name.clone(), if_not_exists: view.if_not_exists, constraints, ..CreateTable::default() };
    let names = view.columns.into_iter().map(|name| ColumnName { name, position: view.name.position }).collect();
    let start = supervisor::UndoPoint::now();
    Box::pin(create_table_as(context, CreateTableAs { create, names, query, no_data: true })).await?;

    let Some(table) = find(context, &name).await?.filter(|_| view.waits && !database.has_object(&stored)) else {
        return Ok(());
    };

    // If the first refresh fails, the table is dropped again, unless a rollback will remove it.
    let outcome = Box::pin(refresh_all(context, &table)).await;
    if outcome.is_err() && !context.has_created(table.relation.suid) {
        context
            .engine
            .plane
            .change_catalog(model::catalog::CatalogChange::DropRelation { suid: table.relation.suid })
            .await?;
        start.record_undo();
    }
    outcome
}

async fn refresh_all(context: &mut StatementContext, view: &PlainTable) -> Result<()> {
    match view.relation.is_continuous_aggregate() {
        true => Buckets::lock_for_refresh(context, &view.relation).await?.refresh(context, [None, None], false).await,
        false => refresh(context, view, None).await,
    }
}

/// Returns the table of a materialized view, unless a stream writes it.
pub(crate) async fn find(context: &StatementContext, name: &TableName) -> Result<Option<PlainTable>> {
    let Some((database, SchemaObject::Table(table))) = super::find(context, name).await? else { return Ok(None) };
    Ok(table.materialized_query().and_then(|_| PlainTable::new(&database, &table)))
}

/// Runs REFRESH, ALTER or DROP MATERIALIZED VIEW.
pub(crate) async fn control(context: &mut StatementContext, views: &[PlainTable], action: &StreamAction) -> Result<()> {
    let mut dropped = DropSet::default();
    for view in views {
        let object = SchemaObject::Table(view.relation.clone());
        object.authorize(context, Need::Alter, &view.database).await?;
        match action {
            StreamAction::Drop(_) => dropped.add(&view.database, &object),
            StreamAction::Rename(name) => {
                super::alter(context, &view.database, &object, ObjectAction::Rename(name.clone())).await?
            }
            StreamAction::Refresh | StreamAction::Empty if view.relation.hypertable().is_some() => {
                return Err(error!(FeatureNotSupported, "operation not supported on continuous aggregate")
                    .with_hint("Use CALL refresh_continuous_aggregate, which can spare old results."));
            }
            StreamAction::Refresh => refresh(context, view, None).await?,
            StreamAction::Empty => {
                set_populated(context, view, false).await?;
                delete_all_rows(context, view).await?;
                context.steps.is_refreshing = false;
            }
            StreamAction::SetOptions(is_real_time, interval)
                if view.relation.hypertable().is_some() && (is_real_time.is_some() || interval.is_some()) =>
            {
                let mut edit = RelationEdit::default();
                let table = edited(&mut edit, &view.relation);
                table.edit_hypertable_options(|options| {
                    options.is_real_time = is_real_time.unwrap_or(options.is_real_time)
                });
                let interval = interval.clone().map(|text| ChunkOption::Interval(Some(text)));
                declarations::set_chunk_options(context, table, interval.as_slice()).await?;
                apply_edit(context, &view.database, edit).await?;
            }
            StreamAction::SetOptions(..) => context.notice("00000", "these options have no effect".to_owned()),
            _ => fail!(WrongObjectType, "no stream writes materialized view \"{}\"", view.relation.name),
        }
    }
    if let StreamAction::Drop(behavior) = action {
        dropped.execute(context, *behavior).await?;
    }
    Ok(())
}

/// Replaces the rows that satisfy `condition` in one transaction. Readers see the old rows until it commits.
pub(crate) async fn refresh(context: &mut StatementContext, view: &PlainTable, condition: Option<&str>) -> Result<()> {
    let PlainTable { database, relation } = view;
    let Some(MaterializedQuery { query, .. }) = relation.materialized_query() else {
        fail!(WrongObjectType, "\"{}\" is not a continuous aggregate", relation.name);
    };
    let table = quote_table_name(&database.name, &relation.name);
    context.transaction.begin_single_statement();
    context.lock_by_suid(relation.suid, LockMode::Exclusive).await?;
    match condition {
        Some(condition) => _ = run_internal_write(context, &format!("DELETE FROM {table} WHERE {condition}")).await?,
        None => delete_all_rows(context, view).await?,
    }
    let columns: Vec<_> = relation.columns.iter().map(|column| double_quote(&column.name)).collect();
    let columns = columns.join(", ");
    let condition = condition.unwrap_or("true");
    let insert =
        format!("INSERT INTO {table} SELECT {columns} FROM ({query}\n) AS result ({columns}) WHERE {condition}");

    context.steps.refreshed_view = Some(describe_refresh(context, view)?);
    let mut checked = check_column_types(context, view, query).await;
    // An old view may still have been created with dates for its buckets, which only its columns tell.
    if checked.is_err()
        && let Some(refreshed) = context.steps.refreshed_view.as_mut().filter(|view| view.origin == SqlOrigin::Old)
    {
        refreshed.origin = SqlOrigin::Stored;
        checked = check_column_types(context, view, query).await;
    }
    let inserted = match checked {
        Ok(()) => run_internal_write(context, &insert).await,
        Err(error) => Err(error),
    };
    context.steps = Default::default();
    inserted?;
    finish_statement(context).await?;
    set_populated(context, view, true).await
}

/// Returns the user and the settings for a view's query. It is the owner's code, and is stored like that of a view.
pub(crate) fn describe_refresh(context: &StatementContext, view: &PlainTable) -> Result<RefreshedView> {
    let PlainTable { database, relation } = view;
    let owner = context.plane().catalog().access.owner(database.id, &Object::Relation(relation.suid)).to_owned();
    let settings = context.settings.detached_copy();
    let dialect = DIALECT_SETTINGS.into_iter().zip(relation.dialect().into_iter().flatten());
    for (name, value) in dialect.chain(relation.time_zone().map(|zone| ("timezone", zone))) {
        settings.update(|settings| settings.set(name, value, false))?;
    }
    let origin = SqlOrigin::of_relation(&context.plane().catalog(), database.id, relation);
    Ok(RefreshedView { owner, database: database.name.clone(), settings, origin })
}

/// Returns the property that records the session's zone, if the results of a query depend on it.
async fn bind_zone(context: &StatementContext, query: &str) -> Result<Option<Property>> {
    let zone = Property::TimeZone(context.settings().get("timezone").unwrap_or("UTC").to_owned());
    let reads_zone = super::views::plan_definition(context, query).await?.context.take_findings().reads_zone;
    Ok(reads_zone.then_some(zone))
}

/// Fails if a source has changed its type, so that the view's column would round the values.
async fn check_column_types(context: &StatementContext, view: &PlainTable, query: &str) -> Result<()> {
    let planned = context.plan(&*parse_internal_query(query)?, &[]).await?;
    let outputs = planned.columns.iter().zip(planned.plan.schema().fields());
    for ((output, field), column) in outputs.zip(&view.relation.columns) {
        let loses_digits = match (output_column_type(output.pg_type, field.data_type())?, column.data_type) {
            (DataType::Decimal(_, new), DataType::Decimal(_, old)) => new > old,
            (DataType::Double, DataType::Float | DataType::Decimal(..)) => true,
            (DataType::Float | DataType::Double | DataType::Decimal(_, 1..), old) => old.is_integer(),
            (new, old) => new.is_timestamp() && old == DataType::Date,
        };
        if loses_digits {
            return Err(error!(
                DatatypeMismatch,
                "column \"{}\" of materialized view \"{}\" cannot hold the present type of its query",
                column.name,
                view.relation.name
            )
            .with_hint("Create the view again."));
        }
    }
    Ok(())
}

async fn delete_all_rows(context: &mut StatementContext, view: &PlainTable) -> Result<()> {
    context.steps.is_refreshing = true;
    context.lock_table_exclusive(&view.relation).await?;
    let tables = Tables::Named(vec![view.relation.series().to_owned()]);
    let changes = vec![Change::DeleteRange { suid: view.relation.suid, tables, range: TimeRange::ALL }];
    context.write(WriteBatch { database: view.database.id, changes }).await.map(drop)
}

async fn set_populated(context: &mut StatementContext, view: &PlainTable, is_populated: bool) -> Result<()> {
    let Some(PlainTable { database, relation }) = PlainTable::find(&context.plane().catalog(), view.relation.suid)
    else {
        return Ok(());
    };
    let Some(old) = relation.materialized_query().filter(|old| old.is_populated != is_populated) else { return Ok(()) };
    // ROLLBACK must undo this together with the rows.
    if context.transaction.is_block() {
        context.open_overlay().await?;
    }
    let mut edit = RelationEdit::default();
    edited(&mut edit, &relation)
        .replace_property(Property::Materialized(MaterializedQuery { is_populated, ..old.clone() }));
    apply_edit(context, &database, edit).await
}
