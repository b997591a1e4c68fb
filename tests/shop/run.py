#!/usr/bin/env python3
"""Tests what buyers and marketplaces use, with three replicas, four agents and two gateways.

    receipts     compares the receipts of 10,000 requests with the invoice, and then kills a gateway
    agents       runs the Vercel AI SDK, the OpenAI Agents SDK and pydantic-ai against llama.cpp with a scripted model
    marketplace  checks the model list for OpenRouter, and validates it if OPENROUTER_SCHEMA names a copy of
                 assets/provider-monitor-schema-v2.openapi.json from github.com/OpenRouterTeam/docs

Set ROWEN to the binary. The first run installs the clients. `agents` also installs llama.cpp, and needs npm.
"""

import argparse
import importlib
import os
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path += [str(ROOT / part) for part in (".", "dev/benches/serving", "tests/batches", "tests/engines/scripted")]
import install

PACKAGES = ("openai-agents==0.30.0", "pydantic-ai-slim[openai]==2.85.0", "jsonschema==4.26.0", "gguf==0.19.0")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("check", choices=["receipts", "agents", "marketplace"])
    parser.add_argument("--store", choices=["directory", "s3"], default="directory")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--keep", type=Path, help="keep the cluster's files and logs in this new directory")
    options = parser.parse_args(namespace=argparse.Namespace(batch_fill="75"))
    with install.locked():
        python = install.environment("shop", PACKAGES) / "python"
    if Path(sys.prefix) != python.parents[1]:
        os.execv(python, [python, "-Bu", *sys.argv])
    with tempfile.TemporaryDirectory(prefix="rowen-shop-") as temporary:
        directory = (options.keep or Path(temporary, "cluster")).resolve()
        directory.mkdir()
        with importlib.import_module("shop").opened(directory, options) as shop:
            importlib.import_module(f"check_{options.check}").check(shop, options)
    print("passed")


if __name__ == "__main__":
    main()
