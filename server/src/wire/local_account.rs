//! The rule for users without a password: only the server's own account and root may log in.

use std::io::ErrorKind;
use std::net::SocketAddr;

use model::{Result, error};

/// The default of `kernel.overflowuid`.
const UNMAPPED_UID: u32 = 65_534;
/// The startup parameter in which the proxy names the account of its client. It can only restrict a login, so it needs
/// no proof.
pub(crate) const PROXIED_ACCOUNT: &str = "marigraph.client_uid";

/// The operating-system account of a client on this machine.
#[derive(Clone, Copy)]
pub(crate) enum LocalAccount {
    Uid(u32),
    /// The connection's owner was not found.
    Unknown,
    /// The system does not show who owns its connections.
    Hidden,
}

impl LocalAccount {
    /// Finds the owner of a loopback connection.
    pub(crate) async fn find(client: SocketAddr, server: Option<SocketAddr>) -> Self {
        let Some(server) = server else { return Self::Unknown };
        match tokio::task::spawn_blocking(move || cluster::peers::wire::local_user::find_owner(client, server)).await {
            Ok(Ok(uid)) => Self::Uid(uid),
            Ok(Err(fault)) if fault.kind() == ErrorKind::Unsupported => Self::Hidden,
            _ => Self::Unknown,
        }
    }

    /// Returns the startup parameter for this account.
    pub(crate) fn to_parameter(self) -> (String, String) {
        let value = match self {
            Self::Uid(uid) => uid.to_string(),
            Self::Unknown | Self::Hidden => "unknown".to_owned(),
        };
        (PROXIED_ACCOUNT.to_owned(), value)
    }

    /// Removes the accounts that proxies have named from startup parameters.
    pub(crate) fn take_proxied(parameters: &mut Vec<(String, String)>) -> Vec<Self> {
        let named = parameters.extract_if(.., |(name, _)| name == PROXIED_ACCOUNT);
        named.map(|(_, value)| value.parse().map_or(Self::Unknown, Self::Uid)).collect()
    }

    /// Checks that this account may log in as `user`, who has no password.
    pub(crate) fn check_login(self, user: &str) -> Result<()> {
        match self {
            Self::Uid(0) => Ok(()),
            Self::Hidden => Err(error!(
                InvalidAuthorizationSpecification,
                "user \"{user}\" has no password, and the server cannot identify the client's account without /proc"
            )
            .with_hint("Mount /proc, or set a password with `marigraph password`.")),
            // Linux shows this id for every account that the server's user namespace does not map.
            Self::Uid(UNMAPPED_UID) => Err(error!(
                InvalidAuthorizationSpecification,
                "user \"{user}\" has no password, and user id {UNMAPPED_UID} does not identify an account"
            )
            .with_hint("Run the server under an account of its own, or set a password with `marigraph password`.")),
            Self::Uid(uid) if uid == rustix::process::geteuid().as_raw() => Ok(()),
            _ => Err(error!(
                InvalidAuthorizationSpecification,
                "user \"{user}\" has no password, so only the server's own account and root can log in as that user"
            )
            .with_hint("Log in from one of these accounts, and run ALTER USER … PASSWORD '…'.")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_of_unmapped_accounts_is_refused_by_name() {
        let refusal = LocalAccount::Uid(UNMAPPED_UID).check_login("root").unwrap_err();
        assert!(refusal.to_string().contains("does not identify an account"), "{refusal}");
    }

    #[test]
    fn account_that_the_system_hides_is_refused_also_through_the_proxy() {
        let refusal = LocalAccount::Hidden.check_login("root").unwrap_err();
        assert!(refusal.fields().hint.as_ref().is_some_and(|hint| hint.contains("marigraph password")), "{refusal}");
        let proxied = LocalAccount::take_proxied(&mut vec![LocalAccount::Hidden.to_parameter()]);
        assert!(proxied[0].check_login("root").is_err());
    }
}
