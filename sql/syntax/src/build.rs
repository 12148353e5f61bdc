//! Constructors and accessors for small pieces of the AST, used by code that generates or rewrites queries. They handle
//! only syntax, not meaning.

use sqlparser::ast::helpers::attached_token::AttachedToken;
use sqlparser::ast::{
    BinaryOperator, CaseWhen, CastKind, DataType, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArgumentClause,
    FunctionArgumentList, FunctionArguments, GroupByExpr, Ident, ObjectName, ObjectNamePart, OrderByExpr,
    OrderByOptions, Query, Select, SelectFlavor, SelectItem, SetExpr, TableAlias, TableAliasColumnDef, TableFactor,
    TableWithJoins, Value, ValueWithSpan, Values, WildcardAdditionalOptions, WindowSpec, WindowType,
};

/// Builds a quoted identifier, whose case is preserved.
pub fn ident(name: &str) -> Ident {
    Ident::with_quote('"', name)
}

/// Builds a reference to a column.
pub fn column(name: &str) -> Expr {
    Expr::Identifier(ident(name))
}

/// Builds a reference to a column, qualified with its table.
pub fn qualified(table: &str, name: &str) -> Expr {
    Expr::CompoundIdentifier(vec![ident(table), ident(name)])
}

/// Builds a string literal.
pub fn text(value: &str) -> Expr {
    Expr::Value(ValueWithSpan::from(Value::SingleQuotedString(value.to_owned())))
}

/// Builds an integer literal.
pub fn number(value: i64) -> Expr {
    let digits = Expr::Value(ValueWithSpan::from(Value::Number(value.unsigned_abs().to_string(), false)));
    if value < 0 { Expr::UnaryOp { op: sqlparser::ast::UnaryOperator::Minus, expr: Box::new(digits) } } else { digits }
}

/// Builds the literal to compare with a timestamp column, for a time that it would store as `ticks`.
pub fn time(ticks: i64, precision: model::Precision) -> Expr {
    // The years 1 and 9999 in microseconds. Every row's key lies between them.
    const LIMITS: (i64, i64) = (-62_135_596_800_000_000, 253_370_764_800_000_000);
    match chrono::DateTime::from_timestamp_micros(ticks.clamp(LIMITS.0, LIMITS.1)) {
        Some(time) if precision == model::Precision::Mixed => text(&format!("{}+00", time.naive_utc())),
        _ => number(ticks),
    }
}

/// Builds a boolean literal.
pub fn boolean(value: bool) -> Expr {
    Expr::Value(Value::Boolean(value).with_empty_span())
}

/// Builds the function call `name(args)` as an expression.
pub fn call(name: &str, args: Vec<Expr>) -> Expr {
    Expr::Function(function(name, args))
}

/// Builds the function call `name(args)` as a node to which the caller can add clauses.
pub fn function(name: &str, args: Vec<Expr>) -> Function {
    let args = args.into_iter().map(|arg| FunctionArg::Unnamed(FunctionArgExpr::Expr(arg))).collect();
    Function {
        name: ObjectName(vec![ObjectNamePart::Identifier(Ident::new(name))]),
        uses_odbc_syntax: false,
        parameters: FunctionArguments::None,
        args: FunctionArguments::List(FunctionArgumentList { duplicate_treatment: None, args, clauses: Vec::new() }),
        filter: None,
        null_treatment: None,
        over: None,
        within_group: Vec::new(),
    }
}

/// Builds `name(args) OVER (PARTITION BY partition ORDER BY order)`.
pub fn over(name: &str, args: Vec<Expr>, partition: Vec<Expr>, order: Vec<OrderByExpr>) -> Expr {
    let mut function = function(name, args);
    function.over = Some(WindowType::WindowSpec(WindowSpec {
        window_name: None,
        partition_by: partition,
        order_by: order,
        window_frame: None,
    }));
    Expr::Function(function)
}

/// Builds `expr ASC` or `expr DESC`.
pub fn ordered(expr: Expr, ascending: bool) -> OrderByExpr {
    OrderByExpr { expr, options: OrderByOptions { asc: Some(ascending), nulls_first: None }, with_fill: None }
}

/// Builds `CAST(expr AS data_type)`.
pub fn cast(expr: Expr, data_type: DataType) -> Expr {
    Expr::Cast { kind: CastKind::Cast, expr: Box::new(expr), data_type, array: false, format: None }
}

/// Builds `left op right`. An operand that is itself a binary operation is put in parentheses.
pub fn binary(left: Expr, op: BinaryOperator, right: Expr) -> Expr {
    let nest = |expr| match expr {
        Expr::BinaryOp { .. } => Expr::Nested(Box::new(expr)),
        other => other,
    };
    Expr::BinaryOp { left: Box::new(nest(left)), op, right: Box::new(nest(right)) }
}

/// Combines the conditions with AND. Returns `None` if there are none.
pub fn all_of(conditions: Vec<Expr>) -> Option<Expr> {
    conditions.into_iter().reduce(|left, right| binary(left, BinaryOperator::And, right))
}

/// Splits nested ANDs, such as `a AND (b AND c)`, into their operands.
pub fn conjuncts(expr: &Expr) -> Vec<&Expr> {
    let mut found = Vec::new();
    let mut open = vec![expr];
    while let Some(expr) = open.pop() {
        match expr {
            Expr::Nested(inner) => open.push(inner),
            Expr::BinaryOp { left, op: BinaryOperator::And, right } => open.extend([&**right, &**left]),
            other => found.push(other),
        }
    }
    found
}

/// Combines the conditions with OR. Returns `None` if there are none.
pub fn any_of(conditions: Vec<Expr>) -> Option<Expr> {
    conditions.into_iter().reduce(|left, right| binary(left, BinaryOperator::Or, right))
}

/// Builds `(expr) IS NOT NULL`.
pub fn not_null(expr: Expr) -> Expr {
    Expr::IsNotNull(Box::new(Expr::Nested(Box::new(expr))))
}

/// Builds `CASE WHEN condition THEN result ELSE otherwise END`.
pub fn case(condition: Expr, result: Expr, otherwise: Expr) -> Expr {
    Expr::Case {
        case_token: AttachedToken::empty(),
        end_token: AttachedToken::empty(),
        operand: None,
        conditions: vec![CaseWhen { condition, result }],
        else_result: Some(Box::new(otherwise)),
    }
}

/// Adds `condition` to a WHERE or HAVING clause, combining it with any existing condition by AND.
pub fn add_condition(clause: &mut Option<Expr>, condition: Expr) {
    *clause = all_of(clause.take().into_iter().chain([condition]).collect());
}

/// Builds the select list item `expr AS name`.
pub fn aliased_item(expr: Expr, name: impl AsRef<str>) -> SelectItem {
    SelectItem::ExprWithAlias { expr, alias: ident(name.as_ref()) }
}

/// Builds a FROM clause with a single table.
pub fn from(relation: TableFactor) -> Vec<TableWithJoins> {
    vec![TableWithJoins { relation, joins: Vec::new() }]
}

/// Builds a table alias for a FROM clause.
pub fn alias(name: &str) -> TableAlias {
    TableAlias { explicit: true, name: ident(name), columns: Vec::new(), at: None }
}

/// Builds a SELECT with an empty select list and no clauses.
pub fn empty_select() -> Select {
    Select {
        select_token: AttachedToken::empty(),
        optimizer_hints: Vec::new(),
        distinct: None,
        select_modifiers: None,
        top: None,
        top_before_distinct: false,
        projection: Vec::new(),
        exclude: None,
        into: None,
        from: Vec::new(),
        lateral_views: Vec::new(),
        prewhere: None,
        selection: None,
        connect_by: Vec::new(),
        group_by: GroupByExpr::Expressions(Vec::new(), Vec::new()),
        cluster_by: Vec::new(),
        distribute_by: Vec::new(),
        sort_by: Vec::new(),
        having: None,
        named_window: Vec::new(),
        qualify: None,
        window_before_qualify: false,
        value_table_mode: None,
        flavor: SelectFlavor::Standard,
    }
}

/// Builds `SELECT * FROM name`.
pub fn select_star(name: Vec<Ident>) -> Select {
    let name = ObjectName(name.into_iter().map(ObjectNamePart::Identifier).collect());
    let mut select = empty_select();
    select.projection = vec![SelectItem::Wildcard(WildcardAdditionalOptions::default())];
    select.from = from(table(name, None));
    select
}

/// Builds a reference to a table for a FROM clause.
pub fn table(name: ObjectName, alias: Option<TableAlias>) -> TableFactor {
    TableFactor::Table {
        name,
        alias,
        args: None,
        with_hints: Vec::new(),
        version: None,
        with_ordinality: false,
        partitions: Vec::new(),
        json_path: None,
        sample: None,
        index_hints: Vec::new(),
    }
}

/// Wraps a SELECT in a query.
pub fn query(select: Select) -> Query {
    query_from_body(SetExpr::Select(Box::new(select)))
}

/// Builds a query that has `body` and no other clauses.
pub fn query_from_body(body: SetExpr) -> Query {
    Query {
        with: None,
        body: Box::new(body),
        order_by: None,
        limit_clause: None,
        fetch: None,
        locks: Vec::new(),
        for_clause: None,
        settings: None,
        format_clause: None,
        pipe_operators: Vec::new(),
    }
}

/// Builds a subquery for a FROM clause, with the alias `name`.
pub fn derived(query: Query, name: &str) -> TableFactor {
    TableFactor::Derived { lateral: false, subquery: Box::new(query), alias: Some(alias(name)), sample: None }
}

/// Builds the literal NULL.
pub fn null() -> Expr {
    Expr::Value(Value::Null.with_empty_span())
}

/// Builds a function call with clauses in its argument list, such as `name(args ORDER BY …)`.
pub fn call_with_clauses(name: &str, args: Vec<Expr>, clauses: Vec<FunctionArgumentClause>) -> Expr {
    let mut function = function(name, args);
    if let FunctionArguments::List(list) = &mut function.args {
        list.clauses = clauses;
    }
    Expr::Function(function)
}

/// Moves an expression out of the tree. It leaves NULL behind, which the caller is expected to overwrite.
pub fn take(expr: &mut Expr) -> Expr {
    std::mem::replace(expr, null())
}

/// Returns the text of a string literal, ignoring enclosing parentheses.
pub fn as_string_literal(expr: &Expr) -> Option<&str> {
    match expr {
        Expr::Value(literal) => match &literal.value {
            Value::SingleQuotedString(text) | Value::EscapedStringLiteral(text) => Some(text),
            Value::DollarQuotedString(quoted) => Some(&quoted.value),
            _ => None,
        },
        Expr::Nested(inner) => as_string_literal(inner),
        _ => None,
    }
}

/// Returns the name that `expr` spells, if it is a double-quoted word in VALUES. That is a column if one of this name
/// is in scope, and otherwise a string.
#[must_use]
pub fn as_quoted_word(expr: &Expr) -> Option<Ident> {
    let Expr::Value(value) = expr else { return None };
    let Value::DoubleQuotedString(word) = &value.value else { return None };
    Some(Ident::with_quote_and_span('"', value.span, word))
}

/// Returns whether `expr` is a placeholder such as `$1`, ignoring enclosing parentheses.
pub fn is_placeholder(expr: &Expr) -> bool {
    match expr {
        Expr::Value(literal) => matches!(literal.value, Value::Placeholder(_)),
        Expr::Nested(inner) => is_placeholder(inner),
        _ => false,
    }
}

/// Returns whether `expr` is a call with OVER.
pub fn is_window_call(expr: &Expr) -> bool {
    matches!(expr, Expr::Function(call) if call.over.is_some())
}

/// Returns an expression without the parentheses around it.
pub fn strip_parentheses(expr: &Expr) -> &Expr {
    if let Expr::Nested(inner) = expr { strip_parentheses(inner) } else { expr }
}

/// Returns the expression of a select list item, or `None` for a wildcard.
#[must_use]
pub const fn item_expr(item: &SelectItem) -> Option<&Expr> {
    if let SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } = item { Some(expr) } else { None }
}

/// Returns the arguments of a call. Returns `None` if an argument is named or is `*`, or if the argument list has
/// clauses.
pub fn arguments(function: &Function) -> Option<Vec<&Expr>> {
    let FunctionArguments::List(list) = &function.args else { return None };
    if !list.clauses.is_empty() || list.duplicate_treatment.is_some() {
        return None;
    }
    let plain = |arg: &FunctionArg| matches!(arg, FunctionArg::Unnamed(FunctionArgExpr::Expr(_)));
    if !list.args.iter().all(plain) {
        return None;
    }
    let exprs = list.args.iter().filter_map(|arg| match arg {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => Some(expr),
        _ => None,
    });
    Some(exprs.collect())
}

/// The name of the hidden column that holds the whole row of a subquery in FROM. `*` does not expand to it.
pub const WHOLE_ROW: &str = "#whole_row";

/// The table alias that [`select_from_rows`] gives its subquery. The column list of this alias must name every column
/// of the subquery. Other aliases may list fewer.
pub const ROWS_ALIAS: &str = "\u{1}rows";

/// Builds a query that selects `item` from the subquery `rows`, whose columns are renamed to `columns`: `SELECT item
/// FROM (rows) AS _(columns)`.
pub fn select_from_rows(item: SelectItem, rows: Query, columns: Vec<Ident>) -> Query {
    let columns = columns.into_iter().map(|name| TableAliasColumnDef { name, data_type: None }).collect();
    let alias = TableAlias { columns, ..alias(ROWS_ALIAS) };
    let mut select = empty_select();
    select.projection = vec![item];
    select.from =
        from(TableFactor::Derived { lateral: false, subquery: Box::new(rows), alias: Some(alias), sample: None });
    query(select)
}

/// Builds an empty query, to stand in for one that was moved out of the tree.
pub fn empty_query() -> Query {
    query_from_body(SetExpr::Values(Values { explicit_row: false, value_keyword: false, rows: Vec::new() }))
}

/// Returns the name that an identifier refers to. It is folded to lower case unless it was quoted.
#[must_use]
pub fn fold_ident(ident: &Ident) -> String {
    if ident.quote_style.is_some() { ident.value.clone() } else { ident.value.to_lowercase() }
}

/// Returns the parts of a qualified name, each folded to lower case unless it was quoted.
#[must_use]
pub fn fold_name_parts(name: &ObjectName) -> Vec<String> {
    let part = |part: &ObjectNamePart| part.as_ident().map(fold_ident);
    name.0.iter().filter_map(part).collect()
}
