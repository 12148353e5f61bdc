"""Tests the editor, the results and the schema tree."""

import re

from harness import MARKUP, NARROW, ConsoleTest, create_sample_data, execute
from playwright.sync_api import expect

TIDES = """-- Water level at each station, in windows of 20 minutes
SELECT _wstart, station, avg(level) AS level
FROM tides
WHERE ts > now() - 3d AND country IN ('DE', 'FR', 'NO')
PARTITION BY station
INTERVAL(20m);"""


class QueryTest(ConsoleTest):
    def setUp(self):
        create_sample_data()
        super().setUp()
        self.log_in()
        self.tree = self.page.get_by_role("complementary", name="Schema")
        self.legend = self.page.locator(".u-label")
        expect(self.find_button("tides")).to_be_visible()

    def test_values_stay_exact_in_grid_clipboard_and_file(self):
        self.save_screenshots("start")
        self.run_sql(f"SELECT 9007199254740993 AS n, NULL::text AS a, '' AS b, '{MARKUP}' AS \"{MARKUP}\"")
        expect(self.cells).to_have_text(["9007199254740993", "NULL", "", MARKUP])
        self.cells.first.click()
        self.press("Shift+ArrowRight", "Shift+ArrowRight", "Control+c")
        self.assertEqual(self.read_clipboard(), '9007199254740993\t\t""\n')
        self.press("End", "Enter")
        expect(self.page.get_by_role("dialog").locator("pre")).to_have_text(MARKUP)
        self.press("Escape")
        expect(self.page.get_by_role("grid")).to_be_focused()
        with self.page.expect_download() as download:
            self.click("Download as raw CSV, for programs")
        self.assertEqual(download.value.path().read_text(), f'n,a,b,{MARKUP}\n9007199254740993,,"",{MARKUP}\n')

        self.run_sql("SELECT 1; SELECT '2024-01-01 00:00+00'::timestamptz")
        expect(self.cells).to_have_text(["2024-01-01 01:00:00+01"])
        self.results.get_by_label("Statement").select_option(index=0)
        expect(self.cells).to_have_text(["1"])

    def test_copied_text_is_no_formula(self):
        self.run_sql("SELECT '=HYPERLINK(A1)' AS \"@a\", -2 AS n, E'x\\t=1' AS t")
        expect(self.cells).to_have_count(3)
        self.click("Copy all rows")
        self.assertEqual(self.read_clipboard(), "'@a\tn\tt\n'=HYPERLINK(A1)\t-2\t\"x\t=1\"\n")
        for cell, copied in enumerate(["'=HYPERLINK(A1)", "-2", '"x\t=1"\n']):
            self.cells.nth(cell).click()
            self.press("Control+c")
            self.assertEqual(self.read_clipboard(), copied)

    def test_statement_at_cursor_runs_and_its_error_is_underlined(self):
        self.write_sql("SELECT 1;\nSELECT '🌊🌊' FROM tides ORDER BY ts oops;")
        for button in ["Run", "Explain"]:
            self.click(button)
            expect(self.alert).to_contain_text("42601")
            expect(self.page.locator(".cm-lintRange-error")).to_have_text("oops")
        self.save_screenshots("error")
        self.editor.press("Control+Home")
        self.press("Control+Enter")
        expect(self.cells).to_have_text(["1"])
        expect(self.page.locator(".cm-lintRange-error")).to_have_count(0)

    def test_large_result_is_cut_and_drawn_in_part(self):
        self.run_sql("SELECT n FROM generate_series(1, 200000) AS steps (n) ORDER BY n")
        expect(self.results).to_contain_text("cut after 10,000 rows")
        self.click("Load up to 200,000 rows")
        expect(self.results).to_contain_text("200,000 rows in")
        self.page.get_by_role("grid").press("Control+End")
        expect(self.cells.last).to_have_text("200000")
        self.assertLess(self.cells.count(), 100)

    def test_a_lone_begin_or_rollback_is_an_error(self):
        for statement in ["BEGIN", "ROLLBACK"]:
            self.run_sql(statement)
            expect(self.alert).to_contain_text(f"{statement} has no effect")

    def test_cut_answer_is_an_error(self):
        self.page.route("**/api/sql", lambda route: route.fulfill(body='{"type":"columns","columns":[]}\n'))
        self.run_sql("SELECT 1")
        expect(self.alert).to_contain_text("incomplete")

    def test_hypertable_is_marked_and_charted_by_device(self):
        self.run_sql(
            "CREATE TABLE power (time timestamptz NOT NULL, device int, watts float8)"
            " WITH (tsdb.hypertable);"
            " SELECT add_retention_policy('power', interval '30 days');"
            " INSERT INTO power SELECT now() - n * interval '1 min', n % 3, n FROM generate_series(0, 299) g (n)"
        )
        expect(self.find_button("power hypertable")).to_be_visible()
        self.run_sql("SELECT time_bucket('1 hour', time), device, avg(watts) FROM power GROUP BY 1, 2")
        expect(self.results).to_contain_text("device")
        self.click("Chart")
        expect(self.legend).to_have_text(["Time", "0", "1", "2"])
        self.page.get_by_role("checkbox", name="device").uncheck()
        expect(self.legend).to_have_text(["Time", "device", "avg"])

        self.run_sql("SELECT count(*) FROM power")
        expect(self.find_button("Grid")).to_have_attribute("aria-pressed", "true")
        self.click("Show details of power")
        details = self.page.get_by_role("dialog")
        expect(details).to_contain_text("Retention policy30 days")
        expect(details).not_to_contain_text("KEEP")
        self.press("Escape")
        self.run_sql("DROP TABLE power")
        expect(self.results).to_contain_text("DROP TABLE")

    def test_chart_keeps_its_settings_and_plan_is_a_tree(self):
        self.click("tides", "Child tables")
        self.run_sql("SELECT * FROM tides ORDER BY ts DESC, station;")
        expect(self.results).to_contain_text("1,296 rows")
        self.save_screenshots("grid")
        self.run_sql(TIDES)
        self.click("Chart")
        expect(self.legend).to_have_text(["Time", "Bergen", "Brest", "Cuxhaven"])
        self.page.get_by_label("Chart style").select_option("Areas")
        self.click("Run")
        expect(self.page.get_by_label("Chart style")).to_have_value("Areas")
        self.save_screenshots("chart")
        plot = self.page.locator(".u-over")
        plot.drag_to(plot, source_position={"x": 100, "y": 50}, target_position={"x": 300, "y": 50})
        self.click("Reset zoom")
        self.page.get_by_role("checkbox", name="station").uncheck()
        expect(self.results).to_contain_text("share their time")
        self.click("Explain")
        expect(self.page.get_by_role("list", name="Plan")).to_contain_text(re.compile(r"Vgroup.*\d rows"))
        self.save_screenshots("plan")
        self.click("New tab", "Open an example", "Run")
        expect(self.legend).to_have_text(["Time", "Bergen", "Brest"])

    def test_refresh_repeats_queries_but_no_writes(self):
        self.run_sql("SELECT now()")
        first = self.cells.inner_text()
        self.results.get_by_label("Refresh").select_option("1")
        expect(self.cells).not_to_have_text(first)
        self.run_sql("INSERT INTO lab.counter VALUES (1) RETURNING n")
        expect(self.cells).to_have_text(["1"])
        self.results.get_by_label("Refresh").select_option("1")
        expect(self.alert).to_contain_text("25006")
        self.assertEqual(execute("SELECT count(*) FROM lab.counter"), [["1"]])

    def test_tree_follows_ddl_and_use(self):
        self.run_sql("USE lab; CREATE SCHEMA extra; CREATE TABLE extra.fresh (n INT)")
        expect(self.page.get_by_label("Database")).to_have_value("lab")
        self.page.get_by_label("Filter tables").fill("FRE")
        expect(self.find_button("tides")).to_be_hidden()
        self.click("Show rows of extra.fresh")
        expect(self.results).to_contain_text("No rows.")

    def test_tree_quotes_names_in_both_dialects(self):
        execute(
            "CREATE USER legacy PASSWORD 'secret-1'; ALTER USER legacy SET dialect = 'tdengine3'; GRANT ALL ON lab.* TO legacy"
        )
        self.browse_table_named_like_markup()
        self.click("Log out")
        self.log_in("#query?database=postgres", "legacy", "secret-1")
        self.browse_table_named_like_markup()

    def browse_table_named_like_markup(self):
        self.click("lab", f"{MARKUP}`'\";\\", "<b>`v int4")
        expect(self.legend.nth(1)).to_contain_text(f"{MARKUP}1")
        expect(self.results).to_contain_text("Series beyond the first 50 are not drawn (151)")
        self.click("Child tables")
        children = self.tree.get_by_role("button", name="it's")
        expect(children).to_have_count(200)
        self.save_screenshots("markup")
        self.click("Show more")
        expect(children).to_have_count(201)
        self.page.get_by_label("Search by name or tag").fill("'S\\77")
        expect(children).to_have_count(1)
        children.click()
        expect(self.cells.nth(1)).to_have_text("77")

    def test_tabs_and_history_last_but_hold_no_password(self):
        self.run_sql("SELECT 'kept'")
        self.click("Rename tab")
        self.page.keyboard.insert_text(MARKUP)
        self.press("Enter")
        self.click("New tab")
        self.run_sql("CREATE USER carol PASS 'hunter-22'")
        expect(self.results).to_contain_text("1 statement completed")
        self.assertNotIn("hunter", self.page.evaluate("JSON.stringify([localStorage, sessionStorage])"))
        self.page.reload()
        self.click(MARKUP)
        expect(self.editor).to_have_text("SELECT 'kept'")
        self.click(f"Close {MARKUP}", "History")
        self.save_screenshots("history")
        self.page.get_by_role("button", name="SELECT 'kept'").click()
        expect(self.editor).to_have_text("SELECT 'kept'")
        expect(self.editor).to_be_focused()

    def test_link_opens_a_query_without_running_it(self):
        self.write_sql("DROP TABLE stations -- é&#+%")
        self.click("Copy link", "Close Query 1")
        link = self.read_clipboard()
        self.page.goto("about:blank")
        self.page.goto(link)
        expect(self.editor).to_have_text("DROP TABLE stations -- é&#+%")
        expect(self.results).to_contain_text("Run a statement")
        expect(self.find_button("stations")).to_be_visible()

    def test_keyboard_alone_completes_runs_and_browses(self):
        suggestion = self.page.locator(".cm-tooltip-autocomplete:not(.cm-tooltip-autocomplete-disabled) li").first
        for typed, completed in [("SELECT last_r", "last_row"), ("(ampl", "amplitude"), (") FROM tid", "tides")]:
            self.page.keyboard.type(typed)
            expect(suggestion).to_contain_text(completed)
            self.save_screenshots("completion")
            self.press("Tab")
        expect(self.editor).to_have_text("SELECT last_row(amplitude) FROM tides")
        for _ in range(40):
            self.press("Shift+Tab")
            if self.page.evaluate("document.activeElement.title") == "coast":
                break
        self.press("ArrowDown", "ArrowDown", "ArrowDown", "ArrowRight", "ArrowDown", "ArrowDown", "Enter")
        expect(self.legend).to_have_text(
            ["Time", "Bergen · NO · bergen", "Brest · FR · brest", "Cuxhaven · DE · cuxhaven"]
        )
        expect(self.editor).to_be_focused()

    def test_themes_and_narrow_window(self):
        root = self.page.locator("html")
        self.page.emulate_media(color_scheme="dark")
        expect(root).to_have_css("color-scheme", "dark")
        self.click("Switch theme")
        expect(root).to_have_css("color-scheme", "light")
        self.page.set_viewport_size(NARROW)
        expect(self.tree).to_be_hidden()
        self.click("Show or hide the schema", "Show rows of stations")
        expect(self.cells.first).to_be_in_viewport()
        for view in ["Query", "Import", "Activity", "Cluster", "Recovery"]:
            self.open_view(view)
            expect(self.page).to_have_title(f"{view} · Marigraph")
            expect(self.page.locator("[aria-busy=true]")).to_have_count(0)
            expect(self.alert).to_have_count(0)
            for element in [root, self.page.get_by_role("main")]:
                expect(element).to_have_js_property("scrollWidth", NARROW["width"])
