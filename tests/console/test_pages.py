"""Every page is accessible in both themes, and fits on a phone."""

import re

import showcase
from playwright.sync_api import expect


def audit_all(tab, cluster):
    tab.expect_status(404)
    found = {}
    for name, path in showcase.pages(cluster).items():
        assert tab.open(path) == (404 if name == "not-found" else 200), name
        found[name] = tab.audit()
    return {name: problems for name, problems in found.items() if problems}


def test_the_pages_of_an_empty_cluster(new_tab, tmp_path):
    with showcase.empty(tmp_path) as cluster:
        tab = new_tab(cluster)
        assert audit_all(tab, cluster) == {}
        tab.page.close()


def test_the_pages_of_a_busy_cluster(new_tab, busy):
    assert audit_all(new_tab(busy), busy) == {}


def test_a_buyer_sees_no_internal_terms(new_tab, busy):
    terms = re.compile(r"(?i)\dx(?:block|pod|site|nvlink|node)|@leased|filler|tenant|gang|index \d|\d ms\b|GPU-[sh]\b|rowen [a-z]+ ")
    tab = new_tab(busy)
    tab.sign_in(busy.run("token", "create", "reader", "--role", "buyer", "--tenant", "acme"))
    tab.open("leases/1")
    tab.follow("Run a job on your nodes")
    tab.send("Submit", {"Command": "true"})
    tab.shows("h1", "completed")
    found, pending = {}, ["/console/market"]
    while pending:
        link = pending.pop()
        if (path := link.split("?")[0]) not in found and not path.endswith(("/file", "/log")):
            assert tab.open(link.removeprefix("/console/")) == 200, link
            found[path] = [line for line in tab.page.locator("main").inner_text().splitlines() if terms.search(line)]
            pending += tab.page.locator("a[href^='/console/']").evaluate_all("all => all.map(a => a.getAttribute('href'))")
    assert len(found) > 20
    assert {path: lines for path, lines in found.items() if lines} == {}


def test_the_audit_finds_planted_faults(new_tab, busy):
    tab = new_tab(busy)
    tab.open("submit")
    tab.page.evaluate("""() => {
      document.querySelector("h1").style.cssText = "width: 500px; color: light-dark(#000, #222)";
      document.querySelector("main").append(document.createElement("button"));
    }""")
    assert [problem.split(":")[0].split()[-1] for problem in tab.audit()] == ["button-name", "color-contrast", "phone"]


def test_a_model_shows_its_traffic_and_gateway(new_tab, busy):
    tab = new_tab(busy)
    tab.open("models?q=acme")
    requests = tab.page.locator("#models td").filter(has=tab.page.get_by_label("Requests per minute"))
    expect(requests).not_to_have_text("0")
    tab.shows("#keys", "production")
    gateway = (busy.directory / "data/gateways/dev/address").read_text().strip()
    tab.shows(".copy", f"curl '{gateway}/v1/chat/completions'")


def test_the_chosen_theme_survives_a_reload(new_tab, busy):
    tab = new_tab(busy)
    tab.open("queues")
    tab.press("Theme")
    tab.page.reload()
    expect(tab.page.locator("html")).to_have_css("color-scheme", "dark")
