// Draws a result as a time-series chart with uPlot.

import { html, uPlot, useEffect, useMemo, useRef, useState } from "../vendor/bundle.js";
import { isNumeric, isTime, shorten } from "../lib/format.js";
import { useSize } from "../lib/hooks.js";
import { Button, Checkbox, EmptyState, Message, Select } from "../ui/controls.js";
import { Bars } from "./bars.js";
import { buildSeries, canSplitSeries, chooseKeys, isInteger } from "./series.js";

/**
 * @import { Column, Row } from "../lib/api.js"
 * @import { ChartSettings, Series } from "./series.js"
 */
/**
 * @typedef {{ min: number, max: number }} TimeRange
 * @typedef {object} PlotProps
 * @property {{ times: number[], series: Series[] }} data
 * @property {string} style
 * @property {string} timezone
 * @property {string} theme
 * @property {TimeRange | null} zoom
 * @property {(zoom: TimeRange | null) => void} onZoom
 */

const STYLES = ["Lines", "Areas", "Steps", "Points"];
/** Readable on both backgrounds. */
const COLORS = [
  "#14a0bd",
  "#e8833a",
  "#8f73e6",
  "#3daa68",
  "#e05c8a",
  "#4f86e8",
  "#b99a17",
  "#d9534f",
  "#7f8fa3",
  "#a9744f",
];
const DAY = "\n{YYYY}-{MM}-{DD}";
/** In uPlot's layout: the smallest step in ms, its format, and the formats for a new year, month, day and so on. */
const TIME_FORMATS = [
  [365 * 864e5, "{YYYY}", null, null, null, null, null, null, 1],
  [28 * 864e5, "{MMM}", "\n{YYYY}", null, null, null, null, null, 1],
  [864e5, "{MMM} {D}", "\n{YYYY}", null, null, null, null, null, 1],
  [6e4, "{HH}:{mm}", DAY, null, DAY, null, null, null, 1],
  [1e3, "{HH}:{mm}:{ss}", DAY, null, DAY, null, null, null, 1],
  [0, "{HH}:{mm}:{ss}.{fff}", DAY, null, DAY, null, null, null, 1],
];

/** @returns {uPlot.Axis[]} */
function buildAxes() {
  const styles = getComputedStyle(document.documentElement);
  const common = {
    stroke: styles.getPropertyValue("--muted"),
    font: `12px ${styles.fontFamily}`,
    grid: { stroke: styles.getPropertyValue("--faint-border"), width: 1 },
    ticks: { show: false },
  };
  return [
    { ...common, space: 90, size: 44, values: TIME_FORMATS },
    {
      ...common,
      space: 32,
      values: (_, ticks) => ticks.map((tick) => tick.toLocaleString("en", { maximumSignificantDigits: 15 })),
      size: (_, labels) => 20 + 7.5 * Math.max(2, ...(labels ?? []).map((label) => label.length)),
    },
  ];
}

/**
 * Returns the indexes of the values that no line reaches, because they lie between gaps.
 * @param {Series["values"]} values
 */
function findIsolatedPoints(values) {
  const present = [...values.keys()].filter((index) => values[index] !== undefined);
  return present.filter(
    (index, at) => values[index] !== null && values[present[at - 1]] == null && values[present[at + 1]] == null,
  );
}

/** @type {(series: Series, color: string, style: string) => uPlot.Series} */
const buildSeriesOptions = ({ label, values }, color, style) => ({
  label: shorten(label, 80) || "(empty)",
  stroke: color,
  width: style === "Points" ? 0 : 1.75,
  fill: style === "Areas" ? `${color}22` : undefined,
  paths: style === "Steps" ? uPlot.paths.stepped?.({ align: 1 }) : undefined,
  points: { show: true, size: 5, fill: color, filter: style === "Points" ? null : findIsolatedPoints(values) },
  value: (_, value) => value ?? "",
});

/** @param {PlotProps} props */
function Plot({ data, style, timezone, theme, zoom, onZoom }) {
  const { element, width, height } = useSize();
  const legend = useRef(/** @type {HTMLElement | null} */ (null));
  const plot = useRef(/** @type {uPlot | null} */ (null));
  // Series that the user has hidden stay hidden after a refresh.
  const hidden = useRef(/** @type {uPlot.Series["label"][]} */ ([]));

  useEffect(() => {
    if (!element.current || width === 0) return;
    const series = data.series.map((one, index) => buildSeriesOptions(one, COLORS[index % COLORS.length], style));
    series.forEach((one) => (one.show = !hidden.current.includes(one.label)));
    const zoomToSelection = (/** @type {uPlot} */ { select, posToVal }) => {
      if (select.width > 0) onZoom({ min: posToVal(select.left, "x"), max: posToVal(select.left + select.width, "x") });
    };
    /** @type {uPlot.Options} */
    const options = {
      width,
      height,
      ms: 1,
      padding: [12, 40, 0, 4],
      tzDate: (time) => uPlot.tzDate(new Date(time), timezone),
      axes: buildAxes(),
      scales: { x: zoom ? { range: [zoom.min, zoom.max] } : {} },
      series: [{ label: "Time", value: "{YYYY}-{MM}-{DD} {HH}:{mm}:{ss}.{fff}" }, ...series],
      cursor: { y: false, drag: { setScale: false, dist: 4 } },
      legend: {
        mount: (_, table) => legend.current?.replaceChildren(table),
        markers: { fill: (_, index) => COLORS[(index - 1) % COLORS.length] },
      },
      hooks: { setSelect: [zoomToSelection] },
    };
    const created = new uPlot(options, [data.times, ...data.series.map(({ values }) => values)], element.current);
    plot.current = created;
    return () => {
      hidden.current = created.series.filter(({ show }) => !show).map(({ label }) => label);
      created.destroy();
    };
  }, [data, style, timezone, theme, zoom, width === 0]);
  useEffect(() => plot.current?.setSize({ width, height }), [width, height]);

  return html`
    <div
      class="plot"
      ref=${element}
      role="img"
      aria-label="Chart of ${data.series.length} series"
      onDblClick=${() => onZoom(null)}
    />
    <div class="legend" ref=${legend} />
  `;
}

/**
 * @param {object} props
 * @param {Column[]} props.columns
 * @param {Row[]} props.rows
 * @param {ChartSettings} [props.settings]
 * @param {string} props.timezone
 * @param {string} props.theme
 * @param {(settings: ChartSettings) => void} props.onChange
 * @param {(range: TimeRange) => void} [props.onRefine] Queries a range again, in shorter windows.
 */
export function Chart({ columns, rows, settings = {}, timezone, theme, onChange, onRefine }) {
  const { style = STYLES[0], ignored = [] } = settings;
  const [zoom, setZoom] = useState(/** @type {TimeRange | null} */ (null));
  const keys = useMemo(() => settings.keys ?? chooseKeys(columns, rows), [columns, rows, settings.keys]);
  const data = useMemo(() => buildSeries(columns, rows, ignored, keys), [columns, rows, settings.ignored, keys]);
  const axis = columns.find(isTime);
  if (!axis && columns.some(isNumeric)) return html`<${Bars} columns=${columns} rows=${rows} />`;
  if (!axis || !columns.some(isNumeric)) {
    return html`
      <${EmptyState} icon="chart" title="This result cannot be charted"> A chart needs a numeric column. <//>
    `;
  }
  const zoomIn = () => {
    const { min, max } = zoom ?? { min: data.times[0], max: data.times[data.times.length - 1] };
    if (max - min > 4) setZoom({ min: (min + max) / 2, max });
  };
  const omit = (/** @type {string[]} */ names, /** @type {string} */ name) => names.filter((other) => other !== name);
  const renderToggle = (/** @type {Column} */ { name }) => {
    const toggle = (/** @type {boolean} */ isUsed) =>
      onChange({ ...settings, ignored: isUsed ? omit(ignored, name) : [...ignored, name] });
    return html`<${Checkbox} label=${name} checked=${!ignored.includes(name)} onChange=${toggle} />`;
  };
  const renderKeyToggle = (/** @type {Column} */ { name }) => {
    const toggle = (/** @type {boolean} */ isKey) =>
      onChange({ ...settings, ignored: omit(ignored, name), keys: isKey ? [...keys, name] : omit(keys, name) });
    return html`<${Checkbox} label=${name} checked=${keys.includes(name)} onChange=${toggle} />`;
  };
  const values = columns.filter((column) => isNumeric(column) && !(isInteger(column) && keys.includes(column.name)));
  // One numeric column must remain to be drawn.
  const integers = columns.filter(isNumeric).length > 1 ? columns.filter(isInteger) : [];
  const changeStyle = (/** @type {string} */ next) => onChange({ ...settings, style: next });
  return html`
    <div class="toolbar chart-settings">
      <${Select} label="Chart style" value=${style} options=${STYLES} onChange=${changeStyle} />
      <span class="muted">Values</span>
      ${values.map(renderToggle)}
      ${(columns.some(canSplitSeries) || integers.length > 0) && html`<span class="muted">Split by</span>`}
      ${columns.filter(canSplitSeries).map(renderToggle)} ${integers.map(renderKeyToggle)}
      <span class="grow" />
      ${zoom && onRefine && html`<${Button} onClick=${() => onRefine(zoom)}>Query this range<//>`}
      ${
        zoom
          ? html`<${Button} kind="quiet" onClick=${() => setZoom(null)}>Reset zoom<//>`
          : html`<span class="muted wide-only">Drag to zoom</span>`
      }
      <${Button} icon="plus" label="Zoom in on the newer half" onClick=${zoomIn} />
    </div>
    <div class="messages">${data.warnings.map((warning) => html`<${Message} tone="warning">${warning}<//>`)}</div>
    ${
      data.series.length === 0
        ? html`<${EmptyState} icon="chart" title="There are no values to draw" />`
        : html`
            <${Plot}
              data=${data}
              style=${style}
              timezone=${axis.type === "timestamptz" ? timezone : "UTC"}
              theme=${theme}
              zoom=${zoom}
              onZoom=${setZoom}
            />
          `
    }
  `;
}
