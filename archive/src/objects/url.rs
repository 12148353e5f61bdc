//! Parses and validates the URLs of object stores.

use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use model::{Result, error};

use super::environment::Environment;
use super::folder::FolderStore;
use super::{ObjectStorage, cloud, s3};

/// The maximum length of a URL in bytes. S3 limits object names to 1,024 bytes.
const URL_BYTES_MAX: usize = 800;

/// Opens the object store at `url`. Returns its normalized URL and the store.
pub(crate) fn open(url: &str, below: Option<&Path>) -> Result<(String, Arc<dyn ObjectStorage>)> {
    if url.len() > URL_BYTES_MAX {
        return Err(error!(ProgramLimitExceeded, "object store URL is longer than {URL_BYTES_MAX} bytes"));
    }
    let Some((scheme @ ("s3" | "gs" | "az"), rest)) = url.split_once("://") else {
        let folder: PathBuf = parse_folder_url(url, below)?.components().collect();
        return Ok((format!("file://{}", folder.display()), Arc::new(FolderStore::new(folder))));
    };
    let rest = rest.trim_end_matches('/');
    let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    let named = !bucket.is_empty()
        && bucket.chars().all(|character| character.is_ascii_alphanumeric() || "-._".contains(character));
    if !named || prefix.contains('?') {
        // Do not quote the URL, because it may contain a secret.
        return Err(error!(
            InvalidParameterValue,
            "invalid {} URL: expected {scheme}://bucket/prefix",
            scheme.to_uppercase()
        )
        .with_hint(
            "Set the endpoint and credentials in environment variables such as AWS_ENDPOINT and AWS_ACCESS_KEY_ID",
        ));
    }
    let open = match scheme {
        "gs" => cloud::open_google,
        "az" => cloud::open_azure,
        _ => s3::open_s3,
    };
    Ok((format!("{scheme}://{rest}"), Arc::new(open(bucket, prefix, &Environment::read())?)))
}

/// Returns the folder of a `file://` URL. The text after the scheme is the literal path, without percent-decoding.
fn parse_folder_url(url: &str, below: Option<&Path>) -> Result<PathBuf> {
    let below = match below {
        Some(below) if below.as_os_str().is_empty() => {
            return Err(error!(ObjectNotInPrerequisiteState, "backup_dir is not set on this server").with_hint(
                "Start every dnode with backup_dir set to the same shared folder, or use s3://bucket/prefix",
            ));
        }
        below => below,
    };
    if let (true, Some(below)) = (url.is_empty(), below) {
        return Ok(below.to_owned());
    }
    let Some(path) = url.strip_prefix("file://") else {
        let url = Environment::read().hide_secrets(url);
        return Err(error!(FeatureNotSupported, "unsupported object store URL \"{url}\"")
            .with_hint("Use file:///folder, s3://bucket/prefix, gs://bucket/prefix or az://container/prefix"));
    };
    let path = Path::new(path);
    let plain = path.components().all(|part| !matches!(part, Component::ParentDir | Component::CurDir));
    if !path.is_absolute() || !plain {
        return Err(error!(
            InvalidParameterValue,
            "object store URL \"{url}\" must have an absolute path without `..`"
        )
        .with_hint("Use three slashes, as in file:///srv/backups"));
    }
    match below {
        Some(below) if !path.starts_with(below) => {
            Err(error!(InsufficientPrivilege, "object store \"{url}\" is outside backup_dir")
                .with_hint(format!("Use a folder in file://{}, or change the setting backup_dir", below.display())))
        }
        _ => Ok(path.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_urls_inside_backup_dir_are_accepted() {
        let below = Some(Path::new("/srv/b"));
        assert_eq!(parse_folder_url("file:///srv/b/a %20", below).expect("inside"), Path::new("/srv/b/a %20"));
        assert_eq!(parse_folder_url("", below).expect("the place"), Path::new("/srv/b"));
        assert_eq!(parse_folder_url("file:///x", None).expect("any"), Path::new("/x"));
        for (url, below, state) in [
            ("file:///srv/bb", below, "42501"),
            ("file:///srv/b/../c", below, "22023"),
            ("file://srv/b", below, "22023"),
            ("", None, "0A000"),
            ("ftp://bucket/b", below, "0A000"),
            ("s3://key:secret@bucket/b", below, "22023"),
            ("s3://", below, "22023"),
            ("file:///srv/b", Some(Path::new("")), "55000"),
        ] {
            assert_eq!(open(url, below).err().expect(url).state().code(), state, "{url}");
        }
    }
}
