"""Round-trips a value of each column type through psycopg, as text and as binary. Takes connection options."""

import sys
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from uuid import UUID

import psycopg

INSTANT = datetime(2026, 1, 1, 23, 59, 59, 999999, tzinfo=UTC)
VALUES = {
    "uuid": UUID(int=0xABCDEF << 100),
    "time": time(1, 2, 3, 456789),
    "interval": timedelta(days=-3, microseconds=1),
    "timestamp": INSTANT.replace(tzinfo=None),
    "timestamptz": INSTANT,
    "date": date(1960, 2, 29),
    "varchar(3)": 'ä"ü',
    "text": "NULL",
    "float": 1234567.891,
    "numeric(20,15)": Decimal("1.000000000000001"),
    "bigint": 7,
    "bool": True,
    "bytea": b"\0\xff",
}


def check(connection, type_name, value, binary):
    """Writes the value in every way, and compares what comes back."""
    cursor = connection.cursor(binary=binary)
    bare = "%b" if binary else "%t"
    cast = f"{bare}::{type_name}"
    cursor.execute("DROP TABLE IF EXISTS t")
    cursor.execute(f"CREATE TABLE t (n int, v {type_name})")
    for parameter in (bare, cast):
        cursor.executemany(f"INSERT INTO t VALUES (1, {parameter})", [[value], [None]])
        cursor.execute(f"UPDATE t SET v = {parameter} WHERE v IS NULL", [value])
        cursor.execute(f"INSERT INTO t SELECT 2, {parameter}", [value])
        assert cursor.execute(f"INSERT INTO t VALUES (3, {parameter}) RETURNING v", [value]).fetchone() == (value,)
    options = "(FORMAT binary)" if binary else ""
    with connection.cursor().copy(f"COPY t TO STDOUT {options}") as copy:
        data = b"".join(copy)
    with connection.cursor().copy(f"COPY t FROM STDIN {options}") as copy:
        copy.write(data)
    for _ in range(3):
        rows = cursor.execute(f"SELECT v FROM t WHERE v = {cast}", [value], prepare=True).fetchall()
        assert rows == [(value,)] * 16, rows


def main():
    """Checks each type and its array, and exits with the failures."""
    connection = psycopg.connect(f"host=127.0.0.1 dbname=postgres {sys.argv[1]}", autocommit=True)
    connection.execute("SET TimeZone = 'Asia/Tokyo'")
    arrays = {f"{name}[]": [value, None] for name, value in VALUES.items()}
    failures = []
    for name, value in (VALUES | arrays).items():
        for binary in (False, True):
            try:
                check(connection, name, value, binary)
            except (AssertionError, psycopg.Error) as error:
                failures.append(f"{name}, binary={binary}: {error!r}")
    sys.exit("\n".join(failures) or None)


if __name__ == "__main__":
    main()
