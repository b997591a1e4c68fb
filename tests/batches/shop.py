"""Runs a cluster whose gateways share a batch store, and sells one model on it."""

import json
import shlex
import subprocess
import urllib.request
from collections import Counter
from contextlib import contextmanager, suppress

import install
import openai
from cluster import running
from settings import NODE_GPUS

from dev.testbed import ROWEN, free_address, free_port

MODEL, CHAT = "chat", "/v1/chat/completions"
GATEWAYS = ("east", "west")
SIMULATION = f"exec {shlex.quote(ROWEN)} sim engine"
# The input and output prices in millionths of a dollar per token. Batches pay half.
PRICES = (2, 8)


class Shop:
    def __init__(self, cluster, options):
        self.cluster, self.rowen = cluster, cluster.run
        self.data = cluster.directory / "store"
        self.store = self.start_s3() if options.store == "s3" else str(self.data)
        self.addresses = {name: free_address() for name in GATEWAYS}
        self.metrics = {name: free_address() for name in GATEWAYS}
        cluster.kill("gateway")
        for name, address in self.addresses.items():
            flags = ["--listen", address, "--data-dir", f"{name}/data", "--threads", "2"]
            flags += ["--metrics-listen", self.metrics[name]]
            flags += ["--batch-store", self.store, "--batch-fill", options.batch_fill]
            cluster.start(name, "--tls", cluster.certificate("gateway", name), "gateway", *flags)

    def start_s3(self):
        cluster, prefix = self.cluster, install.CACHE / "seaweedfs"
        with install.locked():
            if not (prefix / "bin/weed").exists():
                channel = ["--override-channels", "-c", "conda-forge"]
                subprocess.run(["micromamba", "create", "-qy", "-p", prefix, *channel, "seaweedfs"], check=True)
        self.data.mkdir()
        names = [f"{part}.port{kind}" for part in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")]
        ports = {name: free_port() for name in names}
        url = f"http://127.0.0.1:{ports['s3.port']}"
        cluster.env = env = {name: value for name, value in cluster.env.items() if not name.startswith("AWS_")}
        env.update(AWS_ACCESS_KEY_ID="test", AWS_SECRET_ACCESS_KEY="test", AWS_ENDPOINT=url, AWS_ALLOW_HTTP="true")
        env.update(NO_PROXY="127.0.0.1")
        command = [prefix / "bin/weed", "-logtostderr", "server", "-s3", f"-dir={self.data}", "-s3.port.iceberg=0"]
        command += ["-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false"]
        command += ["-master.volumeSizeLimitMB=256", "-volume.max=32"]
        command += [f"-{name}={port}" for name, port in ports.items()]
        cluster.spawn("s3", *command)
        put = ["curl", "-sf", "--noproxy", "*", "--aws-sigv4", "aws:amz:us-east-1:s3", "-u", "test:test", "-XPUT"]
        cluster.until("the bucket exists", lambda: subprocess.run([*put, f"{url}/files"]).returncode == 0)
        self.listing = [*put[:-1], f"{url}/files"]
        return "s3://files/cluster"

    def restart(self, gateway, *flags):
        """Stops a gateway with SIGTERM, and starts it with further flags."""
        self.cluster.terminate(gateway)
        self.cluster.start(gateway, *self.cluster.commands[gateway], *flags)

    def is_store_empty(self):
        if self.store.startswith("s3:"):
            return b"/file-" not in subprocess.check_output(self.listing)
        return [path.name for path in self.data.glob("rowen-batches/*")] == ["identity"]

    def sell(self, command, instances, **serve):
        spec = {"name": MODEL, "command": command, "serve": {"model": MODEL, "engine": "vllm"} | serve}
        spec |= {"resources": {"gpus": NODE_GPUS}, "instances": {"min": 0, "max": instances}, "value_per_gpu_hour": 1}
        spec |= {"warm_up": "1s", "settle": "0s", "notice": "1s", "withdraw": "0s"}
        spec["readiness"] = {"http": "/health", "period": "250ms"}
        self.rowen("filler", "deploy", self.cluster.write("filler.json", spec))
        self.rowen("model", "price", MODEL, "--input", str(PRICES[0]), "--output", str(PRICES[1]))

    def sell_llama(self, slots):
        installed = install.install()
        command = f"OMP_NUM_THREADS=1 MKL_NUM_THREADS=1 exec {installed.server} --model {installed.model}"
        command += f' --host 127.0.0.1 --port "$ROWEN_PORT" --threads 1 --parallel {slots} --ctx-size 2048'
        self.sell(f"{command} --embeddings --pooling mean", 1, engine="llama.cpp", concurrency=slots)

    def ready(self):
        return len(self.cluster.json("filler", "endpoints", MODEL)["ready"])

    def problem(self, text):
        return next((line for line in self.cluster.json("status")["problems"] if text in line), None)

    def buyer(self, tenant, *key_flags, credit="1000"):
        """Returns a client for each gateway."""
        self.rowen("buyer", "set", tenant, "--credit", credit)
        key = self.rowen("key", "create", "app", "--tenant", tenant, *key_flags).strip()
        clients = [openai.OpenAI(base_url=f"http://{at}/v1", api_key=key) for at in self.addresses.values()]

        def is_accepted():
            with suppress(openai.APIError):
                return all(client.models.list().data for client in clients)

        self.cluster.until("the gateways accept the key", is_accepted)
        return clients

    def metric(self, gateway, name):
        with suppress(OSError), urllib.request.urlopen(f"http://{self.metrics[gateway]}/metrics", timeout=9) as page:
            return next(int(line.split()[1]) for line in page if line.startswith(f"rowen_gateway_{name} ".encode()))
        return 0

    def wait_reason(self, client, batch):
        return self.cluster.until("the batch waits", lambda: client.batches.retrieve(batch.id).wait_reason)

    def finish(self, client, batch):
        """Waits for the end. Returns the batch, its answers and its errors, after checking that each line has one."""
        active = ("in_progress", "finalizing", "cancelling")
        self.cluster.until("the batch ends", lambda: client.batches.retrieve(batch.id).status not in active)
        batch = openai.types.Batch.model_validate(client.batches.retrieve(batch.id).to_dict())
        answers, errors = (
            [json.loads(line) for line in client.files.content(file).content.splitlines()] if file else []
            for file in (batch.output_file_id, batch.error_file_id)
        )
        counts = batch.request_counts
        assert (len(answers), len(errors)) == (counts.completed, counts.failed)
        assert sorted(int(line["custom_id"]) for line in answers + errors) == list(range(counts.total))
        return batch, answers, errors

    def check_invoice(self, tenant, answers):
        """Compares the invoice with the usage in the answers, and returns its total."""
        received, billed = Counter(), Counter()
        for answer in answers:
            usage = answer["response"]["body"]["usage"]
            received["input"] += usage.get("prompt_tokens", usage.get("input_tokens"))
            received["output"] += usage.get("completion_tokens", usage.get("output_tokens", 0))
        invoice = self.cluster.json("invoice", "--tenant", tenant)
        for charge in (row["tokens"] for row in invoice["rows"]):
            assert charge["tier"] == "batch", charge
            billed[charge["token_type"].replace("cached", "input")] += charge["count"]
        assert billed == received, (billed, received)
        assert 2 * invoice["total_micros"] == PRICES[0] * billed["input"] + PRICES[1] * billed["output"]
        return invoice["total_micros"]


def chat(prompt, tokens, **fields):
    return {"model": MODEL, "messages": [{"role": "user", "content": prompt}], "max_tokens": tokens, **fields}


def jsonl(bodies, url=CHAT):
    lines = ({"custom_id": str(at), "method": "POST", "url": url, "body": body} for at, body in enumerate(bodies))
    return "".join(json.dumps(line) + "\n" for line in lines).encode()


def submit(client, bodies, url=CHAT, **settings):
    file = client.files.create(file=("requests.jsonl", jsonl(bodies, url)), purpose="batch")
    return client.batches.create(input_file_id=file.id, endpoint=url, completion_window="24h", **settings)


@contextmanager
def opened(directory, options):
    with running(directory) as cluster:
        yield Shop(cluster, options)
        assert cluster.json("status")["violations"] == []
