//! Starts and stops the runners of a dnode, and watches the health of its streams and topics.
//!
//! A dnode is responsible for those whose name belongs to a vgroup that it leads.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::BoxFuture;
use model::catalog::CatalogChange;
use model::stream::{Stream, StreamDefinition, Topic};
use model::watch::WatchAction;
use model::{Catalog, DataPlane, Result, Suid, TimeRange, feature_level};
use supervisor::{TaskSet, keep_running};
use tokio::sync::Semaphore;

use super::missed_rows::describe_missed;
use super::runner::{Runner, RunnerPool};
use crate::commands::streams::consume::{describe_gap, find_cutoff, find_gap};
use crate::commands::streams::{bad_rows, now_ms};
use crate::statement::Engine;
use sql_context::catalogs::tdengine::stream_status::{StreamState, StreamStatus, lag_ms, list_groups};

const RECONCILE_INTERVAL: Duration = Duration::from_millis(200);
const HEALTH_INTERVAL: Duration = Duration::from_secs(2);
/// A check of bad rows is followed by a pause this many times as long.
const RECHECK_PAUSE_FACTOR: u32 = 20;
/// The most rounds that run at a time on one dnode.
const ROUNDS_MAX: usize = 2;
/// A consumer group whose rows have waited this long raises an alert.
const ABANDONED_AFTER_MS: i64 = 30 * 86_400_000;

/// The state of the streams and topics that a dnode is responsible for.
#[derive(Debug, Default)]
pub struct StreamHealth {
    /// A sentence for each stream or consumer group that needs attention.
    pub problems: Vec<String>,
    /// The greatest lag of a stream that is meant to run.
    pub stream_lag_ms: i64,
    /// The greatest lag of a consumer group.
    pub consumer_lag_ms: i64,
    /// The number of results that the dnode has computed since its start.
    pub results: u64,
}

/// Runs this dnode's streams until the future is dropped. `report` receives their health periodically.
pub fn run_streams(engine: Arc<Engine>, report: Box<dyn Fn(StreamHealth) + Send + Sync>) -> BoxFuture<'static, ()> {
    Box::pin(run_services(engine, report))
}

async fn run_services(engine: Arc<Engine>, report: Box<dyn Fn(StreamHealth) + Send + Sync>) {
    let pool = Arc::new(RunnerPool { engine, rounds: Semaphore::new(ROUNDS_MAX), results: 0.into() });
    let policies = Arc::new(super::policies::PolicyScheduler::default());
    let monitor = || async {
        loop {
            let mut health = check_health(&pool).await;
            health.problems.extend(policies.list_problems());
            report(health);
            tokio::time::sleep(HEALTH_INTERVAL).await;
        }
    };
    futures::future::join4(
        keep_running("stream scheduler", || supervise_runners(&pool)),
        keep_running("stream health", monitor),
        keep_running("policy scheduler", || policies.run(&pool.engine)),
        keep_running("topic checks", || clear_corrected_topics(&pool.engine)),
    )
    .await;
}

fn is_responsible(plane: &dyn DataPlane, catalog: &Catalog, stream: &Stream) -> bool {
    !catalog.is_standby() && stream.home(catalog).is_some_and(|home| plane.is_leader(home.id))
}

async fn supervise_runners(pool: &Arc<RunnerPool>) {
    let plane = &pool.engine.plane;
    let mut runners = TaskSet::new("stream");
    let mut streams = Vec::new();
    let mut catalog_index = None;
    let mut definitions: BTreeMap<Suid, Arc<StreamDefinition>> = BTreeMap::new();
    loop {
        let catalog = plane.catalog();
        if catalog_index.replace(catalog.index) != Some(catalog.index) {
            streams = catalog.streams();
            streams.retain(|stream| {
                !stream.definition.is_paused && !stream.definition.is_passive() && stream.check_source(&catalog).is_ok()
            });
        }
        let own_streams: Vec<_> = streams.iter().filter(|stream| is_responsible(&**plane, &catalog, stream)).collect();
        let previous = definitions;
        definitions = own_streams.iter().map(|stream| (stream.target.suid, Arc::clone(&stream.definition))).collect();
        runners.cancel_unless(|suid| definitions.get(suid) == previous.get(suid));
        for stream in own_streams {
            runners.start(stream.target.suid, || Runner::new(Arc::clone(pool), stream.clone()).run());
        }
        runners.wait_for_any(RECONCILE_INTERVAL).await;
    }
}

async fn check_health(pool: &RunnerPool) -> StreamHealth {
    let plane = &pool.engine.plane;
    let catalog = pool.engine.plane.catalog();
    let mut health = StreamHealth { results: pool.results.load(Ordering::Relaxed), ..StreamHealth::default() };
    let mut streams = catalog.streams();
    streams.retain(|stream| is_responsible(&**plane, &catalog, stream));
    for (stream, status) in streams.iter().zip(StreamStatus::fetch_all(plane, &streams, now_ms()).await) {
        // A runner reports what it has missed by itself.
        if matches!(status.state, StreamState::Paused | StreamState::Manual) && status.oldest_pending.is_some() {
            health.problems.extend(describe_missed(plane, stream).await.unwrap_or_default());
        }
        if stream.definition.is_paused {
            continue;
        }
        // An error can quote the source's values, so the alert leaves it out.
        if status.state.needs_attention() {
            health.problems.push(format!(
                "{} in {} is {}",
                stream.describe(),
                stream.database.name,
                status.state.name()
            ));
        }
        if stream.definition.trigger != model::stream::Trigger::Manual {
            health.stream_lag_ms = health.stream_lag_ms.max(status.lag_ms.unwrap_or(0));
        }
    }
    for topic in list_own_topics(&**plane) {
        // A vgroup that does not answer has an alert of its own.
        for (_, group) in list_groups(plane, &topic).await.unwrap_or_default() {
            let lag_ms = lag_ms(&group, now_ms());
            health.consumer_lag_ms = health.consumer_lag_ms.max(lag_ms);
            if let Some((gap, name)) = find_gap(&**plane, &topic, &group).zip(group.id.group.as_ref()) {
                health.problems.push(describe_gap(&topic, name, gap));
            }
            if group.failure.is_some_and(|failure| !failure.is_resolved) {
                health
                    .problems
                    .push(format!("topic {} has set rows aside, which SHOW SUBSCRIPTIONS names", topic.record.name));
            }
            if let Some(name) = group.id.group.filter(|_| lag_ms > ABANDONED_AFTER_MS) {
                health.problems.push(format!("consumer group {name} of topic {} is 30 days behind", topic.record.name));
            }
        }
    }
    health.problems.sort();
    health.problems.dedup();
    health
}

fn list_own_topics(plane: &dyn DataPlane) -> Vec<Topic> {
    let catalog = plane.catalog();
    let mut topics = catalog.topics();
    topics.retain(|topic| {
        !catalog.is_standby() && plane.is_leader(catalog.vgroup_of(&topic.database, &topic.record.name).id)
    });
    topics
}

/// Resolves the errors of consumer groups whose bad rows were corrected, deleted or have expired.
async fn clear_corrected_topics(engine: &Arc<Engine>) {
    loop {
        let started = tokio::time::Instant::now();
        for topic in list_own_topics(&*engine.plane) {
            // After an error, the next pass tries again.
            let _ = Box::pin(clear_corrected_groups(engine, &topic)).await;
        }
        tokio::time::sleep(HEALTH_INTERVAL.max(started.elapsed() * RECHECK_PAUSE_FACTOR)).await;
    }
}

async fn clear_corrected_groups(engine: &Arc<Engine>, topic: &Topic) -> Result<()> {
    for (vgroup, group) in list_groups(&engine.plane, topic).await? {
        let Some((times, name)) = group.failure.and_then(|failure| failure.set_aside()).zip(group.id.group) else {
            continue;
        };
        bad_rows::check_rows(engine, topic, times).await?;
        let last_expired = find_cutoff(&*engine.plane, topic).saturating_sub(1);
        if times.min <= last_expired && engine.plane.catalog().level >= feature_level::RELEASE_2_0 {
            let expired = TimeRange { max: times.max.min(last_expired), ..times };
            engine.plane.change_catalog(CatalogChange::MissedRows(describe_gap(topic, &name, expired))).await?;
        }
        let hashes = Vec::from_iter(engine.plane.catalog().vgroups.get(&vgroup).map(|record| record.hashes()));
        topic.group_client(&engine.plane, &name)?.send(&hashes, WatchAction::Report(None)).await?;
    }
    Ok(())
}
