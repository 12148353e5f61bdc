//! LIKE with patterns that are long, many, or different in each row. Arrow would compile a regular expression for each,
//! and its search cannot be stopped.

use std::borrow::Cow;
use std::sync::{Arc, LazyLock};

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, StringArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::Result;
use datafusion::common::utils::base_type;
use datafusion::logical_expr::ScalarUDF;
use sql_context::error::to_datafusion;
use syntax::pgtype::PgType;

use crate::pg::ArrayLiteral;
use crate::pg::batch_function::{BatchFunction, is_text, result_field};
use sql_context::memory::query_context::check_cancelled;

/// The comparisons of characters between two checks for a cancellation.
const STEPS_PER_CHECK: usize = 1 << 16;

/// Returns `pg_like(text, pattern, ignores_case)`.
pub fn like_function() -> &'static Arc<ScalarUDF> {
    static FUNCTION: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
        let returns = |fields: &[FieldRef]| result_field("like", fields, fields.len() == 3, PgType::BOOL);
        Arc::new(BatchFunction::udf("pg_like", returns, |_, args, rows, _| {
            let texts = cast(&args[0], &DataType::Utf8)?;
            let patterns = cast(&args[1], &DataType::Utf8)?;
            let pairs = texts.as_string::<i32>().iter().zip(patterns.as_string::<i32>());
            let mut matcher = LikeMatcher::new(rows > 0 && args[2].as_boolean().value(0));
            let results = pairs.map(|(text, pattern)| matcher.test(text.map(|text| matcher.fold(text)), pattern));
            Ok(Arc::new(results.collect::<Result<BooleanArray>>()?))
        }))
    });
    &FUNCTION
}

/// Returns `pg_like_any(text, patterns, ignores_case, is_negated, needs_all)`, which implements LIKE ANY and LIKE ALL.
pub(in crate::pg) fn like_any_function() -> ScalarUDF {
    let returns = |fields: &[FieldRef]| {
        let is_text_or_null = |data_type: DataType| data_type.is_string() || data_type.is_null();
        let accepted = matches!(fields, [text, patterns, _, _, _]
            if is_text(text) && is_text_or_null(base_type(patterns.data_type())));
        result_field("like", &fields[..fields.len().min(2)], accepted, PgType::BOOL)
    };
    BatchFunction::udf("pg_like_any", returns, |_, args, rows, _| {
        let texts = cast(&args[0], &DataType::Utf8)?;
        let [ignores_case, is_negated, needs_all] = [2, 3, 4].map(|at| rows > 0 && args[at].as_boolean().value(0));
        let mut matcher = LikeMatcher::new(ignores_case);
        let results = texts.as_string::<i32>().iter().enumerate().map(|(row, text)| {
            let Some(patterns) = read_patterns(&args[1], row)? else { return Ok(None) };
            let text = text.map(|text| matcher.fold(text));
            let mut result = Some(needs_all);
            for pattern in patterns.as_string::<i32>() {
                match matcher.test(text.as_deref(), pattern)? {
                    Some(matches) if (matches != is_negated) != needs_all => return Ok(Some(!needs_all)),
                    Some(_) => {}
                    None => result = None,
                }
            }
            Ok(result)
        });
        Ok(Arc::new(results.collect::<Result<BooleanArray>>()?))
    })
}

/// Returns the patterns of a row. A literal or a parameter is still text.
fn read_patterns(column: &ArrayRef, row: usize) -> Result<Option<ArrayRef>> {
    if column.data_type().is_null() || column.is_null(row) {
        return Ok(None);
    }
    if let Some(lists) = column.as_list_opt::<i32>() {
        return Ok(Some(cast(&lists.value(row), &DataType::Utf8)?));
    }
    let text = cast(&column.slice(row, 1), &DataType::Utf8)?;
    let literal = ArrayLiteral::parse(text.as_string::<i32>().value(0)).map_err(to_datafusion)?;
    Ok(Some(Arc::new(StringArray::from(literal.elements))))
}

/// Compares texts with patterns, and counts its steps to notice a cancellation.
struct LikeMatcher {
    ignores_case: bool,
    steps: usize,
}

impl LikeMatcher {
    fn new(ignores_case: bool) -> Self {
        Self { ignores_case, steps: 0 }
    }

    /// Converts a text to lower case for ILIKE. Each character stays one character.
    fn fold<'a>(&self, text: &'a str) -> Cow<'a, str> {
        if !self.ignores_case {
            return text.into();
        }
        text.chars().flat_map(|letter| letter.to_lowercase().next()).collect::<String>().into()
    }

    /// Returns whether a folded text matches a pattern, or `None` if either is NULL.
    fn test(&mut self, text: Option<impl AsRef<str>>, pattern: Option<&str>) -> Result<Option<bool>> {
        let (Some(text), Some(pattern)) = (text, pattern) else { return Ok(None) };
        let pattern = self.fold(pattern);
        let mut pattern = pattern.chars();
        let mut text = text.as_ref().chars();

        // After a mismatch, the last `%` takes one more character. The earlier ones never need to.
        let mut after_percent = None;
        loop {
            self.steps += 1;
            if self.steps.is_multiple_of(STEPS_PER_CHECK) {
                check_cancelled()?;
            }
            let is_equal = match pattern.next() {
                Some('%') if pattern.as_str().is_empty() => return Ok(Some(true)),
                Some('%') => {
                    after_percent = Some((pattern.clone(), text.clone()));
                    true
                }
                Some('_') => text.next().is_some(),
                Some('\\') => text.next() == pattern.next().or(Some('\\')),
                Some(letter) => text.next() == Some(letter),
                None if text.as_str().is_empty() => return Ok(Some(true)),
                None => false,
            };
            if !is_equal {
                let Some((rest_of_pattern, rest_of_text)) = &mut after_percent else { return Ok(Some(false)) };
                if rest_of_text.next().is_none() {
                    return Ok(Some(false));
                }
                pattern = rest_of_pattern.clone();
                text = rest_of_text.clone();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use arrow::compute::kernels::comparison::{ilike, like};
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn patterns_match_as_in_arrow(text in r"[abÄä%\\\n]{0,6}", pattern in r"([aBä%%_]|\\[a%_\\]){0,5}") {
            for ignores_case in [false, true] {
                let [texts, patterns] = [&text, &pattern].map(|value| StringArray::from(vec![value.as_str()]));
                let expected = if ignores_case { ilike(&texts, &patterns) } else { like(&texts, &patterns) }.unwrap();
                let mut matcher = LikeMatcher::new(ignores_case);
                let matches = matcher.test(Some(matcher.fold(&text)), Some(&pattern)).unwrap();
                prop_assert_eq!(matches, Some(expected.value(0)));
            }
        }
    }
}
