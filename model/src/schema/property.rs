//! The properties of a plain table: its series name, indexes, constraints and generated columns.
//!
//! Properties are part of the [`Relation`], so backups, WAL archives, standbys and pairs carry them. None of them holds
//! a suid, because restores and pairs renumber relations. Expressions are SQL text over the current, unqualified column
//! names.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::definition::{Definition, Dialect, EnumType, Hypertable, MaterializedQuery, Total};
use crate::catalog::Database;
use crate::feature_level;
use crate::hash::table_hash;
use crate::id::{ColumnId, DnodeId};
use crate::schema::{Column, Relation};
use crate::shard::Placement;
use crate::types::DataType;

/// One property of a relation. New variants go at the end.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Property {
    /// The name under which the vgroup stores the table's rows, if it differs from the table's name.
    Series(String),
    /// An index, a UNIQUE constraint or the primary key.
    Index(Index),
    /// A CHECK constraint.
    Check(Check),
    /// A FOREIGN KEY constraint.
    ForeignKey(ForeignKey),
    /// The expression of a generated column.
    Generated(Generated),
    /// Marks a table whose CREATE TABLE is not committed yet. Only its owner sees it.
    Hidden,
    /// A column that an uncommitted ALTER TABLE is filling. It has cells, but is not in [`Relation::columns`].
    HiddenColumn(Column),
    /// The session that the relation belongs to. The relation is dropped when that session has ended.
    Owner(Owner),
    /// Marks the record of a schema; see [`super::namespace`].
    Schema,
    /// A standalone sequence, or the sequence of a SERIAL or identity column.
    Sequence(super::sequence::SequenceDefinition),
    /// The stream that writes this super table.
    Stream(Arc<crate::stream::StreamDefinition>),
    /// The relation is the record of a topic, and has no rows.
    Topic(Arc<crate::stream::SourceQuery>),
    /// The table was the target of a stream whose windows before this tick were final. A stream that adopts it keeps
    /// them. In a continuous aggregate, the buckets before this time in microseconds, or this integer, are final.
    FinalBefore(i64),
    /// A consumer group of this topic.
    Group(crate::stream::ConsumerGroup),
    /// The relation is the record of a function, enum or extension.
    Definition(Definition),
    /// A text column that holds the labels of an enum. ALTER TYPE updates this copy of the type.
    EnumColumn((ColumnId, Arc<EnumType>)),
    /// The table holds the rows of a materialized view.
    Materialized(MaterializedQuery),
    /// The table is a hypertable or a continuous aggregate.
    Hypertable(Hypertable),
    /// A column that a query has filled with sums or averages of integers.
    Total((ColumnId, Total)),
    /// The dialect of the session that defined this function or materialized view.
    Dialect(Dialect),
    /// Lower limits of this continuous aggregate's [`Self::FinalBefore`]: its border before an import of results, or,
    /// in releases before 2.0, a time within each bucket that has lost some of its rows.
    Cuts(Vec<i64>),
    /// The chunks and further options of a hypertable or continuous aggregate.
    HypertableOptions(crate::chunk::HypertableOptions),
    /// A numeric column of this time series was widened, so its rows may be stored in several types.
    Widened,
    /// The zone in which this continuous aggregate converts times, if its query does so.
    TimeZone(String),
    /// The checks, indexes and generated columns of this table compute values by PostgreSQL's rules.
    PostgresChars,
    /// The names under which collectors send this time series and its columns.
    SentNames(super::sent_names::SentNames),
    /// The child tables may have the [hidden tag](super::final_window) of a stream's last final window.
    FinalWindows,
    /// RESTORE TABLE has copied this table or function from an [old](crate::catalog::conversion) one.
    Old,
}

impl Property {
    /// Returns the feature level that a cluster needs to store this property, or 0 if nothing has to wait for it.
    #[must_use]
    pub const fn level(&self) -> u32 {
        match self {
            Self::SentNames(_) | Self::FinalWindows | Self::Old => feature_level::RELEASE_2_0,
            // The catalog adds this one by itself, also while it replays an old log.
            Self::FinalBefore(_) => feature_level::STREAM_STATE,
            _ => 0,
        }
    }

    /// Returns the column ids in this property of a plain table, for renumbering.
    pub fn column_ids_mut(&mut self) -> Vec<&mut ColumnId> {
        match self {
            Self::Index(index) => {
                let keys = index
                    .keys
                    .iter_mut()
                    .filter_map(|key| if let IndexKey::Column(id) = key { Some(id) } else { None });
                keys.chain(&mut index.included).collect()
            }
            Self::ForeignKey(key) => key.columns.iter_mut().collect(),
            Self::Generated(generated) => vec![&mut generated.column],
            Self::HiddenColumn(column) => vec![&mut column.id],
            Self::Sequence(sequence) => vec![&mut sequence.column],
            Self::EnumColumn((column, _)) | Self::Hypertable(Hypertable { time: column, .. }) => vec![column],
            Self::Total((column, _)) => vec![column],
            Self::HypertableOptions(options) => options.segments.iter_mut().collect(),
            Self::Definition(_) | Self::Materialized(_) | Self::Dialect(_) | Self::Cuts(_) | Self::Widened => {
                Vec::new()
            }
            Self::Series(_) | Self::Check(_) | Self::Hidden | Self::Schema | Self::Owner(_) => Vec::new(),
            Self::Stream(_) | Self::Topic(_) | Self::FinalBefore(_) | Self::Group(_) => Vec::new(),
            Self::TimeZone(_) | Self::PostgresChars | Self::SentNames(_) | Self::FinalWindows | Self::Old => Vec::new(),
        }
    }

    /// Returns the expressions in this property, for rewriting.
    pub fn expressions_mut(&mut self) -> Vec<&mut String> {
        match self {
            Self::Index(index) => {
                let keys = index
                    .keys
                    .iter_mut()
                    .filter_map(|key| if let IndexKey::Expression(text) = key { Some(text) } else { None });
                keys.chain(&mut index.predicate).collect()
            }
            Self::Check(Check { expression, .. }) | Self::Generated(Generated { expression, .. }) => vec![expression],
            _ => Vec::new(),
        }
    }

    /// Returns the name and the comment of an index or constraint, or `None` for other properties.
    pub fn name_and_comment_mut(&mut self) -> Option<(&mut String, &mut Option<String>)> {
        match self {
            Self::Index(Index { name, comment, .. })
            | Self::Check(Check { name, comment, .. })
            | Self::ForeignKey(ForeignKey { name, comment, .. }) => Some((name, comment)),
            _ => None,
        }
    }

    /// Returns the id and name of an index or constraint, or `None` for other properties.
    #[must_use]
    pub fn label(&self) -> Option<(u32, &str)> {
        match self {
            Self::Index(Index { id, name, .. })
            | Self::Check(Check { id, name, .. })
            | Self::ForeignKey(ForeignKey { id, name, .. }) => Some((*id, name)),
            _ => None,
        }
    }
}

/// An index, a UNIQUE constraint or a primary key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Index {
    /// A small number that is unique among the table's indexes and constraints. The primary key has 0.
    pub id: u32,
    /// The name, without a schema.
    pub name: String,
    /// The indexed columns and expressions.
    pub keys: Vec<IndexKey>,
    /// The options of each key as SQL text, such as `text_pattern_ops DESC NULLS LAST`. Empty if no key has any.
    pub key_options: Vec<String>,
    /// The columns of the INCLUDE clause.
    pub included: Vec<ColumnId>,
    /// The access method, or `None` for `btree`.
    pub method: Option<String>,
    /// Whether two rows must not have equal keys.
    pub unique: bool,
    /// Whether this is the primary key.
    pub primary: bool,
    /// Whether this was declared as a constraint, rather than by CREATE INDEX.
    pub is_constraint: bool,
    /// The WHERE clause of a partial index.
    pub predicate: Option<String>,
    /// The time at which uniqueness is checked.
    pub deferral: Deferral,
    /// The text of COMMENT ON INDEX or COMMENT ON CONSTRAINT.
    pub comment: Option<String>,
}

impl Index {
    /// Returns the key columns, or `None` if a key is an expression.
    #[must_use]
    pub fn columns(&self) -> Option<Vec<ColumnId>> {
        self.keys.iter().map(|key| if let IndexKey::Column(id) = key { Some(*id) } else { None }).collect()
    }
}

/// One key of an index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum IndexKey {
    /// A column.
    Column(ColumnId),
    /// An expression, such as `lower(email)`.
    Expression(String),
}

/// A CHECK constraint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Check {
    /// A small number that is unique among the table's indexes and constraints.
    pub id: u32,
    /// The constraint name.
    pub name: String,
    /// The condition, which must not be false for any row.
    pub expression: String,
    /// False if the constraint was added as NOT VALID, so that it holds only for rows written since.
    pub validated: bool,
    /// The text of COMMENT ON CONSTRAINT.
    pub comment: Option<String>,
}

/// A FOREIGN KEY constraint. [`Database::parent_of`] resolves the table and the columns that it references.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForeignKey {
    /// A small number that is unique among the table's indexes and constraints.
    pub id: u32,
    /// The constraint name.
    pub name: String,
    /// The referencing columns.
    pub columns: Vec<ColumnId>,
    /// The series name of the referenced table.
    pub parent_series: String,
    /// The id of the referenced unique index.
    pub parent_key: u32,
    /// For each referencing column, the position of the referenced column in that index.
    pub key_positions: Vec<u16>,
    /// MATCH FULL: whether the columns must be either all NULL or all not NULL.
    pub match_full: bool,
    /// The action when a referenced row is deleted.
    pub on_delete: ReferentialAction,
    /// The action when a referenced key is updated.
    pub on_update: ReferentialAction,
    /// The time at which the constraint is checked.
    pub deferral: Deferral,
    /// False if the constraint was added as NOT VALID, so that it holds only for rows written since.
    pub validated: bool,
    /// The text of COMMENT ON CONSTRAINT.
    pub comment: Option<String>,
}

/// The effect on referencing rows when a referenced key is deleted or updated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReferentialAction {
    /// Fails if referencing rows remain when the constraint is checked.
    #[default]
    NoAction,
    /// Fails at once, even if the constraint is deferred.
    Restrict,
    /// Deletes or updates the referencing rows.
    Cascade,
    /// Sets the referencing columns to NULL.
    SetNull,
    /// Sets the referencing columns to their defaults.
    SetDefault,
}

/// The time at which a constraint is checked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Deferral {
    /// At the end of each statement.
    #[default]
    NotDeferrable,
    /// DEFERRABLE INITIALLY IMMEDIATE: at the end of each statement, unless SET CONSTRAINTS defers it.
    Immediate,
    /// DEFERRABLE INITIALLY DEFERRED: at COMMIT, unless SET CONSTRAINTS says otherwise.
    Deferred,
}

/// A column that is GENERATED ALWAYS AS an expression, and stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Generated {
    /// The generated column.
    pub column: ColumnId,
    /// The expression, over columns that are not generated.
    pub expression: String,
}

/// A session, identified among all clusters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Owner {
    /// The id of the cluster.
    pub cluster: u64,
    /// The dnode that the client is connected to.
    pub dnode: DnodeId,
    /// The writer id of the dnode process.
    pub writer: u64,
    /// The backend id of the session in that process.
    pub session: i32,
}

/// Iterates over the contents of a relation's properties of one variant.
macro_rules! properties {
    ($relation:expr, $variant:ident) => {
        $relation
            .properties
            .iter()
            .filter_map(|property| if let Property::$variant(value) = property { Some(value) } else { None })
    };
}

pub(super) use properties;

impl Relation {
    /// Returns the name under which a vgroup stores the rows of a normal or plain table. It never changes.
    #[must_use]
    pub fn series(&self) -> &str {
        properties!(self, Series).next().unwrap_or(&self.name)
    }

    /// Returns whether the table is stored in the home vgroup, which is the first of its database.
    #[must_use]
    pub fn is_at_home(&self) -> bool {
        self.placement() == Placement::Home
    }

    /// Returns the stored indexes. The primary key of a table from an earlier release is not among them.
    pub fn indexes(&self) -> impl Iterator<Item = &Index> {
        properties!(self, Index)
    }

    /// Returns the CHECK constraints.
    pub fn checks(&self) -> impl Iterator<Item = &Check> {
        properties!(self, Check)
    }

    /// Returns the foreign keys from this table to others.
    pub fn foreign_keys(&self) -> impl Iterator<Item = &ForeignKey> {
        properties!(self, ForeignKey)
    }

    /// Returns the generated columns.
    pub fn generated_columns(&self) -> impl Iterator<Item = &Generated> {
        properties!(self, Generated)
    }

    /// Returns the columns that an uncommitted ALTER TABLE has added.
    pub fn hidden_columns(&self) -> impl Iterator<Item = &Column> {
        properties!(self, HiddenColumn)
    }

    /// Returns the session that the relation belongs to.
    #[must_use]
    pub fn owner(&self) -> Option<Owner> {
        properties!(self, Owner).next().copied()
    }

    /// Returns the stream that writes this table.
    #[must_use]
    pub fn stream(&self) -> Option<&Arc<crate::stream::StreamDefinition>> {
        properties!(self, Stream).next()
    }

    /// Returns the query of the topic that this relation stands for.
    #[must_use]
    pub fn topic(&self) -> Option<&Arc<crate::stream::SourceQuery>> {
        properties!(self, Topic).next()
    }

    /// Returns whether a numeric column was ever widened in place.
    #[must_use]
    pub fn is_widened(&self) -> bool {
        self.properties.contains(&Property::Widened)
    }

    /// Returns whether the table has [`Property::PostgresChars`].
    #[must_use]
    pub fn has_postgres_chars(&self) -> bool {
        self.properties.contains(&Property::PostgresChars)
    }

    /// Returns whether the table's CREATE TABLE is not committed yet.
    #[must_use]
    pub fn is_hidden(&self) -> bool {
        self.properties.contains(&Property::Hidden)
    }

    /// Returns whether no statement can have stored a NULL in a column that is NOT NULL in this definition. ALTER TABLE
    /// makes that false before it writes any rows.
    #[must_use]
    pub fn has_original_nullability(&self) -> bool {
        self.properties.is_empty() || (self.version == 1 && !self.is_hidden())
    }

    /// Takes the sent names and the mark for final windows from `source`, which has the same columns and tags.
    pub fn copy_series_properties(&mut self, source: &Self) {
        if let Some(names) = source.stored_sent_names() {
            let [old, new] = [source, &*self].map(|table| table.columns.iter().chain(&table.tags).map(|at| at.id));
            let new_ids: BTreeMap<_, _> = old.zip(new).collect();
            self.store_sent_names(names.clone().map_columns(|id| new_ids.get(&id).copied()));
        }
        self.properties.extend(source.has_final_windows().then_some(Property::FinalWindows));
    }

    /// Replaces the column ids in the primary key and in the properties.
    pub fn remap_columns(&mut self, new_id: impl Fn(ColumnId) -> ColumnId) {
        let ids = self.properties.iter_mut().flat_map(Property::column_ids_mut).chain(&mut self.primary_key);
        ids.for_each(|id| *id = new_id(*id));
    }

    /// Returns all indexes, starting with the primary key, even that of a table from an earlier release.
    #[must_use]
    pub fn all_indexes(&self) -> Vec<Index> {
        let mut indexes: Vec<Index> = self.implicit_primary_key().into_iter().chain(self.indexes().cloned()).collect();
        indexes.sort_by_key(|index| !index.primary);
        indexes
    }

    /// Returns whether an index can give ranges of a column and its order. That of a hypertable gives neither, because
    /// it would have to be built for every chunk.
    #[must_use]
    pub fn has_ordered_index(&self, id: ColumnId) -> bool {
        let is_ordered = |data_type: DataType| data_type.is_plain_text() || crate::scan::Ranking::supports(data_type);
        let is_first_key = self.primary_key.first() == Some(&id)
            || self.indexes().any(|index| index.keys.first() == Some(&IndexKey::Column(id)));
        is_first_key
            && !self.is_time_series()
            && self.hypertable().is_none()
            && self.column_by_id(id).is_some_and(|column| is_ordered(column.data_type))
    }

    /// Returns the unique indexes, starting with the primary key.
    #[must_use]
    pub fn unique_keys(&self) -> Vec<Index> {
        self.all_indexes().into_iter().filter(|index| index.unique).collect()
    }

    /// Returns the index of a primary key that has no property, as in tables from earlier releases.
    #[must_use]
    pub fn implicit_primary_key(&self) -> Option<Index> {
        (!self.primary_key.is_empty() && !self.indexes().any(|index| index.primary)).then(|| Index {
            name: format!("{}_pkey", self.name),
            keys: self.primary_key.iter().copied().map(IndexKey::Column).collect(),
            unique: true,
            primary: true,
            is_constraint: true,
            ..Index::default()
        })
    }

    /// Returns the feature level that a cluster needs to store this relation.
    #[must_use]
    pub fn level(&self) -> u32 {
        self.properties.iter().map(Property::level).max().unwrap_or(0)
    }
}

impl Database {
    /// Returns an unused series name for a new plain table. It depends on the table's name, so that two clusters that
    /// have run the same DDL can be paired.
    #[must_use]
    pub fn choose_series(&self, table: &str, placement: Placement) -> String {
        let prefix = placement.prefix();
        let hash = table_hash(table);
        let mut names = (0..u32::MAX).map(|number| format!("{prefix}{hash:08x}{number:08x}"));
        names.find(|name| self.relations.get_by_series(name).is_none()).unwrap_or_default()
    }

    /// Returns the table that a foreign key references, and the referenced columns in the order of `key.columns`.
    #[must_use]
    pub fn parent_of(&self, key: &ForeignKey) -> Option<(Arc<Relation>, Vec<ColumnId>)> {
        let parent = self.relations.get_by_series(&key.parent_series)?;
        let indexed = parent.indexes().find(|index| index.id == key.parent_key && index.unique)?.columns()?;
        let columns = key.key_positions.iter().map(|at| indexed.get(usize::from(*at)).copied());
        Some((Arc::clone(parent), columns.collect::<Option<_>>()?))
    }

    /// Returns the foreign keys that reference `parent`, each with its table.
    #[must_use]
    pub fn references_to(&self, parent: &Relation) -> Vec<(Arc<Relation>, ForeignKey)> {
        self.relations.references_to(parent.series())
    }
}
