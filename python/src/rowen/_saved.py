"""Reads the contexts and logins that the `rowen` command saved, with the command's precedence. Never writes them."""

from __future__ import annotations

import json
import os
import re
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from ._errors import RowenError


def context(name: str | None, has_addr: bool, has_credentials: bool) -> tuple[str, str, str, str | None] | None:
    """The name, addresses, TLS directory and token of the context that applies. It never mixes with other settings."""
    has_others = has_addr or has_credentials
    if name is None:
        name = os.environ.get("ROWEN_CONTEXT") or None
        has_others |= any(map(os.environ.get, ("ROWEN_ADDR", "ROWEN_TLS", "ROWEN_TOKEN")))
        if has_addr or os.environ.get("ROWEN_NOTICE_URL") or (has_others and not name):
            return None
    try:
        if has_others:
            raise ValueError("an address, a token or a TLS directory is also set")
        file = _read("contexts.json")
        if (name := file.get("current") if name is None else name) is None:
            return None
        if not (saved := file.get("contexts", {}).get(name)):
            raise ValueError("it does not exist")
        if unknown := {*saved} - {"addrs", "tls", "token_file"}:
            raise ValueError(f"the key {min(unknown)!r} is unknown")
        token = _text(saved["token_file"]).strip() if saved.get("token_file") else None
        if token is not None and not re.fullmatch("[!-~]+", token):
            raise ValueError(f"{saved['token_file']} must contain a token and nothing else")
        return name, ",".join(saved["addrs"]), saved.get("tls") or "", token
    except (OSError, ValueError, KeyError, TypeError, AttributeError) as error:
        what = "contexts.json" if name is None else f"the context {name!r}"
        raise RowenError("invalid_configuration", f"cannot use {what}: {error}; see `rowen context list`") from error


def login(keys: Iterable[str], by_tls: bool) -> str:
    """The token of a valid login, or an empty string. A token that arrived over TLS is sent only over TLS."""
    try:
        logins, now_ms = filter(None, map(_read("logins.json").get, keys)), time.time() * 1000
        return next((one["token"] for one in logins if one["by_tls"] == by_tls and one["expires_unix_ms"] > now_ms), "")
    except (OSError, ValueError, KeyError, TypeError, AttributeError):
        return ""


def _read(name: str) -> Any:
    home = os.environ.get("HOME")
    directory = os.environ.get("XDG_CONFIG_HOME") or (home and f"{home}/.config")
    file = f"{directory}/rowen/{name}"
    return json.loads(_text(file)) if directory and os.path.exists(file) else {}


def _text(file: str) -> str:
    content = Path(file).read_bytes()
    return content.decode(json.detect_encoding(content))
