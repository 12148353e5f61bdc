-- Time series with the parts that PostgreSQL's tables lack.
CREATE STABLE meters (ts TIMESTAMP, level TINYINT, total BIGINT UNSIGNED COMPRESS 'zstd', gain FLOAT, note NCHAR(4))
    TAGS ("Place" VARCHAR(20), since TIMESTAMP, ratio FLOAT, raw VARBINARY(4), lit BOOL) COMMENT 'It''s; here' KEEP 30000d;
CREATE TABLE "Odd 'one'" USING meters TAGS (E'a\\b'';\n"c', 1767225600123456789, 0.1, '\x00ff', true) TTL 900 COMMENT 'first';
CREATE TABLE unused USING meters TAGS (NULL, NULL, -2.5, NULL, NULL);
INSERT INTO "Odd 'one'" VALUES (1767225600000000001, -1, 18446744073709551615, 0.1, 'äöüß') (1767225600000000002, NULL, 0, NULL, '');
CREATE STABLE events (ts TIMESTAMP, v INT) TAGS (labels JSON);
INSERT INTO e1 USING events TAGS ('{"a": 1}') VALUES ('2026-01-01', 1);
CREATE STABLE fleet (ts TIMESTAMP, v INT) TAGS (n INT);
INSERT INTO fleet (tbname, ts, v, n) SELECT 'f' || n, '2026-01-01'::timestamptz, n, n FROM generate_series(1, 2100) n;
CREATE TABLE weather (ts TIMESTAMP, degrees FLOAT) WITH (kind = 'series') TTL 800;
INSERT INTO weather VALUES ('2026-01-01', 1.5);
CREATE VIEW daily AS SELECT count(*) AS n FROM e1 INTERVAL(1d);
