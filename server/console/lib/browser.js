// Hands text to the user through the clipboard or as a file.

/**
 * Copies text to the clipboard. `navigator.clipboard` is not used, because pages served without TLS lack it.
 * @param {string} text
 */
export function copyText(text) {
  /** @param {ClipboardEvent} event */
  const supplyText = (event) => {
    event.clipboardData?.setData("text/plain", text);
    event.preventDefault();
    event.stopPropagation();
  };
  addEventListener("copy", supplyText, true);
  const isCopied = document.execCommand("copy");
  removeEventListener("copy", supplyText, true);
  showToast(isCopied ? "Copied to the clipboard." : "The browser did not allow copying.");
}

/** @type {(name: string, text: string) => void} */
export const downloadText = (name, text) => {
  const href = URL.createObjectURL(new Blob([text]));
  Object.assign(document.createElement("a"), { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
};

/** @param {string} message */
export function showToast(message) {
  dispatchEvent(new CustomEvent("toast", { detail: message }));
}

/**
 * Returns a link that opens SQL in the editor without running it. Browsers do not send fragments to the server.
 * @param {string} sql
 */
export function buildQueryLink(sql, database = "") {
  return new URL(`#query?${new URLSearchParams({ database, sql })}`, location.href).href;
}
