//! Classifies and formats the errors of the `object_store` crate.

use std::error::Error as StdError;
use std::io::{self, ErrorKind};

use object_store::Error;

use super::environment::Environment;

/// The error codes for an object that must be thawed before it can be read.
pub(super) const FROZEN_CODES: [&str; 2] = ["InvalidObjectState", "BlobArchived"];

/// The ways in which S3 servers say that their disks are full or a bucket has reached its quota.
const FULL_CODES: [&str; 3] = ["507 Insufficient Storage", "XMinioStorageFull", "QuotaExceeded"];

/// The start of the codes with which Azure refuses to replace a blob. Their status is 409, as for a passing conflict.
const IMMUTABLE_CODE: &str = "BlobImmutableDueTo";

/// Returns an error, its source, the source of that, and so on.
pub(super) fn causes<'a>(error: &'a (dyn StdError + 'static)) -> impl Iterator<Item = &'a (dyn StdError + 'static)> {
    std::iter::successors(Some(error), |&cause| cause.source())
}

/// Returns an error's message followed by those of its sources. Only the sources distinguish, for example, a refused
/// connection from an unknown certificate.
pub(super) fn format_error_chain(error: &(dyn StdError + 'static)) -> String {
    let text = causes(error)
        .skip(1)
        .map(ToString::to_string)
        .fold(error.to_string(), |text, cause| if text.contains(&cause) { text } else { format!("{text}: {cause}") });
    Environment::read().hide_secrets(&text)
}

/// Returns whether the text of the error response contains one of `words`. The `object_store` crate offers no
/// structured access to that response.
pub(super) fn response_contains(error: &Error, words: &[&str]) -> bool {
    let answer = causes(error).last().map(ToString::to_string).unwrap_or_default();
    words.iter().any(|word| answer.contains(word))
}

pub(super) fn to_io_error(error: Error) -> io::Error {
    let kind = match error {
        _ if response_contains(&error, &FROZEN_CODES) => ErrorKind::ResourceBusy,
        _ if response_contains(&error, &FULL_CODES) => ErrorKind::StorageFull,
        _ if response_contains(&error, &[IMMUTABLE_CODE]) => ErrorKind::PermissionDenied,
        Error::PermissionDenied { .. } | Error::Unauthenticated { .. } => ErrorKind::PermissionDenied,
        _ => ErrorKind::Other,
    };
    let mut message = format_error_chain(&error);
    if message.contains("CaUsedAsEndEntity") {
        message += "; the store needs a certificate with basicConstraints CA:FALSE";
    }
    io::Error::new(kind, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_bucket_is_reported_as_full() {
        let kind = |response: &str| to_io_error(Error::Generic { store: "S3", source: response.into() }).kind();
        assert_eq!(kind("507 Insufficient Storage"), ErrorKind::StorageFull);
        assert_eq!(kind("400 Bad Request: <Code>XMinioAdminBucketQuotaExceeded</Code>"), ErrorKind::StorageFull);
        assert_eq!(kind("500 Internal Server Error"), ErrorKind::Other);
    }

    #[test]
    fn signed_url_is_not_shown() {
        let source = "POST http://127.0.0.1:1/c?comp=batch&sig=hidden in 1s: 503".into();
        let message = to_io_error(Error::Generic { store: "Azure", source }).to_string();
        assert!(message.ends_with("POST http://127.0.0.1:1/c in 1s: 503"), "{message}");
    }
}
