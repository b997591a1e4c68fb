"""The jobs, the lease and the streams that `defaults.py` runs during its upgrade."""

import http.client
import json
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from dev.testbed import ACCEPTED, check, check_running, run

CLIENTS = 3
TOKENS = 60


class Job:
    """A job whose workers print their user ID, and then run until they are stopped."""

    def __init__(self, site, user, name, *flags):
        self.site, self.attempt = site, 0
        token = site.directory / f"{user}.token"
        if not token.exists():
            token.write_text(site.run("token", "create", user, "--role", "submitter", "--user", user))
        words = ["submit", "--parsable", "--name", name, *flags, "--", "sh", "-c", "id -u; exec sleep 3600"]
        self.id = site.run(*words, env=site.env | {"ROWEN_TOKEN": token.read_text()}, good=ACCEPTED)

    def check_runs(self, attempt, uid):
        def started():
            job = self.site.json("job", "show", self.id)
            return job["state"] == "running" and job["attempt"] >= attempt and job

        job = self.site.until(f"job {self.id} runs attempt {attempt}", started)
        check(job["attempt"] == attempt, f"job {self.id} has restarted: {job['events']}")
        self.attempt = attempt
        for rank in range(job["spec"]["workers"]):
            said = self.site.until(f"job {self.id} prints", lambda r=rank: self.site.run("logs", self.id, "--rank", r))
            check(said == str(uid), f"attempt {attempt} of job {self.id} has user ID {said} instead of {uid}")


class Lease:
    """A lease of the buyer `acme`, with an SSH session that prints its user ID every second."""

    def __init__(self, site, node):
        self.site = site
        key = site.directory / "ssh-key"
        run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key)
        Path("/run/sshd").mkdir(exist_ok=True)
        site.run("market", "set", "--nodes", node, "--hand-over", "1s")
        site.run("price", "set", "H100", "--kind", "on-demand", "--per-gpu-hour", "3.67")
        site.run("buyer", "set", "acme", "--credit", 1000)
        quote = site.json("quote", "--gpus", 8, "--for", "1h", "--kind", "on-demand")["quote"]["body"]["quote"]
        self.id = site.json("lease", "buy", quote, "--tenant", "acme", "--ssh-key", f"{key}.pub")["id"]
        port = site.until("the lease has an SSH server", lambda: any_port(site.json("lease", "show", self.id)))
        options = ["StrictHostKeyChecking=no", "UserKnownHostsFile=/dev/null", "BatchMode=yes", "LogLevel=error"]
        self.ssh = ["ssh", "-F", "/dev/null", "-i", key, *(f"-o{one}" for one in options), "-p", port, f"acme@{node}"]
        site.until("the buyer can log in", lambda: run(*self.ssh, "true", good=None).returncode == 0)
        site.spawn("session", *self.ssh, "while id -u; do sleep 1; done")

    def check_uninterrupted(self, uid):
        log = self.site.log("session")
        size = log.stat().st_size
        self.site.until("the SSH session prints", lambda: log.stat().st_size > size)
        check_running(self.site.processes["session"], log)
        said = {*log.read_text().split(), run(*self.ssh, "id -u").stdout.strip()}
        check(said == {str(uid)}, f"the buyer's shells have printed {said}")
        lease = self.site.json("lease", "show", self.id)
        check(lease["state"] == "active", f"the lease has stopped: {lease}")


def any_port(lease):
    return next((node["ssh_port"] for node in lease["nodes"]), None)


class Streams:
    """Clients that stream answers of three seconds from one engine, so that every restart happens during an answer."""

    def __init__(self, site):
        self.site, self.is_over = site, threading.Event()
        filler = {
            "name": "chat",
            "command": [site.binary, "sim", "engine", "--host", "0.0.0.0"],
            "resources": {"gpus": 1},
            "instances": {"min": 1, "max": 1},
            "readiness": {"http": "/health", "period": "1s"},
            "serve": {"model": "chat", "engine": "vllm"},
        }
        site.run("filler", "deploy", site.write("chat.json", filler))
        site.run("model", "price", "chat", "--input", 1, "--output", 2)
        self.secret = site.run("key", "create", "app", "--tenant", "acme")
        self.instances = site.until("the engine is ready", self.ready)
        self.text = read(site.until("the gateway answers", self.try_request))
        self.answers = 0
        pool = ThreadPoolExecutor(CLIENTS)
        self.clients = [pool.submit(self.repeat) for _ in range(CLIENTS)]

    def ready(self):
        return [one["instance"] for one in self.site.json("filler", "endpoints", "chat")["ready"]]

    def request(self):
        body = {"model": "chat", "prompt": "Hello", "max_tokens": TOKENS, "stream": True, "sim": {"token_interval_ms": 50}}
        connection = http.client.HTTPConnection(self.site.gateway, timeout=60)
        headers = {"Authorization": f"Bearer {self.secret}", "Content-Type": "application/json"}
        connection.request("POST", "/v1/completions", json.dumps(body), headers)
        return connection.getresponse()

    def try_request(self):
        try:
            response = self.request()
        except ConnectionRefusedError:
            return None
        return response if response.status == 200 else None

    def repeat(self):
        answers = 0
        while not self.is_over.is_set():
            check(read(self.request()) == self.text, "a stream has the wrong text")
            answers += 1
        return answers

    def stop_with_gateway(self):
        """Stops the clients, as a load balancer would, and then the gateway during a last stream."""
        self.is_over.set()
        self.answers = sum(client.result() for client in self.clients) + 1
        last = self.request()
        self.site.terminate("g1")
        check(read(last) == self.text, "the gateway has cut its last stream")

    def check_served(self):
        check(read(self.site.until("the gateway answers", self.try_request)) == self.text, "the text has changed")
        check(self.ready() == self.instances, "the engine was replaced")


def read(response):
    """Returns the text of a stream, which must be complete."""
    body = response.read().decode()
    events = [line.removeprefix("data: ") for line in body.splitlines() if line.startswith("data: ")]
    check(response.status == 200 and events[-1:] == ["[DONE]"], f"a stream has failed with {response.status}: {body}")
    return "".join(choice["text"] for event in events[:-1] for choice in json.loads(event)["choices"])
