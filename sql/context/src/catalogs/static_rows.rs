//! The catalog rows that never change: types, functions, operators, collations and settings. They come from the lists
//! in `data/`.

use std::sync::OnceLock;

use arrow::datatypes::DataType;
use model::{Error, Result};

use super::CatalogContext;
use super::names::format_type;
use super::relations::SystemRelation;
use super::rows::{Cell, RowsBuilder};
use syntax::pgtype::PgType;

const LISTS: &[(&str, &str)] = &[
    ("pg_am", include_str!("data/pg_am.tsv")),
    ("pg_collation", include_str!("data/pg_collation.tsv")),
    ("pg_opclass", include_str!("data/pg_opclass.tsv")),
    ("pg_operator", include_str!("data/pg_operator.tsv")),
    ("pg_proc", include_str!("data/pg_proc.tsv")),
    ("pg_range", include_str!("data/pg_range.tsv")),
    ("pg_type", include_str!("data/pg_type.tsv")),
];

const SETTINGS: &str = include_str!("data/pg_settings.tsv");

/// Oid of the schema `pg_catalog`.
pub const PG_CATALOG: u32 = 11;
/// Oid of the first superuser, who owns all system objects.
pub const OWNER: u32 = 10;

/// Returns the schema and owner columns of `relation`, such as `typnamespace` and `typowner` for `pg_type`. Each comes
/// with its value in built-in rows: the oid of `pg_catalog` or of the first superuser.
fn schema_and_owner(relation: &str) -> &'static [(&'static str, u32)] {
    match relation {
        "pg_collation" => &[("collnamespace", PG_CATALOG), ("collowner", OWNER)],
        "pg_opclass" => &[("opcnamespace", PG_CATALOG), ("opcowner", OWNER)],
        "pg_operator" => &[("oprnamespace", PG_CATALOG), ("oprowner", OWNER)],
        "pg_proc" => &[("pronamespace", PG_CATALOG), ("proowner", OWNER)],
        "pg_type" => &[("typnamespace", PG_CATALOG), ("typowner", OWNER)],
        _ => &[],
    }
}

/// Adds the built-in rows of the system relation `rows.relation()`, such as the types in `pg_type`. Does nothing for a
/// relation without built-in rows.
pub(super) fn add_rows(context: &CatalogContext, rows: &mut RowsBuilder) -> Result<()> {
    let relation = rows.relation();
    if relation.name == "pg_settings" {
        return add_settings(context, rows);
    }
    let Some((_, list)) = LISTS.iter().find(|(name, _)| *name == relation.name) else { return Ok(()) };
    let mut lines = list.lines();
    let header: Vec<&str> = lines.next().unwrap_or_default().split('\t').collect();
    for line in lines {
        let common_cells = schema_and_owner(relation.name).iter().map(|(name, oid)| (*name, Cell::from(*oid)));
        let mut cells: Vec<_> = common_cells.collect();
        for (name, text) in header.iter().zip(line.split('\t')) {
            cells.push((name, parse_cell(relation, name, text)?));
        }
        match relation.name {
            "pg_type" => cells.push(("typisdefined", Cell::Bool(true))),
            "pg_proc" => {
                cells.extend([("proparallel", "s".into()), ("procost", Cell::Float(1.0))]);
            }
            _ => {}
        }
        rows.add(cells);
    }
    Ok(())
}

/// Parses the value of the column `name` from a file in `data/`. The files are in COPY's text format.
fn parse_cell(relation: &SystemRelation, name: &str, text: &str) -> Result<Cell> {
    if text == "\\N" {
        return Ok(Cell::Null);
    }
    let column = relation.columns.iter().find(|column| column.name == name);
    let column = column.ok_or_else(|| Error::internal(format!("{} has no column {name}", relation.name)))?;
    let bad = |_| Error::internal(format!("invalid value {text} in the static rows of {}", relation.name));
    Ok(match column.pg_type.arrow() {
        DataType::Boolean => Cell::Bool(text == "t"),
        DataType::Int16 | DataType::Int32 | DataType::Int64 => Cell::Int(text.parse().map_err(bad)?),
        DataType::List(item) if item.data_type() == &DataType::Utf8 => {
            let inner = text.trim_matches(['{', '}']);
            Cell::Texts(inner.split(',').map(|part| part.trim_matches('"').to_owned()).collect())
        }
        DataType::List(_) => {
            let numbers: std::result::Result<_, _> =
                text.split(' ').filter(|word| !word.is_empty()).map(str::parse).collect();
            Cell::Ints(numbers.map_err(bad)?)
        }
        _ => Cell::Text(text.to_owned()),
    })
}

/// Returns the name and default value of every setting in `pg_settings`.
fn setting_defaults() -> &'static [(&'static str, &'static str)] {
    static ALL: OnceLock<Vec<(&str, &str)>> = OnceLock::new();
    ALL.get_or_init(|| {
        let pair = |line: &'static str| {
            let (name, rest) = line.split_once('\t')?;
            Some((name, rest.split('\t').next()?))
        };
        SETTINGS.lines().skip(1).filter_map(pair).collect()
    })
}

/// Returns the default value of a setting. The name is case-insensitive.
#[must_use]
pub fn default_setting(name: &str) -> Option<&'static str> {
    setting_defaults().iter().find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| *value)
}

/// Adds the rows of `pg_settings`, with the session's current values.
fn add_settings(context: &CatalogContext, rows: &mut RowsBuilder) -> Result<()> {
    let mut lines = SETTINGS.lines();
    let header: Vec<&str> = lines.next().unwrap_or_default().split('\t').collect();
    for line in lines {
        let mut cells = Vec::new();
        for (name, text) in header.iter().zip(line.split('\t')) {
            cells.push((*name, parse_cell(rows.relation(), name, text)?));
        }
        if let Some(value) = line.split('\t').next().and_then(|name| context.setting(name)) {
            let is_changed = default_setting(line.split('\t').next().unwrap_or_default()) != Some(value.as_str());
            cells.push(("setting", value.into()));
            cells.push(("source", if is_changed { "session" } else { "default" }.into()));
        }
        cells.push(("pending_restart", Cell::Bool(false)));
        rows.add(cells);
    }
    Ok(())
}

/// A function in `pg_proc`.
#[derive(Debug)]
pub struct Function {
    oid: u32,
    /// The function name.
    pub name: &'static str,
    returns: u32,
    returns_set: bool,
    variadic: bool,
    argument_types: Vec<u32>,
}

impl Function {
    /// Formats the result type as `\df` shows it.
    #[must_use]
    pub fn format_result(&self) -> String {
        format!("{}{}", if self.returns_set { "SETOF " } else { "" }, format_type(self.returns, None))
    }

    /// Formats the argument types as `\df` shows them.
    #[must_use]
    pub fn format_arguments(&self) -> String {
        let last = self.argument_types.len();
        let format_argument = |(type_oid, at): (&u32, usize)| {
            format!("{}{}", if self.variadic && at == last { "VARIADIC " } else { "" }, format_type(*type_oid, None))
        };
        self.argument_types.iter().zip(1..).map(format_argument).collect::<Vec<_>>().join(", ")
    }
}

/// Returns all functions in `pg_proc`.
fn functions() -> &'static [Function] {
    static ALL: OnceLock<Vec<Function>> = OnceLock::new();
    ALL.get_or_init(|| {
        let list = LISTS.iter().find(|(name, _)| *name == "pg_proc").map_or("", |(_, list)| list);
        let mut lines = list.lines();
        let header: Vec<&str> = lines.next().unwrap_or_default().split('\t').collect();
        let function = |line: &'static str| {
            let parts: Vec<&str> = line.split('\t').collect();
            let field = |name: &str| parts.get(header.iter().position(|heading| *heading == name)?).copied();
            Some(Function {
                oid: field("oid")?.parse().ok()?,
                name: field("proname")?,
                returns: field("prorettype")?.parse().ok()?,
                returns_set: field("proretset")? == "t",
                variadic: field("provariadic")? != "0",
                argument_types: field("proargtypes")?.split(' ').filter_map(|word| word.parse().ok()).collect(),
            })
        };
        lines.filter_map(function).collect()
    })
}

/// Looks up a function by oid.
#[must_use]
pub fn function(oid: u32) -> Option<&'static Function> {
    functions().iter().find(|function| function.oid == oid)
}

/// Returns the oid of the function with this name.
#[must_use]
pub fn function_oid(name: &str) -> Option<u32> {
    functions().iter().find(|function| function.name == name).map(|function| function.oid)
}

/// Returns the oid in the first row of a list in `data/` whose fields satisfy `matches`.
fn find_oid(list: &str, matches: impl Fn(&[&str]) -> bool) -> Option<u32> {
    list.lines().map(|line| line.split('\t').collect::<Vec<_>>()).find(|fields| matches(fields))?[0].parse().ok()
}

/// Returns the oid of an index method, or 0 if it is unknown.
pub(super) fn access_method_oid(name: &str) -> u32 {
    find_oid(include_str!("data/pg_am.tsv"), |fields| fields[1] == name).unwrap_or(0)
}

/// Returns the oid of the operator class that the options of an index key name, or else of its type's default.
pub(super) fn operator_class_oid(options: &[&str], key: PgType) -> u32 {
    let list = include_str!("data/pg_opclass.tsv");
    let default = format!("{}_ops", if key == PgType::VARCHAR { "text" } else { key.name });
    let named = find_oid(list, |fields| options.contains(&fields[2]));
    named.or_else(|| find_oid(list, |fields| fields[2] == default)).unwrap_or(0)
}
