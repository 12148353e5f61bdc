//! The two stored forms of a password, and the conversion from the older to the newer one.
//!
//! [`ScramVerifier::salted_password`] holds either `SaltedPassword` of RFC 5802 (32 bytes), or `StoredKey` followed by
//! `ServerKey` (64 bytes). The first suffices to log in, so it is converted wherever it arrives.

use std::num::NonZeroU32;

use model::catalog::{CatalogChange, ScramVerifier, User};
use model::{Catalog, Result, fail, feature_level};
use ring::{digest, hmac, pbkdf2};

use super::ROOT;

/// The length of `SaltedPassword`, of `StoredKey` and of `ServerKey`.
pub const KEY_BYTES: usize = digest::SHA256_OUTPUT_LEN;

/// Returns whether a verifier has the newer form.
const fn is_converted(verifier: &ScramVerifier) -> bool {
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

/// Converts the stored passwords. This must not count as a change of the user, or it would win against a real change in
/// a partner cluster.
pub(super) fn convert_stored(catalog: &mut Catalog) {
    if catalog.level < feature_level::PRIVILEGES {
        return;
    }
    // Earlier releases kept the older form for a sink of 0.2.0, and their dnodes must apply changes as this one does.
    let mut sinks = catalog.replication.pairs.values().filter(|paired| paired.outbound.is_some());
    let converts_all = catalog.level >= feature_level::RELEASE_2_0
        || sinks.all(|paired| catalog.sink_levels.get(&paired.other.cluster) >= Some(&feature_level::PRIVILEGES));
    let outdated = catalog.users.values().filter(|user| user.password.as_ref().is_some_and(|old| !is_converted(old)));
    let converted: Vec<User> = outdated.filter(|user| converts_all || user.name == ROOT).map(convert_user).collect();
    catalog.users.extend(converted.into_iter().map(|user| (user.name.clone(), user)));
}

/// Converts the password in a change before it is proposed, so that the older form does not reach the log.
///
/// # Errors
///
/// If the client has hashed an empty password.
pub(crate) fn convert_change(change: &mut CatalogChange) -> Result<()> {
    let verifier = match change {
        CatalogChange::As(_, inner) => return convert_change(inner),
        CatalogChange::PutUser { user, .. } => user.password.as_mut(),
        CatalogChange::AlterUser { fields, .. } => fields.password.as_mut().and_then(Option::as_mut),
        _ => None,
    };
    let Some(verifier) = verifier else { return Ok(()) };
    if is_converted(verifier) && matches_empty_password(verifier) {
        fail!(InvalidParameterValue, "a password must not be empty");
    }
    *verifier = convert_verifier(verifier.clone());
    Ok(())
}

fn matches_empty_password(verifier: &ScramVerifier) -> bool {
    let mut empty = ScramVerifier { salted_password: vec![0; KEY_BYTES], ..verifier.clone() };
    let iterations = NonZeroU32::new(empty.iterations).unwrap_or(NonZeroU32::MIN);
    pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, iterations, &empty.salt, b"", &mut empty.salted_password);
    convert_verifier(empty) == *verifier
}

#[cfg(test)]
mod tests {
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
    }
}
