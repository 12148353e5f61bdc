//! Simplifies queries over system catalogs that are always empty.
//!
//! This server has no triggers, partitions and similar objects. Client tools query for them anyway, and these
//! queries need not be planned in full. The result columns keep their types.
//!
//! Start reading at [`simplify_if_empty`].

use std::ops::ControlFlow;

use sqlparser::ast::{
    ArrayElemTypeDef, DataType, Expr, FunctionArg, FunctionArgExpr, GroupByExpr, Query, Select, SelectItem, SetExpr,
    SetOperator, SetQuantifier, TableFactor, TableWithJoins,
};

use super::subqueries::is_scalar_aggregate;
use super::system_name;
use syntax::build::{arguments, boolean, call, cast, empty_query, null, number};
use syntax::visit::{VisitMut, VisitorMut, any_expr, any_table};

/// System catalogs that are always empty, because this server has no such objects.
const EMPTY_CATALOGS: [&str; 11] = [
    "pg_statistic_ext",
    "pg_publication",
    "pg_publication_rel",
    "pg_publication_namespace",
    "pg_inherits",
    "pg_foreign_data_wrapper",
    "pg_trigger",
    "pg_foreign_table",
    "pg_foreign_server",
    "pg_partitioned_table",
    "pg_event_trigger",
];

/// Simplifies a SELECT that cannot return rows because it reads an empty system catalog. Its subqueries and array
/// operations are replaced with NULLs of the same types, so they need not be planned.
pub(super) fn simplify_if_empty(select: &mut Select) {
    if is_empty_select(select) {
        for item in &mut select.projection {
            let (SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. }) = item else { continue };
            if is_hard_to_plan(expr) {
                *expr = typed_placeholder(expr);
            }
        }
        // Add an explicit WHERE false so that none of the query is planned. Otherwise its NULLs would count as sorted.
        select.selection = Some(boolean(false));
    }
}

/// Returns whether a FROM item has no rows because it inner-joins an empty catalog.
fn joins_empty_catalog(from: &TableWithJoins) -> bool {
    use sqlparser::ast::JoinOperator as Op;
    let inner = |op: &Op| matches!(op, Op::Join(_) | Op::Inner(_) | Op::CrossJoin(_));
    is_empty_catalog(&from.relation)
        && from.joins.iter().all(|join| inner(&join.join_operator) || is_left_join(&join.join_operator))
        || from.joins.iter().all(|join| inner(&join.join_operator))
            && from.joins.iter().any(|join| is_empty_catalog(&join.relation))
}

fn is_left_join(op: &sqlparser::ast::JoinOperator) -> bool {
    use sqlparser::ast::JoinOperator as Op;
    matches!(op, Op::Left(_) | Op::LeftOuter(_))
}

fn is_empty_catalog(table: &TableFactor) -> bool {
    match table {
        TableFactor::Table { name, args: None, .. } => {
            system_name(name).is_some_and(|name| EMPTY_CATALOGS.contains(&name.as_str()))
        }
        TableFactor::UNNEST { array_exprs, .. } => array_exprs.iter().all(|array| *array == null_array()),
        TableFactor::Table { name, args: Some(args), .. } if system_name(name).as_deref() == Some("unnest") => {
            args.args == [FunctionArg::Unnamed(FunctionArgExpr::Expr(null_array()))]
        }
        _ => false,
    }
}

fn null_array() -> Expr {
    typed_null(DataType::Array(ArrayElemTypeDef::SquareBracket(Box::new(DataType::Text), None)))
}

/// Replaces the arrays that FROM unnests with NULL, if they are catalog columns that never have another value. In a
/// query that reads none of those catalogs, such a name is an ordinary column.
pub(super) fn replace_unset_arrays(query: &mut Query) {
    struct Replacer;
    impl VisitorMut for Replacer {
        type Break = ();

        fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
            let array = match table {
                TableFactor::UNNEST { array_exprs, .. } if array_exprs.len() == 1 => &mut array_exprs[0],
                TableFactor::Table { name, args: Some(args), .. } if system_name(name).as_deref() == Some("unnest") => {
                    let [FunctionArg::Unnamed(FunctionArgExpr::Expr(array))] = &mut args.args[..] else {
                        return ControlFlow::Continue(());
                    };
                    array
                }
                _ => return ControlFlow::Continue(()),
            };
            if is_always_null(array) {
                *array = null_array();
            }
            ControlFlow::Continue(())
        }
    }

    const CATALOGS: [&str; 5] = ["pg_attribute", "pg_tablespace", "pg_proc", "pg_roles", "pg_class"];
    let has_unset_arrays = |table: &TableFactor| match table {
        TableFactor::Table { name, .. } => system_name(name).is_some_and(|name| CATALOGS.contains(&name.as_str())),
        _ => false,
    };
    if any_table(query, has_unset_arrays) {
        let _ = query.visit(&mut Replacer);
    }
}

/// Returns whether `expr` names a system catalog column such as `attoptions` or `attacl`. These arrays are always NULL,
/// because this server has no PostgreSQL-style options, and no privileges on columns or functions.
fn is_always_null(expr: &Expr) -> bool {
    const UNSET: [&str; 5] = ["attoptions", "spcoptions", "attacl", "proacl", "rolconfig"];
    let column = match expr {
        Expr::Identifier(ident) => Some(ident),
        // psql and pg_dump read the options of a TOAST table under this alias.
        Expr::CompoundIdentifier(_) if expr.to_string() == "tc.reloptions" => return true,
        Expr::CompoundIdentifier(parts) => parts.last(),
        _ => None,
    };
    column.is_some_and(|ident| UNSET.contains(&ident.value.to_ascii_lowercase().as_str()))
}

/// Returns whether a query returns no rows regardless of the data, for example because it inner-joins an empty catalog.
pub(super) fn is_always_empty(query: &Query) -> bool {
    matches!(query.body.as_ref(), SetExpr::Select(select) if is_empty_select(select))
}

fn is_empty_select(select: &Select) -> bool {
    // HAVING and the empty grouping set make a row out of no rows, as an aggregate does.
    let is_grouping_set =
        |key: &Expr| matches!(key, Expr::Tuple(_) | Expr::GroupingSets(_) | Expr::Rollup(_) | Expr::Cube(_));
    let may_make_row = match &select.group_by {
        GroupByExpr::Expressions(keys, _) if keys.is_empty() => select.having.is_some(),
        GroupByExpr::Expressions(keys, modifiers) => !modifiers.is_empty() || keys.iter().all(is_grouping_set),
        GroupByExpr::All(_) => true,
    };
    !may_make_row && !is_scalar_aggregate(select) && select.from.iter().any(joins_empty_catalog)
}

/// Simplifies a recursive CTE `first UNION ALL recursive_part` to `first` if the recursive part can return no rows, for
/// example because it joins an empty system catalog.
///
/// If the query reads only that CTE, the CTE is also inlined as a subquery, because a named CTE could not refer to
/// columns of the outer query.
pub(super) fn remove_empty_recursion(query: &mut Query) {
    let Some(with) = query.with.as_mut().filter(|with| with.recursive) else { return };
    let mut ended = false;
    for cte in &mut with.cte_tables {
        if let SetExpr::SetOperation { op: SetOperator::Union, set_quantifier, left, right } = cte.query.body.as_mut()
            && *set_quantifier == SetQuantifier::All
            && matches!(right.as_ref(), SetExpr::Select(select) if is_empty_select(select))
        {
            let first = std::mem::replace(left, empty_query().body);
            cte.query.body = first;
            ended = true;
        }
    }
    if let ([cte], SetExpr::Select(select), true) = (with.cte_tables.as_slice(), query.body.as_mut(), ended)
        && let [TableWithJoins { relation: relation @ TableFactor::Table { .. }, joins }] = select.from.as_mut_slice()
        && joins.is_empty()
        && matches!(relation, TableFactor::Table { name, alias: None, .. }
            if name.to_string() == cte.alias.name.to_string())
    {
        let subquery = cte.query.clone();
        let alias = Some(cte.alias.clone());
        *relation = TableFactor::Derived { lateral: false, subquery, alias, sample: None };
        query.with = None;
    }
}

/// Returns a NULL that is cast to `data_type`.
pub(super) fn typed_null(data_type: DataType) -> Expr {
    cast(null(), data_type)
}

/// Returns whether an expression contains a subquery or an array function, which DataFusion may be unable to plan.
fn is_hard_to_plan(expr: &Expr) -> bool {
    syntax::visit::has_subquery(expr)
        || any_expr(expr, |part| match part {
            Expr::Function(call) => {
                matches!(system_name(&call.name).as_deref(), Some("unnest" | "generate_subscripts"))
            }
            other => matches!(other, Expr::AnyOp { .. } | Expr::AllOp { .. }),
        })
}

/// Returns a stand-in for `expr` in a SELECT that returns no rows, where only the column's type matters. It is usually
/// a NULL cast to the type of `expr`, or to text if the syntax does not reveal the type.
fn typed_placeholder(expr: &Expr) -> Expr {
    match expr {
        Expr::Nested(inner) => typed_placeholder(inner),
        Expr::Cast { data_type, .. } => typed_null(data_type.clone()),
        Expr::AnyOp { .. } | Expr::AllOp { .. } | Expr::Exists { .. } | Expr::InSubquery { .. } => {
            typed_null(DataType::Boolean)
        }
        Expr::Subquery(query) => typed_empty_query(query)
            .map_or_else(|| typed_null(DataType::Text), |subquery| Expr::Subquery(Box::new(subquery))),
        Expr::Function(function) => match (system_name(&function.name).as_deref(), arguments(function).as_deref()) {
            (Some("unnest"), Some([array])) if !is_hard_to_plan(array) => {
                call("array_element", vec![(*array).clone(), number(1)])
            }
            (Some("generate_subscripts"), _) => typed_null(DataType::Int(None)),
            _ => typed_null(DataType::Text),
        },
        _ => typed_null(DataType::Text),
    }
}

/// Reduces `query` to `SELECT column FROM tables WHERE false`, which has the same result type but is trivial to plan.
/// Returns `None` unless `query` selects a single column from ordinary tables.
pub(super) fn typed_empty_query(query: &Query) -> Option<Query> {
    fn is_column(expr: &Expr) -> bool {
        match expr {
            Expr::Identifier(_) | Expr::CompoundIdentifier(_) => true,
            Expr::Nested(inner) | Expr::Cast { expr: inner, .. } => is_column(inner),
            _ => false,
        }
    }
    let SetExpr::Select(select) = query.body.as_ref() else { return None };
    let [item @ (SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. })] =
        select.projection.as_slice()
    else {
        return None;
    };
    let tables = select
        .from
        .iter()
        .flat_map(|from| std::iter::once(&from.relation).chain(from.joins.iter().map(|join| &join.relation)));
    let plain = |table: &TableFactor| match table {
        TableFactor::Table { args: None, .. } => Some(TableWithJoins { relation: table.clone(), joins: Vec::new() }),
        _ => None,
    };
    let from = tables.map(plain).collect::<Option<Vec<_>>>()?;
    let mut bare = syntax::build::empty_select();
    bare.projection = vec![item.clone()];
    bare.from = from;
    bare.selection = Some(boolean(false));
    let bare = syntax::build::query(bare);
    is_column(expr).then_some(bare)
}
