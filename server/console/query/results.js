// The results pane: messages, and one statement's result as a grid, a chart or a plan.

import { html, useEffect, useLayoutEffect, useMemo, useState } from "../vendor/bundle.js";
import { ROWS_MAX } from "../lib/api.js";
import { copyText, downloadText } from "../lib/browser.js";
import { formatCount, formatCsv, formatMillis, pluralize, shorten } from "../lib/format.js";
import { useLatest } from "../lib/hooks.js";
import { Button, EmptyState, ErrorMessage, Message, Select } from "../ui/controls.js";
import { Grid } from "../ui/grid.js";
import { Chart } from "./chart.js";
import { Plan, parsePlan } from "./plan.js";

/** @import { Result } from "../lib/api.js" */
/**
 * @typedef {object} ResultsProps
 * @property {import("./tabs.js").Tabs} tabs
 * @property {import("./runs.js").Run} [run]
 * @property {string} theme
 * @property {boolean} isVisible
 * @property {(changes?: { limit: number }) => void} onRepeat
 */

const REFRESH_OPTIONS = [
  ["0", "No refresh"],
  ...["1", "5", "15", "60"].map((seconds) => [seconds, `Every ${seconds} s`]),
];

const EXAMPLE = {
  name: "Example",
  showsChart: true,
  sql: `-- Two days of tides at two stations. This query needs no table.
SELECT now() - n * INTERVAL '10 minutes' AS ts, station, amplitude * sin(n / 11.86 + amplitude) AS level
FROM generate_series(0, 288) AS steps (n),
     (VALUES ('Brest', 2.7), ('Bergen', 0.6)) AS stations (station, amplitude);`,
};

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
function Messages({ run, result, onRepeat }) {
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
function ResultBody({ tabs, run, theme, result, plan }) {
  if (!run) {
    return html`
      <${EmptyState} icon="query" title="Run a statement to see its result">
        <${Button} icon="chart" onClick=${() => tabs.open(EXAMPLE)}>Open an example<//>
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
  return html`
    <${Chart}
      columns=${result.columns}
      rows=${result.rows}
      settings=${tabs.active.chart}
      timezone=${run.request.timezone}
      theme=${theme}
      onChange=${changeSettings}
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
          onClick=${() => copyText(formatCsv(listRows(), "\t"))}
        />
        <${Button}
          icon="download"
          label="Download as CSV"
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
