#!/usr/bin/env python3
"""Checks how a root agent with TLS and default settings treats missing, assigned and contested accounts.

Usage: ROWEN=path/to/rowen tests/privacy/accounts.py

Like run.py, the suite needs root and runs in its own namespaces. It also needs OpenSSH.
"""

import os
import re
import stat
import sys
from pathlib import Path

from run import WORK, Site, prepare_machine

from dev.testbed import UNSHARE, check, require_namespaces, run


def add_account(name, uid):
    """Replaces the file as `useradd` does."""
    Path("/etc/passwd+").write_text(Path("/etc/passwd").read_text() + f"{name}:x:{uid}:100::/:/bin/sh\n")
    Path("/etc/passwd+").rename("/etc/passwd")


def problems(site, kind):
    return [one["message"] for one in site.json("status", good=None)["problem_details"] if one["kind"] == kind]


def a_missing_account_is_reported_once(site):
    site.add("cy", "--role", "submitter", "--user", "cy")
    env = site.env_of("cy")
    site.spawn("follow", site.binary, "submit", "--follow", "--workers", 2, "--gpus", 1, "--", "id", "-u", **env)
    site.until("a third attempt", lambda: "job" in site.log("follow").read_text() and site.json("job", "show", 1)["attempt"] >= 3)
    [problem] = site.until("the problem", lambda: problems(site, "account_unusable"))
    check("no user cy" in problem and "n1" in problem, problem)
    check("no user cy" in site.ask("cy", "job", "show", 1), "the job does not name the account")
    add_account("cy", 4003)
    check(site.processes.pop("follow").wait(120) == 0, "the job fails")
    text = site.log("follow").read_text()
    check(text.count("no user cy") == 1 and text.count("4003") == 2 and len(text.splitlines()) < 10, text)
    check(not problems(site, "account_unusable"), "the problem stays")


def the_umask_is_passed(site):
    site.add("ann", "--role", "submitter", "--user", "ann")
    for mask in (0o077, 0o002):
        before = os.umask(mask)
        printed = site.ask("ann", "submit", "--follow", "--gpus", 1, "--", "sh", "-c", "umask")
        os.umask(before)
        check(int(printed, 8) == mask, f"{printed} instead of {mask:o}")


def a_tenant_has_one_account_until_the_operator_moves_it(site):
    add_account("dee", 4004)
    site.run("user", "set-accounts", "--ids", "3000000-3000009")
    for tenant in ("lab", "ads"):
        site.add(tenant, "--role", "submitter", "--user", "dee", "--tenant", tenant)

    def uids():
        return [int(site.ask(tenant, "submit", "--follow", "--gpus", 1, "--", "id", "-u")) for tenant in ("lab", "ads")]

    check(uids() == [4004, 3000001], site.run("user", "accounts"))
    site.run("user", "set-accounts", "--give", "dee", "--tenant", "ads")
    check(uids() == [3000000, 4004], site.run("user", "accounts"))


def a_new_filler_with_an_old_name_has_another_id(site):
    spec = {"name": "chat", "resources": {"gpus": 1}, "instances": {"min": 1, "max": 1}, "notice": "1s"}
    ids = set()
    for _ in range(2):
        site.run("filler", "deploy", site.write("chat.json", spec | {"command": "echo id=$(id -u); exec sleep 600"}))
        ids.add(site.until("its ID", lambda: re.search(r"id=\d+", site.run("filler", "logs", "chat", good=None)))[0])
        site.run("filler", "remove", "chat", "--yes")
        site.until("its removal", lambda: "chat" not in site.run("filler", "list"))
    check(len(ids) == 2, ids)


def a_buyer_without_an_account_logs_in(site):
    run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", WORK / "key")
    site.run("price", "set", "H100", "--kind", "on-demand", "--per-gpu-hour", 1)
    site.run("buyer", "set", "root", "--credit", 500)
    site.add("buyer", "--role", "buyer", "--tenant", "root")
    site.buy("buyer", "--ssh-key", WORK / "key.pub")
    login = site.until("SSH", lambda: re.search(r"-p (\d+) (\S+@\S+)", site.ask("buyer", "lease", "show", 1)))

    def shell(command):
        options = ["-F", "/dev/null", "-i", WORK / "key", "-o", "StrictHostKeyChecking=no", "-o", "UserKnownHostsFile=/dev/null"]
        return run("ssh", *options, "-o", "BatchMode=yes", "-p", login[1], login[2], command, good=None).stdout

    ids = site.until("a shell", lambda: shell("touch ~/kept /tmp/kept && echo $(id -u) $(id -un)")).split()
    check(int(ids[0]) > 3000000 and ids[1] == "rowen-root", ids)
    site.ask("buyer", "submit", "--follow", "--gpus", 1, "--", "sh", "-c", "ls ~/kept /tmp/kept")
    add_account("eve", 4005)
    site.until("a shell after useradd", lambda: shell("id -u eve") == "4005\n")
    site.terminate("n1")
    site.start("n1")
    site.ask("buyer", "submit", "--follow", "--gpus", 1, "--", "sh", "-c", "ls ~/kept /tmp/kept")


def logs_are_copied_below_a_private_directory(site):
    def copies():
        return [path.stat().st_uid for path in (WORK / "home/bob/copies").glob("1*/*.stdout.log")]

    site.until("the copies of the first job", lambda: copies() == [4003, 4003])


def modes_are_corrected_at_startup(site):
    for name in ("n1", "c1"):
        site.terminate(name)
    run("chmod", "-R", "go+rX", WORK / "c1")
    run("chmod", "755", WORK / "n1", WORK / "n1/tasks")
    for name in ("c1", "n1"):
        site.start(name)
    site.run("cluster", "wait", "--nodes", 1)
    site.until("the agent's modes", lambda: all(stat.S_IMODE((WORK / name).stat().st_mode) == 0o711 for name in ("n1", "n1/tasks")))
    opened = [path for path in [WORK / "c1", *(WORK / "c1").rglob("*")] if path.stat().st_mode & 0o077]
    check(not opened, f"others can read {opened}")


def main():
    require_namespaces()
    if os.getpid() != 1:
        os.execvp(UNSHARE[0], [*UNSHARE, "--ipc", sys.executable, *sys.argv])
    prepare_machine()
    tests = [
        a_missing_account_is_reported_once,
        the_umask_is_passed,
        a_tenant_has_one_account_until_the_operator_moves_it,
        a_new_filler_with_an_old_name_has_another_id,
        a_buyer_without_an_account_logs_in,
        logs_are_copied_below_a_private_directory,
        modes_are_corrected_at_startup,
    ]
    with Site(["--copy-logs", WORK / "home/bob/copies"]) as site:
        for test in tests:
            test(site)
            print(f"ok {test.__name__}")
    print(f"{len(tests)} passed, 0 failed")


if __name__ == "__main__":
    main()
