#!/usr/bin/env python3
"""Writes _api.py and types.py in python/src/rowen from api/openapi.json. With --check, fails if they are outdated."""

import json
import keyword
import sys
import textwrap
from pathlib import Path
from typing import Any

Schema = dict[str, Any]

ROOT = Path(__file__).resolve().parents[2]
WIDTH = 120
API_HEADER = '''"""One method for each operation of the REST API. `dev/python/generate_api.py` writes this file."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any, Optional, Union, cast

from . import types as t
from ._http import Response, path
from ._specs import File, body_of
from ._threads import awaitable, iterable
from ._transport import Transport

if TYPE_CHECKING:
    from typing_extensions import Unpack

Id = Union[int, str]
JobId = Union[Id, Mapping[str, object]]
Key = Optional[str]


class Api:
    """Each method takes the path's parameter, then the body, and query parameters as keywords. See `rowen.types`."""

    def __init__(self, transport: Transport) -> None:
        self._http = transport
'''
ASYNC_HEADER = '''

class AsyncApi:
    """The methods of `Api` for asyncio."""

    def __init__(self, api: Api) -> None:
'''
TYPES_HEADER = '''"""The types of the API's requests and responses. `dev/python/generate_api.py` writes this file."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, Literal, TypedDict, Union, overload

#: A value that is sent as a string.
Text = Union[str, os.PathLike[str], timedelta, datetime]
'''
#: Released names, and their schemas.
ALIASES = {"ArrayTask": "TaskOfView", "Identity": "WhoAmIResponse", "Quotes": "GetQuoteResponse"} | {
    name: f"{name}View" for name in ("Filler", "Instance", "LogGap", "LogLine", "Plan", "Reason", "Task")
}
#: Responses that are also valid requests.
ALSO = {"InventoryInput": "Inventory", "HealthPolicyInput": "HealthPolicy", "PurchaseRequest": "BuyLeaseRequest"}
SCALARS = {"string": "str", "integer": "int", "number": "float", "boolean": "bool", "null": "None"}


class Types:
    """Converts schemas to annotations, and collects the classes that the annotations name."""

    def __init__(self, schemas: Schema) -> None:
        self.schemas = schemas
        self.classes: dict[str, str] = {}

    def of(self, schema: Schema, name: str = "", sent: bool = False, module: str = "") -> str:
        """`name` is for an object that has no name of its own. A value that is `sent` can have more types."""
        if "$ref" in schema:
            name = schema["$ref"].split("/")[-1]
            return self.of(self.schemas[name], name, sent and name.endswith(("Input", "Request")), module)
        kind, options = schema.get("type"), schema.get("anyOf") or schema.get("oneOf") or []
        if values := schema.get("enum") or [one["const"] for one in options if "const" in one]:
            return f"Literal{values}".replace("'", '"')
        if options := options or (isinstance(kind, list) and [{**schema, "type": one} for one in kind]):
            return " | ".join(self.of(one, name + camel(*one.get("required", [])), sent, module) for one in options)
        if kind == "array":
            return f"{'Sequence' if sent else 'list'}[{self.of(schema['items'], name, sent, module)}]"
        if kind != "object":
            return "Text" if sent and kind == "string" else SCALARS[str(kind)]
        if "properties" not in schema and (values := schema.get("additionalProperties")):
            return f"{'Mapping' if sent else 'dict'}[str, {'Any' if values is True else self.of(values, name, sent)}]"
        self.classes[name] = self.typed_dict(name, schema, sent)
        return module + name

    def typed_dict(self, name: str, schema: Schema, sent: bool) -> str:
        """Python 3.9 lacks `NotRequired`, and keys such as `from` are keywords. Base classes declare those keys."""
        fields, required = schema.get("properties", {}), schema.get("required", [])
        text, bases, body = "", [], ""
        for total, base in ((True, f"_{name}Required"), (False, f"_{name}Optional")):
            keys = {key: self.of(fields[key], name + camel(key), sent) for key in fields if (key in required) == total}
            if total == bool(required) and not any(map(keyword.iskeyword, keys)):
                body = "".join(f"\n    {key}: {kind}" for key, kind in keys.items())
            elif keys:
                lines = "".join(f'    "{key}": {kind!r},\n' for key, kind in keys.items())
                text += f'{base} = TypedDict("{base}", {{\n{lines}}}, total={total})\n\n\n'
                bases.append(base)
        notes = [f"{key}: {field['description']}" for key, field in fields.items() if field.get("description")]
        text += f"class {name}({', '.join(bases) or 'TypedDict'}{'' if required else ', total=False'}):\n"
        return f"{text}{docstring(4, schema.get('description', name), notes)}\n{body}".rstrip() + "\n"

    def job_base(self, name: str) -> str:
        """A `TypedDict` cannot have methods, so job objects declare their keys with overloads."""
        text = f"if TYPE_CHECKING:\n    class {name}(dict[str, Any]):\n"
        for at, (key, field) in enumerate(self.schemas[f"{name}View"]["properties"].items()):
            text += f"        @overload{'' if at else '  # type: ignore[override]'}\n"
            text += f'        def __getitem__(self, key: Literal["{key}"]) -> {self.of(field)}: ...\n'
        return f"{text}        def __getitem__(self, key: str) -> Any: ...\nelse:\n    {name} = {name}View\n"

    def module(self) -> str:
        states = f"JobState = {self.of(self.schemas['JobView']['properties']['state'])}\n"
        classes = [text for _, text in sorted(self.classes.items())]
        aliases = "".join(f"{old} = {new}\n" for old, new in ALIASES.items())
        return "\n\n".join([TYPES_HEADER + states, *classes, self.job_base("Job"), self.job_base("Submitted"), aliases])

    def fields(self, schema: Schema) -> Schema:
        """The fields of an object, of the first alternative, or of a list's items."""
        schema = schema.get("anyOf", [schema.get("items", schema)])[0]
        return dict(self.schemas.get(schema.get("$ref", "").split("/")[-1], schema).get("properties", {}))

    def query(self, operation: Schema) -> Schema:
        """The query parameters as an object. The client omits None, and joins lists with commas."""
        fields = {}
        for one in (one for one in operation["parameters"] if one["in"] == "query"):
            is_state = one["name"] == "state" and operation["tags"] == ["Jobs"]
            value = self.schemas["JobView"]["properties"]["state"] if is_state else one["schema"]
            lists = [{"type": "array", "items": value}] if value["type"] == "string" else []
            fields[one["name"]] = {"anyOf": [value, *lists, {"type": "null"}], "description": one["description"]}
        return {"type": "object", "properties": fields, "description": f"The query of `{operation['operationId']}`."}


def camel(*words: str) -> str:
    return "_".join(words).title().replace("_", "")


def docstring(depth: int, summary: str, notes: list[str]) -> str:
    indent = " " * depth
    parts = [" ".join(part.replace("\\", "").split()) for part in (f'"""{summary}', "", *notes, '"""')]
    return "\n".join(textwrap.fill(part, WIDTH, initial_indent=indent, subsequent_indent=indent + "  ") for part in parts)


def call(start: str, arguments: list[str], end: str) -> str:
    """Formats a call or a signature, on three lines if one is too short."""
    text, indent = ", ".join(arguments), " " * (len(start) - len(start.lstrip()))
    line = f"{start}({text}){end}"
    return line if len(line) <= WIDTH else f"{start}(\n{indent}    {text}\n{indent}){end}"


def method(verb: str, route: str, operation: Schema, types: Types) -> str:
    name, segments, queries = operation["operationId"], route.split("/")[2:], types.query(operation)
    path = "path(" + ", ".join(part[1:-1] if part[0] == "{" else f'"{part}"' for part in segments) + ")"
    ids = ["job: JobId" if part == "{job}" else f"{part[1:-1]}: Id" for part in segments if part[0] == "{"]
    parameters, query = ["self", *ids], "query" if queries["properties"] else "{}"
    content = next(iter(operation["responses"].values()))["content"]
    response, target, arguments, body = next(iter(content.values()))["schema"], "get", [path, query], {}
    if verb != "GET":
        body = operation["requestBody"]["content"]["application/json"]["schema"]
        kind = types.of(body, sent=True, module="t.")
        kind += f" | t.{ALSO[kind[2:]]}" if kind[2:] in ALSO else ""
        parameters += [f"body: {kind} | File | None = None", "*", "idempotency_key: Key = None"]
        target, arguments = "write", [f'"{verb}"', path, "body_of(body)", "idempotency_key", query]
        arguments += ["Response.content"] if "*/*" in content else []
    elif "*/*" in content:
        target = "file"
    elif "text/event-stream" in content:
        target, response = "stream", response["anyOf"][0]
    elif "cursor" in queries["properties"]:
        fields = types.fields(response) if "$ref" in response else {"": response}
        (field,) = (key for key in fields if fields[key].get("type") == "array")
        target, response, arguments = "pages", fields[field], [path, f'"{field}"', query]
    result = "bytes" if "*/*" in content else types.of(response, module="t.")
    if queries["properties"]:
        parameters.append(f"**query: Unpack[t.{types.of(queries, camel(name, 'query'), sent=True)}]")
    parts = {"Body": types.fields(body), "Query": queries["properties"], "Result": types.fields(response)}
    start, end = (f"cast({result}, ", ")") if target in ("get", "write") else ("", "")
    lines = [
        call(f"    def {name}", parameters, f" -> Iterator[{result}]:" if target == "stream" else f" -> {result}:"),
        docstring(8, operation["summary"] + ".", [f"{part}: {', '.join(keys)}." for part, keys in parts.items() if keys]),
        call(f"        return {start}self._http.{target}", arguments, end),
    ]
    return "\n" + "\n".join(lines) + "\n"


def main() -> None:
    document = json.loads((ROOT / "api/openapi.json").read_text())
    types, api, async_api = Types(document["components"]["schemas"]), API_HEADER, ASYNC_HEADER
    for route, operations in document["paths"].items():
        for verb, operation in operations.items():
            name, text = operation["operationId"], method(verb.upper(), route, operation, types)
            api += text
            async_api += f"        self.{name} = {'iterable' if '-> Iterator' in text else 'awaitable'}(api.{name})\n"
    for name, text in (("_api.py", api + async_api), ("types.py", types.module())):
        target = ROOT / "python/src/rowen" / name
        if sys.argv[1:] != ["--check"]:
            target.write_text(text)
        elif target.read_text() != text:
            raise SystemExit(f"{name} is outdated; run dev/python/generate_api.py")


if __name__ == "__main__":
    main()
