//! The fifteen queries of the devops suite, all of which read the cpu table.

use rand::RngExt;
use rand::rngs::StdRng;

use super::{DataExtent, pick_distinct, pick_time_range, time_condition, time_literal};
use crate::data::{Dialect, HOUR_MS, START_MS};
use crate::shapes::GAUGES;

/// A query of the suite.
#[derive(Clone, Copy, Debug)]
pub(super) enum Query {
    /// The maximum per minute: (number of gauges, number of hosts, hours).
    SingleGroupBy(usize, usize, i64),
    /// The hourly maximum of all gauges over eight hours, for this many hosts.
    MaxAll(usize),
    /// The average per host and hour, for this many gauges.
    DoubleGroupBy(usize),
    /// The rows with high CPU usage in twelve hours, for all hosts (true) or for one.
    HighCpu(bool),
    LastPoint,
    /// The maximum in each of the last five minutes before a random time.
    OrderByLimit,
}

/// All fifteen queries, under the suite's names.
pub(super) const QUERIES: [(&str, Query); 15] = [
    ("single-groupby-1-1-1", Query::SingleGroupBy(1, 1, 1)),
    ("single-groupby-1-1-12", Query::SingleGroupBy(1, 1, 12)),
    ("single-groupby-1-8-1", Query::SingleGroupBy(1, 8, 1)),
    ("single-groupby-5-1-1", Query::SingleGroupBy(5, 1, 1)),
    ("single-groupby-5-1-12", Query::SingleGroupBy(5, 1, 12)),
    ("single-groupby-5-8-1", Query::SingleGroupBy(5, 8, 1)),
    ("cpu-max-all-1", Query::MaxAll(1)),
    ("cpu-max-all-8", Query::MaxAll(8)),
    ("double-groupby-1", Query::DoubleGroupBy(1)),
    ("double-groupby-5", Query::DoubleGroupBy(5)),
    ("double-groupby-all", Query::DoubleGroupBy(10)),
    ("high-cpu-1", Query::HighCpu(false)),
    ("high-cpu-all", Query::HighCpu(true)),
    ("lastpoint", Query::LastPoint),
    ("groupby-orderby-limit", Query::OrderByLimit),
];

/// Returns the column that identifies a host.
const fn host_column(dialect: Dialect) -> &'static str {
    if matches!(dialect, Dialect::Marigraph) { "tbname" } else { "hostname" }
}

/// Returns the select item for the start of a row's minute or hour, and the clause that groups by it. InfluxQL returns
/// the start implicitly.
fn windows(unit: &str, dialect: Dialect) -> (String, String) {
    let by = "GROUP BY 1".to_owned();
    let initial = &unit[..1];
    match dialect {
        Dialect::Marigraph => ("_wstart, ".to_owned(), format!("INTERVAL(1{initial})")),
        Dialect::Postgres | Dialect::DuckDb => (format!("date_trunc('{unit}', ts), "), by),
        Dialect::ClickHouse => (format!("toStartOf{}{}(ts), ", initial.to_uppercase(), &unit[1..]), by),
        Dialect::Influx => (String::new(), format!("GROUP BY time(1{initial})")),
    }
}

/// Returns `function(gauge), …` for the first `gauges` gauges.
fn aggregate_list(function: &str, gauges: usize) -> String {
    GAUGES[..gauges].iter().map(|gauge| format!("{function}({gauge})")).collect::<Vec<_>>().join(", ")
}

/// Returns a condition that selects `many` random hosts.
fn host_condition(random: &mut StdRng, extent: DataExtent, many: usize, dialect: Dialect) -> String {
    let names = pick_distinct(random, extent.series, many).into_iter().map(|host| format!("'host_{host}'"));
    if dialect == Dialect::Influx {
        let any: Vec<String> = names.map(|name| format!("hostname = {name}")).collect();
        return format!("({})", any.join(" OR "));
    }
    format!("{} IN ({})", host_column(dialect), names.collect::<Vec<_>>().join(", "))
}

impl Query {
    /// Returns one instance of the query. Hosts and times are drawn from `random`, so the same state gives the same
    /// instance in every dialect.
    pub(super) fn sql(self, random: &mut StdRng, extent: DataExtent, dialect: Dialect) -> String {
        let influx = dialect == Dialect::Influx;
        let order = if influx { "fill(none)" } else { "ORDER BY 1" };
        match self {
            Self::SingleGroupBy(gauges, many, wanted) => {
                let (window, by) = windows("minute", dialect);
                let when = time_condition(pick_time_range(random, wanted * HOUR_MS, extent.hours), dialect);
                let which = host_condition(random, extent, many, dialect);
                format!(
                    "SELECT {window}{} FROM cpu WHERE {which} AND {when} {by} {order}",
                    aggregate_list("max", gauges)
                )
            }
            Self::MaxAll(many) => {
                let (window, by) = windows("hour", dialect);
                let when = time_condition(pick_time_range(random, 8 * HOUR_MS, extent.hours), dialect);
                let which = host_condition(random, extent, many, dialect);
                format!("SELECT {window}{} FROM cpu WHERE {which} AND {when} {by} {order}", aggregate_list("max", 10))
            }
            Self::DoubleGroupBy(gauges) => {
                let (window, by) = windows("hour", dialect);
                let when = time_condition(pick_time_range(random, 12 * HOUR_MS, extent.hours), dialect);
                let averages = aggregate_list("avg", gauges);
                let name = host_column(dialect);
                match dialect {
                    Dialect::Influx => {
                        let means = aggregate_list("mean", gauges);
                        format!("SELECT {means} FROM cpu WHERE {when} {by}, hostname fill(none)")
                    }
                    Dialect::Marigraph => format!(
                        "SELECT {window}{name}, {averages} FROM cpu WHERE {when} PARTITION BY tbname {by} ORDER BY 1, 2"
                    ),
                    _ => format!("SELECT {window}{name}, {averages} FROM cpu WHERE {when} {by}, 2 ORDER BY 1, 2"),
                }
            }
            Self::HighCpu(all) => {
                let when = time_condition(pick_time_range(random, 12 * HOUR_MS, extent.hours), dialect);
                let which =
                    if all { String::new() } else { format!("{} AND ", host_condition(random, extent, 1, dialect)) };
                let name = host_column(dialect);
                let columns = GAUGES.join(", ");
                let time = if influx { "" } else { "ts, " };
                format!("SELECT {name}, {time}{columns} FROM cpu WHERE {which}usage_user > 90 AND {when}")
            }
            Self::LastPoint => last_point(dialect),
            Self::OrderByLimit => {
                let end = random.random_range(START_MS + HOUR_MS / 2..START_MS + extent.hours * HOUR_MS) / 1000 * 1000;
                let (window, by) = windows("minute", dialect);
                let end = time_literal(end, dialect);
                if influx {
                    return format!(
                        "SELECT max(usage_user) FROM cpu WHERE time < '{end}' {by} fill(none) \
                         ORDER BY time DESC LIMIT 5"
                    );
                }
                format!("SELECT {window}max(usage_user) FROM cpu WHERE ts < '{end}' {by} ORDER BY 1 DESC LIMIT 5")
            }
        }
    }
}

/// Returns the query for the newest row of each host, in the form that suits each engine best.
fn last_point(dialect: Dialect) -> String {
    let newest = |function: &str| GAUGES.map(|gauge| format!("{function}({gauge}, ts)")).join(", ");
    let gauges = GAUGES.join(", ");
    match dialect {
        Dialect::Marigraph => "SELECT tbname, last_row(*) FROM cpu GROUP BY tbname".to_owned(),
        Dialect::Postgres => {
            format!("SELECT DISTINCT ON (hostname) hostname, ts, {gauges} FROM cpu ORDER BY hostname, ts DESC")
        }
        Dialect::DuckDb => format!("SELECT hostname, max(ts), {} FROM cpu GROUP BY hostname", newest("arg_max")),
        Dialect::ClickHouse => format!("SELECT hostname, max(ts), {} FROM cpu GROUP BY hostname", newest("argMax")),
        Dialect::Influx => format!("SELECT {gauges} FROM cpu GROUP BY hostname ORDER BY time DESC LIMIT 1"),
    }
}
