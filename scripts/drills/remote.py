"""A single server whose log is remote burns, and then its heir hangs: each time a new one takes over."""

import shutil
import signal
import statistics
import time
import xml.etree.ElementTree

import psycopg

from three_dnodes import Cluster

from .site import URL, Writer, checksum, timed

REFUSALS = (psycopg.errors.StatementCompletionUnknown, psycopg.errors.ObjectInUse)


def server(site, **settings):
    """A new one on an empty disk, a connection to it, and the seconds until it took clients."""
    settings = {f"MARIGRAPH_{name.upper()}": str(value) for name, value in settings.items()}
    begun = time.monotonic()
    one = site.enter_context(Cluster(site.environment | settings, dnodes=1))
    return one, one.connect(0), time.monotonic() - begun


def stored(site, folder):
    """Bytes below a folder of the store."""
    size, after = 0, ""
    while True:
        page = xml.etree.ElementTree.fromstring(site.request("GET", f"/drill?list-type=2&prefix=site/{folder}/&start-after={after}")[2])
        names = [name.text for name in page.findall(".//{*}Key")]
        if not names:
            return size
        size, after = size + sum(int(of.text) for of in page.findall(".//{*}Size")), names[-1]


def latency(site, admin, what):
    """Of one client that writes row after row."""
    before, count = site.requests.copy(), 5 if site.small else 100
    took = sorted(timed(admin.execute, "INSERT INTO d.one VALUES (now, 1)") * 1000 for _ in range(count))
    each = {method: times / count for method, times in (site.requests - before).items()}
    print(f"  {what}: a write takes {statistics.median(took):.0f} ms, the slowest of {count} {took[-1]:.0f} ms;", end="")
    print(f" {each.get('PUT', 0):.1f} PUT and {each.get('GET', 0):.1f} GET")


def remote(site):
    """a server is killed while a client writes, and its disk deleted; the next one hangs, is replaced, and wakes up"""
    first, admin, _ = server(site)
    admin.execute(f"CREATE DATABASE d VGROUPS 1; {Writer.TABLE}; CREATE TABLE d.one (ts TIMESTAMP, v INT) WITH (kind = 'series'); CREATE USER u")
    latency(site, admin, "without WAL_REMOTE")
    for linger in (0, 250):
        admin.execute(f"ALTER DATABASE d WAL_REMOTE '{URL}' LINGER {linger}")
        latency(site, admin, f"LINGER {linger}")

    before, begun = site.requests["PUT"], time.monotonic()
    writer = Writer([first], 100 if site.small else 50_000, 0)
    site.callback(writer.close)
    writer.wait_for(3 if site.small else 100)
    early = len(writer.acknowledged)
    expected = checksum(admin, "d", early)
    writer.wait_for(2)
    first.kill(0)
    took, puts = time.monotonic() - begun, site.requests["PUT"] - before
    writer.close()
    shutil.rmtree(first.folder / "0")
    batches, log = len(writer.acknowledged), stored(site, "log")
    rows = batches * writer.rows
    print(f"  {rows:,} rows in batches of {writer.rows:,}: {rows / took:,.0f} a second, {puts / rows * 1e6:.0f} PUT for a million")

    second, heir, rto = server(site, recover_from=URL)
    assert checksum(heir, "d", early) == expected
    assert checksum(heir, "d", batches)[0] == rows, "an acknowledged row is lost"
    assert "u" in [user[0] for user in heir.execute("SHOW USERS")]
    print(f"  RPO 0; RTO {rto:.1f} s with {log / 2**20:.0f} MiB of log to replay: {rto / log * 2**30:.0f} s a GiB")

    heir.execute("INSERT INTO d.one VALUES (now, 2)")
    expected, base = checksum(heir, "d"), stored(site, "piece")
    second.processes[0].send_signal(signal.SIGSTOP)
    _, last, rto = server(site, recover_from=URL)
    second.processes[0].send_signal(signal.SIGCONT)
    print(f"  RPO 0; RTO {rto:.1f} s with the same rows in a base of {base / 2**20:.0f} MiB: {rto / base * 2**30:.0f} s a GiB")
    states = [refusal(heir), refusal(heir)]
    second.kill(0)
    second.start(0)
    states.append(refusal(second.connect(0)))
    last.execute("INSERT INTO d.one VALUES (now, 4)")
    assert checksum(last, "d") == expected
    assert last.execute("SELECT v FROM d.one WHERE v > 1 ORDER BY 1").fetchall() == [(2,), (4,)]
    print(f"  the old owner acknowledges nothing: woken up {states[0]}, then {states[1]}; started again {states[2]}")


def refusal(connection):
    try:
        connection.execute("INSERT INTO d.one VALUES (now, 3)")
    except REFUSALS as error:
        return error.sqlstate
    raise AssertionError("the old owner has acknowledged a write")
