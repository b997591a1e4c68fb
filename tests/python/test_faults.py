"""Faults that a real cluster does not produce on demand, from a scripted HTTP server."""

import http.client
import json
import socket
import threading
import time
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
import rowen
from clusters import free_address, texts


@pytest.fixture(scope="module")
def address():
    return free_address()


@pytest.fixture
def serve(address):
    """`serve(*responses)` answers one request with each response, and returns the list of received requests.

    A response is raw bytes, or a function from the request to raw bytes.
    """
    script, requests = [], []

    class Handler(BaseHTTPRequestHandler):
        def respond(self):
            self.body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            requests.append(self)
            response = script.pop(0)
            self.wfile.write(response(self) if callable(response) else response)

        do_GET = do_POST = respond

    with HTTPServer(("127.0.0.1", int(address.split(":")[1])), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        yield lambda *responses: script.extend(responses) or requests
        server.shutdown()


def reply(value, status=200, header="Server: test"):
    body = json.dumps(value)
    return f"HTTP/1.1 {status} X\r\n{header}\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()


def stream(*values, complete=True):
    """Like an HTTP/1.0 proxy, marks the end of the body only by closing the connection."""
    events = [("error" if "error" in value else "message", value) for value in values] + [("end", {})] * complete
    body = "".join(f"event: {kind}\ndata: {json.dumps(value)}\n\n:\n\n" for kind, value in events)
    return f"HTTP/1.0 200 X\r\nContent-Type: text/event-stream\r\n\r\n{body}".encode()


def line(text):
    return {"rank": 0, "stream": "stdout", "text": text}


def gap(**fields):
    return {"rank": 0, "stream": "rowen", "text": "gap", "gone": {"stream": "stdout", **fields}}


JOB = reply({"id": 1, "attempt": 3, "state": "running"})
UNAVAILABLE = {"error": {"code": "unavailable", "message": "no leader"}}


def test_a_write_whose_response_is_lost_is_applied_once(dev, serve, address):
    def forward_and_disconnect(request):
        connection = http.client.HTTPConnection(dev.addresses[0])
        connection.request("POST", request.path, request.body, dict(request.headers))
        request.status = connection.getresponse().status
        connection.close()
        return b""

    requests = serve(forward_and_disconnect)
    client = dev.client([address, *dev.addresses])
    job = client.submit({"name": "lost", "hold": True, "command": "true"})
    assert [found["id"] for found in client.jobs()] == [job["id"]]
    assert [request.status for request in requests] == [201]


def test_retries_share_a_key_and_calls_do_not(serve, address):
    requests = serve(reply(UNAVAILABLE, 503), reply({})[:-1], reply({}), reply({}))
    client = rowen.Client([address, address])
    client.cancel(1)
    client.cancel(1)
    keys = [request.headers["Idempotency-Key"] for request in requests]
    assert keys[0] == keys[1] == keys[2] != keys[3]


def test_retries_end_and_the_error_has_the_key():
    with pytest.raises(rowen.RowenError) as error:
        rowen.Client(free_address(), retry_for=0.2).cancel(1)
    assert error.value.code == "unreachable" and error.value.idempotency_key


def test_a_replica_that_hangs_is_skipped(dev):
    hung = free_address()
    with socket.create_server(("127.0.0.1", int(hung.split(":")[1]))):
        assert dev.client([hung, *dev.addresses], timeout=1).jobs() == []
        with pytest.raises(rowen.WaitTimeout):
            dev.client(hung, timeout=600).wait(1, timeout=0.1)


def test_a_redirect_is_not_followed(serve, address):
    requests = serve(reply({}, 307, f"Location: http://{address}/elsewhere"), reply({}))
    with pytest.raises(rowen.RowenError) as error:
        rowen.Client(address, token="rowen_secret").whoami()
    assert (error.value.code, error.value.status, len(requests)) == ("unexpected_response", 307, 1)


def test_proxy_variables_are_ignored(dev, serve, address, monkeypatch):
    requests = serve(reply({"jobs": []}))
    for name in ("http_proxy", "https_proxy", "all_proxy"):
        monkeypatch.setenv(name, f"http://{address}")
    monkeypatch.setenv("no_proxy", "")
    assert dev.client().jobs() == []
    assert requests == []


def test_all_pages_are_read(serve, address):
    requests = serve(reply({"jobs": [{"id": 1}], "next_cursor": "a b"}), reply({"jobs": [{"id": 2}], "next_cursor": None}))
    assert rowen.Client(address).jobs() == [{"id": 1}, {"id": 2}]
    assert requests[1].path.endswith("cursor=a+b")


def test_a_log_resumes_across_truncation(serve, address):
    requests = serve(
        JOB,
        stream(line("1"), line("2"), line("3"), complete=False),
        stream(line("1"), gap(lines=1), line("3"), line("4"), UNAVAILABLE),
        stream(line("1"), gap(lines=5), line("7")),
    )
    lines = list(rowen.Client(address).logs("name"))
    assert texts(lines) == ["1", "2", "3", "4", "gap", "7"]
    assert lines[4]["gone"]["lines"] == 2
    assert {request.path for request in requests[1:]} == {"/v1/jobs/1/logs?attempt=3&follow=false"}


@pytest.mark.parametrize("rest", [b"", b'event: message\ndata: {"ra', b"event: end\n"])
def test_a_stream_without_an_end_event_is_resumed(serve, address, rest):
    requests = serve(JOB, stream(line("1"), complete=False) + rest, stream(line("1"), line("2")))
    assert texts(rowen.Client(address).logs(1, attempt=1, follow=True)) == ["1", "2"]
    assert requests[1].headers["Accept"] == "text/event-stream"


@pytest.mark.parametrize("follow, expected", [(True, ["1", "same stream"]), (False, ["1", "retry"])])
def test_keep_alives_extend_only_a_followed_log(serve, address, follow, expected):
    def stay_quiet(request):
        request.wfile.write(stream(line("1"), complete=False))
        for _ in range(15):
            time.sleep(0.1)
            request.wfile.write(b":\n\n")
        return stream(line("same stream")).partition(b"\r\n\r\n")[2]

    serve(JOB, stay_quiet, stream(line("1"), line("retry")))
    assert texts(rowen.Client(address, timeout=1).logs(1, attempt=1, follow=follow)) == expected


def test_a_stream_without_keep_alives_is_reopened(serve, address, monkeypatch):
    def stay_silent(request):
        request.wfile.write(stream(line("1"), complete=False))
        return request.rfile.read()

    monkeypatch.setattr("rowen._http.MAX_SILENCE_S", 0.3)
    serve(JOB, stay_silent, stream(line("1"), line("2")))
    assert texts(rowen.Client(address).logs(1, attempt=1, follow=True)) == ["1", "2"]


def test_another_content_type_is_not_a_stream(serve, address):
    serve(JOB, reply({}))
    with pytest.raises(rowen.RowenError) as error:
        list(rowen.Client(address).logs(1))
    assert error.value.code == "unexpected_response"


def test_a_log_with_an_uncounted_gap_does_not_guess(serve, address):
    serve(JOB, stream(line("1"), line("2"), UNAVAILABLE), stream(line("1"), gap(), line("9")))
    with pytest.raises(rowen.RowenError) as error:
        list(rowen.Client(address).logs(1))
    assert error.value.code == "log_not_resumable"


def test_a_tail_is_retried_as_a_whole(serve, address):
    serve(JOB, stream(line("1"), UNAVAILABLE), stream(line("2"), line("3")))
    assert texts(rowen.Client(address).logs(1, tail=2)) == ["2", "3"]


def test_a_quiet_log_survives_separate_outages(serve, address):
    def stay_open_and_fail(request):
        request.wfile.write(stream(line("1"), complete=False))
        time.sleep(1.1)
        return b""

    serve(JOB, stream(line("1"), UNAVAILABLE), stay_open_and_fail, stream(line("1"), line("2")))
    client = rowen.Client(address, timeout=1, retry_for=0.5)
    assert texts(client.logs(1, attempt=1, follow=True)) == ["1", "2"]
