//! Removes schemas from column references, so that the rest of lowering sees only `table.column`.
//!
//! Tables of the same name from different schemas can be in scope together. All but the first get an alias.

use std::ops::ControlFlow;

use model::{Error, Result, error};
use sqlparser::ast::{
    Expr, Ident, ObjectName, Query, Select, SelectItem, SelectItemQualifiedWildcardKind, SetExpr, TableFactor,
    TableWithJoins,
};

use crate::lower::expressions::at_expr;
use crate::tables::PlanContext;
use crate::tables::names::{ResolvedNames, ResolvedTable};
use syntax::build::{self, fold_ident, fold_name_parts};
use syntax::visit::{VisitMut, VisitorMut};

/// Shortens the references `schema.table.column` and `schema.table.*` in a query whose names belong to `scope`.
pub(crate) fn shorten_references(
    query: &mut Query,
    scope: &str,
    names: &ResolvedNames,
    context: &PlanContext,
) -> Result<()> {
    let mut shortener = ReferenceShortener { scope, names, context, levels: Vec::new(), bodies: Vec::new() };
    query.visit(&mut shortener).break_value().map_or(Ok(()), Err)
}

/// One item of a FROM clause.
struct VisibleTable {
    /// The alias, or else the unqualified name.
    name: String,
    /// The database and the schema, if the item is a table or view.
    location: Option<(String, String)>,
    /// The name of the item in the rewritten query.
    qualifier: String,
}

/// A visitor that tracks the tables in scope and rewrites the references to them.
struct ReferenceShortener<'a> {
    scope: &'a str,
    names: &'a ResolvedNames,
    context: &'a PlanContext,
    /// The items of each enclosing SELECT, outermost first.
    levels: Vec<Vec<VisibleTable>>,
    /// For each enclosing query, whether its body is a single SELECT, whose tables ORDER BY can also refer to.
    bodies: Vec<bool>,
}

impl ReferenceShortener<'_> {
    /// Adds the tables of one FROM item to `level`. A table gets an alias if a visible table of another schema has its
    /// name.
    fn add_tables(&self, from: &mut TableWithJoins, level: &mut Vec<VisibleTable>) {
        for factor in [&mut from.relation].into_iter().chain(from.joins.iter_mut().map(|join| &mut join.relation)) {
            let table = match factor {
                TableFactor::NestedJoin { table_with_joins, alias: None } => {
                    self.add_tables(table_with_joins, level);
                    continue;
                }
                TableFactor::Table { name, alias: alias @ None, .. } => {
                    let parts = fold_name_parts(name);
                    let location = self.names.get(self.scope, &parts).map(ResolvedTable::location);
                    let name = parts.last().cloned().unwrap_or_default();
                    let mut qualifier = name.clone();
                    let is_namesake = |visible: &VisibleTable| {
                        visible.name == name && visible.location.is_some() && visible.location != location
                    };
                    if let Some((database, schema)) = &location
                        && self.levels.iter().flatten().chain(&*level).any(is_namesake)
                    {
                        // DataFusion would split an alias at its dots.
                        qualifier = format!("{name}#{schema}#{database}");
                        *alias = Some(build::alias(&qualifier));
                    }
                    VisibleTable { name, location, qualifier }
                }
                TableFactor::Table { name, alias: Some(alias), .. } => {
                    let parts = fold_name_parts(name);
                    let location =
                        match self.context.find_changed_rows(&parts).and_then(|changed| changed.target.as_ref()) {
                            Some((database, table)) => Some((database.clone(), table.schema_name().to_owned())),
                            None => self.names.get(self.scope, &parts).map(ResolvedTable::location),
                        };
                    VisibleTable { name: fold_ident(&alias.name), location, qualifier: fold_ident(&alias.name) }
                }
                TableFactor::Derived { alias: Some(alias), .. } | TableFactor::UNNEST { alias: Some(alias), .. } => {
                    VisibleTable { name: fold_ident(&alias.name), location: None, qualifier: fold_ident(&alias.name) }
                }
                _ => continue,
            };
            level.push(table);
        }
    }

    /// Returns whether a name that matches no item has the schema of another table, which DataFusion would ignore.
    fn has_wrong_schema(&self, parts: &[String]) -> bool {
        let [.., written, name] = parts else { return false };
        let mut locations =
            self.levels.iter().flatten().filter(|table| table.name == *name).flat_map(|table| &table.location);
        locations.any(|(database, _)| {
            self.names.catalog.database(database).is_some_and(|database| database.has_schema(written))
        })
    }

    /// Returns the qualifiers of the items that the table name `parts` matches, in the innermost SELECT that has any.
    fn find_qualifiers(&self, parts: &[String]) -> Vec<&str> {
        let Some((name, prefix)) = parts.split_last() else { return Vec::new() };
        let is_named = |written: &str, schema: &str| self.context.search_path.expand_alias(written) == schema;
        let is_match = |table: &&VisibleTable| match (prefix, &table.location) {
            ([], _) => true,
            ([qualifier], Some((database, schema))) => {
                let is_schema =
                    || self.names.catalog.database(database).is_some_and(|database| database.has_schema(qualifier));
                is_named(qualifier, schema) || (qualifier == database && !is_schema())
            }
            ([first, second], Some((database, schema))) => first == database && is_named(second, schema),
            _ => false,
        };
        for level in self.levels.iter().rev() {
            let mut named = level.iter().filter(|table| table.name == *name);
            let found: Vec<&str> = named.clone().filter(is_match).map(|table| table.qualifier.as_str()).collect();
            // An alias of the same name would capture a shortened reference to an outer table.
            if !found.is_empty() || named.any(|table| table.qualifier == *name) {
                return found;
            }
        }
        Vec::new()
    }
}

impl VisitorMut for ReferenceShortener<'_> {
    type Break = Error;

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<Error> {
        self.bodies.push(matches!(*query.body, SetExpr::Select(_)));
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _: &mut Query) -> ControlFlow<Error> {
        if self.bodies.pop() == Some(true) {
            self.levels.pop();
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<Error> {
        let mut level = Vec::new();
        select.from.iter_mut().for_each(|from| self.add_tables(from, &mut level));
        self.levels.push(level);
        for item in &mut select.projection {
            if let SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(name), _) = item
                && let parts = fold_name_parts(name)
                && let [qualifier] = self.find_qualifiers(&parts)[..]
                && parts != [qualifier]
            {
                *name = ObjectName::from(vec![build::ident(qualifier)]);
            }
        }
        ControlFlow::Continue(())
    }

    fn post_visit_select(&mut self, _: &mut Select) -> ControlFlow<Error> {
        if self.bodies.last() == Some(&false) {
            self.levels.pop();
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Error> {
        let Expr::CompoundIdentifier(parts) = &*expr else { return ControlFlow::Continue(()) };
        let Some((column, prefix)) = parts.split_last() else { return ControlFlow::Continue(()) };
        let table: Vec<String> = prefix.iter().map(fold_ident).collect();
        match self.find_qualifiers(&table)[..] {
            [qualifier] if table != [qualifier] => {
                *expr = Expr::CompoundIdentifier(vec![
                    Ident { span: parts[0].span, ..build::ident(qualifier) },
                    column.clone(),
                ]);
            }
            // A generated reference has no position. It means the target of UPDATE or DELETE, which comes first.
            [first, second, ..] if first != second && parts[0].span.start.column > 0 => {
                let error = error!(AmbiguousAlias, "table reference \"{}\" is ambiguous", table.join("."));
                return ControlFlow::Break(at_expr(error, expr));
            }
            [] if self.has_wrong_schema(&table) => {
                let error =
                    error!(UndefinedTable, "invalid reference to FROM-clause entry for table \"{}\"", table.join("."));
                return ControlFlow::Break(at_expr(error, expr));
            }
            _ => {}
        }
        ControlFlow::Continue(())
    }
}
