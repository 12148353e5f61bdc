//! The step that reads rows of a plain table.

use std::mem::Discriminant;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, RecordBatch};
use arrow::compute::SortOptions;
use arrow::datatypes::SchemaRef;
use datafusion::common::ScalarValue;
use datafusion::logical_expr::{Expr, TableScan, ident};
use futures::TryStreamExt;
use model::scan::{Output, Ranking};

use super::{Abandoned, Attempt, BYTES_MAX, Demand, Execution, ROWS_MAX, Rows, require};
use crate::exec::key_sets::list_index_keys;
use crate::plan::scans::table_of;
use crate::plan::template::bind_expr;
use crate::tables::filter::ScanPredicate;
use crate::tables::table::{LookupRequest, RelationTable};

pub(super) struct Lookup {
    table: RelationTable,
    /// The positions of the output columns in the table's schema.
    positions: Vec<usize>,
    schema: SchemaRef,
    filters: Vec<Expr>,
    /// The way in which the plan expects the scan to use each filter.
    kinds: Vec<Discriminant<ScanPredicate>>,
    /// The indexed column for which a join supplies the values.
    probed_column: Option<String>,
    /// Whether the rows are found by their keys.
    is_keyed: bool,
    /// The order by which the leading rows are chosen, unless it is that of the table.
    ranking: Option<Ranking>,
}

impl Lookup {
    /// Returns `None` if the lookup `must_be_selective`, and neither the filters with `values` nor the output column
    /// `probed` make it so.
    pub(super) fn new(
        scan: &TableScan,
        probed: Option<usize>,
        values: &[ScalarValue],
        must_be_selective: bool,
    ) -> Option<Self> {
        let table = table_of(scan).filter(|table| table.is_plain())?.clone();
        let schema = Arc::clone(scan.projected_schema.inner());
        let positions = scan.projection.clone().unwrap_or_else(|| (0..schema.fields().len()).collect());
        let is_indexed = |at: &usize| match table.outputs()[positions[*at]] {
            Output::Column(id) => list_index_keys(table.relation()).contains(&vec![id]),
            _ => false,
        };
        let probed_column = probed.filter(is_indexed).map(|at| schema.field(at).name().clone());

        let bound = bind_filters(&scan.filters, values).ok()?;
        let is_keyed = probed_column.is_some() || table.has_keys(&bound);
        let is_folded_equation = |filter: &Expr| match table.classify(filter) {
            ScanPredicate::InexactBounds(bounds) => bounds.min.is_some() && bounds.min == bounds.max,
            _ => false,
        };
        if must_be_selective && !is_keyed && !bound.iter().any(is_folded_equation) {
            return None;
        }

        let filters = scan.filters.clone();
        let kinds = filters.iter().map(|filter| table.predicate_kind(filter)).collect();
        Some(Self { table, positions, schema, filters, kinds, probed_column, is_keyed, ranking: None })
    }

    /// Makes the leading rows those that sort first by an output column. Returns false if a vgroup cannot rank them.
    pub(super) fn rank_by(&mut self, at: usize, SortOptions { descending, nulls_first }: SortOptions) -> bool {
        let Output::Column(column) = self.table.outputs()[self.positions[at]] else { return false };
        let is_supported = self.table.relation().column_by_id(column).is_some_and(|stored| {
            Ranking::supports(stored.data_type) || self.table.relation().has_ordered_index(column)
        });
        self.ranking = is_supported.then_some(Ranking { column, descending, nulls_first, rows: 0 });
        is_supported
    }

    pub(super) async fn run(&self, execution: &Execution<'_>, demand: Demand<'_>) -> Attempt<Rows> {
        // The plan tests no row again by a filter that the scan was to apply exactly.
        let mut filters = bind_filters(&self.filters, &execution.values)?;
        let mut predicates: Vec<_> = filters.iter().map(|filter| self.table.classify(filter)).collect();
        require(predicates.iter().map(std::mem::discriminant).eq(self.kinds.iter().copied()))?;

        if let Some((column, keys)) = self.probed_column.as_ref().zip(demand.keys) {
            let Some(filter) = list_keys(column, keys)? else { return Ok(Rows::empty(&self.schema)) };
            predicates.push(self.table.classify(&filter));
            filters.push(filter);
        }

        let limit = demand.rows.filter(|rows| (1..=ROWS_MAX).contains(rows));
        let requests = self.table.request_lookup(LookupRequest {
            filters: &filters,
            predicates,
            positions: &self.positions,
            limit: limit.filter(|_| self.ranking.is_none()),
            ranking: self.ranking.zip(limit).map(|(ranking, rows)| Ranking { rows, ..ranking }),
            needs_keys: self.is_keyed,
            overlay: execution.context.find_overlay(self.table.suid()),
        });

        let snapshot = execution.snapshots.find_plane(&self.table);
        let plane = snapshot.as_ref().unwrap_or(self.table.plane());
        let mut parts = Vec::new();
        let (mut count, mut bytes) = (0, 0);
        for (vgroup, request) in requests.ok_or(Abandoned::NeedsPlan)? {
            let mut batches = plane.scan(vgroup, request).await.map_err(Abandoned::Unreadable)?;
            while let Some(batch) = batches.try_next().await.map_err(Abandoned::Unreadable)? {
                let rows = self.convert_batch(&batch)?;
                count += rows.count;
                bytes += rows.measure_bytes();
                require(count <= ROWS_MAX && bytes <= BYTES_MAX)?;
                parts.extend((rows.count > 0).then_some(rows));
            }
        }
        if parts.is_empty() { Ok(Rows::empty(&self.schema)) } else { Rows::concat(parts) }
    }

    /// Converts the columns from their stored types to those of the query.
    fn convert_batch(&self, batch: &RecordBatch) -> Attempt<Rows> {
        let columns = batch.columns().iter().zip(self.schema.fields());
        let columns = columns.map(|(values, field)| syntax::literal::to_query_array(values, field.data_type()).ok());
        Ok(Rows { columns: columns.collect::<Option<_>>().ok_or(Abandoned::NeedsPlan)?, count: batch.num_rows() })
    }
}

fn bind_filters(filters: &[Expr], values: &[ScalarValue]) -> Attempt<Vec<Expr>> {
    filters.iter().map(|filter| Ok(bind_expr(filter.clone(), values)?.data)).collect()
}

/// Returns the condition that `column` has one of `keys`, or `None` if all are NULL.
fn list_keys(column: &str, keys: &ArrayRef) -> Attempt<Option<Expr>> {
    let rows = (0..keys.len()).filter(|row| keys.is_valid(*row));
    let mut values = rows.map(|row| ScalarValue::try_from_array(keys, row)).collect::<Result<Vec<_>, _>>()?;
    values.sort_by(|one, other| one.partial_cmp(other).unwrap_or(std::cmp::Ordering::Equal));
    values.dedup();
    let list: Vec<_> = values.into_iter().map(|value| Expr::Literal(value, None)).collect();
    Ok((!list.is_empty()).then(|| ident(column).in_list(list, false)))
}
