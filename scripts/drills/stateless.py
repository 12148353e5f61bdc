"""Drills for a server whose history and WAL are remote: it is lost with its disk, and a new one takes over."""

import os
import shutil
import signal
import time

from .kafka_mock import start_broker
from .remote import refusal, server, stored
from .site import URL, Site, Writer, checksum, one

TOPIC = "marigraph-drill"
HISTORY_DAYS = 20


def stateless(site: Site) -> None:
    """a server with cold storage and a remote WAL is killed while a client writes, and its disk deleted"""
    replace_server(site, "")


def kafka(site: Site) -> None:
    """the same with the WAL on Kafka: at the address in the variable BROKER, or on a mock broker"""
    broker = os.environ.get("BROKER") or site.enter_context(start_broker(TOPIC))
    site.environment |= {name: value for name, value in os.environ.items() if name.startswith("KAFKA_")}
    replace_server(site, f"VIA '{broker if '://' in broker else 'kafka://' + broker}/{TOPIC}'")


def replace_server(site: Site, via: str) -> None:
    """Replaces a killed server, and then its hung successor."""
    first, admin, _ = server(site)
    history = 10_000 if site.small else 2_000_000
    admin.execute(f"CREATE DATABASE d VGROUPS 1 DURATION 1d COLD_STORAGE '{URL}' COLD_AFTER 0")
    admin.execute(f"ALTER DATABASE d WAL_REMOTE '{URL}' LINGER 0")
    admin.execute(f"{Writer.TABLE}; CREATE TABLE d.one (ts TIMESTAMP, v INT) WITH (kind = 'series')")
    admin.execute(
        "INSERT INTO d.m (tbname, k, ts, batch, a, b) SELECT 't' || g % 100, g % 100,"
        f" ({int(time.time() - 2 * 86_400) * 1000} - g::bigint * {HISTORY_DAYS * 86_400_000 // history})::timestamp,"
        f" -1, floor(random() * 1000), g % 7 FROM generate_series(1, {history}) g"
    )
    admin.execute("OFFLOAD DATABASE d")
    admin.execute(f"ALTER DATABASE d WAL_REMOTE '{URL}' {via} LINGER 0")

    writer = Writer([first], 100 if site.small else 1000, 0)
    site.callback(writer.close)
    writer.wait_for(3)
    early = len(writer.acknowledged)
    admin.execute("DELETE FROM d.t1 WHERE ts < now - 2d")
    admin.execute("OFFLOAD DATABASE d")
    expected = checksum(admin, "d", early)
    writer.wait_for(3 if site.small else 100)
    first.kill(0)
    writer.close()
    shutil.rmtree(first.folder / "0")

    second, successor, seconds = server(site, recover_from=URL)
    batches = len(writer.acknowledged)
    assert checksum(successor, "d", early) == expected
    assert checksum(successor, "d", batches)[0] == expected[0] + (batches - early) * writer.rows, "a row is lost"
    assert one(successor, "SELECT cold_bytes FROM information_schema.ins_cold_storage") > 0
    size = stored(site, "cold") / 2**20
    print(f"  RPO 0; RTO {seconds:.1f} s with {history:,} cold rows ({size:.1f} MiB) and {batches - early} later writes")

    successor.execute("INSERT INTO d.one VALUES (now, 2)")
    expected = checksum(successor, "d")
    second.processes[0].send_signal(signal.SIGSTOP)
    _, last, _ = server(site, recover_from=URL, cold_delete_delay=0)
    second.processes[0].send_signal(signal.SIGCONT)
    print(f"  a hung server is replaced, and refuses writes with {refusal(successor)} when it wakes up")
    last.execute("INSERT INTO d.one VALUES (now, 4)")
    last.execute("TRIM DATABASE d")
    assert checksum(last, "d") == expected
    assert last.execute("SELECT v FROM d.one ORDER BY 1").fetchall() == [(2,), (4,)]
