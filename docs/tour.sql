-- A two-minute tour on two years of hourly readings of two electricity transformers.
-- docs/tutorial.md explains the main steps. The script can be run more than once.
-- Run it from the repository root: psql -h 127.0.0.1 -p 5433 -U root -f docs/tour.sql
\set ON_ERROR_STOP on
\pset pager off

\echo '== Create a database. The readings start in 2016, so retention (KEEP) exceeds the default of ten years.'
CREATE DATABASE IF NOT EXISTS power KEEP 36500 DURATION 30 VGROUPS 2;
USE power;

\echo '== Create a super table, which defines the columns and tags of all transformers.'
CREATE STABLE IF NOT EXISTS transformers (
    ts TIMESTAMP, hufl DOUBLE, hull DOUBLE, mufl DOUBLE, mull DOUBLE, lufl DOUBLE, lull DOUBLE, ot DOUBLE
) TAGS (station VARCHAR(16), region INT);

\echo '== Create a child table for each transformer.'
CREATE TABLE IF NOT EXISTS etth1 USING transformers TAGS ('north', 1)
             IF NOT EXISTS etth2 USING transformers TAGS ('south', 2);

\echo '== Load the CSV files with COPY.'
\copy etth1 FROM 'tests/data/ETTh1.csv' WITH (FORMAT csv, HEADER true)
\copy etth2 FROM 'tests/data/ETTh2.csv' WITH (FORMAT csv, HEADER true)

\echo '== Summarize each child table.'
SELECT tbname, station, count(*), min(ts), max(ts), avg(ot), last(ot)
FROM transformers GROUP BY tbname, station ORDER BY tbname;

\echo '== Downsample one month into weekly windows for each transformer.'
SELECT _wstart, tbname, count(*), avg(ot), max(hufl), last(ot)
FROM transformers WHERE ts >= '2017-01-01' AND ts < '2017-02-01'
PARTITION BY tbname INTERVAL(1w) ORDER BY tbname, _wstart;

\echo '== Aggregate by calendar month, in the time zone of the session.'
SELECT _wstart, avg(ot) AS oil, spread(ot) AS range
FROM etth1 WHERE ts >= '2017-01-01' AND ts < '2017-07-01' INTERVAL(1n);

\echo '== Find the rows with the highest oil temperature.'
SELECT ts, tbname, max(ot) FROM transformers;
SELECT ts, ot FROM etth2 ORDER BY ot DESC LIMIT 3;

\echo '== Join the two transformers hour by hour with standard SQL.'
SELECT count(*) AS hours, avg(a.ot - b.ot) AS difference
FROM etth1 a JOIN etth2 b ON a.ts = b.ts;

\echo '== Update a row by inserting at its timestamp. Omitted columns keep their values.'
INSERT INTO etth1 (ts, ot) VALUES ('2018-06-26 19:00:00', 11.5);
SELECT ts, hufl, ot FROM etth1 WHERE ts = '2018-06-26 19:00:00';

\echo '== Show the plan of a query.'
EXPLAIN SELECT tbname, avg(ot) FROM transformers GROUP BY tbname;
