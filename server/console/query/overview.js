// Writes queries that average a table or a result in as many time windows as a chart can show.

import { fetchRows } from "../lib/api.js";
import { isNumeric, isTime } from "../lib/format.js";
import { quoteIdentifier } from "../lib/sql.js";
import { canSplitSeries, parseTime } from "./series.js";

/**
 * @typedef {object} Overview
 * @property {string} source A table or a subquery, as SQL.
 * @property {import("../lib/api.js").Column[]} columns
 * @property {{ min: number, max: number }} [range] In milliseconds since 1970.
 */

const WINDOWS_MAX = 1000;
/** A little below the number of rows at which a result is cut. */
const POINTS_MAX = 9000;
const UNITS = Object.entries({ milliseconds: 1, seconds: 1e3, minutes: 6e4, hours: 36e5, days: 864e5 });

/** @type {(overview: Overview, session: { database: string, timezone: string }) => Promise<string>} */
export const buildOverviewQuery = async ({ source, columns, range }, session) => {
  const [[time], labels, values] = [isTime, canSplitSeries, isNumeric].map((test) =>
    columns.filter(test).map(({ name }) => quoteIdentifier(name)),
  );
  const bounds = range && [range.min, range.max].map((ms) => `'${new Date(ms).toISOString()}'`);
  const rows = `FROM ${source}${bounds ? `\nWHERE ${time} BETWEEN ${bounds.join(" AND ")}` : ""}`;
  const sql = `SELECT min(low) AS low, max(high) AS high, count(*) AS series
    FROM (SELECT min(${time}) AS low, max(${time}) AS high ${rows} ${labels.length > 0 ? `GROUP BY ${labels}` : ""}) AS spans`;
  const [[{ low, high, series }]] = await fetchRows({ ...session, sql }, AbortSignal.timeout(60_000));
  const windows = Math.max(10, Math.min(WINDOWS_MAX, POINTS_MAX / Number(series)));
  const widthMs = (parseTime(high) - parseTime(low)) / windows || 1000;
  const [unit, unitMs] = UNITS.findLast(([, ms]) => widthMs >= 2 * ms) ?? UNITS[0];
  const keys = [`time_bucket('${Math.ceil(widthMs / unitMs)} ${unit}', ${time}) AS ${time}`, ...labels];
  return `SELECT ${[...keys, ...values.map((value) => `avg(${value}) AS ${value}`)].join(", ")}
${rows}
GROUP BY ${keys.map((_, index) => index + 1).join(", ")} ORDER BY 1;`;
};
