//! Reads the few fields of a request that the gateway needs, and splices in the fields for an engine.

pub(crate) mod media;
pub(crate) mod size;

use std::sync::Arc;

use bytes::Bytes;

use self::size::{CHOICE_COUNTS, OUTPUT_LIMITS, Size};
use crate::{
    buffers::LARGE_BYTES,
    failure::{Failure, excerpt},
    json::{Object, Text, quote},
    pricing::paid::Blocks,
    route::{Engine, Route},
    routing::choice::prefix_hashes,
};

/// The fields that only the gateway may set. They select an engine's cache, slot, priority, adapter or peers, can
/// collide with another client's request, or remove the usage from the response.
const RESERVED: &[&str] = &[
    "service_tier",
    // llama.cpp
    "cache_prompt",
    "id_slot",
    "slot_id",
    "n_cache_reuse",
    "response_fields",
    "lora",
    // vLLM
    "cache_salt",
    "priority",
    "request_id",
    "session_id",
    "kv_transfer_params",
    "ec_transfer_params",
    "vllm_xargs",
    // SGLang
    "extra_key",
    "rid",
    "session_params",
    "lora_path",
    "bootstrap_host",
    "bootstrap_port",
    "bootstrap_room",
    "data_parallel_rank",
    "routed_dp_rank",
    "disagg_prefill_dp_rank",
    "disagg_local_prefill",
    "custom_labels",
];

/// The field with which a client asks for tool calls and structured output as they are generated.
const HOLD_BACK: &str = "rowen_hold_back";

/// The field with which a client confirms that the token IDs to embed come from the model's own tokenizer.
const TOKEN_IDS: &str = "rowen_token_ids";

/// The engines' own fields for structured output.
const GRAMMARS: &[&str] = &[
    "grammar",
    "json_schema",
    "regex",
    "ebnf",
    "structured_outputs",
    "structural_tag",
    "guided_json",
    "guided_regex",
    "guided_choice",
    "guided_grammar",
];

/// The fields that add output which a second engine cannot provide for half an answer.
const NOT_CONTINUED: &[&str] = &[
    "top_logprobs",
    "n_probs",
    "prompt_logprobs",
    "return_token_ids",
    "echo",
    "use_beam_search",
    "prompt_embeds",
];

/// The other fields that a completion of an answer's tokens would not apply.
const NOT_PLAIN: &[&str] =
    &["tools", "functions", "suffix", "min_tokens", "stop_regex", "truncate_prompt_tokens"];

/// A valid request.
#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) route: Route,
    pub(crate) model: String,
    /// The name that the client has sent, if it is an alias of `model`.
    alias: Option<String>,
    pub(crate) is_stream: bool,
    pub(crate) is_flex: bool,
    /// Whether the client named a service tier, and so expects one in the response.
    pub(crate) names_tier: bool,
    pub(crate) has_one_choice: bool,
    pub(crate) wants_usage: bool,
    pub(crate) wants_running_usage: bool,
    pub(crate) wants_timings: bool,
    pub(crate) prefix: Vec<u64>,
    pub(crate) blocks: Arc<Blocks>,
    pub(crate) size: Size,
    /// Whether the stream of another instance on the same route can be joined to the answer.
    pub(crate) can_be_spliced: bool,
    /// Whether a grammar constrains everything after the reasoning.
    pub(crate) has_grammar: bool,
    /// Whether tool calls and constrained text wait for the end of the answer.
    pub(crate) holds_back: bool,
    is_plain_text: bool,
    pub(crate) has_stop: bool,
    has_unconfirmed_ids: bool,
    /// The client's other members, with their original values.
    members: Vec<Bytes>,
    /// The stream options to send, which always ask for running totals.
    stream_options: Option<String>,
}

/// The properties of an instance that affect the request that it receives.
pub(crate) struct Target<'a> {
    pub(crate) engine: Engine,
    /// The engine's own name for the model.
    pub(crate) model: &'a str,
    pub(crate) cache_salt: &'a str,
    pub(crate) has_one_tenant: bool,
}

impl Request {
    /// Identifies what a tenant asks of a model.
    pub(crate) fn hash(&self, tenant: &str) -> u64 {
        let parts = self.members.iter().map(|member| &**member);
        let all = [tenant.as_bytes(), self.model.as_bytes()].into_iter().chain(parts);
        all.fold(0, |seed, part| xxhash_rust::xxh3::xxh3_64_with_seed(part, seed))
    }

    /// Validates a body. `seed` identifies the tenant in the prefix hashes.
    pub(crate) fn read(
        route: Route,
        body: &Bytes,
        seed: u64,
        media_hosts: &[String],
    ) -> Result<Request, Failure> {
        let invalid = |why: String| Failure::new(400, "invalid_json", why);
        let text = str::from_utf8(body)
            .map_err(|error| invalid(format!("the request body is not UTF-8: {error}")))?;
        let mut fields = Object::parse(text.strip_prefix('\u{feff}').unwrap_or(text))
            .map_err(|error| invalid(format!("the request body is not a JSON object: {error}")))?;
        if let Some(key) = fields.duplicate() {
            return Err(invalid(format!("the request body has the key {:?} twice", excerpt(key))));
        }
        reject_stored_state(route, &fields)?;
        let model: String = fields.decode("model").ok_or_else(|| {
            Failure::invalid("model", "model is required and must be a string; see GET /v1/models")
        })?;
        // Engines also accept 1 and "true", and would then send a stream that the gateway does not expect.
        let is_stream = match fields.get("stream") {
            None | Some("false") => false,
            Some("true") => route.generates(),
            Some(_) => return Err(Failure::invalid("stream", "stream must be true or false")),
        };
        let is_flex = is_flex(&fields)?;
        // These APIs have no choices, but llama.cpp would mix several answers into one response.
        if !route.has_choices() {
            fields.remove(&CHOICE_COUNTS);
        }
        let options = fields.object("stream_options").unwrap_or_default();
        let wants_usage = options.is_set("include_usage");
        let size = Size::read(route, &fields, body.len())?;
        let has_one_choice =
            size.sequences() == 1 && fields.get("best_of").is_none_or(|n| n == "1");
        let can_move = is_stream && has_one_choice && has_only_content(&fields);
        let has_grammar = can_move && has_grammar(&fields);
        let blocks = Blocks::new(seed, prompt(&fields, route));
        let mut request = Request {
            route,
            model,
            alias: None,
            is_stream,
            is_flex,
            names_tier: fields.get("service_tier").is_some(),
            size,
            has_one_choice,
            wants_usage,
            wants_running_usage: wants_usage && options.is_set("continuous_usage_stats"),
            wants_timings: fields.is_set("timings_per_token"),
            prefix: prefix_hashes(blocks.hashes()),
            blocks: blocks.into(),
            can_be_spliced: can_move && route != Route::Completions,
            has_grammar,
            holds_back: holds_back(&fields)?,
            is_plain_text: can_move && !has_grammar && is_plain_text(&fields, route),
            has_stop: fields.is_set("stop"),
            has_unconfirmed_ids: route == Route::Embeddings
                && fields.get(TOKEN_IDS) != Some("true")
                && fields.get("input").is_some_and(is_token_ids),
            members: Vec::new(),
            stream_options: (is_stream && route.has_choices()).then(|| with_totals(options)),
        };
        for field in media::FIELDS {
            if let Some(changed) =
                media::check(field, fields.get(field).unwrap_or(""), media_hosts)?
            {
                fields.set(field, changed);
            }
        }
        size.normalize(&mut fields);
        fields.remove(RESERVED);
        fields.remove(&["model", HOLD_BACK, TOKEN_IDS]);
        if request.stream_options.is_some() {
            fields.remove(&["stream_options", "timings_per_token"]);
        }
        if request.is_plain_text {
            fields.remove(&["logprobs", "top_logprobs", "n_probs", "return_token_ids"]);
        }
        request.members = pieces(&fields, body);
        Ok(request)
    }

    /// Rejects token IDs that may belong to another tokenizer. LangChain sends OpenAI's by default, and any other model
    /// would return wrong vectors without an error. The lines of batches are exempt, because it does not write those.
    pub(crate) fn check_token_ids(&self) -> Result<(), Failure> {
        if !self.has_unconfirmed_ids {
            return Ok(());
        }
        let message = format!(
            "input contains token IDs, which may belong to another model; send text (in LangChain, set \
             check_embedding_ctx_length=False), or set {TOKEN_IDS} to true if they come from this model's tokenizer"
        );
        Err(Failure::invalid("input", message))
    }

    /// Directs the request to the model that its name stands for.
    pub(crate) fn resolve(&mut self, model: &str) {
        if self.model != model {
            self.alias = Some(std::mem::replace(&mut self.model, model.to_owned()));
        }
    }

    /// The client's name for the model.
    pub(crate) fn name(&self) -> &str {
        self.alias.as_ref().unwrap_or(&self.model)
    }

    /// The client's members without `model`, as a JSON object.
    pub(crate) fn to_json(&self) -> Vec<u8> {
        let rest = if self.members.is_empty() { b"}".into() } else { self.members.concat() };
        [b"{", &rest[..]].concat()
    }

    /// Whether the gateway records the token IDs of the answer, so that another instance can continue it.
    pub(crate) fn is_traced_on(&self, engine: Engine) -> bool {
        // vLLM and SGLang withhold text that may start a stop string, but not its token IDs. SGLang rejects a request
        // for the token IDs of a chat stream.
        self.is_plain_text
            && match engine {
                Engine::LlamaCpp => true,
                Engine::Vllm => !self.has_stop,
                Engine::Sglang => !self.has_stop && self.route == Route::Completions,
            }
    }

    /// The body for an engine, in pieces. Large values are not copied.
    pub(crate) fn body_for(&self, target: &Target<'_>) -> Vec<Bytes> {
        let mut own = Object::default();
        own.set("model", quote(target.model));
        let is_traced = self.is_traced_on(target.engine);
        if let Some(options) = &self.stream_options {
            own.set("stream_options", options.as_str());
        }
        if target.engine == Engine::LlamaCpp {
            own.set("cache_prompt", if target.has_one_tenant { "true" } else { "false" });
            if self.stream_options.is_some() {
                own.set("timings_per_token", "true");
            }
            if is_traced {
                own.set("n_probs", "1");
            }
        } else if target.engine == Engine::Vllm || self.route.generates() {
            let salt = quote(target.cache_salt);
            // Earlier versions of SGLang separate caches only by this field, which its Messages API does not have.
            if target.engine == Engine::Sglang && self.route != Route::Messages {
                own.set("extra_key", salt.clone());
            }
            own.set("cache_salt", salt);
            if target.engine == Engine::Vllm && self.can_be_spliced {
                set_earlier_tokens(&mut own, "");
            }
            if is_traced {
                own.set("return_token_ids", "true");
            }
        }
        let mut start = own.text();
        if !self.members.is_empty() {
            start.pop();
            start.push(',');
        }
        std::iter::once(start.into()).chain(self.members.iter().cloned()).collect()
    }
}

/// Asks the middleware `rowen.vllm` to start the answer with these tokens, and to report the others.
///
/// Without the middleware, vLLM ignores the field.
pub(crate) fn set_earlier_tokens(request: &mut Object<'_>, ids: &str) {
    request.set("vllm_xargs", format!(r#"{{"rowen_tokens":{}}}"#, quote(ids)));
}

/// Replaces the output limit in a body from [`Request::body_for`], and removes the fields `without`.
pub(crate) fn with_limit(
    body: &[Bytes],
    route: Route,
    tokens: u64,
    without: &[&str],
) -> serde_json::Result<Bytes> {
    let body = body.concat();
    let mut fields: Object<'_> = serde_json::from_slice(&body)?;
    fields.remove(without);
    if route.generates() {
        fields.remove(&OUTPUT_LIMITS);
        // Engines reject a minimum above the limit.
        if let Some(json) = fields.get("min_tokens") {
            let least = size::integer("min_tokens", json).unwrap_or(0).max(0) as u64;
            fields.set("min_tokens", least.min(tokens).to_string());
        }
        fields.set(
            if route == Route::Responses { "max_output_tokens" } else { "max_tokens" },
            tokens.to_string(),
        );
    }
    Ok(fields.text().into())
}

/// The text of `fields` after the opening brace, or nothing if there are no fields. Large values refer to `body`.
fn pieces(fields: &Object<'_>, body: &Bytes) -> Vec<Bytes> {
    if fields.members().next().is_none() {
        return Vec::new();
    }
    let (mut pieces, mut small) = (Vec::new(), Vec::with_capacity(body.len().min(LARGE_BYTES)));
    fields.write(|text| {
        if text.len() > 4_096 && body.as_ptr_range().contains(&text.as_ptr()) {
            pieces.push(Bytes::copy_from_slice(&small));
            pieces.push(body.slice_ref(text.as_bytes()));
            small.clear();
        } else {
            small.extend_from_slice(text.as_bytes());
        }
    });
    pieces.push(Bytes::copy_from_slice(&small));
    pieces[0] = pieces[0].slice(1..);
    pieces
}

fn reject_stored_state(route: Route, fields: &Object<'_>) -> Result<(), Failure> {
    let conversation = (route == Route::Responses).then_some("conversation");
    let mut keys = ["previous_response_id", "background"].into_iter().chain(conversation);
    match keys.find(|key| fields.is_set(key)) {
        None => Ok(()),
        Some(key) => {
            let why = if key == "previous_response_id" {
                ", because responses are not stored"
            } else {
                ""
            };
            let message = format!(
                "{key} is not supported{why}; remove it and send the whole conversation as input"
            );
            Err(Failure::invalid(key, message))
        }
    }
}

fn is_flex(fields: &Object<'_>) -> Result<bool, Failure> {
    if fields.get("service_tier").is_none() {
        return Ok(false);
    }
    match fields.decode::<Text>("service_tier").as_ref().map(|tier| tier.0.as_ref()) {
        Some("flex") => Ok(true),
        Some("auto" | "default" | "standard_only") => Ok(false),
        _ => Err(Failure::invalid(
            "service_tier",
            "this service_tier is not offered; use auto, default or flex",
        )),
    }
}

fn with_totals(mut options: Object<'_>) -> String {
    options.remove(&["include_usage", "continuous_usage_stats"]);
    options.set("include_usage", "true");
    options.set("continuous_usage_stats", "true");
    options.text()
}

/// Whether the input of an embedding is a list of numbers, or a list of such lists.
fn is_token_ids(json: &str) -> bool {
    let first = json.trim_start_matches(|it: char| it == '[' || it.is_ascii_whitespace());
    json.starts_with('[') && first.starts_with(|it: char| it.is_ascii_digit())
}

fn holds_back(fields: &Object<'_>) -> Result<bool, Failure> {
    let value = fields.get(HOLD_BACK).unwrap_or("true").parse();
    value.map_err(|_| Failure::invalid(HOLD_BACK, format!("{HOLD_BACK} must be true or false")))
}

/// Whether the answer has no data for each token, such as log probabilities.
fn has_only_content(fields: &Object<'_>) -> bool {
    !NOT_CONTINUED.iter().any(|key| fields.is_set(key))
        && fields.get("logprobs").is_none_or(|wanted| wanted == "false")
        && !fields.get("include").is_some_and(|list| list.contains("logprobs"))
}

fn has_grammar(fields: &Object<'_>) -> bool {
    let is_structured = |format: Object<'_>| format.get("type") != Some("\"text\"");
    let has_format =
        |key| fields.object(key).is_some_and(|it| it.object("format").is_some_and(is_structured));
    let choice = fields.object("tool_choice").unwrap_or_default();
    let mode = choice.get("mode").or(choice.get("type")).or(fields.get("tool_choice"));
    GRAMMARS.iter().any(|key| fields.is_set(key))
        || ["response_format", "output_format"]
            .iter()
            .filter_map(|key| fields.object(key))
            .any(is_structured)
        || ["text", "output_config"].into_iter().any(has_format)
        || !matches!(mode, None | Some("\"auto\"" | "\"none\""))
}

fn is_plain_text(fields: &Object<'_>, route: Route) -> bool {
    // Engines also accept a limit such as 50.0 or "50", which a continuation would lose.
    let is_integer = |key: &&str| fields.get(key).is_none() || fields.decode::<i64>(key).is_some();
    route.has_choices()
        && OUTPUT_LIMITS.iter().all(is_integer)
        && !NOT_PLAIN.iter().any(|key| fields.is_set(key))
}

/// Engines put the system prompt and the tools before the conversation, so a change in them invalidates the cache.
fn prompt<'a>(fields: &'a Object<'_>, route: Route) -> impl Iterator<Item = &'a str> {
    ["system", "instructions", "tools", route.prompt_field()]
        .into_iter()
        .filter_map(|key| fields.get(key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_minimum_in_any_form_is_lowered_with_the_limit() {
        for (minimum, expected) in [("9", 5), ("9.0", 5), ("\"9\"", 5), ("2", 2), ("\"1_0\"", 0)] {
            let body = format!(r#"{{"min_tokens":{minimum}}}"#);
            let lowered = with_limit(&[body.into()], Route::Chat, 5, &[]).unwrap();
            assert_eq!(lowered, format!(r#"{{"min_tokens":{expected},"max_tokens":5}}"#));
        }
    }
}
