"""Writes rows and reads metadata through psqlODBC."""

import datetime
import os

import pyodbc

source = "Driver=PostgreSQL Unicode;Server={PGHOST};Port={PGPORT};Database={PGDATABASE};Uid={PGUSER};CommLog=0"
cursor = pyodbc.connect(source.format(**os.environ)).cursor()
cursor.execute("CREATE TABLE sites (id serial PRIMARY KEY, code varchar(4) UNIQUE)")
cursor.execute("CREATE TABLE visits (at timestamp, site int REFERENCES sites ON DELETE CASCADE, hours float)")
cursor.commit()
cursor.execute("INSERT INTO sites (code) VALUES (?)", "köln")
print(cursor.execute("SELECT @@identity").fetchall())
moment = datetime.datetime.fromisoformat("2026-01-01 23:59:59.999999")
cursor.executemany("INSERT INTO visits VALUES (?, ?, ?)", [(moment, 1, 0.1), (moment, 1, 1234567.891)])
try:
    cursor.execute("INSERT INTO visits (site) VALUES (?)", 9)
except pyodbc.IntegrityError as error:
    print(error.args[0])
cursor.commit()
print(cursor.execute("DELETE FROM sites").rowcount)
cursor.rollback()
print(cursor.execute("SELECT * FROM visits ORDER BY hours").fetchall())
print(cursor.tables(schema="public").fetchall())
print([row[:13] for row in cursor.columns("sites")])
print(cursor.primaryKeys("sites").fetchall())
print(cursor.foreignKeys(foreignTable="visits").fetchall())
print(cursor.statistics("sites").fetchall())
