//! Finds the state, event and session windows that a change affects.
//!
//! If the query reads only a part of a table, its first window may be cut off, but every later one starts where it
//! really does. Such starts in the unchanged rows on both sides of a change enclose everything that must be recomputed.

use std::collections::BTreeSet;

use futures::TryStreamExt;
use model::schema::Relation;
use model::stream::{Stream, Trigger};
use model::{Result, TimeRange};
use sqlparser::ast;
use syntax::build;
use syntax::parser::markers::RowWindowClause;

use super::regions::{KeyValue, Region, TableKey};
use crate::commands::streams::final_ends::FinalEnds;
use crate::commands::streams::now_ms;
use crate::commands::streams::shape::QueryShape;
use crate::commands::streams::source::from_table;
use crate::statement::StatementContext;
use crate::statement::internal_queries::{to_strings, to_ticks};

/// The factor by which a search for windows grows.
const SEARCH_FACTOR: i64 = 16;

pub(super) struct WindowFinder<'a> {
    context: &'a StatementContext,
    stream: &'a Stream,
    source: &'a Relation,
    shape: &'a QueryShape,
}

/// The window boundaries that a search has found in one table.
#[derive(Default)]
struct FoundWindows {
    first: Option<TimeRange>,
    second_start: Option<i64>,
    last: Option<TimeRange>,
}

impl<'a> WindowFinder<'a> {
    /// Returns `None` unless the stream's windows depend on its rows.
    pub(super) fn new(
        context: &'a StatementContext,
        stream: &'a Stream,
        source: &'a Relation,
        shape: &'a QueryShape,
    ) -> Option<Self> {
        shape.row_window.as_ref().map(|_| Self { context, stream, source, shape })
    }

    /// Returns, for each table of a changed region, the region of its affected windows.
    pub(super) async fn widen(&self, changed: &Region, key: Option<&TableKey>) -> Result<Vec<Region>> {
        let tables = match key.filter(|key| key.tag.is_none()) {
            _ if changed.starts.is_empty() => Vec::new(),
            Some(key) => {
                self.list_tables(changed, key).await?.into_iter().map(|name| Some(KeyValue::Text(name))).collect()
            }
            None => vec![None],
        };
        let mut regions = Vec::new();
        for table in tables {
            regions.push(self.widen_table(Region::new(changed.starts, table)).await?);
        }
        Ok(regions)
    }

    /// Lists the region's tables, including dropped ones that still have results.
    async fn list_tables(&self, region: &Region, key: &TableKey) -> Result<BTreeSet<String>> {
        let Stream { database, target, .. } = self.stream;
        let sides = [
            (self.shape.select.from.clone(), &key.source_name),
            (from_table(&database.name, &target.name, "t"), &key.target_name),
        ];
        let mut names = BTreeSet::new();
        for (from, column) in sides {
            let select = ast::Select {
                distinct: Some(ast::Distinct::Distinct),
                projection: vec![build::aliased_item(build::column(column), "name")],
                from,
                selection: region.condition(
                    (self.source, self.stream.database.options.precision),
                    TimeRange::ALL,
                    Some(column),
                ),
                ..build::empty_select()
            };
            for batch in Box::pin(self.context.run_internal(select, Vec::new())).await? {
                names.extend(to_strings(batch.column(0))?);
            }
        }
        Ok(names)
    }

    async fn widen_table(&self, mut region: Region) -> Result<Region> {
        let changed = std::mem::replace(&mut region.starts, TimeRange::ALL);
        let Some(stored) = self.shape.find_row_times(self.context, self.select_rows(&region, TimeRange::ALL)).await?
        else {
            return Ok(region);
        };

        // Search at growing distances on both sides of the change, until a true start of a window is found on each.
        let distances = || {
            std::iter::successors(Some(self.shape.grid.extent.step), |last| Some(last.saturating_mul(SEARCH_FACTOR)))
        };
        let mut searched = changed;
        for distance in distances().take(i64::BITS as usize) {
            let needs_start = region.starts.min == i64::MIN && searched.min > stored.min;
            let needs_end = region.starts.max == i64::MAX && searched.max < stored.max;
            searched =
                TimeRange { min: changed.min.saturating_sub(distance), max: changed.max.saturating_add(distance) };
            if needs_start {
                let found = self.search(&region, TimeRange { max: changed.min - 1, ..searched }).await?;
                region.starts.min = found.second_start.and(found.last).map_or(i64::MIN, |last| last.min);
            }
            if needs_end {
                let found = self.search(&region, TimeRange { min: changed.max + 1, ..searched }).await?;
                region.starts.max = found.second_start.map_or(i64::MAX, |start| start - 1);
            }
        }

        // The first row of the next window decides where NULL states belong. Rows that arrive meanwhile wait a round.
        let mut rows = TimeRange { max: region.starts.max.saturating_add(1).min(stored.max), ..region.starts };
        if let Some(border) = self.stream.definition.final_before().filter(|border| rows.min < *border) {
            let ends = FinalEnds { context: self.context, stream: self.stream, shape: self.shape };
            let end = Box::pin(ends.find(border, region.only_key().and_then(KeyValue::to_literal))).await?;
            rows.min = end.map_or(rows.min, |end| rows.min.max(end + 1));
        }

        // The table's first rows may be the rest of a final window, which must not get a new result.
        if rows.min <= stored.min
            && let Some(end) =
                Box::pin(self.find_expired_end(&region, changed, TimeRange { min: stored.min, ..rows })).await?
        {
            rows.min = end + 1;
        }

        // A last window that may still grow gets no result yet.
        if rows.max == stored.max
            && self.must_wait_after(stored.max)?
            && let Some(open) = self.search(&region, rows).await?.last.filter(|last| last.max == stored.max)
        {
            region.open_start = Some(open.min);
        }

        region.rows = Some(rows);
        Ok(region)
    }

    /// Returns the end of a table's first window, if that is the rest of a final one whose start KEEP has removed.
    /// Such a window has no result although its rows were processed before.
    async fn find_expired_end(&self, region: &Region, changed: TimeRange, rows: TimeRange) -> Result<Option<i64>> {
        let cutoff = self.stream.source_cutoff(now_ms());
        let is_recalculation = changed.min <= cutoff;
        let (can_continue, can_be_open) = match self.shape.row_window {
            Some(RowWindowClause::Session(..)) => (self.shape.grid.closed_at(rows.min)?.max < cutoff, false),
            Some(RowWindowClause::State(_)) => (true, self.stream.definition.trigger == Trigger::WindowClose),
            Some(RowWindowClause::Count(_)) => (false, false),
            _ => (true, true),
        };
        let ends = FinalEnds { context: self.context, stream: self.stream, shape: self.shape };
        let find_start =
            |border| Box::pin(ends.find_last_start(border, region.only_key().and_then(KeyValue::to_literal)));
        if !can_continue || find_start(cutoff).await?.is_none_or(|start| start >= rows.min) {
            return Ok(None);
        }
        let Some(first) = self.search(region, rows).await?.first else { return Ok(None) };
        let may_be_due =
            self.shape.select.having.is_some() || can_be_open && find_start(i64::MAX).await? < Some(rows.min);
        let was_processed = is_recalculation || first.min < changed.min && !may_be_due;
        Ok((was_processed && find_start(first.max.saturating_add(1)).await? < Some(cutoff)).then_some(first.max))
    }

    /// Returns whether a window that ends with the table's last row must not be written yet.
    fn must_wait_after(&self, last_row: i64) -> Result<bool> {
        let Stream { database, definition, .. } = self.stream;
        let watermark = database.options.precision.ms_to_ticks(now_ms() - definition.watermark_ms);
        Ok(match self.shape.row_window {
            _ if definition.trigger != Trigger::WindowClose => false,
            Some(RowWindowClause::State(_)) => true,
            Some(RowWindowClause::Session(..)) => !self.shape.grid.closed_at(watermark)?.contains(last_row),
            _ => false,
        })
    }

    fn select_rows(&self, region: &Region, times: TimeRange) -> Option<ast::Expr> {
        let mut selection = self.shape.select.selection.clone();
        region
            .condition((self.source, self.stream.database.options.precision), times, Some("tbname"))
            .into_iter()
            .for_each(|condition| build::add_condition(&mut selection, condition));
        selection
    }

    async fn search(&self, region: &Region, times: TimeRange) -> Result<FoundWindows> {
        let projection =
            ["_wstart", "_wend"].map(|name| ast::SelectItem::UnnamedExpr(ast::Expr::Identifier(name.into()))).into();
        let select = ast::Select {
            projection,
            having: None,
            selection: self.select_rows(region, times),
            ..self.shape.select.clone()
        };
        let mut batches = Box::pin(self.context.stream_internal(select, Vec::new())).await?;
        let mut found = FoundWindows::default();
        while let Some(batch) = batches.try_next().await? {
            for (min, max) in to_ticks(batch.column(0))?.values().iter().zip(to_ticks(batch.column(1))?.values()) {
                found.first.get_or_insert(TimeRange { min: *min, max: *max });
                if found.last.replace(TimeRange { min: *min, max: *max }).is_some() {
                    found.second_start.get_or_insert(*min);
                }
            }
        }
        Ok(found)
    }
}
