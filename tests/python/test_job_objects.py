"""Job objects, and the client for asyncio."""

import asyncio
import copy
import json
import pickle

import pytest
import rowen
from clusters import texts


def test_a_job_is_a_dictionary_with_methods(dev):
    with dev.client() as client:
        job = client.submit({"name": "object", "command": "echo hello"})
        assert texts(job.logs(follow=True)) == ["hello"]
        assert copy.deepcopy(job).wait()["state"] == client.wait(job)["state"] == client.api.get_job(job)["state"] == "completed"
    assert json.loads(json.dumps(job)) == pickle.loads(pickle.dumps(job)) == job
    assert b"rowen" not in pickle.dumps(job)


def test_canceling_a_waiting_array_task_leaves_the_others(client):
    array = client.submit({"name": "array", "command": "true", "array": "1-3", "hold": True})
    client.job(f"{array['id']}_2").cancel()
    assert client.job(array)["array"]["queued"] == 2


def test_long_waits_do_not_block_other_async_calls(dev):
    async def main():
        async with rowen.AsyncClient(dev.addresses) as client:
            job = await client.submit({"name": "async", "command": "echo hello", "hold": True})
            waits = asyncio.gather(*(client.wait(job) for _ in range(40)))
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(client.wait(job), 0.2)
            with pytest.raises(rowen.RowenError):
                await client.job("missing")
            await client.api.release_job(job)
            assert [line["text"] async for line in client.logs(job, follow=True)] == ["hello"]
            assert {one["state"] for one in await waits} == {"completed"}

    asyncio.run(main())
