// The example queries and the sample data of an empty editor.

export const EXAMPLE = {
  name: "Example",
  showsChart: true,
  sql: `-- Two days of tides at two stations. This query needs no table.
SELECT now() - n * INTERVAL '10 minutes' AS ts, station, amplitude * sin(n / 11.86 + amplitude) AS level
FROM generate_series(0, 288) AS steps (n),
     (VALUES ('Brest', 2.7), ('Bergen', 0.6)) AS stations (station, amplitude);`,
};

/** It fails if the database exists, so that generated rows never mix with real ones. */
export const SAMPLE_DATA = `CREATE DATABASE sample;
CREATE STABLE sample.gauges (ts TIMESTAMP, level DOUBLE) TAGS (station VARCHAR(16));
INSERT INTO sample.gauges (tbname, station, ts, level)
SELECT lower(station), station, now() - n * INTERVAL '10 minutes', round(amplitude * sin(n / 11.86 + amplitude), 2)
FROM generate_series(0, 1008) AS steps (n),
     (VALUES ('Brest', 2.7), ('Bergen', 0.6), ('Cádiz', 1.4)) AS stations (station, amplitude);`;

export const SAMPLE_TABS = [
  { name: "Latest", sql: "SELECT station, last(level) FROM gauges GROUP BY station;" },
  { name: "Daily range", sql: "SELECT _wstart, station, spread(level) FROM gauges PARTITION BY station INTERVAL(1d);" },
  { name: "Hourly", sql: "SELECT _wstart, station, avg(level) FROM gauges PARTITION BY station INTERVAL(1h);" },
].map((tab) => ({ ...tab, database: "sample", showsChart: true }));
