//! Rewrites the JSON functions that DataFusion cannot plan directly: aggregates, set-returning functions and path
//! functions.

use model::{Result, error, fail};
use sqlparser::ast::{
    BinaryOperator, DataType, Expr, Function, FunctionArg, FunctionArgExpr, ObjectName, TableAliasColumnDef,
    TableFactor, TableFunctionArgs,
};

use super::{aggregates, arrays, casts, system_name};
use syntax::build::{arguments, boolean, call, cast, fold_ident, number, text};

/// Splits a name such as `jsonb_each` into `jsonb` and `each`. Returns `None` if it is not the name of a JSON function.
pub(super) fn split_name(function: &str) -> Option<(&str, &str)> {
    function.split_once('_').filter(|(json_type, _)| matches!(*json_type, "json" | "jsonb"))
}

/// Casts an argument to `json` or `jsonb`. The cast also validates a literal.
fn cast_to_json(json_type: &str, value: &Expr) -> Expr {
    call(&format!("pg_{json_type}"), vec![value.clone()])
}

/// Rejects jsonpath expressions, and record-returning JSON functions outside FROM.
pub(super) fn reject_unsupported(expr: &Expr) -> Result<()> {
    let is_path = match expr {
        Expr::BinaryOp { op: BinaryOperator::AtAt, .. } => {
            fail!(FeatureNotSupported, "the operator @@ is not supported, neither for text search nor for jsonpath")
        }
        Expr::BinaryOp { op, .. } => *op == BinaryOperator::AtQuestion,
        Expr::Cast { data_type: DataType::Custom(name, _), .. } => system_name(name).as_deref() == Some("jsonpath"),
        Expr::Function(function) => {
            let name = system_name(&function.name).unwrap_or_default();
            if returns_records(&name) {
                fail!(FeatureNotSupported, "function {name} can only be called in a FROM clause");
            }
            name.starts_with("jsonb_path_")
        }
        _ => false,
    };
    if is_path {
        return Err(error!(FeatureNotSupported, "jsonpath and the operator @? are not supported")
            .with_hint("Use #>, @> or jsonb_array_elements."));
    }
    Ok(())
}

/// Rewrites a call of a JSON aggregate or path function. Returns `None` if the call needs no rewrite.
pub(super) fn rewrite_call(name: &str, function: &mut Function) -> Option<Expr> {
    let (json_type, operation) = split_name(name)?;
    match operation {
        "agg" => Some(call(&format!("pg_{json_type}_list"), vec![aggregates::collect_values(function)])),
        "object_agg" => Some(call(&format!("pg_{json_type}_pairs"), vec![aggregates::collect_pairs(function)?])),
        "extract_path" | "extract_path_text" => {
            let args = arguments(function).filter(|args| args.len() > 1)?;
            let keys = args[1..].iter().map(|&key| call("pg_text", vec![key.clone()])).collect();
            let args = vec![cast_to_json(json_type, args[0]), call("make_array", keys)];
            Some(call(&operation.replace("extract", "pg_json"), args))
        }
        _ => None,
    }
}

/// Describes the output of a set-returning JSON function such as `json_each`. For each column, returns its name (if the
/// function defines one) and an expression that yields all its values as a list, to be unnested into rows. Returns
/// `None` for other functions.
pub(super) fn column_lists(function: &str, args: &[Expr]) -> Option<Vec<(Option<&'static str>, Expr)>> {
    let ((json_type, operation), [value]) = (split_name(function)?, args) else { return None };
    let list = |name, list: &str| (name, call(list, vec![cast_to_json(json_type, value)]));
    Some(match operation {
        "array_elements" => vec![list(Some("value"), "pg_json_elements")],
        "array_elements_text" => vec![list(Some("value"), "pg_json_elements_text")],
        "object_keys" => vec![list(None, "pg_json_keys")],
        "each" => vec![list(Some("key"), "pg_json_keys"), list(Some("value"), "pg_json_values")],
        "each_text" => vec![list(Some("key"), "pg_json_keys"), list(Some("value"), "pg_json_values_text")],
        _ => return None,
    })
}

/// Returns whether a function returns records, and so needs a column definition list.
pub(super) fn returns_records(function: &str) -> bool {
    matches!(split_name(function), Some((_, "to_record" | "to_recordset" | "populate_record" | "populate_recordset")))
}

/// If `factor` is a call such as `json_populate_record(NULL::t, …)`, returns the name of the table `t`, which defines
/// the output columns. Returns `None` if the call already lists its columns, as in `AS r(a int)`.
pub(crate) fn populated_table(factor: &TableFactor) -> Option<&ObjectName> {
    let (TableFactor::Table { name, args: Some(TableFunctionArgs { args, .. }), alias, .. }
    | TableFactor::Function { name, args, alias, .. }) = factor
    else {
        return None;
    };
    let [FunctionArg::Unnamed(FunctionArgExpr::Expr(base)), _] = args.as_slice() else { return None };
    let has_types = alias.iter().flat_map(|alias| &alias.columns).any(|column| column.data_type.is_some());
    let table = null_row_type(base).filter(|name| system_name(name).as_deref() != Some("record"))?;
    (returns_records(&system_name(name)?) && !has_types).then_some(table)
}

fn null_row_type(value: &Expr) -> Option<&ObjectName> {
    let Expr::Cast { expr, data_type: DataType::Custom(name, _), .. } = value else { return None };
    (**expr == syntax::build::null()).then_some(name)
}

/// Returns an expression for the list of JSON objects that a record-returning function, such as `json_to_recordset`,
/// converts to records.
pub(super) fn record_objects(function: &str, args: &[Expr]) -> Result<Expr> {
    let (json_type, operation) = split_name(function).unwrap_or_default();
    let value = match (operation.starts_with("populate"), args) {
        (false, [value]) => value,
        (true, [base, value]) if null_row_type(base).is_some() => value,
        (true, [_, _]) => {
            fail!(FeatureNotSupported, "{function} supports only NULL::table or NULL::record as its first argument")
        }
        _ => fail!(UndefinedFunction, "function {function} does not take {} arguments", args.len()),
    };
    Ok(call(
        if operation.ends_with("set") { "pg_json_elements" } else { "make_array" },
        vec![cast_to_json(json_type, value)],
    ))
}

/// Returns the expression that extracts `column` from the JSON `object`. Returns `None` if the column definition has no
/// type.
pub(super) fn record_column(object: Expr, column: &TableAliasColumnDef) -> Option<Expr> {
    let data_type = column.data_type.as_ref()?;
    let is_json = |data_type: &DataType| matches!(data_type, DataType::JSON | DataType::JSONB);
    let (function, option) = match arrays::element_type(data_type) {
        Some(element) => ("pg_json_column_array", Some(boolean(!is_json(element)))),
        None if is_json(data_type) => ("pg_json_column", None),
        None => {
            let length = casts::text_cast_function(data_type).and_then(|(_, length)| length?.try_into().ok());
            ("pg_json_column_text", length.map(number))
        }
    };
    let args = [object, text(&fold_ident(&column.name))].into_iter().chain(option).collect();
    Some(cast(call(function, args), data_type.clone()))
}
