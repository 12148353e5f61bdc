//! Runs every query of the dashboard in `docs/grafana` and compares the results with the CSV files of the readings.
//!
//! Grafana itself does not run. The test expands variables and macros as Grafana's PostgreSQL data source does, and
//! also uses the simple query protocol.

use serde_json::Value;
use tests::fixtures::manual::{code_blocks, run_examples};
use tests::{Options, Server, column, root};
use tokio_postgres::{Client, NoTls, SimpleQueryMessage};

/// The dashboard's default time range, as `$__timeFilter` formats it.
const TIME_RANGE: [&str; 2] = ["2017-07-01T00:00:00Z", "2017-07-31T23:59:59Z"];
/// The start of `TIME_RANGE`, in seconds since the Unix epoch.
const START_SECONDS: usize = 1_498_867_200;

/// The readings of one station in `TIME_RANGE`, one per hour.
struct Station {
    name: &'static str,
    times: Vec<String>,
    loads: Vec<f64>,
    temperatures: Vec<f64>,
}

fn read_file(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

fn read_station(name: &'static str, path: &str) -> Station {
    let csv = read_file(path);
    let rows: Vec<Vec<&str>> =
        csv.lines().filter(|line| line.starts_with("2017-07")).map(|line| line.split(',').collect()).collect();
    assert_eq!(rows.len(), 31 * 24, "{path}");
    let numbers = |field: usize| -> Vec<f64> {
        rows.iter().map(|row| row[field].parse().expect("the field is a number")).collect()
    };
    let times = rows.iter().map(|row| format!("{}+00", row[0])).collect();
    Station { name, times, loads: numbers(1), temperatures: numbers(7) }
}

/// Expands the variables and macros that the dashboard uses, for an interval of `hours`.
fn expand_query(query: &str, stations: &[Station], hours: usize) -> String {
    let names: Vec<String> = stations.iter().map(|station| format!("'{}'", station.name)).collect();
    let [from, to] = TIME_RANGE;
    let seconds = hours * 3600;
    let time_group = format!("floor(extract(epoch from ts)/{seconds})*{seconds} AS \"time\"");
    let sql = query
        .replace("$station", &names.join(","))
        .replace("$__timeFilter(ts)", &format!("ts BETWEEN '{from}' AND '{to}'"))
        .replace("$__timeGroupAlias(ts, $__interval)", &time_group)
        .replace("$__interval", &format!("{}ms", seconds * 1000));
    assert!(!sql.contains('$'), "unknown macro or variable in: {sql}");
    sql
}

/// Computes the result of a panel as comma-separated lines. The first line has the column names.
fn expected_result(title: &str, stations: &[Station], hours: usize) -> Vec<String> {
    let last = stations[0].times.len() - 1;
    let windows = (0..=last).step_by(hours).flat_map(|start| stations.iter().map(move |station| (start, station)));
    let mut lines = Vec::new();
    match title {
        "Last oil temperature" => {
            lines.push("station,oil".to_owned());
            lines.extend(stations.iter().map(|station| format!("{},{}", station.name, station.temperatures[last])));
        }
        "Last readings" => {
            lines.push("station,time,oil,hufl".to_owned());
            for Station { name, times, loads, temperatures } in stations {
                lines.push(format!("{name},{},{},{}", times[last], temperatures[last], loads[last]));
            }
        }
        "Average oil temperature" => {
            lines.push("time,metric,oil".to_owned());
            for (start, station) in windows {
                let average = station.temperatures[start..start + hours].iter().sum::<f64>() / hours as f64;
                lines.push(format!("{},{},{average}", station.times[start], station.name));
            }
        }
        "Peak load" => {
            lines.push("time,metric,peak".to_owned());
            for (start, station) in windows {
                let peak = station.loads[start..start + hours].iter().copied().fold(f64::MIN, f64::max);
                lines.push(format!("{},{},{peak}", START_SECONDS + start * 3600, station.name));
            }
        }
        _ => panic!("panel {title:?} has no expected result"),
    }
    lines
}

/// Asserts that a query returns the `expected` column names and rows, in order. Numbers may differ by rounding errors.
async fn assert_result(client: &Client, sql: &str, expected: &[String]) {
    let messages = client.simple_query(sql).await.unwrap_or_else(|error| panic!("{sql}: {error:?}"));
    let mut lines: Vec<Vec<&str>> = Vec::new();
    for message in &messages {
        let SimpleQueryMessage::Row(row) = message else { continue };
        if lines.is_empty() {
            lines.push(row.columns().iter().map(|column| column.name()).collect());
        }
        lines.push((0..row.len()).map(|index| row.get(index).unwrap_or("NULL")).collect());
    }
    assert_eq!(lines.len(), expected.len(), "{sql}");
    for (line, expected) in lines.iter().zip(expected) {
        let equal = line.iter().zip(expected.split(',')).all(|(a, b)| match (a.parse::<f64>(), b.parse::<f64>()) {
            (Ok(a), Ok(b)) => (a - b).abs() < 1e-9,
            _ => *a == b,
        });
        assert!(equal && line.len() == expected.split(',').count(), "{sql}\nreturned {line:?}, expected {expected}");
    }
}

/// Runs the setup steps of `docs/grafana.md`, and connects as the user that they create.
async fn follow_guide(server: &Server) -> Client {
    let blocks = code_blocks(&read_file("docs/grafana.md"));
    let steps: Vec<&str> =
        blocks.iter().filter(|(language, _)| language == "sql").map(|(_, sql)| sql.as_str()).collect();
    run_examples(server.port, &steps);
    let config = format!("host=127.0.0.1 port={} user=grafana password=change-me dbname=power", server.port);
    let (client, connection) = tokio_postgres::connect(&config, NoTls).await.expect("the user can log in");
    tokio::spawn(connection);
    client
}

#[tokio::test]
async fn dashboard_queries_match_csv_files() {
    let dashboard: Value =
        serde_json::from_str(&read_file("docs/grafana/dashboards/transformers.json")).expect("the dashboard is JSON");
    for (key, time) in ["from", "to"].into_iter().zip(TIME_RANGE) {
        assert_eq!(dashboard["time"][key], time.replace('Z', ".000Z"));
    }
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let server = Server::start(folder.path(), &Options::default()).await;
    let client = follow_guide(&server).await;

    let variables = dashboard["templating"]["list"].as_array().expect("the dashboard has variables");
    let [variable] = variables.as_slice() else { panic!("expected one variable: {variables:?}") };
    assert_eq!(variable["name"], "station");
    assert_eq!(variable["multi"].as_bool(), Some(true), "the queries rely on Grafana to quote the values");
    let query = variable["query"].as_str().expect("the variable has a query");
    assert_eq!(column(&client, query).await, ["north", "south"]);

    let stations = [read_station("north", "tests/data/ETTh1.csv"), read_station("south", "tests/data/ETTh2.csv")];
    let data_source = read_file("docs/grafana/provisioning/datasources/marigraph.yaml");
    let panels = dashboard["panels"].as_array().expect("the dashboard has panels");
    assert_eq!(panels.len(), 4);
    for panel in panels {
        let title = panel["title"].as_str().expect("a panel has a title");
        let uid = panel["datasource"]["uid"].as_str().expect("a panel has a data source");
        assert!(data_source.contains(&format!("uid: {uid}\n")), "{title}: data source {uid} is not provisioned");
        for target in panel["targets"].as_array().expect("a panel has queries") {
            let query = target["rawSql"].as_str().expect("a query has SQL");
            for (selected, hours) in [(&stations[..], 1), (&stations[..], 24), (&stations[1..], 6)] {
                let sql = expand_query(query, selected, hours);
                assert_result(&client, &sql, &expected_result(title, selected, hours)).await;
            }
        }
    }
}
