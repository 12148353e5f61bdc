//! Tests SHOW, DESCRIBE and the `ins_*` tables on the fixture against `testdata/show.golden`.

use std::fmt::Write as _;

use model::schema::{ChildTable, Table};
use model::{Value, VgroupId};

use super::fixture::{context, print, run};
use sql_context::catalogs::show::describe::describe;
use sql_context::catalogs::show::show_create::DefinitionWriter;
use sql_context::catalogs::show::translate_show;
use syntax::statement::{Show, TableName};

const GOLDEN: &str = include_str!("testdata/show.golden");

fn table(name: &str) -> TableName {
    TableName { qualifier: Vec::new(), name: name.into(), position: 0 }
}

fn show_statements() -> Vec<Show> {
    let things = [
        "dnodes",
        "mnodes",
        "vnodes",
        "users",
        "functions",
        "queries",
        "connections",
        "transactions",
        "indexes",
        "streams",
        "nonsense",
    ];
    let mut shows = vec![
        Show::Views(None, None),
        Show::Databases,
        Show::Tables(String::new(), None, None),
        Show::Tables("child".into(), Some("power".into()), Some("d%1".into())),
        Show::Tables("normal".into(), Some("power".into()), None),
        Show::Tables(String::new(), Some("absent".into()), None),
        Show::Stables(None, None),
        Show::Stables(Some("postgres".into()), None),
        Show::Vgroups(None),
        Show::Tags(table("d1001")),
        Show::Alive(None),
        Show::Alive(Some("power".into())),
    ];
    shows.extend(things.map(|thing| Show::Thing(thing.into())));
    shows
}

const QUERIES: [&str; 8] = [
    "SELECT * FROM information_schema.ins_tables ORDER BY table_name",
    "SELECT table_name FROM information_schema.ins_tables WHERE table_name = 'd1002'",
    "SELECT * FROM information_schema.ins_tags WHERE stable_name = 'meters' ORDER BY 1, 4",
    "SELECT * FROM information_schema.ins_stables",
    "SELECT * FROM information_schema.ins_columns ORDER BY 1, 4",
    "SELECT name, vgroups, ntables, replica, duration, keep, \"precision\", cachemodel \
     FROM information_schema.ins_databases ORDER BY 1",
    "SELECT * FROM information_schema.ins_cluster",
    "SELECT count(*) FROM information_schema.ins_tables WHERE db_name = 'postgres'",
];

async fn run_script() -> String {
    let context = context();
    let mut out = String::new();
    for statement in show_statements() {
        let _ = writeln!(out, "> {statement:?}");
        match translate_show(&statement, &context) {
            Ok(Some(sql)) => {
                let _ = writeln!(out, "{sql}");
                match run(&sql, &context, "UTC").await {
                    Ok(rows) => out.push_str(&print(&rows, &context, "UTC")),
                    Err(error) => out.push_str(&error),
                }
            }
            Ok(None) => out.push_str("(not a query)\n"),
            Err(error) => {
                let _ = writeln!(out, "{}: {error}", error.state().code());
            }
        }
        out.push('\n');
    }
    for sql in QUERIES {
        let _ = writeln!(out, "> {sql}");
        match run(sql, &context, "UTC").await {
            Ok(rows) => out.push_str(&print(&rows, &context, "UTC")),
            Err(error) => out.push_str(&error),
        }
        out.push('\n');
    }
    let power = context.current_database().expect("the fixture has it");
    let writer = DefinitionWriter::default();
    for name in ["meters", "t2", "log"] {
        let table = Table::Relation(power.relations[name].clone());
        for (word, batch) in
            [("DESCRIBE", describe(&table)), ("SHOW CREATE TABLE", writer.show_table(power, &table, None))]
        {
            let rows = print(&[batch.expect("it is a relation")], &context, "UTC");
            let _ = writeln!(out, "> {word} {name}\n{rows}");
        }
    }
    let child = Table::Child(ChildTable {
        ttl: None,
        comment: None,
        final_window: None,
        parent: power.relations["meters"].clone(),
        name: "d1001".into(),
        uid: 1,
        vgroup: VgroupId(2),
        tags: vec![Value::Text("it's".into()), Value::Int(-1)],
        created_ms: 0,
    });
    for batch in [
        writer.show_table(power, &child, None),
        writer.show_database(power, &model::Catalog::default(), true),
        writer.show_view(&power.views["v1"]),
    ] {
        let rows = print(&[batch.expect("it is there")], &context, "UTC");
        let _ = writeln!(out, "> SHOW CREATE\n{rows}");
    }
    out
}

#[tokio::test]
async fn show_output_matches_golden_file() {
    let got = run_script().await;
    assert!(got.trim_end() == GOLDEN.trim_end(), "{got}");
}

#[tokio::test]
async fn every_system_relation_can_be_scanned() {
    let context = context();
    for relation in sql_context::catalogs::relations::all() {
        let sql = format!("SELECT * FROM {}.{}", relation.schema, relation.name);
        match run(&sql, &context, "UTC").await {
            Ok(rows) => drop(print(&rows, &context, "UTC")),
            Err(error) => panic!("{sql}: {error}"),
        }
    }
}
