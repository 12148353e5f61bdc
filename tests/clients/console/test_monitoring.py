"""Tests the activity and recovery views, and both ways to cancel a statement."""

import os
import re
import time

from harness import MARKUP, ConsoleTest, create_sample_data, execute
from playwright.sync_api import expect

SLEEPERS = "SELECT count(*) FROM performance_schema.perf_queries WHERE sql LIKE 'SELECT pg_sleep%'"


def wait_for_value(sql, value):
    deadline = time.monotonic() + 30
    while not any(value in row for row in execute(sql)):
        assert time.monotonic() < deadline, f"{sql} does not return {value}"
        time.sleep(0.05)


class MonitoringTest(ConsoleTest):
    def start_long_statement(self):
        self.log_in()
        self.run_sql(f"SELECT pg_sleep(100), '{MARKUP}'")
        wait_for_value(SLEEPERS, "1")

    def test_editor_cancels_its_statement_on_the_server(self):
        self.start_long_statement()
        self.click("Cancel")
        expect(self.alert).to_contain_text("Cancelled")
        wait_for_value(SLEEPERS, "0")

    def test_activity_lists_statements_and_cancels_one(self):
        execute("SELECT pg_sleep(0.25) AS nap")
        self.start_long_statement()
        self.open_view("Activity")
        expect(self.find_region("Latest slow")).to_contain_text("AS nap")
        expect(self.find_region("costliest").get_by_role("row").nth(1)).to_contain_text("root")
        self.save_screenshots("activity")
        self.find_region("Running now").get_by_role("row", name=MARKUP).get_by_role("button").click()
        expect(self.page.get_by_role("dialog")).to_contain_text("KILL QUERY '")
        self.save_screenshots("cancel")
        self.click("Cancel statement")
        self.open_view("Query")
        expect(self.alert).to_contain_text("57014")

    def test_recovery_shows_what_would_be_lost(self):
        create_sample_data()
        folder = os.environ["BACKUP_DIR"]
        execute(f"BACKUP DATABASE lab TO ''; ALTER DATABASE coast WAL_ARCHIVE 'file://{folder}' ARCHIVE_INTERVAL 1")
        execute(f"ALTER DATABASE lab COLD_STORAGE 'file://{folder}'")
        wait_for_value("SHOW WAL ARCHIVE", "archiving")
        self.log_in("#recovery")
        expect(self.find_region("Cold storage").get_by_role("row", name="lab")).to_contain_text("idle")
        losses = self.find_region("What would be lost now")
        expect(losses.get_by_role("row", name="coast")).to_contain_text(re.compile("Everything.*WAL archive is on"))
        expect(losses.get_by_role("row", name="lab")).to_contain_text(re.compile("Everything.*same disk"))
        expect(losses.get_by_role("row", name="postgres")).to_have_count(0)
        self.save_screenshots("recovery")
        losses.get_by_role("row", name="lab").get_by_role("link").click()
        expect(self.editor).to_contain_text("BACKUP DATABASE lab TO '';")
        execute("ALTER DATABASE coast WAL_ARCHIVE ''; ALTER DATABASE lab COLD_STORAGE ''")
