// The recovery view: the data that a disaster would cost, and the state of archives and replication links.

import { html } from "../vendor/bundle.js";
import { buildQueryLink } from "../lib/browser.js";
import { formatBytes, formatCount, formatSeconds, formatTime } from "../lib/format.js";
import { usePolling } from "../lib/hooks.js";
import { quoteIdentifier } from "../lib/sql.js";
import { Page, TableCard, renderState } from "../ui/panels.js";
import { describeLoss } from "./data-loss.js";

/** Longer than in other views, because SHOW WAL ARCHIVE lists the object store. */
const REFRESH_SECONDS = 30;

const STATEMENTS = {
  backups: `SELECT * FROM information_schema.ins_backups
WHERE db_name NOT IN (SELECT name FROM information_schema.ins_databases WHERE ntables = 0)
ORDER BY db_name`,
  archives: "SHOW WAL ARCHIVE",
  cold: "SHOW COLD STORAGE",
  links: `SELECT r.*, v.lag_seconds, v.behind
FROM information_schema.ins_replicas r
LEFT JOIN (
  SELECT db_name, max(lag_seconds) AS lag_seconds, sum(diff) AS behind
  FROM information_schema.ins_replica_vgroups GROUP BY db_name
) v ON v.db_name = r.db_name AND r.status <> 'subscribed'
ORDER BY r.db_name`,
};

/** @param {string} database */
function renderBackupLink(database) {
  const sql = `-- The empty URL means the server's backup_dir. For S3, write 's3://bucket/prefix'.
BACKUP DATABASE ${quoteIdentifier(database)} TO '';`;
  return html`<a href=${buildQueryLink(sql, database)}>Back up…</a>`;
}

/** @type {import("../ui/panels.js").TableColumn} */
const STORE_COLUMN = {
  title: "Store",
  field: "url",
  kind: "wide",
  render: (url, row) => html`
    ${url}
    <p class="muted">${row.reason}</p>
  `,
};

/** @type {Record<string, import("../ui/panels.js").TableColumn[]>} */
const COLUMNS = {
  losses: [
    {
      title: "Database",
      field: "db_name",
      render: (name) => html`<strong>${name}</strong>`,
    },
    {
      title: "Would be lost",
      field: "loss",
      render: (_, row) => html`<span class="badge large ${describeLoss(row).tone}">${describeLoss(row).text}</span>`,
    },
    { title: "Reason", field: "loss_reason", kind: "wide" },
    { title: "Last backup", field: "last_backup", render: formatTime },
    { title: "Action", field: "db_name", render: renderBackupLink },
  ],
  archives: [
    { title: "Database", field: "db_name" },
    { title: "State", field: "state", render: renderState },
    { title: "From", field: "since" },
    { title: "Until", field: "until" },
    { title: "Lag", field: "lag_seconds", kind: "number", render: formatSeconds },
    STORE_COLUMN,
  ],
  cold: [
    { title: "Database", field: "db_name" },
    { title: "State", field: "state", render: renderState },
    { title: "On disk", field: "local_bytes", kind: "number", render: formatBytes },
    { title: "In the store", field: "cold_bytes", kind: "number", render: formatBytes },
    { title: "Due to move", field: "due_bytes", kind: "number", render: formatBytes },
    { title: "Garbage", field: "garbage_bytes", kind: "number", render: formatBytes },
    STORE_COLUMN,
  ],
  links: [
    { title: "Database", field: "db_name" },
    { title: "State", field: "status", render: renderState },
    { title: "Source", field: "source" },
    { title: "Sink", field: "sink" },
    { title: "Mode", field: "mode" },
    { title: "Lag", field: "lag_seconds", kind: "number", render: formatSeconds },
    { title: "Entries behind", field: "behind", kind: "number", render: formatCount },
    { title: "Note", field: "note", kind: "wide" },
  ],
};

/** @param {import("../app.js").ViewProps} props */
export function RecoveryView({ timezone }) {
  const polling = usePolling(STATEMENTS, timezone, REFRESH_SECONDS);
  const { backups, archives, cold, links } = polling.queries;
  const subtitle = "If every dnode and its disk were lost, only the copies outside this cluster would remain.";
  return html`
    <${Page} title="Recovery" subtitle=${subtitle} polling=${polling}>
      <${TableCard}
        title="What would be lost now"
        query=${backups}
        columns=${COLUMNS.losses}
        empty="No database has a table."
      />
      <${TableCard}
        title="Point-in-time recovery and standby"
        query=${archives}
        columns=${COLUMNS.archives}
        empty="No WAL is archived. ALTER CLUSTER WAL_ARCHIVE 'url' turns archiving on."
      />
      <${TableCard}
        title="Replication between clusters"
        query=${links}
        columns=${COLUMNS.links}
        empty="No database is replicated to or from another cluster."
      />
      <${TableCard}
        title="Cold storage"
        query=${cold}
        columns=${COLUMNS.cold}
        empty="All rows are on the dnodes' disks. ALTER DATABASE … COLD_STORAGE 'url' moves old ones to an object store."
      />
    <//>
  `;
}
