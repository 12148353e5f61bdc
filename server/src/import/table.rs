//! Looks up the table of an import or export. It uses SQL statements, so that the user's privileges apply.

use std::fmt;

use model::quote::quote_literal;
use model::schema::Column;
use model::{DataType, Precision, Result, SqlState, error, fail};
use serde::Serialize;
use sql_context::catalogs::names::quote_ident;
use syntax::parser::parse_statement;
use syntax::statement::{ConstraintKind, CreateTable, Expiry, ParserOptions, Statement, TableName};

pub(super) const DAY_MINUTES: i64 = 1440;

/// A session in PostgreSQL's dialect.
pub(crate) trait QueryRunner {
    /// Runs a statement, and returns its first row as text. NULL is an empty string.
    fn query_row(&mut self, statement: &str) -> impl Future<Output = Result<Option<Vec<String>>>> + Send;
}

/// The name of a table with its database. It is displayed as SQL.
#[derive(Clone, Debug)]
pub(crate) struct TablePath {
    pub(crate) database: String,
    pub(crate) schema: Option<String>,
    pub(crate) name: String,
}

/// A table and its database, either of which may not exist yet.
#[derive(Clone)]
pub(crate) struct Destination {
    pub(crate) path: TablePath,
    pub(crate) limits: Option<TimeLimits>,
    /// The columns that COPY accepts, in its order: `tbname`, columns, tags. Empty if the table does not exist.
    pub(crate) columns: Vec<TableColumn>,
    /// The statements that define the existing table.
    pub(crate) definition: String,
}

/// The PRECISION and KEEP that apply to a time series.
#[derive(Clone, Copy)]
pub(crate) struct TimeLimits {
    pub(crate) precision: Precision,
    pub(super) keep_minutes: i64,
}

/// A column, a tag or `tbname`.
#[derive(Clone)]
pub(crate) struct TableColumn {
    pub(crate) name: String,
    pub(crate) data_type: DataType,
    pub(crate) role: ColumnRole,
    pub(super) nullable: bool,
    /// Whether it tells rows with the same timestamp apart.
    pub(crate) is_second_key: bool,
    /// The name under which collectors send it.
    pub(crate) sent_name: String,
}

/// The purpose of a column in its table.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ColumnRole {
    Tbname,
    Key,
    Column,
    Tag,
}

impl TableColumn {
    pub(super) fn new(name: &str, data_type: DataType, role: ColumnRole) -> Self {
        Self {
            sent_name: name.to_owned(),
            is_second_key: false,
            name: name.to_owned(),
            data_type,
            role,
            nullable: matches!(role, ColumnRole::Column | ColumnRole::Tag),
        }
    }
}

/// Parses a name with optional qualifiers, by the rules of SQL.
pub(super) fn parse_name(text: &str) -> Result<TableName> {
    let table = match parse_statement(&format!("COPY {text} FROM STDIN"), &ParserOptions::default()) {
        Ok(Statement::Copy(copy)) if copy.columns.is_none() => copy.table,
        _ => None,
    };
    table.ok_or_else(|| {
        error!(InvalidName, "invalid name: {text}").with_hint("Put unusual names in double quotes, as in SQL.")
    })
}

impl TablePath {
    /// Parses `database.table` or `database.schema.table`.
    pub(crate) fn parse(text: &str) -> Result<Self> {
        Self::from_name(parse_name(text)?)
    }

    pub(crate) fn from_name(TableName { qualifier, name, .. }: TableName) -> Result<Self> {
        let mut qualifiers = qualifier.into_iter();
        let Some(database) = qualifiers.next() else {
            fail!(InvalidName, "table \"{name}\" needs its database: write DATABASE.TABLE");
        };
        Ok(Self { database, schema: qualifiers.next(), name })
    }
}

impl TimeLimits {
    /// Returns a warning if the oldest row has only `minutes` left, which is under a year and under half of KEEP.
    pub(super) fn describe_expiry(self, minutes: i64) -> Option<String> {
        (minutes < (self.keep_minutes / 2).min(365 * DAY_MINUTES)).then(|| {
            let time = chrono::Utc::now() + chrono::Duration::minutes(minutes);
            let days = self.keep_minutes / DAY_MINUTES;
            format!("the oldest rows expire at {}, because KEEP is {days} days", time.format("%Y-%m-%d %H:%M UTC"))
        })
    }
}

impl fmt::Display for TablePath {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = [&self.database].into_iter().chain(&self.schema).chain([&self.name]);
        out.write_str(&parts.map(|part| quote_ident(part)).collect::<Vec<_>>().join("."))
    }
}

/// Returns the limits of a database, or `None` if it does not exist.
pub(super) async fn look_up_database(runner: &mut impl QueryRunner, name: &str) -> Result<Option<TimeLimits>> {
    let query = format!(
        "SELECT \"precision\", \"keep\" FROM information_schema.ins_databases WHERE name = {}",
        quote_literal(name)
    );
    let Some(row) = runner.query_row(&query).await? else { return Ok(None) };
    let precision = Precision::parse(&row[0]);
    let keep = row[1].rsplit(',').next().unwrap_or_default();
    let in_unit = |(unit, minutes): (char, i64)| Some(keep.strip_suffix(unit)?.parse::<i64>().ok()? * minutes);
    let keep_minutes =
        [('d', DAY_MINUTES), ('h', 60), ('m', 1)].into_iter().find_map(in_unit).unwrap_or(u32::MAX.into());
    Ok(Some(TimeLimits { precision: precision.unwrap_or(Precision::Milli), keep_minutes }))
}

impl Destination {
    /// Looks up a table and its database.
    pub(crate) async fn look_up(runner: &mut impl QueryRunner, path: TablePath) -> Result<Self> {
        let limits = look_up_database(runner, &path.database).await?;
        let mut destination = Self { path, limits, columns: Vec::new(), definition: String::new() };
        // A database that is hidden from the user must give a permission error, so ask even if it seems to be missing.
        match destination.read_definition(runner).await {
            Err(error) if !matches!(error.state(), SqlState::UndefinedTable | SqlState::InvalidCatalogName) => {
                Err(error)
            }
            _ => Ok(destination),
        }
    }

    /// Reads the definition of the table and, for a child table, of its super table.
    async fn read_definition(&mut self, runner: &mut impl QueryRunner) -> Result<()> {
        let mut path = self.path.clone();
        loop {
            let text = runner
                .query_row(&format!("SHOW CREATE TABLE {path}"))
                .await?
                .and_then(|mut row| row.pop())
                .unwrap_or_default();
            let statement = parse_first_statement(&text)?;
            self.definition.insert_str(0, &format!("{};\n", replace_enums(&text, &statement)));
            match statement {
                Statement::CreateTable(create) => {
                    self.set_columns(&create, &text, path.name != self.path.name);
                    return Ok(());
                }
                Statement::CreateChildren(mut children) => path.name = children.swap_remove(0).using.stable.name,
                _ => fail!(WrongObjectType, "{path} is not a table"),
            }
        }
    }

    fn set_columns(&mut self, create: &CreateTable, definition: &str, is_child: bool) {
        let has_second_key = create.constraints.iter().any(|constraint| constraint.is_composite);
        // The server names the kind wherever the session's dialect would choose the other one.
        let is_series = match create.kind.as_deref() {
            Some(kind) => kind == "series",
            None => create.starts_with_timestamp && create.primary_key.is_empty(),
        };
        let is_series = is_series || create.tags.is_some() || has_second_key;
        let describe = |column: &Column, role| {
            let data_type = match column.data_type {
                declared if is_series => declared.fallback_type(),
                DataType::NUMERIC if is_wide_numeric(definition, column) => DataType::WideNumeric,
                declared => declared,
            };
            TableColumn {
                nullable: column.nullable && role != ColumnRole::Key,
                is_second_key: has_second_key && create.columns.get(1) == Some(column),
                sent_name: syntax::points::names::original_name(column).to_owned(),
                ..TableColumn::new(&column.name, data_type, role)
            }
        };
        let role_at = |index| if is_series && index == 0 { ColumnRole::Key } else { ColumnRole::Column };
        self.columns =
            create.columns.iter().enumerate().map(|(index, column)| describe(column, role_at(index))).collect();
        if let Some(tags) = create.tags.as_ref().filter(|_| !is_child) {
            self.columns.insert(0, TableColumn::new("tbname", DataType::Text, ColumnRole::Tbname));
            self.columns.extend(tags.iter().map(|tag| describe(tag, ColumnRole::Tag)));
        }
        for constraint in &create.constraints {
            if let ConstraintKind::Generated(name, _) = &constraint.kind {
                self.columns.retain(|column| column.name != *name);
            }
        }
        for expiry in &create.expiries {
            if let (Expiry::KeepMinutes(minutes), Some(limits)) = (expiry, &mut self.limits) {
                limits.keep_minutes = limits.keep_minutes.min((*minutes).into());
            }
        }
    }

    /// Returns the timestamp key, if the table is a time series.
    pub(crate) fn key(&self) -> Option<&TableColumn> {
        self.columns.iter().find(|column| column.role == ColumnRole::Key)
    }
}

/// Returns whether a `numeric` has the wide range. The parser reads both ranges as one type, but the server writes the
/// narrower one with its precision.
fn is_wide_numeric(definition: &str, column: &Column) -> bool {
    let narrow = format!("{} {}", quote_ident(&column.name), DataType::NUMERIC);
    !["(", ", "].iter().any(|before| definition.contains(&format!("{before}{narrow}")))
}

/// Declares the enum columns of a definition as TEXT, so that it needs no other object.
fn replace_enums(definition: &str, statement: &Statement) -> String {
    let mut text = definition.to_owned();
    let Statement::CreateTable(create) = statement else { return text };
    for constraint in &create.constraints {
        if let ConstraintKind::EnumType(column, name) = &constraint.kind {
            let column = quote_ident(column);
            let parts: Vec<_> = name.qualifier.iter().chain([&name.name]).map(|part| quote_ident(part)).collect();
            for before in ["(", ", "] {
                let declaration = format!("{before}{column} {}", parts.join("."));
                text = text.replacen(&declaration, &format!("{before}{column} TEXT"), 1);
            }
        }
    }
    text
}

/// Parses the CREATE TABLE that precedes the table's CREATE INDEX statements. A semicolon in quotes does not end it.
fn parse_first_statement(text: &str) -> Result<Statement> {
    let parse = |end: usize| parse_statement(&text[..end], &ParserOptions::default());
    text.match_indices(';').find_map(|(end, _)| parse(end).ok()).map_or_else(|| parse(text.len()), Ok)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_numeric_with_the_narrow_range_is_recognized() {
        let definition = format!("CREATE TABLE t (wide NUMERIC, narrow {})", DataType::NUMERIC);
        let Statement::CreateTable(create) = parse_first_statement(&definition).unwrap() else { unreachable!() };
        let ranges: Vec<_> = create.columns.iter().map(|column| is_wide_numeric(&definition, column)).collect();
        assert_eq!(ranges, [true, false]);
    }
}
