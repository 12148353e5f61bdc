// Formats measurements and rows for people and for files.

/** @import { Column, Row } from "./api.js" */
/** @typedef {string | number | null} Quantity */

/** @param {Column} column */
export const isNumeric = (column) => /^(int[248]|float[48]|numeric|oid)$/.test(column.type);

/** @param {Column} column */
export const isTime = (column) => /^(timestamptz|timestamp|date)$/.test(column.type);

/** @param {Quantity} count */
export const formatCount = (count) => String(count).replace(/\B(?=(\d{3})+$)/g, ",");

/** @type {(count: number, noun: string) => string} */
export const pluralize = (count, noun) => `${formatCount(count)} ${noun}${count === 1 ? "" : "s"}`;

/** @type {(text: string, length: number) => string} */
export const shorten = (text, length) => (text.length > length ? `${text.slice(0, length)}…` : text);

/**
 * Formats a value in the largest unit that it reaches.
 * @param {number} value
 * @param {Record<string, number>} units The size of each unit, ascending.
 */
function formatInUnits(value, units) {
  const entries = Object.entries(units);
  const [name, size] = entries.findLast(([, size]) => value >= size) ?? entries[0];
  const scaled = value / size;
  return `${scaled < 10 ? Number(scaled.toPrecision(2)) : Math.round(scaled)} ${name}`;
}

/** @param {Quantity} bytes */
export const formatBytes = (bytes) =>
  formatInUnits(Number(bytes), { B: 1, KiB: 2 ** 10, MiB: 2 ** 20, GiB: 2 ** 30, TiB: 2 ** 40 });

/** @param {Quantity} ms */
export const formatMillis = (ms) =>
  formatInUnits(Number(Number(ms).toFixed(3)), { ms: 1, s: 1e3, min: 6e4, h: 36e5, d: 864e5 });

/** @param {Quantity} seconds */
export const formatSeconds = (seconds) => formatMillis(Number(seconds) * 1000);

/**
 * Drops the fraction of a second.
 * @param {string} timestamp
 */
export const formatTime = (timestamp) => timestamp.replace(/\.\d+/, "");

/**
 * Writes rows as COPY does in CSV format: NULL is an empty field, and empty text is quoted.
 * @param {Row[]} rows
 */
export function formatCsv(rows, separator = ",") {
  /** @param {string | null} value */
  const formatField = (value) => {
    if (value === null) return "";
    return value.includes(separator) || /^$|^\\\.$|["\r\n]/.test(value) ? `"${value.replaceAll('"', '""')}"` : value;
  };
  return rows.map((row) => `${row.map(formatField).join(separator)}\n`).join("");
}

/** Puts an apostrophe before a text that a spreadsheet would evaluate. */
const disarm = (/** @type {string} */ text) => (/^ *[=+\-@\t\r\n]/.test(text) ? `'${text}` : text);

/**
 * Writes rows with tabs, to be pasted into a spreadsheet, in which no text becomes a formula.
 * @param {Column[]} columns
 * @param {Row[]} rows
 */
export function formatForClipboard(columns, rows, hasHeader = false) {
  const lines = rows.map((row) =>
    row.map((value, index) => (value === null || isNumeric(columns[index]) ? value : disarm(value))),
  );
  if (hasHeader) return formatCsv([columns.map(({ name }) => disarm(name)), ...lines], "\t");
  // One cell needs no quotes, unless a spreadsheet would split or unquote it, and then find a formula.
  const cell = lines[0][0] ?? "";
  return lines.flat().length === 1 && !/(^"|[\t\r\n]"?) *[=+\-@]/.test(cell) ? cell : formatCsv(lines, "\t");
}

/**
 * Like `formatCsv`, but quotes text, and puts an apostrophe before any that a spreadsheet would evaluate.
 * @param {Column[]} columns
 * @param {Row[]} rows
 */
export function formatForSpreadsheet(columns, rows) {
  const protect = (/** @type {string} */ text) => `"${disarm(text).replaceAll('"', '""')}"`;
  const lines = rows.map((row) =>
    row.map((value, index) => (value === null || isNumeric(columns[index]) ? value : protect(value))),
  );
  return [columns.map(({ name }) => protect(name)), ...lines].map((line) => `${line.join(",")}\n`).join("");
}
