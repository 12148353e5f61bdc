-- Creates the database and the read-only user of Grafana's data source. It can run repeatedly.
\set ON_ERROR_STOP on
\getenv password GRAFANA_PASSWORD
CREATE DATABASE IF NOT EXISTS metrics PRECISION 'ns' REPLICA 3;
CREATE USER IF NOT EXISTS grafana PASSWORD :'password';
GRANT pg_read_all_data TO grafana;
