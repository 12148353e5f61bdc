//! Looks up the session's user in the catalog and checks the user's privileges.

use model::catalog::User;
use model::presets::PresetOwner;
use model::{Catalog, Result, error, fail};

use super::Session;
use super::admin::{backup, remote_wal};
use syntax::statement::{ClusterStatement, Show, Statement, UserOptions};

impl Session {
    /// Returns the session's user from `catalog`. A dropped user stays invalid even if a new user has taken the name.
    ///
    /// # Errors
    ///
    /// 28000 if the user was dropped or disabled.
    pub(super) fn role<'a>(&self, catalog: &'a Catalog) -> Result<&'a User> {
        let user = catalog.users.get(&self.login.user).filter(|user| user.created_ms == self.role_created_ms);
        let user = user.ok_or_else(|| dropped_user_error(&self.login.user))?;
        user.check_enabled()?;
        Ok(user)
    }

    /// Fails if the session's user was dropped or disabled, or if the session has lost an advisory lock.
    pub(super) fn check_role(&self) -> Result<()> {
        self.locks.check_advisory()?;
        self.role(&self.engine.plane.catalog()).map(drop)
    }

    /// Checks that the user may run the statement. Managing databases, users and the cluster requires a superuser.
    /// Other users may change their own password and settings, and may create databases if they have CREATEDB.
    pub(super) fn check_privilege(&self, statement: &Statement) -> Result<()> {
        let catalog = self.engine.plane.catalog();
        let user = self.role(&catalog)?;
        if user.superuser {
            return Ok(());
        }
        let what = match statement {
            Statement::CreateDatabase { options, .. }
                if backup::archive_options(options).0.or(remote_wal::remote_wal_options(options).0).is_some() =>
            {
                "to manage backups"
            }
            Statement::CreateDatabase { .. } if !user.createdb => "to create database",
            Statement::Preset { owner: Some(PresetOwner::User(name)), .. } if *name != self.login.user => {
                "to change this user"
            }
            Statement::AlterDatabase { .. }
            | Statement::RenameDatabase(..)
            | Statement::Preset { owner: Some(PresetOwner::Database(_)), .. }
            | Statement::DropDatabase { .. } => "to change or drop a database",
            // The owner of the target connection is checked later, once it is known.
            Statement::Cluster(ClusterStatement::Kill(_)) => return Ok(()),
            Statement::CreateDnode { .. } | Statement::CreateMnode { .. } | Statement::Cluster(_) => {
                "to change the cluster"
            }
            Statement::BackUp { .. }
            | Statement::BackupSchedule(_)
            | Statement::Show(Show::BackupSchedules | Show::ArchivedDdl(_))
            | Statement::Restore(..)
            | Statement::ArchiveCluster(_)
            | Statement::Promote { .. }
            | Statement::Show(Show::Backups(_) | Show::WalArchive) => "to manage backups",
            Statement::Replica(_) | Statement::Subscribe | Statement::VerifyReplica(_) => "to manage replication",
            Statement::CreateUser { .. } | Statement::DropUser { .. } => "to create or drop users",
            Statement::AlterUser { name, options } => {
                let own =
                    UserOptions { password: options.password.clone(), pass: options.pass, ..UserOptions::default() };
                if *name == self.login.user && *options == own {
                    return Ok(());
                }
                "to change this user"
            }
            _ => return Ok(()),
        };
        fail!(InsufficientPrivilege, "permission denied {what}")
    }
}

/// Returns the error for a user who was dropped after logging in.
pub(super) fn dropped_user_error(user: &str) -> model::Error {
    error!(InvalidAuthorizationSpecification, "role \"{user}\" does not exist")
        .with_hint("The role was dropped after this session started. Connect as another user.")
}
