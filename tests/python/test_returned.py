"""Specs and queues that the API returned are valid requests."""

import pytest
import rowen
from clusters import free_address, texts

RULES = [{"key": "a", "not_in": ["b"]}, {"key": "c", "exists": False}]
SPECS = [
    {"resources": {"gpu_milli": 250}, "env": {"A_ms": "", "B": {"secret": "kept"}}, "working_dir": "/tmp"},
    {"resources": {"gpus": 0, "cpus": 1, "memory": "1GiB"}, "preemptible": False, "array": "1-5%2"},
    {"resources": {"gpus": 0, "cpus": 1}, "preemptible": True, "kind": "batch", "output": "o", "error": "e"},
    {"time_limit": "1h", "signal": "children:USR1@90s", "on_time_limit": "requeue", "notice": "0s", "begin": "+1h"},
    {"checkpoint_interval": "5m", "move_after": "1h", "progress": {"timeout": "9m"}, "restarts": 2, "any_site": True},
    {"failure_notice": "5s", "tolerance": "0s", "checkpoint_resets_restarts": True, "checkpoint_on_notice": True},
    {"workers": 2, "min_workers": 1, "grow_after": "0s", "ranks": True, "priority": 0},
    {"workers": 2, "topology": {"required": "site", "preferred": "node", "locality_wait": "1m", "packing": "balanced"}},
    {"workers": 2, "topology": {"groups": [{"workers": 1, "level": "node"}], "spread": [{"workers": 1, "level": "node"}]}},
    {"nodes": {"labels": RULES, "preferred": RULES, "exclusive": True, "spares": 1, "gpu_models": ["H100"]}},
    {"nodes": {"only": "node1", "exclude": "node2"}, "after": "ok:parent?any:parent", "keep_waiting": True},
    {"cache": [{"from": "/etc/passwd", "size": 5}, f"http://a:b@{free_address()}/file?signature"]},
    {
        "until": "b",
        "roles": [
            {"name": "a", "max_replicas": 2, "readiness": {"tcp": True, "timeout": "1m"}, "nodes": {"only": "node1"}},
            {"name": "b", "after": "a", "pool": "default", "resources": {"gpus": 0, "cpus": 1}, "env": {"A": "b"}},
        ],
    },
]


def without_origin(spec):
    return {key: value for key, value in spec.items() if key != "origin"}


def rejection(call, *args):
    with pytest.raises(rowen.RowenError) as error:
        call(*args)
    assert error.value.status == 400
    return error.value.message


@pytest.mark.parametrize("keys", SPECS)
def test_a_spec_keeps_every_setting(client, keys):
    client.api.set_secret("kept", {"value": "a"})
    client.submit({"name": "parent", "command": "true", "hold": True})
    spec = client.job(client.submit({"name": "first", "command": "true", "hold": True, **keys}))["spec"]
    assert without_origin(client.job(client.submit(spec))["spec"]) == without_origin(spec)


def test_a_spec_can_be_edited_and_mistakes_are_rejected(client):
    spec = client.job(client.submit({"name": "first", "command": "true", "hold": True, "time_limit": "1h"}))["spec"]
    for edit in ({"time_limit_ms": 60_000}, {"time_limit": "1m"}):
        assert client.job(client.submit(client.plan({**spec, **edit})["spec"]))["spec"]["time_limit_ms"] == 60_000
    foreign = {**spec["origin"], "submitted_unix_ms": 1}
    for key, value in {"wokers": 2, "shape": 1, "command": [], "cache": ["/a"], "origin": foreign}.items():
        assert key in rejection(client.submit, {**spec, key: value})


def test_a_finished_script_has_its_text_and_variables_again(dev, client, monkeypatch):
    monkeypatch.setitem(dev.env, "B", "exported")
    script = dev.write("again.sbatch", "#!/bin/sh\n#SBATCH --gpus=1 --export=ALL,A=given\necho $A $B $SLURM_GPUS\n")
    first = client.wait(dev.json("submit", script)["id"])
    assert "script" not in first["spec"] and texts(first.logs()) == ["given exported 1"]
    assert texts(client.submit(first["spec"]).logs(follow=True)) == texts(first.logs())
    assert "resize" in rejection(client.submit, {**first["spec"], "workers": 2})


def test_hidden_and_discarded_values_are_not_submitted_silently(dev, client):
    other = dev.client(token=dev.run("token", "create", "bob", "--role", "submitter", "--user", "bob"))
    job = client.submit({"name": "private", "command": "true", "hold": True, "env": {"A": "real"}})
    spec = other.job(job)["spec"]
    assert "origin" in rejection(other.submit, spec)
    assert "hidden" in rejection(other.submit, without_origin(spec))
    other.submit({**without_origin(spec), "env": {"A": "own"}}).cancel()
    assert client.job(client.submit({**spec, "env": {"A": ""}}))["spec"]["env"] == {"A": ""}
    job.cancel()
    spec = job.wait()["spec"]
    assert spec["env"] == {"A": "(hidden)"} and client.job(client.submit(spec))["spec"]["env"] == {"A": "real"}
    assert "hidden" in rejection(client.submit, without_origin(spec))
    with pytest.warns(rowen.RowenWarning, match="A is empty"):
        client.submit({**without_origin(spec), "env": {"A": ""}})


def test_a_queue_can_be_sent_back_edited_and_copied(client):
    api = client.api
    api.set_queue("top", {"replica_value": "3"})
    limits = {"limit_gpus": 8, "max_time": "2h", "min_run": "1m", "idle_share": 50, "by_model": [{"gpu_model": "H100", "limit_gpus": 4}]}
    api.set_queue("own", {"parent": "top", "nodes": ["a=b|c"], "default_mem_per_gpu": "8GiB", **limits})
    queue = api.get_queue("own")
    for name in ("own", "copy"):
        api.set_queue(name, {**queue, "name": name})
        assert api.get_queue(name) == {**queue, "name": name}
    api.set_queue("own", {**queue, "limit_gpus": None, "policy": {**queue["policy"], "max_time_ms": None}})
    api.set_queue("top", {"replica_value": "4"})
    new = api.get_queue("own")
    assert (new["limit_gpus"], new["policy"]["max_time_ms"], new["replica_value_micros"]) == (None, None, 4_000_000)
    assert "wieght" in rejection(api.set_queue, "own", {**queue, "wieght": 1})
    assert "name" in rejection(api.set_queue, "copy", queue)
    for name in ("own", "copy", "top"):
        api.remove_queue(name)
