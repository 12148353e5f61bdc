//! Timestamp parameters that consist only of digits. They are read as ticks, like such a string in an INSERT or in a
//! comparison with a timestamp. Words such as `today` are converted here too.

use std::collections::HashSet;
use std::ops::ControlFlow;

use chrono::{DateTime, SecondsFormat};
use datafusion::common::ScalarValue;
use model::{Precision, Result, error};

use crate::statement::StatementContext;
use crate::statement::internal_queries::parse_internal_query;
use crate::statement::plan_cache::reuse::PreparedStatement;
use crate::values::Parameter;
use sql_query::tables::names::{CatalogMatch, ResolvedTable, lookup_in_catalog};
use syntax::pgtype::PgType;
use syntax::pgvalue::ValueSettings;
use syntax::statement::{InsertSource, Statement};

/// Rewrites timestamp parameters given as epoch integers in the database's precision, such as `1700000000000`, as
/// date and time text. Digits that PostgreSQL reads as a date, such as `20240101`, stay as they are.
pub(super) fn convert_tick_parameters(
    context: &StatementContext,
    prepared: &PreparedStatement,
    parameters: &mut [Parameter],
) -> Result<()> {
    for (parameter, pg_type) in parameters.iter_mut().zip(&prepared.parameters) {
        convert_time_word(context, parameter, *pg_type)?;
        let (PgType::TIMESTAMPTZ, false, Some(text)) = (*pg_type, parameter.binary, &parameter.value) else {
            continue;
        };
        if !text.strip_prefix(b"-").unwrap_or(text).iter().all(u8::is_ascii_digit) {
            continue;
        }
        let precisions = precisions_read_by(context, &prepared.parsed.statement)?;
        let Some(precision) = precisions.first().copied() else { continue };
        let Err(no_date) = syntax::pgvalue::decode(*pg_type, false, text, &context.value_settings()) else { continue };
        if precisions.iter().any(|other| *other != precision) {
            return Err(error!(
                FeatureNotSupported,
                "a timestamp parameter cannot be given as an integer when the statement uses databases \
                     of different PRECISION"
            )
            .with_hint("Send the timestamp as a date and time."));
        }
        let ticks =
            syntax::literal::parse_timestamp(&String::from_utf8_lossy(text), precision, &context.literal_context())?;
        let per_second = precision.ticks_per_second();
        let nanos = ticks.rem_euclid(per_second) * precision.nanos_per_tick();
        let time = DateTime::from_timestamp(ticks.div_euclid(per_second), nanos as u32).ok_or(no_date)?;
        let text = time.to_rfc3339_opts(SecondsFormat::AutoSi, true);
        parameter.value = Some(text.trim_start_matches('+').to_owned().into());
    }
    Ok(())
}

/// Rewrites a date or time that is given as `now`, `today`, `tomorrow` or `yesterday`.
fn convert_time_word(context: &StatementContext, parameter: &mut Parameter, pg_type: PgType) -> Result<()> {
    let is_time = matches!(pg_type, PgType::TIMESTAMPTZ | PgType::TIMESTAMP | PgType::DATE) && !parameter.binary;
    let Some(text) = parameter.value.as_ref().filter(|_| is_time) else { return Ok(()) };
    let words = ["now", "today", "tomorrow", "yesterday"];
    let Some(word) = words.iter().find(|word| text.trim_ascii().eq_ignore_ascii_case(word.as_bytes())) else {
        return Ok(());
    };

    // The types without a zone ignore the offset.
    let micros = sql_query::plan::coerce::parse_instant(word, &context.committed_context())? / 1000;
    let instant = ScalarValue::TimestampMicrosecond(Some(micros as i64), Some("UTC".into()));
    let settings = ValueSettings { time_zone: context.settings().zone(), ..ValueSettings::default() };
    parameter.value = syntax::pgvalue::scalar_text(&instant, &settings.into())?.map(Into::into);
    Ok(())
}

/// Returns the unit of numbers (ms, us or ns) for each table that a statement reads, including the tables behind
/// views.
fn precisions_read_by(context: &StatementContext, statement: &Statement) -> Result<Vec<Precision>> {
    let names = match statement {
        Statement::Query(query) | Statement::Declare { query, .. } => table_names(query),
        Statement::Explain { statement, .. } => return precisions_read_by(context, statement),
        Statement::Modify(modification) => {
            let table = &modification.table.name;
            let target = table.qualifier.iter().chain([&table.name]).cloned().collect();
            modification.sources.iter().flat_map(table_names).chain([target]).collect()
        }
        Statement::Insert(insert) => match &insert.targets[0].source {
            InsertSource::Query(query) => table_names(query),
            _ => Vec::new(),
        },
        _ => Vec::new(),
    };
    let catalog = context.plane().catalog();
    let own_path = context.search_path();
    let view_path = context.search_path().for_views();
    let mut pending: Vec<_> = names.into_iter().map(|name| (context.database.clone(), &own_path, name)).collect();
    let mut precisions = Vec::new();
    let mut seen = HashSet::new();
    while let Some((current, path, parts)) = pending.pop() {
        let database = match lookup_in_catalog(&catalog, &current, &parts, path)? {
            CatalogMatch::View(database, view) => {
                if seen.insert(view.suid) {
                    let names = table_names(&*parse_internal_query(&view.query)?);
                    pending.extend(names.into_iter().map(|name| (database.name.clone(), &view_path, name)));
                }
                continue;
            }
            CatalogMatch::Table(ResolvedTable::Relation(database, _)) => database.name.clone(),
            CatalogMatch::MayBeChild(database, _) => database,
            _ => current,
        };
        precisions.extend(catalog.database(&database).map(|database| database.options.precision.number_unit()));
    }
    Ok(precisions)
}

fn table_names(query: &impl syntax::visit::Visit) -> Vec<Vec<String>> {
    let mut names = Vec::new();
    let _ = syntax::visit::visit_relations(query, |name| {
        names.push(syntax::build::fold_name_parts(name));
        ControlFlow::<()>::Continue(())
    });
    names
}
