"""pg_stat_statements and the slow log, for both protocols."""

import psycopg
from harness import ServerTest


class StatisticsTest(ServerTest):
    settings = (("slow_ms", 200),)

    def test_totals_group_literals_lists_and_child_tables(self):
        self.server.sql(
            "CREATE EXTENSION IF NOT EXISTS pg_stat_statements; CREATE STABLE m (ts TIMESTAMP, v INT) TAGS (t INT)"
        )
        with self.server.connect() as connection:
            connection.execute("SELECT pg_stat_statements_reset()")
            for n in range(3):
                connection.execute(f"INSERT INTO d{n} USING m TAGS ({n}) VALUES (now, 1) (now + 1s, 2)")
                connection.execute(f"SELECT v FROM d{n} WHERE v IN (%s{', 7' * (n + 1)})", [1])
            self.assertRaises(psycopg.Error, connection.execute, "SELECT v FROM d9 WHERE v IN (1, 2)")
        self.server.post("/rest/sql", "SELECT v FROM d0 WHERE v IN (1, 2)", ("root", ""))
        self.check_rows(
            "SELECT query, calls, errors, rows FROM pg_stat_statements ORDER BY calls",
            ("SELECT pg_stat_statements_reset()", 1, 0, 1),
            ("INSERT INTO $table USING m TAGS ($1) VALUES (...)", 3, 0, 6),
            ("SELECT v FROM $table WHERE v IN ($1 /*, ... */)", 5, 1, 5),
        )

    def test_slow_statements_are_private(self):
        self.server.sql("SELECT pg_sleep(0.25), 'private'; CREATE USER u PASSWORD 'secret'")
        slow = "SELECT duration_ms >= 250, rows, sqlstate FROM performance_schema.perf_slow_queries WHERE sql LIKE 'SELECT pg_sleep%private%'"
        self.check_rows(slow, (True, 1, "00000"))
        self.assertEqual(self.server.sql(slow, "writer"), [])
        self.assertEqual(self.server.sql("SELECT DISTINCT usename FROM pg_stat_statements", "writer"), [("writer",)])
        self.assertRaises(
            psycopg.errors.InsufficientPrivilege, self.server.sql, "SELECT pg_stat_statements_reset()", "writer"
        )
        self.check_rows(
            "SELECT query FROM pg_stat_statements WHERE query LIKE 'CREATE USER u%'", ("CREATE USER u PASSWORD",)
        )
        self.assertIn("SELECT pg_sleep($1), $2", self.server.log.read_text())
        self.assertNotIn("private", self.server.log.read_text())
