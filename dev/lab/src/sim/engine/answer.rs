//! Generates one answer of the simulated engine at the configured speed, and injects the fault that the request asks
//! for. An answer advances only while its client reads it, and stops when it is dropped.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::sleep;

use super::dialect::Draft;
use super::request::{Api, Behavior, CONTEXT_TOKENS, Fault, Request};
use super::state::Engine;
use super::tokens::Model;

/// An answer in progress.
pub(super) struct Answer {
    engine: Arc<Engine>,
    draft: Draft,
    model: Model,
    limit: Option<usize>,
    interval: Duration,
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
        let (prompt, limit) = (request.prompt(api)?, request.limit(api));
        if limit == Some(0) {
            return Err("max_tokens: must be at least 1".into());
        }
        let total = prompt.len().saturating_add(limit.unwrap_or(1));
        if total > CONTEXT_TOKENS {
            return Err(format!(
                "the request needs {total} tokens, but the maximum context length is {CONTEXT_TOKENS}; \
                 shorten the prompt or reduce max_tokens"
            ));
        }
        // A limit that fills the context is how a gateway asks a completion to run to its natural end.
        let limit = limit.filter(|_| total < CONTEXT_TOKENS);
        engine.running.fetch_add(1, Relaxed);
        engine.prompt_tokens.fetch_add(prompt.len() as u64, Relaxed);
        let interval_ms =
            request.sim.token_interval_ms.unwrap_or(engine.token_interval_ms.load(Relaxed));
        let model = Model::after(&prompt);
        let draft = Draft {
            api,
            number: engine.requests.fetch_add(1, Relaxed),
            created_s: jiff::Timestamp::now().as_second(),
            model: request.model.as_deref().unwrap_or(&engine.model).into(),
            cached_tokens: engine
                .cached_tokens(request.cache_salt.as_deref().unwrap_or(""), &prompt),
            prompt,
            output: Vec::new(),
            is_limited: limit.is_some(),
            options: request.stream_options.unwrap_or_default(),
            with_ids: request.return_token_ids == Some(true),
            sequence: 0,
        };
        let interval = Duration::from_millis(interval_ms.into());
        Ok(Answer {
            engine,
            draft,
            model,
            limit,
            interval,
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
        let fault =
            self.behavior.fault.filter(|_| self.draft.output.len() >= self.behavior.after_tokens);
        let (part, phase) = match (self.phase, fault) {
            (Phase::Start, _) => (self.draft.start(), Phase::Tokens),
            (Phase::Over, _) | (_, Some(Fault::Cut)) => return None,
            (Phase::Hanging, _) | (_, Some(Fault::Hang)) => return pending().await,
            (_, Some(Fault::HalfEvent)) => (first_half(self.draft.delta(false)), Phase::Hanging),
            (Phase::Tokens, None) => {
                // A continued answer can be complete before its first token.
                if !self.is_complete() {
                    self.generate().await;
                }
                let is_last = self.is_complete();
                let mut event = self.draft.delta(is_last);
                if self.behavior.padding_bytes > 0 {
                    let padding = "x".repeat(self.behavior.padding_bytes.into());
                    let json_end = event.len() - "}\n\n".len();
                    event.insert_str(json_end, &format!(r#","padding":"{padding}""#));
                }
                (event, if is_last { Phase::End } else { Phase::Tokens })
            }
            (Phase::End, None) => (self.draft.end(), Phase::Over),
        };
        self.phase = phase;
        Some(part)
    }

    /// An answer with a limit ignores its natural end, so that clients control its length.
    fn is_complete(&self) -> bool {
        self.limit.map_or_else(|| self.model.is_done(), |limit| self.draft.output.len() >= limit)
    }

    async fn generate(&mut self) {
        if !self.interval.is_zero() {
            sleep(self.interval).await;
        }
        self.draft.output.push(self.model.generate());
        self.engine.generated_tokens.fetch_add(1, Relaxed);
    }
}

impl Drop for Answer {
    fn drop(&mut self) {
        self.engine.running.fetch_sub(1, Relaxed);
    }
}

fn first_half(mut text: String) -> String {
    text.truncate(text.floor_char_boundary(text.len() / 2));
    text
}
