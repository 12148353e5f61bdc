//! Serves `/health` and `/metrics` on the HTTP port.

use std::fmt::Write as _;
use std::sync::{Arc, OnceLock};

use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use cluster::{Gauges, Node, VnodeGauges, Waiting};
use metrics_exporter_prometheus::PrometheusHandle;
use serde_json::json;
use sql::session::Engine;
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::budget::Budget;
use crate::series;
use crate::wire::Phase;

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The components of a running server that `/health` and `/metrics` report on.
pub(crate) struct Pages {
    pub(crate) node: Arc<Node>,
    pub(crate) engine: Arc<Engine>,
    pub(crate) budget: Arc<Budget>,
    pub(crate) metrics: PrometheusHandle,
    pub(crate) phase: watch::Receiver<Phase>,
}

/// The state of the HTTP handlers. Clones share the same state.
#[derive(Clone, Default)]
pub(crate) struct Site {
    /// Set once the dnode has started.
    pages: Arc<OnceLock<Pages>>,
    /// The reason why startup is waiting, reported until the dnode has started.
    pub(crate) waiting: Waiting,
}

impl Site {
    /// Switches the handlers from reporting startup to reporting on the running server.
    pub(crate) fn open(&self, pages: Pages) {
        // A process starts only one dnode, so this cannot fail.
        let _ = self.pages.set(pages);
    }
}

/// Serves HTTP requests until the task is dropped.
pub(crate) async fn serve(listener: TcpListener, site: Site) -> std::io::Result<()> {
    let router = Router::new().route("/health", get(health)).route("/metrics", get(metrics_page)).with_state(site);
    axum::serve(listener, router).await
}

/// Handles `/health`. Returns 200 while serving, and 503 while starting or stopping, while the mnode group has no
/// leader, or after a failure that needs a restart. It uses only local state, so it responds even if other dnodes do
/// not.
async fn health(State(site): State<Site>) -> impl IntoResponse {
    let (code, body) = match site.pages.get() {
        Some(pages) => state(pages),
        None => {
            let reason = site.waiting.reason();
            (StatusCode::SERVICE_UNAVAILABLE, json!({"status": "starting", "version": VERSION, "reason": reason}))
        }
    };
    (code, [(header::CONTENT_TYPE, "application/json")], body.to_string())
}

/// Returns the status code and the body of `/health` for a dnode that has started.
fn state(pages: &Pages) -> (StatusCode, serde_json::Value) {
    let own = pages.node.gauges();
    let stopping = *pages.phase.borrow() > Phase::Serving;
    let (code, word) = match () {
        () if stopping => (StatusCode::SERVICE_UNAVAILABLE, "stopping"),
        () if own.failure.is_some() => (StatusCode::SERVICE_UNAVAILABLE, "failed"),
        () if own.leaderless.is_some() => (StatusCode::SERVICE_UNAVAILABLE, "no leader"),
        () => (StatusCode::OK, "ok"),
    };
    let body = json!({
        "status": word,
        "version": VERSION,
        "dnode": own.dnode,
        "dnodes": own.dnodes,
        "vnodes": own.vnodes.len(),
        "vnodes_broken": own.broken.len(),
        "broken": own.broken,
        "failure": own.failure,
        "reason": own.leaderless,
    });
    (code, body)
}

/// Handles `/metrics`, in the Prometheus text format.
async fn metrics_page(State(site): State<Site>) -> Response {
    let Some(pages) = site.pages.get() else {
        return (StatusCode::SERVICE_UNAVAILABLE, "the server is starting").into_response();
    };
    let plans = pages.engine.plan_counts();
    metrics::counter!("marigraph_plan_cache_hits_total").absolute(plans.hits);
    metrics::counter!("marigraph_plan_cache_misses_total").absolute(plans.misses);
    // These measure the time from the arrival of a statement until its plan starts to run.
    metrics::counter!("marigraph_plan_cache_hits_microseconds_total").absolute(plans.hit_micros);
    metrics::counter!("marigraph_plan_cache_misses_microseconds_total").absolute(plans.miss_micros);
    let gauges = pages.node.gauges();
    metrics::counter!("marigraph_near_scans_total").absolute(gauges.near_scans);
    pages.budget.report(&pages.node.memory(), &pages.engine.memory().used());
    let metrics = pages.metrics.clone();
    // Rendering many series is slow, so keep it off the threads that serve connections.
    let mut text = tokio::task::spawn_blocking(move || series::render(&metrics)).await.unwrap_or_default();
    vnodes(&mut text, &gauges);
    ([(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text).into_response()
}

/// A vnode gauge: its name, its description, and a function that reads its value.
type Gauge = (&'static str, &'static str, fn(&VnodeGauges) -> u64);

const GAUGES: [Gauge; 7] = [
    ("marigraph_vnode_term", "Current Raft term of the vgroup.", |vnode| vnode.term),
    ("marigraph_vnode_applied_index", "Index of the last log entry that the vnode has applied.", |vnode| vnode.applied),
    ("marigraph_vnode_queue_entries", "Entries in the vnode's log that are not applied yet.", |vnode| vnode.queue),
    ("marigraph_vnode_lag_entries", "Replication lag of the vnode behind its leader, in log entries.", |vnode| {
        vnode.lag
    }),
    ("marigraph_vnode_tables", "Number of tables in the vnode.", |vnode| vnode.tables),
    ("marigraph_vnode_memtable_rows", "Rows in memtables that are not flushed to disk yet.", |vnode| {
        vnode.memtable_rows
    }),
    ("marigraph_vnode_disk_bytes", "Disk space used by the vnode's rows, in bytes.", |vnode| vnode.disk_bytes),
];

const VNODES: (&str, &str) = ("marigraph_vnodes", "Number of vnodes that this dnode hosts.");
const BROKEN: (&str, &str) = ("marigraph_vnodes_broken", "Number of vnodes that could not be opened.");
const STALLED: (&str, &str) =
    ("marigraph_restores_stalled", "Restores blocked by an unreachable dnode or object storage.");
const SCHEDULES: (&str, &str) = ("marigraph_backup_schedules_failing", "Backup schedules whose last run has failed.");
const CLOCKS: (&str, &str) =
    ("marigraph_clock_ahead_seconds", "Clock skew: seconds by which another dnode's clock is ahead of this one's.");
const BACKUPS: (&str, &str) = (
    "marigraph_backup_age_seconds",
    "Seconds since the last backup of a database, or since its creation if it has none.",
);
const ARCHIVES: (&str, &str) =
    ("marigraph_archive_lag_seconds", "Lag of a database's WAL archive in object storage, in seconds.");
const FAILING: (&str, &str) = (
    "marigraph_archive_failing",
    "1 if a database's WAL archive or remote WAL is failing, lagging or has no base backup.",
);
const UNARCHIVED: (&str, &str) =
    ("marigraph_databases_unarchived", "Databases without a WAL archive, in a cluster that archives other databases.");
const STANDBY: (&str, &str) =
    ("marigraph_standby_lag_seconds", "Lag of a standby's database behind its primary, in seconds.");
const STUCK: (&str, &str) =
    ("marigraph_standby_stuck", "1 if the cluster is a standby that is stuck or lags far behind.");
const REPLICAS: (&str, &str) = (
    "marigraph_replica_lag_seconds",
    "Replication lag behind the source cluster in seconds, for the vgroups led by this dnode.",
);
const ROLES: (&str, &str) = ("marigraph_vnode_role", "1 for the vnode's current Raft role, given in the label role.");

/// Returns the name and the description of each gauge in this module, for the manual.
#[cfg(test)]
pub(crate) fn described() -> impl Iterator<Item = (&'static str, &'static str)> {
    GAUGES
        .into_iter()
        .map(|(name, what, _)| (name, what))
        .chain([STALLED, SCHEDULES])
        .chain([VNODES, BROKEN, CLOCKS, BACKUPS, ARCHIVES, REPLICAS, ROLES])
        .chain([FAILING, UNARCHIVED, STANDBY, STUCK])
}

/// Appends the gauges of this dnode and its vnodes to `text`. They bypass the recorder, which would keep reporting
/// vnodes that have moved away.
fn vnodes(text: &mut String, own: &Gauges) {
    let mut line = |line: std::fmt::Arguments<'_>| {
        // Writing to a string cannot fail.
        let _ = writeln!(text, "{line}");
    };
    let troubles = [(STALLED, own.restores_stalled), (SCHEDULES, own.schedules_failing)];
    let recovery =
        [(UNARCHIVED, own.unarchived_databases), (STUCK, usize::from(own.standby_stuck))].into_iter().chain(troubles);
    for ((name, what), value) in [(VNODES, own.vnodes.len()), (BROKEN, own.broken.len())].into_iter().chain(recovery) {
        line(format_args!("# HELP {name} {what}\n# TYPE {name} gauge"));
        line(format_args!("{name} {value}"));
    }
    let database =
        |name: &str| format!("database=\"{}\"", name.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n"));
    let labels = |vnode: &VnodeGauges| format!("vgroup=\"{}\",{}", vnode.vgroup, database(&vnode.database));
    for ((name, what), all) in [
        (BACKUPS, &own.backup_ages),
        (ARCHIVES, &own.archive_lags),
        (STANDBY, &own.standby_lags),
        (REPLICAS, &own.replica_lags),
    ] {
        line(format_args!("# HELP {name} {what}\n# TYPE {name} gauge"));
        all.iter().for_each(|(of, ms)| line(format_args!("{name}{{{}}} {}", database(of), *ms as f64 / 1000.0)));
    }
    let (name, what) = FAILING;
    line(format_args!("# HELP {name} {what}\n# TYPE {name} gauge"));
    for (of, fails) in &own.failing_archives {
        line(format_args!("{name}{{{}}} {}", database(of), u8::from(*fails)));
    }
    for (name, what, value) in GAUGES {
        line(format_args!("# HELP {name} {what}\n# TYPE {name} gauge"));
        for vnode in &own.vnodes {
            line(format_args!("{name}{{{}}} {}", labels(vnode), value(vnode)));
        }
    }
    let (name, what) = CLOCKS;
    line(format_args!("# HELP {name} {what}\n# TYPE {name} gauge"));
    for (dnode, ms) in &own.clocks_ahead {
        line(format_args!("{name}{{dnode=\"{dnode}\"}} {}", *ms as f64 / 1000.0));
    }
    let (name, what) = ROLES;
    line(format_args!("# HELP {name} {what}\n# TYPE {name} gauge"));
    for vnode in &own.vnodes {
        line(format_args!("{name}{{{},role=\"{}\"}} 1", labels(vnode), vnode.role));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vnodes_are_told_with_their_labels() {
        let vnode = VnodeGauges {
            vgroup: 7,
            database: "a \"b\" \\".to_owned(),
            role: "leader",
            lag: 3,
            ..VnodeGauges::default()
        };
        let mut text = String::new();
        vnodes(&mut text, &Gauges { vnodes: vec![vnode], clocks_ahead: vec![(2, -1500)], ..Gauges::default() });
        let told = |line: &str| assert!(text.lines().any(|own| own == line), "{line} in\n{text}");
        told("marigraph_vnodes 1");
        told(r#"marigraph_clock_ahead_seconds{dnode="2"} -1.5"#);
        told(r#"marigraph_vnode_lag_entries{vgroup="7",database="a \"b\" \\"} 3"#);
        told(r#"marigraph_vnode_role{vgroup="7",database="a \"b\" \\",role="leader"} 1"#);
    }
}
