//! Finds the unique indexes that the target of ON CONFLICT names, which PostgreSQL calls its *arbiters*.

use std::collections::BTreeSet;

use model::schema::property::IndexKey;
use model::{Result, error, fail};
use sql_context::plain_table::PlainTable;
use sql_query::compat::text_cast_function;
use sqlparser::ast::{BinaryOperator, Expr};
use syntax::build;
use syntax::parser::parse_expression;
use syntax::pgtype::PgType;
use syntax::pgvalue::decode;
use syntax::statement::ConflictTarget;
use syntax::visit::for_each_expr_mut;

use crate::commands::objects::binding::bind_time;
use crate::statement::StatementContext;
use crate::statement::constraints::keys::KeyConstraint;

/// Returns the unique indexes that a conflict target stands for.
pub(super) fn choose_arbiters(
    context: &StatementContext,
    table: &PlainTable,
    target: &ConflictTarget,
) -> Result<Vec<KeyConstraint>> {
    let mut unique = KeyConstraint::list(table).into_iter().filter(|key| key.index.unique);
    let arbiters = match target {
        ConflictTarget::Any => unique.collect(),
        ConflictTarget::Constraint(name) => vec![unique.find(|key| key.index.name == *name).ok_or_else(|| {
            error!(UndefinedObject, "constraint \"{name}\" for table \"{}\" does not exist", table.relation.name)
        })?],
        ConflictTarget::Keys(keys, predicate) => {
            // An index has its times in UTC. A session in another zone cannot match them exactly.
            let in_utc = |text: &str| bind_time(context, text, PgType::TIMESTAMPTZ);
            let any_time = |text: &str| {
                decode(PgType::TIMESTAMPTZ, false, text.as_bytes(), &Default::default()).ok().map(|_| String::new())
            };
            let matches = |key: &KeyConstraint, rewrite: StringRewrite<'_>| {
                matches_target(key, keys, predicate.as_deref(), rewrite) == Ok(true)
            };
            let matching = unique.filter(|key| matches(key, &any_time) || matches(key, &in_utc));
            vec![matching.min_by_key(|key| (key.index.predicate.is_some(), !matches(key, &in_utc))).ok_or_else(
                || {
                    error!(
                        InvalidColumnReference,
                        "there is no unique constraint matching the ON CONFLICT specification"
                    )
                },
            )?]
        }
    };
    if arbiters.iter().any(KeyConstraint::is_deferrable) {
        fail!(ObjectNotInPrerequisiteState, "ON CONFLICT does not support deferrable unique constraints");
    }
    Ok(arbiters)
}

/// Returns the form in which a string constant is compared, if that is another.
type StringRewrite<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Returns whether an index has exactly these keys, and whether `predicate` has all conditions of a partial index.
fn matches_target(
    unique: &KeyConstraint,
    keys: &[Expr],
    predicate: Option<&Expr>,
    rewrite: StringRewrite<'_>,
) -> Result<bool> {
    let normalize = |expr: &Expr| {
        let text = normalize(expr);
        let rewritten =
            text.contains('\'').then(|| syntax::parser::map_string_literals(&text, |literal, _| rewrite(literal)));
        rewritten.and_then(Result::ok).unwrap_or(text)
    };
    let to_text = |key: &IndexKey| match key {
        IndexKey::Column(id) => {
            Ok(normalize(&build::column(&unique.table.relation.columns[unique.table.position(*id)?].name)))
        }
        IndexKey::Expression(text) => parse_expression(text).map(|expr| normalize(&expr)),
    };
    let conditions =
        |expr: Option<&Expr>| expr.into_iter().flat_map(build::conjuncts).map(normalize).collect::<BTreeSet<_>>();
    let required = unique.index.predicate.as_deref().map(parse_expression).transpose()?;
    let indexed = unique.index.keys.iter().map(to_text).collect::<Result<BTreeSet<_>>>()?;
    Ok(indexed == keys.iter().map(normalize).collect()
        && conditions(required.as_ref()).is_subset(&conditions(predicate)))
}

/// Formats an expression without its differences in quoting, qualifiers, parentheses and casts to string types.
pub(super) fn normalize(expr: &Expr) -> String {
    let mut expr = expr.clone();
    for_each_expr_mut(&mut expr, |part| match part {
        Expr::Nested(inner) | Expr::Cast { expr: inner, data_type: sqlparser::ast::DataType::Text, .. } => {
            *part = build::take(inner)
        }
        Expr::Cast { expr: inner, data_type, .. }
            if matches!(text_cast_function(data_type), Some(("pg_bpchar" | "pg_varchar", None))) =>
        {
            *part = build::take(inner)
        }
        // PostgreSQL's dumps write LIKE as an operator.
        Expr::Like { negated, any: false, expr: text, pattern, escape_char: None } => {
            let op = if *negated { BinaryOperator::PGNotLikeMatch } else { BinaryOperator::PGLikeMatch };
            *part = build::binary(build::take(text), op, build::take(pattern))
        }
        Expr::ILike { negated, any: false, expr: text, pattern, escape_char: None } => {
            let op = if *negated { BinaryOperator::PGNotILikeMatch } else { BinaryOperator::PGILikeMatch };
            *part = build::binary(build::take(text), op, build::take(pattern))
        }
        Expr::Identifier(name) => *part = build::column(&build::fold_ident(name)),
        Expr::CompoundIdentifier(names) => *part = build::column(&build::fold_ident(&names[names.len() - 1])),
        Expr::Function(call) => call.name = vec![build::ident(&build::fold_name_parts(&call.name).concat())].into(),
        _ => {}
    });
    expr.to_string()
}
