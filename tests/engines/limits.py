#!/usr/bin/env python3
"""Checks that credits and budgets hold under concurrent requests, and that buyers share an overloaded model.

It runs three gateways and the simulated engine. Set ROWEN to the path of the binary.
"""

import argparse
import asyncio
import random
from collections import Counter

from market import main
from wire import post

from dev.testbed import ROWEN, Failure

MODEL, GATEWAYS, CLIENTS = "sim", 3, 200
# Dollars per million tokens.
INPUT_PRICE, OUTPUT_PRICE = 100, 1000
LIMIT_DOLLARS = 20
MOST_SPENT, LEAST_SPENT = 1.01, 0.9
SLOTS, LEAST_SHARE = 4, 0.45
# The flood has filled the queues when the other buyer arrives. Tokens count once that buyer has had some answers,
# because the requests that the engines accepted before then cannot be shared.
HEAD_START_SECONDS, WARM_UP_ANSWERS, COUNTED_ANSWERS = 2, 24, 250


def chat(is_stream, max_tokens, token_interval_ms, text="Tell me a story."):
    body = {"model": MODEL, "messages": [{"role": "user", "content": text}], "stream": is_stream}
    if is_stream:
        body["stream_options"] = {"include_usage": True, "continuous_usage_stats": True}
    if max_tokens:
        body |= {"max_tokens": max_tokens, "ignore_eos": True}
    return body | {"sim": {"token_interval_ms": token_interval_ms}}


def usage(response):
    """Returns the prompt and output tokens that a client has received."""
    last = next((it["usage"] for it in reversed(response.objects) if it.get("usage")), {})
    return last.get("prompt_tokens", 0), last.get("completion_tokens", 0)


def outcome(response):
    return response.error()["code"] if response.error() else "ok"


async def spend(market, secret, refusal, rng):
    """Each client sends requests until it gets `refusal`. Returns the price of the answers, and the outcomes."""
    outcomes, dollars = Counter(), 0

    async def client(number, rng):
        nonlocal dollars
        while True:
            body = chat(rng.random() < 0.5, rng.choice([100_000, None, 5, 60]), 1, f"Story {rng.random()}")
            response = await post(market.gateways[number % GATEWAYS], "/v1/chat/completions", secret, body)
            prompt, output = usage(response)
            dollars += (prompt * INPUT_PRICE + output * OUTPUT_PRICE) / 1e6
            outcomes[outcome(response)] += 1
            if outcome(response) not in ("ok", "rate_limit_exceeded") or dollars > 2 * LIMIT_DOLLARS:
                return

    await asyncio.gather(*(client(number, random.Random(rng.random())) for number in range(CLIENTS)))
    if unexpected := set(outcomes) - {"ok", "rate_limit_exceeded", refusal}:
        raise Failure(f"clients got the errors {sorted(unexpected)}")
    return dollars, outcomes


def check_spending(market, rng):
    for tenant, credit, flags, refusal in [
        ("credit", LIMIT_DOLLARS, [], "insufficient_quota"),
        ("budget", 100 * LIMIT_DOLLARS, ["--budget", f"{LIMIT_DOLLARS}/month"], "budget_exceeded"),
    ]:
        market.run("buyer", "set", tenant, "--credit", str(credit))
        [secret] = market.keys(tenant, ["app"], *flags)
        received, outcomes = asyncio.run(spend(market, secret, refusal, rng))
        billed = sum(row["amount_micros"] for row in market.invoice(tenant)) / 1e6
        print(f"{tenant} of ${LIMIT_DOLLARS}: billed ${billed:.4f}, received ${received:.4f}, {dict(outcomes)}")
        if not LEAST_SPENT * LIMIT_DOLLARS <= received <= billed + 1e-5 <= MOST_SPENT * LIMIT_DOLLARS:
            raise Failure(f"expected {LEAST_SPENT:.0%} of the {tenant} <= received <= billed <= {MOST_SPENT:.0%}")


async def compete(flood, other):
    """Each buyer is a secret, the gateway of each of its clients, and an answer length. Returns tokens and outcomes."""
    tokens, outcomes = ([], []), (Counter(), Counter())
    is_over = lambda: sum(map(len, tokens)) >= COUNTED_ANSWERS or set(outcomes[1]) - {"ok"}

    async def client(buyer, secret, url, length, is_stream):
        await asyncio.sleep(buyer * HEAD_START_SECONDS)
        while not is_over():
            response = await post(url, "/v1/chat/completions", secret, chat(is_stream, length, 20))
            outcomes[buyer][outcome(response)] += 1
            if response.error():
                await asyncio.sleep(1)
            elif outcomes[1]["ok"] > WARM_UP_ANSWERS and not is_over():
                tokens[buyer].append(sum(usage(response)))

    await asyncio.gather(
        *(
            client(buyer, secret, url, length, number % 2 == 0)
            for buyer, (secret, urls, length) in enumerate([flood, other])
            for number, url in enumerate(urls)
        )
    )
    return list(map(sum, tokens)), outcomes


def check_fairness(market):
    first, *rest = everywhere = market.gateways
    contests = [
        ("one gateway", [first], [first], 20),
        ("three gateways, and a flood of longer answers", everywhere, everywhere, 40),
        ("separate gateways", rest, [first], 20),
    ]
    shares = []
    for number, (name, flood_urls, other_urls, flood_length) in enumerate(contests):
        secrets = []
        for tenant in (f"flood{number}", f"other{number}"):
            market.run("buyer", "set", tenant, "--credit", "100000")
            secrets += market.keys(tenant, ["app"])
        flood = (secrets[0], (flood_urls * CLIENTS)[:CLIENTS], flood_length)
        # The other buyer has just enough clients to use all slots.
        other = (secrets[1], (other_urls * CLIENTS)[: 3 * SLOTS], 20)
        tokens, outcomes = asyncio.run(compete(flood, other))
        shares.append(tokens[1] / max(1, sum(tokens)))
        print(f"{name}: the other buyer got {shares[-1]:.1%} of {sum(tokens)} tokens, {dict(outcomes[1])};", end=" ")
        print(f"the flood got {dict(outcomes[0])}")
        if set(outcomes[1]) != {"ok"}:
            raise Failure("the other buyer got errors")
    if min(shares) < LEAST_SHARE:
        raise Failure(f"the other buyer got less than {LEAST_SHARE:.0%} of the tokens")


def check(market, options):
    while len(market.gateways) < GATEWAYS:
        market.add_gateway()
    market.run("model", "price", MODEL, "--input", str(INPUT_PRICE), "--output", str(OUTPUT_PRICE))
    for name in options.only or ["spending", "fairness"]:
        market.deploy(MODEL, [ROWEN, "sim", "engine"], CLIENTS if name == "spending" else SLOTS)
        market.until_served(MODEL)
        check_spending(market, random.Random(options.seed)) if name == "spending" else check_fairness(market)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=1, help="selects the requests (default: 1)")
    parser.add_argument("--only", choices=["spending", "fairness"], action="append", help="run only this check")
    main(check, parser)
