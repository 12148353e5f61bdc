//! Records in `FILE.import` how much of a file the server has confirmed, so that an interrupted import can continue.

use std::path::PathBuf;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use model::Result;
use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};

use super::source::{InputFile, file_error};
use crate::stdio;

/// The progress of the import of one file.
#[derive(Default, Deserialize, Serialize)]
pub(super) struct Checkpoint {
    /// The place where it is stored, or `None` if the import cannot be resumed.
    #[serde(skip)]
    path: Option<PathBuf>,
    /// A hash of the file's size, modification time and beginning, and of the destination and options.
    fingerprint: String,
    /// The records that start on this line or before it have been written.
    pub(super) confirmed_line: u64,
}

impl Checkpoint {
    /// Returns the stored progress if neither the file nor the `settings` have changed. With `starts_over`,
    /// discards it instead.
    pub(super) fn load(file: &InputFile, settings: &str, starts_over: bool) -> Result<Self> {
        if file.is_pipe() {
            return Ok(Self::default());
        }
        let modified = file.path.metadata().and_then(|metadata| metadata.modified()).ok();
        let mut hash = Context::new(&SHA256);
        hash.update(format!("{} {modified:?} {settings}", file.bytes).as_bytes());
        hash.update(&file.read_sample()?);
        let fingerprint = BASE64_STANDARD.encode(hash.finish());
        let path = file.path.with_added_extension("import");
        let stored = std::fs::read(&path).ok().and_then(|bytes| serde_json::from_slice::<Self>(&bytes).ok());
        let mut checkpoint = Self { path: Some(path), fingerprint, confirmed_line: 0 };
        match stored {
            Some(stored) if stored.fingerprint == checkpoint.fingerprint && !starts_over => {
                stdio::print_status(format_args!("{}: resuming after line {}", file.name, stored.confirmed_line));
                checkpoint.confirmed_line = stored.confirmed_line;
            }
            Some(_) => checkpoint.save(0),
            None => {}
        }
        Ok(checkpoint)
    }

    /// Stores the progress, or deletes it for line 0. The import continues if that fails, as in a read-only directory.
    pub(super) fn save(&mut self, confirmed_line: u64) {
        self.confirmed_line = confirmed_line;
        let Some(path) = &self.path else { return };
        let saved = match confirmed_line {
            0 => std::fs::remove_file(path),
            _ => std::fs::write(path, serde_json::to_vec(&self).expect("a checkpoint can be serialized")),
        };
        if let Err(fault) = saved {
            stdio::print_error(format_args!(
                "warning: progress is not recorded: {}",
                file_error("change", path, &fault)
            ));
            self.path = None;
        }
    }

    /// Deletes the stored progress of a complete import.
    pub(super) fn finish(mut self) {
        if self.confirmed_line > 0 {
            self.save(0);
        }
    }

    /// Adds to an error how much has been written.
    pub(super) fn explain(&self, error: model::Error) -> model::Error {
        let advice = if self.path.is_some() { " Run the same command again with --resume to continue." } else { "" };
        match self.confirmed_line {
            0 => error,
            line => error.add_detail(&format!("The rows up to line {line} have been imported.{advice}")),
        }
    }
}
