"""Drives the console at CONSOLE_URL in headless Chromium. If SCREENSHOTS names a folder, pictures are saved there."""

import atexit
import functools
import json
import os
import shutil
import unittest
from pathlib import Path

from playwright.sync_api import expect, sync_playwright

URL = os.environ["CONSOLE_URL"]
MARKUP = "<img src=x onerror=alert(1)>"
WIDE = {"width": 1280, "height": 800}
NARROW = {"width": 400, "height": 800}

expect.set_options(timeout=30_000)


@functools.cache
def launch_browser():
    # The shell has no windows or toolbars, and needs half the processor time of the whole browser.
    name = os.environ.get("CHROMIUM", "chromium-headless-shell")
    executable = shutil.which(name)
    if executable is None:
        raise FileNotFoundError(f"{name} was not found: run `scripts/setup test`, or set CHROMIUM")
    playwright = sync_playwright().start()
    atexit.register(playwright.stop)
    return playwright.chromium.launch(
        executable_path=executable,
        args=["--disable-gpu", "--disable-quic", "--disable-lcd-text", "--font-render-hinting=none"],
    )


def execute(sql):
    """Runs a script as root, outside the page, and returns its rows."""
    with launch_browser().new_context(base_url=URL) as context:
        # The credentials are "root:".
        token = context.request.post("api/login", headers={"Authorization": "Basic cm9vdDo="}).json()["token"]
        response = context.request.post("api/sql", headers={"Authorization": f"Bearer {token}"}, data={"sql": sql})
        events = [json.loads(line) for line in response.text().splitlines()]
    assert response.ok and all(event["type"] != "error" for event in events), events
    return [row for event in events if event["type"] == "rows" for row in event["rows"]]


@functools.cache
def create_sample_data():
    execute(Path(__file__).with_name("sample.sql").read_text())


class ConsoleTest(unittest.TestCase):
    """Gives each test a new page. A logged error, a policy violation or a request to another host fails the test."""

    timezone = "Europe/Paris"

    def setUp(self):
        context = launch_browser().new_context(
            viewport=WIDE, locale="en-GB", timezone_id=self.timezone, permissions=["clipboard-read", "clipboard-write"]
        )
        self.addCleanup(context.close)
        context.add_init_script("addEventListener('securitypolicyviolation', e => console.error(e.violatedDirective))")
        self.problems = []
        # Chromium logs every failed request, so a test lists the statuses that it provokes.
        self.expected_statuses = []
        self.page = context.new_page()
        self.page.on("console", lambda message: message.type == "error" and self.problems.append(message.text))
        self.page.on("pageerror", lambda error: self.problems.append(error.stack or error.message))
        self.page.on("request", lambda request: request.url.startswith(URL) or self.problems.append(request.url))
        self.editor = self.page.get_by_role("textbox", name="SQL")
        self.results = self.find_region("Results")
        self.cells = self.page.get_by_role("gridcell")
        self.alert = self.page.get_by_role("alert")

    def tearDown(self):
        expect(self.page.locator("img[onerror]")).to_have_count(0)
        expected = [f"responded with a status of {status}" for status in self.expected_statuses]
        self.assertEqual([problem for problem in self.problems if not any(text in problem for text in expected)], [])

    def log_in(self, fragment="", user="root", password=""):
        self.page.goto(URL + fragment)
        self.page.get_by_label("User").fill(user)
        self.page.get_by_label("Password").fill(password)
        self.page.keyboard.press("Enter")

    def find_region(self, name):
        return self.page.get_by_role("region", name=name)

    def find_button(self, name):
        return self.page.get_by_role("button", name=name, exact=True)

    def click(self, *names):
        for name in names:
            self.find_button(name).click()

    def open_view(self, name):
        self.page.get_by_role("link", name=name, exact=True).click()

    def press(self, *keys):
        for key in keys:
            self.page.keyboard.press(key)

    def write_sql(self, sql):
        self.editor.press("Control+a")
        self.press("Delete")
        self.page.keyboard.insert_text(sql)
        expect(self.editor).to_contain_text(sql.splitlines()[-1])

    def run_sql(self, sql):
        self.write_sql(sql)
        self.press("Control+Shift+Enter")

    def read_clipboard(self):
        return self.page.evaluate("navigator.clipboard.readText()")

    def wait_for_drawing(self):
        self.page.evaluate("async () => { for (let n = 0; n < 6; n++) await new Promise(requestAnimationFrame); }")

    def save_screenshots(self, name):
        if not (folder := os.environ.get("SCREENSHOTS")):
            return
        self.page.mouse.move(0, 0)
        for suffix, scheme, size in [("dark", "dark", WIDE), ("light", "light", WIDE), ("narrow", "light", NARROW)]:
            self.page.emulate_media(color_scheme=scheme)
            self.page.set_viewport_size(size)
            self.wait_for_drawing()
            self.page.screenshot(path=f"{folder}/{name}-{suffix}.png", caret="initial")
        self.page.set_viewport_size(WIDE)
        self.wait_for_drawing()
