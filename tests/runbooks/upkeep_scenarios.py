"""The scenarios about clocks, certificates, backups, hooks and sales."""

import os
from pathlib import Path

import faults
from cluster import SHARED, Cluster, query
from machines import NODES, check, set_system_clocks, shell, wait
from page import SALES, Section, runbook


@runbook("Backups are failing")
def backups_failing(page: Section) -> None:
    cluster = Cluster()
    wait("the first backup", lambda: list(cluster["c2"].files.glob("lib/rowen/backups/*.backup")))
    cluster["c2"].run('cd /var/lib/rowen/backups && touch -d "25 hours ago" * && chown root . && chmod 755 .')
    cluster["c2"].service("restart")
    cluster.wait_for_problem("backup_overdue", "replica 2")
    wait("the failure in the log", lambda: "hourly backup" in Path(os.environ["LOGS"], "c2.log").read_text())
    check("Permission denied" in page.run_next(), "the commands do not show the cause")
    page.run_next()
    cluster.wait_healthy(seconds=90)
    cluster.check_works()


@runbook("A certificate expires")
def certificate_expires(page: Section) -> None:
    cluster = Cluster(busy=NODES[:3])
    # A running process would renew its certificate, so these expire while their services are stopped.
    for name, directory in [("c2", "lib/rowen/tls"), ("n4", "lib/rowen-agent/tls")]:
        cluster[name].service("stop")
        faults.age_certificate(cluster[name].files / directory, -60)
    cluster["n4"].service("start")
    cluster.wait_for_problem("replica_down", "replica 2")
    cluster.wait_for_problem("node_down", "n4")
    page.run_next()
    cluster.wait_healthy()

    faults.age_certificate(Path("operator"), faults.DAY_S)
    cluster.wait_for_problem("certificate_expiring", "operator/first")
    page.run_next()
    cluster.wait_healthy()
    cluster.check_works()


@runbook("The clock is behind")
def clock_behind(page: Section) -> None:
    cluster = Cluster(fake_clocks=True)
    set_system_clocks(3600)
    cluster.wait_for_problem("clock_behind")
    with faults.operator_clock():
        page.run_next()
    cluster.wait_healthy()
    cluster.check_works()


@runbook("The clock is ahead")
def clock_ahead(page: Section) -> None:
    cluster = Cluster(fake_clocks=True)
    set_system_clocks(-200)
    cluster.wait_for_problem("clock_ahead")
    page.run_next()
    set_system_clocks(0)
    cluster.wait_healthy()
    cluster.check_works()


@runbook("A hook is failing")
def hook_failing(page: Section) -> None:
    script = SHARED / "notify"
    script.write_text("echo the mail server is unreachable >&2; exit 1")
    cluster = Cluster(settings=f'on_job_end = "sh {script}"')
    shell("rowen submit --wait -- true")
    cluster.wait_for_problem("hook_failing", "on_job_end")
    check("mail server" in page.run_next(), "the command does not show the cause")
    script.write_text(f"cat >>{SHARED}/delivered")
    cluster.check_works()
    wait("an event", (SHARED / "delivered").exists)
    # If the first event was dropped before the fix, that is reported for an hour.
    wait("the hook to work", lambda: "is failing" not in cluster.problems().get("hook_failing", ""))


@runbook("A filler has no ready instance")
def filler_not_ready(page: Section) -> None:
    cluster = Cluster()
    model = SHARED / "model"
    model.touch()
    faults.deploy_filler(f"while test -e {model}; do sleep 0.5; done; exit 7")
    model.unlink()
    cluster.wait_for_problem("filler_not_ready", "chat")
    check("code 7" in page.run_next(), "the commands do not show the cause")
    model.touch()
    page.run_next()
    faults.wait_for_filler()
    cluster.wait_healthy()
    cluster.check_works()


@runbook("A lease lacks GPUs", page=SALES)
def lease_lacks_gpus(page: Section) -> None:
    cluster = Cluster(busy=NODES[:2])
    faults.open_market("n3")
    quote = query("quote", "--kind", "on-demand", "--gpus", "8", "--for", "1h")
    shell(f"rowen lease buy {quote['quote']['body']['quote']} --tenant acme && rowen market set --nodes 'n[3-4]'")
    wait("the lease to start", lambda: query("lease", "show", "1").get("state") == "active")
    cluster["n3"].power_off()
    cluster.wait_for_problem("lease_lacks_gpus", "lease 1")
    page.run_next()
    wait("the replacement", lambda: "n4" in shell("rowen lease show 1"))
    page.run_next()
    cluster.wait_healthy("node_down")
    cluster.check_works()


@runbook("Sales are unsafe", page=SALES)
def sales_unsafe(page: Section) -> None:
    cluster = Cluster()
    faults.open_market("all")
    shell("rowen market set --min-term 0s --max-term none --max-start none --approval-above none")
    cluster["n4"].append("agent.env", "ROWEN_TASK_USER=root")
    cluster["n4"].service("restart")
    cluster.wait_for_problem("sales_unlimited")
    cluster.wait_for_problem("root_buyers", "n4")
    page.run_next()
    cluster.wait_healthy()
    cluster.check_works()
