"""Follows the tutorial in two time zones, and takes a newcomer's other first steps."""

import re
from pathlib import Path

from harness import MARKUP, ConsoleTest, execute
from playwright.sync_api import expect

ROOT = Path(__file__).resolve().parents[3]


class TutorialTest(ConsoleTest):
    def import_files(self):
        self.open_view("Import")
        for name in ["ETTh1", "ETTh2"]:
            self.page.locator("input[type=file]").set_input_files(ROOT / f"tests/data/{name}.csv")
            expect(self.page.get_by_label("Into database")).to_have_value("power")
            self.click("Import")
            expect(self.page.get_by_text("Imported 17,420 rows")).to_be_visible()
        self.open_view("Query")

    def test_every_step(self):
        self.log_in()
        self.page.get_by_label("Time zone", exact=True).select_option("UTC")
        page = (ROOT / "docs/tutorial.md").read_text()
        for sql, printed in re.findall(r"```sql\n(.*?)\n```\n(?:```text\n(.*?)\n```)?", page, re.DOTALL):
            self.run_sql(sql)
            expect(self.results.locator("footer code")).to_contain_text(sql.splitlines()[0])
            expect(self.results).to_have_attribute("aria-busy", "false")
            if sql.startswith("\\copy"):
                expect(self.results).to_contain_text("Load files in the Import view")
                self.import_files()
                continue
            expect(self.alert).to_have_count(0)
            if printed:
                cells = [cell.strip() for line in printed.splitlines()[2:] for cell in line.split("|")]
                expect(self.cells).to_have_text(cells)


class WesternTutorialTest(TutorialTest):
    timezone = "America/Los_Angeles"


class FirstStepsTest(ConsoleTest):
    def test_sample_data_and_its_views(self):
        self.log_in()
        self.click("Load sample data")
        expect(self.page.get_by_role("img", name="Chart of 3 series")).to_be_visible()
        self.page.get_by_text("Latest", exact=True).click()
        expect(self.page.get_by_role("img", name="Bars of last")).to_contain_text("Brest")
        self.save_screenshots("bars")
        self.find_button("gauges").hover()
        self.click("Show details of gauges")
        expect(self.page.get_by_role("dialog")).to_contain_text(re.compile("3,027.*CREATE STABLE"))
        expect(self.page.get_by_role("dialog")).to_contain_text("36,500 days")
        self.save_screenshots("details")
        self.click("Close", "Help")
        expect(self.page.get_by_role("dialog")).to_contain_text(re.compile(r"postgresql://root@127.0.0.1:\d"))
        self.save_screenshots("help")
        self.click("Close")

        self.run_sql("SELECT ts, station, level FROM gauges, generate_series(1, 4);")
        self.click("Chart averages of all rows")
        expect(self.editor).to_contain_text("time_bucket('11 minutes'")
        self.click("Zoom in on the newer half", "Query this range")
        expect(self.editor).to_contain_text("time_bucket('6 minutes'")

        execute(f"""USE sample; CREATE TOPIC "{MARKUP}" AS STABLE gauges;
            CREATE MATERIALIZED VIEW broken WITH (continuous) AS
            SELECT time_bucket('1 year', ts), 1 / (count(*) * 0) AS n FROM gauges GROUP BY 1 WITH NO DATA""")
        self.open_view("Streams")
        expect(self.find_region("continuous views")).to_contain_text(re.compile("failing.*division by zero"))
        expect(self.find_region("Topics")).to_contain_text(MARKUP)
        self.save_screenshots("streams")
        self.open_view("Access")
        expect(self.find_region("Users")).to_contain_text("root")
        expect(self.find_region("audit")).to_contain_text("CREATE TOPIC")
        self.save_screenshots("access")
        self.open_view("Activity")
        expect(self.page.get_by_role("group", name="Rows per second")).to_contain_text("0")

    def test_pasted_script_and_spreadsheet(self):
        self.log_in()
        self.write_sql("CREATE TABLE pasted AS SELECT '=1+1' AS a, -2 AS b;\nSELECT * FROM pasted;")
        expect(self.page.locator(".current-statement").first).to_contain_text("SELECT")
        self.click("Run", "Run the whole tab")
        with self.page.expect_download() as download:
            self.click("Download as CSV")
        self.assertEqual(download.value.path().read_text(), '"a","b"\n"\'=1+1",-2\n')
