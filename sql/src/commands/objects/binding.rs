//! Fixes the meaning of SQL that is about to be stored, so that it does not depend on the session that runs it.
//!
//! Names get their schemas, and times their offsets. Both stay plain text, which every version can read.

use std::collections::{HashMap, HashSet};

use model::Result;
use model::catalog::Database;
use model::schema::definition::DIALECT_SETTINGS;
use model::schema::namespace::is_temporary_schema;
use model::schema::property::Property;
use model::schema::sequence::sequence_reference;
use sql_context::catalogs::namespaces::find_sequence;
use sql_context::catalogs::pg::user_objects::resolve_mention;
use sql_query::plan::PlannedQuery;
use syntax::parser::{map_sequence_names, map_string_literals, mentions, parse_expression};
use syntax::pgtype::PgType;
use syntax::pgvalue::{TimeZone, ValueSettings, decode, scalar_text};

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
        let own = find_sequence(&catalogs, name).ok().filter(|own| {
            database.relations.get_by_suid(own.relation.suid).is_some()
                && !is_temporary_schema(own.relation.schema_name())
        });
        Ok(own.map(|sequence| sequence_reference(&sequence.name)))
    })
}

/// Returns the property that records the session's dialect, unless an older dnode could not store it.
pub(super) fn bind_dialect(context: &StatementContext, database: &Database) -> Option<Property> {
    let settings = context.settings();
    let dialect = Property::Dialect(DIALECT_SETTINGS.map(|name| settings.get(name).unwrap_or_default().to_owned()));
    (dialect.level() <= context.plane().catalog().database_level(database.id)).then_some(dialect)
}

/// Converts a time without a zone, or an array of them, from the session's zone to UTC. Returns `None` for any
/// other text.
pub(crate) fn convert_to_utc(context: &StatementContext, text: &str) -> Option<String> {
    let pg_type = if text.starts_with('{') { PgType::TIMESTAMPTZ.array_type()? } else { PgType::TIMESTAMPTZ };
    let read = |time_zone| {
        let settings = ValueSettings { time_zone, ..context.value_settings() };
        decode(pg_type, false, text.as_bytes(), &settings).ok()
    };
    // Words such as `today` are meant to move.
    if !text.contains(|letter: char| letter.is_ascii_digit())
        || read(TimeZone::UTC)? == read(TimeZone::parse("Asia/Tokyo").ok()?)?
    {
        return None;
    }
    scalar_text(&read(context.settings().zone())?, &Default::default()).ok()?
}

/// Converts the times in a default to UTC. `is_instant` tells whether its column or parameter is a `timestamptz`.
pub(super) fn bind_default(context: &StatementContext, text: &str, is_instant: bool) -> Result<String> {
    let is_literal = is_instant && matches!(parse_expression(text), Ok(sqlparser::ast::Expr::Value(_)));
    map_string_literals(text, |literal, has_cast| convert_to_utc(context, literal).filter(|_| has_cast || is_literal))
}

/// Finds the strings in a text that are times in the session's zone, and converts them to UTC.
///
/// Only the planner knows the type of a string, and its plan has no positions. It therefore plans a copy of the text in
/// which equal strings differ by trailing spaces, and reports those that it has read as times.
pub(crate) struct TimeBinder<'a> {
    pub(crate) context: &'a StatementContext,
    pub(crate) text: &'a str,
}

impl TimeBinder<'_> {
    /// Returns the copy to plan with findings, or `None` if no string can be such a time.
    pub(crate) fn make_probe(&self) -> Result<Option<String>> {
        Ok(Some(self.map_times(|padded, _, _| Some(padded))?).filter(|probe| probe != self.text))
    }

    /// Returns the text to store. Without the plan of the copy, it converts only the strings that have a cast.
    pub(crate) fn finish(&self, probe: Option<PlannedQuery>) -> Result<String> {
        let times: HashSet<String> = probe.map(|planned| planned.context.take_findings().times).unwrap_or_default();
        let is_array =
            |text: &str| text.starts_with('{') && text.split(['{', ',', '"', '}']).any(|part| times.contains(part));
        self.map_times(|padded, utc, has_cast| {
            (has_cast || times.contains(&padded) || is_array(&padded)).then_some(utc)
        })
    }

    fn map_times(&self, replace: impl Fn(String, String, bool) -> Option<String>) -> Result<String> {
        let mut counts: HashMap<String, usize> = HashMap::new();
        map_string_literals(self.text, |literal, has_cast| {
            let (utc, literal) = (convert_to_utc(self.context, literal)?, literal.trim_end());
            let count = counts.entry(literal.to_owned()).or_default();
            *count += 1;
            replace(literal.to_owned() + &" ".repeat(*count), utc, has_cast)
        })
    }
}
