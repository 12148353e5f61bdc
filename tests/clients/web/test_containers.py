"""Runs the entry point and the probes of the container image as ordinary processes."""

import os
import shutil
import subprocess
import unittest

from harness import BINARY, PASSWORD, ROOT, Server, make_folder, spawn, wait_until

ENTRY_POINT = ROOT / "containers/entrypoint"


class ContainerTest(unittest.TestCase):
    def setUp(self):
        folder = make_folder()
        (folder / "marigraph").symlink_to(BINARY)
        self.variables = {"PATH": f"{folder}:{os.environ['PATH']}", "SECRETS_DIR": str(folder / "secrets")}

    def run_container(self, server, *command):
        environment = server.environment() | self.variables | {"TMPDIR": str(server.folder)}
        return spawn([ENTRY_POINT, *command], server.log, env=environment)

    def check_refusal(self, server, reason):
        self.assertEqual(self.run_container(server).wait(120), 2)
        self.assertIn(reason, server.log.read_text())

    def test_a_new_cluster_needs_a_password_and_permission(self):
        self.check_refusal(Server(), "set ROOT_PASSWORD")
        self.variables["ROOT_PASSWORD"] = PASSWORD
        self.check_refusal(Server(may_found=0), "may_found = 0")

    def test_three_dnodes(self):
        first, second, third = servers = [Server() for _ in range(3)]
        peers = " ".join(f"127.0.0.1:{server.rpc_port}:{server.http_port}" for server in servers)
        self.variables |= {"ROOT_PASSWORD": PASSWORD, "PEERS": peers}
        self.assertEqual(
            self.run_container(first, "secrets", "127.0.0.1", "localhost").wait(), 0, first.log.read_text()
        )
        third.process = self.run_container(third)
        wait_until(lambda: third.get("/live").ok)
        self.assertEqual(self.run_container(third, "probe").wait(), 1)
        first.process = self.run_container(first)
        waiting = f"waiting for peers that may hold a cluster: 127.0.0.1:{second.rpc_port}:{second.http_port}\n"
        wait_until(lambda: waiting in first.log.read_text())
        self.assertFalse((first.data / "mnode").exists())
        second.process = self.run_container(second)
        wait_until(lambda: all(self.run_container(server, "probe").wait() == 0 for server in servers))
        voters = "SELECT count(*) FROM information_schema.ins_mnodes WHERE role IN ('leader', 'follower')"
        wait_until(lambda: first.sql(voters) == [(3,)])
        for _ in range(2):
            command = ["psql", "-X", f"host=127.0.0.1 port={first.port} user=root", "-f", ROOT / "containers/setup.sql"]
            passwords = {"PGPASSWORD": PASSWORD, "GRAFANA_PASSWORD": PASSWORD}
            subprocess.run(command, env=os.environ | passwords, check=True, capture_output=True)

        token = {"Authorization": "Bearer " + first.post("/api/login", "", ("root", PASSWORD)).json()["token"]}
        for n, server in enumerate(servers):
            wait_until(lambda n=n, server=server: server.post("/write?db=new", f"m c{n}=1", None, headers=token).ok)
        self.assertEqual(len(third.sql("SELECT dnode_id FROM pg_stat_statements WHERE query = 'WRITE LINES'")), 3)

        first.kill()
        shutil.rmtree(first.data)
        wait_until(lambda: second.sql("SELECT max(c0) + max(c1) + max(c2) FROM new.m", "grafana") == [(3,)])
        self.check_refusal(first, "has already joined with a different data directory")
        second.process.terminate()
        self.assertEqual(second.process.wait(), 0)
        wait_until(lambda: third.get("/health").status_code == 503)
        self.assertTrue(third.get("/live").ok)
        self.assertEqual(third.post("/write?db=new", "m c0=1", None, headers=token).status_code, 503)
