-- Synthetic tides, and a database whose names would break unquoted SQL or HTML.
CREATE DATABASE coast VGROUPS 2;
USE coast;
CREATE TABLE stations (name TEXT PRIMARY KEY, country TEXT, amplitude DOUBLE);
INSERT INTO stations VALUES ('Brest', 'FR', 2.7), ('Cuxhaven', 'DE', 1.5), ('Bergen', 'NO', 0.6);
CREATE STABLE tides (ts TIMESTAMP, level DOUBLE, temperature DOUBLE) TAGS (station VARCHAR(32), country VARCHAR(2));
INSERT INTO tides (tbname, station, country, ts, level, temperature)
SELECT lower(name), name, country, date_trunc('hour', now()) - n * INTERVAL '10 minutes',
       round((amplitude * sin(n / 11.86 + amplitude) * (1 - n / 1100.0) + sin(n / 23.0) / 5) * 1000) / 1000,
       CASE WHEN n % 7 <> 3 THEN round(80 + 10 * amplitude + 8 * sin(n / 23.0)) / 10 END
FROM stations, generate_series(0, 431) AS steps (n);
CREATE VIEW high_water AS SELECT station, max(level) AS level FROM tides GROUP BY station;

CREATE DATABASE lab VGROUPS 1;
USE lab;
CREATE TABLE counter (n INT);
CREATE STABLE "<img src=x onerror=alert(1)>`'"";\" (ts TIMESTAMP, "<b>`v" INT) TAGS ("<i>" VARCHAR(64));
INSERT INTO "<img src=x onerror=alert(1)>`'"";\" (tbname, "<i>", ts, "<b>`v")
SELECT '<img src=x onerror=alert(1)>' || n, 'it''s\' || n, now(), n FROM generate_series(1, 201) AS steps (n);
