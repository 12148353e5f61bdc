//! Names the tables of `UPDATE … FROM` and `DELETE … USING` for RETURNING, which reads a copy of each from memory.

use std::ops::ControlFlow;

use model::{Error, Result, error, fail};
use sqlparser::ast::{self, Expr, SelectItem, SelectItemQualifiedWildcardKind, TableFactor, TableWithJoins};

use super::locking_query::list_factors;
use super::returning::SEPARATOR;
use super::target_query::qualifiers;
use syntax::build;
use syntax::statement::Modification;
use syntax::visit::{visit_expressions_mut, visit_relations};

/// The name of the copy that holds `*` of all tables. It exists if a join merges columns, which `*` lists only once.
pub(super) const ALL_TABLES: &str = "#all";

/// The tables that RETURNING can read besides the written one.
pub(super) struct ReturnedSources {
    /// The name or alias of each table. It includes the schema if another table has the same name.
    names: Vec<Vec<String>>,
    has_merged_star: bool,
}

impl ReturnedSources {
    pub(super) fn new(statement: &Modification) -> Self {
        let mut taken: Vec<String> = statement.sources.iter().flat_map(qualifiers).collect();
        taken.push(statement.table.qualifier().to_owned());
        let mut names = Vec::new();
        for factor in statement.sources.iter().flat_map(list_factors) {
            let Some(qualifier) = qualifiers(&build::from(factor.clone())[0]).pop() else { continue };
            let is_shared = taken.iter().filter(|name| **name == qualifier).count() > 1;
            names.push(match factor {
                TableFactor::Table { name, alias: None, .. } if is_shared && name.0.len() > 1 => {
                    build::fold_name_parts(name)
                }
                _ => vec![qualifier],
            });
        }
        let has_star = statement.returning.iter().any(|item| matches!(item, SelectItem::Wildcard(_)));
        Self { names, has_merged_star: has_star && statement.sources.iter().any(merges_columns) }
    }

    /// Returns the select list that reads the columns of each copy, after a [`SEPARATOR`] with its name.
    pub(super) fn select_items(&self) -> impl Iterator<Item = SelectItem> {
        let star = (ALL_TABLES.to_owned(), SelectItem::Wildcard(ast::WildcardAdditionalOptions::default()));
        let copies = self.names.iter().map(|name| (name.join("#"), select_all_of(name)));
        let copies = copies.chain(self.has_merged_star.then_some(star));
        copies.flat_map(|(name, columns)| {
            [build::aliased_item(build::boolean(true), format!("{SEPARATOR}{name}")), columns]
        })
    }

    /// Points the references `schema.table.column` and `schema.table.*` in an item of RETURNING at the copies.
    pub(super) fn redirect_references(&self, item: &mut SelectItem) -> Result<()> {
        if let SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(name), _) = item
            && let Some(copy) = self.find_copy(&build::fold_name_parts(name))?
        {
            *item = select_all_of(&[copy]);
        }
        let shadowing = visit_relations(&*item, |name| match build::fold_name_parts(name).pop() {
            Some(name) if self.is_shared(&name) => ControlFlow::Break(name),
            _ => ControlFlow::Continue(()),
        });
        if let ControlFlow::Break(name) = shadowing {
            return Err(error!(
                FeatureNotSupported,
                "a subquery in RETURNING cannot read a third table named \"{name}\""
            )
            .with_hint("Give the tables of the statement different aliases."));
        }
        let redirect = |expr: &mut Expr| -> ControlFlow<Error> {
            if let Expr::CompoundIdentifier(parts) = expr
                && let Some((column, table)) = parts.split_last()
            {
                match self.find_copy(&Vec::from_iter(table.iter().map(build::fold_ident))) {
                    Ok(Some(copy)) => *parts = vec![build::ident(&copy), column.clone()],
                    Ok(None) => {}
                    Err(error) => return ControlFlow::Break(error),
                }
            }
            ControlFlow::Continue(())
        };
        visit_expressions_mut(item, redirect).break_value().map_or(Ok(()), Err)
    }

    fn is_shared(&self, table: &String) -> bool {
        self.names.iter().any(|name| name.len() > 1 && name.last() == Some(table))
    }

    /// Returns the name of the copy that a reference means, if that differs from the name of its table.
    fn find_copy(&self, written: &[String]) -> Result<Option<String>> {
        if let [table] = written
            && self.is_shared(table)
        {
            fail!(AmbiguousAlias, "table reference \"{table}\" is ambiguous");
        }
        Ok(self.names.iter().find(|name| name.len() > 1 && name.ends_with(written)).map(|name| name.join("#")))
    }
}

/// Builds the select item `table.*`.
pub(super) fn select_all_of(table: &[String]) -> SelectItem {
    let name = Vec::from_iter(table.iter().map(|part| build::ident(part))).into();
    SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(name), Default::default())
}

/// Returns whether one item of a FROM list has a NATURAL join or a join with USING.
fn merges_columns(item: &TableWithJoins) -> bool {
    use ast::JoinOperator::{FullOuter, Inner, Join, Left, LeftOuter, Right, RightOuter};
    let merges = |join: &ast::Join| match &join.join_operator {
        Join(on) | Inner(on) | Left(on) | LeftOuter(on) | Right(on) | RightOuter(on) | FullOuter(on) => {
            matches!(on, ast::JoinConstraint::Using(_) | ast::JoinConstraint::Natural)
        }
        _ => false,
    };
    let merges_inside = |table: &TableFactor| match table {
        TableFactor::NestedJoin { table_with_joins, alias: None } => merges_columns(table_with_joins),
        _ => false,
    };
    merges_inside(&item.relation) || item.joins.iter().any(|join| merges(join) || merges_inside(&join.relation))
}
