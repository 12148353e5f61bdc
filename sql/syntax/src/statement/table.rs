//! The parsed form of ALTER TABLE, constraints, indexes and comments. Expressions are text in the stored form.

use model::DataType;
use model::schema::Column;
use model::schema::property::{Deferral, ReferentialAction};
use sqlparser::ast;

use super::{ColumnName, ColumnSequence, Expiry, ObjectKind, TableName};

/// One change in an ALTER TABLE statement. Columns are identified by name, and the session looks them up.
#[derive(Clone, Debug)]
pub enum AlterTable {
    /// ADD COLUMN.
    AddColumn {
        /// The new column.
        column: Column,
        /// The constraints in the column's definition.
        constraints: Vec<Constraint>,
        /// The SERIAL type or the identity clause.
        sequence: Option<ColumnSequence>,
        /// IF NOT EXISTS.
        if_not_exists: bool,
    },
    /// DROP COLUMN.
    DropColumn(String, DropOptions),
    /// MODIFY COLUMN.
    ModifyColumn(Column),
    /// MODIFY COLUMN with only ENCODE, COMPRESS or LEVEL. Parts that are `None` stay unchanged.
    ModifyCompression(String, model::schema::Compression),
    /// RENAME COLUMN, with the old and the new name.
    RenameColumn(String, String),
    /// ADD TAG.
    AddTag(Column),
    /// DROP TAG.
    DropTag(String),
    /// MODIFY TAG.
    ModifyTag(Column),
    /// RENAME TAG, with the old and the new name.
    RenameTag(String, String),
    /// SET TAG of a child table.
    SetTags(Vec<(ColumnName, ast::Expr)>),
    /// COMMENT, which sets the table's comment to this text.
    Comment(String),
    /// RENAME TO, with the table's new name.
    Rename(String),
    /// Changes the table's time to live (TTL) or the retention period of its rows (KEEP).
    Expiry(Expiry),
    /// An ALTER TABLE action that has no effect, such as SET STORAGE. Holds the name that a NOTICE reports.
    Ignored(String),
    /// SET or RESET of options for the chunks of a hypertable.
    ChunkOptions(Vec<ChunkOption>),
    /// ALTER COLUMN, with the column's name.
    AlterColumn(String, AlterColumn),
    /// ADD CONSTRAINT.
    AddConstraint(Constraint),
    /// DROP CONSTRAINT.
    DropConstraint(String, DropOptions),
    /// RENAME CONSTRAINT, with the old and the new name.
    RenameConstraint(String, String),
    /// VALIDATE CONSTRAINT.
    ValidateConstraint(String),
    /// ALTER CONSTRAINT, which changes when a foreign key is checked.
    AlterConstraint(String, Deferral),
}

/// The change of ALTER TABLE … ALTER COLUMN.
#[derive(Clone, Debug)]
pub enum AlterColumn {
    /// TYPE, with the expression after USING.
    Type(DataType, Option<String>),
    /// TYPE with the name of an enum, and the expression of USING.
    EnumType(TableName, Option<String>),
    /// SET DEFAULT, or DROP DEFAULT for `None`.
    Default(Option<String>),
    /// DROP NOT NULL for true, and SET NOT NULL for false.
    Nullable(bool),
    /// A change to the identity of the column.
    Sequence(ColumnSequence),
    /// DROP EXPRESSION, which makes a generated column an ordinary one.
    DropExpression {
        /// IF EXISTS.
        if_exists: bool,
    },
}

/// The options for dropping a column, a constraint or an index.
#[derive(Clone, Copy, Debug, Default)]
pub struct DropOptions {
    /// IF EXISTS.
    pub if_exists: bool,
    /// CASCADE: dependent objects are dropped too.
    pub cascade: bool,
}

/// A column constraint or a table constraint.
#[derive(Clone, Debug)]
pub struct Constraint {
    /// The name after CONSTRAINT.
    pub name: Option<String>,
    /// The rule that rows must follow.
    pub kind: ConstraintKind,
    /// DEFERRABLE and INITIALLY.
    pub deferral: Deferral,
    /// False for NOT VALID.
    pub validated: bool,
    /// Whether a primary key was written as COMPOSITE KEY.
    pub is_composite: bool,
}

impl Constraint {
    /// Returns an unnamed constraint without options.
    #[must_use]
    pub const fn new(kind: ConstraintKind) -> Self {
        Self { name: None, kind, deferral: Deferral::NotDeferrable, validated: true, is_composite: false }
    }

    /// Returns whether this is a primary key that cannot be deferred, the only constraint that needs no properties.
    #[must_use]
    pub fn is_simple_primary_key(&self) -> bool {
        matches!(self.kind, ConstraintKind::Key { primary: true, .. }) && self.deferral == Deferral::NotDeferrable
    }
}

/// The rule of a constraint.
#[derive(Clone, Debug)]
pub enum ConstraintKind {
    /// PRIMARY KEY or UNIQUE.
    Key {
        /// True for PRIMARY KEY.
        primary: bool,
        /// The key columns.
        columns: Vec<ColumnName>,
        /// The columns after INCLUDE.
        included: Vec<ColumnName>,
    },
    /// PRIMARY KEY or UNIQUE with USING INDEX.
    KeyFromIndex {
        /// True for PRIMARY KEY.
        primary: bool,
        /// The name of the unique index that becomes the constraint.
        index: String,
    },
    /// CHECK.
    Check(String),
    /// FOREIGN KEY or REFERENCES.
    ForeignKey(Reference),
    /// GENERATED ALWAYS AS, with the column and its expression.
    Generated(String, String),
    /// The column has a type that is not built in, and so must be an enum.
    EnumType(String, TableName),
    /// A property of a materialized view or hypertable, which has no syntax of its own.
    Property(Box<model::schema::property::Property>),
}

/// The columns, the referenced table and the actions of a foreign key.
#[derive(Clone, Debug)]
pub struct Reference {
    /// The referencing columns.
    pub columns: Vec<ColumnName>,
    /// The referenced table.
    pub parent: TableName,
    /// The referenced columns. Empty for the primary key.
    pub parent_columns: Vec<ColumnName>,
    /// MATCH FULL.
    pub match_full: bool,
    /// ON DELETE.
    pub on_delete: ReferentialAction,
    /// ON UPDATE.
    pub on_update: ReferentialAction,
}

/// A LIKE clause of CREATE TABLE.
#[derive(Clone, Debug)]
pub struct LikeClause {
    /// The table whose columns are copied.
    pub source: TableName,
    /// The number of column definitions before the clause.
    pub position: usize,
    /// The keywords of the parts to copy as well, such as `DEFAULTS`.
    pub including: Vec<&'static str>,
}

/// CREATE, ALTER or DROP INDEX.
#[derive(Clone, Debug)]
pub enum IndexStatement {
    /// CREATE INDEX.
    Create(Box<CreateIndex>),
    /// ALTER INDEX … RENAME TO.
    Rename {
        /// The index.
        index: TableName,
        /// The new name.
        to: String,
        /// IF EXISTS.
        if_exists: bool,
    },
    /// DROP INDEX.
    Drop(Vec<TableName>, DropOptions),
}

impl IndexStatement {
    /// Returns the command tag that is sent to the client.
    #[must_use]
    pub const fn command_tag(&self) -> &'static str {
        match self {
            Self::Create(_) => "CREATE INDEX",
            Self::Rename { .. } => "ALTER INDEX",
            Self::Drop(..) => "DROP INDEX",
        }
    }
}

/// A CREATE INDEX statement.
#[derive(Clone, Debug)]
pub struct CreateIndex {
    /// The name, unless it is left to the server.
    pub name: Option<String>,
    /// The indexed table.
    pub table: TableName,
    /// UNIQUE.
    pub unique: bool,
    /// IF NOT EXISTS.
    pub if_not_exists: bool,
    /// The method after USING, or `None` for `btree`.
    pub method: Option<String>,
    /// The expression of each key, with its operator class and sort order.
    pub keys: Vec<(String, String)>,
    /// The columns after INCLUDE.
    pub included: Vec<ColumnName>,
    /// The WHERE clause.
    pub predicate: Option<String>,
}

/// The object of COMMENT ON.
#[derive(Clone, Debug)]
pub enum CommentTarget {
    /// A table.
    Table(TableName),
    /// A column or tag of a table.
    Column(TableName, String),
    /// A constraint of a table.
    Constraint(TableName, String),
    /// An index.
    Index(TableName),
    /// A database.
    Database(String),
    /// A schema or sequence.
    Object(ObjectKind, TableName),
    /// An object that cannot have a comment here, such as an extension.
    Other,
}

/// The treatment of dependent objects that a DROP statement asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DropBehavior {
    /// RESTRICT: they prevent the DROP.
    Restrict,
    /// CASCADE: they are dropped too.
    Cascade,
}

/// One of TimescaleDB's table options. `None` restores the default.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChunkOption {
    /// The names of the segment columns, separated by commas.
    SegmentBy(Option<String>),
    /// An interval or a number.
    Interval(Option<String>),
}

impl ChunkOption {
    /// Returns `None` for any other option.
    pub(crate) fn new(name: &str, value: Option<String>) -> Option<Self> {
        match name.strip_prefix("tsdb.").or(name.strip_prefix("timescaledb."))? {
            "segmentby" | "segment_by" | "compress_segmentby" => Some(Self::SegmentBy(value)),
            "chunk_interval" | "chunk_time_interval" => Some(Self::Interval(value)),
            _ => None,
        }
    }
}
