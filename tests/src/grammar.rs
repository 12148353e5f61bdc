//! Statements of a small grammar over plain tables, the same ones from the same seed: NULLs, rows, casts, times, and subqueries anywhere.
//!
//! Start reading at [`Grammar::query`].

use std::fmt::Write as _;

/// What an expression gives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Of {
    Int,
    Numeric,
    Double,
    Text,
    Bool,
    Date,
    Timestamp,
    Timestamptz,
}

const ALL: [Of; 8] = [Of::Int, Of::Numeric, Of::Double, Of::Text, Of::Bool, Of::Date, Of::Timestamp, Of::Timestamptz];

impl Of {
    fn name(self) -> &'static str {
        match self {
            Self::Int => "integer",
            Self::Numeric => "numeric",
            Self::Double => "double precision",
            Self::Text => "text",
            Self::Bool => "boolean",
            Self::Date => "date",
            Self::Timestamp => "timestamp",
            Self::Timestamptz => "timestamptz",
        }
    }

    /// The column of this type in one of [`TABLES`]. Stored times are instants: those without a zone are made of them.
    fn column(self, table: &str) -> String {
        let column = match self {
            Self::Int => "i",
            Self::Numeric => "n",
            Self::Double => "f",
            Self::Text => "s",
            Self::Bool => "b",
            Self::Date => "d",
            Self::Timestamp => return format!("({table}.z AT TIME ZONE 'UTC')"),
            Self::Timestamptz => "z",
        };
        format!("{table}.{column}")
    }

    fn literals(self) -> &'static [&'static str] {
        match self {
            Self::Int => &["0", "1", "2", "3", "-1", "7", "40"],
            Self::Numeric => &["0.5", "1.25", "-2.75", "10.00", "3"],
            Self::Double => &["0.5::float8", "1e3::float8", "-0.25::float8"],
            Self::Text => &["'a'", "'b'", "''", "'Ab c'", "'2'", "'%b%'"],
            Self::Bool => &["true", "false"],
            Self::Date => &["date '2024-03-10'", "date '2024-02-29'", "date '2023-12-31'"],
            Self::Timestamp => &["timestamp '2024-03-10 02:30'", "timestamp '2024-02-29 23:59:59.5'"],
            Self::Timestamptz => &["timestamptz '2024-03-10 01:30'", "timestamptz '2024-11-03 05:30+00'"],
        }
    }
}

/// The tables, as both servers make them: every type, with NULLs and equal values. `k` tells the rows of one table.
pub const TABLES: &str = "
    CREATE TABLE x (k integer, i integer, n numeric(10,2), f double precision, s text, b boolean, d date, z timestamptz);
    CREATE TABLE y (k integer, i integer, n numeric(10,2), f double precision, s text, b boolean, d date, z timestamptz);
    INSERT INTO x VALUES
        (1, 1, 1.25, 0.5, 'a', true, '2024-03-10', '2024-03-10 06:30:00+00'),
        (2, 2, -2.75, NULL, 'b', false, '2024-02-29', '2024-11-03 05:30:00+00'),
        (3, NULL, 10.00, 1000, NULL, NULL, '2023-12-31', NULL),
        (4, 2, NULL, -0.25, 'Ab c', true, NULL, '2024-11-03 06:30:00+00'),
        (5, 7, 0.50, 0.5, '', NULL, '2024-03-10', '2024-03-10 07:30:00+00'),
        (6, NULL, NULL, NULL, NULL, NULL, NULL, NULL),
        (7, -1, 1.25, 7, 'b', false, '2024-03-31', '2023-12-31 18:30:00+00');
    INSERT INTO y VALUES
        (1, 1, 0.50, 0.5, 'a', false, '2024-03-10', '2024-03-10 06:30:00+00'),
        (2, 3, 1.25, 1000, NULL, true, '2024-02-28', NULL),
        (3, NULL, -2.75, NULL, 'c', NULL, NULL, '2024-11-03 05:30:00+00'),
        (4, 1, NULL, 7, '2', true, '2023-12-31', '2024-07-01 12:00:00+00');";

/// A source of statements.
pub struct Grammar {
    state: u64,
    /// How many tables the statement has named: each gets a name of its own.
    named: usize,
}

impl Grammar {
    /// Always the same statements for a seed.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self { state: seed, named: 0 }
    }

    /// A number below `bound`, by splitmix64.
    fn below(&mut self, bound: usize) -> usize {
        self.state = self.state.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed = self.state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        usize::try_from((mixed ^ (mixed >> 31)) % bound as u64).expect("below a usize")
    }

    fn one<T: Copy>(&mut self, of: &[T]) -> T {
        of[self.below(of.len())]
    }

    /// A SELECT whose rows need no order to be compared.
    pub fn query(&mut self) -> String {
        self.named = 0;
        match self.below(14) {
            0 => self.grouped(&[]),
            1 => self.set_operation(),
            2 => self.windowed(),
            3 => self.first_rows(),
            4 => self.with(),
            5 => self.paged(),
            6 => self.repeated_keys(),
            _ => self.select(&[]),
        }
    }

    /// A name for the next table, and the table with it.
    fn table(&mut self) -> (String, String) {
        self.named += 1;
        let name = format!("q{}", self.named);
        let table = self.one(&["x", "y"]);
        (format!("{table} {name}"), name)
    }

    /// FROM, and the names in it.
    fn from(&mut self, outer: &[String]) -> (String, Vec<String>) {
        let (mut from, name) = self.table();
        let mut names = vec![name];
        while names.len() < 3 && self.below(3) == 0 {
            let (table, name) = self.table();
            let join = self.one(&["JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN", "CROSS JOIN"]);
            if join == "CROSS JOIN" {
                let _ = write!(from, " CROSS JOIN {table}");
            } else {
                let of = self.one(&ALL);
                let with = of.column(&names[self.below(names.len())]);
                let _ = write!(from, " {join} {table} ON {with} = {}", of.column(&name));
                if join == "JOIN" && self.below(3) == 0 {
                    let scope = [outer, &names, std::slice::from_ref(&name)].concat();
                    let _ = write!(from, " AND {}", self.condition(&scope, 1));
                }
            }
            names.push(name);
        }
        (from, names)
    }

    fn select(&mut self, outer: &[String]) -> String {
        let (from, names) = self.from(outer);
        let scope = [outer, &names].concat();
        let columns = self.several(1, 3, |grammar| {
            let of = grammar.one(&ALL);
            grammar.expression(of, &scope, 3)
        });
        let distinct = self.one(&["", "", "", "DISTINCT "]);
        let mut text = format!("SELECT {distinct}{} FROM {from}", columns.join(", "));
        if self.below(4) > 0 {
            let _ = write!(text, " WHERE {}", self.condition(&scope, 3));
        }
        text
    }

    fn grouped(&mut self, outer: &[String]) -> String {
        let (from, names) = self.from(outer);
        let scope = [outer, &names].concat();
        let keys = self.several(1, 2, |grammar| {
            let name = &names[grammar.below(names.len())];
            grammar.one(&ALL).column(name)
        });
        let aggregates = self.several(1, 3, |grammar| grammar.aggregate(&scope));
        let keys = keys.join(", ");
        let by = match self.below(6) {
            0 => format!("ROLLUP ({keys})"),
            1 => format!("CUBE ({keys})"),
            _ => keys.clone(),
        };
        let mut text = format!("SELECT {keys}, {} FROM {from}", aggregates.join(", "));
        if self.below(2) == 0 {
            let _ = write!(text, " WHERE {}", self.condition(&scope, 2));
        }
        let _ = write!(text, " GROUP BY {by}");
        if self.below(3) == 0 {
            let _ = write!(text, " HAVING {} > {}", self.aggregate_of(Of::Int, &scope), self.below(3));
        }
        text
    }

    fn aggregate(&mut self, scope: &[String]) -> String {
        let of = self.one(&[Of::Int, Of::Numeric, Of::Date, Of::Timestamptz, Of::Text]);
        self.aggregate_of(of, scope)
    }

    fn aggregate_of(&mut self, of: Of, scope: &[String]) -> String {
        let argument = self.expression(of, scope, 1);
        match (of, self.below(5)) {
            (_, 0) => format!("count({argument})"),
            (_, 1) => format!("count(DISTINCT {argument})"),
            (Of::Int, 2) => "count(*)".to_owned(),
            (Of::Int | Of::Numeric, 3) => format!("sum({argument})"),
            (_, 4) => format!("max({argument})"),
            _ => format!("min({argument})"),
        }
    }

    fn set_operation(&mut self) -> String {
        let of = self.several(1, 2, |grammar| grammar.one(&ALL));
        let sides = [0, 1].map(|_| {
            let (from, names) = self.from(&[]);
            let columns = of.iter().map(|of| self.expression(*of, &names, 2)).collect::<Vec<_>>();
            format!("SELECT {} FROM {from}", columns.join(", "))
        });
        let with = self.one(&["UNION", "UNION ALL", "INTERSECT", "EXCEPT", "EXCEPT ALL", "INTERSECT ALL"]);
        sides.join(&format!(" {with} "))
    }

    fn windowed(&mut self) -> String {
        let (table, name) = self.table();
        let scope = [name.clone()];
        let (by, of) = (self.one(&ALL).column(&name), self.one(&[Of::Int, Of::Numeric, Of::Text, Of::Timestamp]));
        let argument = self.expression(of, &scope, 1);
        let function = match self.below(6) {
            0 => "row_number()".to_owned(),
            1 => format!("lag({argument})"),
            2 => format!("lead({argument}, 2)"),
            3 => format!("first_value({argument})"),
            4 => format!("count({argument})"),
            _ => format!("max({argument})"),
        };
        let partition = if self.below(2) == 0 { format!("PARTITION BY {by} ") } else { String::new() };
        let order = self.one(&["", " DESC"]);
        format!("SELECT {name}.k, {function} OVER ({partition}ORDER BY {name}.k{order}) FROM {table}")
    }

    /// ORDER BY all columns, with NULLs where they go by themselves or are told to.
    fn first_rows(&mut self) -> String {
        let (from, names) = self.from(&[]);
        let columns = self.several(2, 3, |grammar| {
            let of = grammar.one(&ALL);
            grammar.expression(of, &names, 2)
        });
        let order = (1..=columns.len())
            .map(|at| format!("{at}{}", self.one(&["", " DESC", " NULLS FIRST", " DESC NULLS LAST"])))
            .collect::<Vec<_>>();
        let (limit, offset) = (1 + self.below(4), self.below(3));
        format!("SELECT {} FROM {from} ORDER BY {} LIMIT {limit} OFFSET {offset}", columns.join(", "), order.join(", "))
    }

    /// A page of a subquery, below a sort, a window or an ordered aggregate. Rows that tie are equal in all that is read.
    fn paged(&mut self) -> String {
        let (table, name) = self.table();
        let (first, second) = (self.one(&ALL).column(&name), self.one(&ALL).column(&name));
        let (limit, offset) = (self.one(&["LIMIT 1", "LIMIT 2", "LIMIT 3", "LIMIT ALL"]), self.below(4));
        let keys = format!("SELECT {first} AS a, {second} AS b FROM {table}");
        let page = format!("({keys} ORDER BY 1, 2 {limit} OFFSET {offset}) page");
        let order = self.one(&["a, b", "a, b, b IS NULL", "a, b, a IS NULL", "b DESC, a"]);
        match self.below(3) {
            0 => format!("SELECT a, b FROM {page} ORDER BY {order} {}", self.one(&["", "LIMIT 2", "LIMIT 1 OFFSET 1"])),
            1 => format!("SELECT a, b, count(*) OVER (ORDER BY {order}) FROM {page}"),
            _ => format!("SELECT array_agg(a IS NULL ORDER BY {order}) FROM {page}"),
        }
    }

    /// Groups whose keys may repeat, with or without an aggregate.
    fn repeated_keys(&mut self) -> String {
        let (table, name) = self.table();
        let columns = [self.one(&ALL).column(&name), self.one(&ALL).column(&name)];
        let keys = self.several(2, 3, |this| columns[this.below(2)].clone()).join(", ");
        format!(
            "SELECT {} {keys} {} FROM {table} GROUP BY {keys}",
            self.one(&["", "DISTINCT"]),
            self.one(&["", ", count(*)"])
        )
    }

    fn with(&mut self) -> String {
        let of = self.one(&ALL);
        let (from, names) = self.from(&[]);
        let column = self.expression(of, &names, 2);
        let condition = self.condition(&names, 1);
        let (table, name) = self.table();
        let key = of.column(&name);
        format!(
            "WITH w AS (SELECT {column} AS c FROM {from} WHERE {condition}) \
             SELECT {name}.k, w.c FROM {table} LEFT JOIN w ON w.c = {key}"
        )
    }

    fn several<T>(&mut self, least: usize, most: usize, mut make: impl FnMut(&mut Self) -> T) -> Vec<T> {
        let count = least + self.below(most - least + 1);
        (0..count).map(|_| make(self)).collect()
    }

    fn leaf(&mut self, of: Of, scope: &[String]) -> String {
        match self.below(8) {
            0 => format!("NULL::{}", of.name()),
            1 | 2 => self.one(of.literals()).to_owned(),
            _ if scope.is_empty() => self.one(of.literals()).to_owned(),
            _ => of.column(&scope[self.below(scope.len())]),
        }
    }

    /// An expression of this type, `depth` deep at most.
    fn expression(&mut self, of: Of, scope: &[String], depth: usize) -> String {
        if depth == 0 || self.below(3) == 0 {
            return self.leaf(of, scope);
        }
        let next = depth - 1;
        match self.below(9) {
            0 => format!("coalesce({}, {})", self.expression(of, scope, next), self.expression(of, scope, next)),
            1 => format!("nullif({}, {})", self.expression(of, scope, next), self.leaf(of, scope)),
            2 => {
                let (when, then) = (self.condition(scope, next), self.expression(of, scope, next));
                let otherwise = self.expression(of, scope, next);
                format!("CASE WHEN {when} THEN {then} ELSE {otherwise} END")
            }
            3 if of != Of::Bool => {
                let function = self.one(&["greatest", "least"]);
                format!("{function}({}, {})", self.expression(of, scope, next), self.expression(of, scope, next))
            }
            4 => self.scalar_subquery(of, scope),
            _ => self.own(of, scope, next),
        }
    }

    /// A subquery that gives one row or none: of a key, or an aggregate.
    fn scalar_subquery(&mut self, of: Of, scope: &[String]) -> String {
        let (table, name) = self.table();
        let inner = [scope, std::slice::from_ref(&name)].concat();
        if self.below(2) == 0 {
            let key = self.below(9);
            return format!("(SELECT {} FROM {table} WHERE {name}.k = {key})", self.expression(of, &inner, 1));
        }
        let function = if of == Of::Bool { "bool_or" } else { self.one(&["max", "min"]) };
        let argument = of.column(&name);
        let mut text = format!("(SELECT {function}({argument}) FROM {table}");
        if let Some(outer) = scope.last().filter(|_| self.below(3) > 0).cloned() {
            let key = self.one(&ALL);
            let _ = write!(text, " WHERE {} = {}", key.column(&name), key.column(&outer));
        }
        text + ")"
    }

    /// What only this type has.
    fn own(&mut self, of: Of, scope: &[String], depth: usize) -> String {
        match of {
            Of::Int => self.integer(scope, depth),
            Of::Numeric => self.numeric(scope, depth),
            Of::Double => self.double(scope, depth),
            Of::Text => self.text(scope, depth),
            Of::Bool => self.condition(scope, depth),
            Of::Date | Of::Timestamp | Of::Timestamptz => self.moment(of, scope, depth),
        }
    }

    fn integer(&mut self, scope: &[String], depth: usize) -> String {
        let mut int = || self.expression(Of::Int, scope, depth);
        let (a, b) = (int(), int());
        match self.below(9) {
            0 => format!("({a} + {b})"),
            1 => format!("({a} - {b})"),
            2 => format!("({a} * {b})"),
            3 => format!("({a} / {})", self.one(&["2", "3", "-2"])),
            4 => format!("({a} % {})", self.one(&["2", "3", "-2"])),
            5 => format!("abs({a})"),
            6 => format!("length({})", self.expression(Of::Text, scope, depth)),
            7 => format!("extract({} FROM {})::integer", self.one(&["year", "month", "day", "dow", "hour"]), {
                let of = self.one(&[Of::Timestamp, Of::Timestamptz]);
                self.expression(of, scope, depth)
            }),
            _ => format!("{}::integer", self.expression(Of::Numeric, scope, depth)),
        }
    }

    fn numeric(&mut self, scope: &[String], depth: usize) -> String {
        let a = self.expression(Of::Numeric, scope, depth);
        match self.below(7) {
            0 => format!("({a} + {})", self.expression(Of::Numeric, scope, depth)),
            1 => format!("({a} - {})", self.expression(Of::Int, scope, depth)),
            2 => format!("({a} * {})", self.expression(Of::Numeric, scope, depth)),
            3 => format!("({a} / {})", self.one(&["4", "0.5", "-3"])),
            4 => format!("round({a}, {})", self.below(3)),
            5 => format!("{}::numeric", self.expression(Of::Int, scope, depth)),
            _ => format!("(- {a})"),
        }
    }

    fn double(&mut self, scope: &[String], depth: usize) -> String {
        let a = self.expression(Of::Double, scope, depth);
        match self.below(5) {
            0 => format!("({a} + {})", self.expression(Of::Double, scope, depth)),
            1 => format!("({a} * {})", self.expression(Of::Int, scope, depth)),
            2 => format!("({a} / 4)"),
            3 => format!("{}::double precision", self.expression(Of::Numeric, scope, depth)),
            _ => format!("floor({a})"),
        }
    }

    fn text(&mut self, scope: &[String], depth: usize) -> String {
        let a = self.expression(Of::Text, scope, depth);
        match self.below(8) {
            0 => format!("({a} || {})", self.expression(Of::Text, scope, depth)),
            1 => format!("upper({a})"),
            2 => format!("substr({a}, {}, {})", self.below(3), self.below(3)),
            3 => format!("replace({a}, 'b', 'xy')"),
            4 => format!("left({a}, {})", self.one(&["1", "2", "-1"])),
            _ => {
                let of = self.one(&[Of::Int, Of::Numeric, Of::Bool, Of::Date, Of::Timestamp, Of::Timestamptz]);
                format!("{}::text", self.expression(of, scope, depth))
            }
        }
    }

    fn moment(&mut self, of: Of, scope: &[String], depth: usize) -> String {
        let other = self.one(match of {
            Of::Date => &[Of::Timestamp, Of::Timestamptz],
            Of::Timestamp => &[Of::Date, Of::Timestamptz],
            _ => &[Of::Date, Of::Timestamp],
        });
        match (of, self.below(5)) {
            (_, 0) => format!("{}::{}", self.expression(other, scope, depth), of.name()),
            (Of::Date, _) => {
                format!("({} + {})", self.expression(of, scope, depth), self.expression(Of::Int, scope, 0))
            }
            (Of::Timestamp, 1) => {
                let zone = self.one(&["Asia/Kolkata", "America/New_York", "UTC"]);
                format!("({} AT TIME ZONE '{zone}')", self.expression(Of::Timestamptz, scope, depth))
            }
            (Of::Timestamptz, 1) => {
                let zone = self.one(&["Asia/Kolkata", "America/New_York", "UTC"]);
                format!("({} AT TIME ZONE '{zone}')", self.expression(Of::Timestamp, scope, depth))
            }
            (_, 2) => {
                let unit = self.one(&["month", "week", "day", "hour", "minute"]);
                format!("date_trunc('{unit}', {})", self.expression(of, scope, depth))
            }
            _ => {
                let step = self.one(&["1 day", "1 month", "36 hours", "-1 day 30 minutes", "0.5 seconds"]);
                format!("({} + interval '{step}')", self.expression(of, scope, depth))
            }
        }
    }

    /// A condition, with its three answers.
    fn condition(&mut self, scope: &[String], depth: usize) -> String {
        if depth == 0 {
            return self.comparison(scope, 0);
        }
        let next = depth - 1;
        match self.below(10) {
            0 => format!("({} AND {})", self.condition(scope, next), self.condition(scope, next)),
            1 => format!("({} OR {})", self.condition(scope, next), self.condition(scope, next)),
            2 => format!("(NOT {})", self.condition(scope, next)),
            3 => {
                let test = self.one(&["IS NULL", "IS NOT NULL"]);
                let of = self.one(&ALL);
                format!("({} {test})", self.expression(of, scope, next))
            }
            4 => {
                let test = self.one(&["IS TRUE", "IS NOT TRUE", "IS FALSE", "IS UNKNOWN"]);
                format!("({} {test})", self.condition(scope, next))
            }
            5 => self.rows(scope),
            6 | 7 => self.membership(scope, next),
            8 => format!(
                "({} LIKE {})",
                self.expression(Of::Text, scope, next),
                self.one(&["'%b%'", "'_'", "'a%'", "NULL"])
            ),
            _ => self.comparison(scope, next),
        }
    }

    fn comparison(&mut self, scope: &[String], depth: usize) -> String {
        let of = self.one(&ALL);
        let (a, b) = (self.expression(of, scope, depth), self.expression(of, scope, depth));
        match self.below(9) {
            0 => format!("({a} IS DISTINCT FROM {b})"),
            1 => format!("({a} IS NOT DISTINCT FROM {b})"),
            2 => format!("({a} BETWEEN {b} AND {})", self.expression(of, scope, depth)),
            3 => format!("({a} IN ({b}, {}))", self.expression(of, scope, depth)),
            4 => format!("({a} NOT IN ({b}, {}))", self.leaf(of, scope)),
            _ => format!("({a} {} {b})", self.comparator()),
        }
    }

    fn comparator(&mut self) -> &'static str {
        self.one(&["=", "<>", "<", "<=", ">", ">="])
    }

    /// Rows beside rows.
    fn rows(&mut self, scope: &[String]) -> String {
        let of = self.several(2, 3, |grammar| grammar.one(&ALL));
        let mut row = || {
            let cells = of.iter().map(|of| self.expression(*of, scope, 0)).collect::<Vec<_>>();
            format!("({})", cells.join(", "))
        };
        let (a, b, c) = (row(), row(), row());
        match self.below(4) {
            0 => format!("({a} IN ({b}, {c}))"),
            1 => format!("({a} IS DISTINCT FROM {b})"),
            _ => format!("({a} {} {b})", self.comparator()),
        }
    }

    /// Subqueries of many rows, or none.
    fn membership(&mut self, scope: &[String], depth: usize) -> String {
        let of = self.one(&ALL);
        let value = self.expression(of, scope, depth);
        let (table, name) = self.table();
        let inner = std::slice::from_ref(&name);
        let column = of.column(&name);
        let mut condition = self.condition(inner, depth);
        if let Some(outer) = scope.last().filter(|_| self.below(3) == 0).cloned() {
            let key = self.one(&ALL);
            condition = format!("{} = {} AND {condition}", key.column(&name), key.column(&outer));
        }
        let rows = format!("(SELECT {column} FROM {table} WHERE {condition})");
        match self.below(6) {
            0 => format!("({value} IN {rows})"),
            1 => format!("({value} NOT IN {rows})"),
            2 => format!("({value} {} ANY {rows})", self.comparator()),
            3 => format!("({value} {} ALL {rows})", self.comparator()),
            4 => format!("(NOT EXISTS {rows})"),
            _ => format!("(EXISTS {rows})"),
        }
    }
}
