//! Rewrites the text of a view so that it keeps its meaning when the columns of one of its tables change.
//!
//! The view is lowered against the old table, which gives the scope of each SELECT. Then `*` is expanded, references
//! to a renamed column are renamed, and names that a new column would capture are qualified. Where a name cannot be
//! qualified, as in USING, the table gets column aliases instead: `t AS t (id, v_1)`.
//!
//! Start reading at [`rewrite_view`].

mod references;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use model::schema::namespace::PUBLIC;
use model::schema::{Column, Relation};
use model::{Result, Suid, fail};
use sqlparser::ast::{Expr, Ident, Query};

use super::Lowering;
use super::naming::default_column_name;
use super::scope::{FromItem, Scope};
use crate::tables::PlanContext;
use crate::tables::names::{ResolvedNames, SESSION_SCOPE};
use references::{References, Wildcard, find_references};
use sql_context::catalogs::CatalogContext;
use sql_context::error::strip_name_suffix;
use syntax::build::fold_ident;
use syntax::parser::{QueryEditor, quote_if_needed};
use syntax::visit::visit_expressions_mut;

/// The columns and tags of a table before and after an ALTER TABLE.
#[derive(Clone)]
pub struct ColumnChange {
    pub(crate) table: Suid,
    old: Vec<String>,
    /// The name of each column afterwards, with its index in `old` unless it was added.
    new: Vec<(String, Option<usize>)>,
    /// Whether a `*` is left as it is, and not replaced with the columns that it stands for.
    pub spares_wildcards: bool,
}

impl ColumnChange {
    /// Compares two definitions of a table. Returns `None` if they have the same column names in the same order.
    pub fn between(before: &Relation, after: &Relation) -> Option<Self> {
        let mut new = Vec::new();
        let groups = [(&before.columns, &after.columns, 0), (&before.tags, &after.tags, before.columns.len())];
        for (old, columns, offset) in groups {
            // A renamed column keeps its id, and a column of a new type keeps its name.
            let find_origin = |column: &Column| {
                let is_replaced = |old_column: &Column| {
                    old_column.name == column.name && columns.iter().all(|kept| kept.id != old_column.id)
                };
                old.iter()
                    .position(|old_column| old_column.id == column.id)
                    .or_else(|| old.iter().position(is_replaced))
            };
            new.extend(columns.iter().map(|column| (column.name.clone(), find_origin(column).map(|at| at + offset))));
        }
        let old: Vec<String> = before.columns.iter().chain(&before.tags).map(|column| column.name.clone()).collect();
        old.iter().ne(new.iter().map(|(name, _)| name)).then_some(Self {
            table: before.suid,
            old,
            new,
            spares_wildcards: false,
        })
    }

    /// Compares the columns of a view with those of its replacement. Returns `None` if they are the same.
    pub fn of_view(view: Suid, old: Vec<String>, new: &[String]) -> Option<Self> {
        let origins = new.iter().map(|name| (name.clone(), old.iter().position(|known| known == name))).collect();
        (old != new).then_some(Self { table: view, old, new: origins, spares_wildcards: false })
    }

    /// Returns the names of the added columns and the new names of the renamed ones.
    fn new_names(&self) -> BTreeSet<String> {
        let changed = self.new.iter().filter(|(name, origin)| origin.is_none_or(|at| self.old[at] != *name));
        changed.map(|(name, _)| name.clone()).collect()
    }

    fn affects(&self, item: &FromItem) -> bool {
        item.relation.as_ref().map(|relation| relation.suid).or(item.view) == Some(self.table)
    }
}

/// The query of a view after a [`ColumnChange`].
pub struct RewrittenView {
    /// The new text of the query.
    pub query: String,
    /// The dropped columns that the view reads.
    pub lost_columns: BTreeSet<String>,
}

/// Adapts the text of a view to `change`. `query` is the parsed text, and `names` are from before the change.
///
/// # Errors
///
/// 0A000 if the view reads the table in a place that cannot be rewritten.
pub(crate) fn rewrite_view(
    view: &model::catalog::View,
    mut query: Query,
    change: &ColumnChange,
    names: &ResolvedNames,
    context: &PlanContext,
    catalogs: &Arc<CatalogContext>,
) -> Result<RewrittenView> {
    // Lower the query only to learn the scope of each SELECT.
    let mut lowering = Lowering { scopes: Some(Vec::new()), ..Lowering::new(names, context, catalogs) };
    lowering.lower_statement(&query)?;
    let mut scopes = BTreeMap::new();
    for (position, scope) in lowering.scopes.unwrap_or_default() {
        if position > 0 {
            scopes.insert(position, scope);
        } else if scope.items.iter().any(|item| change.affects(item)) {
            fail!(FeatureNotSupported, "it reads the table in a join that has an alias");
        }
    }

    super::scope::schemas::shorten_references(&mut query, SESSION_SCOPE, names, context)?;
    let found = find_references(&query, &scopes);
    let editor = QueryEditor::new(&view.query)?;
    let renamed = Default::default();
    let lost_columns = Default::default();
    let mut rewriter = ViewRewriter { change, scopes: &scopes, found: &found, editor, renamed, lost_columns };
    let reserved = rewriter.list_reserved_names();
    rewriter.alias_tables(&reserved);
    rewriter.rewrite_references(&reserved);

    if !change.spares_wildcards {
        found.wildcards.iter().for_each(|wildcard| rewriter.expand_wildcard(wildcard));
    }
    Ok(RewrittenView { query: rewriter.editor.finish(), lost_columns: rewriter.lost_columns })
}

/// The state of rewriting one view.
struct ViewRewriter<'a> {
    change: &'a ColumnChange,
    scopes: &'a BTreeMap<u64, Scope>,
    found: &'a References<'a>,
    editor: QueryEditor<'a>,
    /// For each FROM item of the changed table, by SELECT and qualifier: the names that the view will use for the old
    /// columns. A dropped column has none.
    renamed: BTreeMap<(u64, String), Vec<Option<String>>>,
    lost_columns: BTreeSet<String>,
}

fn column_names(item: &FromItem) -> impl Iterator<Item = String> {
    item.columns.iter().map(|column| column.name.clone())
}

impl ViewRewriter<'_> {
    /// Returns the names that no column of the changed table may take or lose in this view.
    fn list_reserved_names(&self) -> BTreeSet<String> {
        let mut reserved = self.found.reserved.clone();
        for scope in self.scopes.values() {
            reserved.extend(scope.merged_columns().map(|merged| merged.name.clone()));
            let (changed, others): (Vec<_>, Vec<_>) = scope.all_items().partition(|item| self.change.affects(item));
            for item in &changed {
                let aliases = column_names(item).zip(&self.change.old).filter(|(alias, name)| alias != *name);
                reserved.extend(aliases.map(|(alias, _)| alias));
            }
            if scope.has_natural_join && !changed.is_empty() {
                reserved.extend(others.into_iter().flat_map(column_names));
            }
            if (scope.has_natural_join && changed.len() > 1) || !scope.hidden_tables.is_empty() {
                reserved.extend(self.change.new_names());
            }
        }
        reserved
    }

    /// Chooses the names of the changed table's columns in each FROM clause, and writes column aliases where they
    /// differ from the real names.
    fn alias_tables(&mut self, reserved: &BTreeSet<String>) {
        let change = self.change;
        let mut taken = reserved.clone();
        taken.extend(self.scopes.values().flat_map(Scope::all_items).flat_map(column_names).chain(change.new_names()));
        for (&select, scope) in self.scopes {
            for item in scope.all_items().filter(|item| change.affects(item)) {
                let mut renamed = vec![None; change.old.len()];
                let mut aliases = Vec::new();
                let mut needed = 0;
                for (name, origin) in &change.new {
                    let alias = match origin.and_then(|at| item.columns.get(at)) {
                        Some(old) if reserved.contains(&old.name) || reserved.contains(name) => old.name.clone(),
                        None if reserved.contains(name) => {
                            let mut candidates = (1..u32::MAX).map(|number| format!("{name}_{number}"));
                            candidates.find(|candidate| taken.insert(candidate.clone())).unwrap_or_default()
                        }
                        _ => name.clone(),
                    };
                    aliases.push(quote_if_needed(&alias));
                    needed = if alias == *name { needed } else { aliases.len() };
                    origin.iter().for_each(|at| renamed[*at] = Some(alias.clone()));
                }
                self.write_aliases(select, item, &aliases[..needed]);
                self.renamed.insert((select, item.qualifier.clone()), renamed);
                for merged in scope.merged_columns().filter(|merged| merged.members.contains(&item.qualifier)) {
                    self.follow_column(select, item, &merged.name);
                }
            }
        }
    }

    fn write_aliases(&mut self, select: u64, item: &FromItem, aliases: &[String]) {
        let Some(table) = self.found.tables.get(&(select, item.qualifier.clone())) else { return };
        let list = match aliases {
            [] => String::new(),
            _ if table.has_alias => format!(" ({})", aliases.join(", ")),
            _ => format!(" AS {} ({})", quote_if_needed(&item.qualifier), aliases.join(", ")),
        };
        self.editor.replace_column_list(table.end, list);
    }

    /// Returns the name that a column of `item` will have. If it is dropped, records its loss and returns `None`.
    fn follow_column(&mut self, select: u64, item: &FromItem, name: &str) -> Option<String> {
        let renamed = self.renamed.get(&(select, item.qualifier.clone()));
        let at = item.columns.iter().position(|column| column.name == name).filter(|at| *at < self.change.old.len());
        let Some((renamed, at)) = renamed.zip(at) else { return Some(name.to_owned()) };
        if renamed[at].is_none() {
            self.lost_columns.insert(self.change.old[at].clone());
        }
        renamed[at].clone()
    }

    /// Returns `table.column`, with the schema if the view reads tables of that name from several schemas.
    fn qualify_column(&self, select: u64, item: &FromItem, column: &str) -> String {
        let tables = &self.found.tables;
        let has_namesake = |name: &[String]| {
            let mut others = tables.iter().filter(|(_, other)| !other.has_alias && other.name.last() == name.last());
            others.any(|((_, qualifier), _)| *qualifier != item.qualifier)
        };
        let table =
            tables.get(&(select, item.qualifier.clone())).filter(|table| !table.has_alias && has_namesake(&table.name));
        let parts = match table.map(|table| table.name.as_slice()) {
            None => vec![item.qualifier.as_str()],
            Some([name]) => vec![PUBLIC, name],
            Some(parts) => parts.iter().map(String::as_str).collect(),
        };
        parts.into_iter().chain([column]).map(quote_if_needed).collect::<Vec<_>>().join(".")
    }

    fn rewrite_references(&mut self, reserved: &BTreeSet<String>) {
        let found = self.found;
        let contested = &self.change.new_names() - reserved;
        let mut old_names = BTreeMap::new();
        for (position, reference) in &found.columns {
            let old = fold_ident(&reference.name);
            let Some(new) = self.follow_column(reference.select, reference.item, &old) else { continue };
            let is_unambiguous = reference.is_only_table && (new == old || !found.outputs.contains(&new));
            if contested.contains(&new) && !reference.is_qualified && !is_unambiguous {
                self.editor.replace(reference.name.span, self.qualify_column(reference.select, reference.item, &new));
            } else if new != old {
                self.editor.replace(reference.name.span, quote_if_needed(&new));
            }
            if new != old {
                old_names.insert(position, old);
            }
        }
        for item in &found.unnamed_items {
            if let Some(old) = old_names.get(&item.reference) {
                self.editor.name_item(item.select, item.reference, &quote_if_needed(old));
            }
        }
    }

    fn expand_wildcard(&mut self, Wildcard { select, start, columns }: &Wildcard) {
        let scope = &self.scopes[select];
        let mut items = Vec::new();
        if !scope.items.iter().any(|item| self.change.affects(item)) {
            return;
        }
        for column in columns {
            let mut expr = column.expr.clone();
            let name = strip_name_suffix(&column.name);
            let mut needs_alias = default_column_name(&expr) != name;
            let followed = visit_expressions_mut(&mut expr, |part| {
                if let Some((item, old)) = scope.resolve(part) {
                    let Some(new) = self.follow_column(*select, item, &old.name) else { return ControlFlow::Break(()) };
                    needs_alias |= new != old.name;
                    let text = if scope.items.len() == 1 {
                        quote_if_needed(&new)
                    } else {
                        self.qualify_column(*select, item, &new)
                    };
                    *part = Expr::Identifier(Ident::new(text));
                }
                ControlFlow::Continue(())
            });
            if followed.is_continue() {
                items.push(if needs_alias { format!("{expr} AS {}", quote_if_needed(name)) } else { expr.to_string() });
            }
        }
        let only_drops = self.change.new_names().is_empty() && self.change.new.is_sorted_by_key(|(_, origin)| *origin);
        if !only_drops {
            self.editor.replace_item(*select, *start, items.join(", "));
        }
    }
}
