//! Records the content and the structure of an answer, so that another instance's stream can be joined to it.
//!
//! A journal stays in memory and is never logged.

use std::collections::BTreeSet;

use crate::json::{Object, Text};

/// The members of a chat delta that contain reasoning. Some engines send the same text in both.
pub(super) const REASONING_KEYS: [&str; 2] = ["reasoning", "reasoning_content"];

/// What a stream has contained so far.
#[derive(Clone, Debug, Default)]
pub(crate) struct Journal {
    pub(crate) reasoning: String,
    pub(crate) text: String,
    /// The token IDs from the middleware `rowen.vllm`, separated by spaces.
    tokens: String,
    /// The length of the prefix of `tokens` that produced the delivered content.
    committed_bytes: usize,
    /// The [`mark`] of each event that opened or closed a part of the answer.
    pub(super) marks: BTreeSet<String>,
    /// The type and the ID of each output item of a response, as JSON.
    pub(super) items: Vec<(String, String)>,
    /// The `id` and `created_at` of a response, as JSON.
    pub(super) response: Vec<(&'static str, String)>,
}

/// What an event adds to an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    Nothing,
    Reasoning,
    Text,
    /// The start or the end of a part, which another instance might put elsewhere.
    Boundary,
    /// A part of a tool call.
    Call,
    /// Output that the gateway cannot compare, such as audio.
    Unknown,
}

impl Journal {
    /// Records the delta of a chat chunk. `text` is its content.
    pub(super) fn add_delta(&mut self, delta: &Object<'_>, text: &str) {
        self.text.push_str(text);
        if let Some(reasoning) = REASONING_KEYS.iter().find_map(|key| delta.decode::<Text>(key)) {
            self.reasoning.push_str(&reasoning.0);
        }
    }

    /// Records an event of Responses or Messages. `text` is its delta.
    pub(super) fn add_event(&mut self, event: &Object<'_>, effect: Effect, text: &str) {
        match effect {
            Effect::Reasoning => self.reasoning.push_str(text),
            Effect::Text => self.text.push_str(text),
            Effect::Call | Effect::Unknown => {}
            Effect::Nothing | Effect::Boundary => {
                self.marks.insert(mark(event));
                let item = event.object("item").and_then(|item| identity(&item));
                self.items.extend(item.filter(|_| kind(event) == "response.output_item.added"));
                if let Some(response) = event.object("response") {
                    let field = |key| Some((key, response.get(key)?.to_owned()));
                    self.response = ["id", "created_at"].into_iter().filter_map(field).collect();
                }
            }
        }
    }

    pub(super) fn add_tokens(&mut self, ids: &str) {
        self.tokens.push_str(ids);
        self.tokens.push(' ');
    }

    /// Notes that the client has received the content of all tokens so far.
    pub(super) fn commit(&mut self) {
        self.committed_bytes = self.tokens.len();
    }

    /// Forgets the tokens that the next instance generates again.
    pub(super) fn rewind(&mut self) {
        self.tokens.truncate(self.committed_bytes);
    }

    /// The tokens of the delivered content, if the engine reports tokens.
    pub(crate) fn tokens(&self) -> Option<&str> {
        (!self.tokens.is_empty()).then(|| self.tokens[..self.committed_bytes].trim_end())
    }

    pub(crate) fn has_content(&self) -> bool {
        !self.reasoning.is_empty() || !self.text.is_empty()
    }

    /// The approximate memory use.
    pub(super) fn bytes(&self) -> usize {
        let parts = self.marks.len() + self.items.len();
        self.reasoning.len() + self.text.len() + self.tokens.len() + parts * 128
    }
}

impl Effect {
    /// The most restrictive effect of the members of a chat delta.
    pub(super) fn of_delta(delta: &Object<'_>) -> Effect {
        let effects = delta.members().filter(|it| delta.is_set(it.0)).map(|(key, _)| match key {
            "role" => Effect::Nothing,
            "content" => Effect::Text,
            "tool_calls" | "function_call" => Effect::Call,
            _ if REASONING_KEYS.contains(&key) => Effect::Reasoning,
            _ => Effect::Unknown,
        });
        effects.max_by_key(|effect| *effect as u8).unwrap_or(Effect::Nothing)
    }

    /// The effect of an event of Responses or Messages, and the reasoning or text that it adds.
    pub(super) fn of_event(event: &Object<'_>) -> (Effect, String) {
        let with_text = |effect, owner: &Object<'_>, key| match owner.decode(key) {
            Some(text) => (effect, text),
            None => (Effect::Unknown, String::new()),
        };
        let effect = match kind(event) {
            "response.output_text.delta" => return with_text(Effect::Text, event, "delta"),
            "response.reasoning_text.delta" | "response.reasoning_summary_text.delta" => {
                return with_text(Effect::Reasoning, event, "delta");
            }
            "content_block_delta" => {
                let delta = event.object("delta").unwrap_or_default();
                match kind(&delta) {
                    "text_delta" => return with_text(Effect::Text, &delta, "text"),
                    "thinking_delta" => return with_text(Effect::Reasoning, &delta, "thinking"),
                    "signature_delta" => Effect::Boundary,
                    _ => Effect::Unknown,
                }
            }
            "content_block_start" | "response.output_item.added" => match kind(&part(event)) {
                "text" | "thinking" | "message" | "reasoning" => Effect::Boundary,
                _ => Effect::Call,
            },
            "ping" | "message_start" | "response.created" | "response.in_progress" => {
                Effect::Nothing
            }
            other if other.ends_with(".delta") => Effect::Unknown,
            _ => Effect::Boundary,
        };
        (effect, String::new())
    }
}

/// The `type` of an event or of one of its parts.
pub(super) fn kind<'a>(object: &'a Object<'_>) -> &'a str {
    object.get("type").unwrap_or_default().trim_matches('"')
}

/// The content block or output item in an event.
pub(super) fn part<'a>(event: &'a Object<'_>) -> Object<'a> {
    event.object("content_block").or_else(|| event.object("item")).unwrap_or_default()
}

/// Identifies an event by its position in the answer, which is the same on every instance.
pub(super) fn mark(event: &Object<'_>) -> String {
    let keys = ["type", "index", "output_index", "content_index", "summary_index"];
    keys.map(|key| event.get(key).unwrap_or_default()).join(",") + kind(&part(event))
}

/// The type and the ID of an output item, as JSON.
pub(super) fn identity(item: &Object<'_>) -> Option<(String, String)> {
    Some((item.get("type")?.to_owned(), item.get("id")?.to_owned()))
}
