"""Converts the spec of a job or filler to a request body. The cluster validates the spec."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Union

from ._transport import Body

#: The path of a file that contains the body.
File = Union[str, "os.PathLike[str]"]

CONTENT_TYPES = {
    ".json": "application/json",
    ".toml": "application/toml",
    ".yaml": "application/yaml",
    ".yml": "application/yaml",
}


def body_of(spec: Mapping[str, object] | File | None) -> Body:
    """Treats a file with any other extension as a batch script."""
    if spec is None or isinstance(spec, Mapping):
        return Body.of(spec or {})
    file = Path(spec)
    return Body(file.read_bytes(), CONTENT_TYPES.get(file.suffix.lower(), "text/x-shellscript"))
