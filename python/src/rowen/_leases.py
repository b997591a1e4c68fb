"""Operations on quotes and leases. Amounts that end in `_micros` are in millionths of a dollar."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Literal, cast

from ._errors import RowenError
from ._http import path
from ._transport import Body, Transport
from .types import Lease, Quote, Quotes


class Leases:
    """Available as `Client.leases`. Durations and times use the syntax of the command line, such as `"6h"`."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    def quote(
        self,
        *,
        duration: str,
        gpus: int | None = None,
        shape: str | None = None,
        gpu_model: str | None = None,
        kind: Literal["spot", "on-demand", "reserved"] | None = None,
        start: str | None = None,
        before: str | None = None,
        every: str | None = None,
        times: int | None = None,
        notice: str | None = None,
        max_gpu_hour_micros: int | None = None,
        site: str | None = None,
    ) -> Quotes:
        """Requests a price. If the nodes are not available, `quote` is None and `why_not` contains the reason."""
        nodes = {"gpus": gpus, "shape": shape, "gpu_model": gpu_model, "site": site}
        period = {"duration": duration, "start": start, "before": before, "every": every, "times": times}
        terms = {"kind": kind, "notice": notice, "max_gpu_hour_micros": max_gpu_hour_micros}
        return cast(Quotes, self._transport.write("POST", path("quotes"), Body.of({**nodes, **period, **terms}), None))

    def buy(
        self,
        quote: Quote,
        *,
        name: str | None = None,
        ssh_keys: Sequence[str] | None = None,
        tags: Mapping[str, str] | None = None,
        tenant: str | None = None,
        idempotency_key: str | None = None,
    ) -> Lease:
        """Buys a quote without asking for confirmation. An operator must name the buyer in `tenant`."""
        if not quote or not quote.get("body"):
            raise RowenError("invalid_argument", "quote: pass the `quote` of a response, or an entry of its `others`")
        options = {"name": name, "ssh_keys": ssh_keys, "tags": tags and dict(tags), "tenant": tenant}
        order = {**(quote["body"] or {}), **{key: value for key, value in options.items() if value is not None}}
        return cast(Lease, self._transport.write("POST", path("leases"), Body.of(order), idempotency_key))

    def get(self, lease: int | str) -> Lease:
        """Returns a lease with its nodes and their SSH ports."""
        return cast(Lease, self._transport.get(path("leases", lease)))

    def list(self, *, include_ended: bool = False) -> list[Lease]:
        """Returns the leases that you can view."""
        return self._transport.pages(path("leases"), "leases", {"all": include_ended})

    def extend(
        self,
        lease: int | str,
        duration: str,
        *,
        max_gpu_hour_micros: int | None = None,
        idempotency_key: str | None = None,
    ) -> Lease:
        """Extends a lease at the current price, unless that price exceeds `max_gpu_hour_micros`."""
        body = Body.of({"duration": duration, "max_gpu_hour_micros": max_gpu_hour_micros})
        return cast(Lease, self._transport.write("POST", path("leases", lease, "extend"), body, idempotency_key))

    def end(self, lease: int | str, *, idempotency_key: str | None = None) -> Lease:
        """Ends a lease early. A reserved lease is still billed for its whole term."""
        return cast(Lease, self._transport.write("POST", path("leases", lease, "end"), Body.of({}), idempotency_key))
