"""Runs `rowen dev` with gateways, sells a model on it, and reads the invoices."""

import itertools
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request
from collections import Counter, defaultdict
from contextlib import contextmanager
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "dev/benches/serving"))
from cluster import EXIT_PENDING, ROWEN, Failure, spawn

GPUS = 2
# Gateways report their usage every second.
REPORT_SECONDS = 1


class Market:
    def __init__(self, directory, first_port):
        self.directory, self.daemons, self.gateways = directory, [], []
        self.ports = itertools.count(first_port) if first_port else itertools.repeat(0)
        self.env = {name: value for name, value in os.environ.items() if not name.startswith("ROWEN_")}

    def start(self):
        ready = self.directory / "ready.json"
        flags = ["--data", "dev", "--nodes", "1", "--gpus", str(GPUS), "--node-lease-ms", "30000"]
        flags += ["--listen", self.address(), "--gateway-listen", self.address(), "--ready-file", str(ready)]
        self.daemons.append(spawn([ROWEN, "dev", *flags], self.env, self.directory / "dev.log"))
        self.until("the cluster is ready", ready.exists)
        self.env["ROWEN_ADDR"] = json.loads(ready.read_text())["addr"]
        self.note_gateway(self.directory / "dev/gateways/dev")

    def add_gateway(self):
        data = self.directory / f"gateway{len(self.gateways)}"
        command = [ROWEN, "gateway", "--listen", self.address(), "--data-dir", str(data)]
        self.daemons.append(spawn(command, self.env, data.with_suffix(".log")))
        self.note_gateway(data)

    def note_gateway(self, data):
        self.until("the gateway listens", (data / "address").exists)
        self.gateways.append((data / "address").read_text().strip())

    def address(self):
        return f"127.0.0.1:{next(self.ports)}"

    def until(self, what, condition, seconds=60, interval=0.5):
        deadline = time.monotonic() + seconds
        while not condition():
            if any(daemon.poll() is not None for daemon in self.daemons):
                raise Failure(f"a daemon exited before {what}")
            if time.monotonic() > deadline:
                raise Failure(f"timed out after {seconds} s waiting until {what}")
            time.sleep(interval)

    def rowen(self, *arguments):
        done = subprocess.run([ROWEN, *arguments], env=self.env, capture_output=True, text=True, timeout=60)
        if done.returncode not in (0, EXIT_PENDING):
            raise Failure(f"`rowen {' '.join(arguments)}` exited with {done.returncode}: {done.stderr.strip()}")
        return done.stdout.strip()

    def query(self, *arguments):
        return json.loads(self.rowen(*arguments, "-o", "json"))

    def deploy(self, model, command, concurrency, **keys):
        """Runs one instance of a vLLM-compatible `command` on each GPU."""
        spec = {
            "name": model,
            "serve": {"model": model, "engine": "vllm", "concurrency": concurrency},
            "resources": {"gpus": 1},
            "instances": {"min": 0, "max": GPUS},
            "value_per_gpu_hour": 1,
            "warm_up": "1s",
            "settle": "0s",
            "notice": "2s",
            "withdraw": "0s",
            "command": command,
        }
        path = self.directory / f"{model}.json"
        path.write_text(json.dumps(spec | keys))
        self.rowen("filler", "deploy", str(path))

    def endpoints(self, model):
        return [word for word in self.rowen("filler", "endpoints", model).split() if "127.0.0.1:" in word]

    def until_served(self, model, seconds=60):
        self.until(f"{model} has {GPUS} instances", lambda: len(self.endpoints(model)) == GPUS, seconds, 2)

    def keys(self, tenant, names, *flags):
        """Creates keys, and returns their secrets when every gateway accepts them."""
        secrets = [self.rowen("key", "create", name, "--tenant", tenant, *flags) for name in names]
        self.until("the gateways accept the keys", lambda: all(accepts(url, secrets[-1]) for url in self.gateways))
        return secrets

    def metric(self, name):
        """Returns the sum of a gateway metric over all labels and gateways."""
        return sum(metric(url, f"rowen_gateway_{name}") for url in self.gateways)

    def invoice(self, tenant):
        """Returns the invoice when it has stopped changing."""
        last = None
        while True:
            time.sleep(3 * REPORT_SECONDS)
            rows = self.query("invoice", "--tenant", tenant)["rows"]
            if tokens_by_key(rows) == last and self.metric("spooled_reports") == 0:
                return rows
            last = tokens_by_key(rows)


def tokens_by_key(rows):
    tokens = defaultdict(Counter)
    for row in rows:
        tokens[row["name"]][row["tokens"]["token_type"]] += row["tokens"]["count"]
    return tokens


def metric(url, name):
    with urllib.request.urlopen(f"{url}/metrics", timeout=30) as response:
        lines = response.read().decode().splitlines()
    return sum(int(float(line.rpartition(" ")[2])) for line in lines if line.startswith((f"{name} ", f"{name}{{")))


def accepts(url, secret):
    request = urllib.request.Request(f"{url}/v1/models", headers={"Authorization": f"Bearer {secret}"})
    try:
        urllib.request.urlopen(request, timeout=30).close()
    except urllib.error.HTTPError:
        return False
    return True


@contextmanager
def running(first_port):
    """Yields a started market. If the body fails, the directory with the logs is kept."""
    market = Market(Path(tempfile.mkdtemp(prefix="rowen-market-")), first_port)
    try:
        market.start()
        yield market
    except BaseException:
        print(f"The logs are in {market.directory}.", file=sys.stderr)
        raise
    finally:
        for daemon in reversed(market.daemons):
            daemon.terminate()
            daemon.wait()
    shutil.rmtree(market.directory)


def main(check, parser):
    """Calls `check(market, options)`, which raises `Failure` if a promise is broken."""
    parser.add_argument("--first-port", type=int, help="listen on ports from this one on (default: free ports)")
    options = parser.parse_args()
    sys.stdout.reconfigure(line_buffering=True)
    try:
        with running(options.first_port) as market:
            check(market, options)
    except Failure as failure:
        sys.exit(f"FAILED: {failure}")
