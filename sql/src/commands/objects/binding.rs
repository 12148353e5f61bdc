//! Fixes the meaning of SQL that is about to be stored, so that it does not depend on the session that runs it.
//!
//! Names get their schemas, and times their offsets. Both stay plain text, which every version can read.

use std::collections::HashMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use futures::future::BoxFuture;
use model::Result;
use model::catalog::Database;
use model::schema::definition::DIALECT_SETTINGS;
use model::schema::namespace::is_temporary_schema;
use model::schema::property::Property;
use model::schema::sequence::sequence_reference;
use sql_context::catalogs::namespaces::find_sequence;
use sql_context::catalogs::pg::user_objects::resolve_mention;
use sql_query::plan::PlannedQuery;
use sqlparser::ast::Expr;
use syntax::parser::{map_sequence_names, map_string_literals, mentions, parse_expression};
use syntax::pgtype::PgType;
use syntax::pgvalue::range::RangeText;
use syntax::pgvalue::{DateOrder, TimeZone, ValueSettings, decode, scalar_text};
use syntax::visit::{Visit, Visitor};

use crate::statement::StatementContext;

/// Adds their schemas to functions and enums.
pub(super) fn bind_names(context: &StatementContext, database: &Database, text: &mut String) {
    let path = context.search_path();
    let find_schema =
        |kind, parts: &[String]| Some(resolve_mention(database, &path, kind, parts).pop()?.schema_name().to_owned());
    if let Ok(bound) = mentions::qualify(text, find_schema) {
        *text = bound;
    }
}

/// Names the sequences of `database` by their schemas alone, so that a restored copy uses its own.
pub(super) fn bind_own_sequences(context: &StatementContext, database: &Database, text: &str) -> Result<String> {
    let catalogs = context.catalog_context();
    map_sequence_names(text, |name| {
        let sequence = find_sequence(&catalogs, name).ok().filter(|sequence| {
            database.relations.get_by_suid(sequence.relation.suid).is_some()
                && !is_temporary_schema(sequence.relation.schema_name())
        });
        Ok(sequence.map(|sequence| sequence_reference(&sequence.name)))
    })
}

/// Returns the property that records the session's dialect.
pub(super) fn bind_dialect(context: &StatementContext) -> Property {
    let settings = context.settings();
    Property::Dialect(DIALECT_SETTINGS.map(|name| settings.get(name).unwrap_or_default().to_owned()))
}

/// Returns a spelling of a date or time, or of an array or range of them, that every session reads as this one reads
/// `text`. Returns `None` if `text` is such a spelling already, or is not of this type.
pub(crate) fn bind_time(context: &StatementContext, text: &str, pg_type: PgType) -> Option<String> {
    if let Some(bound_type) = pg_type.range_bound() {
        let bounds = RangeText::parse(text).ok()?.map_bounds(|bound| bind_time(context, bound, bound_type));
        return Some(bounds.to_string());
    }
    let pg_type = if text.starts_with('{') { pg_type.array_type()? } else { pg_type };
    let settings = context.value_settings();
    let read = |time_zone, date_order| {
        decode(pg_type, false, text.as_bytes(), &ValueSettings { time_zone, date_order, ..settings.clone() }).ok()
    };
    // Words such as `today` are meant to move.
    if !text.contains(|letter: char| letter.is_ascii_digit())
        || read(TimeZone::UTC, DateOrder::Mdy) == read(TimeZone::parse("Asia/Tokyo").ok()?, DateOrder::Dmy)
    {
        return None;
    }
    scalar_text(&read(settings.time_zone, settings.date_order)?, &Default::default()).ok()?
}

/// Returns the type of date or timestamp that `pg_type` is, or of which it is an array.
pub(super) fn find_time_type(pg_type: PgType) -> Option<PgType> {
    [PgType::TIMESTAMPTZ, PgType::TIMESTAMP, PgType::DATE]
        .into_iter()
        .find(|time| [pg_type.oid, pg_type.element].contains(&time.oid))
}

/// Binds the times in a default. `time_type` is what [`find_time_type`] returns for its column or parameter.
pub(super) fn bind_default(context: &StatementContext, text: &str, time_type: Option<PgType>) -> Result<String> {
    let results = parse_expression(text).map(|default| list_result_positions(&default)).unwrap_or_default();
    map_string_literals(text, |literal, place| {
        let inherited = time_type.filter(|_| results.contains(&place.position));
        bind_time(context, literal, place.time_type.or(inherited)?)
    })
}

/// Returns the positions of the strings that may become the value of `expr`, and so have its type.
fn list_result_positions(expr: &Expr) -> Vec<u32> {
    let results = match expr {
        Expr::Value(value) => return vec![value.span.start.column as u32],
        Expr::Nested(inner) => vec![&**inner],
        Expr::Array(array) => array.elem.iter().collect(),
        Expr::Case { conditions, else_result, .. } => {
            conditions.iter().map(|branch| &branch.result).chain(else_result.as_deref()).collect()
        }
        Expr::Function(call) => sql_query::compat::signatures::list_result_arguments(call),
        _ => Vec::new(),
    };
    results.into_iter().flat_map(list_result_positions).collect()
}

/// Binds the strings in a query or expression that are dates or times.
///
/// Only the planner knows the type of a string, and its plan has no positions. So `plan` is given a *probe*, which is a
/// copy of the text in which equal strings differ by trailing spaces. Its findings name those that were read as times.
pub(crate) async fn bind_times<'a>(
    context: &StatementContext,
    text: &str,
    plan: impl Fn(String) -> BoxFuture<'a, Result<PlannedQuery>>,
) -> Result<String> {
    // GROUP BY and DISTINCT must match the select list, so the second probe pads repeated expressions alike.
    for are_repeats_alike in [false, true] {
        let parents = if are_repeats_alike { list_parents(text) } else { HashMap::new() };
        let padded = pad_times(context, text, &parents)?;
        if padded.is_empty() {
            return bind_found_times(context, text, &padded, &HashMap::new());
        }
        let probe = map_string_literals(text, |_, place| padded.get(&place.position).cloned())?;
        if let Ok(planned) = plan(probe).await {
            return bind_found_times(context, text, &padded, &planned.context.take_findings().times);
        }
    }
    Err(model::error!(FeatureNotSupported, "cannot tell which strings are times in the session's zone")
        .with_hint("Give each time an offset or a cast."))
}

/// Returns the padded form of each string that may be a time and has no cast, by position.
fn pad_times(context: &StatementContext, text: &str, parents: &HashMap<u32, Arc<str>>) -> Result<HashMap<u32, String>> {
    let mut spaces: HashMap<String, HashMap<Arc<str>, usize>> = HashMap::new();
    let mut padded = HashMap::new();
    map_string_literals(text, |literal, place| {
        bind_time(context, literal, PgType::TIMESTAMPTZ).filter(|_| place.time_type.is_none())?;
        let literal = literal.trim_end();
        let group = parents.get(&place.position).cloned().unwrap_or_else(|| place.position.to_string().into());
        let groups = spaces.entry(literal.to_owned()).or_default();
        let next = groups.len() + 1;
        padded.insert(place.position, literal.to_owned() + &" ".repeat(*groups.entry(group).or_insert(next)));
        None
    })?;
    Ok(padded)
}

fn bind_found_times(
    context: &StatementContext,
    text: &str,
    padded: &HashMap<u32, String>,
    found: &HashMap<String, PgType>,
) -> Result<String> {
    let find_type = |position: u32| {
        let probed = padded.get(&position)?;
        let elements = probed.split(['{', ',', '"', '}']).filter(|_| probed.starts_with('{'));
        [probed.as_str()].into_iter().chain(elements).find_map(|time| found.get(time).copied())
    };
    map_string_literals(text, |literal, place| {
        bind_time(context, literal, place.time_type.or_else(|| find_type(place.position))?)
    })
}

/// Returns the text of the expression around each string, by the position of the string.
fn list_parents(text: &str) -> HashMap<u32, Arc<str>> {
    let mut finder = ParentFinder::default();
    if let Ok(tree) = parse_expression(&format!("({text}\n)")) {
        let _ = tree.visit(&mut finder);
    }
    finder.parents
}

#[derive(Default)]
struct ParentFinder {
    /// For each expression that is being visited, the positions of the strings among its operands.
    strings: Vec<Vec<u32>>,
    parents: HashMap<u32, Arc<str>>,
}

impl Visitor for ParentFinder {
    type Break = ();

    fn pre_visit_expr(&mut self, _: &Expr) -> ControlFlow<()> {
        self.strings.push(Vec::new());
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &Expr) -> ControlFlow<()> {
        let operands = self.strings.pop().unwrap_or_default();
        if let (Expr::Value(value), Some(siblings)) = (expr, self.strings.last_mut()) {
            // The text was parsed with a parenthesis before it.
            siblings.push((value.span.start.column as u32).saturating_sub(1));
        } else if !operands.is_empty() {
            let parent: Arc<str> = expr.to_string().to_lowercase().into();
            self.parents.extend(operands.into_iter().map(|position| (position, Arc::clone(&parent))));
        }
        ControlFlow::Continue(())
    }
}
