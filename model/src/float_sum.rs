//! Sums slices of floats, and tracks the rounding error.

/// The number of independent partial sums, which lets the processor overlap the additions.
const LANES: usize = 4;

/// Returns the sum of `values` and its rounding error, or `None` if an infinity or a NaN arises.
#[inline(always)]
#[must_use]
pub fn sum_finite<T: Copy + Into<f64>>(values: &[T]) -> Option<(f64, f64)> {
    let (chunks, rest) = values.as_chunks::<LANES>();
    let mut sum = 0.0;
    let mut error = 0.0;
    if !chunks.is_empty() {
        let mut sums = [0.0; LANES];
        let mut errors = [0.0; LANES];
        for chunk in chunks {
            for lane in 0..LANES {
                errors[lane] += add_value(&mut sums[lane], chunk[lane].into());
            }
        }
        for lane in 0..LANES {
            error += add_value(&mut sum, sums[lane]) + errors[lane];
        }
    }
    for value in rest {
        error += add_value(&mut sum, (*value).into());
    }
    (sum.is_finite() && error.is_finite()).then_some((sum, error))
}

/// Adds a value and returns the rounding error. Knuth's two-sum needs no branch on which term is larger.
#[inline(always)]
fn add_value(sum: &mut f64, value: f64) -> f64 {
    let before = *sum;
    *sum += value;
    let taken = *sum - before;
    (before - (*sum - taken)) + (value - taken)
}
