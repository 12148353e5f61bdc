#!/usr/bin/env python3
"""Breaks the network or the disk of a cluster in ways that leave a majority, and measures when it serves again.

Each dnode has a network namespace of its own. This process routes between them, in a private namespace, and drops
packets with nftables. It needs root and the programs ip, nft, nsenter and unshare.
"""

import argparse
import contextlib
import os
import pathlib
import signal
import subprocess
import sys
import tempfile
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator

import psycopg
from drills.site import one, until
from three_dnodes import BINARY

PASSWORD = "Drill-password1"
PROXY = "host=127.0.0.1 port=6433"
RECOVERY_SECONDS = 5
# A batch is larger than a packet, and has rows for every vgroup.
BATCH_ROWS = 600
DISK_BYTES = 600 << 20


def run(command: str, text: str = "") -> None:
    subprocess.run(command.split(), input=text, text=True, check=True, stdout=subprocess.DEVNULL)


def address(dnode: int) -> str:
    return f"10.88.{dnode}.2"


def locate(dnode: int) -> str:
    return f"host={address(dnode)} port=5433"


def connect(where: str, database: str = "d") -> psycopg.Connection:
    return psycopg.connect(f"{where} dbname={database} user=root password={PASSWORD} connect_timeout=5", autocommit=True)


def check_health(dnode: int) -> int | None:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        return opener.open(f"http://{address(dnode)}:6041/health", timeout=3).status
    except urllib.error.HTTPError as error:
        return error.code
    except OSError:
        return None


def list_alerts(dnode: int) -> set[tuple[str, int]]:
    with connect(locate(dnode)) as connection:
        return set(connection.execute("SELECT name, dnode_id FROM information_schema.ins_alerts"))


@contextlib.contextmanager
def dropping(*matches: str) -> Iterator[None]:
    """Drops the packets between dnodes that match any of these nftables expressions."""
    rules = "".join(f"{match} drop; " for match in matches)
    run("nft -f -", f"table ip faults {{ chain forward {{ type filter hook forward priority 0; {rules}}}; }}")
    yield
    run("nft delete table ip faults")


def cutting(one_end: int, other_end: int) -> contextlib.AbstractContextManager[None]:
    ends = f"{{ {address(one_end)}, {address(other_end)} }}"
    return dropping(f"ip saddr {ends} ip daddr {ends}")


class Cluster(contextlib.ExitStack):
    """Three dnodes with the database d. The third may be an arbitrator."""

    def start(self, has_arbitrator: bool) -> None:
        self.folder = pathlib.Path(self.enter_context(tempfile.TemporaryDirectory()))
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        for name, text in ("password", PASSWORD), ("pgpass", f"*:*:*:*:{PASSWORD}"):
            (self.folder / name).touch(0o600)
            (self.folder / name).write_text(text)
        run(f"{BINARY} cert ca --out {self.folder}/ca")
        for dnode in 1, 2, 3:
            self.start_dnode(dnode, 0 if has_arbitrator and dnode == 3 else 100)

        self.admin = connect(locate(1), "postgres")
        self.await_redundancy()
        self.admin.execute(f"CREATE DATABASE d VGROUPS 3 REPLICA {2 if has_arbitrator else 3}")
        self.admin.execute("CREATE STABLE d.m (ts TIMESTAMP, v DOUBLE) TAGS (client INT)")

    def spawn(self, name: str, words: list[str]) -> subprocess.Popen[bytes]:
        with open(self.folder / f"{name}.log", "ab") as log:
            process = self.enter_context(subprocess.Popen(words, stdout=log, stderr=log))
        self.callback(process.kill)
        return process

    def start_dnode(self, dnode: int, vnodes: int) -> None:
        holder = self.spawn("namespaces", ["unshare", "--net", "sleep", "infinity"])
        until("the namespace exists", lambda: os.readlink(f"/proc/{holder.pid}/ns/net") != os.readlink("/proc/self/ns/net"))
        enter, gateway = f"nsenter --target {holder.pid} --net", f"10.88.{dnode}.1"
        run(f"ip link add to{dnode} type veth peer name eth0 netns {holder.pid}")
        self.callback(run, f"ip link delete to{dnode}")
        run("ip -batch -", f"address add {gateway}/24 dev to{dnode}\nlink set to{dnode} up")
        run(f"{enter} ip -batch -", f"address add {address(dnode)}/24 dev eth0\nlink set eth0 up\nroute add default via {gateway}")

        disk = self.folder / str(dnode)
        disk.mkdir()
        run(f"mount -t tmpfs -o size={DISK_BYTES} tmpfs {disk}")
        self.callback(run, f"umount --lazy {disk}")
        run(f"{BINARY} cert dnode --ca {self.folder}/ca --host {address(dnode)} --out {self.folder}/tls{dnode}")
        settings = {
            "memory": "512MiB",
            "data_dir": disk / "data",
            "support_vnodes": vnodes,
            "first_ep": f"{address(1)}:6030",
            "join_token": "drill",
            "rpc_tls_dir": self.folder / f"tls{dnode}",
            "root_password_file": self.folder / "password",
            "pg_listen": f"{address(dnode)}:5433",
            "rpc_listen": f"{address(dnode)}:6030",
            "http_listen": f"{address(dnode)}:6041",
        }
        flags = [f"--set={name}={value}" for name, value in settings.items()]
        self.processes[dnode] = self.spawn(str(dnode), [*enter.split(), str(BINARY), "serve", *flags])
        until(f"dnode {dnode} has started", lambda: check_health(dnode) == 200)

    def start_proxy(self, first: int) -> None:
        hosts = ",".join(f"{address(dnode)}:5433" for dnode in sorted((1, 2, 3), key=lambda dnode: dnode != first))
        self.spawn("proxy", [str(BINARY), "proxy", "--primary", hosts, "--passfile", str(self.folder / "pgpass")])

    def await_redundancy(self) -> None:
        query = "SELECT min(failures_tolerated) FROM information_schema.ins_redundancy WHERE vgroup_id = 0 OR db_name = 'd'"
        until("any dnode may fail", lambda: one(self.admin, query) == 1 and not one(self.admin, "SHOW TRANSACTIONS"))
        until("all dnodes are healthy", lambda: all(check_health(dnode) == 200 for dnode in (1, 2, 3)))

    def find_busiest(self) -> int:
        """Returns the dnode that leads the most vgroups, once the cluster is whole."""
        self.await_redundancy()
        leaders = "information_schema.ins_vnodes WHERE db_name = 'd' AND status = 'leader'"
        return one(self.admin, f"SELECT dnode_id FROM {leaders} GROUP BY 1 ORDER BY count(*) DESC, 1 DESC")

    @contextlib.contextmanager
    def filling(self, dnode: int) -> Iterator[None]:
        """Fills the disk of a dnode, as another program would."""
        filler = self.folder / str(dnode) / "filler"
        with contextlib.suppress(OSError), open(filler, "wb", buffering=0) as file:
            while file.write(bytes(1 << 20)) == 1 << 20:
                pass
        yield
        filler.unlink()


class Client(threading.Thread):
    """Writes a batch to all vgroups and reads it back, again and again."""

    count = 0

    def __init__(self, where: str) -> None:
        super().__init__(daemon=True)
        Client.count += 1
        self.number = Client.count
        self.where = where
        self.start_ms = int(time.time()) * 1000
        self.successes: list[float] = []
        self.closed = threading.Event()
        self.start()

    def run(self) -> None:
        while not self.closed.wait(0.05):
            with contextlib.suppress(psycopg.OperationalError), connect(self.where) as connection:
                while not self.closed.wait(0.1):
                    self.write_and_read(connection)

    def write_and_read(self, connection: psycopg.Connection) -> None:
        first = len(self.successes) * BATCH_ROWS
        connection.execute(
            f"INSERT INTO m (tbname, client, ts, v) SELECT 'c{self.number}_' || g % 12, {self.number},"
            f" ({self.start_ms} + g)::timestamp, random() FROM generate_series({first}, {first + BATCH_ROWS - 1}) g"
        )
        assert one(connection, f"SELECT count(*) FROM m WHERE client = {self.number}") == first + BATCH_ROWS
        self.successes.append(time.monotonic())

    def await_successes(self, count: int) -> None:
        wanted = len(self.successes) + count
        until(f"{self.where} serves", lambda: len(self.successes) >= wanted or not self.is_alive(), 60)
        assert self.is_alive(), f"the client of {self.where} has failed"


def try_fault(name: str, fault: contextlib.AbstractContextManager[None], hosts: list[str], is_reported: Callable[[], bool]) -> float:
    """Requires that `hosts` serve during a fault, and that the cluster reports it. Returns their longest wait."""
    clients = [Client(where) for where in hosts]
    for client in clients:
        client.await_successes(2)
    started = time.monotonic()
    with fault:
        until(f"the cluster reports {name}", is_reported, 60)
        for client in clients:
            client.await_successes(5)
        for client in clients:
            client.closed.set()
            client.join()

    waits = [
        later - max(earlier, started) for client in clients for earlier, later in zip(client.successes, client.successes[1:], strict=False)
    ]
    print(f"{name}: the longest wait was {max(waits):.1f} s", flush=True)
    return max(waits)


def try_three_dnodes(cluster: Cluster) -> Iterator[float]:
    everywhere = [locate(dnode) for dnode in (1, 2, 3)]

    def try_unreachable(name: str, *matches: str) -> float:
        victim = cluster.find_busiest()
        others = [dnode for dnode in (1, 2, 3) if dnode != victim]
        fault = dropping(*(match.format(address(victim)) for match in matches))
        expected = {dnode: 503 if dnode == victim else 200 for dnode in (1, 2, 3)}

        def is_reported() -> bool:
            return {dnode: check_health(dnode) for dnode in expected} == expected

        return try_fault(name, fault, [locate(dnode) for dnode in others], is_reported)

    yield try_unreachable("a closed port", "ip daddr {} tcp dport 6030")
    yield try_unreachable("lost large packets", "ip daddr {} meta length > 1400", "ip saddr {} meta length > 1400")

    leader = cluster.find_busiest()
    other, third = (dnode for dnode in (1, 2, 3) if dnode != leader)
    cluster.start_proxy(other)
    yield try_fault("a cut link", cutting(leader, other), [*everywhere, PROXY], lambda: ("link", leader) in list_alerts(third))

    full = cluster.find_busiest()
    yield try_fault("a full disk", cluster.filling(full), everywhere, lambda: ("disk", full) in list_alerts(full % 3 + 1))

    cluster.await_redundancy()
    with dropping(f"ip daddr {address(3)}", f"ip saddr {address(3)}"):
        until("the cut dnode is missed", lambda: check_health(3) == 503 and ("offline", 3) in list_alerts(1))
        cluster.admin.execute("DROP DNODE 3 FORCE")
        until("it is dropped", lambda: one(cluster.admin, "SELECT count(*) FROM information_schema.ins_dnodes") == 2)
    until("the dropped dnode stops", lambda: cluster.processes[3].poll() is not None, 60)


def try_arbitrator(cluster: Cluster) -> Iterator[float]:
    cluster.await_redundancy()
    hosts = [locate(1), locate(2)]
    yield try_fault("a cut link beside an arbitrator", cutting(1, 2), hosts, lambda: ("link", 2) in list_alerts(1))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--small", action="store_true", help="one cluster and no limit on the waits, as CI runs it")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not options.inside:
        unshare = ["unshare", "--net", "--mount"]
        if subprocess.run([*unshare, "nft", "list", "ruleset"], capture_output=True, check=False).returncode != 0:
            print("not run: this machine allows no network namespaces with nftables", file=sys.stderr)
            sys.exit(0 if options.small else 1)
        os.execvp("unshare", [*unshare, sys.executable, *sys.argv, "--inside"])

    signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended by a signal"))
    run("ip link set lo up")
    pathlib.Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
    waits: list[float] = []
    for drill in [try_three_dnodes] if options.small else [try_three_dnodes, try_arbitrator]:
        with Cluster() as cluster:
            cluster.start(has_arbitrator=drill is try_arbitrator)
            try:
                waits += drill(cluster)
            except BaseException:
                for log in sorted(cluster.folder.glob("*.log")):
                    print(log.name, *log.read_text().splitlines()[-25:], sep="\n", file=sys.stderr)
                raise
    assert options.small or max(waits) <= RECOVERY_SECONDS, f"a client has waited for more than {RECOVERY_SECONDS} s"


if __name__ == "__main__":
    main()
