"""The forms for queues, reservations, prices, tokens and health checks."""

from clusters import Cluster, free_address, until
from playwright.sync_api import expect
from showcase import submit


def test_a_queue_is_edited_with_a_preview_and_keeps_a_concurrent_change(tab, dev):
    borrower = submit(dev, "borrower", "-n 2 -g 8")
    tab.open("queues")
    tab.follow("New queue")
    tab.expect_status(400)
    tab.send("Save", {"Name": "lab", "GPU limit": "many"})
    tab.shows("[role=alert]", "GPU limit:")
    tab.send("Save", {"GPU limit": "16", "Maximum time": "2d"})
    submit(dev, "owner", "-g 8 --queue lab", state="queued")

    tab.page.get_by_role("row", name="lab").get_by_role("link", name="Edit").click()
    tab.shows("h1", "Queue lab")
    dev.run("queue", "set", "lab", "--weight", "5")
    tab.send("Save", {"Guaranteed GPUs": "8", "Maximum time": ""})
    tab.shows("#preview", f"preempt running job {borrower}")
    assert tab.audit() == []
    assert dev.json("queue", "show", "lab")["guarantee_gpus"] == 0
    tab.send("Confirm")
    queue = dev.json("queue", "show", "lab")
    assert (queue["guarantee_gpus"], queue["weight"], queue["limit_gpus"]) == (8, 5, 16)
    assert queue["policy"]["max_time_ms"] is None

    dev.cancel_jobs()
    tab.page.get_by_role("row", name="lab").get_by_role("button", name="Remove…").click()
    tab.shows("#preview", "remove queue lab")
    tab.send("Confirm")
    expect(tab.page.locator("#queues")).not_to_contain_text("lab")


def test_a_form_names_a_concurrent_change_before_it_overwrites_it(tab, dev):
    dev.run("buyer", "set", "raced", "--credit", "5000")
    credit = lambda: {one["tenant"]: one["credit_micros"] for one in dev.json("buyer", "list")["buyers"]}["raced"]
    tab.open("buyers/raced/edit")
    dev.run("buyer", "set", "raced", "--credit", "200", "--rpm", "7")
    tab.expect_status(409)
    tab.send("Save", {"Credit limit, in dollars": "5500"})
    tab.shows("[role=alert]", 'Credit limit, in dollars: was changed to "200.00"')
    assert credit() == 200 * 10**6
    tab.send("Save")
    tab.shows("#about", "Requests per minute7")
    assert credit() == 5500 * 10**6


def test_a_preview_can_be_confirmed_although_its_amounts_keep_changing(tab, dev):
    dev.run("buyer", "set", "spender", "--credit", "100")
    api = dev.client().api
    spend = lambda dollars: api.record_correction("spender", {"amount_micros": dollars * 10**6, "reason": "use"})
    spend(50)
    tab.open("buyers/spender/edit")
    tab.send("Save", {"Credit limit, in dollars": "10"})
    tab.shows("#preview", "who owes $50.00")
    spend(1)
    tab.send("Confirm")
    tab.shows("#about", "Credit limit$10.00")


def test_the_queues_are_a_tree_that_counts_array_tasks(tab, dev):
    for line in ("alpha", "beta", "zeta --parent alpha"):
        dev.run("queue", "set", *line.split())
    array = submit(dev, "sweep", "-g 8 --array 1-36 --queue zeta")
    tab.open("queues")
    rows = tab.page.locator("#queues tbody tr")
    expect(rows).to_contain_text(["alpha", "zeta", "beta"])
    expect(rows.nth(1).locator("[data-label=Waiting]")).to_have_text("34")
    tab.open("nodes/node1")
    tab.shows("#gpus", f"{array}_")


def test_a_reservation_names_the_jobs_on_its_nodes(tab, dev):
    job = submit(dev, "resident", "-g 8 --nodes node1")
    tab.open("new-reservation")
    tab.send("Save", {"Name": "firmware", "Nodes": "node1", "Start, in UTC": "+2h", "Duration": "4h"})
    tab.shows("#preview", f"job {job} (resident)")
    tab.send("Confirm")
    tab.shows("#reservations", "firmware")
    tab.send("Cancel…")
    tab.send("Confirm")
    assert dev.json("calendar")["reservations"] == []


def test_a_price_that_changes_after_its_preview_is_previewed_again(tab, dev):
    tab.open("prices")
    tab.follow("New GPU price")
    tab.choose("Kind", "reserved")
    tab.send("Save", {"GPU model": "H100", "Dollars per GPU-hour": "2.60", "Discounts, one on each line": "30d=12.5%"})
    tab.shows("#preview", "discounts 30d=12.5%")
    tab.send("Confirm")
    tab.page.get_by_role("row", name="reserved").get_by_role("link", name="Change").click()
    tab.send("Save", {"Dollars per GPU-hour": "27.55"})
    tab.send("Confirm", {"Dollars per GPU-hour": "$2.755"})
    tab.shows("#preview", "$2.755 per GPU-hour")
    tab.send("Confirm")
    (price,) = [one for one in dev.json("price", "list")["prices"] if one["kind"] == "reserved"]
    assert (price["gpu_hour_micros"], price["discounts"][0]["basis_points"]) == (2_755_000, 1_250)

    tab.follow("New model price")
    tab.send("Save", {"Model": "org/chat", "Input": "0.60", "Output": "2.40"})
    tab.shows("#preview", "less 50%")
    tab.send("Confirm")
    tab.open("models")
    tab.follow("org/chat")
    tab.shows("#about", "$2.40")


def test_a_token_is_created_and_revoked(tab, dev):
    tab.open("new-token")
    tab.choose("Role", "billing")
    tab.send("Create the token", {"Name": "finance"})
    assert dev.client(token=tab.copyable()).whoami()["name"] == "billing/finance"
    tab.follow("Back")
    tab.page.get_by_role("row", name="finance").get_by_role("button").click()
    tab.shows("#preview", "remove token finance")
    tab.send("Confirm")
    assert "finance" not in dev.run("token", "list")


def test_a_failing_check_links_to_its_node_and_its_fix(tab, dev):
    tab.open("new-check")
    tab.choose("On failure", "warn")
    script = '[ "$ROWEN_NODE" = node1 ] || { echo fan 3 is slow; exit 1; }'
    tab.send("Save", {"Name": "fans", "When": "start, periodic", "Command": script})
    tab.send("Confirm")
    tab.shows("#breaker", "not tripped")
    tab.follow("fans")
    tab.send("Save", {"Retries": "2"})
    tab.send("Confirm")
    tab.follow("Repair rules")
    tab.send("Save", {"Repair attempts": "5"})
    policy = dev.json("health", "get")
    assert (policy["checks"][0]["retries"], policy["repair"]["attempts"]) == (2, 5)

    tab.open("")
    problem = tab.page.locator("#problems li", has_text="node2")
    expect(problem).to_have_text("node2 fails check fans. How to fix")
    problem.get_by_role("link", name="How to fix").click()
    tab.shows(".runbook", "rowen")
    tab.page.go_back()
    tab.follow("node2")
    tab.shows("#failures", "fan 3 is slow")
    tab.shows("h1", "suspect")
    expect(tab.page.locator("#about")).not_to_contain_text("fan 3 is slow")
    tab.open("fleet?color=health")
    expect(tab.page.locator(".bar .leased")).to_have_attribute("width", "50.00%")

    tab.open("health")
    tab.send("Remove…")
    tab.send("Confirm")
    assert dev.json("health", "get")["checks"] == []


def test_opening_the_market_after_a_restore_names_the_nodes_that_it_wipes(new_tab, dev, tmp_path):
    dev.run("price", "set", "H100", "--kind", "on-demand", "--per-gpu-hour", "3")
    dev.run("cluster", "backup", tmp_path / "backup")
    restored, wiped = Cluster(tmp_path, [free_address()]), tmp_path / "wiped"
    timing = "[timing]\nnode_lease_ms = 30000\n"
    config = f'data = "data"\nlisten = "{restored.addresses[0]}"\nhand_back = "touch {wiped}"\n{timing}'
    (tmp_path / "replica0.toml").write_text(config)
    restored.run("cluster", "restore", "backup", "--config", "replica0.toml")
    try:
        restored.serve(restored.addresses[0])
        until(lambda: restored.json("market", "open", "--dry-run")["effects"])
        tab = new_tab(restored)
        tab.open("market")
        tab.send("Open the market")
        tab.shows("#preview", "wipes the buyers' data, on node")
        assert not wiped.exists()
        tab.send("Confirm")
        until(wiped.exists)
        tab.page.close()
    finally:
        restored.stop()


def test_the_overview_shows_a_power_limit(tab, dev):
    node = dev.json("fabric", "get")["nodes"][0]
    domain = f"site={node.get('site', 'default')}"
    dev.run("power", "declare", node["gpu"]["model"], "--host", "2kW", "--idle-gpu", "80W", "--busy-gpu", "700W")
    tab.open("")
    dev.run("power", "set", domain, "1.5MW")
    tab.shows("#power", "1.5 MW")
    assert tab.audit() == []
    dev.run("power", "set", domain, "none", "--ramp", "0s")
    expect(tab.page.locator("#power")).to_be_empty()


def test_a_team_is_created_changed_and_removed(tab, dev):
    tab.open("teams")
    tab.follow("New team")
    tab.send("Save", {"Name": "nlp", "Members": "ann, @speech", "Leads": "bob", "GPU-hours in total": "500/month"})
    tab.follow("nlp")
    tab.shows("#limits", "500.00 of 500.00 this month")
    tab.follow("Add or remove members")
    tab.send("Save", {"Add": "carol, dan", "Remove": "ann"})
    assert dev.json("team", "show", "nlp")["members"] == ["@speech", "bob", "carol", "dan"]
    assert tab.audit() == []
    tab.follow("Remove…")
    tab.send("Remove")
    tab.send("Confirm")
    expect(tab.page.locator("#teams")).not_to_contain_text("nlp")
    dev.run("team", "remove", "default", "--yes")


def test_the_queue_form_shows_the_warnings_of_the_command_before_it_saves(tab, dev):
    dev.run("queue", "set", "zero", "--budget", "10", "--for-user", "ann:gpus=1", "--for-user", "bob:gpus=2")
    tab.open("queues/zero/edit")
    users = "Other limits for single users, one on each line"
    tab.send("Save", {"Running jobs for each user": "0", "GPU-hours in total": "", users: "bob:gpus=3"})
    [warning] = dev.json("queue", "set", "zero", "--user-max-running", "0", "--dry-run")["warnings"]
    tab.shows(".warning", warning[1:].replace("`", ""))
    tab.shows("#preview", "discard the recorded use of a budget")
    assert dev.json("queue", "show", "zero")["limits"]["user_max_running"] is None
    tab.send("Confirm")
    assert dev.json("queue", "show", "zero")["limits"]["user_limits"] == ["bob:gpus=3"]
    dev.run("queue", "remove", "zero")


def test_a_new_grace_period_warns_that_the_old_price_stays(tab, dev):
    dev.run("price", "set", "H100", "--kind", "spot", "--per-gpu-hour", "1.39")
    tab.open("prices")
    tab.page.get_by_role("row", name="$1.39").get_by_role("link", name="Change").click()
    tab.send("Save", {"Dollars per GPU-hour": "2", "Notice for spot": "5m", "From, in UTC": "2020-01-01"})
    tab.shows(".warning >> nth=0", "$1.39 with 2m00s notice stays on sale")
    tab.shows(".warning >> nth=1", "the price applies from now on")
    tab.shows("#preview", "starting now")


def test_a_copy_does_not_declare_what_was_its_queues_default(tab, dev):
    dev.run("queue", "set", "saving", "--checkpoint-on-notice-gpus", "4")
    job = submit(dev, "small", "-g 2 --queue saving")
    tab.open(f"jobs/{job}")
    tab.shows("#about", "Saves a checkpoint")
    tab.follow("Copy")
    tab.send("Submit the copy", {"GPUs per worker": "8", "Queue": "default"})
    expect(tab.page.locator("#about")).not_to_contain_text("Saves a checkpoint")
