//! Parses the simulated engine's requests and converts their prompts to tokens. Unknown fields are ignored.

use serde::Deserialize;
use serde_json::Value;

use super::choice::Ending;
use super::tokens::{chat, tokenize};

/// The longest sequence of input and output tokens.
pub(super) const CONTEXT_TOKENS: usize = 131_072;
/// The most choices of all prompts of a request.
const MAX_CHOICES: usize = 16_384;

/// An API that generates text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Api {
    Chat,
    Completions,
    Responses,
    Messages,
}

impl Api {
    pub(super) fn has_choices(self) -> bool {
        matches!(self, Api::Chat | Api::Completions)
    }
}

/// The fields of all routes.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Request {
    pub(super) model: Option<String>,
    messages: Value,
    prompt: Value,
    input: Value,
    #[serde(alias = "instructions")]
    system: Value,
    max_tokens: Option<usize>,
    max_completion_tokens: Option<usize>,
    max_output_tokens: Option<usize>,
    n: Option<usize>,
    stop: Value,
    pub(super) ignore_eos: Option<bool>,
    logprobs: Value,
    pub(super) stream_interval: Option<usize>,
    pub(super) stream: Option<bool>,
    pub(super) stream_options: Option<StreamOptions>,
    pub(super) return_token_ids: Option<bool>,
    pub(super) cache_salt: Option<String>,
    pub(super) sim: Behavior,
}

#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct StreamOptions {
    pub(super) include_usage: bool,
    pub(super) continuous_usage_stats: bool,
}

/// The `sim` field, with which a request changes the engine's behavior for its own answer.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Behavior {
    pub(super) token_interval_ms: Option<u32>,
    pub(super) fault: Option<Fault>,
    /// The number of tokens that a stream delivers before the fault.
    pub(super) after_tokens: usize,
    /// The length of a `padding` string in each token's event, which fills buffers with little CPU time.
    pub(super) padding_bytes: u16,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Fault {
    /// Sends nothing more, and keeps the connection open.
    Hang,
    /// Sends half of an event, and then hangs.
    HalfEvent,
    /// Ends the body early, without an error.
    Cut,
}

impl Request {
    /// Returns the output limit and the stop strings. As in vLLM, each API ignores the others' names for the limit.
    pub(super) fn ending(&self, api: Api) -> Result<Ending, String> {
        let limit = match api {
            // Null also means the default.
            Api::Completions => self.max_tokens.or(Some(16)),
            Api::Chat => self.max_completion_tokens.or(self.max_tokens),
            Api::Responses => self.max_output_tokens,
            Api::Messages => Some(self.max_tokens.ok_or("max_tokens: the field is required")?),
        };
        if limit == Some(0) {
            return Err("max_tokens: must be at least 1".into());
        }
        let stop = match &self.stop {
            Value::Null => &[],
            Value::Array(all) => &all[..],
            one => std::slice::from_ref(one),
        };
        let string = |stop: &Value| stop.as_str().filter(|it| !it.is_empty()).map(str::to_owned);
        let stop = stop.iter().map(string).collect::<Option<_>>();
        Ok(Ending { limit, stop: stop.ok_or("stop: expected strings that are not empty")? })
    }

    /// Returns the number of choices for each of `prompts` prompts.
    pub(super) fn choices(&self, api: Api, prompts: usize) -> Result<usize, String> {
        let n = self.n.filter(|_| api.has_choices()).unwrap_or(1);
        match n.saturating_mul(prompts) {
            1..=MAX_CHOICES => Ok(n),
            _ => Err(format!("n: all prompts together must have 1 to {MAX_CHOICES} choices")),
        }
    }

    pub(super) fn wants_logprobs(&self) -> bool {
        self.logprobs == true || self.logprobs.is_u64()
    }

    /// Returns at least one prompt. Only a completion can have several.
    pub(super) fn prompts(&self, api: Api) -> Result<Vec<Vec<u32>>, String> {
        let messages = match api {
            Api::Completions => return sequences("prompt", &self.prompt),
            Api::Responses => &self.input,
            Api::Chat | Api::Messages => &self.messages,
        };
        let mut texts = Vec::new();
        if !self.system.is_null() {
            texts.push(("system", text(&self.system)));
        }
        match messages {
            Value::String(input) if api == Api::Responses => texts.push(("user", input.clone())),
            Value::Array(all) if !all.is_empty() => texts.extend(all.iter().map(|message| {
                (message["role"].as_str().unwrap_or("tool"), text(&message["content"]))
            })),
            _ if api == Api::Responses => return Err("input: expected a string or a list".into()),
            _ => return Err("messages: expected a list with at least one message".into()),
        }
        Ok(vec![chat(texts.iter().map(|(role, text)| (*role, text.as_str())))])
    }

    /// Returns the tokens that `/tokenize` is asked for.
    pub(super) fn tokens(&self) -> Result<Vec<u32>, String> {
        let api = if self.messages.is_null() { Api::Completions } else { Api::Chat };
        let prompts = <[_; 1]>::try_from(self.prompts(api)?);
        prompts.map(|[prompt]| prompt).map_err(|_| "prompt: expected one prompt".into())
    }

    /// Returns the inputs of an embeddings request.
    pub(super) fn inputs(&self) -> Result<Vec<Vec<u32>>, String> {
        sequences("input", &self.input)
    }
}

/// Returns the text of a message's content, which is a string or a list of parts.
fn text(content: &Value) -> String {
    match content {
        Value::String(text) => text.clone(),
        Value::Array(parts) => {
            parts.iter().filter_map(|part| part["text"].as_str()).collect::<Vec<_>>().join(" ")
        }
        _ => String::new(),
    }
}

/// Reads a string, a list of token IDs, or a list of either.
fn sequences(field: &str, value: &Value) -> Result<Vec<Vec<u32>>, String> {
    let one = |value: &Value| match value {
        Value::String(text) => Some(tokenize(text).collect::<Vec<_>>()),
        Value::Array(ids) => ids.iter().map(|id| u32::try_from(id.as_u64()?).ok()).collect(),
        _ => None,
    };
    let all = match one(value) {
        Some(ids) => Some(vec![ids]),
        None => value.as_array().and_then(|all| all.iter().map(one).collect()),
    };
    all.filter(|all| all.iter().all(|ids| !ids.is_empty())).ok_or_else(|| {
        format!("{field}: expected text or a list of token IDs, and not an empty one")
    })
}
