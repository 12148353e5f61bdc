-- A super table that two users share.
CREATE STABLE meters (ts TIMESTAMP, v INT) TAGS (site VARCHAR(8));
INSERT INTO n1 USING meters TAGS ('north') VALUES (now, 1) s1 USING meters TAGS ('south') VALUES (now, 2);
CREATE TABLE ledger (id serial PRIMARY KEY, amount int);
INSERT INTO ledger (amount) VALUES (5);
CREATE USER tenant;
CREATE USER device;
GRANT READ ON app.meters WITH site = 'north' TO tenant;
GRANT WRITE ON app.meters WITH site = 'south' TO device;
