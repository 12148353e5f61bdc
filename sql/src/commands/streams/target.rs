//! Derives the super table that holds a stream's results, and the view that presents it as a materialized view.

use std::collections::HashMap;

use model::quote::double_quote;
use model::schema::definition::Total;
use model::schema::{COLUMN_NAME_BYTES, Column, Relation, RelationKind};
use model::stream::{StreamKind, Trigger};
use model::{ColumnId, DataType, Result, error, fail};
use sqlparser::ast::{OrderByKind, SelectItem};

use super::shape::QueryShape;
use super::source::{BoundSource, TABLE_NAME_TAG, column_name, plan, refuse};
use super::totals::Totals;
use crate::commands::ddl::column_types::type_rules;
use crate::commands::ddl::create_as::output_column_type;
use crate::statement::StatementContext;
use crate::statement::internal_queries::parse_internal_query;
use sql_functions::pg::casts::type_label::TypeLabel;
use sql_query::plan::PlannedQuery;
use syntax::parser::quote_if_needed;
use syntax::statement::streams::CreateStream;

/// The definition of a target.
pub(super) struct TargetSchema {
    pub(super) table: Relation,
    /// A query that returns the target's rows as the stream's query would.
    pub(super) view: String,
    /// The sums and averages of integers, by the names of their columns.
    pub(super) totals: HashMap<String, Total>,
}

impl TargetSchema {
    pub(super) async fn derive(
        context: &StatementContext,
        create: &CreateStream,
        source: &BoundSource,
        shape: &QueryShape,
        name: &str,
    ) -> Result<Self> {
        let planned = plan(context, shape.select.clone()).await?;
        if planned.columns.len() != shape.select.projection.len() {
            return Err(refuse("a function that returns several columns"));
        }
        if shape.columns.len() < 2 {
            fail!(InvalidTableDefinition, "the query must select a value besides its time and its grouping keys");
        }

        let shown = choose_names(create, source, shape, &planned)?;
        let stored = choose_stored_names(&shown, shape);
        let mut values: Vec<String> = stored.iter().map(|name| quote_if_needed(name)).collect();
        let totals = Totals::find(context, &shape.select, &planned).await;
        let mut table = Relation::new(name, RelationKind::Super);
        for at in shape.columns.iter().chain(&shape.tags) {
            let typed = totals.choose_plan(*at);
            let data_type = match choose_type(typed, *at, shape, &source.table)? {
                storable if storable.feature_level().is_none() => storable,
                _ if create.kind == StreamKind::View && shape.columns[1..].contains(at) => {
                    let name = sql_context::catalogs::names::format_type(typed.columns[*at].pg_type.oid, Some(-1));
                    values[*at] = format!("CAST({} AS {name})", values[*at]);
                    DataType::Text
                }
                DataType::Jsonb if shape.columns.contains(at) => DataType::Jsonb,
                _ => {
                    let output = &planned.columns[*at];
                    return Err(refuse(&format!("column \"{}\" of type {}", output.name, output.pg_type.name))
                        .with_hint("Cast it to a type that a time series can store, such as timestamptz or text."));
                }
            };
            if let Some(name) = find_enum_name(&planned, *at, source) {
                values[*at] = format!("{}::{name}", values[*at]);
            }
            let mut column = Column::new(table.next_column, &stored[*at], data_type);
            column.nullable = column.id != ColumnId::KEY;
            table.columns.push(column);
            table.next_column = table.next_column.next();
        }
        if let Some(key) = source.table.second_key().filter(|_| shape.windowing == super::shape::Windowing::None) {
            // The longest text leaves room for raising the length in the source.
            let data_type = if key.data_type.is_text() {
                DataType::Varchar(model::second_key::TEXT_BYTES_MAX)
            } else {
                key.data_type
            };
            table.columns[1] = Column { id: key.id, data_type, nullable: false, ..table.columns[1].clone() };
        }
        table.tags = table.columns.split_off(shape.columns.len());
        declare_tags(context, create, &mut table.tags)?;
        let items = values.into_iter().zip(&shown).take(shape.written_columns).map(|(value, shown)| {
            match quote_if_needed(shown) {
                shown if shown == value => value,
                shown => format!("{value} AS {shown}"),
            }
        });
        let order = describe_order(create, &source.planned).unwrap_or_default();
        let view = format!("SELECT {} FROM {}{order}", items.collect::<Vec<_>>().join(", "), quote_if_needed(name));
        let totals = stored.into_iter().enumerate().filter_map(|(at, name)| Some((name, totals.find_mark(at)?)));
        Ok(Self { view, totals: totals.collect(), table })
    }

    /// Checks that an existing table can be the target. Returns the index among the derived ones for each of its
    /// columns and tags. They are matched by name if the table has all the names, and otherwise by position.
    pub(super) fn match_columns(&self, existing: &Relation) -> Result<Vec<usize>> {
        let derived_columns: Vec<&Column> = self.table.columns.iter().chain(&self.table.tags).collect();
        let arrange = |found: &[Column], indices: std::ops::Range<usize>| {
            let by_name =
                found.iter().map(|column| indices.clone().find(|at| derived_columns[*at].name == column.name));
            by_name.collect::<Option<Vec<_>>>().unwrap_or_else(|| indices.collect())
        };
        let is_same = |a: DataType, b: DataType| a == b || b.widens_to(a) || (a.is_plain_text() && b.is_plain_text());
        let count = self.table.columns.len();
        if (count, self.table.tags.len()) == (existing.columns.len(), existing.tags.len()) {
            let order = [
                vec![0],
                arrange(&existing.columns[1..], 1..count),
                arrange(&existing.tags, count..derived_columns.len()),
            ]
            .concat();
            if existing.columns.iter().chain(&existing.tags).zip(&order).all(|(found, at)| {
                is_same(found.data_type, derived_columns[*at].data_type)
                    && (found.id == ColumnId::SECOND_KEY) == (derived_columns[*at].id == ColumnId::SECOND_KEY)
            }) {
                return Ok(order);
            }
        }
        let list = |columns: &[Column]| {
            columns.iter().map(|column| format!("{} {}", column.name, column.data_type)).collect::<Vec<_>>().join(", ")
        };
        Err(error!(DuplicateTable, "table \"{}\" already exists and does not match the query", existing.name)
            .with_detail(format!("The query needs ({}) TAGS ({}).", list(&self.table.columns), list(&self.table.tags))))
    }
}

/// Returns the qualified name of an output's type, if that is an enum.
fn find_enum_name(planned: &PlannedQuery, at: usize, source: &BoundSource) -> Option<String> {
    let field = Some(planned.plan.schema().field(at)).filter(|field| field.data_type().is_string())?;
    let TypeLabel::Enum(enum_type) = TypeLabel::from_field(field)? else { return None };
    let record = source.database.relations.get_by_series(&enum_type.series)?;
    Some([record.schema_name(), record.local_name()].map(double_quote).join("."))
}

/// Returns the ORDER BY clause of a view that only REFRESH changes, if all its keys are outputs.
fn describe_order(create: &CreateStream, planned: &PlannedQuery) -> Option<String> {
    let order =
        parse_internal_query(&create.query.text).ok().filter(|_| create.trigger == Some(Trigger::Manual))?.order_by?;
    let OrderByKind::Expressions(keys) = order.kind else { return None };
    let keys = keys.iter().map(|key| {
        let named = planned.columns.iter().position(|output| Some(&output.name) == column_name(&key.expr).as_ref());
        let position = named.map(|at| at + 1).or_else(|| key.expr.to_string().parse().ok())?;
        Some(format!("{position}{}", key.options))
    });
    Some(format!(" ORDER BY {}", keys.collect::<Option<Vec<_>>>()?.join(", ")))
}

/// Names the result's columns: by PostgreSQL's rules in a view, and otherwise by their text, as TDengine does.
fn choose_names(
    create: &CreateStream,
    source: &BoundSource,
    shape: &QueryShape,
    planned: &PlannedQuery,
) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for (at, item) in shape.select.projection.iter().enumerate() {
        names.push(match item {
            SelectItem::UnnamedExpr(expr) if create.kind != StreamKind::View => {
                let text = column_name(expr).unwrap_or_else(|| expr.to_string().to_ascii_lowercase());
                if text.len() <= COLUMN_NAME_BYTES { text } else { format!("column{}", at + 1) }
            }
            _ => source.planned.columns.get(at).unwrap_or(&planned.columns[at]).name.clone(),
        });
    }
    let is_table_order = create.kind != StreamKind::View && create.columns.len() == shape.columns.len();
    if !is_table_order && create.columns.len() > shape.written_columns {
        fail!(SyntaxError, "too many column names were specified");
    }
    for (at, name) in create.columns.iter().enumerate() {
        names[if is_table_order { shape.columns[at] } else { at }].clone_from(name);
    }
    Ok(names)
}

fn choose_stored_names(shown: &[String], shape: &QueryShape) -> Vec<String> {
    let mut stored: Vec<String> = Vec::new();
    for (at, name) in shown.iter().enumerate() {
        let name = if name == "tbname" { TABLE_NAME_TAG } else { name };
        let is_taken = at >= shape.written_columns && stored.iter().any(|other| other == name);
        stored.push(if is_taken { format!("_key{at}") } else { name.to_owned() });
    }
    stored
}

/// Applies the TAGS clause: by position if it has all grouping keys, and otherwise by name.
fn declare_tags(context: &StatementContext, create: &CreateStream, tags: &mut [Column]) -> Result<()> {
    for (position, (name, data_type)) in create.tags.iter().enumerate() {
        let name = if name == "tbname" { TABLE_NAME_TAG } else { name };
        let found =
            if create.tags.len() == tags.len() { Some(position) } else { tags.iter().position(|tag| tag.name == name) };
        let Some(at) = found else {
            fail!(
                InvalidTableDefinition,
                "TAGS must have one tag for each of the {} grouping keys, or use their names",
                tags.len()
            );
        };
        tags[at] = Column::new(tags[at].id, name, type_rules(context, RelationKind::Super).resolve_tag(*data_type)?);
    }
    Ok(())
}

pub(super) fn choose_type(
    planned: &PlannedQuery,
    at: usize,
    shape: &QueryShape,
    source: &Relation,
) -> Result<DataType> {
    let copied = shape
        .source_column(at)
        .and_then(|name| source.column(&name).or(source.tag(&name)))
        .map(|column| column.data_type);
    // Texts get no length, so that the source's can be raised.
    if let Some(data_type) = copied.filter(|data_type| !data_type.is_text()) {
        return Ok(data_type);
    }
    let output = &planned.columns[at];
    match output_column_type(output.pg_type, planned.plan.schema().field(at).data_type())? {
        DataType::TimestampTz(_) => Ok(DataType::Timestamp),
        other => Ok(other),
    }
}
