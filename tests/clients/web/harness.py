"""Starts servers and sends them requests."""

import importlib
import os
import subprocess
import sys
import tempfile
import time
import unittest
from pathlib import Path

import psycopg
import requests

ROOT = Path(__file__).resolve().parents[3]
BINARY = os.environ["SERVER_BINARY"]
PASSWORD = "high tide: 9"
WRITER = ("writer", PASSWORD)
NOW = int(time.time())

os.environ["no_proxy"] = "*"
sys.path.append(str(ROOT / "scripts"))
free_port = importlib.import_module("three_dnodes").PORTS.__next__


def wait_until(condition):
    """Returns the first true result of a function, which may fail while a server is not ready."""
    deadline = time.monotonic() + 120
    while True:
        try:
            if result := condition():
                return result
        except (OSError, psycopg.Error) as error:
            result = error
        assert time.monotonic() < deadline, f"timed out; the last result was {result!r}"
        time.sleep(0.05)


def make_folder():
    return Path(unittest.enterModuleContext(tempfile.TemporaryDirectory()))


def spawn(command, log, **options):
    with open(log, "a") as output:
        process = subprocess.Popen(command, stdout=output, stderr=output, **options)
    unittest.addModuleCleanup(process.wait)
    unittest.addModuleCleanup(process.kill)
    return process


class Server:
    def __init__(self, **settings):
        self.folder = make_folder()
        self.data, self.log = self.folder / "data", self.folder / "log"
        self.port, self.rpc_port, self.http_port = free_port(), free_port(), free_port()
        self.url = f"http://127.0.0.1:{self.http_port}"
        self.settings = {
            "data_dir": self.data,
            "pg_listen": f"127.0.0.1:{self.port}",
            "rpc_listen": f"127.0.0.1:{self.rpc_port}",
            "http_listen": f"127.0.0.1:{self.http_port}",
        } | settings

    def environment(self):
        return os.environ | {f"MARIGRAPH_{name.upper()}": str(value) for name, value in self.settings.items()}

    def start(self):
        self.process = spawn([BINARY, "serve"], self.log, env=self.environment())
        wait_until(lambda: self.get("/health").ok)
        self.sql(f"CREATE USER IF NOT EXISTS writer PASSWORD '{PASSWORD}' CREATEDB")
        return self

    def kill(self):
        self.process.kill()
        self.process.wait()

    def connect(self, user="root"):
        address = f"host=127.0.0.1 port={self.port} dbname=postgres"
        return psycopg.connect(address, user=user, password=PASSWORD, autocommit=True)

    def sql(self, text, user="root"):
        with self.connect(user) as connection:
            cursor = connection.execute(text)
            return cursor.fetchall() if cursor.description else None

    def get(self, path, **options):
        return requests.get(self.url + path, timeout=120, **options)

    def post(self, path, data, auth=WRITER, **options):
        data = data.encode() if isinstance(data, str) else data
        return requests.post(self.url + path, data, auth=auth, timeout=120, **options)


class ServerTest(unittest.TestCase):
    """Shares one server among the tests of a class."""

    settings = ()

    @classmethod
    def setUpClass(cls):
        cls.server = Server(**dict(cls.settings)).start()

    def check(self, response, status, *parts):
        self.assertEqual(response.status_code, status, response.text)
        for part in parts:
            self.assertIn(part, response.text.replace('\\"', '"'))

    def check_rows(self, query, *rows):
        self.assertEqual(self.server.sql(query), list(rows))
