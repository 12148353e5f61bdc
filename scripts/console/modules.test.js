// Tests the console's modules that need no browser. tests/clients/console tests the views.

import assert from "node:assert/strict";
import { test } from "node:test";
import { formatBytes, formatCount, formatCsv, formatMillis } from "../../server/console/lib/format.js";
import * as sql from "../../server/console/lib/sql.js";
import { buildSeries, parseTime } from "../../server/console/query/series.js";
import { describeLoss } from "../../server/console/views/data-loss.js";

test("names and values are quoted", () => {
  assert.deepEqual(["ts", "Ts", "order", "a`b", "a\n"].map(sql.quoteIdentifier), [
    "ts",
    "`Ts`",
    "`order`",
    "`a``b`",
    "`a\n`",
  ]);
  assert.deepEqual(["it's", "\\'"].map(sql.quoteLiteral), ["'it''s'", "E'\\\\'''"]);
});

test("semicolons in quotes and comments end no statement", () => {
  const quoted = [
    "';'';'",
    '";"',
    "`;`",
    "E'''\\';'",
    "'\\'",
    "$$;$$",
    "$a$ $$; $a$",
    "a$$",
    "$1",
    "/* /* ; */ ; */",
    "-- ;\n",
  ];
  for (const text of quoted) {
    const script = `; -- first\nSELECT ${text}; SELECT 2 -- last`;
    const statements = sql.splitStatements(script).map(({ from, to }) => script.slice(from, to));
    assert.deepEqual(statements, [`SELECT ${text};`, "SELECT 2"]);
  }
  assert.equal(sql.splitStatements("SELECT '\\'; DROP TABLE t'", true).length, 1);
  assert.equal(sql.splitStatements("SELECT 'open; DROP TABLE t").length, 1);
});

test("the cursor chooses the statement on its line", () => {
  const cases = {
    "a;|\nb": "a",
    "a; |\nb": "a",
    "a;\n|\nb": "a",
    "a;\n|  b": "b",
    "|\na;b": "a",
    "a;b;\n|": "b",
    "a;|b": "b",
  };
  for (const [marked, expected] of Object.entries(cases)) {
    const script = marked.replace("|", "");
    assert.equal(script[sql.findStatement(script, marked.indexOf("|"))?.from ?? -1], expected, marked);
  }
});

test("USE and passwords are recognized", () => {
  assert.deepEqual(["USE Abc;", 'use "A""b"', "SELECT 1"].map(sql.parseUse), ["abc", 'A"b', null]);
  assert.ok(["CREATE USER u PASS 'x'", "'host=h password=x'", "'postgresql://u:x@h'"].every(sql.mayContainPassword));
  assert.ok(!sql.mayContainPassword("SELECT passengers, 'postgresql://u@h:1' FROM trips"));
});

test("CSV tells NULL from empty text", () => {
  assert.equal(formatCsv([[null, "", 'a"b', "a,b", "a\nb", "\\.", "1"]]), ',"","a""b","a,b","a\nb","\\.",1\n');
});

test("measurements get a fitting unit", () => {
  assert.deepEqual([0, 0.0421, 999, 1500, 7.2e6].map(formatMillis), ["0 ms", "0.042 ms", "999 ms", "1.5 s", "2 h"]);
  assert.equal(formatBytes(1536), "1.5 KiB");
  assert.equal(formatCount("9007199254740993"), "9,007,199,254,740,993");
});

test("times are read with their offset", () => {
  const times = ["1970-01-02", "1970-01-01 05:30:00.5+05:30", "1969-12-31 23:00:00-01", "infinity", null];
  assert.deepEqual(times.map(parseTime), [864e5, 500, 0, NaN, NaN]);
});

const COLUMNS = ["date", "text", "float8"].map((type) => ({ name: type, type }));

test("text splits series, and only NULL is a gap", () => {
  const rows = [
    ["1970-01-02", "b", "2"],
    ["1970-01-01", "a", "1"],
    ["1970-01-02", "a", null],
  ];
  const series = [
    { label: "a", values: [1, null] },
    { label: "b", values: [undefined, 2] },
  ];
  assert.deepEqual(buildSeries(COLUMNS, rows), { times: [0, 864e5], series, warnings: [] });
});

test("a chart reports everything that it leaves out", () => {
  const rows = Array.from({ length: 51 }, (_, index) => ["1970-01-01", String(index), "1"]);
  const { series, warnings } = buildSeries(COLUMNS, [...rows, [null, "0", "1"], ["1970-01-01", "0", "NaN"]]);
  assert.equal(series.length, 50);
  assert.equal(warnings.filter((warning) => warning.endsWith("(1).")).length, 4);
});

test("a loss is shown with its period and its severity", () => {
  assert.deepEqual(describeLoss({ loss: "since backup", loss_seconds: "7200" }), {
    text: "The last 2 h",
    tone: "warning",
  });
  assert.deepEqual(describeLoss({ loss: "archive lag", loss_seconds: "0" }), { text: "The last 1 s", tone: "good" });
  assert.deepEqual(describeLoss({ loss: "everything", loss_seconds: null }), { text: "Everything", tone: "bad" });
});
