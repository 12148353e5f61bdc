//! Serves `/health`, `/live` and `/metrics`.

use std::collections::HashMap;
use std::fmt::{Display, Write as _};

use axum::Router;
use axum::extract::{FromRequestParts, State};
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use cluster::{Gauges, VnodeGauges};
use model::access::MONITOR;
use model::{Catalog, error};
use serde_json::json;
use sql_context::catalogs::names::database_oid;

use super::error::HttpResult;
use super::login::{Client, is_local_request};
use super::{HttpState, ServerComponents, VERSION};
use crate::prometheus;
use crate::wire::ServerPhase;

pub(super) fn routes() -> Router<HttpState> {
    Router::new()
        .route("/health", get(health))
        .route("/live", get(check_liveness))
        .route("/metrics", get(authorize_metrics))
}

/// Handles `/live`, which fails only if a restart helps. A dnode that waits for a quorum must not be restarted.
async fn check_liveness(State(site): State<HttpState>) -> (StatusCode, String) {
    match site.components.get().and_then(|server| server.node.gauges().failure) {
        Some(failure) => (StatusCode::SERVICE_UNAVAILABLE, failure),
        None => (StatusCode::OK, "ok".to_owned()),
    }
}

/// Shows the names of databases only to this machine and to members of `pg_monitor`.
async fn authorize_metrics(State(site): State<HttpState>, mut parts: Parts) -> HttpResult {
    let shows_names = if site.config.metrics_login == 1 {
        require_monitor(&site, &mut parts).await.map(|()| true)?
    } else {
        is_local_request(&parts) || require_monitor(&site, &mut parts).await.is_ok()
    };
    Ok(metrics_page(&site, shows_names).await)
}

async fn require_monitor(site: &HttpState, parts: &mut Parts) -> HttpResult<()> {
    let client = Client::from_request_parts(parts, site).await?;
    if client.server.engine.plane().catalog().principal(&client.user.name).is_member_of(MONITOR) {
        return Ok(());
    }
    Err(error!(InsufficientPrivilege, "permission denied: the metrics require the role {MONITOR}").into())
}

/// Replaces the name of each database with its OID. Those that the catalog lacks are numbered, to stay distinct.
fn hide_database_names(gauges: &mut Gauges, catalog: &Catalog) {
    let ages = [&mut gauges.backup_ages, &mut gauges.archive_lags, &mut gauges.standby_lags, &mut gauges.replica_lags];
    let names = ages.into_iter().flatten().map(|(name, _)| name);
    let names = names.chain(gauges.failing_archives.iter_mut().map(|(name, _)| name));
    let mut unknown = HashMap::new();
    for name in names.chain(gauges.vnodes.iter_mut().map(|vnode| &mut vnode.database)) {
        let next = unknown.len() + 1;
        *name = match catalog.database(name) {
            Some(database) => database_oid(database.id).to_string(),
            None => format!("unknown-{}", unknown.entry(name.clone()).or_insert(next)),
        };
    }
}

/// Handles `/health`, which returns 200 if this dnode can serve clients, and otherwise 503. Lost redundancy is only an
/// alert, or all dnodes would be unready at once. It uses only local state, so it responds even if other dnodes do not.
async fn health(State(site): State<HttpState>) -> impl IntoResponse {
    let (code, body) = match site.components.get() {
        Some(pages) => health_status(pages, &pages.node.gauges()),
        None => {
            let reason = site.startup.reason();
            let is_empty = !site.config.data_dir.join("mnode").exists();
            let body = json!({"status": "starting", "version": VERSION, "reason": reason, "empty": is_empty});
            (StatusCode::SERVICE_UNAVAILABLE, body)
        }
    };
    (code, [(header::CONTENT_TYPE, "application/json")], body.to_string())
}

/// Returns the status code and the body of `/health` for a dnode that has started.
fn health_status(pages: &ServerComponents, gauges: &Gauges) -> (StatusCode, serde_json::Value) {
    let fenced = pages.engine.plane().catalog().fenced_error().map(|why| why.to_string());
    let stopping = *pages.phase.borrow() > ServerPhase::Serving;
    let stall = pages.node.stall_error().map(|why| why.to_string());
    let (word, reason) = match () {
        () if stopping => ("stopping", None),
        () if gauges.failure.is_some() => ("failed", None),
        () if fenced.is_some() => ("fenced", fenced),
        () if stall.is_some() => ("stalled", stall),
        () if gauges.leaderless.is_some() => ("no leader", gauges.leaderless.clone()),
        () if gauges.partition.is_some() => ("partitioned", gauges.partition.clone()),
        () => ("ok", None),
    };
    let code = if word == "ok" { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let body = json!({
        "status": word,
        "version": VERSION,
        "dnode": gauges.dnode,
        "dnodes": gauges.dnodes,
        "vnodes": gauges.vnodes.len(),
        "vnodes_broken": gauges.broken.len(),
        "broken": gauges.broken,
        "failure": gauges.failure,
        "reason": reason,
    });
    (code, body)
}

/// Handles `/metrics`, in the Prometheus text format.
async fn metrics_page(site: &HttpState, shows_names: bool) -> Response {
    let Some(pages) = site.components.get() else {
        return (StatusCode::SERVICE_UNAVAILABLE, "the server is starting").into_response();
    };
    crate::allocator::update_metrics();
    let plans = pages.engine.plan_counts();
    metrics::counter!("marigraph_plan_cache_hits_total").absolute(plans.hits);
    metrics::counter!("marigraph_plan_cache_misses_total").absolute(plans.misses);
    // These measure the time from the arrival of a statement until its plan starts to run.
    metrics::counter!("marigraph_plan_cache_hits_microseconds_total").absolute(plans.hit_micros);
    metrics::counter!("marigraph_plan_cache_misses_microseconds_total").absolute(plans.miss_micros);
    let mut gauges = pages.node.gauges();
    if !shows_names {
        hide_database_names(&mut gauges, &pages.engine.plane().catalog());
    }
    metrics::counter!("marigraph_near_scans_total").absolute(gauges.follower_scans);
    pages.budget.update_metrics(&pages.node.memory(), &pages.engine.memory().usage());
    let metrics = pages.metrics.clone();
    let vgroups = gauges.vnodes.iter().map(|vnode| vnode.vgroup.to_string()).collect();
    // Rendering many series is slow, so keep it off the threads that serve connections.
    let mut text =
        tokio::task::spawn_blocking(move || prometheus::render(&metrics, &vgroups)).await.unwrap_or_default();
    render_gauges(&mut text, &gauges);
    render_health(&mut text, &gauges, health_status(pages, &gauges).0.is_success());
    ([(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text).into_response()
}

/// A vnode gauge: its name, its description, and a function that reads its value.
type VnodeGauge = (&'static str, &'static str, fn(&VnodeGauges) -> u64);

const VNODE_GAUGES: [VnodeGauge; 7] = [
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
const VNODES_BROKEN: (&str, &str) =
    ("marigraph_vnodes_broken", "Number of vnodes that cannot be opened, have stopped or are being rebuilt.");
const RESTORES_STALLED: (&str, &str) =
    ("marigraph_restores_stalled", "Restores blocked by an unreachable dnode or object storage.");
const SCHEDULES_FAILING: (&str, &str) =
    ("marigraph_backup_schedules_failing", "Backup schedules whose last run has failed.");
const CLOCK_SKEW: (&str, &str) =
    ("marigraph_clock_ahead_seconds", "Clock skew: seconds by which another dnode's clock is ahead of this one's.");
const BACKUP_AGE: (&str, &str) = (
    "marigraph_backup_age_seconds",
    "Seconds since the last backup of a database, or since its creation if it has none.",
);
const ARCHIVE_LAG: (&str, &str) =
    ("marigraph_archive_lag_seconds", "Lag of a database's WAL archive in object storage, in seconds.");
const ARCHIVE_FAILING: (&str, &str) = (
    "marigraph_archive_failing",
    "1 if a database's WAL archive or remote WAL is failing, lagging or has no base backup.",
);
const UNARCHIVED: (&str, &str) =
    ("marigraph_databases_unarchived", "Databases without a WAL archive, in a cluster that archives other databases.");
const STANDBY_LAG: (&str, &str) =
    ("marigraph_standby_lag_seconds", "Lag of a standby's database behind its primary, in seconds.");
const STANDBY_STUCK: (&str, &str) =
    ("marigraph_standby_stuck", "1 if the cluster is a standby that is stuck or lags far behind.");
const REPLICATION_LAG: (&str, &str) = (
    "marigraph_replica_lag_seconds",
    "Replication lag behind the source cluster in seconds, for the vgroups led by this dnode.",
);
const VNODE_ROLE: (&str, &str) =
    ("marigraph_vnode_role", "1 for the vnode's current Raft role, given in the label role.");

const DISK_FREE: (&str, &str) = ("marigraph_disk_free_bytes", "Free space on the disk of the data directory.");
const DISK_SIZE: (&str, &str) = ("marigraph_disk_size_bytes", "Size of the disk of the data directory.");
const RETAINED_LOG: (&str, &str) =
    ("marigraph_log_retained_bytes", "Disk space of the WAL that this dnode keeps only for replicas that are behind.");
const HEALTHY: (&str, &str) = ("marigraph_healthy", "1 if /health returns 200, so that this dnode can serve clients.");
const DNODES_OFFLINE: (&str, &str) = ("marigraph_dnodes_offline", "Number of dnodes that do not respond to this one.");
const REPLICAS_MISSING: (&str, &str) =
    ("marigraph_replicas_missing", "Replicas and witnesses in the cluster that are missing, down or catching up.");
const FAILURES_TOLERATED: (&str, &str) = (
    "marigraph_vgroup_failures_tolerated",
    "Further dnode failures that a vgroup survives, or -1 if it cannot serve. Vgroup 0 stands for the mnodes.",
);
const ALERT: (&str, &str) =
    ("marigraph_alert", "1 for each active alert that this dnode raises, with the labels name and dnode.");
const CLUSTER_ALERT: (&str, &str) =
    ("marigraph_cluster_alert", "1 for each active alert of any dnode or arbitrator, with the labels name and dnode.");

/// Returns the name and the description of each gauge in this module, for the manual.
#[cfg(test)]
pub(crate) fn gauge_descriptions() -> impl Iterator<Item = (&'static str, &'static str)> {
    VNODE_GAUGES
        .into_iter()
        .map(|(name, what, _)| (name, what))
        .chain([RESTORES_STALLED, SCHEDULES_FAILING])
        .chain([VNODES, VNODES_BROKEN, CLOCK_SKEW, BACKUP_AGE, ARCHIVE_LAG, REPLICATION_LAG, VNODE_ROLE])
        .chain([ARCHIVE_FAILING, UNARCHIVED, STANDBY_LAG, STANDBY_STUCK, RETAINED_LOG, CLUSTER_ALERT])
        .chain([DISK_FREE, DISK_SIZE, HEALTHY, DNODES_OFFLINE, REPLICAS_MISSING, FAILURES_TOLERATED, ALERT])
}

/// Appends one gauge. Each sample has its labels, which may be empty, and its value.
fn write_gauge<T: Display>(
    text: &mut String,
    (name, what): (&str, &str),
    samples: impl IntoIterator<Item = (String, T)>,
) {
    // Writing to a string cannot fail.
    let _ = writeln!(text, "# HELP {name} {what}\n# TYPE {name} gauge");
    for (labels, value) in samples {
        let labels = if labels.is_empty() { labels } else { format!("{{{labels}}}") };
        let _ = writeln!(text, "{name}{labels} {value}");
    }
}

/// Appends the gauges for health, redundancy and alerts.
fn render_health(text: &mut String, gauges: &Gauges, is_healthy: bool) {
    let groups = &gauges.redundancy.groups;
    for (gauge, value) in [
        (HEALTHY, usize::from(is_healthy)),
        (DNODES_OFFLINE, gauges.redundancy.dnodes.values().filter(|status| *status == "offline").count()),
        (REPLICAS_MISSING, groups.iter().map(|group| group.missing_voters()).sum()),
    ] {
        write_gauge(text, gauge, [(String::new(), value)]);
    }
    write_gauge(text, DISK_FREE, gauges.disk_bytes.map(|(free, _)| (String::new(), free)));
    write_gauge(text, DISK_SIZE, gauges.disk_bytes.map(|(_, size)| (String::new(), size)));
    write_gauge(text, RETAINED_LOG, [(String::new(), gauges.retained_log_bytes)]);
    let tolerated = groups.iter().map(|group| (format!("vgroup=\"{}\"", group.id.0), group.failures_tolerated()));
    write_gauge(text, FAILURES_TOLERATED, tolerated);
    for (gauge, alerts) in [(ALERT, &gauges.alerts), (CLUSTER_ALERT, &gauges.cluster_alerts)] {
        write_gauge(text, gauge, alerts.iter().map(|(name, dnode)| (format!("name=\"{name}\",dnode=\"{dnode}\""), 1)));
    }
}

/// Appends the gauges of this dnode and its vnodes to `text`, in Prometheus format. They are not stored in the global
/// metrics recorder, which would keep reporting vnodes that have moved to other dnodes.
fn render_gauges(text: &mut String, gauges: &Gauges) {
    for (gauge, value) in [
        (VNODES, gauges.vnodes.len()),
        (VNODES_BROKEN, gauges.broken.len()),
        (UNARCHIVED, gauges.unarchived_databases),
        (STANDBY_STUCK, usize::from(gauges.standby_stuck)),
        (RESTORES_STALLED, gauges.restores_stalled),
        (SCHEDULES_FAILING, gauges.schedules_failing),
    ] {
        write_gauge(text, gauge, [(String::new(), value)]);
    }
    let database =
        |name: &str| format!("database=\"{}\"", name.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n"));
    let labels = |vnode: &VnodeGauges| format!("vgroup=\"{}\",{}", vnode.vgroup, database(&vnode.database));
    for (gauge, samples) in [
        (BACKUP_AGE, &gauges.backup_ages),
        (ARCHIVE_LAG, &gauges.archive_lags),
        (STANDBY_LAG, &gauges.standby_lags),
        (REPLICATION_LAG, &gauges.replica_lags),
    ] {
        write_gauge(text, gauge, samples.iter().map(|(name, ms)| (database(name), *ms as f64 / 1000.0)));
    }
    let failing = gauges.failing_archives.iter().map(|(name, fails)| (database(name), u8::from(*fails)));
    write_gauge(text, ARCHIVE_FAILING, failing);
    for (name, what, value) in VNODE_GAUGES {
        write_gauge(text, (name, what), gauges.vnodes.iter().map(|vnode| (labels(vnode), value(vnode))));
    }
    let offsets = gauges.clock_offsets.iter().map(|(dnode, ms)| (format!("dnode=\"{dnode}\""), *ms as f64 / 1000.0));
    write_gauge(text, CLOCK_SKEW, offsets);
    let roles = gauges.vnodes.iter().map(|vnode| (format!("{},role=\"{}\"", labels(vnode), vnode.role), 1));
    write_gauge(text, VNODE_ROLE, roles);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vnode_gauges_have_labels() {
        let vnode = VnodeGauges {
            vgroup: 7,
            database: "a \"b\" \\".to_owned(),
            role: "leader",
            lag: 3,
            ..VnodeGauges::default()
        };
        let mut text = String::new();
        render_gauges(&mut text, &Gauges { vnodes: vec![vnode], clock_offsets: vec![(2, -1500)], ..Gauges::default() });
        let assert_has_line = |line: &str| assert!(text.lines().any(|rendered| rendered == line), "{line} in\n{text}");
        assert_has_line("marigraph_vnodes 1");
        assert_has_line(r#"marigraph_clock_ahead_seconds{dnode="2"} -1.5"#);
        assert_has_line(r#"marigraph_vnode_lag_entries{vgroup="7",database="a \"b\" \\"} 3"#);
        assert_has_line(r#"marigraph_vnode_role{vgroup="7",database="a \"b\" \\",role="leader"} 1"#);
    }
}
