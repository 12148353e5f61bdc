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

use super::kept::Sorted;
use super::nearest::Joined;
use super::{Env, Known, Lowering, item_of, renamed};
use crate::catalogs::relations;
use crate::error::shown;
use crate::tables::names::Resolved;
use syntax::build;
use syntax::build::{ROWS, folded, parts_of};
use syntax::parser::markers::position_of;

/// Keywords that are not valid table names unless they are quoted. sqlparser's grammar accepts them as names.
const NEVER_NAMES: [&str; 8] = ["from", "where", "select", "group", "order", "having", "limit", "union"];

/// The role of a column in TDengine's clauses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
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
pub(super) struct Column {
    pub(super) name: String,
    pub(super) class: Class,
    /// Whether the column is a timestamp, either the key or another one.
    pub(super) time: bool,
    /// Whether the column is an NCHAR, which TDengine measures as four bytes per character.
    pub(super) nchar: bool,
    /// Whether `*` includes the column.
    pub(super) starred: bool,
    /// The column's role in the sort order, if the table is a sorted subquery.
    pub(super) sorted: Option<Sorted>,
}

/// One table, subquery or function in FROM, with its columns.
#[derive(Clone, Debug)]
pub(super) struct Item {
    /// The name or alias by which the query refers to the table.
    pub(super) qualifier: String,
    /// The table's database, if column references may be qualified with it.
    pub(super) database: Option<String>,
    pub(super) columns: Vec<Column>,
    /// The stored relation that the item reads, if any. For a child table, this is its super table.
    pub(super) relation: Option<Source>,
    /// The value of `tableoid`, if the item is a table.
    pub(super) oid: Option<u32>,
    /// Whether the table is on the nullable side of an outer join.
    pub(super) optional: bool,
}

/// The stored relation that an [`Item`] reads.
#[derive(Clone, Debug)]
pub(super) struct Source {
    pub(super) kind: RelationKind,
    /// The relation's unique name in the plan.
    pub(super) table: String,
    /// Whether only one child table of a super table is read.
    pub(super) child: bool,
}

impl Item {
    /// Returns the column called `name`.
    pub(super) fn column(&self, name: &str) -> Option<&Column> {
        self.columns.iter().find(|column| column.name == name)
    }

    /// Returns the timestamp key column, if the table has one.
    pub(super) fn key(&self) -> Option<&Column> {
        self.columns.iter().find(|column| column.class == Class::Key)
    }
}

/// A column that USING or NATURAL merged from one column of each side of a join.
#[derive(Clone, Debug)]
pub(super) struct Merged {
    pub(super) name: String,
    /// The merged value: the column of the preserved side or, in a FULL join, whichever is not NULL.
    pub(super) value: Expr,
    /// The tables whose columns were merged.
    members: Vec<String>,
}

/// One entry in the expansion of `*`: a table or a merged column.
#[derive(Clone, Debug)]
enum Place {
    /// The columns of a table that are not merged.
    Table(String),
    Merged(Box<Merged>),
}

/// The tables and columns that a FROM clause makes visible.
#[derive(Clone, Debug, Default)]
pub(super) struct Scope {
    pub(super) items: Vec<Item>,
    /// The tables and merged columns in the order of `*`. Merged columns precede the other columns of their join.
    order: Vec<Place>,
    /// The ASOF and WINDOW joins of the FROM clause.
    pub(super) nearest: Vec<Joined>,
    /// The tables that a SEMI or ANTI join only tests for matches. Their columns are not visible after the join.
    closed: Vec<String>,
    /// Whether the FROM clause reads a time series, directly or through a subquery.
    pub(super) reads_time_series: bool,
}

/// The positions in a [`Scope`] of the tables that form the left side of a join.
#[derive(Clone, Copy)]
pub(super) struct Left {
    pub(super) items: (usize, usize),
    order: usize,
}

/// The result of looking up an unqualified column name: no match, one plain column, one merged column, or several
/// matches.
enum Meaning<'s> {
    Nothing,
    Column,
    Merged(&'s Merged),
    Several,
}

impl Scope {
    /// Returns the scope of a single table.
    pub(super) fn of(item: Item) -> Self {
        Self { order: vec![Place::Table(item.qualifier.clone())], items: vec![item], ..Self::default() }
    }

    /// Returns an expression that is NULL where an outer join has no row of `item`. It tests the table's key, or else
    /// all its columns.
    fn mark(&self, item: &Item) -> Expr {
        let hidden = |column: &&Column| column.class == Class::Key || column.class == Class::Hidden;
        if let Some(column) = item.columns.iter().find(hidden).filter(|_| item.relation.is_some()) {
            return self.reference(item, &column.name);
        }
        let all = item.columns.iter().map(|column| self.reference(item, &column.name));
        let known = all.map(|column| Expr::IsNotNull(Box::new(column)));
        let some = known.reduce(|left, right| build::binary(left, BinaryOperator::Or, right));
        build::call("nullif", vec![some.unwrap_or_else(|| build::boolean(true)), build::boolean(false)])
    }

    /// Returns the argument that replaces `t.*` in `count(t.*)`. It is a constant unless an outer join can omit the
    /// table's row.
    pub(super) fn counted(&self, table: &str) -> Option<Expr> {
        self.item(table).map(|item| if item.optional { self.mark(item) } else { build::number(1) })
    }

    /// Returns an unambiguous reference to a column of `item`.
    pub(super) fn reference(&self, item: &Item, name: &str) -> Expr {
        if self.items.len() == 1 { build::column(name) } else { build::qualified(&item.qualifier, name) }
    }

    /// Returns the table and column that `expr` refers to, if it is a plain column reference in this scope.
    pub(super) fn resolve(&self, expr: &Expr) -> Option<(&Item, &Column)> {
        match expr {
            Expr::Nested(inner) => self.resolve(inner),
            Expr::Identifier(ident) => {
                let name = folded(ident);
                self.items.iter().find_map(|item| Some((item, item.column(&name)?)))
            }
            Expr::CompoundIdentifier(parts) => {
                let [.., table, column] = parts.as_slice() else { return None };
                let item = self.item(&folded(table))?;
                Some((item, item.column(&folded(column))?))
            }
            _ => None,
        }
    }

    /// Returns the columns that USING or NATURAL has merged.
    fn merged(&self) -> impl Iterator<Item = &Merged> {
        self.order.iter().filter_map(|place| match place {
            Place::Merged(merged) => Some(merged.as_ref()),
            Place::Table(_) => None,
        })
    }

    /// Looks up an unqualified name in the tables from index `from` on. A merged column counts as one match.
    fn meaning(&self, name: &str, from: usize) -> Meaning<'_> {
        let merged: Vec<&Merged> = self.merged().filter(|of| of.name == name).collect();
        let apart = |item: &&Item| !merged.iter().any(|of| of.members.contains(&item.qualifier));
        let own = |item: &Item| item.columns.iter().filter(|column| shown(&column.name) == name).count();
        let others: usize = self.items[from..].iter().filter(apart).map(own).sum();
        match (merged.as_slice(), others) {
            ([], 0) => Meaning::Nothing,
            ([], 1) => Meaning::Column,
            ([one], 0) => Meaning::Merged(one),
            _ => Meaning::Several,
        }
    }

    /// Returns the value of the merged column that an unqualified name refers to, if it refers to one.
    ///
    /// # Errors
    ///
    /// 42702 if the name is ambiguous.
    pub(super) fn merged_column(&self, name: &str, at: &Expr) -> Result<Option<Expr>> {
        match self.meaning(name, 0) {
            Meaning::Merged(merged) => Ok(Some(merged.value.clone())),
            Meaning::Several => Err(super::walk::placed(ambiguous(name), at)),
            Meaning::Nothing | Meaning::Column => Ok(None),
        }
    }

    /// Hides the columns of the tables at `places`, which a SEMI or ANTI join does not return.
    pub(super) fn close(&mut self, places: Range<usize>) {
        for item in &mut self.items[places] {
            item.columns.clear();
            self.closed.push(item.qualifier.clone());
        }
        let closed = |table: &String| self.closed.contains(table);
        self.order.retain(|place| !matches!(place, Place::Merged(of) if of.members.iter().all(closed)));
    }

    /// Fails with 0A000 if [`close`](Self::close) has hidden the columns of `table`.
    pub(super) fn check_open(&self, table: &str) -> Result<()> {
        if self.closed.iter().any(|closed| closed == table) {
            return Err(error!(
                FeatureNotSupported,
                "cannot refer to columns of \"{table}\", because a SEMI or ANTI join does not return them"
            )
            .with_hint("Use JOIN to get every matching row, or LEFT JOIN to also get NULLs where there is no match."));
        }
        Ok(())
    }

    /// Checks a qualified column reference. Fails with 42702 if the table has two columns of that name, and as
    /// [`check_open`](Self::check_open) does if its columns are hidden.
    pub(super) fn check_qualified(&self, table: &str, name: &str, at: &Expr) -> Result<()> {
        self.check_open(table).map_err(|error| super::walk::placed(error, at))?;
        let twins = |item: &Item| item.columns.iter().filter(|column| shown(&column.name) == name).count();
        match self.item(table) {
            Some(item) if twins(item) > 1 => Err(super::walk::placed(ambiguous(name), at)),
            _ => Ok(()),
        }
    }

    /// Merges the columns called `name` on both sides of a join into the join's merged column number `at`. The right
    /// side consists of all items after the left side.
    ///
    /// Returns the left column, the right column, and whether either of them was already a merged column.
    pub(super) fn merge(
        &mut self,
        name: &str,
        side: Left,
        at: usize,
        join: &JoinOperator,
    ) -> Result<(Expr, Expr, bool)> {
        let (first, before) = side.items;
        let (left_value, mut members, left_merged) = self.among(first..before).part(name, "left")?;
        let (right_value, others, right_merged) = self.among(before..self.items.len()).part(name, "right")?;
        members.extend(others);
        let value = match join {
            JoinOperator::Right(_)
            | JoinOperator::RightOuter(_)
            | JoinOperator::RightSemi(_)
            | JoinOperator::RightAnti(_) => right_value.clone(),
            JoinOperator::FullOuter(_) => build::call("coalesce", vec![left_value.clone(), right_value.clone()]),
            _ => left_value.clone(),
        };
        let replaced = |of: &Merged| of.name == name && of.members.iter().any(|member| members.contains(member));
        self.order.retain(|place| !matches!(place, Place::Merged(of) if replaced(of)));
        self.order.insert(side.order + at, Place::Merged(Box::new(Merged { name: name.to_owned(), value, members })));
        Ok((left_value, right_value, left_merged || right_merged))
    }

    /// Returns a scope with only the tables at `places`, and the columns that were merged among them.
    pub(super) fn among(&self, places: Range<usize>) -> Self {
        let items = self.items[places].to_vec();
        let of = |table: &String| items.iter().any(|item| item.qualifier == *table);
        let own = |place: &&Place| match place {
            Place::Table(table) => of(table),
            Place::Merged(merged) => merged.members.iter().all(of),
        };
        let order = self.order.iter().filter(own).cloned().collect();
        Self { items, order, ..Self::default() }
    }

    /// Looks up the column `name` on one side of a join. Returns its value, the tables it comes from, and whether it is
    /// a merged column.
    fn part(&self, name: &str, side: &str) -> Result<(Expr, Vec<String>, bool)> {
        let found = self.items.iter().find(|item| item.column(name).is_some());
        match (self.meaning(name, 0), found) {
            (Meaning::Merged(merged), _) => Ok((merged.value.clone(), merged.members.clone(), true)),
            (Meaning::Column, Some(item)) => {
                Ok((build::qualified(&item.qualifier, name), vec![item.qualifier.clone()], false))
            }
            (Meaning::Several, _) => {
                fail!(AmbiguousColumn, "common column name \"{name}\" appears more than once in {side} table")
            }
            _ => fail!(UndefinedColumn, "column \"{name}\" specified in USING clause does not exist in {side} table"),
        }
    }

    /// Returns the table with the given name or alias.
    pub(super) fn item(&self, qualifier: &str) -> Option<&Item> {
        self.items.iter().find(|item| item.qualifier == qualifier)
    }

    /// Returns the table if `expr` is a whole-row reference to it, that is, just the table's name.
    pub(super) fn whole_row(&self, expr: &Expr) -> Option<&Item> {
        let Expr::Identifier(ident) = expr else { return None };
        self.item(&folded(ident)).filter(|_| self.resolve(expr).is_none())
    }

    /// Returns an expression for the whole row of a table, as a struct.
    pub(super) fn record(&self, item: &Item) -> Expr {
        let columns = self.star_of(item, false).into_iter().flat_map(|(value, name)| [build::text(&name), value]);
        let record = build::call("named_struct", columns.collect());
        if item.optional { build::case(build::not_null(self.mark(item)), record, build::null()) } else { record }
    }

    /// Returns the item and its stored relation if FROM consists of exactly one such relation.
    pub(super) fn single_source(&self) -> Option<(&Item, &Source)> {
        let [item] = self.items.as_slice() else { return None };
        Some((item, item.relation.as_ref()?))
    }

    /// Expands `*` into an expression and a name for each column.
    pub(super) fn star(&self) -> Vec<(Expr, String)> {
        let joined = self.items.len() > 1;
        let mut all = Vec::new();
        for place in &self.order {
            match place {
                Place::Merged(merged) => all.push((merged.value.clone(), merged.name.clone())),
                Place::Table(table) => {
                    let apart = |name: &str| !self.merged().any(|of| of.name == name && of.members.contains(table));
                    let columns = self.item(table).map(|item| self.star_of(item, joined)).unwrap_or_default();
                    all.extend(columns.into_iter().filter(|(_, name)| apart(name)));
                }
            }
        }
        all
    }

    /// Expands `t.*` into an expression and a name for each column. Tags are omitted if the table is `joined` with
    /// others.
    pub(super) fn star_of(&self, item: &Item, joined: bool) -> Vec<(Expr, String)> {
        let wanted = |column: &&Column| column.starred && !(joined && column.class == Class::Tag);
        let columns = item.columns.iter().filter(wanted);
        columns.map(|column| (self.reference(item, &column.name), column.name.clone())).collect()
    }
}

impl Lowering<'_> {
    /// Lowers a FROM clause in place and returns its scope.
    pub(super) fn from(&mut self, from: &mut [TableWithJoins], env: &Env) -> Result<Scope> {
        let (mut scope, before) = (Scope::default(), self.time_series);
        for table in from.iter_mut() {
            self.with_joins(table, env, &mut scope)?;
        }
        scope.reads_time_series = self.time_series > before || scope.key().is_some();
        Ok(scope)
    }

    fn with_joins(&mut self, table: &mut TableWithJoins, env: &Env, scope: &mut Scope) -> Result<()> {
        let (first, order) = (scope.items.len(), scope.order.len());
        self.factor(&mut table.relation, env, scope)?;
        for join in &mut table.joins {
            let left = Left { items: (first, scope.items.len()), order };
            self.factor(&mut join.relation, env, scope)?;
            self.constraint(join, env, scope, left)?;
        }
        Ok(())
    }

    fn factor(&mut self, factor: &mut TableFactor, env: &Env, scope: &mut Scope) -> Result<()> {
        self.populate_record(factor, env)?;
        match factor {
            TableFactor::Table { sample: Some(_), .. } | TableFactor::Derived { sample: Some(_), .. } => {
                Err(super::sample::unsupported())
            }
            TableFactor::Table { alias: Some(alias), args: None, .. }
            | TableFactor::Derived { alias: Some(alias), .. }
                if alias.columns.iter().any(|column| column.data_type.is_some()) =>
            {
                fail!(SyntaxError, "the columns of alias {} cannot have types", alias.name)
            }
            TableFactor::Table { name, alias, args: None, .. } => {
                let (name, alias) = (name.clone(), alias.clone());
                let (lowered, item) = self.table(&name, alias, env)?;
                *factor = lowered;
                self.push(scope, item)
            }
            TableFactor::Derived { subquery, alias, lateral, .. } => {
                let _ = lateral;
                let outs = self.source(subquery, env)?;
                let alias = alias.get_or_insert_with(|| build::alias("unnamed_subquery"));
                let width = outs.iter().filter(|out| out.sorted.is_none_or(|sorted| !sorted.hidden)).count();
                if alias.name.value == ROWS && alias.columns.len() != width {
                    let much = if alias.columns.len() < width { "many" } else { "few" };
                    fail!(SyntaxError, "subquery has too {much} columns");
                }
                let whole_row = outs.iter().position(|out| out.name == build::WHOLE_ROW);
                let outs = renamed(outs, alias)?;
                let mut item = item_of(folded(&alias.name), &outs);
                if let Some(at) = whole_row {
                    item.columns[at].starred = false;
                }
                self.push(scope, item)
            }
            TableFactor::NestedJoin { table_with_joins, alias: None } => self.with_joins(table_with_joins, env, scope),
            TableFactor::Table { name, alias, args: Some(args), .. } => {
                for arg in &mut args.args {
                    if let sqlparser::ast::FunctionArg::Unnamed(sqlparser::ast::FunctionArgExpr::Expr(expr)) = arg {
                        self.walk(expr, scope, env)?;
                    }
                }
                let function = parts_of(name).pop().unwrap_or_default();
                let item = table_function(&function, alias);
                self.push(scope, item)
            }
            TableFactor::Function { name, alias, .. } => {
                let function = parts_of(name).pop().unwrap_or_default();
                let item = table_function(&function, alias);
                self.push(scope, item)
            }
            TableFactor::UNNEST { alias, .. } => {
                let item = table_function("unnest", alias);
                self.push(scope, item)
            }
            other => fail!(FeatureNotSupported, "{other} in FROM is not supported"),
        }
    }

    fn push(&mut self, scope: &mut Scope, item: Item) -> Result<()> {
        if scope.item(&item.qualifier).is_some() {
            fail!(DuplicateAlias, "table name \"{}\" specified more than once", item.qualifier);
        }
        self.has_today_column |= item.column("today").is_some();
        scope.order.push(Place::Table(item.qualifier.clone()));
        scope.items.push(item);
        Ok(())
    }

    fn table(&mut self, name: &ObjectName, alias: Option<TableAlias>, env: &Env) -> Result<(TableFactor, Item)> {
        let parts = parts_of(name);
        if let [part] = name.0.as_slice()
            && let Some(ident) = part.as_ident()
            && ident.quote_style.is_none()
            && NEVER_NAMES.iter().any(|word| ident.value.eq_ignore_ascii_case(word))
        {
            let error = error!(SyntaxError, "syntax error at or near \"{}\"", ident.value);
            return Err(super::walk::placed(error, &Expr::Identifier(ident.clone())));
        }
        let own = parts.last().cloned().unwrap_or_default();
        let qualifier = alias.as_ref().map_or_else(|| own.clone(), |alias| folded(&alias.name));
        if let [single] = parts.as_slice()
            && let Some(known) = env.ctes.iter().rev().find(|known| known.name == *single)
        {
            return of_cte(known, qualifier, name, alias);
        }
        let resolved = self.names.get(&env.database, &parts).cloned().or_else(|| {
            // A function in FROM may have been rewritten to a system table, which name resolution has not seen.
            let [schema, table] = parts.as_slice() else { return None };
            let known = crate::tables::system::exists(schema, table);
            known.then(|| Resolved::System(schema.clone(), table.clone()))
        });
        let Some(resolved) = resolved else { return Err(undefined_table(name, &parts)) };
        let mut alias = alias.unwrap_or_else(|| build::alias(&qualifier));
        match resolved {
            Resolved::View(database, view, query) => {
                let (query, outs) = self.view(&database.name, &query)?;
                let outs = renamed(outs, &mut alias)?;
                let _ = view;
                let factor = TableFactor::Derived {
                    lateral: false,
                    subquery: Box::new(query),
                    alias: Some(alias),
                    sample: None,
                };
                Ok((factor, item_of(qualifier, &outs)))
            }
            Resolved::System(schema, table) => {
                let schema_name = schema.clone();
                let provider = crate::tables::system::table(&schema, &table, self.catalogs)?;
                let schema = provider.schema();
                let columns = schema.fields().iter().map(|field| Column {
                    name: field.name().clone(),
                    class: Class::Data,
                    time: false,
                    nchar: false,
                    starred: true,
                    sorted: None,
                });
                let oid = relations::find(&schema_name, &own).map(|of| of.oid);
                let mut item = Item {
                    qualifier,
                    database: None,
                    columns: columns.collect(),
                    relation: None,
                    oid,
                    optional: false,
                };
                alias_columns(&mut item, &mut alias)?;
                let unique = self.unique(&own);
                self.tables.insert(unique.clone(), provider);
                Ok((named_table(&unique, alias), item))
            }
            Resolved::Relation(database, relation) => self.relation(&database, &relation, None, qualifier, alias),
            Resolved::Child(database, child) => {
                self.relation(&database, &child.parent, Some(&child.name), qualifier, alias)
            }
        }
    }

    fn relation(
        &mut self,
        database: &Arc<model::catalog::Database>,
        relation: &Arc<Relation>,
        child: Option<&str>,
        qualifier: String,
        mut alias: TableAlias,
    ) -> Result<(TableFactor, Item)> {
        let oid = crate::tables::system::table_oid(relation.suid);
        let provider = self.context.table(self.plane, &self.names.catalog, database, relation, child);
        let unique = self.unique(child.unwrap_or(&relation.name));
        self.ours.insert(unique.clone(), provider);
        let time_series = relation.is_time_series();
        self.time_series += usize::from(time_series);
        let column = |(at, of): (usize, &model::schema::Column)| Column {
            name: of.name.clone(),
            class: if at == 0 && time_series { Class::Key } else { Class::Data },
            time: of.data_type == model::DataType::Timestamp,
            nchar: matches!(of.data_type, model::DataType::NChar(_)),
            starred: true,
            sorted: None,
        };
        let mut columns: Vec<Column> = relation.columns.iter().enumerate().map(column).collect();
        let tag = |tag: &model::schema::Column| Column {
            name: tag.name.clone(),
            class: Class::Tag,
            time: false,
            nchar: matches!(tag.data_type, model::DataType::NChar(_)),
            starred: child.is_none(),
            sorted: None,
        };
        columns.extend(relation.tags.iter().map(tag));
        let hidden = if time_series { "tbname" } else { "_rowid" };
        columns.push(Column {
            name: hidden.to_owned(),
            class: Class::Hidden,
            time: false,
            nchar: false,
            starred: false,
            sorted: None,
        });
        let source = Source { kind: relation.kind, table: unique.clone(), child: child.is_some() };
        let database = Some(database.name.clone());
        let (relation, oid) = (Some(source), Some(oid));
        let mut item = Item { qualifier, database, columns, relation, oid, optional: false };
        alias_columns(&mut item, &mut alias)?;
        Ok((named_table(&unique, alias), item))
    }
}

/// Builds the FROM item for a reference to a CTE, using the CTE's name in the plan.
fn of_cte(
    known: &Known,
    qualifier: String,
    name: &ObjectName,
    alias: Option<TableAlias>,
) -> Result<(TableFactor, Item)> {
    let hidden = known.called != known.name;
    let mut alias = alias.or_else(|| hidden.then(|| build::alias(&qualifier)));
    let outs = match &mut alias {
        Some(alias) => renamed(known.outs.clone(), alias)?,
        None => known.outs.clone(),
    };
    let item = item_of(qualifier, &outs);
    let called = ObjectName(vec![ObjectNamePart::Identifier(build::ident(&known.called))]);
    Ok((build::table(if hidden { called } else { name.clone() }, alias), item))
}

/// Builds a reference to the table that has the name `unique` in the plan.
pub(super) fn named_table(unique: &str, alias: TableAlias) -> TableFactor {
    build::table(ObjectName(vec![ObjectNamePart::Identifier(build::ident(unique))]), Some(alias))
}

/// Applies the column aliases of `t AS x(a, b)`. They rename the first columns, and the list is extended with the names
/// of the others.
fn alias_columns(item: &mut Item, alias: &mut TableAlias) -> Result<()> {
    if alias.columns.is_empty() {
        return Ok(());
    }
    let visible = item.columns.iter().filter(|column| column.class != Class::Hidden).count();
    if alias.columns.len() > visible {
        let (has, given, name) = (visible, alias.columns.len(), &item.qualifier);
        fail!(InvalidColumnReference, "table \"{name}\" has {has} columns available but {given} columns specified");
    }
    for (column, given) in item.columns.iter_mut().zip(&alias.columns) {
        column.name = folded(&given.name);
    }
    let spelled = item.columns.iter();
    alias.columns =
        spelled.map(|column| TableAliasColumnDef { name: build::ident(&column.name), data_type: None }).collect();
    Ok(())
}

/// Builds the FROM item for a table function. Without column aliases it has one column, named as in PostgreSQL.
fn table_function(function: &str, alias: &mut Option<TableAlias>) -> Item {
    let alias = alias.get_or_insert_with(|| build::alias(function));
    if alias.columns.is_empty() {
        alias.columns.push(TableAliasColumnDef { name: alias.name.clone(), data_type: None });
    }
    let time = function == crate::functions::pg::TIMES;
    let column = |def: &TableAliasColumnDef| Column {
        name: folded(&def.name),
        class: Class::Data,
        time,
        nchar: false,
        starred: true,
        sorted: None,
    };
    Item {
        qualifier: folded(&alias.name),
        database: None,
        columns: alias.columns.iter().map(column).collect(),
        relation: None,
        oid: None,
        optional: false,
    }
}

fn ambiguous(name: &str) -> model::Error {
    error!(AmbiguousColumn, "column reference \"{name}\" is ambiguous")
}

fn undefined_table(name: &ObjectName, parts: &[String]) -> model::Error {
    let first = name.0.first().and_then(ObjectNamePart::as_ident).cloned().unwrap_or_else(|| Ident::new(""));
    let error = error!(UndefinedTable, "relation \"{}\" does not exist", parts.join("."));
    match position_of(&Expr::Identifier(first)) {
        0 => error,
        position => error.at(position),
    }
}
