//! Evaluates one range condition on a column exactly: for a whole block from its statistics, or otherwise row by row.

use std::ops::Range;

use arrow::array::{Array, ArrayRef};
use arrow::buffer::BooleanBuffer;
use model::scan::ColumnFilter;
use model::{DataType, Value};

use crate::block::Statistics;
use crate::codec::natives;
use crate::vnode::read::view::less;

/// Whether none, some or all rows of a block satisfy a condition. `Some` means that the rows must be checked
/// individually.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    None,
    Some,
    All,
}

/// Evaluates a condition against a block's statistics. `statistics` is `None` if every cell is NULL.
pub(crate) fn verdict(filter: &ColumnFilter, statistics: Option<&Statistics>, rows: usize) -> Verdict {
    let Some(statistics) = statistics else { return Verdict::None };
    if !statistics.usable() || statistics.nan {
        return Verdict::Some;
    }
    let (Some(least), Some(most)) = (&statistics.min, &statistics.max) else {
        return if statistics.count == 0 { Verdict::None } else { Verdict::Some };
    };
    let known = |bound: &Option<Value>| bound.as_ref().is_none_or(|bound| same_kind(bound, least));
    if !known(&filter.min) || !known(&filter.max) {
        return Verdict::Some;
    }
    let below = |value: &Value| filter.min.as_ref().is_some_and(|min| less(value, min));
    let above = |value: &Value| filter.max.as_ref().is_some_and(|max| less(max, value));
    if below(most) || above(least) {
        Verdict::None
    } else if statistics.count as usize == rows && !below(least) && !above(most) {
        Verdict::All
    } else {
        Verdict::Some
    }
}

fn same_kind(a: &Value, b: &Value) -> bool {
    std::mem::discriminant(a) == std::mem::discriminant(b)
}

/// Returns a bitmap of the cells that satisfy a condition. NULL never does, and NaN is greater than every number.
pub(crate) fn mask(filter: &ColumnFilter, cells: &ArrayRef, data_type: DataType) -> BooleanBuffer {
    let found = match data_type {
        DataType::TinyInt => longs(filter, &natives::<i8>(cells)),
        DataType::SmallInt => longs(filter, &natives::<i16>(cells)),
        DataType::Int => longs(filter, &natives::<i32>(cells)),
        DataType::UTinyInt => longs(filter, &natives::<u8>(cells)),
        DataType::USmallInt => longs(filter, &natives::<u16>(cells)),
        DataType::UInt => longs(filter, &natives::<u32>(cells)),
        DataType::UBigInt => counts(filter, &natives::<u64>(cells)),
        DataType::Float => floats(filter, &natives::<f32>(cells)),
        DataType::Double => floats(filter, &natives::<f64>(cells)),
        _ => longs(filter, &natives::<i64>(cells)),
    };
    match cells.nulls() {
        Some(nulls) => &found & nulls.inner(),
        None => found,
    }
}

/// Returns a bitmap of the integers that satisfy a condition. Unlike [`mask`], it does not handle NULLs.
pub(crate) fn longs<T: Copy + Into<i64>>(filter: &ColumnFilter, all: &[T]) -> BooleanBuffer {
    let bound = |bound: &Option<Value>, open: i64| match bound {
        Some(Value::Int(bound)) => *bound,
        // The column is an unsigned type of at most 32 bits, so a bound that exceeds `i64` is above all its values.
        Some(Value::UInt(bound)) => i64::try_from(*bound).unwrap_or(i64::MAX),
        _ => open,
    };
    let (min, max) = (bound(&filter.min, i64::MIN), bound(&filter.max, i64::MAX));
    BooleanBuffer::collect_bool(all.len(), |row| (min..=max).contains(&all[row].into()))
}

fn counts(filter: &ColumnFilter, all: &[u64]) -> BooleanBuffer {
    let bound = |bound: &Option<Value>, open: u64| match bound {
        Some(Value::UInt(bound)) => *bound,
        _ => open,
    };
    let (min, max) = (bound(&filter.min, 0), bound(&filter.max, u64::MAX));
    BooleanBuffer::collect_bool(all.len(), |row| (min..=max).contains(&all[row]))
}

/// Returns a bitmap of the floats that satisfy a condition. Unlike [`mask`], it does not handle NULLs.
pub(crate) fn floats<T: Copy + Into<f64>>(filter: &ColumnFilter, all: &[T]) -> BooleanBuffer {
    let bound = |bound: &Option<Value>, open: f64| match bound {
        Some(Value::Float(bound)) => *bound,
        _ => open,
    };
    let (min, max) = (bound(&filter.min, f64::NEG_INFINITY), bound(&filter.max, f64::INFINITY));
    let nan = filter.max.is_none();
    BooleanBuffer::collect_bool(all.len(), |row| {
        let value: f64 = all[row].into();
        (min <= value && value <= max) || (nan && value.is_nan())
    })
}

/// Narrows the row ranges of each series to the rows that are set in `mask`. The first bit of `mask` is for row
/// `offset`.
pub(crate) fn keep(rows: Vec<(u32, Range<usize>)>, mask: &BooleanBuffer, offset: usize) -> Vec<(u32, Range<usize>)> {
    let parts = |(sid, rows): (u32, Range<usize>)| {
        let slices: Vec<(usize, usize)> = mask.slice(rows.start - offset, rows.len()).set_slices().collect();
        slices.into_iter().map(move |(start, end)| (sid, rows.start + start..rows.start + end))
    };
    rows.into_iter().flat_map(parts).collect()
}
