//! Lowers the items of a FROM clause, and adds them to its scope.

use std::collections::HashSet;
use std::sync::Arc;

use model::access::{Object, TagCondition};
use model::schema::Relation;
use model::{Result, error, fail};
use sqlparser::ast::{
    Expr, Ident, ObjectName, ObjectNamePart, TableAlias, TableAliasColumnDef, TableFactor, TableWithJoins,
};

use super::matched_rows::add_match_column;
use super::sample;
use super::{ColumnRole, FromItem, LeftSide, Scope, ScopeColumn, StarEntry, StoredRelation};
use crate::lower::window::time_origin::TimeOrigin;
use crate::lower::{
    CteBinding, Env, Lowering, Recursion, SourceColumn, apply_column_aliases, derived_item, expressions,
};
use crate::tables::names::ResolvedTable;
use sql_context::catalogs::relations;
use syntax::build::{self, ROWS_ALIAS, fold_ident, fold_name_parts};
use syntax::parser::markers::position_of;

/// Keywords that are not valid table names unless they are quoted. sqlparser's grammar accepts them as names.
const RESERVED_WORDS: [&str; 8] = ["from", "where", "select", "group", "order", "having", "limit", "union"];

impl Lowering<'_> {
    /// Lowers a FROM clause in place and returns its scope.
    pub(in crate::lower) fn lower_from(
        &mut self,
        from: &mut [TableWithJoins],
        row_names: HashSet<String>,
        env: &Env,
    ) -> Result<Scope> {
        let mut scope = Scope { row_names, ..Scope::default() };
        let before = self.time_series;
        for table in from.iter_mut() {
            self.lower_joins(table, env, &mut scope)?;
        }
        scope.reads_time_series = self.time_series > before || scope.key().is_some();
        Ok(scope)
    }

    fn lower_joins(&mut self, table: &mut TableWithJoins, env: &Env, scope: &mut Scope) -> Result<()> {
        let first = scope.items.len();
        let order = scope.order.len();
        self.lower_table_factor(&mut table.relation, env, scope)?;
        add_match_column(&mut table.relation, scope);
        for join in &mut table.joins {
            let left = LeftSide { items: (first, scope.items.len()), order };
            self.lower_table_factor(&mut join.relation, env, scope)?;
            add_match_column(&mut join.relation, scope);
            self.lower_join_constraint(join, env, scope, left)?;
        }
        Ok(())
    }

    /// Lowers one item of FROM, and adds it to `scope`.
    fn lower_table_factor(&mut self, factor: &mut TableFactor, env: &Env, scope: &mut Scope) -> Result<()> {
        self.populate_record(factor, env)?;
        match factor {
            TableFactor::Table { sample: Some(_), .. } | TableFactor::Derived { sample: Some(_), .. } => {
                Err(sample::unsupported_error())
            }
            TableFactor::Table { alias: Some(alias), args: None, .. }
            | TableFactor::Derived { alias: Some(alias), .. }
                if alias.columns.iter().any(|column| column.data_type.is_some()) =>
            {
                fail!(SyntaxError, "the column list of table alias {} cannot specify types", alias.name)
            }
            TableFactor::Table { name, alias, args: None, .. } => {
                let name = name.clone();
                let alias = alias.clone();
                let (lowered, item) = self.lower_table(&name, alias, env)?;
                *factor = lowered;
                self.push_item(scope, item)
            }
            TableFactor::Derived { subquery, alias, lateral, .. } => {
                let lateral_env = lateral.then(|| env.clone().with_outer_columns(scope));
                let outs = self.lower_derived_table(subquery, lateral_env.as_ref().unwrap_or(env))?;
                let alias = alias.get_or_insert_with(|| build::alias("unnamed_subquery"));

                // Columns that only carry the subquery's sort keys do not count.
                let width = outs.iter().filter(|out| out.sort_key.is_none_or(|sorted| !sorted.hidden)).count();
                if alias.name.value == ROWS_ALIAS && alias.columns.len() != width {
                    let quantity = if alias.columns.len() < width { "many" } else { "few" };
                    fail!(SyntaxError, "subquery has too {quantity} columns");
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
        self.aliases.add_table(&item.qualifier);
        self.column_names.extend(item.columns.iter().map(|column| column.name.clone()));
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
        let table_name = parts.last().cloned().unwrap_or_default();
        let qualifier = alias.as_ref().map_or_else(|| table_name.clone(), |alias| fold_ident(&alias.name));
        if let [single] = parts.as_slice()
            && let Some(known) = env.ctes.iter().rev().find(|known| known.name == *single)
        {
            return lower_cte_reference(known, qualifier, alias);
        }
        if let Some(rows) = self.context.find_changed_rows(&parts) {
            return self.lower_changed_rows(rows);
        }
        if let Some(rows) = self.context.find_step_result(&parts).filter(|_| self.view_owners.is_empty()) {
            return self.lower_step_result(rows, alias.unwrap_or_else(|| build::alias(&qualifier)), env);
        }
        let resolved = self.names.get(&env.name_scope, &parts).cloned().or_else(|| {
            // A function in FROM may have been rewritten to a system table, which name resolution has not seen.
            let [schema, table] = parts.as_slice() else { return None };
            let known = crate::tables::system::exists(schema, table);
            known.then(|| ResolvedTable::System(schema.clone(), table.clone()))
        });
        let Some(resolved) = resolved else { return Err(undefined_table_error(name, &parts)) };
        let condition = match self.authorize_read(name, &resolved) {
            Err(_) if self.is_hidden(&resolved) => return Err(undefined_table_error(name, &parts)),
            outcome => outcome?,
        };
        let mut alias = alias.unwrap_or_else(|| build::alias(&qualifier));
        match resolved {
            ResolvedTable::View(database, view, query) => {
                let owner = self.names.catalog.access.owner(database.id, &Object::Relation(view.suid));
                let tenant = self.find_tenant(&database, &view);
                let origin = crate::tables::SqlOrigin::of_view(&self.names.catalog, database.id, &view);
                let (query, mut outs) =
                    self.lower_view(&database.name, tenant.as_deref().unwrap_or(owner), origin, &query)?;
                let query = self.hide_view(view.suid, &outs).unwrap_or(query);
                outs.iter_mut().enumerate().for_each(|(at, output)| output.source = SourceColumn::new(view.suid, at));
                let outs = apply_column_aliases(outs, &mut alias)?;

                let factor = TableFactor::Derived {
                    lateral: false,
                    subquery: Box::new(query),
                    alias: Some(alias),
                    sample: None,
                };
                Ok((factor, FromItem { view: Some(view.suid), ..derived_item(qualifier, &outs) }))
            }
            ResolvedTable::System(schema, table) => self.lower_system_table(&schema, &table, qualifier, alias),
            ResolvedTable::Relation(database, relation) => {
                self.lower_relation(&database, &relation, None, condition, qualifier, alias)
            }
            ResolvedTable::Child(database, child) => {
                self.lower_relation(&database, &child.parent, Some(&child.name), condition, qualifier, alias)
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
            time_origin: TimeOrigin::Unrelated,
            source: None,
        });
        let oid = relations::find(schema_name, table).map(|relation| relation.oid);
        let mut item =
            FromItem { qualifier, columns: columns.collect(), relation: None, view: None, oid, nullable: false };
        alias_columns(&mut item, &mut alias)?;
        let unique = self.unique_name(table);
        self.tables.insert(unique.clone(), provider);
        Ok((named_table(&unique, alias), item))
    }

    /// Registers a stored table or one of its child tables under a unique name. Returns the FROM item that reads it,
    /// and its columns.
    fn lower_relation(
        &mut self,
        database: &Arc<model::catalog::Database>,
        relation: &Arc<Relation>,
        child: Option<&str>,
        condition: Option<TagCondition>,
        qualifier: String,
        mut alias: TableAlias,
    ) -> Result<(TableFactor, FromItem)> {
        if relation.materialized_query().is_some_and(|view| !view.is_populated)
            && self.context.read_access == crate::tables::context::ReadAccess::Checked
        {
            let error = model::error!(
                ObjectNotInPrerequisiteState,
                "materialized view \"{}\" has not been populated",
                relation.local_name()
            );
            return Err(error.with_hint("Use the REFRESH MATERIALIZED VIEW command."));
        }

        let oid = crate::tables::system::table_oid(relation.suid);
        let provider = self.context.table_provider(self.plane, self.names, database, relation, child);
        let unique_name = self.unique_name(child.unwrap_or(&relation.name));
        self.stored_tables.insert(unique_name.clone(), provider.with_condition(condition));
        let is_time_series = relation.is_time_series();
        self.time_series += usize::from(is_time_series);

        let data_column = |(at, stored): (usize, &model::schema::Column)| ScopeColumn {
            name: stored.name.clone(),
            role: match stored.id {
                model::ColumnId::SECOND_KEY => ColumnRole::SecondKey,
                _ if at == 0 && is_time_series => ColumnRole::Key,
                _ => ColumnRole::Data,
            },
            is_time: stored.data_type.is_timestamp(),
            is_nchar: matches!(stored.data_type, model::DataType::NChar(_)),
            in_star: true,
            sort_key: None,
            time_origin: TimeOrigin::Unrelated,
            source: None,
        };
        let mut columns: Vec<ScopeColumn> = relation.columns.iter().enumerate().map(data_column).collect();
        let tag_column = |tag: &model::schema::Column| ScopeColumn {
            name: tag.name.clone(),
            role: ColumnRole::Tag,
            is_time: false,
            is_nchar: matches!(tag.data_type, model::DataType::NChar(_)),
            in_star: child.is_none(),
            sort_key: None,
            time_origin: TimeOrigin::Unrelated,
            source: None,
        };
        columns.extend(relation.tags.iter().map(tag_column));
        columns.iter_mut().enumerate().for_each(|(at, column)| column.source = SourceColumn::new(relation.suid, at));
        let hidden_name = if is_time_series { "tbname" } else { "_rowid" };
        columns.push(ScopeColumn {
            name: hidden_name.to_owned(),
            role: ColumnRole::Hidden,
            is_time: false,
            is_nchar: false,
            in_star: false,
            sort_key: None,
            time_origin: TimeOrigin::Unrelated,
            source: None,
        });

        let mut item = FromItem { qualifier, columns, relation: None, view: None, oid: Some(oid), nullable: false };
        alias_columns(&mut item, &mut alias)?;
        // The primary key is recorded under the columns' aliases.
        let aliased = relation.columns.iter().zip(&item.columns);
        let key = aliased.filter(|(stored, _)| !is_time_series && relation.primary_key.contains(&stored.id));
        let primary_key = key.map(|(_, column)| column.name.clone()).collect();
        let suid = relation.suid;
        let kind = relation.kind;
        let table = unique_name.clone();
        item.relation = Some(StoredRelation { suid, kind, table, child: child.is_some(), primary_key });
        Ok((named_table(&unique_name, alias), item))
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
        return Err(expressions::at_expr(error, &Expr::Identifier(ident.clone())));
    }
    Ok(())
}

/// Builds the FROM item for a reference to a CTE, using the CTE's name in the plan.
fn lower_cte_reference(
    known: &CteBinding,
    qualifier: String,
    alias: Option<TableAlias>,
) -> Result<(TableFactor, FromItem)> {
    let query = &known.name;
    match known.recursion {
        Recursion::InSubquery => {
            fail!(InvalidRecursion, "recursive reference to query \"{query}\" must not appear within a subquery")
        }
        Recursion::InNestedQuery => {
            fail!(FeatureNotSupported, "a nested recursive query cannot read the enclosing query \"{query}\"")
        }
        Recursion::Outside | Recursion::InRecursiveTerm => {}
    }
    let mut alias = alias.unwrap_or_else(|| build::alias(&qualifier));
    let columns = apply_column_aliases(known.columns.clone(), &mut alias)?;
    Ok((named_table(&known.plan_name, alias), derived_item(qualifier, &columns)))
}

/// Builds a reference to the table that has the name `unique` in the plan.
pub(in crate::lower) fn named_table(unique: &str, alias: TableAlias) -> TableFactor {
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
        let has = visible;
        let given = alias.columns.len();
        let name = &item.qualifier;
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
    let column = |def: &TableAliasColumnDef| ScopeColumn {
        name: fold_ident(&def.name),
        role: ColumnRole::Data,
        is_time: false,
        is_nchar: false,
        in_star: true,
        sort_key: None,
        time_origin: TimeOrigin::Unrelated,
        source: None,
    };
    FromItem {
        qualifier: fold_ident(&alias.name),
        columns: alias.columns.iter().map(column).collect(),
        relation: None,
        view: None,
        oid: None,
        nullable: false,
    }
}

fn undefined_table_error(name: &ObjectName, parts: &[String]) -> model::Error {
    let first = name.0.first().and_then(ObjectNamePart::as_ident).cloned().unwrap_or_else(|| Ident::new(""));
    let error = error!(UndefinedTable, "relation \"{}\" does not exist", parts.join("."));
    match position_of(&Expr::Identifier(first)) {
        0 => error,
        position => error.at(position),
    }
}
