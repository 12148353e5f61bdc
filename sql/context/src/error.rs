//! Converts DataFusion's errors into client errors with a SQLSTATE, using PostgreSQL's wording where it exists.
//!
//! Our own errors pass through DataFusion as [`DataFusionError::External`] and come out unchanged. Start reading at
//! [`from_datafusion`].

use std::fmt;

use datafusion::arrow::error::ArrowError;
use datafusion::common::{Column, SchemaError};
use datafusion::error::DataFusionError;
use model::{Cause, Error, SqlState, error};

/// Wraps one of our errors so that it can pass through DataFusion.
#[must_use]
pub fn to_datafusion(error: Error) -> DataFusionError {
    DataFusionError::External(Box::new(error))
}

/// Converts a DataFusion error into the error that is reported to the client.
#[must_use]
pub fn from_datafusion(error: DataFusionError) -> Error {
    convert_error(&error)
}

fn convert_error(error: &DataFusionError) -> Error {
    match error {
        DataFusionError::Context(_, inner) | DataFusionError::Diagnostic(_, inner) => convert_error(inner),
        DataFusionError::Shared(inner) => convert_error(inner),
        DataFusionError::Collection(errors) => {
            errors.first().map_or_else(|| Error::internal("DataFusion returned an empty list of errors"), convert_error)
        }
        DataFusionError::External(inner) => from_boxed(inner.as_ref()),
        DataFusionError::ArrowError(arrow, _) => from_arrow(arrow),
        DataFusionError::SchemaError(schema, _) => from_schema_error(schema),
        DataFusionError::NotImplemented(message) => from_not_implemented(message),
        DataFusionError::Plan(message) => from_plan_message(message),
        DataFusionError::Execution(message) => from_execution_message(message),
        DataFusionError::SQL(parser, _) => Error::new(SqlState::SyntaxError, clean_message(&parser.to_string())),
        DataFusionError::Configuration(message) => Error::new(SqlState::InvalidParameterValue, clean_message(message)),
        DataFusionError::ResourcesExhausted(message) => out_of_memory(message),
        DataFusionError::IoError(io) => from_io(io),
        other => {
            let message = other.strip_backtrace();
            from_clause_message(&message).unwrap_or_else(|| Error::internal(clean_message(&message)))
        }
    }
}

/// Returns error 53200. Its detail says which operator requested how much memory.
fn out_of_memory(message: &str) -> Error {
    error!(OutOfMemory, "the query exceeded its memory limit").with_detail(clean_message(message)).with_hint(
        "Narrow the time range, select fewer columns, or raise the server setting \"memory\" or \"query_memory_bytes\"",
    )
}

/// Converts an I/O error on a temporary file.
fn from_io(io: &std::io::Error) -> Error {
    if let Some(inner) = io.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        return inner.clone();
    }
    let text = io.to_string();
    if io.kind() == std::io::ErrorKind::StorageFull || text.contains("No space left on device") {
        return error!(DiskFull, "could not write to a temporary file: {text}")
            .with_hint("Free space on the data directory's disk");
    }
    Error::new(SqlState::IoError, text)
}

/// Converts DataFusion's "not implemented" error into a readable message.
fn from_not_implemented(message: &str) -> Error {
    let has = |words: &str| message.contains(words);
    if has("OuterReferenceColumn") || has("InSubquery") || has("Exists(") || has("ScalarSubquery") {
        return unsupported_subquery();
    }
    if has("Unnest should be rewritten") {
        return error!(FeatureNotSupported, "set-returning functions are allowed only in FROM and in a select list");
    }
    if let Some(operator) = message.strip_prefix("Unsupported binary operator: Custom(\"") {
        return error!(
            UndefinedFunction,
            "operator does not exist: {}",
            operator.split('"').next().unwrap_or(operator)
        );
    }
    // The rest of the message is a dump of the syntax tree.
    if let Some(tree) = message.strip_prefix("Unsupported ast node in sqltorel: ") {
        let kind = tree.split(|letter: char| !letter.is_alphanumeric()).next().unwrap_or(tree);
        return error!(FeatureNotSupported, "expressions of type {kind} are not supported");
    }
    if has("Physical plan does not support logical expression") {
        return match () {
            () if has("expression AggregateFunction") => {
                error!(GroupingError, "an aggregate function is not allowed here")
            }
            () if has("expression WindowFunction") => error!(WindowingError, "a window function is not allowed here"),
            () if has("expression Unnest") => {
                error!(FeatureNotSupported, "a set-returning function is not allowed here")
            }
            () => error!(FeatureNotSupported, "an expression of the query is not supported in its place"),
        };
    }
    if has("only support Literal types") {
        return error!(FeatureNotSupported, "this argument of a window function must be a constant");
    }
    unsupported_form(message)
}

/// Returns error 0A000 for a refusal of the engine that has no translation.
fn unsupported_form(message: &str) -> Error {
    error!(FeatureNotSupported, "this form of the statement is not supported").with_detail(clean_message(message))
}

/// Returns an error with the engine's message. One that names Arrow's types becomes the detail of a plainer one.
fn from_engine_message(state: SqlState, message: &str) -> Error {
    const ENGINE_WORDS: [&str; 14] = [
        "Utf8",
        "Int8",
        "Int16",
        "Int32",
        "Int64",
        "Float32",
        "Float64",
        "Decimal128",
        "Decimal256",
        "Date32",
        "Timestamp(",
        "Interval(",
        "List(",
        "Struct(",
    ];
    if message.contains("to Timestamp(ns") && message.contains("exceeds the representable") {
        return error!(DatetimeFieldOverflow, "timestamp out of range")
            .with_detail("A timestamp with nanoseconds cannot be before 1677 or after 2262.");
    }
    if message.contains("Nested comparison") {
        return error!(FeatureNotSupported, "searching an array of rows is not supported");
    }
    if !ENGINE_WORDS.iter().any(|word| message.contains(word)) {
        return Error::new(state, clean_message(message));
    }
    let summary = match state {
        SqlState::FeatureNotSupported => "this operation is not supported for these types",
        SqlState::UndefinedFunction => "no function or operator accepts arguments of these types",
        SqlState::DatatypeMismatch => "the types of the values do not match",
        SqlState::NumericValueOutOfRange => "value out of range",
        _ => "the value is not valid for this operation",
    };
    Error::new(state, summary).with_detail(clean_message(message))
}

/// Returns error 0A000 for a correlated subquery that cannot be planned.
#[must_use]
pub fn unsupported_subquery() -> Error {
    error!(FeatureNotSupported, "this form of correlated subquery is not supported").with_hint("Write it as a join.")
}

fn from_boxed(error: &(dyn std::error::Error + Send + Sync + 'static)) -> Error {
    if let Some(inner) = error.downcast_ref::<Error>() {
        return inner.clone();
    }
    if let Some(spotted) = error.downcast_ref::<LocatedError>() {
        return spotted.error().clone();
    }
    if let Some(datafusion) = error.downcast_ref::<DataFusionError>() {
        return convert_error(datafusion);
    }
    if let Some(arrow) = error.downcast_ref::<ArrowError>() {
        return from_arrow(arrow);
    }
    if let Some(io) = error.downcast_ref::<std::io::Error>() {
        return from_io(io);
    }
    let message = error.to_string();
    if message.contains("regex parse error") {
        return invalid_regex(&message);
    }
    Error::internal(error)
}

fn from_arrow(error: &ArrowError) -> Error {
    match error {
        ArrowError::ExternalError(inner) => from_boxed(inner.as_ref()),
        ArrowError::IoError(text, io) if !text.is_empty() => from_io(io),
        ArrowError::DivideByZero => error!(DivisionByZero, "division by zero"),
        ArrowError::ArithmeticOverflow(_) => error!(NumericValueOutOfRange, "value out of range"),
        ArrowError::CastError(message) => from_cast_message(message),
        ArrowError::ParseError(message) => from_cast_message(message),
        ArrowError::ComputeError(message) if message.contains("verflow") => {
            error!(NumericValueOutOfRange, "value out of range")
        }
        ArrowError::ComputeError(message) if message.contains("regex parse error") => invalid_regex(message),
        ArrowError::InvalidArgumentError(message) => from_engine_message(SqlState::InvalidParameterValue, message),
        ArrowError::NotYetImplemented(message) => unsupported_form(message),
        other => Error::internal(other),
    }
}

fn from_cast_message(message: &str) -> Error {
    let time = ["imestamp", "Date", "date", "Time", "Interval", "interval"].iter().any(|word| message.contains(word));
    if message.contains("Can't cast value") || message.contains("out of range") || message.contains("overflow") {
        return from_engine_message(SqlState::NumericValueOutOfRange, message);
    }
    let state = if time { SqlState::InvalidDatetimeFormat } else { SqlState::InvalidTextRepresentation };
    // Arrow's message is "Cannot cast string 'x' to value of Int32 type".
    if let Some((text, kind)) = parse_cast_message(message) {
        return Error::new(state, format!("invalid input syntax for type {kind}: \"{text}\""));
    }
    from_engine_message(state, message)
}

fn parse_cast_message(message: &str) -> Option<(&str, &'static str)> {
    let rest = message.strip_prefix("Cannot cast string '")?;
    let (text, rest) = rest.split_once("' to value of ")?;
    let kind = match rest.split(' ').next()? {
        "Int8" | "Int16" | "UInt8" => "smallint",
        "Int32" | "UInt16" => "integer",
        "Int64" | "UInt32" => "bigint",
        "UInt64" => "numeric",
        "Float32" => "real",
        "Float64" => "double precision",
        "Boolean" => "boolean",
        _ => return None,
    };
    Some((text, kind))
}

/// Returns the error `column "x" does not exist`, including the qualifier if the query has one.
#[must_use]
pub fn undefined_column(column: &Column) -> Error {
    let name = strip_name_suffix(&column.name);
    if let Some(relation) = &column.relation {
        return error!(UndefinedColumn, "column {}.{name} does not exist", strip_name_suffix(relation.table()));
    }
    let error = error!(UndefinedColumn, "column \"{name}\" does not exist");
    if name == "tbname" {
        return error.with_hint(format!("Only a time series has tbname. {}", model::schema::TIME_SERIES_HINT));
    }
    let plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_' || !byte.is_ascii();
    if name.bytes().all(plain) {
        return error;
    }
    error.with_hint("Double quotes are for names: write strings as '…', or SET double_quotes = 'string'.")
}

/// Returns the column of which `missing` may be a misspelling.
fn find_similar_column<'a>(missing: &Column, columns: &'a [Column]) -> Option<&'a str> {
    const EDITS_MAX: usize = 3;
    let written = strip_name_suffix(&missing.name);
    let edits_max = (written.chars().count() / 2).min(EDITS_MAX);

    // Names that start with an underscore are those of pseudocolumns, or internal.
    let names = columns.iter().map(|column| strip_name_suffix(&column.name)).filter(|name| !name.starts_with('_'));
    let candidates = names.filter(|name| name.len().abs_diff(written.len()) <= edits_max && *name != written);
    let (edits, name) = candidates.map(|name| (strsim::osa_distance(written, name), name)).min()?;
    (edits <= edits_max).then_some(name)
}

fn from_schema_error(error: &SchemaError) -> Error {
    match error {
        SchemaError::FieldNotFound { field, valid_fields } => {
            let error = undefined_column(field);
            if let Some(valid) = valid_fields.iter().find(|valid| valid.name.eq_ignore_ascii_case(&field.name)) {
                return error.with_hint(format!(
                    "To refer to column \"{}\", write it in double quotes, which preserve its case.",
                    strip_name_suffix(&valid.name)
                ));
            }
            match find_similar_column(field, valid_fields).filter(|_| error.fields().hint.is_none()) {
                Some(name) => error.with_hint(format!("Perhaps you meant to reference the column \"{name}\".")),
                None => error,
            }
        }
        SchemaError::AmbiguousReference { field } => {
            error!(AmbiguousColumn, "column reference \"{}\" is ambiguous", strip_name_suffix(&field.name))
        }
        SchemaError::DuplicateQualifiedField { name, .. } | SchemaError::DuplicateUnqualifiedField { name } => {
            error!(DuplicateColumn, "column \"{}\" specified more than once", strip_name_suffix(name))
        }
    }
}

fn from_plan_message(message: &str) -> Error {
    let has = |words: &str| message.contains(words);
    // DataFusion wraps the argument type errors of our own functions in more text.
    if let Some((_, inner_message)) = message.split_once("External error: ") {
        let inner_message =
            inner_message.split_once(". No function matches").map_or(inner_message, |(inner_message, _)| inner_message);
        return from_engine_message(SqlState::UndefinedFunction, inner_message);
    }
    if has("must be part of GROUP BY") || has("must appear in the GROUP BY") || has("GROUP BY clause or") {
        return Error::new(SqlState::GroupingError, translate_grouping_message(message));
    }
    if let Some(error) = from_clause_message(message) {
        return error;
    }

    let has_any = |words: &[&str]| words.iter().any(|words| message.contains(words));
    let function_phrases = [
        "Invalid function",
        "No function matches",
        "not match any",
        "failed to match any signature",
        "Cannot coerce",
        "Cannot infer common",
        "Cannot get result type",
    ];
    let type_phrases =
        ["more than one", "same number of columns", "Expected type", "type mismatch", "filter with non-boolean"];
    let is_about_function = has_any(&function_phrases) || (has("does not support") && has("function"));
    let state = if is_about_function || (has("table function") && has("not found")) {
        SqlState::UndefinedFunction
    } else if has("not found") && has("table '") {
        SqlState::UndefinedTable
    } else if has("nvalid placeholder") {
        SqlState::UndefinedParameter
    } else if has_any(&type_phrases) {
        SqlState::DatatypeMismatch
    } else if has_any(&["nsupported", "not support", "not implemented", "only support"]) {
        return unsupported_form(message);
    } else {
        return error!(SyntaxError, "the statement is not valid").with_detail(clean_message(message));
    };
    from_engine_message(state, &translate_plan_message(message))
}

/// Returns the error for an aggregate function in a clause that does not allow one.
#[must_use]
pub fn misplaced_aggregate(clause: &'static str) -> Error {
    error!(GroupingError, "aggregate functions are not allowed in {clause}").with_cause(Cause::MisplacedCall(clause))
}

/// Translates DataFusion's errors about clauses into PostgreSQL's wording. Returns `None` for other messages.
fn from_clause_message(message: &str) -> Option<Error> {
    let has = |words: &str| message.contains(words);
    Some(match () {
        () if has("Aggregate functions are not allowed in the WHERE") => misplaced_aggregate("WHERE"),
        () if has("Aggregate function calls cannot be nested") => {
            error!(GroupingError, "aggregate function calls cannot be nested")
        }
        () if has("Too many columns! The subquery") => error!(SyntaxError, "subquery must return only one column"),
        () if has("negative count not allowed") => error!(SubstringError, "negative substring length not allowed"),
        () if has("LIMIT must be >= 0") => error!(InvalidRowCountInLimit, "LIMIT must not be negative"),
        () if has("OFFSET must be >=0") => error!(InvalidRowCountInOffset, "OFFSET must not be negative"),
        () if has("SELECT DISTINCT ON expressions must match") => {
            error!(InvalidColumnReference, "SELECT DISTINCT ON expressions must match initial ORDER BY expressions")
        }
        () if has("For SELECT DISTINCT, ORDER BY expressions") => {
            error!(InvalidColumnReference, "for SELECT DISTINCT, ORDER BY expressions must appear in select list")
        }
        () if has("regex parse error") || has("Regular expression did not compile") => invalid_regex(message),
        () if has("Unary operator 'NOT' requires a boolean") => {
            let arrow = message.rsplit("got ").next().unwrap_or_default();
            error!(DatatypeMismatch, "argument of NOT must be type boolean, not type {}", sql_type(arrow))
        }
        () if has("Cannot create filter with non-boolean predicate") => {
            let arrow = message.rsplit("returning ").next().unwrap_or_default();
            error!(DatatypeMismatch, "argument of WHERE must be type boolean, not type {}", sql_type(arrow))
        }
        () if has("Join condition must be boolean") => {
            let arrow = message.rsplit("got ").next().unwrap_or_default();
            error!(DatatypeMismatch, "argument of JOIN/ON must be type boolean, not type {}", sql_type(arrow))
        }
        () if has("given name and argument types '") => {
            let call = message.split("given name and argument types '").nth(1)?.split('\'').next()?;
            let (name, args) = call.split_once('(')?;
            let args: Vec<String> = args.trim_end_matches(')').split(", ").map(sql_type).collect();
            error!(UndefinedFunction, "function {name}({}) does not exist", args.join(", ")).with_hint(
                "No function matches the given name and argument types. You might need to add explicit type casts.",
            )
        }
        () => return None,
    })
}

fn invalid_regex(message: &str) -> Error {
    let reason = message.rsplit("error: ").next().unwrap_or_default();
    error!(InvalidRegularExpression, "invalid regular expression: {}", clean_message(reason))
}

/// Returns PostgreSQL's name for an Arrow type, given the name that DataFusion prints.
fn sql_type(arrow: &str) -> String {
    let arrow = arrow.trim().trim_end_matches('.');
    let name = arrow.split(['(', ' ']).next().unwrap_or(arrow);
    match name {
        "Int8" | "Int16" | "UInt8" => "smallint",
        "Int32" | "UInt16" => "integer",
        "Int64" | "UInt32" => "bigint",
        "UInt64" | "Decimal128" | "Decimal256" => "numeric",
        "Float32" => "real",
        "Float64" => "double precision",
        "Boolean" => "boolean",
        "Utf8" | "LargeUtf8" | "Utf8View" | "String" => "text",
        "Binary" | "LargeBinary" | "BinaryView" => "bytea",
        "Date32" | "Date64" => "date",
        "Time32" | "Time64" => "time without time zone",
        "Timestamp" if arrow.contains('"') => "timestamp with time zone",
        "Timestamp" => "timestamp without time zone",
        "Interval" | "Duration" => "interval",
        "Null" => "unknown",
        other => return other.to_lowercase(),
    }
    .to_owned()
}

/// Translates the most common planning errors into PostgreSQL's wording.
fn translate_plan_message(message: &str) -> String {
    if let Some(rest) = message.strip_prefix("Invalid function '")
        && let Some((name, _)) = rest.split_once('\'')
    {
        return format!("function {name} does not exist");
    }
    clean_message(message)
}

/// Rewords DataFusion's error about a column that is neither grouped nor aggregated, so that it matches PostgreSQL's
/// message.
fn translate_grouping_message(message: &str) -> String {
    let column = message.split('"').nth(1).map(strip_name_suffix);
    match column {
        // An UPDATE selects this column beside its new values.
        Some(column) if column.ends_with("_rowid") => "aggregate functions are not allowed in UPDATE".to_owned(),
        Some(column) => {
            format!("column \"{column}\" must appear in the GROUP BY clause or be used in an aggregate function")
        }
        None => clean_message(message),
    }
}

fn from_execution_message(message: &str) -> Error {
    let has = |words: &str| message.contains(words);
    if let Some(error) = from_clause_message(message) {
        return error;
    }
    let state = if has("returned more than one row") || has("more than one row") {
        return error!(CardinalityViolation, "more than one row returned by a subquery used as an expression");
    } else if has("overflow") || has("out of range") {
        SqlState::NumericValueOutOfRange
    } else if has("ivide by zero") || has("ivision by zero") {
        return error!(DivisionByZero, "division by zero");
    } else if has("not supported") || has("nsupported") {
        SqlState::FeatureNotSupported
    } else if has("parsing timestamp") || has("to_timestamp") {
        SqlState::InvalidDatetimeFormat
    } else if has("No value found for placeholder") || has("laceholder") {
        SqlState::UndefinedParameter
    } else {
        SqlState::InvalidParameterValue
    };
    from_engine_message(state, message)
}

/// Returns a column or table name as the user wrote it. Query rewriting makes names unique by appending the character
/// U+0001 and a suffix, which this removes.
#[must_use]
pub fn strip_name_suffix(name: &str) -> &str {
    name.split('\u{1}').next().unwrap_or(name)
}

/// Prepares a DataFusion message for the client: joins its lines, and removes the final period and the U+0001
/// characters that query rewriting puts into generated names.
fn clean_message(message: &str) -> String {
    let line =
        cut_before_dump(message).lines().map(str::trim).filter(|line| !line.is_empty()).collect::<Vec<_>>().join(" ");
    line.chars().filter(|c| *c != '\u{1}').collect::<String>().trim_end_matches('.').to_owned()
}

/// Returns the part of a message before the first Rust structure, such as `Column(Column { name: … })`.
fn cut_before_dump(message: &str) -> &str {
    let is_field = |word: &str| {
        word.strip_suffix(':').is_some_and(|name| name.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_'))
    };
    let dump = message
        .match_indices(" { ")
        .find(|(at, brace)| message[at + brace.len()..].split(' ').next().is_some_and(is_field));
    dump.and_then(|(at, _)| message[..at].rsplit_once(' '))
        .map_or(message, |(before, _)| before.trim_end_matches([':', ',']))
}

/// An error about expressions whose types must agree, such as the branches of a CASE. It records which expression is at
/// fault, so that the client can be shown its position in the SQL text.
#[derive(Debug)]
pub struct LocatedError {
    error: Error,
    /// The SQL construct whose expressions must agree in type: `CASE`, `COALESCE`, `UNION`, …
    pub construct: String,
    /// The index of the faulty expression within its construct, such as an argument of COALESCE. For a set operation it
    /// is the index of the SELECT, and for VALUES that of the row.
    pub index: usize,
    /// The index of the faulty output column, if the error is in a set operation or VALUES.
    pub column: usize,
}

impl fmt::Display for LocatedError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.error.fmt(f)
    }
}

impl std::error::Error for LocatedError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&self.error)
    }
}

impl LocatedError {
    /// Returns the error without its location.
    pub(crate) fn error(&self) -> &Error {
        &self.error
    }
}

/// Wraps `error` in a [`LocatedError`], which records the expression at fault. `construct` names the SQL construct,
/// such as CASE, and `at` is the index of the expression in it. For a set operation or VALUES, `column` is the index of
/// the output column.
pub fn located_error(error: Error, construct: &str, at: usize, column: usize) -> DataFusionError {
    DataFusionError::External(Box::new(LocatedError { error, construct: construct.to_owned(), index: at, column }))
}

/// Records that a [`LocatedError`] concerns the output column with index `to` of a set operation or VALUES. Returns
/// other errors unchanged.
pub fn with_error_column(fault: DataFusionError, to: usize) -> DataFusionError {
    match fault {
        DataFusionError::External(inner) => match inner.downcast::<LocatedError>() {
            Ok(mut spotted) => {
                spotted.column = to;
                DataFusionError::External(spotted)
            }
            Err(inner) => DataFusionError::External(inner),
        },
        other => other,
    }
}
