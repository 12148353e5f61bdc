// Preact hooks for events, stored state and data from the server.

import { useEffect, useLayoutEffect, useRef, useState } from "../vendor/bundle.js";
import { ApiError, fetchRows } from "./api.js";
import { showToast } from "./browser.js";

/** @import { NamedRow } from "./api.js" */
/** @typedef {{ sql: string, rows?: NamedRow[], error?: ApiError }} PolledQuery */

const POLL_TIMEOUT_MS = 30_000;

/**
 * Returns a reference to the value of the latest render, for callbacks that outlive a render.
 * @template T
 * @param {T} value
 */
export function useLatest(value) {
  const reference = useRef(value);
  reference.current = value;
  return reference;
}

/**
 * @template {Event} E
 * @param {string} type
 * @param {(event: E) => void} listener
 * @param {EventTarget} target
 */
export function useEvent(type, listener, target = window) {
  const latest = useLatest(listener);
  useLayoutEffect(() => {
    const forward = (/** @type {Event} */ event) => latest.current(/** @type {E} */ (event));
    target.addEventListener(type, forward);
    return () => target.removeEventListener(type, forward);
  }, [type, target]);
}

/**
 * Keeps state in `localStorage`, shared by all windows of the console.
 * @template T
 * @param {string} name
 * @param {T} initial
 * @param {(value: T) => T} redact Removes whatever must not be stored.
 * @returns {[T, (value: T) => void]}
 */
export function useStored(name, initial, redact = (value) => value) {
  const key = `marigraph.${name}`;
  const read = () => {
    try {
      return /** @type {T} */ (JSON.parse(localStorage.getItem(key) ?? "null") ?? initial);
    } catch {
      return initial;
    }
  };
  const [value, setValue] = useState(read);
  useEvent("storage", (/** @type {StorageEvent} */ event) => event.key === key && setValue(read()));
  const store = (/** @type {T} */ next) => {
    setValue(next);
    try {
      localStorage.setItem(key, JSON.stringify(redact(next)));
    } catch {
      showToast("The browser's storage is full. Your latest changes will be lost when this page closes.");
    }
  };
  return [value, store];
}

/** Returns a reference to attach to an element, and that element's inner size in pixels. */
export function useSize() {
  const element = useRef(/** @type {HTMLElement | null} */ (null));
  const [size, setSize] = useState({ width: 0, height: 0 });
  useLayoutEffect(() => {
    const observer = new ResizeObserver(([{ contentRect }]) => {
      if (contentRect.width > 0)
        requestAnimationFrame(() => setSize({ width: contentRect.width, height: contentRect.height }));
    });
    if (element.current) observer.observe(element.current);
    return () => observer.disconnect();
  }, []);
  return { element, ...size };
}

/**
 * Loads a value whenever the dependencies change. The previous value remains while the next one is loading.
 * @template T
 * @param {(signal: AbortSignal) => Promise<T>} load
 * @param {unknown[]} dependencies
 */
export function useLoaded(load, dependencies) {
  const [state, setState] = useState(/** @type {{ value?: T, error?: ApiError, isLoading?: boolean }} */ ({}));
  useLayoutEffect(() => {
    const controller = new AbortController();
    const { signal } = controller;
    setState(({ value }) => ({ value, isLoading: true }));
    load(signal).then(
      (value) => signal.aborted || setState({ value }),
      (thrown) => signal.aborted || setState({ error: ApiError.from(thrown) }),
    );
    return () => controller.abort();
  }, dependencies);
  return state;
}

/**
 * Repeats queries while the page is visible. Each has its own request, so one that fails does not hide the others.
 * @template {string} Name
 * @param {Record<Name, string>} statements
 * @param {string} timezone
 */
export function usePolling(statements, timezone, seconds = 5) {
  const entries = Object.entries(statements);
  const [queries, setQueries] = useState(
    /** @type {Record<Name, PolledQuery>} */ (Object.fromEntries(entries.map(([name, sql]) => [name, { sql }]))),
  );
  const [round, setRound] = useState(0);
  const refresh = () => setRound((previous) => previous + 1);
  useEvent("visibilitychange", refresh, document);
  useEffect(() => {
    const controller = new AbortController();
    let timer = 0;
    const poll = async () => {
      for (const [name, sql] of entries) {
        const signal = AbortSignal.any([controller.signal, AbortSignal.timeout(POLL_TIMEOUT_MS)]);
        const answer = await fetchRows({ sql, timezone }, signal).then(
          ([rows]) => ({ rows }),
          (error) => ({ error }),
        );
        if (controller.signal.aborted) return;
        setQueries((previous) => ({ ...previous, [name]: { sql, ...answer } }));
      }
      timer = window.setTimeout(refresh, seconds * 1000);
    };
    if (!document.hidden) poll();
    return () => {
      controller.abort();
      clearTimeout(timer);
    };
  }, [JSON.stringify(statements), timezone, round]);
  return { queries, refresh, seconds };
}
