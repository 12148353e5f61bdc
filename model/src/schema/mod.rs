//! The schema of a relation: its kind, its columns and its tags.

pub mod definition;
pub mod final_window;
pub mod namespace;
pub mod property;
pub mod sent_names;
pub mod sequence;
mod stored;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::catalog::presets::Ttl;
use crate::error;
use crate::error::Result;
use crate::id::{ColumnId, Suid};
use crate::types::{DataType, Value};
use crate::{TimeRange, binary_types, text_types, timestamp_types};
use property::Property;

/// The maximum length of a table, super table or view name, in bytes.
pub const TABLE_NAME_BYTES: usize = 192;
/// The maximum length of a column or tag name, in bytes.
pub const COLUMN_NAME_BYTES: usize = 64;
/// The maximum number of columns and tags of a table together.
pub const COLUMNS_MAX: usize = 4096;
/// The maximum number of tags of a super table.
pub const TAGS_MAX: usize = 128;
/// The maximum declared size of a row of a time series, in bytes.
pub const ROW_BYTES_MAX: u32 = 65_531;
/// The first column of the tables that collectors create, as in TDengine. Such a table gathers every label that its
/// metric has ever had, so only [`COLUMNS_MAX`] limits its tags.
pub const COLLECTOR_KEY: &str = "_ts";

/// The kind of a relation, which is a table defined in the catalog. Child tables are not relations: their definitions
/// are stored in the vgroups.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum RelationKind {
    /// `CREATE STABLE`: schema and tags, shared by its child tables.
    Super,
    /// A standalone time series without tags. Its first column is the key.
    Normal,
    /// An ordinary relational table: the key is a hidden row id.
    Plain,
}

/// One column or tag.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Column {
    /// The column id, which is stable for the life of the relation.
    pub id: ColumnId,
    /// The name as stored: folded to lower case unless it was quoted.
    pub name: String,
    /// The data type.
    pub data_type: DataType,
    /// Whether the column may be NULL. False for the timestamp key of a time series, and for `NOT NULL` and
    /// `PRIMARY KEY` columns.
    pub nullable: bool,
    /// The `DEFAULT` expression as SQL text, for plain tables.
    pub default: Option<String>,
    /// The column's `COMMENT`.
    pub comment: Option<String>,
    /// The `ENCODE`, `COMPRESS` and `LEVEL` options as specified. Unset ones use the defaults.
    pub compression: Compression,
}

/// The encoding and compression options of a column.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compression {
    /// The column's ENCODE option: a type-specific encoding, such as `delta-i`.
    pub encode: Option<String>,
    /// The column's COMPRESS option: a compression algorithm, such as `lz4`.
    pub compress: Option<String>,
    /// The column's LEVEL option: the compression level, such as `medium`.
    pub level: Option<String>,
}

impl Compression {
    /// Returns these options, with unset ones taken from `before`.
    #[must_use]
    pub fn with_defaults(self, before: &Self) -> Self {
        Self {
            encode: self.encode.or_else(|| before.encode.clone()),
            compress: self.compress.or_else(|| before.compress.clone()),
            level: self.level.or_else(|| before.level.clone()),
        }
    }

    /// Checks that the options are valid for a column of this type, by TDengine's rules.
    ///
    /// # Errors
    ///
    /// 22023, with a hint that lists the valid values.
    pub fn check(&self, column: &str, data_type: DataType) -> Result<()> {
        let (encodes, compresses) = Self::choices(data_type);
        for (word, given, valid) in [
            ("ENCODE", &self.encode, encodes),
            ("COMPRESS", &self.compress, compresses),
            ("LEVEL", &self.level, LEVELS),
        ] {
            let Some(given) = given.as_deref().filter(|given| !valid.contains(given)) else { continue };
            let valid: Vec<String> = valid.iter().map(|value| format!("'{value}'")).collect();
            return Err(error!(InvalidParameterValue, "{word} '{given}' cannot be used for column \"{column}\"")
                .with_detail(format!("The column is of type {data_type}."))
                .with_hint(format!("{data_type} supports {word} {}", valid.join(" or "))));
        }
        Ok(())
    }

    /// Returns the valid `ENCODE` and `COMPRESS` values for a type, each list with its default first.
    #[must_use]
    pub const fn choices(data_type: DataType) -> (&'static [&'static str], &'static [&'static str]) {
        let general: &[&str] = &["lz4", "zlib", "zstd", "xz", "disabled"];
        match data_type {
            timestamp_types!() | DataType::Time(_) | DataType::BigInt | DataType::UBigInt => {
                (&["delta-i", "simple8b", "disabled"], general)
            }
            DataType::TinyInt | DataType::SmallInt | DataType::Int | DataType::Date => {
                (&["simple8b", "disabled"], general)
            }
            DataType::UTinyInt | DataType::USmallInt | DataType::UInt => (&["simple8b", "disabled"], general),
            DataType::Float | DataType::Double | DataType::UnsizedFloat => {
                (&["delta-d", "disabled"], &["lz4", "zlib", "zstd", "xz", "tsz", "disabled"])
            }
            DataType::Bool => (&["bit-packing", "disabled"], general),
            text_types!() => (&["disabled"], general),
            binary_types!() | DataType::Interval(..) | DataType::Decimal(..) => (&["disabled"], general),
        }
    }
}

/// The valid values of `LEVEL`, with the default first.
const LEVELS: &[&str] = &["medium", "low", "high", "disabled"];

impl Column {
    /// Creates a nullable column without a default.
    #[must_use]
    pub fn new(id: ColumnId, name: impl Into<String>, data_type: DataType) -> Self {
        Self {
            id,
            name: name.into(),
            data_type,
            nullable: true,
            default: None,
            comment: None,
            compression: Compression::default(),
        }
    }
}

/// The catalog's definition of a super, normal or plain table.
///
/// In a time series, the first column is the key (`TIMESTAMP`, id [`ColumnId::KEY`]). In a plain table no column has
/// that id: the key is a hidden row id that increases with every insert.
#[derive(Clone, Debug, PartialEq)]
pub struct Relation {
    /// The relation id, unique in the cluster.
    pub suid: Suid,
    /// The name as stored: folded to lower case unless it was quoted.
    pub name: String,
    /// The kind of table.
    pub kind: RelationKind,
    /// The schema version, which increases with every ALTER.
    pub version: u32,
    /// The columns in declaration order. In a time series, the first is the timestamp key.
    pub columns: Vec<Column>,
    /// Tags in order; empty unless `kind` is [`RelationKind::Super`].
    pub tags: Vec<Column>,
    /// The id that the next added column or tag gets.
    pub next_column: ColumnId,
    /// The `PRIMARY KEY` columns of a plain table. Empty if it has none, and for a time series.
    pub primary_key: Vec<ColumnId>,
    /// The text of the table's COMMENT clause.
    pub comment: Option<String>,
    /// The creation time, in milliseconds since the epoch.
    pub created_ms: i64,
    /// The time of the last ALTER, in milliseconds since the epoch.
    pub altered_ms: i64,
    /// The series name, indexes, constraints and other properties.
    pub properties: Vec<Property>,
}

impl Relation {
    /// Returns a relation without columns that is not in the catalog yet.
    #[must_use]
    pub fn new(name: impl Into<String>, kind: RelationKind) -> Self {
        Self {
            suid: Suid::NEW,
            name: name.into(),
            kind,
            version: 0,
            columns: Vec::new(),
            tags: Vec::new(),
            next_column: if kind == RelationKind::Plain { ColumnId::KEY.next() } else { ColumnId::KEY },
            primary_key: Vec::new(),
            comment: None,
            created_ms: 0,
            altered_ms: 0,
            properties: Vec::new(),
        }
    }

    /// Returns the column with this id.
    #[must_use]
    pub fn column_by_id(&self, id: ColumnId) -> Option<&Column> {
        self.columns.iter().find(|column| column.id == id)
    }

    /// Returns the column with this name.
    #[must_use]
    pub fn column(&self, name: &str) -> Option<&Column> {
        self.columns.iter().find(|column| column.name == name)
    }

    /// Returns the tag with this name.
    #[must_use]
    pub fn tag(&self, name: &str) -> Option<&Column> {
        self.tags.iter().find(|tag| tag.name == name)
    }

    /// Returns the keyword for this kind of relation in CREATE, ALTER and DROP.
    #[must_use]
    pub fn keyword(&self) -> &'static str {
        if self.kind == RelationKind::Super { "STABLE" } else { "TABLE" }
    }

    /// Returns whether rows are keyed by time.
    #[must_use]
    pub fn is_time_series(&self) -> bool {
        self.kind != RelationKind::Plain
    }
}

/// The table that an unqualified name refers to within a database.
#[derive(Clone, Debug)]
pub enum Table {
    /// A super, normal or plain table.
    Relation(Arc<Relation>),
    /// A child table of a super table.
    Child(ChildTable),
}

/// The hint for a statement that needs a time series and gets a plain table.
pub const TIME_SERIES_HINT: &str =
    "To create a time series, use CREATE STABLE … TAGS (…), or CREATE TABLE … WITH (kind = 'series').";

/// The definition of a child table, as stored in its vgroup.
#[derive(Clone, Debug)]
pub struct ChildTable {
    /// The super table.
    pub parent: Arc<Relation>,
    /// The table name.
    pub name: String,
    /// The table's id, unique in the cluster.
    pub uid: u64,
    /// The vgroup that stores the table.
    pub vgroup: crate::id::VgroupId,
    /// One value per tag of the super table, in order.
    pub tags: Vec<Value>,
    /// The time to live, after which the table is dropped.
    pub ttl: Option<Ttl>,
    /// The table's `COMMENT`.
    pub comment: Option<String>,
    /// The window in [`final_window::TAG`].
    pub final_window: Option<TimeRange>,
    /// The creation time, in milliseconds since the epoch.
    pub created_ms: i64,
}

impl ChildTable {
    /// The id of the hidden tag that stores a child table's comment. It reuses the id of the timestamp column, which no
    /// declared tag can have.
    pub const COMMENT_TAG: ColumnId = ColumnId::KEY;

    /// Returns the tags that every child table has besides the declared ones: its TTL, comment and last final window.
    #[must_use]
    pub fn hidden_tags() -> [Column; 3] {
        [
            Column::new(Ttl::TAG, "_ttl", DataType::UBigInt),
            Column::new(Self::COMMENT_TAG, "_comment", DataType::Text),
            Column::new(final_window::TAG, "_final_window", DataType::Varbinary(final_window::TAG_BYTES)),
        ]
    }

    /// Returns whether `id` is one of [`Self::hidden_tags`].
    #[must_use]
    pub fn is_hidden_tag(id: ColumnId) -> bool {
        matches!(id, Self::COMMENT_TAG | Ttl::TAG | final_window::TAG)
    }
}

/// Checks the length of the comment of a database, table or column.
///
/// # Errors
///
/// 22001 if it is too long.
pub fn check_comment(text: &str) -> Result<()> {
    const BYTES_MAX: usize = 1024;
    if text.len() > BYTES_MAX {
        crate::fail!(
            StringDataRightTruncation,
            "comment is too long: {} bytes, but the maximum is {BYTES_MAX}",
            text.len()
        );
    }
    Ok(())
}

/// Estimates the bytes that the tags of one table take in a log entry.
#[must_use]
pub fn estimate_tag_bytes(tags: &[(ColumnId, Value)]) -> usize {
    let lengths = tags.iter().map(|(_, value)| match value {
        Value::Text(text) => text.len(),
        Value::Bytes(bytes) => bytes.len(),
        _ => 0,
    });
    32 * tags.len() + lengths.sum::<usize>()
}
