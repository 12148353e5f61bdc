//! Implements EXPLAIN, which prints a plan as text, with runtime statistics if the plan was executed.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::Arc;
use std::time::{Duration, Instant};

use datafusion::arrow::array::{RecordBatch, StringArray};
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::catalog::Session;
use datafusion::common::ScalarValue;
use datafusion::physical_plan::metrics::{MetricValue, MetricsSet};
use datafusion::physical_plan::{DisplayFormatType, ExecutionPlan};
use datafusion_distributed::NetworkBoundaryExt;
use futures::StreamExt;
use model::aggregate::CACHE_HITS;
use model::scan::RowStream;
use model::{DnodeId, Result, VgroupId};
use syntax::statement::ExplainFormat;

use super::distributed::{CoordinatorExec, Obstacle, StageExec, StageReports, Staging, TaskReport};
use super::rules::spills::Strategy;
use super::{PlannedQuery, Planner};
use crate::exec::aggregate::VgroupAggregateExec;
use crate::exec::scan::VgroupScanExec;
use crate::exec::vgroup_read::{ReadStats, collect_read_stats};
use sql_context::catalogs::tdengine::fetch_status;
use sql_context::error::strip_name_suffix;
use sql_context::memory::admission::QuerySlot;

/// The options of an EXPLAIN statement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExplainOptions {
    /// Whether to run the query and show the rows, time and bytes of each operator.
    pub analyze: bool,
    /// Whether to show the logical plan too.
    pub verbose: bool,
    /// The output format.
    pub format: ExplainFormat,
}

impl Planner {
    /// Explains a planned query. The result has one text column, `QUERY PLAN`, with one row per line, or a single row
    /// for JSON and XML.
    ///
    /// # Errors
    ///
    /// Fails as [`Planner::execute`] does.
    pub async fn explain(
        &self,
        planned: &PlannedQuery,
        values: Vec<ScalarValue>,
        options: ExplainOptions,
    ) -> Result<(SchemaRef, RowStream)> {
        let start = Instant::now();
        let ExplainedPlan { plan, obstacle, planning, rows, reports } = match options.analyze {
            true => Box::pin(self.analyze(planned, values)).await?,
            false => Box::pin(self.plan_only(planned, values)).await?,
        };

        let near_replicas = planned.context.lookup_plane(self.plane.as_ref()).follower_read_dnodes();
        let sources = if options.analyze { Some(self.read_sources(&near_replicas, reports).await?) } else { None };

        let lines = if options.format == ExplainFormat::Xml {
            let plan = format_xml("Plan", &plan_to_json(&plan, sources.as_ref()));
            vec![format!("<explain xmlns=\"http://www.postgresql.org/2009/explain\"><Query>{plan}</Query></explain>")]
        } else if options.format == ExplainFormat::Json {
            let tree = serde_json::json!([{ "Plan": plan_to_json(&plan, sources.as_ref()) }]);
            vec![serde_json::to_string_pretty(&tree).map_err(model::Error::internal)?]
        } else {
            let mut lines = Vec::new();
            if options.verbose {
                lines.extend(planned.plan.display_indent().to_string().lines().map(str::to_owned));
                lines.push(String::new());
            }
            describe_plan(&plan, 0, sources.as_ref(), &mut lines);

            lines.extend(obstacle.map(|obstacle| format!("Stages: none, because {obstacle}")));
            if let Some(sources) = sources.filter(|sources| !sources.by_vgroup.is_empty()) {
                let from_stages = sources.stages.as_ref().map_or(0, |stages| stages.received_bytes as usize);
                lines.push(format!("Received From Other Dnodes: {} bytes", sources.remote_bytes(&plan) + from_stages));
            }
            if options.analyze && !near_replicas.is_empty() {
                let places: Vec<_> =
                    near_replicas.iter().map(|(vgroup, at)| format!("vgroup {} on dnode {}", vgroup.0, at.0)).collect();
                lines.push(format!("Near Replicas: {}", places.join(", ")));
            }
            lines.push(format!("Planning Time: {:.3} ms", planning.as_secs_f64() * 1e3));
            if let Some(rows) = rows {
                let elapsed = start.elapsed().saturating_sub(planning);
                lines.push(format!("Execution Time: {:.3} ms, {rows} rows", elapsed.as_secs_f64() * 1e3));
            }
            lines
        };
        Ok(lines_to_result(lines))
    }

    async fn plan_only(&self, planned: &PlannedQuery, values: Vec<ScalarValue>) -> Result<ExplainedPlan> {
        let start = Instant::now();
        let (state, mut plan) = self.build_physical(planned, values, Strategy::FASTEST).await?;
        let mut obstacle = None;
        if let Some(worker) = self.worker_for(&planned.context) {
            match self.divide_plan(worker, planned, &plan, &state.task_ctx()).await? {
                Ok(staged) => plan = staged,
                Err(reason) => obstacle = Some(reason),
            }
        }
        Ok(ExplainedPlan { plan, obstacle, planning: start.elapsed(), rows: None, reports: None })
    }

    async fn analyze(&self, planned: &PlannedQuery, values: Vec<ScalarValue>) -> Result<ExplainedPlan> {
        let start = Instant::now();
        let mut rows = 0;
        let (state, plan, obstacle) = match self.worker_for(&planned.context) {
            None => self
                .build_physical(planned, values, Strategy::FASTEST)
                .await
                .map(|(state, plan)| (state, plan, None))?,
            Some(worker) => match self.start_stages(worker, planned, &values, &Default::default()).await? {
                Staging::Declined { state, plan, obstacle, .. } => (state, plan, Some(obstacle)),
                Staging::Running(mut run) => {
                    while let Some(batch) = run.next_batch().await? {
                        rows += batch.num_rows();
                    }
                    let planning = run.started - start;
                    let reports = Some(run.collect_reports().await?);
                    return Ok(ExplainedPlan { plan: run.plan, obstacle: None, planning, rows: Some(rows), reports });
                }
            },
        };
        let planning = start.elapsed();
        // Do not let the query restart, so that the statistics of all operators come from a single run.
        let mut stream = self.run_with_slot(Arc::clone(&plan), state.task_ctx(), QuerySlot::non_blocking())?;
        while let Some(batch) = stream.next().await {
            rows += batch?.num_rows();
        }
        Ok(ExplainedPlan { plan, obstacle, planning, rows: Some(rows), reports: None })
    }

    async fn read_sources(
        &self,
        near: &BTreeMap<VgroupId, DnodeId>,
        stages: Option<StageReports>,
    ) -> Result<ReadSources> {
        let status = fetch_status(self.plane.as_ref()).await?;
        let alone = status.dnodes.len() < 2;
        let leads = status.vnodes.iter().filter(|vnode| !alone && vnode.role == "leader");
        let by_vgroup = leads.map(|vnode| (vnode.vgroup, vnode.dnode)).chain(near.clone()).collect();
        Ok(ReadSources { local: status.dnode, by_vgroup, stages })
    }
}

/// The physical plan that EXPLAIN shows.
struct ExplainedPlan {
    plan: Arc<dyn ExecutionPlan>,
    /// The reason why it has no stages, if it could have had some.
    obstacle: Option<Obstacle>,
    planning: Duration,
    /// The number of rows, if it has run.
    rows: Option<usize>,
    reports: Option<StageReports>,
}

/// Records which dnode served the reads of each vgroup.
struct ReadSources {
    /// The dnode on which the query ran.
    local: DnodeId,
    /// The dnode that served each vgroup. Empty if the cluster has no other dnodes.
    by_vgroup: BTreeMap<VgroupId, DnodeId>,
    stages: Option<StageReports>,
}

impl ReadSources {
    /// Returns what the tasks of an operator have done, if it is a stage.
    fn list_tasks(&self, plan: &Arc<dyn ExecutionPlan>) -> Vec<(DnodeId, TaskReport)> {
        let stage = self.stages.as_ref().zip(plan.downcast_ref::<StageExec>());
        stage.map(|(reports, stage)| reports.list_tasks(stage.number)).unwrap_or_default()
    }

    /// Returns, for each dnode, the read statistics of a leaf operator and the vgroups that it read there.
    fn stats_by_dnode(&self, plan: &Arc<dyn ExecutionPlan>) -> BTreeMap<DnodeId, (ReadStats, Vec<VgroupId>)> {
        let scan = plan.downcast_ref::<VgroupScanExec>().map(VgroupScanExec::vgroups);
        let vgroups = scan.or_else(|| plan.downcast_ref::<VgroupAggregateExec>().map(VgroupAggregateExec::vgroups));
        let mut by_dnode: BTreeMap<DnodeId, (ReadStats, Vec<VgroupId>)> = BTreeMap::new();
        let (Some(vgroups), Some(metrics)) = (vgroups, plan.metrics()) else { return by_dnode };
        // A leaf in a stage has run only on its dnodes.
        if metrics.iter().next().is_none() {
            return by_dnode;
        }
        for (vgroup, reading) in collect_read_stats(&vgroups, &metrics) {
            let Some(dnode) = self.by_vgroup.get(&vgroup) else { continue };
            let (sum, vgroups) = by_dnode.entry(*dnode).or_default();
            sum.rows += reading.rows;
            sum.bytes += reading.bytes;
            sum.waited = sum.waited.max(reading.waited);
            vgroups.push(vgroup);
        }
        by_dnode
    }

    /// Returns the number of bytes that a plan received from other dnodes.
    fn remote_bytes(&self, plan: &Arc<dyn ExecutionPlan>) -> usize {
        let read = self.stats_by_dnode(plan);
        let here: usize =
            read.iter().filter(|(dnode, _)| **dnode != self.local).map(|(_, (stats, _))| stats.bytes).sum();
        here + plan.children().into_iter().map(|child| self.remote_bytes(child)).sum::<usize>()
    }
}

/// Converts lines of text into a result with one column.
fn lines_to_result(lines: Vec<String>) -> (SchemaRef, RowStream) {
    let schema = Arc::new(Schema::new(vec![Field::new("QUERY PLAN", DataType::Utf8, false)]));
    let plain = lines.iter().map(|line| line.replace('\u{1}', "_"));
    let column = Arc::new(StringArray::from_iter_values(plain));
    let batch = RecordBatch::try_new(Arc::clone(&schema), vec![column]).map_err(model::Error::internal);
    (schema, Box::pin(futures::stream::iter([batch])))
}

/// Appends one line for each operator. `ran` is set if the plan was executed, and the lines then include runtime
/// statistics.
fn describe_plan(plan: &Arc<dyn ExecutionPlan>, depth: usize, ran: Option<&ReadSources>, lines: &mut Vec<String>) {
    let plan = skip_coordinator(plan);
    let mut line = "  ".repeat(depth);
    if depth > 0 {
        line.push_str("-> ");
    }
    line.push_str(&operator_label(plan));
    if ran.is_some()
        && let Some(metrics) = plan.metrics().filter(|metrics| metrics.iter().next().is_some())
    {
        let _ = write!(line, "  ({})", format_metrics(&metrics.aggregate_by_name()));
    }
    lines.push(line);
    for (dnode, (stats, vgroups)) in ran.map(|leaders| leaders.stats_by_dnode(plan)).unwrap_or_default() {
        let vgroups = vgroups.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        let indent = "  ".repeat(depth + 2);
        let waited = stats.waited.as_secs_f64() * 1e3;
        let rows = stats.rows;
        let bytes = stats.bytes;
        lines.push(format!(
            "{indent}dnode {}: rows={rows}, bytes={bytes}, waited={waited:.3} ms, vgroups=[{vgroups}]",
            dnode.0
        ));
    }
    for (dnode, task) in ran.map(|sources| sources.list_tasks(plan)).unwrap_or_default() {
        let (indent, TaskReport { rows, bytes, spills, spilled_bytes, .. }) = ("  ".repeat(depth + 2), task);
        let spills =
            if spills > 0 { format!(", spills={spills}, spilled_bytes={spilled_bytes}") } else { String::new() };
        lines.push(format!("{indent}dnode {}: rows={rows}, bytes={bytes}{spills}", dnode.0));
    }
    for child in plan.children() {
        describe_plan(child, depth + 1, ran, lines);
    }
}

/// Leaves out the operator that only starts the stages below it.
fn skip_coordinator(plan: &Arc<dyn ExecutionPlan>) -> &Arc<dyn ExecutionPlan> {
    if plan.is::<CoordinatorExec>() { plan.children()[0] } else { plan }
}

fn operator_label(plan: &Arc<dyn ExecutionPlan>) -> String {
    /// Displays a single operator, without its children.
    struct One<'p>(&'p dyn ExecutionPlan);
    impl std::fmt::Display for One<'_> {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            self.0.fmt_as(DisplayFormatType::Default, f)
        }
    }
    if plan.is_network_boundary() {
        return plan.name().to_owned();
    }
    strip_name_suffix(&One(plan.as_ref()).to_string()).to_owned()
}

/// Formats the rows, time and bytes of one operator for display.
fn format_metrics(metrics: &MetricsSet) -> String {
    let mut parts = Vec::new();
    if let Some(rows) = metrics.output_rows() {
        parts.push(format!("rows={rows}"));
    }
    if let Some(nanos) = metrics.elapsed_compute() {
        parts.push(format!("time={:.3} ms", nanos as f64 / 1e6));
    }
    for metric in metrics.iter() {
        match metric.value() {
            MetricValue::Count { name, count } if name.contains("bytes") || name == CACHE_HITS => {
                parts.push(format!("{name}={}", count.value()));
            }
            MetricValue::SpillCount(count) if count.value() > 0 => parts.push(format!("spills={}", count.value())),
            MetricValue::SpilledBytes(count) if count.value() > 0 => {
                parts.push(format!("spilled_bytes={}", count.value()));
            }
            _ => {}
        }
    }
    parts.join(", ")
}

fn plan_to_json(plan: &Arc<dyn ExecutionPlan>, ran: Option<&ReadSources>) -> serde_json::Value {
    let plan = skip_coordinator(plan);
    let mut node = serde_json::json!({ "Node Type": plan.name(), "Details": operator_label(plan) });
    if let Some(leaders) = ran
        && let Some(metrics) = plan.metrics()
    {
        let metrics = metrics.aggregate_by_name();
        if let Some(hits) = metrics.sum_by_name(CACHE_HITS) {
            node["Cache Hits"] = hits.as_usize().into();
        }
        node["Actual Rows"] = metrics.output_rows().into();
        node["Actual Total Time"] = metrics.elapsed_compute().map(|nanos| nanos as f64 / 1e6).into();
        let dnode = |(dnode, (stats, _)): (DnodeId, (ReadStats, Vec<VgroupId>))| {
            let waited = stats.waited.as_secs_f64() * 1e3;
            serde_json::json!({ "Dnode": dnode.0, "Rows": stats.rows, "Bytes": stats.bytes, "Waited": waited })
        };
        let dnodes: Vec<_> = leaders.stats_by_dnode(plan).into_iter().map(dnode).collect();
        if !dnodes.is_empty() {
            node["Dnodes"] = dnodes.into();
        }
    }
    let describe_task = |(dnode, task): (DnodeId, TaskReport)| {
        let TaskReport { rows, bytes, spills, spilled_bytes, .. } = task;
        serde_json::json!({ "Dnode": dnode.0, "Rows": rows, "Bytes": bytes, "Spills": spills,
            "Spilled Bytes": spilled_bytes })
    };
    if let Some(tasks) = ran.map(|sources| sources.list_tasks(plan)).filter(|tasks| !tasks.is_empty()) {
        node["Dnodes"] = tasks.into_iter().map(describe_task).collect();
    }
    let children: Vec<_> = plan.children().into_iter().map(|child| plan_to_json(child, ran)).collect();
    if !children.is_empty() {
        node["Plans"] = children.into();
    }
    node
}

/// Formats a part of the JSON plan as an XML element. The items of a list are named by its singular.
fn format_xml(name: &str, value: &serde_json::Value) -> String {
    use serde_json::Value;
    let content: String = match value {
        Value::Null => return String::new(),
        Value::Object(fields) => fields.iter().map(|(key, field)| format_xml(&key.replace(' ', "-"), field)).collect(),
        Value::Array(items) => items.iter().map(|item| format_xml(name.trim_end_matches('s'), item)).collect(),
        Value::String(text) => text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;"),
        other => other.to_string(),
    };
    format!("<{name}>{content}</{name}>")
}
