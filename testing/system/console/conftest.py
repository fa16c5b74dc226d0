"""Headless Chromium, and the checks that every page must pass."""

import os
import shutil
from pathlib import Path

import pytest
from playwright.sync_api import sync_playwright

from system.harness import install

SCREENSHOTS = install.TARGET / "console/screenshots"
DESKTOP, PHONE = {"width": 1360, "height": 800}, {"width": 390, "height": 800}
# Playwright sets most of these too. The test must not depend on that.
OFFLINE = [
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-domain-reliability",
    "--disable-sync",
    "--no-pings",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
]


class Tab:
    """A page of Playwright, with the steps that the tests repeat. `problems` gets what must never happen."""

    def __init__(self, page, axe, problems):
        self.page, self.axe, self.problems, self.main = page, axe, problems, page.get_by_role("main")
        page.on("pageerror", lambda error: self.report(f"script error: {error}"))
        page.on("dialog", lambda dialog: self.report(f"dialog: {dialog.message}") or dialog.dismiss())
        page.on("console", self.note)

    def __getattr__(self, name):
        return getattr(self.page, name)

    def report(self, problem):
        self.problems.append(f"{self.page.url}: {problem}")

    def note(self, message):
        """Chromium reports violations of its security policy here. Error pages and killed nodes are expected."""
        if message.type == "error" and not message.text.startswith("Failed to load resource"):
            self.report(message.text)

    def link(self, name):
        self.main.get_by_role("link", name=name, exact=True).first.click()

    def enter(self, fields):
        for label, value in fields.items():
            self.get_by_label(label, exact=True).fill(value)

    def press(self, name, shows=None):
        self.get_by_role("button", name=name, exact=True).click()
        if shows:
            self.shows(shows)

    def shows(self, text, timeout=None):
        self.main.get_by_text(text).first.wait_for(timeout=timeout)

    def has_level(self, name, timeout=None):
        self.locator(f'[data-stream=live] [data-level="{name}"]').wait_for(timeout=timeout)

    def is_live(self):
        self.locator("[data-stream=live]").wait_for()

    def visit(self, address, name, status=200):
        assert self.goto(address).status == status
        self.inspect(name)

    def inspect(self, name):
        """Checks the present page in light and dark and on a phone, and saves a screenshot of each."""
        assert self.locator("[data-level]").count() == 1, f"{name} has no verdict"
        cluster = self.locator("#cluster").text_content().removeprefix("Cluster ")
        assert f" · {cluster} · " in self.title(), f"the title of {name} lacks the cluster"
        self.evaluate(self.axe)
        for look, scheme, size in [("dark", "dark", DESKTOP), ("phone", "light", PHONE), ("light", "light", DESKTOP)]:
            self.emulate_media(color_scheme=scheme)
            self.set_viewport_size(size)
            if (width := self.evaluate("document.documentElement.scrollWidth")) > size["width"]:
                self.report(f"{look}: the page is {width} px wide")
            if look != "phone":
                for found in self.evaluate("axe.run({ preload: false, resultTypes: ['violations'] })")["violations"]:
                    tell = self.report if found["impact"] in ["serious", "critical"] else print
                    tell(f"{name}, {look}: {found['impact']}: {found['id']} in {found['nodes'][0]['html'][:160]}")
            self.save(f"{name}-{look}")

    def save(self, name):
        # Hiding the caret would need an inline style.
        self.screenshot(path=SCREENSHOTS / f"{name}.png", full_page=True, caret="initial")


@pytest.fixture(scope="session")
def chromium():
    program = next(filter(None, map(shutil.which, ["chromium", "chromium-browser", "google-chrome"])), None)
    assert program, "Chromium is not on PATH; Debian's package is `chromium`"
    shutil.rmtree(SCREENSHOTS, ignore_errors=True)
    with sync_playwright() as playwright:
        # Chromium refuses to use its sandbox as root.
        yield playwright.chromium.launch(executable_path=program, chromium_sandbox=os.getuid() != 0, args=OFFLINE)


@pytest.fixture
def new_tab(request, chromium, cluster):
    """Opens a tab for a node. It has cookies of its own, unless it gets the `context` of another one."""
    axe = (install.npm(Path(__file__).parent / "axe") / "node_modules/axe-core/axe.js").read_text()
    tabs, problems, failures = [], [], request.session.testsfailed

    def new(node=0, context=None, **options):
        origin, permissions = f"http://{cluster.admin[node]}", ["clipboard-read", "clipboard-write"]
        context = context or chromium.new_context(base_url=origin, viewport=DESKTOP, permissions=permissions, **options)
        context.on(
            "request", lambda sent: sent.url.startswith(f"{origin}/") or problems.append(f"requested {sent.url}")
        )
        tabs.append(Tab(context.new_page(), axe, problems))
        return tabs[-1]

    yield new
    for number, tab in enumerate(tabs if request.session.testsfailed > failures else []):
        tab.save(f"failed-{request.node.name}-{number}")
    for context in chromium.contexts:
        context.close()
    assert not problems


@pytest.fixture
def page(new_tab):
    return new_tab()
