"""A new buyer's path from an invitation to a token, and then keys, batches, leases and invoices."""

import base64
import csv
import json
import os
import re
import subprocess
from decimal import ROUND_HALF_UP, Decimal

import pytest
import rowen
import showcase
from clusters import until
from playwright.sync_api import expect

SSH_KEY = "ssh-ed25519 " + base64.b64encode(b"\0\0\0\x0bssh-ed25519\0\0\0\x20" + bytes(range(32))).decode()


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    with showcase.development(tmp_path_factory.mktemp("shop"), "--nodes", "2") as cluster:
        showcase.open_market(cluster)
        showcase.deploy_model(cluster, token_interval_ms=20)
        cluster.run("filler", "scale", "llama", "1")
        until(lambda: cluster.json("model", "list")["models"][0]["state"] == "ready")
        yield cluster


def buyer(new_tab, shop, name, credit="500"):
    shop.run("buyer", "set", name, "--credit", credit)
    tab = new_tab(shop)
    tab.sign_in(shop.run("token", "create", name, "--role", "buyer", "--tenant", name))
    return tab


def test_an_invited_buyer_gets_a_first_token_without_the_command_line(new_tab, shop):
    operator, guest, late = (new_tab(shop) for _ in range(3))
    operator.open("market")
    operator.follow("New buyer")
    operator.send("Save", {"Name": "newco", "Credit limit, in dollars": "100"})
    operator.send("Create an invitation")
    link = operator.copyable()
    with pytest.raises(rowen.RowenError, match="unknown"):
        shop.client(token=link.split("=")[1]).whoami()

    for tab in (guest, late):
        tab.page.goto(link)
    guest.send("Continue")
    assert shop.client(token=guest.copyable()).whoami()["tenant"] == "newco"
    assert guest.audit() == []
    late.expect_status(401)
    late.send("Continue")
    late.shows("[role=alert]", "was used")

    guest.send("Try a model")
    guest.fill("Maximum output tokens", "10")
    guest.fill("Message", "Hello")
    guest.press("Send")
    guest.shows("#status", "10 output tokens")
    assert guest.audit() == []
    tokens = int(guest.page.locator("#status").inner_text().split()[0])
    cost = (tokens * 600_000 + 10 * 2_400_000) // 10**6
    until(lambda: shop.json("invoice", "--tenant", "newco")["total_micros"] == cost)
    operator.open("earnings")
    operator.shows("#invoices", f"${cost / 10**6:.6f}".rstrip("0"))
    guest.shows(".bill", f"${cost / 10**6:.6f}"[:-1])
    guest.open("requests")
    guest.send("Show")
    guest.shows("#receipts", "completed")
    assert guest.audit() == []
    rows = csv.DictReader(guest.download(guest.page.get_by_role("button", name="Download the month")).splitlines())
    assert sum(Decimal(row["cost"]) for row in rows) * 10**6 == cost
    guest.send("Show")
    guest.shows("#receipts", "trial-")


def test_a_key_has_a_budget_streams_and_shows_its_use(new_tab, shop):
    tab = buyer(new_tab, shop, "chatty")
    tab.open("models")
    tab.follow("New key")
    tab.send("Create a key", {"Key name": "app", "Budget, in dollars": "5/day", "Expires": "30d"})
    tab.follow("Open the playground")
    tab.fill("Maximum output tokens", "4000")
    tab.fill("Message", "Hello")
    tab.press("Send")
    expect(tab.page.locator(".assistant")).not_to_be_empty()
    tab.press("Stop")
    tab.shows("#status", "Stopped")

    tab.open("models")
    tab.follow("app")
    expect(tab.page.get_by_role("img", name="Cost").locator("rect")).to_have_count(1)
    tab.shows("#about", "of $5.00 today")
    tab.follow("Edit")
    tab.send("Save", {"Budget, in dollars": ""})
    key = shop.json("key", "show", "app", "--tenant", "chatty")
    assert key["budget"] is None and key["expires_unix_ms"] and 0 < key["used"]["output_tokens"] < 4000
    tab.send("Revoke…")
    tab.send("Confirm")
    expect(tab.page.locator("#keys tbody")).to_have_text(re.compile(r"app.*revoked.*\$0\.0"))
    tab.send("Sign out")
    assert tab.page.evaluate("sessionStorage.getItem('key')") is None


def test_the_playground_sends_a_system_prompt_and_its_code_repeats_the_request(new_tab, shop):
    tab = buyer(new_tab, shop, "coder")
    tab.open("playground")
    tab.send("Create a $1 trial key")
    tab.fill("System prompt", "It's $(false) \"quoted\"\nand long. " * 9)
    tab.fill("Maximum output tokens", "3")
    tab.page.get_by_label("Temperature").fill("0")
    tab.fill("Message", "Hello")
    tab.page.keyboard.press("Control+Enter")
    tab.shows(".bill", "3 output tokens")
    key, curl, python = tab.page.locator(".copy code").all_text_contents()
    env = {"PATH": os.environ["PATH"], "OPENAI_API_KEY": key}
    usage = json.loads(subprocess.check_output(["sh", "-c", curl], env=env))["usage"]
    assert usage["prompt_tokens"] > 40 and key not in curl + python and "temperature=0," in python
    tab.shows(".bill", f" {usage['prompt_tokens']} input")
    compile(python, "request.py", "exec")


def test_a_batch_is_uploaded_and_its_answers_are_downloaded(new_tab, shop, tmp_path):
    tab, file = buyer(new_tab, shop, "bulk"), tmp_path / "requests.jsonl"
    key = shop.run("key", "create", "bulk", "--tenant", "bulk")
    file.write_text(showcase.batch_lines(3), encoding="utf-16", newline="\r\n")
    tab.open("batches")
    tab.page.get_by_label("API key").fill(key)
    tab.page.locator("#upload").set_input_files(file)
    expect(tab.page.locator("[name=requests]")).to_have_value(showcase.batch_lines(3))
    tab.send("Start the batch")
    answers = tab.download(tab.page.get_by_role("button", name="Answers"))
    assert sorted(json.loads(line)["custom_id"] for line in answers.splitlines()) == ["r0", "r1", "r2"]

    tab.page.get_by_label("API key").fill(key)
    tab.send("Start the batch", {"Requests in OpenAI's batch format, one on each line": showcase.batch_lines(3, 4000)})
    tab.open("models")
    tab.send("Revoke…")
    tab.shows("#preview", re.compile("revoke key bulk.*stop batch batch_"))
    tab.send("Confirm")


def test_a_lease_is_retried_extended_given_a_key_and_invoiced(new_tab, shop):
    tab = buyer(new_tab, shop, "renter", credit="10")
    tab.shows("#offers", re.compile("Memory per GPU.*80 GiB.*Site"))
    tab.follow("Quote")
    tab.expect_status(409)
    tab.send("Buy for $25.60")
    tab.shows("[role=alert]", "credit")
    shop.run("buyer", "set", "renter", "--credit", "500", "--address", "1 Main St")
    tab.send("Buy for $25.60")
    tab.open("leases/1")
    tab.shows("h1", "active")
    expect(tab.page.locator("#about")).not_to_contain_text("notice")

    tab.shows("#nodes", "add an SSH key")
    tab.follow("SSH keys")
    tab.send("Save", {"Public keys to add, one on each line": f"# The team\n{SSH_KEY} ann@laptop\n"})
    tab.shows("#about", shop.json("lease", "show", "1")["ssh_key_fingerprints"][0])
    tab.follow("Extend")
    tab.send("Show the price", {"Time to add": "2h"})
    tab.shows("#preview", "add 2h to the lease for $51.20")
    tab.send("Confirm")
    tab.open("leases/1")
    tab.shows("#about", "$76.80")

    tab.send("End the lease…")
    tab.shows("#preview", "end on-demand lease 1 of renter")
    tab.send("Confirm")
    tab.shows("h1", "ended")
    total = Decimal(shop.json("invoice", "--tenant", "renter")["total_micros"]) / 10**6
    billed = Decimal(re.search(r"Billed\$([\d.]+)", tab.page.locator("#about").text_content())[1])
    assert billed == total.quantize(Decimal(10) ** min(total.adjusted() - 1, -2), ROUND_HALF_UP)
    tab.follow("This month")
    assert "1 Main St" in tab.download(tab.page.get_by_role("link", name="Download"))
    rows = csv.DictReader(tab.download(tab.page.get_by_role("link", name="FOCUS 1.2")).splitlines())
    assert sum(Decimal(row["BilledCost"]) for row in rows) == total > 0


def test_the_earnings_count_a_start_that_waited_for_a_filler(new_tab, shop):
    until(lambda: not any(node["lease"] for node in shop.json("node", "list")["nodes"]))
    tab = new_tab(shop)
    tab.open("earnings")
    waits = tab.page.locator("#lost [data-label=Times]").first
    expect(waits).to_have_text("0")
    showcase.submit(shop, "everything", "-n 2 -g 8")
    expect(waits).to_have_text("1")


def test_a_buyer_who_is_invited_again_is_the_same_user(new_tab, shop):
    shop.json("buyer", "set", "again", "--credit", "1")
    first, second = new_tab(shop), new_tab(shop)
    for tab in (first, second):
        tab.page.goto(tab.origin + shop.client().api.invite_buyer("again")["path"])
        tab.send("Continue")
    assert [shop.client(token=tab.copyable()).whoami()["user"] for tab in (first, second)] == ["again"] * 2
    second.page.reload()
    second.shows("h1", "Market")


def test_an_administrator_adds_a_teammate_replaces_a_token_and_removes_the_teammate(new_tab, shop):
    shop.run("buyer", "set", "crew", "--credit", "0")
    shop.run("market", "set", "--seller", "Big <GPU> Co")
    ann, bob = new_tab(shop), new_tab(shop)
    ann.page.goto(shop.run("member", "invite", "ann", "--admin", "--tenant", "crew"))
    ann.shows("#invitation", "from Big <GPU> Co, on the account of crew, as ann (administrator)")
    ann.send("Continue")
    first = ann.copyable()
    ann.follow("Your members")
    ann.follow("Invite a member")
    ann.send("Create the invitation", {"Name": "bob"})
    link = ann.copyable()
    bob.page.goto(link)
    bob.send("Continue")
    token = bob.copyable()
    bob.page.goto(link)
    bob.shows("[role=alert]", "was used")

    ann.follow("Back")
    assert ann.audit() == []
    shop.client(token=token).api.create_key({"name": "bobs"})
    ann.open("members/crew/bob/remove")
    ann.send("Remove")
    ann.shows("#preview", re.compile("member bob.*revoke key bobs"))
    ann.send("Confirm")

    # The server soon closes the connections that carried the old token. If the next page reuses one, it reloads.
    ann.expected_errors.add("ERR_INCOMPLETE_CHUNKED_ENCODING")
    ann.open("members/crew/ann/rotate")
    ann.send("Replace the token")
    assert shop.client(token=ann.copyable()).whoami()["user"] == "ann"
    ann.follow("Back")
    ann.shows(".who", "ann")
    for revoked in (first, token):
        with pytest.raises(rowen.RowenError, match="unknown"):
            shop.client(token=revoked).whoami()


def test_a_prepaid_buyer_sees_that_its_credit_is_low(new_tab, shop):
    operator, tab = new_tab(shop), buyer(new_tab, shop, "prepaid", credit="0")
    for _ in range(2):
        operator.open("buyers/prepaid/adjust")
        operator.send("Save", {"Amount, in dollars": "20", "Reference of the payment": "wire-7"})
        operator.send("Confirm")
    operator.shows(".notice", "already recorded")
    shop.run("buyer", "correct", "prepaid", "19", "--reason", "setup")
    tab.shows("#low-credit", "$1.00 of credit left")


def test_a_correction_rejects_a_reference_and_payments_are_listed(new_tab, shop):
    shop.run("buyer", "set", "exact", "--credit", "5")
    shop.run("buyer", "paid", "exact", "3", "--reference", "wire-1")
    tab = new_tab(shop)
    tab.open("buyers/exact/adjust")
    tab.choose("Kind", "correction")
    tab.expect_status(400)
    tab.send("Save", {"Amount, in dollars": "-2", "Reason": "outage", "Reference of the payment": "c-1"})
    tab.shows("[role=alert]", "only a payment has references")
    tab.open("invoice?buyer=exact")
    tab.shows("[aria-label=Payments]", "wire-1")


def test_a_suspended_buyer_is_told_why(new_tab, shop):
    operator, tab = new_tab(shop), buyer(new_tab, shop, "late")
    tab.expected_errors.add("ERR_INCOMPLETE_CHUNKED_ENCODING")
    tab.open("submit")
    operator.open("buyers/late")
    operator.follow("Suspend, resume or close")
    operator.choose("Status", "suspended")
    operator.send("Save")
    operator.shows("#preview", "lock out the keys")
    operator.send("Confirm")
    operator.shows("h1", "suspended")
    tab.expect_status(401)
    tab.send("Submit", {"Command": "true"})
    tab.shows("[role=alert]", "account is suspended")
    tab.open("market")
    tab.shows("#ended", "account is suspended")

    operator.follow("Suspend, resume or close")
    operator.choose("Status", "active")
    operator.send("Save")
    tab.open("market")
    tab.shows("h1", "Market")


def test_an_alias_is_shown_has_no_price_of_its_own_and_names_the_keys_that_it_strands(new_tab, shop):
    model = shop.json("model", "list")["models"][0]["name"]
    operator, tab = new_tab(shop), buyer(new_tab, shop, "named")
    operator.open("models/alias")
    operator.send("Save", {"Alias": "chat", "Model": model})
    operator.send("Confirm")
    operator.open("prices/model")
    operator.send("Save", {"Model": "chat", "Input": "7.77", "Output": "7.77"})
    operator.shows(".warning", "is an alias")
    operator.send("Confirm")
    tab.open("prices")
    expect(tab.page.locator("#model-prices")).not_to_contain_text("7.77")
    tab.open("model?name=chat")
    tab.shows("h1", model)
    tab.open("new-key")
    tab.send("Create a key", {"Key name": "front", "Models": "chat"})
    tab.shows("main", '"model":"chat"')

    operator.open("models/alias")
    operator.send("Save", {"Alias": "chat"})
    operator.shows(".warning", "can no longer call chat: front")
    shop.run("model", "price", "chat", "--withdraw")
    operator.send("Confirm")


def test_the_price_form_asks_again_if_the_price_has_changed_meanwhile(new_tab, shop):
    operator = new_tab(shop)
    shop.run("model", "price", "edited", "--input", "1", "--output", "2")
    operator.open("prices/model")
    operator.send("Save", {"Model": "edited", "Input": "3", "Output": "4"})
    operator.shows("main", "replace the current price of $1.00 per million input")
    shop.run("model", "price", "edited", "--input", "5", "--output", "6")
    operator.send("Confirm")
    operator.shows("main", "replace the current price of $5.00 per million input")
    shop.run("model", "price", "edited", "--withdraw")


def test_the_job_form_names_the_hourly_price(new_tab, shop):
    tab = buyer(new_tab, shop, "hourly")
    tab.open("submit")
    expect(tab.page.locator("#price")).to_have_count(0)
    shop.run("queue", "set", "metered")
    shop.run("market", "set", "--queue", "metered")
    tab.open("submit")
    tab.shows("#price", "metered are billed at the on-demand price: $3.20 per GPU-hour")
    assert tab.audit() == []


def test_an_operator_opens_the_market_and_a_failed_lease_earns_nothing(new_tab, shop):
    shop.cancel_jobs()
    shop.run("market", "close")
    operator = new_tab(shop)
    operator.open("market")
    assert operator.audit() == []
    operator.send("Open the market")
    expect(operator.page.locator("#closed")).to_have_count(0)

    tab = buyer(new_tab, shop, "unlucky")
    tab.open("quote?gpus=16&duration=1h&kind=on-demand")
    tab.send("Buy for $51.20")
    operator.open("")
    operator.shows("#revenue", "per hour$51.20")
    shop.client().api.report_faults({"state": "down", "parts": ["gpu:node1/7"]})
    operator.shows("#revenue", "per hour$25.60")
