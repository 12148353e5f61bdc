//! Accumulates the cells of one column that a scan selects from consecutive blocks. Numbers are copied only once, from
//! the decoding buffer into the output array.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayData, ArrayRef, NullBufferBuilder, UInt32Array, make_array, new_null_array};
use arrow::buffer::{BooleanBuffer, Buffer, NullBuffer};
use arrow::compute::{concat, take};
use arrow::datatypes::DataType as Arrow;
use model::scan::column_bytes;

use crate::vnode::read::cells::ColumnView;

/// A range of rows in a block, and the selected rows within it.
pub(crate) struct RowSelection {
    pub(crate) rows: Range<usize>,
    /// The selected rows as ascending row numbers of the block, or `None` if all are selected.
    pub(crate) selected: Option<Vec<u32>>,
}

impl RowSelection {
    /// Returns the number of selected rows.
    pub(crate) fn count(&self) -> usize {
        self.selected.as_ref().map_or(self.rows.len(), Vec::len)
    }

    /// Appends the values of the selected rows to `picked`. `values` starts at row `offset`.
    pub(crate) fn copy_selected<T: Copy>(&self, values: &[T], offset: usize, picked: &mut Vec<T>) {
        let values = &values[self.rows.start - offset..self.rows.end - offset];
        match &self.selected {
            None => picked.extend_from_slice(values),
            Some(kept) => {
                let start = self.rows.start;
                picked.extend(kept.iter().map(move |row| values[*row as usize - start]));
            }
        }
    }
}

/// Builds the output array of one column from the cells selected so far.
pub(crate) struct SelectionBuilder {
    arrow_type: Arrow,
    /// The values collected so far that are already Arrow arrays. In the output, they come before the numbers still
    /// buffered in `longs`, `singles` or `doubles`.
    finished: Vec<ArrayRef>,
    /// The collected values of an integer column that have not been converted to an Arrow array yet.
    longs: Vec<i64>,
    singles: Vec<f32>,
    doubles: Vec<f64>,
    nulls: NullBufferBuilder,
}

impl SelectionBuilder {
    /// Creates a builder for a column with the output type `arrow_type`.
    pub(crate) fn new(arrow_type: Arrow) -> Self {
        let longs = Vec::new();
        let singles = Vec::new();
        let doubles = Vec::new();
        Self { arrow_type, finished: Vec::new(), longs, singles, doubles, nulls: NullBufferBuilder::new(0) }
    }

    /// Appends the values of the block rows that `part` selects. `cells` holds the decoded column, whose first element
    /// belongs to block row `offset`.
    pub(crate) fn append(&mut self, cells: ColumnView<'_>, offset: usize, part: &RowSelection) {
        match cells {
            ColumnView::Longs(longs, _) => part.copy_selected(longs, offset, &mut self.longs),
            ColumnView::Singles(singles, _) => part.copy_selected(singles, offset, &mut self.singles),
            ColumnView::Doubles(doubles, _) => part.copy_selected(doubles, offset, &mut self.doubles),
            ColumnView::Array(array) => {
                self.append_array(match &part.selected {
                    None => array.slice(part.rows.start - offset, part.rows.len()),
                    Some(kept) => {
                        let places = UInt32Array::from_iter_values(kept.iter().map(|row| row - offset as u32));
                        take(array, &places, None).expect("the selected rows are among those that were read")
                    }
                });
                return;
            }
            ColumnView::AllNull => {
                self.append_array(new_null_array(&self.arrow_type, part.count()));
                return;
            }
        }
        match cells.valid() {
            None => self.nulls.append_n_non_nulls(part.count()),
            Some(valid) => append_validity(&mut self.nulls, valid, offset, part),
        }
    }

    /// Appends all values of an array of the output type.
    pub(crate) fn append_array(&mut self, values: ArrayRef) {
        self.flush_numbers();
        self.finished.push(values);
    }

    /// Returns the size in bytes of the finished arrays, which hold text and other non-numeric values.
    pub(crate) fn bytes(&self) -> usize {
        self.finished.iter().map(column_bytes).sum()
    }

    /// Moves the buffered numbers into a new Arrow array at the end of `finished`.
    fn flush_numbers(&mut self) {
        let nulls = self.nulls.finish();
        let rows = self.longs.len() + self.singles.len() + self.doubles.len();
        if rows == 0 {
            return;
        }
        self.finished.push(if !self.longs.is_empty() {
            integer_array(std::mem::take(&mut self.longs), nulls, self.arrow_type.clone())
        } else if !self.singles.is_empty() {
            array(self.arrow_type.clone(), rows, Buffer::from_vec(std::mem::take(&mut self.singles)), nulls)
        } else {
            array(self.arrow_type.clone(), rows, Buffer::from_vec(std::mem::take(&mut self.doubles)), nulls)
        });
    }

    /// Returns all appended cells as one array, and resets the builder.
    pub(crate) fn finish(&mut self) -> ArrayRef {
        self.flush_numbers();
        let parts = std::mem::take(&mut self.finished);
        match &parts[..] {
            [] => new_null_array(&self.arrow_type, 0),
            [one] => Arc::clone(one),
            _ => {
                let parts: Vec<&dyn Array> = parts.iter().map(|part| &**part).collect();
                concat(&parts).expect("all parts have the output type")
            }
        }
    }
}

fn append_validity(nulls: &mut NullBufferBuilder, valid: &BooleanBuffer, offset: usize, part: &RowSelection) {
    match &part.selected {
        None => nulls.append_buffer(&NullBuffer::new(valid.slice(part.rows.start - offset, part.rows.len()))),
        Some(kept) => kept.iter().for_each(|row| nulls.append(valid.value(*row as usize - offset))),
    }
}

/// Builds an integer, timestamp or date array of type `arrow_type`. The values must fit, which holds if they were
/// stored with this type or a narrower one.
pub(crate) fn integer_array(longs: Vec<i64>, nulls: Option<NullBuffer>, arrow_type: Arrow) -> ArrayRef {
    let rows = longs.len();
    let buffer = match arrow_type.primitive_width() {
        Some(1) => Buffer::from_vec(longs.iter().map(|long| *long as i8).collect::<Vec<_>>()),
        Some(2) => Buffer::from_vec(longs.iter().map(|long| *long as i16).collect::<Vec<_>>()),
        Some(4) => Buffer::from_vec(longs.iter().map(|long| *long as i32).collect::<Vec<_>>()),
        _ => Buffer::from_vec(longs),
    };
    array(arrow_type, rows, buffer, nulls)
}

/// Builds a FLOAT or DOUBLE array, according to `arrow_type`. For FLOAT, the values must have come from a FLOAT column.
pub(crate) fn float_array(doubles: Vec<f64>, nulls: Option<NullBuffer>, arrow_type: Arrow) -> ArrayRef {
    let rows = doubles.len();
    let buffer = match arrow_type {
        Arrow::Float32 => Buffer::from_vec(doubles.into_iter().map(|double| double as f32).collect::<Vec<_>>()),
        _ => Buffer::from_vec(doubles),
    };
    array(arrow_type, rows, buffer, nulls)
}

fn array(data_type: Arrow, rows: usize, buffer: Buffer, nulls: Option<NullBuffer>) -> ArrayRef {
    let data = ArrayData::builder(data_type).len(rows).add_buffer(buffer).nulls(nulls).build();
    make_array(data.expect("a buffer has as many numbers as there are rows"))
}

#[cfg(test)]
mod tests {
    use arrow::array::{Int16Array, Int64Array, StringArray};

    use super::*;

    #[test]
    fn cells_of_every_form_are_joined() {
        let part =
            |rows: Range<usize>, kept: Option<&[u32]>| RowSelection { rows, selected: kept.map(<[u32]>::to_vec) };
        let mut picked = SelectionBuilder::new(Arrow::Int16);
        let valid: BooleanBuffer = [true, false, true].into_iter().collect();
        picked.append(ColumnView::Longs(&[7, 8, 9], None), 10, &part(10..13, Some(&[10, 12])));
        picked.append(ColumnView::Longs(&[-1, 0, 3], Some(&valid)), 10, &part(10..13, None));
        picked.append(ColumnView::Longs(&[4, 0, 5], Some(&valid)), 20, &part(21..23, Some(&[21, 22])));
        picked.append(ColumnView::AllNull, 0, &part(0..2, None));
        let array: ArrayRef = Arc::new(Int16Array::from(vec![40, 41, 42]));
        picked.append(ColumnView::Array(&array), 5, &part(6..8, Some(&[7])));
        picked.append(ColumnView::Longs(&[6], None), 0, &part(0..1, None));
        let expected: ArrayRef = Arc::new(Int16Array::from(vec![
            Some(7),
            Some(9),
            Some(-1),
            None,
            Some(3),
            None,
            Some(5),
            None,
            None,
            Some(42),
            Some(6),
        ]));
        assert_eq!(&picked.finish(), &expected);
        assert_eq!(picked.finish().len(), 0);
    }

    #[test]
    fn numbers_of_the_output_type_are_not_converted() {
        let mut picked = SelectionBuilder::new(Arrow::Int64);
        picked.append(ColumnView::Longs(&[i64::MIN, i64::MAX], None), 0, &RowSelection { rows: 0..2, selected: None });
        let expected: ArrayRef = Arc::new(Int64Array::from(vec![i64::MIN, i64::MAX]));
        assert_eq!(&picked.finish(), &expected);
        let mut picked = SelectionBuilder::new(Arrow::Utf8);
        let texts: ArrayRef = Arc::new(StringArray::from(vec!["a", "b", "c"]));
        picked.append(ColumnView::Array(&texts), 0, &RowSelection { rows: 1..3, selected: None });
        picked.append(ColumnView::Array(&texts), 0, &RowSelection { rows: 0..3, selected: Some(vec![0, 2]) });
        let expected: ArrayRef = Arc::new(StringArray::from(vec!["b", "c", "a", "c"]));
        assert_eq!(&picked.finish(), &expected);
    }
}
