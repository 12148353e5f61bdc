//! A standby, as the leader of its mnode group directs it: each database is restored once, and then gets cut after cut.
//!
//! Where cuts do not lead on (a gap, a split, log that was deleted or is damaged) the database is restored again, unseen, and takes
//! the place of the old one when it is whole.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use archive::{Archive, Choice, Cut, Found, Manifest, Route, Saved, choose};
use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt};
use model::catalog::{Database, User};
use model::presets::SavedPresets;
use model::recovery::{Followed, Link, RecoveryChange, Standby};
use model::{Catalog, Result, SqlState};
use tokio::time::Instant;

use super::restore::{is_worth, proposal};
use crate::catalog::ROOT;
use crate::catalog::recovery::{restores, standby};
use crate::node::Node;
use crate::peers::recovery::Task;

/// Cuts that are taken in one step.
const CUTS_MAX: usize = 64;

/// Until a restore that has failed is begun again.
const RESTORE_AGAIN: Duration = Duration::from_secs(30);

/// What is remembered between steps.
#[derive(Default)]
pub(super) struct Follower {
    backups: Vec<Found>,
    /// The last restore of each database, and when it was last seen under way.
    restores: BTreeMap<String, (u64, Instant)>,
    /// Timelines that end with a DROP.
    dropped: BTreeSet<u64>,
}

impl Node {
    pub(super) async fn keep_following(self: &Arc<Self>) {
        loop {
            let trouble = self.follow().await.err().map(|error| error.to_string());
            if self.catalog().recovery.standby.as_ref().is_some_and(|own| own.trouble.is_some() != trouble.is_some()) {
                // If this fails it is said after the next step.
                let _ = self.record(RecoveryChange::Trouble(trouble)).await;
            }
            tokio::time::sleep(self.tick()).await;
        }
    }

    /// One step of every database. Whether they have all that the store had at the call.
    pub(super) async fn follow(self: &Arc<Self>) -> Result<bool> {
        let Follower { backups, restores, dropped } = &mut *self.recovery.follower.lock().await;
        let catalog = self.plane().refresh().await?;
        let standby = catalog.recovery.standby.as_ref().ok_or_else(standby::none)?;
        let archive = self.archive(&standby.options.url)?;
        *backups = archive.backups(std::mem::take(backups)).await?;
        let bases = choose(backups, Choice { cluster: Some(standby.cluster), ..Choice::default() })?;
        let mut step = Step { node: self, catalog: &catalog, standby, archive, restores, dropped };
        // One that is stuck does not keep the others back.
        let mut outcomes = Vec::new();
        for (manifest, base) in &bases {
            outcomes.push(step.database(manifest, base).await);
        }
        step.drop_missing(&bases).await?;
        outcomes.into_iter().try_fold(true, |all, current| Ok(current? && all))
    }
}

struct Step<'a> {
    node: &'a Arc<Node>,
    catalog: &'a Catalog,
    standby: &'a Standby,
    archive: Archive,
    restores: &'a mut BTreeMap<String, (u64, Instant)>,
    dropped: &'a mut BTreeSet<u64>,
}

impl Step<'_> {
    /// Brings on the database whose newest base this is. Whether it has all.
    async fn database(&mut self, manifest: &Manifest, base: &Saved) -> Result<bool> {
        let name = base.name();
        if let Some((id, _)) = restores(self.catalog).find(|(_, restore)| restore.slice.database.name == name) {
            self.restores.insert(name.to_owned(), (id, Instant::now()));
            return Ok(false);
        }
        self.take_users(manifest.users.as_ref(), &base.presets, manifest.moment.ended_ms).await?;
        let Some((followed, own)) = self.standby.databases.get(name).zip(self.catalog.database(name)) else {
            return if is_worth(base) { self.restore(manifest, base).await } else { Ok(true) };
        };
        match followed.link.zip(base.link).filter(|(own, newest)| own.timeline == newest.timeline) {
            Some((link, newest)) => match self.advance(own, followed, link).await {
                Ok(Some(current)) => return Ok(current),
                #[cfg(test)]
                Ok(None) if crate::tests::simulation::rules::Rule::StandbysOutliveSplits.is_broken() => {
                    return Ok(true);
                }
                Ok(None) => {}
                Err(error) if error.state() == SqlState::DataCorrupted && newest.cut > link.cut => {}
                Err(error) => return Err(error),
            },
            None if followed.backup == manifest.id => return Ok(true),
            None => {}
        }
        self.restore(manifest, base).await
    }

    /// Takes some cuts. Whether these were all; None if a vgroup was split in them.
    async fn advance(&self, own: &Database, followed: &Followed, link: Link) -> Result<Option<bool>> {
        let behind = self.archive.behind(link).await?;
        let cuts: Vec<Cut> = self.archive.cuts(link.timeline, behind.clone()).take(CUTS_MAX).try_collect().await?;
        let Some(last) = cuts.last() else { return Ok(Some(true)) };
        let (node, database) = (self.node, own.id);
        if !last.dropped {
            let mut tasks = Vec::new();
            for (&vgroup, &source) in own.vgroups.iter().zip(&followed.sources) {
                let hash = self.catalog.vgroups[&vgroup].hash_begin;
                let stretches: Vec<_> = cuts.iter().filter_map(|cut| cut.following(source, hash)).collect();
                if stretches.iter().any(|stretch| stretch.vgroup.id != source) {
                    return Ok(None);
                }
                let log = stretches.iter().flat_map(|stretch| stretch.log.clone()).collect();
                tasks.push(node.assign_to_leader(vgroup, Task::Replay { vgroup, source, log }));
            }
            self.redefine(own, &cuts).await?;
            let presets = super::restore::wanted(last.presets.database.clone(), &self.standby.options);
            if presets != self.catalog.presets.saved(database, false).database {
                node.record(RecoveryChange::DatabasePresets(database, presets)).await?;
            }
            try_join_all(tasks).await?;
        }
        self.take_users(last.users.as_ref(), &last.presets, last.moment.ended_ms).await?;
        let (cut, until_ms, dropped) = (last.number, last.moment.began_ms, last.dropped);
        node.record(RecoveryChange::Followed { database, cut, until_ms, dropped }).await?;
        Ok(Some(cut == *behind.end()))
    }

    /// Before the entries: whenever the standby is promoted, its catalog must know all that its vnodes do.
    async fn redefine(&self, own: &Database, cuts: &[Cut]) -> Result<()> {
        let epoch = cuts.iter().flat_map(|cut| &cut.stretches).map(|stretch| stretch.vgroup.epoch).max().unwrap_or(0);
        let numbers = cuts.last().map(|last| last.numbers.clone()).unwrap_or_default();
        let edits: Vec<_> = cuts.iter().flat_map(|cut| cut.edits.clone()).collect();
        // One at a time, each fits into an entry as it did at the source.
        for edit in edits.into_iter().map(Some).chain([None]) {
            self.node
                .record(RecoveryChange::Redefine { database: own.id, edit, numbers: numbers.clone(), epoch })
                .await?;
        }
        Ok(())
    }

    async fn take_users(&self, users: Option<&Vec<User>>, presets: &SavedPresets, time_ms: i64) -> Result<()> {
        let other = |user: &&User| user.name != ROOT;
        let names = users.into_iter().flatten().filter(other).map(|user| &user.name);
        let changed = names.filter(|name| presets.users.get(*name) != self.catalog.presets.users.get(*name));
        let changed: BTreeMap<_, _> =
            changed.map(|name| (name.clone(), presets.users.get(name).cloned().unwrap_or_default())).collect();
        let differ = |users: &&Vec<User>| {
            !changed.is_empty() || users.iter().filter(other).ne(self.catalog.users.values().filter(other))
        };
        let newest_ms = self.standby.databases.values().map(|of| of.until_ms).fold(self.standby.users_ms + 1, i64::max);
        if let Some(users) = users.filter(differ).filter(|_| time_ms >= newest_ms) {
            self.node.record(RecoveryChange::Users(users.clone(), time_ms)).await?;
            if !changed.is_empty() {
                self.node.record(RecoveryChange::UserPresets(changed)).await?;
            }
        }
        Ok(())
    }

    /// Begins a restore up to the last cut. Whether none is needed.
    async fn restore(&mut self, manifest: &Manifest, base: &Saved) -> Result<bool> {
        let timeline = base.link.map(|link| link.timeline);
        if timeline.is_some_and(|timeline| self.dropped.contains(&timeline)) {
            return Ok(true);
        }
        let lately = self.restores.get(base.name()).filter(|(_, seen)| seen.elapsed() < RESTORE_AGAIN);
        lately.and_then(|(id, _)| self.catalog.recovery.outcome(*id)).transpose()?;
        let mut route = Route::new(manifest, base, None);
        self.archive.extend(&mut route).await?;
        if route.is_dropped() {
            self.drop_database(base.name()).await?;
            self.dropped.extend(timeline);
            return Ok(true);
        }
        self.take_users(route.users(), &route.presets(), route.reached_ms()).await?;
        let id = self.node.begin_transaction(proposal(&route, base.name(), &self.standby.options, true)?).await?;
        self.restores.insert(base.name().to_owned(), (id, Instant::now()));
        Ok(false)
    }

    /// Drops what a later backup of the whole cluster does not have.
    async fn drop_missing(&self, bases: &[(&Manifest, &Saved)]) -> Result<()> {
        let whole_ms = bases.iter().filter(|(of, _)| of.whole).map(|(of, _)| of.moment.began_ms).max();
        for (name, followed) in &self.standby.databases {
            if Some(followed.until_ms) < whole_ms && bases.iter().all(|(_, base)| base.name() != name) {
                self.drop_database(name).await?;
            }
        }
        Ok(())
    }

    async fn drop_database(&self, name: &str) -> Result<()> {
        let Some(own) = self.catalog.database(name) else { return Ok(()) };
        self.node
            .record(RecoveryChange::Followed { database: own.id, cut: 0, until_ms: 0, dropped: true })
            .await
            .map(drop)
    }
}
