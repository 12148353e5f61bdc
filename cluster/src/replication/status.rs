//! Reports the progress and the problems of replication links, for `marigraph replica diff`, alerts and metrics.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use model::catalog::Vgroup;
use model::command::COUNTER_BITS;
use model::replication::LinkProgress;
use model::replication::pair::{Direction, HashRange};
use model::replication::partner::TableRole;
use model::{AlertKind, Catalog, DatabaseId, Result, VgroupId};

use super::ReplicationService;
use super::protocol::{LogHead, SourceRequest};
use super::sink::ReplicationSink;
use super::verify::restart_check::is_check_pending;
use crate::context::AlertCondition;
use crate::peers::recovery::{RecoveryTask, SinkProgress, TaskResponse};
use crate::tasks::unexpected_report;
use crate::vgroup::{Replica, halt_to_error};

/// The maximum time that a progress query waits for the source.
const SOURCE_WAIT: Duration = Duration::from_secs(3);

/// Returns whether this cluster discards the source's changes to at least one plain table. That happens, for example,
/// when the table's two copies have diverged. The link can then look caught up although rows are missing.
pub(super) fn discards_table_changes(catalog: &Catalog, database: DatabaseId) -> bool {
    catalog.ownerships(database).any(|(_, record)| record.role != TableRole::Original && !record.accepts_partner_rows())
}

impl ReplicationSink {
    /// Returns the replication progress. There is one row for each pair of a local and a source vgroup whose hash
    /// ranges overlap.
    pub(crate) async fn replication_progress(&self) -> Result<Vec<LinkProgress>> {
        let catalog = self.context.catalog();
        let links = catalog.replication.pairs.keys().filter_map(|id| Some((*id, catalog.inbound(*id)?.link)));
        let results = join_all(links.map(|(id, link)| self.link_progress(&catalog, id, link))).await;
        Ok(results.into_iter().collect::<Result<Vec<_>>>()?.concat())
    }

    async fn link_progress(&self, catalog: &Catalog, database: DatabaseId, link: u64) -> Result<Vec<LinkProgress>> {
        let ask = async {
            let source = self.partner.connect_source(&self.partner.replica_definition(database)?.url).await?;
            source.request::<Vec<LogHead>>(SourceRequest::Heads(link)).await
        };
        let heads: Vec<Option<LogHead>> = match tokio::time::timeout(SOURCE_WAIT, ask).await {
            Ok(Ok(heads)) => heads.into_iter().map(Some).collect(),
            _ => vec![None],
        };

        let vgroups = catalog.vgroups.values().filter(|vgroup| vgroup.database == database);
        let parts = vgroups.flat_map(|vgroup| {
            let part = move |head: &Option<LogHead>| {
                head.map_or(Some(vgroup.hashes()), |head| head.hashes.intersect(vgroup.hashes()))
            };
            heads.iter().filter_map(move |head| Some((vgroup, part(head)?, *head)))
        });
        try_join_all(parts.map(|(vgroup, hashes, head)| self.range_progress(vgroup, hashes, head))).await
    }

    async fn range_progress(&self, vgroup: &Vgroup, hashes: HashRange, head: Option<LogHead>) -> Result<LinkProgress> {
        let SinkProgress { mark, lag_ms, rows } =
            match self.tasks.run_on_leader(vgroup.id, RecoveryTask::SinkProgress(vgroup.id, hashes)).await? {
                TaskResponse::Taken(progress) => progress,
                other => return Err(unexpected_report(&other)),
            };

        // Entries after the last client write in the source's log do not count as lag.
        let reached_head = head.filter(|head| mark.is_some_and(|mark| mark.version >= head.written));
        // The log of a source vgroup starts over after a split.
        let reached = mark.map(|mark| if head.is_some_and(|head| head.index <= mark.index) { 0 } else { mark.index });

        // Report a plain table whose changes are discarded like an unfinished initial copy. Do the same for the
        // comparison after a copy.
        let catalog = self.context.catalog();
        let is_complete = !discards_table_changes(&catalog, vgroup.database);
        let is_verified = is_complete && !is_check_pending(&catalog, vgroup.database);
        Ok(LinkProgress {
            database: vgroup.database,
            vgroup: vgroup.id,
            source_vgroup: head.map(|head| head.vgroup),
            current: reached_head.map(|head| head.index).or(reached).filter(|_| is_verified),
            latest: head.map(|head| head.index),
            lag_ms: reached_head.map(|_| 0).or(lag_ms).filter(|_| is_complete),
            rows,
        })
    }

    /// Returns the replication position and lag for a hash range of a vgroup that this dnode leads.
    pub(crate) async fn report_sink_position(&self, vgroup: VgroupId, hashes: HashRange) -> Result<SinkProgress> {
        self.sink_position(&*self.links.reconcile_links(vgroup).await?, hashes)
    }

    fn sink_position(&self, replica: &Replica, hashes: HashRange) -> Result<SinkProgress> {
        let pairing = replica.shard.vnode().map_err(halt_to_error)?.pairing();
        let Some(flow) = pairing.as_ref().and_then(|pairing| pairing.link(Direction::In)) else {
            return Ok(SinkProgress::default());
        };
        let lag_ms = flow.position(hashes).map(|mark| {
            let times_ms = self.replicated_until_ms.lock();
            let overlapping = times_ms
                .iter()
                .filter(|((vgroup, part), _)| *vgroup == replica.id() && part.intersect(hashes).is_some());
            let until_ms = overlapping.map(|(_, ms)| *ms).min().unwrap_or(0).max((mark.version >> COUNTER_BITS) as i64);
            (self.context.wall_clock_ms() - until_ms).max(0)
        });
        Ok(SinkProgress { mark: flow.position(hashes), lag_ms, rows: flow.rows })
    }

    /// Returns the replication lag of each database in milliseconds, as the maximum over the vgroups that this dnode
    /// leads.
    pub(crate) fn replica_lags(&self) -> Vec<(String, i64)> {
        let catalog = self.context.catalog();
        let mut lags = BTreeMap::new();
        for (name, vgroup, replica) in self.links.led_replicated_vgroups(&catalog) {
            if let Ok(SinkProgress { lag_ms: Some(lag_ms), .. }) = self.sink_position(&replica, vgroup.hashes())
                && !discards_table_changes(&catalog, vgroup.database)
            {
                lags.entry(name.to_owned()).and_modify(|highest| *highest = lag_ms.max(*highest)).or_insert(lag_ms);
            }
        }
        lags.into_iter().collect()
    }

    /// Discards the lag measurements of the vgroups that this dnode no longer leads.
    fn forget_unled_vgroups(&self, catalog: &Catalog) {
        let led = self.links.led_replicated_vgroups(catalog);
        self.replicated_until_ms.lock().retain(|(id, _), _| led.iter().any(|(_, vgroup, _)| vgroup.id == *id));
    }
}

impl ReplicationService {
    /// Returns the alerts for interrupted replicas and for subscribers that are lagging or absent.
    pub(crate) fn replication_alerts(&self, catalog: &Catalog) -> Vec<AlertCondition> {
        self.sink.forget_unled_vgroups(catalog);
        let interrupted = catalog.databases.values().filter_map(|database| {
            let inbound = catalog.inbound(database.id)?;
            Some(format!(
                "replica {} of \"{}\" is interrupted: {}",
                inbound.replica,
                database.name,
                catalog.divergence_reason(database.id).filter(|_| !inbound.stopped)?
            ))
        });
        let replicas = catalog.replication.replicas.iter();
        let interrupted = interrupted
            .chain(replicas.filter_map(|(name, replica)| Some(format!("replica {name}: {}", replica.note.as_ref()?))));

        let mut subscribers = self.source.subscriber_alerts(catalog);
        for database in catalog.databases.values().filter(|database| catalog.outbound(database.id).is_some()) {
            let level = catalog.sink_levels.get(&catalog.replication.pairs[&database.id].other.cluster);
            if level.is_some_and(|level| *level < model::feature_level::OLDEST_RUNNING) {
                subscribers.push(format!("the subscriber of \"{}\" runs a version older than 1.2.0", database.name));
            }
        }

        let alerts: [(_, Vec<String>); 2] =
            [(AlertKind::Replica, interrupted.collect()), (AlertKind::Subscriber, subscribers)];
        alerts
            .into_iter()
            .filter(|(_, messages)| !messages.is_empty())
            .map(|(kind, messages)| (self.context.dnode(), kind, messages.join("; ")))
            .collect()
    }
}
