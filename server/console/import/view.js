// The import view: choose a file, check the server's proposal, and upload.

import { html, useEffect, useLayoutEffect, useRef, useState } from "../vendor/bundle.js";
import { ApiError } from "../lib/api.js";
import { formatBytes } from "../lib/format.js";
import { useEvent, useLoaded } from "../lib/hooks.js";
import { LAST_DATABASE_KEY, fetchDatabases } from "../query/catalog.js";
import { Button, EmptyState, ErrorMessage, Message, withValue } from "../ui/controls.js";
import { Icon } from "../ui/icons.js";
import { Card, Page } from "../ui/panels.js";
import { Outcome, Preview } from "./report.js";
import { detectFormat, importFile } from "./requests.js";
import { SettingsCard } from "./settings.js";

/** @import { ImportJob, ImportReport, ImportSettings } from "./requests.js" */
/** @typedef {ReturnType<typeof useUpload>} Upload */

const TYPING_PAUSE_MS = 350;
/** The SQLSTATE for rows of the file that replace each other. */
const CARDINALITY_VIOLATION = "21000";

/** @param {File} file */
function proposeTableName(file) {
  const words = file.name
    .toLowerCase()
    .replace(/(\.\w+)?(\.gz)?$/, "")
    .match(/[\p{L}\d]+/gu);
  return (words?.join("_") ?? "data").replace(/^(?=\d)/, "t_").slice(0, 60);
}

/**
 * Holds the user's version of a proposed statement, which applies as long as the same statement is proposed.
 * @param {string} proposed
 * @returns {[string, (text: string) => void]}
 */
function useEditable(proposed) {
  const [edit, setEdit] = useState({ proposed, text: proposed });
  return [edit.proposed === proposed ? edit.text : proposed, (text) => setEdit({ proposed, text })];
}

function useUpload() {
  const [state, setState] = useState(
    /** @type {{ fraction?: number, report?: ImportReport, error?: ApiError }} */ ({}),
  );
  const controller = useRef(new AbortController());
  const isRunning = state.fraction !== undefined;
  const cancel = () => controller.current.abort();
  useEffect(() => cancel, []);
  useEvent("beforeunload", (event) => isRunning && event.preventDefault());
  const start = (/** @type {ImportJob} */ job) => {
    controller.current = new AbortController();
    setState({ fraction: 0 });
    importFile(job, (fraction) => setState({ fraction }), controller.current.signal).then(
      (report) => setState({ report }),
      (thrown) => setState({ error: ApiError.from(thrown) }),
    );
  };
  return { ...state, isRunning, start, cancel, reset: () => setState({}) };
}

/** @param {{ file?: File, isDisabled: boolean, onChoose: (file: File) => void }} props */
function DropZone({ file, isDisabled, onChoose }) {
  const input = useRef(/** @type {HTMLInputElement | null} */ (null));
  const [isDragging, setDragging] = useState(false);
  const [hasSeveral, setHasSeveral] = useState(false);
  const handleDrag = (/** @type {DragEvent} */ event) => {
    event.preventDefault();
    setDragging(event.type === "dragover" && !isDisabled);
    const files = event.type === "drop" && !isDisabled ? (event.dataTransfer?.files ?? []) : [];
    setHasSeveral(files.length > 1);
    if (files.length === 1) onChoose(files[0]);
  };
  const takeFile = (/** @type {{ target: HTMLInputElement }} */ { target }) => {
    if (target.files?.length) onChoose(target.files[0]);
    setHasSeveral(false);
    // Choosing the same file again must count as a change.
    target.value = "";
  };
  const browse = () => input.current?.click();
  const content = file
    ? html`
        <${Icon} name="table" />
        <strong class="ellipsis">${file.name}</strong>
        <span class="muted grow">${formatBytes(file.size)}</span>
        <${Button} disabled=${isDisabled} onClick=${browse}>Choose another file<//>
      `
    : html`
        <${EmptyState} icon="import" title="Drop a CSV file here">
          The separator, encoding, header and types are detected. The file may be compressed with gzip.
          <br />
          <br />
          <${Button} kind="primary" onClick=${browse}>Choose a file<//>
        <//>
      `;
  return html`
    <div
      class="drop-zone ${file ? "row" : ""} ${isDragging ? "dragging" : ""}"
      onDragOver=${handleDrag}
      onDragLeave=${handleDrag}
      onDrop=${handleDrag}
    >
      <input ref=${input} type="file" hidden onChange=${takeFile} />
      ${content}
    </div>
    ${hasSeveral && html`<${Message} tone="warning">Drop one file at a time.<//>`}
  `;
}

/** @param {{ upload: Upload, job: ImportJob, obstacle: string }} props */
function UploadControls({ upload, job, obstacle }) {
  const { fraction, error } = upload;
  if (fraction !== undefined) {
    return html`
      <div class="row">
        <progress aria-label="Upload" value=${String(fraction)} />
        <span>
          ${fraction < 1 ? `${Math.floor(fraction * 100)}% of ${formatBytes(job.file.size)}` : "Writing the rows…"}
        </span>
        <${Button} disabled=${fraction === 1} onClick=${upload.cancel}>Cancel<//>
      </div>
    `;
  }
  const replaceRows = () => upload.start({ ...job, options: { ...job.options, duplicates: "replace" } });
  return html`
    <${ErrorMessage} error=${error} />
    <div class="row wrap">
      <${Button} kind="primary" icon="import" disabled=${obstacle !== ""} onClick=${() => upload.start(job)}>Import<//>
      ${
        error?.code === CARDINALITY_VIOLATION &&
        html`<${Button} onClick=${replaceRows}>Import, and keep the last row of each key<//>`
      }
      <span class="muted" role="status">${obstacle}</span>
    </div>
  `;
}

/**
 * Returns the reason why the import cannot start, or empty text.
 * @param {{ value?: import("./requests.js").Proposal & ImportReport, isLoading?: boolean }} detection
 * @param {ImportSettings} settings
 */
function findObstacle({ value: proposal, isLoading }, settings) {
  if (isLoading) return "Examining the file…";
  if (!proposal) return "Change the settings, or choose another file.";
  if (proposal.questions.length > 0) return "Answer the question first.";
  return proposal.rejected_count > Number(settings.options.max_errors ?? 0)
    ? "Correct the file, or raise “Bad lines to skip”."
    : "";
}

/** @param {{ file: File, databases?: string[], upload: Upload, timezone: string }} props */
function ImportSteps({ file, databases, upload, timezone }) {
  const database =
    [sessionStorage.getItem(LAST_DATABASE_KEY), ...(databases ?? [])].find((name) => name && name !== "postgres") ??
    "imports";
  const [settings, setSettings] = useState(
    /** @type {ImportSettings} */ ({
      database,
      table: proposeTableName(file),
      options: { default_timezone: timezone },
    }),
  );
  const detection = useLoaded(
    async (signal) => {
      await new Promise((resolve) => setTimeout(resolve, TYPING_PAUSE_MS));
      return detectFormat(file, settings, signal);
    },
    [settings],
  );
  const proposal = detection.value;
  const [create, setCreate] = useEditable(proposal?.create ?? "");
  const [copy, setCopy] = useEditable(proposal?.copy ?? "");
  useLayoutEffect(upload.reset, [settings]);
  useLayoutEffect(() => sessionStorage.setItem(LAST_DATABASE_KEY, settings.database), [settings.database]);
  if (upload.report) return html`<${Outcome} report=${upload.report} copy=${copy} />`;

  /** @type {(option: string, value: string) => void} */
  const answer = (option, value) => {
    const chosen = option === "accept" ? value.split(",") : value;
    setSettings({ ...settings, options: { ...settings.options, [option]: chosen } });
  };
  const job = { file, create, copy, sources: proposal?.sources, options: settings.options };
  const statements = html`
    <${Card} title="Statements" actions=${html`<span class="muted">You can edit them.</span>`}>
      <div class="card-body">
        ${
          proposal?.create
            ? html`
                <textarea
                  aria-label="CREATE statement"
                  rows="6"
                  spellcheck=${false}
                  value=${create}
                  onInput=${withValue(setCreate)}
                />
              `
            : html`<p>The table exists. The rows will be added to it.</p>`
        }
        <textarea aria-label="COPY statement" spellcheck=${false} value=${copy} onInput=${withValue(setCopy)} />
      </div>
    <//>
  `;
  return html`
    <fieldset class="import-steps" disabled=${upload.isRunning}>
      <${SettingsCard} settings=${settings} databases=${databases} onChange=${setSettings} />
      <${ErrorMessage} error=${detection.error} />
      ${proposal && html`<${Preview} proposal=${proposal} onAnswer=${answer} />`}${proposal?.copy && statements}
    </fieldset>
    <div class="import-actions">
      <${UploadControls} upload=${upload} job=${job} obstacle=${findObstacle(detection, settings)} />
    </div>
  `;
}

/** @param {import("../app.js").ViewProps} props */
export function ImportView({ isVisible, timezone }) {
  const [file, setFile] = useState(/** @type {File | undefined} */ (undefined));
  const upload = useUpload();
  const databases = useLoaded(fetchDatabases, [isVisible]).value;
  return html`
    <${Page}
      title="Import"
      subtitle="Load a CSV file into a new or existing table. Nothing is written until you have seen the preview."
    >
      <${DropZone} file=${file} isDisabled=${upload.isRunning} onChoose=${setFile} />
      ${file && html`<${ImportSteps} key=${file} file=${file} databases=${databases} upload=${upload} timezone=${timezone} />`}
    <//>
  `;
}
