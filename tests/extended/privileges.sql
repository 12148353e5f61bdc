-- The matrix of privileges.rs. Each line is one message, which every user of the heading above it sends to both
-- servers. Under "run", its effects remain. Under "try", it runs in a transaction that is rolled back.

-- run as root
CREATE USER nobody; CREATE USER sel; CREATE USER ins; CREATE USER upd
CREATE USER dlt; CREATE USER trn; CREATE USER refs; CREATE USER selins
CREATE USER selupd; CREATE USER seldlt; CREATE USER every; CREATE USER nested
CREATE USER reader; CREATE USER writer; CREATE USER own; CREATE USER heir
CREATE ROLE team NOLOGIN; CREATE ROLE division NOLOGIN
GRANT division TO team; GRANT team TO nested; GRANT own TO heir
GRANT pg_read_all_data TO reader; GRANT pg_write_all_data TO writer
CREATE SCHEMA shared; CREATE SCHEMA closed
GRANT USAGE ON SCHEMA shared, closed TO PUBLIC; GRANT CREATE ON SCHEMA shared TO PUBLIC
GRANT CREATE ON SCHEMA public TO own; GRANT CREATE ON SCHEMA closed TO division
CREATE TABLE secret (id INT); INSERT INTO secret VALUES (1)

-- run as own
CREATE TABLE t (id INT PRIMARY KEY, v INT); INSERT INTO t VALUES (1, 10), (2, 20)
CREATE INDEX t_v ON t (v)
CREATE TABLE probe (id INT PRIMARY KEY, v INT); INSERT INTO probe VALUES (1, 10)
CREATE TABLE source (id INT); INSERT INTO source VALUES (1), (3)
CREATE TABLE parent (id INT PRIMARY KEY); INSERT INTO parent VALUES (1), (2)
CREATE TABLE child (id INT REFERENCES parent ON DELETE CASCADE ON UPDATE SET NULL); INSERT INTO child VALUES (1)
CREATE TABLE serials (id SERIAL, v INT)
CREATE TABLE identities (id INT GENERATED ALWAYS AS IDENTITY, v INT)
CREATE TABLE series (ts TIMESTAMP, v INT); INSERT INTO series VALUES (now(), 1)
CREATE SEQUENCE q
CREATE VIEW w AS SELECT * FROM t
CREATE VIEW leak AS SELECT * FROM secret
GRANT SELECT ON t, parent, serials, identities, series TO sel, selins, selupd, seldlt
GRANT INSERT ON t, parent, serials, identities, series TO ins, selins
GRANT UPDATE ON t, parent, serials, identities, series TO upd, selupd
GRANT DELETE ON t, parent, serials, identities, series TO dlt, seldlt
GRANT TRUNCATE ON t, parent, serials, identities, series TO trn
GRANT REFERENCES ON t, parent, serials, identities, series TO refs
GRANT ALL ON t, parent, child, serials, identities, series TO every, division
GRANT SELECT ON source, leak TO PUBLIC; GRANT SELECT ON w TO nobody, every; GRANT INSERT ON child TO nobody
GRANT SELECT ON SEQUENCE q TO sel; GRANT UPDATE ON SEQUENCE q TO upd; GRANT ALL ON SEQUENCE q TO division
GRANT USAGE ON SEQUENCE q, serials_id_seq TO selins

-- Queries and writes.
-- try as nobody sel ins upd dlt trn refs selins selupd seldlt every nested reader writer own heir
SELECT * FROM t ORDER BY id
SELECT count(*) FROM t
SELECT v FROM t WHERE id = 1
SELECT 1 FROM t WHERE false
SELECT id FROM source WHERE EXISTS (SELECT 1 FROM t WHERE t.id = source.id)
WITH t AS (SELECT 5 AS id) SELECT id FROM t
SELECT v FROM series
EXPLAIN SELECT * FROM t
EXPLAIN ANALYZE SELECT * FROM t
DECLARE c CURSOR FOR SELECT id FROM t ORDER BY id; FETCH 1 FROM c
PREPARE p AS SELECT count(*) FROM t; EXECUTE p
COPY t TO STDOUT
COPY (SELECT max(v) FROM t) TO STDOUT
COPY t FROM STDIN
INSERT INTO t VALUES (3, 30)
INSERT INTO t VALUES (1, 30)
INSERT INTO t VALUES (3, (SELECT max(v) FROM t))
INSERT INTO t SELECT id + 10, v FROM t
INSERT INTO t VALUES (3, 30) RETURNING 1
INSERT INTO t VALUES (3, 30) RETURNING *
INSERT INTO t VALUES (1, 30) ON CONFLICT DO NOTHING
INSERT INTO t VALUES (1, 30) ON CONFLICT (id) DO NOTHING
INSERT INTO t VALUES (1, 30) ON CONFLICT (id) DO UPDATE SET v = excluded.v
INSERT INTO series VALUES (now(), 2)
UPDATE t SET v = 0
UPDATE t SET v = v + 1
UPDATE t SET v = 0 WHERE id = 1
UPDATE t SET v = 0 RETURNING 1
UPDATE t SET v = 0 RETURNING v
UPDATE t SET v = (SELECT max(id) FROM source)
UPDATE t SET v = (SELECT count(*) FROM t)
UPDATE t SET v = 0 FROM source WHERE source.id = 1
UPDATE t SET v = 0 FROM t other WHERE other.id = 1
UPDATE t SET v = secret.id FROM secret
UPDATE series SET v = 0
DELETE FROM t
DELETE FROM t WHERE id = 1
DELETE FROM t RETURNING v / 100
DELETE FROM t WHERE EXISTS (SELECT 1 FROM source WHERE id = 1)
DELETE FROM t WHERE EXISTS (SELECT 1 FROM source WHERE id * 10 = v)
DELETE FROM t USING source WHERE source.id = t.id
DELETE FROM series WHERE ts < '2020-01-01'
TRUNCATE t
MERGE INTO t USING source s ON t.id = s.id WHEN MATCHED THEN UPDATE SET v = 0
MERGE INTO t USING source s ON t.id = s.id WHEN MATCHED THEN DELETE
MERGE INTO t USING source s ON t.id = s.id WHEN NOT MATCHED THEN INSERT VALUES (s.id, 0)
MERGE INTO t USING source s ON t.id = s.id WHEN MATCHED THEN DELETE WHEN NOT MATCHED THEN INSERT VALUES (s.id, 0)
WITH gone AS (DELETE FROM t RETURNING id) SELECT sum(id) FROM gone
WITH added AS (INSERT INTO t VALUES (3, 30) RETURNING 1 AS one) SELECT * FROM added

-- Locks.
SELECT id FROM t WHERE id = 1 FOR UPDATE
SELECT id FROM t WHERE id = 1 FOR SHARE
LOCK t IN ACCESS SHARE MODE
LOCK t IN ROW EXCLUSIVE MODE
LOCK t IN SHARE MODE
LOCK t

-- Foreign keys are checked and cascade without privileges on the other table.
INSERT INTO child VALUES (2)
INSERT INTO child VALUES (5)
DELETE FROM parent
UPDATE parent SET id = id + 10
TRUNCATE parent CASCADE
CREATE TABLE shared.r (id INT REFERENCES t)

-- Sequences.
SELECT nextval('q') > 0; SELECT currval('q') > 0
SELECT setval('q', 100)
SELECT last_value > 0 FROM q
INSERT INTO serials (v) VALUES (1)
INSERT INTO serials VALUES (100, 1)
INSERT INTO identities (v) VALUES (1)
TRUNCATE serials RESTART IDENTITY

-- A view reads as its owner.
-- try as nobody sel every reader own heir
SELECT * FROM w ORDER BY id
SELECT count(*) FROM w, t
SELECT count(*) FROM t, w
SELECT * FROM leak
CREATE VIEW shared.mine AS SELECT * FROM t; SELECT count(*) FROM shared.mine
CREATE VIEW shared.mine AS SELECT * FROM w; SELECT count(*) FROM shared.mine

-- DDL.
-- try as nobody every nested writer own heir
CREATE TABLE n (id SERIAL); INSERT INTO n DEFAULT VALUES; SELECT * FROM n; DROP TABLE n
CREATE TABLE closed.n (id INT)
CREATE SEQUENCE closed.n
CREATE VIEW closed.n AS SELECT 1 AS one
CREATE TABLE shared.n AS SELECT * FROM t
CREATE TABLE shared.n (LIKE t)
CREATE TEMP TABLE n (id SERIAL); INSERT INTO n DEFAULT VALUES; SELECT * FROM n; DROP TABLE n
CREATE TEMP TABLE n AS SELECT * FROM t
CREATE SCHEMA n
ALTER SCHEMA closed RENAME TO n
DROP SCHEMA closed
ALTER TABLE t ADD COLUMN x INT DEFAULT 1
ALTER TABLE t ADD CHECK (v > 0)
ALTER TABLE source RENAME TO n
ALTER TABLE source SET SCHEMA closed
ALTER TABLE source SET SCHEMA shared
CREATE UNIQUE INDEX n ON t (v)
ALTER INDEX t_v RENAME TO n
DROP INDEX t_v
COMMENT ON TABLE t IS 'text'
COMMENT ON SCHEMA closed IS 'text'
ALTER SEQUENCE q INCREMENT 2
DROP SEQUENCE q
CREATE OR REPLACE VIEW w AS SELECT * FROM t WHERE id > 1
ALTER VIEW w RENAME TO n
DROP VIEW w
DROP TABLE serials

-- Statements outside a transaction block, and administration.
-- run as nobody sel ins upd dlt own
INSERT INTO identities (v) VALUES (2)
COPY serials FROM STDIN
UPDATE serials SET v = 3
DELETE FROM series
ALTER TABLE series ADD COLUMN x INT
CREATE TEMP TABLE scratch (id INT)
INSERT INTO scratch VALUES (1) RETURNING id
CREATE DATABASE n
CREATE USER n
ALTER USER every SUPERUSER
GRANT team TO nobody
GRANT SELECT ON secret TO nobody
ALTER TABLE t OWNER TO nobody
SET ROLE team
-- run as heir
SET ROLE own; SELECT current_user, session_user, count(*) FROM t

-- Each privilege through nested roles and through PUBLIC. Both users lose the privilege of the previous round.
-- run as own
REVOKE ALL ON probe FROM PUBLIC, division; GRANT SELECT ON probe TO division; GRANT DELETE ON probe TO PUBLIC
-- try as nobody nested
SELECT * FROM probe ORDER BY id
INSERT INTO probe VALUES (9, 9)
UPDATE probe SET v = 0
DELETE FROM probe
TRUNCATE probe
CREATE TABLE shared.r (id INT REFERENCES probe)

-- run as own
REVOKE ALL ON probe FROM PUBLIC, division; GRANT INSERT ON probe TO division; GRANT TRUNCATE ON probe TO PUBLIC
-- try as nobody nested
SELECT * FROM probe ORDER BY id
INSERT INTO probe VALUES (9, 9)
UPDATE probe SET v = 0
DELETE FROM probe
TRUNCATE probe
CREATE TABLE shared.r (id INT REFERENCES probe)

-- run as own
REVOKE ALL ON probe FROM PUBLIC, division; GRANT UPDATE ON probe TO division; GRANT REFERENCES ON probe TO PUBLIC
-- try as nobody nested
SELECT * FROM probe ORDER BY id
INSERT INTO probe VALUES (9, 9)
UPDATE probe SET v = 0
DELETE FROM probe
TRUNCATE probe
CREATE TABLE shared.r (id INT REFERENCES probe)

-- run as own
REVOKE ALL ON probe FROM PUBLIC, division; GRANT DELETE ON probe TO division; GRANT SELECT ON probe TO PUBLIC
-- try as nobody nested
SELECT * FROM probe ORDER BY id
INSERT INTO probe VALUES (9, 9)
UPDATE probe SET v = 0
DELETE FROM probe
TRUNCATE probe
CREATE TABLE shared.r (id INT REFERENCES probe)

-- run as own
REVOKE ALL ON probe FROM PUBLIC, division; GRANT TRUNCATE ON probe TO division; GRANT INSERT ON probe TO PUBLIC
-- try as nobody nested
SELECT * FROM probe ORDER BY id
INSERT INTO probe VALUES (9, 9)
UPDATE probe SET v = 0
DELETE FROM probe
TRUNCATE probe
CREATE TABLE shared.r (id INT REFERENCES probe)

-- run as own
REVOKE ALL ON probe FROM PUBLIC, division; GRANT REFERENCES ON probe TO division; GRANT UPDATE ON probe TO PUBLIC
-- try as nobody nested
SELECT * FROM probe ORDER BY id
INSERT INTO probe VALUES (9, 9)
UPDATE probe SET v = 0
DELETE FROM probe
TRUNCATE probe
CREATE TABLE shared.r (id INT REFERENCES probe)

-- Changes of owners and memberships.
-- run as root
GRANT SELECT ON secret TO own; REVOKE division FROM team; REVOKE pg_read_all_data FROM reader
ALTER TABLE t OWNER TO refs
-- try as nobody sel refs nested reader own
SELECT * FROM leak
SELECT count(*) FROM w
SELECT count(*) FROM t
ALTER TABLE t ADD COLUMN x INT
