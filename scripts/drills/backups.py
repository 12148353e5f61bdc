"""Backups while a writer goes on, on good days and on bad ones."""

import contextlib
import re
import threading
import time

import psycopg

from .site import URL, Writer, at_rest, checksum, leader, one, timed, until


def loaded(site, **settings):
    cluster, admin = site.cluster(**settings)
    admin.execute(f"CREATE DATABASE d VGROUPS 3 REPLICA 3; {Writer.TABLE}")
    writer = Writer([cluster], *((2_000, 0.1) if site.small else (20_000, 0)))
    site.callback(writer.close)
    writer.wait_for(10 if site.small else 1_000)
    return cluster, admin, writer


def compare(admin, writer, batches):
    """Restores the last backup beside `d`: it has all batches that were acknowledged before it. Gives the checksum of all."""
    seconds = timed(admin.execute, f"RESTORE DATABASE d FROM '{URL}' AS beside")
    expected, found, whole = checksum(admin, "d", batches), checksum(admin, "beside", batches), checksum(admin, "beside")
    assert found == expected and found[0] == batches * writer.rows, (found, expected)
    print(f"  restored beside in {seconds:.1f} s: {whole[0]:,} rows, equal by checksum")
    admin.execute("DROP DATABASE beside")
    return whole


def elsewhere(site, cluster, expected):
    for dnode in range(3):
        cluster.kill(dnode)
    _, admin = site.cluster()
    seconds = timed(admin.execute, f"RESTORE CLUSTER FROM '{URL}'")
    assert checksum(admin, "d") == expected
    print(f"  restored into a new cluster in {seconds:.1f} s, equal by checksum")


def backup(site):
    """a full backup of 20 M rows and three incremental ones; then the cluster is lost"""
    cluster, admin, writer = loaded(site)
    for number in range(4):
        between = 2 if site.small else 100
        without = between * writer.rows / timed(writer.wait_for, between)
        batches, seconds = len(writer.acknowledged), timed(admin.execute, f"BACKUP CLUSTER TO '{URL}'")
        meanwhile = (len(writer.acknowledged) - batches) * writer.rows / seconds
        size, new = admin.execute(f"SHOW BACKUPS FROM '{URL}'").fetchall()[-1][4:6]
        assert number != 1 or new < size or not site.small, "what the store has is not uploaded again"
        print(f"  backup {number + 1}: {size / 1e6:.1f} MB, {new / 1e6:.1f} new, {seconds:.1f} s;", end=" ")
        print(f"the writer: {meanwhile:,.0f} rows/s, {without:,.0f} before")
    writer.close()
    site.command("backup", "delete", URL, "--keep", "1")
    site.command("backup", "verify", URL, "--read")
    elsewhere(site, cluster, compare(admin, writer, batches))


def faults(site):
    """backups of 20 M rows while an uploader dies, the metadata's leader dies, the store says 503; a damaged object"""
    cluster, admin, writer = loaded(site, backup_bytes_per_second=60_000 if site.small else 8 << 20)
    writer.pause = 1

    def uploader():
        others = [dnode for dnode in range(3) if dnode != leader(admin)]
        return next((dnode for dnode in others if any(cluster.folder.glob(f"{dnode}/vnode/*.backup-*"))), others[0])

    def back_up(connection):
        with contextlib.suppress(psycopg.OperationalError):
            connection.execute(f"BACKUP DATABASE d TO '{URL}' WITH (FULL)")

    def complete():
        return sum(row[6] == "complete" for row in admin.execute(f"SHOW BACKUPS FROM '{URL}'"))

    mishaps = {"an uploader is killed": uploader, "the leader is killed": lambda: leader(admin), "the store says 503": lambda: None}
    for before, (mishap, victim) in enumerate(mishaps.items()):
        batches, begun = len(writer.acknowledged), time.monotonic()
        threading.Thread(target=back_up, args=[cluster.connect(leader(admin))], daemon=True).start()
        done = "SELECT bytes_done FROM information_schema.ins_transactions WHERE oper = 'backup'"
        until("the upload has begun", lambda: one(admin, done) or complete() > before)
        if (dead := victim()) is None:
            site.refusing = True
            time.sleep(3 if site.small else 60)
            site.refusing = False
        else:
            cluster.kill(dead)
            admin = cluster.connect((dead + 1) % 3)
        at_rest(admin)
        assert complete() == before + 1
        print(f"  {mishap}: complete after {time.monotonic() - begun:.1f} s")
        if dead is not None:
            cluster.start(dead)
        whole = compare(admin, writer, batches)
    writer.close()
    damage(site, admin, whole)
    elsewhere(site, cluster, whole)


def damage(site, admin, whole):
    """The largest piece is damaged, for a while."""
    site.command("backup", "delete", URL, "--keep", "1")
    listed = site.request("GET", "/drill?list-type=2&prefix=site/piece/")[2].decode()
    path = "/drill/" + max(re.findall(r"<Key>(.*?)</Key>.*?<Size>(\d+)", listed), key=lambda piece: int(piece[1]))[0]
    sound = site.request("GET", path)[2]
    site.request("PUT", path, sound[:-1] + bytes([sound[-1] ^ 1]))
    print("  " + site.command("backup", "verify", URL, "--read", code=1).splitlines()[0])
    with contextlib.suppress(psycopg.errors.DataCorrupted):
        admin.execute(f"RESTORE DATABASE d FROM '{URL}' AS rest")
        raise AssertionError("the damage was not noticed")
    admin.execute(f"RESTORE DATABASE d FROM '{URL}' AS rest WITH (DAMAGED = 'skip')")
    rest = checksum(admin, "rest")[0]
    assert 0 < rest < whole[0]
    print(f"  refused; with DAMAGED = 'skip' {rest:,} of {whole[0]:,} rows")
    site.request("PUT", path, sound)
