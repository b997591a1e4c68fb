"""Debugging a failure, checking GPU utilization, and working in a shell."""

import re
from pathlib import Path

import pytest
from clusters import until
from playwright.sync_api import expect
from showcase import set_load, submit


@pytest.fixture(autouse=True)
def usual_loads(dev):
    yield
    for node in ("node1", "node2"):
        set_load(dev, node, None)


def test_the_form_has_choices_and_never_changes_the_name(tab, dev, tmp_path):
    tab.open("submit")
    tab.choose("Queue", "default")
    tab.choose("GPU model", "H100")
    tab.page.locator("[name=env]").fill("RATE=a=1")
    tab.expect_status(400)
    tab.send("Submit", {"Name": "My first job", "Working directory": str(tmp_path), "Command": "echo $RATE $PWD"})
    tab.shows("[role=alert]", "letters")
    tab.send("Submit", {"Name": "My-first-job"})
    tab.shows("h1", "My-first-job")
    tab.shows("#log", f"a=1 {tmp_path}")


def test_a_failure_opens_at_its_error_and_the_job_runs_again(tab, dev, tmp_path):
    gate = tmp_path / "gate"
    error = r"printf '\033[31mRuntimeError\033[m: boom\n'"
    fail = f"until rm {gate} 2>&-; do sleep 0.1; done; (seq 99; {error}; seq 99) >&2; exit 3"
    job = submit(dev, "fails", "-n 2 -g 8", f'echo on $ROWEN_NODE; [ $ROWEN_NODE = node2 ] || exec sleep 1d; {fail}')
    tab.open(f"jobs/{job}")
    tab.shows("#log", "on node1")
    gate.touch()
    tab.shows("h1", "failed")
    tab.shows("#log", "on node2")
    tab.page.reload()
    tab.shows("#log-heading", "worker 1")
    tab.shows("#errors mark", "RuntimeError: boom")
    expect(tab.page.locator("#errors mark")).to_be_in_viewport()
    expect(tab.page.locator("#place .fabric")).to_have_count(0)

    tab.send("Show", {"Worker": "0"})
    tab.shows("#log", "on node1")
    tab.send("Search", {"Search all workers": "ERROR: BOOM"})
    expect(tab.page.locator("#matches td")).to_have_text(["1", "stderr", "100", "RuntimeError: boom"])
    tab.follow("100")
    expect(tab.page.locator("#matches tbody tr")).to_have_count(101)

    tab.follow("Back to the job")
    tab.page.get_by_role("button", name="Run again").dblclick()
    tab.shows("h1", f"Job {job + 1} fails running")
    assert len(dev.client().jobs()) == 1


def test_a_batch_jobs_log_applies_backspaces_and_is_searched_literally(tab, dev, tmp_path):
    script = tmp_path / "steps.sh"
    script.write_text("#!/bin/sh\n" + r"printf 'epoch 10\b\b11\nstep 6 ok\nstep 60 ok\n'; sleep 1d")
    tab.open(f"jobs/{dev.json('submit', script, 'fast')['id']}")
    tab.shows("main", "Arguments of the batch script: fast")
    tab.shows("#log", re.compile("epoch 11.*step 60", re.DOTALL))
    tab.send("Search", {"Search all workers": "step 6 "})
    expect(tab.page.locator("#matches code")).to_have_text(["step 6 ok"])


def test_the_charts_call_out_the_slow_worker_and_outlive_the_job(tab, dev):
    set_load(dev, "node2", 40)
    job = submit(dev, "uneven", "-n 2 -g 8")
    tab.open(f"jobs/{job}")
    tab.shows("#samples", "Worker 1 on node2 is slow: its utilization is 40%")
    tab.shows("#samples h2", "simulated")
    dev.cancel_jobs()
    tab.page.reload()
    for chart in ("Utilization", "Memory", "Power"):
        expect(tab.page.get_by_role("img", name=chart, exact=True).locator(".line")).to_have_count(2)
    assert (dev.json("job", "show", job)["usage"] or {}).get("gpu_load_percent") is None


def test_a_queue_cancels_a_job_only_after_a_warning_and_if_all_its_gpus_are_idle(tab, new_tab, dev):
    set_load(dev, "node2", 0)
    dev.run("queue", "set", "strict", "--idle-warn", "1s", "--idle-stop", "1h")
    job = submit(dev, "forgotten", "-n 2 -g 8 --queue strict")
    tab.open("idle?for=5s")
    tab.shows("#idle", "8 of 16")
    assert dev.json("job", "idle", "--for", "5s")["jobs"][0]["stops_unix_ms"] is None

    tab.follow(f"{job} forgotten")
    tab.shows("#samples", "Worker 1 on node2 is idle")
    set_load(dev, "node1", 0)
    tab.shows("#samples", "The queue cancels this job at")
    preview = lambda limit: dev.json("queue", "set", "strict", "--idle-stop", limit, "--dry-run")["effects"]
    assert [one["name"] for one in preview("2s")] == [str(job)] and preview("2h") == []
    shell = new_tab(dev)
    shell.open(f"jobs/{job}/terminal")
    shell.start_shell()
    form = new_tab(dev)
    form.open("queues/strict/edit")
    form.send("Save", {"Cancel idle jobs after": "2s"})
    expect(form.page.locator("#preview li", has_text=f"job {job} ")).to_have_count(1)
    form.send("Confirm")
    shell.shows("#screen", "because its GPUs are idle")
    tab.shows("h1", "cancelled")
    tab.shows("#reason", "all GPUs were idle")


def test_a_shell_runs_on_the_chosen_worker_and_ends_with_its_page(tab, dev, tmp_path):
    tab.open(f"jobs/{submit(dev, 'host', '-n 2 -g 8')}")
    tab.follow("Terminal")
    tab.fill("Worker", "1")
    tab.start_shell()
    keyboard = tab.page.keyboard
    keyboard.type("echo $ROWEN_NODE-é日x")
    keyboard.press("Backspace")
    keyboard.type("; sh -c 'echo started-$((6 * 7)); exec sleep 1d'\n")
    tab.shows("#screen", re.compile("node2-é日.?started-42"))
    for key in ("Control+/", "Control+6", "Alt+1", "F12"):
        keyboard.press(key)
    tab.shows("#screen", "^_^^^[1^[[24~")
    keyboard.press("Control+c")
    keyboard.type("exit 7\n")
    tab.shows("#status", "exited with code 7")

    tab.start_shell()
    keyboard.type(f"echo $$ >{tmp_path}/pid; yes flood-$((6 * 7))\n")
    tab.shows("#screen", "flood-42")
    tab.open("jobs")
    until(lambda: not Path("/proc", (tmp_path / "pid").read_text().strip()).exists())


def test_a_shell_accepts_all_characters_in_a_job_without_a_utf8_locale(tab, dev):
    tab.open(f"jobs/{submit(dev, 'ascii', '-g 1 --env LANG=C')}/terminal")
    tab.start_shell()
    tab.page.keyboard.type("PS1=ready-$LANG:\n")
    # Bash inserts keys that arrive together without interpreting them, so each key waits for the previous echo.
    for line, key in [("", "é"), ("é", "日"), ("é日", "x")]:
        tab.shows("#screen", f"ready-C:{line}")
        tab.page.keyboard.type(key)
    tab.shows("#screen", "ready-C:é日x")
