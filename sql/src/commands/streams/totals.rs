//! Finds the sums, averages and variances that a target stores in TDengine's types, although they are numerics.
//!
//! A target must follow when a column of its source is widened, and a time series cannot widen a column to a numeric or
//! from one.

use std::collections::HashMap;
use std::sync::Arc;

use datafusion::arrow::datatypes::DataType as Arrow;
use model::DataType;
use model::schema::definition::Total;
use sql_query::plan::PlannedQuery;
use sqlparser::ast::Select;
use syntax::pgvalue::numeric::{DisplayScale, NumericShape};

use crate::statement::StatementContext;

/// The stored type and the mark of each such output, by its index.
#[derive(Default)]
pub(super) struct Totals(HashMap<usize, (DataType, Total)>);

impl Totals {
    /// Compares `planned`, the plan of `select`, with one in which the aggregates have TDengine's types.
    pub(super) async fn find(session: &StatementContext, select: &Select, planned: &PlannedQuery) -> Self {
        let mut context = Arc::clone(&planned.context);
        Arc::make_mut(&mut context).has_tdengine_totals = true;
        let query = syntax::build::query(select.clone());
        // A query that is valid only with numerics stores numerics.
        let Ok(other) = Box::pin(session.planner.plan_query(&query, context, &[])).await else {
            return Self::default();
        };

        let outputs = planned.plan.schema().fields().iter().zip(other.plan.schema().fields()).enumerate();
        let totals = outputs.filter_map(|(at, (numeric, field))| {
            let shape = NumericShape::from_arrow(numeric.data_type()).filter(|_| numeric.data_type().is_decimal())?;
            let stored = match (field.data_type(), shape.scale) {
                (Arrow::Float64, _) => DataType::Double,
                (Arrow::Int64, 0) => DataType::BigInt,
                (Arrow::UInt64, 0) => DataType::UBigInt,
                _ => return None,
            };
            let is_rounded = stored == DataType::Double && shape.display == DisplayScale::Fixed;
            Some((at, (stored, Total { scale: is_rounded.then_some(shape.scale) })))
        });
        Self(totals.collect())
    }

    pub(super) fn get_type(&self, at: usize) -> Option<DataType> {
        self.0.get(&at).map(|(stored, _)| *stored)
    }

    pub(super) fn get_mark(&self, at: usize) -> Option<Total> {
        self.0.get(&at).map(|(_, total)| *total)
    }
}
