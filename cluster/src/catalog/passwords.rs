//! The two stored forms of a password, and the conversion from the older to the newer one.
//!
//! [`ScramVerifier::salted_password`] holds either `SaltedPassword` of RFC 5802 (32 bytes), or `StoredKey` followed by
//! `ServerKey` (64 bytes). The first suffices to log in, so it is kept only while an older version needs it.

use std::num::NonZeroU32;

use model::catalog::{CatalogChange, ScramVerifier, User};
use model::{Catalog, Result, error, fail, feature_level};
use ring::{digest, hmac, pbkdf2};

use super::ROOT;

/// The length of `SaltedPassword`, of `StoredKey` and of `ServerKey`.
pub const KEY_BYTES: usize = digest::SHA256_OUTPUT_LEN;

/// Returns whether a verifier has the newer form.
pub(crate) const fn is_converted(verifier: &ScramVerifier) -> bool {
    verifier.salted_password.len() == 2 * KEY_BYTES
}

/// Returns the newer form of a verifier that has either form.
#[must_use]
pub fn convert_verifier(verifier: ScramVerifier) -> ScramVerifier {
    if is_converted(&verifier) {
        return verifier;
    }
    let key = hmac::Key::new(hmac::HMAC_SHA256, &verifier.salted_password);
    let stored_key = digest::digest(&digest::SHA256, hmac::sign(&key, b"Client Key").as_ref());
    let server_key = hmac::sign(&key, b"Server Key");
    ScramVerifier { salted_password: [stored_key.as_ref(), server_key.as_ref()].concat(), ..verifier }
}

/// Returns a user with the newer form of its password, so that users can be compared whichever form they have.
#[must_use]
pub fn convert_user(user: &User) -> User {
    User { password: user.password.clone().map(convert_verifier), ..user.clone() }
}

/// Returns, for each outbound link, whether its sink can read the newer form.
fn sink_support(catalog: &Catalog) -> impl Iterator<Item = bool> {
    let links = catalog.replication.pairs.values().filter(|paired| paired.outbound.is_some());
    links.map(|paired| catalog.sink_levels.get(&paired.other.cluster) >= Some(&feature_level::PRIVILEGES))
}

/// Returns a test of whether the password of the named user is stored in the newer form. Any older sink prevents that,
/// because a source does not know which sinks take its users. No sink takes `root`.
fn conversion_rule(catalog: &Catalog) -> impl Fn(&str) -> bool + use<> {
    let dnodes_support = catalog.level >= feature_level::PRIVILEGES;
    let sinks_support = sink_support(catalog).all(|supports| supports);
    move |name| dnodes_support && (sinks_support || name == ROOT)
}

/// Converts the stored passwords that no older version needs. This must not count as a change of the user, or it would
/// win against a real change in a partner cluster.
pub(super) fn convert_stored(catalog: &mut Catalog) {
    let converts = conversion_rule(catalog);
    for user in catalog.users.values_mut().filter(|user| converts(&user.name)) {
        user.password = user.password.take().map(convert_verifier);
    }
}

/// Converts the password in a change before it is proposed, so that the older form does not reach the log.
///
/// # Errors
///
/// If the client has hashed the password, and it is empty or an older version needs the older form.
pub(crate) fn convert_change(catalog: &Catalog, change: &mut CatalogChange) -> Result<()> {
    let (name, verifier) = match change {
        CatalogChange::As(_, inner) => return convert_change(catalog, inner),
        CatalogChange::PutUser { user, .. } => (&user.name, user.password.as_mut()),
        CatalogChange::AlterUser { name, fields, .. } => (&*name, fields.password.as_mut().and_then(Option::as_mut)),
        _ => return Ok(()),
    };
    let Some(verifier) = verifier else { return Ok(()) };
    match (conversion_rule(catalog)(name), is_converted(verifier)) {
        (true, false) => *verifier = convert_verifier(verifier.clone()),
        (true, true) if matches_empty_password(verifier) => {
            fail!(InvalidParameterValue, "a password must not be empty")
        }
        (false, true) => {
            return Err(error!(
                FeatureNotSupported,
                "pre-hashed passwords are not supported while a dnode or a subscriber runs an older version"
            )
            .with_hint("Send the password itself: ALTER USER … PASSWORD '…'."));
        }
        _ => {}
    }
    Ok(())
}

fn matches_empty_password(verifier: &ScramVerifier) -> bool {
    let mut empty = ScramVerifier { salted_password: vec![0; KEY_BYTES], ..verifier.clone() };
    let iterations = NonZeroU32::new(empty.iterations).unwrap_or(NonZeroU32::MIN);
    pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, iterations, &empty.salt, b"", &mut empty.salted_password);
    convert_verifier(empty) == *verifier
}

/// Refuses to send converted passwords to an older sink, where their users could not log in. A request does not name
/// its sink, so the sink counts as older if it `uses_first_protocol` or if all sinks are older.
pub(crate) fn check_export(catalog: &Catalog, uses_first_protocol: bool) -> Result<()> {
    let is_older = uses_first_protocol || sink_support(catalog).max() == Some(false);
    let mut passwords = catalog.users.values().filter(|user| user.name != ROOT).flat_map(|user| &user.password);
    if is_older && passwords.any(is_converted) {
        return Err(error!(
            ObjectNotInPrerequisiteState,
            "the sink runs an older version, which cannot read the passwords of the source's users"
        )
        .with_hint("Upgrade the sink, or replicate without USERS"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use model::DatabaseId;
    use model::replication::{DatabaseLinks, Mode, Outbound, RemoteDatabase};

    use super::*;
    use crate::catalog::apply;
    use crate::identity::FIRST_DNODE;

    fn raise_level(catalog: &Catalog, level: u32) -> Catalog {
        apply(catalog, &CatalogChange::RaiseLevel { level, known_by: [FIRST_DNODE].into() }, 9).unwrap().0
    }

    /// Returns a catalog of an older version, in which the user `ann` has a password.
    fn older_catalog() -> Catalog {
        let found = CatalogChange::Found { cluster_id: 1, endpoint: "a:1".to_owned(), support_vnodes: 1 };
        let catalog = raise_level(&apply(&Catalog::default(), &found, 1).unwrap().0, feature_level::PRIVILEGES - 1);
        let password = Some(ScramVerifier { iterations: 1, salt: vec![2], salted_password: vec![3; KEY_BYTES] });
        let user = User { name: "ann".to_owned(), password, ..catalog.users[ROOT].clone() };
        apply(&catalog, &CatalogChange::PutUser { user, create: true }, 2).unwrap().0
    }

    #[test]
    fn raising_the_level_converts_passwords_without_dating_the_users() {
        let before = older_catalog();
        let after = raise_level(&before, feature_level::PRIVILEGES);
        assert_ne!(after.users, before.users);
        assert_eq!(after.users["ann"], convert_user(&before.users["ann"]));
        assert_eq!(after.replication.users_ms, before.replication.users_ms);
        let mut hashed = CatalogChange::PutUser { user: after.users["ann"].clone(), create: false };
        assert!(convert_change(&before, &mut hashed).is_err() && convert_change(&after, &mut hashed).is_ok());
    }

    #[test]
    fn an_older_sink_delays_the_conversion_and_gets_no_converted_passwords() {
        let mut catalog = Catalog { level: feature_level::PRIVILEGES, ..older_catalog() };
        let (replica, source, sink) = Default::default();
        let outbound = Some(Outbound { link: 1, replica, source, sink, mode: Mode::Async });
        let other = RemoteDatabase { cluster: 2, database: DatabaseId(1) };
        catalog.replication.pairs.insert(DatabaseId(1), Arc::new(DatabaseLinks { other, inbound: None, outbound }));
        convert_stored(&mut catalog);
        assert!(check_export(&catalog, true).is_ok());
        catalog.sink_levels.insert(2, feature_level::PRIVILEGES);
        convert_stored(&mut catalog);
        assert!(check_export(&catalog, true).is_err() && check_export(&catalog, false).is_ok());
        catalog.sink_levels.clear();
        assert!(check_export(&catalog, false).is_err());
    }
}
