//! Records statements that destroy data. Each gets a line in the server log, and a restore point in SHOW ARCHIVED DDL.

use std::time::Duration;

use model::catalog::relations::RelationEdit;
use model::catalog::{CatalogChange, Database, RelationChange};
use model::quote::quote_name;
use model::recovery::RecoveryChange;
use model::write::{Change, Tables};
use model::{Catalog, DatabaseId, TimeRange};

use super::ChangeExecutor;

/// The maximum number of table names that are listed for one statement.
const NAMES_MAX: usize = 20;

/// The delay before a destructive statement runs. Restore times are whole milliseconds, so this lets a restore include
/// all earlier writes and still exclude the statement.
const RESTORE_POINT_DELAY: Duration = Duration::from_millis(2);

/// A statement that destroys data.
pub(super) struct DestructiveStatement {
    database: DatabaseId,
    statement: String,
    /// Whether the statement deletes data without changing the catalog, as TRUNCATE does. SHOW ARCHIVED DDL lists such
    /// a statement only if it is recorded explicitly.
    is_data_only: bool,
    /// The time at which the statement ran in the partner cluster, if it was replicated from there.
    origin_ms: Option<i64>,
}

impl DestructiveStatement {
    /// Describes `change` as SQL text if it drops a database, view, table, column or tag. `catalog` must be from before
    /// the change, because it supplies the names.
    pub(super) fn from_ddl(catalog: &Catalog, change: &CatalogChange) -> Option<Self> {
        let (database, statement) = match change {
            CatalogChange::DropDatabase { database } => (*database, "DROP DATABASE".to_owned()),
            CatalogChange::DropView { database, name } => (*database, format!("DROP VIEW {}", quote_name(name))),
            CatalogChange::DropRelation { suid } => {
                let (database, relation) = catalog.relation(*suid)?;
                (database.id, format!("DROP {} {}", relation.keyword(), quote_name(&relation.name)))
            }
            CatalogChange::PutRelations { database, edit } => {
                (*database, describe_drops(catalog.database_by_id(*database)?, edit)?)
            }
            CatalogChange::AlterRelation { suid, change, .. } => {
                let (database, relation) = catalog.relation(*suid)?;
                let (kind, id, columns) = match change {
                    RelationChange::DropColumn(id) => ("COLUMN", id, &relation.columns),
                    RelationChange::DropTag(id) => ("TAG", id, &relation.tags),
                    _ => return None,
                };
                let table = quote_name(&relation.name);
                let column = &columns.iter().find(|column| column.id == *id)?.name;
                (database.id, format!("ALTER {} {table} DROP {kind} {}", relation.keyword(), quote_name(column)))
            }
            _ => return None,
        };
        Some(Self { database, statement, is_data_only: false, origin_ms: None })
    }

    /// Describes `change` as a DROP TABLE or TRUNCATE statement if it drops child tables or deletes all rows of tables.
    /// Returns `None` for other writes.
    pub(super) fn from_write(catalog: &Catalog, database: DatabaseId, change: &Change) -> Option<Self> {
        let (verb, names) = match change {
            Change::DropTables { names, .. } => ("DROP TABLE", names.as_slice()),
            Change::DeleteRange { range, .. } if *range != TimeRange::ALL => return None,
            Change::DeleteRange { suid, tables: Tables::Named(names), .. }
                if catalog.relation(*suid)?.1.is_time_series() =>
            {
                ("TRUNCATE", names.as_slice())
            }
            Change::DeleteRange { suid, .. } => ("TRUNCATE", std::slice::from_ref(&catalog.relation(*suid)?.1.name)),
            _ => return None,
        };
        let listed: Vec<String> = names.iter().take(NAMES_MAX).map(|name| quote_name(name)).collect();
        let mut statement = format!("{verb} {}", listed.join(", "));
        if names.len() > NAMES_MAX {
            statement += &format!(" and {} more", names.len() - NAMES_MAX);
        }
        (!names.is_empty()).then_some(Self { database, statement, is_data_only: true, origin_ms: None })
    }
}

/// Describes the tables, views and columns that `edit` drops. Temporary and uncommitted tables do not count.
fn describe_drops(database: &Database, edit: &RelationEdit) -> Option<String> {
    let permanent = |suid| database.relations.get_by_suid(suid).filter(|old| old.owner().is_none() && !old.is_hidden());
    let tables = edit.dropped.iter().filter_map(|suid| permanent(*suid));
    let mut statements: Vec<_> =
        tables.map(|old| format!("DROP {} {}", old.keyword(), quote_name(&old.name))).collect();
    let views = database.views.values().filter(|view| edit.dropped.contains(&view.suid));
    statements.extend(views.map(|view| format!("DROP VIEW {}", quote_name(&view.name))));
    for (old, new) in edit.relations.iter().filter_map(|new| Some((permanent(new.suid)?, new))) {
        for column in old.columns.iter().filter(|column| new.column_by_id(column.id).is_none()) {
            let verb = if new.column(&column.name).is_some() { "ALTER" } else { "DROP" };
            statements.push(format!(
                "ALTER TABLE {} {verb} COLUMN {}",
                quote_name(&old.name),
                quote_name(&column.name)
            ));
        }
    }
    (!statements.is_empty()).then(|| statements.join("; "))
}

impl ChangeExecutor {
    /// Logs a replicated DROP TABLE or TRUNCATE, with the time to restore to in order to undo it. `origin_ms` is when
    /// it ran in the partner cluster. Ignores other changes.
    pub(crate) async fn record_replicated_change(&self, database: DatabaseId, change: &Change, origin_ms: i64) {
        let catalog = self.context.catalog();
        if let Some(destructive) = DestructiveStatement::from_write(&catalog, database, change) {
            self.record_destructive(&catalog, DestructiveStatement { origin_ms: Some(origin_ms), ..destructive }).await;
        }
    }

    /// Logs a statement that is about to delete rows, and that its writes do not reveal.
    pub(crate) async fn record_deletion(&self, database: DatabaseId, statement: String) {
        let destructive = DestructiveStatement { database, statement, is_data_only: true, origin_ms: None };
        self.record_destructive(&self.context.catalog(), destructive).await;
    }

    /// Logs a destructive statement that is about to run, with the time to restore to in order to undo it, and makes it
    /// appear in SHOW ARCHIVED DDL. Errors are only logged, so that they do not block the statement.
    pub(super) async fn record_destructive(&self, catalog: &Catalog, destructive: DestructiveStatement) {
        let DestructiveStatement { database, statement, is_data_only: is_erasure, origin_ms } = destructive;
        let Some(name) = catalog.database_by_id(database).map(|database| database.name.as_str()) else { return };
        let restore_to =
            archive::format_time_ms(origin_ms.map_or_else(|| self.context.world.clock.now_ms(), |ms| ms - 1));
        tracing::warn!(database = name, statement, restore_to, "running a destructive statement");
        if !catalog.recovery.archives.contains_key(&database) {
            return;
        }
        if is_erasure {
            let recorded = match self.router.mnode_leader_error() {
                Some(error) => Err(error),
                None => {
                    let record = RecoveryChange::DestructiveDdl(database, statement, origin_ms);
                    supervisor::untracked(self.router.commit_change(record.into())).await
                }
            };
            if let Err(error) = recorded {
                tracing::warn!(database = name, %error, "SHOW ARCHIVED DDL may not list this statement");
            }
        }
        tokio::time::sleep(RESTORE_POINT_DELAY).await;
    }
}
