//! The step that joins two inputs. It reads one, and has the other look up the keys that it has found.

use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, BooleanArray, UInt32Array};
use arrow::row::{RowConverter, SortField};
use datafusion::common::JoinType;

use super::{Attempt, BYTES_MAX, Demand, Execution, ROWS_MAX, Rows, Step, require};
use crate::plan::compiled::CompiledExpressions;

/// An inner join, or one that keeps rows of its left input.
pub(super) struct Join {
    pub(super) kind: JoinType,
    /// The left input and the right one.
    pub(super) inputs: [Step; 2],
    /// The expressions of each input that must be equal.
    pub(super) keys: [CompiledExpressions; 2],
    /// The rest of the condition, over the columns of both inputs.
    pub(super) condition: Option<CompiledExpressions>,
    /// The input that is read first.
    pub(super) first: usize,
    /// The key whose values the other input looks up.
    pub(super) probed_key: Option<usize>,
}

/// The positions of a left row and a right row.
type Pair = (u32, u32);

impl Join {
    pub(super) async fn run(&self, execution: &Execution<'_>, demand: Demand<'_>) -> Attempt<Rows> {
        let first = self.inputs[self.first].run(execution, demand).await?;
        let first_keys = execution.evaluate(&self.keys[self.first], &first)?;
        let demand = Demand { keys: self.probed_key.map(|at| &first_keys[at]), rows: None };
        let second = self.inputs[1 - self.first].run(execution, demand).await?;
        let second_keys = execution.evaluate(&self.keys[1 - self.first], &second)?;
        let mut sides = [(first, first_keys), (second, second_keys)];
        sides.rotate_left(self.first);
        let [(left, left_keys), (right, right_keys)] = sides;

        let mut pairs = pair_equal_keys((&left_keys, left.count), (&right_keys, right.count))?;
        if let Some(condition) = &self.condition {
            let mask =
                execution.test(condition, &combine(&left, &right, pairs.iter().map(|(l, r)| (*l, Some(*r))))?)?;
            pairs =
                pairs.into_iter().zip(&mask).filter(|(_, holds)| *holds == Some(true)).map(|(pair, _)| pair).collect();
        }

        let find_partners = |row: u32| {
            &pairs[pairs.partition_point(|(left, _)| *left < row)..pairs.partition_point(|(left, _)| *left <= row)]
        };
        let left_rows = 0..left.count as u32;
        let mark_rows = |is_wanted: bool| -> BooleanArray {
            left_rows.clone().map(|row| Some(find_partners(row).is_empty() != is_wanted)).collect()
        };
        match self.kind {
            JoinType::LeftSemi => left.filter(&mark_rows(true)),
            JoinType::LeftAnti => left.filter(&mark_rows(false)),
            JoinType::LeftMark => {
                Ok(Rows { columns: [left.columns, vec![Arc::new(mark_rows(true))]].concat(), ..left })
            }
            kind => {
                let list_partners = |row: u32| {
                    let partners = find_partners(row);
                    let padding = (partners.is_empty() && kind == JoinType::Left).then_some((row, None));
                    partners.iter().map(|(left, right)| (*left, Some(*right))).chain(padding)
                };
                combine(&left, &right, left_rows.clone().flat_map(list_partners))
            }
        }
    }
}

/// Encodes each row of `keys` as bytes that are equal exactly if the keys are.
pub(super) fn encode_keys(keys: &[ArrayRef]) -> Attempt<arrow::row::Rows> {
    let fields = keys.iter().map(|key| SortField::new(key.data_type().clone())).collect();
    Ok(RowConverter::new(fields)?.convert_columns(keys)?)
}

/// Returns the pairs of rows whose keys are equal and not NULL, in ascending order. Each side has its number of rows.
fn pair_equal_keys(left: (&[ArrayRef], usize), right: (&[ArrayRef], usize)) -> Attempt<Vec<Pair>> {
    if left.0.is_empty() {
        require(left.1 * right.1 <= ROWS_MAX)?;
        return Ok((0..left.1 as u32).flat_map(|row| (0..right.1 as u32).map(move |other| (row, other))).collect());
    }
    require(left.0.iter().zip(right.0).all(|(left, right)| left.data_type() == right.data_type()))?;

    let (left_keys, right_keys) = (encode_keys(left.0)?, encode_keys(right.0)?);
    let mut partners = HashMap::<_, Vec<u32>>::new();
    for row in (0..right.1).filter(|row| right.0.iter().all(|key| key.is_valid(*row))) {
        partners.entry(right_keys.row(row)).or_default().push(row as u32);
    }
    let mut pairs = Vec::new();
    for row in 0..left.1 {
        pairs.extend(partners.get(&left_keys.row(row)).into_iter().flatten().map(|other| (row as u32, *other)));
        require(pairs.len() <= ROWS_MAX)?;
    }
    Ok(pairs)
}

/// Puts the columns of each pair of rows side by side. A right row that is `None` has NULLs.
fn combine(left: &Rows, right: &Rows, pairs: impl Iterator<Item = (u32, Option<u32>)>) -> Attempt<Rows> {
    let (left_rows, right_rows): (Vec<_>, Vec<_>) = pairs.unzip();
    require(left_rows.len() <= ROWS_MAX)?;
    let mut rows = repeat_rows(left, &left_rows.into())?;
    rows.columns.extend(repeat_rows(right, &right_rows.into())?.columns);
    Ok(rows)
}

/// Copies rows, unless repeating a long one could take too much memory.
fn repeat_rows(rows: &Rows, indices: &UInt32Array) -> Attempt<Rows> {
    let mut uses = vec![0; rows.count];
    indices.iter().flatten().for_each(|row| uses[row as usize] += 1);
    let repeats = uses.into_iter().max().unwrap_or(0);
    require(repeats <= 1 || repeats * rows.measure_bytes() <= BYTES_MAX)?;
    rows.take(indices)
}
