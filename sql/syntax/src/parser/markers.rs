//! Marker calls, which carry TDengine's SELECT clauses through sqlparser. This module both builds and decodes them.
//!
//! The token pass in [`super::select_clauses`] moves the clauses of each SELECT into calls in that SELECT's GROUP BY:
//!
//! | clause | marker |
//! |---|---|
//! | `PARTITION BY tbname, x` | `__partition(tbname, x)` |
//! | `INTERVAL(1d, 2h) SLIDING(30m)` | `__interval('1d', '2h', '30m')`, `''` for an omitted part, `'auto'` for `AUTO` |
//! | `FILL(VALUE, 0, 1)` | `__fill('value', 0, 1)` |
//! | `SLIMIT 2 SOFFSET 1` | `__slimit(2, 1)`, `__slimit(NULL, 1)` |
//! | `SESSION(ts, 10s)` | `__session(ts, '10s')` |
//! | `STATE_WINDOW(e)` | `__state_window(e)` |
//! | `EVENT_WINDOW START WITH a END WITH b` | `__event_window(a, b)` |
//! | `COUNT_WINDOW(10, 2)` | `__count_window(10, 2)` |
//! | `RANGE(a, b)`, `EVERY(1s)` | `__range(a, b)`, `__every('1s')` |
//! | `EXTEND(1)`, `ZEROTH_STATE(v)` | `__extend(1)`, `__zeroth_state(v)` |
//! | `TRUE_FOR(5s OR COUNT 3)` | `__true_for('5s', 3, 'or')`, NULL for an omitted part |
//! | `SURROUND(1m, 0)` | `__surround('1m', 0)` |
//! | `SELECT TAGS …` | `__tags()` |
//!
//! ASOF and WINDOW joins become outer joins with a marker in ON; see [`TimeJoinClause`].
//!
//! The planner's entry point is [`Markers::take`]. A duration literal in an expression, such as `now() - 1d`, is not a
//! marker. It becomes an ordinary `INTERVAL '1 day'`; see [`as_duration`].

use sqlparser::ast::{
    Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, GroupByExpr, Ident, Interval, ObjectName,
    ObjectNamePart, Select, Spanned, Value, ValueWithSpan,
};
use sqlparser::tokenizer::{Span, Token, TokenWithSpan};

/// Names of the synthetic function calls (markers) that stand in for TDengine clauses, which sqlparser cannot parse.
pub(crate) mod name {
    pub(crate) const PARTITION: &str = "__partition";
    pub(crate) const INTERVAL: &str = "__interval";
    pub(crate) const FILL: &str = "__fill";
    pub(crate) const SLIMIT: &str = "__slimit";
    pub(crate) const SESSION: &str = "__session";
    pub(crate) const STATE_WINDOW: &str = "__state_window";
    pub(crate) const EVENT_WINDOW: &str = "__event_window";
    pub(crate) const COUNT_WINDOW: &str = "__count_window";
    pub(crate) const RANGE: &str = "__range";
    pub(crate) const EVERY: &str = "__every";
    pub(crate) const TAGS: &str = "__tags";
    pub(crate) const EXTEND: &str = "__extend";
    pub(crate) const ZEROTH_STATE: &str = "__zeroth_state";
    pub(crate) const TRUE_FOR: &str = "__true_for";
    pub(crate) const SURROUND: &str = "__surround";
    pub(crate) const JOIN: &str = "__join";
    pub(crate) const ALIAS: &str = "__alias";
}

/// A duration in TDengine's notation, such as `10s` or `1n` (one month). A bare number is in the database's timestamp
/// precision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Duration {
    /// The number of units.
    pub count: i64,
    /// The unit of `count`.
    pub unit: Unit,
}

/// The unit of a [`Duration`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Unit {
    /// No unit was written, so the unit is the database's timestamp precision: ms, µs or ns.
    Tick,
    /// Nanoseconds, written with the suffix `b`.
    Nanosecond,
    /// Microseconds, written with the suffix `u`.
    Microsecond,
    /// Milliseconds, written with the suffix `a`.
    Millisecond,
    /// Seconds, written with the suffix `s`.
    Second,
    /// Minutes, written with the suffix `m`.
    Minute,
    /// Hours, written with the suffix `h`.
    Hour,
    /// Days, written with the suffix `d`.
    Day,
    /// Weeks, written with the suffix `w`.
    Week,
    /// Calendar months, written with the suffix `n`.
    Month,
    /// Calendar years, written with the suffix `y`.
    Year,
}

impl Unit {
    /// Returns the unit that a letter denotes, ignoring case. Grafana writes milliseconds as `ms`.
    #[must_use]
    pub fn from_letter(letter: &str) -> Option<Self> {
        Some(match letter {
            "b" | "B" => Self::Nanosecond,
            "u" | "U" => Self::Microsecond,
            "a" | "A" | "ms" => Self::Millisecond,
            "s" | "S" => Self::Second,
            "m" | "M" => Self::Minute,
            "h" | "H" => Self::Hour,
            "d" | "D" => Self::Day,
            "w" | "W" => Self::Week,
            "n" | "N" => Self::Month,
            "y" | "Y" => Self::Year,
            _ => return None,
        })
    }

    /// Returns the unit's length in nanoseconds, counting a day as 24 hours. Returns `None` if the length varies: for
    /// months, years and `Tick`, which depends on the database's precision.
    #[must_use]
    pub const fn nanos(self) -> Option<i64> {
        match self {
            Self::Nanosecond => Some(1),
            Self::Microsecond => Some(1_000),
            Self::Millisecond => Some(1_000_000),
            Self::Second => Some(1_000_000_000),
            Self::Minute => Some(60_000_000_000),
            Self::Hour => Some(3_600_000_000_000),
            Self::Day => Some(86_400_000_000_000),
            Self::Week => Some(604_800_000_000_000),
            Self::Tick | Self::Month | Self::Year => None,
        }
    }

    /// Returns the unit's suffix in a duration literal, such as the `s` of `10s`. `Tick` has an empty suffix.
    #[must_use]
    pub const fn letter(self) -> &'static str {
        match self {
            Self::Tick => "",
            Self::Nanosecond => "b",
            Self::Microsecond => "u",
            Self::Millisecond => "a",
            Self::Second => "s",
            Self::Minute => "m",
            Self::Hour => "h",
            Self::Day => "d",
            Self::Week => "w",
            Self::Month => "n",
            Self::Year => "y",
        }
    }

    /// Returns the unit's name in an INTERVAL literal.
    const fn interval_name(self) -> &'static str {
        match self {
            Self::Tick => "",
            Self::Nanosecond => "nanoseconds",
            Self::Microsecond => "microseconds",
            Self::Millisecond => "milliseconds",
            Self::Second => "seconds",
            Self::Minute => "minutes",
            Self::Hour => "hours",
            Self::Day => "days",
            Self::Week => "weeks",
            Self::Month => "months",
            Self::Year => "years",
        }
    }
}

impl Duration {
    /// Parses a duration such as `10s`, `-5m` or `1000`. Returns `None` for any other text, or if the count overflows.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
        let letter = &text[digits.len()..];
        let unit = if letter.is_empty() { Unit::Tick } else { Unit::from_letter(letter)? };
        Some(Self { count: digits.parse().ok()?, unit })
    }

    /// Converts the duration to units of `precision` (ms, µs or ns). Returns `None` for months and years, if the result
    /// is not a whole number, or on overflow.
    #[must_use]
    pub fn ticks(self, precision: model::Precision) -> Option<i64> {
        if self.unit == Unit::Tick {
            return self.count.checked_mul(precision.ticks_per_number());
        }
        let nanos = i128::from(self.count) * i128::from(self.unit.nanos()?);
        let tick = i128::from(precision.nanos_per_tick());
        (nanos % tick == 0).then(|| i64::try_from(nanos / tick).ok()).flatten()
    }

    /// Returns the duration in months, if its unit is months or years.
    #[must_use]
    pub fn months(self) -> Option<i64> {
        match self.unit {
            Unit::Month => Some(self.count),
            Unit::Year => self.count.checked_mul(12),
            _ => None,
        }
    }
}

impl std::fmt::Display for Duration {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}{}", self.count, self.unit.letter())
    }
}

/// The method by which a FILL clause produces values for time windows that have no rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum FillMode {
    /// `FILL(NONE)`: windows without rows are omitted.
    None,
    /// `FILL(NULL)`: empty windows get NULL, provided that the query finds at least one row.
    Null,
    /// `FILL(NULL_F)`: empty windows get NULL, even if the query finds no rows at all.
    NullForced,
    /// `FILL(VALUE, …)`: empty windows get the given constants, provided that the query finds at least one row.
    Value,
    /// `FILL(VALUE_F, …)`: empty windows get the given constants, even if the query finds no rows at all.
    ValueForced,
    /// `FILL(PREV)`: a gap is filled with the previous value.
    Prev,
    /// `FILL(NEXT)`: a gap is filled with the next value.
    Next,
    /// `FILL(LINEAR)`: a gap is filled by linear interpolation between the previous and the next value.
    Linear,
    /// `FILL(NEAR)`: a gap is filled with the value that is nearest in time.
    Near,
}

impl FillMode {
    /// Returns the mode that a word denotes, ignoring case.
    #[must_use]
    pub fn from_word(word: &str) -> Option<Self> {
        Some(match word.to_ascii_lowercase().as_str() {
            "none" => Self::None,
            "null" => Self::Null,
            "null_f" => Self::NullForced,
            "value" => Self::Value,
            "value_f" => Self::ValueForced,
            "prev" => Self::Prev,
            "next" => Self::Next,
            "linear" => Self::Linear,
            "near" => Self::Near,
            _ => return None,
        })
    }
}

/// A FILL clause, which specifies how to fill windows that have no rows.
#[derive(Clone, Debug, PartialEq)]
pub struct Fill {
    /// The fill mode.
    pub mode: FillMode,
    /// The constants after the mode, such as the 0 in `FILL(VALUE, 0)`. Empty if there are none.
    pub values: Vec<Expr>,
}

/// A window clause whose boundaries depend on the rows, unlike the fixed time ranges of INTERVAL.
#[derive(Clone, Debug, PartialEq)]
pub enum RowWindowClause {
    /// `SESSION(ts, tolerance)`: a new window starts when consecutive rows are more than `tolerance` apart.
    Session(Box<Expr>, Duration),
    /// `STATE_WINDOW(expr, …)`: a new window starts when the value of an expression changes.
    State(Vec<Expr>),
    /// `EVENT_WINDOW START WITH a END WITH b`: a window opens at a row where `a` holds and closes at one where `b`
    /// holds.
    Event(Box<Expr>, Box<Expr>),
    /// `COUNT_WINDOW(n[, slide[, columns]])`: windows of `n` rows, one starting every `slide` rows.
    Count(Vec<Expr>),
}

/// A TRUE_FOR clause, which sets the minimum size of a window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TrueFor {
    /// The minimum time that a window must last to appear in the result, if TRUE_FOR gives one.
    pub length: Option<Duration>,
    /// The minimum number of rows that a window must have to appear in the result, if TRUE_FOR gives one.
    pub rows: Option<u64>,
    /// Whether TRUE_FOR joins its minimum duration and its minimum row count with OR, so that a window needs only one
    /// of them.
    pub either: bool,
}

/// The syntax in which a time-based join was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinSyntax {
    /// An ASOF JOIN written with LEFT, RIGHT or MATCH_CONDITION. It is an outer join, which keeps unmatched rows.
    Outer,
    /// An ASOF JOIN written without LEFT, RIGHT or MATCH_CONDITION. It is an inner join if its condition compares the
    /// timestamps of the two sides.
    Bare,
    /// A WINDOW JOIN, which matches each row with the other table's rows in a time range around it.
    Window,
}

/// The options of an ASOF or WINDOW join. sqlparser cannot parse them, so they are passed through it as a synthetic
/// call in ON: `__join(spelling, limit, from, to, condition, time, shared …)`, with NULL for omitted parts.
#[derive(Clone, Debug, PartialEq)]
pub struct TimeJoinClause {
    /// The syntax in which the join was written.
    pub syntax: JoinSyntax,
    /// The value of JLIMIT: the maximum number of matches for each row of an ASOF or WINDOW join.
    pub limit: Option<u64>,
    /// The time range in which a row's matches must lie, relative to its timestamp: `(a, b)` for `WINDOW_OFFSET(a, b)`,
    /// or `(-t, t)` for `TOLERANCE t`.
    pub within: Option<(Duration, Duration)>,
    /// The join's MATCH_CONDITION and ON conditions, combined with AND.
    pub condition: Option<Expr>,
    /// The timestamp column of an ASOF join written with USING, which lists it last: `ts` in `USING (device, ts)`.
    pub time: Option<Ident>,
    /// The equality keys of the join, such as `device` in `USING (device, ts)`. Both tables have these columns.
    pub using_columns: Vec<Ident>,
}

impl TimeJoinClause {
    /// Decodes the synthetic `__join(…)` call that the parser puts in the ON clause of an ASOF or WINDOW join. Returns
    /// `None` for an ordinary join condition.
    #[must_use]
    pub fn from_marker(on: &Expr) -> Option<Self> {
        let (name::JOIN, arguments) = as_marker_call(on)? else { return None };
        let [spelling, limit, from, to, condition, time, shared @ ..] = arguments.as_slice() else { return None };
        let duration = |expr| Duration::parse(as_text(expr)?);
        let ident = |expr: &&Expr| if let Expr::Identifier(ident) = expr { Some(ident.clone()) } else { None };
        Some(Self {
            syntax: match as_text(spelling)? {
                "window" => JoinSyntax::Window,
                "bare" => JoinSyntax::Bare,
                _ => JoinSyntax::Outer,
            },
            limit: as_number(limit),
            within: duration(from).zip(duration(to)),
            condition: (!matches!(condition, Expr::Value(_))).then(|| (*condition).clone()),
            time: ident(time),
            using_columns: shared.iter().map(ident).collect::<Option<_>>()?,
        })
    }
}

/// The TDengine-specific clauses of one SELECT.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct WindowClauses {
    /// The expressions of `PARTITION BY`. Empty if there is no such clause.
    pub partition: Vec<Expr>,
    /// The window width in `INTERVAL`.
    pub interval: Option<Duration>,
    /// The offset in `INTERVAL`, which is its second argument.
    pub offset: Option<Duration>,
    /// Whether the offset in `INTERVAL` is `AUTO`.
    pub auto_offset: bool,
    /// The time between the starts of consecutive windows, as given by `SLIDING`.
    pub sliding: Option<Duration>,
    /// The `FILL` clause.
    pub fill: Option<Fill>,
    /// The maximum number of partitions to return, as given by `SLIMIT`.
    pub slimit: Option<u64>,
    /// The number of partitions to skip, as given by `SOFFSET`.
    pub soffset: Option<u64>,
    /// The SESSION, STATE_WINDOW, EVENT_WINDOW or COUNT_WINDOW clause.
    pub row_window: Option<RowWindowClause>,
    /// The `n` of `EXTEND(n)`. Rows with a NULL state between two state windows join the earlier window for 1, and the
    /// later one for 2. By default they are omitted.
    pub extend: Option<u64>,
    /// The states listed in `ZEROTH_STATE`, whose windows STATE_WINDOW omits from the result.
    pub zeroth: Vec<Expr>,
    /// The minimum duration or row count that a window needs to appear in the result, as given by `TRUE_FOR`.
    pub true_for: Option<TrueFor>,
    /// The arguments of `SURROUND`: how far FILL searches, and the values to use if it finds nothing.
    pub surround: Option<(Duration, Vec<Expr>)>,
    /// The time range in which `interp` computes values, as given by `RANGE(from[, to])`.
    pub range: Option<(Expr, Option<Expr>)>,
    /// The time between the points at which `interp` computes values, as given by `EVERY`.
    pub every: Option<Duration>,
    /// The number of window clauses (INTERVAL, SESSION and so on) and RANGE clauses in the SELECT. It is used to reject
    /// a query that has more than one.
    pub window_count: u8,
    /// Whether the query is `SELECT TAGS`.
    pub tags: bool,
    /// The 1-based character position of the SELECT's first TDengine clause in the SQL text, for error reports. It is 0
    /// if unknown.
    pub position: u32,
}

/// Functions that find and remove markers: synthetic calls such as `__interval(…)`, which the parser puts in GROUP BY
/// in place of TDengine's clauses.
pub struct Markers;

impl Markers {
    /// Extracts the TDengine clauses of `select` by removing the synthetic calls, such as `__interval(…)`, that
    /// represent them in its GROUP BY. Returns `None` if there are none.
    ///
    /// Nested SELECTs are not examined. Other GROUP BY expressions are left in place.
    pub fn take(select: &mut Select) -> Option<WindowClauses> {
        let GroupByExpr::Expressions(keys, _) = &mut select.group_by else { return None };
        let mut windowing = WindowClauses::default();
        let mut found = false;
        keys.retain(|key| {
            let marker = windowing.decode_marker(key).is_some();
            found |= marker;
            !marker
        });
        found.then_some(windowing)
    }

    /// Returns whether `select` uses a TDengine clause such as INTERVAL, which the parser represents as a synthetic
    /// call in GROUP BY.
    #[must_use]
    pub fn any(select: &Select) -> bool {
        let GroupByExpr::Expressions(keys, _) = &select.group_by else { return false };
        keys.iter().any(|key| WindowClauses::default().decode_marker(key).is_some())
    }
}

impl WindowClauses {
    /// Decodes TDengine's clauses from the synthetic calls, such as `__interval(…)`, in a GROUP BY list. Returns `None`
    /// if the list also has an ordinary grouping key.
    #[must_use]
    pub fn from_markers(keys: &[Expr]) -> Option<Self> {
        let mut windowing = Self::default();
        keys.iter().all(|key| windowing.decode_marker(key).is_some()).then_some(windowing)
    }

    /// Returns whether the query groups rows into windows of any kind.
    #[must_use]
    pub fn has_window(&self) -> bool {
        self.interval.is_some() || self.row_window.is_some()
    }

    /// Gives `unit` to each duration of these clauses that was written without one.
    pub fn assume_unit(&mut self, unit: Unit) {
        let gap = if let Some(RowWindowClause::Session(_, gap)) = &mut self.row_window { Some(gap) } else { None };
        let durations = [
            self.interval.as_mut(),
            self.offset.as_mut(),
            self.sliding.as_mut(),
            self.every.as_mut(),
            self.surround.as_mut().map(|(length, _)| length),
            self.true_for.as_mut().and_then(|least| least.length.as_mut()),
            gap,
        ];
        for duration in durations.into_iter().flatten().filter(|duration| duration.unit == Unit::Tick) {
            duration.unit = unit;
        }
    }

    /// Returns mutable references to all expressions in these clauses.
    pub fn expressions_mut(&mut self) -> Vec<&mut Expr> {
        let mut expressions: Vec<&mut Expr> = self.partition.iter_mut().chain(&mut self.zeroth).collect();
        match &mut self.row_window {
            Some(RowWindowClause::Session(time, _)) => expressions.push(time),
            Some(RowWindowClause::State(exprs) | RowWindowClause::Count(exprs)) => expressions.extend(exprs),
            Some(RowWindowClause::Event(start, end)) => expressions.extend([start.as_mut(), end.as_mut()]),
            None => {}
        }
        expressions.extend(self.fill.iter_mut().flat_map(|fill| &mut fill.values));
        expressions.extend(self.surround.iter_mut().flat_map(|(_, values)| values));
        if let Some((from, to)) = &mut self.range {
            expressions.push(from);
            expressions.extend(to);
        }
        expressions
    }

    /// Decodes the arguments of STATE_WINDOW. If the second is a number, this is TDengine's older form
    /// `STATE_WINDOW(state, n, v)`, which means `STATE_WINDOW(state) EXTEND(n) ZEROTH_STATE(v)`.
    fn decode_states(&mut self, arguments: &[&Expr]) {
        let mut states: Vec<Expr> = arguments.iter().copied().cloned().collect();
        if let Some(extend) = states.get(1).and_then(as_number) {
            self.extend = Some(extend);
            self.zeroth = states.split_off(2);
            states.pop();
        }
        self.row_window = Some(RowWindowClause::State(states));
    }

    /// If the GROUP BY item `key` is a synthetic call such as `__interval(…)`, stores the TDengine clause that it
    /// represents in `self`. Otherwise returns `None` and changes nothing.
    fn decode_marker(&mut self, key: &Expr) -> Option<()> {
        let (name, arguments) = as_marker_call(key)?;
        let argument = |at: usize| arguments.get(at).copied();

        match name {
            name::PARTITION => self.partition = arguments.into_iter().cloned().collect(),
            name::INTERVAL => {
                self.interval = Some(Duration::parse(as_text(argument(0)?)?)?);
                let offset = as_text(argument(1)?)?;
                self.auto_offset = offset == "auto";
                self.offset = Duration::parse(offset);
                self.sliding = Duration::parse(as_text(argument(2)?)?);
            }
            name::FILL => {
                let mode = FillMode::from_word(as_text(argument(0)?)?)?;
                self.fill = Some(Fill { mode, values: arguments.into_iter().skip(1).cloned().collect() });
            }
            name::SLIMIT => {
                self.slimit = as_number(argument(0)?);
                self.soffset = as_number(argument(1)?);
            }
            name::SESSION => {
                let tolerance = Duration::parse(as_text(argument(1)?)?)?;
                self.row_window = Some(RowWindowClause::Session(Box::new(argument(0)?.clone()), tolerance));
            }
            name::STATE_WINDOW => self.decode_states(&arguments),
            name::EXTEND => self.extend = as_number(argument(0)?),
            name::ZEROTH_STATE => self.zeroth = arguments.into_iter().cloned().collect(),
            name::TRUE_FOR => {
                let length = as_text(argument(0)?).and_then(Duration::parse);
                let rows = as_number(argument(1)?);
                self.true_for = Some(TrueFor { length, rows, either: as_text(argument(2)?) == Some("or") });
            }
            name::SURROUND => {
                let reach = Duration::parse(as_text(argument(0)?)?)?;
                self.surround = Some((reach, arguments.into_iter().skip(1).cloned().collect()));
            }
            name::COUNT_WINDOW if !arguments.is_empty() => {
                self.row_window = Some(RowWindowClause::Count(arguments.into_iter().cloned().collect()))
            }
            name::EVENT_WINDOW => {
                let start = argument(0)?.clone();
                let end = argument(1)?.clone();
                self.row_window = Some(RowWindowClause::Event(Box::new(start), Box::new(end)));
            }
            name::RANGE => self.range = Some((argument(0)?.clone(), argument(1).cloned())),
            name::EVERY => self.every = Some(Duration::parse(as_text(argument(0)?)?)?),
            name::TAGS => self.tags = true,
            _ => return None,
        }

        // Count the window clauses, and remember where the first clause was written.
        let windows =
            [name::INTERVAL, name::SESSION, name::STATE_WINDOW, name::EVENT_WINDOW, name::COUNT_WINDOW, name::RANGE];
        self.window_count = self.window_count.saturating_add(windows.contains(&name).into());
        let position = position_of(key);
        if self.position == 0 || position < self.position {
            self.position = position;
        }
        Some(())
    }
}

/// Returns the expression and the alias of an argument of the SQL function `cols` that was written as `expr AS alias`.
#[must_use]
pub fn split_alias(argument: &Expr) -> Option<(&Expr, &Ident)> {
    let (name::ALIAS, arguments) = as_marker_call(argument)? else { return None };
    let [value, Expr::Identifier(alias)] = arguments[..] else { return None };
    Some((value, alias))
}

/// Recovers a duration literal such as `1d` from the `INTERVAL '1 days'` into which the parser turns it. Returns `None`
/// for any other expression or spelling, such as `INTERVAL '1 day'`.
#[must_use]
pub fn as_duration(expr: &Expr) -> Option<Duration> {
    let Expr::Interval(Interval { value, leading_field: None, .. }) = expr else { return None };
    let (count, word) = as_text(value)?.split_once(' ')?;
    let units = [
        Unit::Nanosecond,
        Unit::Microsecond,
        Unit::Millisecond,
        Unit::Second,
        Unit::Minute,
        Unit::Hour,
        Unit::Day,
        Unit::Week,
        Unit::Month,
        Unit::Year,
    ];
    let unit = units.into_iter().find(|unit| unit.interval_name() == word)?;
    Some(Duration { count: count.parse().ok()?, unit })
}

/// Builds the expression that represents a duration literal, such as `INTERVAL '1 days'`.
pub fn duration_expr(duration: Duration, span: Span) -> Expr {
    let text = format!("{} {}", duration.count, duration.unit.interval_name());
    Expr::Interval(Interval {
        value: Box::new(Expr::Value(ValueWithSpan { value: Value::SingleQuotedString(text), span })),
        leading_field: None,
        leading_precision: None,
        last_field: None,
        fractional_seconds_precision: None,
    })
}

/// Returns the 1-based character position of an expression in its statement, or 0 if it is unknown.
///
/// This works because the lexer puts every token on line 1, with its character position as the column.
#[must_use]
pub fn position_of(expr: &Expr) -> u32 {
    u32::try_from(expr.span().start.column).unwrap_or(0)
}

/// Builds the tokens of `name(arguments)`, a synthetic call that stands in for a TDengine clause. The new tokens get
/// `span` as their source location.
pub fn call(name: &str, arguments: Vec<Vec<TokenWithSpan>>, span: Span) -> Vec<TokenWithSpan> {
    let with_span = |token| TokenWithSpan { token, span };
    let mut tokens = vec![with_span(Token::make_word(name, None)), with_span(Token::LParen)];
    for (i, argument) in arguments.into_iter().enumerate() {
        if i > 0 {
            tokens.push(with_span(Token::Comma));
        }
        tokens.extend(argument);
    }
    tokens.push(with_span(Token::RParen));
    tokens
}

/// Returns the name and arguments of `expr` if it looks like a synthetic call made by the parser, whose name starts
/// with `__`.
fn as_marker_call(expr: &Expr) -> Option<(&str, Vec<&Expr>)> {
    let Expr::Function(Function { name: ObjectName(parts), args: FunctionArguments::List(list), .. }) = expr else {
        return None;
    };
    let [ObjectNamePart::Identifier(Ident { value, .. })] = parts.as_slice() else { return None };
    if !value.starts_with("__") {
        return None;
    }
    let plain = |argument| match argument {
        &FunctionArg::Unnamed(FunctionArgExpr::Expr(ref expr)) => Some(expr),
        _ => None,
    };
    Some((value, list.args.iter().map(plain).collect::<Option<Vec<_>>>()?))
}

fn as_text(expr: &Expr) -> Option<&str> {
    match expr {
        Expr::Value(ValueWithSpan { value: Value::SingleQuotedString(text), .. }) => Some(text),
        _ => None,
    }
}

fn as_number(expr: &Expr) -> Option<u64> {
    match expr {
        Expr::Value(ValueWithSpan { value: Value::Number(digits, _), .. }) => digits.parse().ok(),
        _ => None,
    }
}
