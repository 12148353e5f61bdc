"""Clients that read and write through every dnode of a cluster, and record how long they wait and what goes wrong."""

import collections
import threading
import time
from collections.abc import Callable
from typing import Any, Self

import psycopg
from three_dnodes import Cluster

DNODES = 3
# Each write has a row for each of a client's tables, so that it needs all vgroups.
TABLES = 12
START_MS = int(time.time() * 1000)
# A lost connection has no code. The others mean a shutdown, no leader, an unknown outcome, and a lost lock or scan.
RETRYABLE = (None, "57P01", "57P03", "40003", "40001")
# The arguments are a connection, the number of the client, and the number of its step.
Step = Callable[[psycopg.Connection, int, int], None]


def query(cluster: Cluster, dnode: int, sql: str) -> list[Any]:
    """Runs a statement on a new connection, and returns its first column."""
    with cluster.connect(dnode) as connection:
        cursor = connection.execute(sql)
        return [row[0] for row in cursor] if cursor.description else []


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 120
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except psycopg.OperationalError:
            pass
        time.sleep(0.05)
    raise TimeoutError(f"timed out waiting until {what}")


def wait_until_redundant(cluster: Cluster, dnode: int) -> None:
    stoppable = "SELECT safe_to_stop FROM information_schema.ins_health"
    wait_until("any dnode can be stopped", lambda: all(query(cluster, dnode, stoppable)))


def spread_leaders(cluster: Cluster, dnode: int) -> None:
    """Asks a dnode to balance the leaders until each dnode has one."""
    leaders = "SELECT DISTINCT dnode_id FROM information_schema.ins_vnodes WHERE status = 'leader' AND db_name = 'd'"

    def balance() -> bool:
        query(cluster, dnode, "BALANCE VGROUP LEADER DATABASE d")
        return len(query(cluster, dnode, leaders)) == DNODES

    wait_until("each dnode leads a vgroup", balance)


class ClientLoad:
    """One writer of a time series, one reader and one writer of a plain table for each dnode."""

    def __init__(self, cluster: Cluster, pause: float = 0.02) -> None:
        self.cluster, self.pause = cluster, pause
        self.steps = self.client_steps()
        self.completed = {kind: [0] * DNODES for kind in self.steps}
        self.longest = dict.fromkeys(self.steps, 0.0)
        self.errors: collections.Counter[str] = collections.Counter()
        self.faults: list[str] = []
        self.round = 0
        # The dnode that hangs in this round. Its own clients hang with it, so their waits and progress are ignored.
        self.hanging: int | None = None
        self.stopping = threading.Event()
        clients = [(kind, client) for kind in self.steps for client in range(DNODES)]
        self.threads = [threading.Thread(target=self.run_client, args=client, daemon=True) for client in clients]

    def client_steps(self) -> dict[str, Step]:
        return {"time-series write": self.write, "read": self.read, "plain-table write": self.update}

    def create_tables(self) -> None:
        with self.cluster.ready() as admin:
            admin.execute("CREATE DATABASE d REPLICA 3 VGROUPS 3")
            admin.execute("CREATE STABLE d.m (ts TIMESTAMP, v INT) TAGS (client INT)")
            admin.execute("CREATE TABLE d.p (id int PRIMARY KEY, v int)")
            admin.execute(f"INSERT INTO d.p SELECT g, 0 FROM generate_series(0, {DNODES - 1}) g")

    def __enter__(self) -> Self:
        self.create_tables()
        voters = "SELECT count(*) FROM information_schema.ins_vnodes WHERE status IN ('leader', 'follower')"
        wait_until("both databases are replicated", lambda: query(self.cluster, 0, voters) == [4 * DNODES])
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_error: object) -> None:
        self.stopping.set()
        for thread in self.threads:
            thread.join(30)

    def write(self, connection: psycopg.Connection, client: int, number: int) -> None:
        row = f"USING d.m TAGS ({client}) VALUES ({START_MS + number}, {number})"
        connection.execute("INSERT INTO " + " ".join(f"d.t{client}_{table} {row}" for table in range(TABLES)))

    def read(self, connection: psycopg.Connection, client: int, _number: int) -> None:
        writer = (client + 1) % DNODES
        newest = self.completed["time-series write"][writer]
        # A newer dnode must send these conditions in a form that older ones read.
        panel = f"SELECT count(*) FILTER (WHERE v <> -1) FROM d.m WHERE v NOT IN (-2, -3) AND ts = {START_MS} INTERVAL(1m)"
        connection.execute(panel)
        rows = connection.execute(f"SELECT v FROM d.m WHERE client = {writer} AND ts = {START_MS + newest}").fetchall()
        if newest and rows != [(newest,)] * TABLES:
            self.faults.append(f"a stale read of write {newest}: {rows}")

    def update(self, connection: psycopg.Connection, client: int, number: int) -> None:
        sql = "UPDATE d.p SET v = %s WHERE id = %s AND v >= %s"
        if connection.execute(sql, (number, client, number - 1)).rowcount != 1:
            self.faults.append(f"update {number - 1} of row {client} was lost")

    def run_client(self, kind: str, client: int) -> None:
        """Repeats a step. After an error, it retries on the next dnode, until the next round begins."""
        dnode, since = client, time.monotonic()
        while not self.stopping.is_set():
            own_round = self.round
            try:
                with self.cluster.connect(dnode) as connection:
                    while own_round == self.round and not self.stopping.is_set():
                        self.steps[kind](connection, client, self.completed[kind][client] + 1)
                        if client != self.hanging:
                            self.longest[kind] = max(self.longest[kind], time.monotonic() - since)
                        self.completed[kind][client] += 1
                        time.sleep(self.pause)
                        since = time.monotonic()
                dnode = client
            except psycopg.Error as error:
                self.errors[error.sqlstate or "connection"] += 1
                if error.sqlstate not in RETRYABLE:
                    self.faults.append(f"{kind}: {error}")
                dnode = (dnode + 1) % DNODES
                if dnode == self.hanging:
                    dnode = (dnode + 1) % DNODES

    def wait_for_progress(self) -> None:
        clients = [client for client in range(DNODES) if client != self.hanging]
        goals = [(counts, at, counts[at] + 3) for counts in self.completed.values() for at in clients]
        wait_until("all clients make progress", lambda: self.faults or all(own[at] >= goal for own, at, goal in goals))

    def start_round(self, hanging: int | None = None) -> None:
        """Sends the clients back to their own dnodes, and forgets their waits."""
        self.hanging = hanging
        self.round += 1
        self.wait_for_progress()
        self.longest = dict.fromkeys(self.steps, 0.0)

    def verify(self) -> bool:
        """Checks through each dnode that all acknowledged rows exist, and prints the result."""
        written = self.completed["time-series write"]
        for dnode in range(DNODES):
            for client, count in enumerate(written):
                [found] = query(self.cluster, dnode, f"SELECT count(*) FROM d.m WHERE client = {client} AND v <= {count}")
                if found != count * TABLES:
                    self.faults.append(f"dnode {dnode + 1} returns {found} of {count * TABLES} rows")
        print(f"{sum(written) * TABLES:,} rows were acknowledged; errors that were retried: {dict(self.errors)}")
        print("\n".join(self.faults[:20]) or "no row or update was lost, and no read was stale")
        return not self.faults
