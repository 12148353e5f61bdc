//! The sets of values of many groups, and the aggregate function that collects them.

use std::sync::{Arc, LazyLock};

use arrow::array::{Array, ArrayRef, BooleanArray, ListArray, UInt32Array, new_empty_array};
use arrow::buffer::OffsetBuffer;
use arrow::compute::{and, filter, is_not_null, take};
use arrow::datatypes::{DataType, Field, FieldRef, Schema};
use datafusion::common::{HashSet, Result, internal_err};
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, EmitTo, GroupsAccumulator, Signature, Volatility,
};
use datafusion::physical_expr::aggregate::AggregateFunctionExpr;
use datafusion::physical_plan::aggregates::group_values::{GroupValues, new_group_values};
use datafusion::physical_plan::aggregates::order::GroupOrdering;

const NAME: &str = "distinct_values";

/// The bytes that a member of a set needs besides its value, while it is stored and while it is returned.
const MEMBER_BYTES: usize = 32;

/// Returns the function whose partial state is the list of the distinct values that are not NULL. It has no result.
pub(crate) fn function() -> Arc<AggregateUDF> {
    static FUNCTION: LazyLock<Arc<AggregateUDF>> =
        LazyLock::new(|| Arc::new(AggregateUDF::from(DistinctValues(Signature::any(1, Volatility::Immutable)))));
    Arc::clone(&FUNCTION)
}

/// Returns whether this is a call of [`function`].
pub(crate) fn collects_sets(call: &AggregateFunctionExpr) -> bool {
    call.fun().name() == NAME
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct DistinctValues(Signature);

impl AggregateUDFImpl for DistinctValues {
    fn name(&self) -> &str {
        NAME
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        Ok(DataType::new_list(types[0].clone(), true))
    }

    fn state_fields(&self, args: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        Ok(vec![Arc::new(Field::new(args.name, args.return_type().clone(), true))])
    }

    fn accumulator(&self, _: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        internal_err!("{NAME} needs an operator that can return its sets early")
    }

    fn groups_accumulator_supported(&self, _: AccumulatorArgs) -> bool {
        true
    }

    fn create_groups_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn GroupsAccumulator>> {
        Ok(Box::new(ValueSets::new(args.expr_fields[0].data_type())?))
    }
}

/// A set of values for each group. Every value is stored once, and has a number.
pub(super) struct ValueSets {
    data_type: DataType,
    values: Box<dyn GroupValues>,
    /// The group and the value of each member, in the order of their arrival.
    pairs: Vec<(u32, u32)>,
    /// For each value, the highest group that has it. This finds all duplicates if rows come group by group.
    highest_groups: Vec<Option<u32>>,
    /// The first of the `pairs`. It catches up only when a value returns to a lower group.
    index: HashSet<(u32, u32)>,
    /// The estimated size of the values of all members, without sharing.
    member_bytes: usize,
    group_count: usize,
}

/// The contents of [`ValueSets`].
pub(super) struct Members {
    pub(super) values: ArrayRef,
    /// The group of each member and its position in `values`, ordered by group.
    pub(super) pairs: Vec<(u32, u32)>,
}

impl Members {
    /// Returns the values of some members.
    pub(super) fn take_values(&self, pairs: &[(u32, u32)]) -> Result<ArrayRef> {
        Ok(take(&self.values, &UInt32Array::from_iter_values(pairs.iter().map(|(_, value)| *value)), None)?)
    }
}

impl ValueSets {
    pub(super) fn new(data_type: &DataType) -> Result<Self> {
        let schema = Arc::new(Schema::new(vec![Field::new("value", data_type.clone(), true)]));
        Ok(Self {
            data_type: data_type.clone(),
            values: new_group_values(schema, &GroupOrdering::None)?,
            pairs: Vec::new(),
            highest_groups: Vec::new(),
            index: HashSet::new(),
            member_bytes: 0,
            group_count: 0,
        })
    }

    /// Returns the number of members in all sets.
    pub(super) fn count_members(&self) -> usize {
        self.pairs.len()
    }

    /// Adds each value to the set of its group. None may be NULL.
    pub(super) fn insert(&mut self, values: &ArrayRef, groups: impl Iterator<Item = usize>) -> Result<()> {
        let Some(value_bytes) = values.to_data().get_slice_memory_size()?.checked_div(values.len()) else {
            return Ok(());
        };
        let old_count = self.count_members();
        let mut numbers = Vec::with_capacity(values.len());
        self.values.intern(std::slice::from_ref(values), &mut numbers)?;
        self.highest_groups.resize(self.values.len(), None);
        for (group, number) in groups.zip(numbers) {
            let pair = (group as u32, number as u32);
            match self.highest_groups[number] {
                Some(highest) if highest == pair.0 => continue,
                Some(highest) if highest > pair.0 => {
                    if self.index.len() < self.pairs.len() {
                        self.index.extend(self.pairs[self.index.len()..].iter().copied());
                    }
                    if !self.index.insert(pair) {
                        continue;
                    }
                }
                _ => self.highest_groups[number] = Some(pair.0),
            }
            self.pairs.push(pair);
        }
        self.member_bytes += (self.count_members() - old_count) * value_bytes;
        Ok(())
    }

    /// Removes all members and returns them.
    pub(super) fn take_members(&mut self) -> Result<Members> {
        let mut old = std::mem::replace(self, Self::new(&self.data_type)?);
        if old.values.is_empty() {
            return Ok(Members { values: new_empty_array(&old.data_type), pairs: Vec::new() });
        }
        old.pairs.sort_by_key(|(group, _)| *group);
        Ok(Members { values: old.values.emit(EmitTo::All)?.swap_remove(0), pairs: old.pairs })
    }

    fn build_lists(&self, values: ArrayRef, lengths: impl IntoIterator<Item = usize>) -> Result<Vec<ArrayRef>> {
        let item = Arc::new(Field::new_list_field(self.data_type.clone(), true));
        Ok(vec![Arc::new(ListArray::try_new(item, OffsetBuffer::from_lengths(lengths), values, None)?)])
    }
}

/// Returns which values are not NULL and pass the FILTER of their call. NULL means that a value does not.
fn select_values(values: &ArrayRef, passed: Option<&BooleanArray>) -> Result<BooleanArray> {
    let present = is_not_null(values)?;
    Ok(match passed {
        Some(passed) => and(&present, passed)?,
        None => present,
    })
}

impl GroupsAccumulator for ValueSets {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        groups: &[usize],
        passed: Option<&BooleanArray>,
        total: usize,
    ) -> Result<()> {
        self.group_count = total;
        if passed.is_none() && values[0].logical_null_count() == 0 {
            return self.insert(&values[0], groups.iter().copied());
        }
        let selected = select_values(&values[0], passed)?;
        let groups = groups.iter().zip(&selected).filter(|(_, is_selected)| *is_selected == Some(true));
        self.insert(&filter(&values[0], &selected)?, groups.map(|(group, _)| *group))
    }

    fn state(&mut self, emit: EmitTo) -> Result<Vec<ArrayRef>> {
        let total = self.group_count;
        let count = if let EmitTo::First(count) = emit { count } else { total };
        let members = self.take_members()?;
        let (emitted, kept) = members.pairs.split_at(members.pairs.partition_point(|pair| (pair.0 as usize) < count));
        self.group_count = total - count;
        self.insert(&members.take_values(kept)?, kept.iter().map(|(group, _)| *group as usize - count))?;

        let mut lengths = vec![0; count];
        emitted.iter().for_each(|(group, _)| lengths[*group as usize] += 1);
        self.build_lists(members.take_values(emitted)?, lengths)
    }

    fn convert_to_state(&self, values: &[ArrayRef], passed: Option<&BooleanArray>) -> Result<Vec<ArrayRef>> {
        let selected = select_values(&values[0], passed)?;
        let lengths = selected.iter().map(|is_selected| usize::from(is_selected == Some(true)));
        self.build_lists(filter(&values[0], &selected)?, lengths)
    }

    fn merge_batch(&mut self, _: &[ArrayRef], _: &[usize], _: usize) -> Result<()> {
        internal_err!("{NAME} cannot merge its states")
    }

    fn evaluate(&mut self, _: EmitTo) -> Result<ArrayRef> {
        internal_err!("{NAME} has no result")
    }

    fn size(&self) -> usize {
        self.values.size() + self.member_bytes + self.count_members() * MEMBER_BYTES
    }
}
