-- Release 1.2.0 ran this with `defaults = 1`, and `backup_dir` set to the folder `store`. It then got the line
-- `cpu.load,host=a.example host=1.5 1780480800000000000` at `/write?db=old&table_name_key=host`, ran
-- `BACKUP CLUSTER TO '' WITH (USERS = 'plain')`, and was killed.
-- `open.tar.zst` has its directory as `data`, and that folder. tests/extended/conversion.rs opens both.
CREATE DATABASE old KEEP 3650;
CREATE DATABASE chosen WAL_LEVEL 1 WAL_FSYNC_PERIOD 0 KEEP 400;
CREATE DATABASE waiting COMMENT 'gets REPLICA 3 once the cluster has three dnodes again';
SET defaults = 2;
CREATE DATABASE newer WAL_LEVEL 1 WAL_FSYNC_PERIOD 3000 KEEP 3650;
\connect old
CREATE TABLE jobs (id SERIAL PRIMARY KEY, day date, size float8, tags int[]);
INSERT INTO jobs VALUES (1, '2026-06-03', 2.4, '{1,2}');
CREATE FUNCTION twice(n int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT n * 2';
CREATE VIEW rounded AS SELECT twice(size) AS n FROM jobs;
CREATE VIEW weeks AS SELECT id, time_bucket('1 week', day) AS week FROM jobs;
CREATE VIEW everything AS SELECT * FROM jobs;
CREATE MATERIALIZED VIEW sets AS SELECT coalesce(unnest(tags), 0) AS tag FROM jobs;
CREATE STABLE meters (ts TIMESTAMP, v DOUBLE) TAGS (site INT);
INSERT INTO m1 USING meters TAGS (1) VALUES ('2026-06-03 10:00:00+00', 1.4);
CREATE STREAM doubled INTO doubled_sums AS SELECT _wstart, sum(twice(v)) AS total FROM meters INTERVAL(1h);
CREATE SCHEMA billing;
CREATE TABLE billing.invoices (id int PRIMARY KEY);
INSERT INTO billing.invoices VALUES (7);
CREATE USER anything PASSWORD 'anything-secret';
CREATE USER clerk PASSWORD 'clerk-secret';
GRANT SELECT ON billing.invoices, jobs TO clerk;
ALTER USER clerk SET search_path = billing;
ALTER USER anything SET defaults = 1;
ALTER USER anything SET postgres_tables = off;
INSERT INTO m1 VALUES ('2026-06-03 10:00:00+00', 1.4);
