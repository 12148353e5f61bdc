// Presents what the server reports as unsafe: the data that a disaster would cost, and the rows of SHOW RISKS.

import { formatSeconds } from "../lib/format.js";

/** @type {Record<string, import("../ui/controls.js").Tone>} */
const TONES = { nothing: "good", "archive lag": "good", "replication lag": "warning", "since backup": "warning" };

/** @type {import("../ui/panels.js").TableColumn[]} */
export const RISK_COLUMNS = [
  { title: "Name", field: "name" },
  { title: "Risk", field: "detail", kind: "wide" },
  { title: "Remedy", field: "remedy", kind: "wide" },
];

/** @param {import("../lib/api.js").NamedRow} row A row of `ins_backups`. */
export function describeLoss({ loss, loss_seconds: seconds }) {
  const name = String(loss);
  const text = seconds ? `the last ${formatSeconds(Math.max(1, Number(seconds)))}` : name;
  return { text: text.charAt(0).toUpperCase() + text.slice(1), tone: TONES[name] ?? "bad" };
}
