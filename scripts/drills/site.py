"""What every drill has: an S3 server behind a proxy that can refuse, clusters that use it with one key, and a writer."""

import collections
import contextlib
import http.client
import http.server
import os
import pathlib
import subprocess
import sys
import tempfile
import threading
import time

import psycopg

from three_dnodes import BINARY, PORTS, Cluster

URL = "s3://drill/site"


def until(what, has_come, seconds=120):
    """Gives the first true value."""
    end = time.monotonic() + seconds
    while not (value := has_come()):
        assert time.monotonic() < end, f"{seconds} s are not enough until {what}"
        time.sleep(0.05)
    return value


def timed(work, *arguments):
    begun = time.monotonic()
    work(*arguments)
    return time.monotonic() - begun


def one(connection, query):
    """The first value of an answer, if there is any."""
    return (connection.execute(query).fetchone() or [None])[0]


def leader(connection, table="ins_mnodes WHERE role = 'leader'", column="id"):
    """Which dnode leads the metadata, or something else, from 0 on."""
    return until("somebody leads", lambda: one(connection, f"SELECT {column} FROM information_schema.{table}")) - 1


def at_rest(connection):
    until("all transactions are done", lambda: not one(connection, "SHOW TRANSACTIONS"), 600)


def archived(connection):
    until("the archive has a base", lambda: connection.execute("SHOW WAL ARCHIVE").fetchall()[-1][2] == "archiving")


class Proxy(http.server.BaseHTTPRequestHandler):
    def pass_on(self):
        site, body = self.server.site, self.rfile.read(int(self.headers.get("Content-Length", 0)))
        # A dnode that is killed leaves half a request, and reads no answer.
        if len(body) < int(self.headers.get("Content-Length", 0)):
            return
        site.requests[self.command] += 1
        status, headers, body = (503, [], b"") if site.refusing else site.request(self.command, self.path, body, self.headers)
        with contextlib.suppress(ConnectionError):
            self.send_response_only(status)
            for header in headers:
                self.send_header(*header)
            self.end_headers()
            self.wfile.write(body)

    do_GET = do_PUT = do_POST = do_DELETE = pass_on


class Site(contextlib.ExitStack):
    def __init__(self, small):
        super().__init__()
        self.small, self.refusing, self.port, self.environment = small, False, next(PORTS), {}
        self.requests = collections.Counter()

    def __enter__(self):
        try:
            self.start(pathlib.Path(self.enter_context(tempfile.TemporaryDirectory())))
        except BaseException:
            self.close()
            raise
        return self

    def start(self, folder):
        # By itself it would listen on all addresses, serve more than S3, and tidy up this machine's Docker.
        alone = {"BIND_HOST": "127.0.0.1", "SERVICES": "s3", "SFTP_ENABLED": "0", "IOT_MTLS_ENABLED": "0"}
        alone |= {"GATEWAY_PORT": str(self.port), "DOCKER_HOST": f"unix://{folder}/none", "TMPDIR": str(folder)}
        quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
        self.callback(self.enter_context(subprocess.Popen([sys.executable, "-m", "ministack"], env=alone, **quiet)).kill)
        until("the S3 server answers", self.make_bucket)
        http.server.ThreadingHTTPServer.request_queue_size = 128
        proxy = self.enter_context(http.server.ThreadingHTTPServer(("127.0.0.1", 0), Proxy))
        proxy.site = self
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        self.callback(proxy.shutdown)
        (folder / "key").write_bytes(os.urandom(32))
        self.environment = {
            "AWS_ENDPOINT": f"http://127.0.0.1:{proxy.server_port}",
            "AWS_ACCESS_KEY_ID": "drill",
            "AWS_SECRET_ACCESS_KEY": "drill",
            "MARIGRAPH_BACKUP_KEY_FILE": str(folder / "key"),
            "MARIGRAPH_MEMORY": "2GiB",
        }

    def make_bucket(self):
        with contextlib.suppress(ConnectionError):
            return self.request("PUT", "/drill")[0] == 200

    def request(self, method, path, body=b"", headers=()):
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.port)) as server:
            server.request(method, path, body, dict(headers))
            answer = server.getresponse()
            return answer.status, [of for of in answer.getheaders() if of[0].lower() != "transfer-encoding"], answer.read()

    def cluster(self, **settings):
        """A new one that survives the loss of any dnode, and a connection to it."""
        settings = {f"MARIGRAPH_{name.upper()}": str(value) for name, value in settings.items()}
        cluster = self.enter_context(Cluster(self.environment | settings))
        admin = cluster.ready()
        voters = "SELECT count(*) FROM information_schema.ins_mnodes WHERE role IN ('leader', 'follower')"
        until("three mnodes vote", lambda: one(admin, voters) == 3)
        at_rest(admin)
        return cluster, admin

    def command(self, *words, code=0):
        """What the command line says; it must end with this code."""
        done = subprocess.run([BINARY, *words], env=self.environment, capture_output=True, text=True, check=False)
        assert done.returncode == code, done
        return (done.stdout + done.stderr).strip()


class Writer(threading.Thread):
    """Writes numbered batches into `d.m` through whichever dnode takes them, until it is closed."""

    TABLE = "CREATE STABLE d.m (ts TIMESTAMP, batch INT, a INT, b DOUBLE) TAGS (k INT)"

    def __init__(self, clusters, rows, pause):
        super().__init__(daemon=True)
        self.ports = [str(ports[0]) for cluster in clusters for ports in cluster.ports]
        self.where = f"host={','.join('127.0.0.1' for _ in self.ports)} port={','.join(self.ports)} user=root dbname=d"
        self.where += " target_session_attrs=read-write connect_timeout=3"
        self.rows, self.pause, self.closed, self.start_ms = rows, pause, threading.Event(), int(time.time() - 86_400) * 1000
        # When each batch was acknowledged.
        self.acknowledged = []
        self.start()

    def run(self):
        while not self.closed.wait(0.05):
            with contextlib.suppress(psycopg.OperationalError), psycopg.connect(self.where, autocommit=True) as connection:
                while not self.closed.wait(self.pause):
                    batch = len(self.acknowledged)
                    connection.execute(
                        f"INSERT INTO m (tbname, k, ts, batch, a, b) SELECT 't' || g % 100, g % 100, ({self.start_ms} + g)::timestamp,"
                        f" {batch}, floor(random() * 1000), round(random() * 10000) / 4"
                        f" FROM generate_series({batch * self.rows}, {(batch + 1) * self.rows - 1}) g"
                    )
                    self.acknowledged.append(time.time())

    def wait_for(self, batches):
        """Until so many more are acknowledged."""
        wanted = len(self.acknowledged) + batches
        until("batches are written", lambda: len(self.acknowledged) >= wanted or not self.is_alive(), 900)
        assert self.is_alive(), "the writer has failed"

    def close(self):
        self.closed.set()
        self.join()


def checksum(connection, database, batches=2**31 - 1):
    """Of the first batches. Every term is exact, so the order of rows does not matter."""
    cells = "(ts::bigint % 1009 + 1) * (a + 1) + batch * (k + 1) + (b * 4)::bigint * (ts::bigint % 13 + 1)"
    return connection.execute(f"SELECT count(*), sum({cells})::bigint FROM {database}.m WHERE batch < {batches}").fetchone()
