//! Sums floats, and tracks the rounding error.

/// The number of independent partial sums, which lets the processor overlap the additions.
const LANES: usize = 4;

/// A floating-point sum with Neumaier's compensation, so that small terms are not lost. The same values in the same
/// order give the same result.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct CompensatedSum {
    /// The uncompensated sum.
    pub sum: f64,
    /// The accumulated rounding error of `sum`. It is infinite if `sum` has overflowed.
    pub compensation: f64,
}

impl CompensatedSum {
    /// Sums a slice, which is quicker than adding one value at a time.
    #[inline(always)]
    #[must_use]
    pub fn of<T: Copy + Into<f64>>(values: &[T]) -> Self {
        sum_finite(values).unwrap_or_else(|| {
            let mut total = Self::default();
            values.iter().for_each(|value| total.add((*value).into()));
            total
        })
    }

    /// Adds one value.
    #[inline]
    pub fn add(&mut self, value: f64) {
        let sum = self.sum + value;
        if sum.is_finite() {
            self.compensation +=
                if self.sum.abs() >= value.abs() { (self.sum - sum) + value } else { (value - sum) + self.sum };
        } else if self.sum.is_finite() && value.is_finite() {
            self.compensation = f64::INFINITY;
        }
        self.sum = sum;
    }

    /// Adds another partial sum to this one.
    #[inline]
    pub fn merge(&mut self, other: Self) {
        self.add(other.sum);
        self.compensation += other.compensation;
    }

    /// Returns the sum, corrected by its rounding error.
    #[inline]
    #[must_use]
    pub fn value(self) -> f64 {
        // Adding a correction of zero would turn -0 into 0.
        if self.sum.is_finite() && self.compensation != 0.0 { self.sum + self.compensation } else { self.sum }
    }

    /// Returns whether finite terms have added up to more than a double can hold.
    #[inline]
    #[must_use]
    pub const fn has_overflowed(self) -> bool {
        self.compensation.is_infinite()
    }
}

/// Returns the sum of `values`, or `None` if an infinity or a NaN arises.
#[inline(always)]
fn sum_finite<T: Copy + Into<f64>>(values: &[T]) -> Option<CompensatedSum> {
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
    (sum.is_finite() && error.is_finite()).then_some(CompensatedSum { sum, compensation: error })
}

/// Adds a value and returns the rounding error. Knuth's two-sum needs no branch on which term is larger.
#[inline(always)]
fn add_value(sum: &mut f64, value: f64) -> f64 {
    let before = *sum;
    *sum += value;
    let taken = *sum - before;
    (before - (*sum - taken)) + (value - taken)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_keep_small_terms() {
        let mut values: Vec<f64> = (0..1001).map(|n| f64::from(n) * 0.1).collect();
        values.extend([1e100, 1.0, -1e100]);
        let mut one_by_one = CompensatedSum::default();
        values.iter().for_each(|value| one_by_one.add(*value));
        assert_eq!(CompensatedSum::of(&values).value(), one_by_one.value());
        assert!((one_by_one.value() - 50051.0).abs() < 1e-9);
    }

    #[test]
    fn infinite_term_is_no_overflow() {
        let mut total = CompensatedSum::of(&[f64::INFINITY; 20]);
        total.merge(CompensatedSum::of(&[f64::MAX]));
        assert_eq!(total.value(), f64::INFINITY);
        total.add(f64::NEG_INFINITY);
        assert!(total.value().is_nan());
        assert!(!total.has_overflowed());
    }

    #[test]
    fn overflow_survives_merging() {
        let mut total = CompensatedSum::of(&[1.0]);
        total.merge(CompensatedSum::of(&[f64::MAX; 2]));
        total.merge(CompensatedSum::of(&[f64::MIN; 9]));
        assert!(total.has_overflowed());
    }
}
