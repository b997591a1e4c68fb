#!/usr/bin/env python3
"""Computes a buyer's invoice from exported billing records. It shares no code with Rowen.

    rowen usage export | tools/invoice_check.py acme 2026-12

It prints the total in dollars. Records that are there twice count once. What still runs has no records up to now, so
this equals the invoice of a month that is over.
"""

import argparse
import json
import re
import sys
from collections import Counter
from collections.abc import Iterable, Iterator
from datetime import datetime, timedelta
from typing import Any

HOUR_MS = 3_600_000
# The lease, or the GPU model of jobs; the charge; the list price and the price.
Row = tuple[int | str, str, int, int]
SIGNS = {"usage": 1, "shortfall": 1, "credit": -1}


def events(lines: Iterable[str]) -> Iterator[dict[str, Any]]:
    """Each event once."""
    seen = set()
    for number, line in enumerate(lines, 1):
        if not line.strip():
            continue
        try:
            event = json.loads(line)
            key = (event["source"], event["id"])
        except (ValueError, KeyError, TypeError):
            sys.exit(f"line {number} is no event of `rowen usage export`")
        if key not in seen:
            seen.add(key)
            yield event


def total_micros(records: Iterable[dict[str, Any]], tenant: str, month: str) -> int:
    """The time of each lease is summed up by charge and price, and each sum is rounded towards zero."""
    gpu_ms: Counter[Row] = Counter()
    gpus: dict[int, int] = {}
    billed_until: dict[Row, datetime] = {}
    corrected = 0
    for event in records:
        kind, data = event["type"].removeprefix("rowen.billing."), event["data"]
        if kind == "bought":
            gpus[data["lease"]] = data["gpus"]
        elif kind == "reclaim" and data["part"] and data["lease"] in gpus:
            gpus[data["lease"]] -= data["gpus"]
        if event["subject"] != tenant or not event["time"].startswith(f"{month}-"):
            continue
        if kind == "correction":
            corrected += data["amount_micros"]
        elif kind in SIGNS:
            row = (data["lease"] or data["gpu_model"], kind, data["list_micros"], data["price_micros"])
            start, end = (datetime.fromisoformat(data[key]) for key in ("from", "to"))
            most = (end - start) // timedelta(milliseconds=1) * gpus.get(data["lease"], data["gpu_ms"])
            if start < billed_until.get(row, start) or data["gpu_ms"] > most:
                sys.exit(f"record {data['record']} bills time that is billed already, or that has not passed")
            billed_until[row] = end
            gpu_ms[row] += data["gpu_ms"]
    return corrected + sum(SIGNS[kind] * (ms * price // HOUR_MS) for (_, kind, _, price), ms in gpu_ms.items())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("tenant")
    parser.add_argument("month", help="YYYY-MM")
    args = parser.parse_args()
    if not re.fullmatch(r"\d{4}-(0[1-9]|1[0-2])", args.month):
        parser.error("write the month like 2026-12")
    data = sys.stdin.buffer.read()
    text = data.decode(json.detect_encoding(data), errors="replace")
    micros = total_micros(events(text.split("\n")), args.tenant, args.month)
    print(f"{'-' if micros < 0 else ''}{abs(micros) // 10**6}.{abs(micros) % 10**6:06}")


if __name__ == "__main__":
    main()
