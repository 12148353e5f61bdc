// The cluster view: dnodes by zone, the replicas of each vgroup, alerts and background work.

import { html } from "../vendor/bundle.js";
import { formatBytes, formatCount, formatSeconds, formatTime } from "../lib/format.js";
import { usePolling } from "../lib/hooks.js";
import { ErrorMessage, Message } from "../ui/controls.js";
import { Card, Page, Statistic, TableCard, renderProgress, renderState } from "../ui/panels.js";
import { RISK_COLUMNS } from "./data-loss.js";

/**
 * @import { NamedRow } from "../lib/api.js"
 * @import { PolledQuery } from "../lib/hooks.js"
 * @import { TableColumn } from "../ui/panels.js"
 */

const NO_LEADER_WARNING =
  "The mnodes have no working leader. Until a majority of them is reachable, DDL fails and the alerts may be out of date.";

const STATEMENTS = {
  dnodes: `SELECT d.*, m.role AS mnode, v.version
FROM information_schema.ins_dnodes d
LEFT JOIN information_schema.ins_mnodes m ON m.id = d.id
LEFT JOIN information_schema.ins_versions v ON v.dnode_id = d.id
ORDER BY d.zone, d.id`,
  vgroups: `SELECT g.*, u.bytes
FROM information_schema.ins_vgroups g
LEFT JOIN (SELECT vgroup_id, sum(data1) AS bytes FROM information_schema.ins_disk_usage GROUP BY vgroup_id) u
  ON u.vgroup_id = g.vgroup_id
ORDER BY g.db_name, g.vgroup_id`,
  risks: "SELECT * FROM information_schema.ins_risks WHERE kind = 'database'",
  alerts: "SELECT * FROM information_schema.ins_alerts",
  transactions: "SELECT * FROM information_schema.ins_transactions ORDER BY id",
  compactions: "SELECT * FROM information_schema.ins_compact_details ORDER BY compact_id, vgroup_id",
};

/** @param {NamedRow} vgroup */
function listReplicas(vgroup) {
  const slots = [1, 2, 3, 4].map((slot) => ({
    dnode: vgroup[`v${slot}_dnode`],
    role: vgroup[`v${slot}_status`] ?? "",
  }));
  return slots.filter(({ dnode }) => dnode).sort((one, other) => Number(one.dnode) - Number(other.dnode));
}

/**
 * Returns whether the mnodes have a working leader. One that has lost its majority may still report that role.
 * @param {NamedRow[]} dnodes
 */
function hasMnodeLeader(dnodes) {
  const roles = dnodes.map(({ mnode }) => mnode).filter((role) => role && role !== "learner");
  return roles.includes("leader") && roles.filter((role) => role === "offline").length < roles.length / 2;
}

/** @type {Record<string, TableColumn[]>} */
const COLUMNS = {
  alerts: [
    { title: "Alert", field: "name", render: renderState },
    { title: "Time", field: "time", render: formatTime },
    { title: "Dnode", field: "dnode_id" },
    { title: "Message", field: "message", kind: "wide" },
  ],
  vgroups: [
    { title: "Database", field: "db_name" },
    { title: "Vgroup", field: "vgroup_id" },
    {
      title: "Replicas",
      field: "vgroup_id",
      kind: "wide",
      render: (_, row) => listReplicas(row).map(({ dnode, role }) => renderState(role, `dnode ${dnode} · ${role}`)),
    },
    { title: "Tables", field: "tables", kind: "number", render: formatCount },
    { title: "On disk", field: "bytes", kind: "number", render: formatBytes },
  ],
  transactions: [
    { title: "Id", field: "id" },
    { title: "Operation", field: "oper" },
    { title: "Database", field: "db" },
    { title: "Progress", field: "progress(%)", render: renderProgress },
    { title: "Stage", field: "stage" },
    { title: "Last action", field: "last_action_info", kind: "wide" },
  ],
  compactions: [
    { title: "Id", field: "compact_id" },
    { title: "Vgroup", field: "vgroup_id" },
    { title: "Dnode", field: "dnode_id" },
    { title: "Progress", field: "progress(%)", kind: "wide", render: renderProgress },
    { title: "Time left", field: "remain_time(s)", kind: "number", render: formatSeconds },
  ],
};

/** @param {{ dnode: NamedRow, vgroups?: NamedRow[] }} props */
function Dnode({ dnode, vgroups }) {
  const led = vgroups
    ?.flatMap(listReplicas)
    .filter((replica) => replica.dnode === dnode.id && replica.role === "leader");
  const facts = {
    Endpoint: dnode.endpoint,
    Vnodes: led ? `${dnode.vnodes}, leader of ${led.length}` : dnode.vnodes,
    Mnode: dnode.mnode,
    Version: dnode.version,
    Started: dnode.reboot_time && formatTime(dnode.reboot_time),
  };
  const name = `${dnode.role === "arb" ? "Arbitrator" : "Dnode"} ${dnode.id}`;
  return html`
    <article class="dnode" aria-label=${name}>
      <header>
        <strong>${name}</strong>
        ${renderState(dnode.status ?? "offline")}
      </header>
      <dl>
        ${Object.entries(facts).map(
          ([term, value]) => html`
            <dt>${term}</dt>
            <dd>${value ?? "–"}</dd>
          `,
        )}
      </dl>
      ${dnode.note && html`<p class="muted">${dnode.note}</p>`}
    </article>
  `;
}

/** @param {{ dnodes?: NamedRow[], vgroups?: NamedRow[] }} props */
function Zones({ dnodes = [], vgroups }) {
  const zones = [...new Set(dnodes.map((dnode) => dnode.zone))];
  const renderZone = (/** @type {string | null} */ zone) => html`
    <div class="zone">
      ${zones.some(Boolean) && html`<h3>${zone ? `Zone ${zone}` : "No zone"}</h3>`}
      ${dnodes
        .filter((dnode) => dnode.zone === zone)
        .map((dnode) => html`<${Dnode} dnode=${dnode} vgroups=${vgroups} />`)}
    </div>
  `;
  return html`<div class="zones">${zones.map(renderZone)}</div>`;
}

/** @param {{ label: string, rows?: NamedRow[], isHealthy: (row: NamedRow) => boolean }} props */
function HealthCount({ label, rows, isHealthy }) {
  const count = rows?.filter(isHealthy).length;
  return html`
    <${Statistic}
      label=${label}
      value=${rows && `${count} of ${rows.length}`}
      tone=${count === rows?.length ? "good" : "bad"}
    />
  `;
}

/** @param {Record<keyof typeof STATEMENTS, PolledQuery>} queries */
function ClusterPanels({ dnodes, vgroups, risks, alerts, transactions, compactions }) {
  if (dnodes.error?.code === "42501") return html`<${ErrorMessage} error=${dnodes.error} />`;
  const isReady = (/** @type {NamedRow} */ dnode) => dnode.status === "ready";
  const hasLeader = (/** @type {NamedRow} */ vgroup) => listReplicas(vgroup).some(({ role }) => role === "leader");
  const lacksLeader = dnodes.rows && !hasMnodeLeader(dnodes.rows);
  const size = vgroups.rows && formatBytes(vgroups.rows.reduce((sum, vgroup) => sum + Number(vgroup.bytes), 0));
  return html`
    ${lacksLeader && html`<${Message} tone="warning">${NO_LEADER_WARNING}<//>`}
    <div class="statistics">
      <${HealthCount} label="Dnodes ready" rows=${dnodes.rows} isHealthy=${isReady} />
      <${HealthCount} label="Vgroups with a leader" rows=${vgroups.rows} isHealthy=${hasLeader} />
      <${Statistic} label="On disk, with replicas" value=${size} />
      <${Statistic} label="Risks" value=${risks.rows?.length} tone=${risks.rows?.length ? "warning" : "good"} />
      <${Statistic} label="Alerts" value=${alerts.rows?.length} tone=${alerts.rows?.length ? "warning" : "good"} />
    </div>
    <${Card} title="Dnodes" query=${dnodes}><${Zones} dnodes=${dnodes.rows} vgroups=${vgroups.rows} /><//>
    <${TableCard} title="Alerts" query=${alerts} columns=${COLUMNS.alerts} empty="There are no alerts." />
    <${TableCard}
      title="Risks"
      query=${risks}
      columns=${RISK_COLUMNS}
      empty="Every database survives the loss of a dnode, a disk or the power."
    />
    <${TableCard} title="Vgroups" query=${vgroups} columns=${COLUMNS.vgroups} empty="There are no vgroups." />
    <${TableCard}
      title="Transactions"
      query=${transactions}
      columns=${COLUMNS.transactions}
      empty="No move, split, backup or restore is running."
    />
    <${TableCard}
      title="Compactions"
      query=${compactions}
      columns=${COLUMNS.compactions}
      empty="No COMPACT DATABASE is running."
    />
  `;
}

/** @param {import("../app.js").ViewProps} props */
export function ClusterView({ timezone }) {
  const polling = usePolling(STATEMENTS, timezone);
  return html`
    <${Page} title="Cluster" subtitle="Servers, replicas and background work." polling=${polling}>
      <${ClusterPanels} ...${polling.queries} />
    <//>
  `;
}
