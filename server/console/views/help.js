// The help dialog: how to connect clients and collectors to this server.

import { html, useState } from "../vendor/bundle.js";
import { Button, Dialog } from "../ui/controls.js";

/** @param {{ login: import("../lib/api.js").Login }} props */
export function HelpButton({ login }) {
  const [isOpen, setOpen] = useState(false);
  const [user, address] = [encodeURIComponent(login.user), `${location.hostname}:${login.pg_port}`];
  const toUrl = (/** @type {string} */ path) => new URL(path, location.href).href;
  const addresses = {
    "psql, psycopg, marigraph sql": `postgresql://${user}@${address}/postgres`,
    JDBC: `jdbc:postgresql://${address}/postgres?user=${user}`,
    "Grafana, as PostgreSQL": address,
    "Telegraf and InfluxDB clients": toUrl(".").slice(0, -1),
    "Prometheus remote write": toUrl("api/v1/write"),
    "Prometheus remote read": toUrl("api/v1/read"),
    OpenTelemetry: toUrl("v1/metrics"),
    "TDengine REST": toUrl("rest/sql"),
  };
  const dialog = html`
    <${Dialog} title="Connect to this server" onClose=${() => setOpen(false)}>
      <dl class="facts">
        ${Object.entries(addresses).map(
          ([name, url]) =>
            html`<dt>${name}</dt>
              <dd><code>${url}</code></dd>`,
        )}
      </dl>
      <p>HTTP clients log in with Basic authentication.</p>
      <p>The manual is in the docs folder of your package or checkout. Start with tutorial.md.</p>
    <//>
  `;
  return html`<${Button} icon="help" label="Help" onClick=${() => setOpen(true)} />${isOpen && dialog}`;
}
