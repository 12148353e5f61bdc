// The SQL editor, which wraps CodeMirror.

import {
  Decoration,
  EditorState,
  EditorView,
  acceptCompletion,
  bracketMatching,
  closeBrackets,
  closeBracketsKeymap,
  closeCompletion,
  defaultKeymap,
  highlightActiveLineGutter,
  history,
  historyKeymap,
  html,
  keymap,
  lineNumbers,
  moveCompletionSelection,
  placeholder,
  searchKeymap,
  setDiagnostics,
  useLayoutEffect,
  useRef,
} from "../vendor/bundle.js";
import { useLatest } from "../lib/hooks.js";
import { findStatement } from "../lib/sql.js";
import { createSqlSupport } from "./language.js";

/**
 * @typedef {object} EditorProps
 * @property {{ current: EditorView | null }} handle Receives the CodeMirror view.
 * @property {import("./tabs.js").Tab} tab
 * @property {import("./catalog.js").Catalog} [catalog]
 * @property {import("./runs.js").Run} [run]
 * @property {number} height
 * @property {(sql: string) => void} onChange
 * @property {(mode: import("./runs.js").RunMode) => void} onRun
 */

const BORDER = "1px solid var(--border)";
const theme = EditorView.theme({
  "&": { height: "100%", fontSize: "13.5px" },
  "&.cm-focused": { outline: "none" },
  ".cm-scroller": { fontFamily: "var(--mono)", lineHeight: "1.65" },
  ".cm-content": { padding: "10px 0", caretColor: "var(--text)" },
  ".current-statement": { background: "color-mix(in srgb, var(--accent) 9%, transparent)" },
  ".cm-placeholder": { color: "var(--muted)" },
  ".cm-gutters": { background: "var(--surface)", color: "var(--muted)", border: "none" },
  ".cm-lineNumbers .cm-gutterElement": { minWidth: "42px", paddingRight: "10px" },
  ".cm-activeLineGutter": { background: "none", color: "var(--text)" },
  ".cm-tooltip": { background: "var(--surface)", border: BORDER, borderRadius: "6px", boxShadow: "var(--shadow)" },
  ".cm-tooltip.cm-tooltip-autocomplete > ul": { fontFamily: "var(--mono)", maxHeight: "16em", padding: "4px" },
  ".cm-tooltip.cm-tooltip-autocomplete > ul > li": { padding: "4px 8px", borderRadius: "4px" },
  ".cm-tooltip-autocomplete ul li[aria-selected]": { background: "var(--selected)", color: "inherit" },
  ".cm-completionMatchedText": { textDecoration: "none", color: "var(--accent)", fontWeight: "bold" },
  ".cm-completionDetail": { color: "var(--muted)", fontStyle: "normal", marginLeft: "1em" },
  ".cm-lintRange-error": { backgroundColor: "color-mix(in srgb, var(--bad) 16%, transparent)" },
  ".cm-panels": { background: "var(--background)", color: "inherit", borderColor: "var(--border)", zIndex: "1" },
  ".cm-textfield, .cm-button": { background: "var(--surface)", border: BORDER, borderRadius: "4px", fontSize: "12px" },
});

/**
 * Tints the statement that Run would choose, if there are others.
 * @type {(state: EditorState, escapes?: boolean) => import("@codemirror/view").DecorationSet}
 */
const markStatement = ({ doc, selection }, escapes) => {
  const range =
    selection.main.empty && doc.length < 100_000 && findStatement(doc.toString(), selection.main.head, escapes);
  if (!range || !doc.toString().trimEnd().slice(0, -1).includes(";")) return Decoration.none;
  return Decoration.set(Decoration.mark({ class: "current-statement" }).range(range.from, range.to));
};

/** @param {{ current: EditorProps }} props */
function createState(props) {
  /** @type {(key: string, mode: import("./runs.js").RunMode) => import("@codemirror/view").KeyBinding} */
  const bindRun = (key, mode) => ({
    key,
    run: (view) => {
      closeCompletion(view);
      props.current.onRun(mode);
      return true;
    },
  });
  const extensions = [
    keymap.of([
      bindRun("Mod-Enter", "statement"),
      bindRun("Mod-Shift-Enter", "script"),
      {
        key: "Tab",
        run: (view) => acceptCompletion(view) || (moveCompletionSelection(true)(view) && acceptCompletion(view)),
      },
    ]),
    keymap.of([...closeBracketsKeymap, ...defaultKeymap, ...historyKeymap, ...searchKeymap]),
    [theme, lineNumbers(), highlightActiveLineGutter(), history(), bracketMatching(), closeBrackets()],
    // Wrapping also keeps a link from hiding a statement beyond the right edge.
    EditorView.lineWrapping,
    EditorView.decorations.compute(["doc", "selection"], (state) =>
      markStatement(state, props.current.catalog?.backslashEscapes),
    ),
    placeholder("Write SQL here, or choose a table in the schema."),
    createSqlSupport(() => props.current.catalog),
    EditorView.contentAttributes.of({ "aria-label": "SQL" }),
    EditorView.updateListener.of(({ docChanged, state }) => docChanged && props.current.onChange(state.doc.toString())),
  ];
  return EditorState.create({ doc: props.current.tab.sql, extensions });
}

/**
 * Underlines the word at the position of a run's error, unless the statement has been edited since.
 * @param {EditorView} view
 * @param {EditorProps["run"]} run
 */
function markError(view, run) {
  /** @type {import("@codemirror/lint").Diagnostic[]} */
  const marks = [];
  const error = run?.outcome?.error;
  if (run && error?.position) {
    const { text, offset } = run.source;
    // The server counts characters, and JavaScript counts UTF-16 code units.
    const before = [...run.request.sql].slice(0, error.position - 1).join("").length;
    const prefix = run.request.sql.length - text.length;
    const start = Math.max(0, Math.min(before - prefix, text.length - 1));
    const length = /^(?:[\p{L}\d_.]+|(["'`]).*?\1|.)/su.exec(text.slice(start))?.[0].length ?? 0;
    if (view.state.sliceDoc(offset, offset + text.length) === text) {
      marks.push({ from: offset + start, to: offset + start + length, severity: "error", message: error.message });
    }
  }
  view.dispatch(setDiagnostics(view.state, marks));
}

/** @param {EditorProps} props */
export function Editor(props) {
  const { handle, tab, run, height } = props;
  const latest = useLatest(props);
  const host = useRef(/** @type {HTMLElement | null} */ (null));
  // Each tab keeps its cursor and its undo history.
  const states = useRef(/** @type {Map<string, EditorState>} */ (new Map()));

  useLayoutEffect(() => {
    // Outside a shadow root, CodeMirror adds style elements, which the content security policy forbids.
    const root = host.current?.shadowRoot ?? host.current?.attachShadow({ mode: "open" });
    const view = new EditorView({ root, parent: root, state: states.current.get(tab.id) ?? createState(latest) });
    handle.current = view;
    view.focus();
    return () => {
      states.current.set(tab.id, view.state);
      view.destroy();
    };
  }, [tab.id]);

  useLayoutEffect(() => {
    const view = handle.current;
    if (!view) return;
    // Another window may have changed the tab.
    if (view.state.doc.toString() !== tab.sql) view.setState(createState(latest));
    markError(view, run);
  }, [tab.id, tab.sql, run?.outcome?.error]);

  return html`<div class="editor" ref=${host} style=${{ height: `${height}px` }} />`;
}
