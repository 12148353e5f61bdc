//! The way to a state of a database: which base, which cuts, and what the metadata are by then.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, TryStreamExt};
use model::catalog::{User, Vgroup};
use model::presets::SavedPresets;
use model::recovery::{Followed, Link, Point, Slice};
use model::{Error, Result, SqlState, error};

use crate::manifest::newest_first;
use crate::{Archive, Cut, Found, Manifest, Moment, Part, Piece, Saved, time};

/// What narrows the choice of bases.
#[derive(Clone, Copy, Debug, Default)]
pub struct Choice<'a> {
    /// This database; None: all of one cluster.
    pub database: Option<&'a str>,
    /// This backup.
    pub backup: Option<&'a str>,
    /// This cluster; None: that of the newest backup.
    pub cluster: Option<u64>,
    /// Nothing newer.
    pub time_ms: Option<i64>,
}

/// The newest base of each database that is asked for.
///
/// # Errors
///
/// 42704 if there is none; why a backup cannot be read that may be newer.
pub fn choose<'a>(all: &'a [Found], choice: Choice<'_>) -> Result<Vec<(&'a Manifest, &'a Saved)>> {
    let named = || all.iter().filter(|found| choice.backup.is_none_or(|id| found.id == id));
    let wanted = |saved: &&Saved| choice.database.is_none_or(|name| saved.name() == name);
    let early = |manifest: &&Manifest| choice.time_ms.is_none_or(|time| manifest.moment.ended_ms <= time);
    let mut usable: Vec<&Manifest> = named().filter_map(Found::complete).filter(early).collect();
    newest_first(&mut usable);
    let (mut chosen, mut cluster) = (BTreeMap::new(), choice.cluster);
    // A database that was renamed counts once, under its newest name.
    let mut seen = BTreeSet::new();
    for manifest in usable {
        for saved in &manifest.databases {
            if !wanted(&saved) {
                // With a time, the name is that of the time: an older base of this database must not be chosen by a former name.
                seen.extend(choice.time_ms.map(|_| manifest.key_of(saved)));
                continue;
            }
            if *cluster.get_or_insert(manifest.cluster) == manifest.cluster && seen.insert(manifest.key_of(saved)) {
                chosen.entry(saved.name()).or_insert((manifest, saved));
            }
        }
        // What only older ones have was dropped by then.
        if manifest.whole && cluster == Some(manifest.cluster) && choice.database.is_none() {
            break;
        }
    }
    let oldest = chosen.values().map(|(manifest, _)| &manifest.id).min();
    if let Some(error) = named().filter(|of| Some(&of.id) > oldest).find_map(Found::fault) {
        return Err(error
            .clone()
            .with_detail("It may be the backup that is meant. WITH (BACKUP = 'id') takes another one."));
    }
    if chosen.is_empty() {
        let id = choice.backup.map(|id| format!(" {id}")).unwrap_or_default();
        let of = choice.database.map(|name| format!(" of database \"{name}\"")).unwrap_or_default();
        let before = choice.time_ms.map(|ms| format!(" from before {}", time(ms))).unwrap_or_default();
        let is_former_name = |manifest: &Manifest| {
            manifest.databases.iter().any(|saved| wanted(&saved) && seen.contains(&manifest.key_of(saved)))
        };
        let was_renamed = named().filter_map(Found::complete).filter(early).any(is_former_name);
        let why = if was_renamed { ": the database that once had this name was renamed by then" } else { "" };
        return Err(error!(UndefinedObject, "the store has no complete backup{id}{of}{before}{why}")
            .with_hint("SHOW BACKUPS FROM 'url' lists what is there"));
    }
    Ok(chosen.into_values().collect())
}

/// A base and the cuts behind it.
#[derive(Clone, Debug)]
pub struct Route {
    backup: String,
    moment: Moment,
    users: Option<Vec<User>>,
    base: Saved,
    cuts: Vec<Cut>,
    time_ms: Option<i64>,
    /// Nothing was written between its last cut and this.
    idle_ms: Option<i64>,
    /// Why it ends early.
    pub damage: Option<Error>,
}

/// Entries of one vgroup on a route.
#[derive(Clone, Copy, Debug)]
pub struct Leg<'a> {
    /// Whose. If the leg before was another one's, this vgroup was split off that.
    pub vgroup: &'a Vgroup,
    /// They may begin with some that were applied before.
    pub log: &'a [Piece],
    /// The route ends in front of the first one that was stamped after this millisecond.
    pub time_ms: Option<i64>,
    /// What was acknowledged up to this millisecond stands before them.
    pub since_ms: i64,
}

impl Route {
    /// One that ends at its base.
    #[must_use]
    pub fn new(manifest: &Manifest, base: &Saved, time_ms: Option<i64>) -> Self {
        let (backup, moment, users) = (manifest.id.clone(), manifest.moment, manifest.users.clone());
        Self { backup, moment, users, base: base.clone(), cuts: Vec::new(), time_ms, idle_ms: None, damage: None }
    }

    /// By this others find the same one.
    #[must_use]
    pub fn point(&self) -> Point {
        let (database, cut) = (self.base.name().to_owned(), self.cuts.last().map(|cut| cut.number));
        Point { backup: self.backup.clone(), database, cut, time_ms: self.time_ms }
    }

    /// The time that it leads to, which is less than was asked for if the store has no more.
    #[must_use]
    pub fn reached_ms(&self) -> i64 {
        let end =
            self.cuts.last().map(|cut| cut.moment.began_ms).max(self.idle_ms).unwrap_or(0).max(self.moment.ended_ms);
        self.time_ms.map_or(end, |time| time.min(end))
    }

    /// Whether the database was dropped at its end.
    #[must_use]
    pub fn is_dropped(&self) -> bool {
        self.cuts.last().is_some_and(|cut| cut.dropped)
    }

    /// Whether the database's log was not archived at its end: there is none, or the archive was ended.
    #[must_use]
    pub fn is_unarchived(&self) -> bool {
        self.base.link.is_none() || self.cuts.last().is_some_and(|cut| cut.ended)
    }

    /// The newest users that it knows of.
    #[must_use]
    pub fn users(&self) -> Option<&Vec<User>> {
        self.passed().and_then(|cut| cut.users.as_ref()).or(self.users.as_ref())
    }

    /// The newest settings and lifetimes that it knows of.
    #[must_use]
    pub fn presets(&self) -> SavedPresets {
        let of = |cut: Option<&Cut>| cut.map_or(&self.base.presets, |cut| &cut.presets).clone();
        SavedPresets { users: of(self.passed().filter(|cut| cut.users.is_some())).users, ..of(self.passed()) }
    }

    /// The last cut that is behind the base and replayed as a whole.
    fn passed(&self) -> Option<&Cut> {
        self.cuts.iter().rfind(|cut| self.is_whole(cut) && cut.moment.ended_ms > self.moment.ended_ms)
    }

    /// The oldest tick that rows are known to have at its end. What only the log has is taken to be no older than the base.
    #[must_use]
    pub fn oldest_tick(&self) -> i64 {
        let options = self.slice().database.options;
        let times = self.base.parts.iter().flat_map(|part| &part.runs).filter_map(|run| run.times);
        let base = self.moment.began_ms.saturating_mul(options.precision.ticks_per_second() / 1_000);
        times.map(|times| times.min).fold(base, i64::min).max(options.keep_floor(self.reached_ms()))
    }

    /// Stamps are not asked of a cut that was over in time: a clock that was once ahead leaves them ahead for long.
    fn is_whole(&self, cut: &Cut) -> bool {
        self.time_ms.is_none_or(|time| cut.moment.ended_ms <= time)
    }

    /// The metadata at its end.
    #[must_use]
    pub fn slice(&self) -> Slice {
        let mut slice = self.base.slice.clone();
        let edited = self.base.link.map_or(0, |link| link.edited);
        let edits = self.cuts.iter().flat_map(|cut| cut.edits.iter().map(move |edit| (cut, edit)));
        let due = edits.take_while(|(cut, edit)| self.is_whole(cut) || Some(edit.time_ms) <= self.time_ms);
        due.filter(|(_, edit)| edit.number > edited).for_each(|(_, edit)| edit.apply(&mut slice.database));
        if let Some(last) = self.cuts.last() {
            // The last cut may be older than the base.
            if last.stretches.len() >= slice.vgroups.len() {
                slice.vgroups = last.stretches.iter().map(|stretch| stretch.vgroup.clone()).collect();
            }
            slice.numbers.suid = slice.numbers.suid.max(last.numbers.suid);
            slice.numbers.serials.extend(&last.numbers.serials);
        }
        let epoch = slice.vgroups.iter().chain(&self.base.slice.vgroups).map(|vgroup| vgroup.epoch).max();
        slice.vgroups.iter_mut().for_each(|vgroup| vgroup.epoch = epoch.unwrap_or(vgroup.epoch));
        slice
    }

    /// Where a standby goes on.
    #[must_use]
    pub fn followed(&self) -> Followed {
        let on = |link: Link| match self.cuts.last() {
            Some(last) => Link { cut: last.number, edited: last.edited.max(link.edited), ..link },
            None => link,
        };
        let sources = self.slice().vgroups.iter().map(|vgroup| vgroup.id).collect();
        Followed { backup: self.backup.clone(), link: self.base.link.map(on), sources, until_ms: self.reached_ms() }
    }

    /// What makes the vgroup that has this hash in the end: a part of the base, and at least one leg.
    ///
    /// # Errors
    ///
    /// XX001 if the base has none.
    pub fn legs(&self, hash: u32) -> Result<(&Part, Vec<Leg<'_>>)> {
        let mut parts = self.base.slice.vgroups.iter().zip(&self.base.parts);
        let found = parts.find(|(vgroup, _)| hash <= vgroup.hash_end);
        let (vgroup, part) = found.ok_or_else(|| error!(DataCorrupted, "backup {} lacks a vgroup", self.backup))?;
        let mut since_ms = self.moment.began_ms;
        let mut legs = vec![Leg { vgroup, log: &part.log, time_ms: None, since_ms }];
        for cut in &self.cuts {
            let time_ms = self.time_ms.filter(|_| !self.is_whole(cut));
            let stretch = cut.following(vgroup.id, hash);
            legs.extend(stretch.map(|of| Leg { vgroup: &of.vgroup, log: &of.log, time_ms, since_ms }));
            since_ms = since_ms.max(cut.moment.began_ms);
        }
        Ok((part, legs))
    }
}

impl Archive {
    /// Leads a route on from its base: to its time, to the end of the archived log, or to a cut that is damaged.
    pub async fn extend(&self, route: &mut Route) -> Result<()> {
        let Some(link) = route.base.link else { return Ok(()) };
        let mut cuts = match self.behind_base(link).await {
            Err(error) if error.state() == SqlState::DataCorrupted => {
                route.damage = Some(error).filter(|_| route.time_ms != Some(route.reached_ms()));
                return Ok(());
            }
            numbers => self.cuts(link.timeline, numbers?),
        };
        while route.time_ms != Some(route.reached_ms()) && route.damage.is_none() {
            match cuts.next().await {
                None => break,
                Some(Err(error)) if error.state() == SqlState::DataCorrupted => route.damage = Some(error),
                Some(cut) => route.cuts.push(cut?),
            }
        }
        route.idle_ms = self.idle_until(link.timeline, route.cuts.last().map_or(link.cut, |cut| cut.number)).await?;
        Ok(())
    }

    /// The route that somebody else has found.
    pub async fn route(&self, point: &Point) -> Result<Route> {
        let gone = || self.damaged(&crate::manifest::manifest(&point.backup), "is missing");
        let manifest = self.manifest(&point.backup).await?.ok_or_else(gone)?;
        let base = manifest.databases.iter().find(|saved| saved.name() == point.database).ok_or_else(gone)?;
        let mut route = Route::new(&manifest, base, point.time_ms);
        if let Some(last) = point.cut {
            let deleted = || error!(DataCorrupted, "the log behind backup {} has been deleted", point.backup);
            let link = base.link.ok_or_else(deleted)?;
            route.cuts = self.cuts(link.timeline, link.cut + 1..=last).try_collect().await?;
        }
        Ok(route)
    }
}
