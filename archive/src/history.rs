//! Lists the DDL statements in the WAL archives of an object store, each with the restore time just before it. Reads
//! only manifests and archive segments, not log entries.

use std::collections::{BTreeMap, BTreeSet};

use futures::StreamExt;
use model::catalog::Database;
use model::quote::quote_name;
use model::recovery::ddl_log::{ArchivedDdl, DdlFilter};
use model::recovery::{DdlEdit, TimelinePosition};
use model::schema::{Column, Relation};
use model::{Result, SqlState};

use crate::{Archive, ArchiveSegment, DatabaseBackup, ListedBackup, Manifest};

/// A base backup: the backup of one database on top of which its WAL archive can be replayed.
#[derive(Clone, Copy)]
struct BaseBackup<'a> {
    manifest: &'a Manifest,
    saved: &'a DatabaseBackup,
    link: TimelinePosition,
}

impl BaseBackup<'_> {
    fn time_ms(&self) -> i64 {
        self.manifest.moment.ended_ms
    }
}

/// Collects the DDL statements in one timeline (an unbroken sequence of WAL archive segments) for SHOW ARCHIVED DDL.
struct TimelineHistory<'a> {
    /// The backups on top of which these archive segments can be replayed, oldest first. Never empty.
    bases: &'a [BaseBackup<'a>],
    /// The statements found so far. This is a set because two segments may record the same drop or truncation.
    rows: BTreeSet<ArchivedDdl>,
}

impl Archive {
    /// Lists the DDL that was archived after the backups in `found`, oldest first.
    ///
    /// # Errors
    ///
    /// Fails if the object store fails or a manifest is encrypted with a different key. A damaged segment is reported
    /// as a row instead.
    pub async fn ddl_log(&self, found: &[ListedBackup], filter: &DdlFilter) -> Result<Vec<ArchivedDdl>> {
        if let Some(closed) =
            found.iter().filter_map(ListedBackup::error).find(|error| error.state() != SqlState::DataCorrupted)
        {
            return Err(closed.clone());
        }
        let mut timelines: BTreeMap<u64, Vec<BaseBackup<'_>>> = BTreeMap::new();
        for manifest in found.iter().filter_map(ListedBackup::complete) {
            for saved in &manifest.databases {
                let Some(link) = saved.link else { continue };
                timelines.entry(link.timeline).or_default().push(BaseBackup { manifest, saved, link });
            }
        }
        let mut rows = Vec::new();
        for mut bases in timelines.into_values() {
            if filter.database.as_ref().is_some_and(|name| bases.iter().all(|base| base.saved.name() != name)) {
                continue;
            }
            bases.sort_by_key(|base| (base.link.cut, base.time_ms()));
            let first = bases.iter().rposition(|base| Some(base.time_ms()) < filter.since_ms).unwrap_or(0);
            let mut history = TimelineHistory { bases: &bases[first..], rows: BTreeSet::new() };
            history.read(self).await?;
            rows.extend(history.rows.into_iter().filter(|row| Some(row.time_ms) >= filter.since_ms));
        }
        rows.sort();
        Ok(rows)
    }

    /// Returns the last millisecond to which a database of a backup can be restored.
    pub async fn restorable_until(&self, manifest: &Manifest, saved: &DatabaseBackup) -> Result<i64> {
        let Some(link) = saved.link else { return Ok(manifest.moment.ended_ms) };
        Ok(self.timeline_end(link).await?.time_ms.max(manifest.moment.ended_ms))
    }
}

impl TimelineHistory<'_> {
    async fn read(&mut self, archive: &Archive) -> Result<()> {
        let bases = self.bases;
        for pair in bases.windows(2).filter(|pair| pair[0].saved.name() != pair[1].saved.name()) {
            let statement = format!("ALTER DATABASE RENAME TO {}", quote_name(pair[1].saved.name()));
            self.add(pair[1].time_ms(), false, statement);
        }
        let mut next = bases.first();
        while let Some(base) = next {
            let Some(unreadable) = self.read_from(archive, base).await? else { break };
            next = bases.iter().find(|later| later.link.cut >= unreadable);
        }
        Ok(())
    }

    /// Reads the segments after a base backup. Returns the number of the first one that is missing or damaged, if any.
    async fn read_from(&mut self, archive: &Archive, base: &BaseBackup<'_>) -> Result<Option<u64>> {
        let mut database = base.saved.slice.database.clone();
        let mut until_ms = base.time_ms();
        let mut segments = archive.read_segments(base.link.timeline, archive.segments_after(base.link).await?);
        let mut number = base.link.cut;
        while let Some(segment) = segments.next().await {
            number += 1;
            match segment {
                Ok(segment) => {
                    until_ms = until_ms.max(segment.moment.began_ms);
                    self.add_segment(base, &segment, &mut database);
                    if segment.dropped {
                        self.add(until_ms + 1, true, "DROP DATABASE".to_owned());
                        break;
                    }
                }
                Err(error) if error.state() == SqlState::DataCorrupted => {
                    self.add(until_ms + 1, false, format!("-- DDL is unknown until the next backup: {error}"));
                    return Ok(Some(number));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Collects the DDL statements in `segment` that ran after the backup `base`. Also applies them to
    /// `database`, the schema against which the next segment's changes are described.
    fn add_segment(&mut self, base: &BaseBackup<'_>, segment: &ArchiveSegment, database: &mut Database) {
        for edit in segment.edits.iter().filter(|edit| edit.number > base.link.edited) {
            describe_edit(edit, database).into_iter().for_each(|statement| self.add(edit.time_ms, true, statement));
            edit.apply(database);
        }
        for erasure in segment.erasures.iter().filter(|erasure| erasure.time_ms > base.time_ms()) {
            self.add(erasure.time_ms, true, erasure.statement.clone());
        }
    }

    fn add(&mut self, time_ms: i64, is_restore_point: bool, statement: String) {
        let base = self.bases.iter().rfind(|base| base.time_ms() < time_ms).unwrap_or(&self.bases[0]);
        let database = base.saved.name().to_owned();
        let cluster = base.manifest.cluster;
        let restore_to_ms = is_restore_point.then_some(time_ms - 1);
        self.rows.insert(ArchivedDdl { time_ms, restore_to_ms, database, statement, cluster });
    }
}

/// Reconstructs the DDL statements that produced `edit`, given the database as it was `before`.
fn describe_edit(edit: &DdlEdit, before: &Database) -> Vec<String> {
    let mut statements: Vec<String> = edit.options.iter().map(|_| "ALTER DATABASE".to_owned()).collect();
    let defined = || edit.relations.iter().filter_map(|(_, relation)| relation.as_ref());
    for (name, relation) in &edit.relations {
        // A table is created, as far as users can tell, when it stops being hidden.
        let old = before.relations.get(name).filter(|old| !old.is_hidden());
        let new = relation.as_ref().filter(|new| !new.is_hidden());
        let name = quote_name(name);
        statements.extend(old.map(|old| match defined().find(|new| new.suid == old.suid) {
            Some(new) if new.name == old.name => format!("ALTER {} {name}{}", old.keyword(), alter_clauses(old, new)),
            Some(new) => format!("ALTER {} {name} RENAME TO {}", old.keyword(), quote_name(&new.name)),
            None => format!("DROP {} {name}", old.keyword()),
        }));
        let created = new.filter(|new| before.relations.values().all(|old| old.suid != new.suid || old.is_hidden()));
        statements.extend(created.map(|new| format!("CREATE {} {name}", new.keyword())));
    }
    for (name, view) in &edit.views {
        let verb = match view {
            None => "DROP",
            Some(_) if before.views.contains_key(name) => "CREATE OR REPLACE",
            Some(_) => "CREATE",
        };
        statements.push(format!("{verb} VIEW {}", quote_name(name)));
    }
    statements
}

/// Returns the ALTER TABLE clauses that turn `old` into `new`, each preceded by a space.
fn alter_clauses(old: &Relation, new: &Relation) -> String {
    let mut clauses = Vec::new();
    for (kind, old, new) in [("COLUMN", &old.columns, &new.columns), ("TAG", &old.tags, &new.tags)] {
        let is_added = |column: &&Column| old.iter().all(|was| was.id != column.id);
        for column in old {
            let name = quote_name(&column.name);
            match new.iter().find(|now| now.id == column.id) {
                // A new type for the column of a plain table gives it a new id.
                None if new.iter().any(|now| now.name == column.name && is_added(&now)) => {
                    clauses.push(format!(" ALTER {kind} {name} TYPE"));
                }
                None => clauses.push(format!(" DROP {kind} {name}")),
                Some(now) if now.name != column.name => {
                    clauses.push(format!(" RENAME {kind} {name} TO {}", quote_name(&now.name)));
                }
                Some(now) if now != column => clauses.push(format!(" MODIFY {kind} {name}")),
                Some(_) => {}
            }
        }
        let has_new_name =
            |column: &&Column| old.iter().all(|was| was.name != column.name || new.iter().any(|now| now.id == was.id));
        clauses.extend(
            new.iter()
                .filter(is_added)
                .filter(has_new_name)
                .map(|column| format!(" ADD {kind} {}", quote_name(&column.name))),
        );
    }
    clauses.concat()
}
