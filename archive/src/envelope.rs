//! Wraps every object in an envelope with a checksum and optional encryption.
//!
//! ```text
//! "MGOB" | CRC-32C of the rest u32 | format u16 | key id, 6 bytes (zeros if unencrypted) | body
//! encrypted body = salt, 32 bytes | AES-256-GCM of the content, with the object's name as associated data | tag
//! ```
//!
//! Each object is encrypted with its own key, derived from its salt. A key and nonce are therefore never reused,
//! however many objects there are.

use std::io::Read;
use std::path::Path;

use bytes::Bytes;
use model::recovery::stores::KeyId;
use model::{Result, error};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce};
use ring::{digest, hkdf, hmac};

use crate::Archive;

const MAGIC: &[u8; 4] = b"MGOB";
/// The format of objects that releases must not read, because they would ignore a field: manifests with cold runs or
/// single tables, and owner records with a Kafka topic. The envelope itself is unchanged.
const FORMAT: u16 = 2;
pub(crate) const FORMAT_PLAIN: u16 = 1;
const HEADER_BYTES: usize = 16;
const SALT_BYTES: usize = 32;
const TAG_BYTES: usize = 16;
const KEY_BYTES: usize = 32;

const NO_KEY: KeyId = [0; 6];

/// The key that encrypts backups and WAL archives, read from `backup_key_file`.
pub struct EncryptionKey {
    master: hkdf::Prk,
    names: hmac::Key,
    id: KeyId,
}

impl EncryptionKey {
    /// Reads a key from a file that holds 32 bytes or 64 hexadecimal digits.
    ///
    /// # Errors
    ///
    /// F0000 if the file cannot be read or holds anything else.
    pub fn read(path: &Path) -> Result<Self> {
        let wrong = |why: String| {
            error!(ConfigFileError, "the key file {} {why}", path.display())
                .with_hint("Generate a key with `openssl rand -hex 32`, and keep a copy outside the cluster")
        };
        let mut bytes = Vec::new();
        let read = std::fs::File::open(path).and_then(|file| file.take(4096).read_to_end(&mut bytes));
        read.map_err(|fault| wrong(format!("cannot be read: {fault}")))?;
        let secret = <[u8; KEY_BYTES]>::try_from(&bytes[..]).ok().or_else(|| from_hex(&bytes));
        let neither = || wrong("must contain 32 bytes, or 64 hexadecimal digits in ASCII or UTF-8".to_owned());
        Ok(Self::new(&secret.ok_or_else(neither)?))
    }

    /// Derives the key from a 32-byte secret.
    #[must_use]
    pub fn new(secret: &[u8; KEY_BYTES]) -> Self {
        let master = hkdf::Salt::new(hkdf::HKDF_SHA256, b"marigraph backup").extract(secret);
        let derived =
            |what: &[u8]| hmac::Key::from(master.expand(&[what], hmac::HMAC_SHA256).expect("HKDF can derive 32 bytes"));
        let id = *hmac::sign(&derived(b"id"), &[]).as_ref().first_chunk().expect("an HMAC is longer than a key id");
        Self { names: derived(b"names"), id, master }
    }

    fn cipher(&self, salt: &[u8]) -> (LessSafeKey, Nonce) {
        let key = self.master.expand(&[b"object", salt], &AES_256_GCM).expect("HKDF can derive 32 bytes").into();
        (LessSafeKey::new(key), Nonce::assume_unique_for_key([0; 12]))
    }
}

fn from_hex(bytes: &[u8]) -> Option<[u8; KEY_BYTES]> {
    let text = std::str::from_utf8(bytes).ok()?.trim_start_matches('\u{feff}').trim();
    hex::FromHex::from_hex(text).ok()
}

/// Returns the hash that names a blob. With a key it is an HMAC, so the name reveals nothing about the content.
pub(crate) fn content_hash(key: Option<&EncryptionKey>, content: &[u8]) -> String {
    match key {
        Some(key) => hex::encode(hmac::sign(&key.names, content).as_ref()),
        None => hex::encode(digest::digest(&digest::SHA256, content).as_ref()),
    }
}

impl Archive {
    /// Returns a handle that writes the newest format if it `is_needed`.
    pub(crate) fn with_newest_format(&self, is_needed: bool) -> Self {
        Self { format: if is_needed { FORMAT } else { FORMAT_PLAIN }, ..self.clone() }
    }

    /// Returns the id of the key that encrypts new objects, if there is one.
    #[must_use]
    pub fn key_id(&self) -> Option<KeyId> {
        self.key.as_ref().map(|key| key.id)
    }

    /// Returns whether the stored object `sealed` is encrypted with this archive's key, according to its header. If the
    /// archive has no key, returns whether the object is unencrypted.
    pub(crate) fn has_own_key(&self, sealed: &[u8]) -> bool {
        sealed.get(10..HEADER_BYTES) == Some(&self.key_id().unwrap_or(NO_KEY)[..])
    }

    /// Returns the stored size of an object with `content` bytes of content, including its envelope.
    pub(crate) fn sealed_bytes(&self, content: usize) -> usize {
        HEADER_BYTES + content + if self.is_encrypted() { SALT_BYTES + TAG_BYTES } else { 0 }
    }

    /// Returns the bytes to store as the object `name`: a header with a checksum, followed by `content`, which is
    /// encrypted if the archive has a key.
    pub(crate) fn seal(&self, name: &str, content: &[u8]) -> Bytes {
        let mut sealed = Vec::with_capacity(self.sealed_bytes(content.len()));
        sealed.extend([&MAGIC[..], &[0; 4], &self.format.to_le_bytes(), &self.key_id().unwrap_or(NO_KEY)].concat());
        if let Some(key) = &self.key {
            let salt: [u8; SALT_BYTES] = rand::random();
            sealed.extend_from_slice(&salt);
            sealed.extend_from_slice(content);
            let (cipher, nonce) = key.cipher(&salt);
            let tag =
                cipher.seal_in_place_separate_tag(nonce, Aad::from(name), &mut sealed[HEADER_BYTES + SALT_BYTES..]);
            sealed.extend_from_slice(tag.expect("objects are smaller than 64 GiB").as_ref());
        } else {
            sealed.extend_from_slice(content);
        }
        let checksum = crc32c::crc32c(&sealed[8..]);
        sealed[4..8].copy_from_slice(&checksum.to_le_bytes());
        sealed.into()
    }

    /// Verifies the envelope of the object `name` and returns its decrypted content.
    ///
    /// # Errors
    ///
    /// XX001 if the object is damaged, 0A000 if it has a newer format, and 55000 if its key is not available.
    pub(crate) fn unseal(&self, name: &str, sealed: Bytes) -> Result<Bytes> {
        let damaged = || self.corruption_error(name, "is damaged");
        let header: [u8; HEADER_BYTES] = *sealed.first_chunk().ok_or_else(damaged)?;
        if !header.starts_with(MAGIC) || header[4..8] != crc32c::crc32c(&sealed[8..]).to_le_bytes() {
            return Err(damaged());
        }
        let format = u16::from_le_bytes([header[8], header[9]]);
        let id = &header[10..];
        let url = &self.url;
        if format > FORMAT {
            return Err(error!(
                FeatureNotSupported,
                "{url}/{name} has format version {format}, but this program supports only up to version {FORMAT}"
            )
            .with_hint("Use a newer version of Marigraph"));
        }
        if id == NO_KEY {
            return Ok(sealed.slice(HEADER_BYTES..));
        }
        let Some(key) = self.key.as_ref().filter(|key| key.id == id) else {
            let given = if self.is_encrypted() { "a different key" } else { "no key" };
            let id = hex::encode(id);
            return Err(error!(
                ObjectNotInPrerequisiteState,
                "{url}/{name} is encrypted with key {id}, but {given} was given"
            )
            .with_hint("Provide the key with backup_key_file on a server, or with --key-file on the command line"));
        };
        let mut bytes = Vec::from(sealed);
        let (salt, body) = bytes[HEADER_BYTES..].split_at_mut_checked(SALT_BYTES).ok_or_else(damaged)?;
        let (cipher, nonce) = key.cipher(salt);
        let length = cipher.open_in_place(nonce, Aad::from(name), body).map_err(|_| damaged())?.len();
        Ok(Bytes::from(bytes).slice(HEADER_BYTES + SALT_BYTES..HEADER_BYTES + SALT_BYTES + length))
    }
}
