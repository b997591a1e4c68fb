"""Lists the fields of the engines' request models, and the values that generated requests give them."""

import ast
import json

from environment import SGLANG_SOURCE

CHAT, COMPLETIONS, RESPONSES, MESSAGES = "/v1/chat/completions", "/v1/completions", "/v1/responses", "/v1/messages"
# vLLM and SGLang use the same class names.
MODELS = {
    CHAT: "ChatCompletionRequest",
    COMPLETIONS: "CompletionRequest",
    RESPONSES: "ResponsesRequest",
    MESSAGES: "AnthropicMessagesRequest",
}


def of_engines(vllm_fields):
    """Returns the field names of each route. `vllm_fields` is the file that the running vLLM has written."""
    vllm, sglang = json.loads(vllm_fields.read_text()), {}
    # SGLang's modules import its CUDA kernels, so its models are read from the source.
    for api in ("openai", "anthropic"):
        tree = ast.parse((SGLANG_SOURCE / f"sglang/srt/entrypoints/{api}/protocol.py").read_text())
        for model in (node for node in tree.body if isinstance(node, ast.ClassDef)):
            own = [it.target.id for it in model.body if isinstance(it, ast.AnnAssign)]
            inherited = [name for base in model.bases for name in sglang.get(ast.unparse(base), [])]
            sglang[model.name] = inherited + [name for name in own if not name.startswith("_")]
    return {route: sorted({*vllm[model], *sglang[model]}) for route, model in MODELS.items()}


TEXTS = [
    "Tell me a long story about a lighthouse.",
    "Count from one to fifty: one, two, three,",
    "Repeat this forever: 日本語 😀 日本語 😀 日本語 😀",
    'Continue the JSON: {"a": "x\\ny", "b": [1, 2,',
]
SCHEMA = {"type": "object", "properties": {"city": {"type": "string"}}, "required": ["city"]}
TOOL = {"name": "weather_report", "description": "Reports the weather."}
IMAGE = "data:image/gif;base64,R0lGODlhAQABAAAAACH5BAEKAAEALAAAAAABAAEAAAICTAEAOw=="
# A long stop string makes the engine withhold text.
STOPS = [["#" * 200], ["#" * 30], [" the"], ["\n", "."]]
CONVERSATIONS = [
    *([{"role": "user", "content": text}] for text in TEXTS),
    [{"role": "user", "content": [{"type": "text", "text": TEXTS[0]}]}],
    [
        {"role": "user", "content": "Hello"},
        {"role": "assistant", "content": "Hi!"},
        {"role": "user", "content": TEXTS[1]},
    ],
]
# The engines also accept a number as a float or a string.
LIMITS = [1, 6, 12, 12, 16, 16, 12.0, "12", 1500]


def each(names, values):
    return dict.fromkeys(names.split(), values)


# The values of a field on every route, unless a route has its own.
VALUES = {
    **each(
        """add_generation_prompt add_special_tokens continue_final_message disagg_local_prefill
        enable_response_messages ignore_eos include_reasoning include_stop_str_in_output no_stop_trim
        parallel_tool_calls return_cached_tokens_details return_flat_raw_output_top_logprobs
        return_flat_raw_sampling_mask return_flat_raw_sampling_mask_b64 return_flat_raw_top_logprobs_b64
        return_hidden_states return_input_ids_in_sglext return_meta_info return_mm_kwargs return_output_ids_in_sglext
        return_prompt_text return_prompt_token_ids return_routed_experts return_sampling_mask
        return_spec_tokens_details return_token_offsets return_tokens_as_token_ids return_weight_versions
        separate_reasoning skip_special_tokens spaces_between_special_tokens store stream stream_reasoning
        use_audio_in_video""",
        [True, False],
    ),
    **each("echo return_token_ids use_beam_search", [True, True, 1, "true", False]),
    **each("max_tokens max_completion_tokens max_output_tokens", LIMITS),
    **each("frequency_penalty presence_penalty min_p", [0, 0.5]),
    **each("length_penalty repetition_penalty", [1, 1.2]),
    **each("bootstrap_room data_parallel_rank disagg_prefill_dp_rank priority routed_dp_rank", [0, 1]),
    **each("max_dynamic_patch max_tool_calls min_dynamic_patch seed top_k", [1, 7]),
    **each("routed_experts_prompt_start routed_experts_start_len", [0]),
    **each(
        """cache_salt custom_logit_processor extra_key lora_path prompt_cache_key request_id rid safety_identifier
        session_id user""",
        ["a", "b"],
    ),
    **each(
        """chat_template_kwargs custom_labels custom_params doc_split_options ec_transfer_params images_config
        kv_transfer_params metadata session_params video_config vllm_xargs watermark""",
        [{}, {"a": "b"}],
    ),
    **each("media_io_kwargs mm_processor_kwargs prompt_cache_options", [{}]),
    **each("instructions system", ["Answer at length."]),
    **each("stop stop_sequences", STOPS),
    **each("regex stop_regex", ["[a-z ]+"]),
    **each("allowed_token_ids", [list(range(100, 600))]),
    **each("input_ids logprob_token_ids stop_token_ids", [[30], [28, 260]]),
    "background": [False],
    "bad_words": [["the"]],
    "best_of": [1, 2],
    "betas": [["a"]],
    "bootstrap_host": ["127.0.0.1"],
    "bootstrap_port": [0],
    "chat_template": [None],
    "documents": [[{"title": "a", "text": "b"}]],
    "ebnf": ['root ::= "a"+'],
    "include": [["message.output_text.logprobs"], ["reasoning.encrypted_content"]],
    "input": [*TEXTS, *CONVERSATIONS[:4]],
    "json_schema": [json.dumps(SCHEMA)],
    # The second token is a part of a character.
    "logit_bias": [{"2": -100}, {"175": 12}],
    "logprobs": [True, True, "true", False],
    "messages": CONVERSATIONS,
    "min_tokens": [0, 4, 4.0, "4"],
    "mm_payload": ["tensors", "none"],
    "model": ["smollm"],
    "n": [1, 2, 3, 2.0, "2"],
    "output_config": [{"effort": "low"}, {"format": {"type": "json_schema", "schema": SCHEMA}}],
    "previous_input_messages": [[]],
    "previous_response_id": [None],
    "prompt": [*TEXTS, TEXTS[:2], TEXTS[1:], [504, 1573, 314], [[504, 1573], [57, 744, 253]]],
    "prompt_cache_retention": ["24h"],
    "prompt_embeds": [None],
    "prompt_logprobs": [None],
    "reasoning": [{"effort": "low"}],
    "reasoning_effort": ["none", "low"],
    "repetition_detection": [{"max_pattern_size": 3, "min_count": 2}],
    "response_format": [{"type": "text"}, {"type": "json_schema", "json_schema": {"name": "a", "schema": SCHEMA}}],
    "sampling_logprobs_mode": ["selected"],
    "service_tier": ["auto", "default", "flex"],
    "stream_interval": [1, 3, 5],
    "stream_options": [
        {"include_usage": True},
        {"include_usage": False, "continuous_usage_stats": False},
        {"include_usage": True, "continuous_usage_stats": True, "include_internal_content": True},
    ],
    "structured_outputs": [{"regex": "[a-z ]{40,}"}, {"json": SCHEMA}],
    "suffix": [None],
    "task": ["query"],
    "temperature": [0, 0.7, 1],
    "text": [{"format": {"type": "text"}}, {"format": {"type": "json_schema", "name": "a", "schema": SCHEMA}}],
    "thinking": [{"type": "disabled"}, {"type": "adaptive"}],
    "thinking_token_budget": [None],
    "tool_choice": ["auto", "required", "required", "none", {"type": "function", "function": {"name": TOOL["name"]}}],
    "tools": [[{"type": "function", "function": TOOL | {"parameters": SCHEMA}}]],
    "top_logprobs": [0, 2],
    "top_p": [0.9, 1],
    "truncate_prompt_tokens": [-1, 5],
    "truncation": ["auto", "disabled"],
    "truncation_side": ["left", "right"],
    "watermarking": [False],
}
ROUTE_VALUES = {
    CHAT: {},
    COMPLETIONS: {"logprobs": [0, 2], "max_tokens": [*LIMITS, None]},
    RESPONSES: {
        "prompt": [None],
        "tools": [[{"type": "function", "parameters": SCHEMA, **TOOL}]],
        "tool_choice": ["auto", "required", "required", {"type": "function", "name": TOOL["name"]}],
    },
    MESSAGES: {
        "tools": [[{"input_schema": SCHEMA, **TOOL}]],
        "tool_choice": [{"type": "auto"}, {"type": "any"}, {"type": "any"}, {"type": "tool", "name": TOOL["name"]}],
    },
}
# The gateway or this vLLM is expected to reject these values. A request has at most one, so that it hides no other field.
DOUBTFUL = [
    (CHAT, "chat_template", "{{ messages }}"),
    (
        CHAT,
        "messages",
        [{"role": "user", "content": [{"type": "image_url", "image_url": {"url": IMAGE}, "uuid": "a"}]}],
    ),
    (CHAT, "prompt_logprobs", 1),
    (CHAT, "thinking_token_budget", 4),
    (COMPLETIONS, "max_tokens", 0),
    (COMPLETIONS, "prompt_embeds", "AAAA"),
    (COMPLETIONS, "prompt_logprobs", 1),
    (COMPLETIONS, "suffix", " The end."),
    (MESSAGES, "thinking", {"type": "enabled", "budget_tokens": 1024}),
    (RESPONSES, "background", True),
    (RESPONSES, "max_output_tokens", 100_000),
    (RESPONSES, "previous_response_id", "resp_1"),
    (RESPONSES, "prompt", {"id": "a"}),
]


def values(route, name):
    return ROUTE_VALUES[route].get(name) or VALUES.get(name)
