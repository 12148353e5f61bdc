//! The list of TDengine's functions. The parser, the planner and the tables in `docs/functions.md` are all based on
//! [`FUNCTIONS`].

/// The category of a TDengine function, by how it turns input rows into results.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FunctionKind {
    /// Computes one value for each group.
    Aggregate,
    /// Returns a subset of the input rows, as `top` and `sample` do.
    Selection,
    /// Computes a value for each row from the preceding rows.
    Streaming,
    /// Estimates a value at each timestamp requested by the query's RANGE clause, as `interp` does.
    Interpolation,
    /// Computes a value from its arguments alone.
    Scalar,
    /// Exists in both TDengine and PostgreSQL, with different behavior. The session setting `functions` selects which
    /// behavior applies.
    DialectDependent,
    /// Is not supported. Calling it is an error.
    Unsupported,
}

/// The description of one TDengine function.
#[derive(Debug)]
pub struct Function {
    /// The function's category.
    pub kind: FunctionKind,
    /// The function's name in lower case.
    pub name: &'static str,
    /// The argument list as the manual prints it, such as `ts [, unit]`. Brackets enclose optional arguments, `…`
    /// allows any number of further ones, and an argument named `unit` is a duration.
    pub arguments: &'static str,
    /// A description of the result. For an unsupported function, a hint about what to do instead.
    pub about: &'static str,
}

impl Function {
    /// Looks up a function by its lower-case name.
    #[must_use]
    pub fn lookup(name: &str) -> Option<&'static Self> {
        FUNCTIONS.iter().find(|function| function.name == name)
    }

    /// Returns whether the function accepts `count` arguments.
    #[must_use]
    pub fn accepts_arity(&self, count: usize) -> bool {
        let needed = self.arguments.split('[').next().unwrap_or_default();
        count >= argument_names(needed).count()
            && (self.arguments.contains('…') || count <= argument_names(self.arguments).count())
    }

    /// Returns the index of the argument that is a duration, if there is one.
    #[must_use]
    pub fn unit_argument(&self) -> Option<usize> {
        argument_names(self.arguments).position(|name| name == "unit")
    }

    /// Returns whether the function reads a whole series and can return many rows for it, as `top` and `diff` do.
    #[must_use]
    pub fn returns_rows(&self) -> bool {
        matches!(self.kind, FunctionKind::Selection | FunctionKind::Streaming)
    }
}

fn argument_names(arguments: &str) -> impl Iterator<Item = &str> {
    arguments.split([',', '[', ']']).map(str::trim).filter(|name| !name.is_empty())
}

macro_rules! functions {
    ($($kind:ident { $($name:literal ($arguments:literal) $about:literal)* })*) => {
        /// All of TDengine's functions, in the order of the manual.
        pub const FUNCTIONS: &[Function] =
            &[$($(Function { kind: FunctionKind::$kind, name: $name, arguments: $arguments, about: $about },)*)*];
    };
}

functions! {
    Aggregate {
        "first" ("x") "the earliest value of `x` that is not NULL"
        "last" ("x") "the latest value of `x` that is not NULL"
        "last_row" ("x") "the value of `x` in the latest row, even if it is NULL"
        "spread" ("x") "the largest value minus the smallest"
        "twa" ("x") "the time-weighted average"
        "elapsed" ("ts [, unit]") "the time between the first row and the last row"
        "irate" ("x") "the increase per second between the last two values; a decrease counts as a counter reset to \
            zero"
        "rate" ("x") "the increase per second of counters, computed for each series [as in Prometheus](metrics.md) \
            and then added"
        "increase" ("x") "like `rate`, but the increase during the whole window"
        "histogram_quantile" ("q, le, x [, series]") "the quantile `q` (0 to 1) of a histogram in which `x` values are \
            at most `le`; `series` tells apart histograms with different bounds"
        "leastsquares" ("x, start, step") "the least-squares line as text, with the values placed at `start`, `start \
            + step` and so on"
        "percentile" ("x, p [, …]") "the exact percentile `p` (0 to 100); several percentiles, up to ten, are \
            returned as a JSON array"
        "apercentile" ("x, p [, algorithm]") "the approximate percentile `p`; it always uses a t-digest, regardless \
            of `algorithm`"
        "hyperloglog" ("x") "the approximate number of distinct values"
        "mode" ("x") "the most frequent value; on a tie, the smallest one"
        "std" ("x") "the population standard deviation"
        "group_concat" ("x, separator") "the values concatenated in time order, with `separator` between them"
        "cols" ("f, y [, …]") "the values `y [AS name]`, or `*`, from the row selected by the call `f`, such as \
            `max(x)`"
        "histogram" ("x, kind, bins, normalized") "one row of JSON text per bin with the bin's count, or its fraction \
            of the total if `normalized` is 1"
    }
    Selection {
        "top" ("x, k") "the `k` largest values (`k` is at most 100)"
        "bottom" ("x, k") "the `k` smallest values (`k` is at most 100)"
        "tail" ("x, k [, skip]") "the `k` latest rows, including NULL values (`k` is at most 100)"
        "sample" ("x, k") "`k` randomly chosen values (`k` is at most 1,000)"
        "unique" ("x") "the earliest row of each distinct value"
    }
    Streaming {
        "diff" ("x [, option]") "the difference from the previous value; `option` 1 makes negative differences NULL, \
            2 omits NULL results, 3 does both"
        "derivative" ("x, unit, no_falls") "the rate of change per `unit` of time; the first value and NULL values \
            produce no row"
        "csum" ("x") "the cumulative sum; NULL values produce no row"
        "mavg" ("x, k") "the moving average of the last `k` values (`k` is at most 1,000); rows start with the `k`th \
            value"
        "statecount" ("x, operator, y") "the number of consecutive rows in which `x operator y` has held, or -1 if it \
            does not hold; `operator` is `'GT'`, `'GE'`, `'LT'`, `'LE'`, `'EQ'` or `'NE'`"
        "stateduration" ("x, operator, y [, unit]") "like `statecount`, but the length of time for which the \
            condition has held"
        "fill_forward" ("x") "`x`, or the most recent non-NULL value if `x` is NULL"
    }
    Interpolation {
        "interp" ("x [, skip_null]") "the value of `x` at each point in time of RANGE"
    }
    Scalar {
        "if" ("condition, a, b") "`a` if the condition is true, otherwise `b`"
        "char" ("n [, …]") "the string made of the given byte values"
        "crc32" ("text") "the CRC-32 checksum (IEEE 802.3)"
        "to_base64" ("text") "the text encoded in Base64"
        "substring_index" ("text, mark, n") "the text before the `n`th occurrence of `mark`; if `n` is negative, the \
            text after it, counting from the end"
        "truncate" ("x [, digits]") "`x` truncated toward zero"
        "rand" ("[seed]") "a random number between 0 and 1; with a seed, the same timestamp always gives the same \
            number"
        "today" ("") "midnight at the start of the current day"
        "timediff" ("a, b [, unit]") "`a` minus `b` in whole units; the default unit is one tick"
        "timetruncate" ("ts, unit [, local]") "`ts` rounded down to a multiple of `unit`; weeks start on Thursday"
        "to_iso8601" ("ts [, zone]") "the timestamp as ISO 8601 text"
        "to_unixtimestamp" ("text [, as_time]") "milliseconds since 1970 (ticks in the TDengine dialect); a timestamp \
            if `as_time` is 1"
        "week" ("ts [, mode]") "the week of the year, with the same modes as in MySQL"
        "weekofyear" ("ts") "the ISO week number"
        "weekday" ("ts") "the day of the week, from 0 for Monday to 6 for Sunday"
        "dayofweek" ("ts") "the day of the week, from 1 for Sunday to 7 for Saturday"
    }
    DialectDependent {
        "stddev" ("x") "the population standard deviation instead of the sample standard deviation"
        "variance" ("x") "the population variance instead of the sample variance"
        "log" ("x [, base]") "the natural logarithm if `base` is omitted; NULL if the logarithm is undefined"
        "ln" ("x") "NULL if the logarithm is undefined"
        "sqrt" ("x") "NULL if `x` is negative"
        "asin" ("x") "NULL if `x` is not between -1 and 1"
        "acos" ("x") "NULL if `x` is not between -1 and 1"
        "pow" ("x, y") "NULL if the result is not a finite number; the same applies to `power`"
        "exp" ("x") "NULL if the result is too large"
        "mod" ("x, y") "NULL if `y` is zero; the same applies to `x % y` and `x / y`"
        "length" ("text") "the length in bytes instead of characters"
        "concat" ("a [, …]") "NULL if any argument is NULL"
        "concat_ws" ("separator, a [, …]") "NULL if any argument is NULL"
        "greatest" ("a [, …]") "NULL if any argument is NULL"
        "least" ("a [, …]") "NULL if any argument is NULL"
        "substr" ("text, from [, count]") "a negative `from` counts from the end, and 0 gives an empty string; the \
            same applies to `substring`"
        "trim" ("part FROM text") "removes whole occurrences of `part` instead of its individual characters"
        "cast" ("x AS type") "fractions are truncated, integers wrap around on overflow, and text that is not a \
            number becomes 0"
    }
    Unsupported {
        "forecast" ("[…]") "Query the rows and compute the forecast in a client program."
        "st_geomfromtext" ("[…]") "GEOMETRY values are stored as raw bytes. Convert them in the client."
        "st_astext" ("[…]") "GEOMETRY values are stored as raw bytes. Convert them in the client."
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manual_lists_all_functions() {
        let page = include_str!("../../../docs/functions.md");
        for kind in FUNCTIONS.chunk_by(|function, next| function.kind == next.kind) {
            let row =
                |function: &Function| format!("| `{}({})` | {} |\n", function.name, function.arguments, function.about);
            let table = format!("|---|---|\n{}\n", kind.iter().map(row).collect::<String>());
            assert!(page.contains(&table), "docs/functions.md should have\n{table}");
        }
    }
}
