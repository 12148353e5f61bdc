//! Statements about functions, enums and extensions, and calls of TimescaleDB's procedures.

use model::schema::definition::SqlFunction;
use sqlparser::ast::Expr;

use super::{DropBehavior, RoleName, TableName};

/// The kind of object in a [`DefinitionStatement`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DefinitionKind {
    /// A function.
    Function,
    /// An enum.
    Type,
    /// An extension.
    Extension,
}

impl DefinitionKind {
    /// Returns the word for messages.
    #[must_use]
    pub const fn noun(self) -> &'static str {
        match self {
            Self::Function => "function",
            Self::Type => "type",
            Self::Extension => "extension",
        }
    }
}

/// A name, with the types of the parameters if it is a function's and they were given.
pub type DefinitionName = (TableName, Option<Vec<String>>);

/// CREATE, ALTER, COMMENT ON or DROP of a function, type or extension.
#[derive(Clone, Debug)]
pub struct DefinitionStatement {
    /// The kind of the objects.
    pub kind: DefinitionKind,
    /// The objects. Only DROP has several.
    pub names: Vec<DefinitionName>,
    /// Whether the statement has OR REPLACE, IF EXISTS or IF NOT EXISTS.
    pub is_tolerant: bool,
    /// The action to apply.
    pub action: DefinitionAction,
}

/// The action of a [`DefinitionStatement`].
#[derive(Clone, Debug)]
pub enum DefinitionAction {
    /// CREATE FUNCTION.
    CreateFunction(SqlFunction),
    /// CREATE TYPE … AS ENUM.
    CreateEnum(Vec<String>),
    /// CREATE EXTENSION.
    CreateExtension,
    /// ADD VALUE, with the label that it is next to, and whether it comes after that.
    AddLabel(String, Option<(String, bool)>),
    /// RENAME VALUE.
    RenameLabel(String, String),
    /// RENAME TO.
    Rename(String),
    /// OWNER TO.
    SetOwner(RoleName),
    /// COMMENT ON.
    Comment(Option<String>),
    /// DROP.
    Drop(Option<DropBehavior>),
}

impl DefinitionStatement {
    /// Returns the command tag.
    #[must_use]
    pub const fn command_tag(&self) -> &'static str {
        let [create, alter, drop] = match self.kind {
            DefinitionKind::Function => ["CREATE FUNCTION", "ALTER FUNCTION", "DROP FUNCTION"],
            DefinitionKind::Type => ["CREATE TYPE", "ALTER TYPE", "DROP TYPE"],
            DefinitionKind::Extension => ["CREATE EXTENSION", "ALTER EXTENSION", "DROP EXTENSION"],
        };
        match self.action {
            DefinitionAction::CreateFunction(_)
            | DefinitionAction::CreateEnum(_)
            | DefinitionAction::CreateExtension => create,
            DefinitionAction::Comment(_) => "COMMENT",
            DefinitionAction::Drop(_) => drop,
            _ => alter,
        }
    }
}

/// TimescaleDB's procedures, each with the parameters that follow its table.
pub const PROCEDURES: [(&str, &[&str]); 17] = [
    (
        "create_hypertable",
        &[
            "time_column_name",
            "partitioning_column",
            "number_partitions",
            "chunk_time_interval",
            "create_default_indexes",
            "if_not_exists",
            "migrate_data",
        ],
    ),
    ("add_retention_policy", &["drop_after", "if_not_exists", "schedule_interval"]),
    ("remove_retention_policy", &["if_exists"]),
    ("add_continuous_aggregate_policy", &["start_offset", "end_offset", "schedule_interval", "if_not_exists"]),
    ("remove_continuous_aggregate_policy", &["if_not_exists", "if_exists"]),
    ("refresh_continuous_aggregate", &["window_start", "window_end", "force"]),
    ("drop_chunks", &["older_than", "newer_than", "verbose"]),
    ("show_chunks", &["older_than", "newer_than"]),
    ("add_tiering_policy", &["move_after", "if_not_exists"]),
    ("remove_tiering_policy", &["if_exists"]),
    ("add_compression_policy", &["compress_after", "if_not_exists", "schedule_interval"]),
    ("remove_compression_policy", &["if_exists"]),
    ("add_columnstore_policy", &["after", "if_not_exists", "schedule_interval"]),
    ("remove_columnstore_policy", &["if_exists"]),
    ("add_reorder_policy", &["index_name", "if_not_exists"]),
    ("add_dimension", &["column_name", "number_partitions", "chunk_time_interval", "if_not_exists"]),
    ("set_chunk_time_interval", &["chunk_time_interval", "dimension_name"]),
];

/// The way in which a procedure is called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallForm {
    /// `SELECT f(…)`.
    Value,
    /// `SELECT * FROM f(…)`.
    Table,
    /// `CALL f(…)`.
    Call,
}

/// A statement that only calls one of the [`PROCEDURES`].
#[derive(Clone, Debug)]
pub struct ProcedureCall {
    /// The procedure.
    pub name: &'static str,
    /// The form, which determines the result.
    pub form: CallForm,
    /// The arguments by parameter. The table is `relation`.
    pub arguments: Vec<(&'static str, Expr)>,
}
