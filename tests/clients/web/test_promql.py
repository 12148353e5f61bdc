"""Compares remote read, rate, increase and histogram_quantile with a Prometheus that stores the same samples."""

import json
import random
import shutil
import struct

import requests
from harness import (
    NOW,
    PASSWORD,
    ROOT,
    ServerTest,
    free_port,
    make_folder,
    spawn,
    wait_until,
)
from test_metrics import encode_varint

START = NOW // 600 * 600 - 1200
END = START + 600
RANGE = f"_ts >= {START * 1000} AND _ts < {END * 1000}"


def encode_field(number, content):
    return bytes([number << 3 | 2]) + encode_varint(len(content)) + content


def encode_counter(labels, seconds, step):
    """Encodes a counter with jitter and resets, which ends with a staleness marker."""
    generator, value = random.Random(labels["pod"]), 0
    series = b"".join(
        encode_field(1, encode_field(1, name.encode()) + encode_field(2, text.encode()))
        for name, text in sorted(labels.items())
    )
    for second in seconds:
        value = (value if generator.random() > 0.05 else 0) + step * generator.random()
        bits = struct.pack("<Q", 0x7FF0000000000002) if second == seconds[-1] else struct.pack("<d", value)
        time = (START + second) * 1000 + generator.randint(1, 900)
        series += encode_field(2, b"\x09" + bits + b"\x10" + encode_varint(time))
    return encode_field(1, series)


def encode_request():
    request = b""
    for pod, seconds in [("a", range(0, 600, 5)), ("b'\\", range(80, 400, 15)), ("c", range(230, 290, 20))]:
        request += encode_counter({"__name__": "job:Hits", "pod": pod, "tbname": "x", "_ts": "y", "_rowts": "z"}, seconds, 10)
        request += encode_counter({"__name__": "pg_class", "pod": pod} | ({"z": "1"} if pod == "a" else {}), seconds, 1)
        for bound, step in [("0.1", len(pod)), ("0.5", 5), ("2", 9), ("+Inf", 10)]:
            request += encode_counter({"__name__": "wait_bucket", "pod": pod, "le": bound}, seconds, step)
    # Snappy's format with a single literal.
    return encode_varint(len(request)) + bytes([63 << 2]) + struct.pack("<I", len(request) - 1) + request


def start_prometheus(config):
    folder, address = make_folder(), f"127.0.0.1:{free_port()}"
    (folder / "prometheus.yml").write_text(json.dumps(config))
    program = shutil.which("prometheus") or ROOT / "target/peers/usr/bin/prometheus"
    flags = ["--config.file=prometheus.yml", "--storage.tsdb.path=data", "--web.enable-remote-write-receiver"]
    spawn([program, *flags, f"--web.listen-address={address}"], folder / "log", cwd=folder)
    wait_until(lambda: requests.get(f"http://{address}/-/ready", timeout=60).ok)
    return f"http://{address}/api/v1"


def query(url, text, start=START + 60):
    parameters = {"query": text, "start": start, "end": END, "step": 60}
    answer = requests.get(f"{url}/query_range", parameters, timeout=120).json()
    assert "warnings" not in answer and answer["data"]["result"], answer
    return answer["data"]["result"]


class PromqlTest(ServerTest):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.local = start_prometheus({})
        requests.post(f"{cls.local}/write", encode_request(), timeout=60).raise_for_status()
        cls.server.post("/api/v1/write", encode_request()).raise_for_status()

    def start_reader(self, user):
        login = {"username": user, "password": PASSWORD}
        remote = {"url": self.server.url + "/api/v1/read?db=metrics", "basic_auth": login, "read_recent": True}
        return start_prometheus({"remote_read": [remote]})

    def test_remote_read(self):
        reader = self.start_reader("writer")
        for text in [
            '{pod=~".+"}',
            'rate(job:Hits{tbname="x", pod!="a"}[2m])',
            'pg_class{z="", missing!~".+"}',
            r"pg_class{pod=~`[\w-.]{1,30}|\Qb'\E.|{id}`}",
            'pg_class{pod="b\'\\\\"}',
            '{__name__=~"(?i)WAIT.*", le!~"0.*"} offset 1m',
        ]:
            self.assertEqual(query(reader, text), query(self.local, text), text)
        self.check(self.server.post("/api/v1/read", b"\xff"), 400)

    def test_remote_read_of_many_samples(self):
        self.server.sql("CREATE STABLE metrics.notes (ts timestamp, _value text) TAGS (part int)")
        self.server.sql(f"INSERT INTO metrics.note USING metrics.notes TAGS (1) VALUES ({START * 1000}, 'text')")
        self.server.sql("CREATE STABLE metrics.dense (ts timestamp, _value double) TAGS (part int)")
        rows = f"SELECT 'd' || i % 30, i % 30, to_timestamp({START} + i / 1e3), i FROM generate_series(1, 300000) i"
        self.server.sql(f"INSERT INTO metrics.dense (tbname, part, ts, _value) {rows}")
        self.server.sql(f"CREATE USER viewer PASSWORD '{PASSWORD}'; GRANT SELECT ON metrics.* TO viewer")
        total = query(self.start_reader("viewer"), 'sum(sum_over_time({part!=""}[11m]))', start=END)
        self.assertEqual(float(total[0]["values"][0][1]), 300000 * 300001 / 2)

    def test_remote_read_obeys_grants(self):
        self.server.sql(f"CREATE USER tenant PASSWORD '{PASSWORD}'")
        self.server.sql("GRANT SELECT ON metrics.wait_bucket WITH pod = 'a' TO tenant")
        self.assertEqual(query(self.start_reader("tenant"), '{pod=~".+"}'), query(self.local, 'wait_bucket{pod="a"}'))

    def check_values(self, sql, promql, **options):
        expected = [float(value) for _, value in query(self.local, promql, **options)[0]["values"]]
        for row, value in zip(self.server.sql(sql), expected, strict=True):
            self.assertAlmostEqual(row[-1], value, 9, sql)

    def test_rate_and_increase(self):
        source = f'FROM metrics."job:Hits" WHERE {RANGE}'
        keys = ["time_bucket('1 minute', _ts)", "date_trunc('minute', _ts)", "floor(extract(epoch from _ts)/60)*60"]
        for name in ["rate", "increase"]:
            by_minute = f"sum({name}(job:Hits[1m]))"
            self.check_values(f"SELECT {name}(_value) {source} INTERVAL(1m) FILL(VALUE, 0)", by_minute)
            for key in keys:
                self.check_values(f"SELECT {key}, {name}(_value) {source} GROUP BY 1 ORDER BY 1", by_minute)
            self.check_values(f"SELECT {name}(_value) {source}", f"sum({name}(job:Hits[10m]))", start=END)
            sliding = f"SELECT {name}(_value) {source} INTERVAL(2m) SLIDING(1m) LIMIT 9 OFFSET 1"
            self.check_values(sliding, f"sum({name}(job:Hits[2m]))", start=START + 120)

    def test_histogram_quantile(self):
        rates = "SELECT _wstart AS t, le, rate(_value) AS r FROM metrics.wait_bucket PARTITION BY pod, le INTERVAL(1m)"
        for quantile in [-1, 0.05, 0.3, 0.8, 0.99, 2]:
            self.check_values(
                f"SELECT t, histogram_quantile({quantile}, le, r) FROM ({rates}) GROUP BY t ORDER BY t",
                f"histogram_quantile({quantile}, sum by (le) (rate(wait_bucket[1m])))",
            )
