-- One statement per line. write_rules.rs runs each on Marigraph and on PostgreSQL.
-- Unique keys and checks
INSERT INTO site VALUES (1, 'a'), (2, 'b'), (3, NULL), (4, NULL)
INSERT INTO site VALUES (5, 'a')
INSERT INTO site VALUES (5, 'x'), (6, 'x')
UPDATE site SET code = 'b' WHERE id = 1
UPDATE site SET id = id, code = code
INSERT INTO device VALUES (1, 1, 5), (2, 1, 0), (3, 2, NULL), (4, NULL, 1)
INSERT INTO device VALUES (5, 1, -1)
UPDATE device SET load = load - 1
CREATE TABLE person (id int PRIMARY KEY, email text, active bool, tag jsonb UNIQUE)
CREATE UNIQUE INDEX ON person (lower(email)) WHERE active
INSERT INTO person VALUES (1, 'A@x', true, '1'), (2, 'a@x', false, '2')
INSERT INTO person VALUES (3, 'a@X', true)
INSERT INTO person VALUES (3, 'c', true, '1.0')
UPDATE person SET active = true WHERE id = 2
INSERT INTO person VALUES (3, 'a@X', true) ON CONFLICT (lower(email)) DO NOTHING
INSERT INTO person VALUES (3, 'a@X', true) ON CONFLICT (lower(email)) WHERE active DO UPDATE SET email = excluded.email RETURNING *
-- Foreign keys
INSERT INTO device VALUES (5, 9, 0)
UPDATE device SET site = 9 WHERE id = 1
INSERT INTO note VALUES (1, 1, 'a'), (2, 3, 'b')
UPDATE site SET id = 7 WHERE id = 1
UPDATE site SET code = 'z' WHERE id = 7
DELETE FROM site WHERE id = 2
DELETE FROM site
SELECT * FROM device FULL JOIN note ON note.device = device.id
BEGIN; INSERT INTO note VALUES (3, 8); INSERT INTO device VALUES (8); COMMIT
BEGIN; INSERT INTO note VALUES (4, 9)
COMMIT
BEGIN; INSERT INTO note VALUES (4, 9); SAVEPOINT s; INSERT INTO device VALUES (9); SET CONSTRAINTS ALL IMMEDIATE; ROLLBACK TO s
COMMIT
BEGIN; SET CONSTRAINTS note_device_fkey IMMEDIATE; INSERT INTO note VALUES (4, 9)
ROLLBACK; BEGIN; SET CONSTRAINTS site_pkey DEFERRED
ROLLBACK; BEGIN; SET CONSTRAINTS missing DEFERRED
ROLLBACK
CREATE TABLE tree (id int PRIMARY KEY, parent int REFERENCES tree ON DELETE CASCADE ON UPDATE CASCADE)
INSERT INTO tree VALUES (3, 2), (2, 1), (1, 1), (4, NULL)
UPDATE tree SET id = id + 10
SELECT * FROM tree
DELETE FROM tree WHERE id = 11
SELECT * FROM tree
CREATE TABLE pair (a int, b text, PRIMARY KEY (a, b))
CREATE TABLE link (b varchar(3) DEFAULT 'x', a int8 DEFAULT 1, FOREIGN KEY (b, a) REFERENCES pair (b, a) MATCH FULL ON DELETE SET DEFAULT ON UPDATE RESTRICT)
INSERT INTO pair VALUES (1, 'x'), (2, 'y'); INSERT INTO link VALUES ('y', 2), (NULL, NULL)
INSERT INTO link VALUES ('y', NULL)
INSERT INTO link VALUES ('y', 5000000000)
UPDATE pair SET b = 'z' WHERE a = 2
DELETE FROM pair WHERE a = 2
DELETE FROM pair WHERE a = 1
SELECT * FROM link
TRUNCATE pair
TRUNCATE pair CASCADE
SELECT count(*) FROM link
TRUNCATE pair, link, tree
-- Generated columns
CREATE TABLE box (id int PRIMARY KEY, side int DEFAULT 2, area int GENERATED ALWAYS AS (side * side) STORED UNIQUE CHECK (area < 99))
INSERT INTO box VALUES (1) RETURNING *
INSERT INTO box VALUES (2, 3, DEFAULT)
INSERT INTO box VALUES (3, 4, 16)
INSERT INTO box VALUES (3, -3)
INSERT INTO box SELECT 3, 4 RETURNING area
UPDATE box SET side = 5, area = DEFAULT WHERE id = 1 RETURNING *
UPDATE box SET area = 1
UPDATE box SET side = 10 WHERE id = 1
INSERT INTO box VALUES (2, 6) ON CONFLICT (id) DO UPDATE SET side = excluded.area - 29 RETURNING *
-- ON CONFLICT
INSERT INTO site VALUES (2, 'q'), (10, 'b'), (11, 'n'), (11, 'o'), (12, 'o') ON CONFLICT DO NOTHING RETURNING *
INSERT INTO site VALUES (13, 'b') ON CONFLICT (id) DO NOTHING
INSERT INTO site AS s VALUES (14, 'p'), (11, '1'), (15, 'r') ON CONFLICT ON CONSTRAINT site_pkey DO UPDATE SET code = s.code || excluded.code RETURNING *
INSERT INTO site VALUES (11, 'u'), (12, 'v') ON CONFLICT (id) DO UPDATE SET code = excluded.code WHERE site.id > 11 OR false
INSERT INTO site VALUES (11, 'u'), (11, 'w') ON CONFLICT (id) DO UPDATE SET code = excluded.code
INSERT INTO site VALUES (20, 'u'), (20, 'w') ON CONFLICT (id) DO UPDATE SET code = excluded.code
INSERT INTO site VALUES (20) ON CONFLICT (id) DO UPDATE SET code = code
INSERT INTO site VALUES (11) ON CONFLICT (id, code) DO NOTHING
INSERT INTO site VALUES (11) ON CONFLICT DO UPDATE SET code = NULL
INSERT INTO site SELECT g FROM generate_series(14, 17) g ON CONFLICT (id) DO UPDATE SET code = DEFAULT
INSERT INTO site SELECT 1 WHERE false ON CONFLICT (id) DO UPDATE SET code = NULL RETURNING id
INSERT INTO device VALUES (1, NULL, -1) ON CONFLICT DO NOTHING
-- MERGE
MERGE INTO device d USING (VALUES (1, 2), (2, 0), (30, 3), (31, 0)) v (id, load) ON d.id = v.id WHEN MATCHED AND v.load = 0 THEN DELETE WHEN MATCHED THEN UPDATE SET load = 10 / v.load WHEN NOT MATCHED AND load = 0 THEN DO NOTHING WHEN NOT MATCHED THEN INSERT VALUES (id, DEFAULT, load)
MERGE INTO device USING site ON device.id = 1 WHEN MATCHED THEN UPDATE SET load = 0
MERGE INTO device USING site ON false WHEN NOT MATCHED THEN INSERT (id) VALUES (40)
MERGE INTO device USING site ON true WHEN MATCHED THEN DELETE WHEN MATCHED THEN DO NOTHING
WITH v AS (SELECT 41 AS n) MERGE INTO device USING v ON id = n WHEN NOT MATCHED THEN INSERT (id, load) VALUES (n, '7')
-- WITH
WITH gone AS (DELETE FROM device WHERE id >= 30 RETURNING *) INSERT INTO site SELECT id, 'd' || load FROM gone ORDER BY id RETURNING *
WITH d AS (INSERT INTO device VALUES (50, 50) RETURNING site), s (n) AS (INSERT INTO site SELECT site FROM d RETURNING id) SELECT n, (SELECT count(*) FROM site WHERE id = 50) FROM s
WITH u AS (UPDATE device SET load = 9 WHERE id = 50 RETURNING id) DELETE FROM device WHERE id IN (SELECT id FROM u)
WITH u AS (UPDATE device SET load = 0 RETURNING load) SELECT 1 / x.n FROM u x (n)
WITH u AS (DELETE FROM device WHERE id = 50) SELECT 1
WITH RECURSIVE r (n) AS (SELECT 60 UNION ALL SELECT n + 1 FROM r WHERE n < 62) INSERT INTO site SELECT n FROM r
WITH RECURSIVE r (n) AS (SELECT 61 UNION ALL SELECT n + 1 FROM r WHERE n < 62) DELETE FROM site USING r WHERE id = n
WITH v AS (SELECT 70 AS n) INSERT INTO site VALUES ((SELECT n FROM v))
-- Locking clauses
SELECT * FROM site WHERE id < 12 ORDER BY id DESC LIMIT 2 OFFSET 1 FOR UPDATE SKIP LOCKED
SELECT s.id, d.id FROM site s JOIN device d ON d.site = s.id FOR NO KEY UPDATE OF s, d NOWAIT
SELECT * FROM device d LEFT JOIN site s ON d.site = s.id FOR KEY SHARE OF d
SELECT * FROM site FOR UPDATE OF other
SELECT * FROM (SELECT id FROM site) s FOR SHARE
SELECT id FROM site s WHERE EXISTS (SELECT 1 FROM device WHERE site = s.id FOR UPDATE)
UPDATE device SET load = 3 WHERE id = (SELECT id FROM device ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED) RETURNING *
WITH next AS (SELECT id FROM device ORDER BY id LIMIT 1 + 1 FOR UPDATE SKIP LOCKED) UPDATE device d SET load = 4 FROM next WHERE d.id = next.id RETURNING d.id
BEGIN; DECLARE c CURSOR FOR SELECT id FROM site ORDER BY id DESC FOR UPDATE; FETCH 2 FROM c; COMMIT
BEGIN READ ONLY; SELECT * FROM site FOR UPDATE
ROLLBACK
SELECT pg_advisory_lock(1), pg_try_advisory_lock(0, 1), pg_advisory_xact_lock_shared(2), pg_try_advisory_lock(NULL)
SELECT pg_advisory_unlock(1), pg_advisory_unlock(2), pg_advisory_unlock_shared(0, 1)
SELECT pg_advisory_unlock_all()
SELECT pg_advisory_unlock(0, 1)
SELECT * FROM site; SELECT * FROM device; SELECT * FROM note; SELECT * FROM box
