-- A schema with every kind of object that the catalogs describe and pg_dump carries.
CREATE SCHEMA billing;
CREATE SEQUENCE billing.numbers START 1000 INCREMENT 10;
CREATE TABLE sites (
    id serial PRIMARY KEY,
    code varchar(8) NOT NULL UNIQUE,
    "Full Name" text DEFAULT 'it''s new',
    opened date,
    opens time,
    labels text[]
);
CREATE TABLE devices (
    id bigint GENERATED ALWAYS AS IDENTITY CONSTRAINT device_key PRIMARY KEY,
    site integer NOT NULL REFERENCES sites ON DELETE CASCADE DEFERRABLE INITIALLY DEFERRED,
    token uuid,
    name text,
    watts integer DEFAULT 5 CHECK (watts > 0 AND watts < 1000),
    peak integer GENERATED ALWAYS AS (watts * 2) STORED,
    period interval,
    active boolean DEFAULT true,
    details jsonb,
    image bytea,
    UNIQUE (site, token)
);
CREATE TABLE billing.invoices (
    issued timestamp,
    number bigint DEFAULT nextval('billing.numbers'),
    site varchar(8) REFERENCES sites (code) ON UPDATE CASCADE ON DELETE SET NULL,
    amount numeric(10, 2),
    rate double precision,
    paid timestamptz DEFAULT now()
);
CREATE INDEX devices_by_power ON devices (site, watts DESC);
CREATE UNIQUE INDEX devices_by_name ON devices (lower(name)) WHERE active;
CREATE INDEX invoices_by_site ON billing.invoices (site varchar_pattern_ops) INCLUDE (amount);
CREATE VIEW power AS SELECT code, sum(watts) AS watts FROM sites JOIN devices ON site = sites.id GROUP BY code;
-- This view sorts before the one that it reads.
CREATE VIEW billing.heavy AS SELECT code FROM power WHERE watts > 10;
COMMENT ON TABLE sites IS 'Places with devices';
COMMENT ON COLUMN devices.watts IS 'Rated power';
COMMENT ON INDEX devices_by_power IS 'For reports';
COMMENT ON CONSTRAINT device_key ON devices IS 'Never reused';

INSERT INTO sites (code, opened, opens, labels) VALUES ('köln', '2020-02-29', '08:30', '{a,"b c",NULL}'), ('oslo', NULL, NULL, '{}');
INSERT INTO devices (site, token, name, watts, period, details, image) VALUES
    (1, '6f1c2d3e-0000-4000-8000-00000000000a', E'tab\tand\nline', 40, '1 mon 2 days 3 s', '{"a": [1, null]}', '\x00ff'),
    (2, NULL, 'back\slash', 7, NULL, NULL, NULL);
INSERT INTO billing.invoices (issued, site, amount, rate, paid) VALUES
    ('2026-01-01 23:59:59.999999', 'köln', 10.50, 1234567.891, '2026-01-02 00:00:00.000001+00'),
    ('2026-01-01 23:59:59.999999', 'oslo', -1, 'NaN', NULL);
ALTER TABLE devices ADD CONSTRAINT strong CHECK (watts > 9) NOT VALID;


CREATE TYPE billing.urgency AS ENUM ('low', 'high');
CREATE FUNCTION gross(net integer, rate integer DEFAULT 19) RETURNS integer LANGUAGE sql IMMUTABLE AS 'SELECT net * (100 + rate) / 100';
CREATE TABLE billing.reminders (urgency billing.urgency DEFAULT 'low', fee integer DEFAULT gross(100));
INSERT INTO billing.reminders (urgency) VALUES ('high'), (DEFAULT);
CREATE MATERIALIZED VIEW billing.fees AS SELECT urgency, gross(fee) AS fee FROM billing.reminders;
