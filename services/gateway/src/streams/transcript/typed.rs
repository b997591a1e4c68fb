//! Counts and relays the events of Responses and Messages.

use super::{
    MAX_UNCOUNTED_BYTES, Step, Transcript,
    journal::{self, Effect},
    label, unquoted,
};
use crate::{json::Object, pricing::usage::Usage, route::Route, streams::sse};

impl Transcript {
    /// Handles an event of Responses or Messages. Neither has running counts.
    pub(super) fn typed_event(
        &mut self,
        original: Object<'_>,
        event: &str,
        out: &mut Vec<u8>,
    ) -> Step {
        let kind = journal::kind(&original);
        let key = if self.request.route == Route::Messages { "message" } else { "response" };
        let inner = original.object(key);
        let is_abandoned = match kind {
            "message_delta" => !original.object("delta").is_some_and(|it| it.is_set("stop_reason")),
            // For 0.6.0: its middleware sends counts, but no header that identifies it.
            "response.completed" if self.may_be_cut && self.early_counts.is_none() => true,
            "response.completed" => {
                inner.as_ref().and_then(|it| it.get("status")) == Some("\"cancelled\"")
            }
            _ => false,
        };
        if is_abandoned || (kind == "message_stop" && !self.has_finish_reason) {
            return Step::Broken;
        }
        let (effect, text) = Effect::of_event(&original);
        // An empty delta can come from a token that a grammar has already consumed.
        let is_empty = matches!(effect, Effect::Reasoning | Effect::Text) && text.is_empty();
        self.prepare(if is_empty { Effect::Nothing } else { effect }, text.trim().is_empty(), out);
        self.journal.iter_mut().for_each(|journal| journal.add_event(&original, effect, &text));
        self.has_finish_reason |= kind == "message_delta";
        if kind == "content_block_delta" {
            let delta = original.object("delta").unwrap_or_default();
            if delta.get("signature").is_none() {
                let text =
                    ["text", "thinking", "partial_json"].iter().find_map(|key| delta.get(key));
                self.add_uncounted(text.unwrap_or(""), &delta);
            }
        } else if kind.ends_with(".delta") {
            self.add_uncounted(original.get("delta").unwrap_or(""), &original);
        } else if matches!(kind, "content_block_start" | "response.output_item.added") {
            // The model generates the name of a tool, but no delta contains it.
            let part = journal::part(&original);
            let name = part.get("name").map_or("", unquoted);
            if self.uncounted.len() < MAX_UNCOUNTED_BYTES {
                self.uncounted.push_str(name);
            } else {
                self.usage.output += name.len() as u64;
            }
        }
        if let Some(reported) = Usage::of(inner.as_ref().unwrap_or(&original), self.request.route) {
            let output = if kind == "message_start" { 0 } else { reported.output };
            self.meter.record(None, Usage { output, ..reported });
            self.note_prompt();
            if output > 0 {
                self.usage.output = output;
                (self.uncounted, self.tokenized) = Default::default();
            }
        }
        if let Some(mut inner) = inner {
            label(&mut inner, &self.request);
            if matches!(kind, "response.completed" | "response.incomplete") {
                self.add_cost(&mut inner);
            }
            let mut object = original.clone();
            object.set(key, inner.text());
            sse::write(out, event, &object);
        } else if kind == "message_delta" {
            let mut object = original.clone();
            self.add_cost(&mut object);
            sse::write(out, event, &object);
        } else {
            out.extend_from_slice(event.as_bytes());
        }
        match kind {
            "message_stop"
            | "response.completed"
            | "response.incomplete"
            | "response.failed"
            | "error" => Step::Done,
            _ => Step::More,
        }
    }
}
