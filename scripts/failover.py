#!/usr/bin/env python3
"""Measures how long clients wait when a dnode crashes, restarts or hangs, and counts the elections under full load.

Fails if a row is lost or duplicated, or if a read is stale.
"""

import argparse
import itertools
import signal
import statistics
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import psycopg
from client_load import (
    DNODES,
    START_MS,
    ClientLoad,
    Step,
    query,
    spread_leaders,
    wait_until_redundant,
)
from three_dnodes import Cluster

BATCH_ROWS = 50
HANG_SECONDS = 20


class KeylessLoad(ClientLoad):
    """Adds writers of tables without a key, in which a write that is applied twice leaves its rows twice."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        self.batches = itertools.count()
        # For each client and batch, the numbers of rows that the server's answer allows.
        self.allowed_rows: list[dict[int, tuple[int, ...]]] = [{} for _ in range(DNODES)]

    def client_steps(self) -> dict[str, Step]:
        return {**super().client_steps(), "keyless write": self.append}

    def create_tables(self) -> None:
        super().create_tables()
        for client in range(DNODES):
            query(self.cluster, 0, f"CREATE TABLE d.keyless{client} (batch BIGINT)")

    def append(self, connection: psycopg.Connection, client: int, _number: int) -> None:
        """Inserts a new batch on every attempt, so that only the server can cause a duplicate."""
        batch, allowed = next(self.batches), self.allowed_rows[client]
        allowed[batch] = (0, BATCH_ROWS)
        try:
            connection.execute(f"INSERT INTO d.keyless{client} VALUES " + ",".join([f"({batch})"] * BATCH_ROWS))
        except psycopg.errors.CannotConnectNow:
            # 57P03 promises that nothing was written, so an application would send the rows again.
            allowed[batch] = (0,)
            raise
        allowed[batch] = (BATCH_ROWS,)

    def verify(self) -> bool:
        for dnode, client in itertools.product(range(DNODES), repeat=2):
            with self.cluster.connect(dnode) as connection:
                found = dict(connection.execute(f"SELECT batch, count(*) FROM d.keyless{client} GROUP BY batch").fetchall())
            for batch, allowed in self.allowed_rows[client].items():
                if (rows := found.get(batch, 0)) not in allowed:
                    expected = " or ".join(map(str, allowed))
                    self.faults.append(f"dnode {dnode + 1} returns {rows} rows of batch {batch}, not {expected}")
        if not self.faults:
            print(f"none of {sum(self.completed['keyless write']) * BATCH_ROWS:,} rows without a key was duplicated")
        return super().verify()


def measure_waits(cluster: Cluster, load: ClientLoad, stop: signal.Signals, rounds: int) -> None:
    waits = []
    for number in range(rounds):
        dnode = number % DNODES
        spread_leaders(cluster, dnode)
        load.start_round()
        cluster.processes[dnode].send_signal(stop)
        cluster.processes[dnode].wait()
        load.wait_for_progress()
        cluster.start(dnode)
        wait_until_redundant(cluster, dnode)
        waits.append(dict(load.longest))
    for kind in load.steps if waits else ():
        times = [wait[kind] for wait in waits]
        summary = f"longest wait {max(times):.2f} s, median of the rounds {statistics.median(times):.2f} s"
        print(f"{rounds} times {stop.name}, {kind}: {summary}", flush=True)


def measure_hang(cluster: Cluster, load: ClientLoad, seconds: float) -> None:
    """Suspends a dnode for `seconds`, and then until the clients of the other dnodes make progress without it."""
    dnode = 1
    spread_leaders(cluster, dnode)
    load.start_round(hanging=dnode)
    began = time.monotonic()
    cluster.processes[dnode].send_signal(signal.SIGSTOP)
    try:
        time.sleep(seconds)
        load.wait_for_progress()
    finally:
        cluster.processes[dnode].send_signal(signal.SIGCONT)
    duration = time.monotonic() - began
    wait_until_redundant(cluster, dnode)
    load.wait_for_progress()
    for kind, wait in load.longest.items():
        print(f"a hang of {duration:.0f} s, {kind}: longest wait {wait:.2f} s", flush=True)
    load.start_round()


def count_elections(cluster: Cluster, load: ClientLoad, seconds: float) -> None:
    """Keeps all cores busy with bulk writes and sorts, and counts the replicas that become leader meanwhile."""
    deadline, load.pause = time.monotonic() + seconds, 0

    def keep_busy(dnode: int) -> None:
        query(cluster, dnode, f"CREATE TABLE d.bulk{dnode} (ts TIMESTAMP, v DOUBLE) WITH (kind = 'series')")
        rows = f"SELECT to_timestamp({START_MS // 1000} - g), random() FROM generate_series(1, 50000) g"
        while time.monotonic() < deadline:
            query(cluster, dnode, f"INSERT INTO d.bulk{dnode} {rows}")
            query(cluster, dnode, f"SELECT v FROM d.bulk{dnode} ORDER BY v OFFSET 49999")

    leaders = (
        "SELECT concat(vgroup_id, ' ', role_time) FROM information_schema.ins_vnodes WHERE status = 'leader' "
        "UNION SELECT concat(id, ' mnode ', role_time) FROM information_schema.ins_mnodes WHERE role = 'leader'"
    )
    before, seen = set(query(cluster, 0, leaders)), set()
    with ThreadPoolExecutor() as pool:
        results = pool.map(keep_busy, range(DNODES))
        while time.monotonic() < deadline:
            time.sleep(1)
            seen.update(query(cluster, 0, leaders))
        list(results)
    print(f"{len(seen - before)} elections in {seconds:.0f} s of full load", flush=True)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=20, help="the number of crashes, and of restarts")
    duration = f"the duration of the full load, and of the hang up to {HANG_SECONDS} s"
    parser.add_argument("--seconds", type=float, default=600, help=duration)
    options = parser.parse_args()
    with Cluster() as cluster:
        with KeylessLoad(cluster) as load:
            wait_until_redundant(cluster, 0)
            measure_hang(cluster, load, min(HANG_SECONDS, options.seconds))
            for stop in (signal.SIGKILL, signal.SIGTERM):
                measure_waits(cluster, load, stop, options.rounds)
            count_elections(cluster, load, options.seconds)
        return 0 if load.verify() else 1


if __name__ == "__main__":
    sys.exit(main())
