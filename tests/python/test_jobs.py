"""Jobs and their logs on a real cluster."""

import pickle

import pytest
import rowen
from clusters import texts


def test_submit_follow_and_wait(client):
    spec = {"name": "hello", "workers": 2, "resources": {"gpus": 8}, "command": "echo é $ROWEN_RANK; echo bad >&2"}
    assert client.plan(spec)["fits_now"]
    assert client.jobs() == []
    job = client.submit(spec)["id"]
    assert sorted(texts(client.logs(job, follow=True))) == ["bad", "bad", "é 0", "é 1"]
    assert client.wait(job)["state"] == "completed"
    assert texts(client.logs(job, rank=1, stream="stdout")) == ["é 1"]


def test_a_failed_job_is_a_result(client):
    job = client.wait(client.submit({"name": "fails", "command": "seq 5; exit 7"})["id"])
    assert (job["state"], job["exit_code"]) == ("failed", 7)
    assert texts(client.logs(job["id"], tail=2)) == ["4", "5"]


@pytest.mark.parametrize(
    "name, content",
    [
        ("job.yaml", "name: file\ncommand: echo ran\n"),
        ("job.toml", 'name = "file"\ncommand = "echo ran"\n'),
        ("job.sbatch", "#!/bin/sh\n#SBATCH --job-name=file\necho ran\n"),
    ],
)
def test_a_file_is_uploaded(client, tmp_path, name, content):
    (tmp_path / name).write_text(content)
    assert client.plan(tmp_path / name)["spec"]["name"] == "file"


def test_the_clusters_warnings_are_python_warnings(client, tmp_path):
    (tmp_path / "job.sh").write_text("#!/bin/sh\n#SBATCH --hold\n#SBATCH --mail-type=END\ntrue\n")
    with pytest.warns(rowen.RowenWarning, match="mail-type") as caught:
        client.submit(tmp_path / "job.sh")
    assert caught[0].filename == __file__


def test_a_timeout_leaves_the_job_and_cancel_ends_it(client):
    job = client.submit({"name": "held", "hold": True, "command": "true"})["id"]
    with pytest.raises(rowen.WaitTimeout):
        client.wait("held", timeout=0.3)
    assert [found["id"] for found in client.jobs(name="he*", state="queued", me=True)] == [job]
    with pytest.raises(rowen.RowenError) as error:
        list(client.logs(job))
    assert error.value.status == 409
    client.cancel("held")
    assert client.wait(job)["state"] == "cancelled"
    assert list(client.logs(job, follow=True)) == []


def test_a_timeout_of_zero_checks_the_state_once(client):
    job = client.submit({"name": "polled", "hold": True, "command": "true"})["id"]
    with pytest.raises(rowen.WaitTimeout):
        client.wait(job, timeout=0)
    client.cancel(job)
    assert client.wait(job, timeout=0)["state"] == "cancelled"


def test_waiting_outlasts_the_request_timeout(dev):
    job = dev.client().submit({"name": "quiet", "command": "sleep 2.5"})["id"]
    assert dev.client(timeout=1).wait(job)["state"] == "completed"


def test_following_continues_with_the_next_attempt(dev, client):
    command = "echo attempt $ROWEN_ATTEMPT; [ $ROWEN_ATTEMPT = 2 ] || exec sleep 600"
    job = client.submit({"name": "twice", "command": command})["id"]
    lines = client.logs(job, follow=True)
    assert next(lines)["text"] == "attempt 1"
    dev.run("job", "requeue", job)
    assert texts(lines) == ["attempt 2"]
    assert texts(client.logs(job, attempt=1)) == ["attempt 1"]


def test_array_tasks(client):
    array = client.submit({"name": "array", "array": "1-3%1", "command": "echo $ROWEN_ARRAY_INDEX"})["id"]
    assert texts(client.logs(f"{array}_3", follow=True)) == ["3"]
    assert client.wait(array)["array"]["completed"] == 3
    with pytest.raises(rowen.RowenError) as error:
        list(client.logs(array, follow=True))
    assert error.value.code == "failed_precondition"


def test_a_key_submits_once(client):
    spec = {"name": "once", "hold": True, "command": "true"}
    assert client.submit(spec, idempotency_key="once")["id"] == client.submit(spec, idempotency_key="once")["id"]
    with pytest.raises(rowen.RowenError) as error:
        client.submit({**spec, "name": "other"}, idempotency_key="once")
    copy = pickle.loads(pickle.dumps(error.value))
    assert (copy.code, copy.status, copy.idempotency_key) == ("idempotency_key_reused", 422, "once")


@pytest.mark.parametrize(
    "call, code",
    [
        (lambda client: client.job(999_999), "not_found"),
        (lambda client: client.wait("a/b?c", timeout=60), "not_found"),
        (lambda client: client.wait(999_999, timeout=0), "not_found"),
        (lambda client: client.cancel(""), "invalid_argument"),
        (lambda client: client.cancel(" "), "invalid_argument"),
        (lambda client: client.cancel(None), "invalid_argument"),
        (lambda client: client.cancel([]), "invalid_argument"),
        (lambda client: client.jobs(name=""), "invalid_argument"),
        (lambda client: client.fillers.delete(""), "invalid_argument"),
        (lambda client: client.leases.end(None), "invalid_argument"),
        (lambda client: client.submit({"name": "x", "comand": "true"}), "invalid_file"),
        (lambda client: client.submit({}, idempotency_key="a\nb"), "invalid_argument"),
        (lambda client: client.logs(1, follow=True, tail=1), "invalid_argument"),
    ],
)
def test_errors_have_a_code(client, call, code):
    with pytest.raises(rowen.RowenError) as error:
        call(client)
    assert error.value.code == code
