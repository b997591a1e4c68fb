//! Holds back the events that another instance could not continue, and takes them back if the engine fails.
//!
//! The client's part of an unfinished answer therefore always ends in reasoning or in unconstrained text.

use super::{Hold, Transcript, journal::Effect};
use crate::route::Engine;

impl Transcript {
    /// The transcript without the held events.
    pub(crate) fn delivered(&self) -> &Transcript {
        self.hold.as_ref().map_or(self, |hold| &hold.before)
    }

    pub(crate) fn held_bytes(&self) -> usize {
        self.hold.as_ref().map_or(0, |hold| hold.events.len())
    }

    /// The memory that [`Transcript::pin`] would free.
    pub(crate) fn kept_bytes(&self) -> usize {
        let held = self.hold.as_ref().map_or(0, |it| it.events.len() + it.before.kept_bytes());
        held + self.journal.as_ref().map_or(0, |journal| journal.bytes())
    }

    /// Forgets the held events.
    pub(crate) fn take_back(&mut self) {
        if let Some(hold) = self.hold.take() {
            *self = hold.before;
        }
    }

    /// Delivers the held events and drops the journal. Afterward, only plain text can move to another instance.
    pub(crate) fn pin(&mut self, out: &mut Vec<u8>) {
        self.release(out);
        self.journal = None;
    }

    pub(super) fn release(&mut self, out: &mut Vec<u8>) {
        if let Some(mut hold) = self.hold.take() {
            out.append(&mut hold.events);
        }
    }

    /// Starts or ends a hold for the next event. Call it before the event changes the transcript.
    pub(super) fn prepare(&mut self, effect: Effect, is_space: bool, out: &mut Vec<u8>) {
        if self.journal.is_none() || self.hold.as_ref().is_some_and(|hold| hold.lasts) {
            return;
        }
        let needs_end =
            effect == Effect::Call || (effect == Effect::Text && self.request.has_grammar);
        match effect {
            _ if needs_end && self.request.holds_back => self.start_hold(true),
            _ if needs_end => self.pin(out),
            Effect::Call | Effect::Unknown => self.pin(out),
            Effect::Nothing => {}
            Effect::Boundary => self.start_hold(false),
            // The space may be the first part of a token, whose rest is a tag or a stop string.
            _ if is_space && self.engine == Engine::LlamaCpp && self.trace.is_none() => {
                self.start_hold(false);
            }
            Effect::Reasoning | Effect::Text => {
                self.release(out);
                self.journal.iter_mut().for_each(|journal| journal.commit());
            }
        }
    }

    /// Handles a comment of the middleware `rowen.vllm`.
    pub(super) fn note_tokens(&mut self, ids: &str) {
        match &mut self.journal {
            Some(_) if ids == "end" => self.start_hold(true),
            Some(journal) => journal.add_tokens(ids),
            None => {}
        }
    }

    /// Whether another instance could provide the finish reason of a chat again, together with the exact totals.
    pub(super) fn can_repeat_end(&self) -> bool {
        let Some(journal) = &self.journal else { return false };
        let can_prefill = self.engine == Engine::LlamaCpp && self.tokens_left() != Some(0);
        self.trace.is_none() && (can_prefill || journal.tokens().is_some())
    }

    /// Whether [`Transcript::complete`] should write the rest of a chat if its engine fails now.
    pub(super) fn can_write_end(&self) -> bool {
        let is_finished = self.has_finish_reason && self.request.route.has_choices();
        is_finished && (self.has_totals || !self.can_repeat_end())
    }

    pub(super) fn start_hold(&mut self, lasts: bool) {
        match &mut self.hold {
            Some(hold) => hold.lasts |= lasts,
            None => {
                self.hold = Some(Box::new(Hold { before: self.clone(), events: Vec::new(), lasts }))
            }
        }
    }
}
