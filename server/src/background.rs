//! Starts the background tasks of the SQL engine, and publishes the alerts that arise outside the cluster layer.

use std::sync::Arc;
use std::time::Duration;

use cluster::Node;
use model::AlertKind;
use sql::background::{run_streams, run_validator};
use sql::statement::Engine;
use supervisor::{keep_running, run_critical};
use tokio::task::JoinSet;

use crate::budget::{MemoryBudget, report_excess_memory};
use crate::wire::registry::SessionRegistry;

/// Starts the tasks that validate plain tables, run streams and watch memory. They end when the result is dropped.
pub(crate) fn spawn_tasks(
    engine: &Arc<Engine>,
    sessions: &Arc<SessionRegistry>,
    node: &Arc<Node>,
    budget: &MemoryBudget,
) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    tasks.spawn(validate_tables(Arc::clone(engine), Arc::clone(node)));
    let reporter = Arc::clone(node);
    let report_health = Box::new(move |health| publish_stream_health(&reporter, &health));
    tasks.spawn(run_streams(Arc::clone(engine), report_health));
    let alerts = publish_alerts(Arc::clone(engine), Arc::clone(sessions), Arc::clone(node));
    tasks.spawn(run_critical("process alerts", alerts));
    let memory_alert = report_excess_memory(Arc::clone(node), Arc::clone(engine), budget.total);
    tasks.spawn(run_critical("memory alert", memory_alert));
    tasks
}

async fn validate_tables(engine: Arc<Engine>, node: Arc<Node>) {
    let set_alert = |message| node.set_alert(AlertKind::Validation, message);
    keep_running("validation", || run_validator(Arc::clone(&engine), &set_alert)).await;
}

async fn publish_alerts(engine: Arc<Engine>, sessions: Arc<SessionRegistry>, node: Arc<Node>) {
    loop {
        node.set_alert(AlertKind::Connections, sessions.describe_pressure());
        node.set_alert(AlertKind::Staging, engine.memory().describe_pressure());
        node.set_alert(AlertKind::Ingest, engine.describe_rejected_points());
        node.set_alert(AlertKind::Panic, supervisor::describe_recent_panics());
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

fn publish_stream_health(node: &Node, health: &sql::background::StreamHealth) {
    metrics::gauge!("marigraph_streams_unhealthy").set(health.problems.len() as f64);
    metrics::gauge!("marigraph_stream_lag_seconds").set(health.stream_lag_ms as f64 / 1000.0);
    metrics::gauge!("marigraph_consumer_lag_seconds").set(health.consumer_lag_ms as f64 / 1000.0);
    metrics::counter!("marigraph_stream_results_total").absolute(health.results);
    node.set_alert(AlertKind::Streams, (!health.problems.is_empty()).then(|| health.problems.join("; ")));
}
