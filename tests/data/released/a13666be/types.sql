-- Release 1.2.0 ran this with `defaults = 2`, and was stopped. Each object has a sum, an average or a JSON null, whose
-- type or value differs in 2.0. `types.tar.zst` has its directory, which tests/extended/stored_types.rs opens.
CREATE TABLE docs (id int PRIMARY KEY, j jsonb CHECK (j->'k' IS NULL));
INSERT INTO docs VALUES (1, '{"k": null}'), (2, '{}');
CREATE TABLE keys (id int PRIMARY KEY, j jsonb);
CREATE UNIQUE INDEX one_key ON keys ((j->'k'));
INSERT INTO keys VALUES (1, '{"k": null}'), (2, '{"k": null}'), (3, '{"k": 1}');
CREATE TABLE tagged (id int PRIMARY KEY, j jsonb, k jsonb GENERATED ALWAYS AS (j->'k') STORED, CHECK (power(id * 1.1, 2) < 1000));
CREATE INDEX ON tagged ((j->'k'));
INSERT INTO tagged (id, j) VALUES (1, '{"k": null}'), (2, '{"k": 2}');
CREATE TABLE counts (at timestamptz NOT NULL, n bigint, i int) WITH (tsdb.hypertable);
INSERT INTO counts VALUES ('2026-01-01 01:00Z', 2, 1), ('2026-01-01 02:00Z', 3, 2);
CREATE TABLE copied AS SELECT sum(n) AS total, count(*) AS n, avg(i) AS mean FROM counts;
CREATE TABLE marked AS SELECT avg(i) AS mean FROM counts;
INSERT INTO marked VALUES ('NaN');
CREATE MATERIALIZED VIEW whole AS SELECT sum(n) AS total, count(*) AS n, avg(i) AS mean, stddev(i) AS spread FROM counts;
CREATE MATERIALIZED VIEW days WITH (timescaledb.continuous) AS
    SELECT time_bucket('1 day', at) AS day, sum(n) AS total, count(*) AS n, avg(i) AS mean FROM counts GROUP BY 1;
CREATE VIEW bits AS SELECT bit_or(total) AS bits FROM (SELECT sum(n) AS total FROM counts) t;
CREATE STABLE meters (ts timestamp, n bigint) TAGS (site int);
INSERT INTO m1 USING meters TAGS (1) VALUES ('2026-01-01 01:00Z', 2) ('2026-01-01 02:00Z', 3);
CREATE STREAM daily FILL_HISTORY 1 INTO daily AS SELECT _wstart, sum(n) AS total, count(*) AS n, avg(n) AS mean FROM meters INTERVAL(1d);
REFRESH STREAM daily;
