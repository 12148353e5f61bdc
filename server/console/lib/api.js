// The client of the server's HTTP API. Values stay PostgreSQL's text, because numbers would lose digits.

/**
 * @typedef {{ pg_port: number, may_monitor: boolean, is_superuser: boolean }} ServerFacts
 * @typedef {{ token: string, user: string, version: string } & Partial<ServerFacts>} Login
 * @typedef {{ name: string, type: string }} Column
 * @typedef {(string | null)[]} Row
 * @typedef {Record<string, string | null>} NamedRow
 * @typedef {{ severity: string, message: string }} Notice
 * @typedef {{ sql: string, database?: string, timezone?: string, limit?: number, read_only?: boolean }} SqlRequest
 * @typedef {{ columns: Column[] | null, rows: Row[], tag: string, elapsedMs: number, truncated: boolean }} Result
 * @typedef {{ results: Result[], notices: Notice[], error?: ApiError, catalogIndex?: number }} Outcome
 */

export const ROWS_MAX = 200_000;
const LOGIN_KEY = "marigraph.login";

/** An error that the server reported, or a failure to reach it. Only the former has a code. */
export class ApiError extends Error {
  /** @param {{ message: string, code?: string, detail?: string, hint?: string, position?: number }} fields */
  constructor({ message, code, detail, hint, position }) {
    super(message);
    this.code = code;
    this.detail = detail;
    this.hint = hint;
    this.position = position;
  }

  /** @param {unknown} thrown */
  static from(thrown) {
    if (thrown instanceof ApiError) return thrown;
    const { name, message } = /** @type {Error} */ (thrown);
    if (name === "AbortError") {
      return new ApiError({ message: "Cancelled.", hint: "Writes that had already completed are not undone." });
    }
    if (name === "TimeoutError") return new ApiError({ message: "The server did not answer in time." });
    return new ApiError({ message: "The connection to the server failed.", detail: message });
  }
}

/** @returns {Login | null} */
export function loadLogin() {
  return JSON.parse(sessionStorage.getItem(LOGIN_KEY) ?? "null");
}

/**
 * Exchanges a password for a token, which lasts until the browser tab closes.
 * @param {string} user
 * @param {string} password
 * @returns {Promise<Login>}
 */
export async function logIn(user, password) {
  const encoded = btoa(String.fromCharCode(...new TextEncoder().encode(`${user}:${password}`)));
  const response = await fetch("api/login", { method: "POST", headers: { Authorization: `Basic ${encoded}` } });
  if (!response.ok) throw parseFailure(response.status, await response.text());
  const login = await response.json();
  sessionStorage.setItem(LOGIN_KEY, JSON.stringify(login));
  return login;
}

/** Forgets the token and sends the window a `logout` event with the reason. */
export function logOut(reason = "") {
  sessionStorage.removeItem(LOGIN_KEY);
  dispatchEvent(new CustomEvent("logout", { detail: reason }));
}

/**
 * Converts an HTTP error, and logs out if the token is no longer valid.
 * @param {number} status
 * @param {string} body JSON from the server, or anything from a proxy.
 */
export function parseFailure(status, body) {
  if (status === 401 && loadLogin()) logOut("Your login has expired. Log in again.");
  const message = `The server answered with HTTP status ${status}.`;
  try {
    return new ApiError({ message, ...JSON.parse(body) });
  } catch {
    return new ApiError({ message });
  }
}

/**
 * Sends an authenticated request, and throws unless it succeeds.
 * @param {string} url
 * @param {Blob | object} content A file, or a value to send as JSON.
 * @param {AbortSignal} signal
 */
export async function post(url, content, signal) {
  const isFile = content instanceof Blob;
  const headers = {
    Authorization: `Bearer ${loadLogin()?.token}`,
    "Content-Type": isFile ? "application/octet-stream" : "application/json",
  };
  const response = await fetch(url, {
    method: "POST",
    headers,
    body: isFile ? content : JSON.stringify(content),
    signal,
  });
  if (!response.ok) throw parseFailure(response.status, await response.text());
  return response;
}

/** @param {Response} response */
async function* readJsonLines(response) {
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  let unfinished = "";
  while (reader) {
    const { done, value } = await reader.read();
    if (done) return;
    const lines = value.split("\n");
    lines[0] = unfinished + lines[0];
    unfinished = lines.pop() ?? "";
    for (const line of lines) if (line) yield JSON.parse(line);
  }
}

/**
 * Runs a script in a new session. It never throws: the outcome has the completed statements and the error, if any.
 * @param {SqlRequest} request
 * @param {AbortSignal} signal Cancels the running statement.
 */
export async function runScript(request, signal) {
  /** @type {Outcome} */
  const outcome = { results: [], notices: [] };
  /** @type {Pick<Result, "columns" | "rows">} */
  let current = { columns: null, rows: [] };
  try {
    for await (const event of readJsonLines(await post("api/sql", request, signal))) {
      if (event.type === "columns") current.columns = event.columns;
      else if (event.type === "rows") for (const row of event.rows) current.rows.push(row);
      else if (event.type === "notice") outcome.notices.push(event);
      else if (event.type === "error") outcome.error = new ApiError(event);
      else if (event.type === "end") outcome.catalogIndex = event.catalog_index;
      else if (event.type === "complete") {
        outcome.results.push({ ...current, tag: event.tag, elapsedMs: event.elapsed_ms, truncated: event.truncated });
        current = { columns: null, rows: [] };
      }
    }
    if (outcome.catalogIndex === undefined) throw new Error("The answer is incomplete. A write may have been applied.");
  } catch (thrown) {
    outcome.error ??= ApiError.from(thrown);
  }
  return outcome;
}

/**
 * Runs read-only statements and returns all rows of each, keyed by column name.
 * @param {SqlRequest} request
 * @param {AbortSignal} signal
 * @returns {Promise<NamedRow[][]>}
 */
export async function fetchRows(request, signal) {
  const { results, error } = await runScript({ ...request, limit: ROWS_MAX, read_only: true }, signal);
  if (error) throw error;
  if (results.some((result) => result.truncated)) throw new ApiError({ message: "There are too many rows to show." });
  return results.map(({ columns, rows }) =>
    rows.map((row) => Object.fromEntries((columns ?? []).map(({ name }, index) => [name, row[index]]))),
  );
}
