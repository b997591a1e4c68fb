#!/usr/bin/env python3
"""Computes a buyer's invoice from exported billing records. It shares no code with Rowen.

    rowen usage export | tools/invoice_check.py acme 2026-12

It prints the total in dollars. Records that are there twice count once. What still runs has no records up to now, so
this equals the invoice of a month that is over. The records of tokens are written a minute after each hour.

With --invoice, it also compares the total and every token row with an invoice, and fails if they differ:

    rowen invoice --tenant acme --month 2026-12 -o json > invoice.json
    rowen usage export | tools/invoice_check.py acme 2026-12 --invoice invoice.json
"""

import argparse
import json
import re
import sys
from collections import Counter
from collections.abc import Iterable, Iterator
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any

HOUR_MS = 3_600_000
# The lease, or the GPU model of jobs; the charge; the list price and the price.
Row = tuple[int | str, str, int, int]
SIGNS = {"usage": 1, "shortfall": 1, "credit": -1}
# The model, the key, the tier, the type of token, and the list price and the price of a million tokens.
TokenRow = tuple[str, int, str, str, int, int]
TOKEN_FIELDS = ("model", "key", "tier", "token_type", "list_million_micros", "million_micros")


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


def is_billed(event: dict[str, Any], tenant: str, month: str) -> bool:
    return bool(event["subject"] == tenant and event["time"].startswith(f"{month}-"))


def lease_micros(records: Iterable[dict[str, Any]], tenant: str, month: str) -> int:
    """The time of each lease is summed up by charge and price, and each sum is rounded towards zero.

    The result includes corrections and reserved throughput.
    """
    gpu_ms: Counter[Row] = Counter()
    gpus: dict[int, int] = {}
    billed_until: dict[Row, datetime] = {}
    corrected = 0
    reserved_ms: Counter[tuple[str, int, int]] = Counter()
    for event in records:
        kind, data = event["type"].removeprefix("rowen.billing."), event["data"]
        if kind == "bought":
            gpus[data["lease"]] = data["gpus"]
        elif kind == "reclaim" and data["part"] and data["lease"] in gpus:
            gpus[data["lease"]] -= data["gpus"]
        if not is_billed(event, tenant, month):
            continue
        if kind == "correction":
            corrected += data["amount_micros"]
        elif kind == "throughput":
            reserved_ms[data["model"], data["tokens_per_minute"], data["hour_micros"]] += data["duration_ms"]
        elif kind in SIGNS:
            row = (data["lease"] or data["gpu_model"], kind, data["list_micros"], data["price_micros"])
            start, end = (datetime.fromisoformat(data[key]) for key in ("from", "to"))
            most = (end - start) // timedelta(milliseconds=1) * gpus.get(data["lease"], data["gpu_ms"])
            if start < billed_until.get(row, start) or data["gpu_ms"] > most:
                sys.exit(f"record {data['record']} bills time that is billed already, or that has not passed")
            billed_until[row] = end
            gpu_ms[row] += data["gpu_ms"]
    fees = sum(ms * price // HOUR_MS for (_, _, price), ms in reserved_ms.items())
    return corrected + fees + sum(SIGNS[kind] * (ms * price // HOUR_MS) for (_, kind, _, price), ms in gpu_ms.items())


def token_rows(records: Iterable[dict[str, Any]], tenant: str, month: str) -> dict[TokenRow, tuple[int, int]]:
    """The number of tokens and the amount of each row. A row is rounded down once, after its tokens are summed."""
    counts: Counter[TokenRow] = Counter()
    for event in records:
        if event["type"] != "rowen.billing.tokens" or not is_billed(event, tenant, month):
            continue
        data = event["data"]
        for kind in ("input", "cached", "output"):
            count, listed, price = data[f"{kind}_tokens"], data[f"list_{kind}_micros"], data[f"{kind}_micros"]
            if count < 0 or not 0 <= price <= listed:
                sys.exit(f"record {data['record']} has a negative number, or a price above the list price")
            counts[data["model"], data["key"], data["tier"], kind, listed, price] += count
    return {row: (count, count * row[-1] // 10**6) for row, count in counts.items() if count}


def differences(invoice: dict[str, Any], total: int, tokens: dict[TokenRow, tuple[int, int]]) -> Iterator[str]:
    """Describes each way in which an invoice differs from the total and the token rows of the records."""
    if invoice["total_micros"] != total:
        yield f"the total is {dollars(invoice['total_micros'])}, but the records give {dollars(total)}"
    if sum(row["amount_micros"] for row in invoice["rows"]) != invoice["total_micros"]:
        yield "the rows do not add up to the total"
    missing = dict(tokens)
    for row in invoice["rows"]:
        if charge := row.get("tokens"):
            name = tuple(charge[field] for field in TOKEN_FIELDS)
            count, micros = missing.pop(name, (0, 0))
            if (charge["count"], row["amount_micros"]) != (count, micros):
                billed = f"{charge['count']} tokens for {dollars(row['amount_micros'])}"
                yield f"row {name} bills {billed}, but the records give {count} for {dollars(micros)}"
    for name, (count, _) in missing.items():
        yield f"row {name} with {count} tokens is missing"


def check(path: Path, name: str, total: int, tokens: dict[TokenRow, tuple[int, int]]) -> None:
    try:
        invoice = json.loads(path.read_bytes())
        if invoice["id"] != name:
            sys.exit(f"{path} is invoice {invoice['id']!r}, not {name!r}")
        found = list(differences(invoice, total, tokens))
        if found and not invoice["is_final"]:
            found.append("the month has not ended, so the most recent usage may be in no record yet")
    except OSError as error:
        sys.exit(f"cannot read {path}: {error.strerror}")
    except (ValueError, KeyError, TypeError, AttributeError):
        sys.exit(f"{path} is not an invoice; create one with `rowen invoice -o json`")
    if found:
        sys.exit("\n".join(f"{path}: {line}" for line in found))


def dollars(micros: int) -> str:
    return f"{'-' if micros < 0 else ''}{abs(micros) // 10**6}.{abs(micros) % 10**6:06}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("tenant")
    parser.add_argument("month", help="YYYY-MM")
    parser.add_argument("--invoice", type=Path, metavar="FILE", help="output of `rowen invoice -o json` to verify")
    args = parser.parse_args()
    if not re.fullmatch(r"\d{4}-(0[1-9]|1[0-2])", args.month):
        parser.error("write the month like 2026-12")
    data = sys.stdin.buffer.read()
    text = data.decode(json.detect_encoding(data), errors="replace")
    records = list(events(text.split("\n")))
    tokens = token_rows(records, args.tenant, args.month)
    total = lease_micros(records, args.tenant, args.month) + sum(micros for _, micros in tokens.values())
    print(dollars(total))
    if args.invoice:
        check(args.invoice, f"{args.tenant}-{args.month}", total, tokens)


if __name__ == "__main__":
    main()
