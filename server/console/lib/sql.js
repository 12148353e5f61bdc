// Quotes names and values for SQL, and finds the statements of a script.

import { RESERVED_WORDS } from "./vocabulary.js";

/** @typedef {{ from: number, to: number }} TextRange */

/**
 * Quotes a name if it needs that. Backticks delimit a name in both dialects, and double quotes do not.
 * @param {string} name
 */
export function quoteIdentifier(name) {
  return /^[a-z][a-z0-9_]*$/.test(name) && !RESERVED_WORDS.has(name) ? name : `\`${name.replaceAll("`", "``")}\``;
}

/**
 * Quotes text so that its meaning does not depend on the setting `backslashes`.
 * @param {string} text
 */
export function quoteLiteral(text) {
  const quoted = `'${text.replaceAll("'", "''")}'`;
  return text.includes("\\") ? `E${quoted.replaceAll("\\", "\\\\")}` : quoted;
}

/**
 * Returns whether SQL may hold a password, and so must not be stored or shared.
 * @param {string} sql
 */
export function mayContainPassword(sql) {
  return /password|\bpass\b|:\/\/[^\s/@:]*:[^\s@]*@/i.test(sql);
}

/**
 * Returns the database that a USE statement names, or null for any other statement.
 * @param {string} statement
 */
export function parseUse(statement) {
  const [, plain, quote, quoted] = /^use\s+(?:([\p{L}\d_]+)|(["`])(.+)\2)\s*;?$/iu.exec(statement) ?? [];
  return plain?.toLowerCase() ?? quoted?.replaceAll(quote + quote, quote) ?? null;
}

/**
 * Returns the end of the quoted text or comment that `opening` starts. For other tokens, returns `start`.
 * @param {string} sql
 * @param {string} opening
 * @param {number} start The offset after `opening`.
 * @param {boolean} backslashEscapes
 */
function findTokenEnd(sql, opening, start, backslashEscapes) {
  if (opening === "/*") {
    let depth = 1;
    for (const mark of sql.slice(start).matchAll(/\/\*|\*\//g)) {
      depth += mark[0] === "/*" ? 1 : -1;
      if (depth === 0) return start + mark.index + 2;
    }
    return sql.length;
  }
  if (/^\$.*\$$/.test(opening)) {
    const closing = sql.indexOf(opening, start);
    return closing < 0 ? sql.length : closing + opening.length;
  }
  if (!/^(e?'|"|`)$/i.test(opening)) return start;
  const quote = opening.at(-1);
  const escapes = opening.length === 2 || (backslashEscapes && quote !== "`");
  for (let at = start; at < sql.length; at++) {
    if ((escapes && sql[at] === "\\") || (sql[at] === quote && sql[at + 1] === quote)) at++;
    else if (sql[at] === quote) return at + 1;
  }
  return sql.length;
}

/**
 * Returns the range of each statement, from its first word up to and including its semicolon.
 * @param {string} sql
 * @param {boolean} backslashEscapes Whether the session has `backslashes = 'escape'`.
 */
export function splitStatements(sql, backslashEscapes = false) {
  const tokens = /--[^\r\n]*|\/\*|[eE]'|\$(?:[\p{L}_][\p{L}\d_]*)?\$|[\p{L}_][\p{L}\d_$]*|\S/gu;
  /** @type {TextRange[]} */
  const ranges = [];
  let isOpen = false;
  for (let token; (token = tokens.exec(sql));) {
    const [text] = token;
    tokens.lastIndex = findTokenEnd(sql, text, tokens.lastIndex, backslashEscapes);
    if (text === "/*" || text.startsWith("--")) continue;
    if (isOpen) ranges[ranges.length - 1].to = tokens.lastIndex;
    else if (text !== ";") ranges.push({ from: token.index, to: tokens.lastIndex });
    isOpen = text !== ";";
  }
  return ranges;
}

/**
 * Returns the statement that contains the cursor, or else one on the cursor's line, or else the previous one.
 * @param {string} sql
 * @param {number} cursor
 * @param {boolean} backslashEscapes
 * @returns {TextRange | undefined}
 */
export function findStatement(sql, cursor, backslashEscapes = false) {
  const ranges = splitStatements(sql, backslashEscapes);
  const previous = ranges.findLast(({ from }) => from <= cursor);
  const next = ranges.find(({ from }) => from > cursor);
  if (!previous || !next) return previous ?? next;
  const isOnLineOfNext = sql.slice(previous.to, cursor).includes("\n") && !sql.slice(cursor, next.from).includes("\n");
  return isOnLineOfNext ? next : previous;
}
