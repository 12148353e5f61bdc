// A grid that draws only the rows and columns in view, with a selection that the keyboard can move.

import { html, useMemo, useState } from "../vendor/bundle.js";
import { copyText } from "../lib/browser.js";
import { formatForClipboard, isNumeric, isTime, shorten } from "../lib/format.js";
import { useSize } from "../lib/hooks.js";
import { Button, Dialog } from "./controls.js";

/** @import { Column, Row } from "../lib/api.js" */
/**
 * @typedef {{ row: number, column: number }} CellPosition
 * @typedef {Column & { index: number, left: number, width: number }} PlacedColumn
 */

// Sizes in pixels. The style sheet has the same values for the first three.
const ROW_HEIGHT = 28;
const HEADER_HEIGHT = 44;
const GUTTER_WIDTH = 60;
const CHARACTER_WIDTH = 7.7;
const SPARE_ROWS = 10;
const SHOWN_CHARACTERS_MAX = 4096;

/**
 * Gives each column the width of its longest value, within limits.
 * @param {Column[]} columns
 * @param {Row[]} rows
 * @returns {PlacedColumn[]}
 */
function placeColumns(columns, rows) {
  let right = GUTTER_WIDTH;
  return columns.map((column, index) => {
    const heading = Math.max(column.name.length, column.type.length, 8);
    const longest = rows.reduce((length, row) => Math.max(length, row[index]?.length ?? 0), heading);
    const width = Math.ceil(Math.min(longest, columns.length === 1 ? 300 : 60) * CHARACTER_WIDTH) + 28;
    right += width;
    return { ...column, index, left: right - width, width };
  });
}

/**
 * Returns the cell to which a key moves, which may lie outside the grid.
 * @param {KeyboardEvent} event
 * @param {CellPosition} from
 * @param {number} pageRows
 * @returns {CellPosition | undefined}
 */
function findTarget({ key, ctrlKey, metaKey }, { row, column }, pageRows) {
  return {
    ArrowUp: { row: row - 1, column },
    ArrowDown: { row: row + 1, column },
    ArrowLeft: { row, column: column - 1 },
    ArrowRight: { row, column: column + 1 },
    PageUp: { row: row - pageRows, column },
    PageDown: { row: row + pageRows, column },
    Home: { row: ctrlKey || metaKey ? 0 : row, column: 0 },
    End: { row: ctrlKey || metaKey ? Infinity : row, column: Infinity },
  }[key];
}

/** @type {(value: number, lowest: number, highest: number) => number} */
const clamp = (value, lowest, highest) => Math.min(Math.max(value, lowest), highest);

/**
 * Tracks a rectangle of selected cells, and handles the keys that move, copy and open them.
 * @param {PlacedColumn[]} columns
 * @param {Row[]} rows
 * @param {() => void} onOpen
 */
function useSelection(columns, rows, onOpen) {
  const origin = { row: 0, column: 0 };
  const [corners, setCorners] = useState([origin, origin]);
  const confine = (/** @type {CellPosition} */ { row, column }) => ({
    row: clamp(row, 0, rows.length - 1),
    column: clamp(column, 0, columns.length - 1),
  });
  const [anchor, head] = corners.map(confine);
  const [top, bottom] = [Math.min(anchor.row, head.row), Math.max(anchor.row, head.row)];
  const [first, last] = [Math.min(anchor.column, head.column), Math.max(anchor.column, head.column)];

  /** @type {(cell: CellPosition, event: { shiftKey: boolean }) => void} */
  const select = (cell, { shiftKey }) => setCorners([shiftKey ? anchor : cell, cell]);
  const contains = (/** @type {CellPosition} */ { row, column }) =>
    row >= top && row <= bottom && column >= first && column <= last;
  const copy = () => {
    const cells = rows.slice(top, bottom + 1).map((row) => row.slice(first, last + 1));
    copyText(formatForClipboard(columns.slice(first, last + 1), cells));
  };
  const handleKey = (/** @type {KeyboardEvent & { currentTarget: HTMLElement }} */ event) => {
    if (rows.length === 0 || columns.length === 0) return;
    const grid = event.currentTarget;
    const bodyHeight = grid.clientHeight - HEADER_HEIGHT;
    const target = findTarget(event, head, Math.floor(bodyHeight / ROW_HEIGHT));
    const shortcut = (event.ctrlKey || event.metaKey) && event.key;
    if (target) {
      const cell = confine(target);
      const { left, width } = columns[cell.column];
      select(cell, event);
      grid.scrollTop = clamp(grid.scrollTop, (cell.row + 1) * ROW_HEIGHT - bodyHeight, cell.row * ROW_HEIGHT);
      grid.scrollLeft = clamp(grid.scrollLeft, left + width - grid.clientWidth, left - GUTTER_WIDTH);
    } else if (shortcut === "a") setCorners([{ row: Infinity, column: Infinity }, origin]);
    else if (shortcut === "c") copy();
    else if (event.key === "Enter") onOpen();
    else return;
    event.preventDefault();
  };
  return { head, select, contains, handleKey };
}

/** @param {{ name: string, value: string | null, onClose: () => void }} props */
function ValueDialog({ name, value, onClose }) {
  const text = value ?? "";
  return html`
    <${Dialog} title=${name} onClose=${onClose}>
      <pre class=${value === null ? "null" : ""}>${shorten(value ?? "NULL", SHOWN_CHARACTERS_MAX)}</pre>
      ${
        text.length > SHOWN_CHARACTERS_MAX &&
        html`<p class="muted">This is the beginning. Copy the value to get all of it.</p>`
      }
      <footer><${Button} icon="copy" onClick=${() => copyText(text)}>Copy value<//></footer>
    <//>
  `;
}

/** @param {PlacedColumn} column */
function buildCellAttributes(column) {
  return {
    key: column.index,
    class: `cell ${isNumeric(column) ? "number" : isTime(column) ? "time" : ""}`,
    style: { left: `${column.left}px`, width: `${column.width}px` },
    "aria-colindex": column.index + 1,
  };
}

/** @param {PlacedColumn} column */
function renderHeading(column) {
  return html`
    <div role="columnheader" title=${column.name} ...${buildCellAttributes(column)}>
      ${column.name}
      <small>${column.type}</small>
    </div>
  `;
}

/**
 * @param {number} row
 * @param {Row} values
 * @param {object} grid
 * @param {PlacedColumn[]} grid.columns
 * @param {ReturnType<typeof useSelection>} grid.selection
 * @param {(cell: CellPosition) => string} grid.buildId
 * @param {() => void} grid.onOpen
 */
function renderRow(row, values, { columns, selection: { select, contains }, buildId, onOpen }) {
  const cells = columns.map((column) => {
    const [cell, value] = [{ row, column: column.index }, values[column.index]];
    return html`
      <div
        role="gridcell"
        id=${buildId(cell)}
        aria-selected=${contains(cell)}
        onMouseDown=${select.bind(null, cell)}
        onDblClick=${onOpen}
        ...${buildCellAttributes(column)}
      >
        ${value === null ? html`<span class="null">NULL</span>` : shorten(value, 300).replace(/\r?\n/g, "↵")}
      </div>
    `;
  });
  return html`
    <div
      key=${row}
      class="grid-row"
      role="row"
      aria-rowindex=${row + 2}
      style=${{ top: `${HEADER_HEIGHT + row * ROW_HEIGHT}px` }}
    >
      <div class="gutter" aria-hidden="true">${row + 1}</div>
      ${cells}
    </div>
  `;
}

/** @param {{ label: string, columns: Column[], rows: Row[] }} props */
export function Grid({ label, columns, rows }) {
  const { element, width, height } = useSize();
  const [scroll, setScroll] = useState({ top: 0, left: 0 });
  const [showsValue, setShowsValue] = useState(false);
  const placed = useMemo(() => placeColumns(columns, rows), [columns, rows]);
  const selection = useSelection(placed, rows, () => setShowsValue(true));
  const { head, handleKey } = selection;

  const firstRow = Math.max(0, Math.floor(scroll.top / ROW_HEIGHT) - SPARE_ROWS);
  const drawnRows = rows.slice(firstRow, firstRow + Math.ceil(height / ROW_HEIGHT) + 2 * SPARE_ROWS);
  const drawn = placed.filter(
    (column) => column.left + column.width > scroll.left - width && column.left < scroll.left + 2 * width,
  );
  const size = {
    width: `${placed.reduce((sum, column) => sum + column.width, GUTTER_WIDTH)}px`,
    height: `${HEADER_HEIGHT + rows.length * ROW_HEIGHT}px`,
  };
  const buildId = (/** @type {CellPosition} */ cell) => `${label}-${cell.row}-${cell.column}`;
  const trackScroll = (/** @type {{ target: Element }} */ { target }) =>
    setScroll({ top: target.scrollTop, left: target.scrollLeft });

  const shared = { columns: drawn, selection, buildId, onOpen: () => setShowsValue(true) };
  const body = drawnRows.map((values, offset) => renderRow(firstRow + offset, values, shared));
  return html`
    <div
      ref=${element}
      class="grid"
      role="grid"
      tabindex="0"
      aria-label=${label}
      aria-rowcount=${rows.length + 1}
      aria-colcount=${columns.length}
      aria-activedescendant=${buildId(head)}
      onScroll=${trackScroll}
      onKeyDown=${handleKey}
    >
      <div class="grid-content" style=${size}>
        <div class="grid-header" role="row" aria-rowindex="1">
          <div class="gutter" />
          ${drawn.map(renderHeading)}
        </div>
        ${body}
      </div>
      ${rows.length === 0 && html`<p class="placeholder">No rows.</p>`}
    </div>
    ${
      showsValue &&
      rows.length > 0 &&
      html`
        <${ValueDialog}
          name=${columns[head.column].name}
          value=${rows[head.row][head.column]}
          onClose=${() => setShowsValue(false)}
        />
      `
    }
  `;
}
