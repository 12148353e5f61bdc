//! Makes of a copy of a vnode another one, which has a part of its tables and begins a log of its own.
//!
//! Only meta changes. Blocks stay as they are and hold rows of tables that are elsewhere now; merges leave these out, as they
//! do with those of dropped tables.

use std::path::Path;

use bytes::Bytes;

use crate::halt::Halt;
use crate::kv::End;
use crate::vnode::aliases::Aliases;
use crate::vnode::runs::run::Run;
use crate::vnode::{StorageEnv, VnodeOptions, meta, opening, options};
use crate::wal::Position;

/// Turns the vnode in `dir`, which nobody has open, into that of `options`. See [`crate::vnode::Vnode::split_off`].
pub(super) fn take_part(
    dir: &Path,
    options: &VnodeOptions,
    begin: (Position, Bytes),
    env: &StorageEnv,
) -> Result<(), Halt> {
    let place = options::place(dir);
    let store = env.open_store(dir, End::Whole)?;
    let inherited = opening::next_run(&Run::find_all(&store, env.headers(), (0, &Aliases::default()), &place)?);
    store.write_meta(meta::part(&*store, options, begin, inherited, &place)?)
}
