-- fleet panel
SELECT $__timeGroup AS "time", avg(temperature) FROM readings WHERE $__timeFilter GROUP BY 1 ORDER BY 1;

-- device panel
SELECT $__timeGroup AS "time", min(power), max(power)
FROM readings WHERE $__timeFilter AND device = 'd7' GROUP BY 1 ORDER BY 1;

-- panel by device
SELECT $__timeGroup AS "time", device, avg(power)
FROM readings WHERE $__timeFilter AND device IN ('d1', 'd2', 'd3', 'd4', 'd5') GROUP BY 1, 2 ORDER BY 1, 2;

-- converted panel
SELECT $__timeGroup AS "time", avg(temperature * 1.8 + 32) FROM readings WHERE $__timeFilter GROUP BY 1 ORDER BY 1;

-- raw panel
SELECT ts, temperature FROM readings WHERE $__timeFilter AND device = 'd7' ORDER BY 1;

-- epoch filter
SELECT count(*), avg(power) FROM readings WHERE extract(epoch from ts) BETWEEN 1774742400 AND 1774746000;

-- variable
SELECT DISTINCT device FROM readings WHERE $__timeFilter ORDER BY 1;

-- latest values
SELECT DISTINCT ON (device) device, ts, battery FROM readings ORDER BY device, ts DESC;

-- hourly
SELECT date_trunc('hour', ts), avg(temperature) FROM readings GROUP BY 1 ORDER BY 1;

-- daily by device
SELECT CAST(ts AS date), device, sum(power) FROM readings GROUP BY 1, 2 ORDER BY 1, 2;

-- weeks from Sunday
SELECT date_trunc('week', ts + interval '1 day') + interval '-1 day', count(*) FROM readings GROUP BY 1 ORDER BY 1;

-- monthly
SELECT month, max(power) FROM (SELECT date_trunc('month', ts) AS month, power
FROM readings) AS source GROUP BY 1 ORDER BY 1;

-- days elsewhere
SELECT (ts AT TIME ZONE 'Asia/Kolkata')::date, avg(power) FROM readings GROUP BY 1 ORDER BY 1;

-- heat map
SELECT extract(isodow from ts), extract(hour from ts), avg(power) FROM readings GROUP BY 1, 2 ORDER BY 1, 2;

-- office hours
SELECT device, avg(power) FROM readings WHERE extract(hour from ts) BETWEEN 8 AND 17 GROUP BY 1 ORDER BY 1;

-- one date
SELECT count(*), min(temperature) FROM readings WHERE ts::date = DATE '2026-03-29';

-- active devices
SELECT ts::date, count(DISTINCT device) FROM readings GROUP BY 1 ORDER BY 1;

-- daily by region
SELECT region, ts::date, sum(power) FROM readings JOIN devices USING (device) GROUP BY 1, 2 ORDER BY 1, 2;

-- overloads
SELECT region, count(*) FROM readings JOIN devices USING (device) WHERE power > rated GROUP BY 1 ORDER BY 1;

-- share of gaps
SELECT device, count(*) FILTER (WHERE temperature IS NULL), count(*) FROM readings GROUP BY 1 ORDER BY 1;

-- alarms
SELECT count(*) FROM readings WHERE temperature > 33 OR battery < 5;

-- scaled integer
SELECT max(battery / 10.0) FROM readings WHERE $__timeFilter;

-- histogram
SELECT floor(power / 50) * 50, count(*) FROM readings GROUP BY 1 ORDER BY 1;

-- deviation
SELECT device, stddev(temperature) FROM readings GROUP BY 1 ORDER BY 1;

-- percentiles
SELECT percentile_cont(0.5) WITHIN GROUP (ORDER BY power), percentile_cont(0.95) WITHIN GROUP (ORDER BY power)
FROM readings WHERE $__timeFilter;

-- largest jumps
SELECT device, max(jump) FROM (SELECT device, power - lag(power) OVER (PARTITION BY device ORDER BY ts) AS jump
FROM readings WHERE $__timeFilter) AS jumps GROUP BY 1 ORDER BY 1;

-- highest readings
SELECT ts, device, power FROM readings ORDER BY power DESC, ts, device LIMIT 20;

-- newest page
SELECT ts, device, temperature FROM readings ORDER BY ts DESC, device LIMIT 50;

-- log volume
SELECT $__timeGroup AS "time", level, count(*) FROM logs WHERE $__timeFilter GROUP BY 1, 2 ORDER BY 1, 2;

-- log search
SELECT ts, device, message FROM logs WHERE message LIKE '%timeout%' ORDER BY ts DESC, device LIMIT 100;

-- distinct messages
SELECT count(*), max(n) FROM (SELECT count(*) AS n FROM logs GROUP BY message) AS messages;

-- rounded values
SELECT round(temperature::numeric, 0), count(*) FROM readings WHERE $__timeFilter GROUP BY 1 ORDER BY 1;

-- time in range
SELECT ts::date, sum(CASE WHEN temperature BETWEEN 18 AND 24 THEN 1 ELSE 0 END), count(*)
FROM readings GROUP BY 1 ORDER BY 1;

-- hourly percentile
SELECT date_trunc('hour', ts), percentile_cont(0.95) WITHIN GROUP (ORDER BY power)
FROM readings WHERE $__timeFilter GROUP BY 1 ORDER BY 1;

-- moving average
SELECT ts, avg(power) OVER (ORDER BY ts ROWS 9 PRECEDING)
FROM readings WHERE $__timeFilter AND device = 'd7' ORDER BY 1;

-- utilization
SELECT d.region, count(*), count(DISTINCT r.device), avg(r.power), avg(d.rated)
FROM readings r LEFT JOIN devices d ON r.device = d.device WHERE $__timeFilter GROUP BY 1 ORDER BY 1;

-- one region
SELECT $__timeGroup AS "time", sum(power) FROM readings
WHERE $__timeFilter AND device IN (SELECT device FROM devices WHERE region = 'region3') GROUP BY 1 ORDER BY 1;

-- summary
SELECT count(*), count(DISTINCT device), min(ts), max(ts), avg(power) FROM readings;

-- busiest devices
SELECT device, sum(power) FROM readings WHERE $__timeFilter GROUP BY 1 ORDER BY 2 DESC LIMIT 10;

-- errors by device
SELECT device, count(*) FROM logs WHERE level = 'error' GROUP BY 1 ORDER BY 1;
