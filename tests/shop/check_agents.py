"""Runs three agent frameworks with their default settings, against llama.cpp with a scripted model.

The model answers a question with two tool calls, and a tool's result with a conclusion. Each conversation has two
questions, and runs once with streams and once without.
"""

import asyncio
import json
import os
import shlex
import shutil
import subprocess
import sys
from argparse import Namespace
from pathlib import Path
from typing import Any

import agents
import install
import openai
import pydantic_ai
from pydantic_ai.models.openai import OpenAIResponsesModel
from script import CONCLUSION, CUE
from shop import GATEWAYS, MODEL, Shop

SCRIPTED = Path(__file__).resolve().parents[1] / "engines/scripted"
NPM_PACKAGES = ["ai@6.0.347", "@ai-sdk/openai@3.0.141", "zod@4.6.7"]
QUESTIONS = ["What will the weather be?", "And after that?"]
EXPECTED = {"answers": [CONCLUSION.replace("|", "")] * 2, "cities": ["Lima", "Lima", "Oslo", "Oslo"]}
cities: list[str] = []


def weather(city: str, days: int) -> str:
    """Returns the forecast for a city."""
    cities.append(city)
    return f"rain for {days} days"


def check(shop: Shop, _: Namespace) -> None:
    sell(shop)
    (east, west), (stranger, _) = shop.buyer("acme"), shop.buyer("birch")
    shop.cluster.until("the instance runs", shop.ready)
    os.environ.update(OPENAI_BASE_URL=str(east.base_url), OPENAI_API_KEY=east.api_key, NO_PROXY="127.0.0.1")
    agents.set_tracing_disabled(True)
    assert vercel("whole").returncode, "the Vercel AI SDK works without stored responses, so this check shows nothing"
    for gateway, client in zip(GATEWAYS, (east, west)):
        shop.restart(gateway, "--keep-responses", "1h")
        client.with_options(max_retries=20).get("/receipts", cast_to=object)
    for mode in ("whole", "stream"):
        run = vercel(mode)
        assert run.returncode == 0 and json.loads(run.stdout) == EXPECTED, run.stdout + run.stderr
        print(f"ok: the Vercel AI SDK ({mode})")
    asyncio.run(python_frameworks())
    across_gateways(east, west, stranger)


def sell(shop: Shop) -> None:
    with install.locked():
        server = install.llama_server()
    model = shop.cluster.directory / "model.gguf"
    subprocess.run([sys.executable, "-B", SCRIPTED / "scripted_gguf.py", model], check=True)
    cue = "{%- if add_generation_prompt and messages[-1].role == 'tool' -%}" + CUE + "{%- endif -%}"
    template = shop.cluster.write("chat.jinja", (SCRIPTED / "chat.jinja").read_text() + cue)
    command = shlex.join([str(server), "--model", str(model), "--chat-template-file", template])
    command += ' --host 127.0.0.1 --port "$ROWEN_PORT" --threads 1 --parallel 1 --ctx-size 2048 --temp 0'
    shop.sell(f"OMP_NUM_THREADS=1 exec {command}", 1, engine="llama.cpp", concurrency=1)


def vercel(mode: str) -> subprocess.CompletedProcess[str]:
    directory = install.CACHE / "-".join(["npm", *(name.rpartition("@")[2] for name in NPM_PACKAGES)])
    with install.locked():
        if not (directory / "package-lock.json").exists():
            flags = ["--prefix", str(directory), "--ignore-scripts", "--no-audit", "--no-fund"]
            subprocess.run(["npm", "install", *flags, *NPM_PACKAGES], check=True)
        script = shutil.copy(Path(__file__).with_name("vercel.mjs"), directory)
    return subprocess.run(["node", script, mode, MODEL, *QUESTIONS], capture_output=True, text=True, timeout=120)


async def python_frameworks() -> None:
    for converse in (openai_agents, openai_agents_with_ids, pydantic_agent):
        for is_streamed in (False, True):
            cities.clear()
            answers = await converse(is_streamed)
            assert {"answers": answers, "cities": sorted(cities)} == EXPECTED, (answers, cities)
            print(f"ok: {converse.__name__} ({'stream' if is_streamed else 'whole'})")


async def run_agent(is_streamed: bool, items: Any, **options: Any) -> Any:
    agent = agents.Agent(name="forecaster", model=MODEL, tools=[agents.function_tool(weather)])
    if not is_streamed:
        return await agents.Runner.run(agent, items, **options)
    result = agents.Runner.run_streamed(agent, items, **options)
    async for _ in result.stream_events():
        pass
    return result


async def openai_agents(is_streamed: bool) -> list[str]:
    first = await run_agent(is_streamed, QUESTIONS[0])
    second = await run_agent(is_streamed, [*first.to_input_list(), {"role": "user", "content": QUESTIONS[1]}])
    return [first.final_output, second.final_output]


async def openai_agents_with_ids(is_streamed: bool) -> list[str]:
    first = await run_agent(is_streamed, QUESTIONS[0], auto_previous_response_id=True)
    second = await run_agent(is_streamed, QUESTIONS[1], previous_response_id=first.last_response_id)
    return [first.final_output, second.final_output]


async def pydantic_agent(is_streamed: bool) -> list[str]:
    async def drain(_: Any, events: Any) -> None:
        async for _ in events:
            pass

    agent, answers, history = pydantic_ai.Agent(OpenAIResponsesModel(MODEL), tools=[weather]), [], None
    for question in QUESTIONS:
        result = await agent.run(question, message_history=history, event_stream_handler=drain if is_streamed else None)
        answers.append(result.output)
        history = result.all_messages()
    return answers


def across_gateways(east: openai.OpenAI, west: openai.OpenAI, stranger: openai.OpenAI) -> None:
    """The engine must read the same prompt, whether the client or the other gateway supplies the earlier items."""
    first, last = ({"role": "user", "content": question} for question in QUESTIONS)
    with east.responses.stream(model=MODEL, input=[first]) as stream:
        earlier = stream.get_final_response()
    items = west.responses.retrieve(earlier.id).to_dict()["output"]
    references = [{"type": "item_reference", "id": item.id} for item in earlier.output]
    requests: list[dict[str, Any]] = [
        {"input": [last], "previous_response_id": earlier.id},
        {"input": [first, *references, last]},
    ]
    expected = west.responses.create(model=MODEL, input=[first, *items, last], store=False).usage.input_tokens
    assert expected > 2 * earlier.usage.input_tokens
    for request in requests:
        assert west.responses.create(model=MODEL, **request).usage.input_tokens == expected
        try:
            stranger.responses.create(model=MODEL, **request)
        except openai.BadRequestError as error:
            assert "was not stored" in error.message
        else:
            raise AssertionError("another buyer has read the response")
    print("ok: a response continues at another gateway, and only for its buyer")
