//! Formats the simulated engine's answers in each API, as vLLM does. This module neither generates tokens nor waits.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use serde_json::{Value, json};

use super::choice::{Choice, Finish, Part};
use super::request::{Api, StreamOptions};

/// An answer, as far as it has been generated.
#[derive(Debug)]
pub(super) struct Draft {
    pub(super) api: Api,
    pub(super) number: u64,
    pub(super) created_s: i64,
    /// The model's name as a JSON string.
    pub(super) model: Value,
    pub(super) prompts: Vec<Prompt>,
    /// The choices of the first prompt, then those of the second, and so on. Responses and Messages have exactly one.
    pub(super) choices: Vec<Choice>,
    pub(super) options: StreamOptions,
    pub(super) with_ids: bool,
    pub(super) with_logprobs: bool,
    /// The number of Responses events so far.
    pub(super) sequence: AtomicU64,
}

#[derive(Debug)]
pub(super) struct Prompt {
    pub(super) ids: Vec<u32>,
    pub(super) cached_tokens: usize,
}

/// The token counts of a choice or of an answer.
#[derive(Clone, Copy)]
struct Usage {
    input: usize,
    cached: Option<usize>,
    output: usize,
}

impl Draft {
    /// Returns the body of a response that is not streamed.
    pub(super) fn whole(&self) -> String {
        let object = match self.api {
            Api::Responses => return self.response(true).to_string(),
            Api::Messages => return self.message(true).to_string(),
            Api::Chat => "chat.completion",
            Api::Completions => "text_completion",
        };
        let choices = self.choices.iter().enumerate().map(|(index, choice)| {
            let content = match self.api {
                Api::Chat => {
                    format!(r#""message":{{"role":"assistant","content":"{}"}}"#, choice.text)
                }
                _ => format!(r#""text":"{}""#, choice.text),
            };
            self.choice(index, &content, choice.whole())
        });
        self.completion(object, &choices.collect::<Vec<_>>().join(","), true, Some(self.total()))
    }

    /// Returns the events that a stream has before its first token.
    pub(super) fn start(&self) -> String {
        match self.api {
            Api::Completions => String::new(),
            Api::Chat => {
                let role = r#""delta":{"role":"assistant","content":""},"finish_reason":null"#;
                let usage = Usage { cached: self.total().cached, ..self.running(0) };
                (0..self.choices.len())
                    .map(|index| self.chunk(&format!(r#"{{"index":{index},{role}}}"#), true, usage))
                    .collect()
            }
            Api::Responses => [
                self.event("response.created", json!({"response": self.response(false)})),
                self.event("response.in_progress", json!({"response": self.response(false)})),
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

    /// Returns the event for a part of a choice. In chat and completions, the last one also has the finish reason.
    pub(super) fn delta(&self, index: usize, part: Part<'_>) -> String {
        let text = part.text;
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
        self.chunk(&self.choice(index, &content, part), false, self.running(index))
    }

    /// Returns the events that a stream has after its last token.
    pub(super) fn end(&self) -> String {
        match self.api {
            Api::Chat | Api::Completions => {
                let totals = if self.options.include_usage {
                    self.chunk("", false, self.total())
                } else {
                    String::new()
                };
                totals + "data: [DONE]\n\n"
            }
            Api::Responses => [
                self.part_event("response.output_text.done", "text", self.text().into()),
                self.part_event("response.content_part.done", "part", output_text(self.text())),
                self.event(
                    "response.output_item.done",
                    json!({"output_index": 0, "item": self.item(true)}),
                ),
                self.event(
                    &format!("response.{}", self.status(true)),
                    json!({"response": self.response(true)}),
                ),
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

    fn text(&self) -> &str {
        &self.choices[0].text
    }

    fn is_limited(&self) -> bool {
        self.choices[0].finish == Some(Finish::Length)
    }

    /// Counts each prompt once, however many choices it has.
    fn total(&self) -> Usage {
        Usage {
            input: self.prompts.iter().map(|prompt| prompt.ids.len()).sum(),
            cached: Some(self.prompts.iter().map(|prompt| prompt.cached_tokens).sum()),
            output: self.choices.iter().map(|choice| choice.output.len()).sum(),
        }
    }

    /// A running count covers one choice and its prompt, and omits the cached tokens.
    fn running(&self, index: usize) -> Usage {
        let choice = &self.choices[index];
        Usage {
            input: self.prompts[choice.prompt].ids.len(),
            cached: None,
            output: choice.output.len(),
        }
    }

    // Chat and completions are formatted without `Value`, because benchmarks share their cores with this engine.
    fn choice(&self, index: usize, content: &str, part: Part<'_>) -> String {
        let finish = match part.finish {
            None => "null",
            Some(Finish::Stop) => r#""stop""#,
            Some(Finish::Length) => r#""length""#,
        };
        let ids = match self.with_ids {
            true => format!(r#","token_ids":{}"#, list(part.tokens.iter().map(|token| token.id))),
            false => String::new(),
        };
        let prompt = self.prompt_ids(index, part.is_first && self.api == Api::Completions);
        let logprobs = self.logprobs(part);
        format!(r#"{{"index":{index},{content},"finish_reason":{finish}{ids}{prompt}{logprobs}}}"#)
    }

    /// The model is certain of every token.
    fn logprobs(&self, part: Part<'_>) -> String {
        if !self.with_logprobs {
            return String::new();
        }
        let tokens = part.tokens.iter().map(|token| format!(" {}", token.word));
        let logprobs = if self.api == Api::Chat {
            let entry = |token| json!({"token": token, "logprob": 0.0, "top_logprobs": []});
            json!({"content": Vec::from_iter(tokens.map(entry))})
        } else {
            json!({"tokens": Vec::from_iter(tokens), "token_logprobs": vec![0.0; part.tokens.len()]})
        };
        format!(r#","logprobs":{logprobs}"#)
    }

    fn chunk(&self, choice: &str, is_first: bool, usage: Usage) -> String {
        let object =
            if self.api == Api::Chat { "chat.completion.chunk" } else { "text_completion" };
        let with_usage = self.options.include_usage
            && (choice.is_empty() || self.options.continuous_usage_stats);
        format!(
            "data: {}\n\n",
            self.completion(object, choice, is_first, with_usage.then_some(usage))
        )
    }

    fn completion(
        &self,
        object: &str,
        choices: &str,
        is_first: bool,
        usage: Option<Usage>,
    ) -> String {
        let Draft { number, created_s, model, .. } = self;
        let kind = if self.api == Api::Chat { "chatcmpl" } else { "cmpl" };
        let prompt = self.prompt_ids(0, is_first && self.api == Api::Chat);
        let usage = usage.map_or_else(String::new, |Usage { input, cached, output }| {
            let details = cached.map_or_else(String::new, |cached| {
                format!(r#","prompt_tokens_details":{{"cached_tokens":{cached}}}"#)
            });
            format!(
                r#","usage":{{"prompt_tokens":{input},"total_tokens":{},"completion_tokens":{output}{details}}}"#,
                input + output
            )
        });
        format!(
            r#"{{"id":"{kind}-{number}","object":"{object}","created":{created_s},"model":{model},"choices":[{choices}]{prompt}{usage}}}"#
        )
    }

    fn prompt_ids(&self, index: usize, belongs_here: bool) -> String {
        let ids = &self.prompts[self.choices[index].prompt].ids;
        match self.with_ids && belongs_here {
            true => format!(r#","prompt_token_ids":{}"#, list(ids.iter().copied())),
            false => String::new(),
        }
    }

    fn event(&self, kind: &str, mut fields: Value) -> String {
        fields["type"] = kind.into();
        if self.api == Api::Responses {
            fields["sequence_number"] = self.sequence.fetch_add(1, Relaxed).into();
        }
        format!("event: {kind}\ndata: {fields}\n\n")
    }

    fn part_event(&self, kind: &str, field: &str, value: Value) -> String {
        let id = format!("msg_{}", self.number);
        self.event(
            kind,
            json!({"item_id": id, "output_index": 0, "content_index": 0, field: value}),
        )
    }

    fn item(&self, is_done: bool) -> Value {
        let content = Vec::from_iter(is_done.then(|| output_text(self.text())));
        json!({
            "id": format!("msg_{}", self.number), "type": "message", "role": "assistant",
            "status": self.status(is_done), "content": content,
        })
    }

    fn response(&self, is_done: bool) -> Value {
        let Usage { input, cached, output } = self.total();
        let usage = json!({
            "input_tokens": input, "output_tokens": output, "total_tokens": input + output,
            "input_tokens_details": {"cached_tokens": cached},
            "output_tokens_details": {"reasoning_tokens": 0},
        });
        json!({
            "id": format!("resp_{}", self.number), "object": "response", "created_at": self.created_s,
            "model": self.model, "status": self.status(is_done), "usage": is_done.then_some(usage),
            "output": Vec::from_iter(is_done.then(|| self.item(true))),
            "incomplete_details": self.is_limited().then(|| json!({"reason": "max_output_tokens"})),
            "parallel_tool_calls": true, "tool_choice": "auto", "tools": [],
        })
    }

    /// In this API, `input_tokens` excludes cached tokens.
    fn message(&self, is_done: bool) -> Value {
        let (prompt, output) = (&self.prompts[0], self.choices[0].output.len());
        let reason = if self.is_limited() { "max_tokens" } else { "end_turn" };
        json!({
            "id": format!("msg_{}", self.number), "type": "message", "role": "assistant", "model": self.model,
            "content": Vec::from_iter(is_done.then(|| json!({"type": "text", "text": self.text()}))),
            "stop_reason": is_done.then_some(reason), "stop_sequence": null,
            "usage": {
                "input_tokens": prompt.ids.len() - prompt.cached_tokens, "cache_creation_input_tokens": 0,
                "cache_read_input_tokens": prompt.cached_tokens, "output_tokens": output,
            },
        })
    }

    fn status(&self, is_done: bool) -> &'static str {
        match (is_done, self.is_limited()) {
            (false, _) => "in_progress",
            (true, false) => "completed",
            (true, true) => "incomplete",
        }
    }
}

fn output_text(text: &str) -> Value {
    json!({"type": "output_text", "text": text, "annotations": []})
}

fn list(ids: impl Iterator<Item = u32>) -> String {
    format!("[{}]", ids.map(|id| id.to_string()).collect::<Vec<_>>().join(","))
}
