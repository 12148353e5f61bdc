#!/usr/bin/env python3
"""Upgrades a cluster from another release under load, with leaders, crashes and snapshots on both versions."""

import argparse
import os
import signal
import sys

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
    # The first dnode is upgraded first. An older one may lack SHOW HEALTH.
    wait_until_redundant(cluster, 0)
    versions = query(cluster, dnode, "SELECT version FROM information_schema.ins_versions ORDER BY dnode_id")
    print(f"{stop.name} to dnode {dnode + 1}: longest wait {max(load.longest.values()):.2f} s, now {versions}", flush=True)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("old", help="the binary of the previous release")
    parser.add_argument("--small", action="store_true", help="leave out the crashes and the rollback")
    options = parser.parse_args()
    old, new, term, kill = options.old, str(BINARY), signal.SIGTERM, signal.SIGKILL
    # Each version crashes while it is in the minority and in the majority, and one dnode is rolled back.
    mixed = [(0, kill, new), (2, kill, old), (1, term, new), (1, kill, new), (2, kill, old), (1, term, old)]
    cluster = Cluster({**os.environ, "MARIGRAPH_FLUSH_ROWS": "200"})
    cluster.binaries = [old] * DNODES
    with cluster:
        with ClientLoad(cluster) as load:
            for step in [(0, term, new), *([] if options.small else mixed), (1, term, new), (2, term, new)]:
                restart(cluster, load, *step)
            raised = "SELECT level = cluster_level FROM information_schema.ins_versions"
            wait_until("the feature level rises", lambda: all(query(cluster, 0, raised)))
            restart(cluster, load, 0, kill, new)
        return 0 if load.verify() else 1


if __name__ == "__main__":
    sys.exit(main())
