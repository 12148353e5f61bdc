"""Restarts, rebuilds and rebalances large vnodes while rows are written and deleted."""

import contextlib
import itertools
import shutil
import threading
import time
import urllib.request
from collections.abc import Callable

import psycopg
from three_dnodes import PORTS, Cluster

from .site import Site, Writer, at_rest, checksum, one, until

COLUMNS = [f"v{number}" for number in range(16)]
VNODES = "FROM information_schema.ins_vnodes WHERE db_name = 'd'"
DEVICES = 100


def insert_random_rows(connection: psycopg.Connection, start_ms: int, first: int, count: int) -> None:
    """Inserts rows of 128 bytes that do not compress."""
    connection.execute(
        f"INSERT INTO d.wide (tbname, k, ts, {', '.join(COLUMNS)})"
        f" SELECT 'w' || g % {DEVICES}, g % {DEVICES}, ({start_ms} + g)::timestamp, {', '.join('random()' for _ in COLUMNS)}"
        f" FROM generate_series({first}, {first + count - 1}) g"
    )


class Churn(threading.Thread):
    """Writes wide rows at a steady rate, and deletes one every two seconds. A DELETE makes the vnode flush."""

    def __init__(self, where: str, start_ms: int, rows: int, rows_per_second: int) -> None:
        super().__init__(daemon=True)
        self.where = where
        self.start_ms = start_ms
        self.rows = rows
        self.batch_rows = rows_per_second // 10
        self.closed = threading.Event()
        self.start()

    def run(self) -> None:
        while not self.closed.wait(0.05):
            with contextlib.suppress(psycopg.OperationalError), psycopg.connect(self.where, autocommit=True) as connection:
                self.write(connection)

    def write(self, connection: psycopg.Connection) -> None:
        for batch in itertools.count():
            started = time.monotonic()
            insert_random_rows(connection, self.start_ms, self.rows, self.batch_rows)
            self.rows += self.batch_rows
            if batch % 20 == 0:
                connection.execute("INSERT INTO d.notes VALUES (1); DELETE FROM d.notes")
            if self.closed.wait(started + 0.1 - time.monotonic()):
                return


def count_vnode_bytes(cluster: Cluster, dnode: int) -> int:
    """Returns the size of the largest vnode on a dnode."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    lines = opener.open(f"http://127.0.0.1:{cluster.ports[dnode][2]}/metrics").read().decode().splitlines()
    return max(int(line.split()[-1]) for line in lines if line.startswith("marigraph_vnode_disk_bytes"))


def await_redundancy(connection: psycopg.Connection) -> None:
    """Waits until all replicas are in place and have caught up."""
    query = "SELECT bool_and(replicas_ready = 3) FROM information_schema.ins_redundancy"
    until("all replicas are ready", lambda: one(connection, query), 600)
    at_rest(connection)


def restart_each(cluster: Cluster, pause: float) -> None:
    """Keeps each dnode away for longer than a flush takes."""
    for dnode in range(3):
        cluster.processes[dnode].terminate()
        cluster.processes[dnode].wait()
        time.sleep(pause)
        cluster.start(dnode)
        await_redundancy(cluster.connect(dnode))


def rebuild_wiped(cluster: Cluster) -> None:
    """Replaces the disk of the third dnode, as docs/repair.md describes."""
    cluster.kill(2)
    shutil.rmtree(cluster.folder / "2")
    admin = cluster.connect(0)
    until("it is missed", lambda: one(admin, "SELECT count(*) FROM information_schema.ins_alerts WHERE name = 'redundancy'"))
    admin.execute("DROP DNODE 3 FORCE")
    until("it is dropped", lambda: one(admin, "SELECT count(*) FROM information_schema.ins_dnodes") == 2)
    admin.execute(f"CREATE DNODE '127.0.0.1:{cluster.ports[2][1]}'")
    cluster.start(2)
    until("it has a vnode", lambda: one(admin, f"SELECT count(*) {VNODES}") == 3)
    await_redundancy(admin)


def add_dnode(cluster: Cluster) -> None:
    """Starts a fourth dnode, and waits until the large vnode has moved to it."""
    cluster.ports.append([next(PORTS) for _ in range(3)])
    cluster.processes.append(None)
    cluster.binaries.append(cluster.binaries[0])
    cluster.start(3)
    admin = cluster.connect(3)
    until("it has a vnode", lambda: one(admin, f"SELECT max(dnode_id) {VNODES}") == 5, 600)
    await_redundancy(admin)


def measure(name: str, step: Callable[[], None], writer: Writer) -> None:
    """Runs a step, and prints its time and the longest time between two acknowledged writes."""
    first = len(writer.acknowledged) - 1
    started = time.monotonic()
    step()
    seconds = time.monotonic() - started
    writer.wait_for(2)
    longest = max(later - earlier for earlier, later in itertools.pairwise(writer.acknowledged[first:]))
    print(f"{name}: {seconds:.0f} s, and the longest wait of a write was {longest:.1f} s")


def healing(site: Site) -> None:
    """a vnode of 1 GiB is restarted, rebuilt and moved while rows are written and deleted"""
    # The small version flushes often and copies slowly instead.
    settings = {"flush_rows": 2_000, "move_bytes_per_second": 500_000} if site.small else {}
    vnode_bytes, load_rows, rows_per_second = (1 << 20, 5_000, 1_000) if site.small else (1 << 30, 500_000, 30_000)
    cluster, admin = site.cluster(**settings)

    # With the third vgroup, the large one is among those that move to a fourth dnode.
    admin.execute("CREATE DATABASE d VGROUPS 1 REPLICA 3; CREATE DATABASE e VGROUPS 1 REPLICA 3")
    admin.execute(f"CREATE STABLE d.wide (ts TIMESTAMP, {', '.join(f'{name} DOUBLE' for name in COLUMNS)}) TAGS (k INT)")
    admin.execute(f"CREATE TABLE d.notes (n int); {Writer.TABLE}")
    start_ms, rows = int(time.time() - 86_400) * 1000, 0
    while count_vnode_bytes(cluster, 0) < vnode_bytes:
        insert_random_rows(admin, start_ms, rows, load_rows)
        rows += load_rows

    writer = Writer([cluster], 100, 0.05)
    churn = Churn(writer.where, start_ms, rows, rows_per_second)
    site.callback(writer.close)
    site.callback(churn.closed.set)
    writer.wait_for(2)
    measure("rolling restart", lambda: restart_each(cluster, 0 if site.small else 15), writer)
    measure("rebuild of a wiped dnode", lambda: rebuild_wiped(cluster), writer)
    measure("rebalancing to a fourth dnode", lambda: add_dnode(cluster), writer)

    assert churn.is_alive(), "the steady writer has failed"
    churn.closed.set()
    churn.join()
    writer.close()
    # Each dnode answers from its own replica, if it has one.
    batches = len(writer.acknowledged)
    expected = checksum(cluster.connect(0), "d", batches)
    assert expected[0] == batches * writer.rows, (expected, batches)
    for dnode in range(4):
        connection = cluster.connect(dnode)
        connection.execute("SET max_staleness = '1ms'")
        assert checksum(connection, "d", batches) == expected, dnode
        assert one(connection, f"SELECT count(*) FROM d.wide WHERE ts < {start_ms + churn.rows}") == churn.rows, dnode
    size = count_vnode_bytes(cluster, 3) >> 20
    print(f"all {churn.rows + expected[0]:,} acknowledged rows are there, in vnodes of {size:,} MiB")
