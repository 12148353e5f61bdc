//! Lowers one SELECT. Its select list is expanded and named first. The SELECT is then lowered according to its kind:
//! plain, grouped, windowed or interpolated.
//!
//! Start reading at [`Lowering::lower_select`].

use model::{Cause, Result, error, fail};
use sqlparser::ast::{
    BinaryOperator, DataType, Distinct, ExceptSelectItem, ExcludeSelectItem, Expr, GroupByExpr, LimitClause, OrderBy,
    OrderByKind, Select, SelectItem, SelectItemQualifiedWildcardKind, WildcardAdditionalOptions,
};

use super::expressions::{self, WINDOW_COLUMNS, at_expr, plain_args};
use super::group::{contains_aggregate, is_grouping_set, resolve_group_key};
use super::naming::{UniqueNames, default_column_name};
use super::scope::{ColumnRole, Scope};
use super::window::at_clause;
use super::{Env, Lowering, QueryColumn, has_group_by};
use crate::lower::window::time_origin::TimeOrigin;
use sql_context::error::{misplaced_aggregate, strip_name_suffix};
use syntax::build::{fold_ident, fold_name_parts};
use syntax::parser::LIST_ITEMS_MAX;
use syntax::parser::markers::{FillMode, Markers, RowWindowClause, Unit, WindowClauses};
use syntax::visit::collect_own;

/// One column of a select list.
#[derive(Clone, Debug)]
pub(super) struct SelectColumn {
    pub(super) expr: Expr,
    /// The column name that the user sees.
    pub(super) name: String,
    /// Whether the column is the timestamp key: the primary timestamp column, which orders a table's rows.
    pub(super) is_key: bool,
    is_second_key: bool,
    /// Whether the column is a timestamp.
    pub(super) is_time: bool,
    /// Whether the column has type NCHAR.
    pub(super) is_nchar: bool,
    time_origin: TimeOrigin,
    source: Option<super::SourceColumn>,
}

/// The clauses of a SELECT that lowering rewrites, apart from its select list.
pub(super) struct Clauses<'s> {
    pub(super) select: &'s mut Select,
    pub(super) order_by: &'s mut Option<OrderBy>,
    pub(super) limit: &'s mut Option<LimitClause>,
    /// Whether LIMIT applies to the whole result rather than to each partition.
    pub(super) has_global_limit: bool,
}

impl Clauses<'_> {
    /// Returns the expressions of ORDER BY. There are none for `ORDER BY ALL`.
    pub(super) fn order_exprs(&mut self) -> Vec<&mut Expr> {
        match self.order_by {
            Some(OrderBy { kind: OrderByKind::Expressions(exprs), .. }) => {
                exprs.iter_mut().map(|order| &mut order.expr).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Returns the expressions outside the select list that are evaluated after grouping.
    pub(super) fn output_exprs(&mut self) -> Vec<&mut Expr> {
        let mut exprs: Vec<&mut Expr> = self.select.having.iter_mut().chain(&mut self.select.qualify).collect();
        if let Some(Distinct::On(keys)) = &mut self.select.distinct {
            exprs.extend(keys);
        }
        if let Some(OrderBy { kind: OrderByKind::Expressions(keys), .. }) = self.order_by {
            exprs.extend(keys.iter_mut().map(|key| &mut key.expr));
        }
        exprs
    }

    /// Returns the GROUP BY keys, with positions and aliases resolved to their expressions. Returns no keys for
    /// grouping sets.
    pub(super) fn group_keys(&self, list: &[SelectColumn], scope: &Scope) -> Vec<Expr> {
        match &self.select.group_by {
            GroupByExpr::Expressions(keys, _) if keys.iter().any(is_grouping_set) => Vec::new(),
            _ => self.split_group_keys(list, scope).0,
        }
    }

    /// Returns the GROUP BY keys that all groups have, and then those inside grouping sets.
    pub(super) fn split_group_keys(&self, list: &[SelectColumn], scope: &Scope) -> (Vec<Expr>, Vec<Expr>) {
        let GroupByExpr::Expressions(keys, _) = &self.select.group_by else { return Default::default() };
        let mut common = Vec::new();
        let mut in_sets = Vec::new();
        for key in keys {
            match key {
                Expr::GroupingSets(sets) | Expr::Rollup(sets) | Expr::Cube(sets) => in_sets.extend(sets.concat()),
                _ => common.push(resolve_group_key(key, list, scope)),
            }
        }
        (common, in_sets)
    }
}

impl Lowering<'_> {
    /// Lowers a SELECT together with its ORDER BY and LIMIT, and returns its output columns.
    pub(super) fn lower_select(
        &mut self,
        select: &mut Select,
        order_by: &mut Option<OrderBy>,
        limit: &mut Option<LimitClause>,
        env: &Env,
    ) -> Result<Vec<QueryColumn>> {
        // Take TDengine's clauses out of the SELECT, and resolve FROM and the select list.
        super::group::histogram::unnest_bins(select, order_by, limit.is_some())?;
        let windowing = Markers::take(select);
        super::scope::sample::lower(select)?;
        if let Some(windowing) = &windowing {
            check_clause_combination(windowing, has_group_by(select))?;
        }
        let row_names = super::scope::matched_rows::list_row_names(select, order_by.as_ref());
        let mut scope = self.lower_from(&mut select.from, row_names, env)?;
        if let (Some(scopes), 0) = (&mut self.scopes, self.view_owners.len()) {
            scopes.push((select.select_token.0.span.start.column, scope.clone()));
        }
        let mut windowing = windowing.unwrap_or_default();
        windowing.tags = windowing.tags && !restore_tags_column(&mut select.projection, &scope);
        let mut list = expand_select_list(std::mem::take(&mut select.projection), &scope)?;
        let aliased = list.iter().filter(|listed| default_column_name(&listed.expr) != listed.name);
        let aliases: Vec<String> = aliased.map(|listed| listed.name.clone()).collect();

        if self.context.tdengine_results && order_by.is_some() {
            // ORDER BY merges the partitions, so SLIMIT and SOFFSET no longer apply.
            windowing.slimit = None;
            windowing.soffset = None;
        }
        let has_global_limit = self.context.tdengine_results && (order_by.is_some() || windowing.range.is_some());
        let mut parts = Clauses { select, order_by, limit, has_global_limit };

        // Lower the expressions of all clauses, and apply the rewrites that all kinds of SELECT share.
        resolve_partition(&mut windowing, &list, &scope)?;
        for listed in &mut list {
            self.lower_expr(&mut listed.expr, &scope, env)?;
        }
        self.column_names.extend(aliases);
        check_clauses(&mut parts, list.len())?;
        self.lower_clauses(&list, &mut parts, &mut windowing, &scope, env)?;
        super::group::move_having_to_where(&list, &mut parts, &windowing, &scope);
        self.aliases.add_columns(&scope, &list);
        super::order::match_distinct_outputs(&list, &mut parts, &scope);
        self.lower_tags_query(&list, &mut parts, &mut windowing, &scope)?;
        super::join::asof_join::finish_asof_joins(&list, &mut parts, &mut windowing, &scope)?;

        // The special kinds of SELECT finish the lowering themselves.
        if let Some(gapfill) = super::window::gapfill::find_gapfill_call(&list, &parts, &scope)? {
            return self.lower_gapfill(&gapfill, list, parts, &windowing, &scope);
        }
        if windowing.row_window.is_some() && scope.items.len() > 1 {
            scope = self.flatten_join(&mut list, &mut parts, &mut windowing, &scope);
        }
        if let Some(range) = &windowing.range {
            let lowered = self.lower_interp(list, parts, &windowing, range, &scope);
            return lowered.map_err(|error| at_clause(error, &windowing));
        }
        if let Some(outputs) = self.lower_row_functions(&mut list, &mut parts, &windowing, &scope)? {
            return Ok(outputs);
        }
        super::window::counters::bind_to_groups(&mut list, &mut parts, &windowing, &scope)?;
        if windowing.interval.is_some() {
            return self.lower_interval(list, parts, &windowing, &scope);
        } else if windowing.row_window.is_some() {
            return self.lower_row_windows(list, parts, &windowing, &scope);
        }

        // This is a plain or grouped SELECT.
        super::subquery_order::inherit_order(&mut list, &mut parts, &windowing, &scope);
        super::json::read_grouped_fields(&mut list, &mut parts, &scope);
        super::group::dependent_columns::add_to_group_by(&list, &mut parts, &scope);
        self.lower_grouping(&mut list, &mut parts, &windowing, &scope)?;
        self.lower_partition_limits(&list, &mut parts, &windowing, &scope)?;
        if self.context.tdengine_results {
            self.adjust_empty_groups(&mut list, &mut parts, &scope);
        }
        let outputs = finish_select_list(list, parts.select);
        self.lower_sort_keys(&outputs, &mut parts, &scope);
        Ok(outputs)
    }

    /// Lowers the expressions in all clauses other than FROM and the select list.
    fn lower_clauses(
        &mut self,
        list: &[SelectColumn],
        parts: &mut Clauses<'_>,
        windowing: &mut WindowClauses,
        scope: &Scope,
        env: &Env,
    ) -> Result<()> {
        if self.context.tdengine_functions
            && let Some(RowWindowClause::Event(start, end)) = &mut windowing.row_window
        {
            super::dialect::as_condition(start);
            super::dialect::as_condition(end);
        }
        for expr in windowing.expressions_mut() {
            self.lower_expr(expr, scope, env)?;
        }
        if self.context.counts_millis_of_finer_times() {
            windowing.assume_unit(Unit::Millisecond);
        }

        // A sort key that names an output column is left as it is.
        super::order::strip_parentheses(parts);
        for expr in parts.order_exprs() {
            if !is_output_name(expr, list, scope)? {
                self.lower_expr(expr, scope, env)?;
            }
        }

        let select = &mut *parts.select;
        let conditions = [&mut select.selection, &mut select.having, &mut select.qualify];
        for expr in conditions.into_iter().flatten() {
            self.lower_expr(expr, scope, env)?;
        }

        if let GroupByExpr::Expressions(keys, _) = &mut select.group_by {
            for key in keys {
                self.lower_expr(key, scope, env)?;
            }
        }
        super::group::resolve_positions(&mut select.group_by, list, scope)?;

        if let Some(Distinct::On(exprs)) = &mut select.distinct {
            for expr in exprs {
                check_position(expr, list.len(), "DISTINCT ON")?;
                match expr {
                    Expr::Value(_) => *expr = resolve_group_key(expr, list, scope),
                    _ => self.lower_expr(expr, scope, env)?,
                }
            }
        }
        Ok(())
    }

    /// Answers `SELECT TAGS …` and `SELECT DISTINCT tbname, tag …` from the list of child tables, without reading their
    /// rows.
    fn lower_tags_query(
        &mut self,
        list: &[SelectColumn],
        parts: &mut Clauses<'_>,
        windowing: &mut WindowClauses,
        scope: &Scope,
    ) -> Result<()> {
        let has_tags_keyword = windowing.tags;
        let is_distinct = matches!(parts.select.distinct, Some(Distinct::Distinct));
        // TDengine also lists the tables for a GROUP BY without aggregates.
        let keys = parts.group_keys(list, scope);
        let lists_tables =
            if has_group_by(parts.select) { self.context.tdengine_results && !keys.is_empty() } else { is_distinct };
        let order: Vec<Expr> = parts.order_exprs().into_iter().map(|key| resolve_group_key(key, list, scope)).collect();
        let counts_rows = || {
            let depends_on_rows = |expr: &Expr| {
                contains_aggregate(expr)
                    || super::row_functions::has_row_function(expr)
                    || reject_window_functions(expr, "").is_err()
            };
            list.iter().map(|listed| &listed.expr).chain(&order).any(depends_on_rows)
                || parts.select.having.is_some()
                || parts.select.qualify.is_some()
                || (!windowing.partition.is_empty() && parts.limit.is_some())
        };
        if !has_tags_keyword && (!lists_tables || windowing.has_window() || windowing.range.is_some() || counts_rows())
        {
            return Ok(());
        }

        // The list of tables is enough only if the query reads nothing but the tags and names of one super table.
        let mut exprs: Vec<&Expr> = list.iter().map(|listed| &listed.expr).collect();
        exprs.extend(parts.select.selection.iter().chain(&keys).chain(&windowing.partition));
        let columns = exprs.iter().flat_map(|expr| super::window::columns_in(expr)).collect::<Vec<_>>();
        let is_table_property = |expr: &Expr| {
            scope.resolve(expr).is_some_and(|(_, column)| matches!(column.role, ColumnRole::Tag | ColumnRole::Hidden))
        };
        let source = scope.single_source().filter(|(_, source)| source.kind == model::schema::RelationKind::Super);
        // A subquery may refer to a data column of the outer rows.
        let is_correlated =
            !has_tags_keyword && exprs.iter().any(|expr| super::group::empty_groups::reads_rows(expr, scope));
        let reads_only_tags =
            !is_correlated && source.is_some() && !columns.is_empty() && columns.iter().all(is_table_property);

        // Only the TAGS keyword makes it an error if the list is not enough.
        match source {
            Some((_, source)) if reads_only_tags => {
                let table = source.table.clone();
                self.use_tags_scan(&table);
                Ok(())
            }
            _ if has_tags_keyword => {
                let error = error!(
                    InvalidColumnReference,
                    "SELECT TAGS can select only the tags and tbname of a single super table"
                );
                Err(match windowing.position {
                    0 => error,
                    position => error.at(position),
                })
            }
            _ => Ok(()),
        }
    }
}

/// Reads `SELECT tags t` as the column `tags` with an alias, if there is such a column and `t` is no tag. The parser
/// has taken the word for TDengine's modifier. Returns whether it did.
fn restore_tags_column(items: &mut [SelectItem], scope: &Scope) -> bool {
    let column = syntax::build::column("tags");
    let Some(SelectItem::UnnamedExpr(word) | SelectItem::ExprWithAlias { expr: word, .. }) = items.first() else {
        return false;
    };
    let is_tag =
        scope.resolve(word).is_some_and(|(_, named)| matches!(named.role, ColumnRole::Tag | ColumnRole::Hidden));
    let (Expr::Identifier(alias), Some(_), false) = (word, scope.resolve(&column), is_tag) else { return false };
    items[0] = SelectItem::ExprWithAlias { expr: column, alias: alias.clone() };
    true
}

/// Expands every `*` of a select list and names every column.
pub(super) fn expand_select_list(items: Vec<SelectItem>, scope: &Scope) -> Result<Vec<SelectColumn>> {
    let mut list = Vec::new();
    for item in items {
        match item {
            SelectItem::UnnamedExpr(expr) => match super::expand::expand_call(&expr, scope)? {
                Some(columns) => list.extend(columns),
                None => list.push(select_column(expr, None, scope)),
            },
            SelectItem::ExprWithAlias { ref expr, .. } if let Some(row) = super::expand::as_expanded_row(expr) => {
                list.extend(super::expand::expand_row(row, scope)?)
            }
            SelectItem::ExprWithAlias { expr, alias } => {
                list.push(select_column(expr, Some(fold_ident(&alias)), scope))
            }
            SelectItem::Wildcard(options) => {
                if scope.items.is_empty() {
                    fail!(SyntaxError, "SELECT * with no tables specified is not valid");
                }
                list.extend(expand_wildcard(scope.expand_star(), &options, scope)?);
            }
            SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(name), options) => {
                let parts = fold_name_parts(&name);
                let qualifier = parts.last().cloned().unwrap_or_default();
                let Some(item) = scope.item(&qualifier) else {
                    fail!(UndefinedTable, "missing FROM-clause entry for table \"{qualifier}\"");
                };
                scope.check_visible(&qualifier)?;
                list.extend(expand_wildcard(scope.expand_table_star(item, false), &options, scope)?);
            }
            other => fail!(FeatureNotSupported, "{other} in a select list is not supported"),
        }
        if list.len() > LIST_ITEMS_MAX {
            fail!(TooManyColumns, "target lists can have at most {LIST_ITEMS_MAX} entries");
        }
    }
    Ok(list)
}

/// Performs PostgreSQL's syntactic checks of ORDER BY, GROUP BY, WHERE and HAVING.
fn check_clauses(parts: &mut Clauses<'_>, width: usize) -> Result<()> {
    for expr in parts.order_exprs() {
        check_position(expr, width, "ORDER BY")?;
    }
    if let GroupByExpr::Expressions(keys, _) = &parts.select.group_by {
        for key in keys {
            check_position(key, width, "GROUP BY")?;

            if let Some(call) = super::group::aggregates_in(key).first() {
                return Err(at_expr(misplaced_aggregate("GROUP BY"), call));
            }
            reject_window_functions(key, "GROUP BY")?;
        }
    }
    if let Some(condition) = &parts.select.selection {
        if let Some(call) = super::group::aggregates_in(condition).first() {
            return Err(at_expr(misplaced_aggregate("WHERE"), call));
        }
        reject_window_functions(condition, "WHERE")?;
    }
    if let Some(condition) = &parts.select.having {
        reject_window_functions(condition, "HAVING")?;
    }
    Ok(())
}

/// Checks that a number in ORDER BY or GROUP BY is a valid position in the select list. Fails with 42P10 if it is out
/// of range.
pub(super) fn check_position(expr: &Expr, width: usize, clause: &str) -> Result<()> {
    let Expr::Value(value) = expr else { return Ok(()) };
    let sqlparser::ast::Value::Number(digits, _) = &value.value else { return Ok(()) };
    match digits.parse::<usize>() {
        Ok(n) if n >= 1 && n <= width => Ok(()),
        Ok(n) => Err(at_expr(error!(InvalidColumnReference, "{clause} position {n} is not in select list"), expr)),
        Err(_) => Err(at_expr(error!(SyntaxError, "non-integer constant in {clause}"), expr)),
    }
}

/// Fails with 42P20 if `expr` calls a window function. `clause` names the clause that contains `expr`, such as WHERE,
/// for the error message.
fn reject_window_functions(expr: &Expr, clause: &'static str) -> Result<()> {
    let error = || error!(WindowingError, "window functions are not allowed in {clause}");
    let refuse = |call: &Expr| at_expr(error().with_cause(Cause::MisplacedCall(clause)), call);
    collect_own(expr, |part| syntax::build::is_window_call(part).then(|| refuse(part))).into_iter().try_for_each(Err)
}

/// Returns whether an ORDER BY expression is the name of an output column. Such names take precedence over the columns
/// of FROM.
fn is_output_name(expr: &Expr, list: &[SelectColumn], scope: &Scope) -> Result<bool> {
    let Expr::Identifier(ident) = expr else { return Ok(false) };
    let name = fold_ident(ident);
    let mut named = list.iter().filter(|listed| strip_name_suffix(&listed.name) == name);
    let Some(first) = named.next() else { return Ok(false) };
    if named.any(|other| scope.normalize(&other.expr) != scope.normalize(&first.expr)) {
        return Err(at_expr(error!(AmbiguousColumn, "ORDER BY \"{name}\" is ambiguous"), expr));
    }
    Ok(true)
}

fn check_clause_combination(windowing: &WindowClauses, grouped: bool) -> Result<()> {
    let WindowClauses { partition, interval, fill, row_window: other, range, surround, .. } = windowing;
    if grouped && (windowing.has_window() || range.is_some() || !partition.is_empty()) {
        let error = error!(SyntaxError, "GROUP BY cannot be combined with PARTITION BY or a window");
        return Err(at_clause(error, windowing).with_hint("use PARTITION BY instead of GROUP BY"));
    }
    let states = matches!(other, Some(RowWindowClause::State(_)));
    let looks = fill.as_ref().filter(|fill| matches!(fill.mode, FillMode::Prev | FillMode::Next | FillMode::Near));
    let faults = [
        (windowing.window_count > 1, "a SELECT can have only one window clause or RANGE clause"),
        (fill.is_some() && interval.is_none() && range.is_none(), "FILL requires an INTERVAL or RANGE clause"),
        (
            !grouped && partition.is_empty() && windowing.slimit.or(windowing.soffset).is_some(),
            "SLIMIT and SOFFSET require PARTITION BY or GROUP BY",
        ),
        (windowing.every.is_some() && range.is_none(), "EVERY requires a RANGE clause"),
        (
            !states && (windowing.extend.is_some() || !windowing.zeroth.is_empty()),
            "EXTEND and ZEROTH_STATE require STATE_WINDOW",
        ),
        (windowing.true_for.is_some() && other.is_none(), "TRUE_FOR requires STATE_WINDOW or EVENT_WINDOW"),
        (surround.is_some() && looks.is_none(), "SURROUND requires FILL with PREV, NEXT or NEAR"),
        (
            surround.is_none() && looks.is_some_and(|fill| !fill.values.is_empty()),
            "FILL with PREV, NEXT or NEAR accepts values only together with SURROUND",
        ),
    ];
    match faults.iter().find(|(is, _)| *is) {
        Some((_, fault)) => Err(at_clause(error!(SyntaxError, "{fault}"), windowing)),
        None => Ok(()),
    }
}

/// Resolves positions and aliases in PARTITION BY to their select list expressions, as for GROUP BY.
fn resolve_partition(windowing: &mut WindowClauses, list: &[SelectColumn], scope: &Scope) -> Result<()> {
    for expr in &mut windowing.partition {
        let replacement = match &*expr {
            Expr::Value(value) => {
                let position = value.value.to_string().parse::<usize>().ok();
                let listed = position.and_then(|n| list.get(n.checked_sub(1)?));
                let Some(listed) = listed else {
                    fail!(InvalidColumnReference, "PARTITION BY position {} is not in select list", value.value);
                };
                Some(listed.expr.clone())
            }
            Expr::Identifier(ident) if scope.resolve(expr).is_none() => {
                let name = fold_ident(ident);
                list.iter().find(|listed| listed.name == name).map(|listed| listed.expr.clone())
            }
            _ => None,
        };
        if let Some(replacement) = replacement {
            *expr = replacement;
        }
    }
    Ok(())
}

/// Creates a select list column for `expr`. Without an alias, it gets PostgreSQL's default name.
pub(super) fn select_column(expr: Expr, alias: Option<String>, scope: &Scope) -> SelectColumn {
    let name = alias.unwrap_or_else(|| default_column_name(&expr));
    let pseudo = |name: &str| matches!(name, "_wstart" | "_irowts" | "_c0" | "_rowts");
    let is_pseudo =
        matches!(&expr, Expr::Identifier(ident) if pseudo(&fold_ident(ident))) && scope.resolve(&expr).is_none();
    let key = is_pseudo || scope.is_key(&expr);
    let time = key || is_time(&expr, scope);
    let is_second_key = scope.resolve(&expr).is_some_and(|(_, column)| column.role == ColumnRole::SecondKey);
    SelectColumn {
        is_nchar: super::results::is_nchar(&expr, scope),
        time_origin: TimeOrigin::trace(&expr, scope),
        source: scope.resolve(&expr).and_then(|(_, column)| column.source),
        expr,
        name,
        is_key: key,
        is_second_key,
        is_time: time,
    }
}

/// Returns whether an expression is certain to be a timestamp: a timestamp column, a value derived from one, or a cast
/// to timestamp.
fn is_time(expr: &Expr, scope: &Scope) -> bool {
    let of_time = |data_type: &DataType| matches!(data_type, DataType::Timestamp(..));
    let length = |expr: &Expr| matches!(expr, Expr::Interval(_) | Expr::Value(_));
    match expr {
        Expr::Nested(inner) => is_time(inner, scope),
        Expr::Cast { data_type, .. } => of_time(data_type),
        Expr::TypedString(typed) => of_time(&typed.data_type),
        Expr::BinaryOp { left, op: BinaryOperator::Plus | BinaryOperator::Minus, right } => {
            is_time(left, scope) && length(right)
        }
        Expr::Function(function) => {
            let (Some(name), Some(args)) = (expressions::function_name(function), plain_args(function)) else {
                return false;
            };
            let at = match name.as_str() {
                "min" | "max" | "first" | "last" | "__first_row" | "last_row" | "timetruncate" | "coalesce"
                | "greatest" | "least" | "unnest" => 0,
                "date_trunc" | "date_bin" | "time_bucket" | "time_bucket_gapfill" => 1,
                "pg_timestamptz" | "pg_timestamp" => return true,
                "pg_series" => return args.iter().any(|arg| is_time(arg, scope) || is_date_or_interval(arg)),
                _ => return false,
            };
            args.get(at).is_some_and(|arg| is_time(arg, scope))
        }
        Expr::Identifier(ident) if scope.resolve(expr).is_none() => {
            matches!(fold_ident(ident).as_str(), "_wend" | "_irowts_origin" | "_qstart" | "_qend")
        }
        _ => scope.resolve(expr).is_some_and(|(_, column)| column.is_time || column.role == ColumnRole::Key),
    }
}

fn is_date_or_interval(expr: &Expr) -> bool {
    match expr {
        Expr::TypedString(typed) => typed.data_type == DataType::Date,
        other => matches!(other, Expr::Interval(_) | Expr::Cast { data_type: DataType::Date, .. }),
    }
}

fn expand_wildcard(
    columns: Vec<(Expr, String)>,
    options: &WildcardAdditionalOptions,
    scope: &Scope,
) -> Result<Vec<SelectColumn>> {
    if options.opt_replace.is_some() || options.opt_rename.is_some() || options.opt_ilike.is_some() {
        fail!(FeatureNotSupported, "REPLACE, RENAME and ILIKE after * are not supported");
    }
    let mut without: Vec<String> = Vec::new();
    match &options.opt_exclude {
        Some(ExcludeSelectItem::Single(name)) => without.extend(fold_name_parts(name).pop()),
        Some(ExcludeSelectItem::Multiple(names)) => {
            without.extend(names.iter().filter_map(|n| fold_name_parts(n).pop()))
        }
        None => {}
    }
    if let Some(ExceptSelectItem { first_element, additional_elements }) = &options.opt_except {
        without.push(fold_ident(first_element));
        without.extend(additional_elements.iter().map(fold_ident));
    }
    let kept = columns.into_iter().filter(|(_, name)| !without.contains(name));
    Ok(kept.map(|(expr, name)| select_column(expr, Some(name), scope)).collect())
}

/// Writes `list` back into `select`, with a unique name for every column, and returns the output columns.
pub(super) fn finish_select_list(list: Vec<SelectColumn>, select: &mut Select) -> Vec<QueryColumn> {
    let mut unique = UniqueNames::default();
    let mut outs = Vec::new();
    for SelectColumn { expr, name, is_key, is_second_key, is_time, is_nchar, time_origin, source } in list {
        let name = unique.allocate(&name);
        select.projection.push(SelectItem::ExprWithAlias { expr, alias: syntax::build::ident(&name) });
        outs.push(QueryColumn { name, is_key, is_second_key, is_time, is_nchar, time_origin, source, sort_key: None });
    }
    outs
}

/// Rejects window pseudo-columns, such as `_wstart`, in a SELECT that has no window clause.
pub(super) fn reject_window_columns(list: &[SelectColumn], scope: &Scope) -> Result<()> {
    for listed in list {
        for column in super::window::columns_in(&listed.expr) {
            if let Expr::Identifier(ident) = &column
                && ident.quote_style.is_none()
                && WINDOW_COLUMNS.contains(&fold_ident(ident).as_str())
                && scope.resolve(&column).is_none()
            {
                let error =
                    error!(InvalidColumnReference, "{} requires a window clause, such as INTERVAL", fold_ident(ident));
                return Err(at_expr(error, &column));
            }
        }
    }
    Ok(())
}
