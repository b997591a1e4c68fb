#!/usr/bin/env python3
"""Writes python/src/rowen/_api.py from api/openapi.json. With --check, fails instead if that file is outdated."""

import json
import sys
import textwrap
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
TARGET = ROOT / "python/src/rowen/_api.py"
WIDTH = 120
HEADER = '''"""One method for each operation of the REST API. `dev/python/generate_api.py` writes this file."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Optional, Union

from ._http import Response, path
from ._specs import Spec, body_of
from ._transport import Transport

Id = Union[int, str]
Key = Optional[str]


class Api:
    """Each method takes the path's parameter, then the body, and query parameters as keywords. See /openapi.json."""

    def __init__(self, transport: Transport) -> None:
        self._http = transport
'''


def call(start: str, arguments: list[str], end: str) -> str:
    """Formats a call or a signature, on three lines if one is too short."""
    text, indent = ", ".join(arguments), " " * (len(start) - len(start.lstrip()))
    line = f"{start}({text}){end}"
    return line if len(line) <= WIDTH else f"{start}(\n{indent}    {text}\n{indent}){end}"


def list_field(schema: dict[str, Any], schemas: dict[str, Any]) -> str:
    """The field of a page that has its items. It is empty if the page is a list."""
    fields = schemas[schema["$ref"].split("/")[-1]]["properties"] if "$ref" in schema else {"": schema}
    (name,) = (name for name, field in fields.items() if field.get("type") == "array")
    return str(name)


def method(verb: str, route: str, operation: dict[str, Any], schemas: dict[str, Any]) -> str:
    segments = route.split("/")[2:]
    path = "path(" + ", ".join(part[1:-1] if part[0] == "{" else f'"{part}"' for part in segments) + ")"
    parameters = ["self", *(f"{part[1:-1]}: Id" for part in segments if part[0] == "{")]
    queries = [one["name"] for one in operation["parameters"] if one["in"] == "query"]
    query = "query" if queries else "{}"
    content = next(iter(operation["responses"].values()))["content"]
    if verb != "GET":
        parameters += ["body: Spec | None = None", "*", "idempotency_key: Key = None"]
        target, result, arguments = "write", "Any", [f'"{verb}"', path, "body_of(body)", "idempotency_key", query]
        arguments += ["Response.content"] if "*/*" in content else []
    elif "*/*" in content:
        target, result, arguments = "file", "bytes", [path, query]
    elif "text/event-stream" in content:
        target, result, arguments = "stream", "Iterator[Any]", [path, query]
    elif "cursor" in queries:
        field = list_field(content["application/json"]["schema"], schemas)
        target, result, arguments = "pages", "list[Any]", [path, f'"{field}"', query]
    else:
        target, result, arguments = "get", "Any", [path, query]
    parameters += ["**query: object"] if queries else []
    summary = operation["summary"] + "." + (f" Query: {', '.join(queries)}." if queries else "")
    lines = [
        call(f"    def {operation['operationId']}", parameters, f" -> {result}:"),
        textwrap.fill(f'"""{summary}"""', WIDTH, initial_indent=" " * 8, subsequent_indent=" " * 8),
        call(f"        return self._http.{target}", arguments, ""),
    ]
    return "\n" + "\n".join(lines) + "\n"


def main() -> None:
    document = json.loads((ROOT / "api/openapi.json").read_text())
    text = HEADER + "".join(
        method(verb.upper(), route, operation, document["components"]["schemas"])
        for route, operations in document["paths"].items()
        for verb, operation in operations.items()
    )
    if sys.argv[1:] != ["--check"]:
        TARGET.write_text(text)
    elif TARGET.read_text() != text:
        raise SystemExit(f"{TARGET.name} is outdated; run dev/python/generate_api.py")


if __name__ == "__main__":
    main()
