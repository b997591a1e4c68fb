"""Markup in user-supplied text stays text, in a new page and in its updates."""

import json
import re
from urllib.parse import quote_plus

import pytest
from clusters import FABRIC, until
from playwright.sync_api import expect
from showcase import open_market, submit

# This closes an attribute, a text area and a title, and then opens an element that no page uses.
MARKUP = '"></textarea></title><u>x</u>&lt;'


def stays_text(tab, *selectors):
    for selector in selectors:
        tab.shows(selector, MARKUP)
    expect(tab.page.locator("u")).to_have_count(0)


def test_commands_logs_and_step_names(tab, dev):
    job = submit(dev, "markup", "-g 1", f"echo '{MARKUP}'; echo '{MARKUP}' >&2; exec sleep 1d")
    tab.open(f"jobs/{job}")
    dev.run("step", "--job", job, "--name", MARKUP, "--no-stdin", "--", "true")
    stays_text(tab, "#about", "#log", "#errors", "#steps")
    tab.open(f"jobs/{job}/search?q={quote_plus(MARKUP)}")
    stays_text(tab, "#matches")
    tab.open(f"jobs/{job}/terminal")
    tab.start_shell()
    tab.page.keyboard.type(f"echo '{MARKUP}'\n")
    stays_text(tab, "#screen")
    whole = tab.page.request.get(f"{tab.origin}/console/jobs/{job}/log")
    assert MARKUP in whole.text()
    assert whole.headers["content-type"].startswith("text/plain")
    assert whole.headers["x-content-type-options"] == "nosniff"


def test_drain_and_fault_reasons(tab, dev):
    node = dev.json("job", "show", submit(dev, "anywhere", "-g 1"))["nodes"][0]
    tab.open(f"nodes/{node}")
    dev.run("node", "drain", node, "--reason", MARKUP)
    dev.run("fabric", "health", "set", "down", f"gpu:{node}/7", "--reason", MARKUP)
    stays_text(tab, "#about", "#faults")
    tab.page.reload()
    stays_text(tab, "#about", "#faults")
    dev.run("fabric", "health", "set", "up", f"gpu:{node}/7", "--mended")
    dev.run("node", "undrain", node)


def test_lease_names_and_the_seller(tab, dev):
    open_market(dev, "acme")
    dev.run("market", "set", "--seller", MARKUP)
    leases = dev.client().leases
    quote = until(lambda: leases.quote(gpus=8, duration="1h")["quote"])
    lease = leases.buy(quote, tenant="acme", name=MARKUP)["id"]
    for path in (f"leases/{lease}", "market", "timeline", "invoice?buyer=acme"):
        tab.open(path)
        stays_text(tab, "main")
    leases.end(lease)


def test_a_rejected_purchase_keeps_its_form(tab, dev):
    open_market(dev, "acme")
    tab.expect_status(400)
    tab.open("quote?gpus=8")
    form = tab.page.locator("form[action='/console/leases']").first
    entered = {"name": MARKUP, "tenant": "acme", "keys": MARKUP}
    for field, text in entered.items():
        form.locator(f"[name={field}]").fill(text)
    form.get_by_role("button").click()
    tab.shows("h1", "The purchase failed")
    assert {field: form.locator(f"[name={field}]").input_value() for field in entered} == entered
    stays_text(tab)
    assert tab.audit() == []

    form.locator("[name=keys]").clear()
    form.get_by_role("button").click()
    tab.shows("h1", re.compile("Bought lease|Lease"))
    leases = dev.client().leases
    (lease,) = [lease for lease in leases.list() if lease["state"] in ("planned", "preparing", "active")]
    leases.end(lease["id"])


def test_key_names_cannot_contain_markup(tab, dev):
    open_market(dev, "acme")
    tab.expect_status(400)
    for name, selector, text in ((MARKUP, "[role=alert]", "name"), ("plain", "h1", "Key plain")):
        tab.open("new-key")
        tab.fill("Key name", name)
        tab.fill("Buyer", "acme")
        tab.press("Create a key")
        tab.shows(selector, text)
        stays_text(tab)
    assert tab.audit() == []
    assert "plain" in dev.run("key", "list")


@pytest.mark.parametrize(
    ("path", "fields"),
    [("jobs", "q user queue tenant"), ("quote", "model start"), ("sign-in", "next code"), ("usage", "by user"), ("activity", "q")],
)
def test_search_terms_and_other_parameters(tab, path, fields):
    tab.open(f"{path}?" + "&".join(f"{field}={quote_plus(MARKUP)}" for field in fields.split()))
    assert tab.page.locator(f"[name={fields.split()[-1]}]").first.input_value() == MARKUP
    stays_text(tab)


def test_a_rejected_job_keeps_its_name_and_command(tab):
    tab.expect_status(400)
    tab.open("submit")
    tab.fill("Name", MARKUP)
    tab.fill("Command", MARKUP)
    tab.fill("Workers", MARKUP)
    tab.press("Submit")
    tab.shows("[role=alert]", "workers")
    for field in ("name", "command"):
        expect(tab.page.locator(f"[name={field}]")).to_have_value(MARKUP)
    stays_text(tab)


@pytest.mark.parametrize("name", ["lab", "rack1", "leaf1", "spine1", "node1"])
def test_fabric_names_cannot_contain_markup(dev, name):
    (dev.directory / "markup.yaml").write_text(FABRIC.replace(name, json.dumps("<u>")))
    with pytest.raises(AssertionError, match="<u>"):
        dev.run("fabric", "check", "markup.yaml")
