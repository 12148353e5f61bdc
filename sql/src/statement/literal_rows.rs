//! Keeps the result of a query as text, so that its values can become literals in other statements.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, TimeUnit};
use datafusion::execution::memory_pool::MemoryReservation;
use futures::TryStreamExt;
use model::Result;
use sql_context::error::from_datafusion;
use sql_functions::pg::casts::enums;
use sqlparser::ast::{self, Expr};
use syntax::build;
use syntax::pgtype::PgType;
use syntax::pgvalue::{ValueSettings, column_text};

use super::StatementContext;
use super::internal_queries::sql_type;
use crate::values::Rows;

pub(crate) type TextRow = Vec<Option<String>>;

/// The name and the type of a column of [`LiteralRows`].
#[derive(Clone)]
pub(crate) struct LiteralColumn {
    pub(crate) name: String,
    pg_type: PgType,
    enum_type: Option<String>,
    /// The Arrow type of a timestamp in nanoseconds, which no SQL type can keep.
    pub(crate) nanosecond_type: Option<String>,
}

impl LiteralColumn {
    pub(crate) fn new(name: &str, pg_type: PgType) -> Self {
        Self { name: name.to_owned(), pg_type, enum_type: None, nanosecond_type: None }
    }

    fn cast(&self, text: Expr) -> Expr {
        match &self.enum_type {
            Some(json) => build::call(enums::CAST, vec![build::cast(text, sql_type(self.pg_type)), build::text(json)]),
            None if let Some(name) = &self.nanosecond_type => build::call("arrow_cast", vec![text, build::text(name)]),
            None => build::cast(text, sql_type(self.pg_type)),
        }
    }

    pub(crate) fn to_literal(&self, text: Option<&str>) -> Expr {
        self.cast(text.map_or_else(build::null, build::text))
    }
}

/// A result in memory.
pub(crate) struct LiteralRows {
    pub(crate) columns: Vec<LiteralColumn>,
    pub(crate) rows: Vec<TextRow>,
    reserved: MemoryReservation,
}

impl LiteralRows {
    pub(crate) fn new(context: &StatementContext, columns: Vec<LiteralColumn>) -> Self {
        Self {
            columns,
            rows: Vec::new(),
            reserved: context.planner.memory().query_reservation("the intermediate results of the statement"),
        }
    }

    /// Reads a result in the default formats, which lose nothing and which every session can parse.
    pub(crate) async fn read(context: &StatementContext, rows: Rows) -> Result<Self> {
        Self::read_formatted(
            context,
            rows,
            ValueSettings { oid_names: context.value_settings().oid_names, ..Default::default() },
        )
        .await
    }

    pub(crate) async fn read_formatted(
        context: &StatementContext,
        rows: Rows,
        settings: ValueSettings,
    ) -> Result<Self> {
        let mut rows = rows.with_padding();
        let columns = rows.columns.iter().zip(rows.schema.fields()).map(|(column, field)| LiteralColumn {
            enum_type: field.metadata().get(enums::PG_ENUM).cloned(),
            nanosecond_type: matches!(field.data_type(), DataType::Timestamp(TimeUnit::Nanosecond, _))
                .then(|| field.data_type().to_string()),
            ..LiteralColumn::new(&column.name, column.pg_type)
        });
        let mut result = Self::new(context, columns.collect());
        let settings = Arc::new(settings);
        while let Some(batch) = rows.stream.try_next().await? {
            let mut texts = vec![TextRow::new(); batch.num_rows()];
            for (column, values) in result.columns.iter().zip(batch.columns()) {
                texts
                    .iter_mut()
                    .zip(&column_text(values, column.pg_type, &settings)?)
                    .for_each(|(row, text)| row.push(text.map(str::to_owned)));
            }
            result.extend(texts)?;
        }
        Ok(result)
    }

    pub(crate) fn extend(&mut self, rows: Vec<TextRow>) -> Result<()> {
        const VALUE_OVERHEAD_BYTES: usize = 64;
        let bytes = rows.iter().flatten().map(|text| VALUE_OVERHEAD_BYTES + text.as_ref().map_or(0, String::len)).sum();
        self.reserved.try_grow(bytes).map_err(from_datafusion)?;
        self.rows.extend(rows);
        Ok(())
    }

    /// Returns a query for these rows.
    pub(crate) fn to_query(&self) -> ast::Query {
        let nulls = [vec![None; self.columns.len()]];
        let rows = if self.rows.is_empty() { &nulls[..] } else { &self.rows };
        let convert = |text: &Option<String>| {
            text.as_deref().map_or_else(|| build::cast(build::null(), ast::DataType::Text), build::text)
        };
        let rows = rows.iter().map(|row| ast::Parens::with_empty_span(row.iter().map(convert).collect())).collect();
        let values = build::query_from_body(ast::SetExpr::Values(ast::Values {
            explicit_row: false,
            value_keyword: false,
            rows,
        }));
        let items = self.columns.iter().zip(1..).map(|(column, number)| {
            build::aliased_item(column.cast(build::column(&format!("column{number}"))), &column.name)
        });
        build::query(ast::Select {
            projection: items.collect(),
            from: build::from(build::derived(values, "rows")),
            selection: self.rows.is_empty().then(|| build::boolean(false)),
            ..build::empty_select()
        })
    }
}
