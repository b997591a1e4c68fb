"""Three real replicas, of which the leader is killed."""

from concurrent.futures import ThreadPoolExecutor
from itertools import islice

import pytest


@pytest.mark.parametrize("connected_to_leader", [True, False])
def test_logs_waits_and_writes_survive_the_leader(replicated, tmp_path, connected_to_leader):
    leader = replicated.leader()
    addresses = sorted(replicated.addresses, key=lambda address: (address == leader) != connected_to_leader)
    reader, waiter, writer = (replicated.client(addresses) for _ in range(3))
    # Equal lines cannot be deduplicated by their text.
    burst = "seq 200; seq 200 >&2"
    command = f"{burst}; until [ -e {tmp_path}/killed ]; do sleep 0.05; done; {burst}"
    spec = {"name": "survivor", "workers": 2, "resources": {"gpus": 1}, "command": command}
    job = writer.submit(spec, idempotency_key=tmp_path.name)["id"]

    with ThreadPoolExecutor() as pool:
        finished = pool.submit(waiter.wait, job, timeout=120)
        stream = reader.logs(job, follow=True)
        lines = list(islice(stream, 800))
        replicated.kill(leader)
        (tmp_path / "killed").touch()
        assert writer.submit(spec, idempotency_key=tmp_path.name)["id"] == job
        lines += stream
        assert (finished.result()["state"], finished.result()["attempt"]) == ("completed", 1)

    assert replicated.leader() != leader
    assert len(lines) == 1600
    for source in [(0, "stdout"), (0, "stderr"), (1, "stdout"), (1, "stderr")]:
        assert [int(line["text"]) for line in lines if (line["rank"], line["stream"]) == source] == [*range(1, 201)] * 2
