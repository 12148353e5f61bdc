// Reads the definitions of databases and tables, and writes the queries that the schema tree offers.

import { fetchRows } from "../lib/api.js";
import { quoteIdentifier, quoteLiteral } from "../lib/sql.js";
import { canSplitSeries } from "./series.js";

/**
 * @typedef {import("../lib/api.js").Column & { isTag: boolean }} TableField
 * @typedef {object} TableDefinition
 * @property {string} name The name for display, with its schema unless that is `public`.
 * @property {string} sqlName The same, quoted.
 * @property {"table" | "super table" | "view"} kind
 * @property {TableField[]} fields
 * @typedef {{ tables: TableDefinition[], backslashEscapes: boolean }} Catalog
 */

const SYSTEM_SCHEMAS = "('pg_catalog', 'information_schema', 'performance_schema')";

/** @param {AbortSignal} signal */
export async function fetchDatabases(signal) {
  const sql = `SELECT name FROM information_schema.ins_databases WHERE name NOT IN ${SYSTEM_SCHEMAS} ORDER BY name`;
  const [rows] = await fetchRows({ sql }, signal);
  return rows.map((row) => String(row.name));
}

/**
 * Fetches the tables and views of a database, without child tables.
 * @param {string} database
 * @param {AbortSignal} signal
 * @returns {Promise<Catalog>}
 */
export async function fetchCatalog(database, signal) {
  const sql = `SELECT table_schema, table_name, column_name, udt_name FROM information_schema.columns
    WHERE table_schema NOT IN ${SYSTEM_SCHEMAS} ORDER BY table_schema, table_name, ordinal_position;
    SELECT stable_name, columns FROM information_schema.ins_stables WHERE db_name = ${quoteLiteral(database)};
    SELECT view_name FROM information_schema.ins_views WHERE db_name = ${quoteLiteral(database)};
    SHOW backslashes`;
  const [columns, superTables, views, [settings]] = await fetchRows({ sql, database }, signal);
  const firstTags = new Map(superTables.map((row) => [row.stable_name, Number(row.columns)]));
  const viewNames = new Set(views.map((row) => row.view_name));
  /** @type {Map<string, TableDefinition>} */
  const tables = new Map();
  for (const row of columns) {
    const path = (row.table_schema === "public" ? [row.table_name] : [row.table_schema, row.table_name]).map(String);
    const [name, sqlName] = [path.join("."), path.map(quoteIdentifier).join(".")];
    const kind = firstTags.has(name) ? "super table" : viewNames.has(name) ? "view" : "table";
    const table = tables.get(sqlName) ?? { name, sqlName, kind, fields: [] };
    const isTag = table.fields.length >= (firstTags.get(name) ?? Infinity);
    table.fields.push({ name: String(row.column_name), type: String(row.udt_name), isTag });
    tables.set(sqlName, table);
  }
  return { tables: [...tables.values()], backslashEscapes: settings.backslashes === "escape" };
}

/**
 * Returns a query for child tables whose name or tags contain `search`. It does not sort, since there may be millions.
 * @param {TableDefinition} table
 * @param {string} search
 * @param {number} limit
 */
export function buildChildrenQuery(table, search, limit) {
  const tags = table.fields.filter(({ isTag }) => isTag);
  const columns = ["tbname", ...tags.map(({ name }) => quoteIdentifier(name))];
  const tests = columns.map((column) => `strpos(lower(${column}::text), lower(${quoteLiteral(search)})) > 0`);
  const condition = search ? ` WHERE ${tests.join(" OR ")}` : "";
  return `SELECT TAGS ${columns.join(", ")} FROM ${table.sqlName}${condition} LIMIT ${limit}`;
}

/**
 * Returns a query for the hour of a column's values that ends with the table's newest row.
 * @param {TableDefinition} table
 * @param {TableField} timeField
 * @param {TableField} valueField
 */
export function buildNewestHourQuery(table, timeField, valueField) {
  const time = quoteIdentifier(timeField.name);
  // Generated names of child tables say little, so the first tags label the series too.
  const tags = table.fields.filter((field) => field.isTag && canSplitSeries(field)).slice(0, 2);
  const labels = table.kind === "super table" ? [...tags.map(({ name }) => name), "tbname"] : [];
  return `SELECT ${[timeField.name, ...labels, valueField.name].map(quoteIdentifier).join(", ")}
FROM ${table.sqlName}
WHERE ${time} >= (SELECT max(${time}) FROM ${table.sqlName}) - INTERVAL '1 hour'
ORDER BY ${time} DESC;`;
}
