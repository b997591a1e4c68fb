"""The scenarios in which replicas fail."""

import os
import re
import time
from collections.abc import Callable

import faults
from cluster import Cluster, Job, query, submit
from machines import NODES, REPLICAS, Machine, address, check, firewall, set_system_clocks, shell, wait
from page import PAGE, SALES, VARIANTS, Section, paste, runbook


@runbook("The cluster has no leader", "Most replicas are gone", "Finish a restore")
def most_replicas_gone(start: Section, page: Section, finish: Section) -> None:
    cluster = Cluster(busy=NODES[:3])
    faults.open_market("n4")
    shell("rowen key create app --tenant acme")
    submit("--name waiting --nodes n1 --gpus 8 -- true")
    faults.lose_two_replicas(cluster)
    faults.outlast_heartbeat_timeout()
    for name in REPLICAS[:2]:
        cluster[name].power_on()
    start.run_next()
    cluster.wait_healthy()
    cluster.check_works()

    faults.lose_two_replicas(cluster)
    page.run_next()
    for kind in ["restore_unfinished", "keys_suspended", "market_closed"]:
        cluster.wait_for_problem(kind)
    for name in REPLICAS[:2]:
        cluster[name].power_on()
        cluster[name].run("rm -r /var/lib/rowen")
    finish.run_next()
    finish.run_next()
    cluster.wait_for_voters(3)
    cluster.wait_healthy("restore_unfinished")
    # The waiting job is held back for the heartbeat timeout plus the longest grace period, which is two minutes.
    cluster.wait_healthy(seconds=180)
    cluster.check_works()
    shell("mkdir viewer && cp ca/ca.crt viewer && ROWEN_TLS=viewer ROWEN_TOKEN=$(cat prometheus-*.token) rowen status")


@runbook()
def repeated_restore() -> None:
    """A restore must not use the files that an earlier restore has left, even if it cannot take a new backup."""
    cluster, restore = Cluster(), Section("Most replicas are gone").blocks[-1]
    faults.lose_two_replicas(cluster)
    paste(restore)
    wait("the restored cluster", lambda: cluster.leader() == "c3")
    submit("--name newer --hold -- true")

    cluster["c3"].service("stop")
    files = cluster["c3"].run("ls -i /var/lib/rowen")
    paste(restore, succeeds=False)
    check(cluster["c3"].run("ls -i /var/lib/rowen") == files, "the block continued without a backup")
    cluster["c3"].service("start")
    wait("the replica", lambda: cluster.leader() == "c3")

    check("s old" in paste(restore), "the restore does not show the age of the backup")
    wait("the second restored cluster", lambda: cluster.leader() == "c3")
    shell("rowen job show newer")
    check(len(list(cluster["c3"].files.glob("lib/rowen/data.*/log"))) == 2, "an old data directory is missing")
    cluster.check_works()


@runbook("Old replicas return")
def old_replicas(page: Section) -> None:
    cluster = Cluster()
    faults.lose_two_replicas(cluster)
    paste(Section("Most replicas are gone").blocks[-1])
    wait("the restored cluster", lambda: cluster.leader() == "c3")
    for name in REPLICAS[:2]:
        cluster[name].power_on()
        cluster[name].service("start")
    cluster.wait_for_problem("old_replicas")
    faults.outlast_heartbeat_timeout()
    cluster.check_works()
    page.run_next()
    cluster.wait_for_voters(3)
    cluster.wait_healthy("old_replicas")
    cluster.check_works()
    time.sleep(240)
    cluster.wait_healthy(seconds=90)
    cluster.check_works()


@runbook("Restore on a new machine", page=VARIANTS)
def new_machine(page: Section) -> None:
    cluster = Cluster()
    shell("head -c 32 /dev/urandom | base64 >passphrase && rowen cluster backup rowen.backup --passphrase-file passphrase")
    for name in REPLICAS:
        cluster[name].power_off()
    cluster.machines["c4"] = Machine("c4")
    cluster.configure_replica("c4")
    page.run_next()
    os.environ["ROWEN_ADDR"] = "c4.example.com:7077"
    cluster.wait_for_problem("restore_unfinished", "n[1-4]")
    faults.outlast_heartbeat_timeout()
    page.run_next()
    wait("the agents to connect", lambda: "n[1-4]" not in str(cluster.problems()))
    faults.outlast_heartbeat_timeout()
    cluster.wait_healthy("redundancy_lost")
    cluster.check_works()


@runbook("The leader cannot reach the nodes")
def leader_isolated(page: Section) -> None:
    cluster = Cluster()
    with firewall(NODES, f"ip daddr {address('c1')}"):
        cluster.wait_for_problem("leader_isolated", "replica 1")
        faults.outlast_heartbeat_timeout()
        cluster.check_works()
    page.run_next()
    cluster.wait_healthy()
    faults.outlast_heartbeat_timeout()
    check(cluster.leader() == "c1", "replica 1 handed over again")
    cluster.check_works()


@runbook("Emergencies", "A replica is gone")
def replica_gone(start: Section, page: Section) -> None:
    cluster = Cluster()
    cluster["c2"].power_off()
    cluster.wait_for_problem("replica_down", "replica 2")
    check("does not answer" in start.run_next(), "the first commands do not show the problem")
    cluster["c2"].power_on()
    page.run_next()
    cluster.wait_healthy()

    cluster["c2"].power_off()
    cluster["c2"].power_on()
    cluster["c2"].run("rm -r /var/lib/rowen")
    cluster.wait_for_problem("replica_down", "replica 2")
    page.run_next()
    cluster.wait_for_voters(3)
    cluster.wait_healthy()
    cluster.check_works()


@runbook("Replace a replica without join tokens", "Issue a certificate manually", page=VARIANTS)
def manual_certificates(replace: Section, issue: Section) -> None:
    cluster = Cluster(join_tokens=False)
    cluster["c2"].power_off()
    cluster["c2"].power_on()
    cluster["c2"].run("rm -r /var/lib/rowen/data")
    cluster.wait_for_problem("replica_down", "replica 2")
    replace.run_next()
    cluster.wait_for_voters(3)
    cluster.wait_healthy()

    faults.age_certificate(cluster["n4"].files / "etc/tls", faults.DAY_S)
    cluster["n4"].service("restart")
    cluster.wait_for_problem("certificate_expiring", "n4")
    issue.run_next()
    cluster.wait_healthy(seconds=90)
    cluster.check_works()


def paste_ca_step(title: str, succeeds: bool = True, edit: Callable[[str], str] = str) -> str:
    return paste(edit(Section(title, PAGE.with_name("security.md")).blocks[0]), succeeds)


def ca_status() -> str:
    return shell("ssh c1 rowen cluster replace-ca status --config /etc/rowen/serve.toml")


@runbook()
def replace_everything() -> None:
    """Replaces each replica in turn, and then the CA."""
    cluster, replace = Cluster(), Section("A replica is gone").blocks[-1]
    for number, name in enumerate(REPLICAS, 1):
        cluster[name].power_off()
        cluster[name].power_on()
        cluster[name].run("rm -r /var/lib/rowen")
        paste(replace.replace("remove 2", f"remove {number}").replace("c2", name))
    check([one["id"] for one in query("cluster", "status")["replicas"]] == [4, 5, 6], "an old replica remains")
    shell("cp -r operator stolen")
    paste_ca_step("Trust the new CA")
    cluster.wait_healthy("ca_replacement_unfinished")
    check("agent/n[1-4] operator/first" in paste_ca_step("Drop the old CA", False), "the certificates are not listed")
    paste_ca_step("Replace the certificates")
    wait("the agents to reconnect", lambda: "`switch`" in ca_status())
    paste_ca_step("Drop the old CA")
    shell("cp ca.crt stolen && for _ in 1 2 3 4 5; do test $(ROWEN_TLS=stolen timeout 5 rowen whoami; echo $?) = 4; done")
    shell(f"cmp ca.crt {cluster['n1'].files}/lib/rowen-agent/tls/ca.crt && openssl verify -CAfile ca.crt operator/tls.crt")
    faults.outlast_heartbeat_timeout()
    cluster.wait_healthy()
    cluster.check_works()


@runbook("A node has the old CA")
def old_ca(page: Section) -> None:
    cluster = Cluster(busy=NODES[:3])
    paste_ca_step("Trust the new CA")
    paste_ca_step("Replace the certificates", edit=lambda block: block.replace(" n4", ""))
    wait("the other agents to reconnect", lambda: " agent/n4;" in ca_status())
    for step in ["switch", "finish"]:
        for name in REPLICAS:
            cluster[name].run(f"rowen cluster replace-ca {step} --force --config /etc/rowen/serve.toml")
    cluster.wait_for_problem("certificate_untrusted", "n4")
    page.run_next()
    cluster.wait_healthy()
    Job("after", 1, "--nodes n4")
    cluster.check_works()


@runbook("A replica is sick", "A wait is overdue")
def sick_and_overdue(sick: Section, overdue: Section) -> None:
    cluster = Cluster()
    shell("rowen market set --recommended && rowen model price chat --input 1 --output 1")
    shell("rowen buyer set acme --credit 5 && rowen key create app --tenant acme")
    set_system_clocks(-120)
    cluster["c2"].use_fake_clock()
    cluster["c2"].service("restart")
    cluster.wait_for_problem("replica_clock_behind", "replica 2")
    check(re.search(r"-1(19|20)\.\d+s", sick.run_next()), "the clock difference is not shown")
    set_system_clocks(0)
    cluster.wait_healthy("no_gateway")
    check("start `rowen gateway`" in overdue.run_next(), "the advice is missing")
    shell("rowen key revoke 1")
    cluster.wait_healthy()
    cluster.check_works()


@runbook("The scheduler has failed")
def scheduler_failed(page: Section) -> None:
    cluster = Cluster()
    submit("--name planted-panic -- true")
    cluster.wait_for_problem("planner_skips_work", "job ")
    check("a planted panic" in page.run_next(), "the panic message is not shown")
    shell("rowen queue set planted-panic")
    cluster.wait_for_problem("planner_failed", "nothing can start")
    shell("rowen cancel planted-panic && rowen queue remove planted-panic")
    cluster.wait_healthy()
    cluster.check_works()


@runbook("Settings differ")
def settings_differ(page: Section) -> None:
    cluster = Cluster()
    cluster["c2"].append("serve.toml", 'repair = "true"')
    cluster["c2"].service("restart")
    cluster.wait_for_problem("settings_differ", "repair")
    cluster["c2"].run("sed -i /^repair/d /etc/rowen/serve.toml")
    page.run_next()
    cluster.wait_healthy()
    cluster.check_works()


@runbook("A disk is full")
def disk_full(page: Section) -> None:
    cluster = Cluster()
    for name, kind in [("c2", "replica_disk_full"), ("n4", "node_disk_full")]:
        cluster[name].run("mkdir /var/lib/dumps")
        cluster[name].fill_disk("/var/lib/dumps/first", free_mib=10)
        cluster.wait_for_problem(kind, name[1])
        cluster[name].fill_disk("/var/lib/dumps/second", free_mib=0)
    # A running replica continues until its preallocated log file is full, but a restart needs more space at once.
    cluster["c2"].service("restart")
    wait("the replica to stop", lambda: not cluster["c2"].is_serving())
    check("free some space" in cluster["c2"].run("journalctl -u rowen -n 20"), "the log does not name the fix")
    faults.outlast_heartbeat_timeout()
    check("/var/lib/dumps" in page.run_next(), "the commands do not find the files")
    for name in ["c2", "n4"]:
        cluster[name].run("rm -r /var/lib/dumps")
    page.run_next()
    cluster.wait_healthy()
    Job("after", 1, "--nodes n4")
    cluster.check_works()


@runbook("A disk has stalled")
def disk_stalled(page: Section) -> None:
    cluster = Cluster(can_stall=["c1", "n4"])
    with cluster["c1"].stalled_disk(), cluster["n4"].stalled_disk():
        cluster.wait_for_problem("replica_disk_stalled", "replica 1")
        cluster.wait_for_problem("node_disk_stalled", "n4")
        wait("another leader", lambda: cluster.leader() in REPLICAS[1:])
        cluster.wait_for_problem("replica_not_ready", "replica 1")
        shell("! rowen cluster wait --voters 3 --timeout 3s")
        page.run_next()
        faults.outlast_heartbeat_timeout()
        cluster.check_works()
    page.run_next()
    cluster.wait_healthy()
    cluster.check_works()


@runbook("Billing records are missing", page=SALES)
def billing_records_missing(page: Section) -> None:
    cluster = Cluster(fake_clocks=True)
    faults.fill_billing_segment(cluster)
    shell("rowen cluster backup rowen.backup")
    for name in REPLICAS:
        for file in faults.billing_files(cluster, name):
            file.unlink()
    shell("! rowen usage export")
    cluster.wait_for_problem("billing_records_missing")
    page.run_next()
    cluster.wait_healthy()
    check(shell("rowen usage export").count("\n") >= 8191, "the export is incomplete")
    cluster.check_works()


@runbook("The state is too large")
def state_too_large(page: Section) -> None:
    """This scenario runs the commands without the fault, because a snapshot of 1 GiB is too expensive to create."""
    cluster = Cluster()
    faults.open_market("n4")
    page.run_next()
    check("400d" in shell("rowen market"), "the retention period has not changed")
    cluster.wait_healthy()
    cluster.check_works()
