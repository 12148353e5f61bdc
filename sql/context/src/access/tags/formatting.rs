//! Formats a [`TagCondition`] as SQL, for catalogs and dumps.

use datafusion::arrow::util::display::array_value_to_string;
use model::access::{TagCondition, TagTest};
use model::quote::{double_quote, quote_literal};
use model::schema::{Column, Relation};
use model::{DataType, Precision, Value};
use syntax::parser::quote_if_needed;

use super::evaluation::{build_array, find_tag};

/// Returns SQL that binds to `condition` in any time zone. A test of a dropped tag becomes `NULL`.
pub(crate) fn format(condition: &TagCondition, stable: &Relation, precision: Precision) -> String {
    let join = |parts: &[TagCondition], separator| {
        let format_part = |part: &TagCondition| match part {
            TagCondition::All(_) | TagCondition::Any(_) => format!("({})", format(part, stable, precision)),
            _ => format(part, stable, precision),
        };
        parts.iter().map(format_part).collect::<Vec<_>>().join(separator)
    };
    let (id, test, negated) = match condition {
        TagCondition::All(parts) => return join(parts, " AND "),
        TagCondition::Any(parts) => return join(parts, " OR "),
        TagCondition::Test(id, test) => (id, test, false),
        TagCondition::Not(inner) => match &**inner {
            TagCondition::Test(id, test) => (id, test, true),
            other => return format!("NOT ({})", format(other, stable, precision)),
        },
    };
    find_tag(stable, *id).map_or_else(|| "NULL".to_owned(), |(_, tag)| format_test(tag, test, negated, precision))
}

fn format_test(tag: &Column, test: &TagTest, negated: bool, precision: Precision) -> String {
    let constant = |value| format_constant(tag, value, precision).unwrap_or_else(|| "NULL".to_owned());
    let (operator, negation, operand) = match test {
        TagTest::In(values) if values.len() == 1 => ("=", "<>", constant(&values[0])),
        TagTest::In(values) => {
            ("IN", "NOT IN", format!("({})", values.iter().map(constant).collect::<Vec<_>>().join(", ")))
        }
        TagTest::Less(value) => ("<", ">=", constant(value)),
        TagTest::Greater(value) => (">", "<=", constant(value)),
        TagTest::Like(pattern) => ("LIKE", "NOT LIKE", quote_literal(pattern)),
        TagTest::IsNull => ("IS", "IS NOT", "NULL".to_owned()),
    };
    let name = if quote_if_needed(&tag.name) == tag.name { tag.name.clone() } else { double_quote(&tag.name) };
    format!("{name} {} {operand}", if negated { negation } else { operator })
}

/// Returns `None` for NULL.
fn format_constant(tag: &Column, value: &Value, precision: Precision) -> Option<String> {
    let text = array_value_to_string(&build_array(tag, precision, [value]).ok()?, 0).ok()?;
    Some(match (value, tag.data_type) {
        (Value::Null, _) => return None,
        (Value::Bytes(_), _) => quote_literal(&format!("\\x{text}")),
        (Value::Text(_), _) | (_, DataType::Timestamp | DataType::Date) => quote_literal(&text),
        (Value::Float(number), _) if !number.is_finite() => quote_literal(&text),
        _ => text,
    })
}
