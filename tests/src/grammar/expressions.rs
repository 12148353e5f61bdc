//! Generates scalar expressions of each type. `scope` lists the aliases of the tables whose columns they may use.

use std::fmt::Write as _;

use super::types::{ALL, Type};
use super::{Grammar, TABLES_MAX};

impl Grammar {
    /// Generates a reference to a column of any type.
    pub(super) fn column(&mut self, scope: &[String]) -> String {
        self.pick(&ALL).column(&scope[self.below(scope.len())])
    }

    /// Generates an expression of any type.
    pub(super) fn value(&mut self, scope: &[String], depth: usize) -> String {
        let value_type = self.pick(&ALL);
        let value = self.expression(value_type, scope, depth);
        // Polymorphic functions reject an untyped literal.
        if value.starts_with('\'') { value + "::text" } else { value }
    }

    pub(super) fn leaf(&mut self, value_type: Type, scope: &[String]) -> String {
        match self.below(8) {
            0 => format!("NULL::{}", value_type.name()),
            1 | 2 => self.constant(value_type),
            _ if scope.is_empty() => self.constant(value_type),
            _ => value_type.column(&scope[self.below(scope.len())]),
        }
    }

    /// Generates an expression of this type, at most `depth` levels deep.
    pub(super) fn expression(&mut self, value_type: Type, scope: &[String], depth: usize) -> String {
        if depth == 0 || self.below(3) == 0 {
            return self.leaf(value_type, scope);
        }
        let next = depth - 1;
        match self.below(9) {
            0 => format!(
                "coalesce({}, {})",
                self.expression(value_type, scope, next),
                self.expression(value_type, scope, next)
            ),
            1 => format!("nullif({}, {})", self.expression(value_type, scope, next), self.leaf(value_type, scope)),
            2 => {
                let when = self.condition(scope, next);
                let then = self.expression(value_type, scope, next);
                let otherwise = self.expression(value_type, scope, next);
                format!("CASE WHEN {when} THEN {then} ELSE {otherwise} END")
            }
            3 if value_type != Type::Bool => {
                let function = self.pick(&["greatest", "least"]);
                format!(
                    "{function}({}, {})",
                    self.expression(value_type, scope, next),
                    self.expression(value_type, scope, next)
                )
            }
            4 if self.alias_count < TABLES_MAX => self.scalar_subquery(value_type, scope),
            _ => self.type_specific(value_type, scope, next),
        }
    }

    /// Generates a subquery that returns at most one row, selected by key, by LIMIT or as an aggregate.
    fn scalar_subquery(&mut self, value_type: Type, scope: &[String]) -> String {
        let (table, name) = self.table();
        let inner = [scope, std::slice::from_ref(&name)].concat();
        if self.below(5) == 0 {
            let value = value_type.column(&name);
            let condition = self.condition(&inner, 0);
            let order = self.unique_order(&name);
            let offset = self.below(2);
            return format!("(SELECT {value} FROM {table} WHERE {condition} ORDER BY {order} LIMIT 1 OFFSET {offset})");
        }
        if self.below(2) == 0 {
            let key = self.below(9);
            return format!("(SELECT {} FROM {table} WHERE {name}.k = {key})", self.expression(value_type, &inner, 1));
        }
        let function = if value_type == Type::Bool { "bool_or" } else { self.pick(&["max", "min"]) };
        let argument = value_type.column(&name);
        let mut text = format!("(SELECT {function}({argument}) FROM {table}");
        if let Some(outer) = scope.last().filter(|_| self.below(3) > 0).cloned() {
            let key = self.pick(&ALL);
            let _ = write!(text, " WHERE {} = {}", key.column(&name), key.column(&outer));
        }
        text + ")"
    }

    /// Generates an expression that is specific to this type.
    fn type_specific(&mut self, value_type: Type, scope: &[String], depth: usize) -> String {
        match value_type {
            Type::Int => self.integer(scope, depth),
            Type::Numeric => self.numeric(scope, depth),
            Type::Double => self.double(scope, depth),
            Type::Text => self.text(scope, depth),
            Type::Bool => self.condition(scope, depth),
            Type::Date | Type::Timestamp | Type::Timestamptz => self.datetime(value_type, scope, depth),
        }
    }

    fn integer(&mut self, scope: &[String], depth: usize) -> String {
        let mut int = || self.expression(Type::Int, scope, depth);
        let a = int();
        let b = int();
        match self.below(9) {
            0 => format!("({a} + {b})"),
            1 => format!("({a} - {b})"),
            2 => format!("({a} * {b})"),
            3 => format!("({a} / {})", self.pick(&["2", "3", "-2"])),
            4 => format!("({a} % {})", self.pick(&["2", "3", "-2"])),
            5 => format!("abs({a})"),
            6 => format!("length({})", self.expression(Type::Text, scope, depth)),
            7 => format!("extract({} FROM {})::integer", self.pick(&["year", "month", "day", "dow", "hour"]), {
                let value_type = self.pick(&[Type::Timestamp, Type::Timestamptz]);
                self.expression(value_type, scope, depth)
            }),
            _ => format!("{}::integer", self.expression(Type::Numeric, scope, depth)),
        }
    }

    fn numeric(&mut self, scope: &[String], depth: usize) -> String {
        let a = self.expression(Type::Numeric, scope, depth);
        match self.below(7) {
            0 => format!("({a} + {})", self.expression(Type::Numeric, scope, depth)),
            1 => format!("({a} - {})", self.expression(Type::Int, scope, depth)),
            2 => format!("({a} * {})", self.expression(Type::Numeric, scope, depth)),
            3 => format!("({a} / {})", self.pick(&["4", "0.5", "-8", "10.0", "1e2", "5e-1"])),
            4 => format!("round({a}, {})", self.below(3)),
            5 => format!("{}::numeric", self.expression(Type::Int, scope, depth)),
            _ => format!("(- {a})"),
        }
    }

    fn double(&mut self, scope: &[String], depth: usize) -> String {
        let a = self.expression(Type::Double, scope, depth);
        match self.below(5) {
            0 => format!("({a} + {})", self.expression(Type::Double, scope, depth)),
            1 => format!("({a} * {})", self.expression(Type::Int, scope, depth)),
            2 => format!("({a} / 4)"),
            3 => format!("{}::double precision", self.expression(Type::Numeric, scope, depth)),
            _ => format!("floor({a})"),
        }
    }

    fn text(&mut self, scope: &[String], depth: usize) -> String {
        let a = self.expression(Type::Text, scope, depth);
        match self.below(8) {
            0 => format!("({a} || {})", self.expression(Type::Text, scope, depth)),
            1 => format!("upper({a})"),
            2 => format!("substr({a}, {}, {})", self.below(3), self.below(3)),
            3 => format!("replace({a}, 'b', 'xy')"),
            4 => format!("left({a}, {})", self.pick(&["1", "2", "-1"])),
            5 => format!("{}::numeric(20, 2)::text", self.expression(Type::Numeric, scope, depth)),
            _ => {
                let value_type = self.pick(&[Type::Int, Type::Bool, Type::Date, Type::Timestamp, Type::Timestamptz]);
                format!("{}::text", self.expression(value_type, scope, depth))
            }
        }
    }

    fn datetime(&mut self, value_type: Type, scope: &[String], depth: usize) -> String {
        let other = self.pick(match value_type {
            Type::Date => &[Type::Timestamp, Type::Timestamptz],
            Type::Timestamp => &[Type::Date, Type::Timestamptz],
            _ => &[Type::Date, Type::Timestamp],
        });
        match (value_type, self.below(5)) {
            (_, 0) => format!("{}::{}", self.expression(other, scope, depth), value_type.name()),
            (Type::Date, _) => {
                format!("({} + {})", self.expression(value_type, scope, depth), self.expression(Type::Int, scope, 0))
            }
            (Type::Timestamp, 1) => {
                let zone = self.pick(&["Asia/Kolkata", "America/New_York", "UTC"]);
                format!("({} AT TIME ZONE '{zone}')", self.expression(Type::Timestamptz, scope, depth))
            }
            (Type::Timestamptz, 1) => {
                let zone = self.pick(&["Asia/Kolkata", "America/New_York", "UTC"]);
                format!("({} AT TIME ZONE '{zone}')", self.expression(Type::Timestamp, scope, depth))
            }
            (_, 2) => {
                let unit = self.pick(&["month", "week", "day", "hour", "minute"]);
                format!("date_trunc('{unit}', {})", self.expression(value_type, scope, depth))
            }
            _ => {
                let step = self.pick(&["1 day", "1 month", "36 hours", "-1 day 30 minutes", "0.5 seconds"]);
                format!("({} + interval '{step}')", self.expression(value_type, scope, depth))
            }
        }
    }
}
