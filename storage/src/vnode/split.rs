//! Turns a copy of a vnode into a split-off vnode, which has a subset of the tables and starts its own log.
//!
//! Only the metadata changes. The blocks still hold rows of tables that now belong elsewhere. Compactions drop these
//! rows, as they do for dropped tables.

use std::path::Path;

use bytes::Bytes;

use crate::halt::Halt;
use crate::kv::LogTail;
use crate::vnode::aliases::Aliases;
use crate::vnode::runs::run::Run;
use crate::vnode::{StorageEnv, VnodeOptions, meta, opening, options};
use crate::wal::Position;

/// Turns the closed vnode in `dir` into the split-off vnode that `options` describes. See
/// [`crate::vnode::Vnode::split_off`].
pub(super) fn convert_to_split(
    dir: &Path,
    options: &VnodeOptions,
    begin: (Position, Bytes),
    env: &StorageEnv,
) -> Result<(), Halt> {
    let place = options::display_name(dir);
    let store = env.open_store(dir, LogTail::Intact)?;
    let inherited = opening::next_run(&Run::open_all(&store, env.headers(), (0, &Aliases::default()), &place)?);
    store.write_meta(meta::split_batch(&*store, options, begin, inherited, &place)?)
}
