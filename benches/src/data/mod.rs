//! Time-series tables and their rows, independent of the data shape, and the forms in which rows are sent: binary and
//! CSV COPY, INSERT, batches of a prepared INSERT, and line protocol.
//!
//! A [`RowSource`] generates [`Rows`], and [`Table`] defines their columns. Start reading at [`Table::encode_batches`].

mod encode;

use rand::RngExt;
use rand::rngs::StdRng;

pub(crate) use encode::{Batch, IngestForm, encode_csv, format_time, line_protocol, write_csv};

/// 2016-01-01 in milliseconds since the Unix epoch.
pub(crate) const START_MS: i64 = 1_451_606_400_000;
/// Milliseconds between two rows of a series.
pub(crate) const STEP_MS: i64 = 10_000;
/// One hour in milliseconds.
pub(crate) const HOUR_MS: i64 = 3_600_000;
/// The most rows that are generated and sent in one step.
pub(crate) const STEP_ROWS: usize = 240_000;

/// The SQL dialect of the engine under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Dialect {
    Marigraph,
    Postgres,
    DuckDb,
    ClickHouse,
    Influx,
}

/// The type of a column or tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ColumnType {
    Bigint,
    Int,
    Double,
    Float,
    Text,
}

impl ColumnType {
    const fn sql(self, dialect: Dialect) -> &'static str {
        match (self, dialect) {
            (Self::Bigint, _) => "BIGINT",
            (Self::Int, _) => "INT",
            (Self::Double, Dialect::Postgres) => "DOUBLE PRECISION",
            (Self::Double, _) => "DOUBLE",
            (Self::Float, Dialect::Postgres) => "REAL",
            (Self::Float, _) => "FLOAT",
            (Self::Text, _) => "VARCHAR(30)",
        }
    }
}

/// A column's name and type.
pub(crate) type Column = (&'static str, ColumnType);

/// A value of a row.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Cell {
    Null,
    Integer(i64),
    Number(f64),
}

/// One time series: a child table in Marigraph, and a value of the key column in peers.
#[derive(Clone, Debug)]
pub(crate) struct Series {
    pub(crate) name: String,
    pub(crate) tags: Vec<String>,
}

/// The definition of a super table in Marigraph, and of the equivalent table in peers.
#[derive(Debug)]
pub(crate) struct Table {
    pub(crate) name: &'static str,
    /// The prefix of child table names.
    pub(crate) prefix: &'static str,
    /// The column in which peers store the name of the series.
    pub(crate) key: &'static str,
    pub(crate) columns: Vec<Column>,
    pub(crate) tags: Vec<Column>,
    pub(crate) series: Vec<Series>,
    /// Whether peers store the tags, in a separate table `tags`.
    pub(crate) has_tags_table: bool,
}

/// Rows of one table, in the order in which they are sent.
#[derive(Clone, Debug)]
pub(crate) struct Rows {
    /// The index of the table among the source's tables.
    pub(crate) table: usize,
    width: usize,
    series: Vec<u32>,
    times: Vec<i64>,
    cells: Vec<Cell>,
}

/// A deterministic row generator. Every new instance generates the same rows.
pub(crate) trait RowSource {
    fn tables(&self) -> &[Table];

    /// Generates the rows of the next `ticks` timestamps, for each table that has any.
    fn next(&mut self, ticks: usize) -> Vec<Rows>;

    /// Returns the rows that were held back to arrive late. Call it after the last `next`.
    fn drain_late_rows(&mut self) -> Vec<Rows> {
        Vec::new()
    }
}

/// Returns how many timestamps to generate per step, so that a step has at most `most` rows and an hour is a whole
/// number of steps.
pub(crate) fn step_ticks(source: &dyn RowSource, most: usize) -> usize {
    let rows: usize = source.tables().iter().map(|table| table.series.len()).sum();
    (1..=360).rev().find(|ticks| 360 % ticks == 0 && ticks * rows <= most).unwrap_or(1)
}

impl Rows {
    /// Creates an empty set of rows with `width` columns.
    pub(crate) fn new(table: usize, width: usize) -> Self {
        Self { table, width, series: Vec::new(), times: Vec::new(), cells: Vec::new() }
    }

    /// Appends a row of `series` at time `ms`.
    pub(crate) fn push(&mut self, series: usize, ms: i64, cells: &[Cell]) {
        debug_assert_eq!(cells.len(), self.width, "a row has all columns");
        self.series.push(series as u32);
        self.times.push(ms);
        self.cells.extend_from_slice(cells);
    }

    /// Returns the number of rows.
    pub(crate) fn len(&self) -> usize {
        self.times.len()
    }

    /// Returns row `at` as (series, time in ms, values).
    pub(crate) fn row(&self, at: usize) -> (usize, i64, &[Cell]) {
        (self.series[at] as usize, self.times[at], &self.cells[at * self.width..(at + 1) * self.width])
    }

    /// Iterates over the rows as (series, time in ms, values).
    pub(crate) fn iter(&self) -> impl Iterator<Item = (usize, i64, &[Cell])> {
        (0..self.len()).map(|at| self.row(at))
    }

    /// Returns the rows at the given indexes, in that order.
    pub(crate) fn pick(&self, wanted: &[usize]) -> Self {
        let mut picked = Self::new(self.table, self.width);
        for at in wanted {
            let (series, ms, cells) = self.row(*at);
            picked.push(series, ms, cells);
        }
        picked
    }

    /// Returns a copy with only the first `width` columns.
    pub(crate) fn first_columns(&self, width: usize) -> Self {
        let mut narrow = Self::new(self.table, width);
        for (series, ms, cells) in self.iter() {
            narrow.push(series, ms, &cells[..width]);
        }
        narrow
    }

    /// Splits the rows among clients. All rows of a series go to the same client.
    pub(crate) fn split_by_client(self, clients: usize) -> Vec<Self> {
        if clients == 1 {
            return vec![self];
        }
        let mut shares: Vec<Self> = (0..clients).map(|_| Self::new(self.table, self.width)).collect();
        for (series, ms, cells) in self.iter() {
            shares[series % clients].push(series, ms, cells);
        }
        shares
    }
}

impl Table {
    /// Returns the name of a series: the child table's name in Marigraph, or the key value in peers.
    pub(crate) fn series_name(&self, series: usize, dialect: Dialect) -> String {
        let name = &self.series[series].name;
        if dialect == Dialect::Marigraph { format!("{}{name}", self.prefix) } else { name.clone() }
    }

    /// Returns the column that identifies the series.
    pub(crate) const fn key(&self, dialect: Dialect) -> &'static str {
        if matches!(dialect, Dialect::Marigraph) { "tbname" } else { self.key }
    }

    /// Returns the column list: `key, ts, columns…`.
    pub(crate) fn column_list(&self, dialect: Dialect) -> String {
        let columns = self.columns.iter().map(|(name, _)| *name);
        [self.key(dialect), "ts"].into_iter().chain(columns).collect::<Vec<_>>().join(", ")
    }

    pub(crate) fn definitions(columns: &[Column], dialect: Dialect) -> String {
        let all = columns.iter().map(|(name, kind)| format!("{name} {}", kind.sql(dialect)));
        all.collect::<Vec<_>>().join(", ")
    }

    /// Returns the statements that create the table. Marigraph's child tables are created separately
    /// ([`Table::child_table_ddl`]).
    pub(crate) fn schema(&self, dialect: Dialect) -> Vec<String> {
        let name = self.name;
        let columns = Self::definitions(&self.columns, dialect);
        if dialect == Dialect::Marigraph {
            let tags = Self::definitions(&self.tags, dialect);
            return vec![format!("CREATE STABLE {name} (ts TIMESTAMP, {columns}) TAGS ({tags})")];
        }
        let key = self.key;
        let time = if dialect == Dialect::Postgres { "timestamptz" } else { "TIMESTAMP" };
        let mut statements = vec![format!("CREATE TABLE {name} (ts {time}, {key} text, {columns})")];
        if dialect == Dialect::Postgres {
            statements.push(format!("CREATE INDEX ON {name} ({key}, ts DESC)"));
            statements.push(format!("CREATE INDEX ON {name} (ts DESC)"));
        }
        if self.has_tags_table {
            let tags = Self::definitions(&self.tags, dialect).replacen(',', " PRIMARY KEY,", 1);
            statements.push(format!("CREATE TABLE tags ({tags})"));
            let all = (0..self.series.len()).map(|series| format!("({})", self.tag_values(series)));
            statements.push(format!("INSERT INTO tags VALUES {}", all.collect::<Vec<_>>().join(", ")));
        }
        statements
    }

    /// Returns the statements that create Marigraph's child tables, many per statement.
    pub(crate) fn child_table_ddl(&self) -> impl Iterator<Item = String> {
        (0..self.series.len()).step_by(500).map(|first| {
            let mut create = String::from("CREATE TABLE");
            for series in first..self.series.len().min(first + 500) {
                let child = self.series_name(series, Dialect::Marigraph);
                create.push_str(&format!(" {child} USING {} TAGS ({})", self.name, self.tag_values(series)));
            }
            create
        })
    }

    fn tag_values(&self, series: usize) -> String {
        let values = self.series[series].tags.iter().zip(&self.tags);
        let quoted = values.map(|(value, (_, kind))| match kind {
            ColumnType::Text => format!("'{value}'"),
            _ => value.clone(),
        });
        quoted.collect::<Vec<_>>().join(", ")
    }
}

/// Samples the standard normal distribution with the Box-Muller transform.
pub(crate) fn sample_normal(random: &mut StdRng) -> f64 {
    let (a, b): (f64, f64) = (random.random::<f64>().max(f64::MIN_POSITIVE), random.random());
    (-2.0 * a.ln()).sqrt() * (std::f64::consts::TAU * b).cos()
}
