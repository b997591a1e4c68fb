//! Generates one answer of the simulated engine at the configured speed, and injects the fault that the request asks
//! for. An answer advances only while its client reads it, and stops when it is dropped.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use tokio::time::{sleep, sleep_until};

use super::choice::{Choice, Ending, Part};
use super::dialect::Draft;
use super::request::{Api, Behavior, CONTEXT_TOKENS, Fault, Request};
use super::state::Engine;
use super::tokens::Model;

/// An answer in progress.
pub(super) struct Answer {
    engine: Arc<Engine>,
    draft: Draft,
    ending: Ending,
    /// The number of tokens in each event.
    stream_interval: usize,
    interval: Duration,
    /// When the prefill ends, if it takes time. It yields the first token.
    prefill_end: Option<Instant>,
    prompt_tokens: u64,
    behavior: Behavior,
    phase: Phase,
}

#[derive(Clone, Copy)]
enum Phase {
    Start,
    Tokens,
    End,
    Hanging,
    Over,
}

impl Answer {
    /// Fails with a message for the client if the request is invalid.
    pub(super) fn new(engine: Arc<Engine>, api: Api, request: &Request) -> Result<Answer, String> {
        let (prompts, mut ending) = (request.prompts(api)?, request.ending(api)?);
        let n = request.choices(api, prompts.len())?;
        let longest = prompts.iter().map(Vec::len).max().unwrap_or(0);
        let total = longest.saturating_add(ending.limit.unwrap_or(1));
        // As in vLLM, the prompt and the limit must each fit into the context, but their sum need not.
        if longest >= CONTEXT_TOKENS || ending.limit > Some(CONTEXT_TOKENS) {
            return Err(format!(
                "the request needs {total} tokens, but the maximum context length is {CONTEXT_TOKENS}; \
                 shorten the prompt or reduce max_tokens"
            ));
        }
        // A limit that fills the context is how a gateway asks a completion to run to its natural end.
        ending.limit = ending.limit.filter(|_| total < CONTEXT_TOKENS);
        if request.ignore_eos == Some(true) {
            ending.limit.get_or_insert(CONTEXT_TOKENS - longest);
        }
        engine.running.fetch_add(1, Relaxed);
        let prompt_tokens = prompts.iter().map(|ids| ids.len() as u64).sum();
        engine.prompt_tokens.fetch_add(prompt_tokens, Relaxed);
        engine.held_tokens.fetch_add(prompt_tokens, Relaxed);
        let interval_ms =
            request.sim.token_interval_ms.unwrap_or(engine.token_interval_ms.load(Relaxed));
        let mut choices = Vec::new();
        for (index, model) in prompts.iter().map(|ids| Model::after(ids)).enumerate() {
            choices.extend((0..n).map(|_| Choice::new(index, model, &ending)));
        }
        let salt = request.cache_salt.as_deref().unwrap_or("");
        let (prompts, prefill_end) = engine.admit(salt, prompts);
        let draft = Draft {
            api,
            number: engine.requests.fetch_add(1, Relaxed),
            created_s: jiff::Timestamp::now().as_second(),
            model: request.model.as_deref().unwrap_or(&engine.model).into(),
            prompts,
            choices,
            options: request.stream_options.unwrap_or_default(),
            with_ids: request.return_token_ids == Some(true),
            with_logprobs: request.wants_logprobs(),
            sequence: 0.into(),
        };
        let interval = Duration::from_millis(interval_ms.into());
        Ok(Answer {
            engine,
            draft,
            ending,
            stream_interval: request.stream_interval.unwrap_or(1),
            interval,
            prefill_end,
            prompt_tokens,
            behavior: request.sim,
            phase: Phase::Start,
        })
    }

    /// Returns the body of a response that is not streamed.
    pub(super) async fn whole(mut self) -> String {
        while !self.is_complete() {
            self.generate().await;
        }
        let body = self.draft.whole();
        match self.behavior.fault {
            None => body,
            Some(Fault::Cut) => first_half(body),
            Some(Fault::Hang | Fault::HalfEvent) => pending().await,
        }
    }

    /// Returns the next part of a stream, which can be empty, or `None` after the last part.
    pub(super) async fn next(&mut self) -> Option<String> {
        let generated = self.draft.choices[0].output.len();
        let fault = self.behavior.fault.filter(|_| generated >= self.behavior.after_tokens);
        let (part, phase) = match (self.phase, fault) {
            (Phase::Start, _) => {
                // vLLM sends a chat's first event together with its first token.
                if let Some(end) = self.prefill_end {
                    sleep_until(end.into()).await;
                }
                (self.draft.start(), Phase::Tokens)
            }
            (Phase::Over, _) | (_, Some(Fault::Cut)) => return None,
            (Phase::Hanging, _) | (_, Some(Fault::Hang)) => return pending().await,
            (_, Some(Fault::HalfEvent)) => {
                (first_half(self.draft.delta(0, Part::default())), Phase::Hanging)
            }
            (Phase::Tokens, None) => {
                if !self.is_complete() {
                    self.generate().await;
                }
                let events = (0..self.draft.choices.len()).filter_map(|index| self.event(index));
                (events.collect(), if self.is_complete() { Phase::End } else { Phase::Tokens })
            }
            (Phase::End, None) => (self.draft.end(), Phase::Over),
        };
        self.phase = phase;
        Some(part)
    }

    /// Returns the next event of a choice, if one is due.
    fn event(&mut self, index: usize) -> Option<String> {
        let part = self.draft.choices[index].unsent(&self.ending, self.stream_interval)?;
        let (mut event, bytes) = (self.draft.delta(index, part), part.text.len());
        self.draft.choices[index].mark_sent(bytes);
        if self.behavior.padding_bytes > 0 {
            let padding = "x".repeat(self.behavior.padding_bytes.into());
            let json_end = event.len() - "}\n\n".len();
            event.insert_str(json_end, &format!(r#","padding":"{padding}""#));
        }
        Some(event)
    }

    fn is_complete(&self) -> bool {
        self.draft.choices.iter().all(|choice| choice.finish.is_some())
    }

    /// Adds a token to each unfinished choice.
    async fn generate(&mut self) {
        match self.prefill_end.take() {
            Some(end) => sleep_until(end.into()).await,
            None if self.interval.is_zero() => {}
            None => sleep(self.interval).await,
        }
        for choice in self.draft.choices.iter_mut().filter(|choice| choice.finish.is_none()) {
            choice.generate(&self.ending);
            self.engine.generated_tokens.fetch_add(1, Relaxed);
        }
    }
}

impl Drop for Answer {
    fn drop(&mut self) {
        self.engine.running.fetch_sub(1, Relaxed);
        self.engine.held_tokens.fetch_sub(self.prompt_tokens, Relaxed);
    }
}

fn first_half(mut text: String) -> String {
    text.truncate(text.floor_char_boundary(text.len() / 2));
    text
}
