//! Regular expression functions, such as `regexp_replace`, `regexp_match` and `substring(text from pattern)`.

mod ambiguity;
mod automaton;
pub(super) mod like;
mod long_search;
pub(crate) mod pattern;
pub(crate) mod regex_translate;
pub(crate) mod similar;
mod subpattern;

use std::rc::Rc;
use std::sync::{Arc, LazyLock};

use arrow::array::{Array, ArrayRef, AsArray, BooleanBuilder, ListBuilder, StringArray, StringBuilder};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::{Result, plan_err};
use datafusion::logical_expr::ScalarUDF;
use model::error;

use super::batch_function::BatchFunction;
use super::scalar::{Cell, RowFunction, text};
use pattern::{Match, MatchDetail, Pattern};
use regex_translate::compile_regex;
use sql_context::catalogs::relations::field;
use sql_context::error::to_datafusion;
use sql_context::memory::query_context::check_cancelled;
use syntax::pgtype::PgType;

/// Returns the regular expression functions.
pub(super) fn functions() -> Vec<ScalarUDF> {
    row_functions().into_iter().map(RowFunction::udf).chain(batch_functions()).collect()
}

/// Returns the functions that are evaluated one row at a time.
fn row_functions() -> Vec<RowFunction> {
    vec![
        RowFunction::new("regexp_replace", "ttt?aaa", PgType::TEXT, |call, args| {
            // The fourth argument is either the start position or the flags.
            let has_start = call.fields.get(3).is_some_and(|argument| argument.data_type().is_integer());
            let (start, nth, flags) =
                if has_start { (args.get(3), args.get(4), args.get(5)) } else { (None, None, args.get(3)) };
            let flags = flags.map_or(Ok(""), text)?;
            // Match number 0 stands for all matches.
            let nth = if nth.is_none() && flags.contains('g') { 0 } else { integer_parameter(nth, "n", 1)? };
            let regex = compile_regex(text(&args[1])?, &flags.replace('g', "")).map_err(to_datafusion)?;
            Ok(Cell::Text(replace_matches(
                &regex,
                text(&args[0])?,
                text(&args[2])?,
                integer_parameter(start, "start", 1)?,
                nth,
            )?))
        }),
        RowFunction::new("regexp_count", "tt?at", PgType::INT4, |_, args| {
            let regex = compile_argument("regexp_count", &args[1], args.get(3))?;
            let subject = text(&args[0])?;
            let start = byte_offset(subject, integer_parameter(args.get(2), "start", 1)?);
            let mut matches = regex.find_matches(subject, start, MatchDetail::Span);
            Ok(Cell::Int(matches.try_fold(0, |count, found| found.map(|_| count + 1))?))
        }),
        RowFunction::new("regexp_instr", "tt?aaata", PgType::INT4, |_, args| {
            let subject = text(&args[0])?;
            let found = find_nth_match(
                &*compile_argument("regexp_instr", &args[1], args.get(5))?,
                subject,
                [args.get(2), args.get(3), args.get(6)],
            )?;
            let end_option = integer_parameter(args.get(4), "endoption", 0)?;
            let position = |(from, to): (usize, usize)| {
                subject[..if end_option == 0 { from } else { to }].chars().count() as i64 + 1
            };
            Ok(Cell::Int(found.map_or(0, position)))
        }),
        RowFunction::new("regexp_substr", "tt?aata", PgType::TEXT, |_, args| {
            let subject = text(&args[0])?;
            let regex = compile_argument("regexp_substr", &args[1], args.get(4))?;
            let found = find_nth_match(&regex, subject, [args.get(2), args.get(3), args.get(5)])?;
            Ok(found.map_or(Cell::Null, |(from, to)| subject[from..to].into()))
        }),
        RowFunction::new("pg_substring", "tt", PgType::TEXT, |_, args| {
            let subject = text(&args[0])?;
            let regex = compile_regex(text(&args[1])?, "").map_err(to_datafusion)?;
            let found = regex.find_matches(subject, 0, MatchDetail::Groups).next().transpose()?;
            Ok(found.and_then(|found| found.list_results().next()?).map_or(Cell::Null, Cell::from))
        }),
    ]
}

/// Returns the functions that are evaluated on whole batches.
fn batch_functions() -> Vec<ScalarUDF> {
    vec![
        regexp_like_function().as_ref().clone(),
        BatchFunction::udf("regexp_match", texts_type, |_, args, count, _| {
            build_lists(args, count, |regex, given, flags, out| {
                reject_global_flag("regexp_match", flags)?;
                if let Some(found) = regex.find_matches(given, 0, MatchDetail::Groups).next() {
                    out.values().extend(found?.list_results());
                    out.append(true);
                } else {
                    out.append(false);
                }
                Ok(())
            })
        }),
        BatchFunction::udf("regexp_split_to_array", texts_type, |_, args, count, _| {
            build_lists(args, count, |regex, given, flags, out| {
                reject_global_flag("regexp_split_to_array", flags)?;
                split_at_matches(regex, given)?.into_iter().for_each(|part| out.values().append_value(part));
                out.append(true);
                Ok(())
            })
        }),
        BatchFunction::udf("pg_regexp_matches", all_matches_type, |_, args, count, _| all_matches(args, count)),
    ]
}

/// Returns the function `regexp_like(text, pattern[, flags])`, which also implements the `~` operator.
pub fn regexp_like_function() -> &'static Arc<ScalarUDF> {
    static FUNCTION: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
        Arc::new(BatchFunction::udf(
            "regexp_like",
            |fields| result_field(fields, PgType::BOOL),
            |_, args, count, _| regexp_like(args, count),
        ))
    });
    &FUNCTION
}

fn result_field(fields: &[FieldRef], pg: PgType) -> Result<FieldRef> {
    let text = |argument: &FieldRef| argument.data_type().is_string() || argument.data_type().is_null();
    if !matches!(fields.len(), 2 | 3) || !fields.iter().all(text) {
        return plan_err!(
            "regular expression functions require a string, a pattern and optional flags, all of type text"
        );
    }
    Ok(Arc::new(field("regexp", pg, true)))
}

fn texts_type(fields: &[FieldRef]) -> Result<FieldRef> {
    result_field(fields, PgType::TEXT.array_type().unwrap_or(PgType::TEXT))
}

fn all_matches_type(fields: &[FieldRef]) -> Result<FieldRef> {
    let item = Field::new("item", texts_type(fields)?.data_type().clone(), true);
    Ok(Arc::new(Field::new("regexp_matches", DataType::List(Arc::new(item)), true)))
}

fn reject_global_flag(function: &str, flags: &str) -> Result<()> {
    if !flags.contains('g') {
        return Ok(());
    }
    let error = error!(InvalidParameterValue, "{function}() does not support the \"global\" option");
    Err(to_datafusion(if function == "regexp_match" {
        error.with_hint("Use the regexp_matches function instead.")
    } else {
        error
    }))
}

fn compile_argument(function: &str, pattern: &Cell, flags: Option<&Cell>) -> Result<Rc<Pattern>> {
    let flags = flags.map_or(Ok(""), text)?;
    reject_global_flag(function, flags)?;
    compile_regex(text(pattern)?, flags).map_err(to_datafusion)
}

/// Parses the optional integer argument `name` of a regexp function. Returns `least` if it is omitted, and rejects
/// values below `least`. As an exception, the argument `n` may be 0, which means all matches.
fn integer_parameter(given: Option<&Cell>, name: &str, least: i64) -> Result<i64> {
    let Some(given) = given else { return Ok(least) };
    let given = text(given)?;
    // The match number may be 0, which means all matches.
    let least = if name == "n" { 0 } else { least };
    given
        .parse()
        .ok()
        .filter(|number| *number >= least)
        .ok_or_else(|| to_datafusion(error!(InvalidParameterValue, "invalid value for parameter \"{name}\": {given}")))
}

/// Returns the byte offset of the character at the 1-based position `start`, or an offset past the end if the text is
/// too short.
fn byte_offset(given: &str, start: i64) -> usize {
    let before = usize::try_from(start - 1).unwrap_or(usize::MAX);
    given.char_indices().nth(before).map_or(given.len() + usize::from(given.chars().count() < before), |(at, _)| at)
}

/// Returns the byte range of the n-th match or of one of its capture groups. The optional arguments are the start
/// position, n, and the group number.
fn find_nth_match(
    regex: &Pattern,
    given: &str,
    [start, nth, group]: [Option<&Cell>; 3],
) -> Result<Option<(usize, usize)>> {
    let start = integer_parameter(start, "start", 1)?;
    let group = integer_parameter(group, "subexpr", 0)?;
    let nth = usize::try_from(integer_parameter(nth, "n", 1)?.max(1) - 1).unwrap_or(usize::MAX);
    let detail = if group == 0 { MatchDetail::Span } else { MatchDetail::Groups };
    let mut matches = regex.find_matches(given, byte_offset(given, start), detail).enumerate();
    let found = matches.find_map(|(at, found)| (at == nth || found.is_err()).then_some(found)).transpose()?;
    let part = found.and_then(|found| found.group_span(usize::try_from(group).ok()?));
    Ok(part.map(|part| (part.start, part.end)))
}

/// Returns `given` with the `nth` match replaced, or with all matches replaced if `nth` is 0.
fn replace_matches(regex: &Pattern, given: &str, with: &str, start: i64, nth: i64) -> Result<String> {
    let mut out = String::with_capacity(given.len());
    let mut copied = 0;
    let detail = if with.contains('\\') { MatchDetail::Groups } else { MatchDetail::Span };
    for (found, at) in regex.find_matches(given, byte_offset(given, start), detail).zip(1..) {
        let found = found?;
        if nth != 0 && at != nth {
            continue;
        }
        out.push_str(&given[copied..found.span.start]);
        expand_replacement(&found, with, &mut out);
        copied = found.span.end;
        if at == nth {
            break;
        }
    }
    out.push_str(&given[copied..]);
    Ok(out)
}

/// Appends the replacement text, expanding `\1` to `\9` to the capture groups and `\&` to the whole match.
fn expand_replacement(found: &Match<'_>, with: &str, out: &mut String) {
    let mut chars = with.chars();
    while let Some(c) = chars.next() {
        let next = chars.clone().next();
        let group = match next {
            _ if c != '\\' => None,
            Some('&') => Some(0),
            Some(digit @ '1'..='9') => Some(digit as usize - '0' as usize),
            _ => None,
        };
        if let Some(group) = group {
            out.push_str(found.group_text(group).unwrap_or_default());
            chars.next();
            continue;
        }
        out.push(c);
        if c == '\\' && next == Some('\\') {
            chars.next();
        }
    }
}

/// Splits the text at the matches. Empty matches are ignored at either end of the text and directly after another
/// match.
fn split_at_matches<'a>(regex: &Pattern, given: &'a str) -> Result<Vec<&'a str>> {
    let mut parts = Vec::new();
    let mut from = 0;
    for found in regex.find_matches(given, 0, MatchDetail::Span) {
        let span = found?.span;
        if span.is_empty() && (span.start == from || span.start == given.len()) {
            continue;
        }
        parts.push(&given[from..span.start]);
        from = span.end;
    }
    parts.push(&given[from..]);
    Ok(parts)
}

/// The arguments of a regular expression function as string arrays: texts, patterns and optional flags.
struct RegexArguments(Vec<ArrayRef>);

impl RegexArguments {
    fn new(args: &[ArrayRef]) -> Result<Self> {
        Ok(Self(args.iter().map(|arg| Ok(cast(arg, &DataType::Utf8)?)).collect::<Result<_>>()?))
    }

    fn texts(&self, at: usize) -> Option<&StringArray> {
        Some(self.0.get(at)?.as_string::<i32>())
    }

    /// Returns the text, pattern and flags of one row, or `None` if any of them is NULL.
    fn row(&self, row: usize) -> Option<(&str, &str, &str)> {
        if self.0.iter().any(|texts| texts.is_null(row)) {
            return None;
        }
        let value = |at: usize| self.texts(at).map_or("", |texts| texts.value(row));
        Some((value(0), value(1), value(2)))
    }
}

fn regexp_like(args: &[ArrayRef], count: usize) -> Result<ArrayRef> {
    let given = RegexArguments::new(args)?;
    let mut out = BooleanBuilder::with_capacity(count);
    let mut known: Option<(&str, &str, Rc<Pattern>)> = None;
    for row in 0..count {
        check_cancelled()?;
        let Some((text, pattern, flags)) = given.row(row) else {
            out.append_null();
            continue;
        };
        let regex = match known
            .take()
            .filter(|(known_pattern, known_flags, _)| *known_pattern == pattern && *known_flags == flags)
        {
            Some((.., regex)) => regex,
            None => {
                reject_global_flag("regexp_like", flags)?;
                compile_regex(pattern, flags).map_err(to_datafusion)?
            }
        };
        out.append_value(regex.is_match(text)?);
        known = Some((pattern, flags, regex));
    }
    Ok(Arc::new(out.finish()))
}

type TextListBuilder = ListBuilder<StringBuilder>;

fn build_lists(
    args: &[ArrayRef],
    count: usize,
    mut append_row: impl FnMut(&Pattern, &str, &str, &mut TextListBuilder) -> Result<()>,
) -> Result<ArrayRef> {
    let given = RegexArguments::new(args)?;
    let mut out = ListBuilder::new(StringBuilder::new());
    for row in 0..count {
        check_cancelled()?;
        match given.row(row) {
            Some((text, pattern, flags)) => {
                let regex = compile_regex(pattern, &flags.replace('g', "")).map_err(to_datafusion)?;
                append_row(&regex, text, flags, &mut out)?;
            }
            None => out.append(false),
        }
    }
    Ok(Arc::new(out.finish()))
}

/// Implements `regexp_matches`. Returns a list of matches for each text, which the query then unnests.
fn all_matches(args: &[ArrayRef], count: usize) -> Result<ArrayRef> {
    let given = RegexArguments::new(args)?;
    let mut out = ListBuilder::new(ListBuilder::new(StringBuilder::new()));
    for row in 0..count {
        check_cancelled()?;
        if let Some((text, pattern, flags)) = given.row(row) {
            let regex = compile_regex(pattern, &flags.replace('g', "")).map_err(to_datafusion)?;
            let limit = if flags.contains('g') { usize::MAX } else { 1 };
            for found in regex.find_matches(text, 0, MatchDetail::Groups).take(limit) {
                out.values().values().extend(found?.list_results());
                out.values().append(true);
            }
        }
        out.append(true);
    }
    Ok(Arc::new(out.finish()))
}
