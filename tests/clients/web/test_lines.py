"""Line protocol: clients, schemas, bad lines and privileges."""

import hashlib
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal

import influxdb
import influxdb_client
from harness import NOW, PASSWORD, WRITER, ServerTest, wait_until
from influxdb_client.client.write_api import SYNCHRONOUS


class LinesTest(ServerTest):
    def setUp(self):
        self.server.sql("CREATE DATABASE IF NOT EXISTS d VGROUPS 2", "writer")

    def write(self, *lines, query="", user="writer"):
        return self.server.post(f"/influxdb/v1/write?db=d&precision=s{query}", "\n".join(lines), (user, PASSWORD))

    def test_influx_clients(self):
        first = influxdb.InfluxDBClient("127.0.0.1", self.server.http_port, *WRITER, "my-db", gzip=True)
        self.assertTrue(first.ping())
        first.create_database("my-db")
        self.assertIn({"name": "my-db"}, first.get_list_database())
        point = {"measurement": "a,b c", "tags": {"k y": "ü,= "}, "fields": {"s": 'x"\\', "i": 2**62, "b": True}}
        first.write_points([point | {"time": NOW * 10**9 + 1}])
        first.close()
        with influxdb_client.InfluxDBClient(self.server.url, ":".join(WRITER), org="any", enable_gzip=True) as second:
            second.write_api(SYNCHRONOUS).write("my-db", record=point | {"time": NOW * 10**9 + 2})
        self.check_rows('SELECT "k y", s, i, b FROM "my-db"."a,b c"', *[("ü,= ", 'x"\\', 2**62, True)] * 2)

    def test_the_schema_grows_and_fields_merge(self):
        self.check(self.write(f"grow,b=2,a=1 x=1,y=2 {NOW}"), 204)
        self.check(self.write(f"grow,a=1,b=2 z=3i16,y=4i {NOW}", f"grow,c=3 x=5 {NOW}"), 204)
        self.check_rows("SELECT a, c, x, y, z FROM d.grow ORDER BY x", ("1", None, 1, 4, 3), (None, "3", 5, None, None))
        self.check_rows(f"SELECT x FROM d.t_{hashlib.md5(b'grow,a=1,b=2').hexdigest()}", (1,))
        self.check(self.write("mixed v=1i", "mixed v=1.5", query="&integers=double"), 204)
        record = '"objects":["d.grow"]'
        wait_until(lambda: any(record in file.read_text() for file in (self.server.data / "audit").iterdir()))

    def test_dots_can_keep_names_apart(self):
        self.check(self.write("p_q v=1", "p.q v=2", query="&dots=distinct"), 204)
        self.check_rows(f"SELECT a.v, b.v FROM d.p_q a, d.p_q_{hashlib.md5(b'p.q').hexdigest()[:12]} b", (1, 2))

    def test_bad_lines_leave_nothing_behind(self):
        bad = {
            'bad,new=1 other=1,v="x"': "field type conflict",
            "bad v=true": "field type conflict",
            "bad,t=C:\\,u=b v=1i": "",
            "never v=1 1": "the timestamp falls in 1970",
            f"bad v=1i {NOW}000000000": "the timestamp is out of range",
            "bad " + ",".join(f"f{n}=1" for n in range(4095)): 'table "bad" cannot have more than 4096',
        }
        response = self.write("bad,t=a v=1i", *bad, "bad,t=b v=2")
        self.check(
            response, 400, "partial write", "dropped=6", *(f"line {n}: {why}" for n, why in enumerate(bad.values(), 2))
        )
        self.assertEqual([row[1:] for row in self.server.sql("SELECT * FROM d.bad ORDER BY v")], [(1, "a"), (2, "b")])
        self.assertNotIn(("never",), self.server.sql("SHOW d.STABLES"))

    def test_awkward_names_are_stored(self):
        self.check(self.write("odd,v=a v=1,w=2,w=3,_ts=4,tbname=5", f"pg_class {'n' * 70}=6,{'n' * 71}=7"), 204)
        self.check(self.write("odd,w=b v=8"), 204)
        self.check_rows("SELECT v, w, _ts_field, tbname_field FROM d.odd WHERE v_tag = 'a'", (1, 3, 4, 5))
        self.check_rows("SELECT v FROM d.odd WHERE w_tag = 'b'", (8,))
        self.assertEqual(self.server.sql("SELECT * FROM d.pg_class_measurement")[0][1:3], (6, 7))
        self.assertIn("original name: " + "n" * 71, self.server.sql("SHOW CREATE TABLE d.pg_class_measurement")[0][1])
        self.check(self.write(*(f"up,label{n}=x v=1" for n in range(300))), 204)
        self.check_rows("SELECT count(*), count(label299) FROM d.up", (300, 1))

    def test_an_oversized_string_is_one_rejected_line(self):
        self.check(self.write(f'long s="{"x" * 2**20}', "inside v=1", '"', "long v=2"), 400, "dropped=1")
        self.assertNotIn(("inside",), self.server.sql("SHOW d.STABLES"))
        self.check(self.write('long v="text"'), 400)
        wait_until(lambda: '"long" in d: field type conflict' in str(self.server.sql("SHOW ALERTS")))

    def test_existing_types_take_only_exact_values(self):
        self.server.sql(
            "CREATE STABLE d.typed (ts TIMESTAMP, f FLOAT, g DOUBLE, n DECIMAL(5,2), s VARCHAR(2)) TAGS (id INT)",
            "writer",
        )
        inexact = ["f=1.123456789", "g=9007199254740993i", "n=1.005", 's="abc"']
        response = self.write(*(f"typed,id=1 {field}" for field in ["f=1.1,n=2.25", *inexact]), "typed,id=x f=1")
        self.check(response, 400, "written=1 dropped=5")
        self.check_rows("SELECT f, n, id FROM d.typed", (1.1, Decimal("2.25"), 1))

    def test_cached_series_follow_drops(self):
        child = "t_" + hashlib.md5(b"cached,host=h2").hexdigest()
        for change in [
            "SELECT 1",
            f"DROP TABLE d.h1, d.{child}",
            "ALTER STABLE d.cached RENAME TO old; DROP STABLE d.old",
            "DROP DATABASE d",
        ]:
            self.server.sql(change)
            self.check(self.write("cached,host=h1 v=1", query="&table_name_key=host"), 204)
            self.check(self.write("cached,host=h2 v=1"), 204)
            self.check_rows("SELECT tbname, host FROM d.cached ORDER BY host", ("h1", "h1"), (child, "h2"))
        response = self.write("second,tbname=h1 v=1", "h1 v=1", "second,tbname=h2 v=1")
        self.check(response, 400, 'line 1: table "h1" exists', "line 2: cannot create", "written=1")

    def test_privileges_apply_to_each_line(self):
        self.check(self.write("mine,site=a v=1", "mine,site=b v=1", "theirs v=1"), 204)
        self.server.sql(f"CREATE USER device PASSWORD '{PASSWORD}'; GRANT INSERT ON d.mine WITH site = 'a' TO device")
        refused = ["mine,site=b v=2", "mine,site=c v=2", "theirs v=2", "mine,site=a w=2", "fresh v=2"]
        self.check(self.write(*refused, user="device"), 403, "dropped=5")
        self.check(self.write(*refused, "mine,site=a v=2", user="device"), 400, "written=1 dropped=5")
        self.check_rows("SELECT site FROM d.mine WHERE v = 2", ("a",))
        self.check(self.server.post("/write?db=none", "m v=1", ("device", PASSWORD)), 403, "database not found")

    def test_telegraf_is_not_told_to_discard_what_a_retry_may_write(self):
        self.server.sql(f"CREATE USER paused PASSWORD '{PASSWORD}' CREATEDB")
        self.server.sql("ALTER USER paused SET default_transaction_read_only = on")
        response = self.server.post("/write?db=later", "m v=1", ("paused", PASSWORD))
        self.check(response, 503)
        self.assertNotIn("database not found", response.text)

    def test_concurrent_writers_add_columns_durably(self):
        with ThreadPoolExecutor(12) as pool:
            for response in pool.map(lambda n: self.write(f"race c{n}={n} {NOW}"), range(24)):
                self.check(response, 204)
        self.check(self.write(*(f"many{n} v={n}" for n in range(1100))), 204)
        self.server.kill()
        self.server.start()
        self.check_rows(f"SELECT {','.join(f'c{n}' for n in range(24))} FROM d.race", tuple(range(24)))
        self.check_rows("SELECT v FROM d.many1099", (1099,))

    def test_series_outlive_dropped_tags_and_renames(self):
        for n, change in enumerate(["SELECT 1", "ALTER STABLE d.u DROP TAG k", "ALTER STABLE d.u RENAME TO u_old"]):
            self.server.sql(change)
            self.check(self.write(f"u,h=a,k=1 v={n}"), 204)
            self.check_rows(f"SELECT h, k FROM d.u WHERE v = {n}", ("a", "1"))

    def test_backslashes_in_tags_are_kept(self):
        lines = [r"path,p=\\a\b v=1", r"path,p=\a\b v=2", r"path,p=a\\ b v=3"]
        self.check(self.server.post("/api/v2/write?bucket=d/autogen", "\n".join(lines)), 204)
        self.check_rows("SELECT p FROM d.path ORDER BY v", (r"\\a\b",), (r"\a\b",), (r"a\ b",))

    def test_changed_names_replace_no_other_series(self):
        series = ["pg_am", "pg_am_measurement", "pg_am,tbname=.x", "pg_am,tbname=_x"]
        self.check(self.write(*(f"{key} v=1 {NOW}" for key in series)), 204)
        self.check_rows("SELECT count(*) FROM d.pg_am_measurement", (4,))

    def test_a_taken_child_name_costs_only_its_line(self):
        self.server.post("/rest/sql/d", "CREATE SCHEMA s")
        self.server.post("/rest/sql/d", "CREATE TABLE s.p (id int)")
        self.check(self.write("taken,tbname=s.p v=1", "taken,tbname=s.q v=2"), 400, "dropped=1")
        self.check_rows("SELECT tbname FROM d.taken", ("s.q",))

    def test_a_float_widens_an_integer_field(self):
        self.server.sql("CREATE DATABASE w VGROUPS 2", "writer")

        def write(line):
            return self.server.post("/write?db=w", line)

        large = 2**53 + 1
        self.check(write(f"m v=20i,id={large}i"), 204)
        self.check(write("m v=20.5"), 204)
        self.check(write("m v=21i"), 204)
        self.check(write(f"m v={large}i"), 400, "dropped=1")
        self.check(write("m id=0.5"), 400, "dropped=1")
        self.check_rows("SELECT v, id FROM w.m ORDER BY v", (20, large), (20.5, None), (21, None))
