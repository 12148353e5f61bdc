//! Evaluates `x = ANY(array)` and long `x IN (…)` lists with a hash set that is built once.
//!
//! [`in_set_expr`] handles lists that are known at planning time. The planner substitutes it for the expression
//! (`sql_query::plan::coerce`), so it cannot be called by name from SQL. `pg_any` handles all other arrays.

use std::collections::HashSet;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, BooleanBuilder, make_comparator};
use arrow::compute::{CastOptions, SortOptions, cast, cast_with_options, filter, is_null, or};
use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::hash_utils::{RandomState, with_hashes};
use datafusion::common::{Result, ScalarValue, exec_err};
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::simplify::{ExprSimplifyResult, SimplifyContext};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use model::fast_hash::FastMap;

use super::parse_array;
use crate::normal_form::normalize_values;
use crate::pg::casts::text::value_to_text;
use crate::pg::scalar::Call;
use sql_context::memory::query_context::check_cancelled;

/// A hash set of the values of a list.
struct ValueSet {
    values: ArrayRef,
    state: RandomState,
    /// Maps each hash to the index in `values` of one value with that hash. Further values with the same hash are found
    /// by following the indexes in `next`, until an entry points to itself.
    first: FastMap<u64, u32>,
    next: Vec<u32>,
    /// A hash of the whole list, used to compare and name sets cheaply. Equal lists have equal fingerprints.
    fingerprint: u64,
    /// The smallest and the largest value in the set, or `None` if it has no value other than NULL.
    bounds: Option<(ScalarValue, ScalarValue)>,
}

impl ValueSet {
    fn new(values: ArrayRef) -> Result<Self> {
        let state = RandomState::default();
        let mut first = FastMap::default();
        let mut next = (0..values.len() as u32).collect::<Vec<_>>();
        let valid = || (0..values.len()).filter(|at| values.is_valid(*at));
        let mark = with_hashes([values.as_ref()], &state, |hashes| {
            for at in valid() {
                if let Some(before) = first.insert(hashes[at], at as u32) {
                    next[at] = before;
                }
            }
            Ok(hashes.iter().fold(values.len() as u64, |mark, hash| mark.rotate_left(5) ^ hash))
        })?;
        let order = make_comparator(&values, &values, SortOptions::default())?;
        let least = valid().min_by(|a, b| order(*a, *b));
        let greatest = valid().max_by(|a, b| order(*a, *b));
        let ends = match least.zip(greatest) {
            Some((least, greatest)) => {
                Some((ScalarValue::try_from_array(&values, least)?, ScalarValue::try_from_array(&values, greatest)?))
            }
            None => None,
        };
        Ok(Self { values, state, first, next, fingerprint: mark, bounds: ends })
    }

    /// Tests each value of `probes` for membership. The result is NULL if the value is NULL, or if it is not found and
    /// the list contains a NULL.
    fn contains(&self, probes: &ArrayRef) -> Result<BooleanArray> {
        let probes = if probes.data_type() == self.values.data_type() {
            Arc::clone(probes)
        } else {
            cast(probes, self.values.data_type())?
        };
        let same = make_comparator(&probes, &self.values, SortOptions::default())?;
        let otherwise = (self.values.null_count() == 0).then_some(false);
        with_hashes([probes.as_ref()], &self.state, |hashes| {
            let contains_row = |(at, hash): (usize, &u64)| {
                if probes.is_null(at) {
                    return None;
                }
                let mut place = self.first.get(hash).copied();
                while let Some(here) = place {
                    if same(at, here as usize).is_eq() {
                        return Some(true);
                    }
                    let next = self.next[here as usize];
                    place = (next != here).then_some(next);
                }
                otherwise
            };
            Ok(hashes.iter().enumerate().map(contains_row).collect())
        })
    }
}

/// A scalar function that tests whether its argument is in a constant list.
struct InSet {
    set: Arc<ValueSet>,
    signature: Signature,
}

/// Builds an expression that tests whether `expr`, of type `data_type`, is in the list `values`. Returns `None` if the
/// types cannot be compared directly.
pub fn in_set_expr(expr: &Expr, data_type: &DataType, values: &ArrayRef) -> Result<Option<Expr>> {
    let values = match values.data_type() {
        same if same == data_type && !data_type.is_floating() && !data_type.is_nested() => Arc::clone(values),
        other if data_type.is_integer() && other.is_integer() => {
            // A value that does not fit the type cannot equal any value of that type, so it is dropped.
            let fitting = cast_with_options(values, data_type, &CastOptions { safe: true, ..CastOptions::default() })?;
            let kept = or(&arrow::compute::is_not_null(&fitting)?, &is_null(values)?)?;
            filter(&fitting, &kept)?
        }
        _ => return Ok(None),
    };
    Ok(Some(in_set_function(values)?.call(vec![expr.clone()])))
}

/// Returns the function that tests whether its argument is one of `values`.
pub(crate) fn in_set_function(values: ArrayRef) -> Result<ScalarUDF> {
    let set = Arc::new(ValueSet::new(values)?);
    Ok(ScalarUDF::from(InSet { set, signature: Signature::any(1, Volatility::Immutable) }))
}

/// Reverses [`in_set_function`].
pub(crate) fn listed_values(function: &ScalarUDF) -> Option<&ArrayRef> {
    Some(&function.inner().downcast_ref::<InSet>()?.set.values)
}

/// If `call` is a test `x IN (list)` built by [`in_set_expr`], returns `x` and the values of the list.
pub fn in_set_values(call: &ScalarFunction) -> Option<(&Expr, &ArrayRef)> {
    Some((call.args.first()?, listed_values(&call.func)?))
}

/// If `call` is a test `x IN (list)` built by [`in_set_expr`], returns `x` and the smallest and largest value of the
/// list.
pub fn in_set_bounds(call: &ScalarFunction) -> Option<(&Expr, &ScalarValue, &ScalarValue)> {
    let (least, greatest) = call.func.inner().downcast_ref::<InSet>()?.set.bounds.as_ref()?;
    Some((call.args.first()?, least, greatest))
}

impl std::fmt::Debug for InSet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Listed({} values)", self.set.values.len())
    }
}

impl PartialEq for InSet {
    fn eq(&self, other: &Self) -> bool {
        let same = || self.set.fingerprint == other.set.fingerprint && *self.set.values == *other.set.values;
        Arc::ptr_eq(&self.set, &other.set) || same()
    }
}

impl Eq for InSet {}

impl Hash for InSet {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.set.fingerprint.hash(state);
    }
}

impl ScalarUDFImpl for InSet {
    fn name(&self) -> &'static str {
        "pg_listed"
    }

    /// Returns the column name of this `IN` test in a plan. It includes a hash of the list, so that tests of one
    /// expression against different lists get different names.
    fn schema_name(&self, args: &[Expr]) -> Result<String> {
        let operand = args.iter().map(|arg| arg.schema_name().to_string()).collect::<String>();
        Ok(format!("{operand} in {} values {:x}", self.set.values.len(), self.set.fingerprint))
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Boolean)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        match args.args.first() {
            Some(ColumnarValue::Array(probes)) => Ok(ColumnarValue::Array(Arc::new(self.set.contains(probes)?))),
            Some(ColumnarValue::Scalar(probe)) => {
                let found = self.set.contains(&probe.to_array()?)?;
                Ok(ColumnarValue::Scalar(ScalarValue::try_from_array(&found, 0)?))
            }
            None => exec_err!("list membership test is missing its argument"),
        }
    }
}

/// The function behind `x = ANY(array)`. The array is a list or an array literal such as `{a,b}`. Values are compared
/// as text.
#[derive(Debug, PartialEq, Eq, Hash)]
struct AnyFunction {
    signature: Signature,
}

/// Returns the function `pg_any(x, array)`.
pub(crate) fn function() -> ScalarUDF {
    ScalarUDF::from(AnyFunction { signature: Signature::any(2, Volatility::Stable) })
}

impl ScalarUDFImpl for AnyFunction {
    fn name(&self) -> &'static str {
        "pg_any"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Boolean)
    }

    /// Switches to a hash set if the array has become a constant during optimization, as `string_to_array('1,2',
    /// ',')::int[]` does.
    fn simplify(&self, args: Vec<Expr>, info: &SimplifyContext) -> Result<ExprSimplifyResult> {
        if let [probe, Expr::Literal(ScalarValue::List(list), _)] = args.as_slice()
            && list.is_valid(0)
            && !list.value(0).is_empty()
            && let Some(known) = in_set_expr(probe, &info.get_data_type(probe)?, &list.value(0))?
        {
            return Ok(ExprSimplifyResult::Simplified(known));
        }
        Ok(ExprSimplifyResult::Original(args))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let call = Call::from_args(&args);
        let [probes, arrays] = args.args.as_slice() else { return exec_err!("= ANY requires a value and an array") };
        let count = args.number_rows;
        let probes = normalize_values(&probes.to_array(count)?);
        let mut found = BooleanBuilder::with_capacity(count);
        let mut members = None;
        for row in 0..count {
            check_cancelled()?;
            let here = match arrays {
                ColumnarValue::Array(arrays) => ElementSet::from_array(&call, arrays, row)?,
                // A constant array is converted only once for all rows.
                ColumnarValue::Scalar(array) => match members.take() {
                    Some(known) => known,
                    None => ElementSet::from_array(&call, &array.to_array()?, 0)?,
                },
            };
            found.append_option(here.contains(value_to_text(&call, &probes, &args.arg_fields[0], row)?));
            members = Some(here);
        }
        Ok(ColumnarValue::Array(Arc::new(found.finish())))
    }
}

/// The elements of one array, as a set of their text forms.
struct ElementSet {
    /// The text of each element that is not NULL, or `None` if the array itself is NULL.
    texts: Option<HashSet<String>>,
    has_null: bool,
}

impl ElementSet {
    fn from_array(call: &Call<'_>, arrays: &ArrayRef, row: usize) -> Result<Self> {
        let members: Vec<Option<String>> = match arrays.data_type() {
            _ if arrays.is_null(row) || arrays.data_type().is_null() => {
                return Ok(Self { texts: None, has_null: false });
            }
            DataType::Utf8 => parse_array(arrays.as_string::<i32>().value(row))?,
            _ => {
                let Some(lists) = super::as_list_array(arrays)? else {
                    return Ok(Self { texts: None, has_null: false });
                };
                let values = normalize_values(&lists.value(row));
                let item = element_field(arrays);
                (0..values.len()).map(|at| value_to_text(call, &values, &item, at)).collect::<Result<_>>()?
            }
        };
        let has_null = members.contains(&None);
        Ok(Self { texts: Some(members.into_iter().flatten().collect()), has_null })
    }

    fn contains(&self, probe: Option<String>) -> Option<bool> {
        let texts = self.texts.as_ref()?;
        match probe {
            Some(probe) if texts.contains(&probe) => Some(true),
            Some(_) => (!self.has_null).then_some(false),
            None => (texts.is_empty() && !self.has_null).then_some(false),
        }
    }
}

/// Returns the field that describes an array's elements.
fn element_field(arrays: &ArrayRef) -> FieldRef {
    match arrays.data_type() {
        DataType::List(item) => Arc::clone(item),
        _ => Arc::new(Field::new("item", DataType::Utf8, true)),
    }
}

#[cfg(test)]
mod tests {
    use arrow::array::{Int32Array, Int64Array, StringArray};
    use datafusion::logical_expr::col;

    use super::*;

    fn test_membership(values: ArrayRef, probes: ArrayRef) -> Vec<Option<bool>> {
        let found = ValueSet::new(values).expect("a set").contains(&probes).expect("answers");
        found.iter().collect()
    }

    #[test]
    fn set_membership_follows_null_semantics() {
        let probes: ArrayRef = Arc::new(Int32Array::from(vec![Some(7), Some(8), None]));
        let values = |values: Vec<Option<i32>>| Arc::new(Int32Array::from(values)) as ArrayRef;
        assert_eq!(
            test_membership(values(vec![Some(7), Some(7), Some(9)]), Arc::clone(&probes)),
            [Some(true), Some(false), None]
        );
        assert_eq!(test_membership(values(vec![Some(7), None]), Arc::clone(&probes)), [Some(true), None, None]);
        assert_eq!(test_membership(values(vec![None]), probes), [None, None, None]);
        let texts: ArrayRef = Arc::new(StringArray::from_iter_values((0..5000).map(|n| n.to_string())));
        let probes: ArrayRef = Arc::new(StringArray::from(vec!["0", "4999", "5000", "", "00"]));
        let found = [true, true, false, false, false].map(Some);
        assert_eq!(test_membership(texts, probes), found);
    }

    #[test]
    fn unrepresentable_numbers_never_match() {
        let big = Int64Array::from(vec![Some(5), Some(1 << 32 | 5), None]);
        let call =
            in_set_expr(&col("a"), &DataType::Int32, &(Arc::new(big) as _)).expect("a set").expect("both are integers");
        let Expr::ScalarFunction(call) = call else { panic!("{call:?}") };
        let (_, values) = in_set_values(&call).expect("its list");
        assert_eq!(values.as_ref(), &Int32Array::from(vec![Some(5), None]));
        assert!(in_set_expr(&col("a"), &DataType::Utf8, values).expect("no fault").is_none());
    }
}
