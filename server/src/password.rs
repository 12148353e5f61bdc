//! `marigraph password`, the way back from a lost password of `root`.
//!
//! The command leaves a request in the data directory, and the dnode applies it at its next start. Whoever can write to
//! that directory already has the data.

use std::io::{self, IsTerminal};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use cluster::catalog::ROOT;
use cluster::catalog::passwords::convert_verifier;
use model::catalog::CatalogChange;
use model::catalog::user::UserFields;
use model::plane::DataPlane;
use rustix::fs::Mode;
use storage::files::{LogFiles, RealFiles, read_small, write_durably};

use crate::audit::AuditLog;
use crate::stdio;
use crate::wire::derive_verifier;

/// The file in the data directory that holds the verifier of the new password.
const REQUEST_FILE: &str = "new-root-password";

/// Reads a password from standard input, and leaves it for the next start of the dnode in `data_dir`.
pub(crate) fn request_reset(data_dir: &Path) -> Result<(), String> {
    let owner = std::fs::metadata(data_dir.join("boot")).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => format!("{} is not the data directory of a dnode", data_dir.display()),
        _ => format!("cannot read {}: {error}", data_dir.display()),
    })?;

    if io::stdin().is_terminal() {
        stdio::print_status("Enter the new password of root. It will be visible:");
    }
    let line = io::stdin().lines().next().transpose().map_err(|error| format!("cannot read the password: {error}"))?;
    let line = line.unwrap_or_default();
    let verifier = derive_verifier(line.trim_start_matches('\u{feff}')).map_err(|error| error.to_string())?;

    let path = data_dir.join(REQUEST_FILE);
    let write = || {
        rustix::process::umask(Mode::RWXG | Mode::RWXO);
        write_durably(&RealFiles::existing(data_dir), REQUEST_FILE, &serde_json::to_vec(&convert_verifier(verifier))?)?;
        // With sudo, the server's account could not read the file.
        std::os::unix::fs::chown(&path, Some(owner.uid()), None)
    };
    write().map_err(|error| format!("cannot write {}: {error}", path.display()))?;
    stdio::print_status("Start or restart this dnode. It then sets the password of root in the whole cluster");
    Ok(())
}

/// Applies and removes the request in `data_dir`, if there is one.
pub(crate) async fn apply_reset(
    data_dir: &Path,
    plane: &dyn DataPlane,
    audit: Option<&AuditLog>,
) -> Result<(), String> {
    let explain = |reason: String| {
        let path = data_dir.join(REQUEST_FILE);
        format!("cannot set the password of root: {reason}. To start without that, remove {}", path.display())
    };
    let files = RealFiles::existing(data_dir);
    let Some(request) = read_small(&files, REQUEST_FILE).map_err(|error| explain(error.to_string()))? else {
        return Ok(());
    };
    let verifier = serde_json::from_slice(&request).map_err(|error| explain(error.to_string()))?;

    let change = CatalogChange::AlterUser {
        name: ROOT.to_owned(),
        created_ms: plane.catalog().users[ROOT].created_ms,
        fields: UserFields { password: Some(Some(verifier)), ..UserFields::default() },
    };
    plane.change_catalog(change).await.map_err(|error| explain(error.to_string()))?;
    tracing::warn!("the password of root was set, as requested with `marigraph password`");
    if let Some(audit) = audit {
        audit.record_password_reset();
    }

    // A request that came back after a power loss would undo a later ALTER USER.
    files.remove(REQUEST_FILE).and_then(|()| files.sync_directory()).map_err(|error| explain(error.to_string()))
}
