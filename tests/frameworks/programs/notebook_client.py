"""Starts a kernel on the Jupyter server at HOST:PORT, and prints the value of an expression."""

import json
import sys
import urllib.request

import websocket

address, code = sys.argv[1:]
opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
kernel = json.load(opener.open(f"http://{address}/api/kernels?token=secret", b"{}"))["id"]
socket = websocket.create_connection(f"ws://{address}/api/kernels/{kernel}/channels?token=secret", http_no_proxy=["*"])
header = {"msg_id": "1", "msg_type": "execute_request", "session": "test", "username": "", "version": "5.3"}
request = {"header": header, "parent_header": {}, "metadata": {}, "content": {"code": code, "silent": False}}
socket.send(json.dumps(request | {"channel": "shell"}))
while (message := json.loads(socket.recv()))["msg_type"] != "execute_result":
    pass
print(message["content"]["data"]["text/plain"])
