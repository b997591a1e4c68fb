"""Settings, TLS and tokens."""

import json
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


@pytest.fixture
def save(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    (tmp_path / "rowen").mkdir()
    return lambda name, value: (tmp_path / "rowen" / name).write_text(json.dumps(value))


def test_an_https_address_uses_the_given_ca_or_those_of_the_system(replicated, monkeypatch):
    url = f"https://{replicated.addresses[0]}/".replace("127.0.0.1", "localhost")
    assert replicated.client(url).jobs() == []
    public = rowen.Client(url, token=replicated.run("token", "create", "url", "--role", "viewer"))
    assert code_of(public.jobs) == "tls_failed"
    monkeypatch.setenv("SSL_CERT_FILE", str(replicated.directory / "public/tls.crt"))
    assert public.jobs() == []


def test_a_login_applies_only_to_its_address_or_context(replicated, save, tmp_path):
    shutil.copy(replicated.tls / "ca.crt", tmp_path)
    address, token = replicated.addresses[0], replicated.run("token", "create", "login", "--role", "viewer")
    login = {"token": token, "by_tls": True, "expires_unix_ms": 2**60}
    save("contexts.json", {"contexts": {"lab": {"addrs": [address], "tls": str(tmp_path)}}})
    plain, named = lambda: rowen.Client(address, tls=tmp_path), lambda: rowen.Client(context="lab")
    for key, own, other in ((address, plain, named), (f"lab@{address}", named, plain)):
        save("logins.json", {key: {**login, "token": "earlier"}})
        client = own()
        save("logins.json", {key: login})
        assert client.whoami()["name"] == "viewer/login" != replicated.client().whoami()["name"]
        assert code_of(other) == "invalid_configuration"
        for change in ({"by_tls": False}, {"expires_unix_ms": 1}):
            save("logins.json", {key: {**login, **change}})
            assert code_of(own) == "invalid_configuration"


@pytest.mark.parametrize(
    ("options", "env", "expected"),
    [
        ({}, {}, (1, "saved")),
        ({}, {"CONTEXT": "b"}, (2, "")),
        ({}, {"ADDR": "localhost:3"}, (3, "")),
        ({}, {"TOKEN": "own"}, (7077, "own")),
        ({"addr": "localhost:3"}, {"CONTEXT": "a"}, (3, "")),
        ({"context": "b"}, {"CONTEXT": "a", "ADDR": "localhost:3", "TOKEN": "own", "TLS": "/none"}, (2, "")),
        ({"context": "b", "token": "own"}, {}, None),
        ({"context": "unknown"}, {}, None),
        ({"context": ""}, {}, None),
        ({"context": "typo"}, {}, None),
        ({}, {"CONTEXT": "b", "TOKEN": "own"}, None),
        ({}, {"NOTICE_URL": "in a task"}, None),
    ],
)
def test_a_context_is_used_whole_or_not_at_all(save, tmp_path, monkeypatch, options, env, expected):
    (tmp_path / "token").write_text("saved\r\n", "utf-16")
    contexts = {"a": {"addrs": ["localhost:1"], "token_file": str(tmp_path / "token")}, "b": {"addrs": ["localhost:2"]}}
    contexts["typo"] = {"addrs": ["localhost:1"], "token-file": "token"}
    save("contexts.json", {"current": "a", "contexts": contexts})
    for name, value in env.items():
        monkeypatch.setenv(f"ROWEN_{name}", value)
    if expected:
        settings = rowen.Client(**options)._transport.settings
        assert (settings.addresses[0].port, settings.token) == expected
    else:
        assert code_of(lambda: rowen.Client(**options)) == "invalid_configuration"
