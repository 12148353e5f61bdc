// The form for the target of an import, and for options that override detection.

import { html, useState } from "../vendor/bundle.js";
import { Button, Select, withValue } from "../ui/controls.js";
import { Card } from "../ui/panels.js";

/** @import { ImportOptions, ImportSettings } from "./requests.js" */
/**
 * @typedef {object} OptionField
 * @property {string} option
 * @property {string} label
 * @property {Record<string, string>} [choices] The only values, with their texts.
 * @property {string[]} [suggestions]
 * @property {string} [placeholder]
 * @property {(text: string) => ImportOptions[string]} [parse]
 */

const parseNames = (/** @type {string} */ text) =>
  text
    .split(",")
    .map((name) => name.trim())
    .filter(Boolean);
/** Passes on anything but a count as it is, so that the server rejects it. */
const parseCount = (/** @type {string} */ text) => (/^\d+$/.test(text) ? Number(text) : text);

/** @type {OptionField[]} */
const MAIN_FIELDS = [
  {
    option: "timezone",
    label: "Time zone of the file",
    placeholder: "As in the top bar",
    suggestions: Intl.supportedValuesOf("timeZone"),
  },
  { option: "max_errors", label: "Bad lines to skip", placeholder: "0", parse: parseCount },
];

/** @type {OptionField[]} */
const MORE_FIELDS = [
  {
    option: "delimiter",
    label: "Separator",
    choices: { ",": "Comma", ";": "Semicolon", "\t": "Tab", "|": "Bar", spaces: "Spaces" },
  },
  { option: "comment", label: "Comment mark", placeholder: "None" },
  { option: "null", label: "Words for NULL", placeholder: "a, b", parse: parseNames },
  { option: "unit", label: "Units to remove", placeholder: "%, kWh", parse: parseNames },
  { option: "constant", label: "Added tags", placeholder: "site=north", parse: parseNames },
  { option: "time_parts", label: "Parts of the time", placeholder: "year, month, day", parse: parseNames },
  {
    option: "short_rows",
    label: "Short rows",
    placeholder: "Reject",
    choices: { true: "Fill with NULL" },
    parse: Boolean,
  },
  { option: "encoding", label: "Encoding", suggestions: ["utf-8", "windows-1252", "windows-1251", "gbk", "shift_jis"] },
  { option: "skip", label: "Title lines", parse: parseCount },
  { option: "header", label: "Header", choices: { true: "Yes", false: "No" }, parse: (text) => text === "true" },
  { option: "decimal", label: "Decimal mark", choices: { ".": "Point", ",": "Comma" } },
  { option: "time_column", label: "Time column" },
  {
    option: "time_format",
    label: "Time format",
    suggestions: ["dmy", "mdy", "ymd", "epoch s", "epoch ms", "spreadsheet"],
  },
  {
    option: "tags",
    label: "Tags",
    placeholder: "a, b or - for none",
    parse: (text) => (text === "-" ? [] : parseNames(text)),
  },
  { option: "text", label: "Keep as text", placeholder: "a, b", parse: parseNames },
  {
    option: "duplicates",
    label: "Repeated keys",
    placeholder: "Ask",
    choices: { replace: "Replace", keep: "Keep all" },
  },
  { option: "unknown_columns", label: "Unknown columns", placeholder: "Ask", choices: { skip: "Skip" } },
  { option: "accept", label: "Accepted changes", placeholder: "Ask", parse: parseNames },
];

/**
 * A text field that keeps the user's spelling while it has the focus, whatever `value` makes of it.
 * @param {Pick<OptionField, "label" | "suggestions" | "placeholder"> & { value: string, onChange: (text: string) => void }} props
 */
function TextField({ label, value, suggestions = [], placeholder, onChange }) {
  const [typed, setTyped] = useState(/** @type {string | null} */ (null));
  const listId = `suggested-${label.replaceAll(" ", "-")}`;
  const change = withValue((text) => {
    setTyped(text);
    onChange(text);
  });
  return html`
    <label class="field">
      ${label}
      <input
        list=${listId}
        spellcheck=${false}
        placeholder=${placeholder}
        value=${typed ?? value}
        onInput=${change}
        onBlur=${() => setTyped(null)}
      />
    </label>
    <datalist id=${listId}>${suggestions.map((suggestion) => html`<option value=${suggestion} />`)}</datalist>
  `;
}

/** @param {{ settings: ImportSettings, databases?: string[], onChange: (settings: ImportSettings) => void }} props */
export function SettingsCard({ settings, databases, onChange }) {
  const [showsAll, setShowsAll] = useState(false);
  const renderOption = (/** @type {OptionField} */ field) => {
    const { option, label, choices, suggestions, placeholder = "Detect", parse = String } = field;
    const current = settings.options[option];
    const value = Array.isArray(current) ? current.join(", ") || "-" : String(current ?? "");
    const change = (/** @type {string} */ text) =>
      onChange({ ...settings, options: { ...settings.options, [option]: text ? parse(text) : undefined } });
    const common = { label, value, onChange: change };
    if (!choices) return html`<${TextField} ...${common} suggestions=${suggestions} placeholder=${placeholder} />`;
    return html`
      <label class="field">
        ${label}
        <${Select} ...${common} options=${[["", placeholder], ...Object.entries(choices)]} />
      </label>
    `;
  };
  const setDatabase = (/** @type {string} */ database) => onChange({ ...settings, database });
  const setTable = (/** @type {string} */ table) => onChange({ ...settings, table });
  const toggle = html`
    <${Button} kind="quiet" aria-expanded=${showsAll} onClick=${() => setShowsAll(!showsAll)}>
      ${showsAll ? "Fewer options" : "More options"}
    <//>
  `;
  return html`
    <${Card} title="Settings" actions=${toggle}>
      <div class="card-body fields">
        <${TextField}
          label="Into database"
          value=${settings.database}
          suggestions=${databases}
          onChange=${setDatabase}
        />
        <${TextField} label="Into table" value=${settings.table} onChange=${setTable} />
        ${MAIN_FIELDS.map(renderOption)}${showsAll && MORE_FIELDS.map(renderOption)}
      </div>
    <//>
  `;
}
