//! ALTER DATABASE … RENAME TO, and its effect on sessions and views, which both refer to a database by name.

use std::collections::BTreeMap;

use model::catalog::Database;
use model::connection::State;
use model::plane::{Command, Reply};
use model::recovery::backup::{BackupCommand, DatabaseRename};
use model::{Catalog, Result, error};

use crate::commands::admin::backup::send_backup_command;
use crate::statement::{StatementContext, resolve};
use syntax::parser::requalify;

/// Renames a database, and updates the references in its views and in this session.
pub(crate) async fn rename_database(context: &mut StatementContext, old: &str, new: String) -> Result<String> {
    let catalog = context.plane().refresh().await?;
    let database = resolve::database(context.plane(), old).await?;
    reject_open_transactions(context, old).await?;
    let mut views = BTreeMap::new();
    for (suid, _, query) in Database::clone(&database).view_queries_mut() {
        views.insert(suid, rename_in_view(&database, query, old, &new)?);
    }
    let rename = DatabaseRename { database: database.id, name: new.clone(), views };
    let tag = send_backup_command(context, BackupCommand::Rename(rename), "ALTER DATABASE").await?;
    for view in foreign_views(&catalog, old, &new) {
        context.notice("00000", format!("view {view} still refers to the old database name \"{old}\""));
    }
    for stream in context.plane().catalog().streams() {
        if stream.database.id != database.id && database.relations.get_by_suid(stream.definition.source).is_some() {
            let what = stream.describe();
            let home = &stream.database.name;
            context.notice(
                "00000",
                format!("{what} in \"{home}\" now reads \"{new}\"; ALTER STREAM … SET SOURCE changes that"),
            );
        }
    }
    for name in [&mut context.database, &mut context.login_database].into_iter().filter(|name| *name == old) {
        name.clone_from(&new);
    }
    Ok(tag)
}

/// Fails if another session has a transaction open in the database. Once the old name is reused, such a transaction
/// would read from one database and write to another.
async fn reject_open_transactions(context: &StatementContext, name: &str) -> Result<()> {
    let Reply::Connections(connections) = context.plane().admin(Command::Connections).await? else { return Ok(()) };
    match connections.iter().find(|other| other.database == name && other.state == State::InTransaction) {
        None => Ok(()),
        Some(other) => Err(error!(ObjectInUse, "database \"{name}\" is being accessed by other users")
            .with_detail(format!("A session of user \"{}\" has a transaction open in it.", other.user))
            .with_hint("Wait until it ends, or see SHOW CONNECTIONS and KILL CONNECTION")),
    }
}

/// Returns the names of the views in other databases that refer to the database `old`.
fn foreign_views(catalog: &Catalog, old: &str, new: &str) -> Vec<String> {
    let others = catalog.databases.values().filter(|database| database.name != old);
    let views = others.flat_map(|database| database.views.values().map(move |view| (database, view)));
    let reading = views.filter(|(database, view)| {
        rename_in_view(database, &view.query, old, new).is_ok_and(|query| query != view.query)
    });
    reading.map(|(database, view)| format!("\"{}\".\"{}\"", database.name, view.name)).collect()
}

/// Replaces the database name `old` in the query of a view of `database`. A schema of that name keeps it.
fn rename_in_view(database: &Database, query: &str, old: &str, new: &str) -> Result<String> {
    requalify(query, old, new, database.schema(old).is_some())
}
