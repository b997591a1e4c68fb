"""Starts the engines of the conformance suite, and sends requests to them."""

import http.client
import json
import os
import re
import shlex
import subprocess
import textwrap
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import environment
from environment import install

from dev.testbed import ROWEN, Failure, check_running, spawn, wait

ROOT = Path(__file__).resolve().parents[2]
KEY, MODEL = "conformance-key", "smollm"
START_SECONDS, REQUEST_SECONDS = 600, 120


@dataclass
class Engine:
    name: str
    # The engine whose behavior is expected of this one.
    kind: str
    port: int
    process: subprocess.Popen
    log: Path

    @contextmanager
    def send(self, path, body=None, key=KEY):
        """Yields the response to a POST, or to a GET if there is no body."""
        headers = {"Content-Type": "application/json"} | ({"Authorization": f"Bearer {key}"} if key else {})
        with closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=REQUEST_SECONDS)) as connection:
            connection.request(*(("GET", path, None) if body is None else ("POST", path, json.dumps(body))), headers)
            with connection.getresponse() as response:
                yield response

    def status(self, path, body=None, key=KEY):
        with self.send(path, body, key) as response:
            return response.status

    def call(self, path, body=None):
        with self.send(path, body) as response:
            return json.load(succeeded(response))

    def events(self, path, body):
        """Yields the data of each event. `[DONE]` is a string."""
        with self.send(path, body) as response:
            for line in succeeded(response):
                if line.startswith(b"data: "):
                    yield "[DONE]" if line.strip() == b"data: [DONE]" else json.loads(line[6:])

    def wait_until_ready(self):
        def is_ready():
            check_running(self.process, self.log)
            with suppress(OSError):
                return self.status("/health", key=None) == 200

        try:
            wait(self.name, is_ready, START_SECONDS, 0.5)
        except Failure as failure:
            raise Failure(f"{self.name} did not start:\n{self.log.read_text()[-2000:]}") from failure


def succeeded(response):
    if response.status != 200:
        raise Failure(f"status {response.status}: {response.read()[:300]}")
    return response


def example_middleware(directory):
    """Writes the module from the vLLM example to `directory`, and returns the example's flag for it."""
    example = (ROOT / "examples/engines/vllm.yaml").read_text()
    name, source = re.search(r"""/(\w+\.py)" <<'END'\n(.*?)^ *END$""", example, re.S | re.M).groups()
    (directory / name).write_text(textwrap.dedent(source))
    return re.search(r"--middleware \S+", example).group()


def simulation(_):
    return f"exec {shlex.quote(ROWEN)} sim engine --model {MODEL}"


def llama_cpp(_):
    installed = install.install()
    words = [str(installed.server), "--model", str(installed.model), "--alias", MODEL, "--host", "127.0.0.1"]
    words += f"--parallel 4 --ctx-size {4 * environment.CONTEXT_TOKENS} --threads 1 --threads-batch 1".split()
    return f'exec {shlex.join(words)} --port "$ROWEN_PORT"'


def bare_vllm(_):
    environment.prepare()
    return environment.vllm_command("$ROWEN_PORT")


def vllm(directory):
    return f"{bare_vllm(directory)} {example_middleware(directory)}"


# The kind of each engine, and a function that installs it and returns its shell command.
ENGINES = {
    "simulation": ("vllm", simulation),
    "llama.cpp": ("llama_cpp", llama_cpp),
    "vllm": ("vllm", vllm),
    "vllm-without-middleware": ("bare_vllm", bare_vllm),
}


@contextmanager
def started(name, port, directory):
    """Yields an engine that may not be ready yet."""
    # Rowen sets these variables for an instance that serves several tenants.
    env = dict.fromkeys(("ROWEN_API_KEY", "VLLM_API_KEY", "LLAMA_API_KEY"), KEY) | {"LLAMA_ARG_CACHE_PROMPT": "false"}
    env |= {"ROWEN_PORT": str(port), "PYTHONPATH": str(directory), "OMP_NUM_THREADS": "1", "MKL_NUM_THREADS": "1"}
    (kind, command), log = ENGINES[name], directory / f"{name}.log"
    process = spawn("sh", "-c", command(directory), log=log, env=os.environ | env, cwd=directory)
    try:
        yield Engine(name, kind, port, process, log)
    finally:
        process.terminate()
        process.wait()
