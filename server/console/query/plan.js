// Shows the result of EXPLAIN (FORMAT JSON) as a tree.

import { html } from "../vendor/bundle.js";
import { formatBytes, formatMillis, pluralize } from "../lib/format.js";

/**
 * @typedef {{
 *   "Node Type": string,
 *   Details?: string,
 *   "Actual Rows"?: number | null,
 *   "Actual Total Time"?: number | null,
 *   Dnodes?: { Dnode: number, Rows: number, Bytes: number, Waited: number }[],
 *   Plans?: PlanNode[],
 * }} PlanNode An operator. Its time is in milliseconds and excludes that of its inputs.
 */

/**
 * Returns the root of the plan, if the result is one.
 * @param {import("../lib/api.js").Result} result
 * @returns {PlanNode | undefined}
 */
export function parsePlan({ tag, columns, rows }) {
  if (tag.startsWith("EXPLAIN") && columns?.[0].type === "json") return JSON.parse(rows[0]?.[0] ?? "[]")[0]?.Plan;
}

/** @type {(node: PlanNode) => number} */
const sumTimes = (node) =>
  (node.Plans ?? []).reduce((sum, input) => sum + sumTimes(input), node["Actual Total Time"] ?? 0);

/**
 * @param {{ node: PlanNode, totalMs: number }} props
 * @returns {import("preact").VNode}
 */
function Operator({ node, totalMs }) {
  const { "Node Type": name, "Actual Rows": rows, "Actual Total Time": time } = node;
  const details = node.Details?.replace(/^\w+(: |$)/, "").replaceAll("\u0001", "_");
  const reads = node.Dnodes?.map(
    (read) =>
      `Dnode ${read.Dnode}: ${pluralize(read.Rows, "row")}, ${formatBytes(read.Bytes)}, waited ${formatMillis(read.Waited)}`,
  );
  return html`
    <li>
      <details class="operator">
        <summary>
          <strong>${name}</strong>
          <code class="muted ellipsis grow">${details}</code>
          <span class="number">${rows != null && pluralize(rows, "row")}</span>
          <span class="number">${time != null && formatMillis(time)}</span>
          ${
            totalMs > 0 &&
            html`<progress
              class="wide-only"
              aria-label="Share of the time"
              max=${totalMs}
              value=${String(time ?? 0)}
            />`
          }
        </summary>
        <pre>${details || name}</pre>
      </details>
      ${reads?.map((text) => html`<span class="badge neutral">${text}</span>`)}
      ${
        node.Plans &&
        html`
          <ul>
            ${node.Plans.map((input) => html`<${Operator} node=${input} totalMs=${totalMs} />`)}
          </ul>
        `
      }
    </li>
  `;
}

/** @param {{ root: PlanNode }} props */
export function Plan({ root }) {
  return html`
    <ul class="plan" aria-label="Plan">
      <${Operator} node=${root} totalMs=${sumTimes(root)} />
    </ul>
  `;
}
