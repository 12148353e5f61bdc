//! Converts the values of TAGS and SET TAG to the tag types of the super table.

use datafusion::common::ScalarValue;
use model::schema::{ChildTable, Column, Relation, check_comment};
use model::{ColumnId, Precision, Result, Value, error};
use sqlparser::ast::{self, Expr};

use super::lifetime::lifetime_tag;
use crate::commands::dml::insert::literal_rules;
use crate::statement::StatementContext;
use crate::statement::internal_queries::{compute_assigned_values, internal_select};
use syntax::insert::ConstantReader;
use syntax::literal::{Literal, radix_to_decimal};
use syntax::statement::{Expiry, Using};

/// Returns the tags of `USING … TAGS` with their values, omitting those that are NULL.
///
/// # Errors
///
/// `UndefinedColumn`, `DuplicateColumn`, `SyntaxError` for the wrong number of values, or an error from parsing a
/// value.
pub(super) async fn tag_values(
    context: &StatementContext,
    stable: &Relation,
    using: &Using,
    precision: Precision,
) -> Result<Vec<(ColumnId, Value)>> {
    let mut given = tag_assignments(context, stable, using, precision).await?;
    given.retain(|(_, value)| *value != Value::Null);
    Ok(given)
}

/// Converts the TTL and COMMENT options of a new child table into the ids and values of the internal tags that
/// store them.
pub(crate) fn hidden_tags(context: &mut StatementContext, using: &Using) -> Result<Vec<(ColumnId, Value)>> {
    let mut tags = Vec::new();
    if !using.comment.is_empty() {
        tags.push(comment_tag(&using.comment)?);
    }
    if using.ttl_days > 0 {
        tags.extend(lifetime_tag(context, Expiry::TtlDays(using.ttl_days)));
    }
    Ok(tags)
}

/// Evaluates the values of a TAGS or SET TAG clause. Returns each with the id of its tag, including NULLs.
pub(super) async fn tag_assignments(
    context: &StatementContext,
    stable: &Relation,
    using: &Using,
    precision: Precision,
) -> Result<Vec<(ColumnId, Value)>> {
    let tags = named_tags(stable, using)?;
    if tags.len() != using.values.len() {
        let what = if using.values.len() > tags.len() { "more" } else { "fewer" };
        return Err(error!(
            SyntaxError,
            "the TAGS clause has {what} values than there are tags to set (got {}, expected {})",
            using.values.len(),
            tags.len()
        )
        .at(using.values_position));
    }
    let mut values = Vec::with_capacity(tags.len());
    for (i, (tag, expr)) in tags.into_iter().zip(&using.values).enumerate() {
        let position = using.positions.get(i).copied().filter(|position| *position > 0);
        let value = tag_value(context, tag, expr, precision).await;
        let value = value.map_err(|error| match position {
            Some(position) => error.or_at(position),
            None => error,
        })?;
        values.push((tag.id, value));
    }
    Ok(values)
}

async fn tag_value(context: &StatementContext, tag: &Column, expr: &Expr, precision: Precision) -> Result<Value> {
    let rules = literal_rules(context);
    let reader = ConstantReader { precision, context: context.literal_context(), rules };
    // Otherwise the tag is parsed from the value's text, so a number keeps its spelling and a fraction is not a
    // valid integer.
    let reads_like_insert = match tag.data_type {
        model::DataType::Timestamp => true,
        data_type if data_type.is_text() => rules.tdengine_results,
        _ => rules.is_lenient,
    };
    if reads_like_insert && let Some(Ok(value)) = reader.read_expr(expr, tag.data_type) {
        return Ok(value);
    }
    let text = match literal_text(expr) {
        Some(text) => text,
        None => {
            let mut select = internal_select("SELECT 1")?;
            select.projection = vec![ast::SelectItem::UnnamedExpr(expr.clone())];
            let batches = compute_assigned_values(context, select).await?;
            let array = batches.iter().find(|batch| batch.num_rows() > 0).map(|batch| batch.column(0));
            let Some(array) = array else { return Ok(Value::Null) };
            let value = ScalarValue::try_from_array(array, 0).map_err(model::Error::internal)?;
            syntax::pgvalue::scalar_text(&value, &std::sync::Arc::new(context.value_settings()))?
        }
    };
    let Some(text) = text else { return Ok(Value::Null) };
    reader.read_literal(Literal::Text(&text), tag.data_type)
}

/// Converts a child table's COMMENT into the id and value of the internal tag that stores it. An empty text becomes
/// NULL, which removes the comment.
pub(super) fn comment_tag(text: &str) -> Result<(ColumnId, Value)> {
    check_comment(text)?;
    Ok((ChildTable::COMMENT_TAG, if text.is_empty() { Value::Null } else { Value::Text(text.to_owned()) }))
}

fn named_tags<'a>(stable: &'a Relation, using: &Using) -> Result<Vec<&'a Column>> {
    let Some(names) = &using.tags else { return Ok(stable.tags.iter().collect()) };
    let mut tags: Vec<&Column> = Vec::with_capacity(names.len());
    for name in names {
        let tag = stable.tag(&name.name).ok_or_else(|| {
            error!(UndefinedColumn, "tag \"{}\" of relation \"{}\" does not exist", name.name, stable.name)
                .at(name.position)
        })?;
        if tags.iter().any(|known| known.id == tag.id) {
            return Err(error!(DuplicateColumn, "tag \"{}\" specified more than once", name.name).at(name.position));
        }
        tags.push(tag);
    }
    Ok(tags)
}

/// Returns the text of a literal, `Some(None)` for NULL, or `None` if `expr` is not a literal.
fn literal_text(expr: &Expr) -> Option<Option<String>> {
    match expr {
        Expr::Value(value) => match &value.value {
            ast::Value::Number(written, _) => Some(radix_to_decimal(written).or_else(|| Some(written.clone()))),
            ast::Value::SingleQuotedString(text) | ast::Value::DoubleQuotedString(text) => Some(Some(text.clone())),
            ast::Value::Boolean(yes) => Some(Some(yes.to_string())),
            ast::Value::Null => Some(None),
            _ => None,
        },
        Expr::UnaryOp { op: ast::UnaryOperator::Minus, expr } => match literal_text(expr)? {
            Some(text) if !text.starts_with('-') => Some(Some(format!("-{text}"))),
            _ => None,
        },
        _ => None,
    }
}
