//! Chooses the base backups for a RESTORE, and points out other backups in the object store that the user may have
//! meant.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use archive::{Archive, BackupCriteria, DatabaseBackup, ListedBackup, Manifest, choose_base_backups, format_time_ms};
use model::quote::{quote_literal, quote_name};
use model::recovery::backup::RestoreCommand;
use model::{Result, error};

use super::ObjectStores;
use crate::catalog::recovery::is_empty_initial_database;

/// The backup of one database from which a restore starts: the backup's manifest and the database's entry in it.
pub(crate) type BaseBackup<'a> = (&'a Manifest, &'a DatabaseBackup);

fn all_base_backups(found: &[ListedBackup]) -> impl Iterator<Item = BaseBackup<'_>> {
    found
        .iter()
        .filter_map(ListedBackup::complete)
        .flat_map(|manifest| manifest.databases.iter().map(move |saved| (manifest, saved)))
}

/// Returns whether two base backups are of the same database, regardless of its name.
fn is_same_database(one: BaseBackup<'_>, other: BaseBackup<'_>) -> bool {
    one.0.database_key(one.1) == other.0.database_key(other.1)
}

/// Returns the newest base backup of each requested database. All come from one cluster: the one that the statement
/// specifies, or else this cluster if it has matching backups, or else the one that [`Archive::choose_cluster`] finds.
pub(crate) async fn select_base_backups<'a>(
    (archive, found): (&Archive, &'a [ListedBackup]),
    order: &RestoreCommand,
    own_cluster: u64,
) -> Result<Vec<BaseBackup<'a>>> {
    let database = order.database.as_ref().map(|(old, _)| old.as_str());
    let backup = order.backup.as_deref();
    let is_own_candidate = |(manifest, saved): BaseBackup<'_>| {
        manifest.cluster == own_cluster
            && backup.is_none_or(|id| manifest.id == id)
            && order.time_ms.is_none_or(|time_ms| manifest.moment.ended_ms <= time_ms)
            && database.map_or(!is_empty_initial_database(&saved.slice.database), |name| saved.name() == name)
    };
    let clusters: BTreeSet<u64> = all_base_backups(found).map(|(manifest, _)| manifest.cluster).collect();
    if let Some(asked) = order.cluster.filter(|asked| !clusters.is_empty() && !clusters.contains(asked)) {
        return Err(error!(UndefinedObject, "the object store has no backup of cluster {asked:016x}")
            .with_hint(format!("It has backups of cluster {}", list_clusters(&clusters))));
    }
    // A standby follows another cluster, so it does not prefer its own backups.
    let preferred = (!order.follow && all_base_backups(found).any(is_own_candidate)).then_some(own_cluster);
    let mut criteria =
        BackupCriteria { database, backup, cluster: order.cluster.or(preferred), time_ms: order.time_ms };
    if criteria.cluster.is_none() && clusters.len() > 1 {
        criteria.cluster = Some(archive.choose_cluster(found, criteria).await?);
    }
    choose_base_backups(found, criteria)
}

/// Returns the backups that may have the table of a RESTORE TABLE, the newest first. Manifests list no child tables,
/// and the table may have been dropped, so the caller tries one after the other. The list is not empty.
pub(crate) async fn list_table_sources<'a>(
    (archive, found): (&Archive, &'a [ListedBackup]),
    order: &RestoreCommand,
    own_cluster: u64,
) -> Result<Vec<BaseBackup<'a>>> {
    let rank = |manifest: &Manifest, time_ms| Reverse((manifest.cluster == own_cluster, time_ms));
    let mut sources = find_table_backups(found, order);
    sources.sort_by_key(|(manifest, _)| rank(manifest, manifest.order_ms));
    match select_base_backups((archive, found), order, own_cluster).await.map(|bases| bases[0]) {
        Err(error) if sources.is_empty() || error.state() != model::SqlState::UndefinedObject => return Err(error),
        Err(_) => {}
        Ok(whole) if sources.is_empty() || order.time_ms.is_some() => return Ok(vec![whole]),
        Ok((manifest, saved)) => {
            let until_ms = archive.restorable_until(manifest, saved).await.unwrap_or(manifest.moment.ended_ms);
            let own_rank = rank(manifest, until_ms.max(manifest.order_ms));
            sources.insert(
                sources.partition_point(|(other, _)| rank(other, other.order_ms) < own_rank),
                (manifest, saved),
            );
        }
    }
    // Another cluster's table is no substitute.
    let cluster = sources[0].0.cluster;
    sources.retain(|(manifest, _)| manifest.cluster == cluster);
    Ok(sources)
}

/// Returns the last BACKUP TABLE of each set of tables that includes the requested table or a possible parent of it.
fn find_table_backups<'a>(found: &'a [ListedBackup], order: &RestoreCommand) -> Vec<BaseBackup<'a>> {
    let Some(((database, _), table)) = order.database.as_ref().zip(order.table.as_ref()) else { return Vec::new() };
    let manifests = found.iter().filter_map(ListedBackup::complete).filter(|manifest| {
        order.backup.as_ref().is_none_or(|id| manifest.id == *id)
            && order.cluster.is_none_or(|cluster| manifest.cluster == cluster)
            && order.time_ms.is_none_or(|time_ms| manifest.moment.ended_ms <= time_ms)
    });
    let may_hold = |part: &archive::TableBackup| {
        let relations = &part.saved.slice.database.relations;
        let is_super = |name| relations.get(name).is_some_and(|relation| !relation.tags.is_empty());
        part.names.contains(&table.name) || (!relations.contains_key(&table.name) && part.names.iter().any(is_super))
    };
    let parts = manifests.flat_map(|manifest| manifest.tables.iter().map(move |part| (manifest, part)));
    let mut parts: Vec<_> = parts.filter(|(_, part)| part.saved.name() == database && may_hold(part)).collect();
    parts.sort_by_key(|(manifest, _)| manifest.order_ms);
    let keyed = parts.into_iter().map(|(manifest, part)| ((manifest.cluster, &part.names), (manifest, &part.saved)));
    keyed.collect::<BTreeMap<_, _>>().into_values().collect()
}

fn list_clusters(clusters: &BTreeSet<u64>) -> String {
    clusters.iter().map(|cluster| format!("{cluster:016x}")).collect::<Vec<_>>().join(", ")
}

impl ObjectStores {
    /// Returns a warning if the object store that this cluster starts archiving to also has backups of other clusters.
    pub(crate) async fn warn_of_other_clusters(&self, url: Option<&str>) -> Option<String> {
        let archive = self.open_store(url.filter(|url| !url.is_empty())?).ok()?;
        let own_cluster = self.context.catalog().cluster_id;
        // Ignore errors. If the object store cannot be listed, the archiver reports that.
        let found = archive.list_backups(Vec::new()).await.ok()?;
        let others: BTreeSet<u64> = all_base_backups(&found)
            .map(|(manifest, _)| manifest.cluster)
            .filter(|cluster| *cluster != own_cluster)
            .collect();
        (!others.is_empty()).then(|| {
            format!(
                "{} also has backups of another cluster ({}). If that cluster is still running, give each cluster its \
                 own prefix. A new cluster restores from the cluster with the newest backup, unless WITH (CLUSTER = \
                 '{own_cluster:016x}') selects this one",
                archive.url(),
                list_clusters(&others)
            )
        })
    }
}

/// Returns notices that help a user who may be restoring the wrong database. They list other backed-up databases with
/// the same name as `chosen`, from other clusters or from earlier in the same cluster, and say if `chosen` was later
/// renamed.
pub(crate) async fn same_name_notices(
    archive: &Archive,
    found: &[ListedBackup],
    chosen: BaseBackup<'_>,
) -> Vec<String> {
    let name = chosen.1.name();
    let cluster = chosen.0.cluster;
    let others = || all_base_backups(found).filter(|base| base.1.name() == name && !is_same_database(*base, chosen));
    let clusters: BTreeSet<u64> =
        others().map(|(manifest, _)| manifest.cluster).filter(|other| *other != cluster).collect();
    let describe = |other: &u64| {
        format!(
            "cluster {other:016x} also has a database \"{name}\" in the object store: use WITH (CLUSTER = \
             '{other:016x}') to restore it"
        )
    };
    let mut notes: Vec<String> = clusters.iter().map(describe).collect();
    let older = others()
        .filter(|(manifest, _)| manifest.cluster == cluster && manifest.moment.ended_ms < chosen.0.moment.ended_ms);
    let older: BTreeMap<_, BaseBackup<'_>> = older.map(|base| (base.0.database_key(base.1), base)).collect();
    let count = older.len();
    let last = older.into_values().max_by_key(|(manifest, _)| manifest.moment.ended_ms);
    if let Some((manifest, saved)) = last {
        let until = format_time_ms(archive.restorable_until(manifest, saved).await.unwrap_or(manifest.moment.ended_ms));
        let more = if count > 1 { format!(", and {} before it", count - 1) } else { String::new() };
        notes.push(format!(
            "the object store also has an older database \"{name}\" that was dropped or renamed{more}: TO \
             TIMESTAMP '{until}' WITH (BACKUP = '{}') restores it",
            manifest.id
        ));
    }
    let newest = all_base_backups(found)
        .filter(|base| is_same_database(*base, chosen))
        .max_by_key(|(manifest, _)| manifest.moment.ended_ms);
    if let Some((_, renamed)) = newest.filter(|(_, saved)| saved.name() != name) {
        notes.push(format!("database \"{name}\" was renamed; its newer backups use the name \"{}\"", renamed.name()));
    }
    notes
}

/// Returns a notice for each database in the object store that RESTORE CLUSTER skips, with the statement that restores
/// it.
pub(crate) fn skipped_database_notices(found: &[ListedBackup], restored: &[BaseBackup<'_>], url: &str) -> Vec<String> {
    let is_restored = |base: &BaseBackup<'_>| {
        restored.iter().any(|other| other.1.name() == base.1.name() || is_same_database(*other, *base))
    };
    // A database that was renamed counts once, under its newest name.
    let mut bases: Vec<BaseBackup<'_>> = all_base_backups(found).collect();
    bases.sort_by_key(|(manifest, _)| manifest.moment.ended_ms);
    let newest: BTreeMap<_, BaseBackup<'_>> =
        bases.into_iter().map(|base| (base.0.database_key(base.1), base)).collect();
    let rest =
        newest.into_values().filter(|base| !is_restored(base) && !is_empty_initial_database(&base.1.slice.database));
    let rest: BTreeSet<(&str, u64)> = rest.map(|(manifest, saved)| (saved.name(), manifest.cluster)).collect();
    let describe = |(name, cluster): (&str, u64)| {
        let why = match restored.iter().any(|(manifest, _)| manifest.cluster == cluster) {
            true => "it was dropped or has no backup for that time",
            false => "it belongs to another cluster or was dropped",
        };
        format!(
            "database \"{name}\" was skipped because {why}: RESTORE DATABASE {} FROM {} WITH (CLUSTER = \
             '{cluster:016x}') restores it",
            quote_name(name),
            quote_literal(url)
        )
    };
    rest.into_iter().map(describe).collect()
}
