//! Tracks the problems that this dnode currently sees. Each is logged when it starts and when it ends, and SHOW ALERTS
//! lists it in between.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use model::catalog::moves::Alert;
use model::{AlertKind, Catalog, DnodeId};
use parking_lot::Mutex;
use storage::vnode::Slowdown;

use super::StatusReporter;
use crate::context::AlertCondition;

/// The wait for a lock from which an alert is raised.
const LOCK_WAIT_ALERT: Duration = Duration::from_secs(5);

/// The alerts that are currently active on this dnode.
#[derive(Default)]
pub(crate) struct Alerts(Mutex<BTreeMap<(DnodeId, AlertKind), Alert>>);

impl Alerts {
    /// Replaces the active alerts with the currently observed problems (`wrong`), and logs alerts that start or end. An
    /// alert that continues keeps its start time.
    pub(super) fn set(&self, now_ms: i64, wrong: Vec<AlertCondition>) {
        let mut known = self.0.lock();
        let mut before = std::mem::take(&mut *known);
        for (dnode, kind, message) in wrong {
            let time_ms = before.remove(&(dnode, kind)).map(|alert| alert.time_ms);
            if time_ms.is_none() {
                tracing::warn!(dnode = dnode.0, "{message}");
            }
            let alert = Alert { time_ms: time_ms.unwrap_or(now_ms), dnode, name: kind.name().to_owned(), message };
            known.insert((dnode, kind), alert);
        }
        for alert in before.into_values() {
            tracing::info!(dnode = alert.dnode.0, "alert resolved: {}", alert.message);
        }
    }

    /// Returns the active alerts, oldest first.
    pub(crate) fn all(&self) -> Vec<Alert> {
        let mut alerts: Vec<Alert> = self.0.lock().values().cloned().collect();
        alerts.sort_by_key(|alert| alert.time_ms);
        alerts
    }
}

impl StatusReporter {
    /// Returns an alert for each unreachable dnode that vgroups are waiting for after a power loss.
    fn unsynced_alerts(&self) -> Vec<AlertCondition> {
        let mut missed: BTreeMap<DnodeId, (String, Vec<String>)> = BTreeMap::new();
        for (vgroup, members) in &self.vnodes.awaited_replicas() {
            for member in members {
                let (_, vgroups) = missed.entry(member.dnode).or_insert_with(|| (member.to_string(), Vec::new()));
                vgroups.push(vgroup.0.to_string());
            }
        }
        let to_alert = |(dnode, (name, vgroups)): (DnodeId, (String, Vec<String>))| {
            let vgroups = vgroups.join(", ");
            let message = format!(
                "vgroup {vgroups} is waiting for all its replicas after a power failure, but {name} is \
                 unreachable. Start that dnode. If it is permanently lost, run RESTORE VGROUP {vgroups} ACCEPT \
                 DATA LOSS to continue without it"
            );
            (dnode, AlertKind::Unsynced, message)
        };
        missed.into_iter().map(to_alert).collect()
    }

    /// Returns an alert for the longest wait for a lock in the vgroups that this dnode leads.
    fn lock_alert(&self) -> Option<AlertCondition> {
        let waits = self.vnodes.replicas().into_iter().filter_map(|replica| replica.current_locks()?.longest_wait());
        let (waited, waiter, holder) = waits.max().filter(|(waited, ..)| *waited >= LOCK_WAIT_ALERT)?;
        let seconds = waited.as_secs();
        let waiter = waiter.session.1;
        let holder = holder.session.1;
        let message =
            format!("the session with pid {waiter} has waited {seconds} s for a lock that pid {holder} holds");
        Some((self.context.dnode(), AlertKind::Lock, message))
    }

    /// Returns an alert for the tables whose rows have failed validation.
    fn constraint_alert(&self, catalog: &Catalog) -> Option<AlertCondition> {
        let failures = catalog.integrity.validations.iter().filter_map(|(suid, failure)| {
            let (database, table) = catalog.relation(*suid)?;
            Some(format!("{}.{} ({})", database.name, table.name, failure.as_ref()?))
        });
        let tables = failures.collect::<Vec<_>>().join(", ");
        let message = format!(
            "these tables have failed validation: {tables}. ALTER TABLE … VALIDATE CONSTRAINT gives details, and \
             clears this alert once the rows are corrected"
        );
        (!tables.is_empty()).then_some((self.context.dnode(), AlertKind::Constraint, message))
    }

    /// Returns an alert if lookups by key have to scan, because an index does not fit in memory.
    fn key_index_alert(&self, catalog: &Catalog) -> Option<AlertCondition> {
        let (database, table) =
            self.storage.env.unindexed_tables().into_iter().find_map(|suid| catalog.relation(suid))?;
        let message = format!(
            "lookups by key scan table {}.{}, because its index does not fit in memory. Raise the setting memory",
            database.name, table.name
        );
        Some((self.context.dnode(), AlertKind::Index, message))
    }

    /// Names the vnodes that slow their writers, and the cause.
    fn backpressure_alert(&self) -> Option<AlertCondition> {
        let describe_slowdown = |replica: &Arc<crate::vgroup::Replica>| {
            let cause = match replica.shard.vnode().ok()?.find_slowdown()? {
                Slowdown::Compaction => "compaction is behind",
                Slowdown::Flush => "its memtable is full and waits for a flush",
            };
            Some(format!("vgroup {} slows its writers, because {cause}", replica.id().0))
        };
        let messages: Vec<String> = self.vnodes.replicas().iter().filter_map(describe_slowdown).collect();
        (!messages.is_empty()).then(|| (self.context.dnode(), AlertKind::Backpressure, messages.join("; ")))
    }

    /// Returns the alerts for whatever keeps the cluster from restoring its replicas.
    fn healing_alerts(&self) -> Vec<AlertCondition> {
        let messages = [
            (AlertKind::Copy, self.describe_failed_copies()),
            (AlertKind::Stuck, self.describe_stuck_operations()),
            (AlertKind::Log, self.log_retention.describe_released(|vgroup| self.health.lacks_replicas(vgroup))),
            (AlertKind::Foreign, self.peers.describe_foreign_calls()),
        ];
        messages.into_iter().filter_map(|(kind, message)| Some((self.context.dnode(), kind, message?))).collect()
    }

    /// Returns the alerts for a machine that runs short of something, or is too slow.
    fn machine_alerts(&self) -> Vec<AlertCondition> {
        let messages = [
            (AlertKind::Disk, self.storage.describe_low_space()),
            (AlertKind::Files, self.storage.describe_file_shortage()),
            (AlertKind::Slow, self.context.describe_slowness().map(str::to_owned)),
        ];
        messages.into_iter().filter_map(|(kind, message)| Some((self.context.dnode(), kind, message?))).collect()
    }

    /// Recomputes the alerts after each poll of the other dnodes, until shutdown.
    pub(crate) async fn update_alerts(self: Arc<Self>) {
        loop {
            tokio::select! {
                biased;
                () = self.clock.wait_for_comparison() => {}
                () = self.health.polled.notified() => {}
            }

            let catalog = self.context.catalog();
            let mut problems = self.peers.feature_level_alerts(&catalog);
            problems.extend(self.clock.clock_alerts());
            problems.extend(self.peers.tzdata_alerts(&catalog));
            problems.extend(self.unsynced_alerts());
            let lost_quorums = super::quorum::describe_lost_quorums(&self.context, &self.peers.unreachable_dnodes());
            problems.extend(lost_quorums.map(|message| (self.context.dnode(), AlertKind::Quorum, message)));
            problems.extend(self.health.alerts(self.context.dnode()));

            problems.extend(self.lock_alert());
            problems.extend(self.healing_alerts());
            problems.extend(self.backpressure_alert());
            problems.extend(self.machine_alerts());
            problems.extend(
                catalog
                    .fenced_error()
                    .map(|why| (self.context.dnode(), AlertKind::Fenced, crate::context::format_with_hint(&why))),
            );

            let raised = self.process_alerts.lock().clone().into_iter();
            problems.extend(raised.filter_map(|(kind, message)| Some((self.context.dnode(), kind, message?))));
            problems.extend(super::conversion::conversion_alert(&self.context, &catalog));
            problems.extend(self.constraint_alert(&catalog));
            problems.extend(self.key_index_alert(&catalog));

            let vnodes = self
                .vnodes
                .replicas()
                .into_iter()
                .filter_map(|replica| Some((replica.id(), replica.shard.vnode().ok()?)));
            let shortage = self.storage.series.describe_shortage(&catalog, vnodes);
            problems.extend(shortage.map(|message| (self.context.dnode(), AlertKind::Series, message)));
            problems.extend(self.recovery_alerts(&catalog));
            problems.extend(self.replication.replication_alerts(&catalog));

            self.alerts.set(self.context.wall_clock_ms(), problems);
        }
    }

    /// Returns the active alerts of this dnode, oldest first.
    pub(crate) fn alerts(&self) -> Vec<Alert> {
        self.alerts.all()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ongoing_alert_keeps_its_start_time() {
        let alerts = Alerts::default();
        let wrong = |dnode, message: &str| (DnodeId(dnode), AlertKind::Clock, message.to_owned());
        let shown =
            || alerts.all().into_iter().map(|alert| (alert.time_ms, alert.dnode.0, alert.message)).collect::<Vec<_>>();
        alerts.set(10, vec![wrong(2, "5 s")]);
        alerts.set(20, vec![wrong(1, "7 s"), wrong(2, "6 s")]);
        assert_eq!(shown(), [(10, 2, "6 s".to_owned()), (20, 1, "7 s".to_owned())]);
        alerts.set(30, vec![wrong(1, "7 s")]);
        alerts.set(40, vec![wrong(1, "7 s"), wrong(2, "6 s")]);
        assert_eq!(shown(), [(20, 1, "7 s".to_owned()), (40, 2, "6 s".to_owned())]);
    }
}
