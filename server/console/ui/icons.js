// Line icons on a grid of 24 units.

import { html } from "../vendor/bundle.js";

const FRAME = "M5 4h14a2 2 0 0 1 2 2v12a2 2 0 0 1-2 2H5a2 2 0 0 1-2-2V6a2 2 0 0 1 2-2z";
const CIRCLE = "M12 3a9 9 0 1 0 0 18 9 9 0 0 0 0-18z";

const PATHS = {
  access: "M12 4a4 4 0 1 0 0 8 4 4 0 0 0 0-8zM4 21c0-8 16-8 16 0",
  activity: "M3 12h4l3-8 4 16 3-8h4",
  alert: `${CIRCLE}M12 8v5m0 3v.1`,
  chart: "M4 4v16h16M8 15l4-6 3 3 5-6",
  check: `${CIRCLE}M8 12l3 3 5-6`,
  chevron: "M9 6l6 6-6 6",
  clock: `${CIRCLE}M12 7v5l3 2`,
  close: "M6 6l12 12M18 6L6 18",
  cluster: "M4 4h16v6H4zM4 14h16v6H4zM8 7h.1M8 17h.1",
  code: "M8 7l-5 5 5 5M16 7l5 5-5 5",
  copy: "M9 9h11v11H9zM5 15H4V4h11v1",
  database: "M4 6c0-4 16-4 16 0S4 10 4 6v12c0 4 16 4 16 0V6M4 12c0 4 16 4 16 0",
  download: "M12 4v11m-5-5l5 5 5-5M4 20h16",
  edit: "M4 20l1-5L16 4l4 4L9 19z",
  help: `${CIRCLE}M9.5 9.5c0-3 5-3 5 0 0 2-2.5 1.5-2.5 4m0 3v.1`,
  info: `${CIRCLE}M12 16v-5m0-3v-.1`,
  import: "M12 15V4M7 9l5-5 5 5M4 15v5h16v-5",
  layers: "M12 3l9 5-9 5-9-5zM3 12l9 5 9-5M3 16l9 5 9-5",
  link: "M9 15l6-6M11 6l1-1a5 5 0 0 1 7 7l-1 1M13 18l-1 1a5 5 0 0 1-7-7l1-1",
  logout: "M10 4H4v16h6M9 12h12m-4-4l4 4-4 4",
  moon: "M20 14A8.5 8.5 0 1 1 10 4a7 7 0 0 0 10 10z",
  number: "M10 4L8 20M16 4l-2 16M5 9h15M4 15h15",
  plan: "M4 4h8v4H4zM7 8v11h6M7 13h6M16 13h4M16 19h4",
  play: "M7 4l13 8-13 8z",
  plus: "M12 5v14M5 12h14",
  query: `${FRAME}M7 9l3 3-3 3M13 15h4`,
  recovery: "M12 3l8 3v6c0 4-3 7-8 9-5-2-8-5-8-9V6zM9 12l2 2 4-4",
  refresh: "M20 14a8 8 0 1 1-1-6M20 3v5h-5",
  sidebar: `${FRAME}M9 4v16`,
  stop: "M6 6h12v12H6z",
  streams: "M3 8c6-6 12 6 18 0M3 16c6-6 12 6 18 0",
  sun: "M12 8a4 4 0 1 0 0 8 4 4 0 0 0 0-8zM12 2v2m0 16v2M2 12h2m16 0h2M5 5l1 1m12 12l1 1M5 19l1-1M18 6l1-1",
  table: `${FRAME}M3 10h18M10 10v10`,
  tag: "M4 4h8l9 9-8 8-9-9zM8.5 8.5h.1",
  text: "M5 7V5h14v2M12 5v14m-3 0h6",
};

/** @typedef {keyof typeof PATHS} IconName */

/** @param {{ name: IconName }} props */
export function Icon({ name }) {
  return html`<svg class="icon icon-${name}" viewBox="0 0 24 24" aria-hidden="true"><path d=${PATHS[name]} /></svg>`;
}
