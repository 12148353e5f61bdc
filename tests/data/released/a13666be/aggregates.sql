-- Release 1.2.0 ran this with `defaults = 2`, and `backup_dir` set to the folder `store`. `aggregates.tar.zst` has its
-- directory as `data`, that folder, and the output of pg_dump as `dump.sql`. tests/extended/hypertables/upgrade.rs opens them.
CREATE DATABASE d;
\connect d
CREATE TABLE cut (t timestamptz, v int) WITH (tsdb.hypertable, tsdb.chunk_interval = '1 day');
CREATE TABLE whole (t timestamptz, v int) WITH (tsdb.hypertable, tsdb.chunk_interval = '1 day');
INSERT INTO cut SELECT timestamptz '2026-03-01 00:30Z' + i * interval '1 hour', 1 FROM generate_series(0, 119) i;
INSERT INTO whole SELECT * FROM cut;
INSERT INTO cut VALUES (NULL, 1);
CREATE MATERIALIZED VIEW cut_days WITH (timescaledb.continuous) AS
    SELECT time_bucket('1 day', t) AS day, count(*), avg(v) FROM cut GROUP BY 1;
CREATE MATERIALIZED VIEW whole_days WITH (timescaledb.continuous, timescaledb.materialized_only = false) AS
    SELECT time_bucket('1 day', t) AS day, count(*), avg(v) FROM whole GROUP BY 1;
SELECT drop_chunks('cut', timestamptz '2026-03-03 12:00Z');
SELECT drop_chunks('whole', timestamptz '2026-03-03 00:00Z');
CREATE TABLE expiring (t timestamptz NOT NULL) WITH (tsdb.hypertable);
SELECT add_retention_policy('expiring', interval '30 days');
BACKUP DATABASE d TO '';
