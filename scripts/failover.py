#!/usr/bin/env python3
"""Measures how long clients wait when a dnode crashes or restarts, and counts the elections under full load."""

import argparse
import signal
import statistics
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from client_load import (
    DNODES,
    START_MS,
    ClientLoad,
    query,
    spread_leaders,
    wait_until_redundant,
)
from three_dnodes import Cluster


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


def count_elections(cluster: Cluster, load: ClientLoad, seconds: float) -> None:
    """Keeps all cores busy with bulk writes and sorts, and counts the replicas that become leader meanwhile."""
    deadline, load.pause = time.monotonic() + seconds, 0

    def keep_busy(dnode: int) -> None:
        query(cluster, dnode, f"CREATE TABLE d.bulk{dnode} (ts TIMESTAMP, v DOUBLE)")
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
    parser.add_argument("--seconds", type=float, default=600, help="the duration of the full load")
    options = parser.parse_args()
    with Cluster() as cluster:
        with ClientLoad(cluster) as load:
            wait_until_redundant(cluster, 0)
            for stop in (signal.SIGKILL, signal.SIGTERM):
                measure_waits(cluster, load, stop, options.rounds)
            count_elections(cluster, load, options.seconds)
        return 0 if load.verify() else 1


if __name__ == "__main__":
    sys.exit(main())
