// The statements that a user has run, stored in the browser.

import { html, useState } from "../vendor/bundle.js";
import { shorten } from "../lib/format.js";
import { useStored } from "../lib/hooks.js";
import { mayContainPassword } from "../lib/sql.js";
import { Button, Dialog, SearchField } from "../ui/controls.js";

/** @typedef {{ sql: string, database: string, time: number }} HistoryEntry */

const ENTRIES_MAX = 500;
/** Browsers store about five million characters for a site, and the tabs need some of them. */
const CHARACTERS_MAX = 1_000_000;

/** @param {string} user */
export function useHistory(user) {
  const [entries, store] = useStored(`history.${user}`, /** @type {HistoryEntry[]} */ ([]));
  /** @type {(sql: string, database: string) => void} */
  const add = (sql, database) => {
    if (!sql.trim() || sql.length > CHARACTERS_MAX / 10 || mayContainPassword(sql)) return;
    const others = entries.filter((entry) => entry.sql !== sql || entry.database !== database);
    const newest = [{ sql, database, time: Date.now() }, ...others].slice(0, ENTRIES_MAX);
    let characters = 0;
    store(newest.filter((entry) => (characters += entry.sql.length) <= CHARACTERS_MAX));
  };
  return { entries, add, clear: () => store([]) };
}

/**
 * @param {object} props
 * @param {ReturnType<typeof useHistory>} props.history
 * @param {(query: { sql: string, database: string }) => void} props.onOpen
 * @param {() => void} props.onClose
 */
export function HistoryDialog({ history, onOpen, onClose }) {
  const [search, setSearch] = useState("");
  const matches = history.entries.filter(({ sql }) => sql.toLowerCase().includes(search.toLowerCase()));
  const items = matches.map(({ sql, database, time }) => {
    const open = () => {
      onClose();
      onOpen({ sql, database });
    };
    return html`
      <button onClick=${open}>
        <span class="statement">${shorten(sql, 400)}</span>
        <small>${`${database} · ${new Date(time).toLocaleString()}`}</small>
      </button>
    `;
  });
  return html`
    <${Dialog} title="History" onClose=${onClose}>
      <${SearchField} label="Search the history" value=${search} onInput=${setSearch} />
      <div class="history">${items.length > 0 ? items : html`<p class="placeholder">No statements found.</p>`}</div>
      <footer><${Button} onClick=${history.clear}>Clear history<//></footer>
    <//>
  `;
}
