//! A backup: what it says of itself, how it begins and becomes complete, and how it is found again.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, TryStreamExt, stream};
use model::catalog::User;
use model::presets::SavedPresets;
use model::recovery::{Link, Slice};
use model::{DatabaseId, DnodeId, Precision, Result, SqlState, TimeRange, VgroupId, error, fail};
use serde::{Deserialize, Serialize};

use crate::delete::DELETING;
use crate::{Archive, Piece, time};

/// Manifests that are read at once.
const MANIFESTS_AT_ONCE: usize = 8;

/// Identifies a database by its cluster, its id and the time of its creation. Names are used again after a DROP, and ids after an
/// older data directory was put back.
pub(crate) type DatabaseKey = (u64, DatabaseId, i64);

/// One backup. Each is complete in itself.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Manifest {
    /// Its name.
    pub id: String,
    /// The version of the program that made it.
    pub version: String,
    /// Of which cluster it is.
    pub cluster: u64,
    /// Orders the backups of that cluster: the index of its catalog, raised above those of its earlier backups in the store.
    pub index: u64,
    /// Orders the backups of different clusters: its moment, raised above that of all earlier backups. Older versions wrote none.
    #[serde(default)]
    pub order_ms: i64,
    /// It has every database that the cluster had.
    pub whole: bool,
    /// Whether its pieces are.
    pub encrypted: bool,
    /// What it shows.
    pub moment: Moment,
    /// What was saved.
    pub databases: Vec<Saved>,
    /// With what is as good as their passwords.
    pub users: Option<Vec<User>>,
    /// Bytes that the store did not have before.
    pub new_bytes: u64,
}

/// The short time in which all vgroups were asked how far they are, in milliseconds since the epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Moment {
    /// All that was acknowledged up to here is in.
    pub began_ms: i64,
    /// Nothing is that began later.
    pub ended_ms: i64,
}

/// One database of a backup.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Saved {
    /// Its metadata.
    pub slice: Slice,
    /// One for each of its vgroups, in their order.
    pub parts: Vec<Part>,
    /// Where its archived log leads on, if that is in the same store.
    pub link: Option<Link>,
    /// Settings and lifetimes; older versions wrote none.
    #[serde(default)]
    pub presets: SavedPresets,
}

/// One vgroup of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// Which.
    pub vgroup: VgroupId,
    /// Whose replica it was. The next backup takes the same: each has other files for the same rows.
    pub dnode: DnodeId,
    /// Tables, tags and deletes.
    pub meta: Vec<Piece>,
    /// Rows.
    pub runs: Vec<Run>,
    /// The entries between these and the moment of the backup.
    pub log: Vec<Piece>,
}

/// A file of rows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    /// Its bytes.
    pub pieces: Vec<Piece>,
    /// By this its dnode knows it again without reading it.
    pub origin: Option<String>,
    /// How many rows, with those that were updated or deleted later.
    pub rows: u64,
    /// Of which times, in ticks; None of plain tables.
    pub times: Option<TimeRange>,
}

/// A backup as it is found.
#[derive(Clone, Debug)]
pub struct Found {
    /// Which.
    pub id: String,
    /// What it says of itself, or why that cannot be read. None: it is under way, or was cut off.
    pub manifest: Option<Result<Manifest>>,
}

impl Found {
    /// Its manifest, if it is of use.
    #[must_use]
    pub fn complete(&self) -> Option<&Manifest> {
        self.manifest.as_ref()?.as_ref().ok()
    }

    /// Why its manifest cannot be read.
    #[must_use]
    pub fn fault(&self) -> Option<&model::Error> {
        self.manifest.as_ref()?.as_ref().err()
    }
}

impl Run {
    /// What is in it, for people.
    #[must_use]
    pub fn describe(&self, precision: Precision) -> String {
        let time = |ticks: i64| time(ticks.div_euclid(precision.ticks_per_second() / 1_000));
        match self.times {
            Some(times) => format!("{} rows from {} to {}", self.rows, time(times.min), time(times.max)),
            None => format!("{} rows of plain tables", self.rows),
        }
    }
}

impl Part {
    /// All its pieces.
    pub fn pieces(&self) -> impl Iterator<Item = &Piece> {
        self.runs.iter().flat_map(|run| &run.pieces).chain(&self.meta).chain(&self.log)
    }
}

impl Saved {
    /// What the database was called.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.slice.database.name
    }
}

impl Manifest {
    /// All its pieces.
    pub fn pieces(&self) -> impl Iterator<Item = &Piece> {
        self.databases.iter().flat_map(|saved| &saved.parts).flat_map(Part::pieces)
    }

    pub(crate) fn rank_ms(&self) -> i64 {
        self.order_ms.max(self.moment.ended_ms)
    }

    /// Identifies one of its databases, whatever that is called.
    #[must_use]
    pub const fn key_of(&self, saved: &Saved) -> DatabaseKey {
        (self.cluster, saved.slice.database.id, saved.slice.database.created_ms)
    }
}

/// A place in the order of a store's backups. Neither a cluster's catalog nor its clock is enough to order them: the catalog goes
/// back with an older data directory, and the clock may have been wrong.
#[derive(Clone, Copy, Debug)]
pub struct BackupRank {
    /// The least [`Manifest::index`].
    pub index: u64,
    /// The least [`Manifest::order_ms`].
    pub order_ms: i64,
}

impl BackupRank {
    /// Returns the first place for a backup of `cluster` that follows all that were `found`.
    #[must_use]
    pub fn after(found: &[Found], cluster: u64) -> Self {
        let all = || found.iter().filter_map(Found::complete);
        let index = all().filter(|backup| backup.cluster == cluster).map(|backup| backup.index).max();
        let order_ms = all().map(Manifest::rank_ms).max();
        Self { index: index.unwrap_or(0).saturating_add(1), order_ms: order_ms.unwrap_or(0).saturating_add(1) }
    }
}

/// Sorts backups, the newest first: those of one cluster by their index, and clusters by their newest backup.
pub(crate) fn newest_first<M: Borrow<Manifest>>(all: &mut [M]) {
    all.sort_by_key(|of| (of.borrow().index, of.borrow().moment.ended_ms));
    let last: BTreeMap<u64, i64> = all.iter().map(|of| (of.borrow().cluster, of.borrow().rank_ms())).collect();
    all.sort_by_key(|of| (last[&of.borrow().cluster], of.borrow().cluster));
    all.reverse();
}

/// The name of a backup that begins now. Names sort by time.
#[must_use]
pub fn backup_id(now_ms: i64, random: u64) -> String {
    let now = chrono::DateTime::from_timestamp_millis(now_ms).unwrap_or_default();
    format!("{}-{:04x}", now.format("%Y%m%d-%H%M%S%3f"), random as u16)
}

pub(crate) fn begun(id: &str) -> String {
    format!("backup/{id}/begun")
}

pub(crate) fn manifest(id: &str) -> String {
    format!("backup/{id}/manifest")
}

impl Archive {
    /// Says that a backup is under way, which has to be repeated every few minutes. 55006 while pieces are being removed.
    pub async fn begin(&self, id: &str, now_ms: i64) -> Result<()> {
        self.write(&begun(id), &now_ms).await?;
        // Whoever removes pieces says so first, and then looks for backups that begin: one of the two sees the other.
        if self.is_alive(DELETING, now_ms).await? {
            self.abandon(id).await;
            return Err(error!(ObjectInUse, "backups are being deleted in {}", self.url)
                .with_hint("Try again when that is done"));
        }
        Ok(())
    }

    /// 55000 unless this is the store in which another dnode has begun a backup.
    pub async fn join(&self, id: &str) -> Result<()> {
        Self { mark: None, ..self.clone() }.shares(&begun(id)).await
    }

    /// Forgets that a backup has begun. Its pieces stay for the next one.
    pub async fn abandon(&self, id: &str) {
        // What is left says that it was cut off, which is true.
        let _ = self.remove(&begun(id)).await;
    }

    /// Makes a backup complete, if all its pieces are there. Gives the manifest that counts: another leader's may have been first.
    pub async fn finish(&self, whole: Manifest) -> Result<Manifest> {
        let known = self.known().await?;
        if let Some(piece) = whole.pieces().find(|piece| !known.has(piece)) {
            fail!(IoError, "{}/{} has gone while the backup was made", self.url, piece.name);
        }
        let name = manifest(&whole.id);
        match self.write_once(&name, whole.clone()).await {
            // A store without conditional writes lets the later leader win. Both manifests are of a complete backup.
            Err(error) if error.state() == SqlState::FeatureNotSupported => match self.read(&name).await? {
                Some(first) => Ok(first),
                None => self.write(&name, &whole).await.map(|()| whole),
            },
            first => first,
        }
    }

    /// Returns whether a backup has a manifest, without reading it.
    pub async fn has_manifest(&self, id: &str) -> Result<bool> {
        Ok(self.list(&format!("backup/{id}"), "").await?.iter().any(|(name, _)| *name == manifest(id)))
    }

    /// The manifest of a backup, if it is complete.
    pub async fn manifest(&self, id: &str) -> Result<Option<Manifest>> {
        self.read(&manifest(id)).await
    }

    /// All backups, the oldest first. Those that were complete `before` are not read again.
    pub async fn backups(&self, mut before: Vec<Found>) -> Result<Vec<Found>> {
        let names = self.list("backup", "").await?;
        let ids: BTreeSet<String> = names.iter().filter_map(|(name, _)| id_of(name)).map(str::to_owned).collect();
        let read = |id: String| {
            let known = before.binary_search_by(|of| of.id.cmp(&id)).ok().and_then(|at| before[at].manifest.take());
            async move {
                let manifest = match known {
                    Some(Ok(known)) => Ok(Some(known)),
                    _ => self.manifest(&id).await,
                };
                match manifest {
                    Err(error) if error.state() == SqlState::IoError => Err(error),
                    read => Ok(Found { id, manifest: read.transpose() }),
                }
            }
        };
        stream::iter(ids).map(read).buffered(MANIFESTS_AT_ONCE).try_collect().await
    }
}

fn id_of(name: &str) -> Option<&str> {
    let (id, what) = name.strip_prefix("backup/")?.split_once('/')?;
    matches!(what, "begun" | "manifest").then_some(id)
}
