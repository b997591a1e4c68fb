"""Real Lightning and Hugging Face jobs that a job of higher priority preempts twice."""

import json
import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest
import rowen

TIME_LIMIT_S = 600
PROGRAMS = Path(__file__).parent / "programs"
URGENT = {"name": "urgent", "priority": 90, "workers": 2, "resources": {"gpus": 8}, "command": "true"}
# A step has two batches, and an epoch has four steps. The first notice arrives while step 2 accumulates gradients, and
# the second in the last batch of step 8, which ends an epoch.
PAUSES = [3, 12]
STEPS_BY_ATTEMPT = [[1, 2], [3, 4, 5, 6, 7, 8], [9, 10, 11, 12]]


@pytest.fixture(scope="module")
def env(tmp_path_factory):
    """Adds the installed wheel, and nothing else from its environment, to the frameworks' environment."""
    site = tmp_path_factory.mktemp("site")
    (site / "rowen").symlink_to(Path(rowen.__file__).parent)
    return {"PYTHONPATH": str(site), "PYTHONDONTWRITEBYTECODE": "1", "OMP_NUM_THREADS": "1", "HF_HUB_OFFLINE": "1"}


def events_in(lines):
    for line in lines:
        print(line["rank"], line["text"], file=sys.stderr)
        if line["text"].startswith("EVENT "):
            yield json.loads(line["text"].removeprefix("EVENT "))


def submit(client, program, directory, workers, devices, env):
    directory.mkdir()
    command = [os.environ["TORCH_PYTHON"], PROGRAMS / program, directory / "checkpoints", workers, devices]
    spec = {"name": directory.name, "priority": 10, "workers": workers, "resources": {"gpus": devices}, "env": env}
    return client.submit({**spec, "working_dir": str(directory), "command": shlex.join(map(str, command))})["id"]


@pytest.mark.parametrize(
    "program, workers, devices, kept",
    [
        ("train_lightning.py", 1, 1, "step-10.ckpt"),
        ("train_lightning.py", 2, 1, "step-10.ckpt"),
        ("train_lightning.py", 1, 2, "step-10.ckpt"),
        ("train_huggingface.py", 1, 1, "checkpoint-12"),
        ("train_huggingface.py", 2, 1, "checkpoint-12"),
    ],
)
def test_a_job_that_is_preempted_twice_loses_no_step(client, env, tmp_path, program, workers, devices, kept):
    reference = submit(client, program, tmp_path / "reference", workers, devices, {**env, "PAUSES": "[]"})
    expected = [event["weights"] for event in events_in(client.logs(reference, follow=True)) if "weights" in event]
    assert client.wait(reference)["state"] == "completed"

    script = {"PAUSES": json.dumps(PAUSES), "UNAWARE_RANK": "0" if workers > 1 else "none"}
    job = submit(client, program, tmp_path / "preempted", workers, devices, {**env, **script})
    paused = []
    for event in events_in(client.logs(job, follow=True)):
        if "paused" in event:
            paused.append(event["paused"])
            if paused.count(event["paused"]) == devices:
                assert client.wait(client.submit(URGENT)["id"], timeout=100)["state"] == "completed"

    finished = client.wait(job)
    assert (finished["state"], finished["attempt"], finished["failures"]) == ("completed", 3, 0)
    assert finished["checkpoint_unix_ms"]
    for attempt, steps in enumerate(STEPS_BY_ATTEMPT, 1):
        events = list(events_in(client.logs(job, attempt=attempt)))
        for rank in range(workers * devices):
            assert [event["step"] for event in events if "step" in event and event["rank"] == rank] == steps
        # Only the last attempt returns from training, with exactly the weights of the uninterrupted job.
        assert [event["weights"] for event in events if "weights" in event] == (expected if attempt == 3 else [])
    assert len(expected) == workers * devices
    assert os.listdir(tmp_path / "preempted/checkpoints") == [kept]
    if program == "train_huggingface.py":
        assert (tmp_path / "preempted/checkpoints" / kept / "rowen_complete").exists()


def test_an_interrupted_save_is_not_resumed_from(env, tmp_path):
    for step, state in [(9, "{}"), (10, "{}"), (11, "{"), (12, None)]:
        (tmp_path / f"checkpoint-{step}").mkdir()
        if state:
            (tmp_path / f"checkpoint-{step}/trainer_state.json").write_text(state)
    for name in ["step-9.ckpt", "step-10.ckpt", "partial.ckpt"]:
        (tmp_path / name).touch()
    program = (
        "from rowen import huggingface, lightning\n"
        "print(huggingface.latest_checkpoint('.'), lightning.PreemptionCheckpoint('.').latest().name)\n"
        "open('checkpoint-9/rowen_complete', 'w').close()\n"
        "print(huggingface.latest_checkpoint('.'))"
    )
    output = subprocess.check_output([os.environ["TORCH_PYTHON"], "-c", program], cwd=tmp_path, env=env, text=True)
    assert output.split() == ["checkpoint-10", "step-10.ckpt", "checkpoint-9"]
