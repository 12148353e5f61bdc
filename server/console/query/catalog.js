// Reads the definitions of databases and tables, and writes the queries that the schema tree offers.

import { fetchRows } from "../lib/api.js";
import { quoteIdentifier, quoteLiteral } from "../lib/sql.js";

/**
 * @typedef {import("../lib/api.js").Column & { isTag: boolean }} TableField
 * @typedef {object} TableDefinition
 * @property {string} name The name for display, with its schema unless that is `public`.
 * @property {string} sqlName The same, quoted.
 * @property {"table" | "hypertable" | "super table" | "view"} kind
 * @property {TableField[]} fields
 * @typedef {{ tables: TableDefinition[], backslashEscapes: boolean }} Catalog
 */

/** The key in `sessionStorage` of the database that the editor or an import used last. */
export const LAST_DATABASE_KEY = "marigraph.database";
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
    SELECT hypertable_schema, hypertable_name FROM timescaledb_information.hypertables;
    SHOW backslashes`;
  const [columns, superTables, views, hypertables, [settings]] = await fetchRows({ sql, database }, signal);
  const firstTags = new Map(superTables.map((row) => [row.stable_name, Number(row.columns)]));
  const viewNames = new Set(views.map((row) => row.view_name));
  const isHypertable = (/** @type {typeof columns[number]} */ { table_schema, table_name }) =>
    hypertables.some((row) => row.hypertable_schema === table_schema && row.hypertable_name === table_name);
  /** @type {Map<string, TableDefinition>} */
  const tables = new Map();
  for (const row of columns) {
    const path = (row.table_schema === "public" ? [row.table_name] : [row.table_schema, row.table_name]).map(String);
    const [name, sqlName] = [path.join("."), path.map(quoteIdentifier).join(".")];
    // A continuous view stands for the table that stores its rows.
    if (name.startsWith("_mv_") && viewNames.has(name.slice("_mv_".length))) continue;
    const kind = firstTags.has(name) ? "super table" : viewNames.has(name) ? "view" : "table";
    const table = tables.get(sqlName) ?? { name, sqlName, kind: isHypertable(row) ? "hypertable" : kind, fields: [] };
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
