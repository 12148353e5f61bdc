//! The variables of a DO block. Their values enter a statement's syntax tree as typed literals.

use std::collections::{HashMap, HashSet};
use std::ops::ControlFlow;

use datafusion::execution::memory_pool::MemoryReservation;
use model::{Error, Result, error, fail};
use sql_context::catalogs::chunks::parse_chunk_name;
use sql_context::error::from_datafusion;
use sql_query::lower::default_column_name;
use sqlparser::ast::{DataType, Expr, Query, Select, SelectItem, TableAlias, TableFactor};
use syntax::build::{self, fold_ident};
use syntax::statement::{ParsedStatement, Statement, TableName};
use syntax::visit::{VisitorMut, break_on, for_each_expr};

use crate::statement::StatementContext;
use crate::statement::literal_rows::LiteralColumn;

/// About how many copies of a literal exist while its statement is planned.
const PLANNING_COPIES: usize = 8;

enum Variable {
    Scalar(DataType, Box<Expr>),
    Record(Vec<(String, Expr)>),
}

#[derive(Default)]
pub(super) struct Variables {
    /// The variables of each running block, the innermost last.
    scopes: Vec<HashMap<String, Variable>>,
    /// The offsets of the statements whose names are known to be unambiguous.
    checked: HashSet<u32>,
}

impl Variables {
    pub(super) fn open_scope(&mut self, declared: &[(String, Option<DataType>)]) {
        let create = |data_type: &DataType| {
            Variable::Scalar(data_type.clone(), Box::new(build::cast(build::null(), data_type.clone())))
        };
        self.scopes.push(
            declared
                .iter()
                .map(|(name, data_type)| {
                    (name.clone(), data_type.as_ref().map_or(Variable::Record(Vec::new()), create))
                })
                .collect(),
        );
    }

    pub(super) fn close_scope(&mut self) {
        self.scopes.pop();
    }

    /// Sets FOUND, which has the outermost scope to itself.
    pub(super) fn set_found(&mut self, has_rows: bool) {
        let found = Variable::Scalar(DataType::Boolean, Box::new(build::boolean(has_rows)));
        self.scopes.splice(..self.scopes.len().min(1), [HashMap::from([("found".to_owned(), found)])]);
    }

    /// Defines SQLSTATE and SQLERRM for the rest of the innermost block.
    pub(super) fn describe_error(&mut self, error: &Error) {
        let values = [("sqlstate", error.state().code()), ("sqlerrm", &error.fields().message)];
        if let Some(scope) = self.scopes.last_mut() {
            scope.extend(
                values.map(|(name, text)| {
                    (name.to_owned(), Variable::Scalar(DataType::Text, Box::new(build::text(text))))
                }),
            );
        }
    }

    /// Assigns a row to one record, or its values to several variables. Missing values are NULL.
    pub(super) fn assign(&mut self, names: &[String], columns: &[LiteralColumn], row: &[Option<String>]) -> Result<()> {
        let text = |at: usize| row.get(at)?.as_deref();
        let literal = |at: usize| columns.get(at).map_or_else(build::null, |column| column.to_literal(text(at)));
        for (at, name) in names.iter().enumerate() {
            match self.scopes.iter_mut().rev().find_map(|scope| scope.get_mut(name)) {
                Some(Variable::Record(fields)) if names.len() == 1 => {
                    *fields = (0..columns.len()).map(|at| (columns[at].name.clone(), literal(at))).collect()
                }
                // Chunks have no oids.
                Some(Variable::Scalar(DataType::Regclass, value)) if text(at).and_then(parse_chunk_name).is_some() => {
                    **value = literal(at)
                }
                Some(Variable::Scalar(DataType::Timestamp(None, _), value))
                    if columns.get(at).is_some_and(|column| column.nanosecond_type.is_some()) =>
                {
                    **value = literal(at)
                }
                // A cast would cut the text off.
                Some(Variable::Scalar(data_type, _)) if text(at).is_some_and(|text| is_too_long(text, data_type)) => {
                    fail!(StringDataRightTruncation, "value too long for variable \"{name}\"")
                }
                Some(Variable::Scalar(data_type, value)) => **value = build::cast(literal(at), data_type.clone()),
                _ => fail!(SyntaxError, "FOR needs one declared record, or a list of declared scalar variables"),
            }
        }
        Ok(())
    }

    fn find(&self, name: &sqlparser::ast::Ident) -> Option<&Variable> {
        self.scopes.iter().rev().find_map(|scope| scope.get(&fold_ident(name)))
    }

    /// Returns the value of `expr` if it names a variable or a field of one.
    fn find_value(&self, expr: &Expr) -> Option<Result<Expr>> {
        let (name, fields) = match expr {
            Expr::Identifier(name) => (name, &[][..]),
            Expr::CompoundIdentifier(parts) => parts.split_first()?,
            _ => return None,
        };
        match (self.find(name)?, fields) {
            (Variable::Scalar(_, value), []) => Some(Ok(Expr::clone(value))),
            (Variable::Record(values), []) => Some(Ok(build::call(
                "named_struct",
                values.iter().flat_map(|(name, value)| [build::text(name), value.clone()]).collect(),
            ))),
            (Variable::Record(values), [field]) => {
                let value =
                    values.iter().find(|(known, _)| *known == fold_ident(field)).map(|(_, value)| value.clone());
                Some(value.ok_or_else(|| {
                    error!(UndefinedColumn, "record \"{}\" has no field \"{}\"", name.value, field.value)
                }))
            }
            _ => None,
        }
    }

    /// Returns the statement with the current values, and the memory that planning it needs for them. Fails if a name
    /// could also mean a column.
    pub(super) async fn substitute(
        &mut self,
        context: &StatementContext,
        statement: &ParsedStatement,
    ) -> Result<(ParsedStatement, MemoryReservation)> {
        let mut result = statement.clone();
        let needs_check = !self.checked.contains(&statement.offset);
        let mut visitor = Substitution {
            variables: self,
            memory: context.planner.memory().query_reservation("the values of variables"),
            failure: None,
            uses: HashSet::new(),
            aliases: HashSet::new(),
            tables: list_targets(&statement.statement),
        };
        let _ = result.statement.visit_trees(&mut visitor);
        let Substitution { memory, failure, uses, aliases, tables, .. } = visitor;
        failure.map_or(Ok(()), Err)?;

        // A name is ambiguous if it is also an alias, or if a query for it on one of the statement's tables can be
        // planned. Planning is slow, so a statement in a loop is checked only once.
        for used in uses.into_iter().filter(|_| needs_check) {
            let first_part = if let Expr::CompoundIdentifier(parts) = &used {
                fold_ident(&parts[0])
            } else {
                default_column_name(&used)
            };
            let mut is_ambiguous = aliases.contains(&first_part);
            for table in &tables {
                let probe = Select {
                    projection: vec![SelectItem::UnnamedExpr(used.clone())],
                    from: build::from(table.clone()),
                    ..build::empty_select()
                };
                is_ambiguous |= match context.plan(&build::query(probe), &[]).await {
                    Ok(_) => true,
                    Err(error) => error.state() == model::SqlState::InsufficientPrivilege,
                };
            }

            if is_ambiguous {
                return Err(error!(AmbiguousColumn, "column reference \"{used}\" is ambiguous")
                    .with_hint("Rename the variable, so that it differs from the columns and aliases."));
            }
        }

        self.checked.insert(statement.offset);
        Ok((result, memory))
    }
}

fn count_string_bytes(value: &Expr) -> usize {
    let mut bytes = 0;
    for_each_expr(value, |part| {
        if let Expr::Value(_) = part {
            bytes += build::as_string_literal(part).map_or(0, str::len);
        }
    });
    bytes
}

fn is_too_long(text: &str, data_type: &DataType) -> bool {
    let limit = sql_query::compat::text_cast_function(data_type).and_then(|(_, length)| length);
    limit.is_some_and(|limit| text.trim_end_matches(' ').chars().count() as u64 > limit)
}

/// Returns the written tables whose columns the expressions of a statement can name.
fn list_targets(statement: &Statement) -> Vec<TableFactor> {
    let convert = |table: &TableName, alias: Option<&str>| {
        let parts: Vec<_> = table.qualifier.iter().chain([&table.name]).map(|part| build::ident(part)).collect();
        vec![build::table(parts.into(), alias.map(build::alias))]
    };
    match statement {
        Statement::Modify(modification) => convert(&modification.table.name, modification.table.alias.as_deref()),
        Statement::Merge(merge) => convert(&merge.table.name, merge.table.alias.as_deref()),
        Statement::Insert(insert)
            if !insert.returning.is_empty()
                || insert.on_conflict.as_ref().is_some_and(|conflict| !conflict.assignments.is_empty()) =>
        {
            convert(&insert.targets[0].table, None)
        }
        Statement::Compound(compound) => compound
            .common_tables
            .iter()
            .map(|table| &table.statement)
            .chain([&compound.body])
            .flat_map(list_targets)
            .collect(),
        _ => Vec::new(),
    }
}

/// Replaces variables, and collects what else their names could mean.
struct Substitution<'a> {
    variables: &'a Variables,
    memory: MemoryReservation,
    failure: Option<Error>,
    uses: HashSet<Expr>,
    aliases: HashSet<String>,
    tables: Vec<TableFactor>,
}

impl Substitution<'_> {
    /// Puts `value` in the place of `name`. Each use is a copy, so a short statement can need much memory.
    fn replace(&mut self, name: &mut Expr, value: Result<Expr>) -> ControlFlow<()> {
        let reserve = |value: Expr| {
            self.memory.try_grow(count_string_bytes(&value) * PLANNING_COPIES).map_err(from_datafusion)?;
            Ok(value)
        };
        match value.and_then(reserve) {
            Ok(value) => _ = self.uses.insert(std::mem::replace(name, value)),
            Err(error) => self.failure = Some(error),
        }
        break_on(self.failure.as_ref().map(|_| ()))
    }

    fn add_alias(&mut self, alias: &TableAlias) {
        self.aliases.extend(alias.columns.iter().map(|column| &column.name).chain([&alias.name]).map(fold_ident));
    }
}

impl VisitorMut for Substitution<'_> {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        query.with.iter().flat_map(|with| &with.cte_tables).for_each(|table| self.add_alias(&table.alias));
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        for item in &mut select.projection {
            match item {
                SelectItem::UnnamedExpr(expr) if self.variables.find_value(expr).is_some() => {
                    *item = build::aliased_item(expr.clone(), default_column_name(expr))
                }
                SelectItem::ExprWithAlias { expr, alias } if self.variables.find_value(expr).is_none() => {
                    _ = self.aliases.insert(fold_ident(alias))
                }
                _ => {}
            }
        }
        ControlFlow::Continue(())
    }

    fn post_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
        if let TableFactor::Table { alias: Some(alias), .. }
        | TableFactor::Derived { alias: Some(alias), .. }
        | TableFactor::UNNEST { alias: Some(alias), .. } = table
        {
            self.add_alias(alias);
        }
        self.tables.push(table.clone());
        ControlFlow::Continue(())
    }

    /// Makes IS NULL and IS NOT NULL of a record test its fields.
    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        if let Expr::IsNull(tested) | Expr::IsNotNull(tested) = expr
            && let Expr::Identifier(name) = &**tested
            && let Some(Variable::Record(fields)) = self.variables.find(name)
            && !fields.is_empty()
        {
            let values = Expr::Tuple(fields.iter().map(|(_, value)| value.clone()).collect());
            return self.replace(tested, Ok(values));
        }
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        self.variables.find_value(expr).map_or(ControlFlow::Continue(()), |value| self.replace(expr, value))
    }
}
