#!/usr/bin/env python3
"""Passes the command of each file in examples/engines to its engine's own argument parser, once for each worker."""

import argparse
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from unittest.mock import MagicMock

import environment

if __name__ == "__main__" and Path(sys.prefix).resolve() != environment.PREFIX.resolve():
    environment.prepare()
    os.execv(environment.PYTHON, [environment.PYTHON, "-B", *sys.argv])

import yaml

EXAMPLES = Path(__file__).resolve().parents[2] / "examples/engines"


def arguments(spec, rank):
    """Runs the command with a program that prints its arguments in place of the engine."""
    with tempfile.TemporaryDirectory() as directory:
        program = Path(directory, spec["serve"]["engine"])
        program.write_text('#!/bin/sh\nprintf "%s\\n" "$@"\n')
        program.chmod(0o755)
        own = {"TASK_DIR": directory, "CACHE": directory, "PORT": 8000, "API_KEY": "key", "RANK": rank}
        env = {f"ROWEN_{name}": str(value) for name, value in (own | {"WORKERS": spec.get("workers", 1)}).items()}
        env |= {"PATH": f"{directory}:{os.defpath}", "MASTER_ADDR": "127.0.0.1", "MASTER_PORT": "29500"}
        words = subprocess.check_output(["sh", "-uc", spec["command"]], env=env, text=True).splitlines()
        assert "key" not in words, "other users could read the key with ps"
        # SGLang turns each entry of its configuration file into an argument.
        for file in Path(directory).glob("*.yaml"):
            assert str(file) in words and file.stat().st_mode & 0o077 == 0
            words += [f"--{name}={value}" for name, value in yaml.safe_load(file.read_text()).items()]
        return words


def parse_vllm(words):
    """Returns the number of nodes, the node's rank and the GPUs of the instance."""
    from vllm.entrypoints.cli.serve import ServeSubcommand
    from vllm.utils.argparse_utils import FlexibleArgumentParser

    parser, serve = FlexibleArgumentParser(), ServeSubcommand()
    serve.subparser_init(parser.add_subparsers(dest="subparser"))
    parsed = parser.parse_args(words)
    serve.validate(parsed)
    assert parsed.headless == (parsed.node_rank > 0)
    return parsed.nnodes, parsed.node_rank, parsed.tensor_parallel_size * parsed.pipeline_parallel_size


def parse_sglang(words):
    # These modules import GPU kernels, and define no arguments.
    for name in ("utils.triton_utils", "arg_groups.overrides", "arg_groups.validation_hook"):
        sys.modules.setdefault(f"sglang.srt.{name}", MagicMock(__all__=[]))
    from sglang.srt.server_args import ServerArgs

    parser = argparse.ArgumentParser(allow_abbrev=False)
    ServerArgs.add_cli_args(parser)
    parsed = parser.parse_args(words[1:])
    assert parsed.api_key == "key"
    return parsed.nnodes, parsed.node_rank, parsed.tp_size * parsed.pp_size


if __name__ == "__main__":
    os.environ |= {"VLLM_NO_USAGE_STATS": "1", "HF_HUB_OFFLINE": "1"}
    sys.path += [str(environment.PLUGIN), str(environment.SGLANG_SOURCE)]
    for path in sorted(EXAMPLES.glob("*.yaml"), reverse=True):
        spec = yaml.safe_load(path.read_text())
        parse, workers = {"vllm": parse_vllm, "sglang": parse_sglang}[spec["serve"]["engine"]], spec.get("workers", 1)
        for rank in range(workers):
            assert parse(arguments(spec, rank)) == (workers, rank, workers * spec["resources"]["gpus"]), path
        print(f"ok: {path.name}")
