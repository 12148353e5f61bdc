//! Runs the fast and the general path of INSERT over one corpus (`sql/syntax/testscripts/insert`). They must agree on
//! rows, errors and error positions.

use std::error::Error;

use model::Precision;
use model::schema::Column;
use proptest::prelude::*;

use super::fixtures::{Tables, describe, print, reading};
use super::template::{BoundValue, InsertBuffer, InsertTemplate};
use super::{CellValue, FastInsertParser, TableResolver, from_ast, scan_tables};
use crate::parser::parse_insert;
use crate::statement::ParserOptions;

struct Script(Tables);

impl goldenscript::Runner for Script {
    type Command = goldenscript::Command;

    fn run(
        &mut self,
        command: &goldenscript::Command,
        _context: &goldenscript::Context,
    ) -> Result<String, Box<dyn Error>> {
        let text = &command.name;
        assert_paths_agree(text, &self.0);
        let general = run_general(text, &self.0);
        let Some(tables) = scan_tables(text) else { return Ok(format!("general only\n{general}")) };
        let names: Vec<_> = tables.iter().map(|table| format!("{}@{}", table.name, table.position)).collect();
        let fast = match read(text, &self.0).transpose() {
            Ok(None) => return Ok(format!("not recognised\n{general}")),
            Ok(Some(batches)) => print(&batches),
            Err(error) => describe(&error),
        };
        if fast != general {
            return Err(format!("{text}\nthe two ways differ\nfast:\n{fast}general:\n{general}").into());
        }
        Ok(format!("tables {}\n{fast}", names.join(" ")))
    }
}

#[test]
fn paths_agree_on_corpus() {
    let mut script = Script(Tables::new(Precision::Milli));
    goldenscript::run(&mut script, "testscripts/insert/corpus").expect("the script runs and its output is as before");
}

/// Returns the output of the general path.
fn run_general(text: &str, tables: &Tables) -> String {
    let general = parse_insert(text, &ParserOptions::default()).and_then(|insert| {
        let mut refuse = |expr: &sqlparser::ast::Expr, column: &Column| {
            Err(model::error!(FeatureNotSupported, "evaluate {expr} for {}", column.name))
        };
        from_ast(&insert, tables, &reading(), &mut refuse)
    });
    general.map_or_else(|error| describe(&error), |batches| print(&batches))
}

/// Checks the fast path against the general path, and returns its rows.
fn assert_paths_agree(text: &str, tables: &Tables) -> Option<String> {
    let general = run_general(text, tables);
    match read(text, tables)? {
        Ok(batches) => assert_eq!(print(&batches), general, "{text}"),
        // The general parser reads the whole statement first, so it may report a syntax error instead.
        Err(error) => {
            assert!(describe(&error) == general || general.starts_with("Error: 42601"), "{text}\n{error}\n{general}");
            return None;
        }
    }
    assert!(scan_tables(text).is_some(), "{text}");
    Some(general)
}

fn read(text: &str, tables: &Tables) -> Option<model::Result<Vec<super::InsertBatch>>> {
    FastInsertParser::begin(text, &reading())?.finish(tables).transpose()
}

const HEADS: &[&str] = &[
    "d1",
    "d2 (ts, a)",
    "d1 (ts, c)",
    "d2 (ts, a, c, t2, b)",
    "st (tbname, ts, a)",
    "st (ts, c, tbname, g)",
    "n",
    "n (u, ts)",
    "q",
    "q (id, ok, d)",
    "q (r, day, s)",
    "p (id, name, at)",
    "p",
    "d9 USING st TAGS ('x', 1)",
    "d9 USING st (g) TAGS (7) (ts, a)",
    "d1 USING other TAGS (1)",
    "db.d1",
    "\"d1\"",
    "`d2`(ts)",
    "nosuch",
    "other",
    "d1 (ts, nosuch)",
    "d1 (ts, ts)",
    "d1 (a)",
    "D1",
    "\"D1\"",
    "é",
];

const VALUES: &[&str] = &[
    "1",
    "2",
    "-5",
    "+7",
    "1.5",
    "-1.5",
    ".5",
    "5.",
    "1e3",
    "1E+2",
    "1e",
    "1e400",
    "-1e-400",
    "NULL",
    "true",
    "FALSE",
    "'x'",
    "'it''s'",
    "\"y\"",
    "'é'",
    "now",
    "NOW()",
    "now + 1s",
    "today()",
    "today",
    "'2024-01-01 00:00:00'",
    "'2024-01-01 00:00:00'",
    "'2024-01-01'",
    "1700000000000",
    "99999999999999999999",
    "999999999999999999",
    "-999999999999999999",
    "2147483648",
    "-2147483649",
    "007",
    "-0",
    "''",
    "'toolong'",
    "e'x'",
    "1+1",
    "DEFAULT",
    "nan",
    "- 5",
    "-",
    "0x1F",
    "1_000",
    "18446744073709551615",
    "255",
    "256",
    "'d1'",
    "'d2'",
    "'new'",
    "'no.dot'",
    "'1'",
    "' 5 '",
    "1 ",
    " 1",
    "(1)",
    "1--c\n",
    "1/* c */",
    "'\\x00'",
    "$1",
    "3.4e38",
    "3.5e38",
    "12345678",
    "-123456789",
    "1234567890123456",
    "0000000000000000000000001",
    "0.1",
    "-58.1234567",
    "9007199254740993",
    "123456789.123456789",
    "0.000000000000000000000001",
    "16777217",
    "1.",
    "-.5",
    "1.5.5",
    "12a",
    "'d1 '",
    "'d'",
    "'d1'  ",
    "'2024-01-01 00:00:00' ",
    "'d''1'",
    "'a\u{0}b'",
];

const SEPARATORS: &[&str] = &[",", "", " ", " , ", "/* ( */", "-- (\n", ",,", "\n"];

/// Generates statements from the fragments above, sometimes with one byte changed.
fn statements() -> impl Strategy<Value = String> {
    let row = prop::collection::vec(prop::sample::select(VALUES), 0..6);
    let rows = prop::collection::vec((row, prop::sample::select(SEPARATORS)), 1..4);
    let parts = prop::collection::vec((prop::sample::select(HEADS), rows), 1..3);
    let damage = prop::option::weighted(0.3, (any::<prop::sample::Index>(), "[-'\"();,e$ .0-9\\\\é]?"));
    (parts, damage).prop_map(|(parts, damage)| {
        let mut text = "INSERT INTO".to_owned();
        for (head, rows) in parts {
            text += &format!(" {head} VALUES ");
            for (values, separator) in rows {
                text += &format!("({}){separator}", values.join(","));
            }
        }
        if let Some((at, with)) = damage {
            let at = at.index(text.len());
            if text.is_char_boundary(at) && text.is_char_boundary(at + 1) {
                text.replace_range(at..=at, &with);
            }
        }
        text
    })
}

/// Uses table names at and around the maximum length.
#[test]
fn paths_agree_on_long_names() {
    for name in ["x".repeat(191), "x".repeat(192), "x".repeat(193), "é".repeat(96), "é".repeat(97), "x".repeat(5000)]
    {
        for behind in ["", ".", "\u{0}", "''"] {
            let text = format!("INSERT INTO st (tbname, ts, a) VALUES ('d1',1,2),('{name}{behind}',3,4),('d2',5,6)");
            let taken = assert_paths_agree(&text, &Tables::new(Precision::Milli));
            assert_eq!(taken.is_some(), name.len() + behind.len().div_ceil(2) <= 192 && behind != "\u{0}");
        }
    }
}

/// Mixes rows with and without tags in an INSERT that uses `tbname`.
#[test]
fn tags_do_not_leak_into_next_row() {
    for rows in
        ["('n1',1,'x',7),('n2',2,NULL,NULL),('d1',3,'y',8),('n3',4,'z',9)", "('n1',1,NULL,NULL),('n2',2,'x',NULL)"]
    {
        let text = format!(
            "INSERT INTO st (tbname, ts, loc, g) VALUES {rows} st (tbname, ts) VALUES ('n4',5) \
             st (tbname, g, ts) VALUES ('n5',5,6)"
        );
        let taken = assert_paths_agree(&text, &Tables::new(Precision::Milli)).expect("nothing is wrong");
        assert!(taken.contains("create n5 [(c6, UInt(5))]") && taken.contains("create n4 []"), "{taken}");
    }
}

/// Generates valid statements.
fn valid_statements() -> impl Strategy<Value = String> {
    let number =
        || prop_oneof![any::<i32>().prop_map(|n| n.to_string()), Just("NULL".to_owned()), Just("7".to_owned())];
    let time = prop_oneof![
        (0..1_000_000_000_000_i64).prop_map(|ms| ms.to_string()),
        prop::sample::select(&["'2024-01-01 00:00:00'", "'2024-01-01 00:00:01.5+02'", "NOW"][..])
            .prop_map(str::to_owned),
    ];
    let name = prop::sample::select(&["'d1'", "'d2'", "'d3'", "\"d1\"", "'d''4'"][..]);
    let float =
        prop_oneof![any::<f64>().prop_filter("a number", |x| x.is_finite()).prop_map(|x| x.to_string()), number()];
    let row = (name, time, number(), float);
    prop::collection::vec((prop::bool::ANY, prop::collection::vec(row, 1..20)), 1..4).prop_map(|parts| {
        let mut text = " insert into".to_owned();
        for (by_name, rows) in parts {
            text += if by_name { " st (c, tbname, ts, a) values" } else { " d1 (ts, a, c) values" };
            for (name, time, a, c) in rows {
                let row = if by_name { format!("({c},{name}, {time},{a})") } else { format!("( {time} ,{a},{c} )") };
                text += &row;
            }
        }
        text
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    /// All paths agree on any input, valid or not.
    #[test]
    fn paths_agree_on_any_input(text in statements()) {
        assert_paths_agree(&text, &Tables::new(Precision::Milli));
    }

    /// The single-pass parser accepts every valid statement.
    #[test]
    fn single_pass_accepts_valid_statements(text in valid_statements()) {
        prop_assert!(assert_paths_agree(&text, &Tables::new(Precision::Micro)).is_some(), "{}", text);
    }
}

/// Executes a prepared INSERT several times. Returns the rows from the shared buffer and the rows from the general
/// path.
fn execute_template(text: &str, executions: &[&[CellValue]]) -> (String, String) {
    let tables = Tables::new(Precision::Milli);
    let insert = parse_insert(text, &ParserOptions::default()).expect("it parses");
    let template = std::sync::Arc::new(InsertTemplate::from_insert(&insert).expect("parameters and literals"));
    let mut open = InsertBuffer::new(std::sync::Arc::default(), reading());
    let mut once = || -> model::Result<String> {
        let Some(at) = open.add_template(&template, tables.resolve(&template.table).expect("the table is there"))
        else {
            return Ok("general".to_owned());
        };
        for cells in executions {
            assert_eq!(open.find_template(&template), Some(at));
            open.append_rows(at, &mut |n, _| Ok(BoundValue::Cell(cells[n].clone())), &|_, _| {
                unreachable!("there is no expression")
            })?;
        }
        Ok(print(&open.take()))
    };
    let mut general = String::new();
    for cells in executions {
        let mut evaluate = |expr: &sqlparser::ast::Expr, _: &Column| {
            let text = expr.to_string();
            Ok(cells[text.trim_start_matches('$').parse::<usize>().expect("a parameter") - 1].clone())
        };
        match from_ast(&insert, &tables, &reading(), &mut evaluate) {
            Ok(batches) => {
                let printed = print(&batches);
                let (head, rows) = printed.split_once('\n').expect("rows");
                general += &if general.is_empty() { format!("{head}\n{rows}") } else { rows.to_owned() };
            }
            Err(error) => {
                general = describe(&error);
                break;
            }
        }
    }
    (once().unwrap_or_else(|error| describe(&error)), general)
}

#[test]
fn executions_of_a_template_share_a_stage() {
    let text = |text: &str| CellValue::Text(text.as_bytes().to_vec());
    let binary = |number: i64| CellValue::Binary(number.to_be_bytes().to_vec());
    let sound = "INSERT INTO st (tbname, ts, a, b) VALUES ($1, $2, -3, 'x'), ('d2', 5, $3, NULL)";
    let (once, general) =
        execute_template(sound, &[&[text("d1"), text("1000"), text("4")], &[text("d3"), binary(0), CellValue::Null]]);
    // A shared stage lists each table once, before all rows.
    let is_row = |line: &&str| !line.starts_with("  create");
    assert!(once.lines().filter(is_row).eq(general.lines().filter(is_row)), "{once}{general}");
    assert_eq!(once.lines().count(), 8, "{once}");
    for (wrong, cells) in [
        ("INSERT INTO d1 (ts, a) VALUES ($1, $2)", [text("1"), text("x")]),
        ("INSERT INTO d1 (ts, a) VALUES (1, 2), ($1, $2)", [CellValue::Null, text("1")]),
        ("INSERT INTO d1 (ts, b) VALUES ($1, $2)", [text("1"), text("toolong")]),
        ("INSERT INTO d1 (ts, b) VALUES ($1, $2)", [text("1"), CellValue::Text(vec![0xff])]),
        ("INSERT INTO st (tbname, ts) VALUES ($1, $2)", [text(".b"), text("1")]),
        ("INSERT INTO d1 (ts, a) VALUES ($1, $2)", [text("9999999999999999"), text("1")]),
    ] {
        let (once, general) = execute_template(wrong, &[&cells]);
        assert_eq!(once, general, "{wrong}");
        assert!(once.starts_with("Error: "), "{wrong}: {once}");
    }
    let (once, general) = execute_template("INSERT INTO p (id, name) VALUES ($1, $2)", &[&[text("1"), text("a")]]);
    assert_eq!(once, general);
    let (once, general) = execute_template("INSERT INTO st (tbname, ts, g) VALUES ('d1', now, $1)", &[&[text("7")]]);
    assert_eq!(once, general);
}

#[test]
fn template_refuses_what_needs_the_general_path() {
    for text in [
        "INSERT INTO d1 VALUES ('2026-01-01' + 1s, $1)",
        "INSERT INTO d1 VALUES ($1, DEFAULT)",
        "INSERT INTO d9 USING st TAGS (lower('x'), 1) VALUES ($1)",
        "INSERT INTO d1 VALUES ($1) d2 VALUES ($2)",
        "INSERT INTO d1 VALUES ($1), ($2, 1)",
        "INSERT INTO d1 SELECT $1",
    ] {
        let insert = parse_insert(text, &ParserOptions::default()).expect("it parses");
        assert!(InsertTemplate::from_insert(&insert).is_none(), "{text}");
    }
}
