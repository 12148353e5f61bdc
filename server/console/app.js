// The console's entry point: theme, login and navigation between the views.

import { html, render, useLayoutEffect, useState } from "./vendor/bundle.js";
import { loadLogin, logOut } from "./lib/api.js";
import { pluralize } from "./lib/format.js";
import { useEvent, usePolling, useStored } from "./lib/hooks.js";
import { QueryView } from "./query/view.js";
import { ImportView } from "./import/view.js";
import { Button, Select, Toast } from "./ui/controls.js";
import { Icon } from "./ui/icons.js";
import { ActivityView } from "./views/activity.js";
import { ClusterView } from "./views/cluster.js";
import { AccessView } from "./views/access.js";
import { HelpButton } from "./views/help.js";
import { StreamsView } from "./views/streams.js";
import { LoginView } from "./views/login.js";
import { RecoveryView } from "./views/recovery.js";

/** @import { Login } from "./lib/api.js" */
/** @typedef {{ user: string, timezone: string, theme: string, isVisible: boolean }} ViewProps */

/** A persistent view stays mounted while another is shown, so that its statement or upload continues. */
const VIEWS = [
  { id: "query", title: "Query", component: QueryView, isPersistent: true },
  { id: "import", title: "Import", component: ImportView, isPersistent: true },
  { id: "activity", title: "Activity", component: ActivityView },
  { id: "streams", title: "Streams", component: StreamsView },
  { id: "cluster", title: "Cluster", component: ClusterView, needsMonitor: true },
  { id: "recovery", title: "Recovery", component: RecoveryView, needsMonitor: true },
  { id: "access", title: "Access", component: AccessView, needsMonitor: true },
];
const LOCAL_TIMEZONE = Intl.DateTimeFormat().resolvedOptions().timeZone;
const darkPreference = matchMedia("(prefers-color-scheme: dark)");

const findCurrentView = () => VIEWS.find(({ id }) => location.hash.split("?")[0] === `#${id}`) ?? VIEWS[0];

/** Follows the system's theme unless the user has chosen the other one. */
function useTheme() {
  const [chosen, setChosen] = useStored("theme", "");
  const [prefersDark, setPrefersDark] = useState(darkPreference.matches);
  useEvent("change", () => setPrefersDark(darkPreference.matches), darkPreference);
  const preferred = prefersDark ? "dark" : "light";
  const theme = chosen || preferred;
  const other = theme === "dark" ? "light" : "dark";
  useLayoutEffect(() => {
    document.documentElement.dataset.theme = theme;
  }, [theme]);
  return { theme, switchTheme: () => setChosen(other === preferred ? "" : other) };
}

function AlertCount() {
  const { rows } = usePolling({ alerts: "SELECT name FROM information_schema.ins_alerts" }, "UTC", 30).queries.alerts;
  return rows?.length
    ? html`<a href="#cluster"><span class="badge warning">${pluralize(rows.length, "alert")}</span></a>`
    : null;
}

/** @param {{ login: Login, theme: string, switchTheme: () => void }} props */
function Shell({ login, theme, switchTheme }) {
  const [current, setCurrent] = useState(findCurrentView);
  const [timezone, setTimezone] = useStored("timezone", LOCAL_TIMEZONE);
  useEvent("hashchange", () => setCurrent(findCurrentView()));
  useLayoutEffect(() => {
    document.title = `${current.title} · Marigraph`;
  }, [current]);

  const links = VIEWS.filter((view) => !view.needsMonitor || login.may_monitor !== false).map(
    ({ id, title }) => html`
      <a href="#${id}" aria-current=${id === current.id ? "page" : null}>
        <${Icon} name=${id} />
        ${title}
      </a>
    `,
  );
  const views = VIEWS.filter((view) => view === current || view.isPersistent).map(
    (view) => html`
      <main key=${view.id} hidden=${view !== current}>
        <${view.component} user=${login.user} timezone=${timezone} theme=${theme} isVisible=${view === current} />
      </main>
    `,
  );
  return html`
    <header class="top-bar">
      <div class="brand">
        <img src="console/logo.svg" alt="" />
        Marigraph
        <small class="wide-only">${login.version}</small>
      </div>
      <nav aria-label="Views">${links}</nav>
      ${login.may_monitor && html`<${AlertCount} />`}
      <${HelpButton} login=${login} />
      <${Select}
        label="Time zone"
        value=${timezone}
        options=${[...new Set([LOCAL_TIMEZONE, "UTC"])]}
        onChange=${setTimezone}
      />
      <${Button} icon=${theme === "dark" ? "sun" : "moon"} label="Switch theme" onClick=${switchTheme} />
      <span class="user ellipsis wide-only">${login.user}</span>
      <${Button} icon="logout" label="Log out" onClick=${() => logOut()} />
    </header>
    ${views}
    <${Toast} />
  `;
}

function App() {
  const [login, setLogin] = useState(loadLogin);
  const [reason, setReason] = useState("");
  const appearance = useTheme();
  useEvent("logout", (/** @type {CustomEvent<string>} */ event) => {
    setReason(event.detail);
    setLogin(null);
  });
  if (!login) return html`<${LoginView} reason=${reason} onLogin=${setLogin} />`;
  return html`<${Shell} login=${login} ...${appearance} />`;
}

render(html`<${App} />`, /** @type {HTMLElement} */ (document.getElementById("app")));
