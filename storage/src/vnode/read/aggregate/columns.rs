//! Lists the columns that an aggregation reads, and evaluates its conditions on them.

use std::ops::Range;

use arrow::buffer::BooleanBuffer;
use model::ColumnId;
use model::aggregate::{AggregateRequest, Function};
use model::scan::ColumnFilter;

use crate::block::Header;
use crate::codec::CodedTexts;
use crate::vnode::read::cells::ColumnView;
use crate::vnode::read::filter::{self, BlockMatch};
use crate::vnode::read::segment::ScanColumn;

/// If fewer than one in so many rows match, they are listed instead of masked.
const SPARSE_MASK_ROWS: usize = 32;

/// The ranges of rows of each series.
type SeriesRows = Vec<(u32, Range<usize>)>;

/// The uses of an aggregation's columns. All numbers are indexes into `all`.
pub(super) struct InputColumns {
    pub(super) all: Vec<ScanColumn>,
    /// The number of leading columns whose cells are decoded.
    pub(super) decoded: usize,
    /// The input of each aggregate. `None` if it reads the row key, or nothing as in `count(*)`.
    pub(super) arguments: Vec<Option<usize>>,
    /// The columns that are read as dictionaries: the keys, and then the texts of conditions.
    pub(super) texts: Vec<usize>,
    key_count: usize,
    /// The time column of a plain table.
    pub(super) time: Option<usize>,
    pub(super) has_second_key: bool,
    /// The conditions, each with the index of its aggregate unless it applies to all.
    conditions: Vec<(Option<usize>, ColumnFilter)>,
}

/// The values of some rows, in the order of [`InputColumns`].
pub(super) struct InputRows<'a> {
    pub(super) count: usize,
    pub(super) cells: &'a [ColumnView<'a>],
    pub(super) texts: &'a [CodedTexts],
    /// The header of the rows' block. Columns for which it suffices are not decoded.
    pub(super) header: Option<&'a Header>,
    /// The values of the key columns, if all rows share them.
    pub(super) constant_keys: Option<&'a [&'a model::Value]>,
}

impl InputColumns {
    pub(super) fn new(request: &AggregateRequest) -> Self {
        let type_of = |column: ColumnId| request.column_type(column);
        let mut all: Vec<ScanColumn> = Vec::new();
        let mut add = |id: ColumnId| {
            all.iter().position(|column| column.id == id).unwrap_or_else(|| {
                all.push(ScanColumn::new(id, type_of(id), request.rows.precision));
                all.len() - 1
            })
        };

        // The order of the calls of `add` matters: the columns whose cells are decoded must come first.
        let arguments: Vec<_> = request
            .aggregates
            .iter()
            .map(|aggregate| {
                (aggregate.column != ColumnId::KEY && aggregate.function != Function::Rows)
                    .then(|| add(aggregate.column))
            })
            .collect();

        let filters = request.options.filters.iter().map(|(aggregate, filter)| (Some(*aggregate), filter.clone()));
        let conditions: Vec<_> =
            request.rows.conditions.iter().map(|condition| (None, condition.clone())).chain(filters).collect();
        let (mut texts, other_columns): (Vec<_>, Vec<_>) =
            conditions.iter().map(|(_, condition)| condition.column).partition(|id| type_of(*id).is_text());

        let second_key = request
            .rows
            .relation
            .second_key()
            .filter(|_| request.aggregates.iter().any(|aggregate| aggregate.function.selects_row()));
        let time = request.options.time.map(|time| add(time.id));
        let decoded_columns = other_columns
            .into_iter()
            .chain(request.column_keys().filter(|id| !type_of(*id).is_text()))
            .chain(second_key.map(|key| key.id))
            .map(&mut add)
            .chain(arguments.iter().flatten().copied())
            .chain(time);
        let decoded = decoded_columns.max().map_or(0, |last| last + 1);

        // Columns that are needed only as dictionaries come last.
        texts.dedup();
        let texts = request.column_keys().chain(texts).map(add).collect();
        Self {
            all,
            decoded,
            arguments,
            texts,
            key_count: request.column_keys().count(),
            time,
            has_second_key: second_key.is_some(),
            conditions,
        }
    }

    /// Returns whether a column of a block must be decoded for an argument, a key or a condition.
    pub(super) fn is_needed(&self, at: usize, header: Option<&Header>, has_constant_keys: bool) -> bool {
        let id = self.all[at].id;
        self.arguments.contains(&Some(at))
            || id == ColumnId::SECOND_KEY
            || !has_constant_keys && self.texts[..self.key_count].contains(&at)
            || self.conditions.iter().any(|(_, condition)| condition.column == id && !always_holds(condition, header))
    }

    pub(super) fn has_conditions(&self) -> bool {
        !self.conditions.is_empty()
    }

    fn list_conditions(&self, aggregate: Option<usize>) -> impl Iterator<Item = &ColumnFilter> {
        self.conditions.iter().filter(move |(owner, _)| *owner == aggregate).map(|(_, condition)| condition)
    }

    /// Evaluates the filter of an aggregate, or for `None` the common conditions, on the statistics of a block.
    pub(super) fn match_header(&self, aggregate: Option<usize>, header: &Header) -> BlockMatch {
        self.list_conditions(aggregate)
            .map(|condition| filter::match_header(header, condition))
            .min()
            .unwrap_or(BlockMatch::All)
    }

    /// Evaluates the same conditions on each row. Returns `None` if there are none.
    pub(super) fn mask(&self, aggregate: Option<usize>, rows: &InputRows<'_>) -> Option<BooleanBuffer> {
        let mask = |condition: &ColumnFilter| {
            let column =
                self.all.iter().position(|column| column.id == condition.column).expect("tested columns are read");
            match self
                .texts
                .iter()
                .position(|text_column| *text_column == column && self.all[column].data_type.is_text())
            {
                Some(text) => filter::mask_texts(condition, &rows.texts[text]),
                None => rows.cells[column].mask(condition, rows.count, self.all[column].data_type),
            }
        };
        self.list_conditions(aggregate)
            .filter(|condition| !always_holds(condition, rows.header))
            .map(mask)
            .reduce(|combined, next| &combined & &next)
    }

    /// Applies the common conditions to `rows`. The first value of `input` belongs to row `offset`. Returns ranges that
    /// cover the matching rows. Unless all of their rows match, also returns a bitmap of those that do.
    pub(super) fn filter_rows(
        &self,
        rows: SeriesRows,
        input: &InputRows<'_>,
        offset: usize,
        needs_keys: bool,
    ) -> (SeriesRows, Option<BooleanBuffer>) {
        let Some(mask) = self.mask(None, input) else { return (rows, None) };
        let has_arrays = self.arguments.iter().flatten().any(|at| matches!(input.cells[*at], ColumnView::Array(_)));
        if needs_keys || has_arrays || mask.count_set_bits() * SPARSE_MASK_ROWS < mask.len() {
            return (filter::apply_mask(rows, &mask, offset), None);
        }
        (rows, Some(mask))
    }
}

fn always_holds(condition: &ColumnFilter, header: Option<&Header>) -> bool {
    header.is_some_and(|header| filter::match_header(header, condition) == BlockMatch::All)
}
