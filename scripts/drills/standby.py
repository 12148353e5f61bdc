"""A site is lost, and its standby takes over."""

import os
import pathlib
import random
import shutil
import subprocess
import time

from .site import URL, Writer, archived, checksum, one, until

HERE = pathlib.Path(__file__).parent
JDBC_JAR = os.environ.get("JDBC_JAR", "/usr/share/java/postgresql.jar")
GO_PATH = "/usr/share/gocode"


def other_clients(writer):
    """Returns commands that run a statement on the writable host, using the connection strings in docs/proxy.md."""
    hosts = ",".join(f"127.0.0.1:{port}" for port in reversed(writer.ports))
    url = f"postgresql://root@{hosts}/d?target_session_attrs=read-write&connect_timeout=3"
    jdbc = f"jdbc:postgresql://{hosts}/d?user=root&targetServerType=primary&hostRecheckSeconds=2"
    clients = {"libpq": ["psql", "-Xq", url, "-c"], "pgjdbc": ["java", "-cp", JDBC_JAR, HERE / "Write.java", jdbc]}
    if shutil.which("go") and os.path.isdir(f"{GO_PATH}/src/github.com/jackc/pgx"):
        clients["pgx"] = ["env", "GO111MODULE=off", f"GOPATH={GO_PATH}", "go", "run", HERE / "write.go", url]
    return clients


def write_with(clients):
    for name, command in clients.items():
        subprocess.run([*command, f"INSERT INTO clients VALUES ('{name}')"], check=True, timeout=300)


def standby(site):
    """the whole first cluster is killed while clients write; its standby is promoted, and they go on"""
    (first, admin), (second, heir) = site.cluster(), site.cluster()
    interval = 1 if site.small else 10
    admin.execute(f"CREATE DATABASE d REPLICA 3 WAL_ARCHIVE '{URL}' ARCHIVE_INTERVAL {interval}; {Writer.TABLE}")
    admin.execute("CREATE TABLE d.clients (name TEXT)")
    archived(admin)
    heir.execute(f"RESTORE CLUSTER FROM '{URL}' FOLLOW")
    assert heir.info.parameter_status("in_hot_standby") == "on"
    writer = Writer([first, second], 100 if site.small else 10_000, 0.1)
    site.callback(writer.close)
    # These try the standby first, and must pass it over.
    clients = other_clients(writer)
    write_with(clients)
    writer.wait_for(5 if site.small else 300)
    early, written = len(writer.acknowledged), time.time()
    expected = checksum(admin, "d", early)
    until("the standby has that", lambda: heir.execute("SHOW WAL ARCHIVE").fetchone()[4].timestamp() > written)
    assert checksum(heir, "d", early) == expected
    time.sleep(random.uniform(0, interval))
    for dnode in range(3):
        first.kill(dnode)
    lost_at = time.time()
    site.command("standby", "promote", "--server", f"postgresql://root@127.0.0.1:{second.ports[0][0]}")
    promoted_at = time.time()
    writer.wait_for(3)
    writer.close()
    whole = {batch for batch, rows in heir.execute("SELECT batch, count(*) FROM d.m GROUP BY 1") if rows == writer.rows}
    lost = [batch for batch in range(len(writer.acknowledged)) if batch not in whole]
    assert lost == list(range(lost[0], lost[-1] + 1)) and lost[0] >= early if lost else True, lost
    assert heir.info.parameter_status("in_hot_standby") == "off"
    write_with(clients)
    assert one(heir, "SELECT count(*) FROM d.clients") == 2 * len(clients)
    rpo = lost_at - writer.acknowledged[lost[0]] if lost else 0
    rto = min(at for at in writer.acknowledged if at > promoted_at) - lost_at
    print(f"  RPO {rpo:.1f} s with ARCHIVE_INTERVAL {interval}: the last {len(lost)} of {len(writer.acknowledged)} batches are lost")
    print(f"  RTO {rto:.1f} s from the kill to psycopg's next write; {', '.join(clients)} go on too")
