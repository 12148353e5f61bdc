"""Tests logins, and the views of a user with few privileges."""

from harness import URL, ConsoleTest, create_sample_data, execute
from playwright.sync_api import expect


class LoginTest(ConsoleTest):
    def test_invalid_token_leads_to_login_and_keeps_the_tabs(self):
        self.expected_statuses = [401]
        self.page.goto(URL)
        expect(self.page.get_by_label("Password")).to_be_focused()
        self.save_screenshots("login")
        self.click("Log in")
        self.write_sql("SELECT 'unfinished'")
        self.page.evaluate("""sessionStorage.setItem('marigraph.login', '{"user": "root", "token": "old"}')""")
        self.press("Control+Enter")
        expect(self.page.get_by_text("Your login has expired")).to_be_visible()
        self.click("Log in")
        expect(self.editor).to_have_text("SELECT 'unfinished'")

    def test_restricted_user_is_told_which_privilege_is_missing(self):
        self.expected_statuses = [401]
        create_sample_data()
        execute("CREATE USER guest PASSWORD 'marée:haute'; GRANT SELECT ON coast.stations TO guest")
        self.log_in(user="guest", password="wrong")
        expect(self.alert).to_contain_text("28P01")
        self.log_in(user="guest", password="marée:haute")
        expect(self.find_button("stations")).to_be_visible()
        expect(self.find_button("tides")).to_be_hidden()
        self.run_sql("SELECT * FROM tides")
        expect(self.alert).to_contain_text("permission denied")
        for view in ["Cluster", "Recovery"]:
            expect(self.page.get_by_role("link", name=view)).to_have_count(0)
            self.page.evaluate(f"location.hash = '{view.lower()}'")
            expect(self.page).to_have_title(f"{view} · Marigraph")
            expect(self.alert.first).to_contain_text("GRANT pg_monitor")
        self.save_screenshots("denied")
