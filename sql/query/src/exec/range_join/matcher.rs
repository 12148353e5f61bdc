//! Pairs the outer rows of a range join with its inner rows, and builds the result for each type of join.

use std::collections::HashMap;
use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, RecordBatch, RecordBatchOptions, UInt32Array, new_null_array};
use datafusion::arrow::compute::{concat_batches, filter, take};
use datafusion::arrow::datatypes::{FieldRef, SchemaRef};
use datafusion::arrow::row::{RowConverter, SortField};
use datafusion::common::cast::{as_boolean_array, as_uint32_array};
use datafusion::common::{JoinSide, JoinType, Result};
use datafusion::execution::TaskContext;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::physical_expr::PhysicalExprRef;
use datafusion::physical_plan::execute_stream;
use datafusion::physical_plan::joins::utils::ColumnIndex;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt, TryStreamExt};

use super::intervals::{Entry, Interval, IntervalIndex};
use super::{MatchColumns, Plan, RangeJoin};
use crate::exec::ordinals::to_ordinals;
use crate::exec::shared_rows::collect_reserved;

/// The memory of a group in the map of keys, apart from the key itself.
const GROUP_BYTES: usize = 48;

/// Batches of the right input, each with the only outer row that it was read for, if there is one.
pub(super) type InnerRows = BoxStream<'static, Result<(Option<Entry>, RecordBatch)>>;

/// The rows of the left input, indexed by their keys and intervals.
pub(super) struct OuterRows {
    pub(super) batch: RecordBatch,
    /// Has the rows that can match, which are those without a NULL in a key or a bound.
    pub(super) index: IntervalIndex,
    groups: HashMap<Box<[u8]>, u32>,
    converter: RowConverter,
    _memory: MemoryReservation,
}

impl OuterRows {
    pub(super) async fn collect(input: Plan, columns: &MatchColumns, context: &Arc<TaskContext>) -> Result<Self> {
        let schema = input.schema();
        let memory = MemoryConsumer::new("a range join").register(context.memory_pool());
        let (batches, memory) = collect_reserved(execute_stream(input, Arc::clone(context))?.boxed(), memory).await?;
        let batch = concat_batches(&schema, &batches)?;
        drop(batches);
        memory.try_grow(batch.num_rows() * IntervalIndex::ENTRY_BYTES)?;

        let fields = columns.keys.iter().map(|key| key.data_type(&schema).map(SortField::new));
        let converter = RowConverter::new(fields.collect::<Result<_>>()?)?;
        let mut groups = HashMap::<Box<[u8]>, u32>::new();
        let mut entries = Vec::new();
        visit_rows(&batch, columns, &converter, |row, key, interval| {
            let new_group = groups.len() as u32;
            let group = groups.get(key).copied().unwrap_or_else(|| *groups.entry(key.into()).or_insert(new_group));
            entries.push(Entry { group, row, interval });
        })?;
        memory.try_grow(groups.keys().map(|key| key.len() + GROUP_BYTES).sum())?;
        Ok(Self { batch, index: IntervalIndex::new(entries), groups, converter, _memory: memory })
    }

    /// Returns the inner rows whose keys some outer row has.
    fn list_entries(&self, batch: &RecordBatch, columns: &MatchColumns) -> Result<Vec<Entry>> {
        let mut entries = Vec::new();
        visit_rows(batch, columns, &self.converter, |row, key, interval| {
            entries.extend(self.groups.get(key).map(|group| Entry { group: *group, row, interval }));
        })?;
        Ok(entries)
    }
}

/// Calls `visit` with the number, the encoded keys and the interval of each row that has no NULL in them.
fn visit_rows(
    batch: &RecordBatch,
    columns: &MatchColumns,
    converter: &RowConverter,
    mut visit: impl FnMut(u32, &[u8], Interval),
) -> Result<()> {
    let evaluate = |expr: &PhysicalExprRef| expr.evaluate(batch)?.into_array(batch.num_rows());
    let keys = columns.keys.iter().map(evaluate).collect::<Result<Vec<_>>>()?;
    let encoded = (!keys.is_empty()).then(|| converter.convert_columns(&keys)).transpose()?;
    // A bound can fail for a row that another condition excludes. Only the filter may report that.
    let [lowers, uppers] =
        [&columns.lower, &columns.upper].map(|bound| to_ordinals(&evaluate(bound.as_ref()?).ok()?).ok());

    let nulls = keys.iter().map(Array::logical_nulls).chain(lowers.iter().chain(&uppers).map(Array::logical_nulls));
    let nulls: Vec<_> = nulls.flatten().collect();
    for row in (0..batch.num_rows()).filter(|row| nulls.iter().all(|nulls| nulls.is_valid(*row))) {
        let lower = lowers.as_ref().map_or(i64::MIN, |lowers| lowers.value(row));
        let upper = uppers.as_ref().map_or(i64::MAX, |uppers| uppers.value(row));
        visit(row as u32, encoded.as_ref().map_or(&[], |keys| keys.row(row).data()), Interval { lower, upper });
    }
    Ok(())
}

/// A batch of inner rows that is being matched.
struct InnerBatch {
    batch: RecordBatch,
    /// The rows that are still to be searched for.
    pending: std::vec::IntoIter<Entry>,
    /// The only outer row that may match.
    partner: Option<Entry>,
    has_match: Vec<bool>,
}

/// A running range join.
pub(super) struct Matcher {
    join: Arc<RangeJoin>,
    outer: Arc<OuterRows>,
    /// Which outer rows have found a partner.
    has_match: Vec<bool>,
    /// `None` at the end.
    inner: Option<InnerRows>,
    current: Option<InnerBatch>,
    batch_rows: usize,
}

impl Matcher {
    pub(super) fn new(join: Arc<RangeJoin>, outer: Arc<OuterRows>, inner: InnerRows, batch_rows: usize) -> Self {
        let has_match = vec![false; outer.batch.num_rows()];
        Self { join, outer, has_match, inner: Some(inner), current: None, batch_rows }
    }

    pub(super) fn into_stream(self) -> impl Stream<Item = Result<RecordBatch>> + Send {
        futures::stream::try_unfold(self, |mut matcher| async move {
            // A batch can have millions of pairs, and the query must stay cancellable meanwhile.
            tokio::task::coop::consume_budget().await;
            Ok(matcher.next_batch().await?.map(|batch| (batch, matcher)))
        })
    }

    /// Returns the next rows of the result, which may be none, or `None` at the end.
    async fn next_batch(&mut self) -> Result<Option<RecordBatch>> {
        if let Some(mut current) = self.current.take() {
            if current.pending.len() == 0 {
                return self.finish_side(JoinSide::Right, &current.batch, &current.has_match).map(Some);
            }
            let pairs = self.match_rows(&mut current);
            self.current = Some(current);
            return pairs.map(Some);
        }

        let Some(inner) = &mut self.inner else { return Ok(None) };
        let Some((partner, batch)) = inner.try_next().await? else {
            self.inner = None;
            return self.finish_side(JoinSide::Left, &self.outer.batch, &self.has_match).map(Some);
        };
        let pending = self.outer.list_entries(&batch, &self.join.right)?.into_iter();
        self.current = Some(InnerBatch { has_match: vec![false; batch.num_rows()], batch, pending, partner });
        Ok(Some(RecordBatch::new_empty(Arc::clone(&self.join.schema))))
    }

    /// Tests about one batch of pairs, and returns those that belong in the result.
    fn match_rows(&mut self, current: &mut InnerBatch) -> Result<RecordBatch> {
        let mut outer_rows = Vec::new();
        let mut inner_rows = Vec::new();
        while outer_rows.len() < self.batch_rows
            && let Some(entry) = current.pending.next()
        {
            match current.partner {
                Some(partner) => outer_rows.extend((partner.group == entry.group).then_some(partner.row)),
                None => self.outer.index.find_overlaps(entry.group, entry.interval, &mut outer_rows),
            }
            inner_rows.resize(outer_rows.len(), entry.row);
        }

        let mut pairs =
            Pairs { batches: [&self.outer.batch, &current.batch], rows: [outer_rows.into(), inner_rows.into()] };
        if let Some(condition) = &self.join.filter {
            let operands = pairs.gather(condition.column_indices(), condition.schema())?;
            let holds = condition.expression().evaluate(&operands)?.into_array(operands.num_rows())?;
            for rows in &mut pairs.rows {
                *rows = as_uint32_array(&filter(rows, as_boolean_array(&holds)?)?)?.clone();
            }
        }
        for (rows, has_match) in pairs.rows.iter().zip([&mut self.has_match, &mut current.has_match]) {
            rows.values().iter().for_each(|row| has_match[*row as usize] = true);
        }

        match self.join.join_type {
            JoinType::Inner | JoinType::Left | JoinType::Right | JoinType::Full => {
                pairs.gather(&self.join.columns, &self.join.schema)
            }
            _ => Ok(RecordBatch::new_empty(Arc::clone(&self.join.schema))),
        }
    }

    /// Returns the rows of one side that belong in the result by themselves, once all their partners are known.
    fn finish_side(&self, side: JoinSide, batch: &RecordBatch, has_match: &[bool]) -> Result<RecordBatch> {
        use JoinType::{Full, Left, LeftAnti, LeftSemi, Right, RightAnti, RightSemi};
        let needs_match = match (side, self.join.join_type) {
            (JoinSide::Left, Left | Full | LeftAnti) | (JoinSide::Right, Right | Full | RightAnti) => false,
            (JoinSide::Left, LeftSemi) | (JoinSide::Right, RightSemi) => true,
            _ => return Ok(RecordBatch::new_empty(Arc::clone(&self.join.schema))),
        };

        let rows = UInt32Array::from_iter_values(
            (0..).zip(has_match).filter_map(|(row, is_matched)| (*is_matched == needs_match).then_some(row)),
        );
        let to_array = |(source, field): (&ColumnIndex, &FieldRef)| {
            if source.side != side {
                return Ok(new_null_array(field.data_type(), rows.len()));
            }
            Ok(take(batch.column(source.index), &rows, None)?)
        };
        let arrays = self.join.columns.iter().zip(self.join.schema.fields()).map(to_array).collect::<Result<_>>()?;
        build_batch(&self.join.schema, arrays, rows.len())
    }
}

/// Pairs of an outer and an inner row.
struct Pairs<'a> {
    batches: [&'a RecordBatch; 2],
    rows: [UInt32Array; 2],
}

impl Pairs<'_> {
    fn gather(&self, columns: &[ColumnIndex], schema: &SchemaRef) -> Result<RecordBatch> {
        let to_array = |source: &ColumnIndex| {
            let side = usize::from(source.side == JoinSide::Right);
            Ok(take(self.batches[side].column(source.index), &self.rows[side], None)?)
        };
        build_batch(schema, columns.iter().map(to_array).collect::<Result<_>>()?, self.rows[0].len())
    }
}

fn build_batch(schema: &SchemaRef, arrays: Vec<ArrayRef>, rows: usize) -> Result<RecordBatch> {
    let options = RecordBatchOptions::new().with_row_count(Some(rows));
    Ok(RecordBatch::try_new_with_options(Arc::clone(schema), arrays, &options)?)
}
