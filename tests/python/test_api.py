"""The generated methods, and through them the routes for operators. The command line is the reference."""

import http.client
import json
from datetime import timedelta
from decimal import Decimal

import clusters
import pytest
import rowen
from clusters import until


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with clusters.dev(tmp_path_factory.mktemp("api")) as started:
        yield started


@pytest.fixture
def api(cluster):
    yield cluster.client().api
    cluster.cancel_jobs()


def code(call, *args, **options):
    with pytest.raises(rowen.RowenError) as caught:
        call(*args, **options)
    return caught.value.code


def test_jobs_take_paths_and_durations_and_can_be_held_and_rerun(cluster, api, tmp_path):
    spec = {"name": "where", "command": "pwd", "working_dir": tmp_path, "time_limit": timedelta(hours=1), "hold": True}
    job = api.submit_job(spec)["id"]
    assert api.explain_job(job)["state"] == "queued"
    api.release_job(job)
    assert list(api.watch_job(job))[-1]["spec"]["time_limit_ms"] == 3_600_000
    assert [line["text"] for line in api.stream_job_logs(job)] == [str(tmp_path)]
    again = api.requeue_job(job)["new_job"]
    cluster.client().wait(again)
    assert [one["id"] for one in api.list_finished_jobs(since=timedelta(days=1), name="where")] == [again, job]
    assert code(api.submit_job, {**spec, "priority": Decimal(1)}) == "invalid_argument"


def test_a_dry_run_changes_nothing(cluster, api):
    job = api.submit_job({"name": "busy", "command": "sleep 1d", "resources": {"gpus": 8}})["id"]
    (node,) = until(lambda: api.get_job(job)["nodes"])
    preview = api.dry_run({"method": "POST", "path": f"/v1/nodes/{node}/drain"})
    # The lost work grows between the two requests.
    effects = lambda answer: [{**effect, "lost_gpu_ms": 0} for effect in answer["effects"]]
    assert effects(preview) == effects(cluster.json("node", "drain", node, "--dry-run")) != []
    assert [one["id"] for one in api.what_if({"drain": [node]})["jobs"]] == [job]
    for path in (f"/v1/nodes/{node}/cordon", "/v1/dry-run", "/v1/nothing"):
        assert code(api.dry_run, {"method": "POST", "path": path}) == "invalid_argument"
    assert api.get_node(node)["duty"] == "in service"


def test_a_repeated_request_never_returns_a_token_that_does_not_work(cluster, api):
    body = {"name": "ci", "role": "viewer", "valid_for": timedelta(days=2)}
    guest = cluster.client(token=api.create_token(body, idempotency_key="ci")["token"])
    assert guest.whoami()["name"] == "viewer/ci"
    assert code(api.create_token, body, idempotency_key="ci") == "idempotency_key_reused"
    assert code(api.create_token, {**body, "name": "other", "tenant": ""}) == "invalid_argument"
    assert api.list_tokens() == cluster.json("token", "list")
    api.remove_token("ci")
    assert code(guest.whoami) == "unauthenticated"


def test_a_secret_reaches_a_job(cluster, api):
    api.set_secret("word", {"value": "sesame"})
    job = api.submit_job({"name": "s", "command": '[ "$W" = sesame ]', "env": {"W": {"secret": "word"}}})["id"]
    assert cluster.client().wait(job)["state"] == "completed"
    api.remove_secret("word")
    assert api.list_secrets() == []


def test_exported_files_can_be_sent_back(cluster, api):
    fabric = api.get_fabric()
    assert fabric == cluster.json("fabric", "get") and api.diff_fabric(fabric)["changes"] == []
    api.set_fabric(fabric)
    fabric["nodes"][0]["gpu"]["count"] = 4
    assert code(api.set_fabric, fabric) == "node_omitted"
    api.set_health_policy({"checks": [{"name": "ok", "command": "true", "when": "start"}]})
    policy = api.get_health_policy()
    api.set_health_policy(policy)
    assert policy == cluster.json("health", "get")
    api.report_faults({"state": "down", "parts": ["gpu:node1/7"]})
    assert len(api.list_faults()["parts"]) == 1
    api.report_faults({"state": "up", "parts": ["gpu:node1/7"], "mended": True})


def test_bills_equal_those_of_the_command_line(cluster, api):
    api.set_price({"gpu_model": "H100", "kind": "on-demand", "gpu_hour_micros": 3_000_000})
    assert api.set_market_rules({"seller": "Lab", "max_term": None}) == cluster.json("market")
    api.set_buyer("acme", {"credit_micros": 10**9})
    api.record_correction("acme", {"amount_micros": 5_000_000, "reason": "=setup"})
    api.record_payment("acme", {"amount_micros": 2_000_000, "reason": "wire"})
    assert api.list_buyers()["buyers"][0]["owed_micros"] == 3_000_000
    assert api.get_earnings("current")["buyer_micros"] == {"acme": 5_000_000}
    for form, flag in (("html", "--html"), ("focus-1.2", "--focus=1.2")):
        file = api.download_invoice("current", tenant="acme", format=form)
        assert file.decode().strip() == cluster.run("invoice", "--tenant", "acme", flag)
    assert api.export_usage().decode().strip() == cluster.run("usage", "export") != ""


def test_the_audit_log_verifies_and_a_backup_restores(cluster, api, tmp_path):
    (tmp_path / "audit").write_bytes(api.export_audit_log())
    assert cluster.json("audit", "verify", tmp_path / "audit")["lines"] > 0
    (tmp_path / "backup").write_bytes(api.download_backup())
    config = tmp_path / "serve.toml"
    config.write_text(f'data = {json.dumps(str(tmp_path / "data"))}\nlisten = "{clusters.free_address()}"\n')
    assert "is set up" in cluster.run("cluster", "restore", tmp_path / "backup", "--config", config)


@pytest.mark.parametrize(("value", "status"), [("stale", 200), ("1", 200), ("fresh", 400), ("", 400)])
def test_a_read_consistency_is_checked_even_if_it_is_not_needed(cluster, value, status):
    connection = http.client.HTTPConnection(cluster.addresses[0])
    connection.request("GET", "/v1/whoami", headers={"Rowen-Read": value})
    assert connection.getresponse().status == status
    connection.close()


def test_the_audit_log_is_empty_after_the_largest_number(api):
    assert api.export_audit_log(after=2**64 - 1) == b""
