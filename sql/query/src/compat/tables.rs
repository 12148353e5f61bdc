//! Rewrites the items of FROM, mainly set-returning functions, and names their columns as PostgreSQL does.

use model::{Result, error, fail};
use sqlparser::ast::{
    ArrayElemTypeDef, BinaryOperator, DataType, Expr, FunctionArg, FunctionArgExpr, Ident, JoinOperator, ObjectName,
    Query, Select, TableAlias, TableAliasColumnDef, TableFactor,
};

use super::{json, system_name};
use syntax::build::{self, WHOLE_ROW, arguments, call, fold_ident};
use syntax::visit::{any_own_expr, find_expr};

/// Functions that are implemented as system tables, as pairs of function name and table name.
const TABLE_FUNCTIONS: [(&str, &str); 5] = [
    ("pg_available_extension_versions", "pg_available_extension_versions"),
    ("pg_get_keywords", "perf_keywords"),
    ("pg_show_all_settings", "pg_settings"),
    ("pg_timezone_names", "pg_timezone_names"),
    ("pg_lock_status", "pg_locks"),
];

/// The columns of `aclexplode`, each with the function that returns its values as a list.
const PRIVILEGE_COLUMNS: [(&str, &str); 4] = [
    ("grantor", "pg_acl_grantor"),
    ("grantee", "pg_acl_grantee"),
    ("privilege_type", "pg_acl_privilege"),
    ("is_grantable", "pg_acl_grantable"),
];

/// Rewrites a FROM item that DataFusion cannot plan. A function call such as `unnest(…)` becomes a subquery or a system
/// table, and a parenthesized join with an alias becomes a subquery.
pub(crate) fn rewrite(table: &mut TableFactor) -> Result<()> {
    if json::populated_table(table).is_some() {
        // Lowering calls this again after it has added the columns of that table.
        return Ok(());
    }

    let (function, args, has_ordinality, alias) = match table {
        TableFactor::Table { name, args: Some(args), alias, with_ordinality, .. } => {
            (system_name(name), args.args.iter().map(argument_expr).collect(), *with_ordinality, alias)
        }
        // LATERAL is redundant before a function, which is always lateral.
        TableFactor::Function { lateral: true, name, args, with_ordinality, alias } => {
            (system_name(name), args.iter().map(argument_expr).collect(), *with_ordinality, alias)
        }
        TableFactor::UNNEST { alias, array_exprs, with_ordinality, with_offset: false, .. } => {
            (Some("unnest".to_owned()), Some(array_exprs.clone()), *with_ordinality, alias)
        }
        TableFactor::NestedJoin { table_with_joins, alias: alias @ Some(_) } => {
            let mut select = build::select_star(Vec::new());
            select.from = vec![table_with_joins.as_ref().clone()];
            let subquery = Box::new(build::query(select));
            *table = TableFactor::Derived { lateral: false, subquery, alias: alias.take(), sample: None };
            return Ok(());
        }
        _ => return Ok(()),
    };
    let (Some(function), Some(args)) = (function, args) else { return Ok(()) };

    if let Some((_, rows)) = TABLE_FUNCTIONS.iter().find(|(name, _)| *name == function && args.is_empty()) {
        let schema = if rows.starts_with("perf_") { "performance_schema" } else { "pg_catalog" };
        *table = build::table(ObjectName::from(vec![Ident::new(schema), Ident::new(*rows)]), alias.take());
    } else if function == "pg_available_extensions" {
        // The view of that name also has the installed version.
        let projection =
            ["name", "default_version", "comment"].map(|name| build::aliased_item(build::column(name), name)).into();
        let select = Select { projection, ..build::select_star(vec![Ident::new("pg_catalog"), Ident::new(&function)]) };
        let alias = alias.take().or_else(|| Some(build::alias(&function)));
        *table = TableFactor::Derived { lateral: false, subquery: Box::new(build::query(select)), alias, sample: None };
    } else if let Some(subquery) =
        expand_activity(&function, &args)?.or(super::timescale::expand_report(&function, &args)?)
    {
        let alias = alias.take().or_else(|| Some(build::alias(&function)));
        *table = TableFactor::Derived { lateral: true, subquery, alias, sample: None };
    } else if function == "generate_series" {
        *table = super::series::rewrite_table_call(args, has_ordinality, alias.take());
        return Ok(());
    } else if function != "range" {
        let alias = alias.take().unwrap_or_else(|| build::alias(&function));
        *table = function_subquery(&function, args, has_ordinality, alias)?;
        return Ok(());
    }
    if has_ordinality {
        fail!(FeatureNotSupported, "WITH ORDINALITY is not supported for function {function}");
    }
    Ok(())
}

/// Returns the query that `pg_stat_get_activity(pid)` stands for. With NULL, it lists all sessions.
fn expand_activity(function: &str, args: &[Expr]) -> Result<Option<Box<Query>>> {
    let ("pg_stat_get_activity", [pid]) = (function, args) else { return Ok(None) };
    // A column of the view would capture the name.
    if any_own_expr(pid, |part| matches!(part, Expr::Identifier(_))) {
        fail!(FeatureNotSupported, "a column in the argument of {function} needs the name of its table");
    }
    let pid = build::cast(pid.clone(), DataType::Int(None));
    let wanted = call("coalesce", vec![pid, build::column("pid")]);
    let selection = Some(build::binary(build::column("pid"), BinaryOperator::Eq, wanted));
    let sessions = build::select_star(vec![Ident::new("pg_catalog"), Ident::new("pg_stat_activity")]);
    Ok(Some(Box::new(build::query(Select { selection, ..sessions }))))
}

/// Removes LATERAL from the right side of RIGHT and FULL joins. That side cannot refer to the left one, and DataFusion
/// rejects the keyword there.
pub(super) fn remove_outer_lateral(select: &mut Select) {
    for join in select.from.iter_mut().flat_map(|table| &mut table.joins) {
        if let JoinOperator::Right(_) | JoinOperator::RightOuter(_) | JoinOperator::FullOuter(_) = join.join_operator
            && let TableFactor::Derived { lateral, .. } = &mut join.relation
        {
            *lateral = false;
        }
    }
}

/// Rewrites a function call in FROM into a lateral subquery.
fn function_subquery(
    function: &str,
    args: Vec<Expr>,
    has_ordinality: bool,
    mut alias: TableAlias,
) -> Result<TableFactor> {
    let table_name = fold_ident(&alias.name);

    // Determine the name and value of each column. `lists` holds the lists that are unnested, for WITH ORDINALITY.
    let (mut columns, lists): (Vec<(String, Expr)>, Vec<Expr>) = if json::returns_records(function) {
        let objects = json::record_objects(function, &args)?;
        let column = |definition: &TableAliasColumnDef| {
            Some((fold_ident(&definition.name), json::record_column(unnest(&objects), definition)?))
        };
        match alias.columns.iter().map(column).collect::<Option<Vec<_>>>() {
            Some(columns) if !columns.is_empty() => (columns, vec![objects]),
            _ => fail!(SyntaxError, "a column definition list is required for functions returning \"record\""),
        }
    } else if alias.columns.iter().any(|column| column.data_type.is_some()) {
        fail!(SyntaxError, "a column definition list is only allowed for functions returning \"record\"");
    } else if let Some(lists) = column_lists(function, &args) {
        let unnamed = if lists.len() == 1 { table_name.as_str() } else { function };
        lists.into_iter().map(|(name, list)| ((name.unwrap_or(unnamed).to_owned(), unnest(&list)), list)).unzip()
    } else {
        let value = call(function, args);
        if super::subqueries::calls_aggregate(&value) {
            fail!(GroupingError, "aggregate functions are not allowed in functions in FROM");
        }
        (vec![(table_name.clone(), value)], Vec::new())
    };
    let is_scalar = columns.len() == 1 && !has_ordinality && !json::returns_records(function);
    if has_ordinality {
        columns.push(("ordinality".to_owned(), unnest(&call("pg_ordinals", lists))));
    }

    // The names in the alias replace those of the first columns.
    let available = columns.len();
    let given = alias.columns.len();
    if given > available {
        fail!(
            InvalidColumnReference,
            "table \"{table_name}\" has {available} columns available but {given} columns specified"
        );
    }
    let mut names: Vec<String> = alias.columns.iter().map(|column| fold_ident(&column.name)).collect();
    for (at, (name, _)) in columns.iter().enumerate().skip(given) {
        // Duplicate names get a unique suffix, after the marker character that `sql_context::error::strip_name_suffix`
        // strips.
        names.push(if names.contains(name) { format!("{name}\u{1}{at}") } else { name.clone() });
    }

    let mut select = build::empty_select();
    select.projection = columns
        .iter()
        .enumerate()
        .map(|(at, column)| build::aliased_item(column.1.clone(), format!("_f{at}")))
        .collect();
    // The table alias also refers to the table's only column.
    if is_scalar && given == 0 && names[0] != table_name {
        select.projection.push(build::aliased_item(columns.swap_remove(0).1, WHOLE_ROW));
        names.push(table_name);
    }

    alias.columns =
        names.iter().map(|name| TableAliasColumnDef { name: build::ident(name), data_type: None }).collect();
    Ok(TableFactor::Derived {
        lateral: true,
        subquery: Box::new(build::query(select)),
        alias: Some(alias),
        sample: None,
    })
}

/// Describes the output of a set-returning function such as `regexp_matches`. For each column, returns its name (if the
/// function defines one) and an expression that yields all its values as a list, to be unnested into rows. Returns
/// `None` for other functions.
fn column_lists(function: &str, args: &[Expr]) -> Option<Vec<(Option<&'static str>, Expr)>> {
    let list = match function {
        "unnest" if !args.is_empty() => return Some(args.iter().map(|array| (None, flatten(array))).collect()),
        "aclexplode" => {
            return Some(PRIVILEGE_COLUMNS.map(|(name, list)| (Some(name), call(list, args.to_vec()))).into());
        }
        "pg_listening_channels" => "pg_channel_array",
        "pg_options_to_table" => {
            let columns = [("option_name", "pg_option_names"), ("option_value", "pg_option_values")];
            return Some(columns.map(|(name, list)| (Some(name), call(list, args.to_vec()))).into());
        }
        // No table is partitioned, so these return no rows.
        "pg_partition_ancestors" => return Some(vec![(Some("relid"), empty_array("relid", DataType::BigInt(None)))]),
        "pg_partition_tree" => {
            let oid = || DataType::BigInt(None);
            let columns = [
                ("relid", oid()),
                ("parentrelid", oid()),
                ("isleaf", DataType::Boolean),
                ("level", DataType::Int(None)),
            ];
            return Some(columns.map(|(name, element)| (Some(name), empty_array(name, element))).into());
        }
        "generate_subscripts" => "pg_subscripts",
        "string_to_table" => "string_to_array",
        "regexp_split_to_table" => "regexp_split_to_array",
        "regexp_matches" => "pg_regexp_matches",
        _ => return json::column_lists(function, args),
    };
    Some(vec![(None, call(list, args.to_vec()))])
}

/// Wraps the argument of `unnest` in `pg_flatten`, because PostgreSQL unnests all dimensions of an array. Skips calls
/// such as `pg_regexp_matches`, whose list already has one element per output row.
fn flatten(array: &Expr) -> Expr {
    let name = if let Expr::Function(function) = array { system_name(&function.name) } else { None };
    match name.as_deref() {
        Some("pg_flatten" | "pg_regexp_matches" | "pg_series") => array.clone(),
        _ => call("pg_flatten", vec![array.clone()]),
    }
}

/// Rewrites a set-returning function in a select list, such as `regexp_matches(…)`, into `unnest` of a list of its
/// results. Several output columns become one struct. Returns `None` for other functions.
pub(super) fn rewrite_set_returning(function: &str, args: &[&Expr]) -> Option<Expr> {
    if !is_set_returning(function, args.len()) {
        return None;
    }
    match column_lists(function, &args.iter().copied().cloned().collect::<Vec<_>>())?.as_slice() {
        [(_, list)] => Some(unnest(list)),
        lists => {
            let fields = lists.iter().map(|(name, list)| Some([build::text((*name)?), unnest(list)]));
            Some(call("named_struct", fields.collect::<Option<Vec<_>>>()?.concat()))
        }
    }
}

fn is_set_returning(function: &str, argument_count: usize) -> bool {
    column_lists(function, &vec![build::null(); argument_count]).is_some()
}

/// Returns whether an expression calls a set-returning function outside of its subqueries.
pub fn contains_set_returning(expr: &Expr) -> bool {
    any_own_expr(expr, |part| {
        let Expr::Function(function) = part else { return false };
        let call = system_name(&function.name).zip(arguments(function));
        call.is_some_and(|(name, args)| name == "generate_series" || is_set_returning(&name, args.len()))
    })
}

/// Checks that no CASE or COALESCE contains a set-returning function, which would multiply the rows even if its branch
/// is not taken.
///
/// # Errors
///
/// 0A000 if one does.
pub(crate) fn reject_conditional_sets(query: &Query) -> Result<()> {
    let find_construct = |expr: &Expr| {
        let construct = match expr {
            Expr::Case { .. } => "CASE",
            Expr::Function(call) if system_name(&call.name).as_deref() == Some("coalesce") => "COALESCE",
            _ => return None,
        };
        contains_set_returning(expr).then_some(construct)
    };
    match find_expr(query, find_construct) {
        Some(construct) => Err(error!(FeatureNotSupported, "set-returning functions are not allowed in {construct}")
            .with_hint("Move the function into a LATERAL item of FROM.")),
        None => Ok(()),
    }
}

fn argument_expr(arg: &FunctionArg) -> Option<Expr> {
    match arg {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => Some(expr.clone()),
        _ => None,
    }
}

fn unnest(list: &Expr) -> Expr {
    call("unnest", vec![list.clone()])
}

/// Returns an empty array. The expression includes `name`, because DataFusion confuses those that differ only in a
/// cast.
fn empty_array(name: &str, element: DataType) -> Expr {
    let empty = call("string_to_array", vec![build::text(""), build::text(name)]);
    build::cast(empty, DataType::Array(ArrayElemTypeDef::SquareBracket(Box::new(element), None)))
}
