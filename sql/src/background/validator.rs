//! Validates plain tables whose rows arrived unchecked, as after a restore. The catalog lists these tables and keeps
//! the failures, which SHOW ALERTS reports.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use model::access::{Object, ROOT};
use model::catalog::CatalogChange;
use model::catalog::integrity::IntegrityChange;
use model::lock::LockMode;
use model::plane::{Command, Reply};
use model::{Catalog, DnodeId, Error, Result, SqlState};

use crate::commands::ddl::plain::{TableEditor, with_explicit_properties};
use crate::statement::{Engine, Login, StatementContext};
use sql_context::plain_table::PlainTable;

/// The time between two looks at the catalog.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a validation that could not finish.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// The settings that override the stored defaults of the database. Writers queue behind a validation that waits.
const SETTINGS: [(&str, &str); 2] = [("lock_timeout", "1s"), ("statement_timeout", "0")];

/// Validates the tables that await it, whenever this dnode is responsible. `set_alert` receives the reason why
/// a validation cannot finish, or `None`. Never returns.
pub fn run_validator(engine: Arc<Engine>, set_alert: &(dyn Fn(Option<String>) + Sync)) -> BoxFuture<'_, ()> {
    Box::pin(async move {
        loop {
            let alert = validate_pending_tables(&engine).await;
            let pause = if alert.is_some() { RETRY_DELAY } else { POLL_INTERVAL };
            set_alert(alert);
            tokio::time::sleep(pause).await;
        }
    })
}

/// Makes one attempt for each table. Returns a message about the last one that could not finish.
async fn validate_pending_tables(engine: &Arc<Engine>) -> Option<String> {
    let catalog = engine.plane.catalog();
    let mut alert = None;
    let Ok(Reply::Owner(local)) = engine.plane.admin(Command::IdentifySession(0)).await else { return None };
    responsible_dnode(&catalog).filter(|dnode| *dnode == local.dnode)?;
    for (suid, _) in catalog.integrity.validations.iter().filter(|(_, failure)| failure.is_none()) {
        if let Some(table) = PlainTable::find(&engine.plane.catalog(), *suid)
            && let Err(error) = validate_table(engine, &table).await
        {
            let database = &table.database.name;
            let table = &table.relation.name;
            alert = Some(format!("table {database}.{table} could not be validated yet: {error}"));
        }
    }
    alert
}

/// Returns the first reachable dnode that runs SQL.
fn responsible_dnode(catalog: &Catalog) -> Option<DnodeId> {
    let mut dnodes = catalog.dnodes.values().filter(|dnode| !dnode.is_arbitrator()).map(|dnode| dnode.id);
    dnodes.find(|dnode| !catalog.work.unreachable.contains_key(dnode))
}

/// Validates a table and records the result. Fails if that must be tried again.
async fn validate_table(engine: &Arc<Engine>, table: &PlainTable) -> Result<()> {
    // CHECK expressions are the owner's code, and must not run with more rights.
    let catalog = engine.plane.catalog();
    let role = ("role", catalog.access.owner(table.database.id, &Object::Relation(table.relation.suid)));
    let parameters = SETTINGS.into_iter().chain([role]).map(|(name, value)| (name.into(), value.into())).collect();
    let login = Login { user: ROOT.to_owned(), database: table.database.name.clone(), parameters, ..Login::default() };
    let mut context = StatementContext::open(engine, login).await?;

    let mut outcome = check_rows(&mut context, table).await;
    if outcome.is_err() {
        // A concurrent write can look like a violation, because a table and its parent are not read at one moment.
        context.locks.lock_table(table, LockMode::Shared, true).await?;
        outcome = check_rows(&mut context, table).await;
        context.release_transaction_locks();
    }
    let failure = match outcome {
        Err(error) if matches!(error.state(), SqlState::CannotConnectNow | SqlState::AdminShutdown) => {
            return Err(error);
        }
        outcome => outcome.err().as_ref().map(describe_failure),
    };
    let result = IntegrityChange::Validated { suid: table.relation.suid, version: table.relation.version, failure };
    engine.plane.change_catalog(CatalogChange::Integrity(result)).await.map(drop)
}

async fn check_rows(context: &mut StatementContext, table: &PlainTable) -> Result<()> {
    let mut editor = TableEditor::new(context, Arc::clone(&table.database), with_explicit_properties(&table.relation));
    // Older rows would all be fetched from cold storage. VALIDATE CONSTRAINT reads them.
    if let Some((time, age)) = table.relation.time_column().zip(table.relation.hypertable_options().cold_after_ms) {
        editor.checked_rows =
            Some(format!("{} >= now() - interval '{age} milliseconds'", model::quote::double_quote(&time.name)));
    }
    editor.check_own_constraints(&|_| true, &|_| true).await
}

/// Describes a failed validation without the values of rows, because alerts are not limited to a table's readers.
fn describe_failure(error: &Error) -> String {
    match error.state() {
        SqlState::UniqueViolation => "a unique key has duplicates".to_owned(),
        SqlState::ForeignKeyViolation => "a foreign key references a missing row".to_owned(),
        SqlState::NotNullViolation | SqlState::CheckViolation => error.fields().message.clone(),
        other => format!("the check ended with SQLSTATE {}", other.code()),
    }
}
