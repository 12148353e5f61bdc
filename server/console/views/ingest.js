// Shows whether data is arriving, from the growth of counters between two polls.

import { html, useRef } from "../vendor/bundle.js";
import { fetchRows, loadLogin, parseFailure } from "../lib/api.js";
import { formatCount } from "../lib/format.js";
import { useLoaded } from "../lib/hooks.js";
import { ErrorMessage } from "../ui/controls.js";
import { Statistic } from "../ui/panels.js";

const INSERTED_ROWS =
  "SELECT sum(rows) AS n FROM pg_catalog.pg_stat_statements WHERE query ~* '^(insert|copy .* from stdin)'";

/** @param {AbortSignal} signal */
async function readCounters(signal) {
  const response = await fetch("metrics", { headers: { Authorization: `Bearer ${loadLogin()?.token}` }, signal });
  const text = await response.text();
  if (!response.ok) throw parseFailure(response.status, text);
  const [points, rejected] = ["points", "rejected"].map((name) =>
    [...text.matchAll(new RegExp(`^marigraph_ingest_${name}_total.* (\\d+)$`, "gm"))].reduce(
      (sum, [, count]) => sum + Number(count),
      0,
    ),
  );
  const [[{ n }]] = await fetchRows({ sql: INSERTED_ROWS }, signal);
  return { points, rejected, rows: Number(n), seconds: performance.now() / 1000 };
}

/** @param {{ revision: unknown }} props */
export function IngestStatistics({ revision }) {
  const latest = useRef(/** @type {Awaited<ReturnType<typeof readCounters>> | null} */ (null));
  const { value, error } = useLoaded(
    async (signal) => {
      const [before, now] = [latest.current, await readCounters(signal)];
      latest.current = now;
      const formatRate = (/** @type {"rows" | "points"} */ name) =>
        before && now[name] >= before[name]
          ? formatCount(Math.ceil((now[name] - before[name]) / (now.seconds - before.seconds)))
          : undefined;
      return { rows: formatRate("rows"), points: formatRate("points"), rejected: now.rejected };
    },
    [revision],
  );
  return html`
    <${ErrorMessage} error=${error} />
    <div class="statistics">
      <${Statistic} label="Rows per second by SQL" value=${value?.rows} />
      <${Statistic} label="Points per second from this dnode's collectors" value=${value?.points} />
      <${Statistic}
        label="Points rejected since its start"
        value=${value?.rejected}
        tone=${value?.rejected ? "warning" : "good"}
      />
    </div>
  `;
}
