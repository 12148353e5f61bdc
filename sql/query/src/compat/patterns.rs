//! Rewrites `x LIKE ANY (…)` and `x LIKE ALL (…)`, whose patterns may be an array or a subquery, and the dumped form
//! of SIMILAR TO.

use sqlparser::ast::{BinaryOperator, Expr, Function, FunctionArguments, UnaryOperator};
use syntax::build::{self, arguments, boolean, call, strip_parentheses};
use syntax::parser::chains::build_balanced;

use super::system_name;

const EXPANDED_PATTERNS_MAX: usize = 64;

/// Returns the patterns of a quantified LIKE, and whether all of them must match.
fn find_patterns(like: &Expr) -> Option<(&Expr, bool)> {
    let (Expr::Like { any, pattern, .. } | Expr::ILike { any, pattern, .. }) = like else { return None };
    match &**pattern {
        Expr::Function(call) if system_name(&call.name).as_deref() == Some("all") => {
            let [patterns] = arguments(call)?[..] else { return None };
            Some((patterns, true))
        }
        patterns => any.then(|| (strip_parentheses(patterns), false)),
    }
}

/// Collects the rows of a subquery of patterns in an array. This must precede the rewrite of `ARRAY(SELECT …)`.
pub(super) fn rewrite(like: &mut Expr) {
    let (Expr::Like { any, pattern, .. } | Expr::ILike { any, pattern, .. }) = like else { return };
    let collect = |query| {
        Expr::Function(Function { args: FunctionArguments::Subquery(query), ..build::function("array", Vec::new()) })
    };
    match strip_parentheses(pattern) {
        Expr::Subquery(query) if *any => **pattern = collect(query.clone()),
        Expr::Function(Function { name, args: FunctionArguments::Subquery(query), .. })
            if system_name(name).as_deref() == Some("all") =>
        {
            **pattern = call("all", vec![collect(query.clone())])
        }
        _ => {}
    }
}

/// Returns the expression that replaces a quantified LIKE. The elements of a short `ARRAY[…]` each get their own
/// LIKE, which is faster.
pub(super) fn expand(like: &Expr) -> Option<Expr> {
    let (patterns, needs_all) = find_patterns(like)?;
    let (Expr::Like { negated, expr: text, .. } | Expr::ILike { negated, expr: text, .. }) = like else { return None };
    let elements = match patterns {
        Expr::Array(array) if (1..=EXPANDED_PATTERNS_MAX).contains(&array.elem.len()) => &array.elem,
        _ => {
            let options = [matches!(like, Expr::ILike { .. }), *negated, needs_all].map(boolean);
            return Some(call(
                "pg_like_any",
                [(**text).clone(), patterns.clone()].into_iter().chain(options).collect(),
            ));
        }
    };

    let tests = elements.iter().map(|element| {
        let mut like = like.clone();
        if let Expr::Like { any, pattern, .. } | Expr::ILike { any, pattern, .. } = &mut like {
            *any = false;
            **pattern = element.clone();
        }
        Expr::Nested(Box::new(like))
    });
    let operator = if needs_all { BinaryOperator::And } else { BinaryOperator::Or };
    let join = |left, right| Expr::Nested(Box::new(build::binary(left, operator.clone(), right)));
    Some(super::exprs::mark_quantified(build_balanced(tests.collect(), join)?, elements))
}

/// Rewrites `text ~ similar_to_escape(pattern)`, which is how PostgreSQL dumps SIMILAR TO.
pub(super) fn restore_similar(text: &Expr, op: &BinaryOperator, pattern: &Expr) -> Option<Expr> {
    let Expr::Function(translation) = strip_parentheses(pattern) else { return None };
    system_name(&translation.name).filter(|name| name == "similar_to_escape")?;
    let matches = call("pg_similar", [text].into_iter().chain(arguments(translation)?).cloned().collect());
    match op {
        BinaryOperator::PGRegexMatch => Some(matches),
        BinaryOperator::PGRegexNotMatch => Some(Expr::UnaryOp { op: UnaryOperator::Not, expr: Box::new(matches) }),
        _ => None,
    }
}
