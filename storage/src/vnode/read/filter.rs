//! Evaluates one condition on a column exactly: for a whole block from its statistics, or otherwise row by row.

use std::cmp::Ordering::Less;
use std::ops::Range;

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::buffer::BooleanBuffer;
use model::scan::{ColumnFilter, ValueTest};
use model::{DataType, Value};

use crate::block::{ColumnMeta, Header};
use crate::codec::{CodedTexts, native_values};
use crate::vnode::read::cells::{ColumnView, widen_to_i64};
use crate::vnode::read::kernels::test_values;
use crate::vnode::read::view::is_less;

/// Whether none, some or all rows of a block satisfy a condition. `Some` means that the rows must be checked
/// individually.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum BlockMatch {
    None,
    Some,
    All,
}

impl BlockMatch {
    const fn negate(self) -> Self {
        match self {
            Self::None => Self::All,
            Self::Some => Self::Some,
            Self::All => Self::None,
        }
    }
}

/// Evaluates a condition against a block's statistics. An absent cell counts as NULL.
pub(crate) fn match_header(header: &Header, filter: &ColumnFilter) -> BlockMatch {
    let match_value = |value: &Value| match_range(header, &ColumnFilter::equal_to(filter.column, value));
    match &filter.test {
        ValueTest::Range | ValueTest::Indexed => match_range(header, filter),
        ValueTest::OneOf(values) | ValueTest::IndexedOneOf(values) => {
            // If any value is within the block's bounds, then so is the first that is not below them.
            let least = header.column(filter.column).and_then(|column| column.statistics.min.as_ref());
            let first = least.map_or(0, |least| values.partition_point(|value| is_less(value, least)));
            values.get(first).or(values.last()).map_or(BlockMatch::None, match_value)
        }
        ValueTest::NoneOf(values) => {
            values.iter().map(|value| match_value(value).negate()).fold(match_range(header, filter), Ord::min)
        }
        ValueTest::Null => match_range(header, filter).negate(),
        ValueTest::Outside(ranges) => ranges
            .iter()
            .map(|range| match_range(header, &ColumnFilter::within(filter.column, *range)).negate())
            .min()
            .unwrap_or(BlockMatch::All),
        ValueTest::Extreme { .. } | ValueTest::FoldedRange => BlockMatch::All,
    }
}

/// Evaluates only the bounds of a condition. Without any, they select all values but NULL.
fn match_range(header: &Header, filter: &ColumnFilter) -> BlockMatch {
    let Some(ColumnMeta { statistics, .. }) = header.column(filter.column) else { return BlockMatch::None };
    if statistics.nan {
        return BlockMatch::Some;
    }
    let (Some(least), Some(most)) = (&statistics.min, &statistics.max) else {
        return if statistics.count == 0 { BlockMatch::None } else { BlockMatch::Some };
    };
    let known = |bound: &Option<Value>| bound.as_ref().is_none_or(|bound| same_kind(bound, least));
    if !known(&filter.min) || !known(&filter.max) {
        return BlockMatch::Some;
    }
    let below = |value: &Value| filter.min.as_ref().is_some_and(|min| is_less(value, min));
    let above = |value: &Value| filter.max.as_ref().is_some_and(|max| is_less(max, value));
    if below(most) || above(least) {
        BlockMatch::None
    } else if statistics.count as usize == header.rows && !below(least) && !above(most) {
        BlockMatch::All
    } else {
        BlockMatch::Some
    }
}

fn same_kind(a: &Value, b: &Value) -> bool {
    // A decimal does not tell its scale.
    std::mem::discriminant(a) == std::mem::discriminant(b) && !matches!(a, Value::Decimal(_))
}

/// Returns a bitmap of the cells that satisfy a condition. NaN is greater than every number.
pub(crate) fn mask(filter: &ColumnFilter, cells: &ArrayRef, data_type: DataType) -> BooleanBuffer {
    let valid = cells.nulls().map(|nulls| nulls.inner());
    if let Some(values) = as_long_list(filter) {
        if data_type.is_text() {
            let texts = cells.as_string::<i32>();
            return mask_members(texts.len(), valid, |row| texts.value(row), |text| has_text(values, text.as_bytes()));
        }
        if let ColumnView::Longs(longs, _) = ColumnView::from_array(&widen_to_i64(cells, data_type)) {
            return mask_listed_integers(values, longs, valid);
        }
    }
    apply_test(filter, cells.len(), valid, |filter| match data_type {
        DataType::Bool => {
            let [of_false, of_true] = [false, true]
                .map(|value| Some(Value::Bool(value)))
                .map(|value| filter.min <= value && (filter.max.is_none() || value <= filter.max));
            cells.as_boolean().values().iter().map(|value| if value { of_true } else { of_false }).collect()
        }
        DataType::TinyInt => mask_signed(filter, &native_values::<i8>(cells)),
        DataType::SmallInt => mask_signed(filter, &native_values::<i16>(cells)),
        DataType::Int | DataType::Date => mask_signed(filter, &native_values::<i32>(cells)),
        DataType::UTinyInt => mask_signed(filter, &native_values::<u8>(cells)),
        DataType::USmallInt => mask_signed(filter, &native_values::<u16>(cells)),
        DataType::UInt => mask_signed(filter, &native_values::<u32>(cells)),
        DataType::UBigInt => mask_unsigned(filter, &native_values::<u64>(cells)),
        DataType::Float => mask_floats(filter, &native_values::<f32>(cells)),
        DataType::Double => mask_floats(filter, &native_values::<f64>(cells)),
        DataType::Decimal(..) => mask_decimals(filter, &native_values::<i128>(cells)),
        _ if data_type.is_text() => cells
            .as_string::<i32>()
            .iter()
            .map(|text| matches_text(filter, text.unwrap_or_default().as_bytes()))
            .collect(),
        _ => mask_signed(filter, &native_values::<i64>(cells)),
    })
}

/// Returns the values of a list that is faster to search than to compare with a column one by one.
pub(crate) fn as_long_list(filter: &ColumnFilter) -> Option<&[Value]> {
    const COMPARED_VALUES_MAX: usize = if cfg!(test) { 1 } else { 8 };
    filter.list_values().filter(|values| values.len() > COMPARED_VALUES_MAX)
}

/// Returns a bitmap of the integers that are among the ascending `values`.
pub(crate) fn mask_listed_integers(values: &[Value], all: &[i64], valid: Option<&BooleanBuffer>) -> BooleanBuffer {
    let to_integer = |value: &Value| match value {
        Value::Int(number) => Some(*number),
        Value::UInt(number) => i64::try_from(*number).ok(),
        _ => None,
    };

    // Of a list of ascending keys, often only one is within the range of these cells.
    let range = model::TimeRange::covering(all.iter().copied());
    let numbers: Vec<i64> = values.iter().filter_map(to_integer).filter(|number| range.contains(*number)).collect();
    if let [only] = numbers[..] {
        let members = test_values(all, move |number| number == only);
        return valid.into_iter().fold(members, |members, valid| &members & valid);
    }
    mask_members(all.len(), valid, |row| all[row], |number| numbers.binary_search(&number).is_ok())
}

/// Returns a bitmap of the valid cells for which `is_member` holds. It is called once for equal neighbours.
fn mask_members<T: Copy + PartialEq>(
    rows: usize,
    valid: Option<&BooleanBuffer>,
    read_cell: impl Fn(usize) -> T,
    is_member: impl Fn(T) -> bool,
) -> BooleanBuffer {
    let mut previous = None;
    let members = BooleanBuffer::collect_bool(rows, |row| match (read_cell(row), previous) {
        (cell, Some((known, verdict))) if cell == known => verdict,
        (cell, _) => previous.insert((cell, is_member(cell))).1,
    });
    valid.into_iter().fold(members, |members, valid| &members & valid)
}

/// Returns whether a text is among the ascending `values`.
fn has_text(values: &[Value], text: &[u8]) -> bool {
    let compare = |value: &Value| if let Value::Text(listed) = value { listed.as_bytes().cmp(text) } else { Less };
    values.binary_search_by(compare).is_ok()
}

/// Evaluates a condition on `rows` cells. `mask_range` evaluates a range, and may return anything for NULL.
pub(crate) fn apply_test(
    filter: &ColumnFilter,
    rows: usize,
    valid: Option<&BooleanBuffer>,
    mask_range: impl Fn(&ColumnFilter) -> BooleanBuffer,
) -> BooleanBuffer {
    let mask_any = |values: &[Value]| {
        values.iter().fold(BooleanBuffer::new_unset(rows), |any, value| {
            &any | &mask_range(&ColumnFilter::equal_to(filter.column, value))
        })
    };
    let apply_valid = |found: BooleanBuffer| valid.into_iter().fold(found, |found, valid| &found & valid);
    let found = match &filter.test {
        ValueTest::Range | ValueTest::Indexed => mask_range(filter),
        ValueTest::OneOf(values) | ValueTest::IndexedOneOf(values) => mask_any(values),
        ValueTest::NoneOf(values) => !&mask_any(values),
        ValueTest::Null => return valid.map_or_else(|| BooleanBuffer::new_unset(rows), |valid| !valid),
        ValueTest::Outside(ranges) => {
            let mask_inside = |range| apply_valid(mask_range(&ColumnFilter::within(filter.column, range)));
            return !&ranges.iter().fold(BooleanBuffer::new_unset(rows), |any, range| &any | &mask_inside(*range));
        }
        ValueTest::Extreme { .. } | ValueTest::FoldedRange => return BooleanBuffer::new_set(rows),
    };
    apply_valid(found)
}

/// Evaluates a condition once for each entry of a dictionary.
pub(crate) fn mask_texts(filter: &ColumnFilter, texts: &CodedTexts) -> BooleanBuffer {
    let is_among = |values: &[Value], text: &[u8]| {
        values.iter().any(|value| matches!(value, Value::Text(listed) if listed.as_bytes() == text))
    };
    match &filter.test {
        ValueTest::Range | ValueTest::Indexed => texts.test(|text| matches_text(filter, text)),
        ValueTest::OneOf(values) | ValueTest::IndexedOneOf(values) => texts.test(|text| has_text(values, text)),
        ValueTest::NoneOf(values) => texts.test(|text| !is_among(values, text)),
        ValueTest::Null => !&texts.test(|_| true),
        ValueTest::FoldedRange => texts.test(|_| true),
        ValueTest::Outside(_) | ValueTest::Extreme { .. } => unreachable!("these tests are only for times"),
    }
}

/// Returns a bitmap of the integers that satisfy a condition. Unlike [`mask`], it does not handle NULLs.
pub(crate) fn mask_signed<T: Copy + Into<i64>>(filter: &ColumnFilter, values: &[T]) -> BooleanBuffer {
    let bound = |bound: &Option<Value>, open: i64| match bound {
        Some(Value::Int(bound)) => *bound,
        // The column is an unsigned type of at most 32 bits, so a bound that exceeds `i64` is above all its values.
        Some(Value::UInt(bound)) => i64::try_from(*bound).unwrap_or(i64::MAX),
        _ => open,
    };
    let min = bound(&filter.min, i64::MIN);
    let max = bound(&filter.max, i64::MAX);
    test_values(values, move |value| (min <= value.into()) & (value.into() <= max))
}

fn mask_decimals(filter: &ColumnFilter, values: &[i128]) -> BooleanBuffer {
    let bound = |bound: &Option<Value>, open: i128| if let Some(Value::Decimal(bound)) = bound { *bound } else { open };
    let min = bound(&filter.min, i128::MIN);
    let max = bound(&filter.max, i128::MAX);
    test_values(values, move |value| (min <= value) & (value <= max))
}

/// Returns whether a text is within the bounds of a condition.
fn matches_text(filter: &ColumnFilter, text: &[u8]) -> bool {
    !matches!(&filter.min, Some(Value::Text(min)) if text < min.as_bytes())
        && !matches!(&filter.max, Some(Value::Text(max)) if text > max.as_bytes())
}

/// Returns whether a scan applies the inexact filters on a column of this type to each row, and not only to blocks.
pub(crate) fn is_filtered_by_row(data_type: DataType) -> bool {
    data_type.is_integer() || data_type.is_text() || matches!(data_type, DataType::Date | DataType::Decimal(..))
}

fn mask_unsigned(filter: &ColumnFilter, values: &[u64]) -> BooleanBuffer {
    let bound = |bound: &Option<Value>, open: u64| match bound {
        Some(Value::UInt(bound)) => *bound,
        _ => open,
    };
    let min = bound(&filter.min, 0);
    let max = bound(&filter.max, u64::MAX);
    test_values(values, move |value| (min <= value) & (value <= max))
}

/// Returns a bitmap of the floats that satisfy a condition. Unlike [`mask`], it does not handle NULLs.
pub(crate) fn mask_floats<T: Copy + Into<f64>>(filter: &ColumnFilter, values: &[T]) -> BooleanBuffer {
    let bound = |bound: &Option<Value>, open: f64| match bound {
        Some(Value::Float(bound)) => *bound,
        _ => open,
    };
    let min = bound(&filter.min, f64::NEG_INFINITY);
    let max = bound(&filter.max, f64::INFINITY);
    let nan = filter.max.is_none();
    test_values(values, move |value| {
        let value: f64 = value.into();
        (min <= value) & (value <= max) | nan & value.is_nan()
    })
}

/// Narrows the row ranges of each series to the rows that are set in `mask`. The first bit of `mask` is for row
/// `offset`.
pub(crate) fn apply_mask(
    rows: Vec<(u32, Range<usize>)>,
    mask: &BooleanBuffer,
    offset: usize,
) -> Vec<(u32, Range<usize>)> {
    let parts = |(sid, rows): (u32, Range<usize>)| {
        let slices: Vec<(usize, usize)> = mask.slice(rows.start - offset, rows.len()).set_slices().collect();
        slices.into_iter().map(move |(start, end)| (sid, rows.start + start..rows.start + end))
    };
    rows.into_iter().flat_map(parts).collect()
}
