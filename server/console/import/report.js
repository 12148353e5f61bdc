// Shows the preview of an import, and its outcome.

import { html } from "../vendor/bundle.js";
import { buildQueryLink } from "../lib/browser.js";
import { formatCount, pluralize } from "../lib/format.js";
import { Button, Message } from "../ui/controls.js";
import { Grid } from "../ui/grid.js";
import { Card, Table } from "../ui/panels.js";

/** @import { ImportReport, Proposal, Question } from "./requests.js" */

/** @type {import("../ui/panels.js").TableColumn[]} */
const REJECTED_COLUMNS = [
  { title: "Line", field: "line", kind: "number" },
  { title: "Reason", field: "reason", kind: "wide" },
  {
    title: "Text",
    field: "text",
    render: (text) => html`<code>${text}</code>`,
  },
];

/** @param {{ report: ImportReport }} props */
function Warnings({ report: { warnings, replaced_rows: replaced } }) {
  const all = replaced > 0 ? [...warnings, `Rows that replace an earlier row: ${formatCount(replaced)}.`] : warnings;
  return all.map((warning) => html`<${Message} tone="warning">${warning}<//>`);
}

/** @param {{ report: ImportReport, suffix: string }} props */
function RejectedLines({ report: { rejected, rejected_count: count }, suffix }) {
  const note =
    count > rejected.length && html`<span class="muted">The first ${formatCount(rejected.length)} are listed.</span>`;
  if (!count) return null;
  return html`
    <${Card} title="${pluralize(count, "bad line")} ${suffix}" actions=${note}>
      <${Table} columns=${REJECTED_COLUMNS} rows=${rejected} />
    <//>
  `;
}

/** @param {{ proposal: Proposal & ImportReport, onAnswer: (option: string, value: string) => void }} props */
export function Preview({ proposal, onAnswer }) {
  const columns = proposal.columns.map(({ name, type, role }) => ({
    name,
    type: role === "column" ? type : `${type} · ${role}`,
  }));
  const renderQuestion = (/** @type {Question} */ { option, message, choices }) => html`
    <${Card} title="Your decision is needed">
      <div class="card-body">
        <${Message} tone="warning">${message}<//>
        <div class="row wrap">
          ${choices.map(({ value, label }) => html`<${Button} onClick=${() => onAnswer(option, value)}>${label}<//>`)}
        </div>
      </div>
    <//>
  `;
  const summary = html`<span class="muted">${proposal.summary}</span>`;
  return html`
    ${proposal.questions.map(renderQuestion)}
    <${Warnings} report=${proposal} />
    ${
      columns.length > 0 &&
      html`
        <${Card} title="Preview" actions=${summary}>
          <${Grid} label="Preview" columns=${columns} rows=${proposal.preview} />
        <//>
      `
    }
    <${RejectedLines} report=${proposal} suffix="in the sample" />
  `;
}

/** @param {{ report: ImportReport, copy: string }} props */
export function Outcome({ report, copy }) {
  // The user may have changed the table's name in the statement.
  const table = /^\s*COPY\s+((?:"[^"]*"|`[^`]*`|[^\s("`])+)/i.exec(copy)?.[1];
  const link =
    table && html`<a class="link" href=${buildQueryLink(`SELECT * FROM ${table} LIMIT 1000;`)}>Query the table</a>`;
  return html`
    <${Message} tone="good">
      <strong>Imported ${pluralize(report.rows, "row")}.</strong>
      ${link}
    <//>
    <${Warnings} report=${report} />
    <${RejectedLines} report=${report} suffix="skipped" />
  `;
}
