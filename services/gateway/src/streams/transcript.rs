//! Follows an answer from the client's side: what each event delivers, and whether the answer is complete.
//!
//! This module does no I/O. It removes the fields that the gateway requested for itself, and makes the chunks of a
//! continuation look like those of the original answer.

mod hold;
mod journal;
mod splice;
#[cfg(test)]
mod tests;
mod typed;

use std::sync::Arc;

use serde::de::IgnoredAny;

pub(crate) use self::{journal::Journal, splice::Start};
use self::{
    journal::{Effect, REASONING_KEYS},
    splice::{Diverged, Splice, is_aborted},
};
use crate::{
    json::{self, Object, Text, quote},
    pricing::{meter::Meter, tariff::Tariff, usage::Usage},
    request::Request,
    route::{Engine, Route},
    streams::{sse, trace::Trace},
};

/// The most text that is kept for counting. Beyond it, each byte counts as a token.
const MAX_UNCOUNTED_BYTES: usize = 4 << 20;

/// The length of the longest word that is assumed to be one token.
const MAX_WORD_CHARS: usize = 16;

/// The most memory for the journal and the held events of one stream.
const MAX_KEPT_BYTES: usize = 16 << 20;

/// Events that the transcript has counted, but that the client has not received.
#[derive(Clone, Debug)]
struct Hold {
    before: Transcript,
    events: Vec<u8>,
    /// Whether the events wait for the end of the answer, instead of for the next text.
    lasts: bool,
}

/// The state of a stream after an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    More,
    /// The stream is over, and the client has been told how it ended.
    Done,
    /// The engine gave up. The event was not forwarded.
    Broken,
}

/// What the client has received of one answer, from any number of instances.
#[derive(Clone, Debug)]
pub(crate) struct Transcript {
    request: Arc<Request>,
    engine: Engine,
    /// The prompt, and the output that was delivered.
    pub(crate) usage: Usage,
    /// The terms for the cost in the final usage.
    pub(crate) tariff: Tariff,
    /// Whether `usage` includes every prompt.
    pub(crate) has_prompt: bool,
    /// The delivered output, as the inside of a JSON string, while the engine has not counted it. Until then, `usage` has
    /// one token for each delta, although a delta can contain several.
    pub(crate) uncounted: String,
    /// The length of a prefix of `uncounted` that was tokenized, and its tokens.
    pub(crate) tokenized: (usize, u64),
    /// The cached tokens and the generated tokens so far, if the middleware `rowen.vllm` reports them.
    pub(crate) early_counts: Option<(u64, u64)>,
    /// Whether the current instance is shutting down, and would report an aborted answer as completed.
    pub(crate) may_be_cut: bool,
    /// The counts of the current instance.
    meter: Meter,
    /// The index of the latest choice.
    last_index: u64,
    /// `None` if the answer cannot be continued as a completion of its tokens.
    pub(crate) trace: Option<Trace>,
    /// `None` if the answer cannot be continued on its own route.
    pub(crate) journal: Option<Journal>,
    hold: Option<Box<Hold>>,
    splice: Option<Box<Splice>>,
    pub(crate) events: u64,
    /// The `id` and `created` of the first chunk, as JSON.
    identity: Option<(String, String)>,
    /// The output tokens of earlier instances, if the answer has moved to a completion of its tokens.
    moved_after: Option<u64>,
    has_finish_reason: bool,
    has_totals: bool,
    has_output: bool,
}

impl Transcript {
    pub(crate) fn new(request: Arc<Request>, engine: Engine) -> Transcript {
        Transcript {
            engine,
            usage: Usage::default(),
            tariff: Tariff::default(),
            has_prompt: false,
            uncounted: String::new(),
            tokenized: (0, 0),
            early_counts: None,
            may_be_cut: false,
            meter: Meter::new(request.size.prompts, request.size.choices_on(engine)),
            last_index: 0,
            trace: request.is_traced_on(engine).then(Trace::default),
            journal: request.can_be_spliced.then(Journal::default),
            hold: None,
            splice: None,
            events: 0,
            identity: None,
            moved_after: None,
            has_finish_reason: false,
            has_totals: false,
            has_output: false,
            request,
        }
    }

    /// Appends the client's version of `event` to `out`, unless it is held back.
    pub(crate) fn relay(&mut self, event: &[u8], out: &mut Vec<u8>) -> Step {
        let text = json::decode_utf8(event);
        let Some(data) = sse::data(&text) else {
            match text.strip_prefix(": rowen-").and_then(|rest| rest.split_once(' ')) {
                Some(("tokens", ids)) => self.note_tokens(ids.trim_end()),
                Some(("counts", counts)) => {
                    let mut counts = counts.split_whitespace().map_while(|it| it.parse().ok());
                    let before = self.early_counts.map_or(0, |(_, output)| output);
                    self.early_counts = counts.next().zip(counts.next().map(|it| before.max(it)));
                }
                _ => out.extend_from_slice(event),
            }
            return Step::More;
        };
        let start = out.len();
        let step = self.join(&text, &data, out);
        if let Some(hold) = &mut self.hold {
            hold.events.extend(out.drain(start..));
        }
        match step {
            Step::Broken => {}
            Step::More if self.can_write_end() => self.release(out),
            Step::Done => self.release(out),
            Step::More if self.kept_bytes() > MAX_KEPT_BYTES => self.pin(out),
            Step::More => {}
        }
        step
    }

    /// Passes an event through the splice, if the answer has moved.
    fn join(&mut self, event: &str, data: &str, out: &mut Vec<u8>) -> Step {
        let Some(splice) = &mut self.splice else { return self.translate(event, data, out) };
        let Some(object) = Object::parse(data).ok().filter(|it| !splice::is_failure(it)) else {
            return self.translate(event, data, out);
        };
        match splice.rewrite(object, self.request.route, self.events) {
            Ok(Some(data)) => self.translate(&sse::with_data(event, &data), &data, out),
            Ok(None) => Step::More,
            Err(Diverged) => {
                // Further attempts would cost as much, and are unlikely to do better.
                self.take_back();
                self.journal = None;
                Step::Broken
            }
        }
    }

    fn translate(&mut self, text: &str, data: &str, out: &mut Vec<u8>) -> Step {
        let event = text.as_bytes();
        let step = match Object::parse(data) {
            _ if data == "[DONE]" && self.has_finish_reason => {
                out.extend_from_slice(event);
                Step::Done
            }
            Err(_) => Step::Broken,
            Ok(object) if object.is_set("error") && !is_client_error(&object) => Step::Broken,
            Ok(object) if object.is_set("error") => {
                out.extend_from_slice(event);
                Step::Done
            }
            Ok(object) if self.request.route.has_choices() => self.chunk(object, out),
            Ok(object) => self.typed_event(object, text, out),
        };
        self.events += u64::from(step != Step::Broken);
        step
    }

    /// Whether the client has received at most a role, so that the request can simply be sent again.
    pub(crate) fn is_blank(&self) -> bool {
        self.events == 0 || (self.request.route.has_choices() && !self.has_output)
    }

    /// Prepares for the events of another instance. Without `start`, they need no splice.
    pub(crate) fn moved(&mut self, start: Option<Start>) {
        self.journal.iter_mut().for_each(Journal::rewind);
        self.splice = self.journal.as_ref().zip(start).map(|(journal, start)| {
            Box::new(Splice::new(journal, start, self.identity.clone(), self.usage))
        });
        self.trace.take_if(|_| start.is_some());
        // If the client has received only comments, the answer starts again.
        self.moved_after =
            (start.is_none() && self.identity.is_some()).then_some(self.usage.output);
        self.meter.reset();
        self.trace.iter_mut().for_each(Trace::rewind);
    }

    /// The usage including the tokens that the engine has counted, but whose text it has withheld.
    pub(crate) fn produced(&self) -> Usage {
        let output = self.moved_after.unwrap_or(0) + self.meter.total().output;
        Usage { output: output.max(self.usage.output), ..self.usage }
    }

    /// The most that the client pays if it leaves now. `prompt_bound` stands for prompts that are not counted yet.
    pub(crate) fn upper_bound(&self, prompt_bound: u64) -> Usage {
        let (usage, size) = (self.produced(), self.request.size);
        let limit = size
            .limit_on(self.engine)
            .map_or(u64::MAX, |limit| limit.saturating_mul(size.sequences()));
        let limit = self.early_counts.map_or(limit, |(_, output)| output.min(limit));
        let (bytes, tokens) = self.tokenized;
        let uncounted = tokens + self.uncounted.len().saturating_sub(bytes) as u64;
        let prompt = if self.has_prompt { usage.prompt } else { usage.prompt.max(prompt_bound) };
        Usage { prompt, output: usage.output.max(limit.min(uncounted)), ..usage }
    }

    /// The text to tokenize after an interruption.
    ///
    /// An engine withholds the characters that could start a stop string, so the text can end inside a token, and the start
    /// of a word can have more tokens than the word. Unless the engine's count limits the result, that word counts as one.
    pub(crate) fn into_uncounted(mut self) -> String {
        if self.request.has_stop
            && self.early_counts.is_none()
            && let Some((start, word)) = self.uncounted.rsplit_once(' ')
            && word.chars().count() <= MAX_WORD_CHARS
            && word.chars().all(char::is_alphabetic)
        {
            self.uncounted.truncate(start.len() + 1);
        }
        self.uncounted
    }

    /// The number of output tokens that the request still allows, if it has a limit.
    pub(crate) fn tokens_left(&self) -> Option<u64> {
        self.request.size.limit_on(self.engine).map(|limit| limit.saturating_sub(self.usage.output))
    }

    /// Ends a stream whose engine failed after the last token. Returns false if any of the answer may be missing.
    pub(crate) fn complete(&mut self, out: &mut Vec<u8>) -> bool {
        let is_at_limit = self.trace.is_some() && self.tokens_left() == Some(0);
        let has_one_choice = self.request.route.has_choices() && self.request.has_one_choice;
        if !has_one_choice || !(self.has_finish_reason || is_at_limit) {
            return false;
        }
        let mut write = |choices: &str, usage: Option<Usage>| {
            let mut chunk = Object::default();
            self.identify(&mut chunk);
            chunk.set("choices", choices);
            usage.into_iter().for_each(|usage| chunk.set("usage", usage.to_json()));
            self.add_cost(&mut chunk);
            sse::write(out, "", &chunk);
        };
        if !self.has_finish_reason {
            let empty =
                if self.request.route == Route::Chat { r#""delta":{}"# } else { r#""text":"""# };
            write(&format!(r#"[{{"index":0,{empty},"finish_reason":"length"}}]"#), None);
        }
        if self.request.wants_usage && !self.has_totals {
            write("[]", Some(self.usage));
        }
        out.extend_from_slice(b"data: [DONE]\n\n");
        true
    }

    /// Handles a chunk of chat completions or completions.
    fn chunk(&mut self, mut chunk: Object<'_>, out: &mut Vec<u8>) -> Step {
        let (mut choices, has_usage) = (chunk.objects("choices"), chunk.is_set("usage"));
        if choices.iter().any(is_aborted) {
            return Step::Broken;
        }
        let reported = Usage::of(&chunk, self.request.route);
        let is_last = choices.iter().any(|choice| choice.is_set("finish_reason"));
        if is_last && self.can_repeat_end() {
            self.start_hold(true);
        }
        let has_output = self.count(&chunk, &choices, reported, is_last, out);
        self.has_finish_reason |= is_last;
        self.has_totals |= self.has_finish_reason && has_usage && choices.is_empty();
        self.has_output |= has_output || is_last;
        let is_moved = self.moved_after.is_some();
        if is_moved && !has_output && !self.has_finish_reason {
            return Step::More;
        }
        if choices.is_empty() && reported.is_some() && !self.request.wants_usage {
            return Step::More;
        }
        let mut is_changed = false;
        for choice in &mut choices {
            if self.request.is_traced_on(self.engine) {
                is_changed |= choice.remove(&["token_ids", "prompt_token_ids"]);
                is_changed |= choice.is_set("logprobs") && choice.remove(&["logprobs"]);
            }
            if is_moved
                && self.request.route == Route::Chat
                && let Some(text) = choice.get("text")
            {
                choice.set("delta", format!(r#"{{"content":{text}}}"#));
                is_changed |= choice.remove(&["text"]);
            }
        }
        if is_changed {
            chunk.set("choices", json::list(&choices, chunk.get("choices").map_or(0, str::len)));
        }
        if self.request.is_traced_on(self.engine) {
            chunk.remove(&["prompt_token_ids"]);
        }
        if is_moved || !self.request.wants_timings {
            chunk.remove(&["timings"]);
        }
        // llama.cpp puts the totals of a completion into the chunk that has the finish reason.
        let is_total = choices.is_empty() || (is_last && self.engine == Engine::LlamaCpp);
        if !self.request.wants_usage {
            chunk.remove(&["usage"]);
        } else if !(is_total || self.request.wants_running_usage) {
            chunk.set("usage", "null");
        } else if reported.is_some() && (is_moved || !has_usage) {
            chunk.set("usage", self.usage.to_json());
        }
        if is_total {
            self.add_cost(&mut chunk);
        }
        if is_moved {
            self.identify(&mut chunk);
        } else if self.identity.is_none() {
            let field = |key| chunk.get(key).unwrap_or("null").to_owned();
            self.identity = Some((field("id"), field("created")));
        }
        label(&mut chunk, &self.request);
        sse::write(out, "", &chunk);
        Step::More
    }

    /// Updates the usage, the trace and the journal. Returns whether the chunk contains any output.
    fn count(
        &mut self,
        chunk: &Object<'_>,
        choices: &[Object<'_>],
        reported: Option<Usage>,
        is_last: bool,
        out: &mut Vec<u8>,
    ) -> bool {
        let (before, none) = (self.usage.output, Object::default());
        let choice = choices.first().unwrap_or(&none);
        let delta = choice.object("delta").unwrap_or_default();
        let text = delta.decode::<Text>("content").or_else(|| choice.decode("text"));
        let text = text.as_ref().map_or("", |text| &text.0);
        let has_words =
            |key: &&str| delta.decode::<Text>(key).is_some_and(|it| !it.0.trim().is_empty());
        let is_space = text.trim().is_empty() && !REASONING_KEYS.iter().any(has_words);
        self.prepare(Effect::of_delta(&delta), is_space, out);
        self.journal.iter_mut().for_each(|journal| journal.add_delta(&delta, text));
        // Reasoning and tool calls come from a parser that a completion does not have.
        let is_plain =
            delta.members().all(|(key, _)| matches!(key, "role" | "content") || !delta.is_set(key));
        // Log probabilities and token IDs reveal tokens whose text the engine withholds.
        let has_tokens = !self.request.is_traced_on(self.engine)
            && (choice.is_set("logprobs") || choice.is_set("token_ids"));
        let has_output = !text.is_empty() || !is_plain || has_tokens || choices.len() > 1;
        if !choices.is_empty() {
            self.last_index = choice.decode("index").unwrap_or(0);
        }
        match reported {
            Some(reported) => {
                // llama.cpp sends the totals of each choice after its last chunk, and none for the whole answer.
                let is_of_choice = choices.len() == 1 || self.engine == Engine::LlamaCpp;
                let index = is_of_choice.then_some(self.last_index);
                self.meter.record(index, reported);
                // The prompt of a continuation includes the earlier output, which is not billed twice.
                if self.moved_after.is_none() || (!self.has_prompt && before == 0) {
                    self.note_prompt();
                }
                if has_output || is_last || self.has_finish_reason {
                    self.usage.output = self.produced().output;
                    (self.uncounted, self.tokenized) = Default::default();
                }
            }
            // llama.cpp can send several chunks for one token, and puts its totals into the last.
            None if self.engine == Engine::LlamaCpp && has_output && !self.has_prompt => {
                let json = if is_plain { quote(text) } else { quote(&delta.text()) };
                let room = self.uncounted.len() < MAX_UNCOUNTED_BYTES;
                self.uncounted.push_str(if room { &json[1..json.len() - 1] } else { "" });
            }
            None if self.engine == Engine::LlamaCpp || !has_output => {}
            None if is_plain => self.add_uncounted(&quote(text), choice),
            None => self.add_uncounted(&quote(&delta.text()), choice),
        }
        let tokens = self.usage.output - before;
        let is_usable = self.trace.as_mut().is_some_and(|trace| match self.engine {
            Engine::LlamaCpp => trace.add_probabilities(choice, text, tokens),
            _ => trace.add_ids(chunk, choice, text),
        });
        if !is_usable || !is_plain {
            self.trace = None;
        }
        has_output
    }

    /// Adds the cost to a final usage, if the bill is certain to match it.
    fn add_cost(&self, owner: &mut Object<'_>) {
        // A prompt whose cached part is reported late has been billed as input, unless that costs more.
        let [input, cached, _] = self.tariff.rates;
        if self.has_prompt && self.uncounted.is_empty() && cached <= input {
            self.tariff.add_cost(self.usage, owner);
        }
    }

    fn note_prompt(&mut self) {
        let total = self.meter.total();
        self.usage.prompt = self.usage.prompt.max(total.prompt);
        self.usage.cached = total.cached.or(self.usage.cached);
        self.has_prompt = self.meter.has_all_prompts();
    }

    /// Records a delta without a count. `json` is its text, and `owner` may have one log probability for each token.
    fn add_uncounted(&mut self, json: &str, owner: &Object<'_>) {
        let text = unquoted(json);
        let tokens = owner.decode::<Vec<IgnoredAny>>("logprobs").map_or(0, |all| all.len());
        if self.uncounted.len() < MAX_UNCOUNTED_BYTES {
            self.uncounted.push_str(text);
            self.usage.output += tokens.max(1) as u64;
        } else {
            self.usage.output += tokens.max(text.len()) as u64;
        }
    }

    fn identify(&self, chunk: &mut Object<'_>) {
        if let Some((id, created)) = &self.identity {
            chunk.set("id", id.clone());
            chunk.set("created", created.clone());
        }
        let is_chat = self.request.route == Route::Chat;
        chunk.set(
            "object",
            if is_chat { "\"chat.completion.chunk\"" } else { "\"text_completion\"" },
        );
        chunk.set("model", quote(self.request.name()));
    }
}

/// The inside of a JSON string, or nothing for another value.
fn unquoted(json: &str) -> &str {
    json.strip_prefix('"').and_then(|text| text.strip_suffix('"')).unwrap_or("")
}

/// Puts the public name of the model, and the tier that served the request, into a response.
pub(crate) fn label(response: &mut Object<'_>, request: &Request) {
    if response.get("model").is_some_and(|model| model.trim_matches('"') != request.name()) {
        response.set("model", quote(request.name()));
    }
    if request.names_tier && !request.route.is_anthropic() {
        response.set("service_tier", if request.is_flex { "\"flex\"" } else { "\"default\"" });
    }
}

/// Whether the engine gave up an answer that is not streamed.
pub(crate) fn is_abandoned(answer: &Object<'_>) -> bool {
    matches!(answer.get("status"), Some("\"failed\"" | "\"cancelled\""))
        || answer.objects("choices").iter().any(is_aborted)
}

/// Whether an error event blames the request, so that another instance would reject it too.
fn is_client_error(event: &Object<'_>) -> bool {
    event.object("error").is_some_and(|error| {
        error.decode::<u16>("code").is_some_and(|code| (400..429).contains(&code))
            || error.get("type") == Some("\"invalid_request_error\"")
    })
}
