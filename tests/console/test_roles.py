"""Who may use each page, form and terminal of a follower."""

import contextlib
import http.client
import json
import re
import ssl
from pathlib import Path

import pytest
from clusters import until

SOURCE = Path(__file__).resolve().parents[2] / "services/console/src"
ROLES = ("viewer", "submitter", "auditor", "billing", "buyer", "operator", "admin")
# The roles besides operators, written independently of the console's table. `<` marks a page, `>` an action, and a
# path without a mark is a form, which is both. A buyer's `admin` may also do everything that `buyer` may.
POLICY = {
    "viewer submitter auditor billing buyer": "< <timeline <models <usage <usage/file",
    "viewer submitter auditor billing": "<runbooks/* <queues <reservations <teams <teams/*",
    "submitter": "teams/*/members >teams/*/use",
    "viewer submitter auditor": "<fleet <health <nodes <nodes/* <nodes/*/drain <fillers/*",
    "viewer submitter auditor buyer": "<jobs <jobs/* <jobs/*/log <jobs/*/search <idle",
    "submitter buyer": "submit >jobs >jobs/*/again jobs/*/terminal jobs/*/edit jobs/*/copy",
    "auditor billing buyer": "<market <prices <leases/* <invoice <invoice/file <buyers/* <model <members <members/*",
    "submitter auditor billing buyer": "<keys/* <batches",
    "admin": "members/*/invite members/*/*/role members/*/*/remove members/*/*/rotate",
    "auditor billing": "<earnings",
    "auditor": "<activity",
    "buyer": """<quote >leases leases/*/end leases/*/extend leases/*/keys new-key >keys keys/*/edit keys/*/revoke
        playground >playground/key >batches >batches/file >batches/*/cancel members/*/privacy requests""",
    "": """new-queue queues/*/edit queues/*/remove new-reservation reservations/*/cancel new-check checks/*/edit
        checks/*/remove health/rules health/reset prices/gpu prices/model new-buyer buyers/*/edit buyers/*/adjust
        >buyers/*/invite <tokens new-token tokens/*/revoke fillers/*/scale >nodes/*/* >keys/*/confirm market/open
        models/alias buyers/*/status new-join-token new-team teams/*/edit teams/*/remove""",
}
RULES = [(rule, roles.split()) for roles, rules in POLICY.items() for rule in rules.split()]


@pytest.fixture(scope="module")
def ask(replicated):
    """Returns a function that sends one request as a role, or as `other`, who is a second submitter."""
    follower = next(address for address in replicated.addresses if address != replicated.leader())
    replicated.run("buyer", "set", "acme", "--credit", "1")
    owners = {"buyer": {"tenant": "acme"}, "submitter": {"user": "ann"}, "other": {"role": "submitter", "user": "bob"}}
    api = replicated.client().api
    named = [one for one in (*ROLES, "other") if one != "admin"]
    tokens = {one: api.create_token({"name": one, "role": one, **owners.get(one, {})}) for one in named}
    api.invite_member({"name": "boss", "admin": True}, tenant="acme")
    tokens["admin"] = api.rotate_member_token("boss", tenant="acme")

    def send(role, method, path, form=""):
        connection = http.client.HTTPSConnection(follower, context=ssl._create_unverified_context(), timeout=60)
        cookie = {"Cookie": f"rowen_console={tokens[role]['token']}"} if role else {}
        headers = {"Sec-Fetch-Site": "same-origin", "Connection": "close", **cookie}
        connection.request(method, f"/console/{path}", form, headers)
        return connection.getresponse()

    until(lambda: send("other", "GET", "jobs").status == 200)
    send.tokens = tokens
    return send


def test_the_policy_lists_every_route():
    arms = re.findall(r"^ +\[(.*?)\].* =>", (SOURCE / "pages.rs").read_text(), re.MULTILINE)
    routes = {"/".join(part.strip('"') if '"' in part else "*" for part in arm.split(", ") if part) for arm in arms}
    assert routes == {rule.lstrip("<>") for rule, _ in RULES}


@pytest.mark.parametrize("role", [*ROLES, None])
def test_the_role_matrix(ask, role):
    for rule, allowed in RULES:
        path = rule.lstrip("<>").replace("members/*", "members/acme").replace("*/*", "*/cordon").replace("*", "999")
        for method in {"<": ["GET"], ">": ["POST"]}.get(rule[0], ["GET", "POST"]):
            with ask(role, method, path) as response:
                if role is None:
                    assert response.headers["Location"].startswith("/console/sign-in"), (method, path)
                else:
                    roles = {role, "buyer"} if role == "admin" else {role}
                    assert (response.status != 403) == bool(roles & {*allowed, "operator"}), (method, path)
                    assert response.status < 500, (method, path)


def test_signing_out_ends_the_terminal_of_that_browser_only(ask, replicated):
    def sign_in():
        token = ask.tokens["submitter"]["token"]
        return re.search("=([^;]+)", ask(None, "POST", "sign-in", f"with=token&token={token}").headers["Set-Cookie"])[1]

    ask.tokens |= {"first": {"token": sign_in()}, "second": {"token": sign_in()}}
    page = ask("first", "POST", "submit", "action=submit&command=sleep+1d").headers["Location"][len("/console/") :]
    until(lambda: b">Terminal<" in ask("submitter", "GET", page).read())
    with ask("first", "POST", f"{page}/terminal") as screens:
        screens.readline()
        ask("first", "POST", "sign-out")
        with contextlib.suppress(http.client.IncompleteRead):
            screens.read()
    until(lambda: ask("first", "GET", "jobs").status == 303)
    assert [ask(role, "GET", "jobs").status for role in ("second", "submitter")] == [200, 200]
    replicated.run("cancel", page.removeprefix("jobs/"))


def test_only_the_owner_sees_a_jobs_buttons_and_uses_its_terminal(ask, replicated):
    page = ask("submitter", "POST", "submit", "action=submit&command=sleep+1d&env=A=hunter2").headers["Location"]
    page = page.removeprefix("/console/")
    until(lambda: b">Terminal<" in ask("submitter", "GET", page).read())
    assert not re.search(b">(Terminal|Cancel|Requeue|Edit|Copy)<|hunter2", ask("other", "GET", page).read())
    for role, status in (("other", 403), ("viewer", 403), ("buyer", 404)):
        assert ask(role, "GET", f"{page}/log").status == status, role
        assert [ask(role, method, f"{page}/terminal").status for method in ("GET", "POST")] == [status] * 2, role

    with ask("submitter", "POST", f"{page}/terminal") as screens:
        terminal = f"terminals/{json.loads(screens.readline())['id']}"
        allowed = [role for role in (*ROLES, "other", None) if ask(role, "POST", terminal, "keys=+").status == 200]
        assert allowed == ["submitter"]
        until(lambda: re.search("submitter/submitter.*console", replicated.run("audit", "export")))

    replicated.run("cancel", page.removeprefix("jobs/"))
    until(lambda: b">Run again<" in ask("submitter", "GET", page).read())
    assert b">Run again<" not in ask("other", "GET", page).read()
    assert [role for role in (*ROLES, "other") if b"hunter2" in ask(role, "GET", page).read()] == ["submitter"]
    for role, status in (("other", 403), ("operator", 403), ("buyer", 404)):
        assert [ask(role, method, f"{page}/copy").status for method in ("GET", "POST")] == [status] * 2, role
