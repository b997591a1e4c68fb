"""The scenarios in which nodes or their network fail."""

import json
import time
from pathlib import Path

import faults
from cluster import Cluster, Job, query
from machines import NODES, Machine, check, firewall, shell, wait
from page import Section, runbook


@runbook("A task cannot be killed")
def unkillable_task(page: Section) -> None:
    """The task's command exits by itself, and leaves a child that writes to a frozen file system."""
    cluster, server = Cluster(busy=NODES[:3]), Machine("c4", can_stall=True)
    cluster["n4"].run(f"mkdir /run/nfs && mount {shell(f'findmnt -no source {server.files}/lib')} /run/nfs")
    cluster["n4"].run("chmod 777 /run/nfs")
    with server.stalled_disk():
        shell("rowen submit --name stuck --nodes n4 --gpus 1 --set notice=1s -- sh -c 'mkdir /run/nfs/x & sleep 2'")
        cluster.wait_for_problem("task_unkillable", "n4", seconds=120)
        wait("the drain", lambda: cluster.node("n4")["duty"] == "draining")
        shell("! rowen node undrain n4")
        check("mkdir /run/nfs/x" in page.run_next(), "the command does not find the process")
    cluster.wait_healthy("node_cordoned")
    page.run_next()
    cluster.wait_healthy()
    cluster.check_works()


@runbook("Witnesses are blocked")
def witnesses_blocked(page: Section) -> None:
    cluster = Cluster()
    # These are ranges because nft 1.0.6 wrongly merges two adjacent `!=` comparisons with single ports.
    with firewall(NODES, "udp sport != 7078-7079 udp dport != 7078-7079"):
        cluster.wait_for_problem("witnesses_blocked", seconds=90)
        page.run_next()
        time.sleep(10)  # A restarted agent reports no problem until its first test has failed.
        cluster.wait_healthy()
        # The witnesses must really work.
        faults.lose_two_replicas(cluster)
        faults.outlast_heartbeat_timeout()
        cluster["c1"].power_on()
        cluster["c1"].service("start")
        cluster.wait_healthy("replica_down")
        cluster.check_works()


@runbook("Pods are not scheduled")
def no_pod_scheduler(page: Section) -> None:
    """tests/kubernetes/test_helm.py checks that the problem also disappears when rowen-kube returns."""
    cluster = Cluster()
    flags = "--kubelet-dir /run/shared/kubelet --cri-socket /run/shared/none.sock --cdi-dir /run/shared/cdi"
    cluster["n4"].run("mkdir -p /run/shared/kubelet/plugins_registry")
    cluster["n4"].run(f'sed -i "s|^ROWEN_AGENT_FLAGS=|&{flags} |" /etc/rowen/agent.env')
    cluster["n4"].service("restart")
    cluster.wait_for_problem("no_pod_scheduler", "rowen-kube", seconds=90)
    page.run_next()
    time.sleep(60)  # The restart alone hides the problem until its deadline passes again.
    cluster.wait_healthy()
    cluster.check_works()


@runbook("Jobs wait for unreachable nodes")
def jobs_wait_for_nodes(page: Section) -> None:
    cluster = Cluster(busy=["n1"])
    sweep = Job("sweep", 1, "--nodes n1,n4 --gpus 4")
    for name in NODES[1:]:
        cluster[name].power_off()
    cluster.wait_for_problem("jobs_await_nodes", "n")
    check("n4" in page.run_next(), "`rowen why` does not name the node")
    wait("the job to be queued", lambda: query("job", "show", "sweep")["state"] == "queued")
    cluster.wait_healthy("node_down")
    for name in NODES[1:]:
        cluster[name].power_on()
        cluster[name].service("start")
    sweep.wait_for_attempt(2)
    cluster.check_works()


def two_sites() -> tuple[Cluster, Job]:
    """Moves n3 and n4 to the site `west`, and starts a job there."""
    cluster, fabric = Cluster(busy=["n1"]), query("fabric", "get")
    node = {key: value for key, value in fabric["nodes"][0].items() if key != "addr"}
    fabric["nodes"] = [node | {"names": "n[1-2]", "site": "east"}, node | {"names": "n[3-4]", "site": "west"}]
    shell("cat >sites.json && rowen fabric set sites.json && rowen node cordon n2", json.dumps(fabric))
    sweep = Job("sweep", 1, "--gpus 8")
    shell("rowen node undrain n2")
    wait("local witnesses", lambda: all(len(cluster.node(name)["witnesses"]) == 1 for name in NODES))
    return cluster, sweep


@runbook("A site is unreachable")
def site_unreachable(page: Section) -> None:
    cluster, sweep = two_sites()
    for name in NODES[2:]:
        cluster[name].power_off()
    cluster.wait_healthy("site_unreachable")
    shell("cat >powered-off.txt", "n3\nn4\n")
    page.run_next()
    sweep.wait_for_attempt(2)
    cluster.wait_healthy("node_down", "site_down")
    cluster.check_works()


@runbook("A power limit is exceeded")
def power_exceeded(page: Section) -> None:
    cluster, sweep = two_sites()
    declare = f"rowen power declare '{cluster.node('n3')['gpu_model']}' --host 1kW --idle-gpu 100W --busy-gpu"
    shell(f"{declare} 400W && rowen power set site=west 5kW")
    cluster.wait_healthy("power_limit_exceeded", "power_misdeclared", seconds=200)
    shell(f"{declare} 700W")
    sweep.check_survived()
    page.run_next()
    cluster.wait_healthy()
    cluster.check_works()


@runbook("A node is dead")
def node_dead(page: Section) -> None:
    cluster = Cluster(busy=NODES[:2])
    shell("rowen node cordon n3 --reason test")
    # Without the runbook, this job would restart only after its grace period.
    sweep = Job("sweep", 1, "--gpus 8 --set notice=30m")
    shell("rowen node undrain n3")
    cluster["n4"].power_off()
    cluster.wait_for_problem("node_down", "n4")
    page.run_next()
    sweep.wait_for_attempt(2)
    cluster["n4"].power_on()
    page.run_next()
    cluster.wait_healthy()
    cluster.check_works()


@runbook("A node is degraded")
def node_degraded(page: Section) -> None:
    cluster = Cluster(busy=NODES[:3])
    shell("rowen fabric health set down gpu:n4/3 --reason 'ECC errors'")
    cluster.wait_for_problem("faulty_parts", "n4")
    check("ECC errors" in page.run_next(), "the commands do not show the cause")
    cluster.wait_for_problem("node_cordoned", "n4")
    page.run_next()
    cluster.wait_healthy()
    Job("after", 1, "--nodes n4 --gpus 8")
    cluster.check_works()


@runbook("A node needs an operator")
def node_needs_operator(page: Section) -> None:
    cluster = Cluster(busy=NODES[:3], settings='repair = "true"')
    faults.set_storage_check(repair={"attempts": 1})
    faults.broken_storage("n4").touch()
    cluster.wait_for_problem("node_needs_operator", "n4")
    check("cannot read /data" in page.run_next(), "the commands do not show the cause")
    faults.broken_storage("n4").unlink()
    page.run_next()
    cluster.wait_healthy("node_on_probation")
    Job("after", 1, "--nodes n4")
    cluster.check_works()


@runbook("A node lost its directory")
def node_lost_directory(page: Section) -> None:
    cluster = Cluster(busy=NODES[:3])

    def reimage(token: str = "") -> None:
        cluster["n4"].power_off()
        cluster["n4"].power_on()
        cluster["n4"].run("rm -r /var/lib/rowen-agent")
        cluster["n4"].append("agent.env", token)
        cluster["n4"].service("start")
        cluster.wait_for_problem("node_down", "n4")

    reimage()
    page.run_next()
    cluster.wait_healthy()
    page.run_next()
    reimage(next(Path().glob("image-*.env")).read_text())
    cluster.wait_healthy()
    Job("after", 1, "--nodes n4")
    cluster.check_works()


@runbook("The circuit breaker has tripped")
def breaker_tripped(page: Section) -> None:
    cluster = Cluster()
    faults.set_storage_check()
    for name in NODES:
        faults.broken_storage(name).touch()
    cluster.wait_for_problem("breaker_tripped")
    faults.outlast_heartbeat_timeout()
    check("storage" in page.run_next(), "the command does not name the check")
    for name in NODES:
        faults.broken_storage(name).unlink()
    page.run_next()
    cluster.wait_healthy()
    cluster.check_works()
