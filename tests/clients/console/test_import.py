"""Tests the import view."""

from harness import MARKUP, ConsoleTest, create_sample_data, execute
from playwright.sync_api import expect


class ImportTest(ConsoleTest):
    def setUp(self):
        create_sample_data()
        super().setUp()
        self.log_in("#import")

    def choose_file(self, table, content):
        with self.page.expect_file_chooser() as chooser:
            self.page.get_by_role("button", name="Choose a").click()
        chooser.value.set_files({"name": f"{MARKUP}.csv", "mimeType": "text/csv", "buffer": content})
        self.page.get_by_label("Into database").fill("uploads")
        self.page.get_by_label("Into table").fill(table)

    def test_ambiguous_date_is_asked_about_and_bad_line_is_listed(self):
        expect(self.find_button("Choose a file")).to_be_visible()
        self.save_screenshots("import-start")
        lines = [f"01/02/2024 {hour:02}:00;{site};{hour},5" for hour in range(20) for site in ["Büsum", MARKUP]]
        lines.insert(30, f"{MARKUP};with;too;many;fields")
        self.choose_file(MARKUP, "\r\n".join(["measured;site;level", *lines]).encode("cp1252"))
        expect(self.page.get_by_text("Answer the question first")).to_be_visible()
        expect(self.find_button("Import")).to_be_disabled()
        self.click("More options")
        self.save_screenshots("import-question")
        self.click("Fewer options")
        self.page.get_by_role("button", name="windows-1252").click()
        self.page.get_by_role("button", name="day first").click()
        expect(self.page.get_by_text("Correct the file")).to_be_visible()
        self.page.get_by_label("Time zone of the file").fill("Europe/Paris")
        self.page.get_by_label("Bad lines to skip").fill("1")
        expect(self.find_button("Import")).to_be_enabled()
        expect(self.find_region("Preview")).to_contain_text("Büsum")
        self.save_screenshots("import-preview")
        self.page.get_by_label("COPY statement").focus()
        self.save_screenshots("import-statements")
        self.click("Import")
        expect(self.page.get_by_text("Imported 40 rows")).to_be_visible()
        expect(self.find_region("1 bad line skipped")).to_contain_text(MARKUP)
        self.save_screenshots("import-done")
        totals = f"SELECT min(measured) = '2024-02-01 00:00+01', sum(level) FROM uploads.\"{MARKUP}\""
        self.assertEqual(execute(totals), [["t", "400"]])
        self.open_view("Query the table")
        self.click("Run")
        expect(self.results).to_contain_text("40 rows")
        expect(self.find_button("uploads")).to_be_visible()

    def test_zone_in_the_header_and_rounding_are_asked_about(self):
        self.choose_file("logger", b"time GMT-07:00,v\n2024-03-01 00:00,3.14159265358979323846\n")
        self.click("the times are in -07:00")
        self.page.get_by_role("button", name="Round numbers").click()
        self.click("Import")
        expect(self.page.get_by_text("Imported 1 row")).to_be_visible()
        self.assertEqual(execute("SELECT _rowts = '2024-03-01 07:00+00' FROM uploads.logger"), [["t"]])

    def test_repeated_key_after_the_sample_needs_consent(self):
        self.expected_statuses = [400, 409]
        lines = [f"2024-03-01 00:{n // 60:02}:{n % 60:02},note {n:x>400}" for n in range(3000)]
        self.choose_file("proposed", "\n".join(["ts,note", *lines, lines[0]]).encode())
        expect(self.find_button("Import")).to_be_enabled()
        for label in ["CREATE statement", "COPY statement"]:
            field = self.page.get_by_label(label)
            field.fill(field.input_value().replace("proposed", "edited"))
        self.page.get_by_label("Time zone of the file").fill("Nowhere")
        expect(self.alert).to_contain_text("Nowhere")
        self.page.get_by_label("Time zone of the file").clear()
        self.click("Import")
        expect(self.alert).to_contain_text("21000")
        self.assertEqual(execute("SELECT count(*) FROM uploads.edited"), [["0"]])
        self.click("Import, and keep the last row of each key")
        expect(self.page.get_by_text("Rows that replace an earlier row: 1")).to_be_visible()
        self.assertEqual(execute("SELECT count(*) FROM uploads.edited"), [["3000"]])

    def test_empty_file_is_refused_and_upload_can_be_cancelled(self):
        self.expected_statuses = [400]
        self.choose_file("cancelled", b"")
        expect(self.alert).to_contain_text("empty")
        self.choose_file("cancelled", b"ts,v\n2024-03-01 00:00:00,1\n")
        # The upload stalls, because this handler never lets it continue.
        stalled = []
        self.page.route("**/api/import", lambda route: stalled.append(route))
        with self.page.expect_request("**/api/import"):
            self.click("Import")
        expect(self.page.get_by_role("progressbar")).to_be_visible()
        self.click("Cancel")
        expect(self.alert).to_contain_text("Cancelled")
        stalled[0].abort()
