//! Tests the two requests of the console's import.

use serde_json::{Value, json};
use tests::fixtures::import::{ImportFixture, assert_contains, generate_lines};

/// Posts `request` as `user`, followed by the output of the shell command `file`.
fn post(fixture: &ImportFixture, user: &str, path: &str, request: &Value, file: &str) -> Value {
    fixture.write("body", format!("{request}\n"));
    let url = format!("http://127.0.0.1:{}/api/{path}", fixture.server.http_port);
    let answer = fixture.run(&format!("{file} >> body; curl -sS --noproxy '*' -u {user} --data-binary @body {url}"));
    serde_json::from_str(&answer).expect(&answer)
}

#[tokio::test]
async fn file_is_written_only_when_all_of_it_is_accepted() {
    let fixture = ImportFixture::start().await;
    let rows = generate_lines(2400, |row| format!("01/02/2026 00:{:02}:{:02};a;1,5;{row:x>500}", row / 60, row % 60));
    fixture.write("in.csv", format!("ts;site;v;note\n{rows}01/02/2026;a;2;last\n02/02/2026;a;high;\n"));
    let detect = |options: Value| {
        let request = json!({"database": "d", "table": "<b>'\"", "options": options});
        post(&fixture, "root:", "import/detect", &request, "head -c 1048576 in.csv")
    };
    assert_eq!(detect(json!({"zone": "UTC"}))["code"], "22023");
    assert_eq!(detect(json!({}))["questions"][0]["choices"][0]["value"], "dmy");
    let options = json!({"time_format": "dmy", "timezone": "+01:00"});
    let proposal = detect(options.clone());
    assert_eq!(proposal["preview"][0][0], "2026-01-31 23:00:00Z", "{proposal}");
    let [create, copy] = ["create", "copy"].map(|name| proposal[name].as_str().unwrap().replace(", v", ", volts"));
    fixture.query(&format!("{create} CREATE USER guest PASSWORD 'secret'")).await;

    let import = |request: &Value, file| post(&fixture, "root:", "import", request, file);
    let mut request = json!({"copy": copy, "sources": proposal["sources"]});
    assert_contains(&import(&request, "cat in.csv").to_string(), "is ambiguous");
    request["options"] = options;
    assert_eq!(import(&request, "cat in.csv")["message"], "line 2403: column \"volts\": \"high\" is not a number");
    request["options"]["max_errors"] = json!(1);
    assert_eq!(import(&request, "cat in.csv")["code"], "21000");
    request["options"]["duplicates"] = json!("replace");
    assert_contains(&import(&request, "gzip < in.csv | head -c -9").to_string(), "incomplete gzip");
    assert_eq!(post(&fixture, "guest:secret", "import", &request, "cat in.csv")["code"], "42501");
    assert_eq!(import(&json!({"copy": "DROP DATABASE d", "sources": []}), "true")["code"], "22023");
    let totals = "SELECT count(*), sum(volts) FROM \"<b>'\"\"\"";
    assert_eq!(fixture.query(totals).await, ["0|∅"]);

    let answer = import(&request, "gzip < in.csv");
    assert_eq!(
        [&answer["rows"], &answer["replaced_rows"], &answer["rejected"][0]["line"]],
        [2401, 1, 2403],
        "{answer}"
    );
    assert_eq!(fixture.query(totals).await, ["2400|3600.5"]);
}

#[tokio::test]
async fn changed_values_need_consent() {
    let fixture = ImportFixture::start().await;
    fixture.query("CREATE TABLE t (n int)").await;
    let mut request = json!({"copy": "COPY d.t (n) FROM STDIN", "sources": [{"index": 0}]});
    let import = |request: &Value| post(&fixture, "root:", "import", request, r"printf 'n\n007'");
    assert_contains(&import(&request).to_string(), "enter leading-zeros");
    request["options"] = json!({"accept": ["leading-zeros"]});
    assert_eq!(import(&request)["rows"], 1);
    assert_eq!(fixture.query("SELECT n FROM t").await, ["7"]);
}
