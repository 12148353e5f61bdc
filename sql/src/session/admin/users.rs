//! CREATE, ALTER and DROP USER.

use model::catalog::{CatalogChange, User};
use model::user::UserFields;
use model::{Result, error, fail, feature_level};

use crate::session::Session;
use syntax::statement::UserOptions;

impl Session {
    /// Runs CREATE USER.
    pub(in crate::session) async fn create_user(
        &mut self,
        name: &str,
        options: &UserOptions,
        if_not_exists: bool,
    ) -> Result<String> {
        let catalog = self.engine.plane.refresh().await?;
        if if_not_exists && catalog.users.contains_key(name) {
            self.notice("42710", format!("role \"{name}\" already exists, skipping"));
            return Ok("CREATE ROLE".to_owned());
        }
        let fresh = User {
            name: name.to_owned(),
            password: None,
            superuser: false,
            enabled: true,
            sysinfo: true,
            createdb: false,
            created_ms: 0,
        };
        let user = self.user_fields(options)?.apply_to(fresh);
        self.engine.plane.change_catalog(CatalogChange::PutUser { user, create: true }).await?;
        Ok("CREATE ROLE".to_owned())
    }

    /// Runs ALTER USER.
    pub(in crate::session) async fn alter_user(&mut self, name: &str, options: &UserOptions) -> Result<String> {
        let catalog = self.engine.plane.refresh().await?;
        // The session's own user may have been dropped or disabled in the metadata that have just arrived.
        self.role(&catalog)?;
        let user = catalog.users.get(name).ok_or_else(|| error!(UndefinedObject, "role \"{name}\" does not exist"))?;
        let fields = self.user_fields(options)?;
        let change = if catalog.level >= feature_level::ALTER_USER {
            CatalogChange::AlterUser { name: name.to_owned(), created_ms: user.created_ms, fields }
        } else {
            CatalogChange::PutUser { user: fields.apply_to(user.clone()), create: false }
        };
        self.engine.plane.change_catalog(change).await?;
        Ok("ALTER ROLE".to_owned())
    }

    /// Runs DROP USER. A session cannot drop its own user.
    pub(in crate::session) async fn drop_user(&mut self, name: &str, if_exists: bool) -> Result<String> {
        let catalog = self.engine.plane.refresh().await?;
        if if_exists && !catalog.users.contains_key(name) {
            self.notice("00000", format!("role \"{name}\" does not exist, skipping"));
            return Ok("DROP ROLE".to_owned());
        }
        if name == self.login.user {
            fail!(ObjectInUse, "current user cannot be dropped");
        }
        self.engine.plane.change_catalog(CatalogChange::DropUser { name: name.to_owned() }).await?;
        Ok("DROP ROLE".to_owned())
    }

    /// Converts a statement's options into user fields, validating and hashing the password.
    fn user_fields(&mut self, options: &UserOptions) -> Result<UserFields> {
        let password = match &options.password {
            None => None,
            Some(None) => Some(None),
            Some(Some(password)) if password.is_empty() && !options.pass => {
                self.notice("00000", "empty string is not a valid password, clearing password".to_owned());
                Some(None)
            }
            Some(Some(password)) => {
                check_password(password, options.pass)?;
                Some(Some((self.engine.scram)(password)?))
            }
        };
        let UserOptions { superuser, enabled, sysinfo, createdb, .. } = *options;
        Ok(UserFields { password, superuser, enabled, sysinfo, createdb })
    }
}

/// Validates a new password. TDengine's length and complexity rules apply only if it was given with the keyword PASS
/// (`pass`) rather than PASSWORD. Unlike in PostgreSQL, a password that the client has already hashed is rejected.
fn check_password(password: &str, pass: bool) -> Result<()> {
    let md5 = |hash: &str| hash.len() == 32 && hash.bytes().all(|byte| byte.is_ascii_hexdigit());
    if password.starts_with("SCRAM-SHA-256$") || password.strip_prefix("md5").is_some_and(md5) {
        return Err(error!(FeatureNotSupported, "pre-hashed passwords are not supported")
            .with_hint("Send the password itself: ALTER USER … PASSWORD '…'."));
    }
    if !pass {
        return Ok(());
    }
    if !(8..=255).contains(&password.chars().count()) {
        return Err(error!(InvalidParameterValue, "password must be 8 to 255 characters long")
            .with_hint("To set a password of any length, write PASSWORD '…' instead of PASS '…'."));
    }
    let classes: [fn(char) -> bool; 4] =
        [|c| c.is_uppercase(), |c| c.is_lowercase(), |c| c.is_numeric(), |c| !c.is_alphanumeric()];
    if classes.iter().filter(|class| password.chars().any(**class)).count() < 3 {
        return Err(error!(
            InvalidParameterValue,
            "password must contain at least three of: upper case, lower case, digits, other characters"
        )
        .with_hint("To set a simpler password, write PASSWORD '…' instead of PASS '…'."));
    }
    Ok(())
}
