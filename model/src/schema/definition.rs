//! Functions, enums, extensions, and the properties of materialized views and hypertables.
//!
//! Like a schema, a function, enum or extension is stored as a plain table without rows, its *record*. Backups and
//! replication therefore carry it.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::namespace::SearchPath;
use super::property::{Property, properties};
use super::{Column, Relation};
use crate::ColumnId;
use crate::catalog::relations::RelationGroup;
use crate::catalog::{Database, View};
use crate::chunk::HypertableOptions;
use crate::stream::Annotation;

/// The object that a record stands for.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Definition {
    /// A function. Its record is named by [`function_record`].
    Function(SqlFunction),
    /// An enum, with its labels in order.
    Enum(Vec<String>),
    /// An extension. Its record is named by [`extension_record`].
    Extension,
}

/// A function whose body is one SQL expression.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SqlFunction {
    /// The parameters, in order.
    pub parameters: Vec<FunctionParameter>,
    /// The type of the result, as SQL text.
    pub returns: String,
    /// The expression.
    pub body: String,
    /// Whether a NULL argument gives NULL.
    pub is_strict: bool,
    /// IMMUTABLE, STABLE or VOLATILE, as declared. Only the catalogs show it.
    pub volatility: String,
    /// Whether a built-in function has the same name, so that calls need the schema.
    pub is_shadowed: bool,
}

/// A parameter of a function.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FunctionParameter {
    /// The name, or an empty string.
    pub name: String,
    /// The type, as SQL text.
    pub data_type: String,
    /// The expression for an omitted argument.
    pub default: Option<String>,
}

/// An enum, as queries need it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct EnumType {
    /// The series name of the record, which survives a rename.
    pub series: String,
    /// The unqualified name, for messages.
    pub name: String,
    /// The labels, in order.
    pub labels: Vec<String>,
}

impl EnumType {
    /// Returns the position of a label.
    ///
    /// # Errors
    ///
    /// 22P02 if the enum does not have it.
    pub fn position(&self, label: &str) -> crate::Result<usize> {
        let found = self.labels.iter().position(|known| known == label);
        found.ok_or_else(|| {
            crate::error!(InvalidTextRepresentation, "invalid input value for enum {}: \"{label}\"", self.name)
        })
    }
}

/// The query of a materialized view that is refreshed in full.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MaterializedQuery {
    /// The query, stored like that of a view.
    pub query: String,
    /// False from WITH NO DATA until the next refresh.
    pub is_populated: bool,
}

/// The values of [`DIALECT_SETTINGS`].
pub type Dialect = [String; 3];

/// The settings by which a dialect changes the result of a query.
pub const DIALECT_SETTINGS: [&str; 3] = ["division", "functions", "results"];

/// The mark of a sum or an average that is stored as a bigint or a double, but read as a numeric.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Total {
    /// The number of decimals, if it is a rounded average.
    pub scale: Option<u8>,
}

impl Total {
    /// Returns the word for a column in [`Annotation::Totals`].
    #[must_use]
    pub fn encode(total: Option<Self>) -> String {
        match total {
            None => "-".to_owned(),
            Some(Self { scale: None }) => "total".to_owned(),
            Some(Self { scale: Some(scale) }) => scale.to_string(),
        }
    }

    /// Reverses [`Self::encode`].
    #[must_use]
    pub fn decode(word: &str) -> Option<Self> {
        (word != "-").then(|| Self { scale: word.parse().ok() })
    }
}

/// The state of a hypertable, or of a continuous aggregate of one.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Hypertable {
    /// The column with the time, or with the start of the bucket.
    pub time: ColumnId,
    /// The width of a continuous aggregate's buckets.
    pub bucket_width: Option<String>,
    /// Deletes old rows.
    pub retention: Option<Policy>,
    /// Refreshes a continuous aggregate.
    pub refresh: Option<Policy>,
}

/// A periodic job on a range of times.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Policy {
    /// The intervals by which the start and the end of the range precede the present. `None` leaves that side open.
    pub offsets: [Option<String>; 2],
    /// The pause between two runs.
    pub schedule_ms: u64,
}

/// Returns the name of a function's record. Functions can share a name if their numbers of parameters differ.
#[must_use]
pub fn function_record(name: &str, parameters: usize) -> String {
    format!("{name}({parameters})")
}

/// Returns the name of an extension's record.
#[must_use]
pub fn extension_record(name: &str) -> String {
    format!("{name}(extension)")
}

impl Relation {
    /// Returns the object that this record stands for.
    #[must_use]
    pub fn definition(&self) -> Option<&Definition> {
        properties!(self, Definition).next()
    }

    /// Returns the unqualified name of that object.
    #[must_use]
    pub fn defined_name(&self) -> &str {
        match (self.definition(), self.local_name().rsplit_once('(')) {
            (Some(Definition::Function(_) | Definition::Extension), Some((name, _))) => name,
            _ => self.local_name(),
        }
    }

    /// Returns the function that this record stands for.
    #[must_use]
    pub fn function(&self) -> Option<&SqlFunction> {
        if let Definition::Function(function) = self.definition()? { Some(function) } else { None }
    }

    /// Returns the enum that this record stands for.
    #[must_use]
    pub fn enum_type(&self) -> Option<Arc<EnumType>> {
        let Definition::Enum(labels) = self.definition()? else { return None };
        Some(Arc::new(EnumType {
            series: self.series().to_owned(),
            name: self.local_name().to_owned(),
            labels: labels.clone(),
        }))
    }

    /// Returns the columns whose type is an enum.
    pub fn enum_columns(&self) -> impl Iterator<Item = &(ColumnId, Arc<EnumType>)> {
        properties!(self, EnumColumn)
    }

    /// Returns the type of a column if it is an enum.
    #[must_use]
    pub fn enum_of(&self, column: ColumnId) -> Option<&Arc<EnumType>> {
        self.enum_columns().find(|(id, _)| *id == column).map(|(_, enum_type)| enum_type)
    }

    /// Returns the mark of a column that is read as a numeric.
    #[must_use]
    pub fn total_of(&self, column: &Column) -> Option<Total> {
        // Releases before 2.0 have also marked arrays and numerics, which keep their types.
        if !column.data_type.is_integer() && !column.data_type.is_float() {
            return None;
        }
        let find_annotated = || {
            let words: String = self.stream()?.query.annotation(Annotation::Totals)?;
            Total::decode(words.split(' ').zip(&self.columns).find(|(_, other)| other.id == column.id)?.0)
        };
        properties!(self, Total).find(|(id, _)| *id == column.id).map(|(_, total)| *total).or_else(find_annotated)
    }

    /// Returns the dialect of a function or materialized view. One of version 1.0.0 has none, and follows the session.
    #[must_use]
    pub fn dialect(&self) -> Option<&Dialect> {
        properties!(self, Dialect).next()
    }

    /// Returns the name in [`Property::TimeZone`].
    #[must_use]
    pub fn time_zone(&self) -> Option<&String> {
        properties!(self, TimeZone).next()
    }

    /// Returns the times of [`Property::Cuts`].
    #[must_use]
    pub fn cuts(&self) -> &[i64] {
        properties!(self, Cuts).next().map_or(&[], Vec::as_slice)
    }

    /// Returns the query that fills this table at each REFRESH.
    #[must_use]
    pub fn materialized_query(&self) -> Option<&MaterializedQuery> {
        properties!(self, Materialized).next()
    }

    /// Returns that query as a view with this table's name and id.
    #[must_use]
    pub fn as_view(&self) -> Option<Arc<View>> {
        let query = self.materialized_query()?.query.clone();
        Some(Arc::new(View { suid: self.suid, name: self.name.clone(), query, created_ms: self.created_ms }))
    }

    /// Returns whether only REFRESH writes this table. A continuous aggregate is an ordinary table for dumps, because
    /// it may have the only copy of old results.
    #[must_use]
    pub fn is_materialized_view(&self) -> bool {
        self.materialized_query().is_some() && self.hypertable().is_none()
    }

    /// Returns whether this table holds the results of a continuous aggregate.
    #[must_use]
    pub fn is_continuous_aggregate(&self) -> bool {
        self.materialized_query().is_some() && self.hypertable().is_some()
    }

    /// Returns the time column and the policies.
    #[must_use]
    pub fn hypertable(&self) -> Option<&Hypertable> {
        properties!(self, Hypertable).next()
    }

    /// Returns the time column of a hypertable, or the buckets of a continuous aggregate.
    #[must_use]
    pub fn time_column(&self) -> Option<&super::Column> {
        self.column_by_id(self.hypertable()?.time)
    }

    /// Returns the options of a hypertable, or their defaults.
    #[must_use]
    pub fn hypertable_options(&self) -> HypertableOptions {
        properties!(self, HypertableOptions).next().cloned().unwrap_or_default()
    }

    /// Changes those options. The defaults are not stored.
    pub fn edit_hypertable_options(&mut self, edit: impl FnOnce(&mut HypertableOptions)) {
        let mut options = self.hypertable_options();
        edit(&mut options);
        self.properties.retain(|old| !matches!(old, Property::HypertableOptions(_)));
        self.properties
            .extend((options != HypertableOptions::default()).then_some(Property::HypertableOptions(options)));
    }

    /// Returns the columns that identify a device.
    #[must_use]
    pub fn segments(&self) -> &[ColumnId] {
        properties!(self, HypertableOptions).next().map_or(&[], |options| &options.segments)
    }

    /// Returns whether this is a plain table that may hold the readings of devices over time.
    #[must_use]
    pub fn may_hold_readings(&self) -> bool {
        !self.is_time_series()
            && (self.hypertable().is_some() || self.columns.iter().any(|column| column.data_type.is_timestamp()))
    }

    /// Adds a property, and removes the others of its kind.
    pub fn replace_property(&mut self, property: Property) {
        self.properties.retain(|old| std::mem::discriminant(old) != std::mem::discriminant(&property));
        self.properties.push(property);
    }

    /// Returns all stored SQL that can call a function or name a type.
    pub fn sql_texts_mut(&mut self) -> Vec<&mut String> {
        let mut texts: Vec<_> = self.columns.iter_mut().filter_map(|column| column.default.as_mut()).collect();
        for property in &mut self.properties {
            match property {
                Property::Materialized(view) => texts.push(&mut view.query),
                Property::Definition(Definition::Function(function)) => {
                    texts.extend(function.parameters.iter_mut().filter_map(|parameter| parameter.default.as_mut()));
                    texts.push(&mut function.body);
                }
                other => texts.extend(other.expressions_mut()),
            }
        }
        texts
    }
}

fn may_call(sql: &str, function: &str) -> bool {
    let [sql, function] = [sql, function].map(|text| text.to_lowercase().replace('"', ""));
    sql.match_indices(&function).any(|(at, _)| {
        !sql[..at].ends_with(|c: char| c.is_alphanumeric() || c == '_')
            && sql[at + function.len()..].trim_start().starts_with('(')
    })
}

impl Database {
    /// Returns the records of all functions, enums and extensions.
    pub fn definitions(&self) -> impl Iterator<Item = &Arc<Relation>> {
        self.relations.group(RelationGroup::Definitions).filter(|record| !record.is_hidden())
    }

    /// Returns the id, the name and the text of each view, and of each materialized view that REFRESH fills.
    pub fn view_queries_mut(&mut self) -> impl Iterator<Item = (crate::Suid, &str, &mut String)> {
        let tables =
            self.relations.values_mut().filter(|table| table.materialized_query().is_some()).map(Arc::make_mut);
        let materialized = tables.filter_map(|table| {
            let query = table.properties.iter_mut().find_map(|property| match property {
                Property::Materialized(view) => Some(&mut view.query),
                _ => None,
            });
            Some((table.suid, table.name.as_str(), query?))
        });
        self.views
            .values_mut()
            .map(Arc::make_mut)
            .map(|view| (view.suid, view.name.as_str(), &mut view.query))
            .chain(materialized)
    }

    /// Returns the functions that the definition of `table` may call, directly or through others. It goes by their
    /// names.
    #[must_use]
    pub fn list_needed_functions(&self, table: &Relation) -> Vec<&Arc<Relation>> {
        let mut others: Vec<_> = self.definitions().filter(|record| record.function().is_some()).collect();
        let mut callers = vec![table.clone()];
        let mut needed = Vec::new();
        while let Some(mut caller) = callers.pop() {
            for text in caller.sql_texts_mut() {
                for record in others.extract_if(.., |record| may_call(text, record.defined_name())) {
                    callers.push(Relation::clone(record));
                    needed.push(record);
                }
            }
        }
        needed
    }

    /// Returns the record of the enum with a possibly qualified name.
    #[must_use]
    pub fn find_enum(&self, path: &SearchPath, parts: &[String]) -> Option<&Arc<Relation>> {
        let (name, qualifier) = parts.split_last()?;
        path.find(qualifier.last().map(|schema| path.expand_alias(schema)), name, |stored| {
            self.relations.get(stored).filter(|record| matches!(record.definition(), Some(Definition::Enum(_))))
        })
    }

    /// Returns the records of the functions with a possibly qualified name, from the first schema that has one.
    #[must_use]
    pub fn find_functions(&self, path: &SearchPath, parts: &[String]) -> Vec<&Arc<Relation>> {
        let Some((name, qualifier)) = parts.split_last() else { return Vec::new() };
        let found = path.find(qualifier.last().map(|schema| path.expand_alias(schema)), name, |stored| {
            let records = self.relations.range(format!("{stored}(")..format!("{stored})")).map(|(_, record)| record);
            let records: Vec<_> =
                records.filter(|record| record.function().is_some() && record.defined_name() == name).collect();
            (!records.is_empty()).then_some(records)
        });
        found.unwrap_or_default()
    }

    /// Like [`Self::find_functions`], but for a call, in which a built-in function takes precedence.
    #[must_use]
    pub fn find_called_functions(&self, path: &SearchPath, parts: &[String]) -> Vec<&Arc<Relation>> {
        let mut records = self.find_functions(path, parts);
        records.retain(|record| parts.len() > 1 || record.function().is_some_and(|function| !function.is_shadowed));
        records
    }
}
