"""Settings, TLS and tokens."""

import shutil

import pytest
import rowen
from clusters import free_address, texts


def code_of(call):
    with pytest.raises(rowen.RowenError) as error:
        call()
    return error.value.code


def test_a_token_and_several_addresses_from_the_environment(replicated, tmp_path, monkeypatch):
    shutil.copy(replicated.tls / "ca.crt", tmp_path)
    monkeypatch.setenv("ROWEN_ADDR", ", ".join([free_address(), *replicated.addresses]))
    monkeypatch.setenv("ROWEN_TLS", str(tmp_path))
    monkeypatch.setenv("ROWEN_TOKEN", replicated.run("token", "create", "ci", "--role", "submitter", "--user", "ann"))
    client = rowen.Client()
    job = client.submit({"name": "secure", "command": "echo hello"})["id"]
    assert texts(client.logs(job, follow=True)) == ["hello"]
    assert client.wait(job)["person"] == "ann"
    assert code_of(lambda: client.fillers.delete("any")) == "permission_denied"
    assert code_of(rowen.Client(token="rowen_wrong").jobs) == "unauthenticated"
    assert code_of(lambda: rowen.Client(token="")) == "invalid_configuration"


def test_a_replica_from_another_ca_is_rejected(replicated, tmp_path):
    replicated.run("cert", "authority", tmp_path / "other")
    assert code_of(replicated.client(tls=tmp_path / "other", token="rowen_any").jobs) == "tls_failed"


def test_a_tls_mismatch_is_reported(dev, replicated):
    assert code_of(replicated.client(tls="", retry_for=0).jobs) == "tls_failed"
    assert code_of(dev.client(tls=replicated.tls, retry_for=0).jobs) == "tls_failed"


def test_a_public_certificate_is_verified_by_host_name(replicated, monkeypatch):
    by_name = replicated.client(replicated.addresses[0].replace("127.0.0.1", "localhost"), public_tls=True)
    assert code_of(by_name.jobs) == "tls_failed"
    monkeypatch.setenv("SSL_CERT_FILE", str(replicated.directory / "public/tls.crt"))
    assert by_name.whoami()["name"] == replicated.client().whoami()["name"]
    assert code_of(replicated.client(replicated.addresses[0], public_tls=True).jobs) == "tls_failed"


@pytest.mark.parametrize(
    "options",
    [
        {"addr": ""},
        {"addr": "localhost"},
        {"addr": "localhost:70000"},
        {"addr": "a..b:1"},
        {"addr": "http://localhost:1"},
        {"addr": "localhost:1,replica.invalid:1", "token": "rowen_secret"},
        {"addr": "localhost:1", "token": "rowen_secret\nmore"},
        {"addr": "localhost:1", "tls": "/nonexistent"},
        {"addr": "localhost:1", "timeout": 0},
    ],
)
def test_invalid_settings_are_rejected_before_any_connection(options):
    with pytest.raises(rowen.RowenError) as error:
        rowen.Client(**options)
    assert error.value.code == "invalid_configuration"
    assert "rowen_secret" not in str(error.value)
