//! The shape of a query that is planned directly, as it is written: no name has been looked up.
//!
//! Start reading at [`Shape::of`]. Every field of the AST is named, so that a new one is thought of. What is not known here
//! makes a query one that is planned as a whole.

use sqlparser::ast::{
    Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, GroupByExpr, Ident, LimitClause, ObjectName,
    ObjectNamePart, Offset, OrderBy, OrderByExpr, OrderByKind, Query, Select, SelectFlavor, SelectItem, SetExpr,
    TableFactor, TableWithJoins, Value, WildcardAdditionalOptions,
};

use crate::compat::is_word;
use syntax::build::{conjuncts, folded, parts_of};
use syntax::parser::markers::{Duration, Windowing};

/// Aggregates that are known here. The others are rewritten before they are planned, or are rare.
const FUNCTIONS: [&str; 7] = ["count", "min", "max", "sum", "avg", "first", "last"];

/// What `date_trunc` cuts off after, as far as vgroups do it.
const UNITS: [&str; 4] = ["second", "minute", "hour", "day"];

/// Rows that LIMIT and OFFSET count at most. A sort of so few stays in memory.
const ROWS_MAX: usize = 10_000;

/// A SELECT of one table.
pub(super) struct Shape<'q> {
    pub(super) table: &'q ObjectName,
    /// What columns may be qualified with.
    qualifier: String,
    /// Names and what they stand for.
    pub(super) list: Vec<(String, Item)>,
    /// The conjuncts of WHERE.
    pub(super) conditions: Vec<&'q Expr>,
    pub(super) interval: Option<Duration>,
    /// GROUP BY of one expression.
    pub(super) group: Option<Named>,
    /// ORDER BY of one expression, and whether it descends.
    pub(super) order: Option<(Named, bool)>,
    pub(super) limit: Option<usize>,
    pub(super) offset: usize,
}

/// What stands in a select list.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Item {
    /// `*`.
    Star,
    /// `_wstart`.
    Start,
    Column(String),
    /// `date_trunc('minute', column)`.
    Truncated(&'static str, String),
    /// An aggregate of a column, or of rows.
    Call(&'static str, Option<String>),
}

/// What stands in GROUP BY and ORDER BY.
pub(super) enum Named {
    /// A place in the list, from 0 on.
    Place(usize),
    /// An output or a column.
    Name(String),
    Item(Item),
}

impl<'q> Shape<'q> {
    pub(super) fn of(query: &'q Query) -> Option<Self> {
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
        let mut shape = Self::of_select(select).filter(|_| locks.is_empty() && pipe_operators.is_empty())?;
        shape.order = match order_by {
            None => None,
            Some(order_by) => Some(shape.ordered(order_by)?),
        };
        if let Some(clause) = limit_clause {
            (shape.limit, shape.offset) = counts(clause)?;
        }
        Some(shape)
    }

    fn of_select(select: &'q Select) -> Option<Self> {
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
        let (table, qualifier) = table(relation).filter(|_| others == 0 && joins.is_empty())?;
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
        match Windowing::of(keys) {
            Some(windowing) => shape.interval = interval(&windowing)?,
            None => shape.group = Some(shape.named(keys.first().filter(|_| keys.len() == 1)?)?),
        }
        for item in projection {
            let listed = shape.listed(item)?;
            shape.list.push(listed);
        }
        if let Some(selection) = selection {
            shape.conditions = conjuncts(selection);
        }
        Some(shape)
    }

    fn listed(&self, item: &SelectItem) -> Option<(String, Item)> {
        match item {
            SelectItem::UnnamedExpr(expr) => {
                let item = self.item(expr)?;
                let name = match &item {
                    Item::Column(name) => name.clone(),
                    Item::Truncated(..) => "date_trunc".to_owned(),
                    Item::Call(function, _) => (*function).to_owned(),
                    Item::Start | Item::Star => "_wstart".to_owned(),
                };
                Some((name, item))
            }
            SelectItem::ExprWithAlias { expr, alias } => Some((folded(alias), self.item(expr)?)),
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
                Some((String::new(), Item::Star))
            }
            _ => None,
        }
    }

    fn item(&self, expr: &Expr) -> Option<Item> {
        match expr {
            Expr::Identifier(ident) if self.interval.is_some() && is_start(ident) => Some(Item::Start),
            Expr::Function(function) => self.call(function),
            _ => self.column(expr).map(Item::Column),
        }
    }

    fn call(&self, function: &Function) -> Option<Item> {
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
        let name = folded(name);
        let plain = within_group.is_empty() && list.duplicate_treatment.is_none() && list.clauses.is_empty();
        if let [FunctionArg::Unnamed(FunctionArgExpr::Expr(unit)), FunctionArg::Unnamed(FunctionArgExpr::Expr(time))] =
            list.args.as_slice()
            && name == "date_trunc"
            && plain
        {
            let unit = UNITS.into_iter().find(|known| is_text(unit, known))?;
            return Some(Item::Truncated(unit, self.column(time)?));
        }
        let known = FUNCTIONS.into_iter().find(|known| *known == name)?;
        match list.args.as_slice() {
            _ if !plain => None,
            [FunctionArg::Unnamed(FunctionArgExpr::Wildcard)] if known == "count" => Some(Item::Call(known, None)),
            [FunctionArg::Unnamed(FunctionArgExpr::Expr(expr))] => Some(Item::Call(known, Some(self.column(expr)?))),
            _ => None,
        }
    }

    fn named(&self, expr: &Expr) -> Option<Named> {
        match expr {
            Expr::Value(_) => Some(Named::Place(number(expr)?.checked_sub(1)?)),
            Expr::Identifier(ident) if !is_word(ident) => Some(Named::Name(folded(ident))),
            _ => self.item(expr).map(Named::Item),
        }
    }

    fn ordered(&self, order_by: &OrderBy) -> Option<(Named, bool)> {
        let OrderBy { kind: OrderByKind::Expressions(exprs), interpolate: None } = order_by else { return None };
        let [OrderByExpr { expr, options, with_fill: None }] = exprs.as_slice() else { return None };
        let by = self.named(expr).filter(|_| options.nulls_first.is_none())?;
        Some((by, options.asc == Some(false)))
    }

    /// The name of the column that an expression is, if it is one at all.
    pub(super) fn column(&self, expr: &Expr) -> Option<String> {
        match expr {
            Expr::Identifier(ident) if !is_word(ident) => Some(folded(ident)),
            Expr::CompoundIdentifier(parts) => match parts.as_slice() {
                [table, column] if folded(table) == self.qualifier => Some(folded(column)),
                _ => None,
            },
            _ => None,
        }
    }
}

fn is_start(ident: &Ident) -> bool {
    ident.quote_style.is_none() && ident.value.eq_ignore_ascii_case("_wstart")
}

/// The only table of FROM, and its name in the query.
fn table(factor: &TableFactor) -> Option<(&ObjectName, String)> {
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
        None => parts_of(name).pop()?,
        Some(alias) if alias.columns.is_empty() && alias.at.is_none() => folded(&alias.name),
        Some(_) => return None,
    };
    (with_hints.is_empty() && partitions.is_empty() && index_hints.is_empty()).then_some((name, qualifier))
}

/// INTERVAL, if the clauses of TDengine say no more than that.
#[expect(clippy::option_option, reason = "None: something else is there")]
fn interval(windowing: &Windowing) -> Option<Option<Duration>> {
    let (interval, position) = (windowing.interval, windowing.position);
    let only = Windowing { interval, position, windows: interval.is_some().into(), ..Windowing::default() };
    (*windowing == only && interval.is_none_or(|width| width.count > 0)).then_some(interval)
}

fn is_text(expr: &Expr, text: &str) -> bool {
    matches!(expr, Expr::Value(value) if matches!(&value.value, Value::SingleQuotedString(of) if of == text))
}

/// LIMIT and OFFSET.
fn counts(clause: &LimitClause) -> Option<(Option<usize>, usize)> {
    let LimitClause::LimitOffset { limit, offset, limit_by } = clause else { return None };
    let limit = match limit {
        None => None,
        Some(limit) => Some(number(limit).filter(|rows| *rows > 0)?),
    };
    let offset = match offset {
        None => 0,
        Some(Offset { value, .. }) => number(value)?,
    };
    (limit_by.is_empty() && limit.unwrap_or(0) + offset <= ROWS_MAX).then_some((limit, offset))
}

/// A whole number as it is written.
fn number(expr: &Expr) -> Option<usize> {
    let Expr::Value(value) = expr else { return None };
    let Value::Number(digits, false) = &value.value else { return None };
    digits.parse().ok().filter(|number| *number <= ROWS_MAX)
}
