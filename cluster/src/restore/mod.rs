//! Runs RESTORE on the dnode that received it. Plans the restore, rejects it if it cannot succeed, starts one
//! transaction per database and waits for them.

pub(crate) mod access;
mod destination;
mod finer_ticks;
mod stalled;
mod table;
mod vnode_builder;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use archive::CatalogVersion;
use archive::{Archive, DatabaseBackup, Lease, ListedBackup, Manifest, RestorePlan, format_time_ms};
use futures::future::join_all;
use model::access::DatabaseAccess;
use model::access::transfer::ClusterAccess;
use model::catalog::User;
use model::catalog::attributes::Attribute;
use model::catalog::conversion::convert_settings;
use model::catalog::presets::{DatabasePresets, Lifetime, SettingValues};
use model::recovery::backup::{RestoreCommand, RestoreOptions, ViewRewriter};
use model::recovery::{DatabaseMetadata, RecoveryChange, Restore};
use model::{Catalog, Result, VgroupId, error};
use tokio::sync::Semaphore;

use crate::backup::check_definition_size;
use crate::backup::progress::ProgressTracker;
use crate::catalog::recovery::is_empty_initial_database;
use crate::changes::ChangeExecutor;
use crate::context::DnodeContext;
use crate::local_storage::LocalStorage;
use crate::object_stores::selection::BaseBackup;
use crate::object_stores::{ObjectStores, selection};
use crate::peers::recovery::{RecoveryTask, TaskResponse};
use crate::replication::links::LinkManager;
use crate::routing::Router;
use crate::tasks::TaskClient;
use crate::vnodes::VnodeManager;
use crate::wal_archive::WalArchiver;
use table::restore_table;

const NO_USERS_NOTICE: &str = "users were not restored because the object store is not encrypted: run CREATE USER";

/// Returns whether a restore of the cluster includes this database. An unused `postgres` database is skipped, because
/// every cluster has its own.
pub(crate) fn should_restore(base: &DatabaseBackup) -> bool {
    base.link.is_some() || !is_empty_initial_database(&base.slice.database)
}

/// Returns the catalog change that starts a restore. `plan` says which backup and archive segments to use, and `name`
/// is the new database's name.
pub(crate) fn restore_change(
    plan: &RestorePlan,
    name: &str,
    options: &RestoreOptions,
    follow: bool,
) -> Result<RecoveryChange> {
    let mut slice = plan.metadata();
    name.clone_into(&mut slice.database.name);
    restore_change_for_slice(plan, slice, plan.access().database, options, follow)
}

/// Renames a restored database, including the references in its views. Returns a notice for each view that could not be
/// rewritten.
fn rename_restored_database(slice: &mut DatabaseMetadata, new: &str, rewriter: Option<ViewRewriter>) -> Vec<String> {
    let old = std::mem::replace(&mut slice.database.name, new.to_owned());
    let mut notes = Vec::new();
    let is_also_schema = slice.database.schema(&old).is_some();
    for (_, name, query) in slice.database.view_queries_mut().filter(|_| old != new) {
        match rewriter.and_then(|rewriter| rewriter.0(query, &old, new, is_also_schema).ok()) {
            Some(rewritten) => *query = rewritten,
            None => notes.push(format!("view \"{name}\" may still read database \"{old}\": define it again")),
        }
    }
    notes
}

fn restore_change_for_slice(
    plan: &RestorePlan,
    slice: DatabaseMetadata,
    mut access: Arc<DatabaseAccess>,
    options: &RestoreOptions,
    follow: bool,
) -> Result<RecoveryChange> {
    check_definition_size(&slice)?;
    // A standby is converted at its promotion.
    if !follow && !plan.access().cluster.is_strict() {
        Arc::make_mut(&mut access).grant_schemas(&slice.database);
    }
    let options = options.clone();
    let point = plan.point();
    let follow = follow.then(|| plan.replay_state());
    let presets = presets_to_restore(plan.presets().database, &options);
    let restore = Box::new(Restore { options, point, slice, follow, suids: BTreeMap::new(), built: BTreeMap::new() });
    Ok(RecoveryChange::RestoreWithAccess(restore, presets, access))
}

/// Returns the database settings from the backup that should be restored. A KEEP in the RESTORE statement applies to
/// all rows. If there is one, the super tables' own KEEP settings are left out. A REPLICA in it is final.
pub(crate) fn presets_to_restore(mut presets: DatabasePresets, options: &RestoreOptions) -> DatabasePresets {
    presets.lifetimes.retain(|_, lifetime| options.keep_minutes.is_none() || matches!(lifetime, Lifetime::Ttl(_)));
    presets.settings.retain(|name, _| options.replica.is_none() || name != Attribute::AwaitsReplicas.key());
    presets
}

/// Applies `changes` to a copy of the catalog, so that an error is found before any of them is made.
fn dry_run_changes<'a>(catalog: &Catalog, changes: impl IntoIterator<Item = &'a RecoveryChange>) -> Result<()> {
    let apply = |catalog, change: &RecoveryChange| Ok(crate::catalog::apply(&catalog, &change.clone().into(), 0)?.0);
    changes.into_iter().try_fold(catalog.clone(), apply).map(drop)
}

/// Rejects a restore whose oldest rows are by now more than a day past the database's KEEP, because retention would
/// delete them right after the restore.
fn check_keep(plan: &RestorePlan, now_ms: i64) -> Result<()> {
    const DAY_MS: i64 = 86_400_000;
    let database = plan.metadata().database;
    let oldest = plan.oldest_tick();
    if oldest >= database.options.retention_cutoff(now_ms - DAY_MS) {
        return Ok(());
    }
    let days = (now_ms - oldest / (database.options.precision.ticks_per_second() / 1_000)) / DAY_MS + 2;
    Err(error!(InvalidParameterValue, "some rows of database \"{}\" are now older than its KEEP allows", database.name)
        .with_hint(format!("Use WITH (KEEP = {days}d) to restore all rows, or a shorter KEEP to discard the oldest")))
}

/// Rejects a restore plan that ends before the requested time or at a damaged segment. If the user chose to skip
/// damage, returns a notice about the lost data instead.
fn check_plan_end(plan: &RestorePlan, base: &DatabaseBackup, command: &RestoreCommand) -> Result<Option<String>> {
    let name = base.name();
    let end = format_time_ms(plan.reached_ms());
    if let Some(error) = &plan.damage {
        let lost = format!("the writes to database \"{name}\" after {end}");
        if command.options.skip_damaged {
            return Ok(Some(format!("skipped damaged data in the object store: {lost}")));
        }
        return Err(error
            .clone()
            .with_detail(format!("The damage affects {lost}."))
            .with_hint("Use WITH (DAMAGED = 'skip') to restore up to that time"));
    }
    let Some(target_ms) = command.time_ms.filter(|target_ms| *target_ms > plan.reached_ms()) else { return Ok(None) };
    let why = match base.link {
        None => format!("The latest earlier backup was taken at {end}, and has no WAL archive."),
        Some(_) if plan.is_dropped() => format!("The database was dropped just after {end}."),
        Some(_) => format!("The WAL archive ends at {end}, or has a gap that starts there."),
    };
    Err(error!(
        InvalidParameterValue,
        "the object store does not have database \"{name}\" as of {}",
        format_time_ms(target_ms)
    )
    .with_detail(why)
    .with_hint("SHOW BACKUPS FROM 'url' lists the restorable times. Omit TO TIMESTAMP to restore the latest"))
}

/// Returns the notice that states the time, backup and cluster that a database or table is restored from.
fn describe_origin(name: &str, manifest: &Manifest, plan: &RestorePlan) -> String {
    let Manifest { id, cluster, .. } = manifest;
    format!(
        "database \"{name}\" as of {}, from backup {id} of cluster {cluster:016x}",
        format_time_ms(plan.reached_ms())
    )
}

/// The catalog changes of a RESTORE DATABASE or RESTORE CLUSTER, all computed before any is applied.
#[derive(Default)]
struct PreparedRestore {
    /// One change for each database to restore.
    changes: Vec<RecoveryChange>,
    /// The names of the restored databases.
    names: Vec<String>,
    /// Whether one of the databases is [old](model::catalog::conversion).
    has_old_database: bool,
    /// The newest copy of the user accounts in the object store, as (version, accounts, settings by user name).
    users: Option<(CatalogVersion, Vec<User>, BTreeMap<String, SettingValues>)>,
    /// The cluster-wide rights that were saved with the databases.
    access: BTreeMap<CatalogVersion, ClusterAccess>,
    /// The owners and grantees in the restored databases.
    named_roles: BTreeSet<String>,
    notes: Vec<String>,
}

impl PreparedRestore {
    async fn new(
        service: &Arc<RestoreService>,
        (archive, found): (&Archive, &[ListedBackup]),
        bases: Vec<BaseBackup<'_>>,
        command: &RestoreCommand,
    ) -> Result<Self> {
        let (first, saved) = bases[0];
        let is_cluster = command.database.is_none();
        let users = first.users.clone().map(|users| (first.into(), users, saved.presets.users.clone()));
        let mut prepared = Self { users, ..Self::default() };
        let mut restored = Vec::new();
        let mut too_late = Vec::new();
        prepared.access.insert(first.into(), saved.access.cluster.clone());

        for (manifest, base) in bases {
            if is_cluster && !should_restore(base) {
                continue;
            }
            let database_plan = service.plan_restore(archive, manifest, base, command).await?;
            if is_cluster && database_plan.is_dropped() {
                continue;
            }
            let name = command.database.as_ref().map_or(base.name(), |(_, new)| new.as_str());
            prepared.notes.push(describe_origin(name, manifest, &database_plan));
            match check_plan_end(&database_plan, base, command) {
                // A database without a WAL archive must not prevent restoring the others to the requested time.
                Err(error) if is_cluster && database_plan.is_unarchived() => {
                    prepared.notes.push(format!(
                        "restored database \"{name}\" is older than the requested time: it had no WAL archive then"
                    ));
                    too_late.push(error);
                }
                checked => prepared.notes.extend(checked?),
            }
            prepared.notes.extend(selection::same_name_notices(archive, found, (manifest, base)).await);
            prepared.add_database(&database_plan, (base, name), command, service.context.wall_clock_ms())?;
            restored.push((manifest, base));
        }
        // The exception above does not apply if no database at all reaches the requested time.
        if too_late.len() == restored.len()
            && let Some(error) = too_late.pop()
        {
            return Err(error);
        }

        if is_cluster {
            prepared.notes.extend(selection::skipped_database_notices(found, &restored, archive.url()));
            prepared.notes.extend(prepared.users.is_none().then(|| NO_USERS_NOTICE.to_owned()));
        }
        Ok(prepared)
    }

    /// Adds the catalog change and the notices for restoring one database under `name`, according to `plan`.
    fn add_database(
        &mut self,
        plan: &RestorePlan,
        (base, name): (&DatabaseBackup, &str),
        command: &RestoreCommand,
        now_ms: i64,
    ) -> Result<()> {
        if command.follow && base.link.is_none() {
            self.notes.push(format!("database \"{name}\" has no WAL archive there: only newer backups will update it"));
        } else if !command.follow && command.options.keep_minutes.is_none() {
            check_keep(plan, now_ms)?;
        }
        if crate::cold::attaches_store(plan, &command.options) {
            self.notes.push(format!(
                "{}{} is now the cold storage of database \"{name}\", and holds the only copy of its old rows",
                model::recovery::backup::WARNING_PREFIX,
                command.options.url
            ));
        }
        let newer = plan.users().map(|users| (plan.catalog_version(), users.clone(), plan.presets().users));
        self.users = self.users.take().into_iter().chain(newer).max_by_key(|(version, ..)| *version);
        let mut slice = plan.metadata();
        self.notes.extend(rename_restored_database(&mut slice, name, command.view_rewriter));
        let saved = plan.access();
        let granted = if command.skip_privileges { Arc::default() } else { saved.database };
        self.access.insert(plan.catalog_version(), saved.cluster);
        self.has_old_database |= plan.presets().database.is_unconverted_and_old();
        self.named_roles.extend(access::named_roles(granted.acls.values()));
        self.changes.push(restore_change_for_slice(plan, slice, granted, &command.options, command.follow)?);
        self.names.push(name.to_owned());
        Ok(())
    }
}

/// Plans restores, and builds this dnode's vnodes from a backup.
pub(crate) struct RestoreService {
    /// Allows only one vnode to be restored at a time.
    pub(crate) rebuilding: Semaphore,
    /// Set during `--recover-from`, which keeps lost cold runs as its predecessor has, so that writes can go on.
    pub(crate) is_taking_over: std::sync::atomic::AtomicBool,
    pub(crate) cold: Arc<crate::cold::ColdService>,
    pub(crate) progress: Arc<ProgressTracker>,
    pub(crate) links: Arc<LinkManager>,
    pub(crate) changes: Arc<ChangeExecutor>,
    pub(crate) archiver: Arc<WalArchiver>,
    pub(crate) stores: Arc<ObjectStores>,
    pub(crate) tasks: Arc<TaskClient>,
    pub(crate) router: Arc<Router>,
    pub(crate) vnodes: Arc<VnodeManager>,
    pub(crate) storage: Arc<LocalStorage>,
    pub(crate) context: Arc<DnodeContext>,
}

impl RestoreService {
    /// Runs a RESTORE of a cluster, a database or a table, and returns the notices for the client. The backups that it
    /// reads are protected from deletion while it runs.
    pub(crate) async fn execute_restore(self: &Arc<Self>, mut command: RestoreCommand) -> Result<Vec<String>> {
        let archive = self.stores.open_store(&command.options.url)?;
        archive.url().clone_into(&mut command.options.url);
        let found = archive.list_backups(Vec::new()).await?;
        let catalog = self.context.catalog();
        let bases = match command.table {
            Some(_) => selection::list_table_sources((&archive, &found), &command, catalog.cluster_id).await?,
            None => selection::select_base_backups((&archive, &found), &command, catalog.cluster_id).await?,
        };

        let mut pins = Vec::new();
        for id in bases.iter().map(|(manifest, _)| manifest.id.clone()).collect::<BTreeSet<_>>() {
            pins.push(self.stores.pin_backup(&archive, &id).await);
        }

        let cluster = bases[0].0.cluster;
        let notes = async {
            let Some(((_, into), table)) = command.database.as_ref().zip(command.table.as_deref()) else {
                let prepared = PreparedRestore::new(self, (&archive, &found), bases, &command).await?;
                return self.run_prepared_restore(prepared, &command, cluster).await;
            };
            // If a backup lacks the table, try the next one. If none has it, report the first error.
            let mut result = Ok(Vec::new());
            for (manifest, base) in bases {
                let plan = self.plan_restore(&archive, manifest, base, &command).await?;
                let mut notes = vec![describe_origin(base.name(), manifest, &plan)];
                notes.extend(check_plan_end(&plan, base, &command)?);
                notes.extend(selection::same_name_notices(&archive, &found, (manifest, base)).await);
                match Box::pin(restore_table(self, (archive.clone(), plan), &command, (into, table))).await {
                    Err(error) if error.state() == model::SqlState::UndefinedTable => result = result.and(Err(error)),
                    restored => return Ok([notes, restored?].concat()),
                }
            }
            result
        };
        let notes = notes.await;
        join_all(pins.into_iter().map(Lease::release)).await;
        notes
    }

    /// Applies the planned changes and waits for the restores. `cluster` is the id of the cluster that was backed up.
    async fn run_prepared_restore(
        &self,
        mut prepared: PreparedRestore,
        command: &RestoreCommand,
        cluster: u64,
    ) -> Result<Vec<String>> {
        let mut changes = std::mem::take(&mut prepared.changes);
        let mut notes = std::mem::take(&mut prepared.notes);
        let before = self.router.refresh().await?;
        let follow = command.follow.then(|| RecoveryChange::Follow(command.options.clone(), cluster));
        dry_run_changes(&before, follow.iter().chain(&changes))?;

        if let Some(follow) = follow {
            self.router.apply_recovery_change(follow).await?;
            self.catch_up_standby()
                .await
                .map_err(|error| error.with_detail("The cluster is now a standby and keeps retrying."))?;
            // A standby keeps the rights of users that it does not have.
            prepared.named_roles.clear();
        } else {
            let saved = self.import_users(&mut prepared, command).await?;
            let catalog = self.context.catalog();
            for change in &mut changes {
                if let RecoveryChange::RestoreWithAccess(_, _, restored) = change {
                    access::keep_narrowing_conditions(&catalog, &saved, restored);
                }
            }
            notes.extend(self.run_restores(changes).await?);
        }

        notes.extend(access::describe_missing_roles(&self.context.catalog(), &prepared.named_roles));
        for name in prepared.names {
            // The database is restored even if it has no leaders yet, so report that only as a notice.
            let result = self.router.wait_for_leaders(&name).await;
            notes.extend(result.err().map(|error| error.to_string()));
        }
        Ok(notes)
    }

    /// Imports the accounts and the cluster-wide rights that belong to a restore. Existing accounts are left unchanged.
    /// Returns the rights as they were saved.
    async fn import_users(&self, prepared: &mut PreparedRestore, command: &RestoreCommand) -> Result<ClusterAccess> {
        let catalog = self.context.catalog();
        let (version, users, mut presets) =
            prepared.users.take().filter(|_| command.database.is_none()).unwrap_or_default();
        let (_, mut saved) = prepared.access.pop_last().unwrap_or_default();
        // The accounts can be older than the newest rights, which then lack the users that were dropped in between.
        saved.restrict(prepared.access.get(&version).into_iter().flat_map(ClusterAccess::restricted_users));
        let selected = access::select_cluster_access(&catalog, command, &saved, &users);
        prepared.named_roles.extend(selected.roles.keys().cloned());
        let import = RecoveryChange::UsersWithAccess((!users.is_empty()).then_some(users), selected, version.time_ms);
        self.changes.define(import.into()).await?;

        presets.retain(|name, _| !catalog.users.contains_key(name));
        presets.values_mut().for_each(|values| convert_settings(values, prepared.has_old_database));
        if !presets.is_empty() {
            self.router.apply_recovery_change(RecoveryChange::UserPresets(presets)).await?;
        }
        Ok(saved)
    }

    async fn plan_restore(
        &self,
        archive: &Archive,
        manifest: &Manifest,
        base: &DatabaseBackup,
        command: &RestoreCommand,
    ) -> Result<RestorePlan> {
        let mut plan = RestorePlan::new(manifest, base, command.time_ms);
        if command.backup.is_some() && command.time_ms.is_none() {
            return Ok(plan);
        }
        let catalog = self.context.catalog();
        let database = base.slice.database.id;
        let state = catalog
            .recovery
            .archives
            .get(&database)
            .filter(|state| base.link.is_some_and(|link| link.timeline == state.timeline));
        if state.is_some_and(|state| command.time_ms.is_none_or(|target_ms| target_ms > state.until_ms)) {
            // Ignore errors: the database may be being restored because it has lost its leaders. The user is told which
            // time the restore reaches.
            let _ = self.archiver.request_segment(database).await;
        }
        archive.extend_plan(&mut plan).await?;
        Ok(plan)
    }

    /// Runs the restores concurrently and independently. If one fails, the others still complete.
    async fn run_restores(&self, changes: Vec<RecoveryChange>) -> Result<Vec<String>> {
        let run =
            |change| async move { self.progress.await_job_outcome(self.router.begin_transaction(change).await?).await };
        Ok(join_all(changes.into_iter().map(run)).await.into_iter().collect::<Result<Vec<_>>>()?.concat())
    }

    /// Waits until this standby has replayed everything in its object store, and returns the refreshed catalog.
    pub(crate) async fn catch_up_standby(&self) -> Result<Arc<Catalog>> {
        while let TaskResponse::Behind = self.tasks.run_on_leader(VgroupId::MNODE, RecoveryTask::CatchUp).await? {
            tokio::time::sleep(self.context.job_interval() / 4).await;
        }
        self.router.refresh().await
    }
}
