// The building blocks of the monitoring views.

import { html, useState } from "../vendor/bundle.js";
import { buildQueryLink } from "../lib/browser.js";
import { formatCount } from "../lib/format.js";
import { Button, ErrorMessage } from "./controls.js";
import { Icon } from "./icons.js";

/**
 * @import { ComponentChildren } from "preact"
 * @import { NamedRow } from "../lib/api.js"
 * @import { PolledQuery } from "../lib/hooks.js"
 * @import { Tone } from "./controls.js"
 */
/**
 * @typedef {object} TableColumn
 * @property {string} title
 * @property {string} field
 * @property {(value: string, row: NamedRow) => ComponentChildren} [render] Is not called for NULL or empty text.
 * @property {"number" | "wide"} [kind]
 */

const PAGE_ROWS = 25;

/**
 * Renders the state of a dnode, replica, archive or link as a coloured badge.
 * @param {string} state
 * @param {unknown} [label] Replaces the badge's text if it is a string.
 */
export function renderState(state, label) {
  let tone = "warning";
  if (/^(ready|archiving|remote|following|running|subscribed|idle|offloading)$/.test(state)) tone = "good";
  else if (/^(offline|failing|suspended|unavailable|interrupted|error|gap)$/.test(state)) tone = "bad";
  else if (/^(follower|learner|arb|waiting|cluster)$/.test(state)) tone = "neutral";
  else if (state === "leader") tone = "info";
  return html`<span class="badge ${tone}">${typeof label === "string" ? label : state}</span>`;
}

/** @param {string | number} percent */
export function renderProgress(percent) {
  return html`
    <span class="progress">
      <progress max="100" value=${percent} />
      ${percent}%
    </span>
  `;
}

/**
 * @param {object} props
 * @param {string} props.title
 * @param {string} props.subtitle
 * @param {{ refresh: () => void, seconds: number }} [props.polling]
 * @param {ComponentChildren} props.children
 */
export function Page({ title, subtitle, polling, children }) {
  return html`
    <div class="page">
      <header>
        <div class="grow">
          <h1>${title}</h1>
          <p class="muted">${subtitle}</p>
        </div>
        ${polling && html`<span class="muted wide-only">Updates every ${polling.seconds} s</span>`}
        ${polling && html`<${Button} icon="refresh" onClick=${polling.refresh}>Refresh<//>`}
      </header>
      ${children}
    </div>
  `;
}

/** @param {{ label: string, value?: string | number, tone?: Tone }} props */
export function Statistic({ label, value, tone }) {
  return html`
    <div class="statistic card" role="group" aria-label=${label}>
      <span class="muted">${label}</span>
      <strong class=${value !== undefined && tone}>${value ?? "–"}</strong>
    </div>
  `;
}

/**
 * A titled box. With a query, it links to the SQL, and shows the query's error in place of its content.
 * @param {{ title: string, query?: PolledQuery, actions?: ComponentChildren, children: ComponentChildren }} props
 */
export function Card({ title, query, actions, children }) {
  const isLoading = Boolean(query && !query.rows && !query.error);
  return html`
    <section class="card" aria-label=${title} aria-busy=${isLoading}>
      <header>
        <h2 class="grow">${title}</h2>
        ${actions}
        ${
          query &&
          html`
            <a class="button quiet" href=${buildQueryLink(query.sql)} title="Open this query in the editor">
              <${Icon} name="code" />
              SQL
            </a>
          `
        }
      </header>
      <${ErrorMessage} error=${query?.error} />
      ${isLoading ? html`<p class="placeholder">Loading…</p>` : !query?.error && children}
    </section>
  `;
}

/** @param {{ columns: TableColumn[], rows?: NamedRow[], empty?: string }} props */
export function Table({ columns, rows = [], empty }) {
  const [limit, setLimit] = useState(PAGE_ROWS);
  if (rows.length === 0) return html`<p class="placeholder">${empty}</p>`;
  /** @type {(row: NamedRow, column: TableColumn) => ComponentChildren} */
  const renderCell = (row, { field, render, kind }) => {
    const value = row[field];
    return html`
      <td class=${kind}>${value ? (render?.(value, row) ?? value) : html`<span class="muted">–</span>`}</td>
    `;
  };
  return html`
    <div class="table-scroll">
      <table>
        <thead>
          <tr>
            ${columns.map(({ title, kind }) => html`<th scope="col" class=${kind}>${title}</th>`)}
          </tr>
        </thead>
        <tbody>
          ${rows.slice(0, limit).map(
            (row) =>
              html`<tr>
                ${columns.map((column) => renderCell(row, column))}
              </tr>`,
          )}
        </tbody>
      </table>
      ${
        rows.length > limit &&
        html`
          <${Button} kind="quiet" onClick=${() => setLimit(limit * 4)}>
            Show more (${formatCount(rows.length - limit)} left)
          <//>
        `
      }
    </div>
  `;
}

/** @param {{ title: string, query: PolledQuery, columns: TableColumn[], empty: string, actions?: ComponentChildren }} props */
export function TableCard({ columns, empty, ...card }) {
  return html`<${Card} ...${card}><${Table} columns=${columns} rows=${card.query.rows} empty=${empty} /><//>`;
}
