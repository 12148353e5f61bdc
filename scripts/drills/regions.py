"""One cluster over three regions of two dnodes, with a delay between them, and the region of all leaders vanishes."""

import asyncio
import contextlib
import os
import pathlib
import re
import statistics
import threading
import time

import psycopg

from drills.site import at_rest, leader, one, timed, until
from three_dnodes import PORTS, Cluster

# Of each dnode, in the order in which they join: the worst one, in which the first region has all votes at first.
REGIONS = "aabbcc"
# Seconds from one region to another, each way.
DELAY = 0.030
# Seconds within which every dnode that is left takes writes again.
BACK_WITHIN = 3
DATABASES = {"three": 3, "five": 5}


class Regions(Cluster):
    """Dnodes that reach each other through relays, which delay what leaves a region, or swallow it and leave the connection open."""

    def __init__(self, environment):
        super().__init__(environment, len(REGIONS))
        self.relays, self.vanished, self.loop, self.links = [next(PORTS) for _ in REGIONS], None, asyncio.new_event_loop(), set()
        for dnode, port in enumerate(self.relays):
            self.loop.run_until_complete(asyncio.start_server(lambda *ends, to=dnode: self.relay(to, *ends), "127.0.0.1", port))
        threading.Thread(target=self.loop.run_forever, daemon=True).start()

    def settings(self, dnode):
        return ["--set", f"zone={REGIONS[dnode]}", "--set", f"endpoint=127.0.0.1:{self.relays[dnode]}"]

    def region_of(self, port, relay):
        """Of the dnode that has connected from this port: all have one address."""
        sockets = pathlib.Path("/proc/net/tcp").read_text(encoding="ascii")
        own = {f"socket:[{inode}]" for inode in re.findall(rf":{port:04X} \w+:{relay:04X}(?: +\S+){{6}} +(\d+)", sockets)}
        for region, process in zip(REGIONS, self.processes):
            with contextlib.suppress(OSError):
                for file in os.scandir(f"/proc/{process.pid}/fd") if process else ():
                    with contextlib.suppress(OSError):
                        if os.readlink(file) in own:
                            return region
        return None

    async def relay(self, to, reader, writer):
        # The loop alone would not keep a task that waits for nothing but a connection.
        self.links.add(asyncio.current_task())
        with contextlib.suppress(OSError), contextlib.closing(writer):
            if REGIONS[to] == self.vanished and self.processes[to].poll() is not None:
                # A refusal would tell that it is gone.
                while await reader.read(1 << 16):
                    pass
            # The lookup is slow if the machine has thousands of sockets, and must not stall the other connections.
            elif region := await asyncio.to_thread(self.region_of, writer.get_extra_info("peername")[1], self.relays[to]):
                answers, requests = await asyncio.open_connection("127.0.0.1", self.ports[to][1])
                ends = {region, REGIONS[to]}
                await asyncio.gather(self.carry(reader, requests, ends), self.carry(answers, writer, ends))
        self.links.remove(asyncio.current_task())

    async def carry(self, reader, writer, ends):
        def arrive(data):
            if (len(ends) == 1 or self.vanished not in ends) and not writer.is_closing():
                writer.write(data) if data else writer.close()

        data = True
        while data:
            try:
                data = await reader.read(1 << 16)
            except OSError:
                data = b""
            self.loop.call_later(DELAY * (len(ends) - 1), arrive, data)
        await asyncio.sleep(2 * DELAY)
        while len(ends) > 1 and self.vanished in ends:
            await asyncio.sleep(1)


class Writer(threading.Thread):
    """Writes numbered rows through one dnode, each into tables of all vgroups, until it is closed or its dnode has ended."""

    TABLES = 4

    def __init__(self, cluster, dnode, database):
        super().__init__(daemon=True)
        self.connection, self.dnode, self.database = cluster.connect(dnode), dnode, database
        # When each row was sent and acknowledged.
        self.closed, self.acknowledged, self.start_ms = threading.Event(), [], int(time.time() - 86_400) * 1000
        self.start()

    def run(self):
        while not self.closed.wait(1) and not self.connection.closed:
            row, sent = len(self.acknowledged), time.monotonic()
            into = f"USING {self.database}.m TAGS ({self.dnode}) VALUES ({self.start_ms + row}, {row})"
            tables = " ".join(f"{self.database}.w{self.dnode}_{table} {into}" for table in range(self.TABLES))
            with contextlib.suppress(psycopg.OperationalError):
                self.connection.execute(f"INSERT INTO {tables}", prepare=False)
                self.acknowledged.append((sent, time.monotonic()))

    def since(self, moment):
        return [(sent, done) for sent, done in self.acknowledged if sent >= moment]

    def back_after(self, moment):
        """Seconds until the first acknowledgement that was not on its way at `moment`: no election is as quick."""
        return min(done for _, done in self.acknowledged if done > moment + 0.5) - moment


def prepare(cluster):
    """Databases that are led from the first region, once no region has a majority of anything."""
    admin = cluster.ready()

    def spread(dnodes):
        return sorted([REGIONS[dnode - 1] for dnode, in admin.execute(dnodes)].count(region) for region in set(REGIONS))

    voters = "SELECT id FROM information_schema.ins_mnodes WHERE role IN ('leader', 'follower')"
    until("each region has an mnode", lambda: spread(voters) == [1, 1, 1])
    vnodes = "SELECT dnode_id FROM information_schema.ins_vnodes WHERE db_name = "
    until("each region has a replica of postgres", lambda: spread(f"{vnodes} 'postgres'") == [1, 1, 1])
    at_rest(admin)
    for name, replicas in DATABASES.items():
        admin.execute(f"CREATE DATABASE {name} REPLICA {replicas} VGROUPS 2")
        admin.execute(f"ALTER DATABASE {name} LEADER_ZONE 'a'")
        admin.execute(f"CREATE STABLE {name}.m (ts TIMESTAMP, n INT) TAGS (writer INT)")
        led = f"{vnodes} '{name}' AND status = 'leader'"
        until("the first region leads", lambda: [REGIONS[dnode - 1] for dnode, in admin.execute(led)] == ["a", "a"])
        for (vgroup,) in admin.execute(f"SELECT vgroup_id FROM information_schema.ins_vgroups WHERE db_name = '{name}'").fetchall():
            found = spread(f"{vnodes} '{name}' AND vgroup_id = {vgroup}")
            assert found == {3: [1, 1, 1], 5: [1, 2, 2]}[replicas], (name, found)
    print(f"replicas by region: 1-1-1 and 2-2-1; mnodes and postgres: 1-1-1; the metadata are led from {REGIONS[leader(admin)]}")


def median_ms(seconds):
    return f"{statistics.median(seconds) * 1000:.0f} ms"


def latencies(cluster, writers, count):
    begun = time.monotonic()
    until("rows are written", lambda: all(len(writer.since(begun)) >= count for writer in writers))
    for database in DATABASES:
        for where, is_there in (("in the leaders' region", "a".__eq__), ("in another region", "a".__ne__)):
            own = [writer for writer in writers if writer.database == database and is_there(REGIONS[writer.dnode])]
            said = [f"write {median_ms([done - sent for writer in own for sent, done in writer.since(begun)])}"]
            for staleness in ("0", "5s"):
                seconds = []
                for writer in own:
                    with cluster.connect(writer.dnode) as reader:
                        reader.execute(f"SET max_staleness = '{staleness}'")
                        seconds += [timed(one, reader, f"SELECT last(n) FROM {database}.m") for _ in range(count)]
                said.append(f"read with max_staleness {staleness}: {median_ms(seconds)}")
            print(f"REPLICA {DATABASES[database]} {where}: {', '.join(said)}")


def refuses_at_last(reader):
    """A dnode that is cut off answers while it can keep to `max_staleness`, and not after."""
    try:
        one(reader, "SELECT count(*) FROM five.m")
    except (psycopg.errors.CannotConnectNow, psycopg.errors.QueryCanceled):
        return True
    return False


def regions(site):
    """Three regions of two dnodes, 30 ms apart; the one that leads vanishes under writers."""
    cluster = site.enter_context(Regions(site.environment))
    prepare(cluster)
    writers = [Writer(cluster, dnode, database) for dnode in range(len(REGIONS)) for database in DATABASES]
    site.callback(lambda: [writer.closed.set() for writer in writers])
    latencies(cluster, writers, 1 if site.small else 10)
    cut_off = cluster.connect(0)
    cut_off.execute("SET max_staleness = '1s'; SET statement_timeout = '2s'")
    cluster.vanished, moment = "a", time.monotonic()
    left = [writer for writer in writers if REGIONS[writer.dnode] != "a"]
    until("writes are back", lambda: all(len(writer.since(moment)) > 1 for writer in left))
    until("the lost region answers no more", lambda: refuses_at_last(cut_off))
    for writer in writers:
        writer.closed.set()
    for dnode in (0, 1):
        cluster.kill(dnode)
    for writer in writers:
        writer.join()
    assert not any(writer.since(moment) for writer in writers if writer not in left), "the lost region has acknowledged a row"
    admin, lost = cluster.connect(2), 0
    for writer in writers:
        rows = len(writer.acknowledged)
        lost += rows * Writer.TABLES - one(admin, f"SELECT count(*) FROM {writer.database}.m WHERE writer = {writer.dnode} AND n < {rows}")
    admin.execute("CREATE TABLE after (n INT)")
    admin.execute("INSERT INTO after VALUES (1)")
    back = sorted(writer.back_after(moment) for writer in left)
    print(f"{lost} of {sum(len(writer.acknowledged) for writer in writers) * Writer.TABLES} acknowledged rows are lost")
    print(f"writes are back after {back[0]:.1f} to {back[-1]:.1f} s, by dnode and database; DDL and postgres work")
    assert lost == 0
    # Tests run beside others, and time nothing.
    assert site.small or back[-1] <= BACK_WITHIN, back
