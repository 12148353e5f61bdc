"""Writes and reads through `marigraph proxy` on one psycopg connection while the primary is killed: proxy_client.py PORT."""

import itertools
import sys

import psycopg

INSERT = "INSERT INTO psycopg VALUES (%s, %s)"
START_MS = 1_700_000_000_000


def write(connection, turn):
    """Writes rows by a statement, a pipeline, a transaction or COPY, and returns their values."""
    values = range(3 * turn, 3 * turn + 3)
    rows = [(START_MS + value, value) for value in values]
    cursor = connection.cursor()
    if turn % 4 == 0:
        cursor.execute(INSERT, rows[0])
        return values[:1]
    if turn % 4 == 1:
        cursor.executemany(INSERT, rows)
    elif turn % 4 == 2:
        with connection.transaction():
            for row in rows:
                cursor.execute(INSERT, row)
    else:
        with cursor.copy("COPY psycopg FROM STDIN") as copy:
            for row in rows:
                copy.write_row(row)
    return values


def main():
    url = f"postgresql://root@127.0.0.1:{sys.argv[1]}/postgres"
    connection = psycopg.connect(url, autocommit=True, prepare_threshold=0)
    connection.execute("USE d")
    connection.execute("SET my.mark = 'kept'")
    acknowledged, errors, turns_on_secondary = [], [], 0
    for turn in itertools.count():
        try:
            acknowledged += write(connection, turn)
        except (psycopg.errors.SerializationFailure, psycopg.errors.StatementCompletionUnknown) as error:
            errors.append(error)
        # Reads never fail, and see the last acknowledged row.
        read = "SELECT name, current_setting('my.mark'), (SELECT count(*) FROM psycopg WHERE v = %s) FROM postgres.site"
        site, mark, found = connection.execute(read, [acknowledged[-1]]).fetchone()
        assert (mark, found) == ("kept", 1), (site, mark, found)
        if turn == 12:
            print("started", flush=True)
        turns_on_secondary += site == "secondary"
        if turns_on_secondary == 12:
            break
    assert len(errors) <= 1, errors
    print(*acknowledged)


main()
