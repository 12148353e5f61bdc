//! Statements about functions, enums and extensions.

use model::schema::definition::SqlFunction;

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
