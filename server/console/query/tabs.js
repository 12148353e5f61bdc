// The editor's tabs, which the browser stores for each user.

import { html, useLayoutEffect, useState } from "../vendor/bundle.js";
import { useEvent, useLatest, useStored } from "../lib/hooks.js";
import { mayContainPassword } from "../lib/sql.js";
import { Button, Dialog, withValue } from "../ui/controls.js";

/**
 * @typedef {object} Tab
 * @property {string} id
 * @property {string} name
 * @property {string} sql
 * @property {string} database Empty until one is chosen.
 * @property {boolean} [showsChart]
 * @property {import("./overview.js").Overview} [overview] What the SQL averages, until it is edited.
 * @property {import("./series.js").ChartSettings} [chart]
 * @typedef {ReturnType<typeof useTabs>} Tabs
 */

/** @type {(others: Tab[], fields?: Partial<Tab>) => Tab} */
const createTab = (others, fields) => {
  let number = 1;
  while (others.some(({ name }) => name === `Query ${number}`)) number++;
  return { id: Math.random().toString(36).slice(2), name: `Query ${number}`, sql: "", database: "", ...fields };
};

/** @param {Tab[]} tabs */
const removePasswords = (tabs) => tabs.map((tab) => (mayContainPassword(tab.sql) ? { ...tab, sql: "" } : tab));

/** @param {string} user */
export function useTabs(user) {
  const [all, store] = useStored(`tabs.${user}`, [createTab([])], removePasswords);
  const [activeId, activate] = useState(sessionStorage.getItem("marigraph.tab"));
  const latest = useLatest(all);
  const active = all.find(({ id }) => id === activeId) ?? all[0];
  useLayoutEffect(() => sessionStorage.setItem("marigraph.tab", active.id), [active.id]);

  const replaceAll = (/** @type {Tab[]} */ tabs) => store((latest.current = tabs));
  const update = (/** @type {Partial<Tab>} */ fields, id = active.id) =>
    replaceAll(latest.current.map((tab) => (tab.id === id ? { ...tab, ...fields } : tab)));

  /** Activates the tab that has this query already, or else a new one. */
  const open = (/** @type {Partial<Tab>} */ fields) => {
    const database = fields.database || active.database;
    // CodeMirror normalizes line ends, and its offsets must match the text.
    const sql = fields.sql?.replace(/\r\n?/g, "\n") ?? "";
    const existing = latest.current.find((tab) => sql && tab.sql === sql && tab.database === database);
    const tab = existing ?? createTab(latest.current, { ...fields, sql, database });
    if (!existing) replaceAll([...latest.current, tab]);
    activate(tab.id);
    return tab;
  };

  const close = (/** @type {Tab} */ tab) => {
    const others = all.filter((other) => other !== tab);
    if (others.length === 0) others.push(createTab([], { database: tab.database }));
    if (tab === active) activate(others[Math.max(0, all.indexOf(tab) - 1)].id);
    replaceAll(others);
  };

  const openLink = () => {
    if (!location.hash.startsWith("#query?")) return;
    const link = new URLSearchParams(location.hash.slice("#query?".length));
    open({ sql: link.get("sql") ?? "", database: link.get("database") ?? "" });
    history.replaceState(null, "", "#query");
  };
  useEvent("hashchange", openLink);
  useLayoutEffect(openLink, []);

  return { all, active, activate, update, open, close };
}

/** @param {{ tabs: Tabs, onClose: () => void }} props */
function RenameDialog({ tabs, onClose }) {
  const [name, setName] = useState(tabs.active.name);
  const submit = (/** @type {SubmitEvent} */ event) => {
    event.preventDefault();
    tabs.update({ name });
    onClose();
  };
  return html`
    <${Dialog} title="Rename tab" onClose=${onClose}>
      <form class="row" onSubmit=${submit}>
        <input class="grow" aria-label="Name" required value=${name} onInput=${withValue(setName)} />
        <${Button} type="submit" kind="primary">Rename<//>
      </form>
    <//>
  `;
}

/** @param {HTMLElement | null} element */
const scrollIntoView = (element) => void element?.scrollIntoView({ block: "nearest", inline: "nearest" });

/** @param {{ tabs: Tabs, onCloseTab: (tab: Tab) => void, onToggleSchema: () => void }} props */
export function TabBar({ tabs, onCloseTab, onToggleSchema }) {
  const [isRenaming, setRenaming] = useState(false);
  const items = tabs.all.map(
    (tab) => html`
      <div class="tab" key=${tab.id} ref=${tab === tabs.active ? scrollIntoView : null}>
        <button
          class="ellipsis"
          aria-current=${tab === tabs.active}
          onClick=${() => tabs.activate(tab.id)}
          onDblClick=${() => setRenaming(true)}
        >
          ${tab.name}
        </button>
        <${Button} icon="close" label="Close ${tab.name}" onClick=${() => onCloseTab(tab)} />
      </div>
    `,
  );
  return html`
    <div class="tab-bar">
      <${Button} icon="sidebar" label="Show or hide the schema" onClick=${onToggleSchema} />
      <nav aria-label="Tabs">${items}</nav>
      <${Button} icon="plus" label="New tab" onClick=${() => tabs.open({})} />
      <span class="grow" />
      <${Button} icon="edit" label="Rename tab" onClick=${() => setRenaming(true)} />
      ${isRenaming && html`<${RenameDialog} tabs=${tabs} onClose=${() => setRenaming(false)} />`}
    </div>
  `;
}
