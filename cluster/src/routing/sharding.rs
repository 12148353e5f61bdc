//! Splits a write into one shard batch per vgroup. A shard batch is a list of steps, which
//! [`crate::vgroup::entry_batch`] then splits into log entries.

use std::collections::BTreeMap;

use model::catalog::{Catalog, Database, Vgroup};
use model::chunk::ChunkLayout;
use model::command::{Chunk, Operation, TableCreation, Target};
use model::schema::RelationKind;
use model::second_key::SecondKey;
use model::shard::ShardDivider;
use model::types::widening::has_inexact_integer;
use model::write::{Change, Keys, NewTable, RowBatch, TableRef, Tables, WriteBatch};
use model::{Name, Result, Sid, Suid, VgroupId, fail};

use crate::vgroup::entry_batch::{BatchStep, EntryBatch};

/// Splits a write by the vgroups that store its tables. Returns each vgroup's operations in their original order.
pub(super) fn split_by_vgroup(catalog: &Catalog, batch: WriteBatch) -> Result<BTreeMap<VgroupId, Vec<BatchStep>>> {
    let Some(database) = catalog.database_by_id(batch.database) else {
        fail!(InvalidCatalogName, "database {} does not exist", batch.database);
    };
    let hash_ends = database.vgroups.iter().map(|id| (catalog.vgroups[id].hash_end, *id)).collect();
    let mut router = ShardRouter { database, hash_ends, steps: BTreeMap::new(), fence: None };
    for change in batch.changes {
        router.add(change)?;
    }
    Ok(router.steps)
}

/// Splits an entry batch that was meant for the vgroup `old` among the vgroups that now cover its hash range.
pub(super) fn reroute_batch(
    catalog: &Catalog,
    old: &Vgroup,
    part: &EntryBatch,
) -> Result<BTreeMap<VgroupId, Vec<BatchStep>>> {
    let Some(database) = catalog.database_by_id(part.database) else {
        fail!(InvalidCatalogName, "database {} does not exist", part.database);
    };
    let is_in_old_range = |vgroup: &&Vgroup| old.hash_begin <= vgroup.hash_begin && vgroup.hash_end <= old.hash_end;
    let successors = database.vgroups.iter().map(|id| &catalog.vgroups[id]).filter(is_in_old_range);
    let hash_ends = successors.map(|vgroup| (vgroup.hash_end, vgroup.id)).collect();
    let mut router = ShardRouter { database, hash_ends, steps: BTreeMap::new(), fence: None };
    for change in batch_to_changes(part)? {
        router.add(change)?;
    }
    Ok(router.steps)
}

/// Converts an entry batch back into changes, which can be routed again.
pub(super) fn batch_to_changes(part: &EntryBatch) -> Result<Vec<Change>> {
    // Encode and decode the batch, so that its columns contain only its own rows.
    let steps = EntryBatch::decode(&part.encode()).map_err(model::Error::internal)?.steps;
    steps.into_iter().filter(|step| !matches!(step.operation, Operation::Layout(_))).map(step_to_change).collect()
}

/// Refuses rows that were staged or backed up before a column became DOUBLE, if that would round their integers.
pub(super) fn check_widened_columns(catalog: &Catalog, batch: &WriteBatch) -> Result<()> {
    for change in &batch.changes {
        let Change::Rows(rows) = change else { continue };
        let table =
            catalog.database_by_id(batch.database).and_then(|database| database.relations.get_by_suid(rows.suid));
        let Some(table) = table.filter(|table| table.is_widened()) else { continue };
        for written in rows.columns.iter().filter(|written| has_inexact_integer(&written.present_values())) {
            if let Some(column) = table.column_by_id(written.id)
                && written.data_type.may_round_as(column.data_type)
            {
                model::fail!(
                    DatatypeMismatch,
                    "column \"{}\" has become DOUBLE, which would round a value",
                    column.name
                );
            }
        }
    }
    Ok(())
}

/// Precedes the first insert into each hypertable with its layout, because applying an entry must not read the catalog.
pub(super) fn add_layouts(catalog: &Catalog, mut steps: Vec<BatchStep>) -> Vec<BatchStep> {
    let mut first_inserts = BTreeMap::new();
    for (at, step) in steps.iter().enumerate() {
        if let Operation::Write(Chunk { suid, keys: Keys::Assigned(_), .. }) = step.operation {
            first_inserts.entry(suid).or_insert(at);
        }
    }
    if let Some(&first) = first_inserts.values().min() {
        let layouts = first_inserts.keys().filter_map(|suid| choose_layout(catalog, *suid));
        steps.splice(first..first, layouts.map(|layout| BatchStep::new(Operation::Layout(layout), Vec::new())));
    }
    steps
}

fn choose_layout(catalog: &Catalog, suid: Suid) -> Option<ChunkLayout> {
    let (database, table) = catalog.relation(suid)?;
    let layout = ChunkLayout::for_table(table, database.options.precision);
    // With `return(n)`, every plain table has chunks of 2^n rows.
    fail::fail_point!("chunks.small", |bits: Option<String>| {
        let ordinary = ChunkLayout {
            suid,
            time: model::ColumnId::KEY,
            width: None,
            segments: Vec::new(),
            number_bits: 0,
            rows_min: 0,
            uses_chunk_zero: false,
        };
        Some(ChunkLayout { rows_min: 3, number_bits: bits?.parse().ok()?, ..layout.clone().unwrap_or(ordinary) })
    });
    layout.map(|layout| if cfg!(test) { ChunkLayout { rows_min: 2, ..layout } } else { layout })
}

fn into_strings(names: Vec<Name>) -> Vec<String> {
    names.into_iter().map(String::from).collect()
}

/// Converts an operation that was routed to one vgroup back into a [`Change`], so that it can be routed again after a
/// vgroup split.
fn step_to_change(step: BatchStep) -> Result<Change> {
    let BatchStep { operation, names, selection: _ } = step;
    Ok(match operation {
        Operation::Write(chunk) => {
            let table = |(name, target): (Name, Target)| match target {
                Target::Create(creation) => TableRef { name, create: Some(creation.tags) },
                Target::Existing { .. } => TableRef { name, create: None },
            };
            Change::Rows(RowBatch {
                suid: chunk.suid,
                version: chunk.version,
                tables: names.into_iter().zip(chunk.targets).map(table).collect(),
                ordinals: chunk.ordinals,
                keys: chunk.keys,
                columns: chunk.columns,
            })
        }
        Operation::CreateTables { suid, tables, if_not_exists } => {
            let tables =
                tables.into_iter().map(|table| NewTable { name: table.name.into(), tags: table.tags }).collect();
            Change::CreateTables { suid, tables, if_not_exists }
        }
        Operation::DropTables { suid, names } => Change::DropTables { suid, names },
        Operation::DropRelation { suid } => Change::DropRelation { suid },
        Operation::SetTags { suid, name, values } => Change::SetTags { suid, name, values },
        Operation::DeleteRange { suid, range, .. } => {
            let tables = if names.is_empty() { Tables::All } else { Tables::Named(into_strings(names)) };
            Change::DeleteRange { suid, tables, range }
        }
        Operation::DeleteKeys { suid, sids, keys, second_keys, .. } => Change::DeleteKeys {
            suid,
            ordinals: sids.into_iter().map(|sid| sid.0).collect(),
            names: into_strings(names),
            keys,
            second_keys,
        },
        Operation::Watch(operation) => Change::Watch(operation),
        Operation::ReaderAck(_)
        | Operation::Cold(_)
        | Operation::Layout(_)
        | Operation::SourcePosition(_)
        | Operation::Replication(_) => {
            fail!(InternalError, "unexpected operation in a client write: {operation:?}")
        }
    })
}

/// Collects the shard batches of one write by routing each change to the vgroups of its tables.
struct ShardRouter<'a> {
    database: &'a Database,
    /// The upper end of each vgroup's range of table name hashes, in ascending order. A binary search finds a table's
    /// vgroup, as in [`Catalog::vgroup_of`].
    hash_ends: Vec<(u32, VgroupId)>,
    steps: BTreeMap<VgroupId, Vec<BatchStep>>,
    /// The check that goes before each vgroup's steps, if a stream's runner is writing.
    fence: Option<BatchStep>,
}

impl ShardRouter<'_> {
    fn add(&mut self, mut change: Change) -> Result<()> {
        // The rows of a sharded table belong to several series, which must be known before they can be routed.
        if let Some(table) = self.database.relations.get_by_suid(change.suid())
            && let Some(mut divider) = ShardDivider::new(table)
        {
            if table.segments().is_empty() {
                fail!(InternalError, "sharded table \"{}\" has no segment columns", table.name);
            }
            divider.divide(&mut change);
        }

        match change {
            Change::Rows(rows) => self.route_rows(rows)?,
            Change::Watch(operation) => self.route_watch(operation),
            Change::CreateTables { suid, tables, if_not_exists } => self.route_creates(suid, tables, if_not_exists)?,
            Change::DropTables { suid, names } => {
                for (vgroup, names) in self.group_by_vgroup(names) {
                    self.push(vgroup, Operation::DropTables { suid, names }, Vec::new());
                }
            }
            Change::DropRelation { suid } => self.broadcast(&Operation::DropRelation { suid }),
            Change::SetTags { suid, name, values } => {
                let vgroup = self.vgroup_of(&name);
                self.push(vgroup, Operation::SetTags { suid, name, values }, Vec::new());
            }
            Change::DeleteRange { suid, tables, range } => {
                let delete = Operation::DeleteRange { suid, sids: None, range, counted: 0 };
                match tables {
                    Tables::All => self.broadcast(&delete),
                    Tables::Named(names) => {
                        for (vgroup, names) in self.group_by_vgroup(names) {
                            self.push(vgroup, delete.clone(), names.into_iter().map(Name::from).collect());
                        }
                    }
                }
            }
            Change::DeleteKeys { suid, ordinals, names, keys, second_keys } => {
                self.route_key_deletes(suid, &ordinals, &names, &keys, second_keys)?
            }
        }
        Ok(())
    }

    fn vgroup_of(&self, name: &str) -> VgroupId {
        let hash = model::hash::table_hash(name);
        self.hash_ends[self.hash_ends.partition_point(|(end, _)| *end < hash)].1
    }

    /// Checks that each row of a table with a composite key has its second key. A vnode has no schema, and would merge
    /// the others.
    fn check_second_keys(&self, rows: &RowBatch) -> Result<()> {
        let Some(table) = self.database.relations.get_by_suid(rows.suid) else { return Ok(()) };
        if let Some(key) = table.second_key()
            && rows.rows() > 0
            && !rows.columns.iter().any(|given| given.id == key.id && given.values.null_count() == 0)
        {
            fail!(
                NotNullViolation,
                "null value in column \"{}\" of relation \"{}\" violates not-null constraint",
                key.name,
                table.name
            );
        }
        Ok(())
    }

    fn push(&mut self, vgroup: VgroupId, operation: Operation, names: Vec<Name>) {
        self.steps_mut(vgroup).push(BatchStep::new(operation, names));
    }

    fn broadcast(&mut self, operation: &Operation) {
        for (_, vgroup) in self.hash_ends.clone() {
            self.push(vgroup, operation.clone(), Vec::new());
        }
    }

    fn group_by_vgroup(&self, names: Vec<String>) -> BTreeMap<VgroupId, Vec<String>> {
        let mut by_vgroup: BTreeMap<VgroupId, Vec<String>> = BTreeMap::new();
        for name in names {
            by_vgroup.entry(self.vgroup_of(&name)).or_default().push(name);
        }
        by_vgroup
    }

    /// Checks that a table called `name` may be created in a vgroup for the relation `suid`. Fails if the catalog has a
    /// view or relation of that name. The exception is `suid` itself, if it is a normal or plain table.
    fn check_name_available(&self, suid: Suid, name: &str) -> Result<()> {
        let relations = &self.database.relations;
        let is_taken = relations.contains_key(name)
            || relations.get_by_series(name).is_some()
            || self.database.views.contains_key(name);
        if is_taken
            && relations
                .get_by_suid(suid)
                .is_none_or(|relation| relation.kind == RelationKind::Super || relation.series() != name)
        {
            fail!(DuplicateTable, "relation \"{name}\" already exists");
        }
        Ok(())
    }

    /// Returns whether `suid` is a normal or plain table. Unlike a super table, it has a fixed set of series,
    /// which are created and dropped with it.
    fn is_single_series(&self, suid: Suid) -> bool {
        let relation = self.database.relations.get_by_suid(suid);
        relation.is_some_and(|relation| relation.kind != RelationKind::Super)
    }

    fn route_creates(&mut self, suid: Suid, tables: Vec<NewTable>, if_not_exists: bool) -> Result<()> {
        let if_not_exists = if_not_exists || self.is_single_series(suid);
        let mut by_vgroup: BTreeMap<VgroupId, Vec<TableCreation>> = BTreeMap::new();
        for NewTable { name, tags } in tables {
            self.check_name_available(suid, &name)?;
            by_vgroup.entry(self.vgroup_of(&name)).or_default().push(TableCreation { name: name.into(), uid: 0, tags });
        }
        for (vgroup, tables) in by_vgroup {
            self.push(vgroup, Operation::CreateTables { suid, tables, if_not_exists }, Vec::new());
        }
        Ok(())
    }

    /// Validates a batch of rows, and adds each row to the steps of its table's vgroup.
    fn route_rows(&mut self, rows: RowBatch) -> Result<()> {
        if rows.rows() == 0 && rows.tables.iter().all(|table| table.create.is_none()) {
            return Ok(());
        }
        let has_all_tables =
            if rows.ordinals.is_empty() { rows.tables.len() == 1 } else { rows.ordinals.len() == rows.rows() };
        if !has_all_tables {
            return Err(model::Error::internal("a row batch does not specify a table for every row"));
        }
        self.check_second_keys(&rows)?;

        let is_single_series = self.is_single_series(rows.suid);
        let mut vgroups = Vec::with_capacity(rows.tables.len());
        for table in &rows.tables {
            if is_single_series || table.create.is_some() {
                self.check_name_available(rows.suid, &table.name)?;
            }
            vgroups.push(self.vgroup_of(&table.name));
        }

        let first = vgroups[0];
        if vgroups.iter().all(|vgroup| *vgroup == first) {
            self.push_rows(first, rows, None, is_single_series);
            return Ok(());
        }
        for (vgroup, part, picked) in partition_rows(rows, &vgroups)? {
            self.push_rows(vgroup, part, Some(picked), is_single_series);
        }
        Ok(())
    }

    /// Adds a write to the steps of `vgroup`. `picked` selects its rows from the column arrays, and the leader fills
    /// in the ids of its tables.
    fn push_rows(&mut self, vgroup: VgroupId, rows: RowBatch, picked: Option<Vec<u32>>, is_single_series: bool) {
        let mut targets = Vec::with_capacity(rows.tables.len());
        let mut names = Vec::with_capacity(rows.tables.len());
        for TableRef { name, create } in rows.tables {
            let create = create.or_else(|| is_single_series.then(Vec::new));
            targets.push(match create {
                Some(tags) => Target::Create(TableCreation { name: name.clone(), uid: 0, tags }.into()),
                None => Target::Existing { uid: 0, sid: Sid(0) },
            });
            names.push(name);
        }

        let chunk = Chunk {
            suid: rows.suid,
            version: rows.version,
            targets,
            ordinals: rows.ordinals,
            keys: rows.keys,
            columns: rows.columns,
        };
        let step = BatchStep { operation: Operation::Write(chunk), names, selection: picked };
        self.steps_mut(vgroup).push(step);
    }

    fn route_key_deletes(
        &mut self,
        suid: Suid,
        ordinals: &[u32],
        names: &[String],
        keys: &[i64],
        second_keys: Vec<SecondKey>,
    ) -> Result<()> {
        if ordinals.len() != keys.len() {
            return Err(model::Error::internal("a delete does not specify a table for every row"));
        }

        type DeletedRows = (Vec<Sid>, Vec<i64>, Vec<SecondKey>);
        let mut by_vgroup: BTreeMap<VgroupId, DeletedRows> = BTreeMap::new();
        let mut second_keys = second_keys.into_iter();
        // After a split, `names` also has tables outside the hash range, to which no row refers.
        let mut vgroups = vec![None; names.len()];
        for (ordinal, key) in ordinals.iter().zip(keys) {
            let at = *ordinal as usize;
            let vgroup = names.get(at).map(|name| *vgroups[at].get_or_insert_with(|| self.vgroup_of(name)));
            let vgroup =
                vgroup.ok_or_else(|| model::Error::internal("a delete has a table index that is out of range"))?;
            let (sids, vgroup_keys, vgroup_second_keys) = by_vgroup.entry(vgroup).or_default();
            sids.push(Sid(*ordinal));
            vgroup_keys.push(*key);
            vgroup_second_keys.extend(second_keys.next());
        }

        for (vgroup, (sids, keys, second_keys)) in by_vgroup {
            self.push(
                vgroup,
                Operation::DeleteKeys { suid, sids, keys, second_keys, counted: 0 },
                names.iter().map(Name::from).collect(),
            );
        }
        Ok(())
    }

    fn route_watch(&mut self, operation: model::watch::WatchOp) {
        let hashes = operation.hashes;
        let step = BatchStep::new(Operation::Watch(operation), Vec::new());
        if step.is_fence() {
            self.fence = Some(step);
            return;
        }
        let [first, last] =
            [hashes.first, hashes.last].map(|hash| self.hash_ends.partition_point(|(end, _)| *end < hash));
        for at in first..self.hash_ends.len().min(last + 1) {
            self.steps_mut(self.hash_ends[at].1).push(step.clone());
        }
    }

    fn steps_mut(&mut self, vgroup: VgroupId) -> &mut Vec<BatchStep> {
        self.steps.entry(vgroup).or_insert_with(|| self.fence.iter().cloned().collect())
    }
}

/// Splits `rows` into one batch per vgroup, ordered by vgroup. `vgroups[i]` is the vgroup of `rows.tables[i]`.
///
/// All batches share the original column arrays. Each batch is therefore returned with the indexes of its own rows in
/// those arrays.
fn partition_rows(rows: RowBatch, vgroups: &[VgroupId]) -> Result<Vec<(VgroupId, RowBatch, Vec<u32>)>> {
    let row_count = u32::try_from(rows.rows()).map_err(|_| model::Error::internal("a batch has 2^32 or more rows"))?;
    let mut distinct_vgroups = vgroups.to_vec();
    distinct_vgroups.sort_unstable();
    distinct_vgroups.dedup();

    // Assign each table to the batch of its vgroup, and give it an index there.
    let mut tables: Vec<Vec<TableRef>> =
        distinct_vgroups.iter().map(|_| Vec::with_capacity(rows.tables.len())).collect();
    let mut place_of = Vec::with_capacity(rows.tables.len());
    let RowBatch { suid, version, tables: all_tables, ordinals, keys, columns } = rows;
    for (table, vgroup) in all_tables.into_iter().zip(vgroups) {
        let part = distinct_vgroups.partition_point(|id| id < vgroup);
        place_of.push((part, tables[part].len() as u32));
        tables[part].push(table);
    }

    // Distribute the rows in the same way, each with the new index of its table.
    let new_row_list = |_: &VgroupId| Vec::<u32>::with_capacity(row_count as usize);
    let mut picked: Vec<Vec<u32>> = distinct_vgroups.iter().map(new_row_list).collect();
    let mut new_ordinals: Vec<Vec<u32>> = distinct_vgroups.iter().map(new_row_list).collect();
    for row in 0..row_count {
        let (part, number) = place_of[ordinals.get(row as usize).map_or(0, |table| *table as usize)];
        picked[part].push(row);
        new_ordinals[part].push(number);
    }

    let parts = distinct_vgroups.into_iter().zip(tables).zip(picked.into_iter().zip(new_ordinals));
    let to_batch = |((vgroup, tables), (picked, new_ordinals)): ((_, Vec<_>), (Vec<u32>, Vec<u32>))| {
        let ordinals = if tables.len() == 1 { Vec::new() } else { new_ordinals };
        let keys = match &keys {
            Keys::Given(keys) => Keys::Given(picked.iter().map(|row| keys[*row as usize]).collect()),
            Keys::Assigned(_) => Keys::Assigned(picked.len()),
        };
        (vgroup, RowBatch { suid, version, tables, ordinals, keys, columns: columns.clone() }, picked)
    };
    Ok(parts.map(to_batch).collect())
}

#[cfg(test)]
mod tests {
    use model::command::Stamp;

    use super::*;
    use crate::vgroup::entry_batch::split_into_entries;
    use crate::vgroup::entry_batch::tests::{rows, step};

    /// Splitting a batch by vgroup with `partition_rows` preserves its rows, also after splitting into entries and
    /// after encoding.
    #[test]
    fn partitioning_by_vgroup_preserves_rows() {
        let whole = step(900, 7);
        let Operation::Write(chunk) = whole.operation.clone() else { panic!("{whole:?}") };
        let batch = RowBatch {
            suid: chunk.suid,
            version: chunk.version,
            tables: whole.names.iter().map(|name| TableRef { name: name.clone(), create: None }).collect(),
            ordinals: chunk.ordinals,
            keys: chunk.keys,
            columns: chunk.columns,
        };
        let vgroups: Vec<VgroupId> = (0..7).map(|table| VgroupId(table % 3)).collect();
        let ends = vec![(u32::MAX, VgroupId(0))];
        let database = Database {
            id: model::DatabaseId(3),
            name: "d".to_owned(),
            options: model::options::DatabaseOptions::default(),
            created_ms: 0,
            relations: Default::default(),
            views: BTreeMap::new(),
            vgroups: Vec::new(),
        };
        let mut router = ShardRouter { database: &database, hash_ends: ends, steps: BTreeMap::new(), fence: None };
        for (vgroup, rows, picked) in partition_rows(batch, &vgroups).expect("covered") {
            router.push_rows(vgroup, rows, Some(picked), false);
        }
        let mut all_rows = Vec::new();
        for (vgroup, steps) in router.steps {
            let here = rows(&split_into_entries(steps.clone(), 1 << 20));
            assert_eq!(rows(&split_into_entries(steps.clone(), 700)), here, "split into entries");
            let part =
                EntryBatch { stamp: Stamp::default(), database: model::DatabaseId(3), epoch: 4, steps, lease: None };
            assert_eq!(rows(&[EntryBatch::decode(&part.encode()).expect("decodes").steps]), here, "after encoding");
            assert!(here.iter().all(|(name, ..)| vgroups[name[1..].parse::<usize>().expect("t…")] == vgroup));
            all_rows.extend(here);
        }
        all_rows.sort_by_key(|(_, key, _)| *key);
        assert_eq!(all_rows, rows(&[vec![whole]]));
    }
}
