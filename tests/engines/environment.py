"""Installs vLLM for a machine without a GPU, its model, and the request models of SGLang."""

import email
import shlex
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))
sys.path.append(str(Path(__file__).resolve().parents[2] / "dev/benches/serving"))
import install

VLLM = "vllm==0.36.0"
SGLANG = "sglang==1.0.1"
PREFIX = install.CACHE / "vllm"
PYTHON = PREFIX / "bin/python"
MODEL = PREFIX / "model"
SGLANG_SOURCE = PREFIX / "sglang"
PLUGIN = Path(__file__).resolve().parent / "vllm_cpu"
PACKAGE = Path(__file__).resolve().parents[2] / "python/src"
CONTEXT_TOKENS = 2048


def vllm_command(port: str) -> str:
    """Returns the shell command that starts vLLM on loopback. `port` can be a variable, such as `$ROWEN_PORT`.

    More flags can be appended. vLLM reads its key from `VLLM_API_KEY`, and serves the model as `smollm`.
    """
    vllm, model, plugin, package = (shlex.quote(str(path)) for path in (PREFIX / "bin/vllm", MODEL, PLUGIN, PACKAGE))
    return (
        f'export PYTHONPATH={plugin}:{package}"${{PYTHONPATH:+:$PYTHONPATH}}"'
        " VLLM_NO_USAGE_STATS=1 DO_NOT_TRACK=1 HF_HUB_OFFLINE=1 VLLM_HOST_IP=127.0.0.1"
        " OMP_NUM_THREADS=1 MKL_NUM_THREADS=1\n"
        f'exec {vllm} serve {model} --served-model-name smollm --host 127.0.0.1 --port "{port}"'
        f" --dtype float32 --enforce-eager --max-model-len {CONTEXT_TOKENS} --block-size 16 --max-num-seqs 32"
        " --enable-prompt-tokens-details --shutdown-timeout 2 --middleware rowen.vllm.Continuation"
        f" --enable-auto-tool-choice --tool-call-parser hermes --chat-template {plugin}/chat.jinja"
    )


def wheel(requirement):
    directory = PREFIX / "wheels" / requirement
    subprocess.run([PYTHON, "-m", "pip", "download", "-q", "--no-deps", "-d", directory, requirement], check=True)
    return next(directory.glob("*.whl"))


def cpu_requirements(path):
    """Returns the requirements of vLLM's wheel, without those for CUDA, which it lists from `torch` on."""
    with zipfile.ZipFile(path) as archive:
        name = next(name for name in archive.namelist() if name.endswith(".dist-info/METADATA"))
        listed = email.message_from_bytes(archive.read(name)).get_all("Requires-Dist")
    common = listed[: next(index for index, line in enumerate(listed) if line.startswith("torch=="))]
    return [line for line in common if "extra" not in line and not line.startswith("compressed-tensors")]


def install_vllm():
    if not shutil.which("micromamba"):
        raise install.Missing("micromamba is missing")
    shutil.rmtree(PREFIX, ignore_errors=True)
    packages = ["python=3.11", "pytorch=2.13.0=cpu*", "torchvision=*=cpu*", "pip"]
    create = ["micromamba", "create", "-qy", "-p", PREFIX, "--override-channels", "-c", "conda-forge"]
    subprocess.run([*create, *packages], check=True)
    subprocess.run([PYTHON, "-m", "pip", "install", "-q", "uv"], check=True)

    def uv(verb, *words):
        subprocess.run([PREFIX / "bin/uv", "pip", verb, "-q", "--no-cache", "-p", PYTHON, *words], check=True)

    vllm = wheel(VLLM)
    uv("install", *cpu_requirements(vllm), "loguru")
    uv("install", "--no-deps", vllm, "compressed-tensors==0.20.1")
    uv("uninstall", "triton")
    with zipfile.ZipFile(wheel(SGLANG)) as archive:
        archive.extractall(SGLANG_SOURCE, [name for name in archive.namelist() if name.endswith(".py")])
    shutil.rmtree(PREFIX / "wheels")
    MODEL.mkdir()
    for name in (*install.TOKENIZER_FILES, "generation_config.json", "model.safetensors"):
        install.download(name, MODEL / name)


def prepare():
    """Installs everything that is missing."""
    marker, versions = PREFIX / "installed", f"{VLLM} {SGLANG}"
    with install.locked():
        if not marker.exists() or marker.read_text() != versions:
            install_vllm()
            marker.write_text(versions)


if __name__ == "__main__":
    prepare()
