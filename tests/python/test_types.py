"""What `mypy --strict` reports in a user's program."""

import subprocess
import sys

# Strict mode reports an unused `type: ignore`, so each marked line must fail, and all others must pass.
PROGRAM = """
from datetime import timedelta
from pathlib import Path
import rowen

client = rowen.Client()
api, words, env = client.api, ["true"], {"A": "b"}
job = client.submit({"name": "a", "command": words, "env": env, "time_limit": timedelta(1), "working_dir": Path()})
client.submit({"name": "a", "env": {"A": {"secret": "b"}}, "nodes": {"labels": [{"key": "a", "in": ["b"]}]}})
released: rowen.types.Job = client.wait(job)
client.submit(job.wait()["spec"])
client.submit({**job.wait()["spec"], "name": "again"})
client.submit("job.yaml").cancel()
api.set_queue("a", api.get_queue("a"))
api.set_fabric(api.get_fabric())
api.list_jobs(state=["queued", "running"], me=True)

client.submit({"name": "a", "comand": "true"})  # wrong
client.submit({"command": "true"})  # wrong
client.submit({"name": "a", "workers": "2"})  # wrong
client.submit({"name": "a", "resources": {"gpu": 1}})  # wrong
client.submit({"name": "a", "topology": {"required": "rack"}})  # wrong
client.jobs(state="done")  # wrong
client.fillers.apply({"nam": "a"})  # wrong
job["job_id"]  # wrong
job["id"] + "a"  # wrong
job.wait()["state"] == "canceled"  # wrong
job.wait()["spec"]["gpus"]  # wrong
api.submit_job({"name": 1})  # wrong
api.set_queue("a", {"guarantee": 8})  # wrong
api.set_buyer("a", {"credit_micros": "5"})  # wrong
api.list_jobs(mine=True)  # wrong
api.list_jobs(state="done")  # wrong
api.list_nodes()[0]["gpu_type"]  # wrong
api.get_node("a")["state"] == "ready"  # wrong
api.get_lease(1)["state"] == "running"  # wrong

async def main(client: rowen.AsyncClient) -> None:
    await client.submit({"name": "a", "workers": "2"})  # wrong
    (await client.api.get_job(1))["state"] == "done"  # wrong
    async for line in client.logs(job):
        line["txt"]  # wrong
"""


def test_mypy_finds_wrong_keys_types_and_states(tmp_path):
    (tmp_path / "program.py").write_text(PROGRAM.replace("# wrong", "# type: ignore"))
    # mypy rejects its own packages in PYTHONPATH, from which this interpreter borrows it.
    start = "import os, mypy.main; os.environ.pop('PYTHONPATH', None); mypy.main.main()"
    python = tmp_path / "python"
    python.write_text(f'#!/bin/sh\nexec "{sys.executable}" "$@"\n')
    python.chmod(0o755)
    command = [sys.executable, "-c", start, "--strict", "--python-executable", python, "program.py"]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
    assert result.returncode == 0, result.stdout + result.stderr
