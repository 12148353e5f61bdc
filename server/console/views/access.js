// The access view: users, grants and the audit log.

import { html } from "../vendor/bundle.js";
import { loadLogin, post } from "../lib/api.js";
import { useLoaded, usePolling } from "../lib/hooks.js";
import { ErrorMessage } from "../ui/controls.js";
import { Card, Page, Table, TableCard, renderState } from "../ui/panels.js";
import { RISK_COLUMNS } from "./data-loss.js";

const STATEMENTS = {
  users: "SELECT * FROM pg_catalog.pg_roles WHERE rolname !~ '^(pg|marigraph)_' ORDER BY rolname",
  risks: "SELECT * FROM information_schema.ins_risks WHERE kind = 'user'",
  grants: "SELECT * FROM information_schema.ins_user_privileges ORDER BY user_name, db_name, table_name",
};

const formatFlag = (/** @type {string} */ flag) => (flag === "t" ? "Yes" : "No");

/** @type {Record<string, import("../ui/panels.js").TableColumn[]>} */
const COLUMNS = {
  users: [
    { title: "Name", field: "rolname", kind: "wide" },
    { title: "Login", field: "rolcanlogin", render: formatFlag },
    { title: "Superuser", field: "rolsuper", render: formatFlag },
    { title: "Creates databases", field: "rolcreatedb", render: formatFlag },
    { title: "Creates roles", field: "rolcreaterole", render: formatFlag },
    { title: "Valid until", field: "rolvaliduntil" },
  ],
  grants: [
    { title: "Grantee", field: "user_name" },
    { title: "Privilege", field: "privilege" },
    { title: "Database", field: "db_name" },
    { title: "Table", field: "table_name" },
    { title: "Condition", field: "condition", kind: "wide" },
  ],
  audit: [
    { title: "Time in UTC", field: "time" },
    { title: "User", field: "user" },
    { title: "Address", field: "address" },
    { title: "Action", field: "action" },
    { title: "Objects", field: "objects", kind: "wide", render: (names) => [names].flat().join(", ") },
    { title: "Count", field: "count", kind: "number" },
    { title: "Error", field: "sqlstate", render: (code) => (code === "00000" ? "–" : renderState("error", code)) },
  ],
};

/** @param {{ revision: unknown }} props */
function AuditCard({ revision }) {
  const { value, error } = useLoaded(async (signal) => (await post("api/audit", {}, signal)).json(), [revision]);
  return html`
    <${Card} title="Latest audit records of this dnode">
      <${ErrorMessage} error=${error} />
      ${value && html`<${Table} columns=${COLUMNS.audit} rows=${value} empty="There are no records." />`}
    <//>
  `;
}

/** @param {import("../app.js").ViewProps} props */
export function AccessView({ timezone }) {
  const polling = usePolling(STATEMENTS, timezone);
  const { users, risks, grants } = polling.queries;
  return html`
    <${Page} title="Access" subtitle="Who may do what, and who has done what." polling=${polling}>
      <${TableCard} title="Users and roles" query=${users} columns=${COLUMNS.users} empty="There are no users." />
      <${TableCard}
        title="Risks"
        query=${risks}
        columns=${RISK_COLUMNS}
        empty="Every user has a password, and none may read and change all data."
      />
      <${TableCard} title="Grants" query=${grants} columns=${COLUMNS.grants} empty="There are no grants." />
      ${loadLogin()?.is_superuser && html`<${AuditCard} revision=${grants} />`}
    <//>
  `;
}
