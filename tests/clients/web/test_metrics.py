"""Prometheus remote write and OpenTelemetry."""

import json
import shutil
import struct
import time
import urllib.parse

import requests
from google.protobuf import json_format
from google.rpc import status_pb2
from harness import (
    NOW,
    PASSWORD,
    ROOT,
    WRITER,
    ServerTest,
    free_port,
    make_folder,
    spawn,
    wait_until,
)
from opentelemetry.exporter.otlp.proto.http import Compression
from opentelemetry.exporter.otlp.proto.http.metric_exporter import OTLPMetricExporter
from opentelemetry.proto.collector.metrics.v1 import metrics_service_pb2 as otlp
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import PeriodicExportingMetricReader
from opentelemetry.sdk.resources import Resource


def encode_varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + encode_varint(number >> 7)


def encode_field(number, content):
    return bytes([number << 3 | 2, len(content)]) + content


class MetricsTest(ServerTest):
    def start_prometheus(self):
        folder, address = make_folder(), f"127.0.0.1:{free_port()}"
        kept = {"source_labels": ["__name__"], "regex": "go_gc_duration_seconds.*|process_.*", "action": "keep"}
        scrape = {"job_name": "self", "static_configs": [{"targets": [address]}], "metric_relabel_configs": [kept]}
        remote = {
            "url": self.server.url + "/api/v1/write",
            "basic_auth": {"username": "writer", "password": PASSWORD},
            "queue_config": {"batch_send_deadline": "200ms", "max_backoff": "200ms"},
        }
        config = {"global": {"scrape_interval": "500ms"}, "scrape_configs": [scrape], "remote_write": [remote]}
        (folder / "prometheus.yml").write_text(json.dumps(config))
        program = shutil.which("prometheus") or ROOT / "target/peers/usr/bin/prometheus"
        flags = ["--config.file=prometheus.yml", "--storage.tsdb.path=data", f"--web.listen-address={address}"]
        self.addCleanup(spawn([program, *flags], folder / "log", cwd=folder).kill)

        def query(text):
            url = f"http://{address}/api/v1/query?query={urllib.parse.quote(text)}"
            return requests.get(url, timeout=60).json()["data"]["result"]

        return query

    def test_prometheus_loses_nothing_over_restarts(self):
        query = self.start_prometheus()
        for stop in ["kill", "terminate"]:
            since = f"to_timestamp({time.time()})"
            wait_until(lambda since=since: self.server.sql(f"SELECT 1 FROM metrics.up WHERE _ts > {since}"))
            getattr(self.server.process, stop)()
            self.server.process.wait()
            scraped = len(query("up[1h]")[0]["values"])
            wait_until(lambda scraped=scraped: len(query("up[1h]")[0]["values"]) > scraped + 3)
            self.server.start()
        for series in query('{job="self"}[1h]'):
            table = series["metric"].pop("__name__")
            condition = " AND ".join(f"\"{name}\" = '{value}'" for name, value in series["metric"].items())
            select = f"SELECT _ts, _value FROM metrics.{table} WHERE {condition}"
            wanted = {(at, float(value)) for at, value in series["values"]}
            wait_until(lambda s=select, w=wanted: w <= {(at.timestamp(), value) for at, value in self.server.sql(s)})

    def test_remote_write_2(self):
        symbols = b"".join(encode_field(4, text) for text in [b"", b"__name__", b"depth", b"site", b"a"])
        values = [struct.pack("<d", 2.5), struct.pack("<Q", 0x7FF0000000000002)]
        samples = b"".join(
            encode_field(2, b"\x09" + bits + b"\x10" + encode_varint(NOW * 1000 + n)) for n, bits in enumerate(values)
        )
        request = symbols + b"".join(
            encode_field(5, encode_field(1, labels) + samples) for labels in [b"\1\2\3\4", b"\3\4"]
        )
        # Snappy's format with a single literal.
        packed = encode_varint(len(request)) + bytes([60 << 2, len(request) - 1]) + request
        headers = {"Content-Type": "application/x-protobuf;proto=io.prometheus.write.v2.Request"}
        response = self.server.post("/prometheus/v1/remote_write/v2", packed, headers=headers)
        self.check(response, 400, "sample 3: the series has no label __name__")
        self.assertEqual(response.headers["X-Prometheus-Remote-Write-Samples-Written"], "2")
        self.check_rows("SELECT site, _value FROM v2.depth ORDER BY _ts", ("a", 2.5), ("a", None))

        # vmagent drops forbidden samples only after 400. It keeps them while their database cannot be created.
        self.server.sql(f"CREATE USER agent PASSWORD '{PASSWORD}'; GRANT INSERT ON v2.depth WITH site = 'b' TO agent")
        for database, status in [("v2", 400), ("missing", 403)]:
            response = self.server.post(f"/api/v1/write?db={database}", packed, ("agent", PASSWORD), headers=headers)
            self.check(response, status, "42501")

    def test_opentelemetry_sdk(self):
        headers = {"Authorization": "Token " + ":".join(WRITER), "x-marigraph-db": "otel"}
        exporter = OTLPMetricExporter(
            self.server.url + "/v1/metrics", headers=headers, compression=Compression.Gzip, timeout=60
        )
        provider = MeterProvider([PeriodicExportingMetricReader(exporter)], Resource({"service.name": "pump"}))
        meter = provider.get_meter("plant", "2")
        meter.create_counter("water.read", "By").add(7, {"pipe.id": 3, "path": ["a", "b"]})
        meter.create_gauge("tank.level", "1").set(0.5, {"tbname": "t", "exported_tbname": "u"})
        histogram = meter.create_histogram("fill", "s", explicit_bucket_boundaries_advisory=[0.5, 2])
        for seconds in [0.25, 1, 1, 9]:
            histogram.record(seconds)
        provider.shutdown()
        self.check_rows(
            "SELECT job, pipe_id, path, _value FROM otel.water_read_bytes_total", ("pump", "3", '["a","b"]', 7)
        )
        self.check_rows("SELECT otel_scope_version, exported_tbname FROM otel.tank_level_ratio", ("2", "t"))
        self.check_rows("SELECT le, _value FROM otel.fill_seconds_bucket ORDER BY 2", ("0.5", 1), ("2", 3), ("+Inf", 4))
        self.check_rows("SELECT _value FROM otel.fill_seconds_sum", (11.25,))

    def test_otlp_partial_success(self):
        point, deep = {"time_unix_nano": NOW * 10**9}, {}
        for _ in range(20):
            deep = {"array_value": {"values": [deep]}}
        points = [{"as_int": -4}, {"as_int": 1, "attributes": [{"key": "k", "value": deep}]}]
        metrics = [
            {"name": "change", "sum": {"aggregation_temporality": 1, "data_points": [point | own for own in points]}},
            {
                "name": "wait",
                "summary": {"data_points": [point | {"quantile_values": [{"quantile": 0.9, "value": 3}]}]},
            },
        ]
        request = otlp.ExportMetricsServiceRequest(resource_metrics=[{"scope_metrics": [{"metrics": metrics}]}])
        response = self.server.post("/v1/metrics?db=otel", request.SerializeToString())
        self.assertEqual(
            otlp.ExportMetricsServiceResponse.FromString(response.content).partial_success.rejected_data_points, 1
        )
        self.check_rows("SELECT temporality, _value FROM otel.change", ("delta", -4))
        self.check_rows("SELECT quantile, _value FROM otel.wait", ("0.9", 3))
        self.check(self.server.post("/v1/metrics?db=otel", request.SerializeToString()[:-3]), 400, "incomplete")

    def test_otlp_counts_a_rejected_histogram_once(self):
        expired = {"time_unix_nano": 1, "explicit_bounds": range(999), "bucket_counts": [1] * 1000}
        metrics = [{"name": "expired", "histogram": {"data_points": [expired] * 3}}]
        request = otlp.ExportMetricsServiceRequest(resource_metrics=[{"scope_metrics": [{"metrics": metrics}]}])
        response = self.server.post("/v1/metrics?db=otel", request.SerializeToString())
        outcome = otlp.ExportMetricsServiceResponse.FromString(response.content).partial_success
        self.assertEqual(outcome.rejected_data_points, 3)

    def test_otlp_scopes_and_exponential_histograms(self):
        point = {"time_unix_nano": NOW * 10**9}
        buckets = {"positive": {"offset": 1, "bucket_counts": [3, 4]}, "negative": {"bucket_counts": [1]}}
        histogram = point | buckets | {"count": 10, "zero_count": 2}
        metrics = [
            {"name": "age", "gauge": {"data_points": [point | {"as_int": 2**53 + 1}]}},
            {"name": "size", "exponential_histogram": {"aggregation_temporality": 2, "data_points": [histogram]}},
        ]
        scopes = [
            {"scope": {"attributes": [{"key": "k", "value": {"string_value": k}}]}, "metrics": metrics} for k in "ab"
        ]
        request = otlp.ExportMetricsServiceRequest(resource_metrics=[{"scope_metrics": scopes}])
        self.check(self.server.post("/v1/metrics?db=otel", request.SerializeToString()), 200)
        self.check_rows("SELECT otel_scope_k, _value FROM otel.age ORDER BY 1", ("a", 2**53), ("b", 2**53))
        counts = dict(self.server.sql("SELECT le, _value FROM otel.size_bucket"))
        self.assertEqual([counts[bound] for bound in ["-1", "0", "4", "8", "+Inf"]], [1, 3, 6, 10, 10])

    def test_native_histogram(self):
        # Two buckets from index 2 on, with the deltas 3 and -1. Signed numbers are in zigzag encoding.
        buckets = encode_field(11, b"\x08\x04\x10\x02") + encode_field(12, b"\x06\x01")
        histogram = b"\x08\x05\x19" + struct.pack("<d", 20) + buckets + b"\x78" + encode_varint(NOW * 1000)
        label = encode_field(1, b"__name__") + encode_field(2, b"delay")
        own_le = encode_field(1, encode_field(1, b"le") + encode_field(2, b"x"))
        stale = b"\x19" + struct.pack("<Q", 0x7FF0000000000002) + b"\x78" + encode_varint(NOW * 1000 + 1)
        request = encode_field(1, encode_field(1, label) + own_le + encode_field(4, histogram) + encode_field(4, stale))
        packed = encode_varint(len(request)) + bytes([60 << 2, len(request) - 1]) + request
        self.check(self.server.post("/api/v1/write?db=native", packed), 204)
        counts = dict(self.server.sql("SELECT le, first(_value) FROM native.delay_bucket GROUP BY le"))
        self.check_rows("SELECT count(*) FROM native.delay_bucket WHERE _value IS NULL", (len(counts),))
        self.assertEqual([counts[bound] for bound in ["2", "4", "8", "+Inf"]], [0, 3, 5, 5])
        self.check_rows("SELECT max(s._value), max(c._value) FROM native.delay_sum s, native.delay_count c", (20, 5))


    def test_otlp_as_json(self):
        label = {"key": "k", "value": {"array_value": {"values": [{"int_value": -1}, {"bool_value": True}]}}}
        point = {"time_unix_nano": NOW * 10**9, "attributes": [label]}
        data = {
            "gauge": {"as_double": 0.21291890726713458},
            "sum": {"as_int": -4},
            "histogram": {"count": 3, "sum": 2, "explicit_bounds": [0.5], "bucket_counts": [1, 2]},
            "exponential_histogram": {"count": 3, "scale": -1, "positive": {"offset": -2, "bucket_counts": [3]}},
            "summary": {"quantile_values": [{"quantile": 0.9, "value": 3}]},
        }
        metrics = [{"name": kind, kind: {"data_points": [point | fields]}} for kind, fields in data.items()]
        request = otlp.ExportMetricsServiceRequest(resource_metrics=[{"scope_metrics": [{"metrics": metrics}]}])
        text, headers = json_format.MessageToJson(request), {"Content-Type": "application/json"}
        self.assertEqual(self.server.post("/v1/metrics?db=as_json", text, headers=headers).json(), {})
        self.check(self.server.post("/v1/metrics?db=as_bytes", request.SerializeToString()), 200)
        for (table,) in self.server.sql("SHOW as_bytes.STABLES"):
            select = f"SELECT * FROM as_json.{table} ORDER BY tbname"
            self.check_rows(select, *self.server.sql(select.replace("as_json", "as_bytes")))
        many_objects = json.dumps({"resourceMetrics": [{}], "unknown": [{}] * 700_000})
        self.check(self.server.post("/v1/metrics", many_objects, headers=headers), 200)
        self.check(self.server.post("/v1/metrics", text[:-1], headers=headers), 400, "not valid JSON")
        self.assertIn("damaged", status_pb2.Status.FromString(self.server.post("/v1/metrics", b"\n").content).message)
