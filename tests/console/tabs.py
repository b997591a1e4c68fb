"""A browser tab on one cluster's console, which records errors and requests to other hosts."""

import os
from pathlib import Path

from playwright.sync_api import expect

AXE = (Path(os.environ["NODE_PACKAGES"]) / "node_modules/axe-core/axe.min.js").read_text()
DESKTOP, PHONE = {"width": 1280, "height": 800}, {"width": 360, "height": 740}
VIOLATIONS = """async (options) => (await axe.run({ resultTypes: ["violations"], ...options })).violations
  .filter((rule) => ["serious", "critical"].includes(rule.impact))
  .map((rule) => `${rule.id}: ${rule.nodes.slice(0, 3).map((node) => node.html)}`)"""
CUT_TABLES = """[...document.querySelectorAll(".scroll:has(table)")]
  .filter((area) => area.scrollWidth > area.clientWidth).map((area) => `${area.ariaLabel} is cut off`)"""
SQUEEZED_CELLS = """[...document.querySelectorAll("td")]
  .filter((cell) => cell.clientWidth < 20 && cell.clientHeight > 60).map((cell) => `${cell.dataset.label} is squeezed`)"""


class Tab:
    def __init__(self, context, origin):
        self.origin, self.page, self.problems, self.expected_errors = origin, context.new_page(), [], set()
        self.page.on("console", self._on_message)
        self.page.on("pageerror", lambda error: self.problems.append(str(error)))
        self.page.on("request", self._on_request)
        self.page.on("dialog", self._on_dialog)
        self.confirms = True

    def _on_message(self, message):
        if message.type == "error" and not any(text in message.text for text in self.expected_errors):
            self.problems.append(f"{self.page.url}: {message.text}")

    def _on_request(self, request):
        if not request.url.startswith(f"{self.origin}/"):
            self.problems.append(f"request to {request.url}")

    def _on_dialog(self, dialog):
        if dialog.type != "confirm":
            self.problems.append(f"unexpected {dialog.type}: {dialog.message}")
        dialog.accept() if self.confirms else dialog.dismiss()

    def expect_status(self, status):
        """Allows the error that Chromium logs for each response with this status."""
        self.expected_errors.add(f"responded with a status of {status}")

    def open(self, path):
        """Opens a path below /console/, and returns the response's status."""
        return self.page.goto(f"{self.origin}/console/{path}").status

    def press(self, name):
        self.page.get_by_role("button", name=name, exact=True).click()

    def fill(self, label, text):
        self.page.get_by_role("textbox", name=label, exact=True).fill(text)

    def follow(self, name):
        self.page.get_by_role("link", name=name, exact=True).click()

    def choose(self, label, option):
        self.page.get_by_role("combobox", name=label, exact=True).select_option(option)

    def send(self, button, fields=None):
        """Fills in a form, sends it, and waits for the next page."""
        for label, text in (fields or {}).items():
            self.fill(label, text)
        with self.page.expect_navigation():
            self.press(button)

    def download(self, control):
        with self.page.expect_download() as download:
            control.click()
        return download.value.path().read_text()

    def copyable(self):
        return self.page.locator(".copy code").first.inner_text()

    def start_shell(self):
        self.press("Start a shell")
        self.shows("#status", "Connected")

    def shows(self, selector, text):
        expect(self.page.locator(selector)).to_contain_text(text)

    def sign_in(self, token):
        self.open("sign-in")
        self.page.get_by_label("Access token").fill(token)
        self.press("Sign in with the token")
        self.shows(".account", "Sign out")

    def audit(self):
        """Returns the page's accessibility violations in both themes, and its overflow at phone width."""
        self.page.wait_for_load_state()
        self.page.evaluate(AXE)
        found = self.page.evaluate(VIOLATIONS, {})
        # The themes differ only in their colors.
        self.page.emulate_media(color_scheme="dark")
        found += self.page.evaluate(VIOLATIONS, {"runOnly": ["color-contrast", "link-in-text-block"]})
        self.page.emulate_media(color_scheme="light")
        self.page.set_viewport_size(PHONE)
        if excess := self.page.evaluate("document.documentElement.scrollWidth - document.documentElement.clientWidth"):
            found.append(f"{excess} pixels wider than a phone")
        found += self.page.evaluate(CUT_TABLES) + self.page.evaluate(SQUEEZED_CELLS)
        self.page.set_viewport_size(DESKTOP)
        return found
