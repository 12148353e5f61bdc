//! Streaming window functions that assign each row the number of its SESSION, EVENT, COUNT or STATE window. The numbers
//! ascend within a partition. A row that is in no window gets NULL.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Int64Array, Int64Builder, make_comparator};
use arrow::buffer::NullBuffer;
use arrow::compute::{SortOptions, cast, concat};
use arrow::datatypes::{DataType, Int64Type};
use datafusion::common::Result;

use super::{Walk, Walker, constant};
use crate::functions::numbers;

/// Returns the streaming window functions that assign rows to windows.
pub(super) fn all() -> [Walker; 4] {
    let number = |_: &DataType| Some(DataType::Int64);
    [
        Walker::new("__session", 2, number, sessions),
        Walker::new("__event_window", 3, number, events),
        Walker::new("__count_window", 2, number, counted),
        Walker::new("__state_window", 3, number, |first| {
            Ok(Box::new(States { extend: constant(&first[1])?, ..States::default() }))
        }),
    ]
}

/// Creates the evaluator for SESSION windows. Its arguments are the row's timestamp and the latest timestamp at which
/// the next row would still be in the same window.
fn sessions(_: &[ArrayRef]) -> Result<Box<dyn Walk>> {
    let (mut window, mut reach) = (0, i64::MAX);
    Ok(Box::new(move |arguments: &[ArrayRef]| {
        let (times, reaches) = (numbers::<Int64Type>(&arguments[0])?, numbers::<Int64Type>(&arguments[1])?);
        let windows = times.values().iter().zip(reaches.values()).map(|(time, next)| {
            window += i64::from(*time > reach);
            reach = *next;
            window
        });
        Ok(Arc::new(Int64Array::from_iter_values(windows)) as ArrayRef)
    }))
}

/// Creates the evaluator for EVENT_WINDOW. Its arguments are `(time, starts, ends)`. The last window gets a number even
/// if it never ends.
fn events(_: &[ArrayRef]) -> Result<Box<dyn Walk>> {
    let (mut window, mut open) = (0, false);
    Ok(Box::new(move |arguments: &[ArrayRef]| {
        let (starts, ends) = (cast(&arguments[1], &DataType::Boolean)?, cast(&arguments[2], &DataType::Boolean)?);
        let windows = starts.as_boolean().iter().zip(ends.as_boolean()).map(|(starts, ends)| {
            let inside = open || starts == Some(true);
            window += i64::from(inside && !open);
            open = inside && ends != Some(true);
            inside.then_some(window)
        });
        Ok(Arc::new(windows.collect::<Int64Array>()) as ArrayRef)
    }))
}

/// Creates the evaluator for COUNT_WINDOW. Its arguments are `(time, rows per window)`. Windows are numbered from 0.
fn counted(first: &[ArrayRef]) -> Result<Box<dyn Walk>> {
    let (size, mut seen) = (constant(&first[1])?.max(1), 0);
    Ok(Box::new(move |arguments: &[ArrayRef]| {
        let rows = seen..seen + arguments[0].len() as i64;
        seen = rows.end;
        Ok(Arc::new(Int64Array::from_iter_values(rows.map(|row| row / size))) as ArrayRef)
    }))
}

/// The evaluator for STATE_WINDOW. Its arguments are `(time, EXTEND, states …)`. A row with a NULL state is assigned to
/// a window only when the next row without NULL states arrives.
#[derive(Default)]
struct States {
    extend: i64,
    window: i64,
    /// The states of the last row that had no NULL state, each as an array of one value.
    last: Option<Vec<ArrayRef>>,
    waiting: usize,
}

impl Walk for States {
    fn rows(&mut self, arguments: &[ArrayRef]) -> Result<ArrayRef> {
        let mut states = arguments[2..].to_vec();
        for (state, last) in states.iter_mut().zip(self.last.iter().flatten()) {
            *state = concat(&[last, state])?;
        }
        let nulls =
            states.iter().fold(None, |all, state| NullBuffer::union(all.as_ref(), state.logical_nulls().as_ref()));
        let comparators = states.iter().map(|state| make_comparator(state, state, SortOptions::default()));
        let comparators = comparators.collect::<Result<Vec<_>, _>>()?;
        let mut windows = Int64Builder::with_capacity(states[0].len());
        let mut last = self.last.as_ref().map(|_| 0);
        for row in usize::from(last.is_some())..states[0].len() {
            if nulls.as_ref().is_some_and(|nulls| nulls.is_null(row)) {
                self.waiting += 1;
                continue;
            }
            let changes = last.is_some_and(|last| comparators.iter().any(|compare| compare(last, row).is_ne()));
            self.window += i64::from(changes);
            let between = match self.extend {
                0 if changes => None,
                1 if changes => Some(self.window - 1),
                _ => Some(self.window),
            };
            windows.extend(std::iter::repeat_n(between, std::mem::take(&mut self.waiting)));
            windows.append_value(self.window);
            last = Some(row);
        }
        self.last = last.map(|row| states.iter().map(|state| state.slice(row, 1)).collect());
        Ok(Arc::new(windows.finish()))
    }

    fn end(&mut self) -> Option<ArrayRef> {
        let window = self.last.as_ref().map(|_| self.window);
        (self.waiting > 0).then(|| Arc::new(std::iter::repeat_n(window, self.waiting).collect::<Int64Array>()) as _)
    }
}
