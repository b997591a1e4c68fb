"""Shares the browser and one cluster of each kind. Every test fails on a browser error or a request to another host."""

import os

import clusters
import pytest
import showcase
from playwright.sync_api import expect, sync_playwright
from tabs import DESKTOP, Tab

TIMEOUT_MS = 60_000
expect.set_options(timeout=TIMEOUT_MS)


@pytest.fixture(scope="session")
def browser():
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=os.environ["CHROMIUM"])


@pytest.fixture
def new_tab(browser):
    """Returns a function that opens a tab with its own cookies."""
    tabs = []

    def create(cluster, address=None):
        # The browser does not know the cluster's certificate authority.
        context = browser.new_context(viewport=DESKTOP, ignore_https_errors=True)
        context.set_default_timeout(TIMEOUT_MS)
        tabs.append(Tab(context, f"{'https' if cluster.tls else 'http'}://{address or cluster.addresses[0]}"))
        return tabs[-1]

    yield create
    for tab in tabs:
        tab.page.context.close()
    assert [problem for tab in tabs for problem in tab.problems] == []


@pytest.fixture(scope="session")
def shared_dev(tmp_path_factory):
    with clusters.dev(tmp_path_factory.mktemp("dev")) as cluster:
        yield cluster


@pytest.fixture
def dev(shared_dev):
    yield shared_dev
    shared_dev.cancel_jobs()


@pytest.fixture
def tab(new_tab, dev):
    return new_tab(dev)


@pytest.fixture(scope="module")
def replicated(tmp_path_factory):
    with clusters.replicated(tmp_path_factory.mktemp("replicated")) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def busy(tmp_path_factory):
    with showcase.busy(tmp_path_factory.mktemp("busy")) as cluster:
        yield cluster
