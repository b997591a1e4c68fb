"""Checks the model list for OpenRouter, with and without the operator's declarations."""

import json
import os
from argparse import Namespace
from pathlib import Path
from typing import Any

import openai
from jsonschema import Draft202012Validator
from shop import GATEWAYS, MODEL, SIMULATION, Shop, chat

from dev.testbed import report_skip

DETAILS = {
    "name": "Acme: Chat",
    "description": "A model for tests.",
    "hugging_face_id": "acme/chat",
    "quantization": "bf16",
    "supported_parameters": "temperature top_p presence_penalty max_tokens seed stop tools logit_bias".split(),
    "datacenters": [{"country_code": "NO", "region": "oslo-1"}, {"country_code": "US"}],
    "zdr": True,
}


def check(shop: Shop, _: Namespace) -> None:
    shop.sell(SIMULATION, 1)
    client = shop.buyer("openrouter")[0].with_options(max_retries=20)
    client.chat.completions.create(**chat("hi", 1))
    entries = [listed(client)]
    for details in (DETAILS, {"embeddings": True}):
        path = shop.cluster.write("details.json", {MODEL: details})
        shop.restart(GATEWAYS[0], *(["--model-details", path] if details is DETAILS else []))
        entries.append(listed(client))
    plain, declared, embeddings = entries
    assert plain["name"] == MODEL and plain["output_modalities"][0]["pricing"][0]["cost_usd"] == "0.000008"
    assert plain["input_modalities"][0]["supported_inputs"]["max_context_length"]["value"] == 131_072
    assert all(declared[name] == DETAILS[name] for name in DETAILS.keys() - {"supported_parameters", "zdr"})
    assert declared["compliance"] == {"zdr": True} and embeddings["output_modalities"][0]["type"] == "embeddings"
    if not (path := os.environ.get("OPENROUTER_SCHEMA")):
        return report_skip("openrouter-schema", "OPENROUTER_SCHEMA does not name a copy of the schema")
    schema = json.loads(Path(path).read_text()) | {"$ref": "#/components/schemas/ModelDocumentV2"}
    validator = Draft202012Validator(schema)
    for entry in entries:
        entry.pop("compliance", None)  # OpenRouter drops this retired field before it validates an entry.
        validator.validate(entry)
    assert not validator.is_valid(client.models.retrieve(MODEL).to_dict())
    print(f"{len(entries)} entries are valid in schema {plain['schema_version']}")


def listed(client: openai.OpenAI) -> Any:
    (entry,) = client.get("/openrouter/models", cast_to=object)["data"]
    return entry
