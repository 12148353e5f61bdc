-- Release 1.2.0 ran this with `defaults = 2`, and was stopped. Each object has a mistake that 2.0 refuses in new text.
-- `mistakes.tar.zst` has its directory, which tests/extended/stored_mistakes.rs opens.
CREATE TABLE jobs (
    id int PRIMARY KEY,
    at timestamptz DEFAULT now() - 90 CHECK (at > 1893456000),
    day date DEFAULT '2026-01-15' CHECK (day < 20260101),
    name text COLLATE "en_US",
    is_late bool GENERATED ALWAYS AS (day > 5) STORED
);
CREATE UNIQUE INDEX names ON jobs ((lower(name) COLLATE "en_US")) WHERE day > 5;
INSERT INTO jobs (id, name) VALUES (1, 'a'), (2, 'B');
CREATE FUNCTION is_past(t timestamptz, slack int DEFAULT 1) RETURNS bool LANGUAGE sql RETURN t < now() + 9000 + slack;
CREATE VIEW past AS SELECT id, at FROM jobs WHERE at < now() + 9000;
CREATE VIEW pairs AS SELECT count(*) FILTER (WHERE a.id) AS n FROM jobs a JOIN past b;
CREATE VIEW sorted AS SELECT name, word FROM jobs, (VALUES ("w")) v (word) ORDER BY name COLLATE "en_US";
CREATE MATERIALIZED VIEW early AS SELECT id FROM jobs WHERE day < 20260101;
CREATE STABLE meters (ts timestamp, v int) TAGS (site int);
CREATE STREAM hourly INTO hourly AS SELECT _wstart, count(*) FILTER (WHERE v) AS n FROM meters WHERE ts > 5 INTERVAL(1h);
