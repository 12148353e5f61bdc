// Tracks the latest run of each tab.

import { useEffect, useRef, useState } from "../vendor/bundle.js";
import { runScript } from "../lib/api.js";

/** @import { Outcome, SqlRequest } from "../lib/api.js" */
/**
 * @typedef {"statement" | "script" | "explain"} RunMode
 * @typedef {object} Run
 * @property {SqlRequest} request
 * @property {{ text: string, offset: number }} source The part of the editor's text with which the request's SQL ends.
 * @property {boolean} [isRunning]
 * @property {Outcome} [outcome] While a run is being repeated, its previous outcome.
 */

export function useRuns() {
  const [byTab, setByTab] = useState(/** @type {Record<string, Run | undefined>} */ ({}));
  const controllers = useRef(/** @type {Map<string, AbortController>} */ (new Map())).current;
  useEffect(() => () => controllers.forEach((controller) => controller.abort()), []);

  /** @type {(tabId: string, run?: Run) => void} */
  const setRun = (tabId, run) => setByTab((previous) => ({ ...previous, [tabId]: run }));
  const cancel = (/** @type {string} */ tabId) => controllers.get(tabId)?.abort();

  /**
   * Starts a run in place of the tab's previous one.
   * @param {string} tabId
   * @param {Run} run
   */
  const start = async (tabId, run) => {
    cancel(tabId);
    const controller = new AbortController();
    controllers.set(tabId, controller);
    setRun(tabId, { ...run, isRunning: true });
    const outcome = await runScript(run.request, controller.signal);
    if (controllers.get(tabId) === controller) setRun(tabId, { ...run, isRunning: false, outcome });
    return outcome;
  };

  /**
   * Repeats a run in a read-only session, so that a write is never applied twice.
   * @param {string} tabId
   * @param {Partial<SqlRequest>} changes
   */
  const repeat = (tabId, changes) => {
    const run = byTab[tabId];
    if (run && !run.isRunning) start(tabId, { ...run, request: { ...run.request, ...changes, read_only: true } });
  };

  const discard = (/** @type {string} */ tabId) => {
    cancel(tabId);
    controllers.delete(tabId);
    setRun(tabId);
  };

  return { byTab, start, repeat, cancel, discard };
}
