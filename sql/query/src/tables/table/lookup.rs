//! Builds the requests with which a small plan reads a plain table.

use datafusion::logical_expr::Expr;
use model::VgroupId;
use model::scan::{ColumnFilter, KeyedRequest, Ranking, RowsRequest, ScanRequest};
use model::write::Overlay;

use super::RelationTable;
use crate::tables::filter::ScanPredicate;

/// What one execution of a small plan wants from a table.
pub(crate) struct LookupRequest<'a> {
    pub(crate) filters: &'a [Expr],
    /// The classification of each filter.
    pub(crate) predicates: Vec<ScanPredicate>,
    /// The positions of the output columns in the table's schema.
    pub(crate) positions: &'a [usize],
    /// The number of rows that is enough, in any order.
    pub(crate) limit: Option<usize>,
    pub(crate) ranking: Option<Ranking>,
    /// Whether the filters must list the keys of an index.
    pub(crate) needs_keys: bool,
    pub(crate) overlay: Overlay,
}

impl RelationTable {
    /// Returns the request for each vgroup, or `None` if the filters lack the keys that are needed.
    pub(crate) fn request_lookup(&self, wanted: LookupRequest<'_>) -> Option<Vec<(VgroupId, ScanRequest)>> {
        let chosen = self.combine_predicates(wanted.filters, wanted.predicates, self.now_us);
        if wanted.needs_keys && chosen.keys.is_none() && !chosen.conditions.iter().any(ColumnFilter::is_indexed) {
            return None;
        }

        let build_request = |series| {
            let rows = self.rows_request(wanted.positions, &chosen, wanted.limit, series);
            let rows = RowsRequest { overlay: wanted.overlay.clone(), ..rows };
            match (chosen.keys.clone(), wanted.ranking) {
                (Some((columns, keys)), _) => ScanRequest::Keyed(KeyedRequest { rows, columns, keys }),
                (None, Some(ranking)) => ScanRequest::Top(rows, ranking),
                (None, None) if chosen.alternatives.is_empty() || rows.limit.is_some() => ScanRequest::Rows(rows),
                (None, None) => ScanRequest::AnyOf(rows, chosen.alternatives.clone()),
            }
        };
        let targets = self.locate_tables(chosen.names.clone());
        Some(targets.into_iter().map(|(vgroup, series)| (vgroup, build_request(series))).collect())
    }
}
