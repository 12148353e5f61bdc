//! Runs BACKUP TABLE from the dnode that received it.
//!
//! Data files and logs mix the rows of all tables. So each vgroup's leader writes new files with only the selected
//! ones, and uploads those whose content has changed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use archive::{
    Archive, BackupRank, BlobIndex, Chunking, ConsistentPoint, ListedBackup, Manifest, RunBackup, TableBackup,
    VgroupBackup, backup_id,
};
use model::catalog::Database;
use model::recovery::backup::BackupOptions;
use model::schema::Table;
use model::write::Tables;
use model::{DatabaseId, Result, Suid, VgroupId, error};
use storage::vnode::ExportedRun;

use super::BackupService;
use super::coordinator::{describe_definitions, report_size};
use super::upload::find_stored_runs;
use crate::peers::recovery::{RecoveryTask, TableUpload, TaskResponse};
use crate::routing::find_database;
use crate::tasks::{not_leader_error, unexpected_report};
use crate::vgroup::cold_access::run_transfer;
use crate::vnodes::files::run_disk_io;

type TableNames = BTreeMap<DatabaseId, BTreeSet<String>>;

/// Removes the lease of a backup whose statement is cancelled.
struct LeaseGuard(Option<(Archive, String)>);

impl Drop for LeaseGuard {
    fn drop(&mut self) {
        if let Some(((archive, id), runtime)) = self.0.take().zip(tokio::runtime::Handle::try_current().ok()) {
            runtime.spawn(async move { archive.abandon_backup(&id).await });
        }
    }
}

impl BackupService {
    /// Backs up tables, and returns the notices for the client.
    pub(crate) async fn back_up_tables(&self, names: TableNames, options: BackupOptions) -> Result<Vec<String>> {
        self.router.refresh().await?;
        self.stores.open_writable_store(&options.url).await?;
        let archive = self.stores.open_backup_store(&options.url).await?;
        let id = backup_id(self.context.wall_clock_ms(), self.context.world.randomness.id());
        let mut guard = LeaseGuard(Some((archive.clone(), id.clone())));
        archive.begin_backup(&id, self.context.wall_clock_ms()).await?;
        let options = BackupOptions { url: archive.url().to_owned(), ..options };
        let manifest = tokio::select! {
            biased;
            manifest = self.write_table_backup(&archive, &id, names, options) => manifest,
            never = self.keep_lease_alive(&archive, &id) => never,
        };
        archive.abandon_backup(&id).await;
        guard.0.take();
        Ok(vec![report_size(&manifest?)])
    }

    async fn write_table_backup(
        &self,
        archive: &Archive,
        id: &str,
        names: TableNames,
        options: BackupOptions,
    ) -> Result<Manifest> {
        let began_ms = self.tasks.clock.archive_time_ms() - 1;
        let found = archive.list_backups(Vec::new()).await?;
        let catalog = self.router.refresh().await?;

        let mut tables = Vec::new();
        let mut new_bytes = 0;
        for (database, names) in names {
            let selection = self.select_tables(database, &names).await?;
            let mut parts = Vec::new();
            let before = find_database(&catalog, database)?;
            for &vgroup in &before.vgroups {
                let upload = TableUpload {
                    backup: id.to_owned(),
                    options: options.clone(),
                    tables: selection.clone(),
                    before: list_earlier_runs(&found, archive, &names, vgroup),
                };
                let response = self.tasks.run_on_leader(vgroup, RecoveryTask::UploadTables(vgroup, upload)).await?;
                let TaskResponse::Uploaded(part, bytes) = response else { return Err(unexpected_report(&response)) };
                parts.extend(part);
                new_bytes += bytes;
            }

            // The sequences must be at least as new as the rows.
            let latest = self.router.refresh().await?;
            let before = restrict_to(before, &selection);
            let after = restrict_to(find_database(&latest, database)?, &selection);
            if (before.vgroups, before.relations) != (after.vgroups.clone(), after.relations.clone()) {
                return Err(error!(SerializationFailure, "a table was altered, or a vgroup split, during the backup")
                    .with_hint("Run the statement again"));
            }
            tables.push(TableBackup {
                names,
                saved: archive::DatabaseBackup { parts, ..describe_definitions(&latest, after, false) },
            });
        }

        let rank = BackupRank::after(&found, catalog.cluster_id);
        let ended_ms = self.tasks.clock.archive_time_ms();
        let manifest = Manifest {
            id: id.to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            cluster: catalog.cluster_id,
            index: catalog.index.max(rank.index),
            catalog_index: catalog.index,
            order_ms: ended_ms.max(rank.order_ms),
            whole: false,
            encrypted: archive.is_encrypted(),
            moment: ConsistentPoint { began_ms, ended_ms },
            databases: Vec::new(),
            users: None,
            new_bytes,
            tables,
        };
        archive.finish_backup(manifest).await
    }

    async fn select_tables(&self, database: DatabaseId, names: &BTreeSet<String>) -> Result<BTreeMap<Suid, Tables>> {
        let names = Vec::from_iter(names.clone());
        let mut selection = BTreeMap::new();
        let catalog = self.context.catalog();
        for (table, name) in self.router.lookup(database, &names).await?.into_iter().zip(names) {
            // The lookup does not search schemas.
            let table = find_database(&catalog, database)?.relations.get(&name).cloned().map(Table::Relation).or(table);
            match table.ok_or_else(|| error!(UndefinedTable, "table \"{name}\" does not exist"))? {
                Table::Relation(relation) => drop(selection.insert(relation.suid, Tables::All)),
                Table::Child(child) => {
                    if let Tables::Named(children) =
                        selection.entry(child.parent.suid).or_insert(Tables::Named(Vec::new()))
                    {
                        children.push(name);
                    }
                }
            }
        }
        Ok(selection)
    }

    /// Uploads the selected tables of a vgroup that this dnode leads.
    pub(crate) async fn upload_tables(&self, vgroup: VgroupId, upload: TableUpload) -> Result<TaskResponse> {
        let replica = self.vnodes.require_replica(vgroup)?;
        let archive = self.stores.open_store(&upload.options.url)?;
        replica.read_barrier().await.map_err(not_leader_error)?;
        archive.join_backup(&upload.backup).await?;
        let known = if upload.options.full { BlobIndex::default() } else { archive.list_readable_blobs().await? };
        let mut stored = find_stored_runs(upload.before, &known);
        let folder = self.vnodes.create_scratch_dir(vgroup, "backup")?;
        let mut export =
            run_transfer(&replica.shard, move |vnode| Ok((vnode.export_tables(&folder.0, &upload.tables)?, folder)))
                .await?;
        let throttle = &self.stores.throttle;
        let done_bytes = AtomicU64::new(0);
        let mut runs = Vec::new();
        let meta = archive.put_file(&export.0.meta, Chunking::ContentDefined, &known, throttle, &done_bytes).await?;
        while let Some((ExportedRun { file, rows, times }, rest)) =
            run_transfer(&replica.shard, |_| Ok(export.0.next_run()?.map(|run| (run, export)))).await?
        {
            export = rest;
            let blobs = match file.origin.as_ref().and_then(|origin| stored.remove(origin)) {
                Some(blobs) => blobs,
                None => archive.put_file(&file.path, Chunking::ContentDefined, &known, throttle, &done_bytes).await?,
            };
            runs.push(RunBackup { pieces: blobs, origin: file.origin, rows, times });
            run_disk_io(move || Ok(std::fs::remove_file(file.path).ok())).await?;
        }
        let part = VgroupBackup { vgroup, dnode: self.context.dnode(), meta, runs, log: Vec::new() };
        Ok(TaskResponse::Uploaded(vec![part], known.uploaded_bytes()))
    }
}

/// Returns a database with only the selected relations, the sequences that they own and the functions that they call.
fn restrict_to(database: &Arc<Database>, selection: &BTreeMap<Suid, Tables>) -> Database {
    let tables = selection.keys().filter_map(|suid| database.relations.get_by_suid(*suid));
    let mut needed: BTreeSet<Suid> = selection.keys().copied().collect();
    for table in tables {
        needed.extend(database.sequences_owned_by(table).map(|sequence| sequence.key().0));
        needed.extend(database.list_needed_functions(table).iter().map(|record| record.suid));
    }
    let mut part = Database { views: BTreeMap::new(), ..Database::clone(database) };
    part.relations.retain(|_, relation| needed.contains(&relation.suid));
    part
}

/// Returns a vgroup's files in the last backup of the same tables.
fn list_earlier_runs(
    found: &[ListedBackup],
    archive: &Archive,
    names: &BTreeSet<String>,
    vgroup: VgroupId,
) -> Vec<RunBackup> {
    let manifests =
        found.iter().filter_map(ListedBackup::complete).filter(|manifest| manifest.encrypted == archive.is_encrypted());
    let same = manifests.flat_map(|manifest| &manifest.tables).filter(|tables| tables.names == *names);
    same.flat_map(|tables| &tables.saved.parts)
        .rfind(|part| part.vgroup == vgroup)
        .map(|part| part.runs.clone())
        .unwrap_or_default()
}
