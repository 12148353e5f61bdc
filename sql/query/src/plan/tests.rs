//! End-to-end planner tests, which run SQL text against an in-memory data plane and print the rows.

use std::sync::Arc;

use datafusion::arrow::util::display::{ArrayFormatter, FormatOptions};
use datafusion::common::ScalarValue;
use datafusion::execution::memory_pool::MemoryConsumer;
use futures::TryStreamExt;
use model::catalog::CatalogChange;
use model::scan::RowStream;
use model::schema::RelationKind;
use model::{DataPlane, DataType, Precision, Value};

use super::Planner;
use crate::tables::PlanContext;
use crate::testing::FakePlane;
use sql_context::memory::PlannerSettings;
use sql_context::memory::admission::QuerySlot;
use syntax::pgtype::{OutputColumn, PgType};

/// A planner over an in-memory data plane, with the settings of a session.
pub(crate) struct Fixture {
    pub(crate) planner: Planner,
    pub(crate) context: PlanContext,
}

/// Parses a UTC time into milliseconds since the epoch.
pub(crate) fn ms(text: &str) -> i64 {
    let time = chrono::NaiveDateTime::parse_from_str(text, "%Y-%m-%d %H:%M:%S").expect("a time");
    time.and_utc().timestamp_millis()
}

impl Fixture {
    /// Creates the database `power`. It has the super table `meters` (ts, v DOUBLE, n INT; tags location, grp) with
    /// three child tables, the normal table `alone` and the plain table `people`.
    pub(crate) fn new() -> Self {
        let plane = FakePlane::with_database("power", Precision::Milli, 3);
        let columns = [("ts", DataType::Timestamp), ("v", DataType::Double), ("n", DataType::Int)];
        let tags = [("location", DataType::Varchar(20)), ("grp", DataType::Int)];
        let meters = plane.create_relation("power", "meters", RelationKind::Super, &columns, &tags);
        for (name, location, grp) in [("d1", "north", 1), ("d2", "south", 2), ("d3", "north", 2)] {
            plane.create_child(meters, name, &[Value::Text(location.into()), Value::Int(grp)]);
        }
        let row = |key: &str, v: Option<f64>, n: Option<i64>| {
            vec![ScalarValue::Int64(Some(ms(key))), ScalarValue::Float64(v), ScalarValue::Int64(n)]
        };
        for (table, key, v, n) in [
            ("d1", "2024-01-01 00:00:01", Some(1.0), Some(10)),
            ("d1", "2024-01-01 00:00:06", Some(2.0), None),
            ("d1", "2024-01-01 00:00:10", None, Some(30)),
            ("d1", "2024-01-01 00:00:16", Some(4.5), Some(40)),
            ("d2", "2024-01-01 00:00:02", Some(10.0), Some(7)),
            ("d2", "2024-01-01 00:00:36", Some(20.0), Some(8)),
        ] {
            plane.insert(meters, table, &row(key, v, n));
        }
        let alone = plane.create_relation("power", "alone", RelationKind::Normal, &columns, &[]);
        plane.insert(alone, "alone", &row("2024-01-01 00:00:00", Some(1.5), Some(1)));
        let columns = [("id", DataType::Int), ("name", DataType::Text)];
        let people = plane.create_relation("power", "people", RelationKind::Plain, &columns, &[]);
        for (id, name) in [(1, "ann"), (2, "bob")] {
            plane.insert(people, "people", &[ScalarValue::Int64(Some(id)), ScalarValue::from(name)]);
        }
        Self::with_plane(plane, "power")
    }

    /// Creates a fixture over `plane`, with `database` as the current database.
    pub(crate) fn with_plane(plane: Arc<FakePlane>, database: &str) -> Self {
        let settings = PlannerSettings { target_partitions: 2, ..PlannerSettings::default() };
        let planner = Planner::new(plane.clone(), &settings).expect("the settings are fine");
        let context = PlanContext::new(plane.catalog(), database, ms("2024-02-01 12:00:00") * 1000);
        Self { planner, context }
    }

    /// Runs a query and returns a header line followed by the rows, with `|` between columns.
    pub(crate) async fn rows(&self, sql: &str, values: Vec<ScalarValue>) -> model::Result<Vec<String>> {
        let query = parse(sql)?;
        let context = Arc::new(self.context.clone());
        let planned = self.planner.plan_query(&query, Arc::clone(&context), &[]).await?;
        let (_, stream) = self.planner.execute(&planned, values).await?;
        format_result(&planned.columns, stream).await
    }

    /// Returns the output of EXPLAIN ANALYZE for a query.
    async fn explain_analyze(&self, sql: &str) -> String {
        let query = parse(sql).expect("the SQL is right");
        let planned = self.planner.plan_query(&query, Arc::new(self.context.clone()), &[]).await.expect("it is right");
        let options = super::ExplainOptions { analyze: true, ..Default::default() };
        let (_, stream) = self.planner.explain(&planned, Vec::new(), options).await.expect("it runs");
        let batches: Vec<_> = stream.try_collect().await.expect("it ends");
        datafusion::arrow::util::pretty::pretty_format_batches(&batches).expect("printable").to_string()
    }

    /// Like [`Fixture::rows`], but returns one string: the lines of the result, or the error's SQLSTATE and message.
    pub(crate) async fn run(&self, sql: &str) -> String {
        match self.rows(sql, Vec::new()).await {
            Ok(lines) => lines.join("\n"),
            Err(error) => {
                let position = error.fields().position.map_or(String::new(), |at| format!(" at {at}"));
                format!("{} {error}{position}", error.state().code())
            }
        }
    }
}

/// Formats a result as a header line followed by one line per row.
async fn format_result(columns: &[OutputColumn], stream: RowStream) -> model::Result<Vec<String>> {
    let batches: Vec<_> = stream.try_collect().await?;
    let header: Vec<_> = columns.iter().map(|column| format!("{}:{}", column.name, column.pg_type.name)).collect();
    let mut lines = vec![header.join("|")];
    let options = FormatOptions::default().with_null("NULL");
    for batch in &batches {
        let columns = batch.columns().iter().map(|column| ArrayFormatter::try_new(column, &options));
        let columns: Vec<_> = columns.collect::<Result<_, _>>().expect("printable");
        for row in 0..batch.num_rows() {
            lines.push(columns.iter().map(|c| c.value(row).to_string()).collect::<Vec<_>>().join("|"));
        }
    }
    Ok(lines)
}

/// Parses a single query.
pub(crate) fn parse(sql: &str) -> model::Result<sqlparser::ast::Query> {
    let mut statements = syntax::message::parse(sql, &syntax::statement::ParserOptions::default())?;
    match statements.pop().map(|parsed| parsed.statement) {
        Some(syntax::statement::Statement::Query(query)) => Ok(*query),
        other => panic!("{other:?} is no query"),
    }
}

/// Runs a golden script. `> SELECT …` prints rows, while `zone Europe/Berlin` and `division double` change session
/// settings.
struct ScriptRunner {
    fixture: Fixture,
    runtime: tokio::runtime::Runtime,
}

impl goldenscript::Runner for ScriptRunner {
    type Command = goldenscript::Command;

    fn run(
        &mut self,
        command: &goldenscript::Command,
        _: &goldenscript::Context,
    ) -> Result<String, Box<dyn std::error::Error>> {
        let argument = command.consume_args().next_pos().unwrap_or_default();
        match command.name.as_str() {
            "zone" => self.fixture.context.timezone = argument.parse()?,
            "division" => self.fixture.context.double_division = argument == "double",
            sql => return Ok(self.runtime.block_on(self.fixture.run(sql))),
        }
        Ok(String::new())
    }
}

fn run_script(name: &str, fixture: Fixture) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let path = format!("{}/src/plan/testdata/{name}", env!("CARGO_MANIFEST_DIR"));
    goldenscript::run(&mut ScriptRunner { fixture, runtime }, &path).expect("the script's results are as before");
}

#[test]
fn selects() {
    run_script("select", Fixture::new());
}

#[test]
fn windows() {
    run_script("window", Fixture::new());
}

#[test]
fn fills() {
    run_script("fill", Fixture::new());
}

#[test]
fn functions() {
    run_script("functions", Fixture::new());
}

/// Tests calendar windows on one row per hour, across both daylight saving changes of 2024 in Berlin and New York.
#[test]
fn calendars() {
    let plane = FakePlane::with_database("clock", Precision::Milli, 1);
    let columns = [("ts", DataType::Timestamp), ("v", DataType::Int)];
    let hours = plane.create_relation("clock", "hours", RelationKind::Normal, &columns, &[]);
    for (from, to) in [("2024-03-09 00:00:00", "2024-04-02 00:00:00"), ("2024-10-26 00:00:00", "2024-11-05 00:00:00")] {
        for key in (ms(from)..ms(to)).step_by(3_600_000) {
            plane.insert(hours, "hours", &[ScalarValue::Int64(Some(key)), ScalarValue::Int64(Some(1))]);
        }
    }
    run_script("calendar", Fixture::with_plane(plane, "clock"));
}

#[tokio::test]
async fn parameters_have_types_and_values() {
    let f = Fixture::new();
    let query = parse("SELECT v + $1, n FROM meters WHERE ts >= $2 AND location = $3 AND n > $4 LIMIT $5")
        .expect("the SQL is right");
    let planned = f.planner.plan_query(&query, Arc::new(f.context.clone()), &[]).await.expect("it is right");
    let names: Vec<_> = planned.parameters.iter().map(|pg| pg.name).collect();
    assert_eq!(names, ["float8", "timestamptz", "text", "int4", "int8"]);
    let values = vec![
        ScalarValue::Float64(Some(0.5)),
        ScalarValue::TimestampMicrosecond(Some(ms("2024-01-01 00:00:10") * 1000), Some("UTC".into())),
        ScalarValue::from("north"),
        ScalarValue::Int32(Some(30)),
        ScalarValue::Int64(Some(10)),
    ];
    let (_, stream) = f.planner.execute(&planned, values).await.expect("it runs");
    let batches: Vec<_> = stream.try_collect().await.expect("it ends");
    assert_eq!(batches.iter().map(|batch| batch.num_rows()).sum::<usize>(), 1);
    let few = f.planner.execute(&planned, Vec::new()).await;
    assert_eq!(few.err().map(|error| error.state().code()), Some("08P01"));
}

/// Drivers add such a cast to every parameter.
#[tokio::test]
async fn redundant_parameter_cast_is_removed() {
    let f = Fixture::new();
    let plan = async |query: &str| {
        let query = parse(query).expect("the SQL is right");
        let types = [Some(PgType::TIMESTAMPTZ), Some(PgType::TEXT)];
        let planned = f.planner.plan_query(&query, Arc::new(f.context.clone()), &types).await.expect("it is right");
        planned.plan.display_indent().to_string()
    };
    let bare = plan("SELECT v FROM meters WHERE ts >= $1 AND location = $2").await;
    assert_eq!(plan("SELECT v FROM meters WHERE ts >= $1::timestamptz AND location = $2::text").await, bare);
}

#[tokio::test]
async fn explain_shows_rows_and_pushed_down_filters() {
    let mut f = Fixture::new();
    let leaf = async |list: &str, leaf: &str| {
        let sql = format!("SELECT {list} FROM meters WHERE tbname = 'd1' AND ts >= '2024-01-01 00:00:06' AND v > 1");
        let lines = f.explain_analyze(&sql).await;
        lines.lines().find(|line| line.contains(leaf)).unwrap_or_else(|| panic!("{leaf}\n{lines}")).to_owned()
    };
    let scan = leaf("v", "VgroupScanExec").await;
    assert!(scan.contains("series=1") && scan.contains("range=[1704067206000, ∞]"), "{scan}");
    assert!(scan.contains("rows=2") && scan.contains("bytes_read="), "{scan}");
    assert!(scan.contains("where v in [Some(Float(1.0000000000000002)), None]"), "{scan}");
    let groups = leaf("avg(v)", "VgroupAggregateExec").await;
    assert!(groups.contains("series=1") && groups.contains("range=[1704067206000, ∞]"), "{groups}");
    assert!(groups.contains("states=[sum(v), count(v)]") && groups.contains("v in ["), "{groups}");
    assert!(groups.contains("rows=1"), "{groups}");
    f.context.pushdown.conditions = false;
    let lines = f.explain_analyze("SELECT v FROM meters WHERE v > 1").await;
    assert!(lines.contains("FilterExec") && !lines.contains("where v"), "{lines}");
}

#[tokio::test]
async fn column_bounds_are_pushed_down_for_every_type() {
    let plane = FakePlane::with_database("shop", Precision::Milli, 1);
    let columns = [
        ("day", DataType::Date),
        ("paid", DataType::Bool),
        ("price", DataType::Decimal(10, 2)),
        ("name", DataType::Text),
    ];
    plane.create_relation("shop", "sales", RelationKind::Plain, &columns, &[]);
    let f = Fixture::with_plane(plane, "shop");
    for (condition, bounds) in [
        ("day = '2024-01-02'", "day in [Some(Int(19724)), Some(Int(19724))]"),
        ("day >= DATE '2024-01-02'", "day in [Some(Int(19724)), None]"),
        ("day BETWEEN '2024-01-01' AND '2024-01-02'", "day in [None, Some(Int(19724))]"),
        ("paid", "paid in [Some(Bool(true)), Some(Bool(true))]"),
        ("NOT paid", "paid in [Some(Bool(false)), Some(Bool(false))]"),
        ("paid = false", "paid in [Some(Bool(false)), Some(Bool(false))]"),
        ("price = 4.50", "c3 in [Some(Decimal(450)), Some(Decimal(450))]"),
        ("price < 4.00", "c3 in [None, Some(Decimal(400))]"),
        ("name = 'x'", "name in [Some(Text(\"x\")), Some(Text(\"x\"))]"),
    ] {
        let lines = f.explain_analyze(&format!("SELECT * FROM sales WHERE {condition}")).await;
        assert!(lines.contains(bounds), "{condition}\n{lines}");
    }
}

#[tokio::test]
async fn catalogs_do_not_wait_for_vgroups_without_a_leader() {
    let plane = FakePlane::with_database("d", Precision::Milli, 1);
    let meters = plane.create_relation("d", "meters", RelationKind::Super, &[("ts", DataType::Timestamp)], &[]);
    plane.create_child(meters, "d1", &[]);
    let database = plane.catalog().database("d").expect("there").id;
    for (name, table) in [("of_all", "meters"), ("of_one", "d1")] {
        let query = format!("SELECT ts FROM {table}");
        let create = CatalogChange::CreateView { database, name: name.to_owned(), query, or_replace: false };
        plane.change_catalog(create).await.expect("created");
    }
    let f = Fixture::with_plane(Arc::clone(&plane), "d");
    let listed = "SELECT table_name FROM information_schema.columns WHERE table_name LIKE 'of%' ORDER BY 1";
    // A lookup now never returns, so an answer shows that the query has not waited for it.
    plane.set_leaderless(true);
    assert_eq!(f.run(listed).await, "table_name:name\nof_all");
    plane.set_leaderless(false);
    assert_eq!(f.run(listed).await, "table_name:name\nof_all\nof_one");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn join_filter_restricts_probe_side_scan() {
    let mut f = Fixture::new();
    let joins = [
        ("meters m JOIN people p ON m.grp = p.id WHERE p.name = 'ann'", 4),
        ("people p JOIN meters m ON m.tbname = p.name", 0),
        ("alone a JOIN meters m ON m.ts = a.ts + INTERVAL '6 seconds'", 1),
        ("alone a JOIN meters m ON m.ts = a.ts", 0),
        ("(SELECT * FROM people WHERE name = 'bob') p LEFT JOIN meters m ON m.grp = p.id", 2),
        ("meters m WHERE grp IN (SELECT id FROM people WHERE name = 'bob')", 2),
        // Unmatched rows are part of the result, so all rows must be read.
        ("meters m LEFT JOIN people p ON m.grp = p.id AND p.id > 1", 6),
    ];
    for pushed in [true, false] {
        f.context.pushdown.joins = pushed;
        for (join, read) in joins {
            let lines = f.explain_analyze(&format!("SELECT m.ts, m.v FROM {join}")).await;
            let scan = lines.lines().find(|line| line.contains("VgroupScanExec: meters")).expect(&lines);
            let read = if pushed { read } else { 6 };
            assert!(scan.contains(&format!("(rows={read},")), "{join}\n{lines}");
        }
    }
}

#[tokio::test]
async fn only_unsafe_in_lists_are_hidden_from_optimizer() {
    let f = Fixture::new();
    let arms = "m.grp = p.id AND p.id NOT IN (1, 2) OR m.grp = p.id AND p.id NOT IN (3, 4)";
    let lines = f.explain_analyze(&format!("SELECT m.v FROM meters m JOIN people p ON {arms}")).await;
    assert!(lines.contains("pg_maybe") && lines.contains("HashJoinExec"), "{lines}");
    for harmless in [
        "id IN (1, 2) OR id IN (3, 4)",
        "id IN (1, 2) AND id IN (2, 3)",
        "id <> 1 AND id <> 2 AND (id <> 3 AND id <> 4)",
    ] {
        let lines = f.explain_analyze(&format!("SELECT name FROM people WHERE {harmless}")).await;
        assert!(!lines.contains("pg_maybe"), "{lines}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn query_restarted_after_admission_wait_returns_same_rows() {
    let wide = Fixture::new();
    let mut f = Fixture::new();
    let settings = PlannerSettings { target_partitions: 2, memory_bytes: 64 << 20, ..PlannerSettings::default() };
    f.planner = Planner::new(Arc::clone(&f.planner.plane), &settings).expect("the settings are fine");
    let admission = f.planner.memory.admission();
    // With this many small queries running, any query that needs memory must get a slot.
    let crowd: Vec<_> = (0..4).map(|_| MemoryConsumer::new("a small query").register(&admission.pool())).collect();
    crowd.iter().for_each(|reservation| reservation.try_grow(4 << 20).expect("it is small"));
    for sql in [
        "SELECT v, n FROM meters ORDER BY n, v",
        "SELECT v FROM meters ORDER BY v DESC LIMIT 2 OFFSET 1",
        "SELECT location, n, count(*) FROM meters GROUP BY location, n ORDER BY 1, 2",
        "SELECT a.v, b.n FROM meters a JOIN meters b ON a.n = b.n ORDER BY 1, 2",
        "SELECT n, sum(n) OVER (ORDER BY ts), (SELECT max(n) FROM meters) FROM meters ORDER BY ts",
        "SELECT n FROM meters UNION SELECT id FROM people ORDER BY 1",
    ] {
        let slot = QuerySlot::default();
        admission.acquire_slot(&slot).await;
        let free = async {
            let start = std::time::Instant::now();
            while admission.large_query_counts().1 == 0 {
                assert!(start.elapsed() < std::time::Duration::from_secs(60), "{sql} does not wait");
                tokio::time::sleep(std::time::Duration::from_millis(1)).await;
            }
            slot.release();
        };
        let (rows, ()) = tokio::join!(f.run(sql), free);
        assert_eq!(rows, wide.run(sql).await, "{sql}");
    }
}

#[tokio::test]
async fn vgroups_group_by_text() {
    let plane = FakePlane::with_database("power", Precision::Milli, 1);
    plane.create_relation("power", "people", RelationKind::Plain, &[("name", DataType::Text)], &[]);
    let plan =
        Fixture::with_plane(plane, "power").explain_analyze("SELECT name, count(*) FROM people GROUP BY 1").await;
    assert!(plan.contains("VgroupAggregateExec"), "{plan}");
}
