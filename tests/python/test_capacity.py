"""Fillers, quotes and leases on a real cluster."""

import pytest
import rowen
from clusters import until


def test_fillers(client):
    spec = {"name": "serve", "instances": {"max": 1}, "value_per_gpu_hour": 1, "notice": "1s"}
    client.fillers.apply({**spec, "resources": {"gpus": 1}, "command": "echo up; exec sleep 600"})
    instances = lambda: [one for one in client.fillers.get("serve")["instances"] if one["state"] == "ready"]
    try:
        first = until(instances)[0]["id"]
        assert next(client.fillers.logs("serve", instance=first, follow=True))["text"] == "up"
        client.fillers.scale("serve", 2)
        until(lambda: len(instances()) == 2)
        assert [filler["spec"]["max_instances"] for filler in client.fillers.list()] == [2]
    finally:
        client.fillers.delete("serve")
        until(lambda: not client.fillers.list())


def test_a_buyer_quotes_buys_extends_and_ends_a_lease(replicated):
    replicated.run("price", "set", "H100", "--kind", "on-demand", "--per-gpu-hour", "2")
    replicated.run("buyer", "set", "acme", "--credit", "1000")
    token = replicated.run("token", "create", "acme", "--role", "buyer", "--tenant", "acme")
    leases = replicated.client(token=token).leases

    quote = until(lambda: leases.quote(gpus=8, duration="1h")["quote"])
    assert quote["amount_micros"] == 16_000_000
    too_many = leases.quote(gpus=800, duration="1h")
    assert too_many["quote"] is None and too_many["why_not"]
    with pytest.raises(rowen.RowenError) as error:
        leases.buy(too_many["quote"])
    assert error.value.code == "invalid_argument"

    lease = leases.buy(quote, name="eval", tags={"team": "a"})
    assert (lease["tenant"], lease["name"], lease["tags"]) == ("acme", "eval", {"team": "a"})
    assert [found["id"] for found in leases.list()] == [lease["id"]]
    # The end is final only after provisioning.
    until(lambda: leases.get(lease["id"])["state"] == "active")
    end = leases.get(lease["id"])["end_unix_ms"]
    assert leases.extend(lease["id"], "1h")["end_unix_ms"] == end + 3_600_000
    leases.end(lease["id"])
    until(lambda: leases.get(lease["id"])["state"] == "ended")
    assert (len(leases.list()), len(leases.list(include_ended=True))) == (0, 1)
