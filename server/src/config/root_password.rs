//! Reads the first password of `root` from `root_password_file`.

use model::catalog::ScramVerifier;

use super::Config;
use crate::wire::derive_verifier;

impl Config {
    /// Returns the verifier for the first line of `root_password_file`, or `None` if that setting is empty.
    pub(crate) fn read_root_password(&self) -> Option<Result<ScramVerifier, String>> {
        let path = &self.root_password_file;
        let read = || {
            let text = std::fs::read_to_string(path).map_err(|error| error.to_string())?;
            derive_verifier(text.lines().next().unwrap_or_default()).map_err(|error| error.to_string())
        };
        (!path.is_empty()).then(|| read().map_err(|reason| format!("root_password_file: cannot use {path}: {reason}")))
    }
}
