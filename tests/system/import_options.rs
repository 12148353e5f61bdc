//! Tests the import of JSON Lines and of files that need an option, and the export for spreadsheets.

use tests::fixtures::import::ImportFixture;

#[tokio::test]
async fn unusual_files_give_the_rows_of_a_clean_one() {
    let fixture = ImportFixture::start().await;
    let files = [
        ("{\"ts\": \"$0\", \"v\": 1.5, \"o\": {\"a\": [1]}}\r\n\r\n{\"v\":null,\"ts\":\"$1\"}", ""),
        ("ts,v\n$0,1.5\nts,v\n$1,\n", ""),
        ("ts,v\n$0,1.5 %\n$1,unavailable\n", "--unit % --null unavailable"),
        ("# a \"note\nts,v\n$0,1.5\n# 1,2\n$1\n", "--comment '#' --short-rows"),
        ("  ts \t v\n\"$0\"   1.5 \n \"$1\"\t-9\n", "--delimiter spaces --null -9"),
        ("y,m,d,h,v\n2026,3,13,10,1.5\n2026,3,13,11,\n", "--time-parts y,m,d,h"),
        ("ts,v\n2026年3月13日 10:00,1.5\n2026-03-13 11.00.00,\n", ""),
        ("ts,v\n2026-03-13 10:00:00:000,1.5\n2026-03-13 12:00:00 +0100 CET,\n", ""),
    ];
    for (n, (text, options)) in files.into_iter().enumerate() {
        fixture.write("north.txt", text.replace("$0", "2026-03-13 10:00").replace("$1", "2026-03-13 11:00"));
        fixture.run(&format!("marigraph import north.txt --yes --into d.t{n} --constant 'site={{file}}' {options}"));
        let rows = fixture
            .query(&format!("SELECT ts, v * 2, site FROM t{n} WHERE v > 0; SELECT max(ts), count(*) FROM t{n}"))
            .await;
        assert_eq!(rows, ["2026-03-13 10:00:00+00|3|north", "2026-03-13 11:00:00+00|2"], "{text}");
    }
    fixture.write("bad.jsonl", "{\"a\": 1}\n{\"a\": 2, \"a\": 3}\n{\"a\": 4");
    fixture.assert_fails("marigraph import bad.jsonl --yes --into d.bad", "2 invalid lines");
    fixture.write("dry.csv", "ts,rain,wind\n2026-03-13,0,\n");
    fixture.assert_prints("marigraph import dry.csv --yes --into d.rain", "\"wind\" is text, because it has no values");
    fixture.assert_fails("sed s/,0,/,0.4,/ dry.csv | marigraph import - --into d.rain", "DOUBLE");
}

#[tokio::test]
async fn units_and_placeholders_are_met_with_their_options() {
    let fixture = ImportFixture::start().await;
    fixture.write("energy.csv", "ts,used\n2026-03-13,0.125 kWh\n2026-03-14,2 kWh\n");
    fixture.assert_prints("marigraph import energy.csv --yes --into d.energy", "add --unit 'kWh'");

    let numbers: String = (0..200).map(|second| format!("{},1.5\n", 1_773_000_000 + second)).collect();
    fixture.write("states.csv", format!("ts,state\n{numbers}1773000300,unknown\n1773000301,unavailable\n"));
    let import = "marigraph import states.csv --yes --into d.states";
    fixture.assert_fails(import, "pass --null 'unavailable' --null 'unknown'");
    fixture.run(&format!("{import} --null unavailable --null unknown"));
    assert_eq!(fixture.query("SELECT count(*), count(state) FROM states").await, ["202|200"]);
}

#[tokio::test]
async fn json_strings_stay_text() {
    let fixture = ImportFixture::start().await;
    fixture.write("a.jsonl", "{\"a\": \"1.10\"}\n{\"a\": \"\"}\n");
    fixture.assert_fails("marigraph import a.jsonl --yes --into d.t --decimal ,", "always a point");
    fixture.run("marigraph import a.jsonl --yes --into d.t");
    assert_eq!(fixture.query("SELECT max(a), count(*) FROM t").await, ["1.10|2"]);
    fixture.write("a.txt", "a b\n1 2\n  3\n");
    fixture.assert_fails("marigraph import a.txt --yes --into d.u --delimiter spaces --short-rows", "which field");
}

#[tokio::test]
async fn rows_with_different_second_keys_are_not_duplicates() {
    let fixture = ImportFixture::start().await;
    fixture.write("a.csv", "ts,k,v\n2026-03-13,1,1\n2026-03-13,2,2\n");
    fixture.run("marigraph import a.csv --yes --into d.plain --duplicates keep");
    fixture.query("CREATE TABLE t (ts TIMESTAMP, k INT COMPOSITE KEY, v INT)").await;
    fixture.run("marigraph import a.csv --yes --into d.t");
    assert_eq!(fixture.query("SELECT count(*) FROM t").await, ["2"]);
    fixture.assert_fails("marigraph export d.t --format lines --out -", "no composite keys");
}

#[tokio::test]
async fn second_keys_do_not_change_the_order_in_a_repeated_hour() {
    let fixture = ImportFixture::start().await;
    fixture.write(
        "a.csv",
        "ts,k,v\n2026-10-25 02:00,1,1\n2026-10-25 02:30,2,2\n2026-10-25 02:00,3,3\n2026-10-25 02:30,4,4\n",
    );
    fixture.run("marigraph import a.csv --yes --into d.plain --duplicates keep");
    fixture.query("CREATE TABLE t (ts TIMESTAMP, k INT COMPOSITE KEY, v INT)").await;
    fixture.run("marigraph import a.csv --yes --into d.t --timezone Europe/Paris");
    assert_eq!(fixture.query("SELECT v FROM t ORDER BY ts").await, ["1", "2", "3", "4"]);
}

#[tokio::test]
async fn text_stays_text_in_a_spreadsheet() {
    let export = r#"marigraph export --spreadsheet --out - --query "SELECT '=1+1' AS \"@a\", -2 AS b, NULL AS c""#;
    assert_eq!(ImportFixture::start().await.run(export), "\"'@a\",\"b\",\"c\"\n\"'=1+1\",-2,");
}
