// The state and the commands of the query view.

import { useEffect, useRef, useState } from "../vendor/bundle.js";
import { showToast } from "../lib/browser.js";
import { useLoaded } from "../lib/hooks.js";
import { findStatement, parseUse, splitStatements } from "../lib/sql.js";
import { LAST_DATABASE_KEY, fetchCatalog, fetchDatabases } from "./catalog.js";
import { SAMPLE_DATA, SAMPLE_TABS } from "./examples.js";
import { buildOverviewQuery } from "./overview.js";
import { useHistory } from "./history.js";
import { useRuns } from "./runs.js";
import { useTabs } from "./tabs.js";

/** @import { Tab } from "./tabs.js" */
/** @typedef {ReturnType<typeof useWorkspace>} Workspace */

/**
 * Loads the databases and the current one's tables, again after DDL and whenever the user returns to the view.
 * @param {import("./tabs.js").Tabs} tabs
 * @param {boolean} isVisible
 */
function useSchema(tabs, isVisible) {
  const { database } = tabs.active;
  const [revision, setRevision] = useState(0);
  const catalogIndex = useRef(-1);
  const reload = () => setRevision((previous) => previous + 1);
  const databases = useLoaded(fetchDatabases, [revision]);
  const exists = databases.value?.includes(database);
  const catalog = useLoaded(
    async (signal) => (exists ? fetchCatalog(database, signal) : undefined),
    [database, exists, revision],
  );

  useEffect(() => (isVisible ? undefined : reload), [isVisible]);
  useEffect(() => {
    if (database || !databases.value) return;
    tabs.update({ database: databases.value.find((name) => name !== "postgres") ?? "postgres" });
  }, [database, databases.value]);

  const reloadIfChanged = (/** @type {import("../lib/api.js").Outcome} */ outcome) => {
    // Child tables are not in the catalog, so creating one leaves its index unchanged.
    const hasDdl = outcome.results.some(({ tag }) => /^(CREATE|ALTER|DROP)/.test(tag));
    const index = outcome.catalogIndex ?? catalogIndex.current;
    if (hasDdl || index !== catalogIndex.current) reload();
    catalogIndex.current = index;
  };
  return { databases, catalog: catalog.value, revision, reload, reloadIfChanged };
}

/** @param {import("../app.js").ViewProps} props */
export function useWorkspace({ user, timezone, isVisible }) {
  const tabs = useTabs(user);
  const history = useHistory(user);
  const runs = useRuns();
  const schema = useSchema(tabs, isVisible);
  const editor = useRef(/** @type {import("@codemirror/view").EditorView | null} */ (null));
  const { id, sql, database } = tabs.active;
  const run = runs.byTab[id];
  useEffect(() => sessionStorage.setItem(LAST_DATABASE_KEY, database), [database]);

  const runEditorText = async (/** @type {import("./runs.js").RunMode} */ mode) => {
    if (run?.isRunning && !run.outcome) return showToast("This tab is still running a statement.");
    const escapes = schema.catalog?.backslashEscapes;
    const selection = editor.current?.state.selection.main;
    const chosen = selection?.empty ? findStatement(sql, selection.head, escapes) : selection;
    const { from, to } = mode === "script" || !chosen ? { from: 0, to: sql.length } : chosen;
    const text = sql.slice(from, to);
    const statements = splitStatements(text, escapes).map((range) => text.slice(range.from, range.to));
    if (statements.length === 0) return showToast("There is no statement to run.");
    if (mode === "explain" && statements.length > 1) return showToast("Select a single statement to explain.");

    // The chart of one statement seldom suits another. A script and its statement count as the same.
    const trim = (/** @type {string} */ statement) => statement.trim().replace(/;$/, "");
    const previous = run?.source.text ?? text;
    if (!previous.includes(trim(text)) && !text.includes(trim(previous))) tabs.update({ showsChart: false });

    history.add(text, database);
    const script =
      mode === "explain" ? { sql: `EXPLAIN (ANALYZE, FORMAT JSON) ${text}`, read_only: true } : { sql: text };
    const request = { ...script, database: database || undefined, timezone };
    const outcome = await runs.start(id, { request, source: { text, offset: from } });
    schema.reloadIfChanged(outcome);
    // The session has ended, so the tab has to remember a USE.
    const used = statements.slice(0, outcome.results.length).map(parseUse).findLast(Boolean);
    if (used) tabs.update({ database: used }, id);
  };

  const runInNewTab = (/** @type {Partial<Tab>} */ fields) => {
    const tab = tabs.open(fields);
    const request = { sql: tab.sql, database: tab.database, timezone, read_only: true };
    runs.start(tab.id, { request, source: { text: tab.sql, offset: 0 } });
  };

  const openOverview = (/** @type {Pick<Required<Tab>, "name" | "database" | "overview">} */ fields) =>
    buildOverviewQuery(fields.overview, { database: fields.database, timezone }).then(
      (text) => runInNewTab({ ...fields, sql: text, showsChart: true }),
      (error) => showToast(error.message),
    );

  const loadSample = async () => {
    const outcome = await runs.start(id, { request: { sql: SAMPLE_DATA }, source: { text: SAMPLE_DATA, offset: 0 } });
    schema.reload();
    if (!outcome.error) SAMPLE_TABS.forEach(runInNewTab);
  };

  const insertText = (/** @type {string} */ text) => {
    editor.current?.dispatch(editor.current.state.replaceSelection(text));
    editor.current?.focus();
  };

  const closeTab = (/** @type {Tab} */ tab) => {
    history.add(tab.sql, tab.database);
    runs.discard(tab.id);
    tabs.close(tab);
  };

  return {
    tabs,
    history,
    runs,
    run,
    schema,
    editor,
    runEditorText,
    runInNewTab,
    openOverview,
    loadSample,
    insertText,
    closeTab,
  };
}
