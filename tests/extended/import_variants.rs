//! Ordinary variants of a CSV file must give the same rows as the clean file, or a message that names the cause.

use tests::fixtures::import::ImportFixture;

const TIMES: [&str; 2] = ["2026-03-02 09:30:00", "2026-03-14 18:00:00"];
const CLEAN: &str = "time;station;level;count;ok;note
2026-03-02 09:30:00;Zürich;1234.5;1200;true;\"a, b; \"\"c\"\"\"
2026-03-02 09:30:00;Genève;-3.25;75;false;plain
2026-03-14 18:00:00;Zürich;;7;true;
2026-03-14 18:00:00;Genève;0.125;7654321;false;other
";
const ROWS: [&str; 4] = [
    "2026-03-02 09:30:00+00|Genève|-3.25|75|f|plain",
    "2026-03-02 09:30:00+00|Zürich|1234.5|1200|t|a, b; \"c\"",
    "2026-03-14 18:00:00+00|Genève|0.125|7654321|f|other",
    "2026-03-14 18:00:00+00|Zürich|∅|7|t|∅",
];

fn edit(replacements: &[(&str, &str)]) -> String {
    replacements.iter().fold(CLEAN.to_owned(), |text, (old, new)| text.replace(old, new))
}

fn with_times(first: &str, second: &str) -> String {
    edit(&[(TIMES[0], first), (TIMES[1], second)])
}

fn with_separator(separator: &str) -> String {
    edit(&[("b;", "b?"), (";", separator), ("b?", "b;")])
}

fn list_variants() -> Vec<Vec<u8>> {
    let texts = [
        CLEAN.to_owned(),
        with_separator(","),
        with_separator(", "),
        with_separator("\t"),
        with_separator(" | "),
        edit(&[("\n", "\r\n")]),
        edit(&[("\n", "\r")]),
        edit(&[("plain\n", "plain\r\n  \n\n;;;;;\n"), ("other\n", "other")]),
        edit(&[("\n", ";\n")]),
        edit(&[("time;station", "TIME ; Station"), ("true", "TRUE"), ("false", "No")]),
        format!("\u{feff}{CLEAN}"),
        format!("2026-04-01\n{CLEAN}"),
        format!("sep=;\n{CLEAN}"),
        format!("\"Levels, in cm\n\n{CLEAN}"),
        format!("Exported;2026-04-01;;;;\nRows;4;;;;\n;;;;;\n{CLEAN}"),
        format!("Place;Place;Values;Values;Other;Other\n{CLEAN}"),
        edit(&[(".", ",")]),
        edit(&[(".", ","), ("1234", "1.234"), ("1200", "1.200"), ("7654321", "7.654.321")]),
        edit(&[("1234", "1,234"), ("7654321", "7\u{a0}654\u{a0}321"), ("-3.25", "(3.25)")]),
        edit(&[("1234.5", "1.2345E+03"), ("-3.25", "−3.25"), (";;", ";N/A;"), (";75;", ";75.0;")]),
        with_times("2026-03-02T09:30:00.000Z", "2026-03-14T19:00:00.0+01:00"),
        with_times("02.03.2026 09:30", "14.03.2026 18:00"),
        with_times("3/2/2026 9:30 AM", "3/14/2026, 6:00:00 PM"),
        with_times("3/2/26 9:30", "3/14/26 18:00"),
        with_times("2026/03/02 09:30", "2026/3/14 18:00"),
        with_times("2 Mar 2026 09:30", "14-Mar-2026 18:00"),
        with_times("20260302093000", "20260314180000"),
        with_times("1772443800", "1773511200.0"),
        with_times("1772443800000", "1773511200000"),
        with_times("1772443800000000000", "1773511200000000000"),
        with_times("02/03/2026;09:30", "14/03/2026;18:00").replace("time", "time;clock"),
    ];
    let encoded = [
        format!("\u{feff}{CLEAN}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
        format!("\u{feff}{CLEAN}").encode_utf16().flat_map(u16::to_be_bytes).collect(),
    ];
    texts.into_iter().map(String::into_bytes).chain(encoded).collect()
}

async fn assert_clean_rows(fixture: &ImportFixture, table: &str, options: &str) {
    let printed = fixture.run(&format!("cat in.csv; marigraph import in.csv --into d.{table} --yes {options}"));
    let query = format!("SELECT time, station, level, count, ok, note FROM {table} ORDER BY 1, 2");
    assert_eq!(fixture.query(&query).await, ROWS, "{printed}");
    fixture.query(&format!("DELETE FROM {table}")).await;
}

#[tokio::test]
async fn variants_give_the_same_rows_in_new_and_existing_tables() {
    let fixture = ImportFixture::start().await;
    for (index, variant) in list_variants().into_iter().enumerate() {
        fixture.write("in.csv", variant);
        for table in tests::sample([&format!("t{index}"), "t0"], index % 2) {
            assert_clean_rows(&fixture, table, "").await;
        }
    }
    for variant in [edit(&[("time", "measured")]), edit(&[("time", "date;time"), (" 09", ";09"), (" 18", ";18")])] {
        fixture.write("in.csv", variant);
        assert_clean_rows(&fixture, "t0", "").await;
    }
}

#[tokio::test]
async fn doubtful_variants_name_the_cause_and_an_option_settles_them() {
    let fixture = ImportFixture::start().await;
    fixture.write("in.csv", CLEAN);
    assert_clean_rows(&fixture, "t", "").await;
    for (variant, cause, option) in [
        (with_times("02/03/26 09:30", "14/03/26 18:00"), "\"02/03/26 09:30\" is ambiguous", "--time-format dmy"),
        (with_times("46083.395833", "46095.75"), "--time-format 'spreadsheet'", "--time-format spreadsheet"),
        (with_times("09h30 2026-061", "18h00 2026-073"), "not a valid date", "--time-format 'HH24\"h\"MI YYYY-DDD'"),
        (edit(&[("1200", "1,200")]), "line 2, column \"count\": the number \"1,200\" is ambiguous", "--decimal ."),
        (edit(&[("note\n", "note\nUTC;;cm;1;;\n")]), "line 2: column \"time\": \"UTC\"", "--max-errors 1"),
        (format!("{CLEAN}Total;;1231.375;;;\n"), "line 6: column \"time\": \"Total\"", "--max-errors 1"),
        (edit(&[("plain\n", "plain\n\"cut off\n")]), "line 4: a quote is not closed", "--max-errors 1"),
        (format!("{CLEAN}2026-03-15;Bern\n"), "line 6: expected 6 fields, but found 2", "--max-errors 1"),
        (format!("{CLEAN}1826-03-15;Bern;;;;\n"), "older than the retention period", "--max-errors 1"),
        (edit(&[("\n", ";extra\n")]), "does not have these columns of the file: extra", "--unknown-columns skip"),
        (format!("Title\n{}", with_separator("~")), "separated by", "--delimiter '~' --skip 1"),
    ] {
        fixture.write("in.csv", variant);
        fixture.assert_fails("marigraph import in.csv --into d.t --yes", cause);
        assert_eq!(fixture.query("SELECT count(*) FROM t").await, ["0"]);
        assert_clean_rows(&fixture, "t", option).await;
    }
    for (variant, encoding) in [
        (CLEAN.chars().map(|character| character as u8).collect::<Vec<_>>(), "windows-1252"),
        (CLEAN.encode_utf16().flat_map(u16::to_be_bytes).collect(), "utf-16be"),
    ] {
        fixture.write("in.csv", variant);
        fixture.assert_fails("marigraph import in.csv --into d.t --yes", &format!("--encoding '{encoding}'"));
        assert_clean_rows(&fixture, "t", &format!("--encoding {encoding}")).await;
    }
    for (contents, cause) in [
        (&b""[..], "the file is empty"),
        (b"ts,v\n", "a header but no valid rows"),
        (b"2026-02-30,1\n2026-03-01,2\n2026-03-02,3\n", "line 1: column \"column_1\": \"2026-02-30\""),
        (b"v\n1,5\n2,5\n", "line 1: expected 2 fields"),
        (b"PK\x03\x04", "Excel workbook"),
        (b"\x7fELF\x02\x01\x01\0\0\0", "line 1 has a NUL byte"),
        (b"\x1f\x8b\x08\0", "could not read or unpack"),
        (b"ts,v\n01/01/2026,1\n01/02/2026,2\n", "line 3, column \"ts\": the date \"01/02/2026\" is ambiguous"),
        (b"ts,v\n13/01/2026,1\n01/14/2026,2\n", "not written like all other dates"),
        (b"ts,v\n2026-01-01,\xcc\xee\xf1\xea\xe2\xe0\n", "windows-1251 (\"Москва\")"),
    ] {
        fixture.write("in.csv", contents);
        fixture.assert_fails("marigraph import in.csv --into d.fresh --yes", cause);
    }
    fixture.assert_prints("marigraph import in.csv --into d.fresh --yes --encoding windows-1251", "Москва");
}

#[tokio::test]
async fn lookalikes_do_not_mislead_detection() {
    let fixture = ImportFixture::start().await;
    for (contents, expected) in [
        ("ip,version,phone\n192.168.100.200,1.2.10,+41791234567\n", "(ip TEXT, version TEXT, phone TEXT)"),
        ("ts,due,size\n1772443800,31/01/2026,1772443800\n", "(ts TIMESTAMP, due DATE, size BIGINT)"),
        (",0,1\n2026-01-01,5,6\n", "(column_1 TIMESTAMP, \"0\" BIGINT, \"1\" BIGINT)"),
        ("a,a,seen\nx,y,\n\nu,v,\nq,r,2026-01-01\n", "Would import 3 rows"),
        ("name,2020\na,1\n", "no header was found"),
        ("name,n\na,1\nTotal,1\n", "line 3 looks like a row of totals"),
    ] {
        fixture.write("in.csv", contents);
        fixture.assert_prints("marigraph import in.csv --into d.t --dry-run", expected);
    }
    fixture.assert_fails("marigraph import in.csv --into d.t --tags name", "tags need a column of times");
}
