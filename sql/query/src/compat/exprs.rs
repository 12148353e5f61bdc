//! Rewrites scalar expressions, including schema-qualified operators, collations, ANY and ALL over arrays, LIKE with a
//! custom escape character, and set-returning functions.

use std::collections::HashSet;

use sqlparser::ast::{
    ArrayElemTypeDef, BinaryOperator, CastKind, DataType, ExactNumberInfo, Expr, Function, FunctionArg,
    FunctionArgExpr, FunctionArguments, Ident, ObjectName, OrderByExpr, Query, SelectItem, SetExpr, UnaryOperator,
    Value, ValueWithSpan, Values,
};

use super::rows::to_record;
use super::{aggregates, casts, datetime, json, numbers, system_name, tables};
use sql_functions::pg::{AS_NULLABLE, COMPARED_ARRAY, QUANTIFIED, parse_number, values_marker};
use syntax::build::{arguments, as_string_literal, call, cast, is_placeholder, number, take, text};

/// Rewrites one expression in place if it uses PostgreSQL syntax that DataFusion lacks or evaluates differently. Its
/// subexpressions must have been rewritten already.
pub(super) fn rewrite(expr: &mut Expr) {
    // Parentheses do not make a subquery a single value here.
    if let Expr::AnyOp { right, .. } | Expr::AllOp { right, .. } = expr {
        while let Expr::Nested(inner) = right.as_mut() {
            **right = take(inner);
        }
    }
    let replacement = match expr {
        Expr::BinaryOp { left, op, right } => {
            unqualify_operator(op);
            let function_call = operator_function(op).map(|function| call(function, vec![take(left), take(right)]));
            function_call.or_else(|| super::patterns::restore_similar(left, op, right))
        }
        Expr::SimilarTo { negated, expr: inner, pattern, escape_char } => {
            let escape = escape_char.take().map(Expr::Value);
            let args = [take(inner), take(pattern)].into_iter().chain(escape).collect();
            let matches = call("pg_similar", args);
            Some(if *negated { Expr::UnaryOp { op: UnaryOperator::Not, expr: Box::new(matches) } } else { matches })
        }
        // A string takes the type of the other operand, so DataFusion must not see it as text.
        Expr::IsDistinctFrom(left, right) | Expr::IsNotDistinctFrom(left, right) => {
            if let Some(string) = [right, left].into_iter().find(|operand| as_string_literal(operand).is_some()) {
                **string = call(values_marker::NAME, vec![take(string), number(0)]);
            }
            None
        }
        Expr::RLike { negated, expr: inner, pattern, .. } => Some(rewrite_regexp(*negated, inner, pattern)),
        Expr::Tuple(fields) => super::rows::spell_out_row(fields),
        Expr::Collate { expr: inner, .. } => Some(take(inner)),
        Expr::Function(function) if let Some(data_type) = find_result_type(function) => {
            Some(cast(take(expr), data_type))
        }
        Expr::Cast { expr: inner, data_type, kind: CastKind::Cast | CastKind::DoubleColon, .. } => {
            let cast = casts::rewrite(inner, data_type);
            cast.or_else(|| datetime::rewrite_literal_cast(inner, data_type))
        }
        Expr::AnyOp { left, compare_op: BinaryOperator::Eq, right, .. } => rewrite_any(left, right, false),
        Expr::AllOp { left, compare_op: BinaryOperator::NotEq, right } => rewrite_any(left, right, true),
        Expr::AnyOp { left, compare_op, right, .. } => expand_comparison(left, compare_op, right, BinaryOperator::Or)
            .or_else(|| rewrite_any_as_not_all(left, compare_op, right)),
        Expr::AllOp { left, compare_op, right } => {
            mark_untyped_array(left, right);
            expand_comparison(left, compare_op, right, BinaryOperator::And)
        }
        Expr::Like { .. } | Expr::ILike { .. } if let Some(tests) = super::patterns::expand(expr) => Some(tests),
        Expr::Like { pattern, escape_char, .. } | Expr::ILike { pattern, escape_char, .. } => {
            rewrite_like_escape(pattern, escape_char);
            None
        }
        Expr::Function(function) => self::rewrite_function(function),
        Expr::Substring { expr: inner, substring_from: Some(from), substring_for: None, .. } if is_text(from) => {
            Some(call("pg_substring", vec![take(inner), take(from)]))
        }
        Expr::Extract { field, expr: inner, .. } => {
            Some(call("pg_extract", vec![text(&field.to_string().to_lowercase()), take(inner)]))
        }
        Expr::AtTimeZone { timestamp, time_zone } => Some(call("timezone", vec![take(time_zone), take(timestamp)])),
        Expr::Interval(interval) => datetime::rewrite_interval(interval),
        Expr::UnaryOp { op, expr: inner } => rewrite_unary(*op, inner),
        Expr::TypedString(typed) => datetime::rewrite_typed_literal(typed).or_else(|| {
            // `uuid '…'` is a cast of a literal.
            let mut inner = Expr::Value(typed.value.clone());
            casts::rewrite(&mut inner, &mut typed.data_type.clone())
        }),
        Expr::Identifier(ident) => rewrite_keyword_function(ident),
        Expr::Value(ValueWithSpan { value: Value::Number(digits, _), .. }) => numbers::rewrite_literal(digits),
        _ => None,
    };

    if let Some(replacement) = replacement {
        *expr = replacement;
    }
}

/// Rewrites `text [NOT] REGEXP pattern` into the operator `~` or `!~`.
fn rewrite_regexp(negated: bool, text: &mut Expr, pattern: &mut Expr) -> Expr {
    let op = if negated { BinaryOperator::PGRegexNotMatch } else { BinaryOperator::PGRegexMatch };
    Expr::BinaryOp { left: Box::new(take(text)), op, right: Box::new(take(pattern)) }
}

/// Returns whether an expression is certain to be of type text.
fn is_text(expr: &Expr) -> bool {
    match expr {
        Expr::Cast { data_type: DataType::Text | DataType::Varchar(_) | DataType::CharacterVarying(_), .. } => true,
        Expr::Nested(inner) => is_text(inner),
        Expr::BinaryOp { op: BinaryOperator::StringConcat, .. } => true,
        Expr::Function(function) => matches!(system_name(&function.name).as_deref(), Some("pg_text" | "pg_varchar")),
        _ => as_string_literal(expr).is_some(),
    }
}

/// Rewrites the prefix operators that DataFusion lacks or evaluates differently.
fn rewrite_unary(op: UnaryOperator, inner: &mut Expr) -> Option<Expr> {
    match (op, &*inner) {
        (UnaryOperator::PGAbs, _) => Some(call("abs", vec![take(inner)])),
        (UnaryOperator::BitwiseNot, _) => {
            let right = Box::new(Expr::Nested(Box::new(take(inner))));
            let less_one = Box::new(Expr::UnaryOp { op: UnaryOperator::Minus, expr: Box::new(number(1)) });
            Some(Expr::Nested(Box::new(Expr::BinaryOp { left: less_one, op: BinaryOperator::Minus, right })))
        }
        // DataFusion would negate only the first number of the interval.
        (UnaryOperator::Minus, Expr::Interval(interval)) => datetime::negate_interval(interval).map(Expr::Interval),
        (UnaryOperator::Minus, _) if may_be_unsigned(inner) => {
            let signed = Box::new(call("pg_signed", vec![take(inner)]));
            Some(Expr::UnaryOp { op, expr: signed })
        }
        _ => None,
    }
}

/// Returns whether the operand of a minus sign may be an unsigned number, which DataFusion cannot negate.
fn may_be_unsigned(operand: &Expr) -> bool {
    match operand {
        Expr::Nested(inner) => may_be_unsigned(inner),
        Expr::Identifier(_)
        | Expr::CompoundIdentifier(_)
        | Expr::Case { .. }
        | Expr::Function(_)
        | Expr::Cast { .. }
        | Expr::BinaryOp { .. } => true,
        _ => false,
    }
}

/// Rewrites `LIKE pattern ESCAPE 'c'` so that the pattern uses a backslash as its escape character.
fn rewrite_like_escape(pattern: &mut Expr, escape: &mut Option<ValueWithSpan>) {
    let Some(character) = escape.take() else { return };
    match &character.value {
        Value::SingleQuotedString(c) if c == "\\" => {}
        Value::SingleQuotedString(_) => *pattern = call("pg_like_escape", vec![take(pattern), Expr::Value(character)]),
        _ => *escape = Some(character),
    }
}

/// Returns the name of the function that implements an operator.
fn operator_function(op: &BinaryOperator) -> Option<&'static str> {
    match op {
        BinaryOperator::HashArrow => Some("pg_json_path"),
        BinaryOperator::HashLongArrow => Some("pg_json_path_text"),

        BinaryOperator::PGStartsWith => Some("starts_with"),
        BinaryOperator::QuestionPipe => Some("pg_json_has_any"),
        BinaryOperator::QuestionAnd => Some("pg_json_has_all"),
        BinaryOperator::HashMinus => Some("pg_jsonb_without_path"),
        _ => None,
    }
}

/// Replaces a qualified operator, such as `OPERATOR(pg_catalog.~)`, with the plain operator.
fn unqualify_operator(op: &mut BinaryOperator) {
    let BinaryOperator::PGCustomBinaryOperator(parts) = op else { return };
    let known = match parts.last().map(String::as_str) {
        Some("~") => BinaryOperator::PGRegexMatch,
        Some("~*") => BinaryOperator::PGRegexIMatch,
        Some("!~") => BinaryOperator::PGRegexNotMatch,
        Some("!~*") => BinaryOperator::PGRegexNotIMatch,
        Some("~~") => BinaryOperator::PGLikeMatch,
        Some("!~~") => BinaryOperator::PGNotLikeMatch,
        Some("=") => BinaryOperator::Eq,
        Some("<>" | "!=") => BinaryOperator::NotEq,
        Some("<") => BinaryOperator::Lt,
        Some("<=") => BinaryOperator::LtEq,
        Some(">") => BinaryOperator::Gt,
        Some(">=") => BinaryOperator::GtEq,
        Some("+") => BinaryOperator::Plus,
        Some("-") => BinaryOperator::Minus,
        Some("*") => BinaryOperator::Multiply,
        Some("/") => BinaryOperator::Divide,
        Some("||") => BinaryOperator::StringConcat,
        _ => return,
    };
    *op = known;
}

/// Rewrites `x = ANY(array)` or, if `negated`, `x <> ALL(array)`. A subquery operand becomes `IN`, which DataFusion
/// supports.
fn rewrite_any(left: &mut Expr, right: &mut Expr, negated: bool) -> Option<Expr> {
    let expr = Box::new(take(left));
    let right = match take(right) {
        Expr::Nested(inner) => *inner,
        other => other,
    };
    if let Expr::Subquery(subquery) = right {
        return Some(Expr::InSubquery { expr, subquery, negated });
    }
    let list = match &right {
        Expr::Array(array) => Some(flatten_elements(array)),
        _ => None,
    };
    // An IN list would round exact numbers to the type of a real, which ANY does not.
    if let Some(list) = list.filter(|list| !list.is_empty() && !list.iter().any(is_fraction)) {
        let test = Expr::InList { expr: Box::new(to_record(*expr)), list: list.clone(), negated };
        return Some(mark_quantified(test, &list));
    }
    let any = call("pg_any", vec![*expr, right]);
    Some(if negated { Expr::UnaryOp { op: UnaryOperator::Not, expr: Box::new(any) } } else { any })
}

/// Rewrites `x < ANY(array)` to `NOT (x >= ALL(array))`, because DataFusion's ANY ignores NULL elements.
fn rewrite_any_as_not_all(left: &mut Expr, op: &BinaryOperator, right: &mut Expr) -> Option<Expr> {
    let compare_op = match op {
        _ if matches!(right, Expr::Subquery(_)) => return None,
        BinaryOperator::Lt => BinaryOperator::GtEq,
        BinaryOperator::LtEq => BinaryOperator::Gt,
        BinaryOperator::Gt => BinaryOperator::LtEq,
        BinaryOperator::GtEq => BinaryOperator::Lt,
        BinaryOperator::NotEq => BinaryOperator::Eq,
        _ => return None,
    };
    mark_untyped_array(left, right);
    let all_op = Expr::AllOp { left: Box::new(take(left)), compare_op, right: Box::new(take(right)) };
    Some(Expr::UnaryOp { op: UnaryOperator::Not, expr: Box::new(all_op) })
}

/// Makes a literal or parameter in `member < ALL(array)` take its type from `member`.
fn mark_untyped_array(member: &Expr, array: &mut Expr) {
    match array {
        Expr::Nested(inner) => mark_untyped_array(member, inner),
        Expr::Value(_) => *array = call(COMPARED_ARRAY, vec![member.clone(), take(array)]),
        _ => {}
    }
}

/// Makes the literal or parameter in a call such as `array_position('{a,b}', member)` take its type from `member`.
pub(super) fn mark_searched_array(search: &mut Function) {
    if matches!(system_name(&search.name).as_deref(), Some("array_position" | "array_remove" | "array_replace"))
        && let FunctionArguments::List(list) = &mut search.args
        && let [
            FunctionArg::Unnamed(FunctionArgExpr::Expr(array)),
            FunctionArg::Unnamed(FunctionArgExpr::Expr(member)),
            ..,
        ] = list.args.as_mut_slice()
    {
        mark_untyped_array(member, array);
    }
}

/// Flattens a possibly nested `ARRAY[…]` expression into the list of its innermost elements.
fn flatten_elements(array: &sqlparser::ast::Array) -> Vec<Expr> {
    array
        .elem
        .iter()
        .flat_map(|part| if let Expr::Array(inner) = part { flatten_elements(inner) } else { vec![part.clone()] })
        .collect()
}

/// Expands `x < ANY(ARRAY[a, b])` into one comparison for each element. Other kinds of arrays are left to DataFusion.
fn expand_comparison(left: &Expr, op: &BinaryOperator, right: &Expr, joined: BinaryOperator) -> Option<Expr> {
    let Expr::Array(array) = right else { return None };
    let compare = |member: &Expr| {
        Expr::Nested(Box::new(Expr::BinaryOp {
            left: Box::new(to_record(left.clone())),
            op: op.clone(),
            right: Box::new(member.clone()),
        }))
    };
    let elements = flatten_elements(array);
    let comparisons = elements.iter().map(compare);
    let join = |left, right| Expr::BinaryOp { left: Box::new(left), op: joined.clone(), right: Box::new(right) };
    let test = Expr::Nested(Box::new(comparisons.reduce(join)?));
    Some(mark_quantified(test, &elements))
}

/// Marks a test of each of an array's elements, unless those are literals that mean the same in every string type.
pub(super) fn mark_quantified(test: Expr, elements: &[Expr]) -> Expr {
    let is_plain_literal = |element: &Expr| match as_string_literal(element) {
        Some(text) => !text.ends_with(' '),
        None => matches!(element, Expr::Value(_)) && !is_placeholder(element),
    };
    if elements.iter().all(is_plain_literal) { test } else { call(QUANTIFIED, vec![test]) }
}

/// Replaces `array_cat` with `||` if one operand is untyped, because the operator gives it the type of the other.
fn rewrite_array_cat([left, right]: [Expr; 2]) -> Option<Expr> {
    let is_untyped = |operand: &Expr| matches!(syntax::build::strip_parentheses(operand), Expr::Value(_));
    (is_untyped(&left) != is_untyped(&right)).then(|| syntax::build::binary(left, BinaryOperator::StringConcat, right))
}

/// Rewrites a call of a PostgreSQL function into its DataFusion equivalent: `variance` becomes `var_samp`, and
/// `generate_series(…)` becomes `unnest(pg_series(…))`. Returns the replacement, or `None` if the call is unchanged or
/// was modified in place.
fn rewrite_function(function: &mut Function) -> Option<Expr> {
    let name = system_name(&function.name)?;
    if function.name.0.len() > 1 {
        function.name = ObjectName::from(vec![Ident::new(name.clone())]);
    }
    if matches!(name.as_str(), "sum" | "avg") {
        aggregates::unquote_numbers(function);
    }

    let args = || arguments(function).map(|args| args.into_iter().cloned().collect::<Vec<_>>());
    let unnest = |inner: &str| Some(call("unnest", vec![call(inner, args()?)]));
    let is_quoted = |ident: &Ident| ident.quote_style.is_some();
    if matches!(function.name.0.as_slice(), [part] if part.as_ident().is_some_and(is_quoted)) {
        return None;
    }

    match name.as_str() {
        "_pg_expandarray" => unnest("pg_expandarray"),
        "server_status" => syntax::parser::parse_expression(
            "(SELECT CASE WHEN count(*) FILTER (WHERE status <> 'ready') = 0 THEN 1 ELSE 0 END \
             FROM information_schema.ins_dnodes)",
        )
        .ok(),
        "aclexplode" => unnest("pg_aclexplode"),
        "host" | "masklen" | "family" => Some(call(&format!("__inet_{name}"), args()?)),
        "histogram" => super::timescale::rewrite_histogram(function),
        "generate_series" => Some(super::series::unnest_series(args()?)),
        "gen_random_uuid" => Some(call("pg_uuid", vec![call("uuid", args()?)])),
        "variance" | "every" => {
            let new_name = if name == "variance" { "var_samp" } else { "bool_and" };
            function.name = ObjectName::from(vec![Ident::new(new_name)]);
            None
        }
        "localtime" => {
            let time =
                cast(call("localtimestamp", Vec::new()), DataType::Time(None, sqlparser::ast::TimezoneInfo::None));
            Some(args().into_iter().flatten().fold(time, |time, digits| call("pg_precision", vec![time, digits])))
        }
        "current_timestamp" | "localtimestamp" => {
            let [digits] = <[Expr; 1]>::try_from(args()?).ok()?;
            Some(call("pg_precision", vec![call(&name, Vec::new()), digits]))
        }
        "percentile_cont" | "percentile_disc" => rewrite_percentile(function, &name, args()?.try_into().ok()?),
        // DataFusion's versions affect only the first match.
        "array_remove" => Some(call("pg_array_remove", args()?)),
        "array_replace" => Some(call("array_replace_all", args()?)),
        "array_cat" => rewrite_array_cat(args()?.try_into().ok()?),
        "string_agg" => aggregates::string_agg(function),
        "array_agg" => Some(aggregates::collect_values(function)),
        "to_number" => fold_to_number(&args()?),
        "mod" => {
            let [left, right] = args()?.try_into().ok()?;
            let [left, right] = [left, right].map(|side| Box::new(Expr::Nested(Box::new(side))));
            Some(Expr::Nested(Box::new(Expr::BinaryOp { left, op: BinaryOperator::Modulo, right })))
        }
        // A type name that is called as a function is a cast.
        "text" | "name" | "bool" | "int2" | "int4" | "int8" | "float4" | "float8" | "oid" | "date" | "timestamptz" => {
            let [value] = <[Expr; 1]>::try_from(args()?).ok()?;
            let to = DataType::Custom(ObjectName::from(vec![Ident::new(name)]), Vec::new());
            let mut cast = cast(value, to);
            rewrite(&mut cast);
            Some(cast)
        }
        _ => {
            json::rewrite_call(&name, function).or_else(|| tables::rewrite_set_returning(&name, &arguments(function)?))
        }
    }
}

/// Evaluates `to_number(text, pattern)` before planning if both arguments are literals. The constant keeps trailing
/// zeros, as in 1.50, which evaluation at run time would drop. Returns `None` for other or invalid arguments.
fn fold_to_number(args: &[Expr]) -> Option<Expr> {
    let [given, pattern] = args else { return None };
    let digits = parse_number(as_string_literal(given)?, as_string_literal(pattern)?).ok()??;
    Some(call("pg_numeric", vec![text(&digits)]))
}

/// Rewrites `percentile_cont(fraction) WITHIN GROUP (ORDER BY x)` into a function over the array of all values of `x`.
fn rewrite_percentile(function: &mut Function, name: &str, [fraction]: [Expr; 1]) -> Option<Expr> {
    let [order] = <[OrderByExpr; 1]>::try_from(function.within_group.clone()).ok()?;
    function.within_group.clear();
    let descending = syntax::build::boolean(order.options.asc == Some(false));
    function.name = ObjectName::from(vec![Ident::new("array_agg")]);
    if let FunctionArguments::List(list) = &mut function.args {
        list.args = vec![FunctionArg::Unnamed(FunctionArgExpr::Expr(order.expr))];
    }
    Some(call(&format!("pg_{name}"), vec![Expr::Function(function.clone()), fraction, descending]))
}

/// Keywords that call a function without parentheses.
const KEYWORD_FUNCTIONS: [&str; 6] =
    ["current_schema", "current_catalog", "current_role", "current_user", "session_user", "user"];

/// Returns whether an identifier is a function call without parentheses, such as `current_user`, rather than a name.
pub(crate) fn is_keyword_function(ident: &Ident) -> bool {
    ident.quote_style.is_none() && KEYWORD_FUNCTIONS.iter().any(|word| ident.value.eq_ignore_ascii_case(word))
}

fn rewrite_keyword_function(ident: &Ident) -> Option<Expr> {
    is_keyword_function(ident).then(|| call(&ident.value.to_ascii_lowercase(), Vec::new()))
}

/// Appends a number to duplicate column names in a select list. DataFusion requires unique names, while PostgreSQL does
/// not.
pub(super) fn deduplicate_names(items: &mut [SelectItem]) {
    let mut seen = HashSet::new();
    for (at, item) in items.iter_mut().enumerate() {
        let name = match item {
            SelectItem::UnnamedExpr(Expr::Identifier(ident)) => ident.value.clone(),
            SelectItem::UnnamedExpr(expr) => expr.to_string(),
            SelectItem::ExprWithAlias { alias, .. } => alias.value.clone(),
            _ => continue,
        };
        if seen.insert(name.clone()) {
            continue;
        }
        let alias = Ident::with_quote('"', format!("{name}:{}", at + 1));
        let expr = match item {
            SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => take(expr),
            _ => continue,
        };
        *item = SelectItem::ExprWithAlias { expr, alias };
    }
}

/// Wraps the expressions of a VALUES list in the identity function `pg_given`. DataFusion casts each column to a common
/// type by its own rules. The wrapper lets our planner find the original expressions and apply PostgreSQL's rules
/// instead.
///
/// A column of simple literals of one kind, such as only strings, is left alone. In a column that mixes kinds, such as
/// `(1), ('2')`, the wrapper also hides the types from DataFusion.
pub(super) fn mark_values(values: &mut Values) {
    let kind = |expr: &Expr| match expr {
        Expr::Value(literal) => match &literal.value {
            Value::Number(digits, _) if digits.bytes().all(|c| c.is_ascii_digit()) && digits.len() < 10 => 'i',
            Value::Number(..) => 'n',
            Value::SingleQuotedString(_) => 't',
            // It may name a column.
            Value::DoubleQuotedString(_) => '*',
            Value::Boolean(_) => 'b',
            Value::Null => '-',
            _ => '?',
        },
        _ => '*',
    };
    let width = values.rows.first().map_or(0, |row| row.content.len());
    for at in 0..width {
        let kinds: HashSet<char> =
            values.rows.iter().filter_map(|row| row.content.get(at)).map(kind).filter(|kind| *kind != '-').collect();
        let plain = kinds.len() <= 1 && kinds.iter().all(|kind| "itb".contains(*kind));
        if plain {
            continue;
        }
        let has_one_kind = kinds.len() <= 1;
        // Until the column has its final type, it has that of its first expression, or else of its widest number.
        let mut deciding_kind = "*ni".chars().find(|kind| kinds.contains(kind));
        for expr in values.rows.iter_mut().filter_map(|row| row.content.get_mut(at)) {
            let inner = take(expr);
            let args = if has_one_kind || deciding_kind.take_if(|deciding| *deciding == kind(&inner)).is_some() {
                vec![inner]
            } else {
                vec![inner, number(0)]
            };
            *expr = call(values_marker::NAME, args);
        }
    }
}

/// Returns PostgreSQL's result type for the functions that count, which are unsigned in DataFusion.
fn find_result_type(function: &Function) -> Option<DataType> {
    match system_name(&function.name)?.as_str() {
        "row_number" | "rank" | "dense_rank" | "regr_count" => Some(DataType::BigInt(None)),
        "ntile" | "array_position" => Some(DataType::Int(None)),
        "array_positions" => {
            Some(DataType::Array(ArrayElemTypeDef::SquareBracket(Box::new(DataType::Int(None)), None)))
        }
        _ => None,
    }
}

/// Wraps the subqueries in the select lists of recursive terms in a function. DataFusion casts those lists to the
/// provisional types of the other term, and would put the cast inside a subquery, where coercion could not remove it.
pub(super) fn wrap_recursive_subqueries(query: &mut Query) {
    for cte in query.with.iter_mut().filter(|with| with.recursive).flat_map(|with| &mut with.cte_tables) {
        let SetExpr::SetOperation { right, .. } = cte.query.body.as_mut() else { continue };
        let mut term = right.as_mut();
        while let SetExpr::Query(inner) = term {
            term = &mut inner.body;
        }
        let SetExpr::Select(select) = term else { continue };
        for item in &mut select.projection {
            if let SelectItem::UnnamedExpr(value) | SelectItem::ExprWithAlias { expr: value, .. } = item
                && matches!(syntax::build::strip_parentheses(value), Expr::Subquery(_))
            {
                *value = call(AS_NULLABLE, vec![take(value)]);
            }
        }
    }
}

/// Returns whether an expression is a real, or a constant of type numeric that may have a fraction.
fn is_fraction(expr: &Expr) -> bool {
    match expr {
        Expr::Nested(inner) | Expr::UnaryOp { expr: inner, .. } => is_fraction(inner),
        Expr::Value(value) => matches!(&value.value, Value::Number(digits, _) if digits.contains('.')),
        Expr::Function(function) => system_name(&function.name).as_deref() == Some("pg_numeric"),
        Expr::Cast { data_type, .. } => {
            matches!(data_type, DataType::Real | DataType::Float4 | DataType::Float(ExactNumberInfo::Precision(..=24)))
        }
        _ => false,
    }
}
