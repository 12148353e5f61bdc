//! Rewrites TimescaleDB's `first`, `last` and `histogram`, and its reports of sizes.

use model::{Result, fail};
use sql_functions::aggregate::bucket_counts::BUCKET_COUNTS;
use sqlparser::ast::{DataType, Expr, Function, FunctionArguments, Ident, ObjectName, Query};
use syntax::build::{self, call, cast};
use syntax::visit::for_each_expr_mut;

/// Removes the schema from a call such as `public.time_bucket(…)`, which is where TimescaleDB installs its functions.
/// The calls of users' functions have been expanded before.
pub(super) fn unqualify_function(name: &mut ObjectName) {
    const FUNCTIONS: [&str; 7] =
        ["time_bucket", "time_bucket_gapfill", "locf", "interpolate", "first", "last", "histogram"];
    const PREFIXES: [&str; 4] = ["hypertable_", "chunk_", "chunks_", "approximate_row_count"];
    if name.0.len() == 2
        && let [schema, function] = &build::fold_name_parts(name)[..]
        && schema == "public"
        && (FUNCTIONS.contains(&function.as_str()) || PREFIXES.iter().any(|prefix| function.starts_with(prefix)))
    {
        name.0.remove(0);
    }
}

/// Makes `first(v, t)` and `last(v, t)` return the value of their row even if it is NULL, unlike TDengine's forms.
pub(crate) fn rewrite_first_and_last(query: &mut Query) {
    for_each_expr_mut(query, |expr| {
        if let Expr::Function(function) = expr
            && let FunctionArguments::List(list) = &function.args
            && let [value, time] = &list.args[..]
            && value != time
        {
            let name = match build::fold_name_parts(&function.name).last().map(String::as_str) {
                Some("first") => "__first_row",
                Some("last") => "last_row",
                _ => return,
            };
            function.name = Ident::new(name).into();
        }
    });
}

/// Rewrites `histogram(x, min, max, n)`. TDengine's function of that name has a word as its second argument.
pub(super) fn rewrite_histogram(function: &Function) -> Option<Expr> {
    let [value, min, max, count] = build::arguments(function)?[..] else { return None };
    if [min, max].into_iter().filter_map(build::as_string_literal).any(|text| text.parse::<f64>().is_err()) {
        return None;
    }
    let count = cast(count.clone(), DataType::Int(None));
    let bounds = [value, min, max].map(|number| cast(number.clone(), DataType::DoublePrecision));
    let bucket = call("width_bucket", bounds.into_iter().chain([count.clone()]).collect());
    let Function { name, args, .. } = build::function(BUCKET_COUNTS, vec![cast(bucket, DataType::Int(None)), count]);
    Some(Expr::Function(Function { name, args, ..function.clone() }))
}

/// The chunks of the table `$1`. The columns are renamed, so that they hide none that the argument uses.
const CHUNKS: &str = "(SELECT format('%I.%I', hypertable_schema, hypertable_name), chunk_schema, chunk_name, \
    is_compressed, total_bytes FROM timescaledb_information.chunks) AS _chunk (_table, _schema, _name, _is_compressed, \
    _bytes) WHERE pg_oid(pg_regclass(_table)) = pg_oid(pg_regclass($1))";

/// Returns the query that a call such as `chunks_detailed_size('t')` stands for.
pub(super) fn expand_report(function: &str, args: &[Expr]) -> Result<Option<Box<Query>>> {
    let names = "_schema AS chunk_schema, _name AS chunk_name";
    let text = match function {
        "hypertable_detailed_size" | "hypertable_approximate_detailed_size" => {
            list_sizes("", "pg_table_size(pg_regclass($1))")
        }
        "chunks_detailed_size" => format!("{names}, {} FROM {CHUNKS}", list_sizes("", "_bytes")),
        "chunk_compression_stats" | "chunk_columnstore_stats" => {
            let status = "CASE WHEN _is_compressed THEN 'Compressed' ELSE 'Uncompressed' END AS compression_status";
            format!("{names}, {status}, {} FROM {CHUNKS}", list_compressed_sizes("_bytes"))
        }
        "hypertable_compression_stats" | "hypertable_columnstore_stats" => {
            let counts = "count(*) AS total_chunks, count(nullif(_is_compressed, false)) AS number_compressed_chunks";
            format!("{counts}, {} FROM {CHUNKS}", list_compressed_sizes("sum(_bytes)::bigint"))
        }
        _ => return Ok(None),
    };
    let ([table], Expr::Subquery(mut query)) = (args, syntax::parser::parse_expression(&format!("(SELECT {text})"))?)
    else {
        fail!(UndefinedFunction, "function {function} takes one table");
    };
    for_each_expr_mut(&mut query, |expr| {
        if matches!(expr, Expr::Value(_)) && build::is_placeholder(expr) {
            expr.clone_from(table);
        }
    });
    Ok(Some(query))
}

/// Indexes and large values have no files of their own.
fn list_sizes(prefix: &str, bytes: &str) -> String {
    let parts = [("table", bytes), ("index", "0::bigint"), ("toast", "0::bigint"), ("total", bytes)];
    parts.map(|(part, bytes)| format!("{bytes} AS {prefix}{part}_bytes, ")).concat() + "NULL::text AS node_name"
}

/// Rows are never stored without compression, so there is no earlier size.
fn list_compressed_sizes(bytes: &str) -> String {
    let before =
        ["table", "index", "toast", "total"].map(|part| format!("NULL::bigint AS before_compression_{part}_bytes, "));
    before.concat() + &list_sizes("after_compression_", bytes)
}
