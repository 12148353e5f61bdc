//! Recognizes the queries that qualify for the fast path, by their syntax alone. No names are resolved here.
//!
//! The patterns list every field of the AST, so that a new field causes a compile error. Any construct that is not
//! recognized sends the query to the full planner.
//!
//! Start reading at [`QueryShape::from_query`].

use sqlparser::ast::{
    Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, GroupByExpr, Ident, LimitClause, ObjectName,
    ObjectNamePart, Offset, OrderBy, OrderByExpr, OrderByKind, Query, Select, SelectFlavor, SelectItem, SetExpr,
    TableFactor, TableWithJoins, Value, WildcardAdditionalOptions,
};

use crate::compat::is_keyword_function;
use syntax::build::{conjuncts, fold_ident, fold_name_parts};
use syntax::parser::markers::{Duration, WindowClauses};

/// The aggregates that the fast path supports. The others are rewritten before planning, or are rare.
const FUNCTIONS: [&str; 7] = ["count", "min", "max", "sum", "avg", "first", "last"];

/// The units of `date_trunc` that the vgroups can compute.
const UNITS: [&str; 4] = ["second", "minute", "hour", "day"];

/// The maximum of LIMIT plus OFFSET. A sort of this many rows fits in memory.
const ROWS_MAX: usize = 10_000;

/// The syntax of a single-table SELECT that qualifies for the fast path.
pub(super) struct QueryShape<'q> {
    pub(super) table: &'q ObjectName,
    /// The table name or alias with which columns may be qualified.
    qualifier: String,
    /// The select list, as output names with their expressions.
    pub(super) list: Vec<(String, ShapeItem)>,
    /// The conjuncts of WHERE.
    pub(super) conditions: Vec<&'q Expr>,
    pub(super) interval: Option<Duration>,
    /// The only GROUP BY key, if there is one.
    pub(super) group: Option<KeyRef>,
    /// The only ORDER BY key, if there is one, and whether it is descending.
    pub(super) order: Option<(KeyRef, bool)>,
    pub(super) limit: Option<usize>,
    pub(super) offset: usize,
}

/// An expression in the select list of a fast-path query.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum ShapeItem {
    /// The wildcard `*`.
    Star,
    /// The pseudo-column `_wstart`.
    WindowStart,
    Column(String),
    /// A call such as `date_trunc('minute', column)`.
    DateTrunc(&'static str, String),
    /// An aggregate of a column, or `count(*)`.
    Call(&'static str, Option<String>),
}

/// A key in GROUP BY or ORDER BY.
pub(super) enum KeyRef {
    /// A zero-based position in the select list.
    Position(usize),
    /// The name of an output column or a table column.
    Name(String),
    Item(ShapeItem),
}

impl<'q> QueryShape<'q> {
    /// Returns the shape of `query`, or `None` if it does not qualify for the fast path.
    pub(super) fn from_query(query: &'q Query) -> Option<Self> {
        let Query {
            with: None,
            body,
            order_by,
            limit_clause,
            fetch: None,
            locks,
            for_clause: None,
            settings: None,
            format_clause: None,
            pipe_operators,
        } = query
        else {
            return None;
        };
        let SetExpr::Select(select) = body.as_ref() else { return None };
        let mut shape = Self::from_select(select).filter(|_| locks.is_empty() && pipe_operators.is_empty())?;
        shape.order = match order_by {
            None => None,
            Some(order_by) => Some(shape.match_order_by(order_by)?),
        };
        if let Some(clause) = limit_clause {
            (shape.limit, shape.offset) = match_limit(clause)?;
        }
        Some(shape)
    }

    fn from_select(select: &'q Select) -> Option<Self> {
        let Select {
            select_token: _,
            optimizer_hints: _,
            distinct: None,
            select_modifiers: None,
            top: None,
            top_before_distinct: false,
            projection,
            exclude: None,
            into: None,
            from,
            lateral_views,
            prewhere: None,
            selection,
            connect_by,
            group_by: GroupByExpr::Expressions(keys, modifiers),
            cluster_by,
            distribute_by,
            sort_by,
            having: None,
            named_window,
            qualify: None,
            window_before_qualify: _,
            value_table_mode: None,
            flavor: SelectFlavor::Standard,
        } = select
        else {
            return None;
        };
        let others = lateral_views.len() + connect_by.len() + modifiers.len() + cluster_by.len();
        let others = others + distribute_by.len() + sort_by.len() + named_window.len();
        let [TableWithJoins { relation, joins }] = from.as_slice() else { return None };
        let (table, qualifier) = match_table(relation).filter(|_| others == 0 && joins.is_empty())?;
        let mut shape = Self {
            table,
            qualifier,
            list: Vec::new(),
            conditions: Vec::new(),
            interval: None,
            group: None,
            order: None,
            limit: None,
            offset: 0,
        };
        match WindowClauses::from_markers(keys) {
            Some(windowing) => shape.interval = match_interval(&windowing)?,
            None => shape.group = Some(shape.match_key(keys.first().filter(|_| keys.len() == 1)?)?),
        }
        for item in projection {
            let listed = shape.match_select_item(item)?;
            shape.list.push(listed);
        }
        if let Some(selection) = selection {
            shape.conditions = conjuncts(selection);
        }
        Some(shape)
    }

    fn match_select_item(&self, item: &SelectItem) -> Option<(String, ShapeItem)> {
        match item {
            SelectItem::UnnamedExpr(expr) => {
                let item = self.match_expr(expr)?;
                let name = match &item {
                    ShapeItem::Column(name) => name.clone(),
                    ShapeItem::DateTrunc(..) => "date_trunc".to_owned(),
                    ShapeItem::Call(function, _) => (*function).to_owned(),
                    ShapeItem::WindowStart | ShapeItem::Star => "_wstart".to_owned(),
                };
                Some((name, item))
            }
            SelectItem::ExprWithAlias { expr, alias } => Some((fold_ident(alias), self.match_expr(expr)?)),
            SelectItem::Wildcard(options) => {
                let WildcardAdditionalOptions {
                    wildcard_token: _,
                    opt_ilike: None,
                    opt_exclude: None,
                    opt_except: None,
                    opt_replace: None,
                    opt_rename: None,
                    opt_alias: None,
                } = options
                else {
                    return None;
                };
                Some((String::new(), ShapeItem::Star))
            }
            _ => None,
        }
    }

    fn match_expr(&self, expr: &Expr) -> Option<ShapeItem> {
        match expr {
            Expr::Identifier(ident) if self.interval.is_some() && is_window_start(ident) => {
                Some(ShapeItem::WindowStart)
            }
            Expr::Function(function) => self.match_call(function),
            _ => self.column_name(expr).map(ShapeItem::Column),
        }
    }

    fn match_call(&self, function: &Function) -> Option<ShapeItem> {
        let Function {
            name,
            uses_odbc_syntax: false,
            parameters: FunctionArguments::None,
            args: FunctionArguments::List(list),
            filter: None,
            null_treatment: None,
            over: None,
            within_group,
        } = function
        else {
            return None;
        };
        let [ObjectNamePart::Identifier(name)] = name.0.as_slice() else { return None };
        let name = fold_ident(name);
        let plain = within_group.is_empty() && list.duplicate_treatment.is_none() && list.clauses.is_empty();
        if let [FunctionArg::Unnamed(FunctionArgExpr::Expr(unit)), FunctionArg::Unnamed(FunctionArgExpr::Expr(time))] =
            list.args.as_slice()
            && name == "date_trunc"
            && plain
        {
            let unit = UNITS.into_iter().find(|known| is_text(unit, known))?;
            return Some(ShapeItem::DateTrunc(unit, self.column_name(time)?));
        }
        let known = FUNCTIONS.into_iter().find(|known| *known == name)?;
        match list.args.as_slice() {
            _ if !plain => None,
            [FunctionArg::Unnamed(FunctionArgExpr::Wildcard)] if known == "count" => Some(ShapeItem::Call(known, None)),
            [FunctionArg::Unnamed(FunctionArgExpr::Expr(expr))] => {
                Some(ShapeItem::Call(known, Some(self.column_name(expr)?)))
            }
            _ => None,
        }
    }

    fn match_key(&self, expr: &Expr) -> Option<KeyRef> {
        match expr {
            Expr::Value(_) => Some(KeyRef::Position(match_row_count(expr)?.checked_sub(1)?)),
            Expr::Identifier(ident) if !is_keyword_function(ident) => Some(KeyRef::Name(fold_ident(ident))),
            _ => self.match_expr(expr).map(KeyRef::Item),
        }
    }

    fn match_order_by(&self, order_by: &OrderBy) -> Option<(KeyRef, bool)> {
        let OrderBy { kind: OrderByKind::Expressions(exprs), interpolate: None } = order_by else { return None };
        let [OrderByExpr { expr, options, with_fill: None }] = exprs.as_slice() else { return None };
        let by = self.match_key(expr).filter(|_| options.nulls_first.is_none())?;
        Some((by, options.asc == Some(false)))
    }

    /// Returns the column name if `expr` is a column reference.
    pub(super) fn column_name(&self, expr: &Expr) -> Option<String> {
        match expr {
            Expr::Identifier(ident) if !is_keyword_function(ident) => Some(fold_ident(ident)),
            Expr::CompoundIdentifier(parts) => match parts.as_slice() {
                [table, column] if fold_ident(table) == self.qualifier => Some(fold_ident(column)),
                _ => None,
            },
            _ => None,
        }
    }
}

fn is_window_start(ident: &Ident) -> bool {
    ident.quote_style.is_none() && ident.value.eq_ignore_ascii_case("_wstart")
}

/// Returns the name of a plain table in FROM, and the qualifier by which the query refers to it.
fn match_table(factor: &TableFactor) -> Option<(&ObjectName, String)> {
    let TableFactor::Table {
        name,
        alias,
        args: None,
        with_hints,
        version: None,
        with_ordinality: false,
        partitions,
        json_path: None,
        sample: None,
        index_hints,
    } = factor
    else {
        return None;
    };
    let qualifier = match alias {
        None => fold_name_parts(name).pop()?,
        Some(alias) if alias.columns.is_empty() && alias.at.is_none() => fold_ident(&alias.name),
        Some(_) => return None,
    };
    (with_hints.is_empty() && partitions.is_empty() && index_hints.is_empty()).then_some((name, qualifier))
}

/// Returns the window width if INTERVAL is the query's only TDengine clause, and `Some(None)` if it has no such clause.
/// Returns `None` for clauses that the fast path does not support, such as FILL.
#[expect(clippy::option_option, reason = "the outer None means that there are unsupported clauses")]
fn match_interval(windowing: &WindowClauses) -> Option<Option<Duration>> {
    let (interval, position) = (windowing.interval, windowing.position);
    let only =
        WindowClauses { interval, position, window_count: interval.is_some().into(), ..WindowClauses::default() };
    (*windowing == only && interval.is_none_or(|width| width.count > 0)).then_some(interval)
}

fn is_text(expr: &Expr, text: &str) -> bool {
    matches!(expr, Expr::Value(value) if matches!(&value.value, Value::SingleQuotedString(of) if of == text))
}

/// Returns the LIMIT and OFFSET, if they are literals that the fast path supports.
fn match_limit(clause: &LimitClause) -> Option<(Option<usize>, usize)> {
    let LimitClause::LimitOffset { limit, offset, limit_by } = clause else { return None };
    let limit = match limit {
        None => None,
        Some(limit) => Some(match_row_count(limit).filter(|rows| *rows > 0)?),
    };
    let offset = match offset {
        None => 0,
        Some(Offset { value, .. }) => match_row_count(value)?,
    };
    (limit_by.is_empty() && limit.unwrap_or(0) + offset <= ROWS_MAX).then_some((limit, offset))
}

/// Returns the value of an integer literal that is at most [`ROWS_MAX`].
fn match_row_count(expr: &Expr) -> Option<usize> {
    let Expr::Value(value) = expr else { return None };
    let Value::Number(digits, false) = &value.value else { return None };
    digits.parse().ok().filter(|number| *number <= ROWS_MAX)
}
