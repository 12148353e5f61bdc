// Derives the series of a chart from a result. This is the only place where a result's values become numbers.

import { formatCount, isNumeric, isTime } from "../lib/format.js";

/** @import { Column, Row } from "../lib/api.js" */
/**
 * @typedef {object} ChartSettings
 * @property {string} [style]
 * @property {string[]} [ignored] The names of the columns that are neither drawn nor used to split series.
 * @property {string[]} [keys] The names of the integer columns that split series. Without it, the rows decide.
 * @typedef {{ label: string, values: (number | null | undefined)[] }} Series NULL is a gap, and a missing row is not.
 */

const SERIES_MAX = 50;

/**
 * Converts PostgreSQL's text to milliseconds since 1970, or to NaN. A time without an offset counts as UTC.
 * @param {string | null} text
 */
export function parseTime(text) {
  const match = /^(\d{4}-\d\d-\d\d)(?: ([\d:]{8})(\.\d+)?(?:([+-])([\d:]+))?)?$/.exec(text ?? "");
  if (!match) return NaN;
  const [, date, time = "00:00:00", fraction = "0", sign, offset = "0"] = match;
  const offsetSeconds = offset.split(":").reduce((sum, part, index) => sum + Number(part) * 60 ** (2 - index), 0);
  return Date.parse(`${date}T${time}Z`) + (Number(fraction) + (sign === "-" ? offsetSeconds : -offsetSeconds)) * 1000;
}

/** @param {Column} column */
export const canSplitSeries = (column) => /^(text|varchar|bpchar|name|uuid)$/.test(column.type);

/** @param {Column} column */
export const isInteger = (column) => /^int[248]$/.test(column.type);

/**
 * Returns the name of the first integer column that tells apart the rows with equal times and texts, as the number of
 * a device does. Returns none if they are distinct anyway.
 * @param {Column[]} columns
 * @param {Row[]} rows
 */
export function chooseKeys(columns, rows) {
  const countDistinct = (/** @type {number[]} */ indexes) =>
    new Set(rows.map((row) => JSON.stringify(indexes.map((index) => row[index])))).size;
  const texts = columns.flatMap((column, index) => (canSplitSeries(column) ? [index] : []));
  const known = [columns.findIndex(isTime), ...texts];
  if (columns.filter(isNumeric).length < 2 || countDistinct(known) === rows.length) return [];

  // A column with a new value in nearly every row is a measurement.
  const isKey = (/** @type {Column} */ column, /** @type {number} */ index) =>
    isInteger(column) && countDistinct([...known, index]) === rows.length && countDistinct([index]) * 2 <= rows.length;
  const key = columns.find(isKey);
  return key ? [key.name] : [];
}

/**
 * Uses the first time column as the axis and each numeric column as a series, split by the text columns and `keys`.
 * The warnings account for everything that is not drawn.
 * @param {Column[]} columns
 * @param {Row[]} rows
 * @param {string[]} ignored
 * @param {string[]} keys
 */
export function buildSeries(columns, rows, ignored = [], keys = []) {
  const findIndexes = (/** @type {(column: Column) => boolean} */ test) =>
    columns.flatMap((column, index) => (test(column) && !ignored.includes(column.name) ? [index] : []));
  const isKey = (/** @type {Column} */ column) => isInteger(column) && keys.includes(column.name);
  const axis = columns.findIndex(isTime);
  const numbers = findIndexes((column) => isNumeric(column) && !isKey(column));
  const splitters = findIndexes((column) => canSplitSeries(column) || isKey(column));
  const points = rows.map((row) => ({ time: parseTime(row[axis]), row })).filter(({ time }) => !Number.isNaN(time));
  const times = [...new Set(points.map(({ time }) => time))].sort((one, other) => one - other);
  const slots = new Map(times.map((time, slot) => [time, slot]));

  /** @type {Map<string, typeof points>} */
  const groups = new Map();
  for (const point of points) {
    const key = JSON.stringify(splitters.map((index) => point.row[index]));
    if (!groups.has(key)) groups.set(key, []);
    groups.get(key)?.push(point);
  }
  // Sorting keeps the colours stable when the rows arrive in another order.
  const sorted = [...groups].sort(([one], [other]) => (one < other ? -1 : 1)).slice(0, SERIES_MAX);
  const drawn = sorted.flatMap(([, group]) => numbers.map((index) => ({ group, index }))).slice(0, SERIES_MAX);

  let [covered, nonFinite] = [0, 0];
  const series = drawn.map(({ group, index }) => {
    /** @type {Series["values"]} */
    const values = new Array(times.length).fill(undefined);
    for (const { time, row } of group) {
      const [slot, value] = [slots.get(time) ?? 0, Number(row[index])];
      if (values[slot] !== undefined) covered++;
      if (!Number.isFinite(value)) nonFinite++;
      values[slot] = row[index] !== null && Number.isFinite(value) ? value : null;
    }
    const parts = splitters.map((splitter) => group[0].row[splitter] ?? "NULL");
    if (numbers.length > 1 || parts.length === 0) parts.push(columns[index].name);
    return { label: parts.join(" · "), values };
  });

  const omitted = {
    [`Series beyond the first ${SERIES_MAX}`]: groups.size * numbers.length - series.length,
    "Rows without a usable time": rows.length - points.length,
    "Values that share their time and series with a later row": covered,
    "Infinite values and NaNs": nonFinite,
  };
  const warnings = Object.entries(omitted).flatMap(([kind, count]) =>
    count > 0 ? [`${kind} are not drawn (${formatCount(count)}).`] : [],
  );
  return { times, series, warnings };
}
