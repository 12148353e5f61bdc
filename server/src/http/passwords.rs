//! Checks passwords and tokens against a user's SCRAM verifier.
//!
//! A token holds an expiry and SCRAM's `ClientKey`, encrypted with a key that is derived from the user's `ServerKey`.
//! It is therefore valid on all dnodes without being stored, ends with the password, and cannot be made from a stolen
//! catalog, which has only the hash of the `ClientKey`.

use std::collections::HashMap;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use cluster::catalog::passwords::{KEY_BYTES, convert_verifier};
use model::catalog::ScramVerifier;
use parking_lot::Mutex;
use pgwire::api::auth::sasl::scram::gen_salted_password;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::{digest, hmac};
use tokio::sync::Semaphore;

/// The maximum number of correct passwords that are remembered.
const REMEMBERED_MAX: usize = 10_000;
/// Limits the passwords that are hashed at a time, so that wrong ones cannot occupy all cores.
static HASHING_PERMITS: Semaphore = Semaphore::const_new(2);

/// SCRAM's `ClientKey`, which proves knowledge of a password.
pub(super) type ClientKey = [u8; KEY_BYTES];

/// Checks passwords. It remembers the correct ones, because hashing one takes longer than most requests.
pub(super) struct PasswordChecker {
    secret: hmac::Key,
    /// The keys, by an HMAC of the salt and the password.
    remembered: Mutex<HashMap<Vec<u8>, ClientKey>>,
}

impl PasswordChecker {
    pub(super) fn new() -> Self {
        Self { secret: hmac::Key::new(hmac::HMAC_SHA256, &rand::random::<[u8; 32]>()), remembered: Mutex::default() }
    }

    /// Returns the key of `password` if it is the one that `verifier` was made from.
    pub(super) async fn check(&self, verifier: &ScramVerifier, password: &str) -> Option<ClientKey> {
        let fingerprint = hmac::sign(&self.secret, &[&verifier.salt[..], password.as_bytes()].concat());
        let recall = || self.remembered.lock().get(fingerprint.as_ref()).copied().filter(|key| is_right(verifier, key));
        if let Some(key) = recall() {
            return Some(key);
        }
        let permit = HASHING_PERMITS.acquire().await;
        if let Some(key) = recall() {
            return Some(key);
        }
        let password = password.to_owned();
        let salt = verifier.salt.clone();
        let iterations = verifier.iterations as usize;
        let hashing = tokio::task::spawn_blocking(move || (gen_salted_password(&password, &salt, iterations), permit));
        let (salted, _permit) = hashing.await.ok()?;
        let key = ClientKey::try_from(sign(&salted.ok()?, "Client Key").as_ref())
            .ok()
            .filter(|key| is_right(verifier, key))?;
        let mut remembered = self.remembered.lock();
        if remembered.len() >= REMEMBERED_MAX {
            remembered.clear();
        }
        remembered.insert(fingerprint.as_ref().to_vec(), key);
        Some(key)
    }
}

fn sign(key: &[u8], purpose: &str) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), purpose.as_bytes())
}

fn is_right(verifier: &ScramVerifier, key: &ClientKey) -> bool {
    digest::digest(&digest::SHA256, key).as_ref() == &convert_verifier(verifier.clone()).salted_password[..KEY_BYTES]
}

fn derive_token_key(verifier: &ScramVerifier) -> LessSafeKey {
    let key = sign(&convert_verifier(verifier.clone()).salted_password[KEY_BYTES..], "HTTP token");
    LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key.as_ref()).expect("a SHA-256 hash is as long as an AES-256 key"))
}

/// A user's name with an encrypted proof of the password. A user without a password has an empty proof.
pub(super) struct Token {
    pub(super) user: String,
    proof: Vec<u8>,
}

impl Token {
    /// Creates a token that is valid until `expiry_s`, in seconds since the epoch.
    pub(super) fn issue(user: &str, password: Option<(&ScramVerifier, ClientKey)>, expiry_s: i64) -> Self {
        let proof = password.map(|(verifier, key)| {
            let nonce = rand::random::<[u8; NONCE_LEN]>();
            let mut sealed = [&key[..], &expiry_s.to_be_bytes()].concat();
            derive_token_key(verifier)
                .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(user), &mut sealed)
                .expect("a short message can be encrypted");
            [&nonce[..], &sealed].concat()
        });
        Self { user: user.to_owned(), proof: proof.unwrap_or_default() }
    }

    pub(super) fn encode(&self) -> String {
        [self.user.as_bytes(), &self.proof].map(|part| BASE64_URL_SAFE_NO_PAD.encode(part)).join(".")
    }

    pub(super) fn decode(text: &str) -> Option<Self> {
        let (user, proof) = text.split_once('.')?;
        let [user, proof] = [user, proof].map(|part| BASE64_URL_SAFE_NO_PAD.decode(part).ok());
        Some(Self { user: String::from_utf8(user?).ok()?, proof: proof? })
    }

    /// Returns whether the token was issued for the user's current password, and has not expired.
    pub(super) fn is_valid(&self, verifier: &ScramVerifier, now_s: i64) -> bool {
        let read_expiry = || {
            let (nonce, sealed) = self.proof.split_first_chunk()?;
            let nonce = Nonce::assume_unique_for_key(*nonce);
            let mut sealed = sealed.to_vec();
            let opened = derive_token_key(verifier).open_in_place(nonce, Aad::from(&self.user), &mut sealed).ok()?;
            let (_, expiry) = opened.split_first_chunk().filter(|(key, _)| is_right(verifier, key))?;
            expiry.try_into().ok().map(i64::from_be_bytes)
        };
        read_expiry().is_some_and(|expiry_s| now_s < expiry_s)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::derive_verifier;

    #[tokio::test]
    async fn a_token_needs_the_password_and_expires() {
        let verifier = derive_verifier("secret").unwrap();
        let key = PasswordChecker::new().check(&verifier, "secret").await.unwrap();
        let token = Token::decode(&Token::issue("u", Some((&verifier, key)), 100).encode()).unwrap();
        assert!(token.is_valid(&verifier, 99));
        assert!(!token.is_valid(&verifier, 100));
        assert!(!Token { user: "root".to_owned(), ..token }.is_valid(&verifier, 0));
        assert!(!Token::issue("u", Some((&verifier, [0; KEY_BYTES])), 100).is_valid(&verifier, 0));
        assert!(!Token::issue("u", None, 100).is_valid(&verifier, 0));
    }
}
