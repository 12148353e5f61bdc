"""Measures cold storage on MinIO, behind a proxy that delays each request by 30 ms. `minio` must be on the PATH."""

import argparse
import contextlib
import os
import pathlib
import shutil
import socket
import socketserver
import statistics
import subprocess
import tempfile
import threading
import time

import psycopg
from drills.site import at_rest, one, timed, until
from three_dnodes import PORTS, Cluster

DELAY_SECONDS = 0.03
DEVICES = 100
DAYS = 36
START_MS = 1_577_836_800_000
KEY = "benchmark"


class DelayProxy(socketserver.ThreadingTCPServer):
    """Forwards HTTP connections, counts the reads of cold objects, and can hold back all requests."""

    daemon_threads = True
    request_queue_size = 128

    def __init__(self, port: int) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.port, self.reads, self.is_open = port, 0, threading.Event()
        self.is_open.set()

    def finish_request(self, request: object, client_address: object) -> None:
        assert isinstance(request, socket.socket)
        with socket.create_connection(("127.0.0.1", self.port)) as store:
            threading.Thread(target=self.forward, args=(store, request), daemon=True).start()
            self.forward(request, store)

    def forward(self, source: socket.socket, target: socket.socket) -> None:
        """Copies one direction of a connection."""
        with contextlib.suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 20):
                if data.startswith((b"GET /", b"PUT /", b"POST /", b"DELETE /", b"HEAD /")):
                    self.reads += data.startswith(b"GET") and b"/cold/run/" in data.split(b"?")[0]
                    self.is_open.wait()
                    time.sleep(DELAY_SECONDS)
                target.sendall(data)
            target.shutdown(socket.SHUT_WR)


class Store(contextlib.ExitStack):
    """MinIO with the bucket `bench`, and its proxy."""

    def start(self) -> None:
        """Starts both, and sets the environment for dnodes."""
        folder, port = self.enter_context(tempfile.TemporaryDirectory()), next(PORTS)
        self.bucket = pathlib.Path(folder, "data", "bench")
        self.bucket.mkdir(parents=True)
        settings = {"MINIO_ROOT_USER": KEY, "MINIO_ROOT_PASSWORD": KEY, "MINIO_UPDATE": "off", "MINIO_BROWSER": "off"}
        settings |= {"HOME": folder, "PATH": os.environ["PATH"]}
        command = ["minio", "server", "--quiet", "--address", f"127.0.0.1:{port}", f"{folder}/data"]
        self.callback(self.enter_context(subprocess.Popen(command, env=settings)).kill)
        check = ["curl", "-sf", "--noproxy", "*", f"http://127.0.0.1:{port}/minio/health/cluster"]
        until("MinIO is ready", lambda: subprocess.call(check) == 0)
        self.proxy = self.enter_context(DelayProxy(port))
        threading.Thread(target=self.proxy.serve_forever, daemon=True).start()
        self.callback(self.proxy.shutdown)
        self.environment = {"AWS_ACCESS_KEY_ID": KEY, "AWS_SECRET_ACCESS_KEY": KEY, "MARIGRAPH_MEMORY": "2GiB"}
        self.environment["AWS_ENDPOINT"] = f"http://127.0.0.1:{self.proxy.server_address[1]}"

    def count_bytes(self, prefix: str) -> int:
        """Returns the size of the cold objects on MinIO's disk."""
        return sum(path.stat().st_size for path in (self.bucket / prefix / "cold/run").rglob("*") if path.is_file())


def load(admin: psycopg.Connection, name: str, rows: int, options: str = "") -> None:
    """Creates a database with rows that are spread evenly over devices and days."""
    admin.execute(f"CREATE DATABASE {name} VGROUPS 1 DURATION 1d KEEP 36500 WAL_LEVEL 1 {options}")
    admin.execute(f"CREATE STABLE {name}.m (ts TIMESTAMP, a DOUBLE, b DOUBLE) TAGS (k INT)")
    admin.execute(
        f"INSERT INTO {name}.m (tbname, k, ts, a, b) SELECT 't' || g % {DEVICES}, g % {DEVICES},"
        f" ({START_MS} + g::bigint * {DAYS * 86_400_000 // rows})::timestamp, sin(g), cos(g)"
        f" FROM generate_series(0, {rows - 1}) g"
    )
    admin.execute(f"FLUSH DATABASE {name}")


def offload(admin: psycopg.Connection, name: str) -> None:
    """Moves a database's rows to the prefix of its name."""
    admin.execute(f"ALTER DATABASE {name} COLD_STORAGE 's3://bench/{name}'")
    admin.execute(f"OFFLOAD DATABASE {name}")


def restart_without_cache(server: Cluster) -> psycopg.Connection:
    """Returns a connection that has run a first query on recent rows."""
    server.kill(0)
    shutil.rmtree(server.folder / "0" / "cold-cache", ignore_errors=True)
    server.start(0)
    admin = server.connect(0)
    admin.execute("SELECT sum(a * b) FROM d.m WHERE ts > now")
    return admin


def time_query(admin: psycopg.Connection, query: str) -> float:
    """Returns the median seconds of several runs."""
    return statistics.median(timed(admin.execute, query) for _ in range(9))


def measure_queries(store: Store, server: Cluster, rows: int) -> None:
    """Compares queries on local, uncached and cached rows."""
    select = "SELECT count(*), max(a * b) FROM d.m"
    queries = {
        "one device and day": f"{select} WHERE k = 7 AND ts >= '2020-01-09' AND ts < '2020-01-10'",
        f"one device over {DAYS} buckets": f"{select} WHERE k = 7",
        "full scan": select,
    }
    admin = server.connect(0)
    load(admin, "d", rows)
    admin.execute("COMPACT DATABASE d")
    local = {query: (admin.execute(query).fetchall(), time_query(admin, query)) for query in queries.values()}
    offload(admin, "d")
    print(f"{rows:,} rows take {store.count_bytes('d') / 2**20:.1f} MiB in {DAYS} runs")
    for name, query in queries.items():
        admin, store.proxy.reads = restart_without_cache(server), 0
        print(f"{name}: uncached {timed(admin.execute, query):.2f} s and {store.proxy.reads} GETs;", end="")
        store.proxy.reads = 0
        ratio = time_query(admin, query) / local[query][1]
        print(f" cached {store.proxy.reads} GETs and {ratio:.2f} times the local {local[query][1]:.3f} s")
        assert admin.execute(query).fetchall() == local[query][0]


def measure_outage(store: Store, server: Cluster) -> None:
    """Compares inserts and recent reads with and without eight cold queries that wait for the store."""

    def read_history(connection: psycopg.Connection) -> None:
        with connection, contextlib.suppress(psycopg.Error):
            connection.execute("SELECT max(a * b) FROM d.t7")

    work = "INSERT INTO d.t1 VALUES (now, 1, 1); SELECT a FROM d.t1 WHERE ts > now - 1h ORDER BY ts DESC LIMIT 1"
    ratios = []
    for _ in range(3):
        admin = restart_without_cache(server)
        time_query(admin, work)
        before = sum(timed(admin.execute, work) for _ in range(100))
        store.proxy.is_open.clear()
        store.proxy.reads = 0
        for _ in range(8):
            threading.Thread(target=read_history, args=(server.connect(0),), daemon=True).start()
        until("a query waits for the store", lambda: store.proxy.reads)
        ratios.append(before / sum(timed(admin.execute, work) for _ in range(100)))
        store.proxy.is_open.set()
    print(f"inserts and recent reads while the store hangs: {statistics.median(ratios):.0%} of their throughput")


def measure_recovery(store: Store, name: str, rows: int) -> None:
    """Times a move, a restore and a takeover."""
    url = f"s3://bench/{name}"
    with Cluster(store.environment, dnodes=2) as cluster:
        admin = cluster.ready()
        at_rest(admin)
        load(admin, name, rows)
        offload(admin, name)
        source = f"FROM information_schema.ins_vgroups WHERE db_name = '{name}'"
        vgroup, dnode = admin.execute(f"SELECT vgroup_id, v1_dnode {source}").fetchone()
        move = timed(admin.execute, f"REDISTRIBUTE VGROUP {vgroup} DNODE {3 - dnode}") + timed(at_rest, admin)
        admin.execute(f"ALTER DATABASE {name} WAL_REMOTE '{url}'")
        restore = timed(admin.execute, f"RESTORE DATABASE {name} FROM '{url}' AS copied")
    started = time.monotonic()
    with Cluster(store.environment | {"MARIGRAPH_RECOVER_FROM": url}, dnodes=1) as successor:
        takeover = time.monotonic() - started
        assert one(successor.connect(0), f"SELECT count(*) FROM {name}.m") == rows
    print(f"{rows:,} cold rows: move {move:.2f} s, restore {restore:.2f} s, takeover {takeover:.2f} s")


def measure_replicas(store: Store, rows: int) -> None:
    """Compares the stored bytes of one replica and of three."""
    with Cluster(store.environment) as cluster:
        admin = cluster.ready()
        at_rest(admin)
        for replicas in (1, 3):
            load(admin, f"r{replicas}", rows, f"REPLICA {replicas}")
            offload(admin, f"r{replicas}")
    print(f"three replicas store {store.count_bytes('r3') / store.count_bytes('r1'):.2f} times the bytes of one")


def main() -> None:
    """Runs all measurements."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=36_000_000)
    rows = parser.parse_args().rows
    with Store() as store:
        store.start()
        with Cluster(store.environment, dnodes=1) as server:
            measure_queries(store, server, rows)
            measure_outage(store, server)
        measure_recovery(store, "small", rows // 10)
        measure_recovery(store, "large", rows)
        measure_replicas(store, rows // 10)


if __name__ == "__main__":
    main()
