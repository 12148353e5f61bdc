"""Follows docs/rehearsals.md beside a production server that keeps writing, and then fails over in earnest."""

from xml.etree import ElementTree

import psycopg

from .kafka_mock import start_broker
from .remote import server
from .site import URL, Site, Writer, checksum, one, until

BACKUPS = "s3://drill/backups"


def copy_prefix(site: Site, target: str) -> str:
    """Copies production's store, and returns the URL of the copy."""
    # The position in the Kafka topic must be no newer than the segments.
    site.request("PUT", f"/drill/{target}/topic", site.request("GET", "/drill/site/topic")[2])
    after = ""
    while True:
        page = site.request("GET", f"/drill?list-type=2&prefix=site/&start-after={after}")[2]
        names = [key.text or "" for key in ElementTree.fromstring(page).findall(".//{*}Key")]
        if not names:
            return f"s3://drill/{target}"
        for name in names:
            status, _, content = site.request("GET", f"/drill/{name}")
            if status == 200 and name != "site/topic":
                site.request("PUT", f"/drill/{name.replace('site', target, 1)}", content)
        after = names[-1]


def rehearsal(site: Site) -> None:
    """a restore, a promotion and a takeover are rehearsed beside production, which loses nothing"""
    broker = site.enter_context(start_broker("wal"))
    production, admin, _ = server(site)
    admin.execute(f"CREATE DATABASE d VGROUPS 1 COLD_STORAGE '{URL}' COLD_AFTER 0; {Writer.TABLE}")
    for _ in range(2):
        try:
            admin.execute(f"ALTER DATABASE d WAL_REMOTE '{URL}' VIA 'kafka://{broker}/misspelled'")
        except psycopg.errors.IoError:
            continue
        raise AssertionError("a misspelled topic was created")
    admin.execute(f"CREATE BACKUP SCHEDULE daily FOR CLUSTER TO '{BACKUPS}' EVERY 1d")
    admin.execute(f"ALTER DATABASE d WAL_REMOTE '{URL}' VIA 'kafka://{broker}/wal' LINGER 0")
    writer = Writer([production], 100 if site.small else 10_000, 0.3)
    site.callback(writer.close)
    writer.wait_for(3)
    admin.execute("OFFLOAD DATABASE d")
    expected = checksum(admin, "d", 3)

    def check_and_empty(name: str, connection: psycopg.Connection) -> None:
        assert checksum(connection, "d", 3) == expected, name
        connection.execute("DELETE FROM d.m")
        writer.wait_for(2)
        print(f"  the rehearsed {name} had production's rows, and production goes on")

    _, restored, _ = server(site)
    restored.execute(f"RESTORE CLUSTER FROM '{URL}' WITH (COLD = 'download')")
    check_and_empty("restore", restored)

    _, promoted, _ = server(site, promotion_fences=0)
    promoted.execute(f"RESTORE CLUSTER FROM '{URL}' FOLLOW WITH (COLD = 'download')")
    promoted.execute(f"ALTER CLUSTER WAL_ARCHIVE '{URL}'")
    promoted.execute("PROMOTE STANDBY")
    check_and_empty("promotion", promoted)

    _, recovered, _ = server(site, recover_from=copy_prefix(site, "mirror"))
    check_and_empty("takeover", recovered)
    until("the rehearsal says that it is one", lambda: "CLAIM STORE" in str(recovered.execute("SHOW ALERTS").fetchall()))

    _, standby, _ = server(site)
    standby.execute(f"RESTORE CLUSTER FROM '{URL}' FOLLOW")
    admin.execute("OFFLOAD DATABASE d")
    writer.wait_for(2)
    production.kill(0)
    writer.close()
    standby.execute("PROMOTE STANDBY")
    batches = len(writer.acknowledged)
    assert one(standby, f"SELECT count(*) FROM d.m WHERE batch < {batches}") == batches * writer.rows
    print(f"  RPO 0: a real promotion has all {batches} batches, including those that only Kafka had")
