#!/usr/bin/env python3
"""Upgrades a cluster from another release under load, with leaders, crashes and snapshots on both versions."""

import argparse
import os
import signal
import sys
from concurrent.futures import ThreadPoolExecutor

from client_load import (
    DNODES,
    ClientLoad,
    query,
    spread_leaders,
    wait_until,
    wait_until_redundant,
)
from three_dnodes import BINARY, Cluster


def restart(cluster: Cluster, load: ClientLoad, dnode: int, stop: signal.Signals, binary: str) -> None:
    """Restarts a dnode that leads a vgroup. The others flush and purge their logs often, so it may need snapshots."""
    other = (dnode + 1) % DNODES
    spread_leaders(cluster, other)
    load.start_round()
    cluster.processes[dnode].send_signal(stop)
    cluster.processes[dnode].wait()
    load.wait_for_progress()
    cluster.binaries[dnode] = binary
    cluster.start(dnode)
    wait_until_redundant(cluster, 0)
    versions = query(cluster, dnode, "SELECT version FROM information_schema.ins_versions ORDER BY dnode_id")
    print(f"{stop.name} to dnode {dnode + 1}: longest wait {max(load.longest.values()):.2f} s, now {versions}", flush=True)


def upgrade_stopped(cluster: Cluster, new: str) -> int:
    """Checks that the new version refuses to run beside the old one, and then starts it on all dnodes at once."""
    with ClientLoad(cluster) as load:
        load.wait_for_progress()
        old, cluster.binaries[0] = cluster.binaries[0], new
        cluster.kill(0)
        try:
            cluster.start(0)
        except SystemExit as refusal:
            print(str(refusal).splitlines()[0])
        else:
            sys.exit("the new version has started beside the old one")
        cluster.binaries[0] = old
        cluster.start(0)
        load.start_round()
        load.wait_for_progress()

        for dnode in range(DNODES):
            cluster.kill(dnode)
        cluster.binaries = [new] * DNODES
        with ThreadPoolExecutor(DNODES) as threads:
            list(threads.map(cluster.start, range(DNODES)))
        wait_until_raised(cluster)
        load.start_round()
        load.wait_for_progress()
    return 0 if load.verify() else 1


def wait_until_raised(cluster: Cluster) -> None:
    raised = "SELECT level = cluster_level FROM information_schema.ins_versions"
    wait_until("the feature level rises", lambda: all(query(cluster, 0, raised)))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("old", help="the binary of the previous release")
    parser.add_argument("--small", action="store_true", help="leave out the crashes and the rollback")
    parser.add_argument("--stopped", action="store_true", help="stop all dnodes, as releases before 1.2.0 need")
    options = parser.parse_args()
    old, new, term, kill = options.old, str(BINARY), signal.SIGTERM, signal.SIGKILL
    # Each version crashes while it is in the minority and in the majority, and one dnode is rolled back.
    mixed = [(0, kill, new), (2, kill, old), (1, term, new), (1, kill, new), (2, kill, old), (1, term, old)]
    cluster = Cluster({**os.environ, "MARIGRAPH_FLUSH_ROWS": "200"})
    cluster.binaries = [old] * DNODES
    with cluster:
        if options.stopped:
            return upgrade_stopped(cluster, new)
        with ClientLoad(cluster) as load:
            for step in [(0, term, new), *([] if options.small else mixed), (1, term, new), (2, term, new)]:
                restart(cluster, load, *step)
            wait_until_raised(cluster)
            restart(cluster, load, 0, kill, new)
        return 0 if load.verify() else 1


if __name__ == "__main__":
    sys.exit(main())
