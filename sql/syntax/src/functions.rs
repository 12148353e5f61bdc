//! TDengine's functions, each said once: the parser, the planner and the tables of `docs/functions.md` read [`FUNCTIONS`].

/// What a function makes of rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// One value of a group.
    Aggregate,
    /// Some of the rows.
    Choice,
    /// A value for each row, made of the rows before it.
    Walk,
    /// A value for each point of RANGE.
    Point,
    /// A value of its arguments.
    Scalar,
    /// PostgreSQL has the name too, with another meaning: the setting `functions` decides.
    Twofold,
    /// Nothing: it is refused.
    Refused,
}

/// One function.
#[derive(Debug)]
pub struct Function {
    /// What it makes of rows.
    pub kind: Kind,
    /// In lower case.
    pub name: &'static str,
    /// As the manual writes them: those in brackets may be missing, `…` stands for any more, `unit` is a duration.
    pub arguments: &'static str,
    /// What it gives; of a refused one, the way out.
    pub about: &'static str,
}

impl Function {
    /// The function of a name in lower case.
    #[must_use]
    pub fn named(name: &str) -> Option<&'static Self> {
        FUNCTIONS.iter().find(|function| function.name == name)
    }

    /// Whether it takes so many arguments.
    #[must_use]
    pub fn takes(&self, count: usize) -> bool {
        let needed = self.arguments.split('[').next().unwrap_or_default();
        count >= names(needed).count() && (self.arguments.contains('…') || count <= names(self.arguments).count())
    }

    /// Which argument is a duration.
    #[must_use]
    pub fn unit(&self) -> Option<usize> {
        names(self.arguments).position(|name| name == "unit")
    }

    /// Whether a SELECT with it gives rows, though it looks at several of them.
    #[must_use]
    pub fn gives_rows(&self) -> bool {
        matches!(self.kind, Kind::Choice | Kind::Walk)
    }
}

fn names(arguments: &str) -> impl Iterator<Item = &str> {
    arguments.split([',', '[', ']']).map(str::trim).filter(|name| !name.is_empty())
}

macro_rules! functions {
    ($($kind:ident { $($name:literal ($arguments:literal) $about:literal)* })*) => {
        /// All of them, in the order of the manual.
        pub const FUNCTIONS: &[Function] =
            &[$($(Function { kind: Kind::$kind, name: $name, arguments: $arguments, about: $about },)*)*];
    };
}

functions! {
    Aggregate {
        "first" ("x") "the oldest value that is not NULL"
        "last" ("x") "the newest value that is not NULL"
        "last_row" ("x") "`x` of the newest row, NULL too"
        "spread" ("x") "the largest value less the smallest"
        "twa" ("x") "the average weighted by time"
        "elapsed" ("ts [, unit]") "the time from the first row to the last"
        "irate" ("x") "the rise per second between the last two values; from zero if they fall"
        "leastsquares" ("x, start, step") "the line through the values, which stand `step` apart, as text"
        "percentile" ("x, p [, …]") "the exact percentile, 0 to 100; up to ten as a JSON array"
        "apercentile" ("x, p [, algorithm]") "an estimate by a t-digest, whichever algorithm is named"
        "hyperloglog" ("x") "about how many different values there are"
        "mode" ("x") "the commonest value, the least of several"
        "std" ("x") "the deviation of the population"
        "group_concat" ("x, separator") "the texts in the order of time"
        "cols" ("f, y [, …]") "each `y [AS name]`, or `*`, of the row that the call `f` chooses, such as `max(x)`"
        "histogram" ("x, kind, bins, normalized") "a row of JSON text for each bin, with its count; with 1, its share"
    }
    Choice {
        "top" ("x, k") "the k largest values, 100 at most"
        "bottom" ("x, k") "the k smallest values, 100 at most"
        "tail" ("x, k [, skip]") "the k newest rows, 100 at most, NULL too"
        "sample" ("x, k") "k values at random, 1,000 at most"
        "unique" ("x") "the oldest row of each value"
    }
    Walk {
        "diff" ("x [, option]") "the change since the last value; 1: falls are NULL, 2: no NULL rows, 3: both"
        "derivative" ("x, unit, no_falls") "the change per unit of time; no row for the first value and NULL"
        "csum" ("x") "the sum so far; no row for NULL"
        "mavg" ("x, k") "the average of the last k values, 1,000 at most; no row before there are k"
        "statecount" ("x, operator, y") "rows since `x` is `'GT'`, `GE`, `LT`, `LE`, `EQ`, `NE` to `y`, or -1"
        "stateduration" ("x, operator, y [, unit]") "the same as a length of time"
        "fill_forward" ("x") "the last value that is not NULL"
    }
    Point {
        "interp" ("x [, skip_null]") "the value at each point of RANGE"
    }
    Scalar {
        "if" ("condition, a, b") "`a` where the condition holds, else `b`"
        "char" ("n [, …]") "the text of these bytes"
        "crc32" ("text") "the checksum of IEEE 802.3"
        "to_base64" ("text") "the text in Base64"
        "substring_index" ("text, mark, n") "what stands before the nth mark; behind it, if n is negative"
        "truncate" ("x [, digits]") "`x` cut towards zero"
        "rand" ("[seed]") "from 0 to 1; with a seed the same again for a row's time"
        "today" ("") "the last midnight"
        "timediff" ("a, b [, unit]") "`a` less `b` in whole units, or in ticks"
        "timetruncate" ("ts, unit [, local]") "the start of the unit; weeks begin on Thursdays"
        "to_iso8601" ("ts [, zone]") "the time as text"
        "to_unixtimestamp" ("text [, as_time]") "milliseconds since 1970, in the dialect ticks; with 1 a time"
        "week" ("ts [, mode]") "the week of the year, by MySQL's modes"
        "weekofyear" ("ts") "ISO's week"
        "weekday" ("ts") "0 for Monday"
        "dayofweek" ("ts") "1 for Sunday"
    }
    Twofold {
        "stddev" ("x") "of the population, not of a sample"
        "variance" ("x") "of the population, not of a sample"
        "log" ("x [, base]") "natural without a base; NULL where there is none"
        "ln" ("x") "NULL where there is none"
        "sqrt" ("x") "NULL below zero"
        "asin" ("x") "NULL outside of -1 to 1"
        "acos" ("x") "NULL outside of -1 to 1"
        "pow" ("x, y") "also `power`: NULL where the result is no finite number"
        "exp" ("x") "NULL where the result is too large"
        "mod" ("x, y") "NULL for a `y` of zero, as are `x % y` and `x / y`"
        "length" ("text") "bytes, not characters"
        "concat" ("a [, …]") "NULL if one is NULL"
        "concat_ws" ("separator, a [, …]") "NULL if one is NULL"
        "greatest" ("a [, …]") "NULL if one is NULL"
        "least" ("a [, …]") "NULL if one is NULL"
        "substr" ("text, from [, count]") "also `substring`: from the end if negative, empty for 0"
        "trim" ("part FROM text") "takes whole parts away, not their letters"
        "cast" ("x AS type") "fractions are cut, whole numbers wrap, text without a number is 0"
    }
    Refused {
        "forecast" ("[…]") "Read the rows into a program that has a model."
        "st_geomfromtext" ("[…]") "GEOMETRY keeps its bytes: convert them in the client."
        "st_astext" ("[…]") "GEOMETRY keeps its bytes: convert them in the client."
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_has_a_table_of_each_kind() {
        let page = include_str!("../../../docs/functions.md");
        for kind in FUNCTIONS.chunk_by(|one, next| one.kind == next.kind) {
            let row = |of: &Function| format!("| `{}({})` | {} |\n", of.name, of.arguments, of.about);
            let table = format!("|---|---|\n{}\n", kind.iter().map(row).collect::<String>());
            assert!(page.contains(&table), "docs/functions.md should have\n{table}");
        }
    }
}
