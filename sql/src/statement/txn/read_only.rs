//! Decides which statements a read-only transaction rejects, using PostgreSQL's command names, and when a whole session
//! is read-only.

use model::catalog::presets::PresetOwner;
use model::replication::{Action, ReplicationCommand};
use model::{DataPlane, Result, error};

use crate::statement::StatementContext;
use sql_context::settings::ReadOnlyReason;
use syntax::statement::{Statement, UnimplementedStatement};

/// Returns why a session must be read-only now, if at all: the cluster is fenced or a standby, or the mnode group has
/// had no leader since the session began. Sessions that began earlier may keep writing, because vgroups do not need
/// that leader.
pub(crate) fn read_only_reason(plane: &dyn DataPlane, began_leaderless: bool) -> Option<ReadOnlyReason> {
    let catalog = plane.catalog();
    if !catalog.successors.is_empty() {
        return Some(ReadOnlyReason::Fenced);
    }
    if catalog.is_standby() {
        return Some(ReadOnlyReason::Standby);
    }
    (began_leaderless && plane.no_leader_error().is_some()).then_some(ReadOnlyReason::Leaderless)
}

impl StatementContext {
    /// Rejects a write in a read-only transaction, and records that the transaction has accessed data.
    pub(crate) fn begin_data_access(&mut self, statement: &Statement) -> Result<()> {
        self.check_read_only(statement)?;
        self.temporary.has_written |= self.temporary.has_commit_actions() && write_command_name(statement).is_some();
        if self.transaction.is_open() && accesses_data(statement) {
            self.settings.mark_data_accessed();
        }
        Ok(())
    }

    /// Counts DROP and ALTER as writes of a SERIALIZABLE transaction, because they can destroy rows that its snapshot
    /// of a time series lacks.
    pub(crate) fn check_serializable_ddl(&self, statement: &Statement) -> Result<()> {
        let may_destroy = |command: &str| command.starts_with("DROP") || command.starts_with("ALTER");
        match &self.serializable {
            Some(serializable) if write_command_name(statement).is_some_and(may_destroy) => serializable.begin_write(),
            _ => Ok(()),
        }
    }

    /// Updates the session's read-only state after the cluster has become a standby, has been promoted, or has an mnode
    /// leader again.
    pub(crate) fn refresh_read_only(&self) {
        self.settings.set_read_only_reason(read_only_reason(
            self.plane(),
            self.settings.read_only_reason() == Some(ReadOnlyReason::Leaderless),
        ));
    }

    /// Rejects a statement that writes if the transaction is read-only.
    fn check_read_only(&self, statement: &Statement) -> Result<()> {
        let Some(command) = write_command_name(statement).filter(|_| self.settings.snapshot().is_read_only()) else {
            return Ok(());
        };
        let error = error!(ReadOnlySqlTransaction, "cannot execute {command} in a read-only transaction");
        match self.settings.read_only_reason() {
            None => Err(error),
            Some(_) if is_administrative(statement) => Ok(()),
            Some(ReadOnlyReason::Fenced) if matches!(statement, Statement::AlterDatabase { .. }) => Ok(()),
            Some(ReadOnlyReason::Fenced) => Err(self.plane().catalog().fenced_error().unwrap_or(error)),
            Some(ReadOnlyReason::Standby) if sets_only_cold_storage(statement) => Ok(()),
            Some(ReadOnlyReason::Standby) => {
                Err(error.with_hint("This cluster is a standby; PROMOTE STANDBY makes it writable"))
            }
            Some(ReadOnlyReason::Leaderless) => Err(self.plane().no_leader_error().unwrap_or(error)),
        }
    }
}

/// Returns whether a statement only chooses where a database's rows are stored, which a standby decides for itself.
fn sets_only_cold_storage(statement: &Statement) -> bool {
    use syntax::statement::DatabaseOption::{ColdAfterMinutes, ColdStorage};
    let Statement::AlterDatabase { options, .. } = statement else { return false };
    options.iter().all(|option| matches!(option, ColdStorage(_) | ColdAfterMinutes(_)))
}

/// Returns the command name if a read-only transaction must reject the statement, or `None` if the statement changes
/// nothing.
pub(crate) fn write_command_name(statement: &Statement) -> Option<&'static str> {
    Some(match statement {
        Statement::Explain { analyze: true, statement, .. } => return write_command_name(statement),
        Statement::InsertUnparsed | Statement::InsertValues | Statement::Insert(_) => "INSERT",
        Statement::Modify(modification) => modification.command(),
        Statement::Merge(_) => "MERGE",
        Statement::Compound(compound) => compound.command,
        Statement::Copy(copy) if copy.is_from => "COPY FROM",
        Statement::Truncate { .. } => "TRUNCATE TABLE",
        Statement::CreateDatabase { .. } => "CREATE DATABASE",
        Statement::AlterDatabase { .. } | Statement::RenameDatabase(..) => "ALTER DATABASE",
        Statement::DropDatabase { .. } => "DROP DATABASE",
        Statement::CreateTable(create) if create.stable => "CREATE STABLE",
        Statement::CreateTable(_) | Statement::CreateChildren(_) | Statement::RestoreTimeSeries(_) => "CREATE TABLE",
        Statement::CreateTableAs(_) => "CREATE TABLE AS",
        Statement::AlterTable { stable: true, .. } => "ALTER STABLE",
        Statement::AlterTable { .. } => "ALTER TABLE",
        Statement::DropTable { stable: true, .. } => "DROP STABLE",
        Statement::DropTable { .. } => "DROP TABLE",
        Statement::Index(statement) => statement.command_tag(),
        Statement::Comment(..) => "COMMENT",
        Statement::CreateView { .. } => "CREATE VIEW",
        Statement::Access(statement) => statement.command_tag(),
        Statement::Stream(statement) => statement.command_tag(),
        Statement::Consume(_) => "CONSUME",
        Statement::Definition(statement) => statement.command_tag(),
        Statement::Procedure(call) => call.write_command()?,
        Statement::Object(statement) => statement.command_tag(),
        Statement::CreateDnode { .. } => "CREATE DNODE",
        Statement::CreateMnode { .. } => "CREATE MNODE",
        Statement::Cluster(statement) => statement.command_tag(),
        Statement::CreateUser { .. } => "CREATE ROLE",
        Statement::AlterUser { .. } => "ALTER ROLE",
        Statement::Preset { owner, .. } => preset_tag(owner.as_ref()),
        Statement::DropUser { .. } => "DROP ROLE",
        Statement::Trim(_) => "TRIM DATABASE",
        Statement::BackupSchedule(statement) => statement.command_tag(),
        Statement::Restore(..) => "RESTORE",
        Statement::ArchiveCluster(_) | Statement::ClaimStore(_) => "ALTER CLUSTER",
        Statement::Promote { .. } => "PROMOTE STANDBY",
        Statement::VerifyReplica(request) if request.repair => "VERIFY REPLICA with REPAIR",
        Statement::Replica(order) => replication_tag(order),
        // Commands that only reorganize storage are allowed, as VACUUM is in PostgreSQL.
        Statement::Other(UnimplementedStatement::Accept(tag))
            if !matches!(*tag, "VACUUM" | "ANALYZE" | "REINDEX" | "CLUSTER") =>
        {
            tag
        }
        _ => return None,
    })
}

/// Returns whether a statement administers the cluster's dnodes or users. A read-only cluster must still allow these.
fn is_administrative(statement: &Statement) -> bool {
    use Statement::{AlterUser, ArchiveCluster, Cluster, CreateDnode, CreateMnode, CreateUser, DropUser, Promote};
    matches!(statement, CreateDnode { .. } | CreateMnode { .. } | Cluster(_) | ArchiveCluster(_) | Promote { .. })
        || matches!(statement, CreateUser { .. } | AlterUser { .. } | DropUser { .. } | Statement::ClaimStore(_))
}

/// Returns the command tag for changing default settings: `ALTER DATABASE` if `owner` is a database, and otherwise
/// `ALTER ROLE`.
pub(crate) fn preset_tag(owner: Option<&PresetOwner>) -> &'static str {
    if matches!(owner, Some(PresetOwner::Database(_))) { "ALTER DATABASE" } else { "ALTER ROLE" }
}

/// Returns the command tag of a replication statement.
pub(crate) const fn replication_tag(order: &ReplicationCommand) -> &'static str {
    match order {
        ReplicationCommand::Create { .. } => "CREATE REPLICA",
        ReplicationCommand::Change(_, Action::Drop { .. }) => "DROP REPLICA",
        ReplicationCommand::Change(..) => "ALTER REPLICA",
        ReplicationCommand::DropSubscriber(_) => "DROP SUBSCRIBER",
        ReplicationCommand::TakeOver { .. } => "TAKE OVER",
    }
}

/// Waits for DDL that this dnode has heard of but not applied, unless the statement does not depend on it. SHOW is
/// exempt, because it must be able to explain what is wrong with this dnode.
pub(crate) async fn await_definitions(plane: &dyn DataPlane, statement: &Statement) -> Result<()> {
    if plane.is_catalog_behind() && accesses_data(statement) && !matches!(statement, Statement::Show(_)) {
        plane.refresh().await?;
    }
    Ok(())
}

/// Returns whether a statement counts as accessing data. After such a statement, the transaction's isolation level can
/// no longer be changed.
pub(super) fn accesses_data(statement: &Statement) -> bool {
    !matches!(
        statement,
        Statement::Empty
            | Statement::Set { .. }
            | Statement::Reset(_)
            | Statement::ShowSetting(_)
            | Statement::SetTransaction { .. }
            | Statement::Begin { .. }
            | Statement::Commit { .. }
            | Statement::Rollback { .. }
            | Statement::Savepoint(_)
            | Statement::Release(_)
            | Statement::RollbackTo(_)
            | Statement::Fetch { .. }
            | Statement::Close(_)
            | Statement::Deallocate(_)
            | Statement::Channel(_)
            | Statement::Discard(_)
            | Statement::Lock(_)
            | Statement::SetConstraints(..)
            | Statement::Accepted(_)
            | Statement::Other(UnimplementedStatement::Refuse(_))
    )
}
