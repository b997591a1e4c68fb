"""Notices and checkpoint reports, inside real tasks and outside them."""

import signal
import subprocess
import sys

import pytest
import rowen
from clusters import free_address, texts, until

PREEMPTED = """
import os, signal, rowen
from rowen import preemption

if os.environ["ROWEN_ATTEMPT"] == "1":
    signals, wakeup = os.pipe2(0)
    os.set_blocking(wakeup, False)
    signal.set_wakeup_fd(wakeup)
    with preemption.defer_sigterm():
        print(preemption.notice(), preemption.wait(0.01), preemption.release(), rowen.checkpointed(), flush=True)
        notice = preemption.wait()
        print(signal.Signals(os.read(signals, 1)[0]).name, 500 < notice.seconds_left() <= 600, flush=True)
        preemption.release()
        signal.pause()
print("resumed")
"""


def test_a_preempted_task_survives_sigterm_and_releases_its_gpus(client):
    spec = {"name": "victim", "priority": 10, "notice": "10m", "resources": {"gpus": 8}}
    job = client.submit({**spec, "command": [sys.executable, "-c", PREEMPTED]})["id"]
    lines = client.logs(job, follow=True, stream="stdout")
    assert next(lines)["text"] == "None None False True"
    until(lambda: client.job(job)["checkpoint_unix_ms"])
    urgent = {"name": "urgent", "priority": 90, "workers": 2, "resources": {"gpus": 8}, "command": "true"}
    assert client.plan(urgent)["fits_by_eviction"]
    assert client.wait(client.submit(urgent)["id"], timeout=60)["state"] == "completed"
    assert texts(lines) == ["SIGTERM True", "resumed"]


def test_heartbeats_postpone_the_progress_deadline(client):
    program = (
        "import time, rowen\nend = time.monotonic() + 12\n"
        "while time.monotonic() < end: assert rowen.heartbeat(); time.sleep(0.01)"
    )
    spec = {"name": "watched", "progress": {"timeout": "5s", "restarts": 0}}
    busy = client.submit({**spec, "command": [sys.executable, "-c", program]})["id"]
    hung = client.submit({**spec, "command": "sleep 600"})["id"]
    assert client.wait(hung, timeout=60)["why"]["code"] == "no_progress"
    assert client.wait(busy, timeout=60)["state"] == "completed"


def test_a_client_in_a_task_needs_an_address(dev, client):
    program = (
        "import rowen\ntry: rowen.Client()\nexcept rowen.RowenError as error: print(error.code)\n"
        f"print(rowen.Client({dev.addresses}).job('inside')['spec']['name'])"
    )
    job = client.submit({"name": "inside", "command": [sys.executable, "-c", program]})["id"]
    assert texts(client.logs(job, follow=True)) == ["invalid_configuration", "inside"]


def test_outside_a_task():
    assert (rowen.preemption.notice(), rowen.checkpointed(), rowen.preemption.release()) == (None, False, False)
    assert rowen.heartbeat() is False
    with pytest.raises(rowen.RowenError) as error:
        rowen.preemption.wait()
    assert error.value.code == "not_in_task"


def test_a_report_to_a_stopped_agent_is_only_logged(monkeypatch, caplog):
    monkeypatch.setenv("ROWEN_NOTICE_URL", f"http://{free_address()}/notice/secret")
    assert rowen.checkpointed() is False
    assert len(caplog.records) == 1 and "secret" not in caplog.text


@pytest.mark.parametrize("handler, code", [("signal.SIG_DFL", -signal.SIGTERM), ("lambda *_: exit(5)", 5)])
def test_sigterm_without_a_notice_has_its_previous_effect(handler, code):
    program = (
        f"import signal, rowen\nsignal.signal(signal.SIGTERM, {handler})\n"
        "with rowen.preemption.defer_sigterm(): signal.raise_signal(signal.SIGTERM)"
    )
    assert subprocess.run([sys.executable, "-c", program]).returncode == code
