// The schema tree: databases, tables, columns, tags and child tables.

import { html, useLayoutEffect, useState } from "../vendor/bundle.js";
import { fetchRows } from "../lib/api.js";
import { isNumeric, isTime } from "../lib/format.js";
import { useLoaded } from "../lib/hooks.js";
import { quoteIdentifier } from "../lib/sql.js";
import { Button, ErrorMessage, SearchField } from "../ui/controls.js";
import { Icon } from "../ui/icons.js";
import { buildChildrenQuery, fetchCatalog } from "./catalog.js";
import { TableDetails } from "./details.js";
import { canSplitSeries } from "./series.js";

/**
 * @import { ComponentChildren } from "preact"
 * @import { TableDefinition, TableField } from "./catalog.js"
 */
/**
 * @typedef {object} TreeScope
 * @property {string} database
 * @property {string} timezone
 * @property {(tab: { name: string, database: string, overview: import("./overview.js").Overview }) => void} onChart
 * @property {number} revision Changes when the definitions may have changed.
 * @property {(tab: Partial<import("./tabs.js").Tab>) => void} onQuery Opens a query in a tab and runs it.
 * @property {(text: string) => void} onInsert Inserts text in the editor.
 * @typedef {{ icon: import("../ui/icons.js").IconName, name: string, note?: string, action?: ComponentChildren }} RowProps
 */

const PAGE_SIZE = 200;
const TABLE_ICONS = { table: "table", hypertable: "clock", "super table": "layers", view: "code" };

/** @type {(scope: TreeScope, name: string, sqlName: string) => void} */
const previewRows = ({ database, onQuery }, name, sqlName) =>
  onQuery({ name, database, sql: `SELECT * FROM ${sqlName} LIMIT 1000;` });

/** @param {RowProps} props Other properties go to the row's button. */
function TreeRow({ icon, name, note, action, ...attributes }) {
  return html`
    <div class="tree-row">
      <button class="tree-item" title=${name} ...${attributes}>
        <${Icon} name="chevron" />
        <${Icon} name=${icon} />
        <span class="ellipsis">${name}</span>
        <small class="ellipsis">${note}</small>
      </button>
      ${action}
    </div>
  `;
}

/** @param {RowProps & { opens?: boolean, children: ComponentChildren }} props The branch opens when `opens` turns true. */
function Branch({ opens, children, ...row }) {
  const [isOpen, setOpen] = useState(false);
  useLayoutEffect(() => {
    if (opens) setOpen(true);
  }, [opens]);
  return html`
    <${TreeRow} ...${row} aria-expanded=${isOpen} onClick=${() => setOpen(!isOpen)} />
    ${isOpen && html`<div class="branch" role="group" aria-label=${row.name}>${children}</div>`}
  `;
}

/** @param {{ scope: TreeScope, table: TableDefinition }} props */
function ChildTables({ scope, table }) {
  const [search, setSearch] = useState("");
  const [limit, setLimit] = useState(PAGE_SIZE);
  const sql = buildChildrenQuery(table, search, limit + 1);
  const { value, error } = useLoaded(
    (signal) => fetchRows({ sql, database: scope.database }, signal),
    [sql, scope.revision],
  );
  const children = value?.[0] ?? [];
  const rows = children.slice(0, limit).map(({ tbname, ...tags }) => {
    const name = String(tbname);
    const note = Object.values(tags)
      .map((tag) => tag ?? "NULL")
      .join(", ");
    return html`
      <${TreeRow}
        icon="table"
        name=${name}
        note=${note}
        title="${name} (${note})"
        onClick=${() => previewRows(scope, name, quoteIdentifier(name))}
      />
    `;
  });
  return html`
    <${SearchField} label="Search by name or tag" value=${search} onInput=${setSearch} />
    <${ErrorMessage} error=${error} />
    ${rows.length > 0 || error ? rows : html`<p class="tree-note">${value ? "No child tables" : "Loading…"}</p>`}
    ${
      children.length > limit &&
      html`<${TreeRow} icon="plus" name="Show more" onClick=${() => setLimit(limit + PAGE_SIZE)} />`
    }
  `;
}

/** @param {{ scope: TreeScope, table: TableDefinition, field: TableField }} props */
function FieldRow({ scope, table, field }) {
  const { name, type, isTag } = field;
  const time = isNumeric(field) && !isTag && table.fields.find(isTime);
  const icon = isTag ? "tag" : isTime(field) ? "clock" : isNumeric(field) ? "number" : "text";
  const activate = () => {
    if (!time) return scope.onInsert(quoteIdentifier(name));
    // Generated names of child tables say little, so the first tags label the series too.
    const tags = table.fields.filter((other) => other.isTag && canSplitSeries(other)).slice(0, 2);
    const labels = table.kind === "super table" ? [...tags, { name: "tbname", type: "text" }] : [];
    scope.onChart({
      name,
      database: scope.database,
      overview: { source: table.sqlName, columns: [time, ...labels, field] },
    });
  };
  const title = time ? `Chart ${name}` : `Insert ${name} in the editor`;
  return html`<${TreeRow}
    icon=${icon}
    name=${name}
    note=${isTag ? `${type} tag` : type}
    title=${title}
    onClick=${activate}
  />`;
}

/** @param {{ scope: TreeScope, table: TableDefinition }} props */
function TableBranch({ scope, table }) {
  const { name, sqlName, kind, fields } = table;
  const [showsDetails, setShowsDetails] = useState(false);
  const note = kind === "hypertable" ? kind : undefined;
  const action = html`<${Button}
      icon="info"
      label="Show details of ${name}"
      onClick=${() => setShowsDetails(true)}
    /><${Button} icon="play" label="Show rows of ${name}" onClick=${() => previewRows(scope, name, sqlName)} />`;
  return html`
    ${showsDetails && html`<${TableDetails} ...${scope} table=${table} onClose=${() => setShowsDetails(false)} />`}
    <${Branch} icon=${TABLE_ICONS[kind]} name=${name} note=${note} title="${name} (${kind})" action=${action}>
      ${fields.map((field) => html`<${FieldRow} scope=${scope} table=${table} field=${field} />`)}
      ${
        kind === "super table" &&
        html`<${Branch} icon="table" name="Child tables"><${ChildTables} scope=${scope} table=${table} /><//>`
      }
    <//>
  `;
}

/** @param {{ scope: TreeScope, filter: string }} props */
function Tables({ scope, filter }) {
  const [limit, setLimit] = useState(PAGE_SIZE);
  const { value, error } = useLoaded((signal) => fetchCatalog(scope.database, signal), [scope.revision]);
  if (error) return html`<${ErrorMessage} error=${error} />`;
  const tables = value?.tables.filter(({ name }) => name.toLowerCase().includes(filter.toLowerCase()));
  if (!tables?.length) return html`<p class="tree-note">${tables ? "No tables" : "Loading…"}</p>`;
  return html`
    ${tables
      .slice(0, limit)
      .map((table) => html`<${TableBranch} key=${table.sqlName} scope=${scope} table=${table} />`)}
    ${
      tables.length > limit &&
      html`<${TreeRow} icon="plus" name="Show more" onClick=${() => setLimit(limit + PAGE_SIZE)} />`
    }
  `;
}

/** @param {KeyboardEvent & { target: HTMLElement, currentTarget: HTMLElement }} event */
function navigateTree(event) {
  const { key, target } = event;
  const items = /** @type {HTMLElement[]} */ ([...event.currentTarget.querySelectorAll(".tree-item")]);
  const index = items.indexOf(target);
  if (index < 0 || !key.startsWith("Arrow")) return;
  event.preventDefault();
  if (key === "ArrowDown") items[index + 1]?.focus();
  else if (key === "ArrowUp") items[index - 1]?.focus();
  else if (target.ariaExpanded === String(key === "ArrowLeft")) target.click();
  else if (key === "ArrowLeft") target.closest(".branch")?.previousElementSibling?.querySelector("button")?.focus();
}

/**
 * @param {object} props
 * @param {{ value?: string[], error?: import("../lib/api.js").ApiError }} props.databases
 * @param {TreeScope} props.scope The scope of the editor's database.
 * @param {() => void} props.onRefresh
 */
export function SchemaTree({ databases, scope, onRefresh }) {
  const [filter, setFilter] = useState("");
  const branches = databases.value?.map(
    (database) => html`
      <${Branch}
        key=${database}
        icon="database"
        name=${database}
        aria-current=${database === scope.database}
        opens=${database === scope.database || filter !== ""}
      >
        <${Tables} scope=${{ ...scope, database }} filter=${filter} />
      <//>
    `,
  );
  return html`
    <div class="toolbar">
      <${SearchField} label="Filter tables" value=${filter} onInput=${setFilter} />
      <${Button} icon="refresh" label="Reload the schema" onClick=${onRefresh} />
    </div>
    <div class="tree" onKeyDown=${navigateTree}>
      <${ErrorMessage} error=${databases.error} />
      ${branches}
    </div>
  `;
}
