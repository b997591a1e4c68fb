"""Installs llama.cpp's server, the model and the client programs, once for all runs."""

import fcntl
import hashlib
import http.client
import os
import shutil
import subprocess
import sys
import tempfile
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

CACHE = Path(os.environ.get("ROWEN_CI_CACHE") or "/tmp/rowen-ci-cache", "serving").resolve()
MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
TOKENIZER_FILES = ("config.json", "tokenizer.json", "tokenizer_config.json")
EXAMPLE = Path(__file__).resolve().parents[3] / "examples/smollm"
CLIENTS = ("openai==3.76.1", "anthropic==2.25.0")
AIPERF = ("aiperf==0.13.0",)


class Missing(Exception):
    """A dependency of the check is not available on this machine."""


@dataclass(frozen=True)
class Installed:
    """The engine and its weights."""

    server: Path
    model: Path
    sha256: str


def install() -> Installed:
    """Returns the engine and its weights, and installs them if necessary."""
    with locked():
        server, model = llama_server(), gguf_model()
    with model.open("rb") as weights:
        return Installed(server, model, hashlib.file_digest(weights, "sha256").hexdigest())


def install_clients() -> tuple[Path, Path, Path]:
    """Returns a Python interpreter with the official clients, the `aiperf` program, and the tokenizer's directory."""
    with locked():
        return environment("clients", CLIENTS) / "python", environment("aiperf", AIPERF) / "aiperf", tokenizer()


@contextmanager
def locked() -> Iterator[None]:
    CACHE.mkdir(parents=True, exist_ok=True)
    with open(CACHE / "lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def environment(name: str, packages: tuple[str, ...]) -> Path:
    """Returns the `bin` directory of a virtual environment that contains the packages, given as to pip."""
    directory, listed = CACHE / name, " ".join(packages)
    marker = directory / "installed"
    if not marker.exists() or marker.read_text() != listed:
        if subprocess.run([sys.executable, "-m", "venv", "--clear", directory]).returncode != 0:
            raise Missing("Python's venv module is missing")
        options = ["--quiet", "--disable-pip-version-check", "--no-compile"]
        subprocess.run([directory / "bin/python", "-m", "pip", "install", *options, *packages], check=True)
        marker.write_text(listed)
    return directory / "bin"


def llama_server() -> Path:
    if found := shutil.which("llama-server"):
        return Path(found).absolute()
    prefix = CACHE / "llama"
    # A prefix cannot be moved into place, so a marker file distinguishes a complete installation from a partial one.
    whole = prefix / "whole"
    if not whole.exists():
        if not shutil.which("micromamba"):
            raise Missing("llama-server and micromamba are missing")
        shutil.rmtree(prefix, ignore_errors=True)
        words = ["create", "-qy", "-p", str(prefix), "--override-channels", "-c", "conda-forge", "llama.cpp=*=cpu*"]
        subprocess.run(["micromamba", *words], check=True)
        whole.touch()
    return prefix / "bin/llama-server"


def tokenizer() -> Path:
    directory = CACHE / "tokenizer"
    directory.mkdir(exist_ok=True)
    for name in TOKENIZER_FILES:
        if not (directory / name).exists():
            download(name, CACHE / "partial")
            (CACHE / "partial").rename(directory / name)
    return directory


def gguf_model() -> Path:
    model = CACHE / "smollm2-135m-instruct-q8_0.gguf"
    if model.exists():
        return model
    with tempfile.TemporaryDirectory(dir=CACHE) as directory:
        shutil.copytree(tokenizer(), directory, dirs_exist_ok=True)
        download("model.safetensors", Path(directory, "model.safetensors"))
        python = environment("convert", ("-r", str(EXAMPLE / "requirements.txt"))) / "python"
        subprocess.run([python, EXAMPLE / "convert.py", directory, f"{directory}/model.gguf"], check=True)
        Path(directory, "model.gguf").rename(model)
    return model


def download(name: str, path: Path) -> None:
    url = f"https://huggingface.co/{MODEL}/resolve/main/{name}"
    try:
        with urllib.request.urlopen(url, timeout=300) as answer, path.open("wb") as file:
            shutil.copyfileobj(answer, file)
            if answer.length:
                raise Missing(f"{url} ends {answer.length} bytes early")
    except (OSError, http.client.HTTPException) as error:
        raise Missing(f"cannot download {url}: {error}") from error
