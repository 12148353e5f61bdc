//! The right that each kind of statement needs. The matches have no wildcard, so a new kind must be listed here.

use model::access::{Object, REPLICATION};
use model::catalog::presets::PresetOwner;
use model::plane::{Command, Reply};
use model::{DatabaseId, Result, error, fail};

use super::admin::{backup, remote_wal};
use crate::statement::{StatementContext, resolve};
use sql_context::access::retry_refusal;
use syntax::statement::{ClusterStatement, CommentTarget, DatabaseOption, Show, Statement, UserOptions};

/// A right that a statement needs before it starts.
#[derive(Clone, Copy)]
enum Right<'a> {
    /// None, because the statement affects only its own session.
    Nothing,
    /// Rights on the objects that the statement names, which are checked when it resolves them.
    PerObject,
    /// The user must be a superuser to do this.
    Superuser(&'static str),
    /// The statement must be about the user's own account.
    OwnAccount(&'a str),
    /// Having CREATEROLE.
    CreateUser,
    /// Having CREATEROLE, and having created this user.
    ManageUser(&'a str),
    CreateDatabase,
    OwnDatabase(&'a str),
    /// Ownership of the database of a compaction.
    StopCompaction(u64),
    Backup,
    Replication,
}

/// A URL makes the dnode use its own credentials and network.
const MANAGE_BACKUPS: Right<'_> = Right::Superuser("manage backups");

#[rustfmt::skip]
fn required_right(statement: &Statement) -> Right<'_> {
    use Statement as S;
    match statement {
        S::CreateDatabase { options, .. } | S::AlterDatabase { options, .. } if configures_archive(options) => {
            MANAGE_BACKUPS
        }
        S::CreateDatabase { .. } => Right::CreateDatabase,
        S::AlterDatabase { name, .. } | S::RenameDatabase(name, _) | S::DropDatabase { name, .. }
        | S::Preset { owner: Some(PresetOwner::Database(name)), .. }
        | S::Comment(CommentTarget::Database(name), _)
        | S::Flush(name) | S::Compact { name, .. } | S::Trim(name) => Right::OwnDatabase(name),
        S::KillCompact(id) => Right::StopCompaction(*id),

        S::AlterUser { name, options } if sets_only_password(options) => Right::OwnAccount(name),
        S::Preset { owner: Some(PresetOwner::User(name)), .. } => Right::OwnAccount(name),
        S::AlterUser { name, .. } | S::DropUser { name, .. } => Right::ManageUser(name),
        S::CreateUser { .. } => Right::CreateUser,

        S::Cluster(ClusterStatement::Kill(_)) => Right::PerObject,
        S::CreateDnode { .. } | S::CreateMnode { .. } | S::Cluster(_) => Right::Superuser("change the cluster"),
        S::Offload(_) => Right::Superuser("manage cold storage"),
        S::BackUp { .. } | S::BackUpTables(..) | S::Show(Show::Backups(_) | Show::WalArchive) => Right::Backup,
        S::BackupSchedule(_) | S::Restore(..) | S::ArchiveCluster(_) | S::ClaimStore(_) | S::Promote { .. }
        | S::Show(Show::BackupSchedules | Show::ArchivedDdl(_)) => MANAGE_BACKUPS,
        S::Replica(_) | S::VerifyReplica(_) => Right::Superuser("manage replication"),
        S::Subscribe => Right::Replication,

        S::Query(_) | S::CachedQuery | S::Explain { .. } | S::Declare { .. } | S::Describe(_)
        | S::InsertUnparsed | S::InsertValues | S::Insert(_) | S::Modify(_) | S::Merge(_) | S::Compound(_)
        | S::Copy(_) | S::Lock(_) | S::Truncate { .. } | S::Access(_)
        | S::CreateTable(_) | S::CreateChildren(_) | S::RestoreTimeSeries(_) | S::CreateTableAs(_)
        | S::AlterTable { .. } | S::DropTable { .. } | S::Index(_) | S::Comment(..) | S::CreateView { .. }
        | S::Object(_) | S::Stream(_) | S::Definition(_) | S::Procedure(_) | S::Consume(_)
        | S::ClusterTable(_) | S::VacuumFull(_) => Right::PerObject,
        S::Show(
            Show::Databases | Show::UserDatabases | Show::Tables(..) | Show::Stables(..) | Show::Views(..)
            | Show::Cardinality(_)
            | Show::Tags(_) | Show::TableTags(..) | Show::Indexes(_) | Show::CreateTable(_) | Show::CreateView(_)
            | Show::CreateDatabase(_) | Show::Vgroups(_) | Show::Compact(_) | Show::Alive(_) | Show::Variables(..)
            | Show::VnodesOn(_) | Show::Streams(_) | Show::CreateStream(_) | Show::Thing(_),
        ) => Right::PerObject,

        // The statement that these stand for is checked when it runs.
        S::Deferred(_) | S::Prepare { .. } | S::Execute { .. } | S::Do(_) => Right::Nothing,
        S::Empty | S::Other(_) | S::Accepted(_) | S::Use(_) | S::Channel(_) | S::Preset { owner: None, .. }
        | S::ShowSetting(_) | S::Set { .. } | S::Reset(_) | S::Discard(_) | S::Deallocate(_)
        | S::Begin { .. } | S::Commit { .. } | S::Rollback { .. } | S::SetTransaction { .. } | S::SetConstraints(..)
        | S::Savepoint(_) | S::Release(_) | S::RollbackTo(_) | S::Fetch { .. } | S::Close(_) => Right::Nothing,
    }
}

fn configures_archive(options: &[DatabaseOption]) -> bool {
    backup::archive_options(options) != Default::default()
        || remote_wal::remote_wal_options(options) != Default::default()
}

fn sets_only_password(options: &UserOptions) -> bool {
    *options == UserOptions { password: options.password.clone(), pass: options.pass, ..UserOptions::default() }
}

/// Checks that the session's user may start a statement.
pub(crate) async fn authorize(context: &StatementContext, statement: &Statement) -> Result<()> {
    let right = required_right(statement);
    if matches!(right, Right::Nothing | Right::PerObject)
        || context.plane().catalog().principal(&context.current_user()).is_superuser()
    {
        return Ok(());
    }
    let database = Box::pin(find_database(context, right)).await?;
    retry_refusal(context.plane(), || check_right(context, statement, right, database)).await
}

/// Returns the database that a right is about, if it exists.
async fn find_database(context: &StatementContext, right: Right<'_>) -> Result<Option<DatabaseId>> {
    Ok(match right {
        Right::OwnDatabase(name) => match resolve::database(context.plane(), name).await {
            Err(error) if error.state() == model::SqlState::InvalidCatalogName => None,
            found => Some(found?.id),
        },
        Right::StopCompaction(id) => match context.plane().admin(Command::Status).await? {
            Reply::Status(status) => {
                status.compacts.iter().find(|compaction| compaction.id == id).map(|compaction| compaction.database)
            }
            _ => None,
        },
        _ => None,
    })
}

fn check_right(
    context: &StatementContext,
    statement: &Statement,
    right: Right<'_>,
    database: Option<DatabaseId>,
) -> Result<()> {
    let catalog = context.plane().catalog();
    let user = context.current_user();
    let principal = catalog.principal(&user);
    let owns_database = database.is_some_and(|id| principal.owns(id, &Object::Database));
    let (is_allowed, action) = match right {
        _ if principal.is_superuser() || owns_database => return Ok(()),
        Right::Nothing | Right::PerObject => return Ok(()),
        Right::OwnDatabase(name) => match (database, statement) {
            (Some(_), _) => fail!(InsufficientPrivilege, "must be owner of database {name}"),
            // DROP DATABASE checks the owner again, in case the database is created meanwhile.
            (None, Statement::DropDatabase { if_exists: true, .. }) => return Ok(()),
            (None, _) => return Err(resolve::undefined_database(name)),
        },
        Right::Backup => return backup::check_backup_role(context, statement),
        Right::StopCompaction(_) => (false, "stop this compaction"),
        Right::Superuser(action) => (false, action),
        Right::OwnAccount(name) => (name == user || catalog.manages_user(&user, name), "change this user"),
        Right::CreateUser => (catalog.may_create_roles(&user), "create or drop users"),
        Right::ManageUser(name) => {
            let is_unknown = !catalog.users.contains_key(name) && catalog.may_create_roles(&user);
            let drops = matches!(statement, Statement::DropUser { .. });
            (
                is_unknown || catalog.manages_user(&user, name),
                if drops { "create or drop users" } else { "change this user" },
            )
        }
        Right::CreateDatabase => (catalog.users.get(&user).is_some_and(|account| account.createdb), "create database"),
        Right::Replication => (principal.is_member_of(REPLICATION), "manage replication"),
    };
    if is_allowed { Ok(()) } else { Err(error!(InsufficientPrivilege, "permission denied to {action}")) }
}
