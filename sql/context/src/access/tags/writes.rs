//! Keeps new rows and child tables within the writer's conditions on tags.
//!
//! A vgroup ignores the given tags if the table exists, and another user can create it at any moment. Missing tables
//! are therefore created first, and rows are admitted only on the basis of stored tags.

use std::collections::BTreeMap;

use model::access::{Object, Permission, Privileges, TagCondition};
use model::scan::Series;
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
/// `tables_max` is the session's MAX_TABLES.
pub async fn check_write(plane: &dyn DataPlane, user: &str, batch: &WriteBatch, tables_max: Option<u64>) -> Result<()> {
    check_tables(plane, user, batch, &[Privileges::INSERT], tables_max).await
}

/// Does the work of [`check_write`] for INSERT … RETURNING, whose user must also be allowed to read the tables.
///
/// # Errors
///
/// As [`check_write`].
pub async fn check_returned_rows(
    plane: &dyn DataPlane,
    user: &str,
    batch: &WriteBatch,
    tables_max: Option<u64>,
) -> Result<()> {
    check_tables(plane, user, batch, &[Privileges::INSERT, Privileges::SELECT], tables_max).await
}

async fn check_tables(
    plane: &dyn DataPlane,
    user: &str,
    batch: &WriteBatch,
    needed: &[Privileges],
    tables_max: Option<u64>,
) -> Result<()> {
    let catalog = plane.catalog();
    if catalog.is_superuser(user) && tables_max.is_none() {
        return Ok(());
    }

    let principal = catalog.principal(user);
    let database = batch.database;
    let mut checks = Vec::new();
    let mut by_relation = BTreeMap::<Suid, Vec<&Change>>::new();
    for change in batch.changes.iter().filter(|change| matches!(change, Change::Rows(_) | Change::CreateTables { .. }))
    {
        by_relation.entry(change.suid()).or_default().push(change);
    }

    for (suid, changes) in by_relation {
        let Some((_, stable)) = catalog.relation(suid).filter(|(_, relation)| relation.kind == RelationKind::Super)
        else {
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

        if !conditions.is_empty() || tables_max.is_some() {
            checks.push(WriteCheck {
                plane,
                database,
                stable,
                condition: TagCondition::All(conditions),
                changes,
                tables_max,
            });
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
    stable: &'a std::sync::Arc<Relation>,
    tables_max: Option<u64>,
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
        self.check_table_count(&missing).await?;
        Ok(missing)
    }

    /// Checks that the tables that the user may write stay within its MAX_TABLES. Concurrent statements do not see
    /// each other's new tables.
    async fn check_table_count(&self, missing: &[NewTable]) -> Result<()> {
        let Some(limit) = self.tables_max else { return Ok(()) };
        let mut new: Vec<String> = missing.iter().map(|table| table.name.clone()).collect();
        for change in &self.changes {
            if let Change::CreateTables { tables, .. } = change {
                new.extend(
                    self.check_stored_tags(&tables.iter().map(|table| table.name.clone()).collect::<Vec<_>>()).await?,
                );
            }
        }
        let catalog = self.plane.catalog();
        let mut count = new.len();
        let Some((database, name)) = catalog.database_by_id(self.database).zip(new.first()) else { return Ok(()) };
        for vgroup in &database.vgroups {
            let existing = super::select_series(
                self.plane,
                *vgroup,
                self.stable,
                database.options.precision,
                Series::All,
                &self.condition,
            );
            if let Series::Sids(sids) = existing.await? {
                count += sids.len();
            }
        }
        if count as u64 <= limit {
            return Ok(());
        }
        let reason = format!("this user may have at most {limit} tables in \"{}\" (MAX_TABLES)", self.stable.name);
        Err(model::cardinality::refuse_table(model::SqlState::ConfigurationLimitExceeded, name, reason))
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
