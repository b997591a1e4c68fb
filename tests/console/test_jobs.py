"""Submitting, watching and canceling jobs, and draining a node."""

import re

from clusters import until
from playwright.sync_api import expect
from showcase import submit


def state(cluster, job):
    return cluster.json("job", "show", job)["state"]


def test_a_job_is_previewed_submitted_followed_and_canceled(tab, dev, tmp_path):
    gate = tmp_path / "gate"
    tab.open("submit")
    tab.fill("Name", "train")
    tab.fill("Command", f"echo first; until [ -e {gate} ]; do sleep 0.1; done; echo second; exec sleep 1d")
    tab.press("Dry run")
    tab.shows("#plan", "would start now")
    assert dev.client().jobs() == []
    assert tab.audit() == []

    tab.press("Submit")
    log = tab.page.locator("#log")
    expect(log).to_have_text("first")
    gate.touch()
    expect(log).to_have_text("first second")
    tab.shows("h1", "running")

    (job,) = dev.client().jobs()
    tab.send("Cancel")
    tab.shows("#preview", re.compile("1 job of .* Lost work.*GPU-hours"))
    assert state(dev, job["id"]) == "running"
    tab.send("Confirm")
    tab.shows("h1", "cancelled")
    assert state(dev, job["id"]) == "cancelled"


def test_an_invalid_form_keeps_its_input(tab, dev):
    tab.expect_status(400)
    tab.open("submit")
    tab.fill("Workers", "many")
    tab.fill("Command", "true")
    tab.press("Submit")
    tab.shows("[role=alert]", "workers")
    expect(tab.page.locator("[name=command]")).to_have_value("true")
    assert dev.client().jobs() == []
    assert tab.audit() == []


def test_a_waiting_job_shows_its_reason_until_it_starts(tab, dev):
    first = submit(dev, "first", "-n 2 -g 8")
    second = submit(dev, "second", "-g 8", state="queued")
    reason = until(lambda: dev.json("job", "show", second)["reason"])
    tab.open("jobs?state=queued")
    tab.shows("#jobs", reason)
    tab.page.get_by_role("link", name=f"{second} second").click()
    tab.shows("#reason", reason[1:])
    dev.run("cancel", first)
    tab.shows("h1", "running")
    expect(tab.page.locator("#reason")).to_have_count(0)


def test_a_selection_survives_updates_and_is_canceled_in_bulk(tab, dev):
    jobs = [submit(dev, f"bulk-{number}", "--hold", state="queued") for number in range(3)]
    tab.open("jobs?q=bulk")
    expect(tab.page.get_by_role("button", name="Cancel")).to_be_disabled()
    for job in jobs[:2]:
        tab.page.get_by_label(f"Select job {job}", exact=True).check()
    jobs.append(submit(dev, "bulk-late", "--hold", state="queued"))
    other = submit(dev, "other", "--hold", state="queued")
    tab.shows("#jobs", "bulk-late")
    tab.send("Cancel")
    tab.send("Confirm")
    tab.shows("h1", "Canceled 2 jobs")
    tab.follow("Back")
    assert [state(dev, job) for job in jobs] == ["cancelled", "cancelled", "queued", "queued"]

    tab.page.get_by_label("Select all").check()
    tab.send("Cancel")
    tab.send("Confirm")
    tab.shows("h1", "Canceled 2 jobs")
    tab.follow("Back")
    assert [job["id"] for job in dev.client().jobs()] == [other]


def test_a_sweep_is_canceled_on_all_pages_but_a_later_job_is_not(tab, dev):
    client, spec = dev.client(), {"name": "Sweep", "hold": True, "command": "true"}
    for _ in range(63):
        client.submit(spec)
    other = client.submit({**spec, "name": "other"})
    tab.open("jobs?q=sWEEP")
    tab.shows("#count", "63")
    tab.page.get_by_label("Select all pages").check()
    tab.page.locator("[name=job]").first.uncheck()
    expect(tab.page.get_by_label("Select all pages")).not_to_be_checked()
    tab.page.get_by_label("Select all pages").check()
    tab.send("Cancel")
    tab.shows("h1", f"Cancel 63 jobs of {client.whoami()['user']}?")
    assert tab.audit() == []
    late = client.submit(spec)
    tab.send("Confirm")
    tab.shows("h1", "Canceled 63 jobs")
    assert [job["id"] for job in client.jobs()] == [other["id"], late["id"]]


def test_a_preview_includes_waiting_tasks_and_dependent_jobs(tab, dev):
    array = submit(dev, "grid", "--array 1-20%2 -g 1")
    child = submit(dev, "merge", f"--after ok:{array}", state="queued")
    until(lambda: dev.json("job", "show", array)["array"]["running"] == 2)
    tab.open(f"jobs/{array}")
    tab.send("Cancel")
    for text in ("affects 2 jobs", "with 18 waiting tasks", f"dependent job {child}", f"running job {array}_2"):
        tab.shows("#preview", text)


def test_a_pod_leads_to_its_job(tab, dev):
    long = "mistral-7b-instruct-sft-lr-2e-5-with-a-name-that-is-too-long"
    names = ("ml.bert", "ml.bert-0", "web.bert", "ml.albert-x7k2p", f"research-foundation-models.{long}"[:58] + "-1a2b")
    jobs = [submit(dev, name, "--hold", state="queued") for name in names]
    for pod, found in {
        "ml/bert-gpu-h100-80gb-us-east-1a-worker-x7k2p": [0],
        "bert-x7k2p": [2, 0],
        "pod/bert-0-x7k2p": [2, 1, 0],
        f"{long[:58]}x7k2p": [4],
        "ml/berta-0": [],
        "other/bert-0": [],
    }.items():
        tab.open("jobs")
        tab.send("Filter", {"Name, ID or pod": pod})
        expect(tab.page.locator("#pods td a")).to_have_text([re.compile(f"^{jobs[at]} ") for at in found])


def test_a_failed_array_task_is_listed_and_shows_its_traceback(tab, dev):
    script = """echo started; [ "$ROWEN_ARRAY_INDEX" = 1 ] || python3 -c '1 / 0'"""
    array = dev.run("submit", "--parsable", "--array", "1-2", "--", "sh", "-c", script)
    tab.open(f"jobs/{array}")
    tab.shows("#about", "1 completed, 1 failed")
    expect(tab.page.locator("#tasks a")).to_have_text([f"{array}_2"])
    tab.page.locator("#tasks a").click()
    tab.shows("#errors", re.compile("Traceback.*ZeroDivisionError", re.DOTALL))
    expect(tab.page.locator("#log")).to_have_text("started")
    assert tab.audit() == []


def test_each_attempt_has_its_own_log(tab, dev, tmp_path):
    runs = tmp_path / "runs"
    job = submit(dev, "again", "-g 1", f"echo >>{runs}; echo run $(wc -l <{runs}); exec sleep 1d")
    tab.open(f"jobs/{job}")
    log = tab.page.locator("#log")
    expect(log).to_have_text("run 1")
    tab.send("Requeue")
    tab.send("Confirm")
    expect(log).to_have_text("run 2")
    for name, text in (("Attempt 1", "run 1"), ("Latest", "run 2")):
        tab.page.get_by_role("link", name=name, exact=True).click()
        expect(log).to_have_text(text)
    assert tab.audit() == []


def test_a_node_is_drained_after_a_preview(tab, dev):
    job = submit(dev, "moves", "-g 8")
    (node,) = dev.json("job", "show", job)["nodes"]
    tab.open(f"nodes/{node}")
    tab.page.get_by_role("link", name="Drain…").click()
    tab.shows("table", re.compile(f"{job} moves.*restarts on other nodes"))
    impact = re.compile(f"1 job of {dev.json('whoami')['user']}. Lost work.*GPU-hours")
    tab.shows("#impact", impact)
    assert impact.search(dev.run("node", "drain", node, "--dry-run"))
    assert dev.json("node", "show", node)["duty"] == "in service"

    tab.fill("Reason", "Replace a fan")
    tab.send("Drain the node")
    tab.send("Confirm")
    tab.shows("h1", re.compile(f"Node {node} .*drained"))
    tab.shows("#about", "Replace a fan")
    until(lambda: set(dev.json("job", "show", job)["nodes"]) - {node})
    tab.press("Return to service")
    tab.shows("h1", "in service")


def test_a_drain_asks_about_a_job_that_started_after_its_preview(tab, dev):
    tab.open("nodes/node1/drain")
    tab.shows("#impact", "0 jobs")
    job = submit(dev, "late", "-n 2 -g 8")
    tab.send("Drain the node")
    tab.shows("#preview", f"stop running job {job}")
    assert dev.json("node", "show", "node1")["duty"] == "in service"


def test_a_cancellation_asks_again_if_a_waiting_job_has_started(tab, dev):
    job = submit(dev, "first", "-g 1 --hold", state="queued")
    submit(dev, "second", f"-g 1 --after ok:{job}", state="queued")
    tab.open(f"jobs/{job}")
    tab.send("Cancel")
    tab.shows("#preview", f"cancel waiting job {job} ")
    dev.run("job", "release", job)
    until(lambda: dev.json("job", "show", job)["state"] == "running")
    tab.send("Confirm")
    tab.shows("#preview", f"cancel running job {job} ")


def test_a_cancellation_asks_about_dependent_jobs(tab, dev):
    job = submit(dev, "first", "-g 1")
    tab.open(f"jobs/{job}")
    child = submit(dev, "second", f"-g 1 --after ok:{job}", state="queued")
    tab.send("Cancel")
    tab.shows("#preview", f"job {child} ")
    assert dev.json("job", "show", job)["state"] == "running"
    tab.send("Confirm")
    until(lambda: dev.json("job", "show", job)["state"] == "cancelled")


def test_the_job_form_keeps_or_rejects_what_was_typed(tab, dev):
    tab.open("submit")
    tab.expect_status(400)
    variables = "Environment, one NAME=VALUE on each line"
    for name, env, label in [("über lauf", "", "name"), ("lr=0.01", "export A=1", "Environment")]:
        tab.send("Submit", {"Name": name, "Command": "true", variables: env})
        tab.shows("[role=alert]", re.compile(label, re.IGNORECASE))
    tab.send("Submit", {variables: "A=1"})
    tab.shows("h1", "lr=0.01")
