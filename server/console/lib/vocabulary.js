// The words of Marigraph's SQL, for highlighting, completion and quoting.

/** @param {string} text */
const splitWords = (text) => text.trim().split(/\s+/);

/** Words that are quoted when they are used as names. */
export const RESERVED_WORDS = new Set(
  splitWords(`
  all analyse analyze and any array as asc asymmetric authorization between bigint binary bit boolean both case cast
  char character check coalesce collate collation column concurrently constraint count_window create cross
  current_catalog current_date current_role current_schema current_time current_timestamp current_user dec decimal
  default deferrable desc distinct do else end event_window every except exists extract false fetch fill float for
  foreign freeze from full grant greatest group grouping having ilike in initially inner inout int integer intersect
  interval into is isnull join lateral leading least left like limit localtime localtimestamp national natural nchar
  none normalize not notnull now null nullif numeric offset on only or order out outer overlaps overlay partition
  placing position precision primary range real references returning right row select session session_user setof
  similar sliding slimit smallint soffset some state_window substring symmetric table tablesample tags then time
  timestamp to today top trailing treat trim true union unique user using values varchar variadic verbose when where
  window with xmlattributes xmlconcat xmlelement xmlexists xmlforest xmlnamespaces xmlparse xmlpi xmlroot xmlserialize
  xmltable
`),
);

export const OTHER_KEYWORDS = splitWords(`
  _irowts _rowts _wduration _wend _wstart add alerts alter archive asof backup backups begin by cascade cluster commit
  compact conflict copy database databases delete describe dnodes drop duration explain filter flush if index insert
  keep key kill linear mnodes next nulls over prev queries query recursive rename replace replica restore revoke role
  rollback schema sequence set show stable stables stream streams tables tag tbname topic truncate update use vgroups
  view wal
`);

export const TYPES = splitWords(`
  bigint bool boolean bytea date decimal double float int integer json jsonb nchar numeric real serial smallint text
  timestamp timestamptz tinyint unsigned uuid varbinary varchar
`);

/** Functions with their arguments. A test of the server checks that those of `syntax::functions` are all here. */
export const FUNCTIONS = {
  acos: "x",
  apercentile: "x, p [, algorithm]",
  asin: "x",
  avg: "x",
  bottom: "x, k",
  cast: "x AS type",
  char: "n [, …]",
  coalesce: "x, …",
  cols: "f, y [, …]",
  concat: "a [, …]",
  concat_ws: "separator, a [, …]",
  count: "x",
  crc32: "text",
  csum: "x",
  date_bin: "stride, ts, origin",
  date_trunc: "field, ts",
  dayofweek: "ts",
  derivative: "x, unit, no_falls",
  diff: "x [, option]",
  elapsed: "ts [, unit]",
  exp: "x",
  fill_forward: "x",
  first: "x",
  generate_series: "start, stop [, step]",
  greatest: "a [, …]",
  group_concat: "x, separator",
  histogram: "x, kind, bins, normalized",
  histogram_quantile: "q, le, x [, series]",
  hyperloglog: "x",
  if: "condition, a, b",
  increase: "x",
  interp: "x [, skip_null]",
  irate: "x",
  last: "x",
  last_row: "x",
  least: "a [, …]",
  leastsquares: "x, start, step",
  length: "text",
  ln: "x",
  log: "x [, base]",
  mavg: "x, k",
  max: "x",
  min: "x",
  mod: "x, y",
  mode: "x",
  now: "",
  percentile: "x, p [, …]",
  rate: "x",
  pow: "x, y",
  rand: "[seed]",
  round: "x [, digits]",
  sample: "x, k",
  spread: "x",
  sqrt: "x",
  statecount: "x, operator, y",
  stateduration: "x, operator, y [, unit]",
  std: "x",
  stddev: "x",
  substr: "text, from [, count]",
  substring_index: "text, mark, n",
  sum: "x",
  tail: "x, k [, skip]",
  timediff: "a, b [, unit]",
  timetruncate: "ts, unit [, local]",
  to_base64: "text",
  to_iso8601: "ts [, zone]",
  to_unixtimestamp: "text [, as_time]",
  today: "",
  top: "x, k",
  trim: "part FROM text",
  truncate: "x [, digits]",
  twa: "x",
  unique: "x",
  variance: "x",
  week: "ts [, mode]",
  weekday: "ts",
  weekofyear: "ts",
};
