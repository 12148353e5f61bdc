//! Chooses the name of an output column that has no alias, following PostgreSQL's `FigureColname`.

use std::ops::ControlFlow;

use sqlparser::ast::{
    AccessExpr, ArrayElemTypeDef, CastKind, DataType, Expr, ObjectName, Query, SelectItem, SetExpr, Value,
};

use super::expand::is_expanded;
use syntax::build::{fold_ident, ident};
use syntax::visit::visit_selects_mut;

/// Returns the name that PostgreSQL gives an output column without an alias.
pub fn default_column_name(expr: &Expr) -> String {
    figure_column_name(expr).map_or_else(|| "?column?".to_owned(), |(name, _)| name)
}

/// Derives a default column name from `expr`, with a priority that decides whether a surrounding cast overrides it.
/// Names of columns and functions have priority 2 and are kept (`x::int` is named `x`). Fallback names have priority 1
/// and give way to the cast's type name.
fn figure_column_name(expr: &Expr) -> Option<(String, u8)> {
    let strong = |name: &str| Some((name.to_owned(), 2));
    match expr {
        Expr::Identifier(ident) => Some((fold_ident(ident), 2)),
        Expr::CompoundIdentifier(parts) => parts.last().map(|ident| (fold_ident(ident), 2)),
        Expr::Nested(inner) | Expr::Collate { expr: inner, .. } => figure_column_name(inner),
        Expr::CompoundFieldAccess { root, access_chain } => {
            let field = |access: &AccessExpr| match access {
                AccessExpr::Dot(Expr::Identifier(field)) => Some((fold_ident(field), 2)),
                _ => None,
            };
            access_chain.iter().rev().find_map(field).or_else(|| figure_column_name(root))
        }
        Expr::Function(function) => Some((last_name_part(&function.name), 2)),
        Expr::Cast { expr, data_type, kind: CastKind::Cast | CastKind::DoubleColon | CastKind::TryCast, .. } => {
            match figure_column_name(expr) {
                Some((name, 2)) => Some((name, 2)),
                _ => Some((type_name(data_type), 1)),
            }
        }
        Expr::TypedString(typed) => Some((type_name(&typed.data_type), 1)),
        Expr::Interval(_) => Some(("interval".into(), 1)),
        Expr::Value(value) if matches!(value.value, Value::Boolean(_)) => Some(("bool".into(), 1)),
        Expr::Case { else_result, .. } => match else_result.as_deref().and_then(figure_column_name) {
            Some((name, 2)) => Some((name, 2)),
            _ => Some(("case".into(), 1)),
        },
        Expr::Exists { negated: false, .. } => strong("exists"),
        Expr::Subquery(query) => match query.body.as_ref() {
            SetExpr::Select(select) => match select.projection.first() {
                Some(SelectItem::ExprWithAlias { alias, .. }) => Some((fold_ident(alias), 2)),
                Some(SelectItem::UnnamedExpr(expr)) => figure_column_name(expr),
                _ => None,
            },
            _ => None,
        },
        Expr::Extract { .. } => strong("extract"),
        Expr::Ceil { .. } => strong("ceil"),
        Expr::Floor { .. } => strong("floor"),
        Expr::Position { .. } => strong("position"),
        Expr::Substring { .. } => strong("substring"),
        Expr::BinaryOp { op: sqlparser::ast::BinaryOperator::Overlaps, .. } => strong("overlaps"),
        Expr::Overlay { .. } => strong("overlay"),
        Expr::Trim { trim_where, .. } => match trim_where {
            Some(sqlparser::ast::TrimWhereField::Leading) => strong("ltrim"),
            Some(sqlparser::ast::TrimWhereField::Trailing) => strong("rtrim"),
            _ => strong("btrim"),
        },
        Expr::AtTimeZone { .. } => strong("timezone"),
        Expr::Array(_) => strong("array"),
        Expr::Tuple(_) => strong("row"),
        _ => None,
    }
}

fn last_name_part(name: &ObjectName) -> String {
    name.0.last().and_then(|part| part.as_ident()).map_or_else(String::new, fold_ident)
}

/// Returns the `pg_type.typname` for a type as it is written in SQL.
fn type_name(data_type: &DataType) -> String {
    let name = match data_type {
        DataType::Int(_) | DataType::Integer(_) | DataType::Int4(_) => "int4",
        DataType::BigInt(_) | DataType::Int8(_) => "int8",
        DataType::SmallInt(_) | DataType::Int2(_) | DataType::TinyInt(_) => "int2",
        DataType::Float(_) | DataType::Double(_) | DataType::DoublePrecision | DataType::Float8 => "float8",
        DataType::Real | DataType::Float4 => "float4",
        DataType::Numeric(_) | DataType::Decimal(_) | DataType::Dec(_) => "numeric",
        DataType::Boolean | DataType::Bool => "bool",
        DataType::Text | DataType::String(_) => "text",
        DataType::Varchar(_) | DataType::CharacterVarying(_) | DataType::Nvarchar(_) => "varchar",
        DataType::Char(_) | DataType::Character(_) => "bpchar",
        DataType::Bytea | DataType::Binary(_) | DataType::Varbinary(_) => "bytea",
        DataType::Date => "date",
        DataType::Time(..) => "time",
        DataType::Timestamp(_, zone) => match zone {
            sqlparser::ast::TimezoneInfo::Tz | sqlparser::ast::TimezoneInfo::WithTimeZone => "timestamptz",
            _ => "timestamp",
        },
        DataType::Interval { .. } => "interval",
        DataType::JSON => "json",
        DataType::JSONB => "jsonb",
        DataType::Uuid => "uuid",
        DataType::Array(ArrayElemTypeDef::SquareBracket(element, _) | ArrayElemTypeDef::AngleBracket(element)) => {
            return type_name(element);
        }
        DataType::Custom(name, _) => return last_name_part(name),
        other => return other.to_string().to_lowercase(),
    };
    name.to_owned()
}

/// Gives an explicit, unique alias to every output column of every SELECT in `query`.
///
/// Calls such as `last(*)` are skipped, because they expand to several columns.
pub(super) fn name_output_columns(query: &mut Query) {
    let _: ControlFlow<()> = visit_selects_mut(query, |select| {
        let mut unique = UniqueNames::default();
        for item in &mut select.projection {
            match item {
                SelectItem::UnnamedExpr(expr) if !is_expanded(expr) => {
                    let alias = ident(&unique.allocate(&default_column_name(expr)));
                    *item = SelectItem::ExprWithAlias { expr: expr.clone(), alias };
                }
                SelectItem::ExprWithAlias { alias: given, .. } => *given = ident(&unique.allocate(&fold_ident(given))),
                _ => {}
            }
        }
        ControlFlow::Continue(())
    });
}

/// Makes the column names of a select list unique. The first occurrence keeps its name, and later ones get a numbered
/// suffix that clients do not see.
#[derive(Default)]
pub(super) struct UniqueNames(std::collections::HashMap<String, usize>);

impl UniqueNames {
    /// Returns `name`, with a suffix if it has been used before.
    pub(super) fn allocate(&mut self, name: &str) -> String {
        let shown = sql_context::error::strip_name_suffix(name);
        let count = self.0.entry(shown.to_owned()).or_insert(0);
        *count += 1;
        if *count == 1 { shown.to_owned() } else { format!("{shown}{}{count}", super::SUFFIX_MARKER) }
    }
}
