//! Keeps new rows and child tables within the writer's conditions on tags.
//!
//! A vgroup ignores the given tags if the table exists, and another user can create it at any moment. Missing tables are
//! therefore created first, and rows are admitted only on the basis of stored tags.

use std::collections::BTreeMap;

use model::access::{Object, Permission, Privileges, TagCondition};
use model::schema::{Relation, RelationKind, Table};
use model::write::{Change, NewTable, TableRef, WriteBatch};
use model::{DataPlane, DatabaseId, Error, Result, Suid, error, fail};

use super::evaluation::{find_mismatch, find_tag};

/// The most child tables that are looked up at once.
const LOOKUP_TABLES_MAX: usize = 1024;

/// Checks that `user` may insert into the child tables that `batch` writes or creates. Under a condition, this creates
/// the tables that the rows need.
///
/// # Errors
///
/// `InsufficientPrivilege` if a table is outside the user's conditions.
pub async fn check_write(plane: &dyn DataPlane, user: &str, batch: &WriteBatch) -> Result<()> {
    check_tables(plane, user, batch, &[Privileges::INSERT]).await
}

/// Does the work of [`check_write`] for INSERT … RETURNING, whose user must also be allowed to read the tables.
///
/// # Errors
///
/// As [`check_write`].
pub async fn check_returned_rows(plane: &dyn DataPlane, user: &str, batch: &WriteBatch) -> Result<()> {
    check_tables(plane, user, batch, &[Privileges::INSERT, Privileges::SELECT]).await
}

async fn check_tables(plane: &dyn DataPlane, user: &str, batch: &WriteBatch, needed: &[Privileges]) -> Result<()> {
    let catalog = plane.catalog();
    if !catalog.access.is_restricted(user) && catalog.users.contains_key(user) {
        return Ok(());
    }
    let (principal, database, mut checks) = (catalog.principal(user), batch.database, Vec::new());
    let mut by_relation = BTreeMap::<Suid, Vec<&Change>>::new();
    for change in batch.changes.iter().filter(|change| matches!(change, Change::Rows(_) | Change::CreateTables { .. }))
    {
        by_relation.entry(change.suid()).or_default().push(change);
    }
    for (suid, changes) in by_relation {
        let Some((_, stable)) = catalog.relation(suid).filter(|(_, found)| found.kind == RelationKind::Super) else {
            continue;
        };
        let mut conditions = Vec::new();
        for privilege in needed {
            match principal.permission(*privilege, database, &Object::Relation(suid)) {
                Permission::Full => {}
                Permission::Conditional(condition) => conditions.push(condition),
                // A REVOKE during a long COPY must not lift the condition.
                Permission::Denied => {
                    fail!(InsufficientPrivilege, "permission denied for table {}", stable.local_name())
                }
            }
        }
        if !conditions.is_empty() {
            checks.push(WriteCheck { plane, database, stable, condition: TagCondition::All(conditions), changes });
        }
    }
    if checks.is_empty() { Ok(()) } else { Box::pin(run_checks(&checks)).await }
}

/// Creates tables only after all checks have passed, so that a refused write normally leaves nothing behind.
async fn run_checks(checks: &[WriteCheck<'_>]) -> Result<()> {
    let mut missing = Vec::new();
    for check in checks {
        missing.push(check.check_changes().await?);
    }
    for (check, tables) in checks.iter().zip(missing) {
        if !tables.is_empty() {
            check.create_tables(tables).await?;
        }
    }
    Ok(())
}

/// The changes to one super table, with the condition that their child tables must satisfy.
struct WriteCheck<'a> {
    plane: &'a dyn DataPlane,
    database: DatabaseId,
    stable: &'a Relation,
    condition: TagCondition,
    changes: Vec<&'a Change>,
}

impl WriteCheck<'_> {
    /// Checks all tables, and returns those that receive rows but do not exist yet.
    async fn check_changes(&self) -> Result<Vec<NewTable>> {
        let mut targets = BTreeMap::<&str, &TableRef>::new();
        // The first mention of a table gives its tags, so it is inserted last.
        for change in self.changes.iter().rev() {
            match change {
                Change::CreateTables { tables, .. } => self.check_given_tags(tables)?,
                Change::Rows(rows) => targets.extend(rows.tables.iter().map(|table| (table.name.as_str(), table))),
                _ => {}
            }
        }
        let names: Vec<String> = targets.keys().map(ToString::to_string).collect();
        let mut missing = Vec::new();
        for name in self.check_stored_tags(&names).await? {
            let tags = targets[name.as_str()].create.clone().ok_or_else(|| self.permission_error(&name))?;
            missing.push(NewTable { name, tags });
        }
        self.check_given_tags(&missing)?;
        Ok(missing)
    }

    async fn create_tables(&self, tables: Vec<NewTable>) -> Result<()> {
        let names: Vec<String> = tables.iter().map(|table| table.name.clone()).collect();
        let changes = vec![Change::CreateTables { suid: self.stable.suid, tables, if_not_exists: true }];
        self.plane.write(WriteBatch { database: self.database, changes }).await?.total()?;
        if let Some(name) = self.check_stored_tags(&names).await?.first() {
            fail!(SerializationFailure, "table \"{name}\" was dropped during the INSERT");
        }
        Ok(())
    }

    fn check_given_tags(&self, tables: &[NewTable]) -> Result<()> {
        let mismatch = find_mismatch(&self.condition, self.stable, tables, |table, id| {
            table.tags.iter().find(|(given, _)| *given == id).map(|(_, value)| value)
        })?;
        mismatch.map_or(Ok(()), |table| Err(self.permission_error(&table.name)))
    }

    /// Checks the tables that exist, and returns the other names.
    async fn check_stored_tags(&self, names: &[String]) -> Result<Vec<String>> {
        let mut missing = Vec::new();
        for names in names.chunks(LOOKUP_TABLES_MAX) {
            let mut children = Vec::new();
            for (found, name) in self.plane.lookup(self.database, names).await?.into_iter().zip(names) {
                match found {
                    Some(Table::Child(child)) if child.parent.suid == self.stable.suid => children.push(child),
                    Some(_) => return Err(self.permission_error(name)),
                    None => missing.push(name.clone()),
                }
            }
            let mismatch = find_mismatch(&self.condition, self.stable, &children, |child, id| {
                child.tags.get(find_tag(&child.parent, id)?.0)
            })?;
            if let Some(child) = mismatch {
                return Err(self.permission_error(&child.name));
            }
        }
        Ok(missing)
    }

    fn permission_error(&self, child: &str) -> Error {
        error!(InsufficientPrivilege, "permission denied for table {child}")
            .with_detail(format!("Its tags do not satisfy the conditions of the grants on \"{}\".", self.stable.name))
    }
}
