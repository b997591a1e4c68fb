"""Only data loader workers block SIGTERM. `test_callbacks.py` covers PyTorch's real workers."""

import subprocess
import sys

PROGRAM = """
import multiprocessing, os, signal, subprocess, sys
from rowen import preemption

REPORT = "import signal; print(signal.SIGTERM in signal.pthread_sigmask(signal.SIG_BLOCK, []), flush=True)"

def run(**options):
    subprocess.run([sys.executable, "-c", REPORT], check=True, **options)

def other():
    exec(REPORT)
    run()

def _worker_loop():
    exec(REPORT)
    run(preexec_fn=os.setsid)

with preemption.defer_sigterm():
    run(preexec_fn=os.setsid)
    for target in (other, _worker_loop):
        process = multiprocessing.get_context("fork").Process(target=target)
        process.start()
        process.join()
"""


def test_other_child_processes_still_receive_sigterm(tmp_path, monkeypatch):
    monkeypatch.setenv("ROWEN_NOTICE_FILE", str(tmp_path / "notice"))
    output = subprocess.check_output([sys.executable, "-c", PROGRAM], text=True)
    processes = ["program", "process", "program of the process", "worker", "program of the worker"]
    assert len(output.split()) == len(processes)
    assert [name for name, is_blocked in zip(processes, output.split()) if is_blocked == "True"] == ["worker"]
