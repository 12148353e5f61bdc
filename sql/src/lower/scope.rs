//! Name resolution for FROM: which relation each table name refers to, which columns it provides, and which of them `*`
//! includes.

use std::ops::Range;
use std::sync::Arc;

use model::schema::{Relation, RelationKind};
use model::{Result, error, fail};
use sqlparser::ast::{
    BinaryOperator, Expr, Ident, JoinOperator, ObjectName, ObjectNamePart, TableAlias, TableAliasColumnDef,
    TableFactor, TableWithJoins,
};

use super::asof_join::AsofJoinInfo;
use super::subquery_order::SortKey;
use super::{CteBinding, Env, Lowering, apply_column_aliases, derived_item};
use crate::catalogs::relations;
use crate::error::strip_name_suffix;
use crate::tables::names::ResolvedTable;
use syntax::build;
use syntax::build::{ROWS_ALIAS, fold_ident, fold_name_parts};
use syntax::parser::markers::position_of;

/// Keywords that are not valid table names unless they are quoted. sqlparser's grammar accepts them as names.
const RESERVED_WORDS: [&str; 8] = ["from", "where", "select", "group", "order", "having", "limit", "union"];

/// Classifies a column as timestamp key, data, tag or hidden, which decides how windows, grouping and `*` treat it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ColumnRole {
    /// The timestamp key of the row.
    Key,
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
}

/// One table, subquery or function in FROM, with its columns.
#[derive(Clone, Debug)]
pub(super) struct FromItem {
    /// The name or alias by which the query refers to the table.
    pub(super) qualifier: String,

    pub(super) columns: Vec<ScopeColumn>,
    /// The user table that this FROM item reads, if any. For a child table, this is its super table.
    pub(super) relation: Option<StoredRelation>,
    /// The value of `tableoid`, if the item is a table.
    pub(super) oid: Option<u32>,
    /// Whether the table is on the nullable side of an outer join.
    pub(super) nullable: bool,
}

/// The user table behind a FROM item, as opposed to a subquery, function or system table.
#[derive(Clone, Debug)]
pub(super) struct StoredRelation {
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
    members: Vec<String>,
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
    hidden_tables: Vec<String>,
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
    /// timestamp key column. Otherwise it is an expression that is NULL if all columns of `item` are.
    fn presence_marker(&self, item: &FromItem) -> Expr {
        let hidden = |column: &&ScopeColumn| column.role == ColumnRole::Key || column.role == ColumnRole::Hidden;
        if let Some(column) = item.columns.iter().find(hidden).filter(|_| item.relation.is_some()) {
            return self.reference(item, &column.name);
        }
        let all = item.columns.iter().map(|column| self.reference(item, &column.name));
        let known = all.map(|column| Expr::IsNotNull(Box::new(column)));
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

    /// Returns the columns that USING or NATURAL has merged.
    fn merged_columns(&self) -> impl Iterator<Item = &MergedColumn> {
        self.order.iter().filter_map(|place| match place {
            StarEntry::Merged(merged) => Some(merged.as_ref()),
            StarEntry::Table(_) => None,
        })
    }

    /// Looks up an unqualified column name in FROM, skipping the first `from` tables. Columns joined by USING or
    /// NATURAL count as one match.
    fn lookup_name(&self, name: &str, from: usize) -> NameMatch<'_> {
        let merged: Vec<&MergedColumn> = self.merged_columns().filter(|of| of.name == name).collect();
        let apart = |item: &&FromItem| !merged.iter().any(|of| of.members.contains(&item.qualifier));
        let own =
            |item: &FromItem| item.columns.iter().filter(|column| strip_name_suffix(&column.name) == name).count();
        let others: usize = self.items[from..].iter().filter(apart).map(own).sum();
        match (merged.as_slice(), others) {
            ([], 0) => NameMatch::NotFound,
            ([], 1) => NameMatch::Column,
            ([one], 0) => NameMatch::Merged(one),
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
            item.columns.clear();
            self.hidden_tables.push(item.qualifier.clone());
        }
        let closed = |table: &String| self.hidden_tables.contains(table);
        self.order.retain(|place| !matches!(place, StarEntry::Merged(of) if of.members.iter().all(closed)));
    }

    /// Fails with 0A000 if `table` is on the side of a SEMI or ANTI join whose columns are not returned.
    pub(super) fn check_visible(&self, table: &str) -> Result<()> {
        if self.hidden_tables.iter().any(|closed| closed == table) {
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
        let replaced = |of: &MergedColumn| of.name == name && of.members.iter().any(|member| members.contains(member));
        self.order.retain(|place| !matches!(place, StarEntry::Merged(of) if replaced(of)));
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
        let of = |table: &String| items.iter().any(|item| item.qualifier == *table);
        let own = |place: &&StarEntry| match place {
            StarEntry::Table(table) => of(table),
            StarEntry::Merged(merged) => merged.members.iter().all(of),
        };
        let order = self.order.iter().filter(own).cloned().collect();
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
        let joined = self.items.len() > 1;
        let mut all = Vec::new();
        for place in &self.order {
            match place {
                StarEntry::Merged(merged) => all.push((merged.value.clone(), merged.name.clone())),
                StarEntry::Table(table) => {
                    let apart =
                        |name: &str| !self.merged_columns().any(|of| of.name == name && of.members.contains(table));
                    let columns = self.item(table).map(|item| self.expand_table_star(item, joined)).unwrap_or_default();
                    all.extend(columns.into_iter().filter(|(_, name)| apart(name)));
                }
            }
        }
        all
    }

    /// Expands `t.*` into an expression and a name for each column. Tags are omitted if the table is `joined` with
    /// others.
    pub(super) fn expand_table_star(&self, item: &FromItem, joined: bool) -> Vec<(Expr, String)> {
        let wanted = |column: &&ScopeColumn| column.in_star && !(joined && column.role == ColumnRole::Tag);
        let columns = item.columns.iter().filter(wanted);
        columns.map(|column| (self.reference(item, &column.name), column.name.clone())).collect()
    }
}

impl Lowering<'_> {
    /// Lowers a FROM clause in place and returns its scope.
    pub(super) fn lower_from(&mut self, from: &mut [TableWithJoins], env: &Env) -> Result<Scope> {
        let (mut scope, before) = (Scope::default(), self.time_series);
        for table in from.iter_mut() {
            self.lower_joins(table, env, &mut scope)?;
        }
        scope.reads_time_series = self.time_series > before || scope.key().is_some();
        Ok(scope)
    }

    fn lower_joins(&mut self, table: &mut TableWithJoins, env: &Env, scope: &mut Scope) -> Result<()> {
        let (first, order) = (scope.items.len(), scope.order.len());
        self.lower_table_factor(&mut table.relation, env, scope)?;
        for join in &mut table.joins {
            let left = LeftSide { items: (first, scope.items.len()), order };
            self.lower_table_factor(&mut join.relation, env, scope)?;
            self.lower_join_constraint(join, env, scope, left)?;
        }
        Ok(())
    }

    fn lower_table_factor(&mut self, factor: &mut TableFactor, env: &Env, scope: &mut Scope) -> Result<()> {
        self.populate_record(factor, env)?;
        match factor {
            TableFactor::Table { sample: Some(_), .. } | TableFactor::Derived { sample: Some(_), .. } => {
                Err(super::sample::unsupported_error())
            }
            TableFactor::Table { alias: Some(alias), args: None, .. }
            | TableFactor::Derived { alias: Some(alias), .. }
                if alias.columns.iter().any(|column| column.data_type.is_some()) =>
            {
                fail!(SyntaxError, "the column list of table alias {} cannot specify types", alias.name)
            }
            TableFactor::Table { name, alias, args: None, .. } => {
                let (name, alias) = (name.clone(), alias.clone());
                let (lowered, item) = self.lower_table(&name, alias, env)?;
                *factor = lowered;
                self.push_item(scope, item)
            }
            TableFactor::Derived { subquery, alias, lateral, .. } => {
                let _ = lateral;
                let outs = self.lower_derived_table(subquery, env)?;
                let alias = alias.get_or_insert_with(|| build::alias("unnamed_subquery"));
                let width = outs.iter().filter(|out| out.sort_key.is_none_or(|sorted| !sorted.hidden)).count();
                if alias.name.value == ROWS_ALIAS && alias.columns.len() != width {
                    let much = if alias.columns.len() < width { "many" } else { "few" };
                    fail!(SyntaxError, "subquery has too {much} columns");
                }
                let whole_row = outs.iter().position(|out| out.name == build::WHOLE_ROW);
                let outs = apply_column_aliases(outs, alias)?;
                let mut item = derived_item(fold_ident(&alias.name), &outs);
                if let Some(at) = whole_row {
                    item.columns[at].in_star = false;
                }
                self.push_item(scope, item)
            }
            TableFactor::NestedJoin { table_with_joins, alias: None } => self.lower_joins(table_with_joins, env, scope),
            TableFactor::Table { name, alias, args: Some(args), .. } => {
                for arg in &mut args.args {
                    if let sqlparser::ast::FunctionArg::Unnamed(sqlparser::ast::FunctionArgExpr::Expr(expr)) = arg {
                        self.lower_expr(expr, scope, env)?;
                    }
                }
                let function = fold_name_parts(name).pop().unwrap_or_default();
                let item = table_function_item(&function, alias);
                self.push_item(scope, item)
            }
            TableFactor::Function { name, alias, .. } => {
                let function = fold_name_parts(name).pop().unwrap_or_default();
                let item = table_function_item(&function, alias);
                self.push_item(scope, item)
            }
            TableFactor::UNNEST { alias, .. } => {
                let item = table_function_item("unnest", alias);
                self.push_item(scope, item)
            }
            other => fail!(FeatureNotSupported, "{other} in FROM is not supported"),
        }
    }

    fn push_item(&mut self, scope: &mut Scope, item: FromItem) -> Result<()> {
        if scope.item(&item.qualifier).is_some() {
            fail!(DuplicateAlias, "table name \"{}\" specified more than once", item.qualifier);
        }
        self.has_today_column |= item.column("today").is_some();
        scope.order.push(StarEntry::Table(item.qualifier.clone()));
        scope.items.push(item);
        Ok(())
    }

    fn lower_table(
        &mut self,
        name: &ObjectName,
        alias: Option<TableAlias>,
        env: &Env,
    ) -> Result<(TableFactor, FromItem)> {
        let parts = fold_name_parts(name);
        reject_reserved_word(name)?;
        let own = parts.last().cloned().unwrap_or_default();
        let qualifier = alias.as_ref().map_or_else(|| own.clone(), |alias| fold_ident(&alias.name));
        if let [single] = parts.as_slice()
            && let Some(known) = env.ctes.iter().rev().find(|known| known.name == *single)
        {
            return lower_cte_reference(known, qualifier, name, alias);
        }
        if let Some(rows) = self.context.find_changed_rows(&parts) {
            return self.lower_changed_rows(rows);
        }
        if let Some(rows) = self.context.find_step_result(&parts).filter(|_| self.view_depth == 0) {
            return self.lower_step_result(rows, alias.unwrap_or_else(|| build::alias(&qualifier)), env);
        }
        let resolved = self.names.get(&env.name_scope, &parts).cloned().or_else(|| {
            // A function in FROM may have been rewritten to a system table, which name resolution has not seen.
            let [schema, table] = parts.as_slice() else { return None };
            let known = crate::tables::system::exists(schema, table);
            known.then(|| ResolvedTable::System(schema.clone(), table.clone()))
        });
        let Some(resolved) = resolved else { return Err(undefined_table_error(name, &parts)) };
        let mut alias = alias.unwrap_or_else(|| build::alias(&qualifier));
        match resolved {
            ResolvedTable::View(database, _, query) => {
                let (query, outs) = self.lower_view(&database.name, &query)?;
                let outs = apply_column_aliases(outs, &mut alias)?;

                let factor = TableFactor::Derived {
                    lateral: false,
                    subquery: Box::new(query),
                    alias: Some(alias),
                    sample: None,
                };
                Ok((factor, derived_item(qualifier, &outs)))
            }
            ResolvedTable::System(schema, table) => self.lower_system_table(&schema, &table, qualifier, alias),
            ResolvedTable::Relation(database, relation) => {
                self.lower_relation(&database, &relation, None, qualifier, alias)
            }
            ResolvedTable::Child(database, child) => {
                self.lower_relation(&database, &child.parent, Some(&child.name), qualifier, alias)
            }
        }
    }

    fn lower_system_table(
        &mut self,
        schema_name: &str,
        table: &str,
        qualifier: String,
        mut alias: TableAlias,
    ) -> Result<(TableFactor, FromItem)> {
        let provider = crate::tables::system::table_provider(schema_name, table, self.catalogs)?;
        let schema = provider.schema();
        let columns = schema.fields().iter().map(|field| ScopeColumn {
            name: field.name().clone(),
            role: ColumnRole::Data,
            is_time: false,
            is_nchar: false,
            in_star: true,
            sort_key: None,
        });
        let oid = relations::find(schema_name, table).map(|of| of.oid);
        let mut item = FromItem { qualifier, columns: columns.collect(), relation: None, oid, nullable: false };
        alias_columns(&mut item, &mut alias)?;
        let unique = self.unique_name(table);
        self.tables.insert(unique.clone(), provider);
        Ok((named_table(&unique, alias), item))
    }

    fn lower_relation(
        &mut self,
        database: &Arc<model::catalog::Database>,
        relation: &Arc<Relation>,
        child: Option<&str>,
        qualifier: String,
        mut alias: TableAlias,
    ) -> Result<(TableFactor, FromItem)> {
        let oid = crate::tables::system::table_oid(relation.suid);
        let provider = self.context.table_provider(self.plane, &self.names.catalog, database, relation, child);
        let unique = self.unique_name(child.unwrap_or(&relation.name));
        self.stored_tables.insert(unique.clone(), provider);
        let time_series = relation.is_time_series();
        self.time_series += usize::from(time_series);
        let column = |(at, of): (usize, &model::schema::Column)| ScopeColumn {
            name: of.name.clone(),
            role: if at == 0 && time_series { ColumnRole::Key } else { ColumnRole::Data },
            is_time: of.data_type.is_timestamp(),
            is_nchar: matches!(of.data_type, model::DataType::NChar(_)),
            in_star: true,
            sort_key: None,
        };
        let mut columns: Vec<ScopeColumn> = relation.columns.iter().enumerate().map(column).collect();
        let tag = |tag: &model::schema::Column| ScopeColumn {
            name: tag.name.clone(),
            role: ColumnRole::Tag,
            is_time: false,
            is_nchar: matches!(tag.data_type, model::DataType::NChar(_)),
            in_star: child.is_none(),
            sort_key: None,
        };
        columns.extend(relation.tags.iter().map(tag));
        let hidden = if time_series { "tbname" } else { "_rowid" };
        columns.push(ScopeColumn {
            name: hidden.to_owned(),
            role: ColumnRole::Hidden,
            is_time: false,
            is_nchar: false,
            in_star: false,
            sort_key: None,
        });
        let key = relation.primary_key.iter().filter(|_| !time_series);
        let primary_key = key.filter_map(|id| Some(relation.column_by_id(*id)?.name.clone())).collect();
        let source = StoredRelation { kind: relation.kind, table: unique.clone(), child: child.is_some(), primary_key };

        let (relation, oid) = (Some(source), Some(oid));
        let mut item = FromItem { qualifier, columns, relation, oid, nullable: false };
        alias_columns(&mut item, &mut alias)?;
        Ok((named_table(&unique, alias), item))
    }
}

/// Fails with a syntax error if a table name is an unquoted reserved word.
fn reject_reserved_word(name: &ObjectName) -> Result<()> {
    if let [part] = name.0.as_slice()
        && let Some(ident) = part.as_ident()
        && ident.quote_style.is_none()
        && RESERVED_WORDS.iter().any(|word| ident.value.eq_ignore_ascii_case(word))
    {
        let error = error!(SyntaxError, "syntax error at or near \"{}\"", ident.value);
        return Err(super::expressions::at_expr(error, &Expr::Identifier(ident.clone())));
    }
    Ok(())
}

/// Builds the FROM item for a reference to a CTE, using the CTE's name in the plan.
fn lower_cte_reference(
    known: &CteBinding,
    qualifier: String,
    name: &ObjectName,
    alias: Option<TableAlias>,
) -> Result<(TableFactor, FromItem)> {
    let hidden = known.plan_name != known.name;
    let mut alias = alias.or_else(|| hidden.then(|| build::alias(&qualifier)));
    let outs = match &mut alias {
        Some(alias) => apply_column_aliases(known.columns.clone(), alias)?,
        None => known.columns.clone(),
    };
    let item = derived_item(qualifier, &outs);
    let called = ObjectName(vec![ObjectNamePart::Identifier(build::ident(&known.plan_name))]);
    Ok((build::table(if hidden { called } else { name.clone() }, alias), item))
}

/// Builds a reference to the table that has the name `unique` in the plan.
pub(super) fn named_table(unique: &str, alias: TableAlias) -> TableFactor {
    build::table(ObjectName(vec![ObjectNamePart::Identifier(build::ident(unique))]), Some(alias))
}

/// Applies the column aliases of `t AS x(a, b)`. They rename the first columns, and the list is extended with the names
/// of the others.
fn alias_columns(item: &mut FromItem, alias: &mut TableAlias) -> Result<()> {
    if alias.columns.is_empty() {
        return Ok(());
    }
    let visible = item.columns.iter().filter(|column| column.role != ColumnRole::Hidden).count();
    if alias.columns.len() > visible {
        let (has, given, name) = (visible, alias.columns.len(), &item.qualifier);
        fail!(InvalidColumnReference, "table \"{name}\" has {has} columns available but {given} columns specified");
    }
    for (column, given) in item.columns.iter_mut().zip(&alias.columns) {
        column.name = fold_ident(&given.name);
    }
    let spelled = item.columns.iter();
    alias.columns =
        spelled.map(|column| TableAliasColumnDef { name: build::ident(&column.name), data_type: None }).collect();
    Ok(())
}

/// Builds the FROM item for a table function. Without column aliases it has one column, named as in PostgreSQL.
fn table_function_item(function: &str, alias: &mut Option<TableAlias>) -> FromItem {
    let alias = alias.get_or_insert_with(|| build::alias(function));
    if alias.columns.is_empty() {
        alias.columns.push(TableAliasColumnDef { name: alias.name.clone(), data_type: None });
    }
    let time = function == crate::functions::pg::TIMESTAMP_SERIES;
    let column = |def: &TableAliasColumnDef| ScopeColumn {
        name: fold_ident(&def.name),
        role: ColumnRole::Data,
        is_time: time,
        is_nchar: false,
        in_star: true,
        sort_key: None,
    };
    FromItem {
        qualifier: fold_ident(&alias.name),

        columns: alias.columns.iter().map(column).collect(),
        relation: None,
        oid: None,
        nullable: false,
    }
}

fn ambiguous_column_error(name: &str) -> model::Error {
    error!(AmbiguousColumn, "column reference \"{name}\" is ambiguous")
}

fn undefined_table_error(name: &ObjectName, parts: &[String]) -> model::Error {
    let first = name.0.first().and_then(ObjectNamePart::as_ident).cloned().unwrap_or_else(|| Ident::new(""));
    let error = error!(UndefinedTable, "relation \"{}\" does not exist", parts.join("."));
    match position_of(&Expr::Identifier(first)) {
        0 => error,
        position => error.at(position),
    }
}
