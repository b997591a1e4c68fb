#!/usr/bin/env python3
"""Runs examples/smollm: a model from the Hugging Face Hub, served by llama.cpp through a gateway."""

import json
import subprocess
import sys
import time
import urllib.error
import urllib.request
from http.client import HTTPResponse

import harness
from harness import assignments, rowen

sys.path.append(str(harness.ROOT / "dev/benches/serving"))
import install

from dev.testbed import wait

FILE = "examples/smollm/filler.yaml"
GATEWAY_DIR = harness.WORK / "smollm-gateway"


def ready_addresses() -> list[str]:
    filler = json.loads(rowen("filler", "show", "smollm", "-o", "json"))
    return [instance["address"] for instance in filler["instances"] if instance["state"] == "ready"]


def new_key(name: str) -> str:
    return json.loads(rowen("key", "create", name, "--tenant", "smollm", "-o", "json"))["secret"]


def post(url: str, key: str, body: dict[str, object]) -> HTTPResponse:
    headers = {"Authorization": f"Bearer {key}", "Content-Type": "application/json"}
    data = json.dumps({"model": "smollm2", "temperature": 0, **body}).encode()
    return urllib.request.urlopen(urllib.request.Request(url, data, headers), timeout=60)


def gateway_url(key: str) -> str:
    """Waits until the gateway knows the key and the model."""
    wait("the gateway to start", (GATEWAY_DIR / "address").exists, 30)
    url = (GATEWAY_DIR / "address").read_text().strip() + "/v1"
    request = urllib.request.Request(f"{url}/models/smollm2", headers={"Authorization": f"Bearer {key}"})

    def is_known() -> bool:
        try:
            urllib.request.urlopen(request, timeout=10).close()
        except urllib.error.HTTPError:
            return False
        return True

    wait("the gateway to offer the model", is_known, 30)
    return url


def serves() -> str:
    with install.locked():
        server = install.llama_server()
    rowen("buyer", "set", "smollm", "--credit", "10")
    settings = {"env.PYTHON": harness.PYTHON, "env.LLAMA_SERVER": server, "instances.max": 1}
    rowen("filler", "deploy", FILE, *assignments(settings))
    rowen("model", "price", "smollm2", "--input", "0.10", "--output", "0.40")
    began = time.monotonic()
    wait("an instance to be ready", ready_addresses, 600)
    ready_s = time.monotonic() - began
    key = new_key("chat")
    body = {"messages": [{"role": "user", "content": "What is the capital of France?"}], "max_tokens": 16}
    with post(f"{gateway_url(key)}/chat/completions", key, body) as response:
        text = json.load(response)["choices"][0]["message"]["content"]
    assert "Paris" in text, text
    return f"ready after {ready_s:.1f} s: {text!r}"


def requires_key() -> None:
    try:
        post(f"http://{ready_addresses()[0]}/v1/completions", "wrong", {"prompt": "Hi", "max_tokens": 1}).close()
    except urllib.error.HTTPError as error:
        assert error.code == 401, error
    else:
        raise AssertionError("the engine accepted a wrong key")


def drains() -> None:
    """The only instance finishes a stream that started before the filler was removed."""
    key = new_key("drain")
    body = {"prompt": "Once upon a time", "max_tokens": 48, "stream": True}
    with post(f"{gateway_url(key)}/completions", key, body) as response:
        response.readline()
        rowen("filler", "remove", "smollm")
        rest = response.read().decode()
    assert '"finish_reason":"length"' in rest and rest.rstrip().endswith("data: [DONE]"), rest[-500:]


def main() -> int:
    cases = [("answers a prompt", serves), ("requires the engine key", requires_key), ("drains a stream", drains)]
    with subprocess.Popen([harness.ROWEN, "gateway", "--listen", "127.0.0.1:0", "--data-dir", GATEWAY_DIR]) as gateway:
        try:
            return harness.run_cases("smollm", cases)
        finally:
            gateway.terminate()


sys.exit(main())
