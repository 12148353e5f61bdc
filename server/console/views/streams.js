// The streams view: streams, continuous views, topics and consumer groups.

import { html } from "../vendor/bundle.js";
import { formatMillis, formatTime } from "../lib/format.js";
import { usePolling } from "../lib/hooks.js";
import { Page, TableCard, renderState } from "../ui/panels.js";

const STATEMENTS = {
  streams: "SELECT * FROM information_schema.ins_streams ORDER BY status = 'running', target_db, stream_name",
  topics: `SELECT db_name, topic_name, consumer_group, max(lag_ms) AS lag_ms, max(set_aside) AS set_aside
FROM information_schema.ins_topics LEFT JOIN information_schema.ins_subscriptions USING (db_name, topic_name)
GROUP BY 1, 2, 3 ORDER BY 1, 2, 3`,
};

/** @type {Record<string, import("../ui/panels.js").TableColumn[]>} */
const COLUMNS = {
  streams: [
    { title: "Name", field: "stream_name" },
    { title: "Status", field: "status", render: renderState },
    { title: "Source", field: "source_table", render: (table, row) => `${row.source_db}.${table}` },
    { title: "Target", field: "target_table", render: (table, row) => `${row.target_db}.${table}` },
    { title: "Lag", field: "lag_ms", kind: "number", render: formatMillis },
    { title: "Last error", field: "last_error", kind: "wide" },
    { title: "Failed at", field: "last_error_time", render: formatTime },
  ],
  topics: [
    { title: "Database", field: "db_name" },
    { title: "Topic", field: "topic_name" },
    { title: "Consumer group", field: "consumer_group" },
    { title: "Lag", field: "lag_ms", kind: "number", render: formatMillis },
    { title: "Rows set aside", field: "set_aside", kind: "wide" },
  ],
};

/** @param {import("../app.js").ViewProps} props */
export function StreamsView({ timezone }) {
  const polling = usePolling(STATEMENTS, timezone);
  const { streams, topics } = polling.queries;
  return html`
    <${Page} title="Streams" subtitle="Everything that follows the changes of a time series." polling=${polling}>
      <${TableCard}
        title="Streams and continuous views"
        query=${streams}
        columns=${COLUMNS.streams}
        empty="There are no streams."
      />
      <${TableCard} title="Topics" query=${topics} columns=${COLUMNS.topics} empty="There are no topics." />
    <//>
  `;
}
