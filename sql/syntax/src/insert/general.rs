//! The general path of INSERT, which builds rows from the AST. Literals are handled as on the fast path, and the
//! session evaluates all other expressions.

use arrow::array::ArrayRef;
use model::schema::{Column, Table};
use model::{ColumnId, Precision, Result, Value, error};
use sqlparser::ast::Expr;

use super::stage::{RowStage, RowTarget, Slot};
use super::{CellValue, ConstantReader, Evaluate, InsertBatch, TableResolver, tags};
use crate::charset::check_utf8;
use crate::literal::{ColumnBuilder, Literal, LiteralContext, LiteralRules};
use crate::statement::{Insert, InsertRow, InsertSource, InsertTarget, Using};

/// Builds the rows of a parsed INSERT, calling `evaluate` for each value that is not a constant.
pub fn from_ast(
    insert: &Insert,
    resolver: &dyn TableResolver,
    reading: &LiteralContext,
    evaluate: &mut Evaluate<'_>,
) -> Result<Vec<InsertBatch>> {
    let mut stage = RowStage::new(*reading);
    for part in &insert.targets {
        let target = resolve_target(part, resolver, &mut stage, evaluate)?;
        let mut rows = RowStager { stage: &mut stage, target: &target, evaluate };
        match &part.source {
            InsertSource::Values(values) => values.iter().try_for_each(|row| rows.add_row(row))?,
            InsertSource::Default => rows.add_default_row(part.table.position)?,
            InsertSource::Query(_) | InsertSource::File(_) => {
                return Err(error!(FeatureNotSupported, "only VALUES is supported as the source of this INSERT")
                    .at(part.table.position));
            }
        }
    }
    Ok(stage.finish())
}

fn resolve_target(
    part: &InsertTarget,
    resolver: &dyn TableResolver,
    stage: &mut RowStage,
    evaluate: &mut Evaluate<'_>,
) -> Result<RowTarget> {
    let columns = part.columns.as_deref();
    let Some(using) = &part.using else {
        let resolved = tags::resolve_table(resolver, &part.table)?;
        return stage.add_target(&part.table, resolved, None, columns);
    };

    let stable = tags::resolve_stable(resolver, &part.table, &using.stable)?;
    let Table::Relation(relation) = &stable.table else {
        return Err(error!(WrongObjectType, "\"{}\" is not a super table", using.stable.name));
    };
    let reader = ConstantReader { precision: stable.precision, context: stage.context, rules: stable.rules };
    let values = tag_values(using, &relation.tags, relation, &reader, evaluate)?;
    stage.add_target(&part.table, stable, Some((&part.table.name, values)), columns)
}

fn tag_values(
    using: &Using,
    tags: &[Column],
    relation: &model::schema::Relation,
    reader: &ConstantReader,
    evaluate: &mut Evaluate<'_>,
) -> Result<Vec<(ColumnId, Value)>> {
    let slots = tags::tag_indices(relation, using.tags.as_deref())?;
    let mut values = using.hidden_tags.clone();
    for (count, (expr, position)) in using.values.iter().zip(&using.positions).enumerate() {
        let Some(tag) = slots.get(count).map(|slot| &tags[*slot]) else {
            return Err(tags::too_many_tags().at(*position));
        };
        let value = reader.read_expr(expr, tag.data_type).unwrap_or_else(|| {
            with_cell_literal(&evaluate(expr, tag)?, |literal| reader.read_literal(literal, tag.data_type))
        });
        let value = value.map_err(|error| error.or_at(*position))?;
        if value != Value::Null {
            values.push((tag.id, value));
        }
    }

    if using.values.len() < slots.len() {
        // Point at the parenthesis that opens the tag values.
        return Err(tags::too_few_tags().at(using.values_position));
    }
    Ok(values)
}

/// Evaluates the parsed VALUES rows for one table of an INSERT, and adds them to the statement's row buffer
/// ([`RowStage`]).
struct RowStager<'r, 'e> {
    stage: &'r mut RowStage,
    target: &'r RowTarget,
    evaluate: &'r mut Evaluate<'e>,
}

impl RowStager<'_, '_> {
    fn add_row(&mut self, row: &InsertRow) -> Result<()> {
        self.stage.begin_row(self.target);
        let precision = self.stage.precision(self.target);
        let reader = ConstantReader { precision, context: self.stage.context, rules: self.stage.rules(self.target) };

        for (count, (expr, position)) in row.values.iter().zip(&row.positions).enumerate() {
            let Some(slot) = self.target.slots.get(count).copied() else {
                return Err(super::too_many_values().at(*position));
            };
            let data_type = self.stage.data_type(self.target, slot);
            let mut scratch = String::new();
            let result = if is_default(expr) {
                self.stage.put(self.target, slot, Literal::Absent)
            } else if let Some(literal) = reader.find_literal(expr, data_type, &mut scratch) {
                self.stage.put(self.target, slot, literal)
            } else {
                self.put_evaluated(expr, slot)
            };
            result.map_err(|error| error.or_at(*position))?;
        }

        // As in PostgreSQL, the remaining columns of a plain table get their defaults, unless the statement lists its
        // columns.
        let value_count = row.values.len();
        if value_count < self.target.slots.len() {
            if self.target.has_column_list || self.stage.relation(self.target).is_time_series() {
                return Err(super::too_few_values().at(row.position));
            }
            for slot in self.target.slots[value_count..].iter().copied() {
                let result = self.stage.put(self.target, slot, Literal::Absent);
                result.map_err(|error| error.or_at(row.position))?;
            }
        }

        self.stage.end_row(self.target).map_err(|error| error.or_at(row.position))
    }

    /// Adds one row that consists entirely of defaults.
    fn add_default_row(&mut self, position: u32) -> Result<()> {
        self.add_row(&InsertRow { position, values: Vec::new(), positions: Vec::new() })
    }

    fn put_evaluated(&mut self, expr: &Expr, slot: Slot) -> Result<()> {
        let column = match self.stage.column(self.target, slot) {
            Some(column) => column.clone(),
            None => super::tbname_column(),
        };
        let value = (self.evaluate)(expr, &column)?;
        with_cell_literal(&value, |literal| self.stage.put(self.target, slot, literal))
    }
}

/// Converts a constant to a one-row array of the column's type. Returns `None` if `expr` must be evaluated instead.
pub fn constant_array(
    expr: &Expr,
    column: &Column,
    precision: Precision,
    reading: &LiteralContext,
) -> Result<Option<ArrayRef>> {
    let mut scratch = String::new();
    let reader = ConstantReader { precision, context: *reading, rules: LiteralRules::default() };
    let Some(literal) = reader.find_literal(expr, Some(column.data_type), &mut scratch) else {
        return Ok(None);
    };
    let mut builder = ColumnBuilder::for_column(column, precision);
    builder.append(literal, reading)?;
    Ok(Some(builder.finish().0))
}

/// Converts an evaluated value to a literal and passes it to `take`.
pub(super) fn with_cell_literal<T>(cell: &CellValue, take: impl FnOnce(Literal<'_>) -> Result<T>) -> Result<T> {
    match cell {
        CellValue::Null => take(Literal::Null),
        CellValue::Absent => take(Literal::Absent),
        CellValue::Text(bytes) => take(Literal::Text(check_utf8(bytes)?)),
        CellValue::Binary(bytes) => take(Literal::Binary(bytes)),
        CellValue::Value(value) => take(Literal::Value(value)),
    }
}

fn is_default(expr: &Expr) -> bool {
    matches!(expr, Expr::Identifier(name) if name.quote_style.is_none() && name.value.eq_ignore_ascii_case("default"))
}
