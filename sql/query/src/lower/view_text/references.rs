//! Finds the places in the text of a view that refer to columns, and the column that each of them means.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use sqlparser::ast::{
    AccessExpr, Distinct, Expr, Ident, ObjectNamePart, OrderByKind, Query, Select, SelectItem, SetExpr, Spanned,
    TableFactor,
};

use crate::lower::expand::is_expanded;
use crate::lower::scope::{FromItem, Scope};
use crate::lower::select::{SelectColumn, expand_select_list};
use syntax::build::{fold_ident, fold_name_parts};
use syntax::visit::{Visit, Visitor, for_each_expr};

/// A reference to one column.
pub(super) struct ColumnReference<'a> {
    pub(super) name: Ident,
    /// The position of the SELECT whose FROM clause has the column.
    pub(super) select: u64,
    pub(super) item: &'a FromItem,
    pub(super) is_qualified: bool,
    /// Whether `item` is the only table of the SELECT that contains the reference.
    pub(super) is_only_table: bool,
}

/// A select list item without an alias.
pub(super) struct UnnamedItem {
    pub(super) select: u64,
    /// The position of a column reference that can give the item its name.
    pub(super) reference: u64,
}

/// A select list item that stands for several columns, such as `*`.
pub(super) struct Wildcard {
    pub(super) select: u64,
    pub(super) start: u64,
    pub(super) columns: Vec<SelectColumn>,
}

/// A table name in FROM.
pub(super) struct TableReference {
    pub(super) name: Vec<String>,
    pub(super) has_alias: bool,
    /// The position after the alias, or else after the name.
    pub(super) end: u64,
}

/// The references of a query. Each SELECT is identified by the position of its keyword.
#[derive(Default)]
pub(super) struct References<'a> {
    /// The column references, by position.
    pub(super) columns: BTreeMap<u64, ColumnReference<'a>>,
    pub(super) unnamed_items: Vec<UnnamedItem>,
    pub(super) wildcards: Vec<Wildcard>,
    /// The table names, by their SELECT and qualifier.
    pub(super) tables: BTreeMap<(u64, String), TableReference>,
    /// The names of the output columns of all SELECTs.
    pub(super) outputs: BTreeSet<String>,
    /// The names that cannot be qualified, such as an output column in GROUP BY. No column may take or lose one.
    pub(super) reserved: BTreeSet<String>,
}

/// Returns the references of `query`, whose SELECTs have the given scopes.
pub(super) fn find_references<'a>(query: &Query, scopes: &'a BTreeMap<u64, Scope>) -> References<'a> {
    let (found, levels, bodies, sort_keys) = Default::default();
    let mut finder = ReferenceFinder { scopes, found, levels, bodies, sort_keys };
    let _ = query.visit(&mut finder);
    finder.found
}

/// The names that one enclosing SELECT provides.
struct SelectLevel<'a> {
    select: u64,
    items: &'a [FromItem],
    /// The number of items in scope. A subquery in FROM sees none, or the preceding ones if it is LATERAL.
    visible: usize,
    outputs: BTreeSet<String>,
}

/// A visitor that resolves column references from the innermost SELECT outwards.
struct ReferenceFinder<'a> {
    scopes: &'a BTreeMap<u64, Scope>,
    found: References<'a>,
    levels: Vec<SelectLevel<'a>>,
    /// For each enclosing query, whether its body is a single SELECT, whose tables ORDER BY can also refer to.
    bodies: Vec<bool>,
    /// The positions of the bare names in ORDER BY and DISTINCT ON, where output columns take precedence.
    sort_keys: BTreeSet<u64>,
}

/// Returns the table name, if any, and the column name of a column reference that the user wrote.
fn split_reference(expr: &Expr) -> Option<(Option<String>, &Ident)> {
    let (name, tables) = match expr {
        Expr::Identifier(name) => (name, &[][..]),
        Expr::CompoundIdentifier(parts) => parts.split_last()?,
        // The parser represents `t.a[1]` as an element of a field of `t`.
        Expr::CompoundFieldAccess { root, access_chain } => match (root.as_ref(), access_chain.first()?) {
            (Expr::Identifier(table), AccessExpr::Dot(Expr::Identifier(name))) => (name, std::slice::from_ref(table)),
            _ => return None,
        },
        _ => return None,
    };
    (name.span.start.column > 0).then(|| (tables.last().map(fold_ident), name))
}

impl ReferenceFinder<'_> {
    fn add_sort_key(&mut self, key: &Expr) {
        if let Expr::Identifier(name) = key {
            self.sort_keys.insert(name.span.start.column);
        }
    }

    fn add_select_item(&mut self, select: u64, item: &SelectItem, columns: Vec<SelectColumn>) {
        match item {
            SelectItem::ExprWithAlias { .. } => {}
            SelectItem::UnnamedExpr(expr) if !is_expanded(expr) => {
                for_each_expr(expr, |part| {
                    if let Some((_, name)) = split_reference(part)
                        && columns.iter().any(|column| column.name == fold_ident(name))
                    {
                        self.found.unnamed_items.push(UnnamedItem { select, reference: name.span.start.column });
                    }
                });
            }
            _ => self.found.wildcards.push(Wildcard { select, start: item.span().start.column, columns }),
        }
    }

    fn add_column(&mut self, table: Option<&str>, ident: &Ident) {
        let name = fold_ident(ident);
        let position = ident.span.start.column;
        let is_output = table.is_none() && self.levels.last().is_some_and(|level| level.outputs.contains(&name));
        let is_sort_key = self.sort_keys.contains(&position) && (is_output || self.bodies.last() == Some(&false));
        if is_sort_key || self.found.columns.contains_key(&position) {
            return;
        }
        let is_match = |item: &&FromItem| {
            table.is_none_or(|qualifier| qualifier == item.qualifier) && item.column(&name).is_some()
        };
        for (depth, level) in self.levels.iter().enumerate().rev() {
            let Some(item) = level.items[..level.visible].iter().find(is_match) else { continue };
            let inner = &self.levels[depth + 1..];
            let is_shadowed =
                inner.iter().flat_map(|level| level.items).any(|inner_item| inner_item.qualifier == item.qualifier);
            let is_qualified = table.is_some();
            let is_only_table = level.items.len() == 1 && inner.is_empty();
            let reference =
                ColumnReference { name: ident.clone(), select: level.select, item, is_qualified, is_only_table };
            self.found.columns.insert(position, reference);
            if inner.is_empty() || !(is_shadowed || is_output) {
                return;
            }
            break;
        }
        self.found.reserved.insert(name);
    }
}

impl Visitor for ReferenceFinder<'_> {
    type Break = ();

    fn pre_visit_query(&mut self, query: &Query) -> ControlFlow<()> {
        if let Some(OrderByKind::Expressions(keys)) = query.order_by.as_ref().map(|order| &order.kind) {
            keys.iter().for_each(|key| self.add_sort_key(&key.expr));
        }
        self.bodies.push(matches!(*query.body, SetExpr::Select(_)));
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _: &Query) -> ControlFlow<()> {
        let is_select = self.bodies.pop() == Some(true);
        self.levels.pop_if(|_| is_select);
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &Select) -> ControlFlow<()> {
        let position = select.select_token.0.span.start.column;
        let mut level = SelectLevel { select: position, items: &[], visible: 0, outputs: BTreeSet::new() };
        if let Some(scope) = self.scopes.get(&position) {
            (level.items, level.visible) = (&scope.items, scope.items.len());
            for item in &select.projection {
                let columns = expand_select_list(vec![item.clone()], scope).unwrap_or_default();
                level.outputs.extend(columns.iter().map(|column| column.name.clone()));
                self.add_select_item(position, item, columns);
            }
        }
        if let Some(Distinct::On(keys)) = &select.distinct {
            keys.iter().for_each(|key| self.add_sort_key(key));
        }
        self.found.outputs.extend(level.outputs.iter().cloned());
        self.levels.push(level);
        ControlFlow::Continue(())
    }

    fn post_visit_select(&mut self, _: &Select) -> ControlFlow<()> {
        self.levels.pop_if(|_| self.bodies.last() == Some(&false));
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, factor: &TableFactor) -> ControlFlow<()> {
        match (factor, self.levels.last_mut()) {
            (TableFactor::Derived { lateral: false, .. }, Some(level)) => level.visible = 0,
            (TableFactor::Derived { alias: Some(alias), .. }, Some(level)) => {
                level.visible = level.items.iter().take_while(|item| item.qualifier != fold_ident(&alias.name)).count();
            }
            (TableFactor::Table { name, alias, args: None, .. }, Some(level))
                if let Some(ident) = name.0.last().and_then(ObjectNamePart::as_ident) =>
            {
                let qualifier = alias.as_ref().map_or(ident, |alias| &alias.name);
                // A generated alias has no position.
                let end = qualifier.span.end.column.max(ident.span.end.column);
                let table = TableReference { name: fold_name_parts(name), has_alias: end > ident.span.end.column, end };
                self.found.tables.insert((level.select, fold_ident(qualifier)), table);
            }
            _ => {}
        }
        ControlFlow::Continue(())
    }

    fn post_visit_table_factor(&mut self, _: &TableFactor) -> ControlFlow<()> {
        if let Some(level) = self.levels.last_mut() {
            level.visible = level.items.len();
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<()> {
        if let Some((table, name)) = split_reference(expr) {
            self.add_column(table.as_deref(), name);
        }
        ControlFlow::Continue(())
    }
}
