//! Streaming window functions that assign each row the number of its SESSION, EVENT, COUNT or STATE window. The numbers
//! ascend within a partition. A row that is in no window gets NULL.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Int64Array, Int64Builder, make_comparator};
use arrow::buffer::NullBuffer;
use arrow::compute::{SortOptions, cast, concat};
use arrow::datatypes::{DataType, Int64Type};
use datafusion::common::Result;

use super::{StreamingEvaluator, StreamingFunction, constant_argument};
use crate::to_numbers;

/// Returns the streaming window functions that assign rows to windows.
pub(super) fn all() -> [StreamingFunction; 4] {
    let number = |_: &DataType| Some(DataType::Int64);
    [
        StreamingFunction::new("__session", 2, number, session_evaluator),
        StreamingFunction::new("__event_window", 3, number, event_evaluator),
        StreamingFunction::new("__count_window", 2, number, count_evaluator),
        StreamingFunction::new("__state_window", 3, number, |first| {
            Ok(Box::new(StateWindowEvaluator {
                extend: constant_argument(&first[1])?,
                ..StateWindowEvaluator::default()
            }))
        }),
    ]
}

/// Creates the evaluator that gives each row the number of its SESSION window. It receives the row's timestamp, and
/// that timestamp plus the allowed gap. If the next row is later than that sum, it starts a new window.
fn session_evaluator(_: &[ArrayRef]) -> Result<Box<dyn StreamingEvaluator>> {
    let mut window = 0;
    let mut reach = i64::MAX;
    Ok(Box::new(move |arguments: &[ArrayRef]| {
        let times = to_numbers::<Int64Type>(&arguments[0])?;
        let reaches = to_numbers::<Int64Type>(&arguments[1])?;
        let windows = times.values().iter().zip(reaches.values()).map(|(time, next)| {
            window += i64::from(*time > reach);
            reach = *next;
            window
        });
        Ok(Arc::new(Int64Array::from_iter_values(windows)) as ArrayRef)
    }))
}

/// Creates the evaluator that gives each row the number of its EVENT_WINDOW window, or NULL between windows. It
/// receives the timestamp and the results of the START WITH and END WITH conditions. The rows of a final window that
/// never ends are numbered too.
fn event_evaluator(_: &[ArrayRef]) -> Result<Box<dyn StreamingEvaluator>> {
    let mut window = 0;
    let mut open = false;
    Ok(Box::new(move |arguments: &[ArrayRef]| {
        let starts = cast(&arguments[1], &DataType::Boolean)?;
        let ends = cast(&arguments[2], &DataType::Boolean)?;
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
fn count_evaluator(first: &[ArrayRef]) -> Result<Box<dyn StreamingEvaluator>> {
    let size = constant_argument(&first[1])?.max(1);
    let mut seen = 0;
    Ok(Box::new(move |arguments: &[ArrayRef]| {
        let rows = seen..seen + arguments[0].len() as i64;
        seen = rows.end;
        Ok(Arc::new(Int64Array::from_iter_values(rows.map(|row| row / size))) as ArrayRef)
    }))
}

/// Gives each row the number of its STATE_WINDOW window. A new window starts whenever one of the state expressions
/// changes. The arguments are the timestamp, the EXTEND option and those expressions.
///
/// Rows with a NULL state are held back until a non-NULL state arrives. If they lie between two windows, EXTEND decides
/// where they go: to neither (0), the earlier (1) or the later (2).
#[derive(Default)]
struct StateWindowEvaluator {
    extend: i64,
    window: i64,
    /// The values of the STATE_WINDOW expressions in the latest row in which none was NULL, each as a one-element
    /// array. The next batch is compared with them to detect a change of state.
    last: Option<Vec<ArrayRef>>,
    pending_rows: usize,
}

impl StreamingEvaluator for StateWindowEvaluator {
    fn process_rows(&mut self, arguments: &[ArrayRef]) -> Result<ArrayRef> {
        let mut states = arguments[2..].to_vec();
        for (state, last) in states.iter_mut().zip(self.last.iter().flatten()) {
            *state = concat(&[last, state])?;
        }
        let nulls =
            states.iter().fold(None, |nulls, state| NullBuffer::union(nulls.as_ref(), state.logical_nulls().as_ref()));
        let comparators = states.iter().map(|state| make_comparator(state, state, SortOptions::default()));
        let comparators = comparators.collect::<Result<Vec<_>, _>>()?;
        let mut windows = Int64Builder::with_capacity(states[0].len());
        let mut last = self.last.as_ref().map(|_| 0);
        for row in usize::from(last.is_some())..states[0].len() {
            if nulls.as_ref().is_some_and(|nulls| nulls.is_null(row)) {
                self.pending_rows += 1;
                continue;
            }
            let changes = last.is_some_and(|last| comparators.iter().any(|compare| compare(last, row).is_ne()));
            self.window += i64::from(changes);
            let between = match self.extend {
                0 if changes => None,
                1 if changes => Some(self.window - 1),
                _ => Some(self.window),
            };
            windows.extend(std::iter::repeat_n(between, std::mem::take(&mut self.pending_rows)));
            windows.append_value(self.window);
            last = Some(row);
        }
        self.last = last.map(|row| states.iter().map(|state| state.slice(row, 1)).collect());
        Ok(Arc::new(windows.finish()))
    }

    fn finish(&mut self) -> Option<ArrayRef> {
        let window = self.last.as_ref().map(|_| self.window);
        (self.pending_rows > 0)
            .then(|| Arc::new(std::iter::repeat_n(window, self.pending_rows).collect::<Int64Array>()) as _)
    }
}
