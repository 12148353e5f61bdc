"""Follows the guide from InfluxDB, with a real InfluxDB 1."""

import shutil
import subprocess
import sys

import requests
from harness import (
    BINARY,
    NOW,
    ROOT,
    ServerTest,
    free_port,
    make_folder,
    spawn,
    wait_until,
)

START = NOW * 10**9
# InfluxDB divides an answer into chunks of 10,000 points.
POINTS = 12_000


def start_influxdb():
    folder, address = make_folder(), f"127.0.0.1:{free_port()}"
    (folder / "influxdb.conf").write_text(
        f'reporting-disabled = true\nbind-address = "127.0.0.1:{free_port()}"\n[meta]\ndir = "meta"\n'
        f'[data]\ndir = "data"\nwal-dir = "wal"\n[http]\nbind-address = "{address}"\n'
    )
    program = shutil.which("influxd") or ROOT / "target/peers/usr/bin/influxd"
    spawn([program, "run", "-config", "influxdb.conf"], folder / "log", cwd=folder)
    wait_until(lambda: requests.post(f"http://{address}/query", {"q": "CREATE DATABASE plant"}, timeout=60).ok)
    return f"http://{address}"


def export(url, database):
    command = [sys.executable, ROOT / "scripts/influx_export.py", url, database, "autogen"]
    return subprocess.run(command, capture_output=True, check=False)


class MigrationTest(ServerTest):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.influxdb = start_influxdb()

    def test_points_keep_their_values_and_types(self):
        lines = [f"pump,site=north flow={number} {START + number}" for number in range(POINTS)]
        lines.append(f'pump,site=a\\ b\\,c starts=9007199254740993i,note="say \\"hi\\", \\\\",running=true {START}')
        requests.post(f"{self.influxdb}/write?db=plant", "\n".join(lines), timeout=60).raise_for_status()
        exported, file = export(self.influxdb, "plant"), make_folder() / "plant.lp"
        self.assertEqual(exported.returncode, 0, exported.stderr)
        file.write_bytes(exported.stdout)

        self.server.sql("CREATE DATABASE plant PRECISION 'ns' KEEP 36500")
        address = ["--server", f"postgresql://root@127.0.0.1:{self.server.port}"]
        subprocess.run([BINARY, "import", file, "--format", "lines", "--into", "plant", *address], check=True)
        totals = "SELECT count(flow), sum(flow), pg_typeof(max(flow))::text FROM plant.pump WHERE site = 'north'"
        self.check_rows(totals, (POINTS, sum(range(POINTS)), "double precision"))
        self.check_rows(
            "SELECT site, starts, note, running FROM plant.pump WHERE flow IS NULL",
            ("a b,c", 9007199254740993, 'say "hi", \\', True),
        )

    def test_a_missing_database_fails(self):
        exported = export(self.influxdb, "nowhere")
        self.assertEqual((exported.returncode, exported.stdout), (1, b""), exported.stderr)
