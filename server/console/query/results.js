// The results pane: messages, and one statement's result as a grid, a chart or a plan.

import { html, useEffect, useLayoutEffect, useMemo, useState } from "../vendor/bundle.js";
import { ROWS_MAX } from "../lib/api.js";
import { copyText, downloadText } from "../lib/browser.js";
import {
  formatCount,
  formatCsv,
  formatForClipboard,
  formatForSpreadsheet,
  formatMillis,
  isNumeric,
  isTime,
  pluralize,
  shorten,
} from "../lib/format.js";
import { useLatest } from "../lib/hooks.js";
import { Button, EmptyState, ErrorMessage, Message, Select } from "../ui/controls.js";
import { Grid } from "../ui/grid.js";
import { Chart } from "./chart.js";
import { splitStatements } from "../lib/sql.js";
import { EXAMPLE } from "./examples.js";
import { Plan, parsePlan } from "./plan.js";

/** @import { Result } from "../lib/api.js" */
/**
 * @typedef {object} ResultsProps
 * @property {import("./tabs.js").Tabs} tabs
 * @property {import("./runs.js").Run} [run]
 * @property {string} theme
 * @property {import("./workspace.js").Workspace} workspace
 * @property {boolean} isVisible
 * @property {(changes?: { limit: number }) => void} onRepeat
 */

const REFRESH_OPTIONS = [
  ["0", "No refresh"],
  ...["1", "5", "15", "60"].map((seconds) => [seconds, `Every ${seconds} s`]),
];

/**
 * Chooses a refresh interval. It is off for each new run, because that may be a write.
 * @param {ResultsProps} props
 */
function AutoRefresh({ run, isVisible, onRepeat }) {
  const [seconds, setSeconds] = useState("0");
  const repeat = useLatest(onRepeat);
  useLayoutEffect(() => setSeconds("0"), [run?.source]);
  useEffect(() => {
    if (seconds === "0" || !isVisible) return;
    const timer = setInterval(() => document.hidden || repeat.current(), Number(seconds) * 1000);
    return () => clearInterval(timer);
  }, [seconds, isVisible]);
  return html`<${Select} label="Refresh" value=${seconds} options=${REFRESH_OPTIONS} onChange=${setSeconds} />`;
}

function RunningState() {
  const [elapsedMs, setElapsedMs] = useState(0);
  useEffect(() => {
    const started = performance.now();
    const timer = setInterval(() => setElapsedMs(performance.now() - started), 100);
    return () => clearInterval(timer);
  }, []);
  return elapsedMs > 0 && html`<${EmptyState} icon="clock" title="Running…">${(elapsedMs / 1000).toFixed(1)} s<//>`;
}

/** @param {ResultsProps & { result?: Result }} props */
function Advice({ run, result, tabs, workspace }) {
  if (!run) return null;
  const { name, database, sql } = tabs.active;
  const { text, offset } = run.source;
  const error = run.outcome?.error;
  if (error?.code === "42601" && /^\s*\\/m.test(text)) {
    return html`<${Message} tone="info"
      >Commands with a backslash belong to psql. Load files in the Import view, and use SHOW TABLES or DESCRIBE.<//
    >`;
  }
  if (/^(42P01|3D000)$/.test(error?.code ?? "") && /\bcreate\b/i.test(sql.slice(0, offset))) {
    return html`<${Message} tone="info">
      Only the statement at the cursor has run.
      <button class="link" onClick=${() => workspace.runEditorText("script")}>Run the whole tab</button>
    <//>`;
  }
  const [columns, [only, ...others]] = [result?.columns, splitStatements(text)];
  if (!result?.truncated || others.length > 0 || !columns?.some(isTime) || !columns.some(isNumeric)) return null;
  const overview = { source: `(${text.slice(only.from, only.to).replace(/;$/, "")}\n) AS result`, columns };
  return html`<${Message} tone="info">
    A chart of these rows is incomplete.
    <button class="link" onClick=${() => workspace.openOverview({ name, database, overview })}>
      Chart averages of all rows
    </button>
  <//>`;
}

/** @param {ResultsProps & { result?: Result }} props */
function Messages(props) {
  const { run, result, onRepeat } = props;
  if (!run?.outcome) return null;
  const { error, notices, results } = run.outcome;
  const loadMore =
    run.request.limit !== ROWS_MAX &&
    html`
      <button class="link" onClick=${() => onRepeat({ limit: ROWS_MAX })}>
        Load up to ${formatCount(ROWS_MAX)} rows
      </button>
    `;
  const setNote = "Each run is a new session. Run SET together with the statements that need it.";
  return html`
    <div class="messages">
      <${ErrorMessage} error=${error} />
      <${Advice} ...${props} />
      ${notices.map(
        ({ severity, message }) => html`<${Message} tone=${severity === "WARNING" ? "warning" : "info"}>${message}<//>`,
      )}
      ${!error && results.at(-1)?.tag === "SET" && html`<${Message} tone="info">${setNote}<//>`}
      ${
        result?.truncated &&
        html`
          <${Message} tone="warning">
            ${`The result is cut after ${pluralize(result.rows.length, "row")}.`}${loadMore}
          <//>
        `
      }
    </div>
  `;
}

/** @param {ResultsProps & { result?: Result, plan?: import("./plan.js").PlanNode }} props */
function ResultBody({ tabs, run, theme, result, plan, workspace }) {
  if (!run) {
    return html`
      <${EmptyState} icon="query" title="Run a statement to see its result">
        <${Button} icon="chart" onClick=${() => tabs.open(EXAMPLE)}>Open an example<//>
        <${Button} icon="database" onClick=${workspace.loadSample}>Load sample data<//>
        <a class="button" href="#import">Import a CSV file</a>
      <//>
    `;
  }
  if (!run.outcome) return html`<${RunningState} />`;
  if (!result || (run.outcome.error && !result.columns)) return null;
  if (!result.columns) {
    return html`
      <${EmptyState} icon="check" title=${result.tag}>
        ${pluralize(run.outcome.results.length, "statement")} completed.
      <//>
    `;
  }
  if (plan) return html`<${Plan} root=${plan} />`;
  if (!tabs.active.showsChart) return html`<${Grid} label="Result" columns=${result.columns} rows=${result.rows} />`;
  const changeSettings = (/** @type {import("./series.js").ChartSettings} */ chart) => tabs.update({ chart });
  const { name, database, overview } = tabs.active;
  const refine =
    overview &&
    ((/** @type {typeof overview.range} */ range) =>
      workspace.openOverview({ name, database, overview: { ...overview, range } }));
  return html`
    <${Chart}
      columns=${result.columns}
      rows=${result.rows}
      settings=${tabs.active.chart}
      timezone=${run.request.timezone}
      theme=${theme}
      onChange=${changeSettings}
      onRefine=${refine}
    />
  `;
}

/** @param {ResultsProps} props */
export function Results(props) {
  const { tabs, run } = props;
  const { name, showsChart = false } = tabs.active;
  const results = run?.outcome?.results ?? [];
  const [chosen, setChosen] = useState("");
  useLayoutEffect(() => setChosen(""), [run?.source]);
  const result = (chosen && results[Number(chosen)]) || (results.findLast(({ columns }) => columns) ?? results.at(-1));
  const plan = useMemo(() => result && parsePlan(result), [result]);

  const listRows = () => (result?.columns ? [result.columns.map((column) => column.name), ...result.rows] : []);
  const statements = results.map(({ tag }, index) => [String(index), `${index + 1} of ${results.length}: ${tag}`]);
  const summary =
    result &&
    `${result.columns && !plan ? pluralize(result.rows.length, "row") : result.tag} in ${formatMillis(result.elapsedMs)}`;
  return html`
    <section class="pane results" aria-label="Results" aria-busy=${Boolean(run?.isRunning)}>
      <div class="toolbar">
        ${plan && html`<h2>Plan</h2>`}
        <div class="segments" hidden=${Boolean(plan)}>
          <${Button} icon="table" aria-pressed=${!showsChart} onClick=${() => tabs.update({ showsChart: false })}>
            Grid
          <//>
          <${Button} icon="chart" aria-pressed=${showsChart} onClick=${() => tabs.update({ showsChart: true })}>
            Chart
          <//>
        </div>
        ${
          result &&
          results.length > 1 &&
          html`
            <${Select}
              label="Statement"
              value=${String(results.indexOf(result))}
              options=${statements}
              onChange=${setChosen}
            />
          `
        }
        <span class="grow" />
        ${run && html`<${AutoRefresh} ...${props} />`}
        <${Button}
          icon="copy"
          label="Copy all rows"
          disabled=${!result?.columns}
          onClick=${() => result?.columns && copyText(formatForClipboard(result.columns, result.rows, true))}
        />
        <${Button}
          icon="download"
          label="Download as CSV"
          disabled=${!result?.columns}
          onClick=${() => result?.columns && downloadText(`${name}.csv`, formatForSpreadsheet(result.columns, result.rows))}
        />
        <${Button}
          icon="code"
          label="Download as raw CSV, for programs"
          disabled=${!result?.columns}
          onClick=${() => downloadText(`${name}.csv`, formatCsv(listRows()))}
        />
      </div>
      <${Messages} ...${props} result=${result} />
      <div class="pane" key=${chosen}><${ResultBody} ...${props} result=${result} plan=${plan} /></div>
      <footer class="status-bar">
        <span role="status">
          ${run?.outcome?.error ? "Failed" : (summary ?? (run?.isRunning ? "Running" : "Ready"))}
        </span>
        <code class="ellipsis muted">${shorten(run?.source.text ?? "", 300)}</code>
      </footer>
    </section>
  `;
}
