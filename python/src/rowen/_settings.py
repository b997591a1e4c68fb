"""Resolves and validates addresses and credentials from arguments and the environment. Opens no connections."""

from __future__ import annotations

import ipaddress
import os
import re
import ssl
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from . import _saved
from ._errors import RowenError

DEFAULT_ADDRESS = "127.0.0.1:7077"
LOGIN_DIRECTORY = "/run/rowen-login"
LOGIN_SOCKET = f"unix:{LOGIN_DIRECTORY}/socket"
#: The name in every replica's certificate from the cluster's CA.
REPLICA_NAME = "replica.rowen"


class Address(NamedTuple):
    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


@dataclass(frozen=True)
class Settings:
    addresses: tuple[Address, ...]
    given_token: str = field(repr=False)
    tls: Path | None
    public_tls: bool
    login_keys: tuple[str, ...]

    @property
    def token(self) -> str:
        """Reads the login on every call, so that a long-lived client uses the next `rowen login`."""
        return _saved.login(self.login_keys, bool(self.tls or self.public_tls)) if self.login_keys else self.given_token

    def tls_context(self) -> ssl.SSLContext | None:
        """Reads the files on every call, so that a long-lived client uses renewed certificates."""
        if self.public_tls:
            context = ssl.create_default_context()
        elif self.tls:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        else:
            return None
        try:
            if self.tls and not self.public_tls:
                context.load_verify_locations(self.tls / "ca.crt")
            if self.tls and not self.token:
                context.load_cert_chain(self.tls / "tls.crt", self.tls / "tls.key")
        except OSError as error:
            raise _invalid(
                f"cannot load the TLS files in {self.tls}: {error}; "
                "the directory must contain ca.crt, and also tls.crt and tls.key unless you use a token or `rowen login`"
            ) from error
        return context


def resolve(
    addr: str | Sequence[str] | None,
    token: str | None,
    tls: str | os.PathLike[str] | None,
    public_tls: bool,
    context: str | None,
) -> Settings:
    """Uses a context, or else the environment for each argument that is None."""
    if saved := _saved.context(context, addr is not None, token is not None or tls is not None):
        context, addr, tls, token = saved
    elif token is None:
        token = os.environ.get("ROWEN_TOKEN") or None
    tls = os.environ.get("ROWEN_TLS") if tls is None else tls
    directory, texts = Path(tls).expanduser().absolute() if tls else None, _addresses(addr)
    addresses = tuple(map(_parse, texts))
    public_tls = public_tls or (not directory and any(text.startswith("https://") for text in texts))
    # A certificate takes precedence over a login, which may have fewer permissions.
    uses_login = token is None and not (directory and os.path.exists(directory / "tls.crt"))
    is_safe = directory or public_tls or all(_is_loopback(host) for host, _ in addresses)
    keys = tuple(f"{context}@{address}" if context else str(address) for address in addresses if uses_login and is_safe)
    settings = Settings(addresses, (token or "").strip(), directory, public_tls, keys)
    token = settings.token
    # http.client would quote an invalid header, and with it the token, in its exception.
    if not re.fullmatch(r"[!-~]*", token):
        raise _invalid("the token contains whitespace or non-ASCII characters; check ROWEN_TOKEN")
    if settings.tls_context() is None and token and not all(_is_loopback(host) for host, _ in settings.addresses):
        raise _invalid("cannot send a token to another machine without TLS; set ROWEN_TLS to the directory of ca.crt")
    return settings


def _addresses(addr: str | Sequence[str] | None) -> list[str]:
    if addr is None:
        addr = os.environ.get("ROWEN_ADDR") or _default_address()
    parts = addr.split(",") if isinstance(addr, str) else addr
    addresses = [part.strip() for part in parts if part.strip()]
    if not addresses:
        raise _invalid("the list of addresses is empty; set ROWEN_ADDR to HOST:PORT")
    if any(address.startswith("unix:/") for address in addresses):
        raise _invalid(
            "a login node serves only the `rowen` command; set ROWEN_ADDR to a replica, and use a token or `rowen login`, "
            "or run `rowen` as a subprocess"
        )
    return addresses


def _default_address() -> str:
    if os.environ.get("ROWEN_NOTICE_URL"):
        raise _invalid(
            "cannot reach the REST API from this task: the node's agent forwards only the `rowen` command; "
            "set ROWEN_ADDR, ROWEN_TLS and ROWEN_TOKEN in the job's `env`, or run `rowen` as a subprocess"
        )
    # Any user of a shared machine could listen on the default address.
    return LOGIN_SOCKET if os.path.isdir(LOGIN_DIRECTORY) else DEFAULT_ADDRESS


def _parse(text: str) -> Address:
    if url := re.fullmatch(r"https://([^/]+?)(:\d+)?/?", text):
        text = url[1] + (url[2] or ":443")
    match = re.fullmatch(r"(?:\[([0-9A-Fa-f:.]+)\]|((?:[\w-]{1,63}\.)*[\w-]{1,63}\.?)):(\d{1,5})", text, re.ASCII)
    if not match or not 0 < int(match[3]) < 65536:
        raise _invalid(f"invalid address {text!r}; use HOST:PORT or https://HOST, for example {DEFAULT_ADDRESS}")
    return Address(match[1] or match[2], int(match[3]))


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def _invalid(message: str) -> RowenError:
    return RowenError("invalid_configuration", message)
