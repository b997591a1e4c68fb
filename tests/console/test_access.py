"""Signing in and out, roles, requests from other sites, and a leader change."""

import contextlib
import http.server
import os
import re
import subprocess
import threading
from pathlib import Path

import showcase
from clusters import free_address, until
from playwright.sync_api import expect
from showcase import open_market, submit

LOGIN = """
[login]
issuer = "ISSUER"
client_id = "rowen"
scopes = ["profile", "groups"]
user_claim = "preferred_username"
roles = [{ group = "lab", role = "submitter", tenant = "lab" }]
"""


def token(cluster, name, role="operator", *options):
    return cluster.run("token", "create", name, "--role", role, *options)


def test_a_token_signs_in_and_stays_valid_after_signing_out(new_tab, replicated):
    tab, secret = new_tab(replicated, replicated.leader()), token(replicated, "ann")
    tab.expect_status(403)
    tab.open("queues")
    for attempt, heading in (("wrong", "Sign in"), (secret, "Queues")):
        tab.page.get_by_label("Access token").fill(attempt)
        with tab.page.expect_navigation():
            tab.press("Sign in with the token")
        tab.shows("h1", heading)
    (cookie,) = tab.page.context.cookies()
    assert cookie["httpOnly"] and cookie["secure"]

    tab.press("Sign out")
    tab.shows("h1", "Sign in")
    tab.open("queues")
    tab.shows("h1", "Sign in")
    tab.sign_in(secret)
    # The replica closes every connection that has used a revoked token, even while a page is loading.
    tab.expected_errors.add("ERR_CONNECTION_CLOSED")
    replicated.run("token", "remove", "ann")
    tab.shows("h1", "Sign in")


def test_a_link_signs_in_only_once(new_tab, replicated):
    address, path = re.search(r"https://(\S+)/console/(\S+)", replicated.run("console")).groups()
    first, second = new_tab(replicated, address), new_tab(replicated, address)
    for tab in (first, second):
        tab.open(path)
    assert first.audit() == []
    first.press("Continue")
    first.shows("h1", "Overview")

    second.expect_status(401)
    second.press("Continue")
    expect(second.page.get_by_role("alert")).to_be_visible()
    assert second.page.context.cookies() == []

    assert "console-" in replicated.run("token", "list")
    first.press("Sign out")
    first.shows("h1", "Sign in")
    assert "console-" not in replicated.run("token", "list")


@contextlib.contextmanager
def provider():
    issuer = f"http://{free_address()}"
    command = ["node", "--input-type=module", "--eval", Path(__file__).with_name("provider.mjs").read_text()]
    env = os.environ | {"ISSUER": issuer}
    with subprocess.Popen(command, cwd=env["NODE_PACKAGES"], env=env, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert "listening\n" in process.stdout
            yield issuer
        finally:
            process.terminate()


def test_the_identity_provider_signs_in(new_tab, browser, tmp_path):
    with provider() as issuer, showcase.empty(tmp_path, LOGIN.replace("ISSUER", issuer)) as cluster:
        tab = new_tab(cluster)
        tab.open("sign-in?next=/console/jobs")
        tab.press("Sign in with your organization")
        link = tab.page.get_by_role("link", name="Open the sign-in page").get_attribute("href")
        with browser.new_context() as context:
            # The provider's pages would load a font from the internet.
            context.route(lambda url: not url.startswith(issuer), lambda route: route.abort())
            page = context.new_page()
            page.goto(link, wait_until="commit")
            page.get_by_role("button", name="Continue").click()
            page.locator("[name=login]").fill("bob")
            page.locator("[name=password]").fill("any")
            page.get_by_role("button", name="Sign-in").click()
            page.get_by_role("button", name="Continue").click()
            tab.shows("h1", "Jobs")
        tab.shows(".who", "bob")
        assert "bob" in cluster.run("token", "list")
        tab.press("Sign out")
        tab.shows("h1", "Sign in")
        assert "bob" not in cluster.run("token", "list")


@contextlib.contextmanager
def other_site(html):
    """Serves one page on another port of the same host, to which the browser's SameSite rule does not apply."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200)
            self.send_header("Content-Type", "text/html")
            self.end_headers()
            self.wfile.write(html.encode())

    host, port = free_address().split(":")
    with http.server.ThreadingHTTPServer((host, int(port)), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield f"http://{host}:{port}"
        finally:
            server.shutdown()


def test_a_form_on_another_site_is_rejected(new_tab, replicated, dev):
    signed_in = new_tab(replicated, replicated.leader())
    signed_in.sign_in(token(replicated, "target"))
    for cluster, tab in ((replicated, signed_in), (dev, new_tab(dev))):
        job = submit(cluster, "target", "--hold", state="queued")
        fields = f'<input name="job" value="{job}"><button name="action" value="cancel">Send</button>'
        with other_site(f'<form method="post" action="{tab.origin}/console/jobs">{fields}</form>') as site:
            page = tab.page.context.new_page()
            page.goto(site)
            with page.expect_response(f"{tab.origin}/console/jobs") as response:
                page.get_by_role("button").click()
        assert response.value.status == 403
        assert cluster.json("job", "show", job)["state"] == "queued"


def test_a_buyer_buys_a_lease_and_sees_only_their_own_data(new_tab, replicated):
    open_market(replicated, "acme", "rival")
    private = submit(replicated, "private-job", "--hold", state="queued")
    buyer, rival = (new_tab(replicated, replicated.leader()) for _ in range(2))
    for tenant, tab in (("acme", buyer), ("rival", rival)):
        tab.sign_in(token(replicated, tenant, "buyer", "--tenant", tenant))
    replicated.run("key", "create", "acme-key", "--tenant", "acme")

    buyer.page.get_by_role("link", name="Quote").click()
    form = buyer.page.locator("form[action='/console/leases']").first
    form.get_by_label("Lease name").fill("acme-lease")
    form.get_by_role("button", name="Buy for $25.60").click()
    buyer.shows("h1", "acme-lease active")
    (lease,) = replicated.client().leases.list()
    assert lease["tenant"] == "acme"

    for path in ("jobs", "timeline", "models", "market"):
        assert rival.open(path) == 200
        assert not re.search("acme|private-job", rival.page.content()), path
    sections = rival.page.get_by_role("navigation", name="Sections").get_by_role("link")
    expect(sections).to_have_text(["Jobs", "Timeline", "Usage", "Models", "Market", "Members"])
    assert rival.audit() == []
    rival.expect_status(403)
    rival.expect_status(404)
    for path in ("fleet", "health", "queues", "nodes/node1", "nodes/node1/drain"):
        assert rival.open(path) == 403, path
    for path in (f"leases/{lease['id']}", "invoice?buyer=acme", f"jobs/{private}", f"jobs/{private}/log"):
        assert rival.open(path) in (403, 404), path

    buyer.send("End the lease…")
    buyer.send("Confirm")
    buyer.shows("h1", "ended")


def test_tabs_keep_updating_through_a_leader_change(new_tab, replicated, tmp_path):
    gate, leader, secret = tmp_path / "gate", replicated.leader(), token(replicated, "watcher")
    script = f"echo before; until [ -e {gate} ]; do sleep 0.1; done; echo after; exec sleep 1d"
    job = submit(replicated, "survivor", "-g 1", script)
    follower = next(address for address in replicated.addresses if address != leader)
    on_follower, on_leader = new_tab(replicated, follower), new_tab(replicated, leader)
    for tab, path in ((on_follower, f"jobs/{job}"), (on_leader, "jobs")):
        tab.sign_in(secret)
        tab.open(path)
        tab.shows("#connection", "Live")
        tab.page.evaluate("window.isSameDocument = true")
    on_follower.shows("#log", "before")
    shell = new_tab(replicated, follower)
    shell.sign_in(secret)
    shell.open(f"jobs/{job}/terminal")
    shell.start_shell()
    shell.page.keyboard.type("kept=6; echo set-$kept\n")
    shell.shows("#screen", "set-6")

    on_leader.expected_errors.add("net::ERR_")
    replicated.kill(leader)
    on_leader.shows("#connection", "Reconnecting")
    until(lambda: replicated.leader() != leader)
    shell.page.keyboard.type("echo still-$kept\n")
    shell.shows("#screen", "still-6")
    gate.touch()
    expect(on_follower.page.locator("#log")).to_have_text("before after")
    replicated.run("cancel", job)
    on_follower.shows("h1", "cancelled")
    shell.shows("#status", "Closed")

    replicated.serve(leader)
    expect(on_leader.page.get_by_role("row", name="survivor")).to_contain_text("cancelled")
    assert all(tab.page.evaluate("window.isSameDocument") for tab in (on_follower, on_leader))
