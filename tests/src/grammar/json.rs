//! Generates nested JSON expressions, which must keep their type at every level.

use super::Grammar;
use super::types::Type;

impl Grammar {
    pub(super) fn json_query(&mut self) -> String {
        let (table, name) = self.table();
        let kind = self.pick(&["json", "jsonb"]);
        let rows = format!("SELECT {name}.k, {} AS j FROM {table}", self.json(kind, std::slice::from_ref(&name), 3));
        let value = match self.below(6) {
            0 => format!("{kind}_agg(j ORDER BY k)"),
            1 => "row_to_json(v)".to_owned(),
            2 => format!("{kind}_build_array(lag(j) OVER (ORDER BY k))"),
            3 => format!("{kind}_build_object('type', {kind}_typeof(j), 'value', j)"),
            _ => "j".to_owned(),
        };
        // The cast to jsonb normalizes white space.
        format!("SELECT {value}::jsonb FROM ({rows}) v")
    }

    /// Generates a value of type `kind`, which is json or jsonb.
    fn json(&mut self, kind: &str, scope: &[String], depth: usize) -> String {
        if depth == 0 || self.below(5) == 0 {
            let column = self.pick(&[Type::Int, Type::Text, Type::Bool, Type::Date, Type::Double]).column(&scope[0]);
            return match self.below(3) {
                0 => format!("{}::{kind}", self.pick(&[r#"'{"a": [1, {"b": 2}]}'"#, "'[]'", r#"'"text"'"#, "NULL"])),
                1 => format!("{kind}_build_array({column})"),
                _ => format!("to_{kind}({column})"),
            };
        }
        let first = self.json(kind, scope, depth - 1);
        let second = self.json(kind, scope, 0);
        match self.below(8) {
            0 => format!("{kind}_build_array({first}, {second})"),
            1 => format!("coalesce({first}, {second})"),
            2 => format!("CASE WHEN {} THEN {first} ELSE {second} END", self.condition(scope, 0)),
            3 => format!("to_{kind}(ARRAY[{first}, {second}])"),
            4 => format!("(SELECT {first})"),
            5 => format!("({kind}_build_object('a', {kind}_build_array({first})) -> 'a')"),
            _ => format!("{kind}_build_object('a', {first}, 'b', {second})"),
        }
    }
}
