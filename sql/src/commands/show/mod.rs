//! TDengine's SHOW and DESCRIBE statements, which query the catalogs.

mod columns;

use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::Field;
use model::access::Privileges;
use model::recovery::ddl_log::DdlFilter;
use model::{Result, fail};
use sqlparser::ast;

use super::admin::backup::parse_time_ms;
use crate::statement::StatementContext;
use crate::statement::resolve::{self, TableOrView};
use crate::values::Rows;
use columns::describe_columns;
use sql_context::access::Need;
use sql_context::catalogs;
use sql_context::catalogs::show::show_create::DefinitionWriter;
use sql_context::catalogs::show::{backups, recovery};
use syntax::pgtype::OutputColumn;
use syntax::statement::{Show, Statement};

/// Returns the result columns of a SHOW or DESCRIBE statement, without running its query.
pub(crate) async fn show_columns(context: &StatementContext, statement: &Statement) -> Result<Arc<[OutputColumn]>> {
    if let Statement::Show(Show::ArchivedDdl(_)) = statement {
        return Ok(output_columns(&recovery::ddl_batch(&[])?));
    }
    match resolve_show(context, statement).await? {
        ShowSource::Rows(batch) => Ok(output_columns(&batch)),
        ShowSource::Query(query) => Ok(context.plan(&query, &[]).await?.columns),
    }
}

/// Runs one of TDengine's SHOW or DESCRIBE statements.
pub(crate) async fn run_show(context: &StatementContext, statement: &Statement) -> Result<Rows> {
    match resolve_show(context, statement).await? {
        ShowSource::Rows(batch) => Ok(Rows {
            columns: output_columns(&batch),
            schema: batch.schema(),
            stream: Box::pin(futures::stream::iter([Ok(batch)])),
            tag: "SHOW",
            binary: false,
        }),
        ShowSource::Query(query) => Ok(Rows { tag: "SHOW", ..context.run_query(&query, Vec::new()).await? }),
    }
}

async fn resolve_show(context: &StatementContext, statement: &Statement) -> Result<ShowSource> {
    let show = match statement {
        Statement::Describe(name) => return describe_columns(context, name).await.map(ShowSource::Rows),
        Statement::Show(show) => show,
        other => fail!(InternalError, "{other:?} is not a SHOW statement"),
    };

    let writer = DefinitionWriter {
        is_tdengine_dialect: context.settings().is_tdengine_dialect(),
        parser_options: context.parser_options(),
        tdengine_results: context.settings.snapshot().tdengine_results(),
    };

    Ok(ShowSource::Rows(match show {
        Show::CreateTable(name) => {
            let mut found =
                resolve::table(context.plane(), &context.name_scope(), name, Need::Any(Privileges::ALL)).await?;
            // The definition of a child table has its tags.
            if matches!(found.object, TableOrView::Table(model::schema::Table::Child(_))) {
                context.authorizer().require_also(Privileges::SELECT, &mut found).await?;
            }
            match &found.object {
                TableOrView::Table(table) => {
                    let lifetime =
                        context.plane().catalog().presets.lifetime(found.database.id, found.relation()?.suid);
                    writer.show_table(&found.database, table, lifetime)?
                }
                TableOrView::View(view) => writer.show_view(view)?,
            }
        }
        Show::Backups(url) => backups::show_backups(context.plane(), url).await?,
        Show::WalArchive => backups::show_wal_archive(context.plane(), chrono::Utc::now().timestamp_millis()).await?,
        Show::ArchivedDdl(show) => {
            let since_ms = parse_time_ms(context, show.since.as_ref())?;
            recovery::show_archived_ddl(context.plane(), DdlFilter { since_ms, ..show.filter.clone() }).await?
        }
        Show::BackupSchedules => recovery::show_schedules(&context.plane().catalog(), context.now_us() / 1000)?,
        Show::CreateDatabase(name) if catalogs::is_system_schema(name) => writer.show_system_database(name)?,
        Show::CreateDatabase(name) => {
            let database = resolve::database(context.plane(), name).await?;
            let catalogs = context.catalog_context();
            if !catalogs::visibility::is_database_listed(&catalogs, &database) {
                fail!(InsufficientPrivilege, "permission denied for database {name}");
            }
            writer.show_database(&database, &catalogs.catalog, catalogs::visibility::can_monitor(&catalogs))?
        }
        Show::CreateView(name) => {
            let found =
                resolve::table(context.plane(), &context.name_scope(), name, Need::Any(Privileges::ALL)).await?;
            let TableOrView::View(view) = &found.object else {
                fail!(WrongObjectType, "\"{}\" is not a view", name.name);
            };
            writer.show_view(view)?
        }
        other => return show_as_query(context, other).await,
    }))
}

async fn show_as_query(context: &StatementContext, show: &Show) -> Result<ShowSource> {
    if let Show::Indexes(table) = show {
        resolve::table(context.plane(), &context.name_scope(), table, Need::Any(Privileges::ALL)).await?;
    }
    if let Some(database) = target_database(show).filter(|name| !catalogs::is_system_schema(name)) {
        resolve::database(context.plane(), database).await?;
    }
    let Some(text) = catalogs::show::translate_show(show, &context.catalog_context())? else {
        fail!(FeatureNotSupported, "SHOW {show:?} is not supported");
    };
    crate::statement::internal_queries::parse_internal_query(&text).map(ShowSource::Query)
}

/// The source of a SHOW statement's result.
enum ShowSource {
    /// Rows that have already been computed.
    Rows(RecordBatch),
    /// A query on the system catalogs.
    Query(Box<ast::Query>),
}

fn output_columns(batch: &RecordBatch) -> Arc<[OutputColumn]> {
    let column = |field: &Arc<Field>| OutputColumn::new(field.name(), syntax::pgtype::PgType::from_field(field));
    batch.schema().fields().iter().map(column).collect()
}

/// Returns the database that a SHOW statement refers to, if any.
fn target_database(show: &Show) -> Option<&str> {
    match show {
        Show::Tables(_, database, _)
        | Show::Stables(database, _)
        | Show::Views(database, _)
        | Show::Vgroups(database)
        | Show::Alive(database) => database.as_deref(),
        _ => None,
    }
}
