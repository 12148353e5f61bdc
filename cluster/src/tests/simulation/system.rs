//! Replaces two C library functions in the whole test program: `clock_gettime` and `getrandom`.
//!
//! On a simulation's thread, they return simulated time and seeded random bytes. That makes tokio, openraft and the
//! standard library's hash maps deterministic without any change to them. On all other threads, they call the kernel.
#![expect(unsafe_code, reason = "the C library is replaced")]

use std::cell::Cell;
use std::ffi::{c_int, c_uint, c_void};

/// The start time of a simulation, in seconds since the epoch. It is recent, so that KEEP does not delete its rows.
const START_EPOCH_S: u64 = 1_767_225_600;

thread_local! {
    /// Milliseconds since the simulation of this thread began.
    static NOW_MS: Cell<Option<u64>> = const { Cell::new(None) };
    static CHANCE: Cell<u64> = const { Cell::new(0) };
}

/// Makes this thread a simulation thread. The thread must be new, because random state that it has already initialized
/// is not reset.
pub(super) fn enter(seed: u64) {
    NOW_MS.set(Some(0));
    CHANCE.set(seed);
}

/// Returns whether this thread runs a simulation.
pub(super) fn is_entered() -> bool {
    NOW_MS.get().is_some()
}

/// Returns the milliseconds since this thread's simulation began.
pub(super) fn now_ms() -> u64 {
    NOW_MS.get().unwrap_or(0)
}

/// Returns the simulated time, in milliseconds since the epoch.
pub(super) fn epoch_ms() -> i64 {
    (START_EPOCH_S * 1000 + now_ms()) as i64
}

/// Advances the simulated time.
pub(super) fn advance(ms: u64) {
    NOW_MS.set(Some(now_ms() + ms));
}

/// Returns the next pseudo-random number (SplitMix64).
fn next_random() -> u64 {
    let state = CHANCE.get().wrapping_add(0x9e37_79b9_7f4a_7c15);
    CHANCE.set(state);
    let mixed = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// # Safety
///
/// As for the C function of this name: `time` must be valid for writes.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> c_int {
    let Some(now_ms) = NOW_MS.get() else {
        // SAFETY: the caller's guarantee is the one that the system call requires.
        return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) } as c_int;
    };
    let nanoseconds = (now_ms % 1000) * 1_000_000;
    let now = libc::timespec { tv_sec: (START_EPOCH_S + now_ms / 1000) as i64, tv_nsec: nanoseconds as i64 };
    // SAFETY: the caller guarantees that `time` is valid for writes.
    unsafe { time.write(now) };
    0
}

/// # Safety
///
/// As for the C function of this name: `buffer` must be valid for writes of `length` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut c_void, length: usize, flags: c_uint) -> isize {
    if !is_entered() {
        // SAFETY: the caller's guarantee is the one that the system call requires.
        return unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) } as isize;
    }
    for at in 0..length {
        // SAFETY: the caller guarantees that `length` bytes are valid for writes.
        unsafe { buffer.cast::<u8>().add(at).write(next_random() as u8) };
    }
    length as isize
}
