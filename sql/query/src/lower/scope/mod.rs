//! Name resolution for FROM: which relation each table name refers to, which columns it provides, and which of them `*`
//! includes.

pub(crate) mod aliases;
pub(crate) mod changed_rows;
mod from;
pub(super) mod matched_rows;
pub(crate) mod privileges;
pub(crate) mod sample;
pub(crate) mod schemas;

use std::collections::HashSet;
use std::ops::Range;

use model::schema::RelationKind;
use model::{Result, Suid, error, fail};
use sqlparser::ast::{BinaryOperator, Expr, JoinOperator};

use super::join::asof_join::AsofJoinInfo;
use super::subquery_order::SortKey;
use super::window::replace_exprs;
use crate::lower::window::time_origin::TimeOrigin;
pub(super) use from::named_table;
use matched_rows::MATCH_COLUMN;
use sql_context::error::strip_name_suffix;
use syntax::build::{self, fold_ident};
use syntax::visit::for_each_expr_mut;

/// Classifies a column as timestamp key, data, tag or hidden, which decides how windows, grouping and `*` treat it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ColumnRole {
    /// The timestamp key of the row.
    Key,
    /// The second column of a composite key.
    SecondKey,
    /// A data column, which is neither the key nor a tag.
    Data,
    /// A tag, which has the same value in all rows of a table.
    Tag,
    /// `tbname` or `_rowid`, which `*` never includes.
    Hidden,
}

/// One column of a table in FROM.
#[derive(Clone, Debug)]
pub(super) struct ScopeColumn {
    pub(super) name: String,
    pub(super) role: ColumnRole,
    /// Whether the column is a timestamp, either the key or another one.
    pub(super) is_time: bool,
    /// Whether the column is an NCHAR, which TDengine measures as four bytes per character.
    pub(super) is_nchar: bool,
    /// Whether `*` includes the column.
    pub(super) in_star: bool,
    /// The column's index and direction in the ORDER BY of the subquery that returns it, if it is a sort key.
    pub(super) sort_key: Option<SortKey>,
    pub(super) time_origin: TimeOrigin,
    pub(super) source: Option<super::SourceColumn>,
}

/// One table, subquery or function in FROM, with its columns.
#[derive(Clone, Debug)]
pub(super) struct FromItem {
    /// The name or alias by which the query refers to the table.
    pub(super) qualifier: String,

    pub(super) columns: Vec<ScopeColumn>,
    /// The user table that this FROM item reads, if any. For a child table, this is its super table.
    pub(super) relation: Option<StoredRelation>,
    /// The view that this FROM item reads, if any.
    pub(super) view: Option<Suid>,
    /// The value of `tableoid`, if the item is a table.
    pub(super) oid: Option<u32>,
    /// Whether the table is on the nullable side of an outer join.
    pub(super) nullable: bool,
}

/// The user table behind a FROM item, as opposed to a subquery, function or system table.
#[derive(Clone, Debug)]
pub(super) struct StoredRelation {
    pub(super) suid: Suid,
    pub(super) kind: RelationKind,
    /// The relation's unique name in the plan.
    pub(super) table: String,
    /// Whether only one child table of a super table is read.
    pub(super) child: bool,
    /// The names of the primary key's columns, if this is a plain table.
    pub(super) primary_key: Vec<String>,
}

impl FromItem {
    /// Returns the column called `name`.
    pub(super) fn column(&self, name: &str) -> Option<&ScopeColumn> {
        self.columns.iter().find(|column| column.name == name)
    }

    /// Returns the timestamp key column, if the table has one.
    pub(super) fn key(&self) -> Option<&ScopeColumn> {
        self.columns.iter().find(|column| column.role == ColumnRole::Key)
    }
}

/// A column that USING or NATURAL merged from one column of each side of a join.
#[derive(Clone, Debug)]
pub(super) struct MergedColumn {
    pub(super) name: String,
    /// The value of a USING column: that of the left side, that of the right side in a RIGHT join, or whichever is not
    /// NULL in a FULL join.
    pub(super) value: Expr,
    /// The names or aliases of the tables whose columns USING or NATURAL combined into this one.
    pub(super) members: Vec<String>,
}

/// One entry in the expansion of `*`: a table, or a column that USING or NATURAL shares between tables.
#[derive(Clone, Debug)]
enum StarEntry {
    /// All columns of the table with this alias, except the join columns of USING or NATURAL.
    Table(String),
    Merged(Box<MergedColumn>),
}

/// The tables and columns that a FROM clause makes visible.
#[derive(Clone, Debug, Default)]
pub(super) struct Scope {
    pub(super) items: Vec<FromItem>,
    /// The columns that `*` expands to, in output order. The columns of USING or NATURAL precede the other columns of
    /// their join.
    order: Vec<StarEntry>,
    /// The ASOF and WINDOW joins of the FROM clause.
    pub(super) asof_joins: Vec<AsofJoinInfo>,
    /// The tables that a SEMI or ANTI join only tests for matches. Their columns are not visible after the join.
    pub(super) hidden_tables: Vec<FromItem>,
    pub(super) has_natural_join: bool,
    /// The names by which the query may read a whole row, if it has an outer join.
    row_names: HashSet<String>,
    /// Whether the FROM clause reads a time series, directly or through a subquery.
    pub(super) reads_time_series: bool,
}

/// The positions in a [`Scope`] of the tables that form the left side of a join.
#[derive(Clone, Copy)]
pub(super) struct LeftSide {
    pub(super) items: (usize, usize),
    order: usize,
}

/// The match for an unqualified column name in FROM: nothing, one table's column, one join column of USING or NATURAL,
/// or several columns.
enum NameMatch<'s> {
    NotFound,
    Column,
    Merged(&'s MergedColumn),
    Ambiguous,
}

impl Scope {
    /// Returns the scope of a single table.
    pub(super) fn from_item(item: FromItem) -> Self {
        Self { order: vec![StarEntry::Table(item.qualifier.clone())], items: vec![item], ..Self::default() }
    }

    /// Returns an expression that is NULL where an outer join found no match in `item`. For a user table, it is the
    /// timestamp key column. For a subquery, it is [`MATCH_COLUMN`]. For a function, it is NULL if all columns are.
    fn presence_marker(&self, item: &FromItem) -> Expr {
        let hidden = |column: &&ScopeColumn| column.role == ColumnRole::Key || column.role == ColumnRole::Hidden;
        if let Some(column) =
            item.columns.iter().find(hidden).filter(|_| item.relation.is_some()).or(item.column(MATCH_COLUMN))
        {
            return self.reference(item, &column.name);
        }
        let references = item.columns.iter().map(|column| self.reference(item, &column.name));
        let known = references.map(|column| Expr::IsNotNull(Box::new(column)));
        let some = known.reduce(|left, right| build::binary(left, BinaryOperator::Or, right));
        build::call("nullif", vec![some.unwrap_or_else(|| build::boolean(true)), build::boolean(false)])
    }

    /// Returns the argument that replaces `t.*` in `count(t.*)`: normally 1, but on the nullable side of an outer join,
    /// an expression that is NULL for unmatched rows.
    pub(super) fn count_argument(&self, table: &str) -> Option<Expr> {
        self.item(table).map(|item| if item.nullable { self.presence_marker(item) } else { build::number(1) })
    }

    /// Returns an unambiguous reference to a column of `item`.
    pub(super) fn reference(&self, item: &FromItem, name: &str) -> Expr {
        if self.items.len() == 1 { build::column(name) } else { build::qualified(&item.qualifier, name) }
    }

    /// Returns the table and column that `expr` refers to, if it is a plain column reference in this scope.
    pub(super) fn resolve(&self, expr: &Expr) -> Option<(&FromItem, &ScopeColumn)> {
        match expr {
            Expr::Nested(inner) => self.resolve(inner),
            Expr::Identifier(ident) => {
                let name = fold_ident(ident);
                self.items.iter().find_map(|item| Some((item, item.column(&name)?)))
            }
            Expr::CompoundIdentifier(parts) => {
                let [.., table, column] = parts.as_slice() else { return None };
                let item = self.item(&fold_ident(table))?;
                Some((item, item.column(&fold_ident(column))?))
            }
            _ => None,
        }
    }

    /// Returns `expr` in a form that does not depend on how its columns are qualified or its functions capitalized.
    pub(super) fn normalize(&self, expr: &Expr) -> Expr {
        let mut expr = expr.clone();
        replace_exprs(&mut expr, &|part| {
            self.resolve(part).map(|(item, column)| build::qualified(&item.qualifier, &column.name))
        });
        for_each_expr_mut(&mut expr, |part| {
            if let Expr::Function(call) = part {
                call.name =
                    build::fold_name_parts(&call.name).iter().map(|part| build::ident(part)).collect::<Vec<_>>().into();
            }
        });
        expr
    }

    /// Returns the columns that USING or NATURAL has merged.
    pub(super) fn merged_columns(&self) -> impl Iterator<Item = &MergedColumn> {
        self.order.iter().filter_map(|place| match place {
            StarEntry::Merged(merged) => Some(merged.as_ref()),
            StarEntry::Table(_) => None,
        })
    }

    /// Looks up an unqualified column name in FROM, skipping the first `from` tables. Columns joined by USING or
    /// NATURAL count as one match.
    fn lookup_name(&self, name: &str, from: usize) -> NameMatch<'_> {
        let merged: Vec<&MergedColumn> = self.merged_columns().filter(|merged| merged.name == name).collect();
        let apart = |item: &&FromItem| !merged.iter().any(|merged| merged.members.contains(&item.qualifier));
        let count_matches =
            |item: &FromItem| item.columns.iter().filter(|column| strip_name_suffix(&column.name) == name).count();
        let others: usize = self.items[from..].iter().filter(apart).map(count_matches).sum();
        match (merged.as_slice(), others) {
            ([], 0) => NameMatch::NotFound,
            ([], 1) => NameMatch::Column,
            ([column], 0) => NameMatch::Merged(column),
            _ => NameMatch::Ambiguous,
        }
    }

    /// If `name` is a join column of USING or NATURAL, returns the expression for its value.
    ///
    /// # Errors
    ///
    /// 42702 if the name is ambiguous.
    pub(super) fn merged_column(&self, name: &str, at: &Expr) -> Result<Option<Expr>> {
        match self.lookup_name(name, 0) {
            NameMatch::Merged(merged) => Ok(Some(merged.value.clone())),
            NameMatch::Ambiguous => Err(super::expressions::at_expr(ambiguous_column_error(name), at)),
            NameMatch::NotFound | NameMatch::Column => Ok(None),
        }
    }

    /// Hides the columns of the FROM items with the indexes `places`, because a SEMI or ANTI join does not return them.
    pub(super) fn hide_tables(&mut self, places: Range<usize>) {
        for item in &mut self.items[places] {
            self.hidden_tables.push(item.clone());
            item.columns.clear();
        }
        let closed = |table: &String| self.hidden_tables.iter().any(|hidden| hidden.qualifier == *table);
        self.order.retain(|place| !matches!(place, StarEntry::Merged(merged) if merged.members.iter().all(closed)));
    }

    /// Returns the FROM items that have columns, including the columns that a SEMI or ANTI join hides.
    pub(super) fn all_items(&self) -> impl Iterator<Item = &FromItem> {
        self.items.iter().chain(&self.hidden_tables).filter(|item| !item.columns.is_empty())
    }

    /// Fails with 0A000 if `table` is on the side of a SEMI or ANTI join whose columns are not returned.
    pub(super) fn check_visible(&self, table: &str) -> Result<()> {
        if self.hidden_tables.iter().any(|hidden| hidden.qualifier == table) {
            return Err(error!(
                FeatureNotSupported,
                "cannot refer to columns of \"{table}\", because a SEMI or ANTI join does not return them"
            )
            .with_hint("Use JOIN to get every matching row, or LEFT JOIN to also get NULLs where there is no match."));
        }
        Ok(())
    }

    /// Checks a qualified column reference. Fails with 42702 if the table has two columns of that name, and as
    /// [`check_visible`](Self::check_visible) does if its columns are hidden.
    pub(super) fn check_qualified(&self, table: &str, name: &str, at: &Expr) -> Result<()> {
        self.check_visible(table).map_err(|error| super::expressions::at_expr(error, at))?;
        let twins =
            |item: &FromItem| item.columns.iter().filter(|column| strip_name_suffix(&column.name) == name).count();
        match self.item(table) {
            Some(item) if twins(item) > 1 => Err(super::expressions::at_expr(ambiguous_column_error(name), at)),
            _ => Ok(()),
        }
    }

    /// Records that `USING (name)` merges a column from each side of a join into one. `at` is the index of `name` in
    /// the USING list. `side` locates the left side's tables, and all later tables form the right side.
    ///
    /// Returns the left column, the right column, and whether either of them was already a merged column.
    pub(super) fn merge_column(
        &mut self,
        name: &str,
        side: LeftSide,
        at: usize,
        join: &JoinOperator,
    ) -> Result<(Expr, Expr, bool)> {
        let (first, before) = side.items;
        let (left_value, mut members, left_merged) = self.subscope(first..before).find_using_column(name, "left")?;
        let (right_value, others, right_merged) =
            self.subscope(before..self.items.len()).find_using_column(name, "right")?;
        members.extend(others);
        let value = match join {
            JoinOperator::Right(_)
            | JoinOperator::RightOuter(_)
            | JoinOperator::RightSemi(_)
            | JoinOperator::RightAnti(_) => right_value.clone(),
            JoinOperator::FullOuter(_) => build::call("coalesce", vec![left_value.clone(), right_value.clone()]),
            _ => left_value.clone(),
        };
        let replaced =
            |merged: &MergedColumn| merged.name == name && merged.members.iter().any(|member| members.contains(member));
        self.order.retain(|place| !matches!(place, StarEntry::Merged(merged) if replaced(merged)));
        self.order.insert(
            side.order + at,
            StarEntry::Merged(Box::new(MergedColumn { name: name.to_owned(), value, members })),
        );
        Ok((left_value, right_value, left_merged || right_merged))
    }

    /// Returns a scope with only the FROM items at the indexes `places`, such as one side of a join, including the
    /// USING columns of joins among them.
    pub(super) fn subscope(&self, places: Range<usize>) -> Self {
        let items = self.items[places].to_vec();
        let has_table = |table: &String| items.iter().any(|item| item.qualifier == *table);
        let is_inside = |place: &&StarEntry| match place {
            StarEntry::Table(table) => has_table(table),
            StarEntry::Merged(merged) => merged.members.iter().all(has_table),
        };
        let order = self.order.iter().filter(is_inside).cloned().collect();
        Self { items, order, ..Self::default() }
    }

    /// Looks up the column of `USING (name)` in this scope, which is one side of the join. Returns its expression, the
    /// tables it comes from, and whether an earlier USING or NATURAL join has already merged it.
    fn find_using_column(&self, name: &str, side: &str) -> Result<(Expr, Vec<String>, bool)> {
        let found = self.items.iter().find(|item| item.column(name).is_some());
        match (self.lookup_name(name, 0), found) {
            (NameMatch::Merged(merged), _) => Ok((merged.value.clone(), merged.members.clone(), true)),
            (NameMatch::Column, Some(item)) => {
                Ok((build::qualified(&item.qualifier, name), vec![item.qualifier.clone()], false))
            }
            (NameMatch::Ambiguous, _) => {
                fail!(AmbiguousColumn, "common column name \"{name}\" appears more than once in {side} table")
            }
            _ => fail!(UndefinedColumn, "column \"{name}\" specified in USING clause does not exist in {side} table"),
        }
    }

    /// Returns the table with the given name or alias.
    pub(super) fn item(&self, qualifier: &str) -> Option<&FromItem> {
        self.items.iter().find(|item| item.qualifier == qualifier)
    }

    /// Returns the table if `expr` is a whole-row reference to it, that is, just the table's name.
    pub(super) fn whole_row(&self, expr: &Expr) -> Option<&FromItem> {
        let Expr::Identifier(ident) = expr else { return None };
        self.item(&fold_ident(ident)).filter(|_| self.resolve(expr).is_none())
    }

    /// Returns an expression for the whole row of a table, as a struct.
    pub(super) fn build_record(&self, item: &FromItem) -> Expr {
        let columns =
            self.expand_table_star(item, false).into_iter().flat_map(|(value, name)| [build::text(&name), value]);
        let record = build::call("named_struct", columns.collect());
        if item.nullable {
            build::case(build::not_null(self.presence_marker(item)), record, build::null())
        } else {
            record
        }
    }

    /// Returns the only item in FROM if it is a user table. Returns `None` for joins, subqueries and system tables.
    pub(super) fn single_source(&self) -> Option<(&FromItem, &StoredRelation)> {
        let [item] = self.items.as_slice() else { return None };
        Some((item, item.relation.as_ref()?))
    }

    /// Expands `*` into an expression and a name for each column.
    pub(super) fn expand_star(&self) -> Vec<(Expr, String)> {
        self.list_columns(self.items.len() > 1)
    }

    /// Returns the names of all columns that are not hidden, in the order of `*`.
    pub(super) fn list_visible_names(&self) -> Vec<String> {
        self.list_columns(false).into_iter().map(|(_, name)| name).collect()
    }

    fn list_columns(&self, joined: bool) -> Vec<(Expr, String)> {
        let mut expansion = Vec::new();
        for place in &self.order {
            match place {
                StarEntry::Merged(merged) => expansion.push((merged.value.clone(), merged.name.clone())),
                StarEntry::Table(table) => {
                    let apart = |name: &str| {
                        !self.merged_columns().any(|merged| merged.name == name && merged.members.contains(table))
                    };
                    let columns = self.item(table).map(|item| self.expand_table_star(item, joined)).unwrap_or_default();
                    expansion.extend(columns.into_iter().filter(|(_, name)| apart(name)));
                }
            }
        }
        expansion
    }

    /// Expands `t.*` into an expression and a name for each column. Tags are omitted if the table is `joined` with
    /// others.
    pub(super) fn expand_table_star(&self, item: &FromItem, joined: bool) -> Vec<(Expr, String)> {
        let is_listed = |column: &&ScopeColumn| column.in_star && !(joined && column.role == ColumnRole::Tag);
        let columns = item.columns.iter().filter(is_listed);
        columns.map(|column| (self.reference(item, &column.name), column.name.clone())).collect()
    }
}

fn ambiguous_column_error(name: &str) -> model::Error {
    error!(AmbiguousColumn, "column reference \"{name}\" is ambiguous")
}
