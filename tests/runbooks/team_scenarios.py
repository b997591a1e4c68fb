"""Follows docs/guides/users-and-teams.md with real Unix accounts, and checks what each of them may do."""

import json
import subprocess

from cluster import Cluster, query
from machines import Machine, check, shell, wait
from page import TEAMS, Section, runbook

USERS = {"ann": 2001, "bob": 2002, "carol": 2003, "eve": 2004}
CAMERAS_GROUP = 2100
CURL = "curl --silent --include --cacert /run/shared/operator/ca/ca.crt --connect-to ::{}.example.com:7077"
URL = "https://replica.rowen:7077"


def login(user: str, script: str, succeeds: bool = True) -> str:
    """Runs a script as a user of the login node, who has no variable or file of Rowen's. Returns all output."""
    become = (
        f"setpriv --reuid {user} --regid 65534 --init-groups env -i PATH=/run/shared/bin:/usr/local/sbin:/usr/bin:/bin"
    )
    command = ["ssh", "login1", f"cd /run/shared/{user} && {become} HOME=/run/shared/{user} bash -e"]
    done = subprocess.run(
        command, input=script, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=120
    )
    check((done.returncode == 0) == succeeds, f"`{script}` of {user} exited with {done.returncode}: {done.stdout}")
    return done.stdout


def refuses(user: str, script: str, cause: str) -> None:
    said = login(user, script, succeeds=False)
    check(cause in said, f"`{script}` of {user} does not say {cause!r}: {said}")


def hold(user: str, flags: str = "") -> str:
    return login(user, f"sbatch --parsable --hold -G1 -t10 {flags} --wrap true").split()[-1]


def charged(job: str) -> tuple[str, str]:
    spec = query("job", "show", job)["spec"]
    return spec["team"], spec["queue"]


def add_accounts() -> None:
    for name, uid in USERS.items():
        shell(
            f"echo {name}:x:{uid}:65534::/run/shared/{name}:/bin/sh >>/etc/passwd; install -d -o {uid} /run/shared/{name}"
        )
    shell("mkdir /run/shared/bin && ln -s /usr/local/sbin/rowen /run/shared/bin/sbatch")


@runbook(
    "Set up the lab",
    "Run jobs",
    "Lead a team",
    "Share a queue",
    "Guarantees exceed the cluster",
    "Remove a login node",
    page=TEAMS,
)
def teams(setup: Section, jobs: Section, lead: Section, share: Section, exceed: Section, remove: Section) -> None:
    add_accounts()
    cluster, _ = Cluster(task_user=""), Machine("login1")
    check(len(setup.blocks[0].splitlines()) <= 5, "the setup has more than five commands")
    setup.run_next()
    wait("the login node", lambda: "socket" in shell("ssh login1 ls /run/rowen-login || true"))
    first = jobs.blocks.pop(0)
    for user, team in [("ann", "nlp"), ("bob", "nlp"), ("carol", "vision")]:
        said = login(user, first)
        check(f"{user}\n" in said and f"team {team}" in said, f"{user} did not run in {team}: {said}")
    check_charges()
    login("bob", jobs.blocks.pop(0))
    check(charged(hold("bob")) == ("vision", "vision"), "bob's default has not changed")

    job = hold("bob", "-A nlp")
    refuses("bob", "rowen team add-member nlp eve", "lead")
    refuses("ann", f"rowen cancel {hold('carol')}", "carol")
    login("ann", f"rowen job set {job} --priority 70 && rowen cancel {job}")
    login("ann", lead.blocks.pop(0))
    check(charged(hold("carol", "-A nlp")) == ("nlp", "nlp"), "carol has not joined")

    share.run_next()
    refuses("eve", "sbatch -p shared --wrap true", "partition shared")
    check("warning" in shell("rowen team set nlp --guarantee 30 --limit none 2>&1"), "no warning about the guarantees")
    cluster.wait_for_problem("guarantees_exceed_cluster")
    exceed.run_next()
    cluster.wait_healthy()

    shell("ssh login1 systemctl restart rowen-login")
    login("ann", "rowen job list")
    check_usage_survives_the_leader(cluster)
    check_nodes_cannot_vouch(cluster)
    remove.run_next()
    refuses("ann", "rowen job list", "revoked")
    cluster.check_works()


def check_charges() -> None:
    check(charged(hold("ann", "-p default -A grant-7")) == ("nlp", "default"), "a label avoids the charge")
    check(charged(hold("eve")) == ("default", "default"), "a user without a team is not charged to `default`")
    for flags in ["-A nlp", "-A nlp -p default", "-p nlp"]:
        refuses("eve", f"sbatch -G1 -t10 {flags} --wrap true", "nlp")
    for flags in ["--team nlp", "--queue nlp", "--set tenant=nlp"]:
        refuses("eve", f"rowen submit --time-limit 10m {flags} -- true", "nlp")
        refuses("eve", f"rowen run --time-limit 10m {flags} -- true", "nlp")
    refuses("eve", f"rowen job set {hold('eve')} --queue nlp", "queue nlp")
    login("eve", "rowen submit --follow -- sh -c '! rowen submit --team nlp --time-limit 1m -- true'")
    token = shell("rowen token create laptop --role submitter --user eve --for 2d").strip()
    for choice in [{"team": "nlp"}, {"queue": "nlp"}]:
        body = json.dumps({"name": "try", "command": "true", "time_limit": "1m"} | choice)
        said = shell(f"{CURL.format('c1')} --oauth2-bearer {token} --json @- {URL}/v1/jobs", body)
        check(" 4" in said.splitlines()[0] and "nlp" in said, f"the REST API accepted {choice}: {said}")
    said = shell(f"mkdir -p public && cp ca/ca.crt public && ROWEN_TLS=public ROWEN_TOKEN={token} rowen job list 2>&1")
    check("expires" in said, f"no warning about the token: {said}")

    shell(f"echo cameras:x:{CAMERAS_GROUP}:eve >>/etc/group && rowen team add-member vision @cameras")
    check(charged(hold("eve")) == ("vision", "vision"), "a Unix group does not count")
    shell("rowen team remove-member vision @cameras")


def check_usage_survives_the_leader(cluster: Cluster) -> None:
    job = login("ann", "sbatch --parsable -G2 -t10 --wrap 'sleep 8'").strip()
    wait("the job", lambda: query("job", "show", job)["state"] == "running")
    leader = cluster.leader() or ""
    cluster[leader].service("stop")
    login("ann", f"until rowen job show {job} | grep -q completed; do sleep 1; done")
    check(cluster.leader() != leader, "the leader has not changed")
    cluster[leader].service("start")

    def agrees() -> bool:
        used_ms = query("team", "show", "nlp")["usage"]["budget"]["used_gpu_ms"]
        return bool(used_ms >= 16_000 and used_ms == query("report", "--team", "nlp")["total"]["gpu_ms"])

    wait("the team's usage to equal the report's", agrees)


def check_nodes_cannot_vouch(cluster: Cluster) -> None:
    """A leased node has the same certificate as any other."""
    tls, curl = cluster["n1"].files / "lib/rowen-agent/tls", CURL.format(cluster.leader())
    call = f"{curl} --http2 --cert {tls}/tls.crt --key {tls}/tls.key -H content-type:application/grpc --data-binary @-"
    for rpc, headers, code in [("TeamsService/IntroduceUser", "", 7), ("JobService/ListJobs", "-H rowen-user:ann", 16)]:
        # The replica resets the stream after its refusal, which curl reports as an error.
        said = shell(f"{call} {headers} --verbose {URL}/rowen.v1.{rpc} 2>&1 || true", "")
        check(f"grpc-status: {code}" in said, f"an agent may call {rpc}: {said}")
