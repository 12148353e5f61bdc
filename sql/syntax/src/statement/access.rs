//! The parsed form of the statements that change privileges, memberships and owners.

use model::access::Privileges;
use sqlparser::ast::Expr;

use super::{ObjectKind, Statement, TableName};

/// A role as a statement names it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RoleName {
    /// A user or role.
    Named(String),
    /// PUBLIC, which stands for all users.
    Public,
    /// CURRENT_USER or CURRENT_ROLE.
    CurrentUser,
    /// SESSION_USER.
    SessionUser,
}

/// A statement that changes privileges, memberships or owners.
#[derive(Clone, Debug)]
pub enum AccessStatement {
    /// GRANT or REVOKE of privileges, or ALTER DEFAULT PRIVILEGES.
    Privileges(GrantStatement),
    /// GRANT or REVOKE of roles.
    Membership {
        /// Whether this is a GRANT.
        grants: bool,
        /// The roles.
        roles: Vec<RoleName>,
        /// The members.
        members: Vec<RoleName>,
    },
    /// OWNER TO of a schema, table, view or sequence.
    SetOwner(SetOwner),
    /// ALTER DATABASE … OWNER TO.
    SetDatabaseOwner(String, RoleName),
    /// REASSIGN OWNED, with the old owners and the new one.
    ReassignOwned(Vec<RoleName>, RoleName),
    /// DROP OWNED.
    DropOwned(Vec<RoleName>),
    /// ALTER SYSTEM SET or RESET of this removed setting, which changes nothing.
    RemovedSetting(String),
}

/// OWNER TO of a schema, table, view or sequence.
#[derive(Clone, Debug)]
pub struct SetOwner {
    /// The keyword after ALTER.
    pub kind: ObjectKind,
    /// Whether that keyword is STABLE.
    pub stable: bool,
    /// The object.
    pub name: TableName,
    /// The new owner.
    pub owner: RoleName,
    /// IF EXISTS.
    pub if_exists: bool,
    /// The other actions of the same ALTER TABLE.
    pub changes: Vec<super::AlterTable>,
}

/// GRANT or REVOKE of privileges.
#[derive(Clone, Debug)]
pub struct GrantStatement {
    /// Whether this is a GRANT.
    pub grants: bool,
    /// The privileges.
    pub privileges: Vec<PrivilegeName>,
    /// The objects.
    pub targets: Vec<GrantTarget>,
    /// The condition on tags.
    pub condition: Option<Box<Expr>>,
    /// The roles after TO or FROM.
    pub grantees: Vec<RoleName>,
}

impl GrantStatement {
    /// The most pairs of an object and a role that one statement can name.
    pub const PAIRS_MAX: usize = 100_000;
    /// The start of the names under which a dump has conditional grants as policies.
    pub const POLICY_PREFIX: &str = "marigraph_grant_";
}

/// A privilege as a statement names it. The meaning of ALL and WRITE depends on the object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PrivilegeName {
    /// ALL PRIVILEGES.
    All,
    /// TDengine's WRITE.
    Write,
    /// EXECUTE.
    Execute,
    /// Any other privilege.
    Single(Privileges),
}

impl PrivilegeName {
    /// Returns the SQL keyword.
    #[must_use]
    pub fn keyword(self) -> &'static str {
        match self {
            Self::All => "ALL",
            Self::Write => "WRITE",
            Self::Execute => "EXECUTE",
            Self::Single(privilege) => privilege.iter().next().unwrap_or_default().1,
        }
    }
}

/// The object of a GRANT or REVOKE.
#[derive(Clone, Debug)]
pub enum GrantTarget {
    /// `*.*`.
    Everything,
    /// `d.*`.
    Contents(String),
    /// `DATABASE d`.
    Database(String),
    /// A schema, table, view or sequence.
    Object(ObjectKind, TableName),
    /// ALL TABLES, SEQUENCES or FUNCTIONS IN SCHEMA.
    AllInSchema(ObjectClass, String),
    /// The future objects of a role, in one schema or in all (ALTER DEFAULT PRIVILEGES).
    Defaults(ObjectClass, RoleName, Option<String>),
}

/// A class of objects that a GRANT names in the plural.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObjectClass {
    /// Tables and views.
    Tables,
    /// Sequences.
    Sequences,
    /// Functions and procedures, of which users can create none.
    Functions,
}

impl AccessStatement {
    /// Returns the command tag that is sent to the client.
    #[must_use]
    pub fn command_tag(&self) -> &'static str {
        match self {
            Self::Privileges(grant) if matches!(grant.targets[..], [GrantTarget::Defaults(..), ..]) => {
                "ALTER DEFAULT PRIVILEGES"
            }
            Self::Privileges(GrantStatement { grants: true, .. }) => "GRANT",
            Self::Privileges(_) => "REVOKE",
            Self::Membership { grants: true, .. } => "GRANT ROLE",
            Self::Membership { .. } => "REVOKE ROLE",
            Self::SetOwner(SetOwner { stable: true, .. }) => "ALTER STABLE",
            Self::SetOwner(statement) => statement.kind.alter_tag(),
            Self::SetDatabaseOwner(..) => "ALTER DATABASE",
            Self::ReassignOwned(..) => "REASSIGN OWNED",
            Self::DropOwned(_) => "DROP OWNED",
            Self::RemovedSetting(_) => "ALTER SYSTEM",
        }
    }
}

impl From<AccessStatement> for Statement {
    fn from(statement: AccessStatement) -> Self {
        Self::Access(Box::new(statement))
    }
}
