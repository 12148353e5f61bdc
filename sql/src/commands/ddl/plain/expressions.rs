//! Checks the expressions in a table's definition, before they are stored.

use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::arrow::datatypes::DataType as Arrow;
use futures::FutureExt;
use model::schema::Column;
use model::schema::Relation;
use model::schema::property::Property;
use model::{Result, error, fail};
use sqlparser::ast::Expr;
use syntax::function_class::{FunctionClass, find_call};
use syntax::pgtype::PgType;

use super::TableEditor;
use crate::commands::objects::binding::bind_times;
use crate::commands::objects::definitions::expand_functions;
use crate::values::column_type;
use syntax::build::is_placeholder;
use syntax::parser::parse_expression;
use syntax::parser::table_expression::{referenced_columns, unqualify_columns};
use syntax::visit::{any_expr, visit_expressions};

/// The place of an expression in a table's definition.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ExpressionRole {
    Check,
    IndexKey,
    IndexPredicate,
    Generated(model::DataType),
    Conversion,
    /// An expression that the table has already, and that only has to stay valid.
    Stored,
    /// Such an expression of an index, which also has to stay immutable.
    StoredIndexKey,
}

/// Rejects the parts of an expression that do not depend on the row alone.
fn check_syntax(text: &str, place: &str) -> Result<()> {
    let found = visit_expressions(&parse_expression(text)?, |expr| {
        ControlFlow::Break(match expr {
            Expr::Subquery(_) | Expr::Exists { .. } | Expr::InSubquery { .. } => {
                error!(FeatureNotSupported, "cannot use subquery in {place}")
            }
            _ if is_placeholder(expr) => error!(UndefinedParameter, "there is no parameter {expr}"),
            _ => return ControlFlow::Continue(()),
        })
    });
    found.break_value().map_or(Ok(()), Err)
}

/// Returns whether an expression over `table` reads a `char(n)` column, or casts to that type.
fn may_use_char(table: &Relation, text: &str) -> bool {
    let is_char = |pg_type: PgType| [pg_type.oid, pg_type.element].contains(&PgType::BPCHAR.oid);
    let is_char_column =
        |name: &String| table.column(name).is_some_and(|column| is_char(column_type(column.data_type)));
    let is_char_cast = |expr: &Expr| match expr {
        Expr::Cast { data_type, .. } => PgType::from_name(&data_type.to_string()).is_some_and(is_char),
        _ => false,
    };
    referenced_columns(text).is_ok_and(|names| names.iter().any(is_char_column))
        || parse_expression(text).is_ok_and(|expr| any_expr(&expr, is_char_cast))
}

/// Returns whether a property names `column`, by its id or in an expression.
pub(in crate::commands::ddl) fn uses_column(property: &Property, column: &Column) -> bool {
    let mut property = property.clone();
    let reads = |text: &&mut String| referenced_columns(text).is_ok_and(|names| names.contains(&column.name));
    property.column_ids_mut().iter().any(|id| **id == column.id) || property.expressions_mut().iter().any(reads)
}

impl TableEditor<'_> {
    /// Checks an expression over the table's columns, and returns the text to store.
    pub(super) async fn check_expression(&mut self, text: &str, role: ExpressionRole) -> Result<String> {
        let (place, immutable) = match role {
            ExpressionRole::Check => ("check constraint", false),
            ExpressionRole::IndexKey | ExpressionRole::StoredIndexKey => ("index expression", true),
            ExpressionRole::IndexPredicate => ("index predicate", true),
            ExpressionRole::Generated(_) => ("generation expression", true),
            ExpressionRole::Conversion => ("USING", false),
            ExpressionRole::Stored => ("table definition", false),
        };
        check_syntax(text, place)?;
        let is_new = !matches!(role, ExpressionRole::Stored | ExpressionRole::StoredIndexKey);
        if role != ExpressionRole::Conversion && !self.adopt_postgres_chars(text) && is_new {
            return Err(error!(
                FeatureNotSupported,
                "{place} cannot read char(n) beside older expressions that ignore its padding"
            )
            .with_hint("Drop the table's checks, indexes and generated columns on char(n), and add them again."));
        }
        // The value of a generated column is converted to its type.
        let stored = match role {
            ExpressionRole::Generated(data_type)
                if data_type.is_text() || data_type.arrow(model::Precision::Micro).is_temporal() =>
            {
                format!("CAST(({text}) AS {})", PgType::from_arrow(&data_type.arrow(model::Precision::Micro)).name)
            }
            _ => text.to_owned(),
        };
        let expanded = immutable.then(|| self.check_immutable(&stored, place)).transpose()?;
        if referenced_columns(text)?.iter().any(|name| name == "_rowid") {
            fail!(InvalidColumnReference, "cannot use _rowid in {place}");
        }
        // The WHERE clause rejects aggregate and window functions.
        let query = format!("SELECT ({text}) FROM {} WHERE ({text}) IS NULL", self.table_source());
        let mut planning =
            if role == ExpressionRole::Conversion { self.context.plan_context() } else { self.definition_context() };
        Arc::make_mut(&mut planning).refuses_mistakes = is_new;
        let planned = self.plan_in(planning, &query, &[&self.table]).await?;
        let is_boolean = matches!(planned.plan.schema().field(0).data_type(), Arrow::Boolean | Arrow::Null);
        if matches!(role, ExpressionRole::Check | ExpressionRole::IndexPredicate) && !is_boolean {
            fail!(DatatypeMismatch, "{place} must be type boolean, not type {}", planned.columns[0].pg_type.name);
        }
        if let Some(expanded) = expanded
            && self.reads_session_zone(&expanded).await
        {
            let error = error!(InvalidObjectDefinition, "{place} depends on the session's time zone");
            return Err(error.with_hint("Name the zone, as in (ts AT TIME ZONE 'UTC')::date."));
        }
        unqualify_columns(&self.bind_times(text).await?)
    }

    /// Returns the expressions of the indexes on `column` that a new index could not have, because they are not
    /// immutable.
    pub(super) async fn list_mutable_keys(&self, column: &Column) -> Vec<String> {
        let mut indexes = self.table.properties.clone();
        indexes.retain(|property| matches!(property, Property::Index(_)) && uses_column(property, column));
        let mut mutable = Vec::new();
        for text in indexes.iter_mut().flat_map(Property::expressions_mut) {
            match self.check_immutable(text, "index expression") {
                Ok(expanded) if !self.reads_session_zone(&expanded).await => {}
                _ => mutable.push(text.clone()),
            }
        }
        mutable
    }

    /// Makes the table keep PostgreSQL's rules for `char(n)`, if the new expression `text` is the first that depends
    /// on them. The stored results of an earlier one must not change, so this returns false if there is one.
    pub(super) fn adopt_postgres_chars(&mut self, text: &str) -> bool {
        if !may_use_char(&self.table, text) || self.table.has_postgres_chars() {
            return true;
        }
        let mut stored = self.before.properties.clone();
        let has_earlier =
            stored.iter_mut().flat_map(Property::expressions_mut).any(|old| may_use_char(&self.before, old));
        if !has_earlier {
            self.table.properties.push(Property::PostgresChars);
        }
        !has_earlier
    }

    async fn bind_times(&self, text: &str) -> Result<String> {
        let plan = |probe: String| {
            let query = format!("SELECT ({probe}) FROM {}", self.table_source());
            async move { self.plan_over(&query, &[&self.table]).await }.boxed()
        };
        bind_times(self.context, text, plan).await
    }

    /// Checks that an expression calls only immutable functions, also within users' functions. If so, returns it with
    /// those expanded.
    fn check_immutable(&self, text: &str, place: &str) -> Result<Expr> {
        let expanded = expand_functions(self.context, parse_expression(text)?)?;
        if let Some(name) = find_call(&expanded, |_, class| class != FunctionClass::Immutable) {
            fail!(InvalidObjectDefinition, "cannot use {name} in {place}, because it is not immutable");
        }
        Ok(expanded)
    }

    /// Refuses the mistakes in a default that the statement has written.
    pub(super) async fn check_new_default(&self, column: &Column) -> Result<()> {
        let Some(text) = &column.default else { return Ok(()) };
        check_syntax(text, "DEFAULT expression")?;
        if referenced_columns(text)?.iter().any(|name| self.table.column(name).is_some()) {
            fail!(FeatureNotSupported, "cannot use column reference in DEFAULT expression");
        }
        if !any_expr(&parse_expression(text)?, |part| matches!(part, Expr::BinaryOp { .. } | Expr::Collate { .. })) {
            return Ok(());
        }
        // Other errors do not count, because the default may call a sequence that this statement creates.
        let planning = self.context.plan_context();
        match self.plan_in(Arc::clone(&planning), &format!("SELECT ({text})"), &[]).await {
            Err(error) if planning.has_refused_mistake() => Err(error),
            Ok(planned)
                if column.data_type == model::DataType::Date
                    && planned.plan.schema().field(0).data_type().is_integer() =>
            {
                Err(crate::commands::mistakes::number_as_date_error(column))
            }
            _ => Ok(()),
        }
    }

    /// Checks that the default of `column`, if it is a constant, fits the column.
    pub(super) fn check_default(&self, column: &Column) -> Result<()> {
        let Some(text) = &column.default else { return Ok(()) };
        let precision = self.database.options.precision;
        let context = self.context.literal_context();
        syntax::insert::constant_array(&parse_expression(text)?, column, precision, &context).map(drop)
    }
}
