//! Generates the statements of the matrix from its types, constructs and forms of operands.

use std::fmt::Write as _;

/// A type with sample values. The first two are equal, and are spelled differently if the type allows that.
struct SampleType {
    /// The suffix of its columns.
    name: &'static str,
    sql: &'static str,
    /// The type without its modifier, as a parameter is declared.
    parameter_type: &'static str,
    samples: [&'static str; 4],
    /// Whether a column can hold arrays of it. Otherwise a statement builds them.
    has_array_columns: bool,
}

const fn define(name: &'static str, samples: [&'static str; 4]) -> SampleType {
    SampleType { name, sql: name, parameter_type: name, samples, has_array_columns: true }
}

const UUIDS: [&str; 4] = [
    "a0000000-0000-0000-0000-00000000000b",
    "A000000000000000000000000000000B",
    "0a000000-0000-0000-0000-000000000000",
    "ff000000-0000-0000-0000-000000000000",
];

/// The types, in families whose members can be mixed. Each family has a table.
const FAMILIES: [&[SampleType]; 11] = [
    &[
        define("int2", ["38", "38", "0", "-7"]),
        define("int4", ["38", "38", "0", "-7"]),
        define("int8", ["38", "38", "0", "9007199254740993"]),
        SampleType { name: "price", sql: "numeric(10,2)", ..define("numeric", ["38", "38.0", "0", "0.1"]) },
        define("numeric", ["38", "38", "0", "0.1"]),
        define("float4", ["0", "-0", "38", "0.1"]),
        define("float8", ["0", "-0", "38", "0.1"]),
    ],
    &[
        define("date", ["2026-03-01", "2026-3-1", "2026-07-01", "1999-12-31"]),
        define("timestamp", ["2026-03-01", "2026-03-01 00:00", "2026-07-01 10:00", "1999-12-31 23:59:59.5"]),
        define("timestamptz", ["2026-03-01", "2026-02-28 23:00+00", "2026-07-01 10:00", "1999-12-31 23:59:59.5"]),
    ],
    &[
        define("text", ["b", "b", "b ", "A"]),
        SampleType { sql: "varchar(4)", ..define("varchar", ["b", "b", "b ", "A"]) },
        SampleType { name: "char", sql: "char(4)", ..define("bpchar", ["b", "b ", "ba", "A"]) },
    ],
    &[define("bool", ["true", "yes", "false", "off"])],
    &[define("time", ["10:00", "10:00:00.0", "23:59:59.5", "9:00"])],
    &[define("interval", ["1 day", "24 hours", "25 hours", "-1 month"])],
    &[define("uuid", UUIDS)],
    &[define("bytea", ["ab", "\\x6162", "\\xff", "\\x00"])],
    &[define("jsonb", ["{\"a\": 1}", "{\"a\":1.0}", "10", "9"])],
    &[SampleType { has_array_columns: false, ..define("inet", ["10.0.0.1", "10.0.0.1/32", "9.0.0.1", "::1"]) }],
    &[SampleType { has_array_columns: false, ..define("mood", ["sad", "sad", "happy", "calm"]) }],
];

/// The constructs with the operands `{x}`, which is a column, and `{y}`. Without FROM, one is a select list.
const BINARY_CONSTRUCTS: [(&str, &str); 37] = [
    ("equal", "{x} = {y}, {y} <> {x}"),
    ("less", "{x} < {y}, {y} <= {x}"),
    ("between", "{x} BETWEEN {y} AND {y}"),
    ("distinct_from", "{x} IS DISTINCT FROM {y}"),
    ("where", "SELECT id FROM {t} WHERE {x} = {y} ORDER BY id"),
    ("in_list", "{x} IN ({y}, {y}), {x} NOT IN ({y}, NULL)"),
    ("in_query", "SELECT id FROM {t} WHERE {x} IN (SELECT {y} FROM {t}) ORDER BY id"),
    ("all_query", "SELECT id FROM {t} WHERE {x} >= ALL (SELECT {y} FROM {t} WHERE id = 1) ORDER BY id"),
    ("any_list", "{x} = ANY (ARRAY[{y}]), {x} < ANY (ARRAY[{y}])"),
    ("any_array", "{x} = ANY ({ys}), {x} <> ALL ({ys})"),
    ("less_any_array", "{x} < ANY ({ys}), {x} >= ALL ({ys})"),
    ("any_collected", "{x} = ANY (ARRAY(SELECT {y} FROM {t} WHERE id = 1))"),
    ("row", "({x}, 1) = ({y}, 1), ({x}, 1) < ({y}, 2)"),
    ("simple_case", "CASE {x} WHEN {y} THEN 'same' ELSE 'other' END"),
    ("case", "CASE WHEN id = 3 THEN {x} ELSE {y} END"),
    ("coalesce", "coalesce({x}, {y})"),
    ("nullif", "nullif({x}, {y})"),
    ("greatest", "greatest({x}, {y}), least({x}, {y})"),
    ("lag", "lag({x}, 1, {y}) OVER (ORDER BY id)"),
    ("join", "SELECT id, n FROM {t} JOIN (SELECT id AS n, {y} AS k FROM {t}) r ON {x} = k ORDER BY 1, 2"),
    (
        "join_using",
        "SELECT id, n FROM (SELECT id, {x} AS k FROM {t}) l JOIN (SELECT id AS n, {y} AS k FROM {t}) r USING (k) \
         ORDER BY 1, 2",
    ),
    ("union_all", "SELECT id, {x} FROM {t} UNION ALL SELECT id + 5, {y} FROM {t} ORDER BY 1"),
    ("union", "SELECT count(*) FROM (SELECT {x} FROM {t} UNION SELECT {y} FROM {t}) u"),
    ("intersect", "SELECT count(*) FROM (SELECT {x} FROM {t} INTERSECT SELECT {y} FROM {t}) u"),
    ("except", "SELECT count(*) FROM (SELECT {x} FROM {t} EXCEPT SELECT {y} FROM {t} WHERE id = 1) u"),
    ("values", "SELECT id, v FROM {t}, LATERAL (VALUES (1, {x}), (2, {y})) l (n, v) ORDER BY id, n"),
    ("array", "ARRAY[{x}, {y}]"),
    ("append", "array_append({xs}, {y}), array_prepend({y}, {xs})"),
    ("concat_element", "{xs} || {y}"),
    ("concat_arrays", "{xs} || {ys}"),
    ("position", "array_position({xs}, {y}), array_positions({xs}, {y})"),
    ("remove", "array_remove({xs}, {y})"),
    ("replace", "array_replace({xs}, {y}, {y})"),
    ("contains", "{xs} @> {ys}, {xs} && {ys}"),
    ("equal_arrays", "{xs} = {ys}, {xs} < {ys}"),
    ("cast", "{y}::{X}"),
    ("cast_array", "{ys}::{X}[]"),
];

/// The constructs with one operand.
const UNARY_CONSTRUCTS: [(&str, &str); 24] = [
    ("select", "{y}"),
    ("select_array", "{ys}"),
    ("type_of", "pg_typeof({y})::text"),
    ("to_text", "{y}::text"),
    ("array_to_text", "{ys}::text"),
    ("concat", "concat({y}), format('%s', {y}), '<' || {y}"),
    ("array_to_string", "array_to_string({ys}, '|')"),
    ("to_json", "to_json({y}), to_jsonb({ys})"),
    ("row_to_text", "ROW({y})::text"),
    ("unnest", "SELECT id, v FROM {t}, unnest({ys}) WITH ORDINALITY u (v, n) ORDER BY id, n"),
    ("order", "SELECT id FROM {t} ORDER BY {y}, id DESC"),
    ("order_array", "SELECT id FROM {t} ORDER BY ARRAY[{y}], id DESC"),
    ("group", "SELECT min(id), count(*) FROM {t} GROUP BY {y} ORDER BY 1"),
    ("rollup", "SELECT min(id), count(*) FROM {t} GROUP BY ROLLUP ({y}) ORDER BY 1, 2"),
    ("distinct", "SELECT count(*) FROM (SELECT DISTINCT {y} FROM {t}) d"),
    ("distinct_on", "SELECT DISTINCT ON ({y}) id FROM {t} ORDER BY {y}, id DESC"),
    ("count_distinct", "SELECT count(DISTINCT {y}), cardinality(array_agg(DISTINCT {y})) FROM {t}"),
    ("ordered_aggregate", "SELECT array_agg(id ORDER BY {y}, id DESC) FROM {t}"),
    ("window", "rank() OVER (ORDER BY {y}), count(*) OVER (PARTITION BY {y})"),
    ("extremes", "SELECT min({y}), max({y}) FROM {t} WHERE id <> 1"),
    ("window_extremes", "SELECT id, min({y}) OVER (), max({y}) OVER () FROM {t} WHERE id <> 1 ORDER BY id"),
    ("percentile", "SELECT percentile_disc(0) WITHIN GROUP (ORDER BY {y}) FROM {t} WHERE id <> 1"),
    ("sum", "SELECT sum({y}), avg({y}) FROM {t}"),
    ("variance", "SELECT variance({y}), stddev({y}) FROM {t}"),
];

/// The ways in which the operand `{y}` is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    Column,
    Element,
    Literal,
    UntypedLiteral,
    Parameter,
    UndeclaredParameter,
}

/// One statement of the matrix.
pub(super) struct Case {
    pub(super) construct: &'static str,
    pub(super) form: Form,
    /// The name of its type, or the names of both.
    pub(super) types: String,
    pub(super) sql: String,
    /// The value of its parameter, if it has one.
    pub(super) value: Option<String>,
    /// The type that is declared for its parameter.
    pub(super) declared_type: Option<String>,
}

impl SampleType {
    /// Returns the array `xs` or `ys` of a row, for the column `x` or `y`.
    fn read_array(&self, column: &str) -> String {
        let name = self.name;
        if self.has_array_columns { format!("{column}s_{name}") } else { format!("(ARRAY[{column}_{name}])") }
    }

    /// Returns the text of an array with the sample at `first` and the next but one.
    fn format_array(&self, first: usize) -> String {
        let quote = |at: usize| format!("\"{}\"", self.samples[at % 4].replace('\\', "\\\\").replace('"', "\\\""));
        format!("{{{},{}}}", quote(first), quote(first + 2))
    }
}

/// Returns the statements that create and fill the tables.
///
/// In each row, `x` has one sample and `y` the next, and the arrays `xs` and `ys` begin with these. The last row is
/// NULL.
pub(super) fn build_tables() -> String {
    let mut sql = "CREATE TYPE mood AS ENUM ('sad', 'calm', 'happy');".to_owned();
    for family in FAMILIES {
        let table = family[0].name;
        let declare = |SampleType { name, sql, has_array_columns, .. }: &SampleType| {
            let array = if *has_array_columns { sql } else { "text" };
            format!(", x_{name} {sql}, y_{name} {sql}, xs_{name} {array}[], ys_{name} {array}[]")
        };
        write!(sql, "CREATE TABLE t_{table} (id int{});", family.iter().map(declare).collect::<String>()).unwrap();

        for row in 0..4 {
            let list_values = |member: &SampleType| {
                let [x, y] = [row, row + 1].map(|at| member.samples[at % 4]);
                format!(", '{x}', '{y}', '{}', '{}'", member.format_array(row), member.format_array(row + 1))
            };
            let values: String = family.iter().map(list_values).collect();
            write!(sql, "INSERT INTO t_{table} VALUES ({}{values});", row + 1).unwrap();
        }
        write!(sql, "INSERT INTO t_{table} (id) VALUES (5);").unwrap();
    }
    sql
}

/// Lists all cases. Mixed types are tried only in the forms that have a type of their own.
pub(super) fn list_cases() -> Vec<Case> {
    use Form::{Column, Element, Literal, Parameter, UndeclaredParameter, UntypedLiteral};
    let mut cases = Vec::new();
    for family in FAMILIES {
        let table = format!("t_{}", family[0].name);
        for (x, y) in family.iter().flat_map(|x| family.iter().map(move |y| (x, y))) {
            let mut add = |constructs: &[(&'static str, &str)], forms: &[Form]| {
                for construct in constructs {
                    cases.extend(forms.iter().filter_map(|form| build_case(*construct, *form, &table, x, y)));
                }
            };
            add(&BINARY_CONSTRUCTS, &[Column, Literal, Parameter]);
            if x.name == y.name {
                add(&BINARY_CONSTRUCTS, &[Element, UntypedLiteral, UndeclaredParameter]);
                add(&UNARY_CONSTRUCTS, &[Column, Element, Literal, Parameter]);
            }
        }
    }
    cases
}

/// Fills in the template of a construct. Returns `None` if its operand cannot have this form.
fn build_case(
    (construct, template): (&'static str, &str),
    form: Form,
    table: &str,
    x: &SampleType,
    y: &SampleType,
) -> Option<Case> {
    let is_parameter = matches!(form, Form::Parameter | Form::UndeclaredParameter);
    let takes_array = template.contains("{ys}");
    let takes_both = takes_array && template.contains("{y}");
    if takes_array && form == Form::Element || takes_both && is_parameter {
        return None;
    }

    let write_operand = |column: String, value: &str, brackets: &str| match form {
        Form::Column => column,
        Form::Element => format!("({}[1])", y.read_array("y")),
        Form::Literal => format!("'{value}'::{}{brackets}", y.sql),
        Form::UntypedLiteral => format!("'{value}'"),
        Form::Parameter | Form::UndeclaredParameter => "$1".to_owned(),
    };
    let statement = match template.starts_with("SELECT") {
        true => template.to_owned(),
        false => format!("SELECT {template} FROM {{t}} ORDER BY id"),
    };
    let sql = statement
        .replace("{t}", table)
        .replace("{X}", x.sql)
        .replace("{x}", &format!("x_{}", x.name))
        .replace("{xs}", &x.read_array("x"))
        .replace("{y}", &write_operand(format!("y_{}", y.name), y.samples[1], ""))
        .replace("{ys}", &write_operand(y.read_array("y"), &y.format_array(1), "[]"));

    let (value, brackets) = if takes_array { (y.format_array(1), "[]") } else { (y.samples[1].to_owned(), "") };
    Some(Case {
        construct,
        form,
        types: if x.name == y.name { x.name.to_owned() } else { format!("{}/{}", x.name, y.name) },
        sql,
        value: is_parameter.then_some(value),
        declared_type: (form == Form::Parameter).then(|| format!("{}{brackets}", y.parameter_type)),
    })
}
