//! The size of the tests that have many seeds, cases or queries. `TEST_PERCENT=100` runs them in full.

const DEFAULT_PERCENT: usize = 10;

fn read_percent() -> usize {
    let Ok(text) = std::env::var("TEST_PERCENT") else { return DEFAULT_PERCENT };
    text.parse().ok().filter(|percent| *percent > 0).expect("TEST_PERCENT must be a positive integer")
}

/// Returns how many of `full` cases to run, which is at least one.
#[must_use]
pub fn scaled(full: usize) -> usize {
    (full * read_percent()).div_ceil(100)
}

/// Returns evenly spaced cases to run. Consecutive values of `round` choose different ones.
pub fn sample<T>(cases: impl IntoIterator<Item = T>, round: usize) -> impl Iterator<Item = T> {
    let step = 100_usize.div_ceil(read_percent());
    cases.into_iter().skip(round % step).step_by(step)
}
