// The requests of an import. Each body is a line of JSON, followed by bytes of the file.

import { ApiError, loadLogin, parseFailure, post, runScript } from "../lib/api.js";

/**
 * @typedef {Record<string, string | number | boolean | string[] | undefined>} ImportOptions A missing one is detected.
 * @typedef {{ database: string, table: string, options: ImportOptions }} ImportSettings
 * @typedef {{ option: string, message: string, choices: { value: string, label: string }[] }} Question
 *
 * @typedef {object} ImportReport
 * @property {number} rows
 * @property {number} replaced_rows
 * @property {number} rejected_count
 * @property {{ line: number, reason: string, text: string }[]} rejected
 * @property {string[]} warnings
 *
 * @typedef {object} Proposal
 * @property {string} summary
 * @property {Question[]} questions
 * @property {string | null} create
 * @property {string | null} copy
 * @property {unknown} sources
 * @property {{ name: string, type: string, role: string }[]} columns
 * @property {import("../lib/api.js").Row[]} preview
 *
 * @typedef {Pick<Proposal, "create" | "copy" | "sources"> & { file: File, options: ImportOptions }} ImportJob
 */

const SAMPLE_BYTES = 2 ** 20;

/** @type {(request: object, bytes: Blob) => Blob} */
const buildBody = (request, bytes) => new Blob([`${JSON.stringify(request)}\n`, bytes]);

/**
 * Asks the server how it would import the beginning of a file. Nothing is written.
 * @param {File} file
 * @param {ImportSettings} settings
 * @param {AbortSignal} signal
 * @returns {Promise<Proposal & ImportReport>}
 */
export async function detectFormat(file, settings, signal) {
  const sample = await file
    .slice(0, SAMPLE_BYTES)
    .arrayBuffer()
    .catch(() => {
      throw new ApiError({ message: "The file cannot be read.", hint: "If it has changed, choose it again." });
    });
  return (await post("api/import/detect", buildBody(settings, new Blob([sample])), signal)).json();
}

/**
 * Creates the table and uploads the file. It uses XMLHttpRequest, because fetch reports no progress.
 * @param {ImportJob} job
 * @param {(fraction: number) => void} onProgress
 * @param {AbortSignal} signal
 * @returns {Promise<ImportReport>}
 */
export async function importFile({ file, create, ...request }, onProgress, signal) {
  const error = create && (await runScript({ sql: create }, signal)).error;
  if (error) throw error;
  signal.throwIfAborted();
  const upload = new XMLHttpRequest();
  upload.open("POST", "api/import");
  upload.setRequestHeader("Authorization", `Bearer ${loadLogin()?.token}`);
  upload.setRequestHeader("Content-Type", "application/octet-stream");
  upload.upload.onprogress = ({ loaded, total }) => onProgress(loaded / total);
  signal.addEventListener("abort", () => upload.abort());
  upload.send(buildBody(request, file));
  await new Promise((resolve) => (upload.onloadend = resolve));
  signal.throwIfAborted();
  if (upload.status === 0) throw new Error("The upload was interrupted. Check the table before you repeat it.");
  if (upload.status !== 200) throw parseFailure(upload.status, upload.responseText);
  return JSON.parse(upload.responseText);
}
