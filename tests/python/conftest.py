"""Shares one cluster of each kind between the tests, and isolates the tests from the caller's environment."""

import os
import signal

import clusters
import pytest

for name in list(os.environ):
    if name.startswith("ROWEN_"):
        del os.environ[name]
os.environ["XDG_CONFIG_HOME"] = os.devnull


@pytest.fixture(autouse=True)
def time_limit(request):
    """Fails a test that waits forever, so that the clusters are still stopped."""
    signal.signal(signal.SIGALRM, lambda *_: pytest.fail("the test exceeded its time limit"))
    signal.alarm(getattr(request.module, "TIME_LIMIT_S", 120))
    yield
    signal.alarm(0)


@pytest.fixture(scope="session")
def shared_dev(tmp_path_factory):
    with clusters.dev(tmp_path_factory.mktemp("dev")) as cluster:
        yield cluster


@pytest.fixture(scope="session")
def shared_replicated(tmp_path_factory):
    with clusters.replicated(tmp_path_factory.mktemp("replicated")) as cluster:
        yield cluster


@pytest.fixture
def dev(shared_dev):
    yield shared_dev
    shared_dev.cancel_jobs()


@pytest.fixture
def replicated(shared_replicated):
    yield shared_replicated
    for address in set(shared_replicated.addresses) - set(shared_replicated.processes):
        shared_replicated.serve(address)
    shared_replicated.cancel_jobs()
    leases = shared_replicated.client().leases
    for lease in leases.list():
        leases.end(lease["id"])


@pytest.fixture
def client(dev):
    return dev.client()
