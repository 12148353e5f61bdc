//! The parsed form of the statements that create, rename and drop schemas, sequences and views.

use model::DataType;
use model::schema::sequence::Identity;

use super::{DropBehavior, Statement, TableName};

/// The kind of object that an ALTER or DROP statement names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObjectKind {
    /// A schema.
    Schema,
    /// A sequence.
    Sequence,
    /// A view.
    View,
    /// A table. As in PostgreSQL, ALTER TABLE also accepts a view or sequence.
    Table,
}

impl ObjectKind {
    /// Returns the command tag of an ALTER statement for this kind.
    pub(super) const fn alter_tag(self) -> &'static str {
        match self {
            Self::Schema => "ALTER SCHEMA",
            Self::Sequence => "ALTER SEQUENCE",
            Self::View => "ALTER VIEW",
            Self::Table => "ALTER TABLE",
        }
    }

    /// Returns the word for this kind in messages.
    #[must_use]
    pub const fn noun(self) -> &'static str {
        match self {
            Self::Schema => "schema",
            Self::Sequence => "sequence",
            Self::View => "view",
            Self::Table => "table",
        }
    }
}

/// A statement about schemas, sequences or views.
#[derive(Clone, Debug)]
pub enum ObjectStatement {
    /// CREATE SCHEMA.
    CreateSchema {
        /// The schema name, or `None` for the name of its owner.
        name: Option<String>,
        /// AUTHORIZATION.
        owner: Option<super::RoleName>,
        /// IF NOT EXISTS.
        if_not_exists: bool,
    },
    /// CREATE SEQUENCE.
    CreateSequence {
        /// The sequence name.
        name: TableName,
        /// The options.
        clauses: Box<SequenceClauses>,
        /// IF NOT EXISTS.
        if_not_exists: bool,
    },
    /// ALTER SCHEMA, ALTER SEQUENCE, ALTER VIEW, or ALTER TABLE … SET SCHEMA.
    Alter {
        /// The keyword after ALTER.
        kind: ObjectKind,
        /// The object to alter.
        name: TableName,
        /// The change.
        action: ObjectAction,
        /// IF EXISTS.
        if_exists: bool,
    },
    /// DROP SCHEMA, DROP SEQUENCE or DROP VIEW.
    Drop {
        /// The keyword after DROP.
        kind: ObjectKind,
        /// The objects to drop.
        names: Vec<TableName>,
        /// IF EXISTS.
        if_exists: bool,
        /// CASCADE or RESTRICT, if either was written.
        behavior: Option<DropBehavior>,
    },
}

impl ObjectStatement {
    /// Returns the command tag that is sent to the client.
    #[must_use]
    pub const fn command_tag(&self) -> &'static str {
        match self {
            Self::CreateSchema { .. } => "CREATE SCHEMA",
            Self::CreateSequence { .. } => "CREATE SEQUENCE",
            Self::Alter { kind, .. } => kind.alter_tag(),
            Self::Drop { kind: ObjectKind::Schema, .. } => "DROP SCHEMA",
            Self::Drop { kind: ObjectKind::Sequence, .. } => "DROP SEQUENCE",
            Self::Drop { kind: ObjectKind::View, .. } => "DROP VIEW",
            Self::Drop { kind: ObjectKind::Table, .. } => "DROP TABLE",
        }
    }
}

/// The change that [`ObjectStatement::Alter`] makes.
#[derive(Clone, Debug)]
pub enum ObjectAction {
    /// RENAME TO.
    Rename(String),
    /// SET SCHEMA.
    SetSchema(String),

    /// New options of a sequence.
    SetOptions(Box<SequenceClauses>),
}

/// The options that a statement gives for a sequence. Each is `None` if it is omitted.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SequenceClauses {
    /// AS.
    pub data_type: Option<DataType>,
    /// INCREMENT BY.
    pub increment: Option<i64>,
    /// MINVALUE, or `Some(None)` for NO MINVALUE.
    pub min: Option<Option<i64>>,
    /// MAXVALUE, or `Some(None)` for NO MAXVALUE.
    pub max: Option<Option<i64>>,
    /// START WITH.
    pub start: Option<i64>,
    /// RESTART WITH, or `Some(None)` for RESTART alone.
    pub restart: Option<Option<i64>>,
    /// CACHE.
    pub cache: Option<i64>,
    /// CYCLE or NO CYCLE.
    pub cycle: Option<bool>,
    /// The table and column of OWNED BY, or `Some(None)` for OWNED BY NONE.
    pub owned_by: Option<Option<(TableName, String)>>,
    /// SEQUENCE NAME, for an identity column.
    pub name: Option<TableName>,
}

/// A change to the sequence of a column.
#[derive(Clone, Debug)]
pub enum ColumnSequence {
    /// The column is declared as SERIAL.
    Serial,
    /// GENERATED … AS IDENTITY.
    AddIdentity(Identity, Box<SequenceClauses>),
    /// SET GENERATED, SET with a sequence option, or RESTART.
    SetIdentity(Option<Identity>, Box<SequenceClauses>),
    /// DROP IDENTITY.
    DropIdentity {
        /// IF EXISTS.
        if_exists: bool,
    },
}

/// The OVERRIDING clause of an INSERT.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overriding {
    /// The given values are stored, even in a GENERATED ALWAYS identity column.
    SystemValue,
    /// The values given for identity columns are ignored.
    UserValue,
}

/// The fate of a temporary table at the end of each transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnCommit {
    /// The table keeps its rows.
    PreserveRows,
    /// The table is emptied.
    DeleteRows,
    /// The table is dropped.
    Drop,
}

impl Statement {
    /// Returns whether the statement creates an object that it declares as temporary.
    #[must_use]
    pub fn creates_temporary_object(&self) -> bool {
        let name = match self {
            Self::CreateTable(create) => &create.table,
            Self::CreateTableAs(copy) => &copy.create.table,
            Self::CreateView { view, .. } => view,
            Self::Object(statement) => match &**statement {
                ObjectStatement::CreateSequence { name, .. } => name,
                _ => return false,
            },
            _ => return false,
        };
        name.is_temporary()
    }
}

impl TableName {
    /// Returns whether the name is qualified with `pg_temp`, as the parser does for CREATE TEMPORARY.
    #[must_use]
    pub fn is_temporary(&self) -> bool {
        self.qualifier.last().is_some_and(|schema| schema == model::schema::namespace::TEMPORARY_ALIAS)
    }
}
