// The layout of the query view: schema tree, tabs, editor and results.

import { html, useState } from "../vendor/bundle.js";
import { buildQueryLink, copyText, showToast } from "../lib/browser.js";
import { useEvent, useStored } from "../lib/hooks.js";
import { mayContainPassword } from "../lib/sql.js";
import { Button, Select, Splitter } from "../ui/controls.js";
import { Icon } from "../ui/icons.js";
import { Editor } from "./editor.js";
import { HistoryDialog } from "./history.js";
import { Results } from "./results.js";
import { TabBar } from "./tabs.js";
import { SchemaTree } from "./tree.js";
import { useWorkspace } from "./workspace.js";

const MODIFIER = navigator.userAgent.includes("Mac") ? "⌘" : "Ctrl";
/** In a narrow window, the schema tree covers the editor. The style sheets use the same width. */
const narrowWindow = matchMedia("(max-width: 800px)");

/** @param {import("./workspace.js").Workspace} workspace */
function Toolbar({ tabs, history, runs, run, schema, runEditorText }) {
  const [showsHistory, setShowsHistory] = useState(false);
  const { id, sql, database } = tabs.active;
  const hasPassword = mayContainPassword(sql);
  const copyLink = () =>
    hasPassword
      ? showToast("SQL that may contain a password is not put in a link.")
      : copyText(buildQueryLink(sql, database));
  const chooseDatabase = (/** @type {string} */ name) => tabs.update({ database: name });
  return html`
    <div class="toolbar">
      <${Button}
        kind="primary"
        icon="play"
        title="Run the selection, or the statement at the cursor"
        onClick=${() => runEditorText("statement")}
      >
        Run
        <kbd class="wide-only" aria-hidden="true">${MODIFIER}+Enter</kbd>
      <//>
      <${Button} title="${MODIFIER}+Shift+Enter" onClick=${() => runEditorText("script")}>Run all<//>
      <${Button} icon="plan" title="Run the query and show its plan" onClick=${() => runEditorText("explain")}>
        Explain
      <//>
      <${Button} icon="stop" disabled=${!run?.isRunning} onClick=${() => runs.cancel(id)}>Cancel<//>
      <span class="row database-choice">
        <${Icon} name="database" />
        <${Select}
          label="Database"
          value=${database}
          options=${schema.databases.value ?? []}
          onChange=${chooseDatabase}
        />
      </span>
      <span class="grow">
        ${hasPassword && html`<span class="badge warning">Not saved: may contain a password</span>`}
      </span>
      <${Button} kind="quiet" icon="clock" onClick=${() => setShowsHistory(true)}>History<//>
      <${Button} kind="quiet" icon="link" onClick=${copyLink}>Copy link<//>
      ${
        showsHistory &&
        html`<${HistoryDialog} history=${history} onOpen=${tabs.open} onClose=${() => setShowsHistory(false)} />`
      }
    </div>
  `;
}

/** @param {import("../app.js").ViewProps} props */
export function QueryView(props) {
  const workspace = useWorkspace(props);
  const { tabs, runs, run, schema, editor } = workspace;
  const tab = tabs.active;
  const [showsSchema, setShowsSchema] = useState(!narrowWindow.matches);
  const [schemaWidth, setSchemaWidth] = useStored("schema-width", 272);
  const [editorHeight, setEditorHeight] = useStored("editor-height", 190);
  useEvent("change", () => setShowsSchema(!narrowWindow.matches), narrowWindow);

  const leaveSchema = () => {
    if (narrowWindow.matches) setShowsSchema(false);
    editor.current?.focus();
  };
  const leaveOnEscape = (/** @type {KeyboardEvent} */ event) => event.key === "Escape" && leaveSchema();
  /** @type {import("./tree.js").TreeScope} */
  const scope = {
    database: tab.database,
    revision: schema.revision,
    onInsert: workspace.insertText,
    timezone: props.timezone,
    onChart: (fields) => {
      leaveSchema();
      workspace.openOverview(fields);
    },
    onQuery: (fields) => {
      leaveSchema();
      workspace.runInNewTab(fields);
    },
  };
  const changeSql = (/** @type {string} */ sql) => tabs.update({ sql, overview: undefined });
  const repeatRun = (changes = {}) => runs.repeat(tab.id, { ...changes, timezone: props.timezone });

  return html`
    <div class="query-view">
      <aside
        aria-label="Schema"
        hidden=${!showsSchema}
        style=${{ width: `${schemaWidth}px` }}
        onKeyDown=${leaveOnEscape}
      >
        <${SchemaTree} databases=${schema.databases} scope=${scope} onRefresh=${schema.reload} />
      </aside>
      ${
        showsSchema &&
        html`<${Splitter} label="Schema width" isVertical size=${schemaWidth} onResize=${setSchemaWidth} />`
      }
      <div class="pane">
        <${TabBar} tabs=${tabs} onCloseTab=${workspace.closeTab} onToggleSchema=${() => setShowsSchema(!showsSchema)} />
        <${Toolbar} ...${workspace} />
        <${Editor}
          handle=${editor}
          tab=${tab}
          catalog=${schema.catalog}
          run=${run}
          height=${editorHeight}
          onChange=${changeSql}
          onRun=${workspace.runEditorText}
        />
        <${Splitter} label="Editor height" size=${editorHeight} onResize=${setEditorHeight} />
        <${Results}
          key=${tab.id}
          tabs=${tabs}
          run=${run}
          theme=${props.theme}
          isVisible=${props.isVisible}
          onRepeat=${repeatRun}
          workspace=${workspace}
        />
      </div>
    </div>
  `;
}
