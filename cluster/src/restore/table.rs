//! Runs RESTORE TABLE on the dnode that received it.
//!
//! Each vgroup that has rows of the table is restored in a scratch folder, one at a time. Its rows are then written to
//! the new table as ordinary writes, so they reach replicas, WAL archives and replication links in the usual way.
//!
//! A restore that fails or is cancelled drops the new table. Start reading at [`restore_table`].

use std::sync::Arc;

use archive::{Archive, RestorePlan, format_time_ms};
use arrow::array::{ArrayRef, AsArray, RecordBatch};
use arrow::datatypes::{DataType as Arrow, Int64Type};
use futures::future::BoxFuture;
use model::access::DatabaseAccess;
use model::catalog::counter::{Counter, CounterChange};
use model::catalog::relations::RelationEdit;
use model::catalog::{CatalogChange, CatalogOutcome, Database, RelationChange, Vgroup};
use model::options::CacheModel;
use model::recovery::backup::WARNING_PREFIX;
use model::recovery::backup::{RestoreCommand, TableRestore};
use model::recovery::{DatabaseMetadata, Restore};
use model::scan::{Order, Output, RowsRequest, ScanRequest, Series, TagsRequest};
use model::schema::property::Property;
use model::schema::sequence::{Sequence, sequence_reference, serial_default};
use model::schema::{ChildTable, Column, Relation, RelationKind, final_window};
use model::time::DAY_MS;
use model::write::{Change, Keys, NewTable, RowBatch, TableRef, WriteBatch, WriteColumn};
use model::{ColumnId, DatabaseId, Error, Result, SqlState, TimeRange, VgroupId, error, fail};
use storage::vnode::{Batches, SeriesInfo, Vnode};

use super::destination::check_destination;
use super::finer_ticks::FinerTicks;
use super::vnode_builder::VnodeRestorer;
use super::{RestoreService, access};
use crate::catalog::check_table_name;
use crate::replication::links::LinkManager;
use crate::vgroup::cold_access::ColdWorker;
use crate::vnodes::files::run_disk_io;

/// The name prefix of a super table while it is being restored.
const RESTORING_PREFIX: &str = "restoring_";

/// Rows are batched into writes of about this size.
const WRITE_BYTES: usize = 4 << 20;

/// The placeholder vgroup id of the temporary vnodes from which RESTORE TABLE reads. No real vnode has this id, so
/// their metrics stay separate.
const SCRATCH_VGROUP: VgroupId = VgroupId::MNODE;

/// Restores one table, as of the end of a restore plan, into the database `into`. Returns the notices for the client.
pub(super) async fn restore_table(
    service: &Arc<RestoreService>,
    (archive, plan): (Archive, RestorePlan),
    command: &RestoreCommand,
    (into, table): (&str, &TableRestore),
) -> Result<Vec<String>> {
    let slice = plan.metadata();
    let reached_ms = plan.reached_ms();
    let (database, finer) = check_destination(&service.router, &slice.database, into, table).await?;
    let suids = slice.database.relations.values().map(|relation| (relation.suid, relation.suid)).collect();
    let options = command.options.clone();
    let point = plan.point();
    let access = if command.skip_privileges { Arc::default() } else { plan.access().database };
    let old_before_ms = plan.presets().database.old_before_ms();
    let restore = Arc::new(Restore { options, point, slice, suids, follow: None, built: Default::default() });
    let builder = VnodeRestorer { service, restore: &restore, archive, plan, progress: Arc::default() };
    let mut copy = TableRestorer {
        service,
        slice: &restore.slice,
        reached_ms,
        old_before_ms,
        finer,
        table,
        database,
        access,
        notes: Vec::new(),
        worker: ColdWorker::default(),
        undo: None,
    };
    let copied = copy.run(&builder).await;
    match (copied, copy.undo.take()) {
        (Ok(()), _) => Ok(std::mem::take(&mut copy.notes)),
        (Err(error), None) => Err(error),
        (Err(error), Some(undo)) => Err(match undo.await {
            // The caller takes 42P01 to mean that the backup lacks the table.
            Ok(()) if error.state() == model::SqlState::UndefinedTable => error!(SerializationFailure, "{error}"),
            Ok(()) => error,
            Err(kept) => error.with_hint(format!("Drop the incomplete table, which could not be removed: {kept}")),
        }),
    }
}

async fn write_changes(links: &LinkManager, database: DatabaseId, changes: Vec<Change>) -> Result<()> {
    links.write(WriteBatch { database, changes }).await?.total().map(drop)
}

/// Reads the next batch of a scan on a blocking thread.
async fn next_batch(worker: &ColdWorker, mut batches: Batches) -> Result<Option<(RecordBatch, Batches)>> {
    worker.run(move || Ok(batches.next().transpose()?.map(|batch| (batch, batches)))).await
}

/// The mapping from a relation in the backup to the relation that receives its rows.
struct RestoreMapping {
    source: Arc<Relation>,
    target: Arc<Relation>,
    /// Selects the backed-up tables to restore: one child table, or all tables of the relation.
    series: Series,
    /// The non-key columns of `target`, each with the id of the matching column in `source`.
    columns: Vec<(ColumnId, Column)>,
    /// The tags of `target`, each with the id of the matching tag in `source`.
    tags: Vec<(ColumnId, Column)>,
    /// The prefix for the names of child tables, if a whole super table is restored.
    child_prefix: Option<String>,
}

/// The state of a running RESTORE TABLE.
struct TableRestorer<'a> {
    service: &'a Arc<RestoreService>,
    slice: &'a DatabaseMetadata,
    reached_ms: i64,
    /// The time before which the objects in the backup are [old](model::catalog::conversion).
    old_before_ms: i64,
    finer: FinerTicks,
    table: &'a TableRestore,
    /// The database that receives the table.
    database: Arc<Database>,
    /// The owners and grants in the backup.
    access: Arc<DatabaseAccess>,
    notes: Vec<String>,
    worker: ColdWorker,
    /// A future that drops the tables created so far.
    undo: Option<BoxFuture<'static, Result<()>>>,
}

impl Drop for TableRestorer<'_> {
    /// Drops the incomplete table in the background if the statement was cancelled.
    fn drop(&mut self) {
        if let Some((undo, runtime)) = self.undo.take().zip(tokio::runtime::Handle::try_current().ok()) {
            runtime.spawn(async move {
                if let Err(error) = undo.await {
                    tracing::warn!(%error, "could not drop the incomplete table of a cancelled RESTORE TABLE");
                }
            });
        }
    }
}

impl TableRestorer<'_> {
    async fn run(&mut self, builder: &VnodeRestorer<'_>) -> Result<()> {
        let slice = self.slice;
        let table = self.table;
        let is_super =
            slice.database.relations.get(&table.name).is_some_and(|relation| relation.kind == RelationKind::Super);
        let series = slice
            .database
            .relations
            .get(&table.name)
            .map_or_else(|| vec![table.name.clone()], |relation| relation.list_series());

        let mut prepared_mapping = None;
        let mut rows = 0;
        let mut expired = 0;
        for vgroup in &slice.vgroups {
            if !is_super && !series.iter().any(|name| vgroup.hashes().contains_table(name)) {
                continue;
            }

            let _turn = builder.service.rebuilding.acquire().await;
            let (draft, damaged) = builder.restore_vnode(&Vgroup { id: SCRATCH_VGROUP, ..vgroup.clone() }).await?;
            self.notes.extend(damaged);
            // Flush first, because its memtable counts against the dnode's budget, which the writes below need.
            let draft = run_disk_io(move || draft.vnode.flush().map(|_| draft)).await?;

            let mapping = match prepared_mapping.take() {
                Some(mapping) => mapping,
                None => self.prepare_target(&draft.vnode).await?,
            };
            if mapping.source.kind == RelationKind::Super {
                self.copy_children(&mapping, &draft.vnode).await?;
            }
            let (copied_rows, copied_expired) = self.copy_rows(&mapping, &draft.vnode).await?;
            prepared_mapping = Some(mapping);
            rows += copied_rows;
            expired += copied_expired;
        }

        // A super table was filled under a temporary name.
        if let Some(RestoreMapping { target, .. }) = prepared_mapping.filter(|_| is_super) {
            let change = RelationChange::Rename(table.new_name.clone());
            self.service
                .links
                .define(CatalogChange::AlterRelation { suid: target.suid, version: target.version, change })
                .await?;
            self.restore_border(target.suid).await?;
        }

        self.notes.push(format!(
            "restored {rows} rows into table \"{}\" of database \"{}\"",
            table.new_name, self.database.name
        ));
        if expired > 0 {
            self.notes.push(format!("{expired} restored rows are older than KEEP allows, and expire immediately"));
        }
        Ok(())
    }

    /// Records which results are final, if the restored table was the target of a stream.
    async fn restore_border(&mut self, suid: model::Suid) -> Result<()> {
        let catalog = self.service.context.catalog();
        let saved = Arc::new(self.slice.database.clone());
        let Some((source, (database, restored))) = saved.relations.get(&self.table.name).zip(catalog.relation(suid))
        else {
            return Ok(());
        };
        let border = model::stream::Stream::of_target(&saved, source).map(|stream| stream.border_at(self.reached_ms));
        let mut table = Relation::clone(restored);
        table.detach_stream(border.or(source.final_before()).map(|ticks| self.finer.convert(ticks)));
        if table == **restored {
            return Ok(());
        }
        self.service.links.define(CatalogChange::put_relation(database.id, table)).await.map(drop)
    }

    /// Finds the table in the backup, creates the relation that receives its rows, and returns how their columns
    /// correspond. A child table goes into the existing super table of the same name, if there is one.
    async fn prepare_target(&mut self, vnode: &Vnode) -> Result<RestoreMapping> {
        let TableRestore { name, new_name, child_prefix } = self.table;
        let relations = &self.slice.database.relations;
        let child = vnode.lookup(std::slice::from_ref(name)).map_err(crate::vgroup::halt_to_error)?.pop().flatten();
        let parent =
            || relations.get_by_suid(child.as_ref()?.suid).filter(|relation| relation.kind == RelationKind::Super);
        let Some(source) = relations.get(name).filter(|relation| relation.is_table()).or_else(parent).cloned() else {
            let database = &self.slice.database.name;
            let then = format_time_ms(self.reached_ms);
            return Err(error!(UndefinedTable, "database \"{database}\" had no table \"{name}\" as of {then}")
                .with_hint("Use SHOW ARCHIVED DDL to find a time before the DROP, and pass it to TO TIMESTAMP"));
        };

        let is_child = source.name != *name;
        let mut prefix = None;
        if child_prefix.is_some() && (is_child || source.kind != RelationKind::Super) {
            fail!(WrongObjectType, "CHILD_PREFIX requires a super table, but \"{name}\" is not one");
        }

        let target = match self.database.relations.get(&source.name).cloned() {
            Some(existing) if is_child && existing.stream().is_some() => {
                return Err(error!(
                    WrongObjectType,
                    "cannot add a child table to \"{}\": a stream writes it", existing.name
                )
                .with_hint("Restore it into another database, and copy its final results with INSERT."));
            }
            Some(existing) if is_child && existing.kind == RelationKind::Super => existing,
            _ if is_child => {
                self.notes.push(format!("created super table \"{}\" with only this child table", source.name));
                self.create_relation(&source, &source.name).await?
            }
            original if source.kind == RelationKind::Super => {
                // Child table names are unique within a database, so they need a prefix if the original super table
                // still exists.
                let default = || original.map(|_| format!("{new_name}_")).unwrap_or_default();
                let chosen = prefix.insert(child_prefix.clone().unwrap_or_else(default));
                if !chosen.is_empty() {
                    self.notes.push(format!("the names of the restored child tables begin with \"{chosen}\""));
                }
                // The super table gets its final name only when it is complete.
                let temporary = format!("{RESTORING_PREFIX}{:016x}", self.service.context.world.randomness.id());
                self.create_relation(&source, &temporary).await?
            }
            _ => self.create_relation(&source, new_name).await?,
        };

        // The first column of a time series is its key, which is copied separately.
        let first = usize::from(source.is_time_series());
        let columns = self.match_columns((&source, &source.columns[first..]), (&target, &target.columns[first..]))?;
        let keeps_key = columns.iter().any(|(id, column)| *id == ColumnId::SECOND_KEY && column.id == *id);
        if !keeps_key && source.second_key().or(target.second_key()).is_some() {
            fail!(DatatypeMismatch, "\"{}\" has another key than it has in the backup", target.name);
        }
        let tags = self.match_columns((&source, &source.tags), (&target, &target.tags))?;
        let series = if is_child { Series::Named([name.clone()].into()) } else { Series::All };
        Ok(RestoreMapping { source, target, series, columns, tags, child_prefix: prefix })
    }

    /// Creates a relation with the definition of `source`. Its SERIAL columns continue from the values in the backup.
    async fn create_relation(&mut self, source: &Relation, name: &str) -> Result<Arc<Relation>> {
        let position = |id: &ColumnId| u16::try_from(source.columns.iter().position(|column| column.id == *id)?).ok();
        let change = if source.is_time_series() || (source.properties.is_empty() && !name.contains('.')) {
            CatalogChange::CreateRelation {
                database: self.database.id,
                name: name.to_owned(),
                kind: source.kind,
                columns: source.columns.clone(),
                tags: source.tags.clone(),
                primary_key: source.primary_key.iter().filter_map(position).collect(),
                comment: source.comment.clone(),
                if_not_exists: false,
            }
        } else {
            let mut table = self.copy_definition(source, name);
            for (sequence, column) in
                self.column_sequences(source).iter().filter(|(sequence, _)| sequence.is_standalone())
            {
                table.adopt_sequence(column, sequence);
            }
            let edit = RelationEdit { relations: vec![table], ..RelationEdit::default() };
            CatalogChange::PutRelations { database: self.database.id, edit }
        };
        let CatalogOutcome::Relation(suid) = self.service.changes.define(change).await? else {
            return Err(Error::internal("CREATE TABLE did not return a relation"));
        };

        // From here on, a failure or a cancellation drops the new table.
        let changes = Arc::clone(&self.service.changes);
        self.undo = Some(Box::pin(async move { changes.define(CatalogChange::DropRelation { suid }).await.map(drop) }));
        self.restore_properties(source, suid).await?;
        let Some(target) = self.service.context.catalog().relation(suid).map(|(_, relation)| Arc::clone(relation))
        else {
            fail!(SerializationFailure, "table \"{name}\" was dropped during the restore");
        };

        self.restore_privileges(source, &target).await?;
        self.restore_functions(source).await?;

        let restored = self.column_sequences(source);
        for column in source.columns.iter().filter(|column| restored.iter().all(|(_, name)| *name != column.name)) {
            if column.default.as_ref().is_some_and(|default| default.contains("nextval(")) {
                self.notes
                    .push(format!("the default of \"{}\" uses a shared sequence, which was not restored", column.name));
            }
        }

        // Let the sequences continue from their values in the backup.
        let counters = Counter::load_all(&self.slice.numbers.serials);
        for (sequence, name) in self.column_sequences(source) {
            let Some(column) = target.column(&name).map(|column| column.id) else { continue };
            let take_from = |floor| CatalogChange::TakeSerials { suid, column, floor, count: 0 };
            let change = match counters.get(&sequence.key()) {
                Some(counter) if counter.epoch == 0 && !counter.is_descending => {
                    take_from(counter.last.saturating_add(1))
                }
                Some(counter) => CatalogChange::ChangeCounter { suid, column, change: CounterChange::Set(*counter) },
                // With a counter, an unused sequence continues above the stored values, as that of an old table does.
                None if sequence.options.increment == 1 => take_from(sequence.options.start),
                None => continue,
            };
            self.service.changes.define(change).await?;
        }
        Ok(target)
    }

    /// Gives a new table the sent names of `source`, and its marks for final windows and for an old table.
    async fn restore_properties(&mut self, source: &Relation, suid: model::Suid) -> Result<()> {
        let catalog = self.service.context.catalog();
        let Some((_, created)) = catalog.relation(suid) else { return Ok(()) };
        let mut table = Relation::clone(created);
        table.copy_series_properties(source);
        self.keep_old(source, &mut table);
        if table == **created {
            return Ok(());
        }
        self.service.changes.define(CatalogChange::put_relation(self.database.id, table)).await.map(drop)
    }

    /// Makes `copy` old if `source` is, unless its database makes it so.
    fn keep_old(&self, source: &Relation, copy: &mut Relation) {
        let was_old = source.created_ms < self.old_before_ms || source.properties.contains(&Property::Old);
        if was_old && self.service.context.catalog().old_before_ms(self.database.id) != i64::MAX {
            copy.replace_property(Property::Old);
        }
    }

    /// Creates the functions that the definition of `source` calls, unless they exist.
    async fn restore_functions(&mut self, source: &Relation) -> Result<()> {
        for saved in self.slice.database.list_needed_functions(source) {
            let name = saved.defined_name();
            if let Some(current) = self.database.relations.get(&saved.name) {
                if current.function() != saved.function() {
                    self.notes
                        .push(format!("the table uses the present function \"{name}\", which differs from the backup"));
                }
                continue;
            }
            let mut record = self.copy_definition(saved, &saved.name);
            self.keep_old(saved, &mut record);
            match self.service.changes.define(CatalogChange::put_relation(self.database.id, record)).await {
                Ok(CatalogOutcome::Relation(suid)) => {
                    self.restore_privileges(saved, &Relation { suid, ..Relation::clone(saved) }).await?;
                    self.notes.push(format!("restored function \"{name}\", which the table needs"));
                }
                Ok(_) => return Err(Error::internal("CREATE FUNCTION did not return a relation")),
                Err(error) => self.notes.push(format!(
                    "{WARNING_PREFIX}the table needs function \"{name}\", which was not restored: {error}"
                )),
            }
        }
        Ok(())
    }

    /// Gives `target` its owner and grants. This precedes the rows, because a condition narrows grants on the database.
    async fn restore_privileges(&mut self, source: &Relation, target: &Relation) -> Result<()> {
        let before = self.service.context.catalog();
        let (changes, named) = access::table_changes(&before, &self.access, source, (self.database.id, target));
        self.finer.check_grants(target, &changes)?;
        if !changes.is_empty() {
            self.service.changes.define(CatalogChange::Access(changes)).await?;
        }
        self.notes.extend(access::describe_missing_roles(&self.service.context.catalog(), &named));
        Ok(())
    }

    /// Returns the sequences that are restored as part of `source`, each with the name of its column: those of SERIAL
    /// and identity columns, and standalone ones that a column owns and has as its whole default.
    fn column_sequences(&self, source: &Relation) -> Vec<(Sequence, String)> {
        let database = &self.slice.database;
        let with_column = |sequence: &Sequence| {
            let (_, column) = database.sequence_owner(sequence)?;
            let is_default = column.default == Some(serial_default(&sequence_reference(&sequence.name)));
            (is_default || !sequence.is_standalone()).then(|| (sequence.clone(), column.name.clone()))
        };
        database.sequences_owned_by(source).filter_map(with_column).collect()
    }

    /// Returns the definition of a new plain table with the columns, indexes and checks of `source`. Foreign keys are
    /// left out, because the referenced rows may have changed since the backup.
    fn copy_definition(&mut self, source: &Relation, name: &str) -> Relation {
        let mut copy = Relation { suid: model::Suid::NEW, name: name.to_owned(), ..source.clone() };
        self.notes.extend(source.foreign_keys().map(|key| format!("skipped foreign key \"{}\"", key.name)));
        copy.properties.retain(|property| !matches!(property, Property::ForeignKey(_) | Property::HiddenColumn(_)));
        self.bind_enums(&mut copy);
        let taken: std::collections::BTreeSet<String> = self
            .database
            .relations
            .values()
            .flat_map(|relation| relation.all_indexes())
            .map(|index| index.name)
            .collect();
        for property in &mut copy.properties {
            match property {
                Property::Series(series) => *series = self.database.choose_series(name, source.placement()),
                Property::Hypertable(hypertable) => {
                    for (kind, policy) in
                        [("retention", &mut hypertable.retention), ("refresh", &mut hypertable.refresh)]
                    {
                        self.notes.extend(
                            policy
                                .take()
                                .map(|_| format!("skipped the {kind} policy, which would delete restored rows")),
                        );
                    }
                }
                Property::Index(index) => {
                    let mut names =
                        (0..u32::MAX).map(|n| if n == 0 { index.name.clone() } else { format!("{}{n}", index.name) });
                    index.name = names.find(|name| !taken.contains(name)).unwrap_or_default();
                }
                _ => {}
            }
        }
        copy
    }

    /// Gives each enum column the type in the destination database, or makes it text if none has all its labels.
    fn bind_enums(&mut self, table: &mut Relation) {
        table.properties.retain_mut(|property| {
            let Property::EnumColumn((_, saved)) = property else { return true };
            let current = self.database.relations.get_by_series(&saved.series).and_then(|record| record.enum_type());
            let Some(current) =
                current.filter(|enum_type| saved.labels.iter().all(|label| enum_type.labels.contains(label)))
            else {
                self.notes
                    .push(format!("restored a column as text, because enum \"{}\" is missing or differs", saved.name));
                return false;
            };
            *saved = current;
            true
        });
    }

    /// Pairs each backed-up column or tag with the destination table's column that receives its values. They can
    /// differ, because an existing super table may have been altered since the backup. Skips dropped columns, and fails
    /// on an incompatible type.
    fn match_columns(
        &mut self,
        (source, old): (&Relation, &[Column]),
        (target, new): (&Relation, &[Column]),
    ) -> Result<Vec<(ColumnId, Column)>> {
        let precision = self.database.options.precision;
        let mut matched = Vec::new();
        // If this is still the same relation, match by id, because a column keeps its id when it is renamed.
        let is_same_relation = source.created_ms == target.created_ms;
        for column in old {
            let is_match = |current: &&Column| {
                if is_same_relation { current.id == column.id } else { current.name == column.name }
            };
            let Some(current) = new.iter().find(is_match) else {
                self.notes.push(format!("skipped column \"{}\", which \"{}\" no longer has", column.name, target.name));
                continue;
            };

            let old_type = column.data_type;
            let new_type = current.data_type;
            if target.is_widened()
                && target.columns.contains(current)
                && current.id != ColumnId::SECOND_KEY
                && old_type.widens_to(new_type)
            {
                matched.push((column.id, Column { data_type: old_type, ..current.clone() }));
                continue;
            }

            if old_type.name() != new_type.name()
                || old_type.query_arrow(precision) != new_type.query_arrow(precision)
                || old_type.length_limit() > new_type.length_limit()
            {
                return Err(error!(
                    DatatypeMismatch,
                    "column \"{}\" of \"{}\" is {old_type} in the backup, but is now {new_type}",
                    current.name,
                    target.name
                )
                .with_hint("Restore the table into another database: RESTORE TABLE … AS database.table"));
            }
            matched.push((column.id, current.clone()));
        }
        Ok(matched)
    }

    fn new_name(&self, mapping: &RestoreMapping, old: &str) -> String {
        if !mapping.target.is_time_series() {
            return mapping.target.series().to_owned();
        }
        mapping.child_prefix.as_ref().map_or_else(|| self.table.new_name.clone(), |prefix| format!("{prefix}{old}"))
    }

    /// Recreates the backed-up child tables of `vnode` in the destination database, with their tags and comments. This
    /// includes tables without rows.
    async fn copy_children(&mut self, mapping: &RestoreMapping, vnode: &Arc<Vnode>) -> Result<()> {
        let database = self.database.id;
        let suid = mapping.target.suid;
        let relation = Arc::clone(&mapping.source);
        let precision = self.slice.database.options.precision;
        let request =
            TagsRequest { relation, precision, tags: Vec::new(), series: mapping.series.clone(), bare: false };
        let scanned = Arc::clone(vnode);
        let mut batches = run_disk_io(move || scanned.scan(ScanRequest::Tags(request))).await?;

        while let Some((batch, rest)) = next_batch(&self.worker, batches).await? {
            batches = rest;
            let names: Vec<String> = batch.column(1).as_string::<i32>().iter().flatten().map(str::to_owned).collect();
            let describe = |child: SeriesInfo| {
                let value =
                    |old: &ColumnId| child.tags.iter().find(|(id, _)| id == old).map(|(_, value)| value.clone());
                let mut tags: Vec<_> =
                    mapping.tags.iter().filter_map(|(old, new)| Some((new.id, value(old)?))).collect();
                let is_kept = |id| matches!(id, ChildTable::COMMENT_TAG | final_window::TAG);
                tags.extend(child.tags.iter().filter(|(id, _)| is_kept(*id)).cloned());
                tags.sort_by_key(|(id, _)| *id);
                self.finer.convert_tags(&mapping.target, &mut tags);
                NewTable { name: self.new_name(mapping, &child.name), tags }
            };
            let tables: Vec<NewTable> = vnode
                .lookup(&names)
                .map_err(crate::vgroup::halt_to_error)?
                .into_iter()
                .flatten()
                .map(describe)
                .collect();

            for old in &names {
                // Only the child's own name may have dots, not a prefix or a new name.
                let (old, new) = (old.as_str(), self.new_name(mapping, old.as_str()));
                check_table_name(&new.replacen(old, &old.replace('.', "_"), 1))?;
            }

            let created = write_changes(
                &self.service.links,
                database,
                vec![Change::CreateTables { suid, tables, if_not_exists: false }],
            );
            created.await.map_err(|error| match error.state() {
                SqlState::DuplicateTable if mapping.child_prefix.is_some() => {
                    let is_unfinished = |relation: &&Arc<Relation>| {
                        relation.name.starts_with(RESTORING_PREFIX) && relation.suid != suid
                    };
                    error.with_hint(match self.database.relations.values().find(is_unfinished) {
                        Some(other) => format!(
                            "Another RESTORE TABLE is unfinished. If it was interrupted, run DROP STABLE {} and retry",
                            other.name
                        ),
                        None => "WITH (CHILD_PREFIX = '…') gives the child tables other names".to_owned(),
                    })
                }
                _ => error,
            })?;
        }

        // Without a new relation to drop, the only thing to undo is the child table that joined an existing super
        // table.
        if self.undo.is_none() {
            let links = Arc::clone(&self.service.links);
            let names = vec![self.table.new_name.clone()];
            let undo = async move { write_changes(&links, database, vec![Change::DropTables { suid, names }]).await };
            self.undo = Some(Box::pin(undo));
        }
        Ok(())
    }

    /// Copies the table's rows from a restored vnode. Returns the number of rows, and how many of them are now older
    /// than KEEP. Like RESTORE DATABASE, it fails if one is more than a day older.
    async fn copy_rows(&mut self, mapping: &RestoreMapping, vnode: &Arc<Vnode>) -> Result<(usize, usize)> {
        let source = &mapping.source;
        let database = self.database.id;
        let columns = mapping.columns.iter().map(|(id, _)| Output::Column(*id));
        // Skip rows that had already expired at the restore time. They may still be in the files.
        let min = self.slice.database.options.retention_cutoff(self.reached_ms);
        let request = RowsRequest {
            relation: Arc::clone(source),
            precision: self.slice.database.options.precision,
            output: [Output::TableName, Output::Column(ColumnId::KEY)].into_iter().chain(columns).collect(),
            series: mapping.series.clone(),
            range: if source.is_time_series() { TimeRange { min, ..TimeRange::ALL } } else { TimeRange::ALL },
            filters: Vec::new(),
            conditions: Vec::new(),
            order: Order::SeriesTime,
            limit: None,
            overlay: Vec::new(),
            cachemodel: CacheModel::None,
        };

        let floor = self.service.context.catalog().retention_cutoff(
            &self.database,
            mapping.target.suid,
            self.service.context.wall_clock_ms(),
        );

        let oldest_allowed = self.database.options.retention_cutoff(self.service.context.wall_clock_ms() - DAY_MS);

        let scanned = Arc::clone(vnode);
        let mut batches = run_disk_io(move || scanned.scan(ScanRequest::Rows(request))).await?;
        let mut changes = Vec::new();
        let mut bytes = 0;
        let mut count = 0;
        let mut expired = 0;

        while let Some((batch, rest)) = next_batch(&self.worker, batches).await? {
            batches = rest;
            if batch.num_rows() == 0 {
                continue;
            }
            let rows = self.row_batch(mapping, &batch)?;
            if let Keys::Given(ticks) = &rows.keys {
                if ticks.iter().any(|tick| *tick < oldest_allowed) {
                    let name = &self.database.name;
                    return Err(error!(
                        InvalidParameterValue,
                        "some rows are older than the KEEP of database \"{name}\" allows"
                    )
                    .with_hint("Raise its KEEP, or restore the table into another database"));
                }
                expired += ticks.iter().filter(|tick| **tick < floor).count();
            }
            bytes += rows.bytes();
            count += rows.rows();
            changes.push(Change::Rows(rows));
            if bytes >= WRITE_BYTES {
                write_changes(&self.service.links, database, std::mem::take(&mut changes)).await?;
                bytes = 0;
            }
        }
        if !changes.is_empty() {
            write_changes(&self.service.links, database, changes).await?;
        }
        Ok((count, expired))
    }

    /// Converts a scanned batch into rows to write. The batch holds the table name, the key and the columns, ordered by
    /// table.
    fn row_batch(&self, mapping: &RestoreMapping, batch: &RecordBatch) -> Result<RowBatch> {
        let mut tables = Vec::new();
        let mut ordinals = Vec::with_capacity(batch.num_rows());
        let mut last = None;
        for name in batch.column(0).as_string::<i32>().iter().flatten() {
            if last.replace(name) != Some(name) {
                tables.push(TableRef { name: self.new_name(mapping, name).into(), create: None });
            }
            ordinals.push(tables.len() as u32 - 1);
        }
        if tables.len() == 1 {
            ordinals.clear();
        }
        let keys = if mapping.target.is_time_series() {
            let ticks = arrow::compute::cast(batch.column(1), &Arrow::Int64).map_err(Error::internal)?;
            Keys::Given(ticks.as_primitive::<Int64Type>().values().iter().map(|key| self.finer.convert(*key)).collect())
        } else {
            Keys::Assigned(batch.num_rows())
        };
        let column = |((_, column), values): (&(ColumnId, Column), &ArrayRef)| {
            let values = self.finer.convert_column(column, values)?;
            Ok(WriteColumn { id: column.id, data_type: column.data_type, values, absent: None })
        };
        let columns = mapping.columns.iter().zip(&batch.columns()[2..]).map(column).collect::<Result<_>>()?;
        Ok(RowBatch { suid: mapping.target.suid, version: mapping.target.version, tables, ordinals, keys, columns })
    }
}
