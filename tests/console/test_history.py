"""The past: usage by month, the activity log, restarts and the times in charts."""

import contextlib
import csv
import glob
import json
import re
from datetime import UTC, datetime, timedelta

from clusters import Cluster, until
from playwright.sync_api import expect
from showcase import submit


@contextlib.contextmanager
def earlier(cluster, ago):
    """Runs a development cluster in the past, and then restarts it in the present."""
    (library,) = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")
    present = cluster.env
    cluster.env = {**present, "LD_PRELOAD": library, "FAKETIME": f"-{ago.total_seconds():.0f}", "DONT_FAKE_MONOTONIC": "1"}
    cluster.start_dev("--nodes", 2, "--node-lease-ms", 30000)
    yield
    cluster.terminate("dev")
    (cluster.directory / "ready.json").unlink(missing_ok=True)
    cluster.env = present
    cluster.start_dev("--node-lease-ms", 30000)
    # The clock advances by at most 7 days at a time.
    for _ in range(ago.days // 6 + 1):
        cluster.run("cluster", "set-clock", "--at-most", "6d")


def test_last_months_usage_is_shown_by_team_and_user_and_downloaded(new_tab, tmp_path):
    ago = timedelta(days=datetime.now(UTC).day + 1)
    month = f"{datetime.now(UTC) - ago:%Y-%m}"
    with Cluster(tmp_path) as cluster:
        with earlier(cluster, ago):
            for queue, gpus in (("speech", 8), ("vision", 1)):
                cluster.run("queue", "set", queue)
                submit(cluster, queue, f"--queue {queue} -g {gpus}", "sleep 1", "completed")
        submit(cluster, "today", "--queue vision -g 1", "true", "completed")
        tab = new_tab(cluster)
        tab.open("usage")
        expect(tab.page.locator("#usage tbody tr")).to_have_count(3)
        tab.follow("Last month")
        expect(tab.page.locator("[data-label='Used by']")).to_have_text(["speech", "vision"])
        rows = csv.DictReader(tab.download(tab.page.get_by_role("link", name="Download as CSV")).splitlines())
        report = cluster.json("report", "--month", month, "--by", "queue")["rows"]
        assert {row["queue"]: row["gpu_hours"] for row in rows} == {row["queue"]: f"{row['gpu_ms'] / 3.6e6:.3f}" for row in report}
        tab.choose("Group by", "User")
        tab.send("Show")
        tab.shows("[data-label='Used by']", cluster.json("whoami")["user"])


def test_the_activity_log_shows_what_changed_last_night(new_tab, tmp_path):
    night = datetime.now(UTC) - timedelta(hours=8)
    with Cluster(tmp_path) as cluster:
        with earlier(cluster, timedelta(hours=9)):
            cluster.run("node", "drain", "node2", "--reason", "<b>fan</b>")
            for _ in range(100):
                cluster.client().submit({"name": "noise", "hold": True, "command": "true"})
        cluster.run("node", "undrain", "node2")
        tab = new_tab(cluster)
        requests = tab.page.locator("[data-label=Request]")
        tab.open("activity")
        submissions = requests.filter(has_text="noise").count()
        tab.follow("Older entries")
        tab.shows("#activity", "no older entries")
        assert submissions + requests.filter(has_text="noise").count() == 100
        tab.send("Filter", {"Contains": "NODE2 drain"})
        expect(requests).to_have_text(["undrain node node2", "drain node node2: <b>fan</b>"])
        tab.page.get_by_label("Until").fill(f"{night:%Y-%m-%dT%H:%M}")
        tab.page.get_by_label("Hide jobs").check()
        tab.send("Filter", {"Contains": ""})
        expect(requests.filter(has_text=re.compile("drain|noise"))).to_have_text(["drain node node2: <b>fan</b>"])
        cluster.run("buyer", "set", "acme", "--credit", "36")
        cluster.client(token=cluster.run("token", "create", "laptop", "--role", "operator", "--user", "ann")).cancel(1)
        for words, found in (("ann+noise", "cancel job 1 (noise)"), ("acme", "set buyer acme with $36.00 of credit")):
            tab.open(f"activity?q={words}")
            expect(requests).to_have_text([found])


def test_a_jobs_page_says_why_a_replica_restarted(tab, dev, tmp_path):
    crash = f'[ "$ROWEN_REPLICA" = 1 ] && mkdir {tmp_path}/once && exit 7; exec sleep 1d'
    rollout = {"name": "roll", "replicas": 2, "workers": 2, "restart": "replica", "restarts": 1, "command": crash}
    job = dev.client().submit({"name": "rl", "roles": [{"name": "head", "command": "exec sleep 1d"}, rollout]})["id"]
    until(lambda: any(one["attempt"] == 2 and one["ready"] for one in dev.json("job", "show", job)["replicas"]))
    tab.open(f"jobs/{job}?rank=3")
    tab.shows(f"#roles tr:has-text('{job}_roll_1')", re.compile("3.4.*last stop.*code 7"))
    tab.shows("#log-heading", f"worker 3 in {job}_roll_1")
    assert tab.audit() == []
    tab.open("jobs")
    tab.send("Filter", {"Name, ID or pod": f"{job}_roll_1"})
    tab.shows("#events", "code 7")


def test_a_chart_has_clock_times_values_and_markers(tab, dev):
    job = submit(dev, "victim", "-n 2 -g 8 --priority 1")
    submit(dev, "urgent", "-g 8 --priority 90", "sleep 1", "completed")
    tab.open(f"jobs/{job}")
    chart = tab.page.get_by_role("img", name="Utilization", exact=True)
    expect(chart.locator(".marker")).to_have_count(2)
    tab.shows("#samples .legend", re.compile("Preempted.*Restarted as attempt 2"))
    expect(tab.page.locator("#samples .times time").first).to_have_text(re.compile(r"^\d\d:\d\d:\d\d$"))
    chart.press("ArrowRight")
    tab.shows("#tooltip", re.compile(r"Worker \d: \d+%"))
    chart.hover(position={"x": 1, "y": 50})
    chart.press("ArrowLeft")
    texts = []
    for _ in json.loads(chart.get_attribute("data-readings")):
        texts.append(tab.page.locator("#tooltip").text_content())
        chart.press("ArrowRight")
    assert any("Preempted" in text for text in texts)


def test_the_charts_keep_the_attempts_that_ran_on_other_nodes(tab, dev):
    job = submit(dev, "moved", "-g 8")
    tab.open(f"jobs/{job}")
    chart = tab.page.get_by_role("img", name="Utilization", exact=True)

    def has_strokes(count):
        expect(chart.locator(".line")).to_have_attribute("d", re.compile(f"^(M[^M]+){{{count}}}$"))

    has_strokes(1)
    first = dev.json("job", "show", job)["tasks"][0]["node"]
    dev.run("node", "drain", first)
    try:
        has_strokes(2)
        second = dev.json("job", "show", job)["tasks"][0]["node"]
        dev.run("job", "requeue", job)
        has_strokes(3)
    finally:
        dev.run("node", "undrain", first)
    assert first != second
    tab.shows("#samples .legend", re.compile("drained node.*as attempt 2.*requeued.*as attempt 3"))
    expect(chart.locator(".marker")).to_have_count(4)
    expect(chart).to_have_attribute("data-readings", re.compile(f"attempt 2 on {second}.*attempt 1 on {first}"))


def test_the_arrow_keys_start_at_the_latest_values_if_a_marker_follows_them(tab, dev, tmp_path):
    job = submit(dev, "crash", "-g 8", f"until [ -e {tmp_path}/crash ]; do sleep 0.1; done; exit 1")
    tab.open(f"jobs/{job}")
    chart = tab.page.get_by_role("img", name="Utilization", exact=True)
    expect(chart.locator(".line")).to_have_count(1)
    (tmp_path / "crash").touch()
    expect(chart.locator(".marker")).to_have_count(1)
    chart.press("ArrowRight")
    tab.shows("#tooltip", re.compile(r"Worker 0: \d+%"))


def test_the_charts_mark_the_restart_of_a_replica(tab, dev, tmp_path):
    crash = f'[ "$ROWEN_REPLICA" = 1 ] && until rm {tmp_path}/crash; do sleep 0.1; done && exit 7; exec sleep 1d'
    role = {"name": "roll", "replicas": 2, "resources": {"gpus": 1}, "restart": "replica", "restarts": 1, "command": crash}
    job = dev.client().submit({"name": "rl", "roles": [role]})["id"]
    tab.open(f"jobs/{job}")
    lines = tab.page.get_by_role("img", name="Utilization", exact=True).locator(".line")
    expect(lines).to_have_count(2)
    (tmp_path / "crash").touch()
    tab.shows("#samples .legend", re.compile("roll_1 stopped.*roll_1 restarted as attempt 2"))
    expect(lines.last).to_have_attribute("d", re.compile("^M[^M]+M[^M]+$"))
