//! Provides a large stack for deep syntax trees. Trees are visited, cloned and dropped recursively, so code that
//! handles a deep tree must reserve stack space first.

/// The stack size in bytes for processing a deep tree. Only the part that is used occupies memory.
const LARGE_STACK_BYTES: usize = 256 << 20;

/// Runs `work` with enough stack space for a deep tree.
pub fn with_large_stack<T>(work: impl FnOnce() -> T) -> T {
    stacker::maybe_grow(LARGE_STACK_BYTES / 2, LARGE_STACK_BYTES, work)
}
