"""Passwords, tokens, TLS, and the conditions for users without a password."""

import subprocess

import requests
from harness import (
    BINARY,
    PASSWORD,
    ROOT,
    WRITER,
    Server,
    ServerTest,
    make_folder,
    wait_until,
)


class LoginTest(ServerTest):
    def query(self, auth=None, parameters="", **headers):
        return self.server.post(f"/query?q=SHOW+DATABASES{parameters}", "", auth, headers=headers)

    def test_every_route_needs_credentials(self):
        paths = (
            "write api/v2/write api/v1/write v1/metrics query rest/sql api/sql api/login api/import api/import/detect"
        )
        for path in paths.split():
            response = self.server.post(f"/{path}", "", None)
            self.assertEqual((response.status_code, response.headers["WWW-Authenticate"]), (401, "Bearer"))
        self.assertTrue(all(self.server.get(path).ok for path in ["/health", "/live", "/ping", "/metrics"]))
        self.check(self.query(("nobody", "x")), 401, "password authentication failed")

    def test_tokens_end_with_the_password(self):
        self.server.sql("CREATE USER u PASSWORD 'first'")
        token = "Bearer " + self.server.post("/api/login", "", ("u", "first")).json()["token"]
        self.check(self.query(Authorization=token), 200)
        self.check(self.server.post("/api/login", "", None, headers={"Authorization": token}), 401)
        self.server.sql("ALTER USER u PASSWORD 'second'")
        self.check(self.query(Authorization=token), 401)
        self.check(self.query(("u", "first")), 401)
        self.check(self.query(parameters="&u=u&p=second"), 200)
        self.server.sql("ALTER USER u ENABLE 0")
        self.check(self.query(("u", "second")), 401, "not permitted")

    def test_no_password_needs_a_direct_local_request(self):
        self.check(self.query(("root", ""), Origin=self.server.url), 200)
        for name, value in [
            ("Host", "example.org"),
            ("Origin", "http://localhost:1"),
            ("X-Forwarded-For", "192.0.2.1"),
        ]:
            self.check(self.query(("root", ""), **{name: value}), 401, "has no password")
        self.check(self.query(parameters="&u=root"), 401, "has no password")

    def test_an_upgraded_server_admits_only_local_requests_without_a_password(self):
        for release in ["c9b4cb0", "7503629"]:
            server = Server()
            server.data.mkdir()
            archive = ROOT / "tests/data/released" / release / "clean.tar.zst"
            subprocess.run(["tar", "--zstd", "-xf", archive, "-C", server.data], check=True)
            self.check(server.start().post("/write?db=new", "m v=1"), 204)
            self.check(server.post("/rest/sql", "SELECT 1", ("root", "")), 200)
            forwarded = {"X-Forwarded-For": "192.0.2.1"}
            self.check(server.post("/rest/sql", "SELECT 1", ("root", ""), headers=forwarded), 401, "has no password")
            server.kill()

    def test_metrics_name_databases_only_for_this_machine_and_monitors(self):
        self.server.sql("CREATE DATABASE merger VGROUPS 1")
        self.server.sql(f"CREATE USER watcher PASSWORD '{PASSWORD}'; GRANT pg_monitor TO watcher")
        [(oid,)] = self.server.sql("SELECT oid FROM pg_database WHERE datname = 'merger'")
        proxied = {"X-Forwarded-For": "192.0.2.1"}
        wait_until(lambda: 'database="merger"' in self.server.get("/metrics").text)
        self.check(self.server.get("/metrics", headers=proxied, auth=("watcher", PASSWORD)), 200, 'database="merger"')
        for auth in [None, WRITER]:
            response = self.server.get("/metrics", headers=proxied, auth=auth)
            self.check(response, 200, f'database="{oid}"')
            self.assertNotIn("merger", response.text)

    def test_tls_and_settings(self):
        folder = make_folder()
        for words in ["ca --out ca", "dnode --ca ca --host 127.0.0.1 --out tls"]:
            subprocess.run([BINARY, "cert", *words.split()], cwd=folder, check=True, capture_output=True)
        server = Server(
            http_tls_cert=folder / "tls/tls.crt", http_tls_key=folder / "tls/tls.key", metrics_login=1, console=0
        ).start()
        self.check(server.get("/"), 404)
        self.check(server.get("/metrics"), 401)
        self.check(server.get("/metrics", auth=WRITER), 403)
        server.sql("GRANT pg_monitor TO writer")
        url = server.url.replace("http", "https") + "/metrics"
        self.check(
            requests.get(url, auth=WRITER, verify=str(folder / "tls/ca.crt"), timeout=60), 200, "marigraph_vnodes"
        )
        self.assertNotIn(PASSWORD, server.log.read_text())


class AuditLogTest(ServerTest):
    def test_only_superusers_read_it(self):
        self.check(self.server.post("/api/audit", ""), 403, "superuser")
