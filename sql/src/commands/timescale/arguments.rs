//! Evaluates the arguments of a procedure.

use std::collections::HashMap;

use datafusion::common::ScalarValue;
use model::quote::quote_standard_literal;
use model::schema::Relation;
use model::{Result, error, fail};
use sqlparser::ast::{DataType, Expr};
use syntax::build;
use syntax::statement::TableName;
use syntax::statement::definitions::ProcedureCall;

use crate::commands::streams::evaluate;
use crate::statement::StatementContext;
use crate::statement::internal_queries::inline_parameters;
use crate::values::BoundParameters;

pub(super) const INTERVAL: DataType = DataType::Interval { fields: None, precision: None };

/// The arguments of a call by parameter. An omitted one is NULL.
pub(super) struct Arguments(HashMap<&'static str, Expr>);

impl Arguments {
    pub(super) fn bind(context: &StatementContext, call: &ProcedureCall, bound: &BoundParameters<'_>) -> Result<Self> {
        call.arguments
            .iter()
            .map(|(name, value)| Ok((*name, inline_parameters(context, value.clone(), bound)?)))
            .collect::<Result<_>>()
            .map(Self)
    }

    async fn cast(&self, context: &StatementContext, name: &str, data_type: DataType) -> Result<ScalarValue> {
        let Some(value) = self.0.get(name) else { return Ok(ScalarValue::Null) };
        evaluate(context, build::cast(value.clone(), data_type)).await
    }

    pub(super) async fn required_text(&self, context: &StatementContext, name: &str) -> Result<String> {
        let text = self.cast(context, name, DataType::Text).await?.try_as_str().flatten().map(str::to_owned);
        text.ok_or_else(|| error!(InvalidParameterValue, "argument {name} is missing"))
    }

    /// Returns a value of any type as text in the default style.
    pub(super) async fn text(&self, context: &StatementContext, name: &str) -> Result<Option<String>> {
        let Some(value) = self.0.get(name) else { return Ok(None) };
        syntax::pgvalue::scalar_text(&evaluate(context, value.clone()).await?, &Default::default())
    }

    pub(super) async fn table(&self, context: &StatementContext) -> Result<TableName> {
        let text = self.required_text(context, "relation").await?;
        let mut qualifier = sql_context::catalogs::names::parse_ident(&text)
            .ok_or_else(|| error!(InvalidName, "invalid name syntax"))?;
        Ok(TableName { name: qualifier.pop().unwrap_or_default(), qualifier, position: 1 })
    }

    pub(super) async fn flag(&self, context: &StatementContext, name: &str) -> Result<bool> {
        Ok(self.cast(context, name, DataType::Boolean).await? == ScalarValue::from(true))
    }

    /// Returns an interval in the default style, which every session can read.
    pub(super) async fn interval(&self, context: &StatementContext, name: &str) -> Result<Option<String>> {
        if let Some(value) = self.0.get(name)
            && evaluate(context, value.clone()).await?.data_type().is_numeric()
        {
            fail!(InvalidParameterValue, "{name} must be an interval");
        }
        syntax::pgvalue::scalar_text(&self.cast(context, name, INTERVAL).await?, &Default::default())
    }

    pub(super) async fn milliseconds(&self, context: &StatementContext, name: &str) -> Result<Option<u64>> {
        let ScalarValue::IntervalMonthDayNano(Some(length)) = self.cast(context, name, INTERVAL).await? else {
            return Ok(None);
        };
        match (i64::from(length.months) * 30 + i64::from(length.days)) * 86_400_000 + length.nanoseconds / 1_000_000 {
            milliseconds @ 1.. => Ok(Some(milliseconds.unsigned_abs())),
            _ => fail!(InvalidParameterValue, "{name} must be positive"),
        }
    }

    /// Returns the SQL for two optional bounds, each given as a time or as an interval before the present.
    /// The bounds of an integer time column are plain numbers.
    pub(super) async fn time_range(
        &self,
        context: &StatementContext,
        table: &Relation,
        names: [&str; 2],
    ) -> Result<[Option<String>; 2]> {
        let mut range = [None, None];
        let is_integer = table.time_column().is_some_and(|time| time.data_type.is_integer());
        for (bound, name) in range.iter_mut().zip(names) {
            let value = evaluate(context, self.0.get(name).cloned().unwrap_or_else(build::null)).await?;
            let text =
                syntax::pgvalue::scalar_text(&value, &Default::default())?.map(|text| quote_standard_literal(&text));
            *bound = match value {
                _ if is_integer && !value.is_null() => match value.to_string().parse::<i64>() {
                    Ok(number) if value.data_type().is_numeric() || value.data_type().is_string() => {
                        Some(number.to_string())
                    }
                    _ => fail!(InvalidParameterValue, "{name} must be an integer"),
                },
                ScalarValue::IntervalMonthDayNano(_) => text.map(|text| format!("now() - {text}::interval")),
                _ if value.data_type().is_numeric() => {
                    fail!(InvalidParameterValue, "{name} must be a time or an interval")
                }
                _ => text.map(|text| format!("{text}::timestamptz")),
            };
        }
        Ok(range)
    }
}
