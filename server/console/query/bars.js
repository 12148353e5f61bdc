// Draws a result without times as a horizontal bar for each row.

import { html } from "../vendor/bundle.js";
import { isNumeric } from "../lib/format.js";
import { Message } from "../ui/controls.js";

const BARS_MAX = 100;

/** @param {{ columns: import("../lib/api.js").Column[], rows: import("../lib/api.js").Row[] }} props */
export function Bars({ columns, rows }) {
  const shown = rows.slice(0, BARS_MAX);
  const charts = columns.map((column, index) => {
    if (!isNumeric(column)) return null;
    const values = shown.map((row) => (Number.isFinite(Number(row[index])) ? Number(row[index]) : 0));
    const [low, high] = [Math.min(0, ...values), Math.max(0, ...values)];
    const toPercent = (/** @type {number} */ length) => `${(100 * length) / (high - low || 1)}%`;
    const bars = shown.map((row, at) => {
      const label = row
        .filter((_, other) => !isNumeric(columns[other]))
        .map((part) => part ?? "NULL")
        .join(" · ");
      const style = { marginLeft: toPercent(Math.min(0, values[at]) - low), width: toPercent(Math.abs(values[at])) };
      return html`<span class="ellipsis">${label}</span>
        <div><div class="bar" style=${style} /></div>
        <span>${row[index] ?? "NULL"}</span>`;
    });
    return html`<h2>${column.name}</h2>
      <div class="bars" role="img" aria-label="Bars of ${column.name}">${bars}</div>`;
  });
  return html`<div class="bar-charts">
    ${rows.length > BARS_MAX && html`<${Message} tone="warning">Only the first ${BARS_MAX} rows are drawn.<//>`}${charts}
  </div>`;
}
