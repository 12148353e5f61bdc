//! `/health` and `/metrics` on the HTTP port.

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

/// What the pages are made of.
pub(crate) struct Pages {
    pub(crate) node: Arc<Node>,
    pub(crate) engine: Arc<Engine>,
    pub(crate) budget: Arc<Budget>,
    pub(crate) metrics: PrometheusHandle,
    pub(crate) phase: watch::Receiver<Phase>,
}

/// What there is to show. Clones are the same.
#[derive(Clone, Default)]
pub(crate) struct Site {
    /// Once the dnode has started.
    pages: Arc<OnceLock<Pages>>,
    /// Before.
    pub(crate) waiting: Waiting,
}

impl Site {
    /// The dnode has started.
    pub(crate) fn open(&self, pages: Pages) {
        // A process starts one.
        let _ = self.pages.set(pages);
    }
}

/// Answers until the task is dropped.
pub(crate) async fn serve(listener: TcpListener, site: Site) -> std::io::Result<()> {
    let router = Router::new().route("/health", get(health)).route("/metrics", get(metrics_page)).with_state(site);
    axum::serve(listener, router).await
}

/// 200 while serving; 503 while starting or stopping, without a leader of the metadata, or if only a new start helps. Of what
/// this dnode knows by itself: the page answers also when others do not.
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

/// Of a dnode that has started.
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

/// Prometheus text.
async fn metrics_page(State(site): State<Site>) -> Response {
    let Some(pages) = site.pages.get() else {
        return (StatusCode::SERVICE_UNAVAILABLE, "the server is starting").into_response();
    };
    let plans = pages.engine.plan_counts();
    metrics::counter!("marigraph_plan_cache_hits_total").absolute(plans.hits);
    metrics::counter!("marigraph_plan_cache_misses_total").absolute(plans.misses);
    // From the arrival of a statement until its plan runs.
    metrics::counter!("marigraph_plan_cache_hits_microseconds_total").absolute(plans.hit_micros);
    metrics::counter!("marigraph_plan_cache_misses_microseconds_total").absolute(plans.miss_micros);
    let gauges = pages.node.gauges();
    metrics::counter!("marigraph_near_scans_total").absolute(gauges.near_scans);
    pages.budget.report(&pages.node.memory(), &pages.engine.memory().used());
    let metrics = pages.metrics.clone();
    // Many series take a while, which connections need not wait for.
    let mut text = tokio::task::spawn_blocking(move || series::render(&metrics)).await.unwrap_or_default();
    vnodes(&mut text, &gauges);
    ([(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text).into_response()
}

/// The name of a gauge, what it says, and its value.
type Gauge = (&'static str, &'static str, fn(&VnodeGauges) -> u64);

const GAUGES: [Gauge; 7] = [
    ("marigraph_vnode_term", "Term of the vgroup's Raft group.", |vnode| vnode.term),
    ("marigraph_vnode_applied_index", "Last log entry that the vnode has applied.", |vnode| vnode.applied),
    ("marigraph_vnode_queue_entries", "Entries that wait for a flush or the disk.", |vnode| vnode.queue),
    ("marigraph_vnode_lag_entries", "Entries that the vnode is behind its leader.", |vnode| vnode.lag),
    ("marigraph_vnode_tables", "Tables in the vnode.", |vnode| vnode.tables),
    ("marigraph_vnode_memtable_rows", "Rows in memory that are not flushed.", |vnode| vnode.memtable_rows),
    ("marigraph_vnode_disk_bytes", "Bytes of the vnode's rows on disk.", |vnode| vnode.disk_bytes),
];

const VNODES: (&str, &str) = ("marigraph_vnodes", "Vnodes that this dnode carries.");
const BROKEN: (&str, &str) = ("marigraph_vnodes_broken", "Vnodes that cannot be opened.");
const STALLED: (&str, &str) = ("marigraph_restores_stalled", "Restores that wait for a dnode or for their store.");
const SCHEDULES: (&str, &str) = ("marigraph_backup_schedules_failing", "Backup schedules whose last run has failed.");
const CLOCKS: (&str, &str) = ("marigraph_clock_ahead_seconds", "How far another dnode's clock is ahead of this one's.");
const BACKUPS: (&str, &str) = ("marigraph_backup_age_seconds", "Time since a database was backed up, or else created.");
const ARCHIVES: (&str, &str) = ("marigraph_archive_lag_seconds", "How far the archive of a database's log is behind.");
const FAILING: (&str, &str) =
    ("marigraph_archive_failing", "1 if the archive or remote log of a database fails, lags or lacks a base.");
const UNARCHIVED: (&str, &str) =
    ("marigraph_databases_unarchived", "Databases without an archive, in a cluster that archives others.");
const STANDBY: (&str, &str) =
    ("marigraph_standby_lag_seconds", "How far a database of a standby is behind its source.");
const STUCK: (&str, &str) = ("marigraph_standby_stuck", "1 if the cluster is a standby that is stuck or far behind.");
const REPLICAS: (&str, &str) =
    ("marigraph_replica_lag_seconds", "How far vgroups led here are behind the cluster that they take changes of.");
const ROLES: (&str, &str) = ("marigraph_vnode_role", "1 for the role that the vnode has.");

/// What each of them says, for the manual.
#[cfg(test)]
pub(crate) fn described() -> impl Iterator<Item = (&'static str, &'static str)> {
    GAUGES
        .into_iter()
        .map(|(name, what, _)| (name, what))
        .chain([STALLED, SCHEDULES])
        .chain([VNODES, BROKEN, CLOCKS, BACKUPS, ARCHIVES, REPLICAS, ROLES])
        .chain([FAILING, UNARCHIVED, STANDBY, STUCK])
}

/// The gauges of this dnode's vnodes. Not by way of the recorder, which would go on telling of vnodes that have moved away.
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
