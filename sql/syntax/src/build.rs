//! Small pieces of AST, for all who write queries of their own or rewrite those of clients. No meaning, only shape.

use sqlparser::ast::helpers::attached_token::AttachedToken;
use sqlparser::ast::{
    BinaryOperator, CaseWhen, CastKind, DataType, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArgumentClause,
    FunctionArgumentList, FunctionArguments, GroupByExpr, Ident, ObjectName, ObjectNamePart, OrderByExpr,
    OrderByOptions, Query, Select, SelectFlavor, SelectItem, SetExpr, TableAlias, TableAliasColumnDef, TableFactor,
    TableWithJoins, Value, ValueWithSpan, Values, WildcardAdditionalOptions, WindowSpec, WindowType,
};

/// An identifier that is taken as it is.
pub fn ident(name: &str) -> Ident {
    Ident::with_quote('"', name)
}

/// A column by its name.
pub fn column(name: &str) -> Expr {
    Expr::Identifier(ident(name))
}

/// A column of a table.
pub fn qualified(table: &str, name: &str) -> Expr {
    Expr::CompoundIdentifier(vec![ident(table), ident(name)])
}

/// A string.
pub fn text(value: &str) -> Expr {
    Expr::Value(ValueWithSpan::from(Value::SingleQuotedString(value.to_owned())))
}

/// A whole number.
pub fn number(value: i64) -> Expr {
    let digits = Expr::Value(ValueWithSpan::from(Value::Number(value.unsigned_abs().to_string(), false)));
    if value < 0 { Expr::UnaryOp { op: sqlparser::ast::UnaryOperator::Minus, expr: Box::new(digits) } } else { digits }
}

/// A truth value.
pub fn boolean(of: bool) -> Expr {
    Expr::Value(Value::Boolean(of).with_empty_span())
}

/// A call.
pub fn call(name: &str, args: Vec<Expr>) -> Expr {
    Expr::Function(function(name, args))
}

/// A call that can be changed further.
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

/// `name(args) OVER (PARTITION BY partition ORDER BY order)`.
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

/// `expr ASC` or `expr DESC`.
pub fn ordered(expr: Expr, ascending: bool) -> OrderByExpr {
    OrderByExpr { expr, options: OrderByOptions { asc: Some(ascending), nulls_first: None }, with_fill: None }
}

/// `CAST(expr AS data_type)`.
pub fn cast(expr: Expr, data_type: DataType) -> Expr {
    Expr::Cast { kind: CastKind::Cast, expr: Box::new(expr), data_type, array: false, format: None }
}

/// `left op right`.
pub fn binary(left: Expr, op: BinaryOperator, right: Expr) -> Expr {
    let nest = |expr| match expr {
        Expr::BinaryOp { .. } => Expr::Nested(Box::new(expr)),
        other => other,
    };
    Expr::BinaryOp { left: Box::new(nest(left)), op, right: Box::new(nest(right)) }
}

/// All of them, None for none.
pub fn all_of(conditions: Vec<Expr>) -> Option<Expr> {
    conditions.into_iter().reduce(|left, right| binary(left, BinaryOperator::And, right))
}

/// The parts of `a AND (b AND c)`.
pub fn conjuncts(expr: &Expr) -> Vec<&Expr> {
    let (mut found, mut open) = (Vec::new(), vec![expr]);
    while let Some(expr) = open.pop() {
        match expr {
            Expr::Nested(inner) => open.push(inner),
            Expr::BinaryOp { left, op: BinaryOperator::And, right } => open.extend([&**right, &**left]),
            other => found.push(other),
        }
    }
    found
}

/// Any of them, None for none.
pub fn any_of(conditions: Vec<Expr>) -> Option<Expr> {
    conditions.into_iter().reduce(|left, right| binary(left, BinaryOperator::Or, right))
}

/// `(expr) IS NOT NULL`.
pub fn not_null(expr: Expr) -> Expr {
    Expr::IsNotNull(Box::new(Expr::Nested(Box::new(expr))))
}

/// `CASE WHEN condition THEN result ELSE otherwise END`.
pub fn case(condition: Expr, result: Expr, otherwise: Expr) -> Expr {
    Expr::Case {
        case_token: AttachedToken::empty(),
        end_token: AttachedToken::empty(),
        operand: None,
        conditions: vec![CaseWhen { condition, result }],
        else_result: Some(Box::new(otherwise)),
    }
}

/// Adds a condition to a clause that may have one.
pub fn restrict(clause: &mut Option<Expr>, condition: Expr) {
    *clause = all_of(clause.take().into_iter().chain([condition]).collect());
}

/// `expr AS name` in a list.
pub fn named(expr: Expr, name: impl AsRef<str>) -> SelectItem {
    SelectItem::ExprWithAlias { expr, alias: ident(name.as_ref()) }
}

/// FROM one table.
pub fn from(relation: TableFactor) -> Vec<TableWithJoins> {
    vec![TableWithJoins { relation, joins: Vec::new() }]
}

/// A table's name in FROM.
pub fn alias(name: &str) -> TableAlias {
    TableAlias { explicit: true, name: ident(name), columns: Vec::new(), at: None }
}

/// A SELECT of nothing from nothing.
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

/// `SELECT * FROM name`.
pub fn select_star(name: Vec<Ident>) -> Select {
    let name = ObjectName(name.into_iter().map(ObjectNamePart::Identifier).collect());
    let mut select = empty_select();
    select.projection = vec![SelectItem::Wildcard(WildcardAdditionalOptions::default())];
    select.from = from(table(name, None));
    select
}

/// A table in FROM.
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

/// A SELECT as a query.
pub fn query(select: Select) -> Query {
    query_of(SetExpr::Select(Box::new(select)))
}

/// A query of this body and nothing else.
pub fn query_of(body: SetExpr) -> Query {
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

/// A query in FROM.
pub fn derived(query: Query, name: &str) -> TableFactor {
    TableFactor::Derived { lateral: false, subquery: Box::new(query), alias: Some(alias(name)), sample: None }
}

/// NULL.
pub fn null() -> Expr {
    Expr::Value(Value::Null.with_empty_span())
}

/// `name(args ORDER BY …)` and the like.
pub fn call_with(name: &str, args: Vec<Expr>, clauses: Vec<FunctionArgumentClause>) -> Expr {
    let mut function = function(name, args);
    if let FunctionArguments::List(list) = &mut function.args {
        list.clauses = clauses;
    }
    Expr::Function(function)
}

/// Takes an expression out of the tree; what stays is put over at once.
pub fn take(expr: &mut Expr) -> Expr {
    std::mem::replace(expr, null())
}

/// The text of a string literal, through parentheses and casts to text.
pub fn literal(expr: &Expr) -> Option<&str> {
    match expr {
        Expr::Value(of) => match &of.value {
            Value::SingleQuotedString(text) | Value::EscapedStringLiteral(text) => Some(text),
            Value::DollarQuotedString(of) => Some(&of.value),
            _ => None,
        },
        Expr::Nested(inner) => literal(inner),
        _ => None,
    }
}

/// Whether an expression is a placeholder such as `$1`, through parentheses.
pub fn is_placeholder(expr: &Expr) -> bool {
    match expr {
        Expr::Value(of) => matches!(of.value, Value::Placeholder(_)),
        Expr::Nested(inner) => is_placeholder(inner),
        _ => false,
    }
}

/// The plain arguments of a call; None if one is named or a star, or the list has clauses.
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

/// The output of a subquery in FROM that stands for its whole row, and so is no part of `*`.
pub const WHOLE_ROW: &str = "#whole_row";

/// The table that [`over_rows`] makes of a subquery: it must have as many columns as are named.
pub const ROWS: &str = "\u{1}rows";

/// `SELECT item FROM (rows) AS _(columns)`.
pub fn over_rows(item: SelectItem, rows: Query, columns: Vec<Ident>) -> Query {
    let columns = columns.into_iter().map(|name| TableAliasColumnDef { name, data_type: None }).collect();
    let alias = TableAlias { columns, ..alias(ROWS) };
    let mut select = empty_select();
    select.projection = vec![item];
    select.from =
        from(TableFactor::Derived { lateral: false, subquery: Box::new(rows), alias: Some(alias), sample: None });
    query(select)
}

/// What stands in for a query that was taken out of the tree.
pub fn nothing() -> Query {
    query_of(SetExpr::Values(Values { explicit_row: false, value_keyword: false, rows: Vec::new() }))
}

/// An identifier as it is looked up: folded unless it was quoted.
#[must_use]
pub fn folded(ident: &Ident) -> String {
    if ident.quote_style.is_some() { ident.value.clone() } else { ident.value.to_lowercase() }
}

/// The parts of a name, folded.
#[must_use]
pub fn parts_of(name: &ObjectName) -> Vec<String> {
    let part = |part: &ObjectNamePart| part.as_ident().map(folded);
    name.0.iter().filter_map(part).collect()
}
