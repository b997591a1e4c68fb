//! Formats the simulated engine's answers in each API, as vLLM does. This module neither generates tokens nor waits.

use serde_json::{Value, json};

use super::request::{Api, StreamOptions};
use super::tokens::Token;

/// An answer, as far as it has been generated.
#[derive(Debug)]
pub(super) struct Draft {
    pub(super) api: Api,
    pub(super) number: u64,
    pub(super) created_s: i64,
    /// The model's name as a JSON string.
    pub(super) model: Value,
    pub(super) prompt: Vec<u32>,
    pub(super) cached_tokens: usize,
    pub(super) output: Vec<Token>,
    /// Whether the answer stops at its token limit, rather than at its natural end.
    pub(super) is_limited: bool,
    pub(super) options: StreamOptions,
    pub(super) with_ids: bool,
    /// The number of Responses events so far.
    pub(super) sequence: u64,
}

impl Draft {
    /// Returns the body of a response that is not streamed.
    pub(super) fn whole(&self) -> String {
        let (text, ids) = (self.text(), self.output.iter().map(|token| token.id));
        let (object, content) = match self.api {
            Api::Responses => return self.response(true).to_string(),
            Api::Messages => return self.message(true).to_string(),
            Api::Chat => (
                "chat.completion",
                format!(r#""message":{{"role":"assistant","content":"{text}"}}"#),
            ),
            Api::Completions => ("text_completion", format!(r#""text":"{text}""#)),
        };
        let choice = self.choice(&content, Some(self.finish_reason()), ids, true);
        self.completion(object, &choice, true, true)
    }

    /// Returns the events that a stream has before its first token.
    pub(super) fn start(&mut self) -> String {
        match self.api {
            Api::Completions => String::new(),
            Api::Chat => {
                let choice =
                    r#"{"index":0,"delta":{"role":"assistant","content":""},"finish_reason":null}"#;
                self.chunk(choice, true)
            }
            Api::Responses => [
                self.event("response.created", json!({"response": self.response(false)})),
                self.event(
                    "response.output_item.added",
                    json!({"output_index": 0, "item": self.item(false)}),
                ),
                self.part_event("response.content_part.added", "part", output_text("")),
            ]
            .concat(),
            Api::Messages => [
                self.event("message_start", json!({"message": self.message(false)})),
                self.event(
                    "content_block_start",
                    json!({"index": 0, "content_block": {"type": "text", "text": ""}}),
                ),
            ]
            .concat(),
        }
    }

    /// Returns the event for the newest token. In chat and completions, the last one also has the finish reason.
    pub(super) fn delta(&mut self, is_last: bool) -> String {
        let token = self.output.last().copied();
        let text = token.map(|token| format!(" {}", token.word)).unwrap_or_default();
        let content = match self.api {
            Api::Responses => {
                return self.part_event("response.output_text.delta", "delta", text.into());
            }
            Api::Messages => {
                let fields = json!({"index": 0, "delta": {"type": "text_delta", "text": text}});
                return self.event("content_block_delta", fields);
            }
            Api::Chat => format!(r#""delta":{{"content":"{text}"}}"#),
            Api::Completions => format!(r#""text":"{text}""#),
        };
        let (finish, ids) = (is_last.then(|| self.finish_reason()), token.map(|token| token.id));
        self.chunk(&self.choice(&content, finish, ids.into_iter(), self.output.len() <= 1), false)
    }

    /// Returns the events that a stream has after its last token.
    pub(super) fn end(&mut self) -> String {
        match self.api {
            Api::Chat | Api::Completions => {
                let totals =
                    if self.options.include_usage { self.chunk("", false) } else { String::new() };
                totals + "data: [DONE]\n\n"
            }
            Api::Responses => [
                self.part_event("response.output_text.done", "text", self.text().into()),
                self.part_event("response.content_part.done", "part", output_text(&self.text())),
                self.event(
                    "response.output_item.done",
                    json!({"output_index": 0, "item": self.item(true)}),
                ),
                self.event("response.completed", json!({"response": self.response(true)})),
            ]
            .concat(),
            Api::Messages => {
                let message = self.message(true);
                let delta = json!({"stop_reason": message["stop_reason"], "stop_sequence": null});
                [
                    self.event("content_block_stop", json!({"index": 0})),
                    self.event("message_delta", json!({"delta": delta, "usage": message["usage"]})),
                    self.event("message_stop", json!({})),
                ]
                .concat()
            }
        }
    }

    /// The model's words need no escaping in JSON.
    fn text(&self) -> String {
        self.output.iter().flat_map(|token| [" ", token.word]).collect()
    }

    fn finish_reason(&self) -> &'static str {
        if self.is_limited { "length" } else { "stop" }
    }

    // Chat and completions are formatted without `Value`, because benchmarks share their cores with this engine.
    fn choice(
        &self,
        content: &str,
        finish: Option<&str>,
        ids: impl Iterator<Item = u32>,
        is_first: bool,
    ) -> String {
        let finish = finish.map_or("null".into(), |reason| format!("\"{reason}\""));
        let ids =
            if self.with_ids { format!(r#","token_ids":{}"#, list(ids)) } else { String::new() };
        let prompt = self.prompt_ids(is_first && self.api == Api::Completions);
        format!(r#"{{"index":0,{content},"finish_reason":{finish}{ids}{prompt}}}"#)
    }

    fn chunk(&self, choice: &str, is_first: bool) -> String {
        let object =
            if self.api == Api::Chat { "chat.completion.chunk" } else { "text_completion" };
        let with_usage = self.options.include_usage
            && (choice.is_empty() || self.options.continuous_usage_stats);
        format!("data: {}\n\n", self.completion(object, choice, is_first, with_usage))
    }

    fn completion(&self, object: &str, choice: &str, is_first: bool, with_usage: bool) -> String {
        let Draft { number, created_s, model, cached_tokens, .. } = self;
        let kind = if self.api == Api::Chat { "chatcmpl" } else { "cmpl" };
        let prompt = self.prompt_ids(is_first && self.api == Api::Chat);
        let (input, output) = (self.prompt.len(), self.output.len());
        let usage = match with_usage {
            true => format!(
                r#","usage":{{"prompt_tokens":{input},"total_tokens":{},"completion_tokens":{output},"prompt_tokens_details":{{"cached_tokens":{cached_tokens}}}}}"#,
                input + output
            ),
            false => String::new(),
        };
        format!(
            r#"{{"id":"{kind}-{number}","object":"{object}","created":{created_s},"model":{model},"choices":[{choice}]{prompt}{usage}}}"#
        )
    }

    fn prompt_ids(&self, belongs_here: bool) -> String {
        match self.with_ids && belongs_here {
            true => format!(r#","prompt_token_ids":{}"#, list(self.prompt.iter().copied())),
            false => String::new(),
        }
    }

    fn event(&mut self, kind: &str, mut fields: Value) -> String {
        fields["type"] = kind.into();
        if self.api == Api::Responses {
            fields["sequence_number"] = self.sequence.into();
            self.sequence += 1;
        }
        format!("event: {kind}\ndata: {fields}\n\n")
    }

    fn part_event(&mut self, kind: &str, field: &str, value: Value) -> String {
        let id = format!("msg_{}", self.number);
        self.event(
            kind,
            json!({"item_id": id, "output_index": 0, "content_index": 0, field: value}),
        )
    }

    fn item(&self, is_done: bool) -> Value {
        let content = Vec::from_iter(is_done.then(|| output_text(&self.text())));
        json!({
            "id": format!("msg_{}", self.number), "type": "message", "role": "assistant",
            "status": status(is_done), "content": content,
        })
    }

    fn response(&self, is_done: bool) -> Value {
        let (input, output) = (self.prompt.len(), self.output.len());
        let usage = json!({
            "input_tokens": input, "output_tokens": output, "total_tokens": input + output,
            "input_tokens_details": {"cached_tokens": self.cached_tokens},
            "output_tokens_details": {"reasoning_tokens": 0},
        });
        json!({
            "id": format!("resp_{}", self.number), "object": "response", "created_at": self.created_s,
            "model": self.model, "status": status(is_done), "usage": is_done.then_some(usage),
            "output": Vec::from_iter(is_done.then(|| self.item(true))),
            "parallel_tool_calls": true, "tool_choice": "auto", "tools": [],
        })
    }

    /// In this API, `input_tokens` excludes cached tokens.
    fn message(&self, is_done: bool) -> Value {
        let reason = if self.is_limited { "max_tokens" } else { "end_turn" };
        json!({
            "id": format!("msg_{}", self.number), "type": "message", "role": "assistant", "model": self.model,
            "content": Vec::from_iter(is_done.then(|| json!({"type": "text", "text": self.text()}))),
            "stop_reason": is_done.then_some(reason), "stop_sequence": null,
            "usage": {
                "input_tokens": self.prompt.len() - self.cached_tokens,
                "cache_read_input_tokens": self.cached_tokens, "output_tokens": self.output.len(),
            },
        })
    }
}

fn status(is_done: bool) -> &'static str {
    if is_done { "completed" } else { "in_progress" }
}

fn output_text(text: &str) -> Value {
    json!({"type": "output_text", "text": text, "annotations": []})
}

fn list(ids: impl Iterator<Item = u32>) -> String {
    format!("[{}]", ids.map(|id| id.to_string()).collect::<Vec<_>>().join(","))
}
