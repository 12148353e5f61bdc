// The dialog with a table's definition, size and newest row.

import { html } from "../vendor/bundle.js";
import { fetchRows } from "../lib/api.js";
import { formatCount, isTime, pluralize } from "../lib/format.js";
import { useLoaded } from "../lib/hooks.js";
import { quoteIdentifier, quoteLiteral } from "../lib/sql.js";
import { Dialog, ErrorMessage } from "../ui/controls.js";

/** @param {string} keep Three numbers of minutes, of which the last ends a row's life. */
function formatKeep(keep) {
  const minutes = parseInt(keep.slice(keep.lastIndexOf(",") + 1), 10);
  return minutes % 1440 ? pluralize(minutes, "minute") : pluralize(minutes / 1440, "day");
}

/** @param {{ database: string, timezone: string, table: import("./catalog.js").TableDefinition, onClose: () => void }} props */
export function TableDetails({ database, timezone, table, onClose }) {
  const { name, sqlName, kind, fields } = table;
  const time = fields.filter(isTime).map((field) => quoteIdentifier(field.name))[0];
  const [db, relation] = [database, name].map(quoteLiteral);
  const sql = `SHOW CREATE ${kind === "view" ? "VIEW" : "TABLE"} ${sqlName};
    SELECT count(*) AS n${time ? `, min(${time}) AS oldest, max(${time}) AS newest` : ""} FROM ${sqlName};
    SELECT pg_size_pretty(pg_total_relation_size(relid)) AS size FROM pg_stat_user_tables
      WHERE schemaname || '.' || relname IN (${relation}, 'public.' || ${relation});
    SELECT keep FROM information_schema.ins_databases WHERE name = ${db};
    SELECT config ->> 'drop_after' AS age FROM timescaledb_information.jobs WHERE proc_name = 'policy_retention'
      AND hypertable_schema || '.' || hypertable_name IN (${relation}, 'public.' || ${relation});
    SELECT status, last_error, sql FROM information_schema.ins_streams WHERE target_db = ${db} AND target_table IN (${relation}, '_mv_' || ${relation})`;
  const { value, error } = useLoaded((signal) => fetchRows({ sql, database, timezone }, signal), [sql]);
  const [created, rows, stored, options, policy, stream] = (value ?? []).map(([first]) => first);
  const facts = Object.entries({
    Rows: rows && formatCount(rows.n),
    Oldest: rows?.oldest,
    Newest: rows?.newest,
    "Flushed to disk": stored?.size,
    "KEEP of the database's time series": kind !== "hypertable" && options?.keep && formatKeep(options.keep),
    "Retention policy": kind === "hypertable" && value && (policy?.age ?? "none"),
    Stream: stream?.status,
    "Last error": stream?.last_error,
  });
  return html`
    <${Dialog} title=${name} onClose=${onClose}>
      <${ErrorMessage} error=${error} />
      <dl class="facts">
        ${facts.map(
          ([label, text]) =>
            text &&
            html`<dt>${label}</dt>
              <dd>${text}</dd>`,
        )}
      </dl>
      ${!error && html`<pre>${stream?.sql ?? (created ? Object.values(created).at(-1) : "Loading…")}</pre>`}
    <//>
  `;
}
