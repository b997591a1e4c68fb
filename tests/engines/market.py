"""Runs `rowen dev` with gateways, sells a model on it, and reads the invoices."""

import shutil
import sys
import tempfile
import time
import urllib.error
import urllib.request
from collections import Counter, defaultdict
from contextlib import contextmanager
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))
from dev.testbed import ACCEPTED, Cluster, Failure, free_address

GPUS = 2
# Gateways report their usage every second.
REPORT_SECONDS = 1


class Market(Cluster):
    stop_s, good = None, ACCEPTED

    def __init__(self, directory):
        super().__init__(directory)
        self.gateways = []
        self.metrics = []

    def add_gateway(self):
        name = f"gateway{len(self.gateways)}"
        flags = ["--listen", free_address(), self.metrics_flag(), "--data-dir", self.directory / name]
        self.start(name, "gateway", *flags)
        self.note_gateway(self.directory / name)

    def metrics_flag(self):
        self.metrics.append(free_address())
        return f"--metrics-listen={self.metrics[-1]}"

    def note_gateway(self, data):
        self.until("the gateway listens", (data / "address").exists)
        self.gateways.append((data / "address").read_text().strip())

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
        self.run("filler", "deploy", self.write(f"{model}.json", spec | keys))

    def endpoints(self, model):
        return [word for word in self.run("filler", "endpoints", model).split() if "127.0.0.1:" in word]

    def until_served(self, model, seconds=60):
        self.until(f"{model} has {GPUS} instances", lambda: len(self.endpoints(model)) == GPUS, seconds, 2)

    def keys(self, tenant, names, *flags):
        """Creates keys, and returns their secrets when every gateway accepts them."""
        secrets = [self.run("key", "create", name, "--tenant", tenant, *flags) for name in names]
        self.until("the gateways accept the keys", lambda: all(accepts(url, secrets[-1]) for url in self.gateways))
        return secrets

    def metric(self, name):
        """Returns the sum of a gateway metric over all labels and gateways."""
        return sum(metric(f"http://{at}", f"rowen_gateway_{name}") for at in self.metrics)

    def invoice(self, tenant):
        """Returns the invoice when it has stopped changing."""
        last = None
        while True:
            time.sleep(3 * REPORT_SECONDS)
            rows = self.json("invoice", "--tenant", tenant)["rows"]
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
def running():
    """Yields a started market. If the body fails, the directory with the logs is kept."""
    market = Market(Path(tempfile.mkdtemp(prefix="rowen-market-")))
    try:
        market.start_dev("--nodes", 1, "--gpus", GPUS, "--node-lease-ms", 30000, f"--gateway-arg={market.metrics_flag()}")
        market.note_gateway(market.directory / "data/gateways/dev")
        yield market
    except BaseException:
        print(f"The logs are in {market.directory}.", file=sys.stderr)
        raise
    finally:
        market.stop()
    shutil.rmtree(market.directory)


def main(check, parser):
    """Calls `check(market, options)`, which raises `Failure` if a promise is broken."""
    options = parser.parse_args()
    sys.stdout.reconfigure(line_buffering=True)
    try:
        with running() as market:
            check(market, options)
    except Failure as failure:
        sys.exit(f"FAILED: {failure}")
