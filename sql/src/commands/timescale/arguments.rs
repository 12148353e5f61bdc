//! Evaluates the arguments of a procedure.

use std::collections::BTreeMap;

use datafusion::common::ScalarValue;
use model::quote::quote_standard_literal;
use model::schema::Relation;
use model::{Result, error, fail};
use sqlparser::ast::{DataType, Expr, Function};
use syntax::build;
use syntax::parser::list_arguments;
use syntax::statement::TableName;
use syntax::statement::procedures::Procedure;

use crate::commands::streams::{evaluate, evaluate_time};
use crate::statement::StatementContext;

pub(super) const INTERVAL: DataType = DataType::Interval { fields: None, precision: None };

/// The arguments of a call by parameter. An omitted one is NULL.
#[derive(Clone)]
pub(super) struct Arguments(pub(super) BTreeMap<&'static str, Expr>);

impl Arguments {
    pub(super) fn bind(Procedure { name, parameters, .. }: Procedure, call: &Function) -> Result<Self> {
        let listed = list_arguments(call).filter(|_| call.over.is_none());
        let listed = listed.ok_or_else(|| error!(WrongObjectType, "{name} is not an aggregate or window function"))?;

        let mut positions: Vec<_> = parameters.split(' ').collect();
        let mut arguments = BTreeMap::new();
        for (at, (given_name, mut value)) in listed.into_iter().enumerate() {
            let parameter = match given_name.as_deref() {
                None => positions.get(at).copied(),
                // These are other names for the first two parameters.
                Some("hypertable" | "continuous_aggregate" | "uncompressed_chunk") => positions.first().copied(),
                Some("dimension") => positions.get(1).copied(),
                Some(given_name) => parameters.split(' ').find(|parameter| *parameter == given_name),
            };
            let Some(parameter) = parameter else {
                fail!(
                    FeatureNotSupported,
                    "argument {} of {name} is not supported",
                    given_name.unwrap_or_else(|| (at + 1).to_string())
                )
            };

            // A dimension such as `by_range('time', size)` stands for its column and its size. The parameters that it
            // replaces no longer have a position.
            if let Expr::Function(dimension) = &value
                && let Some(kind @ ("by_range" | "by_hash")) = build::fold_name_parts(&dimension.name).pop().as_deref()
                && let Some([(_, column), size @ ..]) = list_arguments(dimension).as_deref()
            {
                let parameter = if kind == "by_hash" { "number_partitions" } else { "chunk_time_interval" };
                let size = size.first().filter(|(name, _)| name.as_deref() != Some("partition_func"));
                arguments.extend(size.map(|(_, size)| (parameter, size.clone())));
                positions.retain(|other| {
                    !matches!(*other, "partitioning_column" | "number_partitions" | "chunk_time_interval")
                });
                value = column.clone();
            }

            let value = match (parameter, value) {
                // A chunk is not a table.
                ("chunk", Expr::Cast { expr, data_type: DataType::Regclass, .. }) => *expr,
                ("job_id" | "max_retries", value) => build::cast(value, DataType::Int(None)),
                (_, value) => value,
            };
            arguments.insert(parameter, value);
        }
        Ok(Self(arguments))
    }

    /// Returns the values of some keys in the JSON object `config`, as arguments.
    pub(super) fn unpack_config(&self, keys: impl Iterator<Item = &'static str>) -> Self {
        let config = build::cast(self.0.get("config").cloned().unwrap_or_else(build::null), DataType::JSONB);
        Self(
            keys.map(|key| (key, build::call("jsonb_extract_path_text", vec![config.clone(), build::text(key)])))
                .collect(),
        )
    }

    pub(super) async fn integer(&self, context: &StatementContext, name: &str) -> Result<Option<i64>> {
        Ok(self.cast(context, name, DataType::BigInt(None)).await?.try_into().ok())
    }

    /// Returns a time in milliseconds since the epoch.
    pub(super) async fn time(&self, context: &StatementContext, name: &str) -> Result<Option<i64>> {
        evaluate_time(context, self.0.get(name), model::Precision::Milli).await
    }

    pub(super) async fn optional_flag(&self, context: &StatementContext, name: &str) -> Result<Option<bool>> {
        Ok(self.cast(context, name, DataType::Boolean).await?.try_into().ok())
    }

    /// Returns the length of an interval that consists only of months, and otherwise 0.
    pub(super) async fn months(&self, context: &StatementContext, name: &str) -> Result<u32> {
        Ok(match self.cast(context, name, INTERVAL).await? {
            ScalarValue::IntervalMonthDayNano(Some(length)) if (length.days, length.nanoseconds) == (0, 0) => {
                length.months.unsigned_abs()
            }
            _ => 0,
        })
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
        Ok(self.optional_flag(context, name).await? == Some(true))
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
            0 if name == "max_runtime" => Ok(Some(0)),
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
