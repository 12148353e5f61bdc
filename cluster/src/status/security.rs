//! Alerts about users and passwords that are less protected than an operator may assume.

use model::catalog::User;
use model::{AlertKind, Catalog, feature_level};

use crate::catalog::passwords::is_converted;
use crate::context::{AlertCondition, DnodeContext};

/// The most users that an alert names.
const NAMES_MAX: usize = 5;

/// Returns the security alerts of this dnode.
pub(super) fn security_alerts(context: &DnodeContext, catalog: &Catalog) -> Vec<AlertCondition> {
    let mut alerts = Vec::new();
    if catalog.level < feature_level::PRIVILEGES {
        return alerts;
    }
    let has_default_access = |user: &User| user.enabled && !user.superuser && !catalog.access.is_restricted(&user.name);
    if context.settings.has_remote_clients
        && let Some(users) = list_users(catalog, has_default_access)
    {
        let message = format!(
            "other machines can connect, and these users have default access to all data: {users}. Grant them \
             what they need, or run ALTER SYSTEM SET privileges = 'enforced'"
        );
        alerts.push((context.dnode(), AlertKind::Access, message));
    }
    if context.settings.has_safe_defaults && !catalog.has_safe_defaults() {
        let message = "the cluster has the old defaults, because the server setting applies only to a new cluster. Run \
                       ALTER SYSTEM SET defaults = 2, and ALTER DATABASE … SET defaults = 2 for each database";
        alerts.push((context.dnode(), AlertKind::Defaults, message.to_owned()));
    }
    if context.settings.privileges > catalog.access.mode() {
        let mode = context.settings.privileges.name();
        let message = format!(
            "privileges are not {mode}, because the server setting applies only to a new cluster. Run \
             ALTER SYSTEM SET privileges = '{mode}'"
        );
        alerts.push((context.dnode(), AlertKind::Enforcement, message));
    }
    if let Some(users) =
        list_users(catalog, |user| user.password.as_ref().is_some_and(|password| !is_converted(password)))
    {
        let message = format!(
            "a subscriber runs an older version, so the passwords of these users are stored in a form that suffices to \
             log in: {users}. Upgrade the subscriber"
        );
        alerts.push((context.dnode(), AlertKind::Passwords, message));
    }
    alerts
}

/// Lists the first users that satisfy `condition`. Returns `None` if there are none.
fn list_users(catalog: &Catalog, condition: impl Fn(&User) -> bool) -> Option<String> {
    let mut names = catalog.users.values().filter(|user| condition(user)).map(|user| user.name.as_str());
    let first = names.by_ref().take(NAMES_MAX).collect::<Vec<_>>().join(", ");
    match names.count() {
        0 => (!first.is_empty()).then_some(first),
        more => Some(format!("{first} and {more} more")),
    }
}
