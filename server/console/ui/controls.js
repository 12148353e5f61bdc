// Buttons, fields, messages and dialogs.

import { html, useEffect, useLayoutEffect, useRef, useState } from "../vendor/bundle.js";
import { useEvent } from "../lib/hooks.js";
import { Icon } from "./icons.js";

/**
 * @import { ComponentChildren } from "preact"
 * @import { ApiError } from "../lib/api.js"
 * @import { IconName } from "./icons.js"
 */
/** @typedef {"good" | "warning" | "bad" | "info" | "neutral"} Tone */

/**
 * Adapts a function of a field's value to an event listener.
 * @param {(value: string) => void} listener
 */
export function withValue(listener) {
  return (/** @type {Event} */ event) => listener(/** @type {HTMLInputElement} */ (event.currentTarget).value);
}

/**
 * A button. One without text needs a label. Other properties go to the element.
 * @param {{ icon?: IconName, label?: string, kind?: "primary" | "danger" | "quiet", children?: ComponentChildren }} props
 */
export function Button({ icon, label, kind, children, ...attributes }) {
  const classes = `button ${kind ?? ""} ${children ? "" : "quiet square"}`;
  return html`
    <button type="button" class=${classes} title=${label} aria-label=${label} ...${attributes}>
      ${icon && html`<${Icon} name=${icon} />`}${children}
    </button>
  `;
}

/**
 * A drop-down list. An option is a value, or a value with its text.
 * @param {{ label: string, value: string, options: (string | string[])[], onChange: (value: string) => void }} props
 */
export function Select({ label, value, options, onChange }) {
  const pairs = options.map((option) => (typeof option === "string" ? [option, option] : option));
  if (!pairs.some(([key]) => key === value)) pairs.unshift([value, value]);
  return html`
    <select aria-label=${label} title=${label} value=${value} onChange=${withValue(onChange)}>
      ${pairs.map(([key, text]) => html`<option key=${key} value=${key}>${text}</option>`)}
    </select>
  `;
}

/** @param {{ label: string, value: string, onInput: (value: string) => void }} props */
export function SearchField({ label, value, onInput }) {
  return html`<input
    type="search"
    aria-label=${label}
    placeholder=${label}
    value=${value}
    onInput=${withValue(onInput)}
  />`;
}

/** @param {{ label: string, checked: boolean, onChange: (checked: boolean) => void }} props */
export function Checkbox({ label, checked, onChange }) {
  return html`
    <label class="checkbox">
      <input type="checkbox" checked=${checked} onChange=${() => onChange(!checked)} />
      ${label}
    </label>
  `;
}

/** @param {{ tone: Tone, children: ComponentChildren }} props */
export function Message({ tone, children }) {
  return html`
    <div class="message ${tone}" role=${tone === "bad" ? "alert" : "status"}>
      <${Icon} name=${tone === "good" ? "check" : "alert"} />
      <div>${children}</div>
    </div>
  `;
}

/** @param {{ error?: ApiError }} props */
export function ErrorMessage({ error }) {
  if (!error) return null;
  return html`
    <${Message} tone="bad">
      <strong>${error.message}</strong>
      ${error.code && html`<code class="sqlstate">${error.code}</code>`}
      ${[error.detail, error.hint].map((text) => text && html`<p>${text}</p>`)}
    <//>
  `;
}

/** @param {{ icon: IconName, title: string, children?: ComponentChildren }} props */
export function EmptyState({ icon, title, children }) {
  return html`
    <div class="empty-state">
      <${Icon} name=${icon} />
      <strong>${title}</strong>
      <p>${children}</p>
    </div>
  `;
}

/**
 * A modal dialog, which is open as long as it is rendered.
 * @param {{ title: string, onClose: () => void, children: ComponentChildren }} props
 */
export function Dialog({ title, onClose, children }) {
  const element = useRef(/** @type {HTMLDialogElement | null} */ (null));
  useLayoutEffect(() => {
    const dialog = element.current;
    dialog?.showModal();
    dialog?.querySelector("input")?.select();
    dialog?.querySelector("input")?.focus();
    // Closing returns the focus to where it was.
    return () => dialog?.close();
  }, []);
  return html`
    <dialog ref=${element} aria-label=${title} onCancel=${onClose}>
      <header>
        <h2>${title}</h2>
        <${Button} icon="close" label="Close" onClick=${onClose} />
      </header>
      ${children}
    </dialog>
  `;
}

/**
 * A handle that resizes the pane before it, by dragging or with the arrow keys.
 * @param {{ label: string, isVertical?: boolean, size: number, onResize: (size: number) => void }} props
 */
export function Splitter({ label, isVertical, size, onResize }) {
  const offset = useRef(0);
  const largest = Math.round(isVertical ? innerWidth / 2 : innerHeight - 260);
  const resize = (/** @type {number} */ next) => onResize(Math.max(isVertical ? 180 : 60, Math.min(next, largest)));
  const drag = (/** @type {PointerEvent & { currentTarget: Element }} */ event) => {
    const position = isVertical ? event.clientX : event.clientY;
    if (event.type === "pointerdown") {
      offset.current = size - position;
      event.currentTarget.setPointerCapture(event.pointerId);
    } else if (event.currentTarget.hasPointerCapture(event.pointerId)) resize(position + offset.current);
  };
  const step = (/** @type {KeyboardEvent} */ { key }) => {
    if (key.startsWith("Arrow")) resize(size + (key === "ArrowUp" || key === "ArrowLeft" ? -24 : 24));
  };
  return html`
    <div
      class="splitter"
      role="separator"
      tabindex="0"
      aria-label=${label}
      aria-orientation=${isVertical ? "vertical" : "horizontal"}
      aria-valuenow=${size}
      aria-valuemax=${largest}
      onPointerDown=${drag}
      onPointerMove=${drag}
      onKeyDown=${step}
    />
  `;
}

/** Shows the latest message of `showToast` for a few seconds. */
export function Toast() {
  const [event, setEvent] = useState(/** @type {CustomEvent<string> | null} */ (null));
  useEvent("toast", (/** @type {CustomEvent<string>} */ next) => setEvent(next));
  useEffect(() => {
    const timer = setTimeout(() => setEvent(null), 4000);
    return () => clearTimeout(timer);
  }, [event]);
  return html` <div aria-live="polite">${event && html`<div class="toast">${event.detail}</div>`}</div> `;
}
