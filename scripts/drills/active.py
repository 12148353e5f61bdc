"""Two clusters that both take writes, and each other's changes, over links that fail."""

import contextlib
import socket
import statistics
import threading
import time

import psycopg

from .site import Writer, one, until

TABLE = "CREATE STABLE d.pair (ts TIMESTAMP, a INT, b INT, last INT) TAGS (k INT)"

# Of so many batches one goes to rows that the other side writes too.
CONFLICT_EVERY = 20


class Link:
    """The way to the dnodes of a cluster, which can be cut."""

    def __init__(self, site, cluster):
        self.is_cut, self.sockets, hosts = False, [], []
        for ports in cluster.ports:
            listener = site.enter_context(socket.create_server(("127.0.0.1", 0)))
            hosts.append(f"127.0.0.1:{listener.getsockname()[1]}")
            threading.Thread(target=self.accept, args=(listener, ports[0]), daemon=True).start()
        self.hosts = ",".join(hosts)

    def accept(self, listener, port):
        with contextlib.suppress(OSError):
            while near := listener.accept()[0]:
                try:
                    far = socket.create_connection(("127.0.0.1", port))
                except OSError:
                    near.close()
                    continue
                self.sockets += [near, far]
                for ends in (near, far), (far, near):
                    ends[0].setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    threading.Thread(target=self.carry, args=ends, daemon=True).start()

    def carry(self, source, sink):
        with contextlib.suppress(OSError):
            while not self.is_cut and (data := source.recv(1 << 16)):
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)
        source.close()

    def cut(self, is_cut):
        self.is_cut = is_cut
        while is_cut and self.sockets:
            with contextlib.suppress(OSError):
                self.sockets.pop().shutdown(socket.SHUT_RDWR)


class Side(threading.Thread):
    """A cluster, and a client that writes as many batches there as it is let."""

    def __init__(self, site, number, rows):
        super().__init__(daemon=True)
        (self.cluster, _), self.number, self.rows = site.cluster(), number, rows
        self.link, self.server = Link(site, self.cluster), f"127.0.0.1:{self.cluster.ports[0][0]}"
        self.batches, self.may, self.closed = 0, 0, threading.Event()
        site.callback(self.closed.set)

    def ask(self, query):
        """The rows of an answer, once the cluster gives one."""

        def attempt():
            with contextlib.suppress(psycopg.OperationalError), self.cluster.connect(0) as connection:
                answer = connection.execute(query)
                return [answer.fetchall() if answer.description else []]

        return until("the cluster answers", attempt)[0]

    def run(self):
        while not self.closed.wait(0.01):
            if self.batches < self.may:
                # Each side has a column of its own, and both set `last`.
                own = 0 if self.batches % CONFLICT_EVERY == 0 else self.number + 1
                first = 1_700_000_000_000 + own * 100_000_000 + self.batches * self.rows
                self.ask(
                    f"INSERT INTO d.pair (tbname, k, ts, {'ab'[self.number]}, last) SELECT 'b' || g % 100, g % 100, g::timestamp,"
                    f" g % 1000, {self.number} FROM generate_series({first}, {first + self.rows - 1}) g"
                )
                self.batches += 1

    def lag(self):
        return self.ask("SELECT max(lag_seconds) FROM information_schema.ins_replica_vgroups")[0][0]

    def is_level(self):
        return all(diff == 0 for diff, in self.ask("SELECT diff FROM information_schema.ins_replica_vgroups"))

    def taken(self):
        return sum(rows for _, rows in self.ask("SELECT DISTINCT sink_vgroup_id, rows_taken FROM information_schema.ins_replica_vgroups"))

    def kill(self):
        for dnode in range(3):
            self.cluster.kill(dnode)

    def revive(self):
        # None lets anybody in before a second one is there.
        starts = [threading.Thread(target=self.cluster.start, args=(dnode,)) for dnode in range(3)]
        for act in threading.Thread.start, threading.Thread.join:
            for start in starts:
                act(start)


def active(site):
    """two clusters write and take each other's changes; links are cut, one is killed and stays away, and then a site is lost"""
    rows, stride = (200, 3) if site.small else (5_000, 25)
    sides = one_side, other = [Side(site, number, rows) for number in range(2)]
    for side, vgroups in zip(sides, (2, 3)):
        side.ask(f"CREATE DATABASE d REPLICA 3 VGROUPS {vgroups} KEEP 36500")
    one_side.ask(TABLE)
    for source, sink in (one_side, other), (other, one_side):
        site.command("replica", "start", "-f", source.link.hosts, "-t", sink.server, "d")
    for side in sides:
        side.start()
    until("both have the table", lambda: all(side.is_level() for side in sides))
    begun = time.monotonic()

    def write(what, writing=sides):
        """Each side writes some batches more; meanwhile the lag is looked at."""
        lags = []
        for side in writing:
            side.may += stride
        while not lags or any(side.batches < side.may for side in writing):
            assert all(side.is_alive() for side in writing), "a writer has failed"
            lags.append(max(side.lag() or 0 for side in writing))
            time.sleep(0.5)
        print(f"  {time.monotonic() - begun:5.0f} s  {what}: lag {statistics.median(lags):.1f} s, at most {max(lags):.1f} s")

    def caught_up():
        since = time.monotonic()
        until("both have caught up", lambda: all(side.is_level() for side in sides), 600)
        print(f"  {time.monotonic() - begun:5.0f} s  caught up after {time.monotonic() - since:.1f} s")

    write("both write")
    for _ in range(3):
        for side in sides:
            side.link.cut(True)
        write("the link is cut")
        for side in sides:
            side.link.cut(False)
        caught_up()
    write("both write")
    other.kill()
    write("one is killed with -9", [one_side])
    one_side.ask("FLUSH DATABASE d; COMPACT DATABASE d")
    print(f"  {time.monotonic() - begun:5.0f} s  the other has flushed and compacted, and keeps no log for it")
    other.revive()
    write("it is back", [other])
    write("both write")
    write("both write")
    caught_up()
    compare(sides)
    lose_a_site(site, one_side, other)


def compare(sides):
    cells = "(ts::bigint % 1009 + 1) * (coalesce(a, -1) + 2) + (ts::bigint % 13 + 1) * (coalesce(b, -1) + 2 + last * (k + 1))"
    sums = [side.ask(f"SELECT count(*), count(a), count(b), sum({cells})::bigint FROM d.pair")[0] for side in sides]
    written = sides[0].batches * sides[0].rows
    both = -(-sides[0].batches // CONFLICT_EVERY) * sides[0].rows
    assert sums[0] == sums[1] and sums[0][:3] == (2 * written - both, written, written), sums
    taken = [side.taken() for side in sides]
    print(f"  each wrote {written:,} rows, {both:,} of them the same; both have {sums[0][0]:,}, checksum {sums[0][3]}")
    print(f"  they took {taken[0]:,} and {taken[1]:,} rows of each other")
    # An echo would double them. A round that a kill has broken off comes again.
    assert all(written <= rows < 1.5 * written for rows in taken), taken
    time.sleep(2)
    assert [side.taken() for side in sides] == taken, "rows go back and forth"


def lose_a_site(site, first, second):
    """With `sync` the second has every row that the first has acknowledged."""
    first.ask(Writer.TABLE)

    def milliseconds():
        with first.cluster.connect(0) as connection:
            times = []
            for _ in range(5 if site.small else 200):
                times.append(time.monotonic())
                connection.execute("INSERT INTO d.b0 (ts, a) VALUES (now, 1)")
                times[-1] = time.monotonic() - times[-1]
        return statistics.median(times) * 1000

    alone = milliseconds()
    site.command("replica", "update", "a", "-t", second.server, "--mode", "sync")
    print(f"  one row takes {alone:.1f} ms, and {milliseconds():.1f} ms with sync")
    writer = Writer([first.cluster], 100 if site.small else 1_000, 0)
    site.callback(writer.close)
    writer.wait_for(5 if site.small else 100)
    for is_cut in True, False:
        first.link.cut(is_cut)
        time.sleep(1)
    writer.wait_for(5 if site.small else 100)
    first.kill()
    lost_at = time.monotonic()
    writer.close()
    hosts = ",".join(f"127.0.0.1:{ports[0]}" for side in (first, second) for ports in side.cluster.ports)
    with psycopg.connect(f"postgresql://root@{hosts}/d?connect_timeout=3", autocommit=True) as connection:
        connection.execute("INSERT INTO b0 (ts, a) VALUES (now, 2)")
        rto, batches = time.monotonic() - lost_at, len(writer.acknowledged)
        assert one(connection, f"SELECT count(*) FROM m WHERE batch < {batches}") == batches * writer.rows
    print(f"  RPO 0 with sync: the other has all {batches * writer.rows:,} acknowledged rows; RTO {rto:.2f} s to a client's next write")
