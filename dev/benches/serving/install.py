"""Installs llama.cpp's server and the model, once for all runs."""

import fcntl
import hashlib
import http.client
import os
import shutil
import subprocess
import sys
import tempfile
import urllib.request
from dataclasses import dataclass
from pathlib import Path

CACHE = Path(os.environ.get("ROWEN_CI_CACHE") or "/tmp/rowen-ci-cache", "serving").resolve()
MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
MODEL_FILES = ("config.json", "tokenizer.json", "model.safetensors")


class Missing(Exception):
    """Something that the check needs cannot be had on this machine."""


@dataclass(frozen=True)
class Installed:
    """The engine and its weights."""

    server: Path
    model: Path
    sha256: str


def install() -> Installed:
    """Gives the engine and its weights, and installs those that are not there yet."""
    CACHE.mkdir(parents=True, exist_ok=True)
    with open(CACHE / "lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        server, model = llama_server(), gguf_model()
    with model.open("rb") as weights:
        return Installed(server, model, hashlib.file_digest(weights, "sha256").hexdigest())


def llama_server() -> Path:
    if found := shutil.which("llama-server"):
        return Path(found).absolute()
    prefix = CACHE / "llama"
    # A prefix cannot be moved, so a mark tells a whole one from one whose installation was cut short.
    whole = prefix / "whole"
    if not whole.exists():
        if not shutil.which("micromamba"):
            raise Missing("llama-server and micromamba are missing")
        shutil.rmtree(prefix, ignore_errors=True)
        words = ["create", "-qy", "-p", str(prefix), "--override-channels", "-c", "conda-forge", "llama.cpp=*=cpu*"]
        subprocess.run(["micromamba", *words], check=True)
        whole.touch()
    return prefix / "bin/llama-server"


def gguf_model() -> Path:
    model = CACHE / "smollm2-135m-instruct-q8_0.gguf"
    if model.exists():
        return model
    with tempfile.TemporaryDirectory(dir=CACHE) as folder:
        for name in MODEL_FILES:
            download(f"https://huggingface.co/{MODEL}/resolve/main/{name}", Path(folder, name))
        if subprocess.run([sys.executable, "-m", "venv", f"{folder}/venv"]).returncode != 0:
            raise Missing("Python's venv module is missing, so the model cannot be converted")
        python = f"{folder}/venv/bin/python"
        pip = [python, "-m", "pip", "install", "--quiet", "--disable-pip-version-check"]
        subprocess.run([*pip, "gguf==0.19.0", "numpy>=2,<3"], check=True)
        subprocess.run([python, Path(__file__).with_name("convert.py"), folder, f"{folder}/model.gguf"], check=True)
        Path(folder, "model.gguf").rename(model)
    return model


def download(url: str, path: Path) -> None:
    try:
        with urllib.request.urlopen(url, timeout=300) as answer, path.open("wb") as file:
            shutil.copyfileobj(answer, file)
            if answer.length:
                raise Missing(f"{url} ends {answer.length} bytes early")
    except (OSError, http.client.HTTPException) as error:
        raise Missing(f"{url} cannot be had ({error})") from error
