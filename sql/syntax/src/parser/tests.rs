//! Golden scripts for the parser (`sql/syntax/testscripts/parser`). Each line `> text` is parsed, and the resulting
//! statements are printed.
//!
//! The prefix `strings:` sets `double_quotes = 'string'`, and `tdengine:` selects the TDengine dialect. The tag
//! `[statements]` also prints the offset and text of each statement.

use std::error::Error;
use std::fmt::Write;

use sqlparser::ast;

use super::parse_insert;
use crate::insert::fixtures::describe;
use crate::message::parse;
use crate::statement::{Insert, InsertSource, ParserOptions, Statement, Using};

struct Script;

impl goldenscript::Runner for Script {
    type Command = goldenscript::Command;

    fn run(
        &mut self,
        command: &goldenscript::Command,
        context: &goldenscript::Context,
    ) -> Result<String, Box<dyn Error>> {
        let tdengine = context.prefix.as_deref() == Some("tdengine");
        let double_quotes_are_strings = tdengine || context.prefix.as_deref() == Some("strings");
        let options = ParserOptions { double_quotes_are_strings, backslash_escapes: tdengine, written_names: tdengine };
        let mut out = String::new();
        let parsed = match parse(&command.name, &options) {
            Ok(parsed) => parsed,
            Err(error) => return Ok(describe(&error)),
        };
        for statement in parsed {
            if context.tags.contains("statements") {
                writeln!(out, "at {}: {:?}", statement.offset, statement.text)?;
            }
            writeln!(out, "{}", print(&statement.statement))?;
            if matches!(statement.statement, Statement::InsertValues) {
                match parse_insert(&statement.text, &options) {
                    Ok(insert) => writeln!(out, "  {}", print_insert(&insert))?,
                    Err(error) => write!(out, "  {}", describe(&error))?,
                }
            }
        }
        Ok(out)
    }
}

fn print(statement: &Statement) -> String {
    match statement {
        Statement::Query(query) => format!("query: {query}"),
        Statement::Explain { analyze, verbose, format, statement } => {
            let json = *format == crate::statement::ExplainFormat::Json;
            format!("explain(analyze={analyze}, verbose={verbose}, json={json}) {}", print(statement))
        }
        Statement::Insert(insert) => print_insert(insert),
        Statement::Compound(compound) if compound.common_tables.is_empty() => print(&compound.body),
        Statement::Modify(modification) => print_modification(modification),
        Statement::Copy(copy) => {
            let query = or_none(copy.query.as_ref());
            format!(
                "copy {:?} columns={:?} query={query} from={} {:?}",
                copy.table, copy.columns, copy.is_from, copy.format
            )
        }
        Statement::CreateTableAs(statement) => {
            let kind = statement.create.kind.as_ref().map_or_else(String::new, |kind| format!(" kind={kind}"));
            let names = if statement.names.is_empty() { String::new() } else { format!(" {:?}", statement.names) };
            let empty = if statement.no_data { " with no data" } else { "" };
            let table = &statement.create.table;
            let if_not_exists = statement.create.if_not_exists;
            format!("create {table:?}{names}{kind} if_not_exists={if_not_exists} as {}{empty}", statement.query)
        }
        Statement::CreateChildren(children) => {
            let children = children.iter().map(|child| {
                let using = print_using(&child.using);
                format!("{:?} if_not_exists={} {using}", child.table, child.if_not_exists)
            });
            format!("create children: {}", children.collect::<Vec<_>>().join("; "))
        }
        Statement::Declare { name, hold, binary, scroll, query } => {
            format!("declare {name} hold={hold} binary={binary} scroll={scroll} {query}")
        }
        Statement::Execute { name, arguments } => format!("execute {name} ({})", list(arguments)),
        Statement::CreateView { .. } => format!("{statement:?}").replace(" columns: [],", ""),
        Statement::CreateTable(create) => print_table(create),
        Statement::AlterTable { table, changes, stable, if_exists } => {
            let mut out = format!("alter {table:?} stable={stable} if_exists={if_exists}");
            for change in changes {
                match change {
                    crate::statement::AlterTable::SetTags(values) => {
                        for (tag, value) in values {
                            out += &format!("\n  set tag {tag:?} = {value}");
                        }
                    }
                    other => out += &format!("\n  {other:?}"),
                }
            }
            out
        }
        other => format!("{other:?}"),
    }
}

fn print_table(create: &crate::statement::CreateTable) -> String {
    let mut out = format!(
        "create table {:?} stable={} if_not_exists={} temporary={} kind={:?} serial={} key={:?} comment={:?} \
                 ignored={:?}",
        create.table,
        create.stable,
        create.if_not_exists,
        create.table.qualifier == ["pg_temp"],
        create.kind,
        !create.sequences.is_empty(),
        create.primary_key,
        create.comment,
        create.ignored
    );
    for expiry in &create.expiries {
        write!(out, " {expiry:?}").expect("writes to memory");
    }
    for (what, columns) in [("column", Some(&create.columns)), ("tag", create.tags.as_ref())] {
        for column in columns.into_iter().flatten() {
            write!(out, "\n  {what} {} {}", column.name, column.data_type).expect("writes to memory");
            if !column.nullable {
                out += " NOT NULL";
            }
            if let Some(default) = &column.default {
                out += &format!(" DEFAULT {default}");
            }
            if column.compression != model::schema::Compression::default() {
                out += &format!(" {:?}", column.compression);
            }
            if let Some(comment) = &column.comment {
                out += &format!(" COMMENT {comment:?}");
            }
        }
    }
    out
}

fn print_modification(modification: &crate::statement::Modification) -> String {
    let table = &modification.table;
    let mut out = format!("{} {:?}{}", modification.command().to_lowercase(), table.name, alias(table));
    if let crate::statement::RowAction::Update(assignments) = &modification.action {
        let sets: Vec<_> = assignments.iter().map(|(column, value)| format!("{column} = {value}")).collect();
        out += &format!(" set {}", list(&sets));
    }
    if !modification.sources.is_empty() {
        out += &format!(" from {}", list(&modification.sources));
    }
    out += &format!(" where {}", or_none(modification.condition.as_ref()));
    if !modification.returning.is_empty() {
        out += &format!(" returning {}", list(&modification.returning));
    }
    out
}

fn alias(table: &crate::statement::TargetTable) -> String {
    table.alias.as_ref().map_or_else(String::new, |alias| format!(" as {alias}"))
}

fn or_none<T: std::fmt::Display>(value: Option<&T>) -> String {
    value.map_or("(none)".to_owned(), T::to_string)
}

fn list<T: std::fmt::Display>(values: &[T]) -> String {
    values.iter().map(T::to_string).collect::<Vec<_>>().join(", ")
}

fn print_using(using: &Using) -> String {
    format!("using {:?} tags={:?} ({}) at {:?}", using.stable, using.tags, list(&using.values), using.positions)
}

fn print_insert(insert: &Insert) -> String {
    let mut out = format!(
        "insert on_conflict={:?} returning={}",
        insert.on_conflict.as_ref().map(|clause| clause.assignments.is_empty()),
        !insert.returning.is_empty()
    );
    for target in &insert.targets {
        write!(out, "\n  into {:?}", target.table).expect("writes to memory");
        if let Some(using) = &target.using {
            out += &format!(" {}", print_using(using));
        }
        if let Some(columns) = &target.columns {
            out += &format!(" columns={columns:?}");
        }
        match &target.source {
            InsertSource::Values(rows) => {
                for row in rows {
                    out += &format!("\n    row at {}: ({}) at {:?}", row.position, list(&row.values), row.positions);
                }
            }
            InsertSource::Query(query) => out += &format!("\n    {query}"),
            InsertSource::File(file) => out += &format!("\n    file {file:?}"),
            InsertSource::Default => out += "\n    default values",
        }
    }
    out
}

macro_rules! scripts {
    ($($name:ident)+) => { $(
        #[test]
        fn $name() {
            let path = concat!("testscripts/parser/", stringify!($name));
            goldenscript::run(&mut Script, path).expect("the script runs and its output is as before");
        }
    )+ };
}

scripts! { lexical nesting select window insert database table alter show session copy user other misread tdengine }

#[test]
fn deep_statements_are_rejected_quickly() {
    let options = ParserOptions::default();
    let shapes: [fn(usize) -> String; 15] = [
        |n| format!("SELECT {}1{}", "(".repeat(n), ")".repeat(n)),
        |n| format!("SELECT {}1{}", "f(".repeat(n), ")".repeat(n)),
        |n| format!("SELECT {}1{}", "(SELECT ".repeat(n), ")".repeat(n)),
        |n| format!("SELECT * FROM {}t{}", "(".repeat(n), " JOIN u ON true)".repeat(n)),
        |n| format!("SELECT * FROM {}t{}", "(SELECT * FROM ".repeat(n), ") x".repeat(n)),
        |n| format!("SELECT {}1{}", "CASE WHEN a THEN ".repeat(n), " END".repeat(n)),
        |n| format!("SELECT {}1{}", "CAST(".repeat(n), " AS int)".repeat(n)),
        |n| format!("SELECT {}1{}", "SUBSTRING(".repeat(n), " FROM 1)".repeat(n)),
        |n| format!("SELECT {}1{}", "ARRAY[".repeat(n), "]".repeat(n)),
        |n| format!("SELECT {}1", "NOT ".repeat(n)),
        |n| format!("SELECT {}1", "- ".repeat(n)),
        |n| format!("SELECT 1{}", " + 1".repeat(n)),
        |n| format!("SELECT 1{}", "::int".repeat(n)),
        |n| format!("SELECT 1, 2{}", " EXCEPT SELECT 1, 2".repeat(n)),
        |n| format!("INSERT INTO t VALUES ({}1{})", "(".repeat(n), ")".repeat(n)),
    ];
    // Use a small stack, like that of the server's worker threads.
    let body = move || {
        for shape in shapes {
            for depth in [10, 16, 100, 127, 400, 999, 1_000, 100_000] {
                let text = shape(depth);
                let result = parse(&text, &options).map(|mut parsed| {
                    if matches!(parsed[0].statement, Statement::InsertValues) {
                        parsed[0].statement = Statement::Insert(Box::new(parse_insert(&text, &options)?));
                    }
                    Ok::<_, model::Error>(parsed)
                });
                match result.and_then(|parsed| parsed) {
                    Ok(parsed) => {
                        assert!(depth < 1_000, "{}", text.get(..60).unwrap_or(&text));
                        drop(parsed);
                    }
                    Err(error) => {
                        let state = error.state();
                        assert_eq!(
                            state.code(),
                            "54001",
                            "{error} at depth {depth}: {}",
                            text.get(..40).unwrap_or(&text)
                        );
                        assert!(depth > 16, "{error}: {text}");
                    }
                }
            }
        }
    };
    let thread = std::thread::Builder::new().stack_size(2 << 20).spawn(body).expect("a thread can be started");
    thread.join().expect("no panic");
}

#[test]
fn long_chains_are_rebalanced() {
    fn depth(expr: &ast::Expr) -> usize {
        match expr {
            ast::Expr::BinaryOp { left, right, .. } => 1 + depth(left).max(depth(right)),
            _ => 0,
        }
    }
    fn depth_of_sets(body: &ast::SetExpr) -> usize {
        match body {
            ast::SetExpr::SetOperation { left, right, .. } => 1 + depth_of_sets(left).max(depth_of_sets(right)),
            _ => 0,
        }
    }
    let row = |n: usize, word: &str| (0..n).map(|i| format!("a = {i}")).collect::<Vec<_>>().join(word);
    let both = format!("{} OR {}", row(500, " AND "), row(19_000, " OR "));
    let expr = crate::parser::parse_expression(&both).expect("it is read");
    assert!(depth(&expr) < 30, "{}", depth(&expr));
    // The order of the operands is unchanged.
    assert_eq!(expr.to_string(), both);
    for (word, max_depth) in [("UNION ALL", 20), ("INTERSECT", 20), ("EXCEPT", 800)] {
        let sql = (0..800).map(|i| format!("SELECT {i}")).collect::<Vec<_>>().join(&format!(" {word} "));
        let parsed = parse(&sql, &ParserOptions::default()).expect("it is read").remove(0);
        let Statement::Query(query) = parsed.statement else { panic!("{sql}") };
        assert!(depth_of_sets(&query.body) <= max_depth, "{word}");
        assert_eq!(query.to_string(), sql);
    }
    let rows = format!("SELECT {}", row(20_002, " OR "));
    let sets = format!("SELECT 1{}", " UNION SELECT 1".repeat(5000));
    for (sql, limit) in [(rows, "20000"), (sets, "4096")] {
        let error = parse(&sql, &ParserOptions::default()).expect_err("it is too long");
        assert!(error.state().code() == "54001" && error.to_string().contains(limit), "{error}");
    }
}

#[test]
fn nested_syntax_errors_avoid_exponential_backtracking() {
    let shapes: [fn(usize) -> String; 5] = [
        |n| format!("SELECT {}1", "CAST(".repeat(n)),
        |n| format!("SELECT {}1 FROM FROM", "SUBSTRING(".repeat(n)),
        |n| format!("SELECT {}1 1", "f(".repeat(n)),
        |n| format!("SELECT {}1 1", "CASE WHEN ".repeat(n)),
        |n| format!("SELECT * FROM {}t t t", "(".repeat(n)),
    ];
    for shape in shapes {
        for depth in [8, 16, 60, 120] {
            assert!(parse(&shape(depth), &ParserOptions::default()).is_err());
        }
    }
}

#[test]
fn a_view_with_a_syntax_error_after_its_query_is_rejected() {
    let options = ParserOptions { double_quotes_are_strings: true, backslash_escapes: true, written_names: true };
    assert!(parse(r#"CREATE VIEW v AS SELECT count(*), max("x") (ROM "pumps" WHERE a"#, &options).is_err());
}
