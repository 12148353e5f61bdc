//! Runs PROMOTE STANDBY, in earnest or as a rehearsal.

use archive::{WalTopic, format_time_ms};
use model::Result;
use model::recovery::ownership::WithholdReason;
use model::recovery::{RecoveryChange, Standby};

use super::StandbyFollower;
use crate::catalog::recovery::{restores, standby};
use crate::context::format_with_hint;
use crate::restore::access;

impl StandbyFollower {
    /// Runs PROMOTE STANDBY, which makes this cluster accept writes. Unless `force` is set, first replays everything in
    /// the object store. Returns the notices for the client.
    pub(crate) async fn promote_standby(&self, force: bool) -> Result<Vec<String>> {
        let mut catalog = self.router.refresh().await?;
        let is_rehearsal = !self.context.settings.promotion_fences;

        if let Some(standby) = catalog.recovery.standby.as_ref().filter(|_| !force) {
            let way_out = "The object store may have newer data. Use PROMOTE STANDBY FORCE to promote without it";
            if !is_rehearsal {
                self.copy_source_topic(standby).await.map_err(|error| error.with_hint(way_out))?;
            }
            catalog = self.restores.catch_up_standby().await.map_err(|error| error.with_hint(way_out))?;
        }

        let Standby { databases: followed, error: trouble, options, cluster, .. } =
            catalog.recovery.standby.as_ref().ok_or_else(standby::not_standby_error)?;

        if is_rehearsal {
            self.stores.ownership.withhold([options.url.clone()].into(), WithholdReason::Rehearsal(*cluster)).await?;
            // The standby may have backed up beside its source. Other stores are checked at their first use.
            for url in catalog.backup_schedules.values().map(|schedule| &schedule.options.url).collect::<Vec<_>>() {
                self.stores.withhold_if_rehearsed(&self.stores.open_store(url)?).await?;
            }
        }

        let is_fenced = !is_rehearsal && self.stores.fence_source(&options.url, *cluster).await;
        self.router.apply_recovery_change(RecoveryChange::Promote).await?;

        // Tell the operator what the promoted cluster has, and what it lacks.
        let notes = followed
            .iter()
            .map(|(name, state)| format!("database \"{name}\" as of {}", format_time_ms(state.until_ms)));
        let missing = restores(&catalog)
            .map(|(_, restore)| &restore.slice.database.name)
            .filter(|name| !followed.contains_key(*name));
        let notes =
            notes.chain(missing.map(|name| format!("database \"{name}\" was not restored yet: run RESTORE DATABASE")));
        let mut notes: Vec<String> = notes.collect();
        let mut named = access::named_roles(catalog.access.databases.values().flat_map(|access| access.acls.values()));
        named.extend(catalog.access.roles.keys().cloned());
        notes.extend(access::describe_missing_roles(&catalog, &named));
        notes.extend(trouble.iter().map(|why| format!("the standby may lack writes of its source: {why}")));
        notes.extend(
            self.archiver
                .protection_notices(&catalog.databases.values().map(|database| database.id).collect::<Vec<_>>())
                .await,
        );
        if catalog.backup_schedules.is_empty() {
            notes
                .push("this cluster has no backup schedule: a standby does not copy its source's schedules".to_owned());
        }
        notes.extend(
            self.context.catalog().store_ownership.check(&options.url).err().map(|error| format_with_hint(&error)),
        );

        let risk = if is_fenced { "it accepts writes until it reads the object store" } else { "it was not fenced" };
        let unless = if is_rehearsal { "unless this is a rehearsal, " } else { "" };
        notes.push(format!("{unless}make sure that the old cluster stays down: {risk}"));
        Ok(notes)
    }

    /// Copies the writes that the source has only in its Kafka topic to the store.
    async fn copy_source_topic(&self, standby: &Standby) -> Result<()> {
        let archive = self.stores.open_store(&standby.options.url)?.as_guest();
        let Some(topic) = archive.read_newest_owner().await?.1 else { return Ok(()) };
        // The owner record still names the topic after the last remote WAL has ended.
        let mut is_in_use = false;
        for link in Vec::from_iter(standby.databases.values().filter_map(|followed| followed.link)) {
            let last = archive.read_segment(link.timeline, *archive.segments_after(link).await?.end()).await?;
            is_in_use |= last.linger_ms.is_some() && !last.ended && !last.dropped;
        }
        if is_in_use { archive.with_topic(Some(WalTopic::new(&topic)?)).copy_topic().await } else { Ok(()) }
    }
}
