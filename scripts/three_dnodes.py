"""A cluster of three dnodes on this machine, for `scripts/failover.py`, `scripts/replicas` and `scripts/drill`. Needs `make` to have built the release."""

import contextlib
import os
import pathlib
import signal
import socket
import subprocess
import sys
import tempfile
import time

import psycopg

BINARY = os.environ.get("BINARY") or pathlib.Path(__file__).resolve().parent.parent / "target/release/marigraph"


def binds(own, port):
    try:
        own.bind(("127.0.0.1", port))
    except OSError:
        return False
    return True


def free_ports():
    """Ports that no test and no other script is given: blocks of them are claimed as `tests/src/ports.rs` says."""
    with contextlib.ExitStack() as claims:
        for first in range(10_000, 32_000, 100):
            if not binds(claims.enter_context(socket.socket(type=socket.SOCK_DGRAM)), first):
                continue
            for port in range(first, first + 100):
                with socket.socket() as probe:
                    probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                    free = binds(probe, port)
                if free:
                    yield port


PORTS = free_ports()


class Cluster:
    """Three dnodes, or more, on free ports, with their data in a temporary folder."""

    def __init__(self, environment=None, dnodes=3):
        self.environment = environment
        self.temporary = tempfile.TemporaryDirectory()
        self.folder = pathlib.Path(self.temporary.name)
        self.ports = [[next(PORTS) for _ in range(3)] for _ in range(dnodes)]
        self.processes = [None] * dnodes
        self.binaries = [BINARY] * dnodes

    def __enter__(self):
        try:
            for dnode in range(len(self.ports)):
                self.start(dnode)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_why):
        for process in filter(None, self.processes):
            process.send_signal(signal.SIGCONT)
            process.terminate()
        for process in filter(None, self.processes):
            process.wait()
        self.temporary.cleanup()

    def settings(self, _dnode):
        """More words of its command line."""
        return []

    def start(self, dnode):
        wire, rpc, http = (f"127.0.0.1:{port}" for port in self.ports[dnode])
        words = ["--data-dir", self.folder / str(dnode), "--pg-listen", wire, "--rpc-listen", rpc, "--http-listen", http]
        words += self.settings(dnode)
        if dnode:
            words += ["--first-ep", f"127.0.0.1:{self.ports[0][1]}"]
        with open(self.folder / f"{dnode}.log", "a", encoding="utf-8") as log:
            self.processes[dnode] = subprocess.Popen([self.binaries[dnode], "serve", *words], stdout=log, stderr=log, env=self.environment)
        while True:
            try:
                return self.connect(dnode).close()
            except psycopg.Error:
                if self.processes[dnode].poll() is not None:
                    code, lines = self.processes[dnode].returncode, pathlib.Path(log.name).read_text().splitlines() or [""]
                    sys.exit("\n".join([f"dnode {dnode + 1} has ended with {code}: {lines[-1]}", "Its log:", *lines[-20:]]))
                time.sleep(0.05)

    def kill(self, dnode):
        self.processes[dnode].kill()
        self.processes[dnode].wait()

    def connect(self, dnode):
        where = f"host=127.0.0.1 port={self.ports[dnode][0]} user=root dbname=postgres connect_timeout=2"
        return psycopg.connect(where, autocommit=True)

    def ready(self):
        """A connection to the first, once it knows that all are there."""
        admin = self.connect(0)
        count = "SELECT count(*) FROM information_schema.ins_dnodes WHERE status = 'ready'"
        while admin.execute(count).fetchone()[0] < len(self.ports):
            time.sleep(0.1)
        return admin

    def cpu_seconds(self):
        """What each dnode has used since it began."""
        stats = [pathlib.Path(f"/proc/{process.pid}/stat").read_text().rsplit(")", 1)[1].split() for process in self.processes]
        return [(int(stat[11]) + int(stat[12])) / os.sysconf("SC_CLK_TCK") for stat in stats]
