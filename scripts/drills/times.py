"""Restores to a time, held against a ledger of what was done."""

import copy
import datetime
import random
import time

from .site import URL, Writer, archived, at_rest, checksum, leader, one, timed

SCHEMA = "CREATE STABLE d.m (ts TIMESTAMP, v INT) TAGS (k INT); CREATE TABLE d.p (id INT PRIMARY KEY, v INT)"
START_MS = 1_800_000_000_000


def moment(seconds):
    return datetime.datetime.fromtimestamp(seconds, datetime.timezone.utc).isoformat()


class Ledger:
    """What the database must hold."""

    def __init__(self):
        self.children, self.plain, self.columns, self.tables = {}, {}, ["ts", "v"], set()

    def change(self, chance, n):
        """Does something, and gives the statement that does the same."""
        child, key, kind = f"t{chance.randrange(30)}", START_MS + chance.randrange(5_000), chance.randrange(100)
        if kind < 50 or child not in self.children:
            self.children.setdefault(child, {}).update({key + row: n for row in range(20)})
            return f"INSERT INTO d.{child} USING d.m TAGS (1) (ts, v) VALUES " + " ".join(f"({key + row}, {n})" for row in range(20))
        if kind < 65:
            self.plain[n] = 0
            return f"INSERT INTO d.p VALUES ({n}, 0)"
        if kind < 72:
            self.plain = {of: v + (of % 7 == n % 7) for of, v in self.plain.items()}
            return f"UPDATE d.p SET v = v + 1 WHERE id % 7 = {n % 7}"
        if kind < 76:
            self.plain = {of: v for of, v in self.plain.items() if of % 31 != n % 31}
            return f"DELETE FROM d.p WHERE id % 31 = {n % 31}"
        if kind < 84:
            self.children = {name: {ts: v for ts, v in rows.items() if not key <= ts < key + 50} for name, rows in self.children.items()}
            return f"DELETE FROM d.m WHERE ts >= {key} AND ts < {key + 50}"
        if kind < 86:
            del self.children[child]
            return f"DROP TABLE d.{child}"
        if kind < 87:
            return "FLUSH DATABASE d"
        return self.alter(f"c{n % 3}") if kind < 93 else self.create_or_drop(f"x{n % 3}")

    def alter(self, column):
        if column in self.columns:
            self.columns.remove(column)
            return f"ALTER STABLE d.m DROP COLUMN {column}"
        self.columns.append(column)
        return f"ALTER STABLE d.m ADD COLUMN {column} INT"

    def create_or_drop(self, table):
        self.tables ^= {table}
        return f"CREATE TABLE d.{table} AS SELECT '{table}' AS name" if table in self.tables else f"DROP TABLE d.{table}"

    def compare(self, admin, database):
        """Gives the number of rows."""
        rows = sorted((name, ts, v) for name, rows in self.children.items() for ts, v in rows.items())
        assert sorted(admin.execute(f"SELECT tbname, ts::bigint, v FROM {database}.m")) == rows
        assert sorted(admin.execute(f"SELECT id, v FROM {database}.p")) == sorted(self.plain.items())
        assert [row[0] for row in admin.execute(f"DESCRIBE {database}.m")] == [*self.columns, "k"]
        assert {row[0] for row in admin.execute(f"SHOW {database}.TABLES")} == {"p", *self.children, *self.tables}
        assert all(one(admin, f"SELECT name FROM {database}.{table}") == table for table in self.tables)
        return len(rows) + len(self.plain)


def upset(cluster, admin, event):
    """Has something happen to the first vgroup. Gives a connection that is still there."""
    at_rest(admin)
    vgroup = one(admin, "SHOW d.VGROUPS")
    leads = leader(admin, f"ins_vnodes WHERE vgroup_id = {vgroup} AND status = 'leader'", "dnode_id")
    statements = {
        "a move": f"FLUSH DATABASE d; REDISTRIBUTE VGROUP {vgroup} DNODE {(leads + 1) % 3 + 1}",
        "more replicas": "ALTER DATABASE d REPLICA 3",
        "a split": f"SPLIT VGROUP {vgroup}",
    }
    if event in statements:
        admin.execute(statements[event])
        return admin
    dead = leads if event == "a vgroup's leader dies" else leader(admin)
    cluster.kill(dead)
    admin = cluster.connect((dead + 1) % 3)
    admin.execute("SELECT count(*) FROM d.m")
    cluster.start(dead)
    return admin


def any_time(site):
    """ten random moments of an hour of writes and DDL, with a move, a split and three leaders killed"""
    cluster, admin = site.cluster()
    admin.execute(f"CREATE DATABASE d VGROUPS 2 REPLICA 1 WAL_ARCHIVE '{URL}' ARCHIVE_INTERVAL {1 if site.small else 10}; {SCHEMA}")
    archived(admin)
    steps, pause, chance = (280, 0, random.Random(1)) if site.small else (7_000, 3_600 / 7_000, random.Random())
    events = ["a move", "more replicas", "a vgroup's leader dies", "a split", "the metadata's leader dies", "a vgroup's leader dies"]
    chosen, ledger, states, begun = chance.sample(range(steps), 4 if site.small else 10), Ledger(), [], time.time()
    for step in range(steps):
        if step and step % (steps // 7) == 0:
            print(f"  {time.time() - begun:6.1f} s: {events[0]}")
            admin = upset(cluster, admin, events.pop(0))
        admin.execute(ledger.change(chance, step), prepare=False)
        if step in chosen or step == steps - 1:
            states.append((time.time(), copy.deepcopy(ledger)))
        time.sleep(max(0.002, begun + (step + 1) * pause - time.time()))
    gaps = [row for row in admin.execute("SHOW WAL ARCHIVE") if row[2] == "gap"]
    assert not gaps, gaps
    for when, state in states:
        seconds = timed(admin.execute, f"RESTORE DATABASE d FROM '{URL}' AS past TO TIMESTAMP '{moment(when)}'")
        print(f"  as of {when - begun:6.1f} s: restored in {seconds:.1f} s, {state.compare(admin, 'past'):,} rows, equal to the ledger")
        admin.execute("DROP DATABASE past")


def drop(site):
    """a wrong DROP DATABASE is undone, to the second before it and to its last write"""
    cluster, admin = site.cluster()
    admin.execute(f"CREATE DATABASE d REPLICA 3 WAL_ARCHIVE '{URL}'; {Writer.TABLE}")
    archived(admin)
    writer = Writer([cluster], 100 if site.small else 10_000, 0.1)
    site.callback(writer.close)
    writer.wait_for(15 if site.small else 200)
    writer.close()
    rows, total = checksum(admin, "d")
    time.sleep(1)
    before = time.time() - 0.99
    # One more row within the last second, whose cells add nothing to the checksum.
    admin.execute("INSERT INTO d.t0 VALUES (now, 0, -1, 0)")
    expected = {f"TO TIMESTAMP '{moment(before)}'": (rows, total), "": (rows + 1, total)}
    dropped = time.time()
    for clause, whole in expected.items():
        admin.execute("DROP DATABASE d")
        seconds = timed(admin.execute, f"RESTORE DATABASE d FROM '{URL}' {clause}")
        assert checksum(admin, "d") == whole
        what = f"{dropped - before:.1f} s before the DROP" if clause else "the last write"
        print(f"  as of {what}: restored in {seconds:.1f} s, {whole[0]:,} rows, equal by checksum")
