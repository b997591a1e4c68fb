"""Editing and copying a job, and learning of its end."""

from unittest.mock import ANY

from clusters import Cluster, until
from playwright.sync_api import expect
from showcase import submit

from dev.testbed import free_address

VARIABLES = "Variables, one NAME=VALUE on each line"


def test_a_job_is_extended_and_then_copied_with_a_changed_variable(tab, dev):
    env = {"RATE": "0.1", "SEED": "a=7", "NOTE": "two\nlines"}
    spec = {"name": "tune", "time_limit": "1h", "restarts": 2, "env": env, "command": "echo $RATE $SEED $NOTE; exec sleep 1d"}
    job = dev.client().submit(spec)["id"]
    tab.open(f"jobs/{job}")
    tab.shows("h1", "running")
    tab.follow("Edit")
    tab.send("Save", {"Time limit": "+2h"})
    tab.shows("#about", "3h")
    old = dev.json("job", "show", job)["spec"]

    dev.cancel_jobs()
    tab.page.reload()
    tab.shows("#variables", "a=7")
    tab.follow("Copy")
    expect(tab.page.get_by_role("textbox", name=VARIABLES)).to_have_value("RATE=0.1\nSEED=a=7\n")
    tab.send("Submit the copy", {VARIABLES: "RATE=0.2\nSEED=a=7"})
    tab.shows("#log", "0.2 a=7 two lines")
    assert dev.json("job", "show", job + 1)["spec"] == {**old, "origin": ANY, "env": {**env, "RATE": "0.2"}}


def test_a_copy_of_a_script_keeps_its_exported_variables_without_showing_them(tab, dev, monkeypatch):
    monkeypatch.setitem(dev.env, "EXPORTED", "hunter2")
    script = "#!/bin/sh\n#SBATCH --time=5\necho first ${#EXPORTED} $1 $SLURM_JOB_NAME\n"
    job = dev.run("submit", "--parsable", dev.write("run.sbatch", script), "argument")
    tab.open(f"jobs/{job}")
    tab.shows("h1", "completed")
    tab.follow("Copy")
    assert "hunter2" not in tab.page.content()
    tab.expect_status(400)
    tab.send("Submit the copy", {"Batch script": script.replace("=5", "=9")})
    tab.shows("[role=alert]", "#SBATCH")
    tab.send("Submit the copy", {"Batch script": script.replace("first", "second"), "Name": "renamed"})
    tab.shows("#log", "second 7 argument renamed")


def test_a_job_with_roles_shows_its_extra_gpus_and_a_copy_cannot_override_a_role(tab, dev):
    role = {"name": "train", "max_replicas": 3, "resources": {"gpus": 2}, "env": {"R": "own"}}
    job = dev.client().submit({"name": "elastic", "command": ["sh", "-c", "exec sleep 1d #\r#"], "roles": [role]})["id"]
    tab.open(f"jobs/{job}")
    tab.shows("#about", "+ 4 extra")
    tab.follow("Copy")
    tab.expect_status(400)
    tab.send("Submit the copy", {VARIABLES: "R=new", "Command": "true"})
    tab.shows("[role=alert]", "a role sets R")


def test_a_hidden_tab_notifies_of_the_end_of_its_job(tab, dev):
    job = submit(dev, "watched", "-g 1")
    tab.page.context.grant_permissions(["notifications"])
    tab.page.clock.install()
    tab.open(f"jobs/{job}")
    tab.page.get_by_label("Notify me").check()
    tab.page.evaluate("""() => {
      window.shown = [];
      window.Notification = class extends Notification { constructor(...all) { super(...all); shown.push(this.title); } };
      Object.defineProperty(document, "hidden", { value: true });
      document.dispatchEvent(new Event("visibilitychange"));
    }""")
    dev.cancel_jobs()
    tab.page.clock.run_for(30_000)
    assert until(lambda: tab.page.evaluate("shown")) == [f"Job {job} watched cancelled"]


def test_a_new_cluster_gets_a_node_and_sends_mail_about_its_first_job(new_tab, tmp_path):
    mailbox, program = tmp_path / "mailbox", tmp_path / "mail"
    program.write_text(f'#!/bin/sh\necho "$@" >>{mailbox}\n')
    program.chmod(0o755)
    with Cluster(tmp_path, [free_address()], tls=True) as cluster:
        cluster.prepare_replica("replica0", cluster.addresses[0], f'join_tokens = true\nmail_program = "{program}"\n')
        cluster.serve(cluster.addresses[0])
        tab = new_tab(cluster)
        tab.sign_in(cluster.run("token", "create", "ann", "--role", "operator"))
        tab.follow("Add nodes")
        tab.send("Create a join token")
        agent = "agent --node n1 --dir n1 --addr 127.0.0.1 --simulate-gpus 8 --no-cgroup"
        cluster.start("n1", *agent.split(), ROWEN_JOIN_TOKEN=tab.copyable().split("'")[1])
        until(lambda: cluster.json("node", "list")["nodes"])
        # The leader records its replicas' settings once a second, so a node can join before `mail_program` is known.
        until(lambda: tab.open("submit") and tab.page.get_by_label("Send mail at the end to").count())
        names = []
        for address in ("", "ann@example.org"):
            tab.open("submit")
            tab.send("Submit", {"Command": "env | cut -d= -f1 | sort; echo end", "Send mail at the end to": address})
            tab.shows("#log", "end")
            names.append(tab.page.locator("#log").inner_text())
        assert names[0] == names[1]
        (message,) = until(lambda: mailbox.exists() and mailbox.read_text().splitlines())
        assert "Job_id=2" in message and "COMPLETED" in message and message.endswith("ann@example.org")
        tab.page.close()
