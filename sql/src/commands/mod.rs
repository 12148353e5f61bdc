//! The statements other than queries and transaction control. Each is a function of a [`StatementContext`].
//!
//! Commands may call each other, but never the session that dispatches them. Start reading at [`run_ddl`] and [`dml`].

pub(crate) mod admin;
pub(crate) mod completion;
pub(crate) mod ddl;
pub(crate) mod dml;
pub(crate) mod explain;
pub mod ingest;
pub(crate) mod locks;
pub(crate) mod mistakes;
pub(crate) mod objects;
pub(crate) mod rights;
pub(crate) mod settings;
pub(crate) mod show;
pub(crate) mod streams;
pub(crate) mod timescale;

use model::catalog::CatalogChange;
use model::cold::ColdCommand;
use model::plane::Command;
use model::recovery::backup::BackupCommand;
use model::{Result, fail};

use crate::statement::txn::series_drops::record_final_change;
use crate::statement::{StatementContext, resolve};
use admin::backup::{archive_cluster, back_up, define_schedule, restore_databases, send_backup_command};
use admin::cluster::change_cluster;
use admin::compact::{compact_database, kill_compact, vacuum_full};
use admin::default_settings::set_default_setting;
use admin::replication::manage_replication;
use admin::users::{alter_user, create_user, drop_user};
use ddl::alter::alter_table;
use ddl::create_as::create_table_as;
use ddl::rename::rename_database;
use ddl::{alter_database, create_children, create_database, create_table, drop_database, drop_tables};
use dml::truncate::truncate_tables;
use settings::use_database;
use syntax::statement::{AlterTable, DatabaseOption, Statement};

/// The number of vnodes that a new dnode may host until it has joined and reported its own limit.
const SUPPORT_VNODES: u32 = 1024;

/// Runs DDL or an administrative statement.
pub(crate) async fn run_ddl(context: &mut StatementContext, statement: Statement) -> Result<String> {
    match statement {
        Statement::CreateDatabase { name, options, if_not_exists } => {
            create_database(context, &name, &options, if_not_exists).await
        }
        Statement::AlterDatabase { name, options } => alter_database(context, &name, &options).await,
        Statement::RenameDatabase(old, new) => rename_database(context, &old, new).await,
        Statement::DropDatabase { name, if_exists } => drop_database(context, &name, if_exists).await,
        Statement::Use(name) => use_database(context, &name).await,
        Statement::CreateTable(create) => create_table(context, *create).await,
        Statement::CreateChildren(children) => create_children(context, children).await,
        Statement::RestoreTimeSeries(dumped) => ddl::dump::restore_time_series(context, &dumped).await,
        Statement::CreateTableAs(create) => create_table_as(context, *create).await,
        Statement::AlterTable { table, changes, stable, if_exists } => {
            alter_table(context, &table, changes, stable, if_exists).await
        }
        Statement::DropTable { tables, if_exists, stable, behavior } => {
            drop_tables(context, &tables, if_exists, stable, behavior).await
        }
        Statement::Index(statement) => ddl::plain::index::run(context, statement).await,
        Statement::Comment(target, text) => ddl::plain::comment::run(context, target, text).await,
        Statement::Truncate { tables, restart_identity, cascade } => {
            Box::pin(truncate_tables(context, tables, restart_identity, cascade)).await
        }
        Statement::CreateView { view, columns, query, or_replace } => {
            objects::views::create(context, view, &columns, query, or_replace).await.map(|()| "CREATE VIEW".to_owned())
        }
        Statement::CreateDnode { endpoint } => {
            let support_vnodes = SUPPORT_VNODES;
            context.engine.plane.change_catalog(CatalogChange::CreateDnode { endpoint, support_vnodes }).await?;
            Ok("CREATE DNODE".to_owned())
        }
        Statement::CreateMnode { dnode } => {
            context.engine.plane.change_catalog(CatalogChange::CreateMnode { dnode: model::DnodeId(dnode) }).await?;
            Ok("CREATE MNODE".to_owned())
        }
        Statement::Access(statement) => Box::pin(admin::grants::run(context, *statement)).await,
        Statement::Stream(statement) => Box::pin(streams::run(context, *statement)).await,
        Statement::Object(statement) => Box::pin(objects::run(context, *statement)).await,
        Statement::Definition(statement) => Box::pin(objects::definitions::run(context, *statement)).await,
        Statement::CreateUser { name, options, if_not_exists } => {
            create_user(context, &name, &options, if_not_exists).await
        }
        Statement::AlterUser { name, options } => alter_user(context, &name, &options).await,
        Statement::Preset { owner, name, values } => set_default_setting(context, owner, name, values).await,
        Statement::DropUser { name, if_exists } => drop_user(context, &name, if_exists).await,
        Statement::Flush(name) => run_database_command(context, &name, Command::Flush, "FLUSH DATABASE").await,
        Statement::Compact { name, start, end } => compact_database(context, &name, start.as_ref(), end.as_ref()).await,
        Statement::BackUp { databases, options, new_store } => back_up(context, &databases, options, new_store).await,
        Statement::BackupSchedule(statement) => define_schedule(context, *statement).await,
        Statement::Restore(order, time) => restore_databases(context, *order, time).await,
        Statement::ArchiveCluster(options) => archive_cluster(context, &options).await,
        Statement::ClaimStore(url) => send_backup_command(context, BackupCommand::Claim(url), "ALTER CLUSTER").await,
        Statement::Promote { force } => {
            send_backup_command(context, BackupCommand::Promote { force }, "PROMOTE STANDBY").await
        }
        Statement::Replica(order) => manage_replication(context, *order).await,
        Statement::VacuumFull(tables) => Box::pin(vacuum_full(context, &tables)).await,
        Statement::KillCompact(id) => kill_compact(context, id).await,
        Statement::Cluster(statement) => change_cluster(context, &statement).await,
        Statement::BackUpTables(tables, options, new_store) => {
            admin::backup::back_up_tables(context, &tables, options, new_store).await
        }
        Statement::Offload(name) => {
            run_database_command(context, &name, |id| Command::Cold(ColdCommand::Offload(id)), "OFFLOAD DATABASE").await
        }
        Statement::Trim(name) => run_database_command(context, &name, Command::Trim, "TRIM DATABASE").await,
        other => fail!(InternalError, "no handler for statement {other:?}"),
    }
}

async fn run_database_command(
    context: &mut StatementContext,
    database: &str,
    command: fn(model::DatabaseId) -> model::plane::Command,
    tag: &str,
) -> Result<String> {
    let database = resolve::database(context.plane(), database).await?;
    admin::backup::send_admin_command(context, command(database.id), tag).await
}

/// Runs DDL in a transaction block, and sends a NOTICE if ROLLBACK will not undo it.
pub(crate) async fn run_ddl_in_block(context: &mut StatementContext, statement: Statement) -> Result<String> {
    if matches!(statement, Statement::DropDatabase { .. }) {
        fail!(ActiveSqlTransaction, "DROP DATABASE cannot run inside a transaction block");
    }
    let steps = |context: &StatementContext| context.pending_ddl.as_ref().map_or(0, |pending| pending.0.step_count());
    let before = steps(context);
    let loss = describe_loss(&statement);
    context.notices_at_skip = None;
    let tag = run_ddl(context, statement).await?;
    if context.notices_at_skip == Some(context.notices.len()) {
        return Ok(tag);
    }
    if let Some(description) = loss {
        record_final_change(context, description).await?;
    }
    if steps(context) == before {
        context.notice(
            "00000",
            "this DDL inside a transaction takes effect at once and is not undone by ROLLBACK".to_owned(),
        );
    }
    Ok(tag)
}

/// Describes a statement that takes effect at once, if it overwrites tags or can make rows expire.
fn describe_loss(statement: &Statement) -> Option<String> {
    match statement {
        Statement::AlterDatabase { name, options } => {
            let sets_keep = options.iter().any(|option| matches!(option, DatabaseOption::KeepMinutes(_)));
            sets_keep.then(|| format!("the new KEEP of database \"{name}\""))
        }
        Statement::AlterTable { table, changes, .. } => changes.iter().find_map(|change| match change {
            AlterTable::SetTags(_) => Some(format!("the new tags of \"{}\"", table.name)),
            AlterTable::Expiry(_) => Some(format!("the new KEEP or TTL of \"{}\"", table.name)),
            _ => None,
        }),
        _ => None,
    }
}
