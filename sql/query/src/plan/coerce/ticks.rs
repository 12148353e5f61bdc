//! Finds the unit of a number that is combined with a timestamp. It depends on the precision of the timestamp's
//! database, and is a millisecond for many columns that store microseconds.

use datafusion::arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::{Column, ExprSchema, ScalarValue};
use datafusion::logical_expr::{Expr, lit};
use model::Precision;

use super::Coercer;
use crate::tables::layout::TABLE_OID;
use sql_context::catalogs::names::relation_oid;
use sql_functions::pg::conversion;
use syntax::pgtype::PgType;
use syntax::pgvalue::unit_nanos;

/// Added before a time in microseconds is rounded down to milliseconds, this rounds it up.
const ALMOST_A_MILLISECOND_NS: i64 = 999_000;

impl Coercer<'_> {
    /// Returns whether `time` is a timestamp in microseconds whose ticks are milliseconds.
    pub(super) fn has_coarser_ticks(&self, time: &Expr) -> bool {
        let tables = self.context.table_precision;
        tables.has_coarser_ticks
            && matches!(self.arrow_type(time), Some(DataType::Timestamp(TimeUnit::Microsecond, _)))
            && match tables.common {
                Some(_) => super::lists::varies_by_row(time),
                None => time
                    .column_refs()
                    .into_iter()
                    .any(|column| self.database_precision(column) == Some(Precision::Milli)),
            }
    }

    /// Returns the unit of the ticks of `time`, a timestamp that is stored in `unit`.
    pub(super) fn tick_unit(&self, time: &Expr, unit: TimeUnit) -> TimeUnit {
        if self.has_coarser_ticks(time) { TimeUnit::Millisecond } else { unit }
    }

    /// Returns the length of a tick that is added to `time`. Constants such as `now()` have no precision of their own.
    pub(super) fn shift_nanos(&self, time: &Expr, unit: TimeUnit) -> i64 {
        if !super::lists::varies_by_row(time) {
            return self.context.precision().nanos_per_tick();
        }
        let of_tables = self.context.table_precision.common.map_or(1, Precision::nanos_per_tick);
        unit_nanos(self.tick_unit(time, unit)).max(of_tables)
    }

    /// Returns `arrow`, the type of `time`, with the unit of its ticks.
    pub(super) fn tick_type(&self, time: &Expr, arrow: DataType) -> DataType {
        match arrow {
            DataType::Timestamp(unit, zone) => DataType::Timestamp(self.tick_unit(time, unit), zone),
            other => other,
        }
    }

    /// Casts the timestamp arguments of a function whose result counts ticks to the unit of their ticks.
    pub(super) fn cast_to_tick_unit(&self, function: &str, args: &mut [Expr]) {
        let times = match (function, args.len()) {
            ("__wrapped" | "__double" | "__window_ticks" | "to_unixtimestamp", 1..) | ("timediff", 2) => &mut args[..1],
            ("__diff", 2..) => &mut args[1..2],
            // With a unit, the result does not count ticks.
            ("__elapsed", 3..) if super::as_integer_literal(&args[2]).is_some_and(|unit| unit != 0) => return,
            ("__spread" | "__elapsed" | "__query_ticks", _) => args,
            _ => return,
        };
        for time in times.iter_mut().filter(|time| self.has_coarser_ticks(time)) {
            let tick_type = self.tick_type(time, self.arrow_type(time).unwrap_or(DataType::Null));
            // The cast rounds down, but `_qduration` counts only the ticks that lie within its range.
            if matches!(time, Expr::ScalarFunction(call) if call.name() == "__query_start") {
                *time = std::mem::take(time) + lit(ScalarValue::new_interval_mdn(0, 0, ALMOST_A_MILLISECOND_NS));
            }
            *time = conversion(std::mem::take(time), PgType::from_arrow(&tick_type), tick_type);
        }
    }

    /// Returns the unit of numbers in the database that stores `column`, or in the current one for a computed column.
    fn database_precision(&self, column: &Column) -> Option<Precision> {
        let field = self.schema.field_from_column(column).ok()?;
        let Some(oid) = field.metadata().get(TABLE_OID) else { return Some(self.context.precision()) };
        let oid: u32 = oid.parse().ok()?;
        let mut databases = self.context.catalog.databases.values();
        let owner =
            databases.find(|database| database.relations.values().any(|table| relation_oid(table.suid) == oid))?;
        Some(owner.options.precision.number_unit())
    }
}
