"""The list of replicas inside a task, and changes to their range."""

import sys

import pytest
import rowen
from clusters import until

WATCHER = """
import rowen

for count in (1, 3):
    for replicas in rowen.replicas.watch("work", timeout=60):
        if [one["ready"] for one in replicas] == [True] * count:
            break
    print([one["number"] for one in rowen.replicas.current("work")], flush=True)
"""


def test_a_task_sees_its_job_grow(client):
    roles = [
        {"name": "watch", "resources": {"gpus": 0}, "command": [sys.executable, "-c", WATCHER]},
        {"name": "work", "restart": "replica", "resources": {"gpus": 1}, "command": "sleep 600"},
    ]
    job = client.submit({"name": "growing", "until": "watch", "roles": roles})["id"]
    until(lambda: client.job(job)["state"] == "running")
    lines = client.logs(job, follow=True, stream="stdout")
    assert next(lines)["text"] == "[0]"
    with pytest.raises(rowen.RowenError, match="is not a role"):
        client.set_replicas(job, "wrok", 1, 3)
    client.set_replicas(job, "work", 1, 3)
    assert next(lines)["text"] == "[0, 1, 2]"
    assert client.wait(job, timeout=60)["state"] == "completed"


def test_there_is_no_list_outside_a_job_with_roles():
    with pytest.raises(rowen.RowenError, match="ROWEN_ROLE is not set"):
        rowen.replicas.current()
