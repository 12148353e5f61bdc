"""Broken, huge and stalled requests, against a server with a small memory budget."""

import contextlib
import gzip
import re
import resource
import socket
from pathlib import Path

from harness import NOW, WRITER, ServerTest, wait_until

BUDGET_MIB = 256
GZIP = {"Content-Encoding": "gzip"}
resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)


class LimitsTest(ServerTest):
    settings = (("memory", f"{BUDGET_MIB}MiB"),)

    def setUp(self):
        self.check(self.server.post("/write?db=d", ""), 204)

    def tearDown(self):
        status = Path(f"/proc/{self.server.process.pid}/status").read_text()
        peak, code = (int(re.search(rf"{name}:\s*(\d+)", status)[1]) for name in ["VmHWM", "RssFile"])
        self.assertLess(peak - code, BUDGET_MIB * 1024)

    def begin_request(self, body, length=1000, path="/write?db=d"):
        connection = self.enterContext(socket.create_connection(("127.0.0.1", self.server.http_port), 120))
        headers = f"Host: x\r\nAuthorization: Token {':'.join(WRITER)}\r\nContent-Length: {length}"
        connection.sendall(f"POST {path} HTTP/1.1\r\n{headers}\r\n\r\n{body}".encode())
        return connection

    def test_a_cut_body_keeps_its_whole_lines(self):
        connection = self.begin_request("cut,t=a v=1\ncut,t=b v=12")
        connection.shutdown(socket.SHUT_WR)
        self.assertRegex(connection.recv(9999).decode(), "(?s)400.*cut off")
        self.check_rows("SELECT t FROM d.cut", ("a",))
        self.check(self.server.post("/write?db=d", gzip.compress(b"cut v=123")[:-9], headers=GZIP), 400, "gzip")

    def test_ten_gigabytes_of_gzip(self):
        bomb = gzip.compress(b"x" * 10**7) * 1000
        for path in ["/write?db=d", "/rest/sql", "/v1/metrics"]:
            self.check(self.server.post(path, bomb, headers=GZIP), 413, "200 times")

    def test_declared_sizes_and_formats(self):
        for path, limit in [("/write?db=d", 2**30), ("/rest/sql", 2**24)]:
            self.assertIn(b" 413 ", self.begin_request("", limit + 1, path).recv(9999))
        # vmagent would repeat a request for ever after 413.
        self.assertRegex(self.begin_request("", 2**25 + 1, "/api/v1/write").recv(9999).decode(), "(?s) 400 .*54000")
        self.check(self.server.post("/api/v1/write?db=d", b"\xff\xff\xff\xff\x07"), 400, "54000")
        self.check(self.server.get("/ping", headers={"X": "x" * 17000}), 431)
        self.check(self.server.post("/write?db=d", "", headers={"Content-Encoding": "br"}), 415)
        self.check(self.server.post("/v1/metrics", "{}", headers={"Content-Type": "text/plain"}), 415)

    def test_a_line_of_ten_megabytes(self):
        response = self.server.post("/write?db=d", f'long,t=a v=1\nlong s="{"x" * 10**7}"\nlong,t=b v=2')
        self.check(response, 400, "line 2: the line is longer", "written=2 dropped=1")

    def test_a_wide_line_after_many_narrow_ones(self):
        lines = [f"sparse v=1 {NOW - n}" for n in range(1, 30000)] + [
            "sparse " + ",".join(f"c{n}=1" for n in range(2000))
        ]
        self.check(self.server.post("/write?db=d&precision=s", "\n".join(lines)), 204)

    def test_a_thousand_stalled_requests(self):
        silent = self.enterContext(socket.create_connection(("127.0.0.1", self.server.http_port), 120))
        stalled = [self.begin_request("stalled v=") for _ in range(1000)]
        self.check(self.server.get("/health"), 200)
        self.check_rows("SELECT 1", (1,))
        wait_until(lambda: self.server.post("/write?db=d", "served v=1").status_code == 204)
        statuses = [connection.recv(9999)[9:12] for connection in stalled]
        self.assertEqual(set(statuses), {b"408", b"503"})
        with contextlib.suppress(ConnectionResetError):
            self.assertEqual(silent.recv(1), b"")
