//! Conditions on tags, which limit a grant to some child tables of a super table.

use serde::{Deserialize, Serialize};

use crate::id::ColumnId;
use crate::types::Value;

/// A condition on the tags of a child table, in three-valued logic. A test of a dropped tag is NULL.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum TagCondition {
    /// A test of one tag.
    Test(ColumnId, TagTest),
    /// AND.
    All(Vec<Self>),
    /// OR.
    Any(Vec<Self>),
    /// NOT.
    Not(Box<Self>),
}

/// A test of a tag against constants of the tag's type. The other comparisons are negations of these.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum TagTest {
    /// `=` or IN.
    In(Vec<Value>),
    /// `<`.
    Less(Value),
    /// `>`.
    Greater(Value),
    /// LIKE with this pattern.
    Like(String),
    /// IS NULL.
    IsNull,
}

impl TagCondition {
    /// Returns the ids of the tags in the condition, for renumbering.
    pub fn tags_mut(&mut self) -> Vec<&mut ColumnId> {
        match self {
            Self::Test(tag, _) => vec![tag],
            Self::All(parts) | Self::Any(parts) => parts.iter_mut().flat_map(Self::tags_mut).collect(),
            Self::Not(inner) => inner.tags_mut(),
        }
    }
}
