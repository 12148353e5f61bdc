//! Tests COPY FROM in every format, with input chunks of any size.

use model::Precision;
use proptest::prelude::*;

use super::TableCopy;
use crate::staging::StagingBuffer;
use fixtures::{Tables, describe, print, reading};
use sql_context::memory::{PlannerSettings, SqlMemory};
use syntax::insert::{InsertBatch, ResolvedTable, TableResolver};
use syntax::pgvalue::CopyFormat;
use syntax::statement::{ColumnName, TableName};

#[path = "../../syntax/src/insert/fixtures.rs"]
mod fixtures;

fn get<'t>(tables: &'t Tables, name: &str) -> &'t ResolvedTable {
    let name = TableName { qualifier: Vec::new(), name: name.to_owned(), position: 0 };
    tables.resolve(&name).expect("it is one of the fixtures")
}

fn text(header: bool) -> CopyFormat {
    CopyFormat::Text { delimiter: b'\t', null: "\\N".to_owned(), header }
}

fn csv(header: bool) -> CopyFormat {
    CopyFormat::Csv { delimiter: b',', null: String::new(), header, quote: b'"', escape: b'"', force_quote: None }
}

fn names(columns: &str) -> Vec<ColumnName> {
    columns.split(' ').map(|name| ColumnName { name: name.to_owned(), position: 0 }).collect()
}

/// Runs a COPY on these chunks of input, and returns the rows or the error as text.
fn copy(table: &str, columns: Option<&str>, format: CopyFormat, pieces: &[&[u8]]) -> String {
    let tables = Tables::new(Precision::Milli);
    let columns = columns.map(names);
    let run = async {
        let staged = StagingBuffer::new(&memory(256 << 20), "COPY");
        let mut copy = TableCopy::new(
            table,
            get(&tables, table),
            columns.as_deref(),
            format,
            &Default::default(),
            reading(),
            staged,
        )?;
        for piece in pieces {
            copy.feed(piece).await?;
        }
        copy.finish().await
    };
    match futures::executor::block_on(run) {
        Ok((whole, _)) => format!("{}{}", print(whole.memory_batches()), whole.rows()),
        Err(error) => describe(&error),
    }
}

fn memory(staging_bytes: usize) -> SqlMemory {
    let settings = PlannerSettings { staging_bytes, ..PlannerSettings::default() };
    SqlMemory::new(&settings).expect("the settings are fine")
}

fn copy_str(table: &str, columns: Option<&str>, format: CopyFormat, data: &str) -> String {
    copy(table, columns, format, &[data.as_bytes()])
}

#[test]
fn text_parses_escapes_and_nulls() {
    let data = "1000\t1\ta\\tb\t1.5\t\\N\n2000\t\\N\t\\\\N\tNaN\t2024-01-01 00:00:00\r\n3000\t3\t\\x41\\101\t0\t\\N\n\
        \\.\nrest";
    assert_eq!(
        copy_str("d1", None, text(false), data),
        "st1 of db1:\n  d1 1000 c1=1 c2=a\tb c3=1.5 c4=NULL\n  d1 2000 c1=NULL c2=\\N c3=NaN \
         c4=2024-01-01T00:00:00Z\n  d1 3000 c1=3 c2=AA c3=0.0 c4=NULL\n3"
    );
    assert_eq!(copy_str("d1", Some("ts b"), text(true), "ts\tb\n5\ta\\\nb"), "st1 of db1:\n  d1 5 c2=a\nb\n1");
}

#[test]
fn csv_parses_quotes_and_line_feeds() {
    let data = "ts,b,a\n1,\"x,\ny\",2\r\n2,\"\",\n3,,\"4\"\n";
    assert_eq!(
        copy_str("d1", Some("ts b a"), csv(true), data),
        "st1 of db1:\n  d1 1 c1=2 c2=x,\ny\n  d1 2 c1=NULL c2=\n  d1 3 c1=4 c2=NULL\n3"
    );
    assert_eq!(
        copy_str("d1", Some("ts b"), csv(false), "1,\"a\"\"b\"\n2,x\"y\"z"),
        "st1 of db1:\n  d1 1 c2=a\"b\n  d1 2 c2=xyz\n2"
    );
}

#[test]
fn lines_may_end_with_carriage_returns() {
    for (format, data) in [
        (csv(true), "ts,b\r1,\"x\ny\"\r2,z\r"),
        (csv(true), "ts,b\r1,\"x\ny\"\r2,z"),
        (text(true), "ts\tb\r1\tx\\ny\r2\tz\r"),
    ] {
        let expected = "st1 of db1:\n  d1 1 c2=x\ny\n  d1 2 c2=z\n2";
        assert_eq!(copy_str("d1", Some("ts b"), format.clone(), data), expected);
        let pieces = data.as_bytes().chunks(1).collect::<Vec<_>>();
        assert_eq!(copy("d1", Some("ts b"), format, &pieces), expected);
    }
    let mixed = copy_str("d1", Some("ts b"), csv(false), "1,x\r2,y\n3,z\r");
    assert!(mixed.starts_with("Error: 22P04 unquoted newline found in data"), "{mixed}");
}

#[test]
fn invalid_utf8_in_header_is_rejected() {
    for (format, byte) in [(csv(true), 0xff), (text(true), 0xff), (csv(true), 0xe4)] {
        let data = [byte, b't', b's', b'\n'];
        let error = copy("d1", Some("ts"), format, &[&data]);
        assert!(error.starts_with("Error: 22021 invalid byte sequence for encoding \"UTF8\": 0x"), "{error}");
        assert!(error.contains(if byte == 0xff { "UTF-16" } else { "ENCODING" }), "{error}");
    }
}

#[test]
fn line_without_values_gets_a_hint() {
    let error = copy_str("d1", Some("ts b"), csv(false), "1,x\n,\n");
    assert!(error.starts_with("Error: 23502") && error.contains("remove it"), "{error}");
}

#[test]
fn a_super_table_creates_children_from_its_tags() {
    assert_eq!(
        copy_str("st", Some("tbname loc ts a"), csv(false), "n1,here,1,1\nd1,,2,2\nn1,there,3,3\n"),
        "st1 of db1:\n  create n1 [(c5, Text(\"here\"))]\n  create d1 []\n  n1 1 c1=1\n  d1 2 c1=2\n  n1 3 c1=3\n3"
    );
    assert!(copy_str("st", Some("ts a"), csv(false), "").starts_with("Error: 42809"));
    assert_eq!(
        TableCopy::new(
            "st",
            get(&Tables::new(Precision::Milli), "st"),
            None,
            csv(false),
            &Default::default(),
            reading(),
            StagingBuffer::new(&memory(1 << 20), "COPY")
        )
        .map_or(0, |c| c.columns()),
        8
    );
}

#[test]
fn a_plain_table_may_lack_columns() {
    assert_eq!(copy_str("p", Some("id"), csv(false), "1\n"), "st4 of db1:\n  p new c1=1\n1");
}

#[test]
fn invalid_line_error_has_its_position() {
    for (format, data, expected) in [
        (
            text(false),
            "1\t1\n2\tx\n",
            "Error: 22P02 invalid input syntax for type integer: \"x\"\n  context: COPY d1, line 2, column a: \"x\"\n",
        ),
        (
            csv(true),
            "ts,a\n1,\"1\n\"\n2,99999999999\n",
            "Error: 22003 value \"99999999999\" is out of range for type integer\n  \
             context: COPY d1, line 4, column a: \"99999999999\"\n",
        ),
        (text(false), "1\n", "Error: 22P04 missing data for column \"a\"\n  context: COPY d1, line 1: \"1\"\n"),
        (
            text(false),
            "1\t2\t3\n",
            "Error: 22P04 extra data after last expected column\n  context: COPY d1, line 1: \"1\t2\t3\"\n",
        ),
        (
            csv(false),
            "1,2\n1,\"2",
            "Error: 22P04 unterminated CSV quoted field\n  context: COPY d1, line 2: \"1,\"2\"\n",
        ),
        (
            text(false),
            "\\N\t1\n",
            "Error: 23502 null value in column \"ts\" of relation \"st\" violates not-null constraint\n  \
             context: COPY d1, line 1, column ts: null input\n",
        ),
    ] {
        assert_eq!(copy_str("d1", Some("ts a"), format, data), expected);
    }
    let broken = copy("d1", Some("ts b"), text(false), &[b"1\t\xff\n"]);
    assert!(broken.starts_with("Error: 22021"), "{broken}");
    let long = copy_str("d1", Some("ts b"), text(false), "1\tsixsix\n");
    assert!(long.starts_with("Error: 22001") && long.contains("column b"), "{long}");
    let old = copy_str("d1", Some("ts"), text(false), "1969-01-01\n");
    assert!(old.contains("KEEP") && old.contains("line 1, column ts"), "{old}");
}

/// Encodes rows of (timestamp, int) in binary COPY format. `None` is NULL.
fn encode_binary(rows: &[(i64, Option<i32>)]) -> Vec<u8> {
    let row = |(ts, a): &(i64, Option<i32>)| vec![Some(ts.to_be_bytes().to_vec()), a.map(|a| a.to_be_bytes().to_vec())];
    encode_binary_fields(&rows.iter().map(row).collect::<Vec<_>>())
}

fn encode_binary_fields(rows: &[Vec<Option<Vec<u8>>>]) -> Vec<u8> {
    let mut data = b"PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\0".to_vec();
    for row in rows {
        data.extend((row.len() as i16).to_be_bytes());
        for value in row {
            data.extend(value.as_ref().map_or(-1, |value| value.len() as i32).to_be_bytes());
            data.extend(value.iter().flatten());
        }
    }
    data.extend((-1_i16).to_be_bytes());
    data
}

#[test]
fn binary_is_parsed_and_corruption_rejected() {
    let data = encode_binary(&[(0, Some(5)), (1_500, None)]);
    let run = |data: &[u8]| copy("d1", Some("ts a"), CopyFormat::Binary, &[data]);
    assert_eq!(run(&data), "st1 of db1:\n  d1 946684800000 c1=5\n  d1 946684800002 c1=NULL\n2");
    assert!(run(b"nonsense").starts_with("Error: 22P04"));
    assert!(run(&data[..data.len() - 3]).starts_with("Error: 22P04"));
    assert!(run(&data[..10]).starts_with("Error: 22P04"));
    let mut more = data.clone();
    more.push(0);
    assert!(run(&more).starts_with("Error: 22P04"));
    let mut wrong = data;
    wrong[20] = 3;
    assert!(run(&wrong).contains("row field count is 3, expected 2"));
}

/// Field values that need no quoting in CSV and no escaping in the text format.
const FIELDS: &[&str] = &[
    "1",
    "-5",
    "007",
    "-0",
    "2147483648",
    "99999999999999999999",
    "999999999999999999",
    "1.5",
    "-1e3",
    "1e400",
    "5.",
    "x",
    "3e",
    "12x",
    " 7 ",
    "nan",
    "-",
    "true",
    "d1",
    "new",
    "a.b",
    "2024-01-01 00:00:00",
    "1700000000000",
    "toolong",
    "é",
];

proptest! {
    /// Unquoted numbers take a fast path. It must give the same rows as quoted CSV and as the text format.
    #[test]
    fn unquoted_and_quoted_lines_agree(
        columns in prop::sample::select(&["tbname ts a c", "ts c a tbname", "a ts tbname c"][..]),
        lines in prop::collection::vec(prop::collection::vec(prop::sample::select(FIELDS), 4), 1..4),
        end in prop::sample::select(&["\n", "\r\n"][..]),
    ) {
        let join = |separator: &str, quote: &str, end: &str| -> String {
            let line = |fields: &Vec<&str>|
                fields.iter().map(|field| format!("{quote}{field}{quote}")).collect::<Vec<_>>();
            lines.iter().map(|fields| line(fields).join(separator) + end).collect()
        };
        let quoted = copy_str("st", Some(columns), csv(false), &join(",", "\"", "\n"));
        prop_assert_eq!(&copy_str("st", Some(columns), csv(false), &join(",", "", end)), &quoted);
        prop_assert_eq!(&copy_str("st", Some(columns), text(false), &join("\t", "", end)), &quoted);
    }

    /// Trailing numbers of binary rows are copied column by column if none is NULL. The rows must equal those from CSV.
    #[test]
    fn binary_and_csv_rows_agree(
        rows in prop::collection::vec((any::<u8>(), prop::option::weighted(0.9, any::<i32>()),
            prop::option::weighted(0.9, any::<i8>())), 0..30),
        numbers_last in any::<bool>(), cuts in prop::collection::vec(0..1000_usize, 0..4),
    ) {
        // PostgreSQL counts microseconds since 2000-01-01.
        let key = |ts: u8| (i64::from(ts) * 1000).to_be_bytes().to_vec();
        let text = |ts: u8| i64::from(ts) + 946_684_800_000;
        let bytes = |(ts, a, c): &(u8, Option<i32>, Option<i8>)| {
            let (a, c) = (a.map(|a| a.to_be_bytes().to_vec()), c.map(|c| f64::from(c).to_be_bytes().to_vec()));
            let name = Some(format!("n{}", ts % 3).into_bytes());
            if numbers_last { vec![name, Some(key(*ts)), a, c] } else { vec![a, name, c, Some(key(*ts))] }
        };
        let line = |(ts, a, c): &(u8, Option<i32>, Option<i8>)| {
            let (a, c) = (a.map_or(String::new(), |a| a.to_string()), c.map_or(String::new(), |c| c.to_string()));
            let (name, ts) = (format!("n{}", ts % 3), text(*ts));
            if numbers_last { format!("{name},{ts},{a},{c}\n") } else { format!("{a},{name},{c},{ts}\n") }
        };
        let columns = if numbers_last { "tbname ts a c" } else { "a tbname c ts" };
        let data = encode_binary_fields(&rows.iter().map(bytes).collect::<Vec<_>>());
        let mut cuts: Vec<usize> = cuts.into_iter().map(|cut| cut.min(data.len())).chain([0, data.len()]).collect();
        cuts.sort_unstable();
        let pieces: Vec<&[u8]> = cuts.windows(2).map(|pair| &data[pair[0]..pair[1]]).collect();
        let lines: String = rows.iter().map(line).collect();
        prop_assert_eq!(copy("st", Some(columns), CopyFormat::Binary, &pieces),
            copy_str("st", Some(columns), csv(false), &lines));
    }

    /// The rows and errors are the same however the input is split into chunks.
    #[test]
    fn chunk_boundaries_do_not_affect_result(which in 0..4_usize, cuts in prop::collection::vec(0..200_usize, 0..8)) {
        let (format, data) = match which {
            0 => (text(false), b"1\t2\n3\t\\N\r\n4\t5\\\n6\n".to_vec()),
            1 => (csv(true), b"ts,\"a\n\"\n1,\"2\"\n\"3\",\n4,\"5\n\"\n5,6".to_vec()),
            2 => (text(false), b"1\t2\n3\tx\\\ty\n".to_vec()),
            _ => (CopyFormat::Binary, encode_binary(&[(0, Some(5)), (1_500, None), (7, Some(-1))])),
        };
        let mut cuts: Vec<usize> = cuts.into_iter().map(|cut| cut.min(data.len())).collect();
        cuts.sort_unstable();
        cuts.insert(0, 0);
        cuts.push(data.len());
        let pieces: Vec<&[u8]> = cuts.windows(2).map(|pair| &data[pair[0]..pair[1]]).collect();
        let once = copy("d1", Some("ts a"), format.clone(), &[&data]);
        prop_assert_eq!(copy("d1", Some("ts a"), format, &pieces), once);
    }
}

/// Returns the rows of `batches` as text, independent of the batch boundaries.
fn format_rows(batches: &[InsertBatch]) -> Vec<String> {
    let text = print(batches);
    text.lines().filter(|line| line.starts_with("  ") && !line.starts_with("  create")).map(str::to_owned).collect()
}

/// Returns CSV lines for many child tables, some with NULLs and some with long texts.
fn many_lines(count: usize) -> String {
    let line = |n: usize| match n % 7 {
        0 => format!("n{},here,{n},,\"a,{}\"\n", n % 90, n % 9),
        1 => format!("d1,,{n},{n},\n"),
        _ => format!("m{},there,{n},{},x{}\n", n % 1300, n * 3, n % 1000),
    };
    (0..count).map(line).collect()
}

#[tokio::test]
async fn spilled_rows_are_read_back_in_order() {
    let data = many_lines(60_000);
    let tables = Tables::new(Precision::Milli);
    let start = |memory: &SqlMemory| {
        let staged = StagingBuffer::new(memory, "COPY");
        let columns = names("tbname loc ts a b");
        TableCopy::new("st", get(&tables, "st"), Some(&columns), csv(false), &Default::default(), reading(), staged)
            .expect("a COPY")
    };
    let large = memory(256 << 20);
    let small = memory(400 << 10);
    let mut copy = start(&large);
    copy.feed(data.as_bytes()).await.expect("good lines");
    let held = copy.finish().await.expect("good lines").0;
    assert!(held.is_in_memory() && held.rows() == 60_000);
    let expected = format_rows(held.memory_batches());
    assert_eq!(expected.len(), 60_000);
    let mut copy = start(&small);
    for piece in data.as_bytes().chunks(7_000) {
        copy.feed(piece).await.expect("good lines");
        let used = small.usage();
        assert!(used.staging <= 400 << 10, "{used:?}");
    }
    let whole = copy.finish().await.expect("good lines").0;
    assert!(!whole.is_in_memory() && whole.memory_batches().is_empty() && whole.rows() == 60_000);
    assert!(small.usage().spilled > 1 << 20 && small.usage().files == 1, "{:?}", small.usage());
    // The rows can be read repeatedly, in groups of bounded size that list only their own tables.
    for _ in 0..2 {
        let mut reader = whole.read_spilled();
        let mut found = Vec::new();
        let mut groups = 0;
        while let Some(batches) = reader.next().await.expect("readable") {
            for batch in &batches {
                assert!(batch.rows.ordinals.iter().all(|ordinal| (*ordinal as usize) < batch.rows.tables.len()));
                assert!(batch.rows.tables.iter().all(|table| table.create.is_some()));
            }
            found.extend(format_rows(&batches));
            groups += 1;
        }
        assert!(groups > 5, "{groups}");
        assert_eq!(found, expected);
    }
    drop(whole);
    assert_eq!((small.usage().files, small.usage().spilled, small.usage().staging), (0, 0, 0));
    // An invalid last line is reported with its number, and leaves no file behind.
    let mut copy = start(&small);
    let bad = format!("{data}n1,here,soon,1,x\n");
    let error = copy.feed(bad.as_bytes()).await.expect_err("a bad line");
    assert!(describe(&error).contains("COPY st, line 60001, column ts"), "{}", describe(&error));
    assert_eq!(small.usage().files, 1);
    drop(copy);
    assert_eq!((small.usage().files, small.usage().staging), (0, 0));
}
