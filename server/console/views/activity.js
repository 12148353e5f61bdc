// The activity view: running, costly and slow statements.

import { html, useState } from "../vendor/bundle.js";
import { loadLogin, runScript } from "../lib/api.js";
import { buildQueryLink } from "../lib/browser.js";
import { formatCount, formatMillis, formatTime, shorten } from "../lib/format.js";
import { usePolling } from "../lib/hooks.js";
import { quoteLiteral } from "../lib/sql.js";
import { Button, Checkbox, Dialog, ErrorMessage, Select } from "../ui/controls.js";
import { Page, TableCard, renderState } from "../ui/panels.js";
import { IngestStatistics } from "./ingest.js";

/**
 * @import { ApiError, NamedRow } from "../lib/api.js"
 * @import { TableColumn } from "../ui/panels.js"
 */

const ORDERS = [
  ["total_exec_time", "By total time"],
  ["mean_exec_time", "By mean time"],
  ["calls", "By calls"],
  ["errors", "By errors"],
];
const NO_SYSTEM_TABLES = "\nWHERE query !~* 'information_schema|performance_schema|pg_catalog|^show '";

/** @type {(sql: string, row: NamedRow) => import("preact").VNode} */
const renderStatement = (sql, row) => html`
  <a class="statement" title="Open in the editor" href=${buildQueryLink(sql, row.datname ?? row.db_name ?? "")}>
    ${shorten(sql, 400)}
  </a>
`;

/** @type {Record<string, TableColumn[]>} */
const COLUMNS = {
  running: [
    { title: "Statement", field: "sql", kind: "wide", render: renderStatement },
    { title: "User", field: "user" },
    { title: "Application", field: "app" },
    { title: "Client", field: "end_point" },
    {
      title: "Running for",
      field: "exec_usec",
      kind: "number",
      render: (micros) => formatMillis(Number(micros) / 1000),
    },
  ],
  costliest: [
    { title: "Statement", field: "query", kind: "wide", render: renderStatement },
    { title: "User", field: "usename" },
    { title: "Database", field: "datname" },
    { title: "Dnode", field: "dnode_id", kind: "number" },
    { title: "Calls", field: "calls", kind: "number", render: formatCount },
    { title: "Total", field: "total_exec_time", kind: "number", render: formatMillis },
    { title: "Mean", field: "mean_exec_time", kind: "number", render: formatMillis },
    { title: "p99", field: "p99_exec_time", kind: "number", render: formatMillis },
    { title: "Rows", field: "rows", kind: "number", render: formatCount },
    { title: "Errors", field: "errors", kind: "number", render: formatCount },
  ],
  slow: [
    { title: "Statement", field: "sql", kind: "wide", render: renderStatement },
    { title: "Started", field: "start_time", render: formatTime },
    { title: "User", field: "user_name" },
    { title: "Database", field: "db_name" },
    { title: "Duration", field: "duration_ms", kind: "number", render: formatMillis },
    { title: "Rows", field: "rows", kind: "number", render: formatCount },
    { title: "Error", field: "sqlstate", render: (code) => (code === "00000" ? "–" : renderState("error", code)) },
  ],
};

/**
 * Shows the statement that cancels a query, and runs it once the user agrees.
 * @param {{ query: NamedRow, onClose: () => void }} props
 */
function CancelDialog({ query, onClose }) {
  const [error, setError] = useState(/** @type {ApiError | undefined} */ (undefined));
  const sql = `KILL QUERY ${quoteLiteral(query.kill_id ?? "")}`;
  const cancelQuery = async () => {
    const outcome = await runScript({ sql }, AbortSignal.timeout(30_000));
    if (outcome.error) setError(outcome.error);
    else onClose();
  };
  return html`
    <${Dialog} title="Cancel this statement of ${query.user}?" onClose=${onClose}>
      <pre>${query.sql}</pre>
      <p class="muted">The console will run:</p>
      <pre>${sql}</pre>
      <${ErrorMessage} error=${error} />
      <footer>
        <${Button} onClick=${onClose}>Keep running<//>
        <${Button} kind="danger" onClick=${cancelQuery}>Cancel statement<//>
      </footer>
    <//>
  `;
}

/** @param {import("../app.js").ViewProps} props */
export function ActivityView({ timezone }) {
  const [order, setOrder] = useState(ORDERS[0][0]);
  const [showsSystem, setShowsSystem] = useState(false);
  const [cancelling, setCancelling] = useState(/** @type {NamedRow | null} */ (null));
  const condition = showsSystem ? "" : NO_SYSTEM_TABLES;
  const statements = {
    running: "SELECT * FROM performance_schema.perf_queries\nWHERE pid <> pg_backend_pid()\nORDER BY exec_usec DESC",
    costliest: `SELECT * FROM pg_catalog.pg_stat_statements${condition}\nORDER BY ${order} DESC LIMIT 10`,
    slow: "SELECT * FROM performance_schema.perf_slow_queries\nORDER BY start_time DESC LIMIT 100",
  };
  const polling = usePolling(statements, timezone);
  const { running, costliest, slow } = polling.queries;
  /** @type {TableColumn} */
  const action = {
    title: "Action",
    field: "kill_id",
    render: (_, row) => html`<${Button} onClick=${() => setCancelling(row)}>Cancel…<//>`,
  };
  const filters = html`
    <${Checkbox} label="Include system queries" checked=${showsSystem} onChange=${setShowsSystem} />
    <${Select} label="Order" value=${order} options=${ORDERS} onChange=${setOrder} />
  `;
  const closeDialog = () => {
    setCancelling(null);
    polling.refresh();
  };
  return html`
    <${Page} title="Activity" subtitle="Statements that are running, and where the time has gone." polling=${polling}>
      ${loadLogin()?.may_monitor && (slow.rows || slow.error) && html`<${IngestStatistics} revision=${slow} />`}
      <${TableCard}
        title="Running now"
        query=${running}
        columns=${[...COLUMNS.running, action]}
        empty="No statement is running."
      />
      <${TableCard}
        title="Ten costliest statements"
        query=${costliest}
        columns=${COLUMNS.costliest}
        actions=${filters}
        empty="No statement has been recorded yet."
      />
      <${TableCard}
        title="Latest slow statements"
        query=${slow}
        columns=${COLUMNS.slow}
        empty="No statement has taken longer than the setting slow_ms."
      />
      ${cancelling && html`<${CancelDialog} query=${cancelling} onClose=${closeDialog} />`}
    <//>
  `;
}
