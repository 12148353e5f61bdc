"""TDengine's REST interface."""

import datetime
from concurrent.futures import ThreadPoolExecutor

import requests
import taosrest
from harness import NOW, PASSWORD, WRITER, ServerTest, wait_until


class RestTest(ServerTest):
    def run_sql(self, text, path="", **options):
        response = self.server.post(f"/rest/sql{path}", text, **options)
        self.check(response, 200)
        return response.json()

    def test_taospy(self):
        connection = taosrest.connect(
            url=self.server.url, user="writer", password=PASSWORD, database="p", timezone="UTC"
        )
        self.assertTrue(connection.server_info)
        connection.execute("CREATE DATABASE p KEEP 36500")
        connection.execute(
            "CREATE STABLE m (ts TIMESTAMP, f FLOAT, u BIGINT UNSIGNED, b BOOL, x VARBINARY(4)) TAGS (s BINARY(8))"
        )
        insert = f"""INSERT INTO t USING m TAGS ("é") VALUES (1700000000001, 10.3, {2**64 - 1}, true, '\\x0aff')"""
        self.assertEqual(connection.execute(insert), 1)
        cursor = connection.cursor()
        cursor.execute("SELECT * FROM m")
        time = datetime.datetime(2023, 11, 14, 22, 13, 20, 1000, datetime.UTC)
        self.assertEqual(cursor.fetchall(), [[time, 10.3, 2**64 - 1, True, "0aff", "é"]])
        self.assertEqual(cursor.description[2::3], [["u", "BIGINT UNSIGNED", 8], ["s", "VARCHAR", 8]])
        rows = self.run_sql("SELECT ts, 'NaN'::float8 AS n FROM m", "/p?tz=Asia/Tokyo&row_with_meta=true")["data"]
        self.assertEqual(rows, [{"ts": "2023-11-15T07:13:20.001+09:00", "n": None}])

    def test_fractional_literals_give_doubles(self):
        self.run_sql("CREATE DATABASE scaled")
        self.run_sql("CREATE TABLE t (ts TIMESTAMP, v INT, n DECIMAL(4,1))", "/scaled")
        self.run_sql("INSERT INTO t VALUES (now, 5, 2)", "/scaled")
        query = "SELECT v * 0.1, sum(v * 0.5), 1.5, n, n * 0.1, CAST(v * 0.1 AS DECIMAL(4,2)) FROM t GROUP BY v, n"
        answer = self.run_sql(query, "/scaled")
        self.assertEqual(answer["data"], [[0.5, 2.5, 1.5, "2.0", "0.20", "0.50"]])
        self.assertEqual(answer["column_meta"][0][1], "DOUBLE")
        query = "SELECT (SELECT v * 0.1 FROM t), CASE WHEN n > 1 THEN 0.5 ELSE 1.25 END, 1.5::decimal(3,1) FROM t"
        self.assertEqual(self.run_sql(query, "/scaled")["data"], [[0.5, 0.5, "1.5"]])

    def test_errors_have_codes(self):
        self.assertEqual(self.run_sql("CREATE TABLE t (ts TIMESTAMP, v INT)", "/missing")["code"], 904)
        self.assertEqual(self.run_sql("SELECT 1", auth=("nobody", "x"))["code"], 855)
        for text, state in [("BEGIN", "0A000"), ("SELECT 1; SELECT 2", "42601"), ("CREATE USER x", "42501")]:
            self.assertEqual(self.run_sql(text)["sqlstate"], state)
        self.check(self.server.get("/ws"), 501)

    def test_a_token_and_a_long_result(self):
        headers = {"Authorization": "Taosd " + self.server.get(f"/rest/login/writer/{PASSWORD}").json()["desc"]}
        result = self.run_sql("SELECT * FROM generate_series(1, 50000)", auth=None, headers=headers)
        self.assertEqual((result["rows"], len(result["data"])), (50000, 50000))
        with self.assertRaises(requests.exceptions.ChunkedEncodingError):
            self.run_sql("SELECT n, (n * 10000)::int FROM generate_series(1, 250000) AS g(n)")

    def test_requests_can_be_cancelled(self):
        running = "SELECT kill_id FROM performance_schema.perf_queries WHERE app = 'rest'"
        with ThreadPoolExecutor() as pool:
            result = pool.submit(self.run_sql, "SELECT pg_sleep(600)")
            self.server.sql(f"KILL QUERY '{wait_until(lambda: self.server.sql(running))[0][0]}'")
            self.assertEqual(result.result()["sqlstate"], "57014")
        with requests.post(self.server.url + "/rest/sql", "SELECT pg_sleep(600)", auth=WRITER, stream=True, timeout=60):
            wait_until(lambda: self.server.sql(running))
        wait_until(lambda: not self.server.sql(running))



class OtherClientsTest(ServerTest):
    def test_results_in_the_zone_of_the_connection(self):
        self.check(self.server.get("/-/ping"), 200)
        self.check(self.server.post("/rest/sql?conn_tz=Asia/Tokyo", "SELECT now()"), 200, "+09:00")

    def test_retention_policies_and_influxdb_3(self):
        self.check(self.server.post("/write?db=a.b&rp=week&precision=s", f"m x=1 {NOW}"), 204)
        self.check(self.server.post("/api/v3/write_lp?db=a.b/week", f"m y=2 {NOW}\nm z=3 {NOW}000000"), 204)
        self.check_rows('SELECT x, y, z FROM "a_b/week".m', (1, 2, 3))
