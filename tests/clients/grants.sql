-- Owners and grants on each kind of object.
CREATE SCHEMA sales AUTHORIZATION ann;
CREATE TABLE sales.orders (id serial PRIMARY KEY, amount int);
CREATE TABLE notes (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, body text);
CREATE VIEW bodies AS SELECT body FROM notes;
CREATE SEQUENCE tickets;
ALTER TABLE sales.orders OWNER TO ann;
ALTER VIEW bodies OWNER TO staff;
GRANT USAGE ON SCHEMA sales TO staff;
GRANT CREATE ON SCHEMA public TO ann;
GRANT ALL ON sales.orders TO "b=""c";
GRANT SELECT, INSERT ON notes TO staff;
GRANT SELECT ON bodies TO PUBLIC;
GRANT USAGE ON SEQUENCE tickets, sales.orders_id_seq, notes_id_seq TO staff;
ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO staff;
ALTER DEFAULT PRIVILEGES FOR ROLE ann IN SCHEMA sales GRANT USAGE ON SEQUENCES TO staff;
