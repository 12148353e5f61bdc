"""Runs queries on an engine inside this process and prints what each took.

usage: peers.py DuckDB|ClickHouse DATA QUERIES.tsv FOLDER

Words after the engine's name only label the run.
DATA is statements to run first, one a line (`.sql`; `.load` to time the queries; `.cpu` for their CPU time).
Lines on stdout: `load, seconds, CPU
seconds, bytes on disk`, then `query, times in ms, rows, sum of all numbers`; the first instance of each query only warms
up. Counting rows and adding numbers up is not timed. The answer of the first instance, after statements of all of them,
is written to FOLDER/ENGINE.QUERY.INSTANCE, values with tabs between them.
"""

import os
import sys
import tempfile
import time
from itertools import groupby


def folder_bytes(folder):
    return sum(os.path.getsize(os.path.join(path, name)) for path, _, names in os.walk(folder) for name in names)


class DuckDB:
    def __init__(self):
        import duckdb

        self.folder = tempfile.TemporaryDirectory()
        self.connection = duckdb.connect(f"{self.folder.name}/duck.db")

    def stored_bytes(self):
        return folder_bytes(self.folder.name)

    def statement(self, sql):
        self.connection.execute(sql)

    def run(self, sql):
        return self.connection.execute(sql).fetchnumpy()

    def rows(self, sql):
        return ["\t".join(str(value) for value in row) for row in self.connection.execute(sql).fetchall()]

    def digest(self, columns):
        rows, total = 0, 0.0
        for values in columns.values():
            rows = len(values)
            if values.dtype.kind in "iuf":
                total += float(values.astype("float64").sum())
        return rows, total


class ClickHouse:
    def __init__(self):
        from chdb import session

        self.folder = tempfile.TemporaryDirectory()
        self.session = session.Session(self.folder.name)
        self.session.query("CREATE DATABASE b ENGINE = Atomic")
        self.session.query("USE b")

    def stored_bytes(self):
        # The parts that a merge has replaced stay on disk for some minutes.
        return int(self.rows("SELECT sum(bytes_on_disk) FROM system.parts WHERE active AND database = 'b'")[0])

    def statement(self, sql):
        self.session.query(sql)

    def run(self, sql):
        return self.session.query(sql.rstrip(";").replace(" FROM cpu", " FROM b.cpu"), "TabSeparated")

    def rows(self, sql):
        return str(self.run(sql)).splitlines()

    def digest(self, answer):
        rows, total = 0, 0.0
        for line in str(answer).splitlines():
            rows += 1
            for cell in line.split("\t"):
                try:
                    total += float(cell)
                except ValueError:
                    pass
        return rows, total


def main():
    name, data, queries, folder = sys.argv[1:]
    engine = {"DuckDB": DuckDB, "ClickHouse": ClickHouse}[name.split()[0]]()
    every = data.endswith(".sql")
    clock = time.process_time if data.endswith(".cpu") else time.perf_counter
    start, cpu = time.perf_counter(), time.process_time()
    for sql in open(data):
        engine.statement(sql)
    print("load", f"{time.perf_counter() - start:.2f}", f"{time.process_time() - cpu:.2f}",
          engine.stored_bytes(), sep="\t")
    lines = [line.rstrip("\n").split("\t") for line in open(queries)]
    for query, instances in groupby(lines, key=lambda line: line[0]):
        times, rows, total = [], 0, 0.0
        for number, (_, sql) in enumerate(instances):
            if every or number == 0:
                with open(f"{folder}/{name}.{query}.{number}", "w") as out:
                    out.writelines(row + "\n" for row in engine.rows(sql))
            if every:
                continue
            start = clock()
            answer = engine.run(sql)
            elapsed = clock() - start
            if number > 0:
                times.append(elapsed * 1e3)
                more, numbers = engine.digest(answer)
                rows, total = rows + more, total + numbers
        if not every:
            print(query, ",".join(f"{elapsed:.3f}" for elapsed in times), rows, repr(total), sep="\t")


main()
