//! Runs a cached plan over a few rows of plain tables as steps, on the connection's task.
//!
//! DataFusion's operators are built for millions of rows, and creating them costs more than a lookup by key. A
//! [`SmallPlan`] is compiled once from the optimized plan, and each of its steps turns all its input into all its
//! output. The expressions and accumulators are DataFusion's, so the steps have no semantics of their own.
//!
//! Steps can be neither canceled nor spilled, so the rows decide. If there are too many, or anything fails, the attempt
//! is abandoned before it has had an effect. The caller then runs the query as usual, which also reports any error.
//!
//! Start reading at [`Step::run`].

mod compile;
mod group;
mod join;
mod lookup;
mod window;

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, BooleanArray, RecordBatch, RecordBatchOptions, UInt32Array, new_empty_array};
use arrow::compute::{SortColumn, SortOptions, concat, filter, lexsort_to_indices, take_arrays};
use arrow::datatypes::{Int64Type, Schema, SchemaRef};
use arrow::error::ArrowError;
use datafusion::common::{DataFusionError, ScalarValue};
use futures::future::BoxFuture;
use model::scan::column_bytes;
use parking_lot::Mutex;

use super::compiled::CompiledExpressions;
use super::snapshots::QuerySnapshots;
use crate::tables::PlanContext;

/// The most rows that a step returns.
const ROWS_MAX: usize = 1024;
/// The most bytes that a step reads or copies.
const BYTES_MAX: usize = 2 << 20;
/// The most executions that go without an attempt after several have been abandoned in a row.
const PAUSE_MAX: u32 = 256;

/// A compiled plan.
pub(super) struct SmallPlan {
    /// The scalar subqueries. Each supplies one more parameter to those after it and to `root`.
    subqueries: Vec<Step>,
    root: Step,
    schema: SchemaRef,
    backoff: Mutex<Backoff>,
}

/// Keeps a statement that usually has many rows from reading its first ones twice.
#[derive(Default)]
struct Backoff {
    pause: u32,
    executions_to_skip: u32,
}

/// The reason why an attempt has no result.
enum Abandoned {
    /// The query needs its operators, or a plan for these values.
    NeedsPlan,
    /// A vgroup could not be read.
    Unreadable(model::Error),
}

impl From<ArrowError> for Abandoned {
    fn from(_: ArrowError) -> Self {
        Self::NeedsPlan
    }
}

impl From<DataFusionError> for Abandoned {
    fn from(_: DataFusionError) -> Self {
        Self::NeedsPlan
    }
}

type Attempt<T> = Result<T, Abandoned>;

/// Abandons the attempt unless `condition` holds.
const fn require(condition: bool) -> Attempt<()> {
    if condition { Ok(()) } else { Err(Abandoned::NeedsPlan) }
}

/// The state of one execution.
struct Execution<'a> {
    values: Vec<ScalarValue>,
    context: &'a PlanContext,
    snapshots: &'a QuerySnapshots,
}

impl Execution<'_> {
    fn evaluate(&self, exprs: &CompiledExpressions, rows: &Rows) -> Attempt<Vec<ArrayRef>> {
        let columns = exprs.try_evaluate(&rows.columns, rows.count, &|index| self.values.get(index).cloned());
        Ok(columns.ok_or(Abandoned::NeedsPlan)??)
    }

    /// Returns the value of a condition in each row.
    fn test(&self, condition: &CompiledExpressions, rows: &Rows) -> Attempt<BooleanArray> {
        self.evaluate(condition, rows)?[0].as_boolean_opt().cloned().ok_or(Abandoned::NeedsPlan)
    }
}

/// The whole input or output of a step.
struct Rows {
    columns: Vec<ArrayRef>,
    count: usize,
}

impl Rows {
    /// The input of a query without FROM.
    const ONE: Self = Self { columns: Vec::new(), count: 1 };

    fn empty(schema: &Schema) -> Self {
        Self { columns: schema.fields().iter().map(|field| new_empty_array(field.data_type())).collect(), count: 0 }
    }

    /// Appends `parts`, of which there must be at least one.
    fn concat(mut parts: Vec<Self>) -> Attempt<Self> {
        let count = parts.iter().map(|part| part.count).sum();
        require(count <= ROWS_MAX)?;
        if parts.len() == 1 {
            return Ok(parts.remove(0));
        }
        let concat_column = |at: usize| concat(&Vec::from_iter(parts.iter().map(|part| &*part.columns[at])));
        Ok(Self { columns: (0..parts[0].columns.len()).map(concat_column).collect::<Result<_, _>>()?, count })
    }

    fn measure_bytes(&self) -> usize {
        self.columns.iter().map(column_bytes).sum()
    }

    fn take(&self, indices: &UInt32Array) -> Attempt<Self> {
        Ok(Self { columns: take_arrays(&self.columns, indices, None)?, count: indices.len() })
    }

    fn filter(self, mask: &BooleanArray) -> Attempt<Self> {
        let count = mask.true_count();
        if count == self.count {
            return Ok(self);
        }
        Ok(Self { columns: self.columns.iter().map(|column| filter(column, mask)).collect::<Result<_, _>>()?, count })
    }

    fn slice(self, skip: usize, fetch: Option<usize>) -> Self {
        let skip = skip.min(self.count);
        let count = (self.count - skip).min(fetch.unwrap_or(usize::MAX));
        if count == self.count {
            return self;
        }
        Self { columns: self.columns.iter().map(|column| column.slice(skip, count)).collect(), count }
    }
}

/// The rows that the steps above need from a step. It may return others as well.
#[derive(Clone, Copy, Default)]
struct Demand<'a> {
    /// The values for which a join needs rows, in the column that it has chosen at compile time.
    keys: Option<&'a ArrayRef>,
    /// The number of leading rows that are needed.
    rows: Option<usize>,
}

/// The count of LIMIT or OFFSET.
enum Count {
    Fixed(usize),
    Computed(CompiledExpressions),
}

impl Count {
    fn evaluate(&self, execution: &Execution<'_>) -> Attempt<usize> {
        match self {
            Self::Fixed(count) => Ok(*count),
            Self::Computed(expr) => {
                let counts = execution.evaluate(expr, &Rows::ONE)?;
                let count = counts[0].as_primitive_opt::<Int64Type>().and_then(|counts| counts.iter().next()?);
                count.and_then(|count| count.try_into().ok()).ok_or(Abandoned::NeedsPlan)
            }
        }
    }
}

struct Sort {
    input: Step,
    keys: CompiledExpressions,
    options: Vec<SortOptions>,
    fetch: Option<usize>,
    /// Whether the input can leave out the rows that rank behind those that are needed.
    has_ranked_input: bool,
}

impl Sort {
    async fn run(&self, execution: &Execution<'_>, demand: Demand<'_>) -> Attempt<Rows> {
        let limit = self.fetch.into_iter().chain(demand.rows).min();
        let rows =
            self.input.run(execution, Demand { rows: limit.filter(|_| self.has_ranked_input), ..demand }).await?;
        if rows.count <= 1 {
            return Ok(rows.slice(0, limit));
        }
        rows.take(&sort_rows(execution.evaluate(&self.keys, &rows)?, &self.options, limit)?)
    }
}

/// Returns the positions of the first `limit` rows in the order of `keys`.
fn sort_rows(keys: Vec<ArrayRef>, options: &[SortOptions], limit: Option<usize>) -> Attempt<UInt32Array> {
    let keys = keys.into_iter().zip(options).map(|(values, options)| SortColumn { values, options: Some(*options) });
    Ok(lexsort_to_indices(&keys.collect::<Vec<_>>(), limit)?)
}

enum Step {
    OneRow,
    Lookup(Box<lookup::Lookup>),
    Filter(Box<Self>, CompiledExpressions),
    /// Picks columns by their positions.
    Select(Box<Self>, Vec<usize>),
    Project(Box<Self>, CompiledExpressions),
    Sort(Box<Sort>),
    Limit {
        input: Box<Self>,
        skip: Count,
        fetch: Option<Count>,
    },
    Group(Box<group::Grouping>),
    Window(Box<window::Window>),
    Join(Box<join::Join>),
    Union(Vec<Self>),
}

impl Step {
    fn run<'a>(&'a self, execution: &'a Execution<'_>, demand: Demand<'a>) -> BoxFuture<'a, Attempt<Rows>> {
        // The keys pass through every step that has accepted their column. The others have no lookup that wants them.
        let all_rows = Demand { rows: None, ..demand };
        match self {
            Self::OneRow => Box::pin(async { Ok(Rows::ONE) }),
            Self::Lookup(lookup) => Box::pin(lookup.run(execution, demand)),
            Self::Filter(input, condition) => Box::pin(async move {
                let rows = input.run(execution, all_rows).await?;
                let mask = execution.test(condition, &rows)?;
                rows.filter(&mask)
            }),
            Self::Select(input, positions) => Box::pin(async move {
                let rows = input.run(execution, demand).await?;
                Ok(Rows { columns: positions.iter().map(|at| Arc::clone(&rows.columns[*at])).collect(), ..rows })
            }),
            Self::Project(input, exprs) => Box::pin(async move {
                let rows = input.run(execution, demand).await?;
                Ok(Rows { columns: execution.evaluate(exprs, &rows)?, ..rows })
            }),
            Self::Sort(sort) => Box::pin(sort.run(execution, demand)),
            Self::Limit { input, skip, fetch } => Box::pin(async move {
                let skip = skip.evaluate(execution)?;
                let fetch = fetch.as_ref().map(|fetch| fetch.evaluate(execution)).transpose()?;
                let demand = Demand { keys: None, rows: fetch.map(|fetch| fetch.saturating_add(skip)) };
                Ok(input.run(execution, demand).await?.slice(skip, fetch))
            }),
            Self::Group(grouping) => Box::pin(grouping.run(execution, all_rows)),
            Self::Window(window) => Box::pin(window.run(execution)),
            Self::Join(join) => Box::pin(join.run(execution, all_rows)),
            Self::Union(inputs) => Box::pin(async move {
                let mut parts = Vec::new();
                for input in inputs {
                    parts.push(input.run(execution, Demand::default()).await?);
                }
                Rows::concat(parts)
            }),
        }
    }
}

impl SmallPlan {
    /// Returns whether this execution should attempt the plan.
    pub(super) fn is_due(&self) -> bool {
        let mut backoff = self.backoff.lock();
        let remaining = backoff.executions_to_skip.checked_sub(1);
        backoff.executions_to_skip = remaining.unwrap_or(0);
        remaining.is_none()
    }

    /// Returns the whole result, or `None` if the query must run as usual.
    ///
    /// # Errors
    ///
    /// If a vgroup cannot be read.
    pub(super) async fn run(
        &self,
        values: &[ScalarValue],
        context: &PlanContext,
        snapshots: &QuerySnapshots,
    ) -> model::Result<Option<RecordBatch>> {
        let outcome = self.attempt(Execution { values: values.to_vec(), context, snapshots }).await;
        let mut backoff = self.backoff.lock();
        match outcome {
            Ok(batch) => {
                backoff.pause = 0;
                metrics::counter!("marigraph_small_plans_total").increment(1);
                Ok(Some(batch))
            }
            Err(Abandoned::NeedsPlan) => {
                *backoff = Backoff { executions_to_skip: backoff.pause, pause: PAUSE_MAX.min(backoff.pause * 2 + 1) };
                Ok(None)
            }
            Err(Abandoned::Unreadable(error)) => Err(error),
        }
    }

    async fn attempt(&self, mut execution: Execution<'_>) -> Attempt<RecordBatch> {
        for subquery in &self.subqueries {
            let Rows { columns, count } = subquery.run(&execution, Demand::default()).await?;
            require(count <= 1)?;
            execution.values.push(match count {
                0 => ScalarValue::try_new_null(columns[0].data_type())?,
                _ => ScalarValue::try_from_array(&columns[0], 0)?,
            });
        }
        let Rows { columns, count } = self.root.run(&execution, Demand::default()).await?;
        let options = RecordBatchOptions::new().with_row_count(Some(count));
        Ok(RecordBatch::try_new_with_options(Arc::clone(&self.schema), columns, &options)?)
    }
}
