// Highlighting and completion of Marigraph's SQL.

import {
  HighlightStyle,
  SQLDialect,
  autocompletion,
  ifNotIn,
  keywordCompletionSource,
  syntaxHighlighting,
  tags,
} from "../vendor/bundle.js";
import { findStatement, quoteIdentifier } from "../lib/sql.js";
import { FUNCTIONS, OTHER_KEYWORDS, RESERVED_WORDS, TYPES } from "../lib/vocabulary.js";

/** @import { Catalog } from "./catalog.js" */

const dialect = SQLDialect.define({
  keywords: [...RESERVED_WORDS, ...OTHER_KEYWORDS].join(" "),
  types: TYPES.join(" "),
  builtin: Object.keys(FUNCTIONS)
    .filter((name) => !OTHER_KEYWORDS.includes(name))
    .join(" "),
  identifierQuotes: '"`',
  doubleDollarQuotedStrings: true,
  specialVar: "",
});
const completeKeywords = keywordCompletionSource(SQLDialect.define({ ...dialect.spec, builtin: "" }), true);

const highlighting = HighlightStyle.define([
  { tag: tags.keyword, color: "var(--syntax-keyword)" },
  { tag: tags.string, color: "var(--good)" },
  { tag: tags.special(tags.string), color: "var(--text)" },
  { tag: [tags.number, tags.bool, tags.null], color: "var(--warning)" },
  { tag: [tags.typeName, tags.standard(tags.name)], color: "var(--accent)" },
  { tag: tags.comment, color: "var(--muted)" },
]);

const functionOptions = Object.entries(FUNCTIONS).map(([label, parameters]) => ({ label, detail: `(${parameters})` }));

/**
 * Offers tables, functions, and the columns and tags of the tables that the statement names.
 * @param {import("@codemirror/autocomplete").CompletionContext} context
 * @param {Catalog | undefined} catalog
 */
function completeNames(context, catalog) {
  const from = context.matchBefore(/[\w\u0080-\uffff]+/)?.from ?? context.pos;
  const script = context.state.doc.toString();
  const followsDot = /\D\.$/.test(script.slice(Math.max(0, from - 2), from));
  if (/^\d/.test(script.slice(from, context.pos)) || (from === context.pos && !followsDot && !context.explicit))
    return null;

  const tables = catalog?.tables ?? [];
  const range = findStatement(script, context.pos, catalog?.backslashEscapes);
  const tableOptions = tables.map(({ name, sqlName, kind }) => ({
    label: name,
    apply: sqlName,
    detail: kind,
    boost: 1,
  }));
  if (/\b(from|join|into|update|describe)\s+$/i.test(script.slice(range?.from, from)))
    return { from, options: tableOptions };

  const statement = script.slice(range?.from, range?.to).toLowerCase();
  const named = tables.filter(({ name, sqlName }) =>
    [name, sqlName].some((text) => statement.includes(text.toLowerCase())),
  );
  const fieldOptions = (named.length > 0 ? named : tables)
    .flatMap((table) => table.fields)
    .map(({ name, type, isTag }) => ({
      label: name,
      apply: quoteIdentifier(name),
      detail: isTag ? `${type} tag` : type,
      boost: 2,
    }));
  return { from, options: [...fieldOptions, ...tableOptions, ...(followsDot ? [] : functionOptions)] };
}

/**
 * Returns the editor's extensions for SQL.
 * @param {() => Catalog | undefined} getCatalog
 */
export function createSqlSupport(getCatalog) {
  const quoted = ["String", "QuotedIdentifier", "LineComment", "BlockComment"];
  const names = ifNotIn(quoted, (context) => completeNames(context, getCatalog()));
  return [
    dialect.language,
    syntaxHighlighting(highlighting),

    // Nothing is preselected, so that Enter after an alias starts a new line.
    autocompletion({
      selectOnOpen: false,
      filterStrict: true,
      override: [names, completeKeywords],
      icons: false,
      interactionDelay: 0,
    }),
  ];
}
