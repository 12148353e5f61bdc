"""A cluster of three dnodes on this machine, for `scripts/faults`, `scripts/replicas` and `scripts/drill`. Needs `make` to have built the release."""

import os
import pathlib
import random
import signal
import socket
import subprocess
import sys
import tempfile
import time

import psycopg

BINARY = os.environ.get("BINARY") or pathlib.Path(__file__).resolve().parent.parent / "target/release/marigraph"


def free_ports():
    """Free ports below those that the system gives to connections, each once."""
    for port in random.sample(range(10_000, 32_000), 22_000):
        with socket.socket() as probe:
            if not probe.connect_ex(("127.0.0.1", port)):
                continue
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
            self.processes[dnode] = subprocess.Popen([BINARY, "serve", *words], stdout=log, stderr=log, env=self.environment)
        while True:
            try:
                return self.connect(dnode).close()
            except psycopg.Error:
                if self.processes[dnode].poll() is not None:
                    sys.exit(f"dnode {dnode + 1} has ended:\n{pathlib.Path(log.name).read_text()[-2000:]}")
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
