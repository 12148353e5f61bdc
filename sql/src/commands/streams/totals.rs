//! Finds the sums, averages, variances and powers that a target stores in TDengine's types, although they are numerics.
//!
//! A target must follow when a column of its source is widened, and a time series cannot widen a column to a numeric or
//! from one.

use std::sync::Arc;

use datafusion::arrow::datatypes::DataType;
use datafusion::common::utils::base_type;
use model::schema::definition::Total;
use sql_query::plan::PlannedQuery;
use sqlparser::ast::Select;
use syntax::pgvalue::numeric::{DisplayScale, NumericShape};

use crate::statement::StatementContext;

/// The plan of a query, and one in which its totals have TDengine's types.
pub(super) struct Totals<'a> {
    planned: &'a PlannedQuery,
    /// `None` if the query is valid only with numerics.
    tdengine: Option<PlannedQuery>,
}

impl<'a> Totals<'a> {
    /// `planned` is the plan of `select`.
    pub(super) async fn find(session: &StatementContext, select: &Select, planned: &'a PlannedQuery) -> Self {
        let mut context = Arc::clone(&planned.context);
        Arc::make_mut(&mut context).has_tdengine_totals = true;
        let query = syntax::build::query(select.clone());
        Self { planned, tdengine: Box::pin(session.planner.plan_query(&query, context, &[])).await.ok() }
    }

    /// Returns the plan whose output `at` has the type to store.
    pub(super) fn choose_plan(&self, at: usize) -> &PlannedQuery {
        self.tdengine.as_ref().filter(|_| self.find_mark(at).is_some()).unwrap_or(self.planned)
    }

    /// Returns the mark for an output that is a total, or an array of them.
    pub(super) fn find_mark(&self, at: usize) -> Option<Total> {
        let element_type = |planned: &PlannedQuery| base_type(planned.plan.schema().field(at).data_type());
        let shape = NumericShape::from_arrow(&Some(element_type(self.planned)).filter(DataType::is_decimal)?)?;
        match element_type(self.tdengine.as_ref()?) {
            DataType::Float64 => Some(Total { scale: (shape.display == DisplayScale::Fixed).then_some(shape.scale) }),
            DataType::Int64 | DataType::UInt64 if shape.scale == 0 => Some(Total { scale: None }),
            _ => None,
        }
    }
}
